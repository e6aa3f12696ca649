// SPDX-License-Identifier: Apache-2.0
//! A shard's durable state, and the one function that changes it.
//!
//! Owns: partitions, hosted topics, the home shard catalog, routing state (`routes.rs`), id counters and
//! coordinator key-value pairs.
//! Must not know: clocks, settings, randomness, callers, or the durable mark.
//!
//! The live path and replay call the same [`State::apply`]. It cannot fail, because every entry is already decided.
//! [`State::check`] verifies that an entry read from disk fits the state.
//!
//! Invariants:
//!   1. Two states that applied the same entries have the same `hash`, wherever their batches are stored.
//!   2. A running capture (`capture.rs`) encodes each object before that object changes.

pub mod capture;
pub mod ledgers;
pub mod partition_moves;
pub mod queues;
pub(crate) mod replicated;
pub mod routes;
pub(crate) mod stored;
pub mod stores;
pub mod transactions;

use crate::api::coordinator::{Converter, Coordinator, KvPair, ShardChange, StateStore};
use crate::api::queue::VOLATILE_FROM;
use crate::auth::registry::{ACCESS, Registry};
use crate::auth::{Access, OriginalOf};
use crate::catalog::Catalog;
use crate::catalog::home_shard::Topics;
use crate::format::FormatError;
use crate::format::v1::checkpoint::ObjectKey;
use crate::format::v1::entry::{Append, Entry};
use crate::format::v1::object::{self, Object, PartitionObject};
use crate::ledger::live_queue::RefusingQueues;
use crate::ledger::queue::Outcome;
use crate::limits::footprint::Tally;
use crate::log::hosted::{Hosted, HostedRow};
use crate::log::partition::Partition;
use crate::log::producers;
use crate::log::tail::TailEntry;
use crate::log::transactions::Change;
use crate::mirror::SiteRole;
use crate::mirror::ancestry::Ancestry;
use crate::mirror::table::{SITES, SiteTable};
use crate::routing::Binding;
use crate::tables::account_usage::{ACCOUNT_USAGE, AccountUsage, Life, has_accounts};
use crate::tables::copy_positions::{COPY_HISTORIES, COPY_POSITIONS};
use crate::tables::delay_counts::{self, DELAY_COUNTS, DelayCount, DelayCounts};
use crate::tables::histories::{ANCESTRIES, Ancestries};
use crate::tables::kept::{self, KEPT_TRIMS};
use crate::tables::lineages::{self, LINEAGES};
use crate::tables::partition_moves::{INCOMING, OUTGOING, OWNERSHIPS};
use bytes::Bytes;
use capture::Changes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ledgers::LedgerIndex;
use model::{Lsn, NamespaceId, Offset, PartitionId, ProducerId, TopicId};
use queues::{QueueNames, SettingsInterner};
use routes::{RouteChange, Routes, RoutesChanged, RoutesWalk};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use stores::HostedStore;
use transactions::TransactionIndex;

/// Maximum leader epochs kept per partition; the first append after each start adds one. A query for an evicted epoch
/// gets the start of the oldest known epoch, which is never too low.
const EPOCHS_MAX: usize = 1_000;

/// Partitions by id, with hash lookup and ordered iteration.
#[derive(Debug)]
pub struct Partitions {
    by_id: HashMap<PartitionId, Box<Partition>, FixedState>,
    ids: BTreeSet<PartitionId>,
    /// The part of `ids` that belongs to topics.
    ids_of_topics: BTreeSet<PartitionId>,
}

impl Partitions {
    fn new() -> Partitions {
        Partitions {
            by_id: HashMap::with_hasher(FixedState::with_seed(0)),
            ids: BTreeSet::new(),
            ids_of_topics: BTreeSet::new(),
        }
    }

    #[inline]
    pub fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.by_id.get(&id).map(|partition| &**partition)
    }

    /// Like `get`, for a client's command: the partitions of a deleted topic do not exist, even while they are kept.
    /// Nor does a partition that has left for another shard: see [`State::location`].
    #[inline]
    pub fn served(&self, id: PartitionId) -> Option<&Partition> {
        self.get(id).filter(|partition| !partition.hosted.is_deleted() && !partition.has_left)
    }

    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.by_id.get_mut(&id).map(|partition| &mut **partition)
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Ids from `from` on, ascending.
    pub fn ids_from(&self, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        self.ids.range(from..).copied()
    }

    /// Like `ids_from`, without the partitions of queues.
    pub(crate) fn ids_of_topics_from(&self, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        self.ids_of_topics.range(from..).copied()
    }

    /// All partitions, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &Partition> {
        self.ids.iter().filter_map(|id| self.get(*id))
    }

    fn insert(&mut self, partition: Partition) {
        self.ids.insert(partition.id);
        if partition.queue.is_none() {
            self.ids_of_topics.insert(partition.id);
        }
        self.by_id.insert(partition.id, Box::new(partition));
    }

    fn remove(&mut self, id: PartitionId) -> Option<Box<Partition>> {
        self.ids.remove(&id);
        self.ids_of_topics.remove(&id);
        self.by_id.remove(&id)
    }
}

