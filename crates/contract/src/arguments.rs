// SPDX-License-Identifier: Apache-2.0
//! Lets a head keep its own settings among the arguments of a queue, whose encoding belongs to another head.
//!
//! Policies, definitions and the console then work on such a queue as on any other.
//! Must not know: either head.

use kernel::api::queue::QueueSettings;
use kernel::auth::entries::Namespace;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

/// The longest name of an argument in bytes, with its prefix.
pub const NAME_BYTES_MAX: usize = 255;
/// Ends the name of a text that only [`QueueArguments::write`] stores. A client's declaration loses such an argument.
pub const CHECKED_BY: &str = ".checked-by";

/// One head's arguments of a queue. No client has to repeat these arguments when the client declares the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnArguments {
    /// The queue drops older messages. A lower TTL of the declaration or of a policy wins.
    pub retention_ms: Option<u64>,
    /// By name, without the head's prefix. A declaration can bring any text, except under [`CHECKED_BY`].
    pub texts: BTreeMap<String, String>,
}

/// Reads and replaces the arguments whose names start with a head's `prefix`.
pub trait QueueArguments: Debug + Send + Sync {
    fn read(&self, prefix: &str, settings: &QueueSettings) -> OwnArguments;

    /// Returns the settings with `own`, under the namespace's policies. `current` is `None` for a new durable queue.
    ///
    /// Returns `None` for a queue that the broker has made for its own use, and for a name that is too long.
    fn write(
        &self,
        prefix: &str,
        queue: (&Arc<Namespace>, &str),
        current: Option<&QueueSettings>,
        own: &OwnArguments,
    ) -> Option<QueueSettings>;
}
