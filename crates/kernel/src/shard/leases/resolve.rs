// SPDX-License-Identifier: Apache-2.0
//! Acknowledges, extends, releases and rejects leases by their receipts.
//!
//! Owns: the result of each receipt.
//!
//! An acknowledgement or release is accepted even when the log is full: each ends one lease, and leases are bounded.

use super::reader::Stall;
use super::waiting::{Job, Task, Wait};
use super::{LeaseOps, may_use};
use crate::api::command::Ctx;
use crate::api::lease::{LeaseError, Receipt, ReceiptError, Resolution, Resolve, Resolved};
use crate::api::reply::Reply;
use crate::auth::Action;
use crate::ledger::queue::SettleReason;
use crate::telemetry::trace::{Event, Step};
use model::{Offset, PartitionId, RequestId};
use std::collections::BTreeSet;

impl LeaseOps<'_> {
    pub(in crate::shard) fn resolve(&mut self, ctx: &Ctx, request_id: RequestId, mut resolve: Box<Resolve>) {
        if let Err(error) = self.may_resolve(ctx, &resolve) {
            return self.journal.reply_now(ctx.connection, request_id, Reply::Resolved(Err(error)));
        }
        for (how, _) in &mut resolve.runs {
            if let Resolution::Reject(Some(to)) = how {
                self.close_if_forbidden(ctx, to);
            }
        }
        let task = Task::Resolve(resolve, Vec::new());
        self.start(Job {
            connection: ctx.connection,
            request_id,
            until_us: self.now.mono_us,
            unreadable: BTreeSet::new(),
            task,
        });
    }

    fn may_resolve(&self, ctx: &Ctx, resolve: &Resolve) -> Result<(), LeaseError> {
        self.admit(ctx, &resolve.group, Action::Read, resolve.count().max(resolve.runs.len()))?;
        let mut partitions = resolve.partitions().filter_map(|id| self.partition(id));
        partitions.try_for_each(|partition| may_use(ctx, partition, Action::Read))
    }

    /// Continues with the first receipt that has no result yet.
    pub(super) fn resolve_turn(
        &mut self,
        resolve: &Resolve,
        results: &mut Resolved,
        unreadable: &BTreeSet<PartitionId>,
    ) -> Result<Reply, Wait> {
        let extends = resolve
            .runs
            .iter()
            .any(|(how, _)| matches!(how, Resolution::Extend { .. } | Resolution::ExtendLate { .. }));
        if extends && !self.journal.has_capacity_for_consumers() {
            return Err(Wait::Stalled(Stall::Yield));
        }
        if resolve.is_whole && results.is_empty() && !self.are_running(resolve) {
            return Ok(Reply::Resolved(Ok(vec![Err(ReceiptError::Stale); resolve.count()])));
        }
        let runs = resolve.runs.iter().flat_map(|(how, receipts)| by_partition(receipts).map(move |run| (how, run)));
        let mut done_count = results.len();
        let mut unlogged = None;
        let mut resolved = Ok(());
        for (how, (id, receipts)) in runs {
            let left = &receipts[done_count.min(receipts.len())..];
            done_count = done_count.saturating_sub(receipts.len());
            if let Some(before) = unlogged.replace(id).filter(|before| *before != id) {
                self.log_and_wake(before, resolve);
            }
            resolved = self.resolve_run(resolve, how, id, left, unreadable.contains(&id), results);
            if resolved.is_err() {
                break;
            }
        }
        if let Some(id) = unlogged {
            self.log_and_wake(id, resolve);
        }
        resolved.map_err(Wait::Stalled)?;
        self.trace_resolved(resolve, results);
        Ok(Reply::Resolved(Ok(std::mem::take(results))))
    }

    /// Traces the receipts that had an effect. Consecutive offsets are traced as one range.
    fn trace_resolved(&mut self, resolve: &Resolve, mut results: &[Result<(), ReceiptError>]) {
        if !self.journal.tracer.is_on {
            return;
        }
        for (how, receipts) in &resolve.runs {
            let Some((own, rest)) = results.split_at_checked(receipts.len()) else { return };
            results = rest;
            let event = match how {
                Resolution::Ack | Resolution::AckLate => Event::Acknowledged,
                Resolution::Release { .. } => Event::Released,
                Resolution::Reject(_) => Event::Rejected,
                Resolution::Extend { .. } | Resolution::ExtendLate { .. } => continue,
            };
            let step = Step { event, connection: self.journal.tracer.actor, group: Some(&resolve.group) };
            let done = receipts.iter().zip(own).filter(|(_, result)| result.is_ok());
            let mut done = done.map(|(receipt, _)| (receipt.partition, receipt.offset.0)).peekable();
            while let Some((partition, first)) = done.next() {
                let mut end = first.saturating_add(1);
                while done.next_if_eq(&(partition, end)).is_some() {
                    end = end.saturating_add(1);
                }
                self.journal.trace(partition, step, first..end, None);
            }
        }
    }

    fn log_and_wake(&mut self, id: PartitionId, resolve: &Resolve) {
        self.log_changes(id, &resolve.group);
        self.leases.waiting.wake((id, resolve.group.clone()));
    }

    /// True if every receipt names a running lease, or a record that retention has removed.
    fn are_running(&self, resolve: &Resolve) -> bool {
        resolve.runs.iter().flat_map(|(_, receipts)| by_partition(receipts)).all(|(id, receipts)| {
            let (Some(partition), Some(hosted)) = (self.partition(id), self.ledger(id, &resolve.group)) else {
                return false;
            };
            let check = |receipt: &Receipt| hosted.ledger.check(receipt.offset.0, receipt.stamp, self.now.wall_ms);
            receipts.iter().all(|receipt| receipt.offset < partition.start || check(receipt).is_ok())
        })
    }

    /// Resolves receipts of one partition, and appends their results.
    fn resolve_run(
        &mut self,
        resolve: &Resolve,
        how: &Resolution,
        id: PartitionId,
        receipts: &[Receipt],
        is_unreadable: bool,
        results: &mut Resolved,
    ) -> Result<(), Stall> {
        let now_ms = self.now.wall_ms;
        let start = self.partition(id).filter(|_| resolve.is_whole).map_or(Offset(0), |partition| partition.start);
        let mut receipts = receipts.iter();
        // The ledger is borrowed from the journal, which a reject needs for its dead letter. So the inner loop stops at
        // each reject, and the outer loop borrows the ledger again.
        while let Some((ledger, reader)) = self.borrow(id, &resolve.group) {
            let (offset, to) = loop {
                let Some(&Receipt { offset: Offset(offset), stamp, .. }) = receipts.next() else { return Ok(()) };
                let checked = match how {
                    Resolution::AckLate if !reader.is_out(offset) => ledger.check_late(offset, stamp),
                    Resolution::ExtendLate { .. } if reader.is_leasable(offset) => ledger.check_late(offset, stamp),
                    _ => ledger.check(offset, stamp, now_ms),
                };
                match (checked, how) {
                    (Err(_), _) if offset < start.0 => {}
                    (Err(error), _) => {
                        results.push(Err(error));
                        continue;
                    }
                    (Ok(_), Resolution::Ack | Resolution::AckLate) => ledger.ack(offset),
                    (Ok(entry), Resolution::Extend { lease_ms } | Resolution::ExtendLate { lease_ms }) => {
                        ledger.extend(offset, entry, now_ms.saturating_add(*lease_ms));
                    }
                    (Ok(entry), Resolution::Release { delay_ms, counts }) => {
                        // Store 0 rather than the current time for a release without delay, so that the record stays
                        // ready even if the clock goes back across a restart.
                        let until_ms = if *delay_ms == 0 { 0 } else { now_ms.saturating_add(*delay_ms) };
                        ledger.release(offset, entry, until_ms, *counts);
                    }
                    (Ok(_), Resolution::Reject(to)) => break (offset, to.as_ref()),
                }
                results.push(Ok(()));
            };
            let has_left = match self.discard(id, &resolve.group, offset, SettleReason::Rejected, to) {
                Err(Stall::Cold(..)) if is_unreadable => false,
                other => other?,
            };
            results.push(if has_left || resolve.is_whole { Ok(()) } else { Err(ReceiptError::Unavailable) });
        }
        results.extend(receipts.map(|_| Err(ReceiptError::Stale)));
        Ok(())
    }
}

/// Groups neighbouring receipts of the same partition.
fn by_partition(receipts: &[Receipt]) -> impl Iterator<Item = (PartitionId, &[Receipt])> {
    receipts.chunk_by(|one, next| one.partition == next.partition).map(|run| (run[0].partition, run))
}
