// SPDX-License-Identifier: Apache-2.0
//! The only changes that a borrower may make to the journal's state other than by logging an entry.
//!
//! Owns: the list of these exceptions. Must not know: what a ledger or a coordinator decides.
//!
//! A ledger folds its own outcomes as it decides them, and its queue logs them before the drain ends.
//! Coordinators and routes keep volatile state next to their durable state.

use crate::api::coordinator::{Coordinator, ShardChange};
use crate::api::queue::QueueSettings;
use crate::format::v1::entry::{Entry, put_bytes};
use crate::journal::Journal;
use crate::ledger::live_queue::LiveQueue;
use crate::log::partition::RunRef;
use crate::log::tail::{Tail, TailEntry};
use crate::routing::Destination;
use crate::state::routes::RouteChange;
use model::{Lsn, PartitionId, ShardEpoch, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;

/// A read-only view of where a durable queue's records are.
pub(crate) struct LoggedRecords<'a> {
    pub entries: &'a VecDeque<TailEntry>,
    pub runs: &'a [RunRef],
    pub frames: &'a Tail,
    /// The body of the open frame.
    pub open: &'a [u8],
}

impl Journal {
    /// A durable queue whose ledger is about to decide. A running checkpoint captures the queue first.
    pub(crate) fn queue_for_change(&mut self, id: PartitionId) -> Option<&mut LiveQueue> {
        self.state.queue_mut(id)?.queue.as_deref_mut()
    }

    /// Like `queue_for_change`, with the queue's records.
    pub(crate) fn queue_with_records(&mut self, id: PartitionId) -> Option<(&mut LiveQueue, LoggedRecords<'_>)> {
        let partition = self.state.queue_mut(id)?;
        let records = LoggedRecords {
            entries: &partition.tail,
            runs: &partition.runs,
            frames: &self.tail,
            open: self.frame.body(),
        };
        Some((partition.queue.as_deref_mut()?, records))
    }

    /// A durable queue, for changes that no checkpoint holds: timers, turns, counters.
    pub(crate) fn queue_uncaptured(&mut self, id: PartitionId) -> Option<&mut LiveQueue> {
        self.state.partitions.get_mut(id)?.queue.as_deref_mut()
    }

    /// Records that frame `lsn` holds the last of the outcomes that the queue's ledger has applied.
    pub(crate) fn outcomes_logged(&mut self, lsn: Lsn, id: PartitionId) {
        self.state.decided(lsn, id);
    }

    /// The change tracking for the links that replicate this shard. No checkpoint holds it.
    pub(crate) fn followed(&mut self) -> &mut crate::state::replicated::Followed {
        &mut self.state.followed
    }

    /// Lets queues with equal settings share one allocation.
    pub(crate) fn intern_settings(&mut self, settings: Arc<QueueSettings>) -> Arc<QueueSettings> {
        self.state.queue_settings.shared(settings)
    }

    /// A coordinator that is about to decide. The caller logs the key-value pairs of the decision.
    pub(crate) fn coordinator(&mut self, which: u8) -> Option<&mut dyn Coordinator> {
        self.state.stores.get_mut(&which)?.coordinator_mut()
    }

    /// Tells every coordinator of a change.
    pub(crate) fn notify_coordinators(&mut self, change: ShardChange<'_>) {
        self.state.coordinators_mut().for_each(|coordinator| coordinator.observe(change));
    }

    /// Records that a coordinator has seen the results of frame `lsn`. Returns the frame that its replies wait for.
    pub(crate) fn coordinator_depends_on(&mut self, which: u8, lsn: Lsn) -> Lsn {
        let Some(hosted) = self.state.stores.get_mut(&which) else { return lsn };
        hosted.last_lsn = hosted.last_lsn.max(lsn);
        hosted.last_lsn
    }

    /// Shows the coordinators a catalog that is durable from frame `lsn` on.
    pub(crate) fn show_catalog(&mut self, catalog: &crate::Catalog, lsn: Lsn) {
        self.notify_coordinators(ShardChange::Catalog(catalog));
        for hosted in self.state.stores.values_mut() {
            if hosted.properties.reads_catalog {
                hosted.last_lsn = hosted.last_lsn.max(lsn);
            }
        }
    }

    /// Stores the epoch of each shard, and raises the shard count to the number of epochs if that is larger.
    pub(crate) fn set_shard_epochs(&mut self, epochs: Arc<[ShardEpoch]>) {
        self.config.shard_count = self.config.shard_count.max(epochs.len() as u32);
        self.state.topics.catalog.set_shard_epochs(epochs);
    }

    /// Applies changes and logs the durable ones in one frame. Returns the last frame that changed routing.
    pub(crate) fn change_routes(&mut self, changes: Vec<RouteChange>) -> Lsn {
        let is_logged = |change: &RouteChange| self.state.routes.is_logged(change);
        let (logged, volatile): (Vec<_>, Vec<_>) = changes.into_iter().partition(is_logged);
        volatile.iter().for_each(|change| self.state.change_routes(change));
        if !logged.is_empty() {
            self.log_group(logged.into_iter().map(Entry::Route).collect());
        }
        self.state.routes.last_lsn
    }

    /// Removes the bindings to a deleted queue or partitioned topic, and cascades auto-deletes. Logs `entries`, which
    /// are empty for a volatile queue, in the same frame.
    pub(crate) fn unbind_queue(&mut self, id: PartitionId, entries: Vec<Entry>) -> Lsn {
        let along = self.state.routes.cascading_deletes(Destination::Queue(id));
        let along: Vec<RouteChange> = along.into_iter().map(RouteChange::Delete).collect();
        if entries.is_empty() {
            self.state.queue_unbound(id);
            return if along.is_empty() { Lsn(0) } else { self.change_routes(along) };
        }
        let bytes = entries.iter().map(put_bytes).sum::<usize>()
            + along.len() * put_bytes(&Entry::Route(RouteChange::Delete(TopicId::NONE)));
        self.begin_group(bytes);
        let lsn = self.log_group(entries);
        if !along.is_empty() {
            self.change_routes(along);
        }
        self.end_group();
        lsn
    }
}
