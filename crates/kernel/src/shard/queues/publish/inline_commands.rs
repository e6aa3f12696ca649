// SPDX-License-Identifier: Apache-2.0
//! Carries out a coordinator's inline commands inside the frame of the coordinator's key-value pairs.
//!
//! Owns: the checks that an inline command fits the open frame and the tail.
//!
//! An inline command takes the same path and passes the same permission checks as a client's command. An inline command
//! never waits, because its frame is open: the coordinator gets `Overloaded` and decides whether to retry.

use super::admission::RoutedBy;
use super::all_or_none::Planned;
use super::checked_ids::PlannedIds;
use super::intake::{OUTCOME_BYTES, Plan};
use crate::api::command::{Command, Ctx};
use crate::api::coordinator::DECISION_BYTES_MAX;
use crate::api::error::Full;
use crate::api::provenance;
use crate::api::queue::{Atomic, QueueError, Route, Routed, Settle};
use crate::api::reply::Reply;
use crate::auth::quotas::Measure;
use crate::limits::backpressure::{DELAY_MS_MAX, Refusal};
use crate::shard::queues::{Outcome, QueueOps};
use model::fanout;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::{Lsn, Now};
use std::borrow::Cow;

/// Inline commands leave this much of the frame unused, for the key-value pairs that follow. Any declare or binding is
/// far smaller.
const SPARE_BYTES: usize = FRAME_BODY_BYTES_MAX - DECISION_BYTES_MAX;
/// A purge logs at most one range of two varints for each ready record.
const RANGE_BYTES: usize = 20;

