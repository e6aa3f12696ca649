// SPDX-License-Identifier: Apache-2.0
//! Maps holder ids to outboxes, so shards can address replies to connections.

use crate::net::outbox::Outbox;
use model::HolderId;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The outbox of every live holder.
#[derive(Debug, Default)]
pub struct Holders {
    outboxes: RwLock<HashMap<HolderId, Arc<Outbox>>>,
    last: AtomicU64,
}

impl Holders {
    /// Registers a holder. A process never reuses an id.
    pub fn join(&self) -> (HolderId, Arc<Outbox>) {
        let holder = HolderId(self.last.fetch_add(1, Ordering::Relaxed) + 1);
        let outbox = Arc::new(Outbox::default());
        self.outboxes.write().insert(holder, outbox.clone());
        (holder, outbox)
    }

    /// Moves the ids of further holders above `first`, away from the ids of other nodes.
    pub fn count_from(&self, first: HolderId) {
        self.last.fetch_max(first.0, Ordering::Relaxed);
    }

    /// Unregisters a holder. Later deliveries to the holder are dropped.
    pub fn leave(&self, holder: HolderId) {
        self.outboxes.write().remove(&holder);
    }

    /// Returns the outbox of a live holder.
    pub fn outbox(&self, holder: HolderId) -> Option<Arc<Outbox>> {
        self.outboxes.read().get(&holder).cloned()
    }

    /// Number of live holders.
    pub fn count(&self) -> usize {
        self.outboxes.read().len()
    }

    /// Calls `with` for each outbox.
    pub fn each(&self, with: impl Fn(&Outbox)) {
        // Release the lock first: `with` wakes tasks, which may call `leave`.
        let outboxes: Vec<Arc<Outbox>> = self.outboxes.read().values().cloned().collect();
        outboxes.iter().for_each(|outbox| with(outbox));
    }
}
