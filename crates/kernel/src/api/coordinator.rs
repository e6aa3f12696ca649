// SPDX-License-Identifier: Apache-2.0
//! The contract for state that outlives a connection and that a shard hosts, such as Kafka's consumer groups.
//!
//! Owns: the contract between the shard and a coordinator.
//! Must not know: what the coordinator manages.
//!
//! | trait | is implemented by |
//! |---|---|
//! | [`StateStore`] | all state that the shard persists as key-value pairs, including the kernel's own tables |
//! | [`Coordinator`] | a state store that also answers requests and runs timers |
//! | [`Transactional`] | a coordinator whose requests can be part of a producer's transaction |
//! | [`Converter`] | a coordinator that builds its protocol from queues and bindings of its own |
//!
//! ```text
//! request -> permits -> handle -> Decision -> one WAL frame -> apply -> frame is durable -> replies
//! restart -> the pairs of the checkpoint and of the WAL ----> apply
//! ```
//! A coordinator is deterministic and does no IO. A decision may also contain *inline commands*, which publish, bind
//! or delete in the frame of the decision's pairs. A crash then keeps both or neither.
//!
//! The shard charges every pair to a user and a namespace (`tables/account_usage.rs`), and bounds each account
//! (`limits/capacity.rs`).

pub use crate::api::kv_pair::KvPair;

use crate::api::account::Account;
use crate::api::command::{Command, Ctx};
use crate::api::lease::FilterOf;
use crate::api::live_state::{Arrival, HandoverState};
use crate::api::origin::Origin;
use crate::api::queue::{Route, Shedding};
use crate::api::reply::Reply;
use crate::auth::{Access, Action, CopyOf, KeyWords, OriginalOf, Resource};
use crate::catalog::Catalog;
use crate::limits::capacity::Capacity;
use crate::telemetry::drops::{DropReason, Dropped};
use bytes::Bytes;
use model::batch::{Batch, Marker};
use model::{ConnectionId, NamespaceId, Now, Offset, ProducerId, RequestId, TopicId};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The memory of a key-value pair beside its bytes: an entry in a map, and two allocations.
const PAIR_BYTES: usize = 160;

/// The default of [`StateStore::pair_bytes`].
pub(crate) fn plain_pair_bytes(key: &[u8], value: &[u8]) -> u64 {
    (PAIR_BYTES + key.len() + value.len()) as u64
}

/// State in memory that a shard persists as key-value pairs, as Kafka persists offsets in a compacted topic.
///
/// Only `apply` and `forget_topic` change durable state. The shard calls both in log order, live and again during
/// recovery, so neither may fail, read a clock or use randomness.
pub trait StateStore: Any + Send {
    /// The store's number within its shard. The number is stored with every pair and must never change.
    fn which(&self) -> u8;

    /// False for a pair that only a newer version writes. The shard then refuses to start, because `apply` would
    /// misread the pair. A store with several kinds of pairs overrides this method, and begins each key with the kind.
    fn knows(&self, _key: &[u8], _value: Option<&[u8]>) -> bool {
        true
    }

    /// Sets a key to the pair's value, or deletes the key if the pair has no value.
    fn apply(&mut self, pair: &KvPair);

    /// Drops all state about a deleted topic, and returns the keys that this has removed.
    fn forget_topic(&mut self, _topic: TopicId) -> Vec<Bytes> {
        Vec::new()
    }

    /// The keys of the groups' offsets in a topic. The shard keeps these pairs with a deleted topic, and applies them
    /// again if an administrator restores the topic, possibly under another name.
    fn offset_keys(&self, _topic: TopicId) -> Vec<Bytes> {
        Vec::new()
    }

    /// Like [`StateStore::offset_keys`], for definitions that also hold the topic's name. These pairs return only under
    /// that name, because a later topic of the name may have such definitions of its own.
    fn definition_keys(&self, _topic: TopicId) -> Vec<Bytes> {
        Vec::new()
    }

