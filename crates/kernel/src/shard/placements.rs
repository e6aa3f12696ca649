// SPDX-License-Identifier: Apache-2.0
//! Creates, changes and deletes topics across the shards that own their partitions.
//!
//! Owns: the cell's side (pending confirmations, publishing the catalog) and the owner's side (creating and dropping
//! partitions).
//! Must not know: how messages travel. They arrive in order, or one side restarts, or the driver sends `Resync`.
//!
//! A new or changed topic becomes visible, and its command is answered, once the topic and all its partitions are
//! durable. Until then heads see the old topic. A message leaves only once its cause is durable, so a crash never
//! revokes something that a sibling acted on.
//!
//! Placements are idempotent and need no outbox. When either side starts, the cell sends the sibling its topics
//! (`Reconcile`). The sibling creates missing partitions, updates settings and drops unlisted partitions.
//!
//! A `Placed` repeats the epoch and number of its `Place`, so no confirmation is mistaken for a later one.

use crate::auth::cells::Cells;
use crate::backpressure::DELAY_MS_MAX;
use crate::catalog::{Catalog, Topic, cell};
use crate::command::{AlterTopic, Command, Ctx, DeclareTopic, Owner, TopicSettings};
use crate::effect::{Effect, ShardMessage};
use crate::error::{AlterError, DeclareError, DeleteError};
use crate::footprint::Footprint;
use crate::format::v1::entry::Entry;
use crate::format::v1::object::hosted_of;
use crate::journal::Journal;
use crate::lease::Source;
use crate::log::hosted::{Hosted, HostedRow};
use crate::refusal::Values;
use crate::reply::{Altered, Declared, Reply, log_failed};
use crate::system;
use model::limits::PARTITIONS_PER_TOPIC_MAX;
use model::planted::{Bug, planted};
use model::{HolderId, Lsn, NamespaceId, PartitionId, ShardEpoch, ShardId, Ticket, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The topic changes that wait for other shards or for publication.
#[derive(Debug, Default)]
pub(super) struct Placements {
    /// The namespace rows that the meta shard announced last.
    cells: Cells,
    /// The newest known epoch of the meta shard. Orders from an older epoch are ignored.
    home_epoch: ShardEpoch,
    shard_epochs: Option<Arc<[ShardEpoch]>>,
    /// The home has sent all placements below this id. `None` until the first `Reconcile` since the start.
    placed_below: Option<u64>,
    /// The number of the last `Place`.
    place_count: u64,
    /// Topics whose partitions or settings are not all confirmed.
    pending: BTreeMap<TopicId, Pending>,
    /// The end of this drain must publish the catalog, followed by the replies in `after_catalog`.
    catalog_changed: bool,
    after_catalog: Vec<(HolderId, Ticket, Reply)>,
}

#[derive(Debug)]
struct Pending {
    /// The version that heads still see. `None` for a new topic.
    visible: Option<Arc<Topic>>,
    /// The number of the `Place` that each sibling must still confirm.
    unconfirmed: BTreeMap<ShardId, u64>,
    replies: Vec<(HolderId, Ticket, Reply)>,
}

/// The placements with a borrowed journal.
pub(super) struct PlacementOps<'a> {
    placements: &'a mut Placements,
    journal: &'a mut Journal,
}

impl Placements {
    pub(super) fn with<'a>(&'a mut self, journal: &'a mut Journal) -> PlacementOps<'a> {
        PlacementOps { placements: self, journal }
    }

    /// True if a partition is missing here, but its placement may still be on the way.
    pub(super) fn may_be_placed_later(&self, journal: &Journal, id: PartitionId) -> bool {
        let is_from_home = id.issuer() == ShardId::META && journal.config().shard != ShardId::META;
        is_from_home && self.placed_below <= Some(id.0) && journal.state().partitions.get(id).is_none()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}

impl PlacementOps<'_> {
    /// Tells whether this shard may decide the command.
    pub(super) fn owns(&self, ctx: &Ctx, command: &Command) -> bool {
        match command.owner() {
            Owner::Addressee => !(self.journal.config().is_in_bucket && self.awaits_placement(command)),
            Owner::Meta => self.journal.config().shard == ShardId::META,
            Owner::Cell => self.placements.cells.get(ctx.namespace) == Some(self.journal.config().shard),
        }
    }

