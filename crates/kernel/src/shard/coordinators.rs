// SPDX-License-Identifier: Apache-2.0
//! Runs the heads' coordinators: hands them verbs and timeouts, logs their notes and acts, and sends their replies.
//!
//! Owns: when a coordinator may decide, who pays for its state, and which frame its replies wait for.
//! Must not know: what a note means.
//! The machines themselves live in the journal's state, because `State::apply` folds their notes.

use crate::api::account::Payer;
use crate::api::command::{Command, Ctx};
use crate::api::coordinator::{
    Act, Acted, Coordinator, DECISION_BYTES_MAX, DECISION_CHAIN_MAX, Decision, LogRoom, PaidBy,
};
use crate::api::error::CoordinatorError;
use crate::api::queue::QueueError;
use crate::api::reply::Reply;
use crate::format::v1::entry::{self, Entry};
use crate::journal::Journal;
use crate::limits::backpressure::{Refusal, batch_bytes};
use crate::mirror::SiteRole;
use crate::shard::placements::Placements;
use crate::shard::queues::Queues;
use crate::tables::account_usage::{Holdings, Life, has_payers};
use crate::telemetry::drops::Dropped;
use bytes::Bytes;
use model::batch::Marker;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{HolderId, Lsn, NamespaceId, Now, ProducerId, ShardId, Ticket};
use std::collections::BTreeSet;

/// The coordinators with a borrowed journal, and with the placements, which publish the catalog when access rules
/// change.
pub(super) struct CoordinatorOps<'a> {
    pub journal: &'a mut Journal,
    pub placements: &'a mut Placements,
    pub queues: &'a mut Queues,
}

/// The coordinators' decisions at the end of a transaction.
pub(super) struct Staged(Vec<(u8, Decision)>);

impl Staged {
    /// An upper bound on the frame bytes of the notes, without their payers.
    pub(super) fn frame_bytes(&self) -> usize {
        let bytes = |decision: &Decision| payload_bytes(decision) + decision.notes.len() * entry::entry_bytes(8);
        self.0.iter().map(|(_, decision)| bytes(decision)).sum()
    }
}

/// The replies of a chain of decisions, and the state that the replies wait for.
#[derive(Default)]
struct Chain {
    replies: Vec<(HolderId, Ticket, Reply)>,
    has_notes: bool,
    /// The last frame that an act depends on.
    acted_lsn: Lsn,
    /// The other shards that own partitions of the topics that the acts have bound.
    owners: BTreeSet<ShardId>,
    /// The notes that get a new payer at the end of the chain.
    payers: Vec<(Bytes, Payer)>,
}