    /// Emits all durable state for a checkpoint, in any order that `apply` accepts. Keys are unique.
    fn snapshot(&self, emit: &mut dyn FnMut(KvPair));

    /// The value that `snapshot` would emit for this key.
    fn get(&self, key: &Bytes) -> Option<Bytes>;

    /// The memory of all durable and volatile state, which counts as declared memory. Must be cheap.
    fn held_bytes(&self) -> u64 {
        0
    }

    /// The memory that one pair takes. The shard charges this amount to the account that wrote the pair.
    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        plain_pair_bytes(key, value)
    }

    /// Tells whether a mirror at another site gets the pair with this key, and to which namespace the pair belongs.
    ///
    /// A mirrored pair may name topics by id, and queues and users by name. Its value must hold no id of a namespace,
    /// a partition or a queue. A mirror applies the pairs in the order of their keys, and the pairs of different
    /// namespaces may come from different sites. A coordinator with timers also needs [`Coordinator::set_suspended`].
    ///
    /// A pair with a message that a client has published must be a [`Mirroring::Message`], or a failback loses it.
    fn mirroring(&self, key: &[u8]) -> Mirroring;

    /// The pairs to write when a mirror is promoted by force. The former primary may have issued ids that never
    /// reached this site, so a store that issues ids moves its counter past them.
    ///
    /// The namespace is charged for these pairs. A crash can repeat the call.
    fn skip_unseen(&self, _: NamespaceId) -> Vec<KvPair> {
        Vec::new()
    }

    /// The kind and the name of the object that a pair defines, such as `trigger audit`. A failback keeps such a pair
    /// as an orphan if the new primary has never had it. `None` for progress, such as a position or a counter.
    fn definition_name(&self, _key: &[u8]) -> Option<String> {
        None
    }

    /// The group's position that a pair holds, so that the verification of a mirror can name a wrong one.
    fn group_position(&self, _key: &[u8], _value: &Bytes) -> Option<GroupPosition> {
        None
    }

    /// A definition's rank among this store's orphans, which return in ascending order, and the value that
    /// [`StateStore::restored`] will get. The site still has its own state, so the value can say what its ids mean.
    ///
    /// The default rank is the key's kind, because a store numbers an object before its parts.
    fn orphaned(&self, key: &[u8], value: Bytes) -> (u8, Bytes) {
        (key.first().copied().unwrap_or_default(), value)
    }

    /// The pairs with which an orphaned definition joins this site, its own pair first. `local_topic` translates the id
    /// of a topic.
    ///
    /// # Errors
    /// The reason why the definition does not fit, as a sentence for the operator.
    fn restored(
        &self,
        key: Bytes,
        value: Bytes,
        _local_topic: &dyn Fn(TopicId) -> Option<TopicId>,
    ) -> Result<Vec<KvPair>, String> {
        Ok(vec![KvPair { key, value: Some(value) }])
    }
}

/// A state store that answers requests. Requests and replies are bytes that only the coordinator and its head read.
///
/// A method that returns a [`Decision`] changes only volatile state, and returns durable changes as key-value pairs.
/// The shard passes those pairs to [`StateStore::apply`] before the next decision and before it releases the replies.
/// A rejected decision does not roll back volatile state: see [`DECISION_BYTES_MAX`].
pub trait Coordinator: StateStore {
    /// How the kernel treats this coordinator. The result must never change, because the shard keeps a copy.
    fn properties(&self) -> Properties {
        Properties::default()
    }

    /// True if the caller has the right that this request needs. Otherwise the shard answers
    /// [`crate::api::error::CoordinatorError::Denied`] without calling `handle`.
    /// The default admits administrators only.
    fn permits(&self, ctx: &Ctx, _input: &Bytes) -> bool {
        ctx.may(Resource::Node, Action::Write)
    }

    /// Tells what a request may write, which decides whether a full WAL, a full disk or a mirror serves the request.
    /// The shard asks for every request, so the answer should come from the request's first byte where possible.
    fn classify(&self, _input: &Bytes) -> RequestClass {
        RequestClass::Write
    }

