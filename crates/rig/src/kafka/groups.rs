// SPDX-License-Identifier: Apache-2.0
//! Group requests: membership, offsets and administration.
//!
//! Must not know: the layout of a message. The library `kafka-protocol` encodes and decodes these requests.

use super::{Api, Code, Connection, WireError, text};
use bytes::Bytes;
use kafka_protocol::messages::*;

/// The identity of a group member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub group: String,
    pub member_id: String,
    pub instance: Option<String>,
    pub generation: i32,
}

impl Membership {
    /// A client that commits without being a member.
    pub fn none(group: &str) -> Membership {
        Membership { group: group.to_owned(), member_id: String::new(), instance: None, generation: -1 }
    }
}

/// A JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub member_id: String,
    /// All member ids. Only the leader receives them.
    pub members: Vec<String>,
}

/// One group of a DescribeGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    /// `Dead` if the group does not exist.
    pub state: String,
    pub member_ids: Vec<String>,
}

/// The committed offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub partition: i32,
    /// -1 if none is committed.
    pub offset: i64,
    pub metadata: String,
    pub error: Code,
}

impl Connection {
    /// Joins with the `range` protocol and a dummy subscription. Generation -1 means that the caller must rejoin with
    /// the returned member id.
    pub fn join_group(&mut self, who: &Membership, session_ms: i32, rebalance_ms: i32) -> Result<Joined, WireError> {
        let range = join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"));
        let request = JoinGroupRequest::default()
            .with_group_id(text(&who.group))
            .with_member_id(text(&who.member_id))
            .with_group_instance_id(who.instance.as_deref().map(text))
            .with_session_timeout_ms(session_ms)
            .with_rebalance_timeout_ms(rebalance_ms)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![range]);
        let joined = self.call(Api::JoinGroup, &request)?;
        let generation = match Code(joined.error_code) {
            Code::NONE => joined.generation_id,
            Code::MEMBER_ID_REQUIRED => -1,
            code => return Err(WireError::Refused { api: Api::JoinGroup, code }),
        };
        let members = joined.members.iter().map(|member| member.member_id.to_string()).collect();
        Ok(Joined { generation, member_id: joined.member_id.to_string(), members })
    }

    /// Waits for the member's assignment. The leader passes all assignments.
    pub fn sync_group(&mut self, who: &Membership, assignments: &[(&str, &[u8])]) -> Result<Vec<u8>, WireError> {
        let api = Api::SyncGroup;
        let assignments = assignments.iter().map(|(member_id, assignment)| {
            let member = sync_group_request::SyncGroupRequestAssignment::default().with_member_id(text(member_id));
            member.with_assignment(Bytes::copy_from_slice(assignment))
        });
        let request = SyncGroupRequest::default()
            .with_group_id(text(&who.group))
            .with_member_id(text(&who.member_id))
            .with_group_instance_id(who.instance.as_deref().map(text))
            .with_generation_id(who.generation)
            .with_assignments(assignments.collect());
        let synced = self.call(api, &request)?;
        api.check(synced.error_code).map(|()| synced.assignment.to_vec())
    }

    /// Sends a heartbeat.
    pub fn heartbeat(&mut self, who: &Membership) -> Result<(), WireError> {
        let request = HeartbeatRequest::default()
            .with_group_id(text(&who.group))
            .with_member_id(text(&who.member_id))
            .with_group_instance_id(who.instance.as_deref().map(text))
            .with_generation_id(who.generation);
        Api::Heartbeat.check(self.call(Api::Heartbeat, &request)?.error_code)
    }

    /// Commits (partition, offset, metadata) and returns a code for each.
    pub fn commit_offsets(
        &mut self,
        who: &Membership,
        topic: &str,
        offsets: &[(i32, i64, &str)],
    ) -> Result<Vec<(i32, Code)>, WireError> {
        use offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
        let partitions = offsets.iter().map(|&(partition, offset, metadata)| {
            let partition = OffsetCommitRequestPartition::default().with_partition_index(partition);
            partition.with_committed_offset(offset).with_committed_metadata(Some(text(metadata)))
        });
        let topic = OffsetCommitRequestTopic::default().with_name(text(topic)).with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(text(&who.group))
            .with_member_id(text(&who.member_id))
            .with_group_instance_id(who.instance.as_deref().map(text))
            .with_generation_id_or_member_epoch(who.generation)
            .with_topics(vec![topic]);
        let partitions = self.call(Api::OffsetCommit, &request)?.topics.into_iter().flat_map(|topic| topic.partitions);
        Ok(partitions.map(|partition| (partition.partition_index, Code(partition.error_code))).collect())
    }

    /// Fetches a group's committed offsets for these partitions.
    pub fn committed_offsets(
        &mut self,
        group: &str,
        topic: &str,
        partitions: &[i32],
    ) -> Result<Vec<CommittedOffset>, WireError> {
        let api = Api::OffsetFetch;
        let topic = offset_fetch_request::OffsetFetchRequestTopic::default().with_name(text(topic));
        let topics = vec![topic.with_partition_indexes(partitions.to_vec())];
        let request = OffsetFetchRequest::default().with_group_id(text(group)).with_topics(Some(topics));
        let fetched = self.call(api, &request)?;
        api.check(fetched.error_code)?;
        let partitions = fetched.topics.into_iter().flat_map(|topic| topic.partitions);
        let committed = partitions.map(|partition| CommittedOffset {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            metadata: partition.metadata.unwrap_or_default().to_string(),
            error: Code(partition.error_code),
        });
        Ok(committed.collect())
    }

    /// Leaves the group.
    pub fn leave_group(&mut self, who: &Membership) -> Result<(), WireError> {
        let api = Api::LeaveGroup;
        let member = leave_group_request::MemberIdentity::default().with_member_id(text(&who.member_id));
        let member = member.with_group_instance_id(who.instance.as_deref().map(text));
        let request = LeaveGroupRequest::default().with_group_id(text(&who.group)).with_members(vec![member]);
        let left = self.call(api, &request)?;
        api.check(left.error_code)?;
        left.members.iter().try_for_each(|member| api.check(member.error_code))
    }

    /// Returns a group's state and members.
    pub fn describe_group(&mut self, group: &str) -> Result<DescribedGroup, WireError> {
        let api = Api::DescribeGroups;
        let request = DescribeGroupsRequest::default().with_groups(vec![text(group)]);
        let group = api.only(self.call(api, &request)?.groups)?;
        api.check(group.error_code)?;
        let member_ids = group.members.iter().map(|member| member.member_id.to_string()).collect();
        Ok(DescribedGroup { state: group.group_state.to_string(), member_ids })
    }

    /// The names of all groups.
    pub fn list_groups(&mut self) -> Result<Vec<String>, WireError> {
        let api = Api::ListGroups;
        let list = self.call(api, &ListGroupsRequest::default())?;
        api.check(list.error_code).map(|()| list.groups.iter().map(|group| group.group_id.to_string()).collect())
    }

    /// Deletes an empty group and its offsets.
    pub fn delete_group(&mut self, group: &str) -> Result<(), WireError> {
        let api = Api::DeleteGroups;
        let request = DeleteGroupsRequest::default().with_groups_names(vec![text(group)]);
        api.check(api.only(self.call(api, &request)?.results)?.error_code)
    }

    /// Deletes a group's committed offset for one partition.
    pub fn delete_offset(&mut self, group: &str, topic: &str, partition: i32) -> Result<(), WireError> {
        use offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
        let api = Api::OffsetDelete;
        let partition = OffsetDeleteRequestPartition::default().with_partition_index(partition);
        let topic = OffsetDeleteRequestTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = OffsetDeleteRequest::default().with_group_id(text(group)).with_topics(vec![topic]);
        let deleted = self.call(api, &request)?;
        api.check(deleted.error_code)?;
        api.check(api.only(api.only(deleted.topics)?.partitions)?.error_code)
    }

    /// Returns the id of a group's coordinator.
    pub fn find_coordinator(&mut self, group: &str) -> Result<i32, WireError> {
        let api = Api::FindCoordinator;
        let found = self.call(api, &FindCoordinatorRequest::default().with_key(text(group)))?;
        api.check(found.error_code).map(|()| found.node_id.0)
    }
}
