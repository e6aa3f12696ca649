// SPDX-License-Identifier: Apache-2.0
//! The publishes whose batches are validated off the shard's thread, because that work is too long for a connection.
//!
//! Owns: their bound, and the order of their scans. Must not know: what a scan checks, or how a publish continues.
//!
//! All scans of a node share one thread, and two kilobytes can decompress to 64 MiB. Each user therefore has only one
//! scan under way. The thread serves the users in turn, however many batches one of them has sent.

use crate::api::command::{Ctx, Publish};
use crate::log::scan::{Scan, ScanFor};
use model::batch::Rules;
use model::shares::{Share, SharedLimit, UsageByOwner};
use model::{NamespaceId, RequestId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The total size of the waiting publishes. A publish beyond its user's share is refused, and must be retried.
const BYTES_MAX: SharedLimit = SharedLimit::new(64 * 1024 * 1024);
/// The memory of a waiting publish beside its batch.
const PUBLISH_BYTES: u64 = 512;

type Owner = (NamespaceId, Option<Arc<str>>);

/// A publish that waits for the validation of its batch.
#[derive(Debug)]
pub(super) struct BatchCheck {
    pub ctx: Ctx,
    pub request_id: RequestId,
    pub publish: Publish,
    pub rules: Rules,
    /// The limit on the later wait for admission.
    pub wait_ms: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct BatchChecks {
    /// The first publish of each queue is being scanned. No queue is empty.
    queues: BTreeMap<Owner, VecDeque<BatchCheck>>,
    /// The owner of each running scan, by the scan's number.
    scans: BTreeMap<u64, Owner>,
    bytes: UsageByOwner<Owner>,
    number_next: u64,
}

impl BatchChecks {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn has_capacity_for(&self, ctx: &Ctx, publish: &Publish) -> bool {
        BYTES_MAX.fits(Share::USER, self.bytes.of(&owner_of(ctx)), bytes_of(publish))
    }

    /// Returns the scan to start, unless the owner has one under way.
    pub(super) fn push(&mut self, check: BatchCheck) -> Option<Scan> {
        let owner = owner_of(&check.ctx);
        self.bytes.add(owner.clone(), bytes_of(&check.publish));
        let queue = self.queues.entry(owner.clone()).or_default();
        queue.push_back(check);
        if queue.len() == 1 { self.start(owner) } else { None }
    }

    /// Returns the publish whose scan has ended, and the next scan of its owner.
    pub(super) fn finish(&mut self, number: u64) -> Option<(BatchCheck, Option<Scan>)> {
        let owner = self.scans.remove(&number)?;
        let queue = self.queues.get_mut(&owner)?;
        let check = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&owner);
        }
        self.bytes.remove(&owner, bytes_of(&check.publish));
        Some((check, self.start(owner)))
    }

    fn start(&mut self, owner: Owner) -> Option<Scan> {
        let first = self.queues.get(&owner)?.front()?;
        let task = ScanFor::Validation { batch: first.publish.batch.clone(), rules: first.rules };
        let number = self.number_next;
        self.number_next += 1;
        self.scans.insert(number, owner);
        Some(Scan { number, task })
    }
}

fn owner_of(ctx: &Ctx) -> Owner {
    (ctx.namespace, ctx.user().cloned())
}

fn bytes_of(publish: &Publish) -> u64 {
    PUBLISH_BYTES + publish.batch.bytes().len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::command::Origin;
    use model::PartitionId;
    use model::batch::{NewRecord, Numbering, build};

    fn check(namespace: u64) -> BatchCheck {
        let record = NewRecord { value: Some(vec![0; 1 << 20].into()), ..NewRecord::default() };
        let publish = Publish {
            partition: PartitionId(1),
            leader_epoch: None,
            batch: build(&[record], Numbering::NONE),
            has_keys: false,
            origin: Origin::VERBATIM,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        let ctx = Ctx { namespace: NamespaceId(namespace), ..crate::tests::system::ctx(1) };
        BatchCheck { ctx, request_id: RequestId(0), publish, rules: Rules::NONE, wait_ms: None }
    }

    #[test]
    fn one_owner_takes_neither_all_the_memory_nor_all_the_turns() {
        let mut checks = BatchChecks::default();
        let heavy = check(1);
        let mut scan = checks.push(check(1));
        let mut waiting_count = 1;
        while checks.has_capacity_for(&heavy.ctx, &heavy.publish) {
            assert!(checks.push(check(1)).is_none());
            waiting_count += 1;
        }
        assert_eq!(waiting_count, 51, "eight tenths of 64 MiB");

        let light = check(2);
        assert!(checks.has_capacity_for(&light.ctx, &light.publish));
        let other = checks.push(light).expect("the second owner does not wait for the first");
        assert_eq!(checks.finish(other.number).unwrap().0.ctx.namespace, NamespaceId(2));
        while let Some(running) = scan {
            scan = checks.finish(running.number).unwrap().1;
            waiting_count -= 1;
        }
        assert_eq!(waiting_count, 0);
        assert!(checks.is_empty() && checks.has_capacity_for(&heavy.ctx, &heavy.publish));
    }
}
