// SPDX-License-Identifier: Apache-2.0
//! The two WAL threads, which write and sync the logs of all shards on one disk.
//!
//! Owns: the queue from the shards to their WALs, and which thread runs which disk operation.
//! Must not know: frame contents, or when a write may overlap a sync.
//! Bound: the kernel admits frames only within the memory tail (`memory.tail_bytes_max`).
//!
//! Group commit needs no tuning. During an fsync, new records collect in each shard's open frame and overflow into the
//! queue. The next round commits them with one write and one fsync. An idle WAL writes a frame immediately, and writes
//! its proof frame after `SETTLE_MS` without appends.
//!
//! Both threads run the same loop: advance the WALs under a lock, then run one disk operation without the lock. Each
//! syncs its own write, so a small load never changes threads. The other thread wakes only to write during a sync.
//!
//! Invariants: one sync runs at a time. The lock of the lanes comes before the lock of the inbox.

use crate::node::Node;
use crate::shards::jobs::Job;
use crate::shards::mailbox::Mail;
use crate::shards::storage::AnyWal;
use model::storage::{StorageError, WalDone, WalOp};
use model::{Lsn, ShardId};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use storage::disk::DiskOp;
use storage::disk::real::RealDisk;
use storage::local::wal::{OVERLAP_BYTES_MIN, SlotPreparation};

/// One thread syncs while the other writes.
pub const THREADS: usize = 2;
/// Idle time after which a WAL writes a proof that its last frame is durable.
const SETTLE_MS: u64 = 20;
/// Retry interval while a WAL waits for disk space.
const BLOCKED_MS: u64 = 100;

/// The result of filling a slot.
enum Prepared {
    Ready(SlotPreparation),
    /// The fill failed and will be retried.
    Fails(StorageError),
}

#[derive(Default)]
struct Inbox {
    ops: Vec<(ShardId, WalOp, u64)>,
    prepared: Vec<(ShardId, Prepared)>,
    /// The bytes that `ops` append. A request for a `Written` report counts as enough bytes for an overlap.
    urgency_bytes: u64,
    stopping: bool,
    is_syncing: bool,
    awake_count: usize,
    /// The last thread to fall asleep is the first to wake. Only that thread has a timeout.
    sleepers: Vec<usize>,
}

impl Inbox {
    fn has_mail(&self) -> bool {
        !self.ops.is_empty() || !self.prepared.is_empty()
    }

    /// True if the mail needs another thread. Every waking thread reads the inbox before it sleeps, but not in a sync.
    fn needs_thread(&self) -> bool {
        self.awake_count == 0 || (self.is_syncing && self.urgency_bytes >= OVERLAP_BYTES_MIN)
    }
}

/// The inbox of the WAL threads.
#[derive(Default)]
pub struct WalQueue {
    inbox: Mutex<Inbox>,
    /// One for each thread.
    more: [Condvar; THREADS],
}

impl WalQueue {
    /// Adds an operation. Call `wake` after releasing the shard's token.
    pub fn put(&self, shard: ShardId, op: WalOp, mono_us: u64) {
        let mut inbox = self.inbox.lock();
        inbox.urgency_bytes += match &op {
            WalOp::Append { body, .. } => body.len() as u64,
            WalOp::ReportWritten { .. } => OVERLAP_BYTES_MIN,
            _ => 0,
        };
        inbox.ops.push((shard, op, mono_us));
    }

    /// Wakes a thread if the mail needs one.
    pub fn wake(&self) {
        let inbox = self.inbox.lock();
        if inbox.needs_thread() {
            self.wake_one(inbox);
        }
    }

    fn wake_one(&self, mut inbox: MutexGuard<'_, Inbox>) {
        if let Some(thread) = inbox.sleepers.pop() {
            inbox.awake_count += 1;
            drop(inbox);
            self.more[thread].notify_one();
        }
    }

    /// Hands back a filled slot.
    pub fn give_preparation(&self, shard: ShardId, preparation: SlotPreparation) {
        self.inbox.lock().prepared.push((shard, Prepared::Ready(preparation)));
        self.wake();
    }

    /// Tells the WAL that a slot cannot be filled at the moment.
    pub fn preparation_fails(&self, shard: ShardId, error: StorageError) {
        self.inbox.lock().prepared.push((shard, Prepared::Fails(error)));
        self.wake();
    }

