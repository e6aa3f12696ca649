// SPDX-License-Identifier: Apache-2.0
//! The persistent state: each group's last stable generation, committed offsets, and their topics' names.
//!
//! Owns: folding key-value pairs into state, and turning state back into pairs.
//! Must not know: why a pair was written; time.
//!
//! Invariants:
//! 1. `snapshot` emits the latest value of every key, byte for byte, including unreadable pairs from a later version.
//! 2. Deleting a topic deletes its offsets and its name.

use super::consumer::state::ConsumerGroup;
use super::consumer::values::ConsumerValue;
use super::group::ActiveGroup;
use super::kind::{Head, Kind};
use super::pairs::{self, GroupName, GroupValue, Key, OffsetValue, TopicValue};
use super::share;
use crate::wire::{Malformed, Text};
use bytes::Bytes;
use kernel::api::coordinator::KvPair;
use model::planted::{Bug, planted};
use model::{Offset, TopicId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Memory overhead per offset, besides its metadata.
pub const OFFSET_BYTES: usize = 128;
/// Beyond this memory, the coordinator forgets its oldest deletions.
const DELETIONS_BYTES_MAX: usize = 1024 * 1024;

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub offset: i64,
    pub leader_epoch: i32,
    pub committed_ms: u64,
    pub metadata: Text,
    /// Orders the commits that this coordinator has applied. It is not stored (`offsets_topic.rs`).
    pub sequence: u64,
}

impl Committed {
    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.as_str().len()
    }
}

/// A deleted offset or group, which `__consumer_offsets` shows as a tombstone.
#[derive(Debug)]
pub struct Deletion {
    /// From the same count as [`Committed::sequence`].
    pub sequence: u64,
    pub name: GroupName,
    /// The topic and the partition. `None` for the group itself.
    pub partition: Option<(Text, i32)>,
}

impl Deletion {
    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.name.group.as_str().len()
    }
}

/// A group's latest pair.
#[derive(Clone, Debug)]
pub struct StoredGroup {
    value: Bytes,
    /// Empty if the group has no protocol type.
    pub protocol_type: Text,
    pub has_members: bool,
    pub generation: i32,
}

impl StoredGroup {
    fn read(value: &Bytes) -> Result<StoredGroup, Malformed> {
        // Copy the value: a slice could pin a frame of megabytes.
        let value = Bytes::copy_from_slice(value);
        let stored: GroupValue = pairs::decode(value.clone())?;
        let has_members = !stored.members.is_empty();
        let generation = stored.generation;
        Ok(StoredGroup { value, protocol_type: stored.protocol_type, has_members, generation })
    }

    pub fn restore(&self) -> Option<ActiveGroup> {
        pairs::decode(self.value.clone()).ok().map(ActiveGroup::restore)
    }
}

/// A group's persistent and volatile state.
#[derive(Debug)]
pub struct Group {
    pub name: GroupName,
    pub stored: Option<StoredGroup>,
    /// `None` for a classic group.
    pub head: Option<Head>,
    /// The key-value pairs of a consumer group's members, and their memory.
    pub consumer_pairs: BTreeMap<Text, Bytes>,
    consumer_pair_bytes: usize,
    /// `None` unless this is a consumer group with members.
    pub consumers: Option<Box<ConsumerGroup>>,
    pub share_members: share::Members,
    pub offsets: BTreeMap<(TopicId, i32), Committed>,
    pub offset_bytes: usize,
    /// No offset has a higher [`Committed::sequence`].
    pub sequence_max: u64,
    /// The last offset was deleted. The group stays visible until it is deleted or the next expiry scan runs.
    lingers: bool,
    /// `None` if the group is empty or has not been activated since the restart.
    pub live: Option<Box<ActiveGroup>>,
    /// This group's share of the total at the last accounting.
    pub counted_bytes: usize,
    /// The size of `live` that the shard has last heard of.
    pub charged_live_bytes: usize,
}

impl Group {
    pub fn kind(&self) -> Kind {
        self.head.map_or(Kind::Classic, |head| head.kind)
    }

