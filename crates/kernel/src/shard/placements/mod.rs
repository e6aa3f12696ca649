// SPDX-License-Identifier: Apache-2.0
//! Creates, changes and deletes topics across the shards that own their partitions.
//!
//! Owns: the home's side: pending confirmations, and publishing the catalog. A topic's *home* is its namespace's home
//! shard. `hosting.rs` has the side of a partition's owner, and `siblings.rs` repairs lost messages.
//! Must not know: how messages travel. They arrive in order, or one side restarts, or the driver sends `Resync`.
//!
//! A new or changed topic becomes visible, and its command is answered, once the topic and all its partitions are
//! durable. Until then heads see the old topic. A message leaves only once its cause is durable, so a crash never
//! revokes something that a sibling acted on.
//!
//! Placements are idempotent and need no outbox. When either side starts, the home shard sends the sibling its topics
//! (`Reconcile`). The sibling creates missing partitions, updates settings and drops unlisted partitions.
//!
//! A `Placed` repeats the epoch and number of its `Place`, so no confirmation is mistaken for a later one.
//!
//! In a bucket, a sibling can be without an owner for any length of time. A reply that has waited for [`WAIT_MS_MAX`]
//! then says that the outcome is unknown. The change stays pending, and becomes visible once the sibling confirms it.

mod hosting;
mod mirrored;
mod orders;
mod recoverable;
mod siblings;

use crate::api::command::{Ack, AlterTopic, Command, Ctx, DeclareTopic, Owner, TopicSettings};
use crate::api::deduplication;
use crate::api::effect::{Effect, ShardMessage};
use crate::api::error::{AlterError, DeclareError, DeleteError, violation};
use crate::api::lease::Source;
use crate::api::reply::{Altered, Declared, Reply, log_failed};
use crate::api::system;
use crate::auth::home_shards::HomeShards;
use crate::auth::{Principal, Sources};
use crate::catalog::choice::Choice;
use crate::catalog::pools::ShardTable;
use crate::catalog::{Catalog, Topic, home_shard};
use crate::format::v1::entry::Entry;
use crate::format::v1::object::hosted_of;
use crate::journal::Journal;
use crate::limits::backpressure::DELAY_MS_MAX;
use crate::limits::footprint::Footprint;
use crate::log::hosted::{Hosted, HostedRow};
use crate::log::lineage;
use crate::mirror::SiteRole;
use crate::mirror::logs::KeptFor;
use crate::mirror::table::Scope;
use crate::tables::partition_moves::{HOME_STAGES, HomeStage, MoveRecord};
use crate::tables::table::Table;
use crate::telemetry::refusal::Values;
use hosting::Home;
use model::format::Format;
use model::planted::{Bug, planted};
use model::{ConnectionId, Lsn, NamespaceId, Now, PartitionId, RequestId, ShardId, TopicId};
use siblings::CatchUp;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A reply waits this long for other shards. The time covers two take-overs, like a command's wait for its own shard.
const WAIT_MS_MAX: u64 = 10_000;

/// The topic changes that wait for other shards or for publication.
#[derive(Debug)]
pub(super) struct Placements {
    /// The namespace rows that the meta shard announced last.
    home_shards: HomeShards,
    shards: ShardTable,
    has_greeted: bool,
    homes: BTreeMap<ShardId, Home>,
    catch_up: CatchUp,
    /// The number of the last `Place`.
    place_count: u64,
    /// Topics whose partitions or settings are not all confirmed.
    pending: BTreeMap<TopicId, Pending>,
    /// Each [`Pending::until_us`] with its topic, in ascending order. The topic may have been confirmed since.
    deadlines: VecDeque<(u64, TopicId)>,
    /// The end of this drain must publish the catalog, followed by the replies in `after_catalog`.
    catalog_changed: bool,
    after_catalog: Vec<(ConnectionId, RequestId, Reply)>,
    /// The replies that wait for every pending topic of their namespace.
    until_shown: Vec<(NamespaceId, (ConnectionId, RequestId, Reply))>,
    requests: BTreeMap<Scope, orders::OrderCheck>,
    /// The sources of copies at the end of the last drain.
    sources: Sources,
    /// The monotonic time of the next sweep (`recoverable.rs`).
    sweep_us: u64,
    /// A deletion has left work for `shard/partition_moves/`.
    are_moves_due: bool,
}