    /// A new owner of the meta shard shows a topic at once, and may not reach this shard yet. `NotFound` would tell the
    /// client that the topic was deleted.
    fn awaits_placement(&self, command: &Command) -> bool {
        let awaits = |partition| self.placements.may_be_placed_later(self.journal, partition);
        match command {
            Command::Publish(publish) => awaits(publish.partition),
            Command::PublishIf { publish, .. } => awaits(publish.partition),
            Command::Read(read) => awaits(read.partition),
            Command::Locate(locate) => awaits(locate.partition),
            Command::Find(find) => awaits(find.partition),
            Command::Trim(trim) => awaits(trim.partition),
            Command::Acquire(acquire) => {
                acquire.sources.iter().any(|source| matches!(source, Source::Partition(id) if awaits(*id)))
            }
            Command::Ledgers(manage) => manage.partitions.iter().any(|id| awaits(*id)),
            _ => false,
        }
    }

    pub(super) fn greet(&mut self, shard_epochs: Arc<[ShardEpoch]>) {
        self.placements.home_epoch = shard_epochs.first().copied().unwrap_or_default();
        self.placements.shard_epochs = Some(shard_epochs.clone());
        self.journal.set_shard_epochs(shard_epochs);
        self.placements.catalog_changed = true;
        self.announce_cells();
        for shard in self.journal.other_shards() {
            self.bring_up_to_date(shard);
            let message = ShardMessage::Epoch { epoch: self.journal.epoch() };
            self.journal.emit_after(Lsn(0), Effect::Send { shard, message });
        }
    }

    /// Sends a sibling everything that a restart of either side may have lost.
    fn bring_up_to_date(&mut self, shard: ShardId) {
        if self.journal.config().shard == ShardId::META {
            let (state, epoch) = (self.journal.state(), self.journal.epoch());
            let placed = |topic: &&Arc<Topic>| topic.partitions.iter().any(|placement| placement.shard == shard);
            let topics = state.topics.all().filter(placed).cloned().collect();
            let mut messages = vec![
                ShardMessage::Cells { epoch, cells: state.topics.catalog.access.cells().clone() },
                ShardMessage::Reconcile { epoch, partition_next: state.partition_next, topics },
            ];
            let pending = self.placements.pending.iter().filter(|_| !planted(Bug::PendingPlaceForgotten));
            messages.extend(pending.filter_map(|(id, pending)| {
                let (number, topic) = (*pending.unconfirmed.get(&shard)?, state.topics.get(*id)?.clone());
                Some(ShardMessage::Place { epoch, number, topic })
            }));
            // Queues draw from the same ids as partitions.
            let after = state.topics.last_lsn.max(state.queue_names.last_lsn);
            messages.into_iter().for_each(|message| self.journal.emit_after(after, Effect::Send { shard, message }));
        }
        self.journal.resend_transfers(shard);
    }

    pub(super) fn declare_topic(&mut self, ctx: &Ctx, ticket: Ticket, declare: &DeclareTopic) {
        if let Err(error) = self.try_declare(ctx, ticket, declare) {
            // A client may use the topic as soon as it gets `Exists`, so the topic must be visible first.
            let existing =
                self.journal.state().topics.catalog.named(ctx.namespace, &declare.name).map(|topic| topic.id);
            let existing = existing.filter(|_| error == DeclareError::Exists);
            self.reply_with_topic(existing, ctx.holder, ticket, Reply::Declared(Err(error)));
        }
    }

    /// Sends a reply once the heads' catalog shows the topic state that the reply reflects.
    fn reply_with_topic(&mut self, id: Option<TopicId>, holder: HolderId, ticket: Ticket, reply: Reply) {
        if self.journal.has_failed() {
            self.journal.reply_now(holder, ticket, reply);
        } else if let Some(pending) = id.and_then(|id| self.placements.pending.get_mut(&id)) {
            pending.replies.push((holder, ticket, reply));
        } else if self.placements.catalog_changed {
            self.placements.after_catalog.push((holder, ticket, reply));
        } else {
            self.journal.reply_after(self.journal.state().topics.last_lsn, holder, ticket, reply);
        }
    }

