// SPDX-License-Identifier: Apache-2.0
//! The gate in front of dispatch: every command passes, is parked until the tail has room, or is refused.
//!
//! Owns: which commands need room, and the line of parked commands. Must not know: how a command is carried out.
//! `limits/backpressure/` has the arithmetic of pacing.
//!
//! Records wait for room, and so do changes of queues and routes. A holder's later queue commands wait behind its
//! parked change, because they may refer to that change. Commands wait for a spill, never for an operator:
//! on a full disk they are refused. A long line or a refusal makes the sender pause (`limits/backpressure/senders.rs`).

use crate::api::command::{Command, Ctx};
use crate::api::effect::Effect;
use crate::api::error::Full;
use crate::api::queue::{Lifetime, Notice, VOLATILE_FROM};
use crate::api::reply::Reply;
use crate::auth::quotas::Measure;
use crate::journal::{Alarm, Journal};
use crate::limits::backpressure::{Admission, Admit, Parked, Refusal, Senders, Stream, batch_bytes};
use crate::shard::producers;
use crate::shard::queues::Queues;
use model::{HolderId, Lsn, Now, Ticket};

/// The gate's answer to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Pass,
    /// Wait for room, and at least until this monotonic time.
    Park {
        due_us: Option<u64>,
    },
    Refuse(Refusal),
}

/// The parked commands and their alarm.
#[derive(Debug)]
pub(super) struct Gate {
    line: Admission,
    alarm_us: Option<u64>,
    parked_count: u64,
    pause_count: u64,
    /// Pauses and their ends leave after this frame, which keeps them in order and behind the refusals.
    notices_lsn: Lsn,
}

impl Gate {
    pub(super) fn set_tail_bytes_max(&mut self, tail_bytes_max: u64) {
        self.line.tail_bytes_max = tail_bytes_max;
    }

    pub(super) fn new(tail_bytes_max: u64) -> Gate {
        Gate {
            line: Admission::new(tail_bytes_max),
            alarm_us: None,
            parked_count: 0,
            pause_count: 0,
            notices_lsn: Lsn(0),
        }
    }

    /// Judges a command that has just arrived. Changes nothing.
    pub(super) fn judge(&self, now: Now, journal: &Journal, queues: &Queues, ctx: &Ctx, command: &Command) -> Verdict {
        match batch_bytes(command) {
            Some(_) if journal.has_failed() => Verdict::Refuse(Refusal::LogFailed),
            Some(bytes) => {
                match judge_quota(journal, ctx, command)
                    .unwrap_or_else(|| self.judge_records(now, journal, ctx, command, bytes))
                {
                    Verdict::Pass => Verdict::Pass,
                    _ if self.needs_no_room(journal, queues, ctx, command) => Verdict::Pass,
                    verdict => verdict,
                }
            }
            None if self.must_wait(journal, queues, ctx, command) => {
                match self.line.decide(now, ctx.holder, journal.tail_fill_bytes(), 1, 0) {
                    Admit::Park(due_us) => Verdict::Park { due_us },
                    // The line is full, but a holder's commands must stay in order.
                    Admit::Refuse { .. } if self.line.has_asked(ctx.holder) => Verdict::Park { due_us: None },
                    // The queues refuse the change themselves if it is valid and finds no room.
                    Admit::Now | Admit::Refuse { .. } => Verdict::Pass,
                }
            }
            None if self.must_follow(journal, ctx, command) => Verdict::Park { due_us: None },
            None => Verdict::Pass,
        }
    }

    fn judge_records(&self, now: Now, journal: &Journal, ctx: &Ctx, command: &Command, batch_bytes: usize) -> Verdict {
        if let Some(refusal) = self.line.senders.fence(ctx.holder, command).filter(|_| obeys_fence(journal, command)) {
            return Verdict::Refuse(refusal);
        }
        if journal.takes_no_publishes() {
            return Verdict::Refuse(Refusal::StorageFull);
        }
        let (tail_bytes, more_bytes) = journal.frame_need(batch_bytes);
        // A congested outbox holds publishes back like a full tail.
        let tail_bytes = if journal.is_outbox_congested() { journal.config().tail_bytes_max } else { tail_bytes };
        match self.line.decide(now, ctx.holder, tail_bytes, more_bytes, batch_bytes) {
            Admit::Now => Verdict::Pass,
            Admit::Park(None) | Admit::Refuse { .. } if journal.is_storage_full() => {
                Verdict::Refuse(Refusal::StorageFull)
            }
            Admit::Park(due_us) => Verdict::Park { due_us },
            Admit::Refuse { retry_after_ms } => Verdict::Refuse(Refusal::Overloaded { retry_after_ms }),
        }
    }

