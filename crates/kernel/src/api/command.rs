// SPDX-License-Identifier: Apache-2.0
//! The protocol-neutral commands that a head sends to a shard.
//!
//! Each command gets exactly one reply (`reply.rs`) unless its documentation says otherwise.

pub use crate::api::topic_settings::{ACK_SETTING, Ack, Compaction, INHERITED_PREFIX, SOURCE_PREFIX, TopicSettings};

use crate::api::find::Find;
use crate::api::lease::{Acquire, Manage, Resolve};
use crate::api::query::QueueQuery;
use crate::api::queue::{
    Alter, Atomic, Bind, Consume, Credit, DeclareExchange, DeclareQueue, ExchangeSettings, Handshake, QueueSettings,
    Recall, Route, Settle,
};
use crate::api::transaction::{self, InTransaction, ProducerIdAndEpoch};
use crate::auth::{self, Action, AuthDecision, NoSources, Principal, Resource};
use crate::ledger::queue::ConsumerId;
use crate::mirror::{self, logs, state};
use crate::telemetry::refusal::Values;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::Batch;
use model::{ConnectionId, LeaderEpoch, NamespaceId, Offset, PartitionId, TopicId};
use std::fmt::Display;
use std::sync::Arc;

pub use crate::api::origin::Origin;

/// The caller's identity. Every command carries it, and work that outlives the command stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ctx {
    pub principal: Principal,
    pub namespace: NamespaceId,
    /// The recipient of replies and wakes.
    pub connection: ConnectionId,
}

impl Ctx {
    /// Asks the decision function, [`auth::decide`], about a request. A denial goes to the log.
    #[inline]
    pub fn may(&self, resource: Resource<'_>, action: Action) -> bool {
        let is_allowed = self.allows(resource, action);
        if !is_allowed {
            self.principal.report_denial(resource, action, &resource);
        }
        is_allowed
    }

    /// Like [`Ctx::may`], but the log line calls the resource `object`, in the words of the client's protocol.
    #[inline]
    pub fn may_as(&self, resource: Resource<'_>, action: Action, object: impl Display) -> bool {
        let is_allowed = self.allows(resource, action);
        if !is_allowed {
            self.principal.report_denial(resource, action, &object);
        }
        is_allowed
    }

    /// Like [`Ctx::may`] without a log line, where a denial refuses no request: to filter a list, or to try a second
    /// right.
    pub fn allows(&self, resource: Resource<'_>, action: Action) -> bool {
        auth::decide(&self.principal, self.namespace, resource, action) == AuthDecision::Allow
    }

    /// Like [`Ctx::may`] for a request that needs no grant. Only a rule that denies refuses such a request.
    pub fn may_unless_denied(&self, resource: Resource<'_>, action: Action) -> bool {
        self.allows(resource, action)
            || !self.principal.is_denied_by_rule(resource, action)
            || self.may(resource, action)
    }

    /// Reports that the broker refused, delayed or evicted this client:
    /// see [`crate::telemetry::refusal::Requester::refused`].
    pub fn refused(&self, object: impl Display, setting: &'static str, outcome: impl Display) {
        self.principal.requester().refused(object, setting, outcome);
    }

    /// Writes the audit line of a change that a client asked for. The broker's own housekeeping gets no line.
    pub fn audit(&self, object: impl Display, change: impl Display) {
        self.audit_values(object, change, &Values::default());
    }

    /// Like [`Ctx::audit`], with the old and the new values.
    pub fn audit_values(&self, object: impl Display, change: impl Display, values: &Values) {
        if self.principal != Principal::System {
            self.principal.requester().changed_values(object, change, values);
        }
    }

    /// Like [`Ctx::audit`], but the private objects that a head keeps for its clients get no line either.
    pub(crate) fn audit_public(&self, object: impl Display, change: impl Display) {
        if !self.principal.is_housekeeping() {
            self.audit(object, change);
        }
    }

    /// Asks about a topic of the caller's namespace. The topic need not exist.
    pub fn may_topic(&self, name: &str, action: Action) -> bool {
        self.may(Resource::Topic { namespace: self.namespace, name }, action)
    }

    /// Asks about a group of the caller's namespace. The group need not exist.
    pub fn may_group(&self, name: &str, action: Action) -> bool {
        self.may(Resource::Group { namespace: self.namespace, name }, action)
    }

