// SPDX-License-Identifier: Apache-2.0
//! The messages between the verbs and the group coordinator, independent of the client's protocol version.
//!
//! Owns: requests, answers and their encoding, which is opaque to the kernel.
//! Must not know: wire versions, or the coordinator's logic.
//!
//! The messages are never stored, so their layout may change freely. They identify topics by id; the verbs resolve
//! names against the catalog.

use super::share::rules::Rules;
use crate::wire::messages::consumer_group_describe::DescribedConsumerGroup;
use crate::wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use crate::wire::messages::share_group_describe::DescribedShareGroup;
use crate::wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use crate::wire::{ErrorCode, Field, Format, Malformed, Reader, Text, Uuid, Writer};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::RequestClass;
use kernel::auth::Action;

/// The topic that [`ReadCommits`] reads.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// An embedded message of the wire travels in its newest layout.
const FORMAT: Format = Format { version: i16::MAX, flexible: true };

crate::wire::field::messages! {
    /// A request that names nothing but a group.
    NamedGroup {
        group: Text,
    }

    ShareHeartbeat {
        /// Comes first, because every request begins with its group's id.
        request: ShareGroupHeartbeatRequest,
        client_id: Text,
        client_host: Text,
    }

    Join {
        group: Text,
        /// Empty for a new member.
        member_id: Text,
        group_instance_id: Option<Text>,
        /// The id to give a new member. The session generates it, because the coordinator has no source of randomness.
        fresh_member_id: Text,
        /// From version 4, a new dynamic member first gets its id with MEMBER_ID_REQUIRED, then joins again.
        must_know_member_id: bool,
        client_id: Text,
        client_host: Text,
        session_timeout_ms: i32,
        /// -1 (version 0) means the session timeout.
        rebalance_timeout_ms: i32,
        protocol_type: Text,
        protocols: Vec<Protocol>,
        /// From version 9, a returning static leader can be told to skip the assignment.
        can_skip_assignment: bool,
    }

    Protocol {
        name: Text,
        metadata: Bytes,
    }

    Joined {
        error_code: i16,
        generation_id: i32,
        protocol_type: Option<Text>,
        protocol_name: Option<Text>,
        leader: Text,
        skip_assignment: bool,
        member_id: Text,
        /// For the leader; empty for the others.
        members: Vec<JoinedMember>,
    }

    JoinedMember {
        member_id: Text,
        group_instance_id: Option<Text>,
        metadata: Bytes,
    }

    Sync {
        group: Text,
        generation_id: i32,
        member_id: Text,
        group_instance_id: Option<Text>,
        protocol_type: Option<Text>,
        protocol_name: Option<Text>,
        assignments: Vec<Assignment>,
    }

    Assignment {
        member_id: Text,
        assignment: Bytes,
    }

    Synced {
        error_code: i16,
        protocol_type: Option<Text>,
        protocol_name: Option<Text>,
        assignment: Bytes,
    }

    Heartbeat {
        group: Text,
        generation_id: i32,
        member_id: Text,
        group_instance_id: Option<Text>,
    }

    ConsumerHeartbeat {
        /// Well-formed, and with a member id.
        request: ConsumerGroupHeartbeatRequest,
        client_id: Text,
        client_host: Text,
    }

    /// The answer to a heartbeat or a group deletion.
    Done {
        error_code: i16,
    }

    Leave {
        group: Text,
        members: Vec<LeavingMember>,
    }

    LeavingMember {
        /// If empty, the instance id identifies the member.
        member_id: Text,
        group_instance_id: Option<Text>,
    }

    Left {
        error_code: i16,
        members: Vec<LeftMember>,
    }

    LeftMember {
        member_id: Text,
        group_instance_id: Option<Text>,
        error_code: i16,
    }

    Commit {
        group: Text,
        /// -1 with an empty member id for a client that assigns partitions manually.
        generation_id: i32,
        member_id: Text,
        group_instance_id: Option<Text>,
        topics: Vec<CommitTopic>,
        /// The commit belongs to a transaction (`staged.rs`).
        is_staged: bool,
    }

    CommitTopic {
        topic_id: Uuid,
        /// Subscriptions use names, and an active group's offsets expire only for unsubscribed topics.
        name: Text,
        partitions: Vec<CommitPartition>,
    }

    CommitPartition {
        partition: i32,
        offset: i64,
        /// -1 if unknown.
        leader_epoch: i32,
        metadata: Text,
    }

    /// One code per requested partition, in order. Before version 9, the verb turns GROUP_ID_NOT_FOUND (69) into
    /// ILLEGAL_GENERATION (22).
    Committed {
        topics: Vec<CodesOfTopic>,
    }

    CodesOfTopic {
        topic_id: Uuid,
        partitions: Vec<CodeOfPartition>,
    }

    CodeOfPartition {
        partition: i32,
        error_code: i16,
    }

    FetchOffsets {
        group: Text,
        /// Null fetches all committed offsets.
        topics: Option<Vec<PartitionsOfTopic>>,
        /// Sent from version 9. Classic groups ignore it.
        member_id: Text,
        member_epoch: i32,
        /// A partition with a staged offset gets UNSTABLE_OFFSET_COMMIT.
        require_stable: bool,
    }

    PartitionsOfTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    FetchedOffsets {
        error_code: i16,
        topics: Vec<OffsetsOfTopic>,
    }

    OffsetsOfTopic {
        topic_id: Uuid,
        partitions: Vec<OffsetOfPartition>,
    }

    OffsetOfPartition {
        partition: i32,
        /// -1 if no offset is committed.
        offset: i64,
        leader_epoch: i32,
        metadata: Text,
        error_code: i16,
    }

    DeleteOffsets {
        group: Text,
        topics: Vec<NamedPartitionsOfTopic>,
    }

    NamedPartitionsOfTopic {
        topic_id: Uuid,
        /// Needed to check the members' subscriptions.
        name: Text,
        partitions: Vec<i32>,
    }

    /// `error_code` applies to the whole group.
    DeletedOffsets {
        error_code: i16,
        topics: Vec<CodesOfTopic>,
    }

    Describe {
        group: Text,
    }

    Described {
        error_code: i16,
        /// Empty, PreparingRebalance, CompletingRebalance, Stable or Dead; or Assigning or Reconciling.
        state: Text,
        /// As in [`ListedGroup`].
        group_type: Text,
        protocol_type: Text,
        /// The chosen protocol, or empty.
        protocol_name: Text,
        generation_id: i32,
        members: Vec<DescribedMember>,
        /// How many partitions have a committed offset.
        offset_count: i32,
    }

    DescribedMember {
        member_id: Text,
        group_instance_id: Option<Text>,
        client_id: Text,
        client_host: Text,
        metadata: Bytes,
        assignment: Bytes,
    }

    /// An empty filter matches every group. Filters are case-insensitive, as in Kafka.
    List {
        states: Vec<Text>,
        types: Vec<Text>,
    }

    Listed {
        error_code: i16,
        groups: Vec<ListedGroup>,
    }

    ListedGroup {
        group: Text,
        protocol_type: Text,
        state: Text,
        /// "classic", "consumer" or "share".
        group_type: Text,
        member_count: i32,
        /// The generation or the group epoch.
        generation_id: i32,
    }

    Delete {
        group: Text,
    }

    /// Reads the topic `__consumer_offsets`.
    ReadCommits {
        from_offset: i64,
        /// Leaves out the commits before this wall-clock time, and all tombstones. -1 leaves out nothing.
        since_ms: i64,
        /// With 0, the answer has no batches.
        bytes_max: i32,
    }

    CommitRecords {
        /// No record has had an offset as high as `from_offset` since the coordinator's start.
        is_out_of_range: bool,
        /// The offset and the time of the first wanted record, or -1.
        first_offset: i64,
        first_timestamp_ms: i64,
        /// The offset behind the last record, but at least `from_offset`.
        end_offset: i64,
        batches: Bytes,
    }
}