    /// These records will not be logged: they are a repeat, too large, or addressed to a single volatile queue.
    fn needs_no_room(&self, journal: &Journal, queues: &Queues, ctx: &Ctx, command: &Command) -> bool {
        match command {
            Command::Publish(publish) => producers::needs_no_room(journal, ctx, publish),
            Command::Route(route)
                if route.topic.is_empty() && !route.insists_on_delay && !self.line.has_asked(ctx.holder) =>
            {
                let [key] = &route.keys[..] else { return false };
                let id = str::from_utf8(key).ok().and_then(|name| queues.id_of(journal.state(), ctx.namespace, name));
                id.is_some_and(|id| id.0 >= VOLATILE_FROM)
            }
            _ => false,
        }
    }

    /// Whether a command without records must queue behind waiting commands.
    fn must_wait(&self, journal: &Journal, queues: &Queues, ctx: &Ctx, command: &Command) -> bool {
        let state = journal.state();
        let is_change = match command {
            Command::DeclareRoutedTopic(declare) => {
                declare.settings.is_some() && state.routes.named(ctx.namespace, &declare.name).is_none()
            }
            Command::DeclareQueue(declare) => {
                let is_logged = declare.settings.as_ref().is_some_and(|settings| settings.life == Lifetime::Durable);
                is_logged && queues.id_of(state, ctx.namespace, &declare.name).is_none()
            }
            Command::AlterRoutedTopic(_) | Command::AlterQueue(_) | Command::Bind(_) | Command::Recall(_) => true,
            Command::DeclareTopic(_) | Command::AlterTopic(_) => true,
            // The `Consume` that starts an unknown consumer may still be parked.
            Command::Cancel { consumer, .. } if !queues.has_consumer(ctx.holder, *consumer) => false,
            Command::DeleteRoutedTopic { .. }
            | Command::DeleteQueue { .. }
            | Command::Purge { .. }
            | Command::Move(_)
            | Command::Unbind(_)
            | Command::Consume(_)
            | Command::Handshake(_)
            | Command::Take { .. }
            | Command::Peek(_)
            | Command::Browse(_)
            | Command::Survey(_) => false,
            // No other command can refer to a parked change.
            _ => return false,
        };
        let waits_for_spill = is_change && !journal.has_room() && !journal.is_storage_full();
        !journal.has_failed() && (waits_for_spill || self.line.has_asked(ctx.holder))
    }

    /// Whether a barrier must follow its holder's parked commands, or a coordinator must wait for room for its notes.
    fn must_follow(&self, journal: &Journal, ctx: &Ctx, command: &Command) -> bool {
        match command {
            Command::Barrier => self.line.senders.share(ctx.holder).bytes > 0,
            Command::Coordinator { which, input } if self.line.has_notes() || waits_for_notes(journal) => {
                let hosted = journal.state().coordinators.get(which);
                let writes = hosted.is_some_and(|hosted| !hosted.machine.only_reads(input));
                self.line.senders.share(ctx.holder).note_count > 0
                    || (writes && self.line.may_park(ctx.holder, input.len()))
            }
            _ => false,
        }
    }

    /// Puts a command at the end of the line, and pauses the sender if the line is long.
    pub(super) fn park(
        &mut self,
        journal: &mut Journal,
        ctx: &Ctx,
        ticket: Ticket,
        command: Command,
        due_us: Option<u64>,
        deadline_us: Option<u64>,
    ) {
        self.parked_count += u64::from(batch_bytes(&command).is_some());
        self.line.park(ctx.clone(), ticket, command, due_us, deadline_us);
        if self.line.is_long() && (deadline_us.is_none() || !self.line.has_deadline_room()) {
            self.pause(journal, ctx.holder, 0);
        }
    }