    /// Like [`Ctx::may_topic`] without a log line.
    pub fn allows_topic(&self, name: &str, action: Action) -> bool {
        self.allows(Resource::Topic { namespace: self.namespace, name }, action)
    }

    /// Like [`Ctx::may_group`] without a log line.
    pub fn allows_group(&self, name: &str, action: Action) -> bool {
        self.allows(Resource::Group { namespace: self.namespace, name }, action)
    }

    /// The user's name. The broker itself and anonymous clients have none.
    pub fn user(&self) -> Option<&Arc<str>> {
        self.principal.owner()
    }

    /// Like [`Ctx::as_system`], but declared objects still count against the user's quotas.
    pub fn unchecked(&self) -> Ctx {
        // Unchecked: each caller gives its own reason.
        Ctx { principal: self.principal.clone().unchecked(), ..*self }
    }

    /// See [`Principal::declaring`].
    #[must_use]
    pub fn declaring(self, reason: NoSources) -> Ctx {
        Ctx { principal: self.principal.declaring(reason), ..self }
    }

    /// Returns the same connection without any check, for a head that has already asked on the client's behalf.
    pub fn as_system(&self) -> Ctx {
        // Unchecked: each caller gives its own reason.
        Ctx { principal: Principal::System, namespace: self.namespace, connection: self.connection }
    }
}

