// SPDX-License-Identifier: Apache-2.0
//! What a head can ask of a shard, in neutral words. One command, one reply (`reply.rs`), except where said.
//!
//! The numbering of the whole set is the design's; the commands of queues, subscriptions, holds, bindings and transactions join
//! this enum with the protocols that need them.

use crate::auth::Principal;
use crate::queue::{
    Alter, Atomic, Bind, Consume, Credit, DeclareQueue, DeclareRoutedTopic, QueueSettings, Route, RoutedTopicSettings,
    Settle,
};
use crate::subscription::ConsumerId;
use crate::survey::Survey;
use bytes::Bytes;
use model::batch::Batch;
use model::{HolderId, LeaderEpoch, NamespaceId, Offset, PartitionId, TopicId};
use std::sync::Arc;

pub use crate::origin::Origin;

/// Who asks: carried by every command, and stored with every intent that outlives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ctx {
    pub principal: Principal,
    pub namespace: NamespaceId,
    /// Replies and wakes go here.
    pub holder: HolderId,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Appends one batch to a partition. Replied when durable.
    Publish(Publish),
    /// The same on a condition. Replied as it is.
    PublishIf { condition: Condition, publish: Box<Publish> },
    /// Reads whole batches. Never waits for data: replied with what is there, or when the medium has answered.
    Read(Read),
    /// Finds an offset.
    Locate(Locate),
    /// Moves a partition's start. Replied when durable.
    Trim(Trim),
    /// Makes a topic. To the namespace's cell. Replied when every partition can be used and all of it is durable.
    DeclareTopic(DeclareTopic),
    /// Changes a topic's settings, or gives it more partitions. To the namespace's cell. Replied when every shard acts upon it and
    /// all of it is durable.
    AlterTopic(AlterTopic),
    /// Removes a topic and all its records. To the namespace's cell. Replied when durable.
    DeleteTopic { topic: TopicId },
    /// Tells what there is of a partition.
    Describe(Describe),
    /// Hands out a new producer id. To [`model::ShardId::META`]. Replied when the id can never be handed out again.
    InitProducer,
    /// A head's coordinator verb, opaque here. Replied when what it decided is durable.
    Coordinator { which: u8, input: Bytes },
    /// The holder is gone: its watches end, its leases go back, its exclusive queues are removed. No reply.
    Gone,

    // Of queues (`queue.rs`), to the namespace's cell.
    /// Makes a topic that routes, or finds it. Replied with [`crate::Reply::RoutedTopic`].
    DeclareRoutedTopic(DeclareRoutedTopic),
    /// Replied with [`crate::Reply::Done`].
    AlterRoutedTopic(Alter<RoutedTopicSettings>),
    /// Removes a topic that routes, and the bindings from and to it. Replied with [`crate::Reply::Done`].
    DeleteRoutedTopic { name: Arc<str>, if_unused: bool },
    /// Makes a queue, or finds it. Replied with [`crate::Reply::Queue`].
    DeclareQueue(DeclareQueue),
    /// Replied with [`crate::Reply::Done`].
    AlterQueue(Alter<QueueSettings>),
    /// Removes a queue with what is in it. Replied with [`crate::Reply::Done`]: how many records were ready.
    DeleteQueue { name: Arc<str>, if_unused: bool, if_empty: bool },
    /// Settles what is ready. Replied with [`crate::Reply::Done`]: how many.
    Purge { queue: Arc<str> },
    /// Replied with [`crate::Reply::Done`], also where the binding is there already.
    Bind(Bind),
    /// Replied with [`crate::Reply::Done`], also where there is no such binding.
    Unbind(Bind),
    /// Replied with [`crate::Reply::Routed`].
    Route(Box<Route>),
    /// Replied with [`crate::Reply::Committed`].
    Atomic(Box<Atomic>),
    /// Replied with [`crate::Reply::Done`]; deliveries come after it.
    Consume(Consume),
    /// Nothing is delivered to it any more; what it holds stays leased to its holder. Replied with [`crate::Reply::Done`].
    Cancel { consumer: ConsumerId },
    /// No reply.
    Credit(Credit),
    /// Takes the next record. Replied with [`crate::Reply::Taken`].
    Take { queue: Arc<str>, no_ack: bool },
    /// No reply.
    Settle(Settle),
    /// Replied with [`crate::Reply::Surveyed`].
    Survey(Survey),
}

