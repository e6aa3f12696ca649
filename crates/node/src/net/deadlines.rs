// SPDX-License-Identifier: Apache-2.0
//! Lets publishes fail fast ahead of the shards, where a quota or the cluster's window would stop the reading.
//!
//! Owns: the line of one connection's commands in front of its meter, and their deadlines (`kernel::limits::overload`).
//! Must not know: any protocol, or the cause of a delay.
//!
//! A connection is *hurried* while its latest publish has had a wait. The driver goes on reading from such a
//! connection. Its publishes wait here without a charge, and leave in order or with a refusal. Only the home shard
//! knows the wait of a route, so the line asks with a probe.
//! One publish without a wait ends the hurry, and the reading pauses.
//!
//! Invariants:
//! 1. A refused publish reaches no shard, and adds to no debt.
//! 2. No batch overtakes a refused batch of its producer. The shard could not know of that gap.
//!
//! Bounds: the reading pauses beyond `LINE_BYTES_MAX`. Beyond `GAPS_MAX` gaps, a batch waits like any other.

use contract::Submission;
use kernel::api::command::{Condition, Publish};
use kernel::api::error::PublishError;
use kernel::api::query::QueueQuery;
use kernel::limits::backpressure::batch_bytes;
use kernel::limits::overload::{self, Probe};
use kernel::{Command, Reply};
use model::{PartitionId, ProducerEpoch, ProducerId, RequestId};
use std::collections::{BTreeMap, VecDeque};

/// Probes count their request ids up from this number, below those of `fetches.rs` and above those of any session.
const REQUEST_ID_MIN: u64 = u64::MAX - (1 << 49);
const LINE_BYTES_MAX: usize = 1024 * 1024;
const COMMAND_OVERHEAD_BYTES: usize = 256;
const GAPS_MAX: usize = 4_096;
/// A producer that retries at another node never closes its gap here. The batches that were in flight behind the
/// refused batch have timed out by then, so the gap would only refuse a producer that has come back.
const GAP_LIFE_US: u64 = 60_000_000;
const SWEEP_US: u64 = 1_000_000;
/// A connection whose publishes pass asks for their wait at this interval, so that it is hurried before a delay.
const SCOUT_US: u64 = 1_000_000;
/// No event tells that the cluster's window has room again.
const WINDOW_POLL_US: u64 = 2_000;

#[derive(Debug, Default)]
pub struct Deadlines {
    line: VecDeque<Waiting>,
    bytes: usize,
    /// The number of the first command of the line.
    first_number: u64,
    /// The commands below this number have had their probe, if they need one.
    probed_number: u64,
    /// No deadline in the line is earlier.
    earliest_us: Option<u64>,
    is_hurried: bool,
    scout_at_us: u64,
    /// A shard is lost, so every command must leave now.
    is_flushing: bool,
    is_window_full: bool,
    refusals: VecDeque<(RequestId, Reply)>,
    refused_us: u64,
    gaps: BTreeMap<(PartitionId, ProducerId), Gap>,
    /// The next search for gaps that are too old.
    sweep_at_us: u64,
}

/// The first refused batch of a producer.
#[derive(Clone, Copy, Debug)]
struct Gap {
    epoch: ProducerEpoch,
    sequence: i32,
    /// The end of the delay that last refused that batch.
    since_us: u64,
}

#[derive(Debug)]
struct Waiting {
    /// `None` after a refusal.
    submission: Option<Submission>,
    since_us: u64,
    limit: Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    /// The command carries no records.
    Irrelevant,
    /// Only the home shard knows the wait.
    Unknown,
    Forever,
    Until(u64),
}

/// The obstacles for a publish that would go to the meter now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delay {
    /// The monotonic time until which the meter would hold the publish.
    pub until_us: u64,
    /// The meter holds earlier commands.
    pub has_held: bool,
    pub is_window_full: bool,
}

/// The driver's next action.
#[derive(Debug)]
pub enum Next {
    /// Submit the command without a charge.
    Submit(Submission),
    /// Pass the command to the meter. `has_read_on` says that no pause has stood in for the wait of its records.
    Charge { submission: Submission, has_read_on: bool },
    /// Give the session this reply.
    Refuse(RequestId, Reply),
}

fn publish_of(command: &Command) -> Option<&Publish> {
    match command {
        Command::Publish(publish) => Some(publish),
        Command::PublishIf { publish, .. } => Some(publish),
        _ => None,
    }
}

fn records_bytes(command: &Command) -> Option<usize> {
    publish_of(command).map(|publish| publish.batch.bytes().len()).or_else(|| batch_bytes(command))
}

