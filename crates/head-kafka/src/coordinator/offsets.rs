// SPDX-License-Identifier: Apache-2.0
//! Committed offsets: OffsetCommit, OffsetFetch, OffsetDelete and expiry.
//!
//! Owns: the fencing of commits and the retention of offsets.
//! Must not know: how key-value pairs are folded (`stored.rs`).
//!
//! Invariants:
//! 1. A commit from a stale generation or an unknown member changes nothing.
//! 2. A commit is atomic: all its pairs are in one frame.
//! 3. One decision can always delete a group, because the tombstones of all its offsets fit one frame.

use super::consumer::present::check_fetch;
use super::group::{Requester, State};
use super::kind::Kind;
use super::messages::{
    Answer, CodeOfPartition, CodesOfTopic, Commit, Committed as CommitDone, DeleteOffsets, DeletedOffsets,
    FetchOffsets, FetchedOffsets, OffsetOfPartition, OffsetsOfTopic, PartitionsOfTopic,
};
use super::pairs::{self, Key};
use super::rebalance::GroupContext;
use super::staged;
use super::stored::{Committed, Group, offset_pair, topic_pair};
use crate::wire::{ErrorCode, Text};
use kernel::Ctx;
use kernel::api::coordinator::{DECISION_BYTES_MAX, KvPair};
use kernel::telemetry::refusal::Values;
use model::TopicId;
use model::planted::{Bug, planted};
use std::collections::{BTreeMap, BTreeSet};

/// A request may name a partition again, at 4 bytes for up to 4 KiB of metadata. More repetition fails the request.
const REPEATED_BYTES_MAX: usize = 256 * 1024;

/// Limit on the key-value pairs of one commit or group deletion. Leaves room for the decision's other pairs.
pub const PAIRS_BYTES_MAX: usize = DECISION_BYTES_MAX - 2 * 1024 * 1024;