/// The shard that may decide a command. Any other shard answers with [`crate::Reply::not_owner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The command names a partition, consumer or lease, which the addressed shard looks up itself.
    Addressee,
    /// The meta shard.
    Meta,
    /// The cell of the asker's namespace.
    Cell,
}

impl Command {
    pub(crate) fn owner(&self) -> Owner {
        match self {
            Command::Publish(_)
            | Command::PublishIf { .. }
            | Command::Read(_)
            | Command::Locate(_)
            | Command::Trim(_)
            | Command::Describe(_)
            | Command::Gone
            | Command::Cancel { .. }
            | Command::Credit(_)
            | Command::Settle(_) => Owner::Addressee,
            Command::InitProducer | Command::Coordinator { which: crate::auth::ACCESS, .. } => Owner::Meta,
            Command::DeclareTopic(_)
            | Command::AlterTopic(_)
            | Command::DeleteTopic { .. }
            | Command::Coordinator { .. }
            | Command::DeclareRoutedTopic(_)
            | Command::DeclareQueue(_)
            | Command::AlterRoutedTopic(_)
            | Command::DeleteRoutedTopic { .. }
            | Command::AlterQueue(_)
            | Command::DeleteQueue { .. }
            | Command::Purge { .. }
            | Command::Bind(_)
            | Command::Unbind(_)
            | Command::Consume(_)
            | Command::Route(_)
            | Command::Atomic(_)
            | Command::Take { .. }
            | Command::Survey(_) => Owner::Cell,
        }
    }

