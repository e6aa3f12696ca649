// SPDX-License-Identifier: Apache-2.0
//! The home shard's decisions about transactions (Kafka's transaction coordinator).
//!
//! | function | Kafka's request | effect |
//! |---|---|---|
//! | `init_producer` | InitProducerId | issues the producer id and epoch, together a `ProducerIdAndEpoch` |
//! | `join` | AddPartitionsToTxn, AddOffsetsToTxn | opens the transaction, and adds partitions |
//! | `stage` | TxnOffsetCommit | gives a coordinator changes that count only after a commit |
//! | `end` | EndTxn | commits or aborts |
//!
//! There is no PrepareCommit state. The frame with the outcome also holds the markers for this shard's partitions, and
//! a durable message (a *transfer*) for each other shard (a *sibling*) of the transaction. The outbox delivers those
//! messages even after a crash. `kernel/src/journal/write/markers.rs` writes the markers.
//!
//! Owns: the frame of each decision, and the replies that wait for other shards.
//! Must not know: any protocol, or what a coordinator stages.
//!
//! ```text
//! join:  one frame { the partition's key-value pair, Step::Open here or in the outbox }
//! end:   one frame { the outcome, the coordinators' pairs, Step::End here or in the outbox } -> reply
//! ```
//! `maintenance.rs` has the timeouts and the lists, and `joins.rs` the side of a partition's owner.
//!
//! Invariants:
//! 1. Every open entry of a partition has an open transaction here, or an end in the outbox.
//! 2. All markers and staged pairs of a transaction have one outcome, because they share one frame.
//! 3. A commit or an abort is never refused for lack of outbox capacity or declared memory.

mod joins;
mod maintenance;

pub(super) use joins::Joins;

use crate::api::account::Account;
use crate::api::command::{Command, Ctx};
use crate::api::coordinator::StateStore;
use crate::api::error::{CoordinatorError, TransactionalIdError};
use crate::api::live_state::Arrival;
use crate::api::reply::Reply;
use crate::api::transaction::{
    Answer, InTransaction, Marker, NAME_BYTES_MAX, PARTITIONS_MAX, ProducerIdAndEpoch, Request, Status, Target,
    TransactionError,
};
use crate::auth::{Action, Resource};
use crate::format::v1::entry::{Entry, put_bytes};
use crate::journal::{Journal, step_bytes};
use crate::limits::capacity::Capacity;
use crate::shard::coordinators::CoordinatorOps;
use crate::shard::producers::Producers;
use crate::tables::account_usage::AccountUsage;
use crate::tables::outbox::{Link, PAIR_BYTES, Stage, Step, Transfer};
use crate::tables::transactions::{
    Cause, Ending, Joined, Key, TRANSACTIONS, TransactionMetadata, TransactionTable, TransactionalId,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{ConnectionId, Lsn, Now, PartitionId, ProducerEpoch, ProducerId, RequestId, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A reply or a batch waits this long for another shard, and then gets an error that its client retries.
const WAIT_MS_MAX: u64 = 5_000;
/// Beyond this many waiting replies, a further reply gets that error at once.
const HELD_MAX: usize = 10_000;
/// The frame bytes of a key-value pair and of its account, without the transactional id's and the user's name.
const PAIR_AND_ACCOUNT_BYTES: usize = 160;

/// The volatile state of a home shard's transactions.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    live: BTreeMap<ProducerId, Live>,
    /// The timeouts of open transactions, in monotonic microseconds.
    deadlines: BTreeSet<(u64, ProducerId)>,
    /// In order of their deadlines.
    held: Vec<Held>,
    /// A sibling has confirmed transfers since the last look at `held`.
    pub(super) has_confirmation: bool,
    /// No timer fires before this time, because the log was full.
    rests_until_us: u64,
    sweep_us: u64,
    committed_count: u64,
    aborted_count: u64,
    timed_out_count: u64,
}

/// The volatile part of a transactional id.
///
/// Unless each end bumps the producer epoch (`bumps`), consecutive transactions share an epoch, so a delayed request
/// fits the next transaction too. Such a request comes from a connection that its client has abandoned. The home shard
/// therefore challenges each request of an unexpected connection once: a live client repeats the request, and a delayed
/// copy cannot.
#[derive(Clone, Copy, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Live {
    deadline_us: u64,
    /// The connection that may end the open transaction.
    ender: Option<ConnectionId>,
    /// The connection that may stage key-value pairs, such as consumer offsets. It stays trusted after a commit: a
    /// client commits only once all its requests are answered, so none of them can still be in flight.
    stager: Option<ConnectionId>,
    /// This is the first transaction of its epoch, so no request can be a late one from an earlier transaction.
    is_first_transaction: bool,
}