    /// The records that a [`Command::PublishVia`] will publish. The shard validates them before it calls `handle`.
    fn intent(&self, _now: Now, _ctx: &Ctx, _input: &Bytes) -> Option<Intent> {
        None
    }

    /// The topics and queues that the broker fills because of the stored pair with this key, each with a source of
    /// its records. A user who is denied a source cannot read the copy. The method has no default, so that a new
    /// feature cannot forget its dead letters or its error topic.
    ///
    /// A target that a user has chosen is no copy: that user may read the source, and passes the records on.
    ///
    /// The shard asks before and after every [`StateStore::apply`], so the answer must be cheap, and must depend on
    /// this pair alone. A pair that [`StateStore::forget_topic`] removes must have no copies.
    fn copies(&self, key: &[u8]) -> Vec<CopyOf>;

    /// Handles one request. The reply may be part of this decision, or of any later one.
    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision;

    /// Takes the result of every inline command of the previous decision, in order, before any other decision.
    ///
    /// The returned decision joins the same frame, so a coordinator can publish first and record only a success.
    /// A chain has at most [`DECISION_CHAIN_MAX`] decisions; the last decision must have no inline command.
    fn handle_inline_results(&mut self, _now: Now, _results: Vec<InlineResult>) -> Decision {
        Decision::default()
    }

    /// The next deadline for `handle_timeout` in monotonic microseconds, if any.
    fn poll_timeout(&self) -> Option<u64> {
        None
    }

    /// Handles the expiry of the coordinator's timer.
    fn handle_timeout(&mut self, _now: Now) -> Decision {
        Decision::default()
    }

    /// Handles the end of a connection.
    fn handle_gone(&mut self, _now: Now, _connection: ConnectionId) -> Decision {
        Decision::default()
    }

    /// Suspends a namespace for which this site has become a mirror, or resumes the namespace after a promotion.
    /// A start repeats the suspension.
    ///
    /// No timer and no disconnect may write for a suspended namespace, and its volatile state ends as in a crash.
    /// `apply` still gets its pairs. On resuming, the coordinator continues from those pairs, as after a start.
    fn set_suspended(&mut self, _now: Now, _: NamespaceId, _is_suspended: bool) -> Decision {
        Decision::default()
    }

