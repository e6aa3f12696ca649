// SPDX-License-Identifier: Apache-2.0
//! The id of a server-sent event: the place of a stream in every partition that the stream reads.
//!
//! ```text
//! first four bytes of the topic's id in hex { "," partition index ":" next offset }
//! ```
//! The topic's id reveals a topic that was deleted and created again, whose offsets mean other records.

use model::{Offset, TopicId};
use std::collections::BTreeMap;
use std::fmt;

/// Each event carries all offsets, so more partitions would make the ids larger than most events.
pub(super) const PARTITIONS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    topic: u32,
    /// The next offset, by the index of the partition.
    pub offsets: BTreeMap<u32, Offset>,
}

impl Position {
    pub fn new(TopicId([first, second, third, fourth, ..]): TopicId) -> Position {
        Position { topic: u32::from_be_bytes([first, second, third, fourth]), offsets: BTreeMap::new() }
    }

    pub fn is_of(&self, topic: TopicId) -> bool {
        self.topic == Position::new(topic).topic
    }

    pub fn read(text: &str) -> Option<Position> {
        let (topic, offsets) = text.split_once(',')?;
        let pair = |pair: &str| {
            let (index, offset) = pair.split_once(':')?;
            Some((index.parse::<u32>().ok()?, Offset(offset.parse().ok()?)))
        };
        let offsets = offsets.splitn(PARTITIONS_MAX, ',').map(pair).collect::<Option<_>>()?;
        Some(Position { topic: u32::from_str_radix(topic, 16).ok()?, offsets })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:08x}", self.topic)?;
        self.offsets.iter().try_for_each(|(index, offset)| write!(out, ",{index}:{}", offset.0))
    }
}
