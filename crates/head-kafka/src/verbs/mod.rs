// SPDX-License-Identifier: Apache-2.0
//! Request handlers ("verbs"), one API per file.
//!
//! A verb either finishes at once or sends commands and is *running*. Each reply carries the `part` number that the
//! verb gave its command. Only Fetch also waits for timeouts and watches.

pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod api_versions;
pub mod asks;
mod client_quotas;
mod config_changes;
pub mod create_acls;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_acls;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_topic_partitions;
pub mod elect_leaders;
pub mod fetch;
pub mod find_coordinator;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod metadata;
mod named;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
mod partition_walk;
pub mod produce;
pub mod sasl;
mod scram_credentials;
mod sent;
pub mod sync_group;
pub mod topic_defaults;

use crate::Settings;
use crate::brokers::{Broker, Brokers, LedShards};
use crate::coordinator::messages::{Answer, Ask};
use crate::login::Login;
use crate::map;
use crate::wire::messages as wire;
use crate::wire::messages::leader_hint::{LeaderIdAndEpoch, NodeEndpoint};
use crate::wire::{ApiKey, ErrorCode, Field, Format, Malformed, Reader, Text, Writer};
use asks::GroupReply;
use bytes::Bytes;
use contract::login::Verdict;
use fetch::FetchState;
use kernel::error::CoordinatorError;
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use model::{Now, ShardId, Ticket};
use std::collections::VecDeque;

/// The session state that a verb borrows.
pub struct Cx<'a> {
    pub now: Now,
    pub catalog: &'a Catalog,
    pub settings: &'a Settings,
    pub who: &'a Ctx,
    /// The client's address.
    pub client_host: &'a str,
    pub login: &'a mut Login,
    pub random: &'a mut Random,
    pub fetches: &'a mut FetchState,
    pub led: &'a mut LedShards,
    pub commands: &'a mut VecDeque<(ShardId, Ticket, Command, Sender)>,
    /// The request's sequence number on this connection.
    pub sequence: u32,
    pub correlation_id: i32,
    /// The least throttle time of the response (KIP-219).
    pub throttle_ms: i32,
    pub key: ApiKey,
    pub format: Format,
}

/// The principal of a command.
#[derive(Clone, Copy, Debug)]
pub enum Sender {
    Client,
    /// The verb has checked a right on the cluster, which covers all topics.
    Broker,
}

/// How a request ends.
pub enum Outcome {
    /// Send a response frame. `error_code` is its first error, for metrics.
    Answer { pieces: Vec<Bytes>, error_code: i16 },
    /// Send a response frame, and then close the connection.
    Farewell { pieces: Vec<Bytes>, error_code: i16, reason: String },
    /// Send nothing (`acks=0`).
    Silent,
    /// Close the connection.
    Close(String),
}

/// The first step of a verb. `R` is the state that the verb keeps until its replies arrive.
pub enum Started<R> {
    /// The verb has sent commands or asked a question.
    Running(R),
    /// The verb knew the outcome at once.
    Done(Outcome),
}

impl<R> Started<R> {
    fn map<S>(self, wrap: impl FnOnce(R) -> S) -> Started<S> {
        match self {
            Started::Running(running) => Started::Running(wrap(running)),
            Started::Done(outcome) => Started::Done(outcome),
        }
    }
}