/// A topic with partitions on this shard.
#[derive(Debug)]
pub struct HostedTopic {
    pub hosted: Arc<Hosted>,
    pub partitions: BTreeSet<PartitionId>,
}

/// The result of applying all entries up to `applied`.
pub struct State {
    /// The last frame folded.
    pub applied: Lsn,
    pub partitions: Partitions,
    pub hosted: BTreeMap<TopicId, HostedTopic>,
    /// The home shard's topics, durable or not. Empty in a shard that is not a home shard.
    pub topics: Topics,
    /// The home shard's exchanges and bindings, including volatile ones.
    pub routes: Routes,
    /// The first unassigned partition id.
    pub partition_next: u64,
    /// The first unleased producer id.
    pub producer_next: u64,
    /// Queue time (`shard/queues/clock.rs`) of the latest append to any queue.
    pub queue_ms: u64,
    /// The tables and the coordinators, by [`StateStore::which`].
    pub stores: BTreeMap<u8, HostedStore>,
    /// The name index of durable queues.
    pub queue_names: QueueNames,

    // Volatile.
    /// A hosted topic has had a check since the start.
    has_hosted_checks: bool,
    /// The hosted topics that are deleted, but still recoverable.
    pub(crate) hosted_deleted: BTreeSet<TopicId>,
    /// Total size of the tail's batches, counting a shared batch once per partition.
    pub spread_bytes: u64,
    pub ledgers: LedgerIndex,
    pub transactions: TransactionIndex,
    pub queue_settings: SettingsInterner,
    pub(crate) refusing: RefusingQueues,
    /// The durable queues with a deduplication window.
    pub(crate) deduplicating: BTreeSet<PartitionId>,
    /// The memory of all queues, including the volatile queues.
    pub queue_tally: Tally,
    /// The newest tables of the meta shard. Their quotas limit new objects, and their denials stop dead letters.
    pub published_access: Arc<Access>,
    /// The names that this shard's coordinators reserve for copies. Known before any access tables arrive.
    pub originals: Arc<[OriginalOf]>,
    /// Maps a queue to the first partition of the topic with the same name, which also receives the queue's records.
    queue_logs: BTreeMap<PartitionId, PartitionId>,
    /// The placeholder topic of all queue partitions.
    no_topic: Arc<Hosted>,
    /// The last frame that created or dropped partitions. The next field is the last frame that leased producer ids.
    pub placement_lsn: Lsn,
    pub producer_ids_lsn: Lsn,
    /// Partitions changed by the frame being folded, once each.
    pub touched: Vec<PartitionId>,
    /// Producers by their indexed append time (`Producer::indexed_ms`). The real last append is never earlier.
    pub producers_idle: BTreeSet<(u64, PartitionId, ProducerId)>,
    pub producer_count: u64,
    /// Dropped partitions, which the shard cleans up once the drop is durable.
    pub dropped: Vec<Partition>,
    /// Segments whose files may be deleted once the entry is durable, and may be missing during replay.
    pub segments_gone: Vec<u64>,
    pub changes: Changes,
    pub(crate) followed: replicated::Followed,
}

impl State {
    pub fn new(catalog: Catalog, stores: Vec<HostedStore>) -> State {
        State {
            applied: Lsn(0),
            partitions: Partitions::new(),
            hosted: BTreeMap::new(),
            has_hosted_checks: false,
            hosted_deleted: BTreeSet::new(),
            partition_next: PartitionId::first_of(catalog.shard()).0,
            topics: Topics::new(catalog),
            routes: Routes::default(),
            producer_next: 0,
            queue_ms: 0,
            stores: stores.into_iter().map(|hosted| (hosted.store().which(), hosted)).collect(),
            queue_names: QueueNames::default(),
            spread_bytes: 0,
            ledgers: LedgerIndex::default(),
            transactions: TransactionIndex::default(),
            queue_settings: SettingsInterner::default(),
            refusing: RefusingQueues::default(),
            deduplicating: BTreeSet::new(),
            queue_tally: Tally::default(),
            published_access: Arc::default(),
            originals: Arc::default(),
            queue_logs: BTreeMap::new(),
            no_topic: queues::no_topic(),
            placement_lsn: Lsn(0),
            producer_ids_lsn: Lsn(0),
            touched: Vec::new(),
            segments_gone: Vec::new(),
            producers_idle: BTreeSet::new(),
            producer_count: 0,
            dropped: Vec::new(),
            changes: Changes::default(),
            followed: Default::default(),
        }
    }

