// SPDX-License-Identifier: Apache-2.0
//! Request handlers ("verbs"), one API per file.
//!
//! A verb either finishes at once or sends commands and is *running*. Each reply carries the `part` number that the
//! verb gave its command. Only Fetch also waits for watches. A verb of several steps is an `async fn` (`task.rs`).
//!
//! This file passes each request and reply to its verb. A verb builds on `context.rs` and `outcome.rs`, and imports
//! nothing that this file defines.

pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod api_versions;
pub mod asks;
mod client_quotas;
mod config_changes;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod context;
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
mod features;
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
mod outcome;
mod partition_walk;
pub mod produce;
mod request;
pub mod sasl;
mod scram_credentials;
mod sent;
mod share;
pub mod sync_group;
pub mod task;
pub mod topic_defaults;
mod transaction;
mod transaction_tools;

pub use context::{Cx, Sender};
pub use outcome::{Outcome, Started};
pub use request::Request;

use crate::coordinator::messages::{Answer, ShareHeartbeat};
use crate::wire::Text;
use asks::GroupReply;
use bytes::Bytes;
use contract::login::DriverReply;
use contract::tasks::Task;
use kernel::Reply;
use kernel::api::error::CoordinatorError;
use outcome::unexpected_reply;

/// A request that awaits replies.
pub enum Running {
    AlterClientQuotas(client_quotas::Running),
    ConfigChanges(config_changes::Running),
    ConsumerGroupDescribe(consumer_group_describe::Running),
    ConsumerGroupHeartbeat,
    CreateAcls(create_acls::Running),
    CreatePartitions(create_partitions::Running),
    CreateTopics(create_topics::Running),
    DeleteAcls(delete_acls::Running),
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
    Transaction(transaction::Running),
    TransactionTool(transaction_tools::Running),
    Task(task::Running),
}

/// Starts a request.
pub fn start(cx: &mut Cx<'_>, client_id: &Text, request: Request) -> Started<Running> {
    if let Err(close) = request.check_item_count() {
        return Started::Done(close);
    }
    match request {
        Request::AddOffsetsToTxn(request) => transaction::add_offsets(cx, &request).map(Running::Transaction),
        Request::AddPartitionsToTxn(request) => transaction::add_partitions(cx, request).map(Running::Transaction),
        Request::EndTxn(request) => transaction::end(cx, &request).map(Running::Transaction),
        Request::TxnOffsetCommit(request) => {
            offset_commit::start_in_transaction(cx, request).map(Running::OffsetCommit)
        }
        Request::DescribeTransactions(request) => {
            transaction_tools::describe(cx, request).map(Running::TransactionTool)
        }
        Request::ListTransactions(request) => transaction_tools::list(cx, request).map(Running::TransactionTool),
        Request::WriteTxnMarkers(request) => transaction_tools::abort(cx, request).map(Running::TransactionTool),
        Request::AlterClientQuotas(request) => client_quotas::alter(cx, request).map(Running::AlterClientQuotas),
        Request::AlterConfigs(request) => alter_configs::start(cx, request).map(Running::ConfigChanges),
        Request::AlterPartitionReassignments(request) => {
            Started::Done(alter_partition_reassignments::answer(cx, request))
        }
        Request::AlterReplicaLogDirs(request) => Started::Done(alter_replica_log_dirs::answer(cx, request)),
        Request::ApiVersions(request) => Started::Done(api_versions::answer(cx, request)),
        Request::ConsumerGroupDescribe(request) => {
            consumer_group_describe::start(cx, request).map(Running::ConsumerGroupDescribe)
        }
        Request::ConsumerGroupHeartbeat(request) => {
            consumer_group_heartbeat::start(cx, client_id, request).map(|()| Running::ConsumerGroupHeartbeat)
        }
        Request::CreateAcls(request) => create_acls::start(cx, &request).map(Running::CreateAcls),
        Request::CreatePartitions(request) => create_partitions::start(cx, request).map(Running::CreatePartitions),
        Request::CreateTopics(request) => create_topics::start(cx, request).map(Running::CreateTopics),
        Request::DeleteAcls(request) => delete_acls::start(cx, &request).map(Running::DeleteAcls),
        Request::DeleteGroups(request) => spawn(cx, request, delete_groups::run),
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
        Request::ShareGroupHeartbeat(request) => {
            let heartbeat =
                ShareHeartbeat { request, client_id: client_id.clone(), client_host: cx.client_host.into() };
            spawn(cx, heartbeat, share::heartbeat::run)
        }
        Request::ShareGroupDescribe(request) => spawn(cx, request, share::describe::run),
        Request::ShareFetch(request) => share::fetch::start(cx, request).map(Running::Task),
        Request::ShareAcknowledge(request) => share::acknowledge::start(cx, request).map(Running::Task),
        Request::DescribeShareGroupOffsets(request) => spawn(cx, request, share::offsets::describe),
        Request::AlterShareGroupOffsets(request) => spawn(cx, request, share::offsets::alter),
        Request::DeleteShareGroupOffsets(request) => spawn(cx, request, share::offsets::delete),
        Request::SyncGroup(request) => sync_group::start(cx, request).map(|()| Running::SyncGroup),
        Request::UpdateFeatures(request) => Started::Done(features::update(cx, request)),
    }
}

/// Starts a verb that is one `async fn`.
fn spawn<R, F>(cx: &mut Cx<'_>, request: R, verb: fn(Task, R) -> F) -> Started<Running>
where
    F: Future<Output = task::Finish> + Send + 'static,
{
    task::start(cx, |task| verb(task, request)).map(Running::Task)
}

impl Running {
    /// Handles the reply to the command numbered `part`.
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        match (self, reply) {
            (Running::Task(running), reply) => running.reply(cx, part, reply),
            (Running::CreateTopics(running), Reply::Declared(result)) => running.reply(cx, part, result),
            (Running::CreateTopics(running), Reply::Coordinated(result)) => running.defaults(cx, result),
            (Running::CreateAcls(running), Reply::Coordinated(result)) => Some(running.reply(cx, result)),
            (Running::DeleteAcls(running), Reply::Coordinated(result)) => Some(running.reply(cx, result)),
            (Running::DeleteTopics(running), Reply::Deleted(result)) => running.reply(cx, part, result),
            (Running::Fetch(running), Reply::Read(result)) => running.reply(cx, part, result),
            (Running::InitProducerId, Reply::Producer(result)) => Some(init_producer_id::reply(cx, result)),
            (Running::InitProducerId, Reply::Transaction(result)) => Some(init_producer_id::begun(cx, result)),
            (Running::Transaction(running), Reply::Transaction(result)) => running.reply(cx, result),
            (Running::TransactionTool(running), Reply::Transaction(result)) => running.reply(cx, part, result),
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

    /// Handles the driver's answer to this request's request.
    pub fn verdict(&mut self, cx: &mut Cx<'_>, verdict: DriverReply) -> Option<Outcome> {
        match (self, verdict) {
            (Running::SaslAuthenticate(running), verdict) => running.verdict(cx, verdict),
            (Running::ScramCredentials(running), DriverReply::Edited(result)) => running.edited(cx, result),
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
            Running::ConsumerGroupDescribe(running) => running.reply(cx, part, coordinated),
            Running::ConsumerGroupHeartbeat => Some(consumer_group_heartbeat::reply(cx, coordinated)),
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