impl Joined {
    /// The answer to a failed join.
    pub fn refused(member_id: Text, code: ErrorCode) -> Joined {
        Joined {
            error_code: code.number(),
            generation_id: -1,
            protocol_type: None,
            protocol_name: None,
            leader: Text::EMPTY,
            skip_assignment: false,
            member_id,
            members: Vec::new(),
        }
    }
}

impl Synced {
    /// The answer to a failed sync.
    pub fn refused(code: ErrorCode) -> Synced {
        Synced { error_code: code.number(), protocol_type: None, protocol_name: None, assignment: Bytes::new() }
    }
}

/// Declares a message enum and its encoding: a variant number, then the message.
macro_rules! numbered {
    ($(#[$doc:meta])* $name:ident { $( $variant:ident ( $message:ident ) = $number:literal, )* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $( $variant($message), )*
        }

        impl $name {
            pub fn encode(&self) -> Bytes {
                let mut writer = Writer::body();
                match self {
                    $( $name::$variant(message) => {
                        writer.i8($number);
                        message.write(&mut writer, FORMAT);
                    } )*
                }
                writer.into_bytes()
            }

            /// # Errors
            /// The bytes are malformed, which is a bug in the sender and never the client's fault.
            pub fn decode(bytes: Bytes) -> Result<$name, Malformed> {
                let reader = &mut Reader::own(bytes);
                match reader.i8()? {
                    $( $number => Ok($name::$variant(Field::read(reader, FORMAT)?)), )*
                    _ => Err(Malformed::Length),
                }
            }
        }
    };
}

