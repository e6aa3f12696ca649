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
/// The first of these headers that is not empty holds a message's id. The first name is that of RabbitMQ's plugin.
const ID_HEADERS: [&[u8]; 3] = [b"x-deduplication-header", IDEMPOTENCY_KEY.as_bytes(), ID_HEADER];

/// Reads [`WINDOW`] from [`crate::api::command::TopicSettings::stored`]. `None` if the topic does not deduplicate.
#[inline]
pub fn window_ms(stored: &[(Arc<str>, Arc<str>)]) -> Option<u32> {
    let (_, value) = stored.iter().find(|(name, _)| **name == *WINDOW)?;
    value.trim().parse().ok().filter(|window_ms| (1..=WINDOW_MS_MAX).contains(window_ms))
}

pub(crate) fn id_of<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let value = |wanted: &[u8]| record.headers().find(|(name, _)| *name == wanted)?.1;
    ID_HEADERS.into_iter().filter_map(value).find(|id| !id.is_empty())
}

/// The place of a record in a topic. A duplicate gets the place of the first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Position {
    /// The partition's index.
    pub partition: u32,
    /// `None` if the record is still on its way, to another shard or through a delay.
    pub offset: Option<Offset>,
}