/// A reply that waits until these shards have confirmed the transfers up to `number`.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct Held {
    shards: Vec<ShardId>,
    number: u64,
    until_us: u64,
    to: (ConnectionId, RequestId),
    producer: ProducerIdAndEpoch,
}

/// A request that has had its effect.
struct Done {
    producer: ProducerIdAndEpoch,
    /// The reply waits for these shards.
    awaits: Vec<ShardId>,
}

/// The transactions with the parts that their decisions change.
pub(super) struct TransactionOps<'a> {
    pub now: Now,
    pub transactions: &'a mut Transactions,
    pub producers: &'a mut Producers,
    pub coordinators: CoordinatorOps<'a>,
}

fn transaction_table(journal: &Journal) -> &TransactionTable {
    journal.state().machine(TRANSACTIONS).expect("every journal opens with a table of transactions")
}

fn link(sibling: ShardId) -> Link {
    Link { sibling, stage: Stage::Transaction }
}

/// The transactional id's full name, if the caller may write the name.
fn own_name(ctx: &Ctx, name: &Arc<str>) -> Result<TransactionalId, TransactionalIdError> {
    match ctx.may(Resource::Transaction { namespace: ctx.namespace, name }, Action::Write) {
        true => Ok(TransactionalId { namespace: ctx.namespace, name: name.clone() }),
        false => Err(TransactionalIdError::Denied),
    }
}