impl CoordinatorOps<'_> {
    /// `stages_for` is the producer of the request's transaction. The caller has checked that producer.
    pub(super) fn coordinate(
        &mut self,
        now: Now,
        (ctx, ticket): (&Ctx, Ticket),
        which: u8,
        input: &Bytes,
        stages_for: Option<ProducerId>,
    ) {
        let has_room = self.journal.has_room_for_notes();
        let has_consumer_room = self.journal.has_room_for_consumers();
        let has_failed = self.journal.has_failed();
        let room = self.journal.coordinator_room(ctx, which);
        let error = match self.journal.coordinator(which) {
            Some(machine) if !machine.permits(ctx, input) => CoordinatorError::Denied,
            _ if has_failed => CoordinatorError::LogFailed,
            None => CoordinatorError::NotFound,
            Some(machine) if !has_room && !needs_no_more(machine, input, has_consumer_room) => {
                match self.journal.note_no_room() {
                    true => CoordinatorError::StorageFull,
                    false => CoordinatorError::Overloaded {
                        retry_after_ms: crate::limits::backpressure::DELAY_MS_MAX as u32,
                    },
                }
            }
            Some(machine) => {
                let checks_room = machine.set_room(&room);
                let mut decision = match stages_for {
                    None => machine.handle(now, ctx, ticket, input),
                    Some(producer) => machine.stage(now, ctx, ticket, producer, input),
                };
                let is_own = |reply: &mut (HolderId, Ticket, _)| (reply.0, reply.1) == (ctx.holder, ticket);
                if machine.is_query(input)
                    && let Some((.., answer)) = decision.replies.pop_if(is_own)
                {
                    let after = self.journal.coordinator_depends_on(which, Lsn(0));
                    let again = || Command::Coordinator { which, input: input.clone() };
                    self.journal.report_after(after, (ctx, ticket), Reply::Coordinated(Ok(answer)), again);
                }
                let more_bytes = if checks_room { 0 } else { self.growth_bytes(which, &decision) };
                match room.check(format_args!("coordinator {which}"), more_bytes) {
                    Ok(()) => return self.decided(now, which, Some(&Payer::of(ctx)), decision),
                    Err(full) => CoordinatorError::Full(full),
                }
            }
        };
        self.journal.reply_now(ctx.holder, ticket, Reply::Coordinated(Err(error)));
    }

    /// Asks every coordinator for its decision at the end of a transaction. [`Self::log_staged`] must follow.
    pub(super) fn end_staging(&mut self, now: Now, producer: ProducerId, marker: Marker) -> Staged {
        let marker = if planted(Bug::StagedNotesOutliveAbort) { Marker::Commit } else { marker };
        let numbers: Vec<u8> = self.journal.state().coordinators.keys().copied().collect();
        let ended = |which| Some((which, self.journal.coordinator(which)?.ended(now, producer, marker)));
        Staged(numbers.into_iter().filter_map(ended).filter(|(_, decision)| !decision.notes.is_empty()).collect())
    }

    pub(super) fn log_staged(&mut self, now: Now, staged: Staged) {
        staged.0.into_iter().for_each(|(which, decision)| self.decided(now, which, None, decision));
    }

    /// The bytes by which a decision would grow the coordinator's holdings.
    fn growth_bytes(&self, which: u8, decision: &Decision) -> u64 {
        let state = self.journal.state();
        let (Some(holdings), Some(hosted)) = (state.holdings(), state.coordinators.get(&which)) else { return 0 };
        let notes = decision.notes.iter().map(|note| {
            (Life::Durable, &note.key, note.value.as_ref().map(|value| hosted.machine.note_bytes(&note.key, value)))
        });
        let volatile = decision.volatile_bytes.iter();
        let volatile = volatile.map(|(key, bytes)| (Life::Volatile, key, (*bytes > 0).then_some(*bytes)));
        let mut before_bytes = 0;
        let mut after_bytes = 0u64;
        for (life, key, bytes) in notes.chain(volatile) {
            before_bytes += holdings.bytes(which, life, key);
            after_bytes += bytes.map_or(0, |bytes| Holdings::price(key, bytes));
        }
        after_bytes.saturating_sub(before_bytes)
    }

    /// Charges a decision's volatile state, and finds the payers of its notes.
    fn charge(&mut self, which: u8, caller: Option<&Payer>, decision: &Decision, chain: &mut Chain) {
        let Some(holdings) = self.journal.state().holdings().filter(|_| has_payers(which)) else { return };
        let payer = |key: &Bytes, caller: Option<&Payer>| match decision.payers.get(key) {
            Some(PaidBy::Payer(payer)) => Some(payer.clone()),
            Some(PaidBy::PayerOf(other)) => holdings.payer(which, other).cloned(),
            // The broker's own request takes no state away from a user.
            None => caller.filter(|caller| caller.user.is_some()).or(holdings.payer(which, key)).or(caller).cloned(),
        };
        for note in decision.notes.iter().filter(|note| note.value.is_some()) {
            let before = holdings.payer_of(which, Life::Durable, &note.key);
            if let Some(payer) = payer(&note.key, caller).filter(|payer| Some(payer) != before) {
                chain.payers.push((note.key.clone(), payer));
            }
        }
        let volatile = decision.volatile_bytes.iter().map(|(key, bytes)| {
            let before_bytes = holdings.bytes(which, Life::Volatile, key);
            let grows = Holdings::price(key, *bytes) > before_bytes;
            (key, *bytes, if grows || decision.payers.contains_key(key) { payer(key, caller) } else { None })
        });
        for (key, bytes, payer) in volatile.collect::<Vec<_>>() {
            self.journal.charge_volatile(which, key, bytes, payer);
        }
    }

    /// True if a request is served although the disk is full.
    pub(super) fn passes_full_disk(&mut self, which: u8, input: &Bytes) -> bool {
        let has_consumer_room = self.journal.has_room_for_consumers();
        self.journal.coordinator(which).is_some_and(|machine| needs_no_more(machine, input, has_consumer_room))
    }

    /// Tells every coordinator the room in the log.
    pub(super) fn set_log_room(&mut self, now: Now, room: LogRoom) {
        self.ask_each(now, |machine| {
            machine.set_log_room(room);
            None
        });
    }

    /// Logs a decision, its acts and the decisions that follow from the acts in a single frame.
    fn decided(&mut self, now: Now, which: u8, caller: Option<&Payer>, mut decision: Decision) {
        let mut chain = Chain::default();
        self.charge(which, caller, &decision, &mut chain);
        if decision.notes.is_empty() && decision.acts.is_empty() && decision.replies.is_empty() {
            return;
        }
        self.journal.begin_group(payload_bytes(&decision).min(FRAME_BODY_BYTES_MAX));
        for left in (0..DECISION_CHAIN_MAX).rev() {
            let moves_messages = decision.moves_messages;
            let acts = self.log_notes(which, decision, &mut chain);
            if acts.is_empty() {
                break;
            }
            assert!(left > 0, "the last decision of a chain does not act");
            if planted(Bug::ActedLater) {
                self.journal.close_frame();
            }
            let results = acts.into_iter().map(|act| self.act(now, act, moves_messages, &mut chain)).collect();
            decision = self.journal.coordinator(which).map(|machine| machine.acted(now, results)).unwrap_or_default();
            self.charge(which, caller, &decision, &mut chain);
        }
        // The payers come last, so that they never take the frame's room from a decision.
        if chain.has_notes {
            chain.payers.iter().for_each(|(key, payer)| self.journal.charge_note(which, key, payer));
            if let Some(validator) =
                self.journal.config().validator.as_ref().filter(|validator| validator.coordinator() == which)
            {
                validator.forget(caller.map(|caller| caller.namespace));
            }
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
        let Decision { notes, acts, replies, .. } = decision;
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

    fn act(&mut self, now: Now, act: Act, moves_messages: bool, chain: &mut Chain) -> Acted {
        let Act { ctx, ticket, command } = act;
        let quota = if moves_messages { Ok(()) } else { self.journal.check_stored(ctx.namespace) };
        if let Some(topic) = self.queues.with(self.journal).spread_source(&ctx, &command) {
            chain.owners.extend(self.journal.subscribers(&topic));
        }
        let room_bytes = self.journal.frame_room_bytes();
        let is_away =
            self.journal.state().site_role(ctx.namespace) != SiteRole::Home && !matches!(command, Command::Survey(_));
        let (reply, lsn) = match Reply::not_owner(&command) {
            None if is_away => (Reply::Done(Err(QueueError::NotOwner)), Lsn(0)),
            Some(reply) if is_away || !self.placements.with(self.journal).owns(&ctx, &command) => (reply, Lsn(0)),
            _ => self.queues.with(self.journal).act(now, &ctx, command, quota),
        };
        match reply {
            Reply::Routed(Err(QueueError::Full(full))) => self.journal.note_refusal(Refusal::Full(full)),
            Reply::Routed(Err(QueueError::StorageFull)) => self.journal.note_refusal(Refusal::StorageFull),
            Reply::Routed(Err(QueueError::Overloaded { retry_after_ms: Some(_) })) => {
                self.journal.note_refusal(Refusal::BUSY);
            }
            _ => {}
        }
        chain.acted_lsn = chain.acted_lsn.max(lsn);
        Acted { holder: ctx.holder, ticket, reply, is_logged: self.journal.frame_room_bytes() < room_bytes }
    }

    fn answer(&mut self, which: u8, chain: Chain) {
        let after = self.journal.coordinator_depends_on(which, chain.acted_lsn);
        let hosted = self.journal.state().coordinators.get(&which);
        if chain.has_notes && hosted.is_some_and(|hosted| hosted.machine.access().is_some()) {
            return self.placements.with(self.journal).catalog_changed(chain.replies);
        }
        for (holder, ticket, reply) in chain.replies {
            if chain.owners.is_empty() {
                self.journal.reply_after(after, holder, ticket, reply);
            } else {
                let owners = chain.owners.iter().copied().collect();
                self.journal.reply_when_subscribed(after, owners, (holder, ticket, reply));
            }
        }
    }

    pub(super) fn holder_gone(&mut self, now: Now, holder: HolderId) {
        self.ask_each(now, |machine| Some(machine.handle_gone(now, holder)));
    }

    pub(super) fn set_resting(&mut self, now: Now, namespace: NamespaceId, is_resting: bool) {
        self.ask_each(now, |machine| Some(machine.set_resting(now, namespace, is_resting)));
    }

    /// Lets every coordinator bind a new topic. Each slice of that work is a decision of its own.
    pub(super) fn handle_new_topic(&mut self, now: Now, namespace: NamespaceId, name: &str) {
        let numbers: Vec<u8> = self.journal.state().coordinators.keys().copied().collect();
        for which in numbers {
            let mut position = None;
            while let Some(machine) = self.journal.coordinator(which) {
                let decision = machine.handle_new_topic(now, namespace, name, &mut position);
                self.decided(now, which, None, decision);
                if position.is_none() {
                    break;
                }
            }
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.ask_each(now, |machine| (machine.poll_timeout()? <= now.mono_us).then(|| machine.handle_timeout(now)));
    }

    fn ask_each(&mut self, now: Now, mut ask: impl FnMut(&mut dyn Coordinator) -> Option<Decision>) {
        let numbers: Vec<u8> = self.journal.state().coordinators.keys().copied().collect();
        for which in numbers {
            if let Some(decision) = self.journal.coordinator(which).and_then(&mut ask) {
                self.decided(now, which, None, decision);
            }
        }
    }
}

/// True if a request needs no room beyond the room of consumers.
fn needs_no_more(machine: &dyn Coordinator, input: &Bytes, has_consumer_room: bool) -> bool {
    machine.only_reads(input) || (has_consumer_room && machine.serves_consumers(input))
}

/// The size of a decision without its framing. A large decision starts a new frame.
fn payload_bytes(decision: &Decision) -> usize {
    let notes = decision.notes.iter().map(|note| note.key.len() + note.value.as_ref().map_or(0, |value| value.len()));
    notes.chain(decision.acts.iter().filter_map(|act| batch_bytes(&act.command))).sum()
}
