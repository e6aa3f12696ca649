// SPDX-License-Identifier: Apache-2.0
//! Runs work that would block a shard or socket thread: blob IO, computations, zero-filling of WAL slots.
//!
//! Owns: the job queue and the worker loop. One background thread writes in request order, a small pool serves cold
//! reads, and one thread scans batches.
//! Must not know: blob contents.
//!
//! The queue needs no bound of its own. A shard runs one spill, one checkpoint and one merge at a time, and connections
//! bound the reads. Slots are filled in steps between jobs.

use crate::bucket::tiering::Tiering;
use crate::node::Node;
use crate::shards::mailbox::Mail;
use crate::shards::read_budget::{DiskMeter, ReaderKind};
use bytes::Bytes;
use kernel::log::read::BlockRead;
use kernel::segments::{Work, WorkDone};
use model::ShardId;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use ops::metrics::BackgroundKind;
use parking_lot::{Condvar, Mutex};
use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::disk::real::RealDisk;
use storage::local::wal::SlotPreparation;
use storage::tiered::{self, Tier};

/// One piece of work.
pub enum Job {
    Blob {
        shard: ShardId,
        tag: BlobTag,
        op: BlobOp,
    },
    /// Read and verify blocks.
    Blocks {
        shard: ShardId,
        tag: BlobTag,
        read: BlockRead,
    },
    Work {
        shard: ShardId,
        work: Work,
    },
    Prepare {
        shard: ShardId,
        preparation: SlotPreparation,
    },
    Call(Call),
}

/// A job that delivers its own result. The argument is the worker's handle on the local blobs.
pub type Call = Box<dyn FnOnce(&mut dyn Blobs) + Send>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    stopping: bool,
}

/// A job queue for one or more worker threads.
#[derive(Default)]
pub struct Jobs {
    queue: Mutex<Queue>,
    more: Condvar,
}

impl Jobs {
    /// Adds a job.
    pub fn put(&self, job: Job) {
        self.queue.lock().jobs.push_back(job);
        self.more.notify_one();
    }

    /// Makes the workers exit once the queue is empty.
    pub fn stop(&self) {
        self.queue.lock().stopping = true;
        self.more.notify_all();
    }

    /// Waits until a job is there, but no longer than `timeout`.
    fn wait(&self, timeout: Duration) {
        let mut queue = self.queue.lock();
        if queue.jobs.is_empty() && !queue.stopping {
            self.more.wait_for(&mut queue, timeout);
        }
    }

    /// Takes the next job. Blocks on an empty queue unless `busy` is set.
    fn take(&self, busy: bool) -> Next {
        let mut queue = self.queue.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                return Next::Job(job);
            }
            if queue.stopping {
                return Next::Stop;
            }
            if busy {
                return Next::Nothing;
            }
            self.more.wait(&mut queue);
        }
    }
}

#[expect(clippy::large_enum_variant, reason = "the caller unpacks the value immediately")]
enum Next {
    Job(Job),
    Nothing,
    Stop,
}

/// A WAL slot that is being zero-filled.
struct Filling {
    shard: ShardId,
    preparation: SlotPreparation,
    /// Retry time after an error, usually a full disk.
    not_before: Option<Instant>,
}

/// The answer to a block read, which waits in the read budget.
pub struct HeldRead {
    shard: ShardId,
    mail: Mail,
    since_us: u64,
}

/// While answers wait for the read budget, a worker looks at the budget this often.
const RELEASE_INTERVAL: Duration = Duration::from_millis(2);
/// Backoff after a failed fill step.
const ERROR_BACKOFF: Duration = Duration::from_millis(500);

