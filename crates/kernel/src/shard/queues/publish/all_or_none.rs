// SPDX-License-Identifier: Apache-2.0
//! Plans the routes of a coordinator's atomic inline command, and finds every route that would lose a record.
//!
//! Owns: finding in advance the records that a plain append would drop and count. Must not know: frames, or what the
//! coordinator does instead.
//!
//! Invariant: executing the returned plans in order refuses no record. A converted copy is outside this promise.
//! So is a volatile queue that has no memory left when its slice of a wide copy arrives.

use super::admission::{Admission, RoutedBy};
use super::intake::{Plan, QUEUED_BYTES_MAX};
use crate::api::check::Rejection;
use crate::api::command::Ctx;
use crate::api::queue::{FailedRoute, QueueError, Route, RouteFailure, VOLATILE_FROM};
use crate::journal::Asked;
use crate::ledger::queue::Overflow;
use crate::limits::backpressure::DELAY_MS_MAX;
use crate::shard::queues::store::records::VolatileRecords;
use crate::shard::queues::{QueueOps, Validation};
use model::batch::{self, HEADER_BYTES, Keys, Records};
use model::{Now, PartitionId};
use std::collections::BTreeMap;

pub(in crate::shard::queues) enum Planned<'a> {
    /// One plan for each route.
    All(Vec<Plan<'a>>),
    Failed(Vec<FailedRoute>),
}

/// The capacity that the routes accepted so far will use.
#[derive(Default)]
struct Taken {
    /// The number and the size of the records for each queue that may refuse records.
    by_queue: BTreeMap<PartitionId, (u64, u64)>,
    volatile_bytes: u64,
}

impl QueueOps<'_> {
    /// # Errors
    /// `Overloaded`: the same inline command may succeed later.
    pub(super) fn plan_all<'a>(&mut self, now: Now, ctx: &Ctx, routes: &'a [Route]) -> Result<Planned<'a>, QueueError> {
        // Request validation on behalf of no connection. A connection's results are dropped when its command ends, so
        // they would be gone by the time the coordinator retries.
        self.journal.ask_for(None);
        let mut plans = Vec::new();
        let mut failed = Vec::new();
        let mut taken = Taken::default();
        let mut busy = None;
        for (index, route) in (0..).zip(routes) {
            let planned = self.plan_checked(now, ctx, route).map_err(RouteFailure::Error);
            match planned.and_then(|plan| self.take_capacity(now, ctx, route, &plan, &mut taken).map(|()| plan)) {
                Ok(plan) => plans.push(plan),
                // Keep planning the other routes, so that this one attempt starts all the validations that are needed.
                Err(RouteFailure::Error(error @ QueueError::Overloaded { .. })) => busy = Some(error),
                Err(why) => failed.push(FailedRoute { index, why }),
            }
        }
        match busy {
            Some(error) => Err(error),
            None if failed.is_empty() => Ok(Planned::All(plans)),
            None => Ok(Planned::Failed(failed)),
        }
    }

    fn plan_checked<'a>(&mut self, now: Now, ctx: &Ctx, route: &'a Route) -> Result<Plan<'a>, QueueError> {
        let plan = self.plan(now, ctx, route, RoutedBy::InlineCommand)?;
        if route.topic.is_empty() && plan.queues.is_empty() {
            return Err(QueueError::NoQueue);
        }
        if plan.batch.bytes().len() > QUEUED_BYTES_MAX {
            return Err(QueueError::TooLarge { bytes_max: QUEUED_BYTES_MAX as u32 });
        }
        if !self.journal.state().may_check(ctx.namespace) {
            return Ok(plan);
        }
        match self.validate_routes(now, ctx, std::slice::from_ref(route), Asked::Again) {
            Validation::Passes => Ok(plan),
            Validation::Invalid(_, violations) => Err(QueueError::Invalid(Rejection::new(violations))),
            Validation::Waits | Validation::Unavailable => {
                Err(QueueError::Overloaded { retry_after_ms: Some(DELAY_MS_MAX as u32) })
            }
        }
    }

    /// Adds a plan to `taken` if every destination accepts all its records.
    fn take_capacity(
        &mut self,
        now: Now,
        ctx: &Ctx,
        route: &Route,
        plan: &Plan<'_>,
        taken: &mut Taken,
    ) -> Result<(), RouteFailure> {
        if plan.admission == Admission::Refused {
            return Err(RouteFailure::Full { fitting_count: 0 });
        }
        let batch = &*plan.batch;
        let mut limited = Vec::new();
        let mut volatile_bytes = taken.volatile_bytes;
        for id in plan.queues.iter().copied() {
            let Some(live) = self.queue(id) else {
                let log = self.journal.state().topics.of_log(id);
                if log.is_some_and(|log| log.settings.compaction.is_some())
                    && batch::look_for_keys(batch.bytes(), batch.header()) != Keys::All
                {
                    return Err(RouteFailure::NoKey);
                }
                continue;
            };
            let may_refuse =
                || !self.is_topic(ctx.namespace, route) || self.may_refuse(ctx.namespace, &route.topic, id);
            if live.ledger.settings().overflow != Overflow::DropHead && may_refuse() {
                limited.push(id);
            }
            if id.0 >= VOLATILE_FROM {
                // A queue that may refuse stores each record as a batch of its own.
                let split_bytes = batch.header().record_count.max(0) as u64 * 2 * HEADER_BYTES as u64;
                volatile_bytes += VolatileRecords::need(batch) + split_bytes;
                if !self.queues.has_volatile_capacity(now, id, volatile_bytes, self.journal.config().volatile_bytes_max)
                {
                    return Err(RouteFailure::Full { fitting_count: 0 });
                }
            }
        }
        if !limited.is_empty() {
            self.take_places(plan, &limited, taken)?;
        }
        taken.volatile_bytes = volatile_bytes;
        Ok(())
    }

    /// Adds a plan's records to `taken` if they stay within the length limits of these queues.
    fn take_places(&mut self, plan: &Plan<'_>, queues: &[PartitionId], taken: &mut Taken) -> Result<(), RouteFailure> {
        let inner = batch::inflate(plan.batch.bytes(), plan.batch.header());
        let inner = inner.map_err(|_| RouteFailure::Error(QueueError::Unreadable))?;
        let mut count = 0;
        let mut bytes = 0;
        for record in Records::of(&inner, plan.batch.header()).map_while(Result::ok) {
            (count, bytes) = (count + 1, bytes + record.value.map_or(0, <[u8]>::len) as u64);
            for id in queues {
                let (count_before, bytes_before) = taken.by_queue.get(id).copied().unwrap_or_default();
                let live = self.queue_uncaptured(*id);
                if live.is_none_or(|live| live.ledger.refuses_last_of(count_before + count, bytes_before + bytes)) {
                    return Err(RouteFailure::Full { fitting_count: count as u32 - 1 });
                }
            }
        }
        for id in queues {
            let sum = taken.by_queue.entry(*id).or_default();
            *sum = (sum.0 + count, sum.1 + bytes);
        }
        Ok(())
    }
}
