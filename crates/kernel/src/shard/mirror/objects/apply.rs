// SPDX-License-Identifier: Apache-2.0
//! A mirror stores the primary's changes.
//!
//! Owns: the checks of a change against the mirror's state. Must not know: rounds, or the link.
//!
//! Invariants:
//! - A change changes only the caller's namespace, whichever ids the change names.
//! - A queue takes records only at its end, and a ledger only for exactly its records. A lost chunk stops the link.
//! - No unsettled record of a queue on another fork is deleted: such records become orphans.

use super::ReplicationOps;
use super::walk::Objects;
use crate::api::account::Account;
use crate::api::command::{Ctx, DeclareTopic};
use crate::api::coordinator::{KvPair, Mirroring};
use crate::api::error::DeclareError;
use crate::api::lease::QUEUE_GROUP;
use crate::api::origin::Origin;
use crate::api::queue::{Exchange, Lifetime, Queue, VOLATILE_FROM};
use crate::api::record_meta;
use crate::catalog::Topic;
use crate::format::v1::change::{Change, History, NamedBinding, QueueDefinition, QueueName};
use crate::format::v1::change::{QueueRecords, QueueRef, QueueState};
use crate::format::v1::entry::Entry;
use crate::ledger::group::{Delta, GroupLedger};
use crate::ledger::queue::{Ledger, Outcome, SettleReason};
use crate::limits::footprint::Footprint;
use crate::mirror::logs::{self, KeptFor};
use crate::mirror::state::{Error, TargetShard};
use crate::routing::Binding;
use crate::state::ledgers::{ENTRY_BYTES, LEDGER_BYTES};
use crate::state::replicated::ORPHANS_PREFIX;
use crate::state::routes::RouteChange;
use crate::tables::delay_counts::DelayCount;
use crate::tables::lineages::{Branch, Lineage};
use crate::tables::transactions::TransactionTable;
use bytes::Bytes;
use model::batch::{Batch, EMPTY_OFFSETS_MAX};
use model::partitioner::stable_hash;
use model::{LeaderEpoch, Now, Offset, PartitionId, TopicId};
use std::fmt::Display;
use std::sync::Arc;

/// The most offsets that may lie behind a queue's first unsettled record. Their settled set takes about 64 MiB.
const SPAN_MAX: u64 = 1 << 36;
/// An empty queue skips this many offsets at most, which takes 16,384 empty batches.
const SKIP_MAX: u64 = 1 << 44;
/// No queue has this id, so a delayed record for this id is dropped when it is due.
const NO_QUEUE: PartitionId = PartitionId(VOLATILE_FROM - 1);

fn out_of_step(name: &QueueName, fault: impl Display) -> Error {
    Error::OutOfStep(format!("queue {} {fault}", name.text))
}