/// A request from a head to a shard.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Command {
    /// Appends one batch to a partition. Replies once the batch is durable, or written if the topic's [`Ack`] says so.
    Publish(Publish),
    /// Like `Publish`, but only if `condition` holds.
    PublishIf { condition: Condition, publish: Box<Publish> },
    /// Reads whole batches. May wait for storage, but never for new records.
    Read(Read),
    /// Finds an offset.
    Locate(Locate),
    /// Advances a partition's start offset. Replies once the trim is durable.
    Trim(Trim),
    /// Creates a topic in the namespace's home shard. Replies once every partition is durable and usable.
    DeclareTopic(DeclareTopic),
    /// Changes a topic's settings or adds partitions, in the namespace's home shard. Replies once every shard has
    /// applied the change durably.
    AlterTopic(AlterTopic),
    /// Deletes a topic and its records, in the namespace's home shard. Replies once the deletion is durable.
    DeleteTopic { topic: TopicId },
    /// Describes a partition.
    Describe(Describe),
    /// Allocates a producer id on [`model::ShardId::META`]. Replies once the id can never be allocated again.
    InitProducer,
    /// An opaque request to a head's coordinator. Replies once the coordinator's decision is durable.
    Coordinator { which: u8, input: Bytes },
    /// Like `Coordinator`, for a request that carries records. The request waits for room in line with publishes, so
    /// the coordinator may get the request after the connection's `Gone`.
    PublishVia { which: u8, input: Bytes },
    /// Like `Coordinator`, but the coordinator stages its key-value pairs until this writer's transaction ends.
    StageInTransaction { transaction: Box<InTransaction>, producer: ProducerIdAndEpoch, which: u8, input: Bytes },
    /// Begins, joins, ends or lists transactions, in the namespace's home shard.
    /// Replies with [`crate::Reply::Transaction`].
    Transaction(Box<transaction::Request>),
    /// The connection has disconnected: ends its watches, releases its leases and deletes its exclusive queues.
    /// No reply.
    Gone,
    /// Finds records by key or message id. Replies with [`crate::Reply::Found`].
    Find(Box<Find>),

    // These commands concern timed leases (`lease.rs`) and go to the shard of their partitions.
    /// Leases records to a group. Replies with [`crate::Reply::Acquired`].
    Acquire(Box<Acquire>),
    /// Makes the connection's waiting polls with this number reply without records. No reply of its own.
    CancelPoll { poll: u64 },
    /// Ends or extends leases. Replies with [`crate::Reply::Resolved`].
    Resolve(Box<Resolve>),
    /// Creates, resets, deletes or describes groups' ledgers. Replies with [`crate::Reply::Ledgers`].
    Ledgers(Box<Manage>),

    // The remaining commands concern queues (`queue.rs`) and go to the namespace's home shard.
    /// Creates or finds an exchange. Replies with [`crate::Reply::Exchange`].
    DeclareExchange(DeclareExchange),
    /// Changes an exchange's settings. Replies with [`crate::Reply::Done`].
    AlterExchange(Alter<ExchangeSettings>),
    /// Deletes an exchange and all bindings from and to it. Replies with [`crate::Reply::Done`].
    DeleteExchange { name: Arc<str>, if_unused: bool },
    /// Creates or finds a queue. Replies with [`crate::Reply::Queue`].
    DeclareQueue(DeclareQueue),
    /// Changes a queue's settings. Replies with [`crate::Reply::Done`].
    AlterQueue(Alter<QueueSettings>),
    /// Deletes a queue and its records. Replies with [`crate::Reply::Done`] and the number of ready records.
    DeleteQueue { name: Arc<str>, if_unused: bool, if_empty: bool },
    /// Discards all records but those that a connection holds. Replies with [`crate::Reply::Done`] and their number.
    Purge { queue: Arc<str> },
    /// Moves or discards chosen ready records. Replies with [`crate::Reply::Moved`].
    Move(Box<crate::api::queue::Move>),
    /// Adds a binding. Replies with [`crate::Reply::Done`], even if the binding exists.
    Bind(Bind),
    /// Removes a binding. Replies with [`crate::Reply::Done`], even if the binding does not exist.
    Unbind(Bind),
    /// Publishes a batch through an exchange. Replies with [`crate::Reply::Routed`].
    Route(Box<Route>),
    /// Cancels delayed records. Replies with [`crate::Reply::Done`].
    Recall(Recall),
    /// Advances two-step acknowledgements. Replies with [`crate::Reply::Received`] once the steps are durable.
    Handshake(Box<Handshake>),
    /// Publishes and settles atomically. Replies with [`crate::Reply::Committed`].
    Atomic(Box<Atomic>),
    /// Starts a consumer. Replies with [`crate::Reply::Done`] before the first delivery.
    Consume(Consume),
    /// Stops a consumer; its unsettled records stay leased to its connection. Replies with [`crate::Reply::Done`].
    ///
    /// A consumer that `is_listening` first gets the records that it can take now. A departed one would lose them.
    Cancel { consumer: ConsumerId, is_listening: bool },
    /// Changes flow-control credit. No reply.
    Credit(Credit),
    /// Takes the next record of a queue. Replies with [`crate::Reply::Taken`].
    Take { queue: Arc<str>, no_ack: bool },
    /// Shows a record of a queue without a lease. Replies with [`crate::Reply::Taken`].
    Peek(crate::api::queue::Peek),
    /// Shows many records of a queue with their states. Replies with [`crate::Reply::Browsed`].
    Browse(crate::api::browse::Browse),
    /// Acknowledges, releases or rejects leased records. No reply.
    Settle(Settle),
    /// Lists objects for operators. Replies with [`crate::Reply::QueuesDescribed`].
    DescribeQueues(QueueQuery),

    /// From a driver, never from a head: memory for the connection's [`crate::api::queue::Demand`] of this number is
    /// reserved. Replies with [`crate::Reply::Done`] behind the answers that the memory was for.
    Reserved { demand: u64, bytes: u64 },

    // A driver sends these commands for its session (`limits/backpressure/senders.rs`).
    /// The connection's driver obeys [`crate::api::queue::Notice::Pause`] from now on. No reply.
    Pipeline,
    /// Follows the last command of a paused connection. No reply, but [`crate::api::queue::Notice::Resume`].
    Barrier,

    /// A request of a link between sites. Replies with [`crate::Reply::Mirror`].
    Mirror(Box<mirror::Request>),
    /// Like `Trim`, but an administrator can recover the records for a time, under this random id. Needs format 5.
    TrimRecoverably { trim: Trim, id: TopicId },
    /// Starts, cancels or lists moves of partitions. Replies with [`crate::Reply::PartitionMoves`].
    MovePartition(crate::api::partition_move::MoveRequest),
    /// From a driver that has got a [`crate::Reply::Redirect`], never from a head. Replies with [`crate::Reply::Done`].
    Follow(crate::api::redirect::Follow),
}

/// The shard that may decide a command. Any other shard answers with [`crate::Reply::not_owner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The command names a partition, consumer or lease, which the addressed shard looks up itself.
    Addressee,
    /// The meta shard.
    Meta,
    /// The home shard of the requester's namespace.
    HomeShard,
}

