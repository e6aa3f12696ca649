// SPDX-License-Identifier: Apache-2.0
//! Stores the router's copies in one frame with their cursors.
//!
//! ```text
//! compare each cursor -> one atomic inline command for each trigger -> store the cursors of those that passed
//! ```
//! Owns: that comparison, and the route to each target. Must not know: what a copy holds.
//!
//! Invariants:
//! - A cursor moves if and only if its copies are in the same frame. A repeated or foreign round finds another cursor.
//! - A route comes from the stored definition, whose owner has the right to write there now.

use super::saving::{declare, queues_of};
use super::store::{Entry, Id, cursors_pair};
use super::{Acting, Call, Events, cut};
use crate::definitions::{Destination, Kind, ORIGIN, Target, Trigger};
use crate::requests::Position;
use crate::round::{Advance, Outcome, RoutedBatch, Step, TriggerRound};
use bytes::Bytes;
use kernel::api::coordinator::{Decision, InlineCommand, InlineResult, PaidBy};
use kernel::api::queue::{Atomic, Attributes, QueueError, Route, Settle, SettleAction};
use kernel::{Command, Ctx, Reply};
use model::batch::Batch;
use model::planted::{Bug, planted};
use model::{RequestId, TopicId};
use std::collections::BTreeMap;

/// The request id of the inline commands whose results do not matter.
/// An atomic inline command has the index of its step.
const UNHEARD: RequestId = RequestId(u64::MAX);

/// A round whose inline commands are under way.
pub(super) struct OpenRound {
    call: Call,
    topic: TopicId,
    partition: u32,
    /// The steps without their batches.
    steps: Vec<OpenStep>,
}

struct OpenStep {
    step: Step,
    outcome: Outcome,
    delivered_count: u64,
    dead_count: u64,
}

/// The route for one batch. A queue is addressed through the default exchange `""`, as in AMQP. A webhook's events go
/// to the queue `webhook.NAME`, where the trigger's work ends and `service-events/src/sender/hook.rs` takes over.
fn route_of(trigger: &Trigger, routed: RoutedBatch) -> Option<Route> {
    let RoutedBatch { target, key, partition, batch } = routed;
    let Some(target) = target else { return Some(to_queue(Kind::Trigger.dead_queue(&trigger.name), batch)) };
    let Some(Target { to, .. }) = trigger.targets.get(usize::from(target)) else {
        return Some(to_queue(trigger.fallback()?.to.queue()?, batch));
    };
    route_to(to, key, partition, batch)
}

fn to_queue(name: String, batch: Batch) -> Route {
    Route::plain("".into(), vec![name.into()], batch, ORIGIN)
}

pub(super) fn route_to(to: &Destination, key: Bytes, partition: Option<u32>, batch: Batch) -> Option<Route> {
    Some(match to {
        Destination::Queue(_) | Destination::GroupedQueue { .. } | Destination::Webhook(_) => {
            to_queue(to.queue()?, batch)
        }
        Destination::Topic(name) => Route { partition, ..Route::plain(name.as_str().into(), vec![key], batch, ORIGIN) },
        Destination::Exchange { name, .. } => {
            let attributes = Attributes::of_first(&batch).map(Box::new);
            Route { attributes, ..Route::plain(name.as_str().into(), vec![key], batch, ORIGIN) }
        }
    })
}

/// The outcome of a step, and the reason of a delay that will not end by itself soon.
fn outcome_of(reply: Reply) -> (Outcome, Option<String>) {
    match reply {
        Reply::Committed(Ok(_)) => (Outcome::Done, None),
        Reply::Uncommitted(failed) => (Outcome::Refused(failed), None),
        Reply::Committed(Err(QueueError::TooLarge { .. })) => (Outcome::TooLarge, None),
        Reply::Committed(Err(QueueError::Full(full))) => (Outcome::Busy, Some(format!("the trigger waits: {full}"))),
        Reply::Committed(Err(QueueError::StorageFull)) => {
            (Outcome::Busy, Some("the trigger waits: the disk is full".to_owned()))
        }
        _ => (Outcome::Busy, None),
    }
}

impl Events {
    /// The first half of a commit: returns the publishes as inline commands. `kernel/src/shard/coordinators.rs` runs
    /// them, and their results reach `end_round` within the same frame. Only then do the cursors move, so a refused
    /// publish skips no event.
    pub(super) fn begin_round(
        &mut self,
        call: &Call,
        TriggerRound { topic, partition, steps }: TriggerRound,
    ) -> Decision {
        let mut round = OpenRound { call: call.clone(), topic, partition, steps: Vec::new() };
        let mut inline_commands = Vec::new();
        for mut step in steps {
            let batches = std::mem::take(&mut step.batches);
            let count = |is_dead: bool| {
                let chosen = batches.iter().filter(|routed| routed.target.is_none() == is_dead);
                chosen.map(|routed| routed.batch.header().record_count as u64).sum()
            };
            let delivered_count = count(false);
            let dead_count = count(true);
            let outcome =
                self.add_inline_commands(&round, &step, batches, &mut inline_commands).unwrap_or(Outcome::Outdated);
            round.steps.push(OpenStep { step, outcome, delivered_count, dead_count });
        }
        if inline_commands.is_empty() {
            return self.end_round(round, Vec::new());
        }
        self.acting = Some(Acting::Round(round));
        Decision { inline_commands, ..Decision::default() }
    }