    /// Keeps later records from overtaking a refused record, whose reply leaves with frame `after`.
    pub(super) fn fence(
        &mut self,
        journal: &mut Journal,
        holder: HolderId,
        stream: Stream,
        refusal: Refusal,
        after: Lsn,
    ) {
        self.line.senders.raise_fence(holder, stream, refusal);
        self.notices_lsn = self.notices_lsn.max(after);
        if !self.line.senders.is_paused(holder) {
            self.pause(journal, holder, 0);
        }
    }

    /// `more_bytes` of the holder's commands wait outside the gate.
    pub(super) fn pause(&mut self, journal: &mut Journal, holder: HolderId, more_bytes: u64) {
        let was_paused = self.line.senders.is_paused(holder);
        if self.line.senders.pause(holder) {
            self.pause_count += u64::from(!was_paused);
            let shard = journal.config().shard;
            let parked_bytes = self.line.senders.share(holder).bytes + more_bytes;
            let notice = Notice::Pause { shard, parked_bytes };
            journal.emit_after(self.notices_lsn, Effect::Notice { holder, notice });
        }
    }

    /// Handles [`Command::Pipeline`].
    pub(super) fn pace(&mut self, holder: HolderId) {
        self.line.senders.pace(holder);
    }

    /// Handles a [`Command::Barrier`] that no command of its holder precedes any more.
    pub(super) fn resume(&mut self, journal: &mut Journal, holder: HolderId) {
        if self.line.senders.resume(holder) {
            let notice = Notice::Resume { shard: journal.config().shard };
            journal.emit_after(self.notices_lsn, Effect::Notice { holder, notice });
        }
    }

    /// Takes the first parked command if its wait is over, with the reason to refuse the command, if any.
    pub(super) fn unpark(&mut self, now: Now, journal: &mut Journal) -> Option<(Parked, Option<Refusal>)> {
        let Parked { ctx, command, .. } = self.line.front()?;
        let has_records = batch_bytes(command).is_some();
        if let Command::Barrier = command {
            return Some((self.line.take()?, None));
        }
        if journal.has_failed() {
            return Some((self.line.take()?, Some(Refusal::LogFailed)));
        }
        if let Some(refusal) = self.line.senders.fence(ctx.holder, command).filter(|_| obeys_fence(journal, command)) {
            return Some((self.line.take()?, Some(refusal)));
        }
        if self.line.has_notes() {
            return if waits_for_notes(journal) { None } else { Some((self.line.take()?, None)) };
        }
        if journal.takes_no_publishes() || self.wants_room(journal) || (has_records && journal.is_outbox_congested()) {
            if !journal.is_storage_full() {
                return None;
            }
            // A command without records may turn out to need no room.
            return Some((self.line.take()?, has_records.then_some(Refusal::StorageFull)));
        }
        let parked = self.line.take_due(now);
        if parked.is_none() {
            self.set_alarm(now, journal);
        }
        Some((parked?, None))
    }

