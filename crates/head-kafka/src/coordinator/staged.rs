// SPDX-License-Identifier: Apache-2.0
//! The offsets that open transactions have staged. An offset takes effect in the frame of its transaction's commit.
//!
//! Owns: the key-value pairs of staged offsets, and their order against other commits. Must not know:
//! writers, or members.
//! Source: KIP-447.
//!
//! ```text
//! key:   16 u8 | producer id i64 | the key of the offset (`pairs.rs`)
//! value: version i16 | number i64 | rival count i32 | the value of the offset, as bytes
//! ```
//! Invariant: of two commits for one partition, the one that the coordinator heard later wins, staged or not.

use super::messages::{Answer, Commit, OffsetOfPartition};
use super::pairs::{self, GroupName, Key};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::api::coordinator::{Decision, KvPair, PaidBy};
use kernel::api::transaction::{Marker, STAGED_BYTES_MAX};
use model::planted::{Bug, planted};
use model::{ProducerId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

const STAGED: u8 = 16;
/// The memory of a staged offset beside its key and value.
const ROW_BYTES: usize = 192;

crate::wire::field::messages! {
    StagedValue {
        /// Greater than the numbers of the offsets that were staged for the partition at that time.
        number: i64,
        /// The other transactions that had staged the partition at that time. A commit removes their offsets too.
        rival_count: i32,
        offset: Bytes,
    }
}

type PartitionKey = (TopicId, i32);

#[derive(Debug, Default)]
pub struct Staged {
    by_group: BTreeMap<GroupName, BTreeMap<(PartitionKey, ProducerId), StagedValue>>,
    by_producer: BTreeMap<ProducerId, OfProducer>,
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct OfProducer {
    keys: BTreeSet<Bytes>,
    frame_bytes: usize,
}

impl StagedValue {
    fn bytes(&self, key: &Bytes) -> usize {
        pairs::frame_bytes(key, &pairs::encode(self))
    }

    /// The frame bytes of the key-value pair, and of the removals that its commit can cause.
    fn frame_bytes(&self, key: &Bytes) -> usize {
        self.bytes(key) + self.rival_count.unsigned_abs() as usize * pairs::frame_bytes(key, &Bytes::new())
    }
}

fn key_of(producer: ProducerId, offset_key: &[u8]) -> Bytes {
    [&[STAGED][..], &producer.0.to_be_bytes(), offset_key].concat().into()
}

fn offset_of(offset_key: &[u8]) -> Option<(GroupName, PartitionKey)> {
    let Ok(Key::Offset { name, topic, partition }) = Key::decode(offset_key) else { return None };
    Some((name, (topic, partition)))
}

fn decode_key(key: &[u8]) -> Option<(ProducerId, GroupName, PartitionKey)> {
    let (producer, offset_key) = key.strip_prefix(&[STAGED])?.split_first_chunk()?;
    offset_of(offset_key).map(|(name, place)| (ProducerId(i64::from_be_bytes(*producer)), name, place))
}

pub fn is_staged(key: &[u8]) -> bool {
    key.first() == Some(&STAGED)
}

pub fn is_known(key: &[u8], value: Option<&[u8]>) -> bool {
    let is_readable = |value| pairs::decode::<StagedValue>(Bytes::copy_from_slice(value)).is_ok();
    decode_key(key).is_some() && value.is_none_or(is_readable)
}

/// The refusal of a staged commit, from the refusal that the same plain commit would get.
pub fn refusal(commit: &Commit, plain: Option<ErrorCode>) -> Option<ErrorCode> {
    // Producers older than KIP-447 name no member, and rely on the fencing of their transactional id.
    let names_no_member = commit.generation_id < 0 && commit.member_id == Text::EMPTY;
    match plain? {
        _ if names_no_member && commit.group_instance_id.is_none() => None,
        ErrorCode::RebalanceInProgress => None,
        ErrorCode::StaleMemberEpoch => Some(ErrorCode::IllegalGeneration),
        code => Some(code),
    }
}

impl Staged {
    pub fn count_of(&self, name: &GroupName) -> usize {
        self.by_group.get(name).map_or(0, BTreeMap::len)
    }

    fn at(&self, name: &GroupName, place: PartitionKey) -> impl Iterator<Item = (ProducerId, &StagedValue)> {
        let range = move || (place, ProducerId(i64::MIN))..=(place, ProducerId(i64::MAX));
        let staged = self.by_group.get(name).into_iter().flat_map(move |group| group.range(range()));
        staged.map(|((_, producer), staged)| (*producer, staged))
    }

    /// Turns the offsets among a commit's key-value pairs into staged offsets. Returns the bytes by which the pairs
    /// grow, or `None` if the transaction's end would not fit one frame.
    pub fn stage(&self, producer: ProducerId, pairs: &mut [KvPair]) -> Option<usize> {
        let mut more_bytes = 0;
        let mut frame_bytes = self.by_producer.get(&producer).map_or(0, |own| own.frame_bytes);
        for pair in pairs {
            let Some(((name, place), offset)) = offset_of(&pair.key).zip(pair.value.clone()) else { continue };
            let key = key_of(producer, &pair.key);
            let mut staged = StagedValue { number: 0, rival_count: 0, offset };
            let mut before = None;
            for (of, earlier) in self.at(&name, place) {
                staged.number = staged.number.max(earlier.number + 1);
                staged.rival_count += i32::from(of != producer);
                before = before.or((of == producer).then_some(earlier));
            }
            more_bytes += staged.bytes(&key).saturating_sub(before.map_or(0, |before| before.bytes(&key)));
            frame_bytes += staged.frame_bytes(&key).saturating_sub(before.map_or(0, |before| before.frame_bytes(&key)));
            *pair = KvPair { key, value: Some(pairs::encode(&staged)) };
        }
        (frame_bytes <= STAGED_BYTES_MAX).then_some(more_bytes)
    }

    /// Adds the removal of every staged offset that the decision's own commits and deletions supersede.
    pub fn supersede(&self, out: &mut Decision) {
        if self.by_group.is_empty() {
            return;
        }
        let mut removals = Vec::new();
        for pair in &out.pairs {
            let Some((name, place)) = offset_of(&pair.key) else { continue };
            removals.extend(self.at(&name, place).map(|(producer, _)| key_of(producer, &pair.key)));
        }
        out.pairs.extend(removals.into_iter().map(|key| KvPair { key, value: None }));
    }

    /// Removes a transaction's offsets. A commit also gives them their effect, which supersedes earlier staged offsets.
    pub fn end(&self, producer: ProducerId, marker: Marker) -> Decision {
        let mut out = Decision::default();
        for key in self.by_producer.get(&producer).into_iter().flat_map(|staged| &staged.keys) {
            let Some((_, name, place)) = decode_key(key) else { continue };
            let offset_key = key.slice(1 + size_of::<i64>()..);
            if marker == Marker::Commit
                && let Some((_, own)) = self.at(&name, place).find(|(of, _)| *of == producer)
            {
                let earlier = self.at(&name, place).filter(|(_, other)| other.number < own.number);
                out.pairs.extend(earlier.map(|(of, _)| KvPair { key: key_of(of, &offset_key), value: None }));
                out.accounts.insert(offset_key.clone(), PaidBy::AccountOf(key.clone()));
                out.pairs.push(KvPair { key: offset_key, value: Some(own.offset.clone()) });
            }
            out.pairs.push(KvPair { key: key.clone(), value: None });
        }
        out
    }

    /// Replaces the fetched offsets that an open transaction may still change.
    pub fn withhold(&self, name: &GroupName, answer: &mut Answer) {
        let Answer::FetchedOffsets(fetched) = answer else { return };
        if planted(Bug::StagedOffsetIgnored) {
            return;
        }
        for topic in &mut fetched.topics {
            for found in &mut topic.partitions {
                if self.at(name, (TopicId(topic.topic_id), found.partition)).next().is_some() {
                    let partition = found.partition;
                    let error_code = ErrorCode::UnstableOffsetCommit.number();
                    *found = OffsetOfPartition {
                        partition,
                        offset: -1,
                        leader_epoch: -1,
                        metadata: Text::EMPTY,
                        error_code,
                    };
                }
            }
        }
    }

    /// Returns false if the key-value pair is unreadable. Such a pair still ends the earlier pair of its key.
    pub fn apply(&mut self, pair: &KvPair) -> bool {
        let Some((producer, name, place)) = decode_key(&pair.key) else { return false };
        // Copy both: a slice could pin a frame of megabytes.
        let key = Bytes::copy_from_slice(&pair.key);
        let staged: Option<StagedValue> =
            pair.value.as_ref().and_then(|value| pairs::decode(Bytes::copy_from_slice(value)).ok());
        let is_readable = staged.is_some() == pair.value.is_some();
        let group = self.by_group.entry(name.clone()).or_default();
        let of_producer = self.by_producer.entry(producer).or_default();
        if let Some(before) = group.remove(&(place, producer)) {
            of_producer.keys.remove(&key);
            of_producer.frame_bytes -= before.frame_bytes(&key);
            self.bytes -= ROW_BYTES + before.bytes(&key);
        }
        if let Some(staged) = staged {
            of_producer.keys.insert(key.clone());
            of_producer.frame_bytes += staged.frame_bytes(&key);
            self.bytes += ROW_BYTES + staged.bytes(&key);
            group.insert((place, producer), staged);
        }
        if group.is_empty() {
            self.by_group.remove(&name);
        }
        if of_producer.keys.is_empty() {
            self.by_producer.remove(&producer);
        }
        is_readable
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_producer.values().flat_map(|staged| &staged.keys)
    }

    /// Removes the offsets of a deleted topic, and returns their keys.
    pub fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let of_topic = |key: &&Bytes| decode_key(key).is_some_and(|(.., (of, _))| of == topic);
        let keys: Vec<Bytes> = self.keys().filter(of_topic).cloned().collect();
        for key in &keys {
            self.apply(&KvPair { key: key.clone(), value: None });
        }
        keys
    }

    pub fn value(&self, key: &[u8]) -> Option<Bytes> {
        let (producer, name, place) = decode_key(key)?;
        self.by_group.get(&name)?.get(&(place, producer)).map(pairs::encode)
    }

    pub fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.keys().for_each(|key| emit(KvPair { key: key.clone(), value: self.value(key) }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::NamespaceId;

    #[test]
    fn the_end_of_a_transaction_fits_a_frame_although_it_removes_its_rivals_offsets() {
        let name = GroupName { namespace: NamespaceId::DEFAULT, group: "g".repeat(4_000).into() };
        let key = |partition| Key::Offset { name: name.clone(), topic: TopicId([1; 16]), partition }.encode();
        let mut staged = Staged::default();
        let refused = (0..20).map(ProducerId).find(|producer| {
            let mut pairs: Vec<_> = (0..200).map(|at| KvPair { key: key(at), value: Some(Bytes::new()) }).collect();
            let fits = staged.stage(*producer, &mut pairs).is_some();
            pairs.iter().filter(|_| fits).for_each(|pair| assert!(staged.apply(pair)));
            let end_bytes: usize = staged.end(*producer, Marker::Commit).pairs.iter().map(pairs::removal_bytes).sum();
            assert!(end_bytes <= 2 * STAGED_BYTES_MAX, "{end_bytes}");
            !fits
        });
        assert_eq!(refused, Some(ProducerId(5)));
    }
}