/// The loop of one worker thread. `disk` fills WAL slots and is `None` for other workers.
pub fn run(node: &Arc<Node>, jobs: &Jobs, blobs: &mut dyn Blobs, mut disk: Option<RealDisk>) {
    let mut filling: VecDeque<Filling> = VecDeque::new();
    // Log only the start and the end of an outage.
    let mut puts_fail = false;
    let mut reserve_fails = false;
    let meter = LazyCell::new(DiskMeter::of_this_thread);
    let mut holds_reads = false;
    loop {
        holds_reads = holds_reads && release_reads(node);
        if holds_reads {
            jobs.wait(RELEASE_INTERVAL);
        }
        let ready = filling.front().is_some_and(|slot| slot.not_before.is_none_or(|at| at <= Instant::now()));
        if !ready && let Some(slot) = filling.front() {
            // Wait for a job or for the backoff to end.
            let rest = slot.not_before.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()));
            jobs.wait(rest);
        }
        match jobs.take(holds_reads || !filling.is_empty()) {
            Next::Job(Job::Blob { shard, tag, op: BlobOp::Get { name, at, len } }) => {
                match get(node, blobs, name, at, len) {
                    Ok(done) => answer(node, shard, Mail::Blob(tag, done)),
                    Err(tiering) => tiering.get(node, tag, name, at, len),
                }
            }
            Next::Job(Job::Blob { shard, tag, op }) => {
                let tiering = node.tiering.get().filter(|_| Tier::handles(&op));
                let is_reserve = matches!(op, BlobOp::Reserve { .. });
                let done = perform(node, blobs, shard, tag, op);
                match &done {
                    BlobDone::Put(Err(error)) if !puts_fail => {
                        puts_fail = true;
                        tracing::warn!(%shard, %error, "cannot write a segment or checkpoint; retrying");
                    }
                    BlobDone::Reserved(Err(error)) if !reserve_fails => {
                        reserve_fails = true;
                        tracing::warn!(%shard, %error, "cannot allocate the disk reserve; publishes are refused while \
                            the disk is full");
                    }
                    BlobDone::Reserved(Ok(())) if is_reserve && reserve_fails => {
                        reserve_fails = false;
                        tracing::info!(%shard, "the disk reserve is allocated again");
                    }
                    BlobDone::Put(Ok(())) if puts_fail => {
                        puts_fail = false;
                        tracing::info!(%shard, "segments and checkpoints can be written again");
                    }
                    _ => {}
                }
                match tiering {
                    Some(tiering) => tiering.handle_local(shard, tag, done),
                    None => answer(node, shard, Mail::Blob(tag, done)),
                }
            }
            Next::Job(Job::Blocks { shard, tag, read }) => {
                holds_reads |= read_blocks(node, blobs, &meter, shard, tag, read)
            }
            Next::Job(Job::Work { shard, work }) => answer(node, shard, Mail::Work(compute(node, work))),
            Next::Job(Job::Call(call)) => call(blobs),
            Next::Job(Job::Prepare { shard, preparation }) => {
                filling.push_back(Filling { shard, preparation, not_before: None });
            }
            Next::Stop => return,
            Next::Nothing => {
                if ready && let Some(mut slot) = filling.pop_front() {
                    match disk.as_mut().map(|disk| slot.preparation.step(disk)) {
                        Some(Ok(true)) | None => node.wal.give_preparation(slot.shard, slot.preparation),
                        Some(Ok(false)) => filling.push_front(slot),
                        Some(Err(error)) => {
                            if slot.not_before.is_none() {
                                tracing::warn!(shard = %slot.shard, %error, "cannot prepare a WAL slot; retrying");
                            }
                            slot.not_before = Some(Instant::now() + ERROR_BACKOFF);
                            node.wal.preparation_fails(slot.shard, error);
                            filling.push_back(slot);
                        }
                    }
                }
            }
        }
    }
}

/// Verifies each chunk while the chunk is still in the CPU cache. Returns true if the answer went to the read budget.
fn read_blocks(
    node: &Arc<Node>,
    blobs: &mut dyn Blobs,
    meter: &DiskMeter,
    shard: ShardId,
    tag: BlobTag,
    mut read: BlockRead,
) -> bool {
    let is_contended = node.read_budget.lock().is_contended(node.clock.mono_us());
    let before = if is_contended { meter.bytes() } else { None };
    while let Some(BlobOp::Get { name, at, len }) = read.next_op() {
        match get(node, blobs, name, at, len) {
            Ok(done) => read.take(done),
            Err(tiering) => {
                tiering.read_blocks(node, shard, tag, read);
                return false;
            }
        }
    }
    let disk_bytes = before.and_then(|before| meter.bytes()?.checked_sub(before)).unwrap_or(0);
    let kind = if read.is_for_queue { ReaderKind::Queue } else { ReaderKind::Stream };
    let mail = Mail::Blocks(tag, read.finish());
    if disk_bytes == 0 {
        answer(node, shard, mail);
        return false;
    }
    node.read_budget.lock().hold(kind, HeldRead { shard, mail, since_us: node.clock.mono_us() }, disk_bytes);
    true
}

/// Sends the answers that the read budget allows. Returns true if others still wait.
fn release_reads(node: &Arc<Node>) -> bool {
    let mut budget = node.read_budget.lock();
    let now_us = node.clock.mono_us();
    let released = budget.release(now_us, node.metrics.wal_written.get());
    let is_holding = budget.is_holding();
    drop(budget);
    for HeldRead { shard, mail, since_us } in released {
        node.metrics.blob_read_wait.add_us(now_us.saturating_sub(since_us));
        answer(node, shard, mail);
    }
    is_holding
}

