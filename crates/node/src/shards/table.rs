// SPDX-License-Identifier: Apache-2.0
//! The mailboxes of all shards, by number. In a cluster, the table grows with the layout.
//!
//! Must not know: who changes the layout. Invariant: a mailbox never moves, so readers need no lock.

use super::mailbox::ShardMailbox;
use cluster::layout::SHARDS_MAX;
use kernel::Shard;
use model::ShardId;
use model::layout::Layout;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use tokio::sync::watch;

pub struct ShardTable {
    /// Includes vacant mailboxes for the shards that the cluster may add.
    mailboxes: Box<[ShardMailbox]>,
    count: AtomicUsize,
    excess_count: Arc<AtomicIsize>,
    /// The shards that this node opens, serves or releases.
    pub held_count: AtomicUsize,
    layout: watch::Sender<Arc<Layout>>,
}

impl ShardTable {
    /// `None` stands for a shard in a bucket. Only a table of such shards can grow.
    pub fn new(mut shards: Vec<Option<Shard>>) -> ShardTable {
        let count = shards.len();
        if shards.iter().all(Option::is_none) {
            shards.resize_with(count.max(SHARDS_MAX as usize), || None);
        }
        let excess_count = Arc::new(AtomicIsize::new(0));
        ShardTable {
            mailboxes: (0..)
                .zip(shards)
                .map(|(number, shard)| ShardMailbox::new(ShardId(number), shard, excess_count.clone()))
                .collect(),
            excess_count,
            count: AtomicUsize::new(count),
            held_count: AtomicUsize::new(count),
            layout: watch::Sender::new(Arc::new(Layout::first(count as u32))),
        }
    }

    /// True while [`ShardMailbox::is_full`] holds for any shard. Every read asks, so this needs no scan.
    pub fn has_full_mailbox(&self) -> bool {
        self.excess_count.load(Ordering::Relaxed) > 0
    }

    pub fn layout(&self) -> Arc<Layout> {
        self.layout.borrow().clone()
    }

    /// Takes a newer layout, or makes room for the `count` shards that the node's previous process knew.
    /// Returns whether anything has changed.
    pub fn follow(&self, layout: &Arc<Layout>, count: usize) -> bool {
        let has_grown = self.count.fetch_max(count, Ordering::AcqRel) < count;
        let is_news = has_grown || self.layout.borrow().number < layout.number;
        if is_news {
            self.layout.send_replace(layout.clone());
        }
        is_news
    }

    /// Waits until the shard exists.
    pub async fn reach(&self, shard: ShardId) {
        // The wait cannot fail, because the table owns the sender.
        let _ = self.layout.subscribe().wait_for(|_| self.len() > shard.0 as usize).await;
    }
}

impl std::ops::Deref for ShardTable {
    type Target = [ShardMailbox];

    fn deref(&self) -> &[ShardMailbox] {
        &self.mailboxes[..self.count.load(Ordering::Acquire)]
    }
}

impl<'a> IntoIterator for &'a ShardTable {
    type Item = &'a ShardMailbox;
    type IntoIter = std::slice::Iter<'a, ShardMailbox>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