    fn has_no_state(&self) -> bool {
        self.stored.is_none()
            && self.head.is_none()
            && self.consumer_pairs.is_empty()
            && self.consumers.is_none()
            && self.share_members.by_id.is_empty()
            && self.offsets.is_empty()
            && self.live.is_none()
            && !self.lingers
    }

    fn bytes(&self) -> usize {
        let stored = self.stored.as_ref().map_or(0, |stored| stored.value.len());
        stored + self.share_members.bytes + self.offset_bytes + self.consumer_pair_bytes + self.live_bytes()
    }

    /// The memory of the volatile half.
    pub fn live_bytes(&self) -> usize {
        self.live.as_ref().map_or(0, |live| live.bytes()) + self.consumers.as_ref().map_or(0, |group| group.bytes())
    }

    fn put_consumer(&mut self, member: Text, value: Option<&Bytes>) {
        self.consumer_pair_bytes += value.map_or(0, Bytes::len);
        let before = match value {
            // Copy the value: a slice could pin a frame of megabytes.
            Some(value) => self.consumer_pairs.insert(member, Bytes::copy_from_slice(value)),
            None => self.consumer_pairs.remove(&member),
        };
        self.consumer_pair_bytes -= before.as_ref().map_or(0, Bytes::len);
    }

    fn put_offset(&mut self, topic: TopicId, partition: i32, committed: Option<Committed>) {
        self.offset_bytes += committed.as_ref().map_or(0, Committed::bytes);
        self.sequence_max = committed.as_ref().map_or(self.sequence_max, |committed| committed.sequence);
        let before = match committed {
            Some(committed) => self.offsets.insert((topic, partition), committed),
            None => self.offsets.remove(&(topic, partition)),
        };
        self.offset_bytes -= before.as_ref().map_or(0, Committed::bytes);
        self.lingers = self.offsets.is_empty();
    }
}

/// All groups, by numbers that are valid until the next restart.
#[derive(Debug, Default)]
pub struct Stored {
    groups: BTreeMap<u64, Group>,
    numbers: BTreeMap<GroupName, u64>,
    number_next: u64,
    sequence_next: u64,
    /// The latest deletions since the start, the oldest first.
    deletions: VecDeque<Deletion>,
    deletions_bytes: usize,
    /// The names of topics with committed offsets.
    topic_names: BTreeMap<TopicId, Text>,
    /// Unreadable key-value pairs, preserved verbatim.
    foreign: BTreeMap<Bytes, Bytes>,
    /// Memory use of all groups.
    pub bytes: usize,
}

impl Stored {
    pub fn len(&self) -> usize {
        self.groups.len()
    }

    pub fn number(&self, name: &GroupName) -> Option<u64> {
        self.numbers.get(name).copied()
    }

    /// The [`Committed::sequence`] of the next commit.
    pub fn sequence_next(&self) -> u64 {
        self.sequence_next
    }

    pub fn deletions(&self) -> impl Iterator<Item = &Deletion> {
        self.deletions.iter()
    }

    /// `partition` is `None` for the group itself.
    fn track_deletion(&mut self, name: GroupName, partition: Option<(TopicId, i32)>) {
        let named = partition.map(|(topic, index)| self.topic_name(topic).map(|topic| (topic.clone(), index)));
        // No reader has seen an offset whose topic has no name.
        if named == Some(None) {
            return;
        }
        let deletion = Deletion { sequence: self.sequence_next, name, partition: named.flatten() };
        self.sequence_next += 1;
        self.deletions_bytes += deletion.bytes();
        self.deletions.push_back(deletion);
        while let Some(oldest) = self.deletions.pop_front_if(|_| self.deletions_bytes > DELETIONS_BYTES_MAX) {
            self.deletions_bytes -= oldest.bytes();
        }
    }

    pub fn topic_name(&self, topic: TopicId) -> Option<&Text> {
        self.topic_names.get(&topic)
    }