impl Owner {
    fn of_link(request: &mirror::Request) -> Owner {
        match request {
            mirror::Request::Copy(_) => Owner::Addressee,
            mirror::Request::Logs(request) => match request {
                logs::Request::Ends { .. }
                | logs::Request::Align { .. }
                | logs::Request::Append { .. }
                | logs::Request::Orphans { .. }
                | logs::Request::KeptRanges { .. }
                | logs::Request::Ancestries(_)
                | logs::Request::Extents(_)
                | logs::Request::AlignHistories { .. }
                | logs::Request::Position
                | logs::Request::HasReached(_)
                | logs::Request::DiscardTrim { .. }
                | logs::Request::PinTrim { .. }
                | logs::Request::ForgetOrphans { .. } => Owner::Addressee,
                logs::Request::SiteStatus
                | logs::Request::SetSiteStatus { .. }
                | logs::Request::Recopy { .. }
                | logs::Request::PutTopic { .. }
                | logs::Request::PromoteTopic { .. }
                | logs::Request::PlacementVersion
                | logs::Request::Kept
                | logs::Request::Restore { .. }
                | logs::Request::Applied { .. }
                | logs::Request::SetApplied { .. }
                | logs::Request::Discard { .. } => Owner::HomeShard,
            },
            mirror::Request::State(request) => match request {
                state::Request::Begin
                | state::Request::Inventory { .. }
                | state::Request::Compare(_)
                | state::Request::Follow
                | state::Request::Digests { .. }
                | state::Request::Apply(_) => Owner::Addressee,
                state::Request::ListOrphans { .. }
                | state::Request::ReadOrphans { .. }
                | state::Request::OrphanDefinitions { .. }
                | state::Request::RestoreDefinition { .. }
                | state::Request::UnseenDefinitions { .. }
                | state::Request::ResolveSplit
                | state::Request::DropDefinitions
                | state::Request::DropOrphans { .. } => Owner::HomeShard,
            },
        }
    }
}

impl Command {
    pub(crate) fn owner(&self) -> Owner {
        match self {
            Command::Publish(_)
            | Command::PublishIf { .. }
            | Command::Read(_)
            | Command::Locate(_)
            | Command::Trim(_)
            | Command::TrimRecoverably { .. }
            | Command::Describe(_)
            | Command::Find(_)
            | Command::Acquire(_)
            | Command::CancelPoll { .. }
            | Command::Resolve(_)
            | Command::Ledgers(_)
            | Command::Gone
            | Command::Pipeline
            | Command::Barrier
            | Command::Follow(_)
            | Command::Cancel { .. }
            | Command::Credit(_)
            | Command::Reserved { .. }
            | Command::DescribeQueues(QueueQuery::Traffic | QueueQuery::Load { .. })
            | Command::Settle(_) => Owner::Addressee,
            Command::InitProducer
            | Command::Coordinator { which: crate::auth::ACCESS, .. }
            | Command::PublishVia { which: crate::auth::ACCESS, .. } => Owner::Meta,
            Command::DeclareTopic(_)
            | Command::AlterTopic(_)
            | Command::DeleteTopic { .. }
            | Command::MovePartition(_)
            | Command::Coordinator { .. }
            | Command::StageInTransaction { .. }
            | Command::Transaction(_)
            | Command::DeclareExchange(_)
            | Command::DeclareQueue(_)
            | Command::AlterExchange(_)
            | Command::DeleteExchange { .. }
            | Command::AlterQueue(_)
            | Command::DeleteQueue { .. }
            | Command::Purge { .. }
            | Command::Move(_)
            | Command::Bind(_)
            | Command::Unbind(_)
            | Command::Consume(_)
            | Command::Route(_)
            | Command::PublishVia { .. }
            | Command::Recall(_)
            | Command::Handshake(_)
            | Command::Atomic(_)
            | Command::Take { .. }
            | Command::Peek(_)
            | Command::Browse(_)
            | Command::DescribeQueues(_) => Owner::HomeShard,
            Command::Mirror(request) => Owner::of_link(request),
        }
    }

    /// The size limit of the records that the command fetches, if any.
    pub fn fetch_bytes_max(&self) -> Option<usize> {
        match self {
            Command::Read(read) => Some(read.bytes_max as usize),
            Command::Acquire(acquire) if acquire.records_max > 0 => Some(acquire.bytes_max as usize),
            _ => None,
        }
    }