    fn try_declare(&mut self, ctx: &Ctx, ticket: Ticket, declare: &DeclareTopic) -> Result<(), DeclareError> {
        if self.journal.has_failed() {
            return Err(DeclareError::LogFailed);
        }
        let (topics, next) = (&self.journal.state().topics, self.journal.state().partition_next);
        let shards = self.shards_for(ctx.namespace, &declare.name, &declare.settings);
        // An own topic skips a whole round of ids, so its moment does not change the shards of later partitions.
        let is_own = system::owns(ctx.namespace, &declare.name);
        let next = if is_own { next + u64::from(self.journal.config().shard_count) - 1 } else { next };
        let topic = Arc::new(cell::decide_declare(topics, next, shards, ctx, declare)?);
        self.journal
            .check_room(ctx, format_args!("topic {}", topic.name), topic.owner.as_ref(), Footprint::of_topic(&topic))
            .map_err(DeclareError::Full)?;
        let declared = Declared { topic: topic.id, partition_count: declare.partition_count };
        let reply = Reply::Declared(Ok(declared));
        if declare.validate_only {
            self.journal.reply_after(self.journal.state().topics.last_lsn, ctx.holder, ticket, reply);
            return Ok(());
        }
        if !self.journal.has_room() {
            return Err(match self.journal.note_no_room() {
                true => DeclareError::StorageFull,
                false => DeclareError::Overloaded { retry_after_ms: DELAY_MS_MAX as u32 },
            });
        }
        ctx.audit_values(format_args!("topic {}", topic.name), "created", &Values::between(None, shown(&topic)));
        let rows = rows_of(&topic, self.journal.config().shard);
        self.put_topic(None, topic, rows, (ctx.holder, ticket, reply));
        Ok(())
    }

    /// Returns the shards for a topic's new partitions. A topic that is known to exchange records with queues stays in
    /// the cell, which saves the outbox's second write.
    fn shards_for(&self, namespace: NamespaceId, name: &Arc<str>, settings: &TopicSettings) -> Range<u32> {
        let cell = self.journal.config().shard;
        let state = self.journal.state();
        let is_beside_queues = settings.is_queue
            || namespace == system::NAMESPACE
            || state.routes.named(namespace, name).is_some()
            || state.coordinators.values().any(|hosted| hosted.machine.awaits_topic(namespace, name));
        // Only the meta shard spreads topics, so that every sibling reconciles with a single home.
        if is_beside_queues || cell != ShardId::META {
            cell.0..cell.0 + 1
        } else {
            0..self.journal.config().shard_count
        }
    }

    pub(super) fn alter_topic(&mut self, ctx: &Ctx, ticket: Ticket, alter: &AlterTopic) {
        if let Err(error) = self.try_alter(ctx, ticket, alter) {
            // A client rereads the topic after `Changed`, so the change must be visible first.
            let changed = (error == AlterError::Changed).then_some(alter.topic);
            self.reply_with_topic(changed, ctx.holder, ticket, Reply::Altered(Err(error)));
        }
    }