    /// Applies one entry of frame `lsn`. Entries must arrive in log order.
    pub fn apply(&mut self, lsn: Lsn, entry: &Entry) {
        self.applied = lsn;
        if !self.followed.is_empty() {
            self.mark_entry(entry);
        }
        match entry {
            Entry::Append(append) => self.append(lsn, append),
            Entry::Share(share) => share.appends().for_each(|append| self.append(lsn, &append)),
            Entry::Trim { partition, before } => {
                if let Some(partition) = self.change(*partition, lsn) {
                    partition.start = partition.start.max((*before).min(partition.next));
                    if let Some(transactions) = &mut partition.transactions {
                        transactions.owe_nothing_before(partition.start);
                    }
                }
                self.forget_trimmed_epochs(*partition, lsn);
                self.trim_ledgers(*partition);
            }
            Entry::TopicPut(topic) => {
                // A salvaged topic can hold an id from another shard's range, which must not move this shard's counter.
                let ids = topic.partitions.iter().map(|placement| placement.partition);
                let next = ids.filter(|id| id.issuer() == self.topics.catalog.shard()).map(|id| id.0 + 1).max();
                self.partition_next = self.partition_next.max(next.unwrap_or(0));
                self.changes.topic(topic.id);
                self.topics.put(lsn, topic.clone());
                self.join(topic.namespace, &topic.name);
            }
            Entry::TopicDelete(topic) => {
                self.changes.topic(*topic);
                let gone = self.topics.get(*topic).cloned();
                self.topics.delete(lsn, *topic);
                if let Some(gone) = gone {
                    // Bindings identify a topic by its first partition.
                    if let Some(first) = gone.partitions.first() {
                        self.routes.queue_gone(first.partition, &mut self.changes.routes);
                    }
                    self.join(gone.namespace, &gone.name);
                }
                let mut forgotten = Vec::new();
                for (which, hosted) in &mut self.stores {
                    for key in hosted.store_mut().forget_topic(*topic) {
                        hosted.last_lsn = lsn;
                        self.changes.pair(*which, &key);
                        forgotten.push((*which, KvPair { key, value: None }));
                    }
                }
                for (which, pair) in &forgotten {
                    self.forget_account(*which, &pair.key);
                    self.mark_pair(*which, pair);
                }
            }
            Entry::PartitionPut { hosted, rows } => {
                self.placement_lsn = lsn;
                self.host(hosted, rows, lsn);
            }
            Entry::PartitionDrop { partitions } => {
                self.placement_lsn = lsn;
                partitions.iter().for_each(|partition| self.drop_partition(*partition));
            }
            Entry::PartitionState { partition, state } => self.replace_partition_state(lsn, *partition, state),
            Entry::SegmentsGone { numbers } => self.segments_gone.extend(numbers),
            Entry::ProducerIds { next } => {
                self.producer_ids_lsn = lsn;
                self.producer_next = self.producer_next.max(*next);
            }
            Entry::ProducerForget { partition, producer } => {
                let id = *partition;
                if let Some(partition) = self.change(id, lsn)
                    && let Some(known) = partition.producers.remove(*producer)
                {
                    self.producer_count -= 1;
                    self.producers_idle.remove(&(known.indexed_ms, id, *producer));
                }
            }
            Entry::Transactions { partition, change } => self.change_transactions(lsn, *partition, change),
            Entry::KvPair { which, pair } => {
                self.before_pair_change(*which, &pair.key);
                if let Some(hosted) = self.stores.get_mut(which) {
                    hosted.last_lsn = lsn;
                    self.changes.pair(*which, &pair.key);
                }
                if *which == KEPT_TRIMS
                    && let Some((id, _)) = kept::kept_from(pair)
                {
                    self.change(id, lsn);
                }
                self.fold_pair(lsn, *which, pair);
                self.count_pair(*which, pair);
            }
            Entry::QueuePut { namespace, queue } => self.put_queue(lsn, *namespace, queue),
            Entry::LedgerPut { partition, group, delta } => self.put_ledger(lsn, *partition, group, delta),
            Entry::LedgerDelete { partition, group } => self.delete_ledger(lsn, *partition, group),
            Entry::QueueDelete(id) => self.delete_queue(lsn, *id),
            Entry::QueueLedger { queue, expires, ledger } => self.replace_ledger(lsn, *queue, *expires, ledger),
            Entry::Outcome { queue, outcome } => self.fold_outcome(lsn, *queue, outcome),
            Entry::Route(change) => {
                self.routes.last_lsn = lsn;
                self.change_routes(change);
            }
        }
    }

