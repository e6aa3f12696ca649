// SPDX-License-Identifier: Apache-2.0
//! Requests of share groups: membership, share sessions and offsets.
//!
//! A [`Sharer`] reads one topic and accepts every record. `codec` decodes ShareFetch, so that a load copies no record.

use super::codec::{Decoder, Encoder, Malformed};
use super::{Api, Code, Connection, TopicUuid, WireError, text};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const ACCEPT: i8 = 1;
/// The defaults of Java's share consumer.
const RECORDS_MAX: i32 = 500;
const BYTES_MAX: i32 = 50 * 1024 * 1024;

/// A member of a share group, with its share session on one connection.
#[derive(Clone, Debug, Default)]
pub struct Sharer {
    pub group: String,
    pub member_id: String,
    pub topic: String,
    pub member_epoch: i32,
    /// Empty until a heartbeat assigns partitions.
    pub partitions: Vec<i32>,
    topic_id: TopicUuid,
    /// 0 opens a new session.
    session_epoch: i32,
}

/// Acquired offsets by partition.
pub type Ranges = BTreeMap<i32, Vec<RangeInclusive<i64>>>;

/// The records of one ShareFetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquired {
    pub ranges: Ranges,
    /// The size of the batches.
    pub bytes: usize,
}

impl Acquired {
    pub fn offsets(&self) -> impl Iterator<Item = i64> {
        self.ranges.values().flatten().cloned().flatten()
    }

    pub fn count(&self) -> u64 {
        self.ranges.values().flatten().map(|range| range.end().abs_diff(*range.start()) + 1).sum()
    }
}

impl Sharer {
    pub fn new(group: &str, member_id: &str, topic: &str) -> Sharer {
        Sharer { group: group.into(), member_id: member_id.into(), topic: topic.into(), ..Sharer::default() }
    }

    /// Writes the ids and the epoch, with which both requests of a session begin.
    fn begin(&mut self, request: &mut Encoder) {
        request.compact_string(&self.group).compact_string(&self.member_id).i32(self.session_epoch);
        self.session_epoch += 1;
    }

    fn write_partitions(&self, request: &mut Encoder, partitions: &[i32], accepted: &Ranges) {
        request.compact_count(1).uuid(&self.topic_id).compact_count(partitions.len());
        for partition in partitions {
            let ranges = accepted.get(partition).map_or(&[][..], Vec::as_slice);
            request.i32(*partition).compact_count(ranges.len());
            for range in ranges {
                request.i64(*range.start()).i64(*range.end()).compact_count(1).i8(ACCEPT).tags();
            }
            request.tags();
        }
        request.tags();
    }
}

