// SPDX-License-Identifier: Apache-2.0
//! Identifiers. Objects are identified by number rather than by name, and numbers are never reused.

use crate::base64;
use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A shard: the unit of ownership, with one write-ahead log.
    ShardId(u32)
);
number!(
    /// A node of a cluster. At most `i32::MAX`, because clients read the id as a signed number.
    NodeId(u32)
);
number!(
    /// Grows at every open of a shard, so that a later run fences an earlier one.
    ShardEpoch(u32)
);
number!(
    /// The epoch clients see: `partition.epoch_base + shard epoch`. Grows over restarts and moves.
    LeaderEpoch(i32)
);
number!(
    /// A frame's number in its shard's log: dense, from 1, never reused once durable. 0 = before the first frame.
    Lsn(u64)
);
number!(
    /// A record's position in its partition: dense, from 0.
    Offset(u64)
);
number!(
    /// A partition, unique in the whole system.
    PartitionId(u64)
);
number!(
    /// A namespace: vhost (AMQP), mountpoint (MQTT), tenant (Kafka, RocketMQ). Its home shard is the shard that owns
    /// its catalog.
    NamespaceId(u64)
);
number!(
    /// The sender of commands: a connection or a durable identity. Replies and wakes are addressed to the holder.
    ConnectionId(u64)
);

impl ConnectionId {
    /// The ids of clients stay below 2^53.
    const INTERNAL: u64 = 1 << 62;

    /// Marks the id of a node's own client of the shards, which serves operators and housekeeping. The mark is a part
    /// of the id, so it reaches other nodes, and outlasts a read's wait for the disk.
    #[must_use]
    pub fn internal(self) -> ConnectionId {
        ConnectionId(self.0 | ConnectionId::INTERNAL)
    }

    pub fn is_internal(self) -> bool {
        self.0 & ConnectionId::INTERNAL != 0
    }
}

number!(
    /// A holder's own number for one command, returned with the reply.
    RequestId(u64)
);
number!(
    /// An idempotent producer.
    ProducerId(i64)
);
number!(
    /// The epoch of an idempotent producer. A newer epoch fences older ones.
    ProducerEpoch(i16)
);

impl NamespaceId {
    /// The namespace of clients that specify no namespace.
    pub const DEFAULT: NamespaceId = NamespaceId(0);

    /// True for the complement of a client's namespace, where the kernel keeps that namespace's delayed records.
    pub fn is_hidden(self) -> bool {
        self.0 > !self.0
    }
}

impl ShardId {
    /// The shard that holds the meta catalog and the default namespace's home shard.
    pub const META: ShardId = ShardId(0);
}

impl PartitionId {
    /// Each shard issues ids from its own range of 2^48, which lasts 89 years at 100,000 new queues a second.
    const RANGE_BITS: u32 = 48;

    /// Returns the first id that a shard issues.
    pub fn first_of(shard: ShardId) -> PartitionId {
        PartitionId(u64::from(shard.0) << Self::RANGE_BITS)
    }

    /// Returns the shard that issued this id. Another shard may host the partition.
    pub fn issuer(self) -> ShardId {
        ShardId((self.0 >> Self::RANGE_BITS) as u32)
    }
}

impl Lsn {
    /// The frame after this one.
    pub fn next(self) -> Lsn {
        Lsn(self.0 + 1)
    }
}

impl Offset {
    /// The position `count` records later.
    pub fn plus(self, count: u64) -> Offset {
        Offset(self.0 + count)
    }
}

/// A topic: 16 bytes, random (version 4 layout). The zero id means "none".
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub struct TopicId(pub [u8; 16]);

impl TopicId {
    /// The id that names no topic.
    pub const NONE: TopicId = TopicId([0; 16]);

    /// Makes an id from 16 random bytes: sets the version and variant bits, and the first bit to 0 so that its text
    /// never starts with a dash (which command lines would read as a flag).
    pub fn from_random(mut bytes: [u8; 16]) -> TopicId {
        bytes[0] &= 0x7f;
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        TopicId(bytes)
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base64::write_id(&self.0))
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