    /// Makes the threads exit once all frames are written and proved durable.
    pub fn stop(&self) {
        self.inbox.lock().stopping = true;
        self.wake();
    }

    /// Waits for mail, and releases `lanes` for good. Returns `false` on a timeout.
    fn sleep(&self, thread: usize, lanes: MutexGuard<'_, Lanes>) -> bool {
        let wait_ms = lanes.wait_ms();
        let knows_of_stop = lanes.stopping;
        let mut inbox = self.inbox.lock();
        drop(lanes);
        if inbox.has_mail() || inbox.stopping != knows_of_stop {
            return true;
        }
        inbox.awake_count -= 1;
        inbox.sleepers.push(thread);
        match wait_ms.filter(|_| inbox.awake_count == 0) {
            Some(wait_ms) => _ = self.more[thread].wait_for(&mut inbox, Duration::from_millis(wait_ms)),
            None => self.more[thread].wait(&mut inbox),
        }
        let Some(own) = inbox.sleepers.iter().position(|sleeper| *sleeper == thread) else { return true };
        inbox.sleepers.remove(own);
        inbox.awake_count += 1;
        false
    }
}

/// The WALs of all shards, which the threads share.
#[derive(Default)]
pub struct Lanes {
    /// Indexed by shard.
    lanes: Vec<WalLane>,
    /// The disk operations that no thread has taken yet, oldest first.
    ready: VecDeque<DiskJob>,
    running_count: usize,
    is_syncing: bool,
    stopping: bool,
    /// The bytes of all frames that are not durable yet, and whether the read budget takes those bytes for a backlog.
    pending_bytes: u64,
    has_backlog: bool,
    /// Empty buffers to swap with the inbox's.
    ops: Vec<(ShardId, WalOp, u64)>,
    prepared: Vec<(ShardId, Prepared)>,
}

struct DiskJob {
    lane: usize,
    tag: u64,
    op: DiskOp,
}

impl DiskJob {
    fn is_sync(&self) -> bool {
        matches!(self.op, DiskOp::Sync { .. })
    }
}

/// One shard's WAL and its bookkeeping.
struct WalLane {
    shard: ShardId,
    wal: AnyWal,
    /// The WAL has input that it has not been polled for.
    is_touched: bool,
    /// Disk operations that are ready or running.
    job_count: usize,
    /// Frames were appended since the last proof frame.
    unsettled: bool,
    /// The frames that are not durable yet.
    appended: VecDeque<Appended>,
    /// The last frame for which the shard awaits a `Written` report.
    written_wanted: Option<Lsn>,
    /// Time in disk operations since the last `Durable`.
    disk_us: u64,
    failed: bool,
}

struct Appended {
    lsn: Lsn,
    bytes: u64,
    handed_over_us: u64,
}

/// The loop of thread number `thread`, which is below [`THREADS`]. Returns after `stop`.
pub fn run(node: &Arc<Node>, shared: &Mutex<Lanes>, thread: usize, mut disk: Option<RealDisk>) {
    // Raise the priority, because a delayed fsync delays every acknowledgement. Without the privilege, the thread keeps
    // its normal priority.
    let _ = rustix::process::setpriority_process(None, -10);
    node.wal.inbox.lock().awake_count += 1;
    let mut told = Vec::new();
    let mut lanes = shared.lock();
    loop {
        lanes.take_mail(node);
        lanes.advance(node, &mut told);
        if !told.is_empty() {
            drop(lanes);
            told.drain(..).filter_map(|shard| node.shard(shard)).for_each(|mailbox| mailbox.drain(node));
            lanes = shared.lock();
        } else if let Some(job) = lanes.take_job(&node.wal) {
            drop(lanes);
            let started_us = node.clock.mono_us();
            let is_sync = job.is_sync();
            let outcome = disk.as_mut().expect("only a WAL on a disk has disk operations").perform(job.op);
            let took_us = node.clock.mono_us() - started_us;
            lanes = shared.lock();
            lanes.running_count -= 1;
            lanes.is_syncing &= !is_sync;
            let lane = &mut lanes.lanes[job.lane];
            (lane.job_count, lane.is_touched) = (lane.job_count - 1, true);
            if !lane.appended.is_empty() {
                lane.disk_us += took_us;
            }
            if let Some(disk) = lane.wal.disk() {
                disk.complete(job.tag, outcome);
            }
        } else if lanes.stopping && lanes.lanes.iter().any(|lane| lane.unsettled) {
            lanes.lanes.iter_mut().for_each(WalLane::settle);
        } else if lanes.stopping && lanes.running_count == 0 && !lanes.has_frames() {
            let mut inbox = node.wal.inbox.lock();
            inbox.awake_count -= 1;
            return node.wal.wake_one(inbox);
        } else {
            let has_mail = node.wal.sleep(thread, lanes);
            lanes = shared.lock();
            if !has_mail {
                lanes.lanes.iter_mut().for_each(WalLane::settle);
            }
        }
    }
}