impl TransactionOps<'_> {
    fn journal(&mut self) -> &mut Journal {
        self.coordinators.journal
    }

    fn transaction_table(&self) -> &TransactionTable {
        transaction_table(self.coordinators.journal)
    }

    fn is_primary(&self, name: &TransactionalId) -> bool {
        self.coordinators.journal.state().site_role(name.namespace) == crate::mirror::SiteRole::Primary
    }

    /// The last frame that changed a transactional id. Every reply reflects such a change, even a refusal.
    fn last_lsn(&mut self) -> Lsn {
        self.journal().coordinator_depends_on(TRANSACTIONS, Lsn(0))
    }

    pub(super) fn handle(&mut self, ctx: &Ctx, request_id: RequestId, request: Box<Request>) {
        let done = match &*request {
            _ if self.journal().has_failed() => Err(TransactionError::LogFailed),
            Request::InitProducer { name, timeout_ms, seen } => self.init_producer(ctx, name, *timeout_ms, *seen),
            Request::Join { name, producer, partitions } => self.join_explicitly(ctx, name, *producer, partitions),
            Request::End { name, producer, marker, bumps } => self.end(ctx, name, *producer, *marker, *bumps),
            Request::Abort(target) => self.abort(ctx, target),
            Request::Purge => {
                let reply = Reply::Transaction(self.purge(ctx));
                let after = self.last_lsn();
                return self.journal().reply_after(after, ctx.connection, request_id, reply);
            }
            Request::List(selection) => {
                let reply = Reply::Transaction(self.list(ctx, selection));
                let after = self.last_lsn();
                return self.journal().report_after(after, ctx, request_id, reply, || Command::Transaction(request));
            }
        };
        let number = self.journal().last_transfer();
        let result = match done {
            Ok(Done { producer, awaits }) if self.are_confirmed(&awaits, number) => Ok(producer),
            // No shares: replies wait here only for other shards, and no client can prolong that wait.
            Ok(_) if self.transactions.held.len() >= HELD_MAX => Err(TransactionError::Unconfirmed),
            Ok(Done { producer, awaits: shards }) => {
                let until_us = self.now.mono_us_after_ms(WAIT_MS_MAX);
                return self.transactions.held.push(Held {
                    shards,
                    number,
                    until_us,
                    to: (ctx.connection, request_id),
                    producer,
                });
            }
            Err(error) => Err(error),
        };
        self.reply((ctx.connection, request_id), result);
    }

    fn reply(
        &mut self,
        (connection, request_id): (ConnectionId, RequestId),
        result: Result<ProducerIdAndEpoch, TransactionError>,
    ) {
        let after = self.last_lsn();
        self.journal().reply_after(after, connection, request_id, Reply::Transaction(result.map(Answer::Done)));
    }

    fn are_confirmed(&self, shards: &[ShardId], number: u64) -> bool {
        shards.iter().all(|shard| self.coordinators.journal.is_confirmed(link(*shard), number))
    }

    /// Answers the held replies that are confirmed or overdue, or all replies with this error.
    pub(super) fn release_held(&mut self, error: Option<TransactionError>) {
        let is_overdue = self.transactions.held.first().is_some_and(|held| held.until_us <= self.now.mono_us);
        if !(std::mem::take(&mut self.transactions.has_confirmation) || is_overdue || error.is_some()) {
            return;
        }
        for held in std::mem::take(&mut self.transactions.held) {
            match error.or((held.until_us <= self.now.mono_us).then_some(TransactionError::Unconfirmed)) {
                _ if self.are_confirmed(&held.shards, held.number) => self.reply(held.to, Ok(held.producer)),
                Some(error) => self.reply(held.to, Err(error)),
                None => self.transactions.held.push(held),
            }
        }
    }

    /// Starts a producer epoch (InitProducerId); only `join` opens a transaction. `seen` is the id and epoch that the
    /// client already has (KIP-360). It tells a retry, which must not bump the epoch twice, from a fenced producer.
    fn init_producer(
        &mut self,
        ctx: &Ctx,
        name: &Arc<str>,
        timeout_ms: u32,
        seen: Option<ProducerIdAndEpoch>,
    ) -> Result<Done, TransactionError> {
        let name = own_name(ctx, name)?;
        if name.name.is_empty() || name.name.len() > NAME_BYTES_MAX {
            return Err(TransactionError::Name);
        }
        let since_ms = self.now.wall_ms;
        let fresh = |producer, previous| TransactionMetadata {
            producer,
            timeout_ms,
            status: Status::Fresh,
            since_ms,
            previous,
        };
        let Some(metadata) = self.transaction_table().get(&name) else {
            self.check_log_capacity(self.coordinators.journal.has_capacity_for_pairs())?;
            self.free_capacity_for_id(ctx, &name)?;
            let producer = self.new_identity();
            self.journal().begin_group(0);
            let key = self.log_metadata(&name, fresh(producer, None));
            self.journal().charge_pair(TRANSACTIONS, &key, &Account::of(ctx));
            self.journal().end_group();
            self.begun(producer);
            return Ok(Done { producer, awaits: Vec::new() });
        };
        if self.shards_without_marker().is_none() {
            return Err(TransactionError::Overloaded);
        }
        let previous = seen.map(|seen| (seen, Cause::InitProducer));
        let is_repeated = seen.is_some() && seen == metadata.previous.map(|(previous, _)| previous);
        if is_repeated && !matches!(metadata.status, Status::Ended(_)) {
            return self.after_markers(metadata.producer);
        }
        if !is_repeated && seen.is_some_and(|seen| seen != metadata.producer) {
            return Err(TransactionalIdError::Fenced.into());
        }
        self.check_log_capacity(self.coordinators.journal.has_capacity_for_consumers())?;
        if is_repeated {
            // An end or a timeout has raised the epoch, and the caller learns that epoch now.
            if metadata.previous != previous {
                self.log_metadata(&name, fresh(metadata.producer, previous));
            }
            return self.after_markers(metadata.producer);
        }
        let (marked, producer) = self.bump_epoch(metadata.producer);
        self.decide(&name, &metadata, marked, Marker::Abort, fresh(producer, previous));
        self.begun(producer);
        self.after_markers(producer)
    }

    fn begun(&mut self, producer: ProducerIdAndEpoch) {
        self.transactions.live.insert(producer.id, Live { is_first_transaction: true, ..Live::default() });
    }

    /// A reply that waits for every marker so far, including those that this request has just logged.
    fn after_markers(&mut self, producer: ProducerIdAndEpoch) -> Result<Done, TransactionError> {
        Ok(Done { producer, awaits: self.shards_without_marker().ok_or(TransactionError::Unconfirmed)? })
    }

    /// After a restart, we no longer know which shards a transaction touched, so these are all shards that have not yet
    /// confirmed their transaction transfers. `None` if a marker is held for a moving partition: nobody confirms that.
    fn shards_without_marker(&mut self) -> Option<Vec<ShardId>> {
        let shards = self.journal().unconfirmed_siblings(Stage::Transaction);
        (!shards.contains(&self.journal().config().shard)).then_some(shards)
    }

    fn new_identity(&mut self) -> ProducerIdAndEpoch {
        ProducerIdAndEpoch { id: self.producers.issue_id(self.coordinators.journal), epoch: ProducerEpoch(0) }
    }

    /// Bumps the epoch. Returns the identity to write into the markers, and the identity for the next transaction. They
    /// differ only at `i16::MAX`: that epoch is reserved for markers, so the producer gets a new id.
    fn bump_epoch(&mut self, producer: ProducerIdAndEpoch) -> (ProducerIdAndEpoch, ProducerIdAndEpoch) {
        let raised = ProducerIdAndEpoch { epoch: ProducerEpoch(producer.epoch.0.saturating_add(1)), ..producer };
        (raised, if raised.epoch.0 == i16::MAX { self.new_identity() } else { raised })
    }

    fn check_log_capacity(&self, has_capacity: bool) -> Result<(), TransactionError> {
        match has_capacity {
            true => Ok(()),
            false if self.coordinators.journal.track_no_capacity() => Err(TransactionError::StorageFull),
            false => Err(TransactionError::Overloaded),
        }
    }

    /// Logs the metadata of a transactional id, and returns the key under which it is stored.
    fn log_metadata(&mut self, name: &TransactionalId, metadata: TransactionMetadata) -> Bytes {
        let pair = Key::Metadata(name.clone()).pair(Some(metadata.encode()));
        let key = pair.key.clone();
        self.journal().log(Entry::KvPair { which: TRANSACTIONS, pair });
        key
    }

    fn current(
        &self,
        name: &TransactionalId,
        producer: ProducerIdAndEpoch,
    ) -> Result<TransactionMetadata, TransactionalIdError> {
        let metadata = self.transaction_table().get(name).ok_or(TransactionalIdError::Unknown)?;
        metadata.check(producer).map(|()| metadata)
    }

    fn live(&mut self, producer: ProducerIdAndEpoch) -> &mut Live {
        self.transactions.live.entry(producer.id).or_default()
    }

    fn join_explicitly(
        &mut self,
        ctx: &Ctx,
        name: &Arc<str>,
        producer: ProducerIdAndEpoch,
        partitions: &[(TopicId, u32)],
    ) -> Result<Done, TransactionError> {
        let name = own_name(ctx, name)?;
        let topics = &self.coordinators.journal.state().topics;
        let is_writable = |topic: &TopicId| {
            topics.get(*topic).is_some_and(|it| it.namespace == ctx.namespace && ctx.may_topic(&it.name, Action::Write))
        };
        if !partitions.iter().map(|(topic, _)| topic).all(is_writable) {
            return Err(TransactionError::NoPartition);
        }
        let capacity = self.journal().coordinator_capacity(ctx, TRANSACTIONS);
        // The reply waits for the partitions' shards to confirm, even if the partitions have joined already. Otherwise
        // the next batch could overtake the previous transaction's end.
        let awaits = self.join(&name, producer, partitions, &Account::of(ctx), &capacity)?;
        self.live(producer).ender = Some(ctx.connection);
        Ok(Done { producer, awaits })
    }

    /// Adds a partition to the transaction because a batch has arrived there without an explicit join. The partition's
    /// shard sends this request, and has checked the producer's permissions.
    pub(super) fn join_for_batch(
        &mut self,
        name: &Arc<str>,
        producer: ProducerIdAndEpoch,
        partition: (TopicId, u32),
        account: &Account,
    ) -> Result<(), TransactionError> {
        if self.journal().has_failed() {
            return Err(TransactionError::LogFailed);
        }
        let name = TransactionalId { namespace: account.namespace, name: name.clone() };
        let capacity = self.journal().account_capacity(Some(account), TRANSACTIONS);
        self.join(&name, producer, &[partition], account, &capacity).map(drop)
    }

    /// Opens the transaction and joins the partitions, all or none. Returns the other shards that own one of them.
    fn join(
        &mut self,
        name: &TransactionalId,
        producer: ProducerIdAndEpoch,
        partitions: &[(TopicId, u32)],
        account: &Account,
        capacity: &Capacity,
    ) -> Result<Vec<ShardId>, TransactionError> {
        if !self.is_primary(name) {
            return Err(TransactionError::NotOwner);
        }
        let metadata = self.current(name, producer)?;
        let journal = &*self.coordinators.journal;
        let mut new = BTreeMap::new();
        let mut others = BTreeSet::new();
        for (topic, index) in partitions.iter().copied() {
            // The topic is being imported with its source's offsets, and a transaction marker would use up one of them.
            // Return a retriable error until the import ends.
            if journal.state().topics.get(topic).is_some_and(|found| found.is_mirror()) {
                return Err(TransactionError::Overloaded);
            }
            let found = journal.state().topics.get(topic).filter(|found| !found.namespace.is_hidden());
            let placement = found.and_then(|found| found.partitions.get(index as usize));
            let placement = placement.ok_or(TransactionError::NoPartition)?;
            // The reply could not wait for a partition that is between two shards. Clients retry this error.
            if journal.state().holds_transfers_for(placement.partition) {
                return Err(TransactionError::Overloaded);
            }
            if !self.transaction_table().has_joined(producer.id, placement.partition) {
                new.insert(placement.partition, Joined { shard: placement.shard, topic, index });
            }
            if placement.shard != journal.config().shard {
                others.insert(placement.shard);
            }
        }
        if new.is_empty() && metadata.status == Status::Open {
            return Ok(others.into_iter().collect());
        }
        let step = Step::Open { name: name.name.clone() };
        let user_bytes = account.user.as_ref().map_or(0, |user| user.len());
        let frame_bytes = new.len() * (PAIR_AND_ACCOUNT_BYTES + user_bytes + step_bytes(&step))
            + (others.len() + 1) * (PAIR_BYTES + name.name.len());
        let object = format_args!("transaction {}", name.name);
        if self.transaction_table().joined_count(producer.id) + new.len() > PARTITIONS_MAX
            || frame_bytes > FRAME_BODY_BYTES_MAX
        {
            let outcome = format_args!("refused: a transaction has at most {PARTITIONS_MAX} partitions");
            capacity.principal.requester().refused(object, "partitions of a transaction", outcome);
            return Err(TransactionError::TooLarge);
        }
        // A transaction without partitions only commits offsets, which a full disk must still allow.
        let has_capacity =
            if new.is_empty() { journal.has_capacity_for_consumers() } else { journal.has_capacity_for_pairs() };
        self.check_log_capacity(has_capacity)?;
        if new.values().any(|joined| !journal.has_outbox_capacity(link(joined.shard))) {
            return Err(TransactionError::Overloaded);
        }
        let pairs: Vec<_> =
            new.iter().map(|(id, row)| Key::Joined(producer.id, *id).pair(Some(row.encode()))).collect();
        capacity
            .check(object, pairs.iter().map(|pair| self.memory_bytes(&pair.key)).sum())
            .map_err(TransactionError::Full)?;

        self.journal().begin_group(frame_bytes);
        if metadata.status != Status::Open {
            self.log_metadata(
                name,
                TransactionMetadata { status: Status::Open, since_ms: self.now.wall_ms, ..metadata },
            );
            self.transactions.set_deadline(producer.id, self.now.mono_us_after_ms(metadata.timeout_ms.into()));
        }
        for pair in pairs {
            let key = pair.key.clone();
            self.journal().log(Entry::KvPair { which: TRANSACTIONS, pair });
            self.journal().charge_pair(TRANSACTIONS, &key, account);
        }
        self.notify_partitions(producer, new.into_iter(), &step);
        self.journal().end_group();
        Ok(others.into_iter().collect())
    }

    /// The declared memory of the key-value pair with this key.
    fn memory_bytes(&self, key: &[u8]) -> u64 {
        AccountUsage::memory_bytes(key, self.transaction_table().pair_bytes(key, &[]))
    }

    /// Tells partitions that the transaction opens or ends (for an end, Kafka's WriteTxnMarkers). Logs that step for
    /// the partitions on this shard, and one transfer for each other shard.
    fn notify_partitions(
        &mut self,
        producer: ProducerIdAndEpoch,
        partitions: impl Iterator<Item = (PartitionId, Joined)>,
        step: &Step,
    ) {
        let mut by_shard: BTreeMap<ShardId, Vec<PartitionId>> = BTreeMap::new();
        let now = self.now;
        let journal = self.journal();
        for (id, joined) in partitions {
            let state = journal.state();
            if state.holds_transfers_for(id) {
                journal.hold_transfer(&Transfer::Transaction { producer, partitions: vec![id], step: step.clone() });
                continue;
            }
            // The partition may have moved since it joined.
            let placement =
                state.topics.get(joined.topic).and_then(|topic| topic.partitions.get(joined.index as usize));
            let shard = placement.filter(|it| it.partition == id).map_or(joined.shard, |it| it.shard);
            by_shard.entry(shard).or_default().push(id);
        }
        for (shard, partitions) in by_shard {
            if shard == journal.config().shard {
                journal.log_step(now, producer, &partitions, step);
            } else {
                journal.send_transfer(shard, &Transfer::Transaction { producer, partitions, step: step.clone() });
            }
        }
    }

    /// Handles [`Command::StageInTransaction`] (TxnOffsetCommit): checks the producer's transaction, and passes `input`
    /// to the coordinator with the id `which`. That coordinator keeps the changes pending until the transaction ends.
    pub(super) fn stage(
        &mut self,
        ctx: &Ctx,
        request_id: RequestId,
        transaction: &InTransaction,
        producer: ProducerIdAndEpoch,
        which: u8,
        input: &Bytes,
    ) {
        let is_permitted = self.journal().coordinator(which).is_some_and(|machine| machine.permits(ctx, input));
        let error = match is_permitted.then(|| self.open_for_pairs(ctx, transaction, producer)) {
            None => CoordinatorError::Denied,
            Some(Ok(())) => {
                let now = self.now;
                let opened = self.last_lsn();
                self.journal().coordinator_depends_on(which, opened);
                return self.coordinators.coordinate(now, ctx, request_id, which, input, Some(producer.id));
            }
            Some(Err(TransactionError::TransactionalId(error))) => CoordinatorError::TransactionalId(error),
            Some(Err(TransactionError::LogFailed)) => CoordinatorError::LogFailed,
            Some(Err(TransactionError::StorageFull)) => CoordinatorError::StorageFull,
            // This join adds no partitions, so the remaining errors are temporary, and the client should retry.
            Some(Err(_)) => {
                CoordinatorError::Overloaded { retry_after_ms: crate::limits::backpressure::DELAY_MS_MAX as u32 }
            }
        };
        let after = self.last_lsn();
        self.journal().reply_after(after, ctx.connection, request_id, Reply::Coordinated(Err(error)));
    }

    fn open_for_pairs(
        &mut self,
        ctx: &Ctx,
        transaction: &InTransaction,
        producer: ProducerIdAndEpoch,
    ) -> Result<(), TransactionError> {
        let name = own_name(ctx, &transaction.name)?;
        if self.journal().has_failed() {
            return Err(TransactionError::LogFailed);
        }
        if transaction.joins {
            return self.join(&name, producer, &[], &Account::of(ctx), &Capacity::default()).map(drop);
        }
        if self.current(&name, producer)?.status != Status::Open {
            return Err(TransactionalIdError::NotOpen.into());
        }
        let live = self.live(producer);
        let connection = Some(ctx.connection);
        let is_expected = std::mem::replace(&mut live.stager, connection) == connection || live.ender == connection;
        let may_be_stray = !live.is_first_transaction && !planted(Bug::StrayPairsAccepted);
        if is_expected || !may_be_stray { Ok(()) } else { Err(TransactionalIdError::Challenged.into()) }
    }

    /// Commits or aborts (EndTxn). With `bumps`, the end also bumps the epoch (KIP-890). The reply waits for this
    /// shard's frame alone, so a partition on another shard may get its marker after the client has the reply.
    fn end(
        &mut self,
        ctx: &Ctx,
        name: &Arc<str>,
        producer: ProducerIdAndEpoch,
        marker: Marker,
        bumps: bool,
    ) -> Result<Done, TransactionError> {
        let name = own_name(ctx, name)?;
        let metadata = self.transaction_table().get(&name).ok_or(TransactionalIdError::Unknown)?;
        if metadata.ending(producer, marker, bumps)? == Ending::Repeats {
            return Ok(Done { producer: metadata.producer, awaits: Vec::new() });
        }
        let live = self.live(producer);
        let may_be_stray = !bumps && !live.is_first_transaction && !planted(Bug::StrayEndAccepted);
        if may_be_stray && live.ender.replace(ctx.connection) != Some(ctx.connection) {
            return Err(TransactionalIdError::Challenged.into());
        }
        self.check_log_capacity(self.coordinators.journal.has_capacity_for_consumers())?;
        Ok(Done { producer: self.conclude(&name, &metadata, marker, bumps), awaits: Vec::new() })
    }

    fn abort(&mut self, ctx: &Ctx, target: &Target) -> Result<Done, TransactionError> {
        let (name, metadata) = match target {
            Target::Name(name) => {
                let name = match ctx.allows(Resource::Namespace, Action::Alter) {
                    true => TransactionalId { namespace: ctx.namespace, name: name.clone() },
                    false => own_name(ctx, name)?,
                };
                self.transaction_table()
                    .get(&name)
                    .map(|metadata| (name, metadata))
                    .ok_or(TransactionalIdError::Unknown)?
            }
            Target::Producer(_) if !ctx.may(Resource::Namespace, Action::Alter) => {
                return Err(TransactionalIdError::Denied.into());
            }
            Target::Producer(producer) => {
                let found =
                    self.transaction_table().with_id(producer.id).filter(|(name, _)| name.namespace == ctx.namespace);
                let (name, metadata) = found.ok_or(TransactionalIdError::Unknown)?;
                if metadata.previous != Some((*producer, Cause::End)) || metadata.status == Status::Open {
                    metadata.check(*producer)?;
                }
                (name, metadata)
            }
        };
        match metadata.status {
            Status::Open => self.check_log_capacity(self.coordinators.journal.has_capacity_for_consumers())?,
            Status::Ended(Marker::Abort) => return self.after_markers(metadata.producer),
            Status::Ended(Marker::Commit) | Status::Fresh => return Err(TransactionalIdError::NotOpen.into()),
        }
        ctx.audit(format_args!("transaction {}", name.name), "aborted");
        let producer = self.conclude(&name, &metadata, Marker::Abort, true);
        self.after_markers(producer)
    }

    /// Ends the transactional id's transaction. Returns the identity for the next transaction.
    fn conclude(
        &mut self,
        name: &TransactionalId,
        metadata: &TransactionMetadata,
        marker: Marker,
        bumps: bool,
    ) -> ProducerIdAndEpoch {
        let (marked, producer) =
            if bumps { self.bump_epoch(metadata.producer) } else { (metadata.producer, metadata.producer) };
        let previous = if bumps { Some((metadata.producer, Cause::End)) } else { metadata.previous };
        let next = TransactionMetadata {
            producer,
            status: Status::Ended(marker),
            since_ms: self.now.wall_ms,
            previous,
            ..*metadata
        };
        self.decide(name, metadata, marked, marker, next);
        producer
    }

    /// Replaces the metadata of a transactional id with `next`. If a transaction is open, the same frame ends it, and
    /// its markers carry the identity `marked`.
    fn decide(
        &mut self,
        name: &TransactionalId,
        metadata: &TransactionMetadata,
        marked: ProducerIdAndEpoch,
        marker: Marker,
        next: TransactionMetadata,
    ) {
        let now = self.now;
        let id = metadata.producer.id;
        let step = Step::End(marker);
        let joined: Vec<_> = self.transaction_table().joined(id).collect();
        let removal = |partition| Entry::KvPair { which: TRANSACTIONS, pair: Key::Joined(id, partition).pair(None) };
        let own_bytes = joined.len() * (put_bytes(&removal(PartitionId(0))) + step_bytes(&step))
            + PAIR_BYTES * joined.len().min(self.journal().config().shard_count as usize)
            + PAIR_AND_ACCOUNT_BYTES
            + name.name.len();
        let staged = self.coordinators.end_staging(id, marker);

        self.journal().begin_group(own_bytes + staged.frame_bytes());
        self.log_metadata(name, next);
        self.journal().log_group(joined.iter().map(|(partition, _)| removal(*partition)).collect());
        let is_overdue = |live: &Live| live.deadline_us <= now.mono_us;
        if !(planted(Bug::TimeoutLeavesNoMarker) && self.transactions.live.get(&id).is_some_and(is_overdue)) {
            self.notify_partitions(marked, joined.into_iter(), &step);
        }
        self.coordinators.log_staged(now, staged);
        self.journal().end_group();

        let transactions = &mut *self.transactions;
        let live = transactions.forget(id);
        if marker == Marker::Commit && next.producer.id == id {
            transactions.live.insert(id, Live { stager: live.stager, ..Live::default() });
        }
        match (metadata.status, marker) {
            (Status::Open, Marker::Commit) => transactions.committed_count += 1,
            (Status::Open, Marker::Abort) => transactions.aborted_count += 1,
            (Status::Fresh | Status::Ended(_), _) => {}
        }
    }
}

/// The transactions' part of a shard's live state.
#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct MovedTransactions {
    live: BTreeMap<ProducerId, Live>,
    held: Vec<Held>,
}

impl Transactions {
    pub(super) fn hand_over(&self) -> MovedTransactions {
        MovedTransactions { live: self.live.clone(), held: self.held.clone() }
    }

    /// The deadlines come from the log, so a move never prolongs a transaction.
    pub(super) fn take_over(&mut self, arrival: Arrival, MovedTransactions { live, held }: MovedTransactions) {
        for (producer, moved) in live {
            let own = self.live.entry(producer).or_default();
            *own = Live { deadline_us: own.deadline_us, ..moved };
        }
        self.held = held.into_iter().map(|held| Held { until_us: arrival.mono_us(held.until_us), ..held }).collect();
        self.has_confirmation = true;
    }
}