impl Cx<'_> {
    pub fn brokers(&self) -> Brokers<'_> {
        Brokers::new(self.settings, self.catalog)
    }

    /// The leader of the namespace's cell, which is controller and group coordinator at once.
    pub fn controller(&self) -> Broker<'_> {
        self.brokers().leader(self.catalog.cell(self.who.namespace))
    }

    /// The partition's new leader, if the client must send its records there.
    pub fn new_leader(&self, place: &map::PartitionRef) -> Option<LeaderIdAndEpoch> {
        let leader_id = self.led.successor(self.brokers(), place.shard)?;
        Some(LeaderIdAndEpoch { leader_id, leader_epoch: place.leader_epoch })
    }

    /// The addresses for a response that names a new leader.
    pub fn node_endpoints(&self) -> Vec<NodeEndpoint> {
        let endpoint = |Broker { id, host, port, rack }: Broker<'_>| NodeEndpoint {
            node_id: id,
            host: host.into(),
            port: port.into(),
            rack: rack.map(Text::from),
        };
        self.brokers().all().into_iter().map(endpoint).collect()
    }

    /// Sends a command; its reply comes back to this request with the same `part`.
    pub fn send(&mut self, part: u32, command: (ShardId, Command)) {
        self.send_as(Sender::Client, part, command);
    }

    pub fn send_as(&mut self, sender: Sender, part: u32, (shard, command): (ShardId, Command)) {
        let ticket = Ticket(u64::from(self.sequence) << 32 | u64::from(part));
        self.commands.push_back((shard, ticket, command, sender));
    }

    /// Sends this request's only command to the group coordinator.
    pub fn ask(&mut self, ask: &Ask) {
        self.send(0, map::ask(self.catalog, self.who, ask));
    }

    pub fn answer(&self, body: &impl Field, error_code: i16) -> Outcome {
        self.answer_as(self.format, body, error_code)
    }

    /// Responds with an already encoded body.
    pub fn answer_written(&self, body: Bytes, error_code: i16) -> Outcome {
        let mut writer =
            Writer::response(self.correlation_id, self.key.has_flexible_response_header(self.format.version));
        writer.written(body);
        Outcome::Answer { pieces: writer.finish(), error_code }
    }

    /// Responds in a version other than the request's.
    pub fn answer_as(&self, format: Format, body: &impl Field, error_code: i16) -> Outcome {
        let mut writer = Writer::response(self.correlation_id, self.key.has_flexible_response_header(format.version));
        writer.throttle_ms = self.throttle_ms;
        body.write(&mut writer, format);
        Outcome::Answer { pieces: writer.finish(), error_code }
    }
}

/// A decoded request.
pub enum Request {
    AlterClientQuotas(wire::client_quotas::AlterClientQuotasRequest),
    AlterConfigs(wire::alter_configs::AlterConfigsRequest),
    AlterPartitionReassignments(wire::alter_partition_reassignments::AlterPartitionReassignmentsRequest),
    AlterReplicaLogDirs(wire::alter_replica_log_dirs::AlterReplicaLogDirsRequest),
    AlterUserScramCredentials(wire::alter_user_scram_credentials::AlterUserScramCredentialsRequest),
    ApiVersions(Option<wire::api_versions::ApiVersionsRequest>),
    CreateAcls(wire::acls::CreateAclsRequest),
    CreatePartitions(wire::create_partitions::CreatePartitionsRequest),
    CreateTopics(wire::create_topics::CreateTopicsRequest),
    DeleteAcls(wire::acls::DeleteAclsRequest),
    DeleteGroups(wire::delete_groups::DeleteGroupsRequest),
    DeleteRecords(wire::delete_records::DeleteRecordsRequest),
    DeleteTopics(wire::delete_topics::DeleteTopicsRequest),
    DescribeAcls(wire::acls::DescribeAclsRequest),
    DescribeCluster(wire::describe_cluster::DescribeClusterRequest),
    DescribeClientQuotas(wire::client_quotas::DescribeClientQuotasRequest),
    DescribeConfigs(wire::describe_configs::DescribeConfigsRequest),
    DescribeGroups(wire::describe_groups::DescribeGroupsRequest),
    DescribeLogDirs(wire::describe_log_dirs::DescribeLogDirsRequest),
    DescribeProducers(wire::describe_producers::DescribeProducersRequest),
    DescribeQuorum(wire::describe_quorum::DescribeQuorumRequest),
    DescribeTopicPartitions(wire::describe_topic_partitions::DescribeTopicPartitionsRequest),
    DescribeUserScramCredentials(wire::describe_user_scram_credentials::DescribeUserScramCredentialsRequest),
    ElectLeaders(wire::elect_leaders::ElectLeadersRequest),
    Fetch(wire::fetch::FetchRequest),
    FindCoordinator(wire::find_coordinator::FindCoordinatorRequest),
    Heartbeat(wire::heartbeat::HeartbeatRequest),
    IncrementalAlterConfigs(wire::incremental_alter_configs::IncrementalAlterConfigsRequest),
    InitProducerId(wire::init_producer_id::InitProducerIdRequest),
    JoinGroup(wire::join_group::JoinGroupRequest),
    LeaveGroup(wire::leave_group::LeaveGroupRequest),
    ListConfigResources(wire::list_config_resources::ListConfigResourcesRequest),
    ListGroups(wire::list_groups::ListGroupsRequest),
    ListOffsets(wire::list_offsets::ListOffsetsRequest),
    ListPartitionReassignments(wire::list_partition_reassignments::ListPartitionReassignmentsRequest),
    Metadata(wire::metadata::MetadataRequest),
    OffsetCommit(wire::offset_commit::OffsetCommitRequest),
    OffsetDelete(wire::offset_delete::OffsetDeleteRequest),
    OffsetFetch(wire::offset_fetch::OffsetFetchRequest),
    OffsetForLeaderEpoch(wire::offset_for_leader_epoch::OffsetForLeaderEpochRequest),
    Produce(wire::produce::ProduceRequest),
    SaslHandshake(wire::sasl_handshake::SaslHandshakeRequest),
    SaslAuthenticate(wire::sasl_authenticate::SaslAuthenticateRequest),
    SyncGroup(wire::sync_group::SyncGroupRequest),
}

