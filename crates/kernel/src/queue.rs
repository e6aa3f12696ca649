// SPDX-License-Identifier: Apache-2.0
//! The vocabulary of queues: what a head can ask of the shard that is its namespace's cell, and what it is told.
//!
//! Owns: commands, replies and deliveries about topics with a routing facet, bindings, queues and their consumers. Must not know: how any of it is
//! decided (`shard/queues.rs`), any protocol.
//!
//! Everything here goes to the cell of the namespace ([`crate::Catalog::cell`]), in the order in which the holder said it, and names are looked up
//! there. So what a client declares without waiting for an answer can be used by the next word it says.
//! Names are those of one namespace, of up to 255 bytes; topics and queues have a table each. The topic without a name is always there: it leads to the
//! queue that the key names, and cannot be bound, changed or removed.

use crate::origin::Origin;
use crate::routing::{self, BindError, Kind};
use crate::subscription::{self, ConsumerId, Handle, Why};
use bytes::Bytes;
use model::batch::Batch;
use model::{HolderId, PartitionId, TopicId};
use std::sync::Arc;

/// Ids of queues from here on are volatile ones': never written down.
pub const VOLATILE_FROM: u64 = 1 << 63;

/// How long an object is there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Life {
    /// Until it is removed. It survives restarts, with what is in it.
    #[default]
    Durable,
    /// Until it is removed, or the node stops. Nothing of it is logged; records live in memory.
    Volatile,
    /// As volatile, and no longer than the holder that declared it, who alone may use it.
    Holder(HolderId),
}

/// A topic that routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedTopic {
    pub id: TopicId,
    pub name: Arc<str>,
    pub settings: Arc<RoutedTopicSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedTopicSettings {
    pub kind: Kind,
    pub life: Life,
    /// Goes with the last binding from it, once it had one.
    pub auto_delete: bool,
    /// Takes records from other topics only.
    pub internal: bool,
    /// What finds nothing here is routed there.
    pub alternate: Option<Arc<str>>,
    /// Records that ask for a delay ([`Route::delay_ms`]) wait for it. Elsewhere nobody looks at that.
    pub delays: bool,
    /// As the head that declared it writes it: compared by heads, opaque here.
    pub stored: Bytes,
}

impl RoutedTopicSettings {
    /// A durable one of which nothing more is asked.
    pub fn plain(kind: Kind) -> RoutedTopicSettings {
        RoutedTopicSettings {
            kind,
            life: Life::Durable,
            auto_delete: false,
            internal: false,
            alternate: None,
            delays: false,
            stored: Bytes::new(),
        }
    }
}

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// That of its first lane. See [`VOLATILE_FROM`].
    pub id: PartitionId,
    pub name: Arc<str>,
    pub settings: Arc<QueueSettings>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueSettings {
    pub life: Life,
    /// Goes with its last consumer, once it had one.
    pub auto_delete: bool,
    /// Goes when nobody has used it for so long.
    pub unused_ms_max: Option<u64>,
    /// Records have a priority up to this.
    pub priority_max: u8,
    /// Records go to consumers only: [`crate::Command::Take`] is refused ([`QueueError::NotForThis`]).
    pub consumers_only: bool,
    /// How records are treated.
    pub ledger: Arc<subscription::Settings>,
    pub dead_letter: Option<DeadLetter>,
    /// As the head that declared it writes it: compared by heads, opaque here.
    pub stored: Bytes,
}

/// Where what is rejected, expired, dropped or failed goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub topic: Arc<str>,
    /// `None`: the record's own keys.
    pub key: Option<Arc<[u8]>>,
}

/// Makes a topic that routes, if there is none of that name. Replied with the one that is there then: whether it is what was wanted, heads compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclareRoutedTopic {
    /// Random bytes from the head's driver, made into the topic's id.
    pub id: TopicId,
    pub name: Arc<str>,
    /// `None`: only looked for.
    pub settings: Option<Arc<RoutedTopicSettings>>,
    /// Where it leads on was not said by whoever declares it, who need not be allowed to write there then.
    pub by_policy: bool,
    /// Every namespace has it, whoever comes first: no right is needed to make it.
    pub is_given: bool,
}