/// Reads from the local blobs. For an evicted segment, returns the tiering, which reads without blocking this thread.
fn get<'a>(node: &'a Node, blobs: &mut dyn Blobs, name: BlobName, at: u64, len: u32) -> Result<BlobDone, &'a Tiering> {
    let started_us = node.clock.mono_us();
    blobs.submit(BlobTag(0), BlobOp::Get { name, at, len });
    let (_, done) = blobs.wait_done();
    if let Some(tiering) = node.tiering.get().filter(|_| tiered::is_evicted(name, &done)) {
        return Err(tiering);
    }
    track_read(node, name.shard, &done, node.clock.mono_us() - started_us);
    Ok(done)
}

/// Runs and measures one blob operation. Blocks until its end.
pub fn perform(node: &Node, blobs: &mut dyn Blobs, shard: ShardId, tag: BlobTag, op: BlobOp) -> BlobDone {
    let timer = BlobTimer::start(node, &op);
    blobs.submit(tag, op);
    let (_, done) = blobs.wait_done();
    timer.finish(node, shard, &done);
    done
}

/// Runs and measures one computation.
pub fn compute(node: &Node, work: Work) -> WorkDone {
    let Some(made) = made_by(&work).map(|what| node.metrics.made(what)) else { return work.run() };
    made.running.change(0, 1);
    let started_us = node.clock.mono_us();
    let done = work.run();
    made.build.add_us(node.clock.mono_us() - started_us);
    made.running.change(1, 0);
    done
}

/// Measures one blob operation for the metrics.
pub struct BlobTimer {
    /// The purpose and the bytes of a put.
    put: Option<(BackgroundKind, u64)>,
    started_us: u64,
}

impl BlobTimer {
    pub fn start(node: &Node, op: &BlobOp) -> BlobTimer {
        let put = match op {
            BlobOp::Put { name, parts } => Some((making(name.kind), total(parts))),
            BlobOp::PutChunk { parts, .. } => Some((BackgroundKind::Merge, total(parts))),
            _ => None,
        };
        if let Some((what, _)) = put {
            node.metrics.made(what).running.change(0, 1);
        }
        BlobTimer { put, started_us: node.clock.mono_us() }
    }

    pub fn finish(self, node: &Node, shard: ShardId, done: &BlobDone) {
        let took_us = node.clock.mono_us() - self.started_us;
        let Some((what, bytes)) = self.put else { return track_read(node, shard, done, took_us) };
        let made = node.metrics.made(what);
        made.running.change(1, 0);
        if matches!(done, BlobDone::Put(Ok(())) | BlobDone::PutChunk(Ok(()))) {
            made.put.add_us(took_us);
            made.put_bytes.add(bytes);
        } else {
            made.put_failures.add(1);
        }
    }

    /// Ends the measurement of an operation whose result nobody awaits.
    pub fn cancel(&self, node: &Node) {
        if let Some((what, _)) = self.put {
            node.metrics.made(what).running.change(1, 0);
        }
    }
}

fn track_read(node: &Node, shard: ShardId, done: &BlobDone, took_us: u64) {
    let BlobDone::Got(got) = done else { return };
    node.metrics.blob_read.add_us(took_us);
    match got {
        Ok(bytes) => node.metrics.blob_read_bytes.add(bytes.len() as u64),
        Err(error) => {
            node.metrics.blob_read_failures.add(1);
            tracing::warn!(%shard, %error, "cannot read stored records");
        }
    }
}

fn made_by(work: &Work) -> Option<BackgroundKind> {
    match work {
        Work::BuildSegment(_) => Some(BackgroundKind::Segment),
        Work::EncodeCheckpoint(_) | Work::RenumberCheckpoint { .. } => Some(BackgroundKind::Checkpoint),
        Work::MergeCopy(_) | Work::MergeFinish(_) => Some(BackgroundKind::Merge),
        Work::CompactIndex(_) | Work::CompactCopy(_) => Some(BackgroundKind::Merge),
        Work::Scan(_) => None,
    }
}

fn making(kind: BlobKind) -> BackgroundKind {
    match kind {
        BlobKind::Segment => BackgroundKind::Segment,
        BlobKind::Checkpoint => BackgroundKind::Checkpoint,
        BlobKind::Scratch => BackgroundKind::Scratch,
        // Only the WAL writes slots, so the back end rejects such a put.
        BlobKind::Slot => BackgroundKind::Segment,
    }
}

fn total(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// Sends a completion to a shard.
pub fn answer(node: &Arc<Node>, shard: ShardId, mail: Mail) {
    if let Some(mailbox) = node.shard(shard) {
        mailbox.send(node, mail);
    }
}
