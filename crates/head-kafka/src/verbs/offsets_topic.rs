// SPDX-License-Identifier: Apache-2.0
//! The part of Metadata, ListOffsets and Fetch that serves `__consumer_offsets` (`coordinator/offsets_topic.rs`).
//!
//! Only a client that names the topic sees it. No list of topics has it, so no mirror or pattern picks it up.
//! The partition has no leader epoch, so clients never ask where an epoch has ended.

use super::asks::{self, GroupReply};
use super::context::Cx;
use crate::acl;
use crate::coordinator::messages::{Answer, Ask, CommitRecords, OFFSETS_TOPIC as NAME, ReadCommits};
use crate::coordinator::offsets_topic::ID;
use crate::map::{self, TopicKey};
use crate::wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsPartitionResponse};
use crate::wire::messages::metadata::{MetadataPartition, MetadataRequestTopic, MetadataTopic};
use crate::wire::{ErrorCode, Text};
use crate::zones::ListedZones;
use contract::tasks::Task;
use kernel::Ctx;
use kernel::auth::Action;

/// No commit wakes a waiting fetch, so a fetch of this topic returns after this time, and its client asks again.
pub const WAIT_MS_MAX: u64 = 500;

#[inline]
pub fn is_named_by(key: &TopicKey) -> bool {
    match key {
        TopicKey::Name(name) => **name == *NAME,
        TopicKey::Id(id) => *id == ID,
    }
}

/// `None` for any other topic.
pub fn metadata(cx: &Cx<'_>, wanted: &MetadataRequestTopic, has_operations: bool) -> Option<MetadataTopic> {
    let is_named = wanted.topic_id == [0; 16] && wanted.name.as_ref().is_some_and(|name| name.as_str() == NAME);
    if !(is_named || wanted.topic_id == ID) || !cx.who.may_topic(NAME, Action::Describe) {
        return None;
    }
    let replicas = cx.brokers().replicas(cx.catalog.home_shard(cx.who.namespace), &ListedZones::None);
    let partition = MetadataPartition {
        error_code: 0,
        partition_index: 0,
        leader_id: replicas.leader,
        leader_epoch: -1,
        replica_nodes: replicas.all,
        isr_nodes: replicas.in_sync,
        offline_replicas: replicas.offline,
    };
    Some(MetadataTopic {
        error_code: 0,
        name: Some(Text::from(NAME)),
        topic_id: ID,
        is_internal: true,
        partitions: vec![partition],
        topic_authorized_operations: if has_operations { acl::topic_operations(cx.who, NAME) } else { i32::MIN },
    })
}

/// As in Apache Kafka, the right to read this topic shows the commits of every group.
pub fn check(who: &Ctx, index: i32) -> Result<(), ErrorCode> {
    match (who.may_topic(NAME, Action::Read), index) {
        (false, _) => Err(ErrorCode::TopicAuthorizationFailed),
        (true, 0) => Ok(()),
        (true, _) => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

/// A consumer does not expect a coordinator's errors. With this code, it asks for the leader and tries again.
pub fn records_of(reply: GroupReply) -> Result<CommitRecords, ErrorCode> {
    match reply {
        GroupReply::Answer(Answer::CommitRecords(records)) if records.is_out_of_range => {
            Err(ErrorCode::OffsetOutOfRange)
        }
        GroupReply::Answer(Answer::CommitRecords(records)) => Ok(records),
        GroupReply::Answer(_) | GroupReply::Failed(_) | GroupReply::Unexpected => Err(ErrorCode::NotLeaderOrFollower),
    }
}

pub async fn locate(task: &Task, wanted: &ListOffsetsPartition) -> Result<ListOffsetsPartitionResponse, ErrorCode> {
    check(&task.ctx, wanted.partition_index)?;
    let read = ReadCommits { from_offset: 0, since_ms: wanted.timestamp.max(-1), bytes_max: 0 };
    let found = records_of(asks::send(task, Ask::ReadCommits(read)).await)?;
    let (offset, timestamp) = match wanted.timestamp {
        0.. => (found.first_offset, found.first_timestamp_ms),
        -1 => (found.end_offset, -1),
        // The earliest offset, and the earliest local offset.
        -2 | -4 => (found.first_offset.max(0), -1),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    Ok(ListOffsetsPartitionResponse { offset, timestamp, ..map::located(0, None) })
}