    /// Returns the step's outcome so far, or `None` if the step's trigger does not work under this revision.
    fn add_inline_commands(
        &self,
        round: &OpenRound,
        step: &Step,
        batches: Vec<RoutedBatch>,
        inline_commands: &mut Vec<InlineCommand>,
    ) -> Option<Outcome> {
        let (id, entry) = self.trigger_of(round, step.revision)?;
        let owner = entry.working_ctx()?;
        let (trigger, run) = entry.definition.trigger()?;
        match step.advance {
            Advance::Cursor { from, .. }
                if from != self.store.cursor(run, round.partition) && !planted(Bug::CursorNotCompared) =>
            {
                return Some(Outcome::Moved(self.store.cursor(run, round.partition)));
            }
            // This step redrives dead letters. If its router ended while the round waited for capacity, the letters are
            // back in their queue. Storing the copies now would deliver those letters twice.
            Advance::Letters(_) if !self.followers.has(round.call.ctx.connection, Kind::Trigger) => return None,
            Advance::Cursor { .. } | Advance::Letters(_) => {}
        }
        if batches.is_empty() {
            return Some(Outcome::Done);
        }
        // Unchecked: `working_ctx` returns the owner only while that user may write to every target.
        let ctx = Ctx { connection: round.call.ctx.connection, ..owner.unchecked() };
        if batches.iter().any(|routed| routed.target.is_none()) {
            // A user may have deleted the trigger's queues.
            for (name, settings) in queues_of(id, &entry.definition.body) {
                inline_commands.push(InlineCommand {
                    ctx: ctx.clone(),
                    request_id: UNHEARD,
                    command: declare(name, Some(settings)),
                });
            }
        }
        let routes = batches.into_iter().map(|routed| route_of(trigger, routed)).collect::<Option<_>>()?;
        let command = Command::Atomic(Box::new(Atomic { routes, settles: Vec::new() }));
        inline_commands.push(InlineCommand { ctx, request_id: RequestId(round.steps.len() as u64), command });
        // A placeholder, which `end_round` replaces with the result of the inline command.
        Some(Outcome::Busy)
    }

    fn trigger_of(&self, round: &OpenRound, revision: u64) -> Option<(&Id, &Entry)> {
        let id = self.store.by_revision.get(&(round.call.ctx.namespace, revision))?;
        let entry = self.store.entries.get(id)?;
        let has_topic = self.store.buses.get(&round.topic).is_some_and(|bus| bus.cursors.contains_key(&0));
        let is_meant = entry.definition.topic() == Some(round.topic);
        (has_topic && is_meant).then_some((id, entry))
    }

    pub(super) fn end_round(&mut self, mut round: OpenRound, results: Vec<InlineResult>) -> Decision {
        for result in results.into_iter().filter(|result| result.request_id != UNHEARD) {
            let open = &mut round.steps[result.request_id.0 as usize];
            let (outcome, error) = outcome_of(result.reply);
            (open.outcome, open.step.error) = (outcome, error.or(open.step.error.take()));
        }
        let mut decision = Decision::default();
        let mut moved = BTreeMap::new();
        let mut outcomes = Vec::new();
        for mut open in std::mem::take(&mut round.steps) {
            self.count(&round.call, &mut open);
            match open.step.advance {
                _ if open.outcome != Outcome::Done => {}
                Advance::Cursor { from, to } if from == to => {}
                Advance::Cursor { to, .. } => moved.extend([(open.step.revision, to)]),
                Advance::Letters(leases) => {
                    let command = Command::Settle(Settle { leases, how: SettleAction::Ack });
                    decision.inline_commands.push(InlineCommand {
                        ctx: round.call.ctx.clone(),
                        request_id: UNHEARD,
                        command,
                    });
                }
            }
            outcomes.push(open.outcome);
        }
        if !moved.is_empty() {
            self.add_cursors(&round, &moved, &mut decision);
        }
        let decision = round.call.answer::<TriggerRound>(outcomes, decision);
        if planted(Bug::CursorApartFromRoutes) && self.withheld.is_none() {
            self.withheld = Some((round.call.now.mono_us_after_ms(2), decision));
            return Decision::default();
        }
        decision
    }

    fn count(&mut self, call: &Call, open: &mut OpenStep) {
        let id = self.store.by_revision.get(&(call.ctx.namespace, open.step.revision));
        let Some(entry) = id.and_then(|id| self.store.entries.get_mut(id)) else { return };
        let stats = &mut entry.trigger_stats;
        let now_ms = call.now.wall_ms;
        if let Some(error) = open.step.error.take() {
            stats.last_error = Some((now_ms, cut(error)));
        }
        if open.outcome == Outcome::Done {
            stats.matched += open.step.matched_count;
            stats.delivered += open.delivered_count;
            stats.dead += open.dead_count;
            stats.lost += open.step.lost_count;
            if open.step.lost_count > 0 {
                stats.lost_ms = Some(now_ms);
            }
            if open.step.matched_count > 0 {
                stats.matched_ms = Some(now_ms);
            }
        }
    }

    /// Stores the cursors of all triggers in the round's partition. `moved` has the new cursors by revision.
    fn add_cursors(&self, round: &OpenRound, moved: &BTreeMap<u64, Position>, decision: &mut Decision) {
        let Some(triggers) = self.store.buses.get(&round.topic).map(|bus| &bus.triggers) else { return };
        let cursor = |id| {
            let definition = &self.store.entries.get(id)?.definition;
            let (_, run) = definition.trigger()?;
            let position = moved.get(&definition.revision).copied();
            Some((run.number, position.unwrap_or_else(|| self.store.cursor(run, round.partition))))
        };
        let pair = cursors_pair(round.topic, round.partition, &triggers.iter().filter_map(cursor).collect());
        decision.accounts.extend(triggers.first().map(|first| (pair.key.clone(), PaidBy::AccountOf(first.key()))));
        decision.pairs.push(pair);
    }
}
