// SPDX-License-Identifier: Apache-2.0
//! This node's member of the Raft group: the answers to other nodes, and the tasks that keep the member fit.
//!
//! A node that only serves has a member too. That member stays empty until an operator makes its address a voter.

mod compaction;
mod offload;
mod repair;
pub mod uploads;
mod voters;

pub use voters::founders;

use crate::client::{Client, REPORT_INTERVAL};
use crate::disk::chunks::Extent;
use crate::disk::machine::snapshot_of;
use crate::disk::{Directory, blocking, space};
use crate::net::endpoint::Endpoint;
use crate::net::message::{CallError, Lag, Leader, MemberCall, Operation, RepairProgress, Report, Response};
use crate::net::pool::CallResult;
use crate::net::replication::Network;
use crate::raft::{Coded, LogId, MemberId, Raft, Types};
use crate::state::{Command, GroupId};
use crate::status::DiskSpace;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::StreamAppendError;
use openraft::{Config, RaftMetrics, ReadPolicy, SnapshotPolicy};
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A follower waits for the longer time and then for a random time between both, so a new leader stands after at most
/// 0.6 s. An owner's lease has at least 1 s left at any moment, so healthy shards outlast one election.
const ELECTION_TIMEOUT_MS: [u64; 2] = [150, 300];
/// A follower misses at least four heartbeats before an election. Heartbeats are most of an idle leader's work.
const HEARTBEAT_MS: u64 = 100;
/// Longer than an election, so that health checks do not report each change of leader.
const CONTACT_AGE_MAX: Duration = Duration::from_secs(1);
/// A leader that has lost its majority would keep a request for ever.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A reader then tries another member, so one stalled disk holds up no consumer for long.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Further reads wait, and leave disk threads to writes and snapshots.
const READS_MAX: usize = 8;
/// After a power cut of all members, a rollback by less than this time goes unnoticed.
const SAVE_POSITIONS_INTERVAL: Duration = Duration::from_secs(1);

pub struct Member {
    pub id: MemberId,
    pub raft: Raft,
    pub directory: Arc<Directory>,
    pub node_id: OnceLock<u32>,
    endpoint: Arc<Endpoint>,
    /// Also the size of the disk's reserve.
    log_bytes_max: u64,
    purge_through: watch::Sender<Option<u64>>,
    /// One file is written at a time, so that the log's syncs get their turn on the disk.
    file_writes: Arc<tokio::sync::Mutex<()>>,
    file_reads: Arc<Semaphore>,
    disk: Mutex<Option<DiskSpace>>,
    repair: Mutex<Option<RepairProgress>>,
    pub bucket_problem: Mutex<Option<String>>,
}

impl Member {
    pub async fn start(client: &Client, directory: Directory, log_bytes_max: u64) -> io::Result<Arc<Member>> {
        let config = Config {
            election_timeout_min: ELECTION_TIMEOUT_MS[0],
            election_timeout_max: ELECTION_TIMEOUT_MS[1],
            heartbeat_interval: HEARTBEAT_MS,
            enable_pre_vote: Some(true),
            // A former leader's election at its start would skip the pre-vote, and could depose its successor.
            enable_leader_restore: Some(false),
            backoff: Some("50ms 100ms ...250ms".to_owned()),
            install_snapshot_timeout: 120_000,
            // The library counts entries, and `compaction.rs` counts bytes.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Config::default()
        };
        let id = directory.log.member_id();
        let purge_through = watch::Sender::new(None);
        let network = Network { pool: client.pool.clone(), purge_through: purge_through.subscribe() };
        let raft = Raft::new(id, Arc::new(config), network, directory.log.clone(), directory.machine.clone()).await;
        Ok(Arc::new(Member {
            id,
            raft: raft.map_err(io::Error::other)?,
            node_id: OnceLock::new(),
            endpoint: client.pool.endpoint.clone(),
            log_bytes_max: space::reserve_bytes(&directory.path, log_bytes_max)?,
            directory: Arc::new(directory),
            purge_through,
            file_writes: Arc::default(),
            // No shares: the shards divide their reads among users.
            file_reads: Arc::new(Semaphore::new(READS_MAX)),
            disk: Mutex::default(),
            repair: Mutex::default(),
            bucket_problem: Mutex::default(),
        }))
    }