impl Request {
    /// Decodes `body`. Also returns the memory allocated for decoded arrays.
    ///
    /// Trailing bytes are ignored, as in Apache Kafka: librdkafka 2.16 appends three to an all-topics Metadata request
    /// (version 9 and later). The frame's length contains them, so framing is safe.
    ///
    /// # Errors
    /// The body is malformed.
    pub fn read(key: ApiKey, format: Format, body: Bytes) -> Result<(Request, usize), Malformed> {
        let reader = &mut Reader::new(body);
        let request = match key {
            // The body's layout is unknown, and the response does not depend on it.
            ApiKey::ApiVersions if !key.taken().contains(&format.version) => {
                return Ok((Request::ApiVersions(None), 0));
            }
            ApiKey::ApiVersions => Request::ApiVersions(Some(Field::read(reader, format)?)),
            ApiKey::AlterClientQuotas => Request::AlterClientQuotas(Field::read(reader, format)?),
            ApiKey::AlterConfigs => Request::AlterConfigs(Field::read(reader, format)?),
            ApiKey::AlterPartitionReassignments => Request::AlterPartitionReassignments(Field::read(reader, format)?),
            ApiKey::AlterReplicaLogDirs => Request::AlterReplicaLogDirs(Field::read(reader, format)?),
            ApiKey::AlterUserScramCredentials => Request::AlterUserScramCredentials(Field::read(reader, format)?),
            ApiKey::CreateAcls => Request::CreateAcls(Field::read(reader, format)?),
            ApiKey::CreatePartitions => Request::CreatePartitions(Field::read(reader, format)?),
            ApiKey::CreateTopics => Request::CreateTopics(Field::read(reader, format)?),
            ApiKey::DeleteAcls => Request::DeleteAcls(Field::read(reader, format)?),
            ApiKey::DeleteGroups => Request::DeleteGroups(Field::read(reader, format)?),
            ApiKey::DeleteRecords => Request::DeleteRecords(Field::read(reader, format)?),
            ApiKey::DeleteTopics => Request::DeleteTopics(Field::read(reader, format)?),
            ApiKey::DescribeAcls => Request::DescribeAcls(Field::read(reader, format)?),
            ApiKey::DescribeCluster => Request::DescribeCluster(Field::read(reader, format)?),
            ApiKey::DescribeClientQuotas => Request::DescribeClientQuotas(Field::read(reader, format)?),
            ApiKey::DescribeConfigs => Request::DescribeConfigs(Field::read(reader, format)?),
            ApiKey::DescribeGroups => Request::DescribeGroups(Field::read(reader, format)?),
            ApiKey::DescribeLogDirs => Request::DescribeLogDirs(Field::read(reader, format)?),
            ApiKey::DescribeProducers => Request::DescribeProducers(Field::read(reader, format)?),
            ApiKey::DescribeQuorum => Request::DescribeQuorum(Field::read(reader, format)?),
            ApiKey::DescribeTopicPartitions => Request::DescribeTopicPartitions(Field::read(reader, format)?),
            ApiKey::DescribeUserScramCredentials => Request::DescribeUserScramCredentials(Field::read(reader, format)?),
            ApiKey::ElectLeaders => Request::ElectLeaders(Field::read(reader, format)?),
            ApiKey::Fetch => Request::Fetch(Field::read(reader, format)?),
            ApiKey::FindCoordinator => Request::FindCoordinator(Field::read(reader, format)?),
            ApiKey::Heartbeat => Request::Heartbeat(Field::read(reader, format)?),
            ApiKey::IncrementalAlterConfigs => Request::IncrementalAlterConfigs(Field::read(reader, format)?),
            ApiKey::InitProducerId => Request::InitProducerId(Field::read(reader, format)?),
            ApiKey::JoinGroup => Request::JoinGroup(Field::read(reader, format)?),
            ApiKey::LeaveGroup => Request::LeaveGroup(Field::read(reader, format)?),
            ApiKey::ListConfigResources => Request::ListConfigResources(Field::read(reader, format)?),
            ApiKey::ListGroups => Request::ListGroups(Field::read(reader, format)?),
            ApiKey::ListOffsets => Request::ListOffsets(Field::read(reader, format)?),
            ApiKey::ListPartitionReassignments => Request::ListPartitionReassignments(Field::read(reader, format)?),
            ApiKey::Metadata => Request::Metadata(Field::read(reader, format)?),
            ApiKey::OffsetCommit => Request::OffsetCommit(Field::read(reader, format)?),
            ApiKey::OffsetDelete => Request::OffsetDelete(Field::read(reader, format)?),
            ApiKey::OffsetFetch => Request::OffsetFetch(Field::read(reader, format)?),
            ApiKey::OffsetForLeaderEpoch => Request::OffsetForLeaderEpoch(Field::read(reader, format)?),
            ApiKey::Produce => Request::Produce(Field::read(reader, format)?),
            ApiKey::SaslHandshake => Request::SaslHandshake(Field::read(reader, format)?),
            ApiKey::SaslAuthenticate => Request::SaslAuthenticate(Field::read(reader, format)?),
            ApiKey::SyncGroup => Request::SyncGroup(Field::read(reader, format)?),
        };
        Ok((request, reader.decoded_bytes()))
    }
}