impl Lanes {
    /// `wals[n]` belongs to shard n.
    pub fn shared(wals: Vec<AnyWal>) -> Arc<Mutex<Lanes>> {
        let lane = |(number, wal)| WalLane {
            shard: ShardId(number),
            wal,
            is_touched: true,
            job_count: 0,
            unsettled: false,
            appended: VecDeque::new(),
            written_wanted: None,
            disk_us: 0,
            failed: false,
        };
        Arc::new(Mutex::new(Lanes { lanes: (0..).zip(wals).map(lane).collect(), ..Lanes::default() }))
    }

    fn take_mail(&mut self, node: &Node) {
        let mut inbox = node.wal.inbox.lock();
        (self.stopping, inbox.is_syncing) = (inbox.stopping, self.is_syncing);
        if !inbox.has_mail() {
            return;
        }
        std::mem::swap(&mut inbox.ops, &mut self.ops);
        std::mem::swap(&mut inbox.prepared, &mut self.prepared);
        inbox.urgency_bytes = 0;
        drop(inbox);
        for (shard, op, mono_us) in self.ops.drain(..) {
            if let Some(lane) = self.lanes.get_mut(shard.0 as usize) {
                lane.submit(node, op, mono_us, &mut self.pending_bytes);
            }
        }
        for (shard, preparation) in self.prepared.drain(..) {
            if let Some(lane) = self.lanes.get_mut(shard.0 as usize) {
                lane.is_touched = true;
                match preparation {
                    Prepared::Ready(preparation) => lane.wal.give_preparation(preparation),
                    Prepared::Fails(error) => lane.wal.preparation_fails(error),
                }
            }
        }
    }

    /// Polls the WALs that have input. Their reports enter the mailboxes under the lock, and so stay in order. The
    /// caller drains the shards in `told`.
    fn advance(&mut self, node: &Node, told: &mut Vec<ShardId>) {
        for (number, lane) in self.lanes.iter_mut().enumerate() {
            while std::mem::take(&mut lane.is_touched) {
                let mut has_reported = false;
                while let Some(done) = lane.wal.poll_done() {
                    has_reported = true;
                    lane.report(node, done, &mut self.pending_bytes);
                }
                while let Some((tag, op)) = lane.wal.disk().and_then(|disk| disk.take()) {
                    lane.job_count += 1;
                    self.ready.push_back(DiskJob { lane: number, tag, op });
                }
                if has_reported {
                    told.push(lane.shard);
                }
                // The request scans the slots, so a busy WAL hears the request once for each report.
                if (has_reported || lane.job_count == 0)
                    && let Some(preparation) = lane.wal.take_preparation()
                {
                    node.background.put(Job::Prepare { shard: lane.shard, preparation });
                    lane.is_touched = true;
                }
            }
        }
        if self.has_backlog != (self.pending_bytes >= OVERLAP_BYTES_MIN) {
            self.has_backlog = !self.has_backlog;
            node.read_budget.lock().track_backlog(node.clock.mono_us(), self.has_backlog);
        }
    }

    fn next_job(&self) -> Option<usize> {
        self.ready.iter().position(|job| !(self.is_syncing && job.is_sync()))
    }

