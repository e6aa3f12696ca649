// SPDX-License-Identifier: Apache-2.0
//! A retried publish is stored once: the setting, a message's id, and the answer of a deduplicating topic.
//!
//! Only a [`crate::api::queue::Route`] with `may_be_retry` is checked. All ids live on the namespace's home shard, so
//! that they hold across a topic's partitions. A head therefore routes to a topic with a window, where it would append
//! to any other topic. Source: `docs/user/deduplication.md`.

use crate::api::find::ID_HEADER;
use borsh::{BorshDeserialize, BorshSerialize};
use model::Offset;
use model::batch::Record;
use std::sync::Arc;

/// The stored setting that holds a topic's window in milliseconds. 0 is off.
pub const WINDOW: &str = "deduplication.window.ms";
/// One day. An id takes memory for its whole window, even after its destination is deleted.
pub const WINDOW_MS_MAX: u32 = 24 * 3600 * 1000;
/// The header that holds HTTP's `Idempotency-Key`.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The header that holds the id of a message to an SNS FIFO topic.
pub const AWS_ID: &str = "MessageDeduplicationId";
/// The first of these headers that is not empty holds a message's id. The second name is that of RabbitMQ's plugin.
const ID_HEADERS: [(&[u8], Scope); 4] = [
    (AWS_ID.as_bytes(), Scope::Destination),
    (b"x-deduplication-header", Scope::User),
    (IDEMPOTENCY_KEY.as_bytes(), Scope::User),
    (ID_HEADER, Scope::User),
];

/// Among which messages of one destination an id must be unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The messages of one user. The same id with another body is refused.
    User,
    /// The messages of all users that give [`AWS_ID`]. As on AWS, the same id with another body is a duplicate too.
    Destination,
}

/// Reads [`WINDOW`] from [`crate::api::command::TopicSettings::stored`]. `None` if the topic does not deduplicate.
#[inline]
pub fn window_ms(stored: &[(Arc<str>, Arc<str>)]) -> Option<u32> {
    let (_, value) = stored.iter().find(|(name, _)| **name == *WINDOW)?;
    value.trim().parse().ok().filter(|window_ms| (1..=WINDOW_MS_MAX).contains(window_ms))
}

pub(crate) fn id_of<'a>(record: &Record<'a>) -> Option<(&'a [u8], Scope)> {
    let value = |(wanted, scope)| Some((record.headers().find(|(name, _)| *name == wanted)?.1?, scope));
    ID_HEADERS.into_iter().filter_map(value).find(|(id, _)| !id.is_empty())
}

/// The place of a record in a topic. A duplicate gets the place of the first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Position {
    /// The partition's index.
    pub partition: u32,
    /// `None` if the record is still on its way, to another shard or through a delay.
    pub offset: Option<Offset>,
}