impl Connection {
    /// Joins, or stays in the group. Each call returns the member's whole assignment.
    pub fn share_heartbeat(&mut self, who: &mut Sharer) -> Result<(), WireError> {
        let api = Api::ShareGroupHeartbeat;
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(&who.group))
            .with_member_id(text(&who.member_id))
            .with_member_epoch(who.member_epoch)
            .with_subscribed_topic_names(Some(vec![text(&who.topic)]));
        let answer = self.call(api, &request)?;
        api.check(answer.error_code)?;
        who.member_epoch = answer.member_epoch;
        if let Some(topic) = answer.assignment.and_then(|mut assignment| assignment.topic_partitions.pop()) {
            (who.topic_id, who.partitions) = (topic.topic_id.into_bytes(), topic.partitions);
        }
        Ok(())
    }

    /// The ids of a share group's members.
    pub fn share_members(&mut self, group: &str) -> Result<Vec<String>, WireError> {
        let api = Api::ShareGroupDescribe;
        let request = ShareGroupDescribeRequest::default();
        let group = api.only(self.call(api, &request.with_group_ids(vec![text(group)]))?.groups)?;
        api.check(group.error_code).map(|()| group.members.iter().map(|member| member.member_id.to_string()).collect())
    }

    /// Accepts the records of the last fetch, and acquires further records. Any error code fails the call.
    pub fn share_fetch(&mut self, who: &mut Sharer, accepted: &Ranges, wait_ms: i32) -> Result<Acquired, WireError> {
        let request = self.begin(Api::ShareFetch);
        who.begin(request);
        request.i32(wait_ms).i32(1).i32(BYTES_MAX).i32(RECORDS_MAX).i32(RECORDS_MAX);
        who.write_partitions(request, &who.partitions, accepted);
        request.compact_count(0).tags();
        self.ask(Api::ShareFetch, read_fetch)
    }

    /// Accepts records, which must all be of one partition.
    pub fn share_accept(&mut self, who: &mut Sharer, accepted: &Ranges) -> Result<(), WireError> {
        let request = self.begin(Api::ShareAcknowledge);
        who.begin(request);
        who.write_partitions(request, &accepted.keys().copied().collect::<Vec<_>>(), accepted);
        request.tags();
        self.ask(Api::ShareAcknowledge, |answer| {
            let _ = answer.i32()?;
            let mut code = answer.i16()?;
            let _ = answer.compact_string()?;
            if code == 0 {
                (_, _, _, _, code) =
                    (answer.compact_count()?, answer.uuid()?, answer.compact_count()?, answer.i32()?, answer.i16()?);
            }
            Ok(if code == 0 { Ok(()) } else { Err(Code(code)) })
        })
    }

    /// The start offset of partition 0, or -1.
    pub fn share_start(&mut self, group: &str, topic: &str) -> Result<i64, WireError> {
        use describe_share_group_offsets_request::*;
        let api = Api::DescribeShareGroupOffsets;
        let topic = DescribeShareGroupOffsetsRequestTopic::default().with_topic_name(text(topic));
        let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(group));
        let groups = vec![group.with_topics(Some(vec![topic.with_partitions(vec![0])]))];
        let group =
            api.only(self.call(api, &DescribeShareGroupOffsetsRequest::default().with_groups(groups))?.groups)?;
        api.check(group.error_code)?;
        let partition = api.only(api.only(group.topics)?.partitions)?;
        api.check(partition.error_code).map(|()| partition.start_offset)
    }

    /// Sets the start offset of partition 0.
    pub fn set_share_start(&mut self, group: &str, topic: &str, offset: i64) -> Result<(), WireError> {
        use alter_share_group_offsets_request::*;
        let api = Api::AlterShareGroupOffsets;
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(text(topic));
        let request = AlterShareGroupOffsetsRequest::default().with_group_id(text(group));
        let answer = self.call(api, &request.with_topics(vec![topic.with_partitions(vec![partition])]))?;
        api.check(answer.error_code)?;
        api.check(api.only(api.only(answer.responses)?.partitions)?.error_code)
    }

    pub fn delete_share_start(&mut self, group: &str, topic: &str) -> Result<(), WireError> {
        use delete_share_group_offsets_request::*;
        let api = Api::DeleteShareGroupOffsets;
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(topic));
        let request = DeleteShareGroupOffsetsRequest::default().with_group_id(text(group));
        let answer = self.call(api, &request.with_topics(vec![topic]))?;
        api.check(answer.error_code)?;
        api.check(api.only(answer.responses)?.error_code)
    }
}

fn read_fetch(answer: &mut Decoder<'_>) -> Result<Result<Acquired, Code>, Malformed> {
    let _ = answer.i32()?;
    let code = answer.i16()?;
    let _ = answer.compact_string()?;
    let _ = answer.i32()?;
    let mut codes = vec![code];
    let mut acquired = Acquired::default();
    for _ in 0..answer.compact_count()? {
        answer.uuid()?;
        for _ in 0..answer.compact_count()? {
            let partition = answer.i32()?;
            for _ in ["fetch", "acknowledgements"] {
                codes.push(answer.i16()?);
                answer.compact_string()?;
            }
            // The current leader.
            answer.i64()?;
            answer.tags()?;
            acquired.bytes += answer.compact_bytes()?.len();
            for _ in 0..answer.compact_count()? {
                acquired.ranges.entry(partition).or_default().push(answer.i64()?..=answer.i64()?);
                answer.i16()?;
                answer.tags()?;
            }
            answer.tags()?;
        }
        answer.tags()?;
    }
    Ok(codes.into_iter().find(|code| *code != 0).map_or(Ok(acquired), |code| Err(Code(code))))
}