    /// True if the command gets a reply.
    pub fn is_answered(&self) -> bool {
        use Command::{Barrier, CancelPoll, Credit, Gone, Pipeline, Settle};
        !matches!(self, Gone | CancelPoll { .. } | Credit(_) | Settle(_) | Pipeline | Barrier)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Publish {
    pub partition: PartitionId,
    /// The epoch that the sender expects, if any. A mismatch rejects the batch.
    pub leader_epoch: Option<LeaderEpoch>,
    pub batch: Batch,
    /// The head has verified that every record has a key, as a compacted topic requires. Heads check only topics that
    /// they know to be compacted. If the topic has changed since, they get
    /// [`crate::api::error::PublishError::KeysUnknown`].
    pub has_keys: bool,
    pub origin: Origin,
    /// The kernel also routes the records to the queues that are bound to the topic.
    pub feeds_queues: bool,
    /// The reply waits for the sync even under [`Ack::Written`], because the sender then gives up another copy of the
    /// records. No link carries this field, because a cluster never answers early.
    #[borsh(skip)]
    pub needs_sync: bool,
    /// The writer of a transactional batch. The batch's header has the producer id and the epoch.
    pub transaction: Option<Box<InTransaction>>,
}

/// A precondition of a publish that the head cannot check itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Condition {
    /// The sequenced batch is already in the log. The head would reject the batch now, for example for its timestamp,
    /// but retrying an acknowledged batch must succeed.
    /// Otherwise fails with [`crate::api::error::PublishError::NotStored`].
    Stored,
    /// Like [`Condition::Valid`] without rules. Only a cluster before format 5 uses this variant.
    Keyed,
    /// The batch finds room within this time. Otherwise fails with [`crate::limits::overload::refusal`].
    Within { wait_ms: u32 },
    /// The batch passes [`model::batch::validate`], which is too much work for the head, so the shard does it in the
    /// background. To keep order, the head must hold the sender's later batches until the reply arrives.
    /// The valid batch then waits as with [`Condition::Within`]. A cluster needs format 5.
    Valid { rules: model::batch::Rules, wait_ms: Option<u32> },
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Read {
    pub partition: PartitionId,
    pub from: Offset,
    /// Size limit of the reply. The first batch is always returned whole, even if it is larger.
    pub bytes_max: u32,
    pub isolation: Isolation,
    pub leader_epoch: Option<LeaderEpoch>,
    /// Sets a one-shot watch if this read reaches the end of the partition. The connection gets [`crate::Effect::Wake`]
    /// with this number when more records are readable, the start moves, or the partition is deleted. A pending watch
    /// is free, so a head asks about a caught-up partition once, not once per poll.
    ///
    /// The wake can arrive before the reply, and without any news. The reader must then read again.
    pub watch: Option<u64>,
}

/// The isolation level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Isolation {
    /// All durable batches, including those of open and aborted transactions. Only for a client that asks for them.
    High,
    /// All batches before the first open transaction. The reply lists the aborted transactions, and the *client*
    /// removes their batches.
    Stable,
    /// Like `Stable`, but the kernel removes markers and aborted batches. A head that decodes records uses this level.
    Committed,
    /// Like `Committed`, with the records of recoverable trims. Only for an administrator, and from format 5 on.
    Trimmed,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Locate {
    pub partition: PartitionId,
    pub by: LocateBy,
    pub isolation: Isolation,
    pub leader_epoch: Option<LeaderEpoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum LocateBy {
    /// The first offset that can be read.
    Start,
    /// The offset the next visible record will get (`high` or `stable`, by isolation).
    End,
    /// The first record with a timestamp at or after this time (milliseconds since 1970).
    Timestamp(i64),
    /// The first record with the largest timestamp.
    MaxTimestamp,
    /// The latest leader epoch up to this one that has records, and its end offset. A reader beyond that offset has
    /// read truncated records.
    EpochEnd(LeaderEpoch),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Trim {
    pub partition: PartitionId,
    /// `None` trims all currently visible records.
    pub before: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DeclareTopic {
    /// The new topic's id: random bytes from the head's driver.
    pub topic: TopicId,
    pub name: Arc<str>,
    pub partition_count: u32,
    pub settings: TopicSettings,
    /// Dry run: replies as usual but creates nothing.
    pub validate_only: bool,
}

/// Replaces a topic's settings and partition count.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AlterTopic {
    pub topic: TopicId,
    /// The settings that the caller last saw. The command fails if they have changed.
    pub seen: TopicSettings,
    pub seen_partition_count: u32,
    pub settings: TopicSettings,
    /// At least the current count.
    pub partition_count: u32,
    /// Dry run: replies as usual but changes nothing.
    pub validate_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Describe {
    pub partition: PartitionId,
    /// Maximum number of producers to report, lowest ids first.
    pub producers_max: u32,
}
