// SPDX-License-Identifier: Apache-2.0
//! The lease commands that have no reply yet, and the events that those commands wait for.
//!
//! Owns: the waiting commands, their deadlines, and the order of their turns. Must not know: what a turn does.
//!
//! An idle poll waits in the wait queue of each of its ledgers. A woken ledger gives its oldest poll a turn. The next
//! poll runs only if that one did not go idle again, so one record never wakes a thousand polls.
//!
//! Bounds: `bytes_max` for all commands, and an eighth of that for one connection's commands. More are refused.

use crate::api::lease::{Acquire, Resolve, Resolved};
use crate::shard::leases::reader::Stall;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{ConnectionId, PartitionId, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Estimated memory of a command, and of each of its sources or receipts.
const JOB_BYTES: usize = 768;
const ITEM_BYTES: usize = 128;
/// A command may wait this long beyond its own deadline for disk reads, turns and log capacity.
const GRACE_US: u64 = 5_000_000;

type LedgerKey = (PartitionId, Arc<str>);

/// A command in progress.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Job {
    pub connection: ConnectionId,
    pub request_id: RequestId,
    /// The end of the wait for records, in monotonic microseconds.
    pub until_us: u64,
    /// The partitions in which a read has failed for this command.
    pub unreadable: BTreeSet<PartitionId>,
    pub task: Task,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Task {
    /// A poll, with the partition of each source.
    Acquire(Box<Acquire>, Vec<PartitionId>),
    /// A resolution, with the results so far.
    Resolve(Box<Resolve>, Resolved),
}

impl Job {
    fn bytes(&self) -> usize {
        let (items, attempt) = match &self.task {
            Task::Acquire(acquire, partitions) => (partitions.len(), acquire.attempt.as_ref()),
            Task::Resolve(resolve, _) => (resolve.count(), None),
        };
        JOB_BYTES + items * ITEM_BYTES + attempt.map_or(0, Bytes::len)
    }

    pub(super) fn overdue_us(&self) -> u64 {
        self.until_us.saturating_add(GRACE_US)
    }

    fn ledgers(&self) -> Vec<LedgerKey> {
        match &self.task {
            Task::Acquire(acquire, partitions) => partitions.iter().map(|id| (*id, acquire.group.clone())).collect(),
            Task::Resolve(..) => Vec::new(),
        }
    }

    fn poll(&self) -> Option<u64> {
        if let Task::Acquire(acquire, _) = &self.task { Some(acquire.poll) } else { None }
    }
}

/// The event that gives a command its next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// A ledger changes, or the monotonic time reaches `until_us`.
    Idle {
        until_us: u64,
    },
    Stalled(Stall),
    /// The connection's driver reserves this much fetch memory.
    Memory {
        bytes: u64,
    },
}

#[derive(Debug)]
struct Parked {
    job: Job,
    wait: Wait,
    deadline_us: u64,
}

/// The waiting commands by number. A lower number has waited longer.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    parked: BTreeMap<u64, Parked>,
    number_next: u64,
    deadlines: BTreeSet<(u64, u64)>,
    wait_queues: BTreeMap<LedgerKey, BTreeSet<u64>>,
    woken: BTreeSet<LedgerKey>,
    /// Woken ledgers are served round-robin. This is the one that was served last.
    served: Option<LedgerKey>,
    /// The commands that wait for each disk read in flight.
    reads: BTreeMap<(PartitionId, u64), BTreeSet<u64>>,
    yielded: BTreeSet<u64>,
    unvalidated: BTreeSet<u64>,
    polls: BTreeSet<(ConnectionId, u64, u64)>,
    connection_bytes: BTreeMap<ConnectionId, usize>,
    bytes: usize,
    pub(super) bytes_max: usize,
}

