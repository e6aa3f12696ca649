// SPDX-License-Identifier: Apache-2.0
//! Request handlers ("verbs"), one API per file.
//!
//! A verb that needs no shard is a plain function. A verb that sends commands is an `async fn` (`task.rs`), with four
//! exceptions, which are state machines. Produce and Fetch are the hot path, where a task's allocations would count.
//! Metadata nearly always responds at once, and SaslAuthenticate changes the session's login at every step. Such a
//! machine numbers its commands, and each reply carries that `part` number.
//!
//! This file passes each request and reply to its verb. A verb builds on `context.rs`, `task.rs` and `outcome.rs`, and
//! imports nothing that this file defines.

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
mod offsets_topic;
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

use crate::coordinator::messages::{ConsumerHeartbeat, ShareHeartbeat};
use crate::wire::Text;
use contract::login::DriverReply;
use kernel::Reply;
use outcome::unexpected_reply;

/// A request that awaits replies.
pub enum Running {
    Fetch(Box<fetch::Running>),
    Metadata(metadata::Running),
    Produce(produce::Running),
    SaslAuthenticate(sasl::Running),
    Task(task::Running),
}

/// Starts a request.
pub fn start(cx: &mut Cx<'_>, client_id: &Text, request: Request) -> Started<Running> {
    if let Err(close) = request.check_item_count() {
        return Started::Done(close);
    }
    // KafkaJS reconnects without a handshake, but it looks for the coordinator before each EndTxn.
    if matches!(
        request,
        Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::FindCoordinator(_) | Request::Produce(_)
    ) {
        cx.round_trip_us.get_or_insert(cx.now.mono_us);
    }
    match request {
        Request::AddOffsetsToTxn(request) => spawn(cx, request, transaction::add_offsets),
        Request::AddPartitionsToTxn(request) => spawn(cx, request, transaction::add_partitions),
        Request::EndTxn(request) => spawn(cx, request, transaction::end),
        Request::TxnOffsetCommit(request) => spawn(cx, request, offset_commit::run_in_transaction),
        Request::DescribeTransactions(request) => spawn(cx, request, transaction_tools::describe),
        Request::ListTransactions(request) => spawn(cx, request, transaction_tools::list),
        Request::WriteTxnMarkers(request) => spawn(cx, request, transaction_tools::abort),
        Request::AlterClientQuotas(request) => spawn(cx, request, client_quotas::alter),
        Request::AlterConfigs(request) => spawn(cx, request, alter_configs::run),
        Request::AlterPartitionReassignments(request) => {
            Started::Done(alter_partition_reassignments::answer(cx, request))
        }
        Request::AlterReplicaLogDirs(request) => Started::Done(alter_replica_log_dirs::answer(cx, request)),
        Request::ApiVersions(request) => Started::Done(api_versions::answer(cx, request)),
        Request::ConsumerGroupDescribe(request) => spawn(cx, request, consumer_group_describe::run),
        Request::ConsumerGroupHeartbeat(request) => {
            let heartbeat =
                ConsumerHeartbeat { request, client_id: client_id.clone(), client_host: cx.client_host.into() };
            spawn(cx, heartbeat, consumer_group_heartbeat::run)
        }
        Request::CreateAcls(request) => spawn(cx, request, create_acls::run),
        Request::CreatePartitions(request) => spawn(cx, request, create_partitions::run),
        Request::CreateTopics(request) => spawn(cx, request, create_topics::run),
        Request::DeleteAcls(request) => spawn(cx, request, delete_acls::run),
        Request::DeleteGroups(request) => spawn(cx, request, delete_groups::run),
        Request::DeleteRecords(request) => spawn(cx, request, delete_records::run),
        Request::DeleteTopics(request) => spawn(cx, request, delete_topics::run),
        Request::DescribeAcls(request) => Started::Done(describe_acls::answer(cx, &request)),
        Request::DescribeCluster(request) => Started::Done(describe_cluster::answer(cx, request)),
        Request::DescribeClientQuotas(request) => Started::Done(client_quotas::describe(cx, &request)),
        Request::DescribeConfigs(request) => spawn(cx, request, describe_configs::run),
        Request::DescribeGroups(request) => spawn(cx, request, describe_groups::run),
        Request::DescribeLogDirs(request) => spawn(cx, request, describe_log_dirs::run),
        Request::DescribeProducers(request) => spawn(cx, request, describe_producers::run),
        Request::DescribeQuorum(request) => Started::Done(describe_quorum::answer(cx, request)),
        Request::DescribeTopicPartitions(request) => Started::Done(describe_topic_partitions::answer(cx, request)),
        Request::ElectLeaders(request) => Started::Done(elect_leaders::answer(cx, request)),
        Request::Fetch(request) => fetch::start(cx, request).map(|running| Running::Fetch(Box::new(running))),
        Request::FindCoordinator(request) => Started::Done(find_coordinator::answer(cx, request)),
        Request::Heartbeat(request) => spawn(cx, request, heartbeat::run),
        Request::IncrementalAlterConfigs(request) => spawn(cx, request, incremental_alter_configs::run),
        Request::InitProducerId(request) => spawn(cx, request, init_producer_id::run),
        Request::JoinGroup(request) => {
            let join =
                join_group::ClientJoin { request, client_id: client_id.clone(), client_host: cx.client_host.into() };
            spawn(cx, join, join_group::run)
        }
        Request::LeaveGroup(request) => spawn(cx, request, leave_group::run),
        Request::ListConfigResources(request) => spawn(cx, request, list_config_resources::run),
        Request::ListGroups(request) => spawn(cx, request, list_groups::run),
        Request::ListOffsets(request) => spawn(cx, request, list_offsets::run),
        Request::ListPartitionReassignments(request) => {
            Started::Done(list_partition_reassignments::answer(cx, request))
        }
        Request::Metadata(request) => metadata::start(cx, request).map(Running::Metadata),
        Request::OffsetCommit(request) => spawn(cx, request, offset_commit::run),
        Request::OffsetDelete(request) => spawn(cx, request, offset_delete::run),
        Request::OffsetFetch(request) => spawn(cx, request, offset_fetch::run),
        Request::OffsetForLeaderEpoch(request) => spawn(cx, request, offset_for_leader_epoch::run),
        Request::Produce(request) => produce::start(cx, request).map(Running::Produce),
        Request::SaslAuthenticate(request) => sasl::authenticate(cx, request).map(Running::SaslAuthenticate),
        Request::SaslHandshake(request) => Started::Done(sasl::handshake(cx, &request)),
        Request::AlterUserScramCredentials(request) => spawn(cx, request, scram_credentials::alter),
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
        Request::SyncGroup(request) => spawn(cx, request, sync_group::run),
        Request::UpdateFeatures(request) => Started::Done(features::update(cx, request)),
    }
}