    /// The next deadline of a parked publish.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.line.deadline_us()
    }

    /// Takes a publish that has reached its deadline, with its sender's barrier if that barrier may now leave.
    pub(super) fn take_overdue(&mut self, now: Now) -> Option<(Parked, Option<Parked>)> {
        let overdue = self.line.take_overdue(now)?;
        let barrier = self.line.take_lone_barrier(overdue.ctx.holder);
        Some((overdue, barrier))
    }

    /// Answers every parked command with `NotOwner`, in order. A parked command has had no effect.
    pub(super) fn turn_away(&mut self, journal: &mut Journal) {
        while let Some(Parked { ctx, ticket, command, .. }) = self.line.take() {
            if let Some(reply) = Reply::not_owner(&command) {
                journal.reply_now(ctx.holder, ticket, reply);
            }
        }
    }

    /// Takes the first parked command, whatever the command waits for.
    pub(super) fn take(&mut self) -> Option<Parked> {
        self.line.take()
    }

    pub(super) fn senders(&mut self) -> &mut Senders {
        &mut self.line.senders
    }

    /// The first parked command does not fit into the tail.
    pub(super) fn wants_room(&self, journal: &Journal) -> bool {
        self.line.front().is_some_and(|front| {
            let (tail_bytes, more_bytes) = journal.frame_need(batch_bytes(&front.command).unwrap_or(0));
            !self.line.fits(tail_bytes, more_bytes)
        })
    }

    /// Sets an alarm for the end of the first parked command's pacing delay.
    pub(super) fn set_alarm(&mut self, now: Now, journal: &mut Journal) {
        let Some(due_us) = self.line.due_us() else { return };
        if due_us > now.mono_us && self.alarm_us.is_none_or(|set_us| set_us > due_us) {
            self.alarm_us = Some(due_us);
            journal.set_alarm(due_us, Alarm::Admission);
        }
    }

    pub(super) fn alarm_fired(&mut self) {
        self.alarm_us = None;
    }

    /// Refuses the parked commands of a holder that is gone. Its records stay in line, as far as the line has room.
    pub(super) fn holder_gone(&mut self, journal: &mut Journal, holder: HolderId) {
        let refusal = Refusal::Overloaded { retry_after_ms: 0 };
        let was_paused = self.line.senders.is_paused(holder);
        for Parked { ctx, ticket, command, .. } in self.line.leave(holder) {
            if batch_bytes(&command).is_some() {
                refusal.report(&ctx, journal.config().shard);
            }
            if command.is_answered() {
                journal.reply_after(journal.deliveries_lsn(), holder, ticket, refusal.reply(&command));
            }
        }
        // A session may leave ahead of its barrier, and must still read its client's goodbye.
        if was_paused {
            let notice = Notice::Resume { shard: journal.config().shard };
            journal.emit_after(self.notices_lsn, Effect::Notice { holder, notice });
        }
    }

    pub(super) fn has_parked(&self, holder: HolderId) -> bool {
        self.line.senders.share(holder).bytes > 0
    }

    /// True if the command would overtake a refused record of its holder.
    pub(super) fn is_fenced(&self, holder: HolderId, command: &Command) -> bool {
        self.line.senders.fence(holder, command).is_some()
    }

    /// The refusal for an admitted command that has waited outside the gate.
    pub(super) fn late_refusal(&self, journal: &Journal, ctx: &Ctx, command: &Command) -> Option<Refusal> {
        batch_bytes(command)?;
        if journal.has_failed() {
            return Some(Refusal::LogFailed);
        }
        let is_full = journal.takes_no_publishes() || (journal.is_storage_full() && !journal.has_room());
        let fence = self.line.senders.fence(ctx.holder, command).filter(|_| obeys_fence(journal, command));
        fence.or(is_full.then_some(Refusal::StorageFull))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    /// How many commands with records have had to wait since the shard opened.
    pub(super) fn parked_count(&self) -> u64 {
        self.parked_count
    }

    /// How often a sender has had to pause since the shard opened.
    pub(super) fn pause_count(&self) -> u64 {
        self.pause_count
    }
}

/// A request that only keeps its place among records, such as a subscription, shares no refusal of those records.
fn obeys_fence(journal: &Journal, command: &Command) -> bool {
    let Command::PublishVia { which, input } = command else { return true };
    journal.state().coordinators.get(which).is_none_or(|hosted| hosted.machine.brings_records(input))
}

/// True if notes have no room now, and a spill will make that room.
fn waits_for_notes(journal: &Journal) -> bool {
    !journal.has_room_for_notes() && !journal.is_storage_full() && !journal.has_failed()
}

/// Refuses new records beyond the namespace's quota of stored bytes.
#[inline]
fn judge_quota(journal: &Journal, ctx: &Ctx, command: &Command) -> Option<Verdict> {
    let full = journal.check_stored(ctx.namespace).err()?;
    match command {
        // The request may free state. Its acts meet the quota one by one.
        Command::PublishVia { .. } => None,
        Command::Atomic(atomic) if !atomic.brings_records(&ctx.principal) => None,
        _ => Some(Verdict::Refuse(Refusal::Full(full))),
    }
}

/// Logs that the quota of stored bytes has refused a command.
pub(super) fn report_stored(journal: &Journal, ctx: &Ctx, command: &Command, full: Full) {
    let state = journal.state();
    let object = match command {
        Command::Publish(publish) => {
            state.partitions.get(publish.partition).map(|found| format!("topic {}", found.hosted.name))
        }
        Command::Route(route) if !route.topic.is_empty() => Some(journal.describe_route(ctx, route)),
        _ => None,
    };
    ctx.refused(object.as_deref().unwrap_or("publish"), Measure::StoredBytes.name(), full);
}