    /// Takes the oldest operation that may run, and wakes the other thread if urgent work remains.
    fn take_job(&mut self, queue: &WalQueue) -> Option<DiskJob> {
        let job = self.ready.remove(self.next_job()?)?;
        self.running_count += 1;
        self.is_syncing |= job.is_sync();
        let wants_help = self.next_job().is_some()
            && (self.has_backlog || self.lanes.iter().any(|lane| lane.written_wanted.is_some()));
        if wants_help || job.is_sync() {
            let mut inbox = queue.inbox.lock();
            inbox.is_syncing = self.is_syncing;
            if wants_help || inbox.needs_thread() {
                queue.wake_one(inbox);
            }
        }
        Some(job)
    }

    fn has_frames(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.appended.is_empty())
    }

    /// The longest sleep of a WAL without disk operations.
    fn wait_ms(&self) -> Option<u64> {
        if self.has_frames() {
            // Frames are pending but made no progress, so the disk is full.
            return Some(BLOCKED_MS);
        }
        self.lanes.iter().any(|lane| lane.unsettled).then_some(SETTLE_MS)
    }
}

impl WalLane {
    fn submit(&mut self, node: &Node, op: WalOp, mono_us: u64, pending_bytes: &mut u64) {
        match &op {
            WalOp::Append { lsn, body } => {
                let bytes = body.len() as u64;
                node.metrics.wal_frames.add(1);
                node.metrics.wal_written.add(bytes);
                self.appended.push_back(Appended { lsn: *lsn, bytes, handed_over_us: mono_us });
                *pending_bytes += bytes;
                self.unsettled = true;
            }
            WalOp::ReportWritten { through } if !self.appended.is_empty() => self.written_wanted = Some(*through),
            _ => {}
        }
        self.is_touched = true;
        self.wal.submit(op);
    }

    /// Counts a report, and puts the report into the shard's mailbox.
    fn report(&mut self, node: &Node, done: WalDone, pending_bytes: &mut u64) {
        match &done {
            WalDone::Written { through } => _ = self.written_wanted.take_if(|wanted| *wanted <= *through),
            WalDone::Durable { through } => {
                self.written_wanted.take_if(|wanted| *wanted <= *through);
                node.metrics.wal_flush.add_us(std::mem::take(&mut self.disk_us));
                let now_us = node.clock.mono_us();
                while let Some(frame) = self.appended.pop_front_if(|frame| frame.lsn <= *through) {
                    node.metrics.wal_append.add_us(now_us.saturating_sub(frame.handed_over_us));
                    *pending_bytes -= frame.bytes;
                }
            }
            WalDone::Failed(_) => {
                (self.failed, self.written_wanted) = (true, None);
                *pending_bytes -= self.appended.drain(..).map(|frame| frame.bytes).sum::<u64>();
            }
            WalDone::Capacity { is_there: false, .. } => {
                tracing::warn!(shard = %self.shard, "no disk space for another WAL slot; publishes are refused until \
                    space is freed");
            }
            WalDone::Capacity { is_there: true, .. } => {
                tracing::info!(shard = %self.shard, "the WAL has disk space again");
            }
            WalDone::Lent { .. } | WalDone::Free | WalDone::SpillWanted => {}
        }
        if let Some(mailbox) = node.shard(self.shard) {
            mailbox.put(Mail::Wal(done));
        }
    }

    fn settle(&mut self) {
        self.is_touched = true;
        if std::mem::take(&mut self.unsettled) && !self.failed {
            self.wal.submit(WalOp::Settle);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_or_awaited_frames_wake_the_second_thread_and_only_during_a_sync() {
        let append = |bytes| WalOp::Append { lsn: Lsn(1), body: vec![0; bytes].into() };
        let awaited = WalOp::ReportWritten { through: Lsn(1) };
        for (awake_count, is_syncing, op, wakes) in [
            (0, false, append(100), true),
            (1, true, append(65 * 1024), false),
            (1, true, append(128 * 1024), true),
            (1, false, append(128 * 1024), false),
            (1, true, awaited.clone(), true),
            (1, false, awaited, false),
        ] {
            let queue = WalQueue::default();
            *queue.inbox.lock() = Inbox { awake_count, is_syncing, sleepers: vec![1], ..Inbox::default() };
            queue.put(ShardId(0), op, 0);
            queue.wake();
            assert_eq!(queue.inbox.lock().sleepers.is_empty(), wakes, "{awake_count} awake, syncing: {is_syncing}");
        }
    }
}