numbered! {
    /// A request to the coordinator.
    Ask {
        Join(Join) = 0,
        Sync(Sync) = 1,
        Heartbeat(Heartbeat) = 2,
        Leave(Leave) = 3,
        Commit(Commit) = 4,
        FetchOffsets(FetchOffsets) = 5,
        DeleteOffsets(DeleteOffsets) = 6,
        Describe(Describe) = 7,
        List(List) = 8,
        Delete(Delete) = 9,
        // A commit that gets NOT_COORDINATOR if it would lower an offset. Needs format 5.
        Advance(Commit) = 10,
        ReadCommits(ReadCommits) = 11,
        ConsumerHeartbeat(ConsumerHeartbeat) = 20,
        DescribeConsumers(Describe) = 21,
        ShareHeartbeat(ShareHeartbeat) = 30,
        ShareDescribe(NamedGroup) = 31,
        ShareRules(NamedGroup) = 32,
        ShareOpen(NamedGroup) = 33,
        ShareCheck(NamedGroup) = 34,
        ShareDelete(NamedGroup) = 35,
    }
}

numbered! {
    /// The answer to the request with the same number.
    Answer {
        Joined(Joined) = 0,
        Synced(Synced) = 1,
        HeartbeatDone(Done) = 2,
        Left(Left) = 3,
        Committed(Committed) = 4,
        FetchedOffsets(FetchedOffsets) = 5,
        DeletedOffsets(DeletedOffsets) = 6,
        Described(Described) = 7,
        Listed(Listed) = 8,
        Deleted(Done) = 9,
        CommitRecords(CommitRecords) = 11,
        ConsumerHeartbeatDone(ConsumerGroupHeartbeatResponse) = 20,
        DescribedConsumers(DescribedConsumerGroup) = 21,
        ShareHeartbeatDone(ShareGroupHeartbeatResponse) = 30,
        ShareDescribed(DescribedShareGroup) = 31,
        ShareRules(Rules) = 32,
        // Whether a share group is empty. Also answers ShareCheck, and a Delete that names a share group.
        ShareChecked(Done) = 33,
    }
}

pub(super) use numbered;

impl Ask {
    /// Whether the client has the right on the group that an encoded request needs. The group is the first field.
    pub fn is_permitted(who: &Ctx, bytes: &Bytes) -> bool {
        let mut reader = Reader::new(bytes.clone());
        let action = match reader.i8() {
            // Join, Sync, Heartbeat, Leave, Commit, Advance.
            Ok(0..=4 | 10) => Action::Read,
            // FetchOffsets, Describe.
            Ok(5 | 7) => Action::Describe,
            // DeleteOffsets, Delete.
            Ok(6 | 9) => Action::Delete,
            // ConsumerHeartbeat, DescribeConsumers.
            Ok(20) => Action::Read,
            Ok(21) => Action::Describe,
            // ShareHeartbeat, ShareOpen.
            Ok(30 | 33) => Action::Read,
            // ShareDescribe, ShareRules.
            Ok(31 | 32) => Action::Describe,
            // ShareCheck, ShareDelete.
            Ok(34 | 35) => Action::Delete,
            // List filters its answer instead.
            Ok(8) => return true,
            Ok(11) => return who.may_topic(OFFSETS_TOPIC, Action::Read),
            _ => return false,
        };
        Text::read(&mut reader, FORMAT).is_ok_and(|group| who.may_group(group.as_str(), action))
    }

    /// Whether an encoded request is a Join.
    pub fn is_join(bytes: &[u8]) -> bool {
        bytes.first() == Some(&0)
    }

    /// The class of an encoded request. Only a ConsumerHeartbeat is decoded for this.
    pub fn classify(bytes: &Bytes) -> RequestClass {
        // A member's heartbeat writes only when partitions move, and its repetition writes nothing.
        let stays = || match Ask::decode(bytes.clone()) {
            Ok(Ask::ConsumerHeartbeat(ConsumerHeartbeat { request, .. })) => {
                let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
                let describes = request.rack_id.is_some() || request.server_assignor.is_some();
                request.member_epoch > 0 && request.rebalance_timeout_ms < 0 && !subscribes && !describes
            }
            _ => false,
        };
        match bytes.first() {
            // FetchOffsets, List, ReadCommits and the descriptions change not even a timer.
            Some(5 | 7 | 8 | 11 | 21 | 31 | 32 | 34) => RequestClass::Query,
            // Heartbeat, ConsumerHeartbeat.
            Some(2) => RequestClass::Volatile,
            Some(20) if stays() => RequestClass::Volatile,
            _ => RequestClass::Draining,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_round_trips() {
        let ask = Ask::Join(Join {
            group: Text::from("g"),
            member_id: Text::EMPTY,
            group_instance_id: None,
            fresh_member_id: Text::from("c-1"),
            must_know_member_id: true,
            client_id: Text::from("c"),
            client_host: Text::from("/127.0.0.1"),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 300_000,
            protocol_type: Text::from("consumer"),
            protocols: vec![Protocol { name: Text::from("range"), metadata: Bytes::from(vec![7; 2000]) }],
            can_skip_assignment: true,
        });
        assert!(Ask::is_join(&ask.encode()));
        assert_eq!(Ask::decode(ask.encode()), Ok(ask));
    }
}
