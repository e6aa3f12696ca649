// SPDX-License-Identifier: Apache-2.0
//! The namespace `$system`, where the broker keeps its own records.
//!
//! Owns: the names. Must not know: what the records hold, or when the node writes them.
//!
//! Invariants:
//! - The namespace has no row in the registry, so no list of namespaces shows the namespace. Its home shard is shard 0.
//! - Only [`crate::auth::Principal::writer`] creates, writes or changes the two topics (`auth::decide`).
//! - The two topics count in no figure, no history and no trace. Each appears with its first record.

use model::NamespaceId;

pub const NAME: &str = "$system";
/// The last id that is not hidden. The registry counts up from 1.
pub const NAMESPACE: NamespaceId = NamespaceId(u64::MAX >> 1);
pub const AUDIT: &str = "audit";
pub const TRACE: &str = "trace";
/// The protocol of the broker's writer. No listener has this name.
pub const WRITER_PROTOCOL: &str = "broker";

/// True for the names of the broker's own topics. Readers may bring further objects, such as the queue of a session.
pub fn owns(namespace: NamespaceId, name: &str) -> bool {
    namespace == NAMESPACE && [AUDIT, TRACE].contains(&name)
}