    /// One of the kernel's own stores. `None` in offline tools, which keep the pairs without decoding them.
    pub(crate) fn machine<T: StateStore>(&self, which: u8) -> Option<&T> {
        (self.store(which)? as &dyn Any).downcast_ref()
    }

    pub(crate) fn machine_mut<T: StateStore>(&mut self, which: u8) -> Option<&mut T> {
        (self.stores.get_mut(&which)?.store_mut() as &mut dyn Any).downcast_mut()
    }

    /// The table or the coordinator with this number.
    pub fn store(&self, which: u8) -> Option<&dyn StateStore> {
        self.stores.get(&which).map(HostedStore::store)
    }

    pub(crate) fn coordinator(&self, which: u8) -> Option<&dyn Coordinator> {
        self.stores.get(&which)?.coordinator()
    }

    pub(crate) fn coordinators(&self) -> impl Iterator<Item = &dyn Coordinator> {
        self.stores.values().filter_map(HostedStore::coordinator)
    }

    pub(crate) fn coordinators_mut(&mut self) -> impl Iterator<Item = &mut dyn Coordinator> {
        self.stores.values_mut().filter_map(HostedStore::coordinator_mut)
    }

    pub(crate) fn converters(&self) -> impl Iterator<Item = &dyn Converter> {
        self.coordinators().filter_map(Coordinator::as_converter)
    }

    /// The site statuses and the gaps that this shard knows, durable or not.
    #[inline]
    pub fn sites(&self) -> &SiteTable {
        self.topics.catalog.sites()
    }

    /// The role that this shard obeys. The hidden twin of a namespace has that namespace's role.
    #[inline]
    pub fn site_role(&self, namespace: NamespaceId) -> SiteRole {
        self.sites().role(namespace)
    }

    pub(crate) fn is_namespace_deleted(&self, namespace: NamespaceId) -> bool {
        self.published_access.is_namespace_deleted(namespace)
    }

    pub(crate) fn account_usage(&self) -> Option<&AccountUsage> {
        self.machine(ACCOUNT_USAGE)
    }

    pub(crate) fn account_usage_mut(&mut self) -> Option<&mut AccountUsage> {
        self.machine_mut(ACCOUNT_USAGE)
    }

    /// Enters a key-value pair into the holdings, or removes the pair with its account.
    fn count_pair(&mut self, which: u8, KvPair { key, value }: &KvPair) {
        let Some(store) = self.store(which).filter(|_| has_accounts(which)) else { return };
        let bytes = value.as_ref().map(|value| store.pair_bytes(key, value));
        let Some(account_usage) = self.account_usage_mut() else { return };
        if let Some(bytes) = bytes {
            account_usage.put(which, Life::Durable, key, bytes);
        } else if account_usage.remove(which, Life::Durable, key).is_some() {
            self.changes.pair(ACCOUNT_USAGE, &AccountUsage::key(which, key));
        }
    }

    /// Removes the account of a pair that [`StateStore::forget_topic`] has removed. A running capture has taken such a
    /// store at its cut, but may still need the account.
    fn forget_account(&mut self, which: u8, key: &Bytes) {
        debug_assert!(!self.has_independent_pairs(which), "a running capture would miss a pair of store {which}");
        self.before_pair_change(which, key);
        self.count_pair(which, &KvPair { key: key.clone(), value: None });
    }

    /// Applies a routing change. Volatile changes have no entry and call this directly.
    pub fn change_routes(&mut self, change: &RouteChange) {
        self.routes.apply(change, &mut self.changes.routes);
        if let RouteChange::Put(namespace, exchange) = change {
            self.join(*namespace, &exchange.name);
        }
    }

    /// Links the partitioned topic `name` to the exchange and the queue of the same name. Its log then receives
    /// their records too.
    fn join(&mut self, namespace: NamespaceId, name: &Arc<str>) {
        let log = self.topics.catalog.routed_log(namespace, name);
        if let Some(queue) = self.queue_named(namespace, name) {
            self.join_queue(queue, log);
        }
        if let Some(exchange) = self.routes.named(namespace, name).map(|exchange| exchange.id) {
            self.routes.set_log(exchange, log);
        }
    }

    /// False if no record of this namespace can meet a check in this shard.
    #[inline]
    pub(crate) fn may_check(&self, namespace: NamespaceId) -> bool {
        self.has_hosted_checks || self.routes.has_had_checks || self.topics.has_checks(namespace)
    }

