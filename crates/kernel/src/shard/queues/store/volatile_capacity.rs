// SPDX-License-Identifier: Apache-2.0
//! Rations the last eighth of the memory for volatile queues, so that the users who filled the rest cannot take it.
//!
//! Owns: the bytes of each owner, which are counted only while that memory is nearly full. Must not know: scratch
//! files.
//!
//! The owner of a queue is the user who declared the queue. The broker's own queues may use all that is free. While
//! more than an eighth is free, the rule adds no work to an append.

use crate::ledger::live_queue::LiveQueue;
use model::{NamespaceId, Now};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Counting the owners' bytes visits every volatile queue, so a count is reused for this long.
const RECOUNT_MS: u64 = 1_000;

type Owner = (NamespaceId, Option<Arc<str>>);

#[derive(Debug, Default)]
pub(in crate::shard::queues) struct OwnerBytes {
    /// The bytes of each owner at the last count, and the bytes appended since.
    by_owner: BTreeMap<Owner, (u64, u64)>,
    recount_us: u64,
}

impl OwnerBytes {
    /// Whether `queue` may take `need_bytes` of the last eighth. An owner may hold as much as remains free.
    ///
    /// `all` yields every volatile queue with its bytes.
    #[cold]
    pub(in crate::shard::queues) fn try_take<'a>(
        &mut self,
        now: Now,
        queue: &LiveQueue,
        need_bytes: u64,
        free_bytes: u64,
        all: impl Iterator<Item = (&'a LiveQueue, u64)>,
    ) -> bool {
        if queue.queue.owner.is_none() {
            return true;
        }
        let (counted_bytes, added_bytes) = self.by_owner.get(&owner(queue)).copied().unwrap_or_default();
        // The estimate only grows between counts, although consumers may have drained the added bytes already. If those
        // bytes are most of an estimate that would refuse the append, count again first.
        let is_doubtful = added_bytes > counted_bytes && counted_bytes + added_bytes > free_bytes;
        if is_doubtful || self.recount_us <= now.mono_us {
            *self = OwnerBytes { by_owner: BTreeMap::new(), recount_us: now.mono_us_after_ms(RECOUNT_MS) };
            for (queue, bytes) in all.filter(|(_, bytes)| *bytes > 0) {
                self.by_owner.entry(owner(queue)).or_default().0 += bytes;
            }
        }
        let (counted_bytes, added_bytes) = self.by_owner.entry(owner(queue)).or_default();
        let has_capacity = *counted_bytes + *added_bytes <= free_bytes;
        *added_bytes += if has_capacity { need_bytes } else { 0 };
        has_capacity
    }
}

fn owner(live: &LiveQueue) -> Owner {
    (live.namespace, live.queue.owner.clone())
}