    /// Visits every committed offset in these topics.
    pub fn positions(&self, topics: &BTreeSet<TopicId>, visit: &mut dyn FnMut(TopicId, u32, Offset)) {
        let offsets = self.groups.values().flat_map(|group| &group.offsets);
        for ((topic, partition), committed) in offsets.filter(|((topic, _), _)| topics.contains(topic)) {
            if let (Ok(index), Ok(offset)) = (u32::try_from(*partition), u64::try_from(committed.offset)) {
                visit(*topic, index, Offset(offset));
            }
        }
    }

    pub fn get(&self, number: u64) -> Option<&Group> {
        self.groups.get(&number)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Group> {
        self.groups.get_mut(&number)
    }

    /// Borrows a group mutably, together with the topic names.
    pub fn get_with_names(&mut self, number: u64) -> Option<(&mut Group, &BTreeMap<TopicId, Text>)> {
        Some((self.groups.get_mut(&number)?, &self.topic_names))
    }

    /// Iterates over groups in number order, starting at `number`.
    pub fn from(&self, number: u64) -> impl Iterator<Item = (u64, &Group)> {
        self.groups.range(number..).map(|(number, group)| (*number, group))
    }

    /// Iterates over groups in name order.
    pub fn by_name(&self) -> impl Iterator<Item = &Group> {
        self.numbers.values().filter_map(|number| self.groups.get(number))
    }

    /// Returns a group's number, creating the group if needed.
    pub fn make(&mut self, name: &GroupName) -> u64 {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.number_next;
        self.number_next += 1;
        let name = GroupName { namespace: name.namespace, group: Text::from(name.group.as_str()) };
        self.numbers.insert(name.clone(), number);
        let group = Group {
            name,
            stored: None,
            head: None,
            consumer_pairs: BTreeMap::new(),
            consumer_pair_bytes: 0,
            consumers: None,
            share_members: share::Members::default(),
            offsets: BTreeMap::new(),
            offset_bytes: 0,
            sequence_max: 0,
            lingers: false,
            live: None,
            counted_bytes: 0,
            charged_live_bytes: 0,
        };
        self.groups.insert(number, group);
        number
    }

    /// Updates the memory accounting, and removes a group that has no state left.
    pub fn settle(&mut self, number: u64) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        let bytes = if group.has_no_state() { 0 } else { group.name.group.as_str().len() + group.bytes() };
        self.bytes = self.bytes + bytes - group.counted_bytes;
        group.counted_bytes = bytes;
        if group.has_no_state()
            && let Some(group) = self.groups.remove(&number)
        {
            self.numbers.remove(&group.name);
        }
    }

    /// Folds one key-value pair. Returns the number of a restored group whose session timers must start.
    pub fn apply(&mut self, pair: &KvPair) -> Option<u64> {
        self.foreign.remove(&pair.key);
        match (self.put(pair), &pair.value) {
            (Ok(asleep), Some(_)) => asleep,
            (Ok(asleep), None) => {
                match Key::decode(&pair.key) {
                    Ok(Key::Offset { name, topic, partition }) => self.track_deletion(name, Some((topic, partition))),
                    // A group that only changes its kind loses one of these pairs too, but keeps its offsets.
                    Ok(Key::Group(name) | Key::Kind(name))
                        if self.number(&name).and_then(|it| self.get(it)).is_none_or(|it| it.offsets.is_empty()) =>
                    {
                        self.track_deletion(name, None);
                    }
                    _ => {}
                }
                asleep
            }
            (Err(_), Some(value)) => {
                self.foreign.insert(Bytes::copy_from_slice(&pair.key), Bytes::copy_from_slice(value));
                None
            }
            (Err(_), None) => None,
        }
    }