fn weight_bytes(command: &Command) -> usize {
    let input_bytes = if let Command::Coordinator { input, .. } = command { input.len() } else { 0 };
    COMMAND_OVERHEAD_BYTES + records_bytes(command).unwrap_or(input_bytes)
}

/// Sequence numbers wrap at 2^31.
fn continues(sequence: i32, earlier: i32) -> bool {
    (1..1 << 30).contains(&(sequence.wrapping_sub(earlier) & i32::MAX))
}

fn probe(number: u64, Submission { shard, ctx, command, .. }: &Submission) -> Submission {
    let command = Command::DescribeQueues(QueueQuery::Wait(Box::new(Probe::of(command))));
    Submission { shard: *shard, ctx: ctx.clone(), request_id: RequestId(REQUEST_ID_MIN + number), command }
}

impl Deadlines {
    pub fn is_hurried(&self) -> bool {
        self.is_hurried
    }

    /// A shard has refused a publish for its wait.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// The size of the waiting commands. `None` if no command waits.
    pub fn held_bytes(&self) -> Option<usize> {
        (!self.line.is_empty()).then_some(self.bytes)
    }

    /// True while the driver must not read.
    pub fn is_paused(&self) -> bool {
        if self.is_hurried { self.bytes > LINE_BYTES_MAX } else { !self.line.is_empty() }
    }

    /// The monotonic time at which the driver must run again.
    pub fn resume_us(&self, now_us: u64) -> Option<u64> {
        // The driver may have taken the session's output before the refusal.
        if self.refused_us == now_us {
            return Some(now_us);
        }
        let window_us = self.is_window_full.then_some(now_us + WINDOW_POLL_US);
        window_us.into_iter().chain(self.earliest_us).min().filter(|_| !self.line.is_empty())
    }

    /// True if the first command arrived in an earlier step.
    pub fn has_waited(&self, now_us: u64) -> bool {
        self.line.front().is_some_and(|front| front.since_us < now_us)
    }

    /// Lets every waiting command go.
    pub fn flush(&mut self) {
        self.is_flushing = !self.line.is_empty();
    }

    pub fn push(&mut self, now_us: u64, submission: Submission) {
        if !self.gaps.is_empty() && self.sweep_at_us <= now_us {
            self.sweep_at_us = now_us + SWEEP_US;
            self.gaps.retain(|_, gap| now_us < gap.since_us + GAP_LIFE_US);
        }
        let limit = match &submission.command {
            Command::PublishIf {
                condition: Condition::Within { wait_ms } | Condition::Valid { wait_ms: Some(wait_ms), .. },
                ..
            } => {
                self.is_hurried = true;
                self.limit(now_us, u64::from(*wait_ms))
            }
            command if Probe::is_needed(command) => Limit::Unknown,
            command => records_bytes(command).map_or(Limit::Irrelevant, |_| Limit::Forever),
        };
        self.bytes += weight_bytes(&submission.command);
        self.line.push_back(Waiting { submission: Some(submission), since_us: now_us, limit });
    }

    fn limit(&mut self, since_us: u64, wait_ms: u64) -> Limit {
        let until_us = since_us.saturating_add(wait_ms.saturating_mul(1_000));
        self.earliest_us = Some(self.earliest_us.map_or(until_us, |known_us| known_us.min(until_us)));
        Limit::Until(until_us)
    }

    /// Takes the answer to a probe. Returns false for any other reply.
    pub fn take_answer(&mut self, RequestId(request_id): RequestId, reply: &Reply) -> bool {
        let Some(number) = request_id.checked_sub(REQUEST_ID_MIN).filter(|number| *number < self.probed_number) else {
            return false;
        };
        let wait_ms = if let Reply::Done(Ok(wait_ms)) = reply { *wait_ms } else { overload::FOREVER };
        let index = number.checked_sub(self.first_number).map(|index| index as usize);
        let Some((index, since_us)) = index.and_then(|index| Some((index, self.line.get(index)?.since_us))) else {
            // The publish has left, and so did not wait for its answer.
            self.is_hurried = wait_ms != overload::FOREVER;
            return true;
        };
        self.line[index].limit = match wait_ms {
            overload::FOREVER => Limit::Forever,
            wait_ms => {
                self.is_hurried = true;
                self.limit(since_us, wait_ms)
            }
        };
        true
    }

