// SPDX-License-Identifier: Apache-2.0
//! The gate in front of dispatch: every command passes, is parked until the tail has room, or is refused.
//!
//! Owns: which commands need room, and the line of parked commands. Must not know: how a command is carried out.
//! `backpressure/` has the arithmetic of pacing.
//!
//! Records wait for room, and so do changes of queues and routes. A holder's later queue commands wait behind its
//! parked change, because they may refer to that change. Commands wait for a spill, never for an operator:
//! on a full disk they are refused.

use crate::auth::quotas::Measure;
use crate::backpressure::{Admission, Admit, Parked, Refusal, batch_bytes};
use crate::command::{Command, Ctx};
use crate::error::Full;
use crate::journal::{Alarm, Journal};
use crate::queue::{Lifetime, VOLATILE_FROM};
use crate::reply::Reply;
use crate::shard::producers;
use crate::shard::queues::Queues;
use model::{HolderId, Now, Ticket};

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
}

impl Gate {
    pub(super) fn new(tail_bytes_max: u64) -> Gate {
        Gate { line: Admission::new(tail_bytes_max), alarm_us: None, parked_count: 0 }
    }

    /// Judges a command that has just arrived. Changes nothing.
    pub(super) fn judge(&self, now: Now, journal: &Journal, queues: &Queues, ctx: &Ctx, command: &Command) -> Verdict {
        match batch_bytes(command) {
            Some(_) if journal.has_failed() => Verdict::Refuse(Refusal::LogFailed),
            Some(bytes) => {
                match judge_quota(journal, ctx, command).unwrap_or_else(|| self.judge_records(now, journal, bytes)) {
                    Verdict::Pass => Verdict::Pass,
                    _ if self.needs_no_room(journal, queues, ctx, command) => Verdict::Pass,
                    verdict => verdict,
                }
            }
            None if self.must_wait(journal, queues, ctx, command) => {
                match self.line.decide(now, journal.tail_fill_bytes(), 1, 0) {
                    Admit::Park(due_us) => Verdict::Park { due_us },
                    // The line is full, but a holder's commands must stay in order.
                    Admit::Refuse { .. } if self.line.has_asked(ctx.holder) => Verdict::Park { due_us: None },
                    // The queues refuse the change themselves if it is valid and finds no room.
                    Admit::Now | Admit::Refuse { .. } => Verdict::Pass,
                }
            }
            None => Verdict::Pass,
        }
    }

    fn judge_records(&self, now: Now, journal: &Journal, batch_bytes: usize) -> Verdict {
        if journal.takes_no_publishes() {
            return Verdict::Refuse(Refusal::StorageFull);
        }
        let (tail_bytes, more_bytes) = journal.frame_need(batch_bytes);
        // A congested outbox holds publishes back like a full tail.
        let tail_bytes = if journal.is_outbox_congested() { journal.config().tail_bytes_max } else { tail_bytes };
        match self.line.decide(now, tail_bytes, more_bytes, batch_bytes) {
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
            Command::Route(route) if route.topic.is_empty() && !self.line.has_asked(ctx.holder) => {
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
            // The `Consume` that starts an unknown consumer may still be parked.
            Command::Cancel { consumer } if !queues.has_consumer(ctx.holder, *consumer) => false,
            Command::DeleteRoutedTopic { .. }
            | Command::DeleteQueue { .. }
            | Command::Purge { .. }
            | Command::Unbind(_)
            | Command::Consume(_)
            | Command::Handshake(_)
            | Command::Take { .. }
            | Command::Survey(_) => false,
            // No other command can refer to a parked change.
            _ => return false,
        };
        let waits_for_spill = is_change && !journal.has_room() && !journal.is_storage_full();
        !journal.has_failed() && (waits_for_spill || self.line.has_asked(ctx.holder))
    }

    /// Puts a command at the end of the line.
    pub(super) fn park(&mut self, ctx: &Ctx, ticket: Ticket, command: Command, due_us: Option<u64>) {
        self.parked_count += u64::from(batch_bytes(&command).is_some());
        self.line.park(ctx.clone(), ticket, command, due_us);
    }

    /// Takes the first parked command if its wait is over, with the reason to refuse the command, if any.
    pub(super) fn unpark(&mut self, now: Now, journal: &mut Journal) -> Option<(Parked, Option<Refusal>)> {
        let has_records = batch_bytes(self.line.front()?).is_some();
        if journal.has_failed() {
            return Some((self.line.take()?, Some(Refusal::LogFailed)));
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

    /// Answers every parked command with `NotOwner`, in order. A parked command has had no effect.
    pub(super) fn turn_away(&mut self, journal: &mut Journal) {
        while let Some(Parked { ctx, ticket, command, .. }) = self.line.take() {
            if let Some(reply) = Reply::not_owner(&command) {
                journal.reply_now(ctx.holder, ticket, reply);
            }
        }
    }

    /// The first parked command does not fit into the tail.
    pub(super) fn wants_room(&self, journal: &Journal) -> bool {
        self.line.front().is_some_and(|front| {
            let (tail_bytes, more_bytes) = journal.frame_need(batch_bytes(front).unwrap_or(0));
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

    /// Refuses the parked commands of a holder that is gone. Its records stay in line.
    pub(super) fn holder_gone(&mut self, journal: &mut Journal, holder: HolderId) {
        for Parked { ticket, command, .. } in self.line.take_asked(holder) {
            let reply = Refusal::Overloaded { retry_after_ms: 0 }.reply(&command);
            journal.reply_after(journal.deliveries_lsn(), holder, ticket, reply);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    /// How many commands with records have had to wait since the shard opened.
    pub(super) fn parked_count(&self) -> u64 {
        self.parked_count
    }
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
    let name = match command {
        Command::Publish(publish) => journal.state().partitions.get(publish.partition).map(|found| &found.hosted.name),
        Command::Route(route) => Some(&route.topic),
        _ => None,
    };
    match name.filter(|name| !name.is_empty()) {
        Some(name) => ctx.refused(format_args!("topic {name}"), Measure::StoredBytes.name(), full),
        None => ctx.refused("publish", Measure::StoredBytes.name(), full),
    }
}
