// SPDX-License-Identifier: Apache-2.0
//! Acknowledges, extends, releases and rejects leases by their receipts.
//!
//! Owns: the result of each receipt. Must not know: polls, or how a dead letter travels.
//!
//! An acknowledgement or release needs no room in the log: each ends one lease, and leases are bounded.

use super::reader::Stall;
use super::waiting::{Job, Task, Wait};
use super::{LeaseOps, may_use};
use crate::auth::Action;
use crate::command::Ctx;
use crate::drops::DropReason;
use crate::group_ledger::{Log, Slot};
use crate::lease::{LeaseError, Receipt, ReceiptError, Resolution, Resolve, Resolved};
use crate::reply::Reply;
use model::{PartitionId, Ticket};
use std::collections::BTreeSet;

impl LeaseOps<'_> {
    pub(in crate::shard) fn resolve(&mut self, ctx: &Ctx, ticket: Ticket, resolve: Box<Resolve>) {
        if let Err(error) = self.may_resolve(ctx, &resolve) {
            return self.journal.reply_now(ctx.holder, ticket, Reply::Resolved(Err(error)));
        }
        let task = Task::Resolve(resolve, Vec::new());
        self.start(Job { holder: ctx.holder, ticket, until_us: self.now.mono_us, unreadable: BTreeSet::new(), task });
    }

    fn may_resolve(&self, ctx: &Ctx, resolve: &Resolve) -> Result<(), LeaseError> {
        self.admit(ctx, &resolve.group, Action::Read, resolve.receipts.len())?;
        let mut partitions = by_partition(&resolve.receipts).filter_map(|(id, _)| self.partition(id));
        partitions.try_for_each(|partition| may_use(ctx, partition, Action::Read))
    }

    /// Continues with the first receipt that has no result yet.
    pub(super) fn resolve_turn(
        &mut self,
        resolve: &Resolve,
        results: &mut Resolved,
        unreadable: &BTreeSet<PartitionId>,
    ) -> Result<Reply, Wait> {
        if matches!(resolve.how, Resolution::Extend { .. }) && !self.journal.has_room_for_consumers() {
            return Err(Wait::Stalled(Stall::Yield));
        }
        for (id, receipts) in by_partition(&resolve.receipts[results.len()..]) {
            let resolved = receipts.iter().try_for_each(|receipt| {
                results.push(match self.resolve_one(resolve, *receipt) {
                    Err(Stall::Cold(..)) if unreadable.contains(&id) => Err(ReceiptError::Unavailable),
                    result => result?,
                });
                Ok(())
            });
            self.log_changes(id, &resolve.group);
            self.leases.waiting.wake((id, resolve.group.clone()));
            resolved.map_err(Wait::Stalled)?;
        }
        Ok(Reply::Resolved(Ok(std::mem::take(results))))
    }

    fn resolve_one(&mut self, resolve: &Resolve, receipt: Receipt) -> Result<Result<(), ReceiptError>, Stall> {
        let (now_ms, offset) = (self.now.wall_ms, receipt.offset.0);
        let Some((ledger, mut reader)) = self.borrow(receipt.partition, &resolve.group) else {
            return Ok(Err(ReceiptError::Stale));
        };
        let entry = match ledger.check(offset, receipt.stamp, now_ms) {
            Ok(entry) => entry,
            Err(error) => return Ok(Err(error)),
        };
        match &resolve.how {
            Resolution::Ack => ledger.ack(offset),
            Resolution::Extend { lease_ms } => ledger.extend(offset, entry, now_ms.saturating_add(*lease_ms)),
            Resolution::Release { delay_ms, counts } => {
                ledger.release(offset, entry, now_ms.saturating_add(*delay_ms), *counts);
            }
            Resolution::Reject(None) => {
                ledger.discard(offset);
                self.journal.count_partition_drop(receipt.partition, DropReason::Rejected, 1);
            }
            Resolution::Reject(to) => match reader.at(offset)? {
                Slot::Gap { .. } => ledger.discard(offset),
                Slot::Record(stored) => {
                    if !self.discard(receipt.partition, &resolve.group, &stored, to.as_ref())? {
                        return Ok(Err(ReceiptError::Unavailable));
                    }
                }
            },
        }
        Ok(Ok(()))
    }
}

/// Groups neighbouring receipts of the same partition.
fn by_partition(receipts: &[Receipt]) -> impl Iterator<Item = (PartitionId, &[Receipt])> {
    receipts.chunk_by(|one, next| one.partition == next.partition).map(|run| (run[0].partition, run))
}