    pub fn poll(&mut self, now_us: u64, delay: Delay) -> Option<Next> {
        self.is_window_full = delay.is_window_full && self.is_hurried;
        // Each pass removes a command or returns.
        loop {
            if let Some((request_id, reply)) = self.refusals.pop_front() {
                self.refused_us = now_us;
                return Some(Next::Refuse(request_id, reply));
            }
            let Some(front) = self.line.front() else {
                (self.is_flushing, self.earliest_us) = (false, None);
                return None;
            };
            let is_blocked = self.is_window_full || delay.has_held;
            let may_leave = match front.limit {
                _ if self.is_flushing || front.submission.is_none() => true,
                Limit::Forever => true,
                // The meter's line has no bound of its own, and needs a paused connection.
                Limit::Irrelevant => !(self.is_hurried && delay.has_held),
                Limit::Unknown => !is_blocked && delay.until_us <= now_us,
                Limit::Until(until_us) => !is_blocked && delay.until_us <= until_us.max(now_us),
            };
            if !may_leave {
                if self.refuse_overdue(delay.until_us.max(now_us + 1)) {
                    continue;
                }
                return self.next_probe();
            }
            if front.limit == Limit::Unknown && self.scout_at_us <= now_us && self.probed_number <= self.first_number {
                self.scout_at_us = now_us + SCOUT_US;
                return self.next_probe();
            }
            if let Some(next) = self.release() {
                return Some(next);
            }
        }
    }

    fn release(&mut self) -> Option<Next> {
        let Waiting { submission, limit, .. } = self.line.pop_front()?;
        self.first_number += 1;
        let submission = submission?;
        self.bytes -= weight_bytes(&submission.command);
        if let Some(expected) = self.gap_before(&submission.command) {
            let reply = Reply::Published(Err(PublishError::OutOfSequence { expected }));
            self.refusals.push_back((submission.request_id, reply));
            return None;
        }
        if self.is_flushing {
            return Some(Next::Submit(submission));
        }
        let has_read_on = self.is_hurried && limit != Limit::Irrelevant;
        self.is_hurried &= limit != Limit::Forever;
        Some(Next::Charge { submission, has_read_on })
    }

    fn next_probe(&mut self) -> Option<Next> {
        self.probed_number = self.probed_number.max(self.first_number);
        loop {
            let number = self.probed_number;
            let waiting = self.line.get((number - self.first_number) as usize)?;
            self.probed_number += 1;
            if let (Limit::Unknown, Some(submission)) = (waiting.limit, &waiting.submission) {
                return Some(Next::Submit(probe(number, submission)));
            }
        }
    }

    /// Refuses the publishes whose deadlines lie before `earliest_start_us`. Returns true if the line has changed.
    fn refuse_overdue(&mut self, earliest_start_us: u64) -> bool {
        if self.earliest_us.take_if(|until_us| *until_us < earliest_start_us).is_none() {
            return false;
        }
        for waiting in &mut self.line {
            let (Limit::Until(until_us), Some(submission)) = (waiting.limit, &waiting.submission) else { continue };
            if until_us >= earliest_start_us {
                self.earliest_us = Some(self.earliest_us.map_or(until_us, |known_us| known_us.min(until_us)));
                continue;
            }
            if let Some(publish) = publish_of(&submission.command).filter(|it| it.batch.header().idempotent()) {
                if self.gaps.len() >= GAPS_MAX {
                    waiting.limit = Limit::Forever;
                    continue;
                }
                let header = publish.batch.header();
                let epoch = header.producer_epoch;
                let sequence = header.base_sequence;
                let refused = Gap { epoch, sequence, since_us: earliest_start_us };
                let first = self.gaps.entry((publish.partition, header.producer_id)).or_insert(refused);
                if first.epoch < epoch || (first.epoch == epoch && !continues(sequence, first.sequence)) {
                    *first = refused;
                }
            }
            self.bytes -= weight_bytes(&submission.command);
            self.refusals.push_back((submission.request_id, overload::refusal(&submission.command)));
            waiting.submission = None;
        }
        true
    }