    /// Selects the partitions whose topics have a term index.
    pub fn indexed(&self, ids: impl Iterator<Item = PartitionId>) -> BTreeSet<PartitionId> {
        ids.filter(|id| self.partitions.get(*id).is_some_and(|partition| partition.hosted.is_indexed)).collect()
    }

    /// Removes the bindings of a deleted queue.
    pub(crate) fn queue_unbound(&mut self, id: PartitionId) {
        self.routes.queue_gone(id, &mut self.changes.routes);
    }

    fn append(&mut self, lsn: Lsn, append: &Append) {
        let Some(partition) = self.change(append.partition, lsn) else { return };
        let header = &append.header;
        let last_delta = header.last_offset_delta.max(0) as u32;
        let entry = TailEntry::new(header.base_offset, last_delta, lsn, append.pos, header.bytes as u32);
        partition.tail.push_back(entry);
        partition.tail_bytes += u64::from(entry.bytes);
        partition.next = entry.end();
        if let Some(live) = &mut partition.queue {
            let first = entry.base.0;
            let count = last_delta + 1;
            let bytes = u64::from(append.value_bytes);
            live.expires |= append.expires;
            // Queues need neither leader epochs nor producer windows.
            live.ledger.apply(&Outcome::Appended { lane: append.lane, first, count, bytes });
            self.queue_ms = self.queue_ms.max(append.appended_ms);
            self.spread_bytes += u64::from(entry.bytes);
            return;
        }
        if partition.epochs.last().is_none_or(|(epoch, _)| *epoch < header.leader_epoch) {
            let surplus = (partition.epochs.len() + 1).saturating_sub(EPOCHS_MAX);
            let known = partition.epochs[surplus..].iter().copied();
            partition.epochs = known.chain([(header.leader_epoch, header.base_offset)]).collect();
        }
        let is_new = producers::record(&mut partition.producers, header, append.appended_ms);
        self.spread_bytes += u64::from(entry.bytes);
        if is_new {
            self.producer_count += 1;
            self.producers_idle.insert((append.appended_ms, append.partition, header.producer_id));
        }
        if header.transactional()
            && let Some(partition) = self.partitions.get_mut(append.partition)
            && let Some(transactions) = &mut partition.transactions
        {
            transactions.append(header, append.marker);
            self.transactions.changed(partition);
        }
    }

    /// A partition about to be changed by frame `lsn`.
    fn change(&mut self, id: PartitionId, lsn: Lsn) -> Option<&mut Partition> {
        let partition = self.partitions.by_id.get_mut(&id)?;
        self.changes.before_change(partition);
        if partition.last_lsn != lsn {
            partition.last_lsn = lsn;
            self.touched.push(id);
            if !self.followed.is_empty() {
                self.followed.mark_partition(partition);
            }
        }
        Some(partition)
    }

    fn host(&mut self, hosted: &Arc<Hosted>, rows: &[HostedRow], lsn: Lsn) {
        rows.iter().for_each(|row| self.leave_other_topic(row.partition, hosted.topic));
        self.changes.hosted(hosted.topic);
        self.track_hosted(hosted);
        let topic = self
            .hosted
            .entry(hosted.topic)
            .or_insert_with(|| HostedTopic { hosted: hosted.clone(), partitions: BTreeSet::new() });
        topic.hosted = hosted.clone();
        for row in rows {
            topic.partitions.insert(row.partition);
            match self.partitions.get_mut(row.partition) {
                Some(partition) => {
                    self.changes.before_change(partition);
                    (partition.index, partition.epoch_base) = (row.index, row.epoch_base);
                }
                None => {
                    let mut partition = Partition::new(hosted.clone(), *row);
                    partition.last_lsn = lsn;
                    // Appends in this same frame must become visible with the frame.
                    self.touched.push(row.partition);
                    self.changes.made(&mut partition);
                    self.partitions.insert(partition);
                }
            }
        }
        // Settings are shared by all of the topic's partitions here.
        let mut arrived = Vec::new();
        for id in &topic.partitions {
            if let Some(partition) = self.partitions.by_id.get_mut(id) {
                arrived.extend((partition.hosted.namespace != hosted.namespace).then_some(*id));
                partition.hosted = hosted.clone();
            }
        }
        // A link asks only for changed partitions, and must not overlook the records of a restored topic.
        for id in arrived {
            self.change(id, lsn);
            let ledgers = self.partitions.get(id).and_then(|partition| partition.ledgers.as_deref());
            let groups: Vec<Arc<str>> = ledgers.into_iter().flat_map(BTreeMap::keys).cloned().collect();
            groups.iter().for_each(|group| self.mark_ledger(id, group, 0));
        }
    }