/// A request that awaits replies.
pub enum Running {
    AlterClientQuotas(client_quotas::Running),
    ConfigChanges(config_changes::Running),
    CreateAcls(create_acls::Running),
    CreatePartitions(create_partitions::Running),
    CreateTopics(create_topics::Running),
    DeleteAcls(delete_acls::Running),
    DeleteGroups(delete_groups::Running),
    DeleteRecords(delete_records::Running),
    DeleteTopics(delete_topics::Running),
    DescribeConfigs(describe_configs::Running),
    DescribeGroups(describe_groups::Running),
    DescribeLogDirs(describe_log_dirs::Running),
    DescribeProducers(describe_producers::Running),
    Fetch(Box<fetch::Running>),
    Heartbeat,
    InitProducerId,
    JoinGroup(join_group::Running),
    LeaveGroup,
    ListConfigResources(list_config_resources::Running),
    ListGroups,
    ListOffsets(list_offsets::Running),
    Metadata(metadata::Running),
    OffsetCommit(offset_commit::Running),
    OffsetDelete(offset_delete::Running),
    OffsetFetch(offset_fetch::Running),
    OffsetForLeaderEpoch(offset_for_leader_epoch::Running),
    Produce(produce::Running),
    SaslAuthenticate(sasl::Running),
    ScramCredentials(scram_credentials::Running),
    SyncGroup,
}