    /// Does a reply come?
    pub fn is_answered(&self) -> bool {
        !matches!(self, Command::Gone | Command::Credit(_) | Command::Settle(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub partition: PartitionId,
    /// The sender's belief, if it has one: another epoch is refused.
    pub leader_epoch: Option<LeaderEpoch>,
    pub batch: Batch,
    /// Somebody has looked, and every record has a key. A topic that is compacted takes nothing else. Heads look only where they know the
    /// topic to be; that it has become so since is for them to hear ([`crate::error::PublishError::KeysUnknown`]).
    pub has_keys: bool,
    pub origin: Origin,
    /// The kernel also routes the records to the queues that are bound to the topic.
    pub feeds_queues: bool,
}

/// What must hold for a publish of which its head is not sure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The numbered batch is in the log already. The head would refuse it now (for its time, say), but what was acknowledged is not
    /// refused when it comes again. Else nothing is appended: [`crate::error::PublishError::NotStored`].
    Stored,
    /// Every record has a key. The head does not know yet: the records inflate to so much that looking takes long, so the shard has it done
    /// elsewhere. Until it is replied to, later batches of the same sender must wait, or they come first.
    Keyed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub partition: PartitionId,
    pub from: Offset,
    /// The first batch is returned whole even when it is larger; after it, whole batches while they fit.
    pub bytes_max: u32,
    pub isolation: Isolation,
    pub leader_epoch: Option<LeaderEpoch>,
    /// When nothing (more) is readable at the end of this read, the holder is woken once ([`crate::Effect::Wake`] with this
    /// number) as soon as more is, the partition's start has moved, or it is gone. A watch that is set already costs nothing, so a caught-up
    /// partition is asked for once, not once per poll.
    pub watch: Option<u64>,
}

/// How far a reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Everything durable, decided or not.
    High,
    /// Up to the first undecided transaction; aborted records are named in the reply.
    Stable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locate {
    pub partition: PartitionId,
    pub by: LocateBy,
    pub isolation: Isolation,
    pub leader_epoch: Option<LeaderEpoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocateBy {
    /// The first offset that can be read.
    Start,
    /// The offset the next visible record will get (`high` or `stable`, by isolation).
    End,
    /// The first record whose time is at or after this (milliseconds since 1970).
    Timestamp(i64),
    /// The record with the largest time; the first of them if several.
    MaxTimestamp,
    /// Where the records of this leader epoch end: the last epoch up to this one that has records, and the offset after its last.
    /// A reader whose position is beyond it has read what is not there any more.
    EpochEnd(LeaderEpoch),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trim {
    pub partition: PartitionId,
    /// `None`: everything visible now.
    pub before: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclareTopic {
    /// Random bytes from the head's driver, made into the topic's id.
    pub topic: TopicId,
    pub name: Arc<str>,
    pub partition_count: u32,
    pub settings: TopicSettings,
    /// Only checks: nothing is made, the reply is what making it would have answered.
    pub validate_only: bool,
}

/// All of the topic's settings, new; and how many partitions it should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterTopic {
    pub topic: TopicId,
    /// What the change was planned from: refused when it is not so any more.
    pub seen: TopicSettings,
    pub seen_partition_count: u32,
    pub settings: TopicSettings,
    /// Never fewer than there are.
    pub partition_count: u32,
    /// Only checks: nothing is changed, the reply is what changing it would have answered.
    pub validate_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Describe {
    pub partition: PartitionId,
    /// At most so many producers are told, the first by id.
    pub producers_max: u32,
}

/// What the kernel acts upon of a topic's settings, and what it keeps for the head that set them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Records older than this are removed; `None` = never for their age.
    pub retention_ms: Option<u64>,
    /// The oldest records of a partition beyond this are removed; `None` = never for their size.
    pub retention_bytes: Option<u64>,
    /// Largest batch.
    pub batch_bytes_max: u32,
    /// Of records with the same key only the last is kept; `None`: all are.
    pub compaction: Option<Compaction>,
    /// It was declared as a queue that keeps what it is sent. Such a one is bound to topics that route, as queues are; any other is one with the topic
    /// that routes and has its name.
    pub is_queue: bool,
    /// Name and value as the head's users wrote them, sorted by name, opaque here.
    pub stored: Arc<[(Arc<str>, Arc<str>)]>,
}

/// When and how a topic's partitions are compacted (`spill/compaction.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Records younger than this stay, whatever follows them.
    pub lag_ms_min: u64,
    /// A record older than this is compacted, however little there is to do.
    pub lag_ms_max: u64,
    /// The memory tail of a partition with something older than this is spilled, because only what is stored is compacted.
    pub tail_ms_max: u64,
    /// A tombstone (a record without value) stays for so long after it was first found to be the last of its key.
    pub tombstone_ms: u64,
    /// The part of the stored bytes, in thousandths, that must not have been compacted yet for it to be worth while.
    pub dirty_permille_min: u32,
}

impl Default for Compaction {
    /// Kafka's defaults, which its users expect.
    fn default() -> Compaction {
        Compaction {
            lag_ms_min: 0,
            lag_ms_max: i64::MAX as u64,
            tail_ms_max: 7 * 24 * 60 * 60 * 1000,
            tombstone_ms: 24 * 60 * 60 * 1000,
            dirty_permille_min: 500,
        }
    }
}

impl Default for TopicSettings {
    /// Seven days, any size, batches up to 1 MiB and 12 bytes: Kafka's defaults, which its users expect.
    fn default() -> TopicSettings {
        TopicSettings {
            retention_ms: Some(7 * 24 * 60 * 60 * 1000),
            retention_bytes: None,
            batch_bytes_max: 1024 * 1024 + 12,
            compaction: None,
            is_queue: false,
            stored: Arc::from([]),
        }
    }
}