    /// An unreadable value still replaces the previous value.
    fn put(&mut self, pair: &KvPair) -> Result<Option<u64>, Malformed> {
        match Key::decode(&pair.key)? {
            Key::Group(name) => {
                let stored = pair.value.as_ref().map(StoredGroup::read).transpose();
                let has_members = matches!(&stored, Ok(Some(stored)) if stored.has_members);
                let number = self.make(&name);
                let mut asleep = None;
                if let Some(group) = self.groups.get_mut(&number) {
                    group.stored = stored.as_ref().ok().cloned().flatten();
                    group.lingers = false;
                    asleep = (has_members && group.live.is_none()).then_some(number);
                }
                self.settle(number);
                stored.map(|_| asleep)
            }
            Key::Offset { name, topic, partition } => {
                let committed = pair.value.as_ref().map(|value| read_offset(value, self.sequence_next)).transpose();
                self.sequence_next += u64::from(pair.value.is_some());
                let number = self.make(&name);
                if let Some(group) = self.groups.get_mut(&number) {
                    group.put_offset(topic, partition, committed.as_ref().ok().cloned().flatten());
                }
                self.settle(number);
                committed.map(|_| None)
            }
            Key::Consumer { name, member } => {
                let read = pair.value.clone().map(pairs::decode::<ConsumerValue>).transpose();
                let number = self.make(&name);
                let mut asleep = None;
                if let Some(group) = self.groups.get_mut(&number) {
                    group.put_consumer(member, pair.value.as_ref().filter(|_| read.is_ok()));
                    asleep = (pair.value.is_some() && group.consumers.is_none()).then_some(number);
                }
                self.settle(number);
                read.map(|_| asleep)
            }
            Key::ShareMember { name, member } => {
                let number = self.make(&name);
                let put =
                    self.groups.get_mut(&number).map(|group| group.share_members.put(member, pair.value.as_ref()));
                self.settle(number);
                Ok(put.transpose()?.and_then(|is_asleep| is_asleep.then_some(number)))
            }
            Key::Kind(name) => {
                let head = pair.value.as_ref().map(Head::read).transpose();
                let number = self.make(&name);
                if let Some(group) = self.groups.get_mut(&number) {
                    group.head = head.ok().flatten();
                    group.lingers = false;
                }
                self.settle(number);
                head.map(|_| None)
            }
            Key::Topic(topic) => {
                let name = pair.value.as_ref().map(read_topic).transpose();
                match name.as_ref() {
                    Ok(Some(name)) => self.topic_names.insert(topic, name.clone()),
                    Ok(None) | Err(_) => self.topic_names.remove(&topic),
                };
                name.map(|_| None)
            }
        }
    }