    fn try_alter(&mut self, ctx: &Ctx, ticket: Ticket, alter: &AlterTopic) -> Result<(), AlterError> {
        if self.journal.has_failed() {
            return Err(AlterError::LogFailed);
        }
        let (topics, next) = (&self.journal.state().topics, self.journal.state().partition_next);
        let before = topics.get(alter.topic).cloned();
        let shards = match &before {
            Some(topic) if topic.is_beside_queues(self.journal.config().shard) => {
                self.shards_for(topic.namespace, &topic.name, &topic.settings)
            }
            _ => 0..self.journal.config().shard_count,
        };
        let topic = cell::decide_alter(topics, next, shards, ctx, alter)?;
        let more = Footprint::of_topic(&topic).beyond(before.as_deref().map(Footprint::of_topic).unwrap_or_default());
        self.journal
            .check_room(ctx, format_args!("topic {}", topic.name), topic.owner.as_ref(), more)
            .map_err(AlterError::Full)?;
        let reply = Reply::Altered(Ok(Altered { topic: topic.id, partition_count: alter.partition_count }));
        let is_same = before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &topic));
        if alter.validate_only || is_same {
            self.reply_with_topic(Some(topic.id), ctx.holder, ticket, reply);
            return Ok(());
        }
        if !self.journal.has_room() {
            return Err(match self.journal.note_no_room() {
                true => AlterError::StorageFull,
                false => AlterError::Overloaded { retry_after_ms: DELAY_MS_MAX as u32 },
            });
        }
        if let Some(before) = &before {
            let change = if before.settings == topic.settings { "added partitions" } else { "changed the settings" };
            let values = Values::between(shown(before), shown(&topic));
            ctx.audit_values(format_args!("topic {}", topic.name), change, &values);
        }
        let rows = self.missing_rows(&topic);
        self.put_topic(before, topic, rows, (ctx.holder, ticket, reply));
        Ok(())
    }

    /// Logs a topic and its new local partitions, and notifies its other shards. The reply waits for their
    /// confirmations.
    fn put_topic(
        &mut self,
        before: Option<Arc<Topic>>,
        topic: Arc<Topic>,
        rows: Vec<HostedRow>,
        reply: (HolderId, Ticket, Reply),
    ) {
        let mut entries = vec![Entry::TopicPut(topic.clone())];
        let hosted = hosted_of(&topic);
        if !rows.is_empty() || self.hosts_other_settings(&hosted) {
            entries.push(Entry::PartitionPut { hosted, rows });
        }
        let lsn = self.journal.log_group(entries);
        let placed = topic.partitions.iter().map(|placement| placement.shard);
        let others: BTreeSet<ShardId> = placed.filter(|shard| *shard != self.journal.config().shard).collect();
        self.placements.place_count += 1;
        let number = self.placements.place_count;
        for shard in &others {
            let message = ShardMessage::Place { epoch: self.journal.epoch(), number, topic: topic.clone() };
            self.journal.emit_after(lsn, Effect::Send { shard: *shard, message });
        }
        // With no sibling to wait for, publish at the end of this drain.
        if others.is_empty() {
            return self.catalog_changed(vec![reply]);
        }
        let pending = self.placements.pending.entry(topic.id);
        let pending =
            pending.or_insert_with(|| Pending { visible: before, unconfirmed: BTreeMap::new(), replies: Vec::new() });
        pending.replies.push(reply);
        for shard in others {
            pending.unconfirmed.insert(shard, number);
        }
    }

    /// True if this shard hosts the topic with different settings.
    fn hosts_other_settings(&self, hosted: &Hosted) -> bool {
        self.journal.state().hosted.get(&hosted.topic).is_some_and(|here| *here.hosted != *hosted)
    }

    /// The topic's partitions that are placed on this shard but do not exist yet.
    fn missing_rows(&self, topic: &Topic) -> Vec<HostedRow> {
        let mut rows = rows_of(topic, self.journal.config().shard);
        rows.retain(|row| self.journal.state().partitions.get(row.partition).is_none());
        rows
    }

    pub(super) fn delete_topic(&mut self, ctx: &Ctx, ticket: Ticket, id: TopicId) {
        let decided = if self.journal.has_failed() {
            Err(DeleteError::LogFailed)
        } else {
            cell::decide_delete(&self.journal.state().topics, ctx, id)
        };
        let topic = match decided {
            Ok(topic) => topic,
            Err(error) => {
                let after = if self.journal.has_failed() { Lsn(0) } else { self.journal.state().topics.last_lsn };
                return self.journal.reply_after(after, ctx.holder, ticket, Reply::Deleted(Err(error)));
            }
        };
        ctx.audit(format_args!("topic {}", topic.name), "deleted");
        let mut entries = vec![Entry::TopicDelete(id)];
        let mut by_shard: BTreeMap<ShardId, Vec<PartitionId>> = BTreeMap::new();
        for placement in topic.partitions.iter() {
            by_shard.entry(placement.shard).or_default().push(placement.partition);
        }
        if let Some(partitions) = by_shard.remove(&self.journal.config().shard) {
            entries.push(Entry::PartitionDrop { partitions });
        }
        let lsn = match topic.partitions.first() {
            Some(first) => self.journal.unbind_queue(first.partition, entries),
            None => self.journal.log_group(entries),
        };
        self.journal.subscribe(id, false);
        for (shard, partitions) in by_shard {
            self.journal.emit_after(lsn, Effect::Send { shard, message: ShardMessage::Unplace { partitions } });
        }
        let mut replies = self.placements.pending.remove(&id).map_or(Vec::new(), |pending| pending.replies);
        replies.push((ctx.holder, ticket, Reply::Deleted(Ok(()))));
        self.catalog_changed(replies);
    }

    /// Schedules a catalog update, followed by these replies.
    pub(super) fn catalog_changed(&mut self, replies: Vec<(HolderId, Ticket, Reply)>) {
        self.placements.catalog_changed = true;
        self.placements.after_catalog.extend(replies);
    }

    /// At the end of a drain, emits a changed catalog once it is durable, ahead of the replies that depend on it.
    pub(super) fn publish_catalog(&mut self) {
        if !std::mem::take(&mut self.placements.catalog_changed) {
            return;
        }
        self.announce_cells();
        let after = self.journal.state().topics.last_lsn;
        let mut catalog: Catalog = self.journal.state().topics.catalog.clone();
        for (id, pending) in &self.placements.pending {
            catalog.remove(*id);
            if let Some(topic) = &pending.visible {
                catalog.insert(topic.clone());
            }
        }
        self.journal.show_catalog(&catalog, after);
        if self.placements.shard_epochs.is_some() {
            self.journal.emit_after(after, Effect::Catalog(catalog));
        }
        for (holder, ticket, reply) in std::mem::take(&mut self.placements.after_catalog) {
            self.journal.reply_after(after, holder, ticket, reply);
        }
    }

    /// Sends changed namespace rows from the meta shard to every sibling, ahead of the catalog that shows the rows to
    /// heads.
    fn announce_cells(&mut self) {
        let cells = self.journal.state().topics.catalog.access.cells();
        if self.journal.config().shard != ShardId::META || cells.is_clone_of(&self.placements.cells) {
            return;
        }
        self.placements.cells = cells.clone();
        for shard in (1..self.journal.config().shard_count).map(ShardId) {
            let message = ShardMessage::Cells { epoch: self.journal.epoch(), cells: self.placements.cells.clone() };
            self.journal.emit_after(self.journal.state().topics.last_lsn, Effect::Send { shard, message });
        }
    }

    pub(super) fn message(&mut self, from: ShardId, message: ShardMessage) {
        if self.journal.has_failed() {
            return;
        }
        if let Some(epoch) = message.home_epoch() {
            if epoch < self.placements.home_epoch {
                return;
            }
            self.placements.home_epoch = epoch;
        }
        match message {
            ShardMessage::Cells { cells, .. } => self.placements.cells = cells,
            ShardMessage::Reconcile { topics, partition_next, .. } => {
                self.placements.placed_below = Some(partition_next);
                let named: BTreeSet<PartitionId> = topics
                    .iter()
                    .flat_map(|topic| rows_of(topic, self.journal.config().shard))
                    .map(|row| row.partition)
                    .collect();
                // The home knows nothing of the queues and topics of this shard's own cell.
                let state = self.journal.state();
                let placed = state.hosted.iter().filter(|(topic, _)| state.topics.get(**topic).is_none());
                let here = placed.flat_map(|(_, topic)| topic.partitions.iter().copied());
                let partitions: Vec<PartitionId> = here.filter(|id| !named.contains(id)).collect();
                // Log in chunks, because frames have a size limit.
                for partitions in partitions.chunks(PARTITIONS_PER_TOPIC_MAX as usize) {
                    self.journal.log(Entry::PartitionDrop { partitions: partitions.to_vec() });
                }
                topics.into_iter().for_each(|topic| self.place(&topic));
            }
            ShardMessage::Place { epoch, number, topic } => {
                self.place(&topic);
                let message = ShardMessage::Placed { epoch, number, topic: topic.id };
                self.journal.emit_after(self.journal.state().placement_lsn, Effect::Send { shard: from, message });
            }
            ShardMessage::Unplace { partitions } => {
                let here = |id: &PartitionId| self.journal.state().partitions.get(*id).is_some();
                let partitions: Vec<PartitionId> = partitions.into_iter().filter(here).collect();
                if !partitions.is_empty() {
                    self.journal.log(Entry::PartitionDrop { partitions });
                }
            }
            ShardMessage::Placed { epoch, number, topic } if epoch == self.journal.epoch() => {
                self.placed(from, number, topic)
            }
            ShardMessage::Placed { .. }
            | ShardMessage::Transfer { .. }
            | ShardMessage::Confirm { .. }
            | ShardMessage::Join { .. }
            | ShardMessage::JoinRefused { .. }
            | ShardMessage::Declared { .. }
            | ShardMessage::Stored { .. } => {}
            ShardMessage::Epoch { epoch } => {
                if self.learn_epoch(from, epoch) {
                    self.bring_up_to_date(from);
                }
            }
            ShardMessage::Resync { epoch } => {
                self.learn_epoch(from, epoch);
                self.bring_up_to_date(from);
            }
        }
    }

    /// Creates a topic's missing local partitions and updates the settings of the existing ones.
    fn place(&mut self, topic: &Topic) {
        if let (Some(below), Some(last)) = (&mut self.placements.placed_below, topic.partitions.last())
            && last.partition.issuer() == ShardId::META
        {
            *below = (*below).max(last.partition.0 + 1);
        }
        let hosted = hosted_of(topic);
        let rows = self.missing_rows(topic);
        if !rows.is_empty() || self.hosts_other_settings(&hosted) {
            self.journal.log(Entry::PartitionPut { hosted, rows });
        }
    }

    fn placed(&mut self, from: ShardId, number: u64, id: TopicId) {
        let Some(pending) = self.placements.pending.get_mut(&id) else { return };
        if pending.unconfirmed.get(&from) == Some(&number) {
            pending.unconfirmed.remove(&from);
        }
        if pending.unconfirmed.is_empty()
            && let Some(pending) = self.placements.pending.remove(&id)
        {
            self.catalog_changed(pending.replies);
        }
    }

    /// Returns true if the sibling's epoch has grown.
    fn learn_epoch(&mut self, from: ShardId, epoch: ShardEpoch) -> bool {
        let Some(epochs) = &self.placements.shard_epochs else { return false };
        let mut epochs: Vec<ShardEpoch> = epochs.to_vec();
        let Some(known) = epochs.get_mut(from.0 as usize).filter(|known| **known < epoch) else { return false };
        *known = epoch;
        let epochs: Arc<[ShardEpoch]> = epochs.into();
        self.placements.shard_epochs = Some(epochs.clone());
        self.journal.set_shard_epochs(epochs);
        self.placements.catalog_changed = true;
        true
    }

    pub(super) fn fail_pending(&mut self) {
        let pending = std::mem::take(&mut self.placements.pending);
        let replies = pending.into_values().flat_map(|pending| pending.replies);
        let replies: Vec<_> = replies.chain(std::mem::take(&mut self.placements.after_catalog)).collect();
        for (holder, ticket, reply) in replies {
            self.journal.reply_now(holder, ticket, log_failed(&reply));
        }
    }
}

/// The values of a topic in an audit line.
fn shown(topic: &Topic) -> impl Iterator<Item = (Arc<str>, Arc<str>)> {
    topic.settings.stored.iter().cloned().chain([("partitions".into(), topic.partitions.len().to_string().into())])
}

/// A topic's partitions on one shard.
fn rows_of(topic: &Topic, shard: ShardId) -> Vec<HostedRow> {
    let rows = topic.partitions.iter().enumerate().filter(|(_, placement)| placement.shard == shard);
    rows.map(|(index, placement)| HostedRow {
        partition: placement.partition,
        index: index as u32,
        epoch_base: placement.epoch_base,
    })
    .collect()
}