impl QueueOps<'_> {
    /// Returns the inline command's reply and the frame that the reply depends on. The caller has begun a group.
    /// `quota` tells whether the inline command may store records.
    pub(in crate::shard) fn run_inline(
        &mut self,
        now: Now,
        ctx: &Ctx,
        command: Command,
        quota: Result<(), Full>,
    ) -> (Reply, Lsn) {
        let now = self.queues.clock.at(now);
        if self.journal.frame_capacity_bytes() < SPARE_BYTES {
            return (Refusal::BUSY.reply(&command), Lsn(0));
        }
        let done = match command {
            Command::Route(route) => {
                let routed = self.route_in_frame(now, ctx, &route, quota);
                return self.reply_to(routed, Reply::Routed);
            }
            Command::Atomic(atomic) => return self.commit_in_frame(now, ctx, &atomic, quota),
            Command::DescribeQueues(query) => {
                return (Reply::QueuesDescribed(self.report(now, ctx, &query).map(Box::new)), Lsn(0));
            }
            Command::Settle(settle) => self.settle_in_frame(now, ctx, &settle),
            Command::Purge { queue } => {
                let live = self.queue_id(ctx.namespace, &queue).and_then(|id| self.queue(id));
                let depth = live.map(|live| live.ledger.depth()).unwrap_or_default();
                self.fits_frame((depth.ready + depth.held) as usize * RANGE_BYTES)
                    .and_then(|()| self.purge(now, ctx, &queue))
            }
            command => return self.change_and_subscribe(now, ctx, command),
        };
        self.reply_to(done, Reply::Done)
    }

    fn fits_frame(&self, bytes: usize) -> Result<(), QueueError> {
        if bytes > DECISION_BYTES_MAX {
            return Err(QueueError::TooLarge { bytes_max: DECISION_BYTES_MAX as u32 });
        }
        if bytes + SPARE_BYTES > self.journal.frame_capacity_bytes() {
            return Err(QueueError::Overloaded { retry_after_ms: Some(DELAY_MS_MAX as u32) });
        }
        Ok(())
    }

    fn route_in_frame(&mut self, now: Now, ctx: &Ctx, route: &Route, quota: Result<(), Full>) -> Outcome<Routed> {
        let mut plan = self.plan_once(now, ctx, route, RoutedBy::InlineCommand, &mut PlannedIds::default())?;
        if !self.validate_record(now, ctx.namespace, &mut plan.queues, &plan.batch, &mut plan.conversions) {
            return Err(QueueError::Overloaded { retry_after_ms: Some(DELAY_MS_MAX as u32) });
        }
        self.has_capacity_for_inline(ctx, route, self.frame_bytes_of_plan(&plan), quota)?;
        Ok(self.execute_in_frame(now, ctx, route, &plan))
    }

    fn commit_in_frame(&mut self, now: Now, ctx: &Ctx, atomic: &Atomic, quota: Result<(), Full>) -> (Reply, Lsn) {
        let planned = match atomic.settles.is_empty() {
            true => self.plan_all(now, ctx, &atomic.routes),
            false => Err(QueueError::Unsupported),
        };
        let mut plans = match planned {
            Ok(Planned::All(plans)) => plans,
            Ok(Planned::Failed(failed)) => {
                // A route may have failed because its destination was just deleted. Reply only once that deletion is
                // durable, or a crash could undo what the reply reports.
                let state = self.journal.state();
                let after = state.queue_names.last_lsn.max(state.routes.last_lsn).max(state.topics.last_lsn);
                return (Reply::Uncommitted(failed), after);
            }
            Err(error) => return (Reply::Committed(Err(error)), Lsn(0)),
        };
        // A trigger counts its own copies, but only the shard knows how often the bindings multiply each of them.
        for plan in plans.iter_mut().filter(|plan| plan.queues.len() > 1) {
            let copy_count = self.forwarding_count(&plan.queues, plan.conversions.as_deref());
            if let Some(batch) = fanout::multiplied(&plan.batch, copy_count, provenance::kept(plan.batch.header())) {
                plan.batch = Cow::Owned(batch);
            }
        }
        let bytes = plans.iter().map(|plan| self.frame_bytes_of_plan(plan)).sum();
        if let Some(Err(error)) =
            atomic.routes.first().map(|route| self.has_capacity_for_inline(ctx, route, bytes, quota))
        {
            return (Reply::Committed(Err(error)), Lsn(0));
        }
        let mut all = Vec::with_capacity(plans.len());
        let mut after = Lsn(0);
        for (route, plan) in atomic.routes.iter().zip(&plans) {
            let (routed, lsn) = self.execute_in_frame(now, ctx, route, plan);
            all.push(routed);
            after = after.max(lsn);
        }
        (Reply::Committed(Ok(all)), after)
    }

    /// Checks that an inline command may add `bytes` of records to the frame. A refusal's log line names `route`.
    fn has_capacity_for_inline(
        &mut self,
        ctx: &Ctx,
        route: &Route,
        bytes: usize,
        quota: Result<(), Full>,
    ) -> Result<(), QueueError> {
        // A publish that reaches only volatile queues logs nothing, so no storage limit applies.
        if bytes == 0 {
            return Ok(());
        }
        if let Err(full) = quota {
            ctx.refused(self.journal.describe_route(ctx, route), Measure::StoredBytes.name(), full);
            return Err(QueueError::Full(full));
        }
        if self.journal.refuses_records() {
            return Err(QueueError::StorageFull);
        }
        self.has_capacity_for_queues()?;
        self.fits_frame(bytes)
    }

    #[inline]
    fn execute_in_frame(&mut self, now: Now, ctx: &Ctx, route: &Route, plan: &Plan<'_>) -> (Routed, Lsn) {
        let (routed, lsn) = self.execute_plan(now, plan);
        self.received(&route.batch, routed);
        self.count_publish(ctx.namespace, route, routed);
        (routed, lsn.max(self.journal.state().queue_names.last_lsn))
    }

    fn settle_in_frame(&mut self, now: Now, ctx: &Ctx, settle: &Settle) -> Outcome<u64> {
        self.fits_frame(settle.leases.len() * OUTCOME_BYTES)?;
        self.settle_leases(now, ctx, settle);
        Ok((0, settle.leases.iter().map(|lease| self.log_decided(lease.queue)).max().unwrap_or(Lsn(0))))
    }
}
