// SPDX-License-Identifier: Apache-2.0
//! Runs the heads' coordinators: hands them verbs and timeouts, logs their notes and acts, and sends their replies.
//!
//! Owns: when a coordinator may decide, and which frame its replies wait for. Must not know: what a note means.
//! The machines themselves live in the journal's state, because `State::apply` folds their notes.

use crate::backpressure::batch_bytes;
use crate::command::{Command, Ctx};
use crate::coordinator::{Act, Acted, Coordinator, DECISION_BYTES_MAX, DECISION_CHAIN_MAX, Decision};
use crate::drops::Dropped;
use crate::error::CoordinatorError;
use crate::format::v1::entry::{self, Entry};
use crate::journal::Journal;
use crate::reply::Reply;
use crate::shard::placements::Placements;
use crate::shard::queues::Queues;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{HolderId, Lsn, Now, Ticket};

/// The coordinators with a borrowed journal, and with the placements, which publish the catalog when access rules
/// change.
pub(super) struct CoordinatorOps<'a> {
    pub journal: &'a mut Journal,
    pub placements: &'a mut Placements,
    pub queues: &'a mut Queues,
}

/// The replies of a chain of decisions, and the state that the replies wait for.
#[derive(Default)]
struct Chain {
    replies: Vec<(HolderId, Ticket, Reply)>,
    has_notes: bool,
    /// The last frame that an act depends on.
    acted_lsn: Lsn,
    /// An act has bound a topic with partitions on other shards.
    awaits_owners: bool,
}