    /// The sequence number of a refused batch that this batch would overtake. The retry of that batch closes the gap.
    fn gap_before(&mut self, command: &Command) -> Option<i32> {
        let publish = publish_of(command).filter(|_| !self.gaps.is_empty())?;
        let header = publish.batch.header();
        let producer = (publish.partition, header.producer_id);
        let Gap { epoch, sequence, .. } = *self.gaps.get(&producer)?;
        if header.producer_epoch > epoch || (header.producer_epoch, header.base_sequence) == (epoch, sequence) {
            self.gaps.remove(&producer);
        }
        (header.producer_epoch == epoch && continues(header.base_sequence, sequence)).then_some(sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::api::origin::Origin;
    use kernel::api::queue::{Promise, Route};
    use model::batch::{NewRecord, Numbering, build};
    use model::{ConnectionId, ShardId};
    use std::sync::Arc;

    const MS: u64 = 1_000;

    fn submission(request_id: u64, command: Command) -> Submission {
        let ctx = Arc::new(contract::login::nobody(ConnectionId(1)));
        Submission { shard: ShardId::META, ctx, request_id: RequestId(request_id), command }
    }

    fn batch(sequence: i32, wait_ms: u32) -> Submission {
        let numbering = Numbering { producer_id: ProducerId(7), base_sequence: sequence, ..Numbering::NONE };
        let publish = Publish {
            partition: PartitionId(0),
            leader_epoch: None,
            batch: build(&[NewRecord::default()], numbering),
            has_keys: true,
            origin: Origin::VERBATIM,
            feeds_queues: false,
            needs_sync: false,
            transaction: None,
        };
        submission(sequence as u64, overload::publish_within(publish, Some(wait_ms)))
    }

    fn route(request_id: u64) -> Submission {
        let batch = build(&[NewRecord::default()], Numbering::NONE);
        let route = Route { promise: Promise::Answer, ..Route::plain("".into(), Vec::new(), batch, Origin::COPIED) };
        submission(request_id, Command::Route(Box::new(route)))
    }

    fn actions(line: &mut Deadlines, now_us: u64, delay: Delay) -> Vec<String> {
        let told = |next| match next {
            Next::Submit(probe) => format!("probe {}", probe.request_id.0 - REQUEST_ID_MIN),
            Next::Charge { submission, .. } => format!("charge {}", submission.request_id.0),
            Next::Refuse(request_id, reply) if overload::is_refusal(&reply) => format!("refuse {}", request_id.0),
            Next::Refuse(request_id, _) => format!("gap {}", request_id.0),
        };
        std::iter::from_fn(|| line.poll(now_us, delay)).map(told).collect()
    }

    #[test]
    fn a_debt_beyond_the_wait_refuses_a_batch_and_no_later_batch_overtakes_its_retry() {
        let mut line = Deadlines::default();
        let debt = Delay { until_us: 50 * MS, ..Delay::default() };
        line.push(MS, batch(0, 10));
        assert_eq!(actions(&mut line, MS, debt), ["refuse 0"]);
        [1, 0, 1].into_iter().for_each(|sequence| line.push(45 * MS, batch(sequence, 10)));
        assert_eq!(actions(&mut line, 45 * MS, debt), ["gap 1", "charge 0", "charge 1"]);
        assert_eq!(line.held_bytes(), None);
    }

    #[test]
    fn a_producer_that_has_retried_at_another_node_may_come_back() {
        let mut line = Deadlines::default();
        line.push(MS, batch(0, 10));
        assert_eq!(actions(&mut line, MS, Delay { until_us: 50 * MS, ..Delay::default() }), ["refuse 0"]);
        line.push(50 * MS + GAP_LIFE_US, batch(9, 10));
        assert_eq!(actions(&mut line, 50 * MS + GAP_LIFE_US, Delay::default()), ["charge 9"]);
    }

    #[test]
    fn a_full_window_keeps_a_batch_until_its_deadline_while_the_connection_reads_on() {
        let mut line = Deadlines::default();
        let window = Delay { is_window_full: true, ..Delay::default() };
        line.push(MS, batch(0, 10));
        assert!(actions(&mut line, 10 * MS, window).is_empty() && !line.is_paused());
        assert_eq!(line.resume_us(10 * MS), Some(11 * MS));
        assert_eq!(actions(&mut line, 11 * MS, window), ["refuse 0"]);
    }

    #[test]
    fn each_delayed_route_gets_the_outcome_that_its_home_shard_names() {
        let mut line = Deadlines::default();
        let debt = Delay { until_us: 50 * MS, ..Delay::default() };
        (0..2).for_each(|request_id| line.push(MS, route(request_id)));
        assert_eq!(actions(&mut line, MS, debt), ["probe 0", "probe 1"]);
        assert!(line.is_paused() && line.take_answer(RequestId(REQUEST_ID_MIN), &Reply::Done(Ok(0))));
        assert_eq!(actions(&mut line, 2 * MS, debt), ["refuse 0"]);
        assert!(line.take_answer(RequestId(REQUEST_ID_MIN + 1), &Reply::Done(Ok(overload::FOREVER))));
        assert_eq!(actions(&mut line, 2 * MS, debt), ["charge 1"]);
        assert!(!line.is_hurried() && !line.take_answer(RequestId(1), &Reply::Done(Ok(0))));
    }
}