#[derive(Debug, Default)]
struct Pending {
    /// The version that heads still see. `None` for a new topic.
    visible: Option<Arc<Topic>>,
    /// The number of the `Place` that each sibling must still confirm.
    unconfirmed: BTreeMap<ShardId, u64>,
    replies: Vec<(ConnectionId, RequestId, Reply)>,
    /// The monotonic time at which the replies stop waiting. The oldest reply sets the deadline for all.
    until_us: Option<u64>,
}

/// The placements with a borrowed journal.
pub(super) struct PlacementOps<'a> {
    placements: &'a mut Placements,
    journal: &'a mut Journal,
}

impl Placements {
    pub(super) fn new(shard_count: u32, sources: Sources) -> Placements {
        Placements {
            home_shards: HomeShards::default(),
            shards: ShardTable::new(shard_count),
            has_greeted: false,
            homes: BTreeMap::new(),
            catch_up: CatchUp::default(),
            place_count: 0,
            pending: BTreeMap::new(),
            deadlines: VecDeque::new(),
            catalog_changed: false,
            after_catalog: Vec::new(),
            until_shown: Vec::new(),
            requests: BTreeMap::new(),
            sources,
            sweep_us: 0,
            are_moves_due: false,
        }
    }

    pub(super) fn with<'a>(&'a mut self, journal: &'a mut Journal) -> PlacementOps<'a> {
        PlacementOps { placements: self, journal }
    }

    /// A sibling has confirmed subscriptions, for which its placements may have waited.
    pub(super) fn track_subscribed(&mut self, shard: ShardId) {
        self.catch_up.track_confirmation(shard);
    }

    pub(super) fn home_shard_of(&self, namespace: NamespaceId) -> Option<ShardId> {
        self.home_shards.get(namespace)
    }

    /// True until every owner has confirmed the topic's latest change.
    pub(super) fn is_pending(&self, topic: TopicId) -> bool {
        self.pending.contains_key(&topic)
    }

    pub(super) fn shards(&self) -> &ShardTable {
        &self.shards
    }

    #[inline]
    pub(super) fn take_moves_due(&mut self) -> bool {
        std::mem::take(&mut self.are_moves_due)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.deadlines.front().map(|(until_us, _)| *until_us)
    }
}