impl GroupContext<'_> {
    /// OffsetCommit.
    pub fn commit(&mut self, who: &Ctx, requester: Requester, commit: &Commit) {
        let refused = if planted(Bug::FencedCommitAccepted) { None } else { self.check_commit(commit).err() };
        let refused = if commit.is_staged { staged::refusal(commit, refused) } else { refused };
        let done = match refused {
            Some(_) if planted(Bug::KnownOutcomeUnknown) => commit_codes(commit, |_, _| ErrorCode::UnknownServerError),
            Some(code) => commit_codes(commit, |_, _| code),
            None => {
                // In these states a commit counts as a heartbeat.
                if matches!(self.live.state, State::Stable | State::PreparingRebalance) {
                    self.renew_session(&commit.member_id);
                }
                self.put_offsets(who, commit)
            }
        };
        self.answer(requester, &done);
    }

    /// Checks the member id, the instance id, and the generation or member epoch of a commit, for every kind of group.
    pub fn check_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        if let Some(group) = &self.consumers {
            return group.check_commit(commit);
        }
        let is_empty = self.live.state == State::Empty;
        if commit.generation_id < 0 && is_empty {
            // The caller assigns partitions manually or is an admin client.
            return Ok(());
        }
        if commit.generation_id >= 0 || commit.member_id != Text::EMPTY || commit.group_instance_id.is_some() {
            self.check_member(&commit.member_id, commit.group_instance_id.as_ref())?;
            if !self.live.is_current(commit.generation_id) {
                return Err(ErrorCode::IllegalGeneration);
            }
        } else if !is_empty {
            return Err(ErrorCode::UnknownMemberId);
        }
        match self.live.state {
            // The member knows the new generation but not yet its assignment.
            State::CompletingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::Empty | State::PreparingRebalance | State::Stable => Ok(()),
        }
    }

    fn put_offsets(&mut self, who: &Ctx, commit: &Commit) -> Answer {
        let metadata_bytes_max = self.settings.offset_metadata_bytes_max as usize;
        let is_too_long = |metadata: &Text| metadata.as_str().len() > metadata_bytes_max;
        let mut pairs = Vec::new();
        let mut frame_bytes = 0;
        // The new size of each offset. The last entry wins if a partition appears twice.
        let mut put: BTreeMap<(TopicId, i32), usize> = BTreeMap::new();
        let mut named: BTreeSet<TopicId> = BTreeSet::new();
        for topic in &commit.topics {
            let id = TopicId(topic.topic_id);
            for partition in topic.partitions.iter().filter(|partition| !is_too_long(&partition.metadata)) {
                if self.topic_names.get(&id) != Some(&topic.name) && named.insert(id) {
                    pairs.push(topic_pair(id, &topic.name));
                }
                let committed = Committed {
                    offset: partition.offset,
                    leader_epoch: partition.leader_epoch,
                    committed_ms: self.now.wall_ms,
                    metadata: partition.metadata.clone(),
                    // The commit gets its number when its pair is applied.
                    sequence: 0,
                };
                put.insert((id, partition.partition), committed.bytes());
                pairs.push(offset_pair(self.name, id, partition.partition, &committed));
            }
            let of_this = pairs.iter().filter_map(|pair| Some(pairs::frame_bytes(&pair.key, pair.value.as_ref()?)));
            frame_bytes += of_this.sum::<usize>();
            if frame_bytes > PAIRS_BYTES_MAX {
                break;
            }
            self.out.pairs.append(&mut pairs);
        }
        // Only growth is rejected, so a group at its limit can still update its offsets.
        let known: Vec<&Committed> = put.keys().filter_map(|key| self.offsets.get(key)).collect();
        let new_count = put.len() - known.len();
        let before: usize = known.into_iter().map(Committed::bytes).sum();
        let more_bytes = put.values().sum::<usize>().saturating_sub(before);
        let offset_count = self.offsets.len() + self.staged_count + new_count;
        let are_too_many = offset_count * pairs::tombstone_bytes(&self.name.group) > PAIRS_BYTES_MAX
            || offset_count > self.settings.offsets_max as usize;
        // The shard keeps the key of each offset, which contains the group id.
        let key_bytes = new_count * pairs::tombstone_bytes(&self.name.group);
        let is_too_large = self.offset_bytes + more_bytes > self.settings.offsets_bytes_max as usize
            || !self.may_grow(more_bytes + key_bytes);
        let is_too_much =
            frame_bytes > PAIRS_BYTES_MAX || (new_count > 0 && are_too_many) || (more_bytes > 0 && is_too_large);
        if is_too_much {
            self.out.pairs.clear();
        } else if commit.generation_id < 0 && !commit.is_staged {
            self.audit_rewinds(who, commit);
        }
        commit_codes(commit, |_, metadata| match (is_too_long(metadata), is_too_much) {
            (true, _) => ErrorCode::OffsetMetadataTooLarge,
            (false, true) => ErrorCode::InvalidCommitOffsetSize,
            (false, false) => ErrorCode::None,
        })
    }

    /// An admin client commits exactly like a consumer that assigns its own partitions. Only a step back stands out.
    fn audit_rewinds(&self, who: &Ctx, commit: &Commit) {
        // The administration module writes its own line, for both directions.
        for topic in commit.topics.iter().filter(|_| who.principal.requester().protocol != Some("http")) {
            let rewinds = topic.partitions.iter().filter_map(|new| {
                let old = self.offsets.get(&(TopicId(topic.topic_id), new.partition))?.offset;
                (new.offset < old).then_some(((new.partition, old), (new.partition, new.offset)))
            });
            let (old, new): (Vec<_>, Vec<_>) = rewinds.unzip();
            if !old.is_empty() {
                let change = format_args!("reset the offsets of topic {}", topic.name.as_str());
                who.audit_values(format_args!("group {}", commit.group.as_str()), change, &Values::between(old, new));
            }
        }
    }

    /// OffsetDelete.
    pub fn delete_offsets(&mut self, who: &Ctx, requester: Requester, delete: &DeleteOffsets) {
        let refused = self.live.state != State::Empty && !self.live.is_consumer();
        let done = if refused {
            DeletedOffsets { error_code: ErrorCode::NonEmptyGroup.number(), topics: Vec::new() }
        } else {
            let mut topics = Vec::with_capacity(delete.topics.len());
            let mut gone = BTreeSet::new();
            for topic in &delete.topics {
                let is_subscribed = self.is_subscribed(TopicId(topic.topic_id), &topic.name);
                let code = if is_subscribed { ErrorCode::GroupSubscribedToTopic } else { ErrorCode::None };
                let partitions = topic.partitions.iter().map(|partition| {
                    if !is_subscribed {
                        gone.insert((TopicId(topic.topic_id), *partition));
                    }
                    CodeOfPartition { partition: *partition, error_code: code.number() }
                });
                topics.push(CodesOfTopic { topic_id: topic.topic_id, partitions: partitions.collect() });
            }
            gone.retain(|key| self.offsets.contains_key(key));
            if !gone.is_empty() {
                who.audit(
                    format_args!("group {}", delete.group.as_str()),
                    format_args!("deleted {} offsets", gone.len()),
                );
            }
            gone.into_iter().for_each(|(topic, partition)| self.remove_offset(topic, partition));
            DeletedOffsets { error_code: ErrorCode::None.number(), topics }
        };
        self.answer(requester, &Answer::DeletedOffsets(done));
    }

    fn is_subscribed(&self, id: TopicId, name: &Text) -> bool {
        self.consumers.as_ref().map_or_else(|| self.live.is_subscribed(name), |group| group.is_subscribed(id, name))
    }

    pub fn remove_offset(&mut self, topic: TopicId, partition: i32) {
        let key = Key::Offset { name: self.name.clone(), topic, partition }.encode();
        self.out.pairs.push(KvPair { key, value: None });
    }

    /// Removes offsets past their retention, and an empty group along with its last offset.
    pub fn expire_offsets(&mut self) {
        if self.head.is_some_and(|head| head.kind == Kind::Share) {
            return;
        }
        let since_ms = match (self.live.state, &self.live.protocol_type) {
            _ if self.consumers.is_some() => None,
            _ if self.head.is_some() => self.head.map(|head| head.since_ms),
            // The group never had members, so each offset ages from its commit.
            (State::Empty, None) => None,
            (State::Empty, Some(_)) => Some(self.live.since_ms),
            (State::Stable, Some(_)) if self.live.is_consumer() && self.live.knows_subscriptions() => None,
            _ => return,
        };
        // An empty group still accepts commits, such as an operator's reset. Such an offset gets a whole retention
        // period. Counted from the time when the group became empty, it could vanish right after its acknowledgement.
        let is_old = |committed: &Committed| {
            let from_ms = committed.committed_ms.max(since_ms.unwrap_or(0));
            self.now.wall_ms.saturating_sub(from_ms) >= self.settings.offsets_retention_ms
        };
        let is_read = |topic: &TopicId| match self.topic_names.get(topic) {
            Some(name) => self.is_subscribed(*topic, name),
            None => self.has_members(),
        };
        let expired: Vec<(TopicId, i32)> = self
            .offsets
            .iter()
            .filter(|((topic, _), committed)| is_old(committed) && !is_read(topic))
            .map(|(key, _)| *key)
            .collect();
        let is_nothing_left = expired.len() == self.offsets.len();
        expired.into_iter().for_each(|(topic, partition)| self.remove_offset(topic, partition));
        if is_nothing_left && !self.has_members() && self.live.pending.is_empty() {
            self.forget_group();
        }
    }

    pub fn forget_group(&mut self) {
        let key = if self.head.is_some() { Key::Kind(self.name.clone()) } else { Key::Group(self.name.clone()) };
        self.out.pairs.push(KvPair { key: key.encode(), value: None });
    }
}