impl ReplicationOps<'_> {
    pub(super) fn objects(&self, ctx: &Ctx) -> Objects<'_> {
        Objects { state: self.journal.state(), namespace: ctx.namespace }
    }

    pub(super) fn apply_change(&mut self, ctx: &Ctx, change: Change) -> Result<(), Error> {
        if self.objects(ctx).place(&change) == TargetShard::HomeShard && !self.is_home_shard(ctx.namespace) {
            return Err(Error::Malformed);
        }
        match change {
            Change::Routed(topic) => return self.put_routed(ctx, topic),
            Change::RoutedGone(name) => self.delete_routed(ctx, &name),
            Change::Topic { topic, partition_count, fork } => return self.put_topic(ctx, topic, partition_count, fork),
            Change::TopicGone { id, fork } => {
                if self.objects(ctx).topic(id).is_some() {
                    let why = self.why_kept(ctx, fork);
                    self.placements.with(self.journal).hide_topic(self.now, id, why);
                }
            }
            Change::Queue(definition) => return self.put_queue(ctx, definition),
            Change::QueueGone { name, fork, orphans_from } => self.retire_queue(ctx, &name, fork, orphans_from),
            Change::Bound(named) => return self.bind(ctx, &named),
            Change::Unbound(named) => {
                if let Some(binding) = self.objects(ctx).binding(&named).cloned() {
                    self.journal.change_routes(vec![RouteChange::Unbind(binding)]);
                }
            }
            Change::Records(queue, records) => return self.append(ctx, &queue, records),
            Change::Skip { queue, first, end } => return self.skip(ctx, &queue, first, end),
            Change::QueueState(queue, state) => return self.put_queue_state(ctx, &queue, state),
            Change::Ledger { topic, index, group, snapshot } => {
                if let Some(id) = self.objects(ctx).log_at(topic, index).map(|partition| partition.id) {
                    return self.put_ledger(ctx, id, &group, snapshot);
                }
            }
            Change::KvPair { which, pair, account } => return self.put_pair(ctx, which, pair, account),
            // The mirror has a message that the primary lacks. On the same fork, the mirror is merely behind. On
            // another fork, the primary may never have seen the message, so it is kept as an orphan.
            Change::Unseen { fork, .. } if fork == self.objects(ctx).fork() => {}
            Change::Unseen { which, key, .. } => return self.keep_message(ctx, which, &key),
            Change::UnseenDefinition { deletion, fork, mirror } => {
                return self.keep_definition(ctx, &deletion, fork, mirror);
            }
            Change::Fork(fork) => {
                let before = self.journal.state().lineages().branch(ctx.namespace);
                if before.fork != fork {
                    let salt = if before.salt == 0 { self.random(ctx.namespace, fork) } else { before.salt };
                    self.journal.log(Branch { salt, fork }.entry(ctx.namespace));
                }
            }
            Change::Stamp { stamp, .. } => {
                self.journal.log(stamp.peer_stamp(ctx.namespace));
            }
            Change::Has { .. }
            | Change::HasQueue(_)
            | Change::HasHoles(_)
            | Change::HasUser { .. }
            | Change::User { .. }
            | Change::Changed { .. } => return Err(Error::Malformed),
        }
        Ok(())
    }

    /// Checks the node's memory and the namespace's quotas. The owner's quota is skipped: the primary has checked it.
    pub(super) fn check_capacity(&self, ctx: &Ctx, object: impl Display, more: Footprint) -> Result<(), Error> {
        self.journal.check_capacity(ctx, object, None, more).map_err(Error::Full)
    }

    // Topics and routes.

    fn why_kept(&self, ctx: &Ctx, fork: u64) -> KeptFor {
        if self.objects(ctx).fork() == fork { KeptFor::Deletion } else { KeptFor::Orphans }
    }

    fn put_topic(&mut self, ctx: &Ctx, topic: Topic, partition_count: u32, fork: u64) -> Result<(), Error> {
        let Topic { id, name, settings, owner, .. } = topic;
        let why = self.why_kept(ctx, fork);
        let wanted = DeclareTopic { topic: id, name: name.clone(), partition_count, settings, validate_only: false };
        match self.placements.with(self.journal).put_mirrored_topic(self.now, ctx, &wanted, owner, Some(why)) {
            Ok(()) => self.queues.with(self.journal).subscribe_mirrored(ctx.namespace, &name),
            Err(logs::Error::Declare(DeclareError::Exists)) => return Err(Error::TopicIdTaken(name)),
            Err(logs::Error::Declare(DeclareError::Full(full))) => return Err(Error::Full(full)),
            Err(error) => return Err(Error::Unfit(format!("topic {name}: {error}"))),
        }
        Ok(())
    }

    fn put_routed(&mut self, ctx: &Ctx, mut topic: Exchange) -> Result<(), Error> {
        if topic.name.is_empty() {
            return Err(Error::Malformed);
        }
        let is_alike = |known: &&Arc<Exchange>| {
            known.settings.life == Lifetime::Durable && known.settings.kind == topic.settings.kind
        };
        let known = self.journal.state().routes.named(ctx.namespace, &topic.name).filter(is_alike).cloned();
        let before = known.as_deref().map(Footprint::of_exchange).unwrap_or_default();
        self.check_capacity(
            ctx,
            format_args!("exchange {}", topic.name),
            Footprint::of_exchange(&topic).beyond(before),
        )?;
        match known {
            Some(known) => topic.id = known.id,
            None => {
                self.delete_routed(ctx, &topic.name);
                while topic.id == TopicId::NONE || self.journal.state().routes.get(topic.id).is_some() {
                    let hash = stable_hash(&[&topic.id.0[..], &ctx.namespace.0.to_le_bytes()].concat());
                    topic.id.0[..8].copy_from_slice(&hash.to_le_bytes());
                }
            }
        }
        let name = topic.name.clone();
        self.journal.change_routes(vec![RouteChange::Put(ctx.namespace, Arc::new(topic))]);
        self.queues.with(self.journal).subscribe_mirrored(ctx.namespace, &name);
        Ok(())
    }

    fn delete_routed(&mut self, ctx: &Ctx, name: &Arc<str>) {
        if let Some(id) = self.journal.state().routes.named(ctx.namespace, name).map(|topic| topic.id) {
            self.journal.change_routes(vec![RouteChange::Delete(id)]);
        }
    }

    fn bind(&mut self, ctx: &Ctx, named: &NamedBinding) -> Result<(), Error> {
        let object = format_args!("a binding of exchange {}", named.source);
        let ends = self.objects(ctx).ends(named);
        let (source, destination) = ends.ok_or_else(|| Error::OutOfStep(format!("{object} lacks an end")))?;
        let router = self.journal.state().routes.router();
        let binding = Binding { source, destination, number: router.number_next(), ..Binding::clone(&named.binding) };
        let unfit = |error| Error::Unfit(format!("{object}: {error:?}"));
        if router.check(source, destination, &binding.key, &binding.arguments).map_err(unfit)? {
            return Ok(());
        }
        self.check_capacity(ctx, object, Footprint::of_binding(&binding))?;
        self.journal.change_routes(vec![RouteChange::Bind(Arc::new(binding))]);
        self.queues.with(self.journal).subscribe_mirrored(ctx.namespace, &named.source);
        Ok(())
    }

    // Queues.

    fn put_queue(&mut self, ctx: &Ctx, definition: QueueDefinition) -> Result<(), Error> {
        let QueueDefinition { queue, is_delay, lineage, generation, history } = definition;
        let name = QueueName { is_delay, text: queue.name.clone() };
        if name.text.is_empty() || (is_delay && name.text.starts_with(ORPHANS_PREFIX)) {
            return Err(Error::Malformed);
        }
        let objects = self.objects(ctx);
        let filed_under = objects.filed_under(is_delay);
        let known = objects.queue_named(&name);
        let before = known.and_then(|id| objects.queue(id));
        let before = before.map(|(_, live, _)| Footprint::of_queue(&name.text, &live.queue.settings));
        let more = Footprint::of_queue(&name.text, &queue.settings).beyond(before.unwrap_or_default());
        // A namespace's quota of queues does not count its delay queues.
        let more = if is_delay { Footprint { queue_count: 0, ..more } } else { more };
        self.check_capacity(ctx, format_args!("queue {}", name.text), more)?;
        let id = match history {
            History::Keeps => {
                let id = self.queue_of(ctx, &QueueRef { name, uid: lineage.uid })?.0;
                self.journal.log(Entry::QueuePut { namespace: filed_under, queue: Arc::new(Queue { id, ..queue }) });
                id
            }
            History::Replaces { orphans_from } => {
                self.retire_queue(ctx, &name, lineage.fork, orphans_from);
                let id = self.queues.with(self.journal).create_mirrored(filed_under, queue);
                id.ok_or_else(|| Error::Unfit(format!("queue {}: the shard has too many queues", name.text)))?
            }
        };
        let objects = self.objects(ctx);
        let count = objects.delay_count(id);
        let branch = objects.state.lineages().branch(ctx.namespace);
        if objects.lineage(id) != lineage {
            self.journal.log(lineage.received(id, branch));
        }
        if count.generation != generation {
            self.journal.log(DelayCount { generation, ..count }.entry(id));
        }
        Ok(())
    }

    fn retire_queue(&mut self, ctx: &Ctx, name: &QueueName, fork: u64, orphans_from: Option<u64>) {
        let objects = self.objects(ctx);
        let Some(id) = objects.queue_named(name) else { return };
        let own = objects.lineage(id);
        // Records below the end that both forks share are not orphans. This site knows that end if it made a forced
        // promotion itself, and then lost against the old primary.
        let shared_end = objects.state.lineages().shared_end(ctx.namespace, Lineage { fork, ..own });
        let orphans_from = orphans_from.or((own.fork != fork).then_some(0)).map(|from| from.max(shared_end));
        let mut queues = self.queues.with(self.journal);
        match orphans_from {
            Some(from) => queues.keep_orphans(ctx.namespace, id, from),
            None => queues.delete_mirrored(ctx.namespace, id),
        }
    }

    /// The id, the start and the end of the queue that a change names.
    fn queue_of(&self, ctx: &Ctx, queue: &QueueRef) -> Result<(PartitionId, u64, u64), Error> {
        let objects = self.objects(ctx);
        let id = objects.queue_named(&queue.name).filter(|id| objects.lineage(*id).uid == queue.uid);
        let (partition, ..) =
            id.and_then(|id| objects.queue(id)).ok_or_else(|| out_of_step(&queue.name, "is missing"))?;
        Ok((partition.id, partition.start.0, partition.next.0))
    }

    /// The id and the start of a queue that must end at `end`.
    fn queue_ending_at(&self, ctx: &Ctx, queue: &QueueRef, end: u64) -> Result<(PartitionId, u64), Error> {
        let (id, start, next) = self.queue_of(ctx, queue)?;
        if next != end {
            return Err(out_of_step(&queue.name, format_args!("ends at offset {next}, and not at {end}")));
        }
        Ok((id, start))
    }

    fn append(&mut self, ctx: &Ctx, queue: &QueueRef, records: QueueRecords) -> Result<(), Error> {
        let QueueRecords { first, lane, origin, arrival_ms, awaiting, mut batch } = records;
        let (id, _) = self.queue_ending_at(ctx, queue, first)?;
        if queue.name.is_delay {
            let local = |theirs: PartitionId| {
                let name = awaiting.iter().find(|(id, _)| *id == theirs).map(|(_, name)| name);
                name.and_then(|name| self.journal.state().queue_named(ctx.namespace, name)).unwrap_or(NO_QUEUE)
            };
            batch = record_meta::with_awaiting_queues(&batch, local).ok_or(Error::Malformed)?;
        }
        self.log_batch(id, (origin, lane), arrival_ms, &batch, first);
        self.queues.with(self.journal).recount(id);
        Ok(())
    }

    /// Advances a queue over offsets whose records are settled at the primary and were not sent. A queue's offsets must
    /// have no holes, so empty batches fill them and are settled at once.
    fn skip(&mut self, ctx: &Ctx, queue: &QueueRef, mut first: u64, end: u64) -> Result<(), Error> {
        let (id, start) = self.queue_ending_at(ctx, queue, first)?;
        if end.saturating_sub(start) > if start == first { SKIP_MAX } else { SPAN_MAX } {
            return Err(Error::Unfit(format!("queue {}: its oldest message lies too far back", queue.name.text)));
        }
        while first < end {
            let count = (end - first).min(EMPTY_OFFSETS_MAX.into());
            self.log_batch(id, (Origin::VERBATIM, 0), 0, &Batch::empty(count as u32), first);
            let ranges = vec![(first, first + count)];
            let outcome = Outcome::Settled { lane: 0, why: SettleReason::Filtered, ranges, bytes: 0 };
            self.journal.log(Entry::Outcome { queue: id, outcome });
            first += count;
        }
        Ok(())
    }

    pub(super) fn log_batch(
        &mut self,
        id: PartitionId,
        from: (Origin, u8),
        arrival_ms: u64,
        batch: &Batch,
        first: u64,
    ) {
        // Cap the arrival time at the local queue clock. After a restart, that clock resumes from the latest logged
        // time, so a fast clock at the other site would make records expire early here.
        let now = self.queues.with(self.journal).queue_time(self.now);
        let leader_epoch = LeaderEpoch(i32::try_from(self.journal.epoch().0).unwrap_or(i32::MAX));
        let arrival = Now { wall_ms: arrival_ms.min(now.wall_ms), ..now };
        self.journal.log_append(arrival, id, from, batch, (Offset(first), leader_epoch));
    }

    fn put_queue_state(&mut self, ctx: &Ctx, queue: &QueueRef, state: QueueState) -> Result<(), Error> {
        let QueueState { end, expires, delayed_count, ledger, group } = state;
        let (id, start) = self.queue_ending_at(ctx, queue, end)?;
        if !Ledger::covers(&ledger, start..end) {
            return Err(out_of_step(&queue.name, "lacks records that are unsettled at the home"));
        }
        self.queues.with(self.journal).replace_ledger(id, expires, ledger);
        let count = self.objects(ctx).delay_count(id);
        if count.waiting != delayed_count {
            self.journal.log(DelayCount { waiting: delayed_count, ..count }.entry(id));
        }
        self.put_ledger(ctx, id, &QUEUE_GROUP.into(), group)
    }

    // Ledgers and key-value pairs.

    /// Logs the difference between a group's ledger and the primary's snapshot.
    fn put_ledger(
        &mut self,
        ctx: &Ctx,
        id: PartitionId,
        group: &Arc<str>,
        snapshot: Option<Delta>,
    ) -> Result<(), Error> {
        let Some(partition) = self.journal.state().partitions.get(id) else { return Ok(()) };
        let known = partition.ledgers.as_ref().and_then(|ledgers| ledgers.get(group)).map(|hosted| &hosted.ledger);
        let Some(snapshot) = snapshot else {
            if known.is_some() {
                self.journal.log(Entry::LedgerDelete { partition: id, group: group.clone() });
            }
            return Ok(());
        };
        if snapshot.summary.frontier > partition.next.0 {
            return Err(Error::OutOfStep(format!("group {group} is ahead of the mirror's records")));
        }
        let mut wanted = GroupLedger::default();
        wanted.apply(&snapshot);
        wanted.trim(partition.start.0);
        // If this site was the primary before, its group may have read further than the new primary's. A delta cannot
        // remove entries beyond its own frontier, so such a ledger is deleted and written afresh.
        let is_ahead = known.is_some_and(|known| known.summary().frontier > snapshot.summary.frontier);
        let delta = wanted.changes_from(known.filter(|_| !is_ahead));
        if known.is_some_and(|known| delta.entries.is_empty() && delta.summary == *known.summary()) {
            return Ok(());
        }
        let more_count = wanted.entries().len().saturating_sub(known.map_or(0, |known| known.entries().len()));
        let more_bytes = more_count as u64 * ENTRY_BYTES + if known.is_none() { LEDGER_BYTES } else { 0 };
        let capacity = self.journal.ledger_capacity(ctx.principal.clone(), None);
        capacity.check(format_args!("group {group}"), more_bytes).map_err(Error::Full)?;
        let deletion = is_ahead.then(|| Entry::LedgerDelete { partition: id, group: group.clone() });
        let put = Entry::LedgerPut { partition: id, group: group.clone(), delta: Box::new(delta) };
        self.journal.log_group(deletion.into_iter().chain([put]).collect());
        Ok(())
    }

    fn put_pair(&mut self, ctx: &Ctx, which: u8, pair: KvPair, user: Option<Arc<str>>) -> Result<(), Error> {
        let objects = self.objects(ctx);
        let newer = || Error::Newer(format!("a note of coordinator {which}"));
        let machine = objects.state.store(which).ok_or_else(newer)?;
        let key: Bytes = objects.key_in(ctx.namespace, which, &pair.key).ok_or_else(newer)?;
        let pair = KvPair { key, ..pair };
        if !machine.knows(&pair.key, pair.value.as_deref()) {
            return Err(newer());
        }
        let is_placed = match machine.mirroring(&pair.key) {
            Mirroring::Partition(topic, index) => objects.log_at(topic, index).is_some(),
            _ => objects.owns_pair(which, &pair.key),
        };
        let before = machine.get(&pair.key);
        let clashes =
            || objects.state.machine::<TransactionTable>(which).is_some_and(|writers| !writers.fits_mirrored(&pair));
        if !is_placed || before == pair.value || clashes() {
            return Ok(());
        }
        let memory_bytes =
            |value: &Option<Bytes>| value.as_ref().map_or(0, |value| machine.pair_bytes(&pair.key, value));
        let capacity = self.journal.account_capacity(Some(&Account { namespace: ctx.namespace, user: None }), which);
        let more_bytes = memory_bytes(&pair.value).saturating_sub(memory_bytes(&before));
        capacity.check(format_args!("coordinator {which}"), more_bytes).map_err(Error::Full)?;

        let key = pair.key.clone();
        self.journal.log(Entry::KvPair { which, pair });
        self.journal.charge_pair(which, &key, &Account { namespace: ctx.namespace, user });
        if let Some(validator) = self.journal.config().validator.as_ref().filter(|it| it.coordinator() == which) {
            validator.forget(Some(ctx.namespace));
        }
        Ok(())
    }
}