    fn track_hosted(&mut self, hosted: &Hosted) {
        self.has_hosted_checks |= hosted.check.is_some();
        if hosted.is_deleted() {
            self.hosted_deleted.insert(hosted.topic);
        } else {
            self.hosted_deleted.remove(&hosted.topic);
        }
    }

    /// Takes a partition out of its topic, if a mirror sets the partition aside into the topic `to`.
    fn leave_other_topic(&mut self, id: PartitionId, to: TopicId) {
        if let Some(from) = self.partitions.get(id).map(|partition| partition.hosted.topic).filter(|from| *from != to) {
            self.leave_topic(id, from);
        }
    }

    fn leave_topic(&mut self, id: PartitionId, topic: TopicId) {
        if let Some(hosted) = self.hosted.get_mut(&topic) {
            hosted.partitions.remove(&id);
            if hosted.partitions.is_empty() {
                self.changes.hosted(topic);
                self.hosted.remove(&topic);
                self.hosted_deleted.remove(&topic);
                self.forget_copy_positions(topic);
            }
        }
    }

    /// Keeps the epoch that contains the partition's start, and all later epochs.
    ///
    /// The epochs after a stored ancestry stay too. Without them, the ancestry's last history would seem to have
    /// written their offsets. A link may know better, because it also learns the histories that a full log cannot
    /// store, and its mirror would then take its own records for orphans.
    fn forget_trimmed_epochs(&mut self, id: PartitionId, lsn: Lsn) {
        let Some(partition) = self.partitions.get(id) else { return };
        let begun_count = partition.epochs.partition_point(|(_, first)| *first <= partition.start);
        if begun_count <= 1 {
            return;
        }
        // Read the pair's bytes, because salvage keeps this table undecoded.
        let stored = self.store(ANCESTRIES).and_then(|store| store.get(&Ancestries::pair(&id, None).key));
        let stored_epoch = stored.and_then(|bytes| Ancestry::decode(&bytes)).map(|ancestry| ancestry.epoch);
        let stored_count = partition.epochs.partition_point(|(epoch, _)| stored_epoch.is_none_or(|it| *epoch <= it));
        if let Some(partition) = self.change(id, lsn) {
            partition.epochs = partition.epochs[stored_count.min(begun_count - 1)..].into();
        }
    }

    fn drop_partition(&mut self, id: PartitionId) {
        let Some(mut partition) = self.partitions.remove(id) else { return };
        self.changes.dropped(&mut partition);
        self.unindex(&mut partition);
        self.spread_bytes -= partition.tail_bytes;
        let removal = Ancestries::pair(&id, None);
        if let Some(ancestries) = self.stores.get_mut(&ANCESTRIES).filter(|it| it.store().get(&removal.key).is_some()) {
            ancestries.store_mut().apply(&removal);
            self.changes.pair(ANCESTRIES, &removal.key);
        }
        self.leave_topic(id, partition.hosted.topic);
        self.dropped.push(*partition);
    }

    /// Takes a partition's ledgers, transactions and producers out of the shard's sums.
    fn unindex(&mut self, partition: &mut Partition) {
        self.ledgers.forget(partition);
        self.transactions.forget(partition);
        self.producer_count -= partition.producers.len() as u64;
        for (producer, known) in partition.producers.iter() {
            self.producers_idle.remove(&(known.indexed_ms, partition.id, producer));
        }
    }

    /// Only a home shard sees the deletion of a topic, but every shard with a partition has positions.
    fn forget_copy_positions(&mut self, topic: TopicId) {
        for which in [COPY_POSITIONS, COPY_HISTORIES] {
            let Some(positions) = self.stores.get_mut(&which) else { continue };
            for key in positions.store_mut().forget_topic(topic) {
                self.changes.pair(which, &key);
                self.forget_account(which, &key);
            }
        }
    }