/// The answer to a commit: a code for each partition.
pub fn commit_codes(commit: &Commit, code: impl Fn(i32, &Text) -> ErrorCode) -> Answer {
    let of_topic = |topic: &super::messages::CommitTopic| CodesOfTopic {
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| CodeOfPartition {
                partition: partition.partition,
                error_code: code(partition.partition, &partition.metadata).number(),
            })
            .collect(),
    };
    Answer::Committed(CommitDone { topics: commit.topics.iter().map(of_topic).collect() })
}

fn metadata_bytes<'a>(offsets: impl Iterator<Item = &'a Committed>) -> usize {
    offsets.map(|committed| committed.metadata.as_str().len()).sum()
}

/// OffsetFetch. A missing group has no offsets. The classic protocol does not check the caller's membership.
pub fn fetch(group: Option<&Group>, fetch: &FetchOffsets) -> Answer {
    if let Some(group) = group.filter(|group| group.kind() == Kind::Consumer)
        && let Err(code) = check_fetch(group.consumers.as_deref(), fetch)
    {
        return Answer::FetchedOffsets(FetchedOffsets { error_code: code.number(), topics: Vec::new() });
    }
    let of_partition = |partition: i32, committed: Option<&Committed>| OffsetOfPartition {
        partition,
        offset: committed.map_or(-1, |committed| committed.offset),
        leader_epoch: committed.map_or(-1, |committed| committed.leader_epoch),
        metadata: committed.map(|committed| committed.metadata.clone()).unwrap_or_default(),
        error_code: 0,
    };
    let topics = match &fetch.topics {
        Some(topics) => {
            let find = |topic: &PartitionsOfTopic, partition: i32| {
                group.and_then(|group| group.offsets.get(&(TopicId(topic.topic_id), partition)))
            };
            let asked = topics.iter().flat_map(|topic| topic.partitions.iter().filter_map(|index| find(topic, *index)));
            if let Some(repeated_bytes) = metadata_bytes(asked).checked_sub(REPEATED_BYTES_MAX)
                && repeated_bytes > metadata_bytes(group.into_iter().flat_map(|group| group.offsets.values()))
            {
                let error_code = ErrorCode::PolicyViolation.number();
                return Answer::FetchedOffsets(FetchedOffsets { error_code, topics: Vec::new() });
            }
            let of_topic = |topic: &PartitionsOfTopic| OffsetsOfTopic {
                topic_id: topic.topic_id,
                partitions: topic
                    .partitions
                    .iter()
                    .map(|partition| of_partition(*partition, find(topic, *partition)))
                    .collect(),
            };
            topics.iter().map(of_topic).collect()
        }
        None => {
            let mut topics: BTreeMap<TopicId, Vec<OffsetOfPartition>> = BTreeMap::new();
            for ((topic, partition), committed) in group.into_iter().flat_map(|group| &group.offsets) {
                topics.entry(*topic).or_default().push(of_partition(*partition, Some(committed)));
            }
            topics.into_iter().map(|(topic, partitions)| OffsetsOfTopic { topic_id: topic.0, partitions }).collect()
        }
    };
    Answer::FetchedOffsets(FetchedOffsets { error_code: ErrorCode::None.number(), topics })
}
