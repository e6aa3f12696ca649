// SPDX-License-Identifier: Apache-2.0
//! Shares the threads for deferrals among users, so that one user's costly records delay only that user.
//!
//! Owns: the deferrals that have not started, and the permits. Must not know: what a deferral computes.

use kernel::api::check::Deferral;
use model::{NamespaceId, ShardId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, Semaphore};

type Party = (NamespaceId, Option<Arc<str>>);

pub struct DeferralTurns {
    arrivals: Mutex<Vec<(ShardId, Deferral)>>,
    arrived: Notify,
    pub(super) all: Semaphore,
    share_count: usize,
    /// A party's entry ends at the next new party after its last deferral.
    shares: Mutex<BTreeMap<Party, Weak<Semaphore>>>,
}

impl DeferralTurns {
    pub fn new(processor_count: usize) -> DeferralTurns {
        let count = processor_count.max(4);
        DeferralTurns {
            arrivals: Default::default(),
            arrived: Default::default(),
            // No shares: a deferral first takes a permit of its own user, who has half as many.
            all: Semaphore::new(count),
            share_count: count / 2,
            shares: Default::default(),
        }
    }

    pub fn put(&self, shard: ShardId, deferral: Deferral) {
        self.arrivals.lock().push((shard, deferral));
        self.arrived.notify_one();
    }

    /// Waits for the next deferrals.
    pub(super) async fn take(&self) -> Vec<(ShardId, Deferral)> {
        self.arrived.notified().await;
        std::mem::take(&mut *self.arrivals.lock())
    }

    pub(super) fn share_of(&self, namespace: NamespaceId, user: Option<Arc<str>>) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        let party = (namespace, user);
        shares.get(&party).and_then(Weak::upgrade).unwrap_or_else(|| {
            // No shares: these permits belong to one user.
            let share = Arc::new(Semaphore::new(self.share_count));
            shares.retain(|_, share| share.strong_count() > 0);
            shares.insert(party, Arc::downgrade(&share));
            share
        })
    }
}