impl CoordinatorOps<'_> {
    pub(super) fn coordinate(&mut self, now: Now, ctx: &Ctx, ticket: Ticket, which: u8, input: &bytes::Bytes) {
        let has_room = self.journal.has_room_for_notes();
        let has_failed = self.journal.has_failed();
        let is_full = self.journal.is_storage_full();
        let room_bytes = self.journal.coordinator_room_bytes(which);
        let error = match self.journal.coordinator(which) {
            Some(machine) if !machine.permits(ctx, input) => CoordinatorError::Denied,
            _ if has_failed => CoordinatorError::LogFailed,
            None => CoordinatorError::NotFound,
            Some(machine) if !has_room && !machine.only_reads(input) => match is_full {
                true => CoordinatorError::StorageFull,
                false => CoordinatorError::Overloaded { retry_after_ms: crate::backpressure::DELAY_MS_MAX as u32 },
            },
            Some(machine) => {
                machine.set_room(room_bytes);
                let mut decision = machine.handle(now, ctx, ticket, input);
                let is_own = |reply: &mut (HolderId, Ticket, _)| (reply.0, reply.1) == (ctx.holder, ticket);
                if machine.is_query(input)
                    && let Some((.., answer)) = decision.replies.pop_if(is_own)
                {
                    let after = self.journal.coordinator_depends_on(which, Lsn(0));
                    let again = || Command::Coordinator { which, input: input.clone() };
                    self.journal.report_after(after, (ctx, ticket), Reply::Coordinated(Ok(answer)), again);
                }
                return self.decided(now, which, decision);
            }
        };
        self.journal.reply_now(ctx.holder, ticket, Reply::Coordinated(Err(error)));
    }

    /// Logs a decision, its acts and the decisions that follow from the acts in a single frame.
    fn decided(&mut self, now: Now, which: u8, mut decision: Decision) {
        if decision.notes.is_empty() && decision.acts.is_empty() && decision.replies.is_empty() {
            return;
        }
        let mut chain = Chain::default();
        self.journal.begin_group(payload_bytes(&decision).min(FRAME_BODY_BYTES_MAX));
        for left in (0..DECISION_CHAIN_MAX).rev() {
            let acts = self.log_notes(which, decision, &mut chain);
            if acts.is_empty() {
                break;
            }
            assert!(left > 0, "the last decision of a chain does not act");
            if planted(Bug::ActedLater) {
                self.journal.close_frame();
            }
            let results = acts.into_iter().map(|act| self.act(now, act, &mut chain)).collect();
            decision = self.journal.coordinator(which).map(|machine| machine.acted(now, results)).unwrap_or_default();
        }
        self.journal.end_group();
        let drops = self.journal.coordinator(which).map(|machine| machine.take_drops()).unwrap_or_default();
        for Dropped { namespace, topic, reason } in drops {
            self.journal.count_topic_drop(namespace, &topic, reason, 1);
        }
        self.answer(which, chain);
    }

    /// Logs a decision's notes and returns its acts. A rejected decision gets error replies and no acts.
    fn log_notes(&mut self, which: u8, decision: Decision, chain: &mut Chain) -> Vec<Act> {
        let Decision { notes, acts, replies } = decision;
        let entries: Vec<Entry> = notes.into_iter().map(|note| Entry::Note { which, note }).collect();
        let bytes: usize = entries.iter().map(entry::put_bytes).sum();
        let changes = !entries.is_empty() || !acts.is_empty();
        if bytes > DECISION_BYTES_MAX.min(self.journal.frame_room_bytes()) || (self.journal.has_failed() && changes) {
            let error =
                if self.journal.has_failed() { CoordinatorError::LogFailed } else { CoordinatorError::TooLarge };
            for (holder, ticket, _) in replies {
                self.journal.reply_now(holder, ticket, Reply::Coordinated(Err(error.clone())));
            }
            return Vec::new();
        }
        chain.has_notes |= !entries.is_empty();
        self.journal.log_group(entries);
        let replies = replies.into_iter();
        chain.replies.extend(replies.map(|(holder, ticket, reply)| (holder, ticket, Reply::Coordinated(Ok(reply)))));
        acts
    }

    fn act(&mut self, now: Now, act: Act, chain: &mut Chain) -> Acted {
        let Act { ctx, ticket, command } = act;
        chain.awaits_owners |= self.queues.with(self.journal).spread_source(&ctx, &command).is_some();
        let (reply, lsn) = match Reply::not_owner(&command) {
            Some(reply) if !self.placements.with(self.journal).owns(&ctx, &command) => (reply, Lsn(0)),
            _ => self.queues.with(self.journal).act(now, &ctx, command),
        };
        chain.acted_lsn = chain.acted_lsn.max(lsn);
        Acted { holder: ctx.holder, ticket, reply }
    }

    fn answer(&mut self, which: u8, chain: Chain) {
        let after = self.journal.coordinator_depends_on(which, chain.acted_lsn);
        let hosted = self.journal.state().coordinators.get(&which);
        if chain.has_notes && hosted.is_some_and(|hosted| hosted.machine.access().is_some()) {
            return self.placements.with(self.journal).catalog_changed(chain.replies);
        }
        for (holder, ticket, reply) in chain.replies {
            match chain.awaits_owners {
                true => self.journal.reply_when_subscribed(after, (holder, ticket, reply)),
                false => self.journal.reply_after(after, holder, ticket, reply),
            }
        }
    }

    pub(super) fn holder_gone(&mut self, now: Now, holder: HolderId) {
        self.ask_each(now, |machine| Some(machine.handle_gone(now, holder)));
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.ask_each(now, |machine| (machine.poll_timeout()? <= now.mono_us).then(|| machine.handle_timeout(now)));
    }

    fn ask_each(&mut self, now: Now, mut ask: impl FnMut(&mut dyn Coordinator) -> Option<Decision>) {
        let numbers: Vec<u8> = self.journal.state().coordinators.keys().copied().collect();
        for which in numbers {
            if let Some(decision) = self.journal.coordinator(which).and_then(&mut ask) {
                self.decided(now, which, decision);
            }
        }
    }
}

/// The size of a decision without its framing. A large decision starts a new frame.
fn payload_bytes(decision: &Decision) -> usize {
    let notes = decision.notes.iter().map(|note| note.key.len() + note.value.as_ref().map_or(0, |value| value.len()));
    notes.chain(decision.acts.iter().filter_map(|act| batch_bytes(&act.command))).sum()
}