/// Starts a request.
pub fn start(cx: &mut Cx<'_>, client_id: &Text, request: Request) -> Started<Running> {
    if let Err(close) = request.check_item_count() {
        return Started::Done(close);
    }
    match request {
        Request::AlterClientQuotas(request) => client_quotas::alter(cx, request).map(Running::AlterClientQuotas),
        Request::AlterConfigs(request) => alter_configs::start(cx, request).map(Running::ConfigChanges),
        Request::AlterPartitionReassignments(request) => {
            Started::Done(alter_partition_reassignments::answer(cx, request))
        }
        Request::AlterReplicaLogDirs(request) => Started::Done(alter_replica_log_dirs::answer(cx, request)),
        Request::ApiVersions(request) => Started::Done(api_versions::answer(cx, request)),
        Request::CreateAcls(request) => create_acls::start(cx, &request).map(Running::CreateAcls),
        Request::CreatePartitions(request) => create_partitions::start(cx, request).map(Running::CreatePartitions),
        Request::CreateTopics(request) => create_topics::start(cx, request).map(Running::CreateTopics),
        Request::DeleteAcls(request) => delete_acls::start(cx, &request).map(Running::DeleteAcls),
        Request::DeleteGroups(request) => delete_groups::start(cx, request).map(Running::DeleteGroups),
        Request::DeleteRecords(request) => delete_records::start(cx, request).map(Running::DeleteRecords),
        Request::DeleteTopics(request) => delete_topics::start(cx, request).map(Running::DeleteTopics),
        Request::DescribeAcls(request) => Started::Done(describe_acls::answer(cx, &request)),
        Request::DescribeCluster(request) => Started::Done(describe_cluster::answer(cx, request)),
        Request::DescribeClientQuotas(request) => Started::Done(client_quotas::describe(cx, &request)),
        Request::DescribeConfigs(request) => describe_configs::start(cx, request).map(Running::DescribeConfigs),
        Request::DescribeGroups(request) => describe_groups::start(cx, request).map(Running::DescribeGroups),
        Request::DescribeLogDirs(request) => describe_log_dirs::start(cx, request).map(Running::DescribeLogDirs),
        Request::DescribeProducers(request) => describe_producers::start(cx, request).map(Running::DescribeProducers),
        Request::DescribeQuorum(request) => Started::Done(describe_quorum::answer(cx, request)),
        Request::DescribeTopicPartitions(request) => Started::Done(describe_topic_partitions::answer(cx, request)),
        Request::ElectLeaders(request) => Started::Done(elect_leaders::answer(cx, request)),
        Request::Fetch(request) => fetch::start(cx, request).map(|running| Running::Fetch(Box::new(running))),
        Request::FindCoordinator(request) => Started::Done(find_coordinator::answer(cx, request)),
        Request::Heartbeat(request) => heartbeat::start(cx, request).map(|()| Running::Heartbeat),
        Request::IncrementalAlterConfigs(request) => {
            incremental_alter_configs::start(cx, request).map(Running::ConfigChanges)
        }
        Request::InitProducerId(request) => init_producer_id::start(cx, request).map(|()| Running::InitProducerId),
        Request::JoinGroup(request) => join_group::start(cx, client_id, request).map(Running::JoinGroup),
        Request::LeaveGroup(request) => leave_group::start(cx, request).map(|()| Running::LeaveGroup),
        Request::ListConfigResources(request) => {
            list_config_resources::start(cx, request).map(Running::ListConfigResources)
        }
        Request::ListGroups(request) => list_groups::start(cx, request).map(|()| Running::ListGroups),
        Request::ListOffsets(request) => list_offsets::start(cx, request).map(Running::ListOffsets),
        Request::ListPartitionReassignments(request) => {
            Started::Done(list_partition_reassignments::answer(cx, request))
        }
        Request::Metadata(request) => metadata::start(cx, request).map(Running::Metadata),
        Request::OffsetCommit(request) => offset_commit::start(cx, request).map(Running::OffsetCommit),
        Request::OffsetDelete(request) => offset_delete::start(cx, request).map(Running::OffsetDelete),
        Request::OffsetFetch(request) => offset_fetch::start(cx, request).map(Running::OffsetFetch),
        Request::OffsetForLeaderEpoch(request) => {
            offset_for_leader_epoch::start(cx, request).map(Running::OffsetForLeaderEpoch)
        }
        Request::Produce(request) => produce::start(cx, request).map(Running::Produce),
        Request::SaslAuthenticate(request) => sasl::authenticate(cx, request).map(Running::SaslAuthenticate),
        Request::SaslHandshake(request) => Started::Done(sasl::handshake(cx, &request)),
        Request::AlterUserScramCredentials(request) => {
            scram_credentials::alter(cx, request).map(Running::ScramCredentials)
        }
        Request::DescribeUserScramCredentials(request) => Started::Done(scram_credentials::describe(cx, request)),
        Request::SyncGroup(request) => sync_group::start(cx, request).map(|()| Running::SyncGroup),
    }
}

