// SPDX-License-Identifier: Apache-2.0
//! The stored form of a member of a consumer group.
//!
//! Owns: the value of a member's key-value pair. Must not know: when a pair is written.
//! `pairs.rs` explains the notation.
//! ```text
//! version i16 | epoch i32 | previous epoch i32 | suspended u8 | profile | assigned: { held } | revoking: { held }
//! profile  instance id text or null | rack text or null | client id text | client host text | rebalance timeout i32 |
//!          topics: { text } | pattern text | user text | assignor text or null | classic: -1 i8, or 1 i8 and
//!          session timeout i32 | protocols: { name text | metadata bytes }
//! held     topic id 16 B | partitions: { i32 } | epochs: { i32 }
//! ```
//! An element of a list of plain numbers or texts has no closing zero byte.

use crate::coordinator::assignors::Partition;
use crate::wire::{Nullable, Text, Uuid};
use bytes::Bytes;
use model::TopicId;
use std::collections::BTreeMap;

/// Partitions, each with the member epoch from which the member has held that partition.
pub type Held = BTreeMap<Partition, i32>;

crate::wire::field::messages! {
    ConsumerValue {
        epoch: i32,
        previous_epoch: i32,
        is_suspended: bool,
        profile: Profile,
        assigned: Vec<HeldTopic>,
        revoking: Vec<HeldTopic>,
    }

    /// The facts that a member states about itself.
    Profile {
        instance_id: Option<Text>,
        rack_id: Option<Text>,
        client_id: Text,
        client_host: Text,
        rebalance_timeout_ms: i32,
        /// Sorted and distinct.
        topics: Vec<Text>,
        /// Empty if the member has no pattern.
        pattern: Text,
        /// The user whose rights limit the pattern.
        user: Text,
        assignor: Option<Text>,
        classic: Nullable<Classic>,
    }

    /// The facts of a member that uses JoinGroup and SyncGroup.
    Classic {
        session_timeout_ms: i32,
        protocols: Vec<ClassicProtocol>,
    }

    ClassicProtocol {
        name: Text,
        metadata: Bytes,
    }

    HeldTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
        epochs: Vec<i32>,
    }
}

pub fn write_held(held: &Held) -> Vec<HeldTopic> {
    let mut topics: Vec<HeldTopic> = Vec::new();
    for ((topic, index), epoch) in held {
        match topics.last_mut() {
            Some(last) if last.topic_id == topic.0 => {
                last.partitions.push(*index);
                last.epochs.push(*epoch);
            }
            _ => topics.push(HeldTopic { topic_id: topic.0, partitions: vec![*index], epochs: vec![*epoch] }),
        }
    }
    topics
}

pub fn read_held(topics: Vec<HeldTopic>) -> Held {
    let of_topic = |HeldTopic { topic_id, partitions, epochs }| {
        partitions.into_iter().map(move |index| (TopicId(topic_id), index)).zip(epochs)
    };
    topics.into_iter().flat_map(of_topic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::pairs::encode;

    #[test]
    fn the_bytes_are_as_drawn() {
        let protocols = vec![ClassicProtocol { name: Text::from("r"), metadata: Bytes::from_static(b"m") }];
        let profile = Profile {
            instance_id: Some(Text::from("i")),
            rack_id: None,
            client_id: Text::from("c"),
            client_host: Text::from("/h"),
            rebalance_timeout_ms: 5,
            topics: vec![Text::from("t")],
            pattern: Text::from("p"),
            user: Text::from("u"),
            assignor: None,
            classic: Nullable(Some(Classic { session_timeout_ms: 6, protocols })),
        };
        let held = Held::from([((TopicId([b'x'; 16]), 7), 2)]);
        let assigned = write_held(&held);
        let revoking = Vec::new();
        let stored = ConsumerValue { epoch: 3, previous_epoch: 2, is_suspended: false, profile, assigned, revoking };
        let drawn = b"\0\0\0\0\0\x03\0\0\0\x02\0\x02i\0\x02c\x03/h\0\0\0\x05\x02\x02t\x02p\x02u\0\
            \x01\0\0\0\x06\x02\x02r\x02m\0\0\0\x02xxxxxxxxxxxxxxxx\x02\0\0\0\x07\x02\0\0\0\x02\0\x01\0";
        assert_eq!(encode(&stored)[..], drawn[..]);
        assert_eq!(read_held(stored.assigned), held);
    }
}
