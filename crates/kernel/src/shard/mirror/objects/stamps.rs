// SPDX-License-Identifier: Apache-2.0
//! Detects that a site was restored from a backup, after which two sites' queues can have different records at the same
//! offsets.
//!
//! Owns: the stamps on pages and in inventories. Must not know: what a new fork means for a queue (`compare.rs`).
//!
//! A *stamp* counts the pages that a site has sent. Comparing the ends of queues would not be enough, because new
//! publishes after a restore advance them again. The count grows only while a link works.

use super::{ReplicationOps, decode};
use crate::api::command::Ctx;
use crate::format::v1::change::{Change, STAMP_KIND};
use crate::mirror::state::{ChangeChunk, Error, Page, TargetShard};
use crate::tables::lineages::{Branch, Key, Stamp};
use bytes::Bytes;
use model::NamespaceId;

fn chunk(stamp: Stamp, is_own: bool) -> ChangeChunk {
    ChangeChunk { place: TargetShard::HomeShard, bytes: Change::Stamp { stamp, is_own }.encode().into() }
}

impl ReplicationOps<'_> {
    /// Stamps a home shard's page of definitions and records. If the log is full, the page goes without a stamp, so
    /// that replication continues.
    pub(super) fn stamp(&mut self, namespace: NamespaceId, page: &mut Page) {
        if page.chunks.is_empty() || self.journal.has_failed() || !self.journal.has_capacity_for_consumers() {
            return;
        }
        let last = self.journal.state().lineages().sent(namespace);
        let stamp = Stamp { count: last.count.saturating_add(1), ..last };
        self.journal.log(stamp.sent(namespace));
        page.chunks.insert(0, chunk(stamp, true));
    }

    /// The first rows of an inventory.
    pub(super) fn stamp_rows(&self, ctx: &Ctx) -> Vec<ChangeChunk> {
        if !self.is_home_shard(ctx.namespace) {
            return Vec::new();
        }
        let lineages = self.journal.state().lineages();
        let peer_stamp = lineages.peer_stamp(ctx.namespace).map(|stamp| chunk(stamp, false));
        peer_stamp.into_iter().chain([chunk(lineages.sent(ctx.namespace), true)]).collect()
    }

    /// Begins a new fork if either site has forgotten a page that the other site has got.
    ///
    /// The mirror then keeps its queues' records, and the topics that the primary lacks, as orphans.
    pub(super) fn compare_stamps(&mut self, ctx: &Ctx, rows: &[Bytes]) -> Result<(), Error> {
        let namespace = ctx.namespace;
        for row in rows.iter().filter(|row| row.first() == Some(&STAMP_KIND)) {
            let Ok(Change::Stamp { stamp: theirs, is_own }) = decode(row) else { continue };
            let lineages = self.journal.state().lineages();
            let branch = lineages.branch(namespace);
            // Besides the new fork, log an entry that corrects the stamps. Otherwise every later comparison would
            // detect the same loss and fork again.
            let (entry, change) = if branch.salt == 0 {
                continue;
            } else if theirs.continues(lineages.sent(namespace)) {
                (theirs.sent(namespace), "has lost data that its mirror has, and copies its queues afresh")
            } else if is_own && lineages.peer_stamp(namespace).is_some_and(|peer_stamp| peer_stamp.continues(theirs)) {
                // The other site once sent us more pages than it now remembers. Only its own stamp (`is_own`) shows
                // that: a stamp that it merely received can be lower, because each mirror receives different stamps.
                (Key::PeerStamp(namespace).removal(), "copies its queues afresh, because its former home has lost data")
            } else {
                continue;
            };
            self.check_log_capacity()?;
            ctx.audit("the vhost", change);
            let fork = self.random(namespace, branch.fork);
            self.journal.log_group(vec![Branch { fork, ..branch }.entry(namespace), entry]);
        }
        Ok(())
    }
}