    /// Tells of a change in the shard. A coordinator that must write in response sets its timer.
    fn observe(&mut self, _change: ShardChange<'_>) {}

    /// Takes the records that the coordinator has dropped in its latest decisions. The shard counts and logs them.
    fn take_drops(&mut self) -> Vec<Dropped> {
        Vec::new()
    }

    /// Visits every group's position in these topics: the topic, the partition's index, and the first unread offset.
    /// The shard uses the positions to count the records that retention removes unread.
    fn positions(&self, _topics: &BTreeSet<TopicId>, _visit: &mut dyn FnMut(TopicId, u32, Offset)) {}

    /// Ends the coordinator's work before the shard moves to another node. Returns the volatile state that a client
    /// could miss. Each open request must be in that state or get its reply here, or else its sender waits for ever.
    fn hand_over(&self) -> HandoverState;

    /// Takes the nonempty state of the former owner's `hand_over`, after the replay and before any other input.
    ///
    /// # Errors
    /// The state is malformed. Every connection then counts as closed.
    fn take_over(&mut self, _arrival: Arrival, _state: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// `Some(self)` for a [`Transactional`]. Otherwise a request in a transaction does nothing and gets an empty reply.
    fn as_transactional(&mut self) -> Option<&mut dyn Transactional> {
        None
    }

    /// `Some(self)` for a [`Converter`], which must also override `as_converter_mut`.
    fn as_converter(&self) -> Option<&dyn Converter> {
        None
    }

    /// Like `as_converter`.
    fn as_converter_mut(&mut self) -> Option<&mut dyn Converter> {
        None
    }
}

/// A coordinator whose requests commit or abort with a producer's records, as a transactional offset commit does.
pub trait Transactional {
    /// Like [`Coordinator::handle`], inside this producer's open transaction. The pairs must store the request without
    /// giving it effect, and stay within [`crate::api::transaction::STAGED_BYTES_MAX`].
    fn stage(&mut self, call: CoordinatorCall<'_>, producer: ProducerId) -> Decision;

    /// Gives the staged requests their effect, or drops them. The pairs share the frame of the commit or abort.
    fn ended(&mut self, producer: ProducerId, marker: Marker) -> Decision;
}

/// A coordinator that keeps its clients' subscriptions as queues and bindings, and translates between its clients'
/// messages and the records of other protocols. The shard calls these methods while it routes.
pub trait Converter: StateStore {
    /// Rewrites records that match a binding of this coordinator ([`crate::routing::Arguments::converter`]).
    ///
    /// The result shares the frame of the original records. The shard may ask again, or discard the result.
    fn convert(&self, now: Now, unconverted: &Unconverted<'_>) -> Converted;

    /// A filter that covers the routing keys of all records that a binding with these options sends to an exchange.
    /// The binding's creator needs the right to write those keys. `None` stands for the whole exchange.
    fn converted_keys(&self, options: &[u8]) -> Option<Vec<u8>>;

    /// A routing key as the caller's protocol spells it, for the log line of a refusal. `None` for other callers.
    fn describe_key(&self, ctx: &Ctx, topic: &str, key: &[u8]) -> Option<String>;

    /// True if a subscription would bind a topic of this name. Such a topic is created on the home shard, and so feeds
    /// the new bindings from its first record on.
    fn awaits_topic(&self, namespace: NamespaceId, name: &str) -> bool;

    /// The name under which the coordinator's clients would get a record of this topic with this routing key.
    fn alias(&self, topic: &str, key: &[u8]) -> Option<Alias>;

    /// Binds a new topic or exchange for the existing subscriptions, before any record can reach it.
    ///
    /// `position` starts as `None`. The shard calls again for as long as the coordinator leaves a position there.
    fn handle_new_topic(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        name: &str,
        position: &mut Option<Bytes>,
    ) -> Decision;

    /// When this queue drops best-effort records. Must be `Some` for exactly the queues that the coordinator has made.
    fn shedding(&self, queue: &str) -> Option<Shedding>;

    /// Tells that any queue has dropped records, possibly during an inline command. For a queue of its own, the
    /// coordinator returns the setting that the log line names as the cause.
    fn dropped(&mut self, namespace: NamespaceId, queue: &str, reason: DropReason, count: u64) -> Option<&'static str>;
}

/// A second name of a record, in the terms of rules. See [`Resource::Alias`].
#[derive(Debug)]
pub struct Alias {
    pub topic: &'static str,
    pub key: Vec<u8>,
}

/// The constants that a coordinator declares to the kernel. The default turns everything off.
#[derive(Clone, Copy, Debug, Default)]
pub struct Properties {
    /// The coordinator itself refuses a request that exceeds [`CoordinatorCall::capacity`]. Otherwise the shard rejects
    /// the finished decision with [`crate::api::error::CoordinatorError::Full`], which is too late to
    /// undo volatile changes.
    pub checks_capacity: bool,
    /// Replies depend on [`ShardChange::Catalog`], and therefore wait until that catalog is durable.
    pub reads_catalog: bool,
    /// The coordinator also takes writes for a namespace that this site only mirrors. Queries are always served.
    pub serves_mirrors: bool,
    /// A mirror needs the pairs before the records that follow them, as with a schema. Other pairs wait for the
    /// records before them, because a pair may say that a record has been consumed.
    pub precedes_records: bool,
    /// Clients' ordinary traffic rewrites the definitions, as a reconnect does with a session. A failback then keeps
    /// only the new definitions as orphans, and not the changed ones.
    pub rewrites_definitions: bool,
    /// The store is a plain map of the applied pairs: [`StateStore::apply`] changes only its own key, a snapshot has no
    /// other keys, and [`StateStore::forget_topic`] removes nothing. A base checkpoint then reads the pairs with
    /// [`StateStore::get`], in slices between other commands, instead of holding the shard for a whole snapshot.
    pub has_independent_pairs: bool,
    /// The timer gets the queues' time, which never jumps, because the queues have written the deadlines.
    pub uses_queue_clock: bool,
    /// The number of another coordinator that gets this coordinator's pairs as [`ShardChange::Followed`].
    pub follower: Option<u8>,
    /// Tells authorization which names hold the head's copies of other topics' records.
    pub original_of: Option<OriginalOf>,
    /// Tells the audit log how the head's users write a rule on keys.
    pub key_words: Option<KeyWords>,
    /// Compiles the head's lease filters when they arrive from another node.
    pub filter_of: Option<FilterOf>,
    /// Tells a node of a cluster which requests to drop if their connection closes while the shard has no owner.
    pub fences: Option<Fences>,
}

/// True for a request that takes a name from its present holder, as a static member's join does. If such a request
/// arrived after its client had given up and connected to another node, the client would fence itself.
pub type Fences = fn(&[u8]) -> bool;

/// One request to a coordinator.
#[derive(Clone, Copy)]
pub struct CoordinatorCall<'a> {
    pub now: Now,
    pub ctx: &'a Ctx,
    pub request_id: RequestId,
    /// The request in the coordinator's own encoding.
    pub input: &'a Bytes,
    /// The memory that the caller may still take. See [`Properties::checks_capacity`].
    pub capacity: &'a Capacity,
}

impl CoordinatorCall<'_> {
    /// A decision that only answers this request.
    pub fn reply(&self, answer: Bytes) -> Decision {
        Decision { replies: vec![(self.ctx.connection, self.request_id, answer)], ..Decision::default() }
    }
}

/// The most that a request may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Changes nothing at all, and gets its reply at once. Without fetch memory for that reply, the shard drops the
    /// reply and repeats the request later. Every request that can have a large reply should be a query.
    Query,
    /// Changes only volatile state, as a heartbeat does, or at least writes nothing more when it is repeated.
    Volatile,
    /// A write that helps to drain a full disk, such as a consumer's join, acknowledgement or commit. A full disk keeps
    /// a reserve for these writes.
    Draining,
    /// A write without records, such as a subscription. It travels as [`Command::PublishVia`] only to stay behind its
    /// connection's publishes, and is not refused with them. While `is_volatile` holds, it counts as `Volatile`.
    Control { is_volatile: bool },
    /// Any other request.
    Write,
}

impl RequestClass {
    /// True if the shard serves the request even when the WAL or the disk is full.
    pub fn only_reads(self) -> bool {
        matches!(self, Self::Query | Self::Volatile | Self::Control { is_volatile: true })
    }
}

/// The argument of [`Coordinator::observe`].
#[derive(Clone, Copy)]
pub enum ShardChange<'a> {
    /// The newest users and rules, for decisions about a user other than the caller. The first timeout may come before
    /// the first of these changes.
    Access(&'a Arc<Access>),
    /// The home shard's catalog, after the start and after each change. A session's copy may be older.
    Catalog(&'a Catalog),
    /// The disk has filled up, or has space again.
    LogCapacity(LogCapacity),
    /// `Some` while the wall clock is not trusted, because it has jumped far ahead to this time. No stored state may
    /// expire at a deadline up to this time, until `None` follows. A hold at the start comes before the first timeout.
    ExpiryHold(Option<u64>),
    /// The size of the disk, for limits that are a share of it. Comes once, before the first request.
    StorageBytes(u64),
    /// The node's settings, in a type that only the node and the heads know. They arrive between two decisions, and
    /// the log does not hold them, so [`StateStore::apply`] must not depend on them. The first timeout may come before
    /// the central values, so no value from here may decide when stored data expires.
    Settings(&'a dyn core::any::Any),
    /// A pair of the coordinator whose [`Properties::follower`] this one is. The rules of [`StateStore::apply`] hold,
    /// but the follower's snapshot leaves the pair out.
    Followed(&'a KvPair),
    /// A purge has begun this generation of a durable queue. Recovery repeats the latest change of each queue. The
    /// deletion of a queue returns it to generation 0.
    Purged { queue: model::PartitionId, generation: u64 },
    /// A mirror has received a queue, which has the id `origin` at the site that created it. Recovery repeats this
    /// change. `None` follows when the queue ends.
    Received { queue: model::PartitionId, origin: Option<model::PartitionId> },
}

/// The committed offset of a group in one partition.
#[derive(Clone, Debug)]
pub struct GroupPosition {
    pub group: String,
    pub topic: TopicId,
    pub index: u32,
    pub offset: u64,
}

/// The owner of a key-value pair, as far as mirrors are concerned.
#[derive(Clone, Copy, Debug)]
pub enum Mirroring {
    /// The key-value pair concerns only this site.
    Stays,
    /// The key holds the namespace's id at this position, big-endian. A mirror puts its own id there.
    Namespace { at: usize },
    /// Like `Namespace`, but little-endian.
    NamespaceLittleEndian { at: usize },
    /// The key names this topic and no namespace.
    Topic(TopicId),
    /// The key names this topic and no namespace.
    /// The key-value pair lies on the shard of the partition with this index.
    Partition(TopicId, u32),
    /// Like [`Mirroring::AFTER_KIND`], for a key-value pair that holds a client's message. A former primary keeps the
    /// message as an orphan if the new primary has never had the pair.
    Message(RouteOf),
}

/// The publish that stands for a key-value pair's value at this wall-clock time. `None` if the message has expired.
pub type RouteOf = fn(value: &Bytes, now_ms: u64) -> Option<Route>;

impl Mirroring {
    /// The usual key: one byte for the kind, and then the namespace.
    pub const AFTER_KIND: Mirroring = Mirroring::Namespace { at: 1 };

    /// For a key in which a topic's id follows one byte for the kind.
    pub fn topic_after_kind(key: &[u8]) -> Mirroring {
        let id = key.get(1..).and_then(<[u8]>::first_chunk);
        id.map_or(Mirroring::Stays, |id| Mirroring::Topic(TopicId(*id)))
    }
}

/// A publish that a request will cause, at once or later.
#[derive(Clone, Debug)]
pub struct Intent {
    pub route: Route,
    /// False lets the request pass with an invalid record. That record then misses only the checked topics.
    pub may_be_refused: bool,
}

/// Records that have matched a converting binding.
#[derive(Clone, Copy)]
pub struct Unconverted<'a> {
    pub namespace: NamespaceId,
    /// The binding's stored arguments.
    pub options: &'a [u8],
    /// The first routing key.
    pub key: &'a [u8],
    /// The records, without metadata.
    pub batch: &'a Batch,
    pub origin: Origin,
    /// See [`Route::client`].
    pub client: Option<&'a str>,
    /// The publishing user. A record from a log has none, and neither has a dead letter.
    pub user: Option<&'a str>,
    /// Computes the capacity of the binding's maker, who pays for the key-value pairs.
    pub capacity: &'a dyn Fn() -> Capacity,
    /// The memory of earlier key-value pairs that `capacity` does not count yet.
    pub uncounted_bytes: u64,
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Converted {
    /// The new records, with their routing keys. They go to the binding's destination, whatever `topic` says.
    /// The records of one route have the same record key.
    pub routes: Vec<Route>,
    pub pairs: Vec<KvPair>,
    /// One reason for each record that yields nothing.
    pub drops: Vec<DropReason>,
}

/// The room for key-value pairs and inline commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogCapacity {
    #[default]
    Ample,
    /// The disk is full. A coordinator should write only the key-value pairs that a client cannot do without.
    Scarce,
    /// The disk is full, and the remaining room belongs to the requests of [`RequestClass::Draining`].
    ForConsumers,
}

/// Maximum encoded size of one decision's key-value pairs, together with the earlier decisions and inline commands of
/// the same frame. The shard neither logs nor applies a larger decision, and replies with
/// [`crate::api::error::CoordinatorError::TooLarge`].
///
/// This is a safety net: a coordinator must bound its state so that it never reaches the limit. The only other
/// rejection is a failed WAL, after which no coordinator is called again.
pub const DECISION_BYTES_MAX: usize = 16 * 1024 * 1024;

const _: () = assert!(DECISION_BYTES_MAX < model::limits::FRAME_BODY_BYTES_MAX);

/// Maximum decisions in one frame: the first decision, and the decisions that
/// [`Coordinator::handle_inline_results`] returns.
pub const DECISION_CHAIN_MAX: usize = 8;

/// A command that the shard carries out for a coordinator.
/// A refused inline command does not undo the decision's key-value pairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineCommand {
    /// The identity whose permissions apply. The namespace must belong to the coordinator's shard.
    pub ctx: Ctx,
    /// The coordinator's own number for the inline command, returned in [`InlineResult`].
    pub request_id: RequestId,
    /// `Route`, `Recall`, `Settle`, `Bind`, `Unbind`, `Purge`, `Survey`, or a declare, alter or delete of a queue or
    /// exchange. Other commands fail with [`crate::api::queue::QueueError::Unsupported`].
    ///
    /// An `Atomic` without settles stores every record of every route, or nothing. Its reply is one of these:
    /// - `Committed(Ok(_))`: all records are in the frame.
    /// - `Uncommitted(_)`: the listed routes fail. The coordinator may act again without those routes.
    /// - `Committed(Err(_))`: the shard has no room, or awaits a validation result. `TooLarge` asks for a smaller act.
    pub command: Command,
}

/// The result of an [`InlineCommand`]. The result is not durable yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineResult {
    /// The connection in the inline command's `ctx`.
    pub connection: ConnectionId,
    pub request_id: RequestId,
    /// The command's usual reply; `Done` for a `Settle`. An inline command never waits:
    /// a full shard answers `Overloaded`.
    pub reply: Reply,
    /// The inline command has added to the frame, so its effect outlasts a crash.
    pub is_logged: bool,
}

/// A coordinator's decision. Pairs and inline commands go into one frame, and the replies leave once
/// that frame is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub pairs: Vec<KvPair>,
    /// Carried out in order, after the key-value pairs are applied.
    pub inline_commands: Vec<InlineCommand>,
    /// Replies to any connection. A later decision may answer an earlier request.
    pub replies: Vec<(ConnectionId, RequestId, Bytes)>,
    /// The new size of each changed piece of volatile state, under a key of the coordinator's choice. 0 ends the chunk.
    pub volatile_bytes: BTreeMap<Bytes, u64>,
    /// The exceptions, by key, to the rule that the caller pays for a written pair and for grown volatile state.
    /// Without a caller, a key keeps its account.
    pub accounts: BTreeMap<Bytes, PaidBy>,
    /// The inline commands copy or release messages that the coordinator holds, and so pass a quota of stored bytes.
    pub moves_messages: bool,
    /// The replies promise no client that the pairs are stored, as after a publish without an acknowledgement. The
    /// replies then leave at once, and the pairs share a sync with those of the next second. Any other reply of the
    /// coordinator still waits for the pairs, so no reader sees a pair that a crash can undo.
    pub is_best_effort: bool,
    /// The queue and the id of each message that the coordinator has kept out as a duplicate. The shard counts these.
    pub duplicates: Vec<(model::PartitionId, Bytes)>,
}

/// The account of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaidBy {
    Account(Account),
    /// The account of this other key before the decision.
    AccountOf(Bytes),
}