    /// Checks that a replayed entry fits the current state. Bytes with a valid checksum can still come from another
    /// WAL.
    pub fn check(&self, entry: &Entry) -> Result<(), FormatError> {
        match entry {
            Entry::Append(Append { partition: id, header, pos, .. }) => {
                let damaged = |why: String| FormatError::damaged(u64::from(*pos), why);
                let partition = self.partitions.get(*id);
                let partition = partition.ok_or_else(|| damaged(format!("append to unknown partition {id}")))?;
                let base = header.base_offset;
                let next = partition.next;
                if base != next {
                    return Err(damaged(format!("append to partition {id} at offset {base}, where {next} comes next")));
                }
                Ok(())
            }
            Entry::Share(share) => share.appends().try_for_each(|append| {
                self.check_queue(append.partition)?;
                self.check(&Entry::Append(append))
            }),
            Entry::PartitionState { partition, state }
                if self.partitions.get(*partition).and(object::decode_state(*partition, state)).is_none() =>
            {
                Err(FormatError::damaged(0, format!("partition {partition} is unknown, or its state is malformed")))
            }
            Entry::LedgerPut { partition, .. } if self.partitions.get(*partition).is_none() => {
                Err(FormatError::damaged(0, format!("ledger on unknown partition {partition}")))
            }
            Entry::Transactions { partition: id, change } => match (self.partitions.get(*id), change) {
                (Some(partition), Change::PendingFeed { from }) if *from >= partition.next => {
                    Err(FormatError::damaged(0, format!("partition {id} owes records beyond its end")))
                }
                (Some(_), _) => Ok(()),
                (None, _) => Err(FormatError::damaged(0, format!("transaction on unknown partition {id}"))),
            },
            Entry::KvPair { which, .. } => self.check_coordinator(*which),
            Entry::QueuePut { queue, .. } if queue.id.0 >= VOLATILE_FROM => {
                Err(FormatError::damaged(0, format!("queue {} has a volatile id", queue.id)))
            }
            Entry::QueueDelete(id) | Entry::Outcome { queue: id, .. } | Entry::QueueLedger { queue: id, .. } => {
                self.check_queue(*id)
            }
            _ => Ok(()),
        }
    }

    fn check_queue(&self, id: PartitionId) -> Result<(), FormatError> {
        let is_queue = self.partitions.get(id).is_some_and(|partition| partition.queue.is_some());
        let why = || format!("outcome for unknown queue {id}");
        if is_queue { Ok(()) } else { Err(FormatError::damaged(0, why())) }
    }

    fn check_coordinator(&self, which: u8) -> Result<(), FormatError> {
        match self.stores.contains_key(&which) {
            true => Ok(()),
            false => Err(FormatError::Newer { feature: format!("coordinator {which}") }),
        }
    }

    /// Passes a key-value pair to its store, and to that store's follower.
    fn fold_pair(&mut self, lsn: Lsn, which: u8, pair: &KvPair) {
        if which == DELAY_COUNTS {
            let (queue, DelayCount { generation, .. }) = delay_counts::read(pair);
            if self.machine::<DelayCounts>(which).is_some_and(|all| all.of(queue).generation != generation) {
                self.coordinators_mut().for_each(|each| each.observe(ShardChange::Purged { queue, generation }));
            }
        }
        if which == LINEAGES
            && let Some(change) = lineages::change_in(pair)
        {
            self.coordinators_mut().for_each(|each| each.observe(change));
        }
        let Some(hosted) = self.stores.get_mut(&which) else { return };
        let copies = |hosted: &HostedStore| hosted.coordinator().map_or_else(Vec::new, |it| it.copies(&pair.key));
        let copies_before = copies(hosted);
        hosted.store_mut().apply(pair);
        let copies_after = copies(hosted);
        if copies_before != copies_after {
            self.topics.replace_copies(lsn, &copies_before, &copies_after);
        }
        let follower = hosted.properties.follower;
        if which == ACCESS
            && let Some(access) = self.machine(ACCESS).map(Registry::access)
        {
            self.topics.set_access(lsn, access);
        }
        if which == KEPT_TRIMS
            && let Some((id, from)) = kept::kept_from(pair)
            && let Some(partition) = self.partitions.get_mut(id)
        {
            partition.kept_from = from;
        }
        if which == INCOMING {
            self.placement_lsn = lsn;
        }
        if matches!(which, OUTGOING | OWNERSHIPS) {
            self.follow_move(lsn, pair);
        }
        if which == SITES {
            self.topics.catalog.fold_site_pair(pair);
            self.topics.last_lsn = lsn;
        }
        if let Some(follower) = follower.and_then(|which| self.stores.get_mut(&which)?.coordinator_mut()) {
            follower.observe(ShardChange::Followed(pair));
        }
    }

    /// Loads one checkpoint object. Call before applying any entry.
    pub fn load(&mut self, object: Object) -> Result<(), FormatError> {
        match object {
            Object::Meta { partition_next, producer_next, queue_ms } => {
                (self.partition_next, self.producer_next) = (partition_next, producer_next);
                self.queue_ms = queue_ms;
            }
            Object::Topic(topic) => self.topics.put(Lsn(0), Arc::new(topic)),
            Object::Hosted(hosted) => {
                self.track_hosted(&hosted);
                let hosted = HostedTopic { hosted: Arc::new(hosted), partitions: BTreeSet::new() };
                self.hosted.insert(hosted.hosted.topic, hosted);
            }
            Object::Partition(object) => self.load_partition(object)?,
            Object::Aborted(id, page) => self.load_aborted(id, page),
            Object::Spill { .. } | Object::Compacted(..) => {}
            Object::KvPair { which, key, value } => {
                self.check_coordinator(which)?;
                let pair = KvPair { key: key.into(), value: Some(value.into()) };
                self.count_pair(which, &pair);
                self.fold_pair(Lsn(0), which, &pair);
            }
            Object::Exchange(namespace, exchange) => self.load_route(RouteChange::Put(namespace, Arc::new(exchange))),
            // Both ends are already loaded, because objects are sorted by kind.
            Object::Binding(binding) => {
                let user = self.routes.shared_user(&binding).or(binding.user);
                self.load_route(RouteChange::Bind(Arc::new(Binding { user, ..binding })));
            }
        }
        Ok(())
    }