impl Waiting {
    pub(super) fn new(bytes_max: usize) -> Waiting {
        Waiting { bytes_max, ..Waiting::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    /// All commands, the longest waiting first.
    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.parked.values().map(|parked| &parked.job)
    }

    pub(super) fn numbers_where(&self, matches: impl Fn(&Job) -> bool) -> Vec<u64> {
        self.parked.iter().filter(|(_, parked)| matches(&parked.job)).map(|(number, _)| *number).collect()
    }

    pub(super) fn has_capacity_for(&self, job: &Job) -> bool {
        let own = self.connection_bytes.get(&job.connection).copied().unwrap_or(0);
        self.bytes + job.bytes() <= self.bytes_max && own + job.bytes() <= self.bytes_max / 8
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.number_next += 1;
        self.number_next
    }

    pub(super) fn park(&mut self, mut number: u64, job: Job, wait: Wait) {
        match wait {
            Wait::Idle { .. } => {
                for key in job.ledgers() {
                    self.wait_queues.entry(key).or_default().insert(number);
                }
            }
            Wait::Stalled(Stall::Cold(id, offset)) => {
                self.reads.entry((id, offset)).or_default().insert(number);
            }
            Wait::Stalled(Stall::Yield) => {
                // A long scan goes to the back, so that other commands get their turns.
                number = self.next_number();
                self.yielded.insert(number);
            }
            Wait::Stalled(Stall::Validation) => {
                self.unvalidated.insert(number);
            }
            Wait::Memory { .. } => {}
        }
        let deadline_us = if let Wait::Idle { until_us } = wait { until_us } else { job.overdue_us() };
        self.deadlines.insert((deadline_us, number));
        self.polls.extend(job.poll().map(|poll| (job.connection, poll, number)));
        self.bytes += job.bytes();
        *self.connection_bytes.entry(job.connection).or_default() += job.bytes();
        self.parked.insert(number, Parked { job, wait, deadline_us });
    }

    pub(super) fn take(&mut self, number: u64) -> Option<Job> {
        let Parked { job, wait, deadline_us } = self.parked.remove(&number)?;
        match wait {
            Wait::Idle { .. } => job.ledgers().iter().for_each(|key| self.leave_wait_queue(key, number)),
            Wait::Stalled(Stall::Cold(id, offset)) => {
                if let Some(readers) = self.reads.get_mut(&(id, offset)) {
                    readers.remove(&number);
                }
            }
            Wait::Stalled(Stall::Yield) => {
                self.yielded.remove(&number);
            }
            Wait::Stalled(Stall::Validation) => {
                self.unvalidated.remove(&number);
            }
            Wait::Memory { .. } => {}
        }
        self.deadlines.remove(&(deadline_us, number));
        if let Some(poll) = job.poll() {
            self.polls.remove(&(job.connection, poll, number));
        }
        self.bytes -= job.bytes();
        let own = self.connection_bytes.remove(&job.connection).map_or(0, |own| own - job.bytes());
        self.connection_bytes.extend((own > 0).then_some((job.connection, own)));
        Some(job)
    }

    fn leave_wait_queue(&mut self, key: &LedgerKey, number: u64) {
        if let Some(wait_queue) = self.wait_queues.get_mut(key)
            && wait_queue.remove(&number)
            && wait_queue.is_empty()
        {
            self.wait_queues.remove(key);
            self.woken.remove(key);
        }
    }

    pub(super) fn wake(&mut self, key: LedgerKey) {
        if self.wait_queues.contains_key(&key) {
            self.woken.insert(key);
        }
    }

    /// Wakes the wait queues that a poll has left. The next poll in each then leases any remaining records, or renews
    /// the timer and the watch on the partition. Otherwise it could sleep while records are ready.
    pub(super) fn hand_over(&mut self, job: &Job) {
        job.ledgers().into_iter().for_each(|key| self.wake(key));
    }

    pub(super) fn wake_partition(&mut self, id: PartitionId) {
        let keys = self.wait_queues.range((id, Arc::default())..).map(|(key, _)| key);
        self.woken.extend(keys.take_while(|(partition, _)| *partition == id).cloned());
    }

    /// The oldest poll of a woken ledger.
    pub(super) fn pop_woken(&mut self) -> Option<u64> {
        let after = self.served.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let key = self.woken.range((after, Bound::Unbounded)).next().or(self.woken.first())?.clone();
        self.woken.remove(&key);
        self.wait_queues.get(self.served.insert(key))?.first().copied()
    }

    pub(super) fn wake_validated(&mut self) {
        for number in std::mem::take(&mut self.unvalidated) {
            if let Some(job) = self.take(number) {
                self.park(number, job, Wait::Stalled(Stall::Yield));
            }
        }
    }

    pub(super) fn first_yielded(&self) -> Option<u64> {
        self.yielded.first().copied()
    }

    pub(super) fn has_turns(&self) -> bool {
        !self.woken.is_empty() || !self.yielded.is_empty()
    }

    /// The earliest deadline and its command.
    pub(super) fn first_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    pub(super) fn is_reading(&self, id: PartitionId, offset: u64) -> bool {
        self.reads.contains_key(&(id, offset))
    }

    pub(super) fn end_read(&mut self, id: PartitionId, offset: u64) -> BTreeSet<u64> {
        self.reads.remove(&(id, offset)).unwrap_or_default()
    }

    /// A connection's polls: all of them, or only the polls with this number.
    pub(super) fn polls_of(&self, connection: ConnectionId, poll: Option<u64>) -> Vec<u64> {
        let range = (connection, poll.unwrap_or(0), 0)..=(connection, poll.unwrap_or(u64::MAX), u64::MAX);
        self.polls.range(range).map(|(.., number)| *number).collect()
    }
}
