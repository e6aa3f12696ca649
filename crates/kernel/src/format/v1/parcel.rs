// SPDX-License-Identifier: Apache-2.0
//! The encoding of a parcel: one message that a shard delivers to another shard exactly once.
//!
//! Owns: the kinds of parcels and their layout. Must not know: how parcels are numbered and resent (`outbox.rs`).
//!
//! Layout (little-endian; `text` = varint length, then the bytes). The link's stage gives the kind:
//! ```text
//! 0 subscribe: topic id 16 B | on u8
//! 1 append:    partition u64 | origin u8 | batch
//! 2 feed:      namespace u64 | topic text | origin u8 | batch
//! 3 publish:   namespace u64 | partition u64 | batch, with the mark of its origin
//! ```

use crate::format::v1::fields::{Fields, put_text};
use crate::origin::Origin;
use bytes::Bytes;
use model::batch::Batch;
use model::{NamespaceId, PartitionId, TopicId};
use std::sync::Arc;

/// The kind of a parcel. A parcel causes only parcels of lower stages, so full links never wait in a circle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Stage {
    Subscribe = 0,
    Append = 1,
    Feed = 2,
    Publish = 3,
}

impl Stage {
    pub(crate) const ALL: [Stage; 4] = [Stage::Subscribe, Stage::Append, Stage::Feed, Stage::Publish];
}

/// An order from one shard to another. The sender has checked all permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parcel {
    /// Cell to owner: start or stop sending `Feed` parcels for this topic.
    Subscribe { topic: TopicId, is_on: bool },
    /// Cell to owner: store records that the cell has routed.
    Append { partition: PartitionId, origin: Origin, batch: Batch },
    /// Owner to cell: route records that the owner has stored.
    Feed { namespace: NamespaceId, topic: Arc<str>, origin: Origin, batch: Batch },
    /// Any shard to owner: store records and feed the topic's bindings.
    Publish { namespace: NamespaceId, partition: PartitionId, batch: Batch },
}

impl Parcel {
    pub fn stage(&self) -> Stage {
        match self {
            Parcel::Subscribe { .. } => Stage::Subscribe,
            Parcel::Append { .. } => Stage::Append,
            Parcel::Feed { .. } => Stage::Feed,
            Parcel::Publish { .. } => Stage::Publish,
        }
    }

    pub fn batch_bytes(&self) -> &[u8] {
        match self {
            Parcel::Subscribe { .. } => &[],
            Parcel::Append { batch, .. } | Parcel::Feed { batch, .. } | Parcel::Publish { batch, .. } => batch.bytes(),
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut head = Vec::new();
        match self {
            Parcel::Subscribe { topic, is_on } => {
                head.extend_from_slice(&topic.0);
                head.push(u8::from(*is_on));
            }
            Parcel::Append { partition, origin, .. } => {
                head.extend_from_slice(&partition.0.to_le_bytes());
                head.push(origin.0);
            }
            Parcel::Feed { namespace, topic, origin, .. } => {
                head.extend_from_slice(&namespace.0.to_le_bytes());
                put_text(&mut head, topic);
                head.push(origin.0);
            }
            Parcel::Publish { namespace, partition, .. } => {
                head.extend_from_slice(&namespace.0.to_le_bytes());
                head.extend_from_slice(&partition.0.to_le_bytes());
            }
        }
        [&head, self.batch_bytes()].concat().into()
    }

    /// Returns `None` for malformed bytes. The batch is a slice of `bytes`.
    pub fn decode(stage: Stage, bytes: &Bytes) -> Option<Parcel> {
        let batch = |fields: &mut Fields<'_>| Batch::check(bytes.slice_ref(fields.rest()), usize::MAX).ok();
        let mut fields = Fields::of(bytes);
        let parcel = match stage {
            Stage::Subscribe => Parcel::Subscribe { topic: TopicId(fields.id()), is_on: fields.u8() != 0 },
            Stage::Append => {
                let (partition, origin) = (PartitionId(fields.u64()), Origin(fields.u8()));
                Parcel::Append { partition, origin, batch: batch(&mut fields)? }
            }
            Stage::Feed => {
                let (namespace, topic, origin) = (NamespaceId(fields.u64()), fields.text(), Origin(fields.u8()));
                Parcel::Feed { namespace, topic, origin, batch: batch(&mut fields)? }
            }
            Stage::Publish => {
                let (namespace, partition) = (NamespaceId(fields.u64()), PartitionId(fields.u64()));
                Parcel::Publish { namespace, partition, batch: batch(&mut fields)? }
            }
        };
        fields.end().ok().map(|()| parcel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{NewRecord, Numbering, build};

    #[test]
    fn a_parcel_decodes_whole_or_not_at_all() {
        let batch = || build(&[NewRecord::default()], Numbering::NONE);
        let (namespace, partition, origin) = (NamespaceId(3), PartitionId(5), Origin(7));
        for parcel in [
            Parcel::Subscribe { topic: TopicId([1; 16]), is_on: true },
            Parcel::Append { partition, origin, batch: batch() },
            Parcel::Feed { namespace, topic: "t".into(), origin, batch: batch() },
            Parcel::Publish { namespace, partition, batch: batch() },
        ] {
            let bytes = parcel.encode();
            assert!((0..bytes.len()).all(|end| Parcel::decode(parcel.stage(), &bytes.slice(..end)).is_none()));
            assert_eq!(Parcel::decode(parcel.stage(), &bytes), Some(parcel));
        }
    }
}
