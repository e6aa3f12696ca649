// SPDX-License-Identifier: Apache-2.0
//! The offsets that open transactions have staged. An offset takes effect in the frame of its transaction's commit.
//!
//! Owns: the notes of staged offsets, and their order against other commits. Must not know: writers, or members.
//! Source: KIP-447.
//!
//! ```text
//! key:   16 u8 | producer id i64 | the key of the offset (`notes.rs`)
//! value: version i16 | number i64 | the value of the offset, as bytes
//! ```
//! Invariant: of two commits for one partition, the one that the coordinator heard later wins, staged or not.

use super::messages::{Answer, Commit, OffsetOfPartition};
use super::notes::{self, GroupName, Key};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::coordinator::{Decision, Note, PaidBy};
use kernel::transaction::Marker;
use model::{ProducerId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

const STAGED: u8 = 16;
/// The memory of a staged offset beside its key and value.
const ROW_BYTES: usize = 192;

crate::wire::field::messages! {
    StagedNote {
        /// Greater than the numbers of the offsets that were staged for the partition at that time.
        number: i64,
        offset: Bytes,
    }
}

type Place = (TopicId, i32);

#[derive(Debug, Default)]
pub struct Staged {
    by_group: BTreeMap<GroupName, BTreeMap<(Place, ProducerId), StagedNote>>,
    by_producer: BTreeMap<ProducerId, OfProducer>,
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct OfProducer {
    keys: BTreeSet<Bytes>,
    frame_bytes: usize,
}

fn key_of(producer: ProducerId, offset_key: &[u8]) -> Bytes {
    [&[STAGED][..], &producer.0.to_be_bytes(), offset_key].concat().into()
}

fn offset_of(offset_key: &[u8]) -> Option<(GroupName, Place)> {
    let Ok(Key::Offset { name, topic, partition }) = Key::decode(offset_key) else { return None };
    Some((name, (topic, partition)))
}

fn decode_key(key: &[u8]) -> Option<(ProducerId, GroupName, Place)> {
    let (producer, offset_key) = key.strip_prefix(&[STAGED])?.split_first_chunk()?;
    offset_of(offset_key).map(|(name, place)| (ProducerId(i64::from_be_bytes(*producer)), name, place))
}

pub fn is_staged(key: &[u8]) -> bool {
    key.first() == Some(&STAGED)
}

pub fn is_known(key: &[u8], value: Option<&[u8]>) -> bool {
    let is_readable = |value| notes::decode::<StagedNote>(Bytes::copy_from_slice(value)).is_ok();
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

    /// The frame bytes of this transaction's notes.
    pub fn frame_bytes(&self, producer: ProducerId) -> usize {
        self.by_producer.get(&producer).map_or(0, |staged| staged.frame_bytes)
    }

    fn at(&self, name: &GroupName, place: Place) -> impl Iterator<Item = (ProducerId, &StagedNote)> {
        let range = move || (place, ProducerId(i64::MIN))..=(place, ProducerId(i64::MAX));
        let staged = self.by_group.get(name).into_iter().flat_map(move |group| group.range(range()));
        staged.map(|((_, producer), staged)| (*producer, staged))
    }

    /// Turns the offsets among a commit's notes into staged offsets. Returns the frame bytes of the new ones.
    pub fn stage(&self, producer: ProducerId, notes: &mut [Note]) -> usize {
        let mut more_bytes = 0;
        for note in notes {
            let Some(((name, place), offset)) = offset_of(&note.key).zip(note.value.clone()) else { continue };
            let number = self.at(&name, place).map(|(_, staged)| staged.number + 1).max().unwrap_or(0);
            let (key, value) = (key_of(producer, &note.key), notes::encode(&StagedNote { number, offset }));
            let before = self.note(&key).map_or(0, |before| notes::frame_bytes(&key, &before));
            more_bytes += notes::frame_bytes(&key, &value).saturating_sub(before);
            *note = Note { key, value: Some(value) };
        }
        more_bytes
    }

    /// Adds the removal of every staged offset that the decision's own commits and deletions supersede.
    pub fn supersede(&self, out: &mut Decision) {
        if self.by_group.is_empty() {
            return;
        }
        let mut removals = Vec::new();
        for note in &out.notes {
            let Some((name, place)) = offset_of(&note.key) else { continue };
            removals.extend(self.at(&name, place).map(|(producer, _)| key_of(producer, &note.key)));
        }
        out.notes.extend(removals.into_iter().map(|key| Note { key, value: None }));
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
                out.notes.extend(earlier.map(|(of, _)| Note { key: key_of(of, &offset_key), value: None }));
                out.payers.insert(offset_key.clone(), PaidBy::PayerOf(key.clone()));
                out.notes.push(Note { key: offset_key, value: Some(own.offset.clone()) });
            }
            out.notes.push(Note { key: key.clone(), value: None });
        }
        out
    }

    /// Replaces the fetched offsets that an open transaction may still change.
    pub fn withhold(&self, name: &GroupName, answer: &mut Answer) {
        let Answer::FetchedOffsets(fetched) = answer else { return };
        for topic in &mut fetched.topics {
            for found in &mut topic.partitions {
                if self.at(name, (TopicId(topic.topic_id), found.partition)).next().is_some() {
                    let (partition, error_code) = (found.partition, ErrorCode::UnstableOffsetCommit.number());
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

    pub fn apply(&mut self, note: &Note) {
        let Some((producer, name, place)) = decode_key(&note.key) else { return };
        // Copy both: a slice could pin a frame of megabytes.
        let key = Bytes::copy_from_slice(&note.key);
        let staged = note.value.as_ref().and_then(|value| notes::decode(Bytes::copy_from_slice(value)).ok());
        let size = |staged: &StagedNote| notes::frame_bytes(&key, &notes::encode(staged));
        let group = self.by_group.entry(name.clone()).or_default();
        let of_producer = self.by_producer.entry(producer).or_default();
        if let Some(before) = group.remove(&(place, producer)) {
            of_producer.keys.remove(&key);
            of_producer.frame_bytes -= size(&before);
            self.bytes -= ROW_BYTES + size(&before);
        }
        if let Some(staged) = staged {
            of_producer.keys.insert(key.clone());
            of_producer.frame_bytes += size(&staged);
            self.bytes += ROW_BYTES + size(&staged);
            group.insert((place, producer), staged);
        }
        if group.is_empty() {
            self.by_group.remove(&name);
        }
        if of_producer.keys.is_empty() {
            self.by_producer.remove(&producer);
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_producer.values().flat_map(|staged| &staged.keys)
    }

    /// Removes the offsets of a deleted topic, and returns their keys.
    pub fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let of_topic = |key: &&Bytes| decode_key(key).is_some_and(|(.., (of, _))| of == topic);
        let keys: Vec<Bytes> = self.keys().filter(of_topic).cloned().collect();
        keys.iter().for_each(|key| self.apply(&Note { key: key.clone(), value: None }));
        keys
    }

    pub fn note(&self, key: &[u8]) -> Option<Bytes> {
        let (producer, name, place) = decode_key(key)?;
        self.by_group.get(&name)?.get(&(place, producer)).map(notes::encode)
    }

    pub fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        self.keys().for_each(|key| emit(Note { key: key.clone(), value: self.note(key) }));
    }
}