/// Starts a verb that is one `async fn`.
fn spawn<R, F>(cx: &mut Cx<'_>, request: R, verb: fn(task::VerbTask, R) -> F) -> Started<Running>
where
    F: Future<Output = task::Finish> + Send + 'static,
{
    task::start(cx, |task| verb(task, request)).map(|mut running| {
        // The session has taken the commands, and no memory budget covers the queue in which they waited.
        running.shrink();
        Running::Task(running)
    })
}

impl Running {
    /// Handles the reply to the command numbered `part`.
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        match (self, reply) {
            (Running::Task(running), reply) => running.reply(cx, part, reply),
            (Running::Fetch(running), Reply::Read(result)) => running.reply(cx, part, result),
            (Running::Fetch(running), reply @ Reply::Coordinated(_)) => running.commits(cx, part, reply),
            (Running::Metadata(running), Reply::Declared(result)) => running.reply(cx, part, result),
            (Running::Metadata(running), Reply::Coordinated(result)) => running.defaults(cx, result),
            (Running::Produce(running), Reply::Published(result)) => running.reply(cx, part, result),
            (_, _) => Some(unexpected_reply()),
        }
    }

    /// Handles the driver's answer to this request's request.
    pub fn verdict(&mut self, cx: &mut Cx<'_>, verdict: DriverReply) -> Option<Outcome> {
        match self {
            Running::SaslAuthenticate(running) => running.verdict(cx, verdict),
            Running::Task(running) => running.verdict(cx, verdict),
            _ => Some(unexpected_reply()),
        }
    }

    /// Whether this request blocks even a following Produce.
    pub fn holds_back(&self) -> bool {
        matches!(self, Running::Produce(running) if running.holds_back())
    }
}