impl PlacementOps<'_> {
    /// Tells whether this shard may decide the command.
    pub(super) fn owns(&self, ctx: &Ctx, command: &Command) -> bool {
        match command.owner() {
            Owner::Addressee => !(self.journal.config().is_in_bucket && self.awaits_placement(command)),
            Owner::Meta => self.journal.config().shard == ShardId::META,
            Owner::HomeShard => self.placements.home_shards.get(ctx.namespace) == Some(self.journal.config().shard),
        }
    }

    /// True if the command names a partition whose placement may not have arrived yet. After a take-over, a home shard
    /// publishes its topics at once, possibly before it reaches this shard. Answering `NotFound` would tell the client
    /// that the topic was deleted.
    fn awaits_placement(&self, command: &Command) -> bool {
        let awaits = |partition| self.placements.may_be_placed_later(self.journal, partition);
        match command {
            Command::Publish(publish) => awaits(publish.partition),
            Command::PublishIf { publish, .. } => awaits(publish.partition),
            Command::Read(read) => awaits(read.partition),
            Command::Locate(locate) => awaits(locate.partition),
            Command::Find(find) => awaits(find.partition),
            Command::Trim(trim) | Command::TrimRecoverably { trim, .. } => awaits(trim.partition),
            Command::Acquire(acquire) => {
                acquire.sources.iter().any(|source| matches!(source, Source::Partition(id) if awaits(*id)))
            }
            Command::Ledgers(manage) => manage.partitions.iter().any(|id| awaits(*id)),
            _ => false,
        }
    }

    fn is_meta(&self) -> bool {
        self.journal.config().shard == ShardId::META
    }

    pub(super) fn declare_topic(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, declare: &DeclareTopic) {
        let result = self.try_declare(ctx, request_id, declare);
        let id = self.journal.state().topics.catalog.named(ctx.namespace, &declare.name).map(|topic| topic.id);
        if let Err(error) = result {
            // A client may use the topic as soon as it gets `Exists`, so the topic must be visible first.
            let existing = id.filter(|_| error == DeclareError::Exists);
            self.reply_with_topic(existing, ctx.connection, request_id, Reply::Declared(Err(error)));
        }
        if let Some(id) = id {
            self.limit_wait(now, id);
        }
    }

    /// Sets the deadline for the replies that wait for a topic's siblings.
    ///
    /// The shards of a data directory fail only together. There a long wait means a slow disk, which refuses nothing.
    fn limit_wait(&mut self, now: Now, id: TopicId) {
        if self.journal.config().is_in_bucket
            && let Some(pending) = self.placements.pending.get_mut(&id)
            && pending.until_us.is_none()
            && !pending.replies.is_empty()
        {
            let until_us = now.mono_us_after_ms(WAIT_MS_MAX);
            pending.until_us = Some(until_us);
            self.placements.deadlines.push_back((until_us, id));
        }
    }

    /// Answers the replies that have waited too long as in doubt.
    pub(super) fn handle_timeout(&mut self, now: Now) {
        let Placements { deadlines, pending, .. } = &mut *self.placements;
        while let Some((until_us, id)) = deadlines.pop_front_if(|(until_us, _)| *until_us <= now.mono_us) {
            let Some(pending) = pending.get_mut(&id).filter(|pending| pending.until_us == Some(until_us)) else {
                continue;
            };
            pending.until_us = None;
            for (connection, request_id, reply) in std::mem::take(&mut pending.replies) {
                self.journal.reply_now(connection, request_id, log_failed(&reply));
            }
        }
    }

    /// Sends a reply once the heads' catalog shows the topic state that the reply reflects.
    fn reply_with_topic(&mut self, id: Option<TopicId>, connection: ConnectionId, request_id: RequestId, reply: Reply) {
        if self.journal.has_failed() {
            self.journal.reply_now(connection, request_id, reply);
        } else if let Some(pending) = id.and_then(|id| self.placements.pending.get_mut(&id)) {
            pending.replies.push((connection, request_id, reply));
        } else if self.placements.catalog_changed {
            self.placements.after_catalog.push((connection, request_id, reply));
        } else {
            self.journal.reply_after(self.journal.state().topics.last_lsn, connection, request_id, reply);
        }
    }

    fn try_declare(&mut self, ctx: &Ctx, request_id: RequestId, declare: &DeclareTopic) -> Result<(), DeclareError> {
        if self.journal.has_failed() {
            return Err(DeclareError::LogFailed);
        }
        let topics = &self.journal.state().topics;
        let next = self.journal.state().partition_next;
        // One of the broker's own topics uses up a whole round of ids, one for each shard. That way, the time of its
        // creation does not change which shards later partitions get.
        let is_own = system::owns(ctx.namespace, &declare.name);
        let next = if is_own { next + u64::from(self.journal.config().shard_count) - 1 } else { next };
        // A topic's deduplication ids live on the home shard, which can tell a publisher only its own offsets. A topic
        // with more partitions is spread all the same, for the sake of its Kafka producers.
        let is_beside_ids =
            declare.partition_count == 1 && deduplication::window_ms(&declare.settings.stored).is_some();
        let is_beside_queues = self.belongs_beside_queues(ctx.namespace, &declare.name, &declare.settings);
        let choice = self.choice(ctx.namespace, next, is_beside_ids || is_beside_queues);
        let topic = Arc::new(home_shard::decide_declare(topics, &choice, ctx, declare)?);
        let originals = &self.journal.state().originals;
        if topic.settings.sources().next().is_none() && !ctx.principal.may_omit_sources(originals, &topic.name) {
            return Err(DeclareError::Denied);
        }
        self.check_ack(None, &topic).map_err(DeclareError::Setting)?;
        self.journal
            .check_capacity(
                ctx,
                format_args!("topic {}", topic.name),
                topic.owner.as_ref(),
                Footprint::of_topic(&topic),
            )
            .map_err(DeclareError::Full)?;
        let declared = Declared { topic: topic.id, partition_count: declare.partition_count };
        let reply = Reply::Declared(Ok(declared));
        if declare.validate_only {
            self.journal.reply_after(self.journal.state().topics.last_lsn, ctx.connection, request_id, reply);
            return Ok(());
        }
        if !self.journal.has_capacity() {
            return Err(match self.journal.track_no_capacity() {
                true => DeclareError::StorageFull,
                false => DeclareError::Overloaded { retry_after_ms: DELAY_MS_MAX as u32 },
            });
        }
        warn_of_unreachable_limit(&topic);
        ctx.audit_values(format_args!("topic {}", topic.name), "created", &Values::between(None, shown(&topic)));
        let rows = rows_of(&topic, self.journal.config().shard);
        self.put_topic(None, topic, rows, Some((ctx.connection, request_id, reply)));
        Ok(())
    }

    /// Checks that a topic may switch to [`Ack::Written`]. A topic that has the setting already keeps it, even after a
    /// migration to a bucket, where it has no effect.
    fn check_ack(&self, before: Option<&Topic>, after: &Topic) -> Result<(), &'static str> {
        let config = self.journal.config();
        if after.settings.ack() == Ack::Synced || before.is_some_and(|before| before.settings.ack() == Ack::Written) {
            Ok(())
        } else if config.is_in_bucket {
            Err(violation::ACK_IN_BUCKET)
        } else if config.format.allows(Format::V4) {
            Ok(())
        } else {
            Err(violation::ACK_FORMAT)
        }
    }

    fn choice(&self, namespace: NamespaceId, partition_next: u64, prefers_home_shard: bool) -> Choice<'_> {
        let site_status = self.journal.state().sites().site_status(namespace);
        let own_base = lineage::epoch_base(site_status.term) + self.journal.state().epoch_floor();
        Choice {
            epoch_base: if site_status.role == SiteRole::Primary { own_base } else { 0 },
            shards: &self.placements.shards,
            home_shard: self.journal.config().shard,
            partition_next,
            prefers_home_shard: prefers_home_shard || !self.may_spread(),
            has_pools: self.journal.config().format.allows(Format::V4),
        }
    }

    /// True if a topic is known to exchange records with queues. Placing such a topic on the home shard saves the extra
    /// write through the outbox.
    fn belongs_beside_queues(&self, namespace: NamespaceId, name: &Arc<str>, settings: &TopicSettings) -> bool {
        let state = self.journal.state();
        settings.is_queue
            || namespace == system::NAMESPACE
            || state.routes.named(namespace, name).is_some()
            || state.converters().any(|converter| converter.awaits_topic(namespace, name))
    }

    pub(super) fn alter_topic(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, alter: &AlterTopic) {
        if let Err(error) = self.try_alter(ctx, request_id, alter) {
            // A client rereads the topic after `Changed`, so the change must be visible first.
            let changed = (error == AlterError::Changed).then_some(alter.topic);
            self.reply_with_topic(changed, ctx.connection, request_id, Reply::Altered(Err(error)));
        }
        self.limit_wait(now, alter.topic);
    }

    fn try_alter(&mut self, ctx: &Ctx, request_id: RequestId, alter: &AlterTopic) -> Result<(), AlterError> {
        if self.journal.has_failed() {
            return Err(AlterError::LogFailed);
        }
        let topics = &self.journal.state().topics;
        let next = self.journal.state().partition_next;
        let before = topics.get(alter.topic).cloned();
        let prefers_home_shard = before.as_ref().is_some_and(|topic| {
            topic.is_beside_queues(self.journal.config().shard)
                && self.belongs_beside_queues(topic.namespace, &topic.name, &topic.settings)
        });
        let topic =
            home_shard::decide_alter(topics, &self.choice(ctx.namespace, next, prefers_home_shard), ctx, alter)?;
        self.check_ack(before.as_deref(), &topic).map_err(AlterError::Setting)?;
        let more = Footprint::of_topic(&topic).beyond(before.as_deref().map(Footprint::of_topic).unwrap_or_default());
        self.journal
            .check_capacity(ctx, format_args!("topic {}", topic.name), topic.owner.as_ref(), more)
            .map_err(AlterError::Full)?;
        let reply = Reply::Altered(Ok(Altered { topic: topic.id, partition_count: alter.partition_count }));
        let is_same = before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &topic));
        if alter.validate_only || is_same {
            self.reply_with_topic(Some(topic.id), ctx.connection, request_id, reply);
            return Ok(());
        }
        if !self.journal.has_capacity() {
            return Err(match self.journal.track_no_capacity() {
                true => AlterError::StorageFull,
                false => AlterError::Overloaded { retry_after_ms: DELAY_MS_MAX as u32 },
            });
        }
        if let Some(before) = &before {
            warn_of_unreachable_limit(&topic);
            let change = if before.settings == topic.settings { "added partitions" } else { "changed the settings" };
            let values = Values::between(shown(before), shown(&topic));
            ctx.audit_values(format_args!("topic {}", topic.name), change, &values);
        }
        let rows = self.missing_rows(&topic);
        self.put_topic(before, topic, rows, Some((ctx.connection, request_id, reply)));
        Ok(())
    }

    /// Logs a topic and its new local partitions, and notifies its other shards. The reply waits for their
    /// confirmations.
    fn put_topic(
        &mut self,
        before: Option<Arc<Topic>>,
        topic: Arc<Topic>,
        rows: Vec<HostedRow>,
        reply: Option<(ConnectionId, RequestId, Reply)>,
    ) {
        let others = self.journal.state().shards_to_notify(&topic);
        self.subscribe_new_owners(before.as_deref(), &topic, &others);
        let mut entries = vec![Entry::TopicPut(topic.clone())];
        let hosted = hosted_of(&topic);
        if !rows.is_empty() || self.hosts_other_settings(&hosted) {
            entries.push(Entry::PartitionPut { hosted, rows });
        }
        let lsn = self.journal.log_group(entries);
        self.placements.place_count += 1;
        let number = self.placements.place_count;
        for shard in &others {
            if !self.placements.catch_up.is_current(*shard) {
                self.placements.catch_up.is_due = true;
                continue;
            }
            let message = ShardMessage::Place { epoch: self.journal.epoch(), number, topic: topic.clone() };
            self.journal.emit_after(lsn, Effect::Send { shard: *shard, message });
        }
        // With no sibling to wait for, publish at the end of this drain.
        if others.is_empty() {
            return self.catalog_changed(Vec::from_iter(reply));
        }
        let pending = self.placements.pending.entry(topic.id);
        let pending = pending.or_insert_with(|| Pending { visible: before, ..Pending::default() });
        pending.replies.extend(reply);
        for shard in others {
            pending.unconfirmed.insert(shard, number);
        }
    }

    /// Subscribes the home shard to a topic on the shards that get their first partition of the topic,
    /// if bindings need that.
    fn subscribe_new_owners(&mut self, before: Option<&Topic>, topic: &Topic, owners: &[ShardId]) {
        let old = before.map_or_else(Vec::new, |before| before.owners_beside(self.journal.config().shard));
        let new: Vec<ShardId> = owners.iter().copied().filter(|shard| old.binary_search(shard).is_err()).collect();
        if new.is_empty() || topic.namespace.is_hidden() || planted(Bug::NewOwnerNotSubscribed) {
            return;
        }
        if self.journal.outbox().feeds(topic.id) {
            self.journal.send_subscription(topic.id, true, &new);
        } else if old.is_empty() && self.belongs_beside_queues(topic.namespace, &topic.name, &topic.settings) {
            // This topic would normally stay on the home shard, where its bindings need no subscription. A shard pool
            // has placed partitions elsewhere, so those shards must now feed the home shard.
            self.journal.subscribe(topic, true);
        } else {
            return;
        }
        for shard in new {
            self.placements.catch_up.await_subscription(shard, self.journal.last_transfer());
        }
    }

    /// True if this shard hosts the topic with different settings.
    fn hosts_other_settings(&self, hosted: &Hosted) -> bool {
        self.journal.state().hosted.get(&hosted.topic).is_some_and(|here| *here.hosted != *hosted)
    }

    /// The topic's partitions that are placed on this shard but do not exist yet, or that a mirror has changed.
    fn missing_rows(&self, topic: &Topic) -> Vec<HostedRow> {
        let mut rows = rows_of(topic, self.journal.config().shard);
        rows.retain(|row| {
            self.journal.state().partitions.get(row.partition).is_none_or(|here| {
                let is_changed =
                    here.epoch_base < row.epoch_base || (topic.namespace.is_hidden() && here.hosted.topic != topic.id);
                is_changed && !here.has_left
            })
        });
        rows
    }

    pub(super) fn delete_topic(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, id: TopicId) {
        let decided = if self.journal.has_failed() {
            Err(DeleteError::LogFailed)
        } else {
            home_shard::decide_delete(&self.journal.state().topics, ctx, id)
        };
        let topic = match decided {
            Ok(topic) => topic,
            Err(error) => {
                let after = if self.journal.has_failed() { Lsn(0) } else { self.journal.state().topics.last_lsn };
                return self.journal.reply_after(after, ctx.connection, request_id, Reply::Deleted(Err(error)));
            }
        };
        ctx.audit(format_args!("topic {}", topic.name), "deleted");
        let reply = (ctx.connection, request_id, Reply::Deleted(Ok(())));
        // Unchecked: no right is lifted. The broker deletes only what has expired, or what a deleted vhost leaves.
        if ctx.principal == Principal::System || !self.journal.keeps_deleted(ctx.namespace) {
            if self.journal.config().recoverable_ms > 0 && self.journal.is_space_short(ctx.namespace) {
                self.report_early_end(ctx.namespace, &topic.name);
            }
            return self.remove_topic(id, Some(reply));
        }
        // As in `remove_topic`, no reply waits for the other shards.
        let mut replies = self.placements.pending.remove(&id).map_or(Vec::new(), |pending| pending.replies);
        replies.push(reply);
        self.hide_topic(now, id, KeptFor::Recovery);
        self.placements.sweep_us = 0;
        self.catalog_changed(replies);
    }

    /// Deletes a topic with its partitions on all shards. The reply follows the catalog.
    pub(super) fn remove_topic(&mut self, id: TopicId, reply: Option<(ConnectionId, RequestId, Reply)>) {
        let Some(topic) = self.journal.state().topics.get(id).cloned() else { return };
        let mut entries = vec![Entry::TopicDelete(id)];
        let mut by_shard: BTreeMap<ShardId, Vec<PartitionId>> = BTreeMap::new();
        for placement in topic.partitions.iter() {
            by_shard.entry(placement.shard).or_default().push(placement.partition);
            if self.journal.state().rows::<MoveRecord>().contains_key(&placement.partition) {
                let pair = Table::<HomeStage>::pair(&placement.partition, Some(&HomeStage::Deleted));
                entries.push(Entry::KvPair { which: HOME_STAGES, pair });
                self.placements.are_moves_due = true;
            }
        }
        if let Some(partitions) = by_shard.remove(&self.journal.config().shard) {
            entries.push(Entry::PartitionDrop { partitions });
        }
        let lsn = match topic.partitions.first() {
            Some(first) => self.journal.unbind_queue(first.partition, entries),
            None => self.journal.log_group(entries),
        };
        self.journal.subscribe(&topic, false);
        for (shard, partitions) in by_shard {
            self.journal.emit_after(lsn, Effect::Send { shard, message: ShardMessage::Unplace { partitions } });
        }
        let mut replies = self.placements.pending.remove(&id).map_or(Vec::new(), |pending| pending.replies);
        replies.extend(reply);
        self.catalog_changed(replies);
    }

    /// Returns true if this drain has changed the sources of any copy, and then schedules a catalog update.
    /// Also writes [`Sources::to_store`] into the topics. A mirror gets those settings from the primary site.
    pub(super) fn follow_sources(&mut self) -> bool {
        let sources = &self.journal.state().topics.catalog.sources;
        if sources.is_clone_of(&self.placements.sources) || self.journal.has_failed() {
            return false;
        }
        let after = sources.clone();
        let before = std::mem::take(&mut self.placements.sources);
        for ((namespace, name), sources) in after.to_store(&before) {
            let state = self.journal.state();
            let Some(topic) = state.topics.catalog.named(namespace, &name).cloned() else { continue };
            let settings = topic.settings.with_sources(sources);
            if settings != topic.settings && state.site_role(namespace) == SiteRole::Primary {
                let changed = Arc::new(Topic { settings, ..Topic::clone(&topic) });
                self.put_topic(Some(topic), changed, Vec::new(), None);
            }
        }
        self.placements.sources = self.journal.state().topics.catalog.sources.clone();
        self.placements.catalog_changed = true;
        true
    }

    /// Schedules a catalog update, followed by these replies.
    pub(super) fn catalog_changed(&mut self, replies: Vec<(ConnectionId, RequestId, Reply)>) {
        self.placements.catalog_changed = true;
        self.placements.after_catalog.extend(replies);
    }

    /// At the end of a drain, emits a changed catalog once it is durable, ahead of the replies that depend on it.
    pub(super) fn publish_catalog(&mut self) {
        if self.placements.catch_up.is_due && self.placements.has_greeted && !self.journal.has_failed() {
            self.catch_up();
        }
        if !std::mem::take(&mut self.placements.catalog_changed) {
            return;
        }
        self.release_shown();
        self.announce_home_shards();
        let after = self.journal.state().topics.last_lsn;
        let mut catalog: Catalog = self.journal.state().topics.catalog.clone();
        for (id, pending) in &self.placements.pending {
            catalog.remove(*id);
            if let Some(topic) = &pending.visible {
                catalog.insert(topic.clone());
            }
        }
        self.journal.show_catalog(&catalog, after);
        if self.placements.has_greeted {
            self.journal.emit_after(after, Effect::Catalog(catalog));
        }
        for (connection, request_id, reply) in std::mem::take(&mut self.placements.after_catalog) {
            self.journal.reply_after(after, connection, request_id, reply);
        }
    }

    /// Sends changed namespace rows from the meta shard to every sibling, ahead of the catalog that shows the rows to
    /// heads.
    fn announce_home_shards(&mut self) {
        let home_shards = self.journal.state().topics.catalog.access.home_shards();
        if self.journal.config().shard != ShardId::META || home_shards.is_clone_of(&self.placements.home_shards) {
            return;
        }
        self.placements.home_shards = home_shards.clone();
        for shard in (1..self.journal.config().shard_count).map(ShardId) {
            let message = ShardMessage::HomeShards {
                epoch: self.journal.epoch(),
                home_shards: self.placements.home_shards.clone(),
            };
            self.journal.emit_after(self.journal.state().topics.last_lsn, Effect::Send { shard, message });
        }
    }

    pub(super) fn message(&mut self, from: ShardId, message: ShardMessage) {
        if self.journal.has_failed() {
            return;
        }
        if message.home_epoch().is_some_and(|epoch| !self.admits_order(from, epoch)) {
            return;
        }
        match message {
            ShardMessage::HomeShards { home_shards, .. } => self.placements.home_shards = home_shards,
            ShardMessage::Reconcile { topics, partition_next, .. } => self.reconcile(from, partition_next, &topics),
            ShardMessage::Place { epoch, number, topic } => {
                self.place(from, &topic);
                let message = ShardMessage::Placed { epoch, number, topic: topic.id };
                self.journal.emit_after(self.journal.state().placement_lsn, Effect::Send { shard: from, message });
            }
            ShardMessage::Unplace { partitions } => self.unplace(partitions),
            ShardMessage::Placed { epoch, number, topic } if epoch == self.journal.epoch() => {
                self.placed(from, number, topic)
            }
            ShardMessage::Placed { .. }
            | ShardMessage::Transfer { .. }
            | ShardMessage::Confirm { .. }
            | ShardMessage::Join { .. }
            | ShardMessage::JoinRefused { .. }
            | ShardMessage::Obey { .. }
            | ShardMessage::Obeyed { .. }
            | ShardMessage::QueueFull { .. }
            | ShardMessage::AbortTransaction { .. }
            | ShardMessage::RemoteRead(_)
            | ShardMessage::RemoteRecords(..)
            | ShardMessage::Expired(_)
            | ShardMessage::Unread(_)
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

    /// Stops waiting for the target of a failed move. That shard may be down, which must not block the topic's changes.
    pub(super) fn excuse_target(&mut self, topic: &Topic, target: ShardId) {
        let number = self.placements.pending.get(&topic.id).and_then(|pending| pending.unconfirmed.get(&target));
        if let Some(&number) = number.filter(|_| !self.journal.state().shards_to_notify(topic).contains(&target)) {
            self.placed(target, number, topic.id);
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

    pub(super) fn fail_pending(&mut self) {
        let pending = std::mem::take(&mut self.placements.pending);
        let replies = pending.into_values().flat_map(|pending| pending.replies);
        let replies = replies.chain(self.placements.until_shown.drain(..).map(|(_, reply)| reply));
        let replies: Vec<_> = replies.chain(std::mem::take(&mut self.placements.after_catalog)).collect();
        for (connection, request_id, reply) in replies {
            self.journal.reply_now(connection, request_id, log_failed(&reply));
        }
    }
}

/// Many topics of other brokers allow far larger batches than they ever get, so such a limit is no reason to refuse.
fn warn_of_unreachable_limit(topic: &Topic) {
    let bytes_max = model::limits::BATCH_BYTES_MAX;
    let wanted = topic.settings.in_force().find(|(name, _)| *name == "max.message.bytes");
    if wanted.is_some_and(|(_, value)| value.trim().parse().is_ok_and(|bytes: usize| bytes > bytes_max)) {
        let topic = &*topic.name;
        tracing::warn!(topic, "max.message.bytes is accepted, but batches above {bytes_max} bytes are refused");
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