    /// Reserves capacity for a checkpoint's partitions and queues, to avoid rehashing during the load.
    pub(crate) fn reserve(&mut self, partition_count: usize, queue_count: usize) {
        self.partitions.by_id.reserve(partition_count);
        self.queue_names.reserve(queue_count);
    }

    fn load_route(&mut self, change: RouteChange) {
        self.routes.apply(&change, &mut RoutesChanged::default());
        if let RouteChange::Put(namespace, exchange) = change {
            self.join(namespace, &exchange.name);
        }
    }

    fn load_partition(&mut self, object: PartitionObject) -> Result<(), FormatError> {
        let id = object.row.partition;
        let topic = object.topic;
        if let Some(queue) = object.queue {
            let mut partition = Partition::new(self.no_topic.clone(), object.row);
            (partition.start, partition.next) = (object.start, object.next);
            self.ledgers.load(&mut partition, &object.ledgers);
            return self.load_queue(queue, partition);
        }
        let not_there = || FormatError::damaged(0, format!("partition {id} belongs to unknown topic {topic}"));
        let topic = self.hosted.get_mut(&topic).ok_or_else(not_there)?;
        topic.partitions.insert(id);
        let partition = Partition::new(topic.hosted.clone(), object.row);
        self.insert_loaded(partition, object);
        Ok(())
    }

    /// Gives a topic's partition its stored state, and enters that state into the shard's sums.
    fn insert_loaded(&mut self, mut partition: Partition, object: PartitionObject) {
        let id = partition.id;
        (partition.start, partition.next) = (object.start, object.next);
        self.ledgers.load(&mut partition, &object.ledgers);
        (partition.epochs, partition.producers) = (object.epochs.into(), object.producers);
        if let Some(transactions) = object.transactions {
            self.transactions.load(&mut partition, *transactions);
        }
        self.producer_count += partition.producers.len() as u64;
        let idle = &mut self.producers_idle;
        partition.producers.each_mut(|producer, known| {
            known.indexed_ms = known.last_ms;
            idle.insert((known.last_ms, id, producer));
        });
        self.partitions.insert(partition);
    }

    /// Hashes all durable state in a canonical order that is independent of the state's history.
    pub fn hash(&self) -> u64 {
        let mut hasher = FixedState::with_seed(1).build_hasher();
        self.each_object(&mut |key, value| {
            hasher.write_u8(key.kind);
            hasher.write_usize(key.key.len());
            hasher.write(&key.key);
            hasher.write_usize(value.len());
            hasher.write(&value);
        });
        hasher.write_u64(self.applied.0);
        hasher.finish()
    }

    /// Every object, as a base checkpoint would hold it, by kind and key.
    pub fn objects(&self) -> Vec<(ObjectKey, Vec<u8>)> {
        let mut objects = Vec::new();
        self.each_object(&mut |key, value| objects.push((key, value)));
        objects.sort();
        objects
    }

    fn each_object(&self, take: &mut dyn FnMut(ObjectKey, Vec<u8>)) {
        take(object::key_meta(), object::encode_meta(self.partition_next, self.producer_next, self.queue_ms));
        for topic in self.topics.all() {
            take(object::key_topic(topic.id), object::encode_topic(topic));
        }
        for (id, topic) in &self.hosted {
            take(object::key_hosted(*id), object::encode_hosted(&topic.hosted));
        }
        for partition in self.partitions.iter() {
            take(object::key_partition(partition.id), object::encode_partition(partition, true));
            object::aborted_pages(partition, Offset(0)).for_each(|(key, page)| take(key, page));
        }
        RoutesWalk::of(&self.routes).next(usize::MAX, &mut |survivor| {
            let (key, value) = capture::written_route(&survivor);
            take(key, value);
        });
        for (which, hosted) in &self.stores {
            for (key, value) in capture::pairs_of(hosted.store()) {
                take(object::key_pair(*which, &key), value.to_vec());
            }
        }
    }
}