/// Makes a queue, if there is none of that name. Replied with the one that is there then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclareQueue {
    pub name: Arc<str>,
    /// `None`: only looked for.
    pub settings: Option<Arc<QueueSettings>>,
    /// As for topics: said of where its dead letters go.
    pub by_policy: bool,
}

/// Gives what is there other settings; how long it lives stays. Replied with how many were changed: 0, if it is gone, or not as it was seen any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alter<T> {
    pub name: Arc<str>,
    pub seen: Arc<T>,
    pub settings: Arc<T>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declared<T> {
    pub object: Arc<T>,
    pub existed: bool,
    /// Of a queue.
    pub ready: u64,
    pub consumers: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind {
    pub source: Arc<str>,
    pub destination: BindTo,
    pub key: Arc<[u8]>,
    pub arguments: routing::Arguments,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindTo {
    /// Or a topic with partitions, where no queue is called so.
    Queue(Arc<str>),
    Topic(Arc<str>),
}

/// Sends records to a topic that routes. Replied when what was decided is durable, as far as it is for a durable queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Empty: the topic without a name.
    pub topic: Arc<str>,
    /// At least one. The first is the records' own, the others lead to further queues.
    pub keys: Vec<Bytes>,
    /// What may be asked for besides the keys; `None`: there is nothing.
    pub attributes: Option<Box<Attributes>>,
    /// One record or several, for which all of this is the same.
    pub batch: Batch,
    pub origin: Origin,
    pub priority: u8,
    /// They expire so long after they came.
    pub ttl_ms: Option<u64>,
    /// They are routed so much later, where the topic delays.
    pub delay_ms: Option<u64>,
}

impl Route {
    /// Records for which nothing is asked but to be routed by these keys.
    pub fn plain(topic: Arc<str>, keys: Vec<Bytes>, batch: Batch, origin: Origin) -> Route {
        Route { topic, keys, attributes: None, batch, origin, priority: 0, ttl_ms: None, delay_ms: None }
    }
}

/// What routing may look at besides keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    pub headers: Vec<(Bytes, AttributeValue)>,
    pub message_id: Option<Bytes>,
    pub correlation_id: Option<Bytes>,
    /// In decimal.
    pub timestamp: Option<Bytes>,
}

/// [`routing::Value`], owned.
#[derive(Clone, Debug, PartialEq)]
pub enum AttributeValue {
    Void,
    Bool(bool),
    Int(i64),
    Float(f64),
    Bytes(Bytes),
    Other(Bytes),
}

/// Two of no number are the same here: these are compared to find changes, never to match.
impl Eq for AttributeValue {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Routed {
    /// How many queues took the records. None: they went nowhere.
    pub queues: u32,
    /// A queue that is full refused so many of the records, which are the last of them. (Others may have taken these too.)
    pub refused: u32,
}

/// Begins to give a queue's records to a consumer, as [`crate::Effect::Deliver`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consume {
    pub queue: Arc<str>,
    /// Chosen by the head, unique among those of its holder.
    pub consumer: ConsumerId,
    pub priority: i32,
    pub no_ack: bool,
    pub exclusive: bool,
    /// Leases it may hold; `None`: any number.
    pub records_max: Option<u32>,
    /// Leases that it and all others of this holder with the same pool may hold together.
    pub pool: Option<Pool>,
    /// There is room to send so many bytes, the last record not counted.
    pub room_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pool {
    /// Chosen by the head, unique among those of its holder.
    pub id: u64,
    pub records_max: u32,
}

/// A change of what a consumer may be given. Not replied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credit {
    /// What was sent has left: so many bytes more may come.
    Room { consumer: ConsumerId, bytes: u64 },
    /// From now on.
    Records { consumer: ConsumerId, records_max: Option<u32> },
    /// From now on.
    Pool(Pool),
    /// The consumer shares this pool from now on, with what it holds.
    Join { consumer: ConsumerId, pool: Pool },
}