impl Running {
    /// Handles the reply to the command numbered `part`.
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        match (self, reply) {
            (Running::CreateTopics(running), Reply::Declared(result)) => running.reply(cx, part, result),
            (Running::CreateTopics(running), Reply::Coordinated(result)) => running.defaults(cx, result),
            (Running::CreateAcls(running), Reply::Coordinated(result)) => Some(running.reply(cx, result)),
            (Running::DeleteAcls(running), Reply::Coordinated(result)) => Some(running.reply(cx, result)),
            (Running::DeleteTopics(running), Reply::Deleted(result)) => running.reply(cx, part, result),
            (Running::Fetch(running), Reply::Read(result)) => running.reply(cx, part, result),
            (Running::InitProducerId, Reply::Producer(result)) => Some(init_producer_id::reply(cx, result)),
            (Running::ListOffsets(running), Reply::Located(result)) => running.reply(cx, part, result),
            (Running::Metadata(running), Reply::Declared(result)) => running.reply(cx, part, result),
            (Running::Metadata(running), Reply::Coordinated(result)) => running.defaults(cx, result),
            (Running::ConfigChanges(running), reply) => running.reply(cx, part, reply),
            (Running::CreatePartitions(running), Reply::Altered(result)) => running.reply(cx, part, result),
            (Running::AlterClientQuotas(running), Reply::Coordinated(result)) => Some(running.reply(cx, result)),
            (Running::DeleteRecords(running), Reply::Trimmed(result)) => running.reply(cx, part, result),
            (Running::DescribeConfigs(running), Reply::Coordinated(result)) => running.reply(cx, result),
            (Running::DescribeLogDirs(running), Reply::Described(result)) => running.reply(cx, part, result),
            (Running::DescribeProducers(running), Reply::Described(result)) => running.reply(cx, part, result),
            (Running::ListConfigResources(running), Reply::Coordinated(result)) => running.reply(cx, result),
            (Running::OffsetForLeaderEpoch(running), Reply::Located(result)) => running.reply(cx, part, result),
            (Running::Produce(running), Reply::Published(result)) => running.reply(cx, part, result),
            (running, Reply::Coordinated(result)) => running.coordinated(cx, part, result),
            (_, _) => Some(unexpected_reply()),
        }
    }

    /// Handles the driver's answer to this request's question.
    pub fn verdict(&mut self, cx: &mut Cx<'_>, verdict: Verdict) -> Option<Outcome> {
        match (self, verdict) {
            (Running::SaslAuthenticate(running), verdict) => running.verdict(cx, verdict),
            (Running::ScramCredentials(running), Verdict::Edited(result)) => running.edited(cx, result),
            (_, _) => Some(unexpected_reply()),
        }
    }

    /// Handles an answer from the group coordinator.
    fn coordinated(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<Bytes, CoordinatorError>) -> Option<Outcome> {
        let bytes = result.as_ref().map_or(0, Bytes::len);
        let answer = match result.map(Answer::decode) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => return Some(unexpected_reply()),
            Err(error) => Err(error),
        };
        let coordinated = GroupReply { answer, bytes };
        match self {
            Running::DeleteGroups(running) => running.reply(cx, part, coordinated),
            Running::DescribeGroups(running) => running.reply(cx, part, coordinated),
            Running::Heartbeat => Some(heartbeat::reply(cx, coordinated)),
            Running::JoinGroup(running) => Some(running.reply(cx, coordinated)),
            Running::LeaveGroup => Some(leave_group::reply(cx, coordinated)),
            Running::ListGroups => Some(list_groups::reply(cx, coordinated)),
            Running::OffsetCommit(running) => Some(running.reply(cx, coordinated)),
            Running::OffsetDelete(running) => Some(running.reply(cx, coordinated)),
            Running::OffsetFetch(running) => running.reply(cx, part, coordinated),
            Running::SyncGroup => Some(sync_group::reply(cx, coordinated)),
            _ => Some(unexpected_reply()),
        }
    }

    /// Whether this request blocks even a following Produce.
    pub fn holds_back(&self) -> bool {
        matches!(self, Running::Produce(running) if running.holds_back())
    }

    /// Whether the response depends on other group members, and so has no fixed deadline.
    pub fn waits_for_others(&self) -> bool {
        matches!(self, Running::JoinGroup(_) | Running::SyncGroup)
    }
}

/// Closes the connection after a reply of the wrong type, which means that the driver confused its tickets.
fn unexpected_reply() -> Outcome {
    Outcome::Close("the kernel's reply does not match the command".to_owned())
}

/// The first non-zero error code.
pub fn first_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    codes.into_iter().find(|code| *code != 0).unwrap_or(ErrorCode::None.number())
}