    /// Removes a deleted topic's key-value pairs and returns their keys.
    pub fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let numbers: Vec<u64> = self.groups.keys().copied().collect();
        for number in numbers {
            let Some(group) = self.groups.get_mut(&number) else { continue };
            let partitions: Vec<i32> = group
                .offsets
                .range((topic, i32::MIN)..=(topic, i32::MAX))
                .map(|((_, partition), _)| *partition)
                .collect();
            for partition in &partitions {
                group.put_offset(topic, *partition, None);
                keys.push(Key::Offset { name: group.name.clone(), topic, partition: *partition }.encode());
            }
            if !partitions.is_empty() {
                let name = group.name.clone();
                partitions.iter().for_each(|partition| self.track_deletion(name.clone(), Some((topic, *partition))));
                self.settle(number);
            }
        }
        if self.topic_names.remove(&topic).is_some() {
            keys.push(Key::Topic(topic).encode());
        }
        let of_topic = |key: &Bytes| match Key::decode(key) {
            Ok(Key::Offset { topic: of, .. } | Key::Topic(of)) => of == topic,
            Ok(_) | Err(_) => false,
        };
        let foreign: Vec<Bytes> = self.foreign.keys().filter(|key| of_topic(key)).cloned().collect();
        foreign.iter().for_each(|key| {
            self.foreign.remove(key);
        });
        keys.extend(foreign);
        keys
    }

    /// The keys of all offsets in a topic. The topic's name is not among them: the next commit stores it again.
    pub fn offset_keys(&self, topic: TopicId) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for group in self.groups.values() {
            for (&(_, partition), _) in group.offsets.range((topic, i32::MIN)..=(topic, i32::MAX)) {
                keys.push(Key::Offset { name: group.name.clone(), topic, partition }.encode());
            }
        }
        keys
    }

    /// The value that `snapshot` emits for this key.
    pub fn value(&self, key: &Bytes) -> Option<Bytes> {
        let Ok(decoded) = Key::decode(key) else { return self.foreign.get(key).cloned() };
        let known = match decoded {
            Key::Group(name) => {
                let group = self.number(&name).and_then(|number| self.get(number));
                group.and_then(|group| group.stored.as_ref()).map(|stored| stored.value.clone())
            }
            Key::Kind(name) => {
                let group = self.number(&name).and_then(|number| self.get(number));
                group.and_then(|group| group.head?.pair(&name).value)
            }
            Key::Consumer { name, member } => {
                let group = self.number(&name).and_then(|number| self.get(number));
                group.and_then(|group| group.consumer_pairs.get(&member).cloned())
            }
            Key::ShareMember { name, member } => {
                let group = self.number(&name).and_then(|number| self.get(number));
                group.and_then(|group| Some(group.share_members.by_id.get(&member)?.value.clone()))
            }
            Key::Offset { .. } if planted(Bug::OffsetsLeftOutOfCheckpoint) => None,
            Key::Offset { name, topic, partition } => {
                let group = self.number(&name).and_then(|number| self.get(number));
                let committed = group.and_then(|group| group.offsets.get(&(topic, partition)));
                committed.and_then(|committed| offset_pair(&name, topic, partition, committed).value)
            }
            Key::Topic(topic) => self.topic_names.get(&topic).and_then(|name| topic_pair(topic, name).value),
        };
        known.or_else(|| self.foreign.get(key).cloned())
    }

    /// Emits the whole state as key-value pairs.
    pub fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for group in self.groups.values() {
            if let Some(stored) = &group.stored {
                emit(KvPair { key: Key::Group(group.name.clone()).encode(), value: Some(stored.value.clone()) });
            }
            if let Some(head) = &group.head {
                emit(head.pair(&group.name));
            }
            for (member, value) in &group.consumer_pairs {
                let key = Key::Consumer { name: group.name.clone(), member: member.clone() }.encode();
                emit(KvPair { key, value: Some(value.clone()) });
            }
            for (id, member) in &group.share_members.by_id {
                let key = Key::ShareMember { name: group.name.clone(), member: id.clone() }.encode();
                emit(KvPair { key, value: Some(member.value.clone()) });
            }
            if planted(Bug::OffsetsLeftOutOfCheckpoint) {
                continue;
            }
            for ((topic, partition), committed) in &group.offsets {
                emit(offset_pair(&group.name, *topic, *partition, committed));
            }
        }
        for (topic, name) in &self.topic_names {
            emit(topic_pair(*topic, name));
        }
        for (key, value) in &self.foreign {
            emit(KvPair { key: key.clone(), value: Some(value.clone()) });
        }
    }
}

fn read_offset(value: &Bytes, sequence: u64) -> Result<Committed, Malformed> {
    let stored: OffsetValue = pairs::decode(value.clone())?;
    Ok(Committed {
        offset: stored.offset,
        leader_epoch: stored.leader_epoch,
        committed_ms: u64::try_from(stored.committed_ms).map_err(|_| Malformed::Length)?,
        metadata: Text::from(stored.metadata.as_str()),
        sequence,
    })
}

fn read_topic(value: &Bytes) -> Result<Text, Malformed> {
    let stored: TopicValue = pairs::decode(value.clone())?;
    Ok(Text::from(stored.name.as_str()))
}

pub fn offset_pair(name: &GroupName, topic: TopicId, partition: i32, committed: &Committed) -> KvPair {
    let key = Key::Offset { name: name.clone(), topic, partition }.encode();
    let value = pairs::encode(&OffsetValue {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        committed_ms: i64::try_from(committed.committed_ms).unwrap_or(i64::MAX),
        metadata: committed.metadata.clone(),
    });
    KvPair { key, value: Some(value) }
}

pub fn topic_pair(topic: TopicId, name: &Text) -> KvPair {
    KvPair { key: Key::Topic(topic).encode(), value: Some(pairs::encode(&TopicValue { name: name.clone() })) }
}