/// A lease, for who holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lease {
    pub queue: PartitionId,
    pub handle: Handle,
}

/// Ends leases of this holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settle {
    pub leases: Vec<Lease>,
    pub how: How,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Done with.
    Ack,
    /// Back to its place, for anybody.
    Release,
    /// Not wanted: dropped, or to the dead letters.
    Reject,
}

/// A record for a consumer, or for who took it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// `None`: it was taken.
    pub consumer: Option<ConsumerId>,
    pub lease: Lease,
    pub redelivered: bool,
    /// How often it has failed before, where that is counted.
    pub failures: u32,
    /// Milliseconds since 1970, as its batch says.
    pub timestamp_ms: i64,
    /// Key, value and headers, as its batch has them: for [`model::batch::Record::of`].
    pub record: Bytes,
    /// What it takes of the consumer's room: to be given back with [`Credit::Room`] when it has left.
    pub room_bytes: u32,
    pub origin: Origin,
    /// It was given up before, and sent on.
    pub deaths: Option<Arc<Deaths>>,
}

/// What a dead letter has been through, kept beside its record, which stays as it was published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deaths {
    /// Where the last queue that gave it up sent it.
    pub sent: Sent,
    /// One for each queue and reason, the latest first.
    pub rows: Vec<Death>,
}

/// Where a queue sends what it gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub topic: Arc<str>,
    pub keys: Vec<Bytes>,
}

/// A queue gave a record up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Death {
    pub queue: Arc<str>,
    pub why: Why,
    pub count: u64,
    /// The first time, wall clock.
    pub first_ms: u64,
    /// How it had come to that queue; `None`: as it was published.
    pub sent: Option<Sent>,
}

/// What came of a take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakenRecord {
    pub delivery: Delivery,
    /// Still there.
    pub ready: u64,
}

/// Told to a holder without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Its queue is gone: nothing more comes.
    ConsumerGone(ConsumerId),
    /// A record was held longer than the queue allows.
    Late { consumer: Option<ConsumerId>, lease: Lease, lease_ms_max: u64 },
}

/// All at once or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Atomic {
    pub routes: Vec<Route>,
    pub settles: Vec<Settle>,
}

impl Atomic {
    /// Of the batches.
    pub fn batch_bytes(&self) -> usize {
        self.routes.iter().map(|route| route.batch.bytes().len()).sum()
    }
}

/// Why something about queues is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueError {
    /// No such topic.
    NoTopic,
    /// No such queue.
    NoQueue,
    /// The principal may not. `what`: which object, for the answer.
    Denied {
        what: Denied,
    },
    /// Another holder has it for itself.
    Locked,
    /// The topic without a name, or an internal one, or one of the kernel's own, or a queue that is for consumers only, is not for this; or a lease that
    /// is to be settled with something else has ended.
    NotForThis,
    /// It is to be removed only if it is not used, and is used.
    InUse,
    /// It is to be removed only if it is empty, and is not.
    NotEmpty,
    Bind(BindError),
    /// The consumer's number is taken.
    ConsumerExists,
    /// Another consumer has the queue for itself, or this one wants it so and others are there.
    ConsumerExclusive,
    /// A bound is reached. `retry_after_ms`: it may be otherwise then; `None`: not by itself.
    Overloaded {
        retry_after_ms: Option<u32>,
    },
    /// The bindings are such that this record takes too long.
    TooCostly,
    TooLarge {
        bytes_max: u32,
    },
    StorageFull,
    LogFailed,
    /// The next record cannot be read from the medium.
    Unreadable,
    /// Sent to a shard that is not the namespace's cell.
    NotOwner,
}

/// What somebody may not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denied {
    Topic {
        name: Arc<str>,
        action: crate::auth::Action,
    },
    Queue {
        name: Arc<str>,
        action: crate::auth::Action,
    },
    /// The topic, but not this key.
    Key {
        topic: Arc<str>,
        key: Arc<[u8]>,
        action: crate::auth::Action,
    },
}
