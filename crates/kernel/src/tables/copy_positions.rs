// SPDX-License-Identifier: Apache-2.0
//! The positions of copies: how far each partition of this shard has taken the records of each source.
//!
//! Owns: the key-value pairs that store the positions. Must not know: when a position moves (`shard/mirror/copies.rs`).
//!
//! ```text
//! key:   target topic id 16 B | target index u32 | source id 16 B | source index u32     (big-endian)
//! value: the source's next offset u64                                                    (little-endian)
//! ```
//! A pair names no id of one site, so a position stays true when the source or the target fails over to its mirror.
//! A position outlives its link, so that a new link repeats nothing. A position ends with its target topic.

use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, Decision, KvPair, Mirroring};
use crate::api::live_state::HandoverState;
use crate::mirror::copies::Source;
use bytes::Bytes;
use model::{Now, Offset, RequestId, TopicId};
use std::collections::BTreeMap;

/// The coordinator number of the positions, as stored.
pub const COPY_POSITIONS: u8 = 141;

const KEY_BYTES: usize = 40;
/// The memory of one position in a tree node that may be half empty.
pub(crate) const ROW_BYTES: u64 = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(pub [u8; KEY_BYTES]);

impl Key {
    pub(crate) fn of(target: TopicId, index: u32, source: Source) -> Key {
        let mut key = [0; KEY_BYTES];
        key[..16].copy_from_slice(&target.0);
        key[16..20].copy_from_slice(&index.to_be_bytes());
        key[20..36].copy_from_slice(&source.topic.0);
        key[36..].copy_from_slice(&source.index.to_be_bytes());
        Key(key)
    }

    pub(crate) fn pair(&self, position: Offset) -> KvPair {
        KvPair { key: Bytes::copy_from_slice(&self.0), value: Some(Bytes::copy_from_slice(&position.0.to_le_bytes())) }
    }

    fn decode(key: &[u8]) -> Option<Key> {
        key.try_into().ok().map(Key)
    }
}

#[derive(Debug, Default)]
pub(crate) struct CopyPositions(BTreeMap<Key, Offset>);

impl CopyPositions {
    pub(crate) fn get(&self, key: &Key) -> Option<Offset> {
        self.0.get(key).copied()
    }
}

fn decode_position(value: &[u8]) -> Option<Offset> {
    value.try_into().ok().map(u64::from_le_bytes).map(Offset)
}

impl Coordinator for CopyPositions {
    fn which(&self) -> u8 {
        COPY_POSITIONS
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        let target = key.split_first_chunk().and_then(|(id, rest)| Some((TopicId(*id), *rest.first_chunk()?)));
        target.map_or(Mirroring::Stays, |(topic, index)| Mirroring::Partition(topic, u32::from_be_bytes(index)))
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// The shard writes the key-value pairs, so a request changes nothing.
    fn handle(&mut self, _now: Now, ctx: &Ctx, request_id: RequestId, _input: &Bytes) -> Decision {
        Decision { replies: vec![(ctx.connection, request_id, Bytes::new())], ..Decision::default() }
    }

    fn held_bytes(&self) -> u64 {
        self.0.len() as u64 * ROW_BYTES
    }

    fn pair_bytes(&self, _key: &[u8], _value: &[u8]) -> u64 {
        ROW_BYTES
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        Key::decode(key).is_some() && value.is_none_or(|value| decode_position(value).is_some())
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some(key) = Key::decode(&pair.key) else { return };
        match pair.value.as_deref().and_then(decode_position) {
            Some(position) => self.0.insert(key, position),
            None => self.0.remove(&key),
        };
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let first = Key::of(topic, 0, Source { topic: TopicId::NONE, index: 0 });
        let last = Key::of(topic, u32::MAX, Source { topic: TopicId([u8::MAX; 16]), index: u32::MAX });
        self.0.extract_if(first..=last, |_, _| true).map(|(key, _)| Bytes::copy_from_slice(&key.0)).collect()
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.0.iter().for_each(|(key, position)| emit(key.pair(*position)));
    }

    fn pair(&self, key: &Bytes) -> Option<Bytes> {
        let key = Key::decode(key)?;
        key.pair(self.get(&key)?).value
    }
}