    /// Runs the member's tasks, and returns the reason why the member cannot go on.
    pub async fn run(self: Arc<Self>, client: Arc<Client>, scrub_pause: Duration) -> String {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().watch_disk());
        tasks.spawn(self.clone().keep_positions());
        tasks.spawn(compaction::run(self.clone()));
        tasks.spawn(repair::run(self.clone(), client.clone()));
        tasks.spawn(repair::scrub(self.clone(), scrub_pause));
        tasks.spawn(voters::run(self.clone(), client.clone()));
        tasks.spawn(uploads::run(self.clone(), client.clone(), uploads::AGE_MAX));
        tasks.spawn(offload::run(self.clone(), client.clone()));
        let mut is_rolled_back = self.endpoint.is_rolled_back.subscribe();
        tokio::select! {
            why = self.follow_elections(&client) => return why,
            _ = tasks.join_next() => return "a bug ended a task of the replicated store".to_owned(),
            _ = is_rolled_back.wait_for(|is_rolled_back| *is_rolled_back) => {}
        }
        let advice = match self.on_disk(Directory::refuse).await {
            Ok(()) => "The next start joins as a new member".to_owned(),
            Err(error) => format!("Empty this node's data directory before the next start ({error})"),
        };
        format!("this node's disk was rolled back: another member has seen a newer state of its log. {advice}")
    }

    async fn follow_elections(&self, client: &Arc<Client>) -> String {
        let mut changes = self.raft.server_metrics();
        let mut known = None;
        while changes.changed().await.is_ok() {
            let leader = changes.borrow_watched().current_leader;
            if std::mem::replace(&mut known, leader) != leader {
                client.refresh();
                if let Some(Leader { address, term, .. }) = &self.report(client).leader
                    && !address.is_empty()
                {
                    tracing::info!(leader = address, term, "the voters have elected a leader");
                }
            }
        }
        let why = self.metrics().running_state.err().map_or("a bug".to_owned(), |fatal| fatal.to_string());
        format!("the Raft member in {} has stopped: {why}", self.directory.path.display())
    }

    pub async fn answer(&self, call: MemberCall) -> CallResult {
        // The founder's election comes before the group is known, but no data does.
        if self.group() == 0 && !matches!(call, MemberCall::Vote(_) | MemberCall::PreVote(_)) {
            return Err(refused("the node has not found its cluster yet"));
        }
        Ok(match call {
            MemberCall::Append(request) => {
                match self.raft.append_entries(request.0).await.map_err(in_doubt)?.map_err(StreamAppendError::from) {
                    Ok(last) => Response::Appended(Coded(last)),
                    Err(StreamAppendError::Conflict(log_id)) => Response::Conflict(Coded(log_id)),
                    Err(StreamAppendError::HigherVote(vote)) => Response::CurrentVote(Coded(vote)),
                }
            }
            MemberCall::Vote(request) => Response::Voted(Coded(self.raft.vote(request.0).await.map_err(in_doubt)?)),
            MemberCall::PreVote(request) => {
                Response::Voted(Coded(self.raft.pre_vote(request.0).await.map_err(refused)?))
            }
            MemberCall::OfferSnapshot { bytes } => {
                let reserve_bytes = self.log_bytes_max;
                // A stalled disk must not collect snapshots in memory.
                self.directory.log.flush().await.map_err(refused)?;
                self.on_disk(move |it| space::admit_snapshot(&it.path, reserve_bytes, bytes)).await.map_err(refused)?;
                Response::Done
            }
            MemberCall::Snapshot(vote, state) => {
                let installed = self.raft.install_full_snapshot(vote.0, snapshot_of(state)).await;
                Response::CurrentVote(Coded(installed.map_err(in_doubt)?.vote))
            }
            MemberCall::TransferLeader(request) => {
                self.raft.handle_transfer_leader(request.0).await.map_err(in_doubt)?.map_err(refused)?;
                Response::Done
            }
            MemberCall::Operation(operation) => {
                let late = |_| in_doubt("no majority of the voters has answered in time");
                timeout(OPERATION_TIMEOUT, self.lead(operation)).await.map_err(late)??
            }
            MemberCall::WriteChunk(whole, stored) => {
                self.write_chunk(whole, stored).await.map_err(in_doubt)?;
                Response::Done
            }
            MemberCall::ReadChunk(extent) => {
                let stalled = |_| refused("the disk does not answer");
                Response::Chunk(
                    timeout(READ_TIMEOUT, self.read_chunk(extent)).await.map_err(stalled)?.map_err(refused)?,
                )
            }
        })
    }

    async fn lead(&self, operation: Operation) -> CallResult {
        let not_leading = || refused("the member does not lead a majority");
        match operation {
            Operation::Read(query) => {
                self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(|_| not_leading())?;
                Ok(Response::Found(self.directory.machine.state().query(&query)))
            }
            Operation::Write(command) => {
                while self.must_wait_for_purge(&command) && self.raft.is_leader() {
                    sleep(compaction::INTERVAL).await;
                }
                match self.raft.client_write(command).await {
                    Ok(written) => Ok(Response::Applied(written.data)),
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(not_leading()),
                    Err(_) => Err(in_doubt("the leader has changed")),
                }
            }
        }
    }

    /// The log may pass its bound by half while a compaction runs. Small puts get another half, because they carry
    /// heartbeats and the deletion of a topic. Other commands always pass: deletions make the next snapshot smaller.
    fn must_wait_for_purge(&self, command: &Command) -> bool {
        let Command::Put { bytes, .. } = command else { return false };
        let halves = if bytes.len() <= model::limits::PAGE_BYTES { 4 } else { 3 };
        self.directory.log.bytes() > self.log_bytes_max / 2 * halves
    }

    async fn read_chunk(&self, extent: Extent) -> io::Result<Option<Bytes>> {
        let turn = self.file_reads.clone().acquire_owned().await;
        self.on_disk(move |directory| {
            let _turn = turn;
            directory.chunks.read(extent)
        })
        .await
    }

    async fn write_chunk(&self, whole: Extent, stored: Bytes) -> io::Result<()> {
        let turn = self.file_writes.clone().lock_owned().await;
        let reserve_bytes = self.log_bytes_max;
        // The turn ends with the write, even if the caller has gone.
        self.on_disk(move |directory| {
            let _turn = turn;
            space::admit_chunk(&directory.path, reserve_bytes, stored.len() as u64)?;
            directory.chunks.write(whole, &stored)
        })
        .await
    }

    fn group(&self) -> GroupId {
        self.endpoint.group.load(Relaxed)
    }

    /// Binds the directory to a group, unless it has one.
    pub async fn join_group(&self, group: GroupId) -> io::Result<()> {
        if self.group() == 0 {
            let _turn = self.file_writes.lock().await;
            if self.group() == 0 {
                self.on_disk(move |directory| directory.save_group(group)).await?;
                self.endpoint.group.store(group, Relaxed);
            }
        }
        Ok(())
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub fn report(&self, client: &Client) -> Arc<Report> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let term = metrics.vote.leader_id.term;
        let leader = |id| Some(Leader { term, id, address: membership.get_node(&id)?.clone() });
        let lag = |(id, matched): (&MemberId, &Option<LogId>)| {
            let entry_count = metrics.last_log_index?.saturating_sub(matched.as_ref()?.index);
            let age_ms = self.directory.log.age_after((*matched)?).map(|age| age.as_millis() as u64);
            Some((*id, Lag { entry_count, age_ms }))
        };
        let contact = metrics.last_quorum_acked.or(metrics.last_leader_contact);
        let is_alone = self.raft.is_leader() && membership.voter_ids().eq([self.id]);
        let lags = metrics.replication.iter().flatten().filter_map(lag).collect();
        let state = self.directory.machine.state();
        Arc::new(Report {
            id: self.id,
            group: self.group(),
            // Raft's metrics are blank for a moment after the start. If a restored directory seemed empty then, its
            // empty peers would found a second cluster.
            is_empty: metrics.last_log_index.is_none() && state.applied.0.is_none() && self.directory.chunks.is_empty(),
            node_id: self.node_id.get().copied(),
            configured_peers: client.configured_peers.clone(),
            peers: state.peers.clone(),
            bucket: state.bucket.clone(),
            membership: Coded(membership.clone()),
            leader: metrics.current_leader.and_then(leader),
            has_contact: is_alone || contact.is_some_and(|at| openraft::Instant::elapsed(&*at) < CONTACT_AGE_MAX),
            lags,
            repair: *self.repair.lock(),
            damage_count: self.directory.chunks.damage_count.load(Relaxed),
            disk: *self.disk.lock(),
            bucket_problem: self.bucket_problem.lock().clone(),
        })
    }

    fn is_disk_full(&self) -> bool {
        self.disk.lock().is_some_and(|disk| disk.is_full)
    }

    async fn watch_disk(self: Arc<Self>) {
        let reserve_bytes = self.log_bytes_max;
        let mut errors = ErrorLog::new("cannot check the disk's space");
        loop {
            let disk = errors.check(self.on_disk(move |it| space::maintain(&it.path, reserve_bytes)).await);
            match disk.map(|disk| disk.is_full).filter(|is_full| *is_full != self.is_disk_full()) {
                Some(true) => tracing::error!("the disk is full; its reserve now serves votes and deletions"),
                Some(false) => tracing::info!("the disk has room again"),
                None => {}
            }
            *self.disk.lock() = disk;
            sleep(REPORT_INTERVAL).await;
        }
    }

    async fn keep_positions(self: Arc<Self>) {
        let mut errors = ErrorLog::new("cannot save the positions of the other members");
        let mut saved_at = None;
        loop {
            sleep(SAVE_POSITIONS_INTERVAL).await;
            // Each save moves this member's own position, so only Raft's progress is a reason to save again.
            let metrics = self.metrics();
            let progress = metrics.last_log_index.map(|index| (index, metrics.vote));
            if std::mem::replace(&mut saved_at, progress) != progress {
                errors.check(self.save_positions().await);
            }
        }
    }

    pub async fn save_positions(&self) -> io::Result<()> {
        let membership = self.metrics().membership_config;
        let positions = {
            let mut positions = self.endpoint.positions.lock();
            positions.retain(|id, _| *id != self.id && membership.get_node(id).is_some());
            positions.clone()
        };
        if positions.is_empty() { Ok(()) } else { self.directory.log.save_positions(positions).await }
    }

    async fn on_disk<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    {
        let directory = self.directory.clone();
        blocking(move || work(&directory)).await
    }
}

/// Logs the first failure of a step that a task repeats until it succeeds.
struct ErrorLog {
    message: &'static str,
    is_reported: bool,
}

impl ErrorLog {
    fn new(message: &'static str) -> ErrorLog {
        ErrorLog { message, is_reported: false }
    }

    fn check<T>(&mut self, result: Result<T, impl std::fmt::Display>) -> Option<T> {
        if let (false, Err(why)) = (std::mem::replace(&mut self.is_reported, result.is_err()), &result) {
            tracing::warn!(%why, "{}", self.message);
        }
        result.ok()
    }
}

fn refused(why: impl ToString) -> CallError {
    CallError::Refused(why.to_string())
}

fn in_doubt(why: impl ToString) -> CallError {
    CallError::InDoubt(why.to_string())
}
