// SPDX-License-Identifier: Apache-2.0
//! The contract for a head's cross-connection state machine, which a shard hosts. Kafka's consumer groups are an
//! example.
//!
//! Owns: the contract between the shard and a coordinator.
//! Must not know: what the coordinator manages.
//!
//! A coordinator is deterministic and does no IO. It persists its state as *key-value pairs*: opaque records that share
//! a frame with the shard's other decisions. `apply` folds pairs, both live and during replay.
//!
//! A decision may also *act*: publish, bind or delete in the frame of its pairs. A crash then keeps both or neither.
//!
//! A coordinator may *convert* records for its bindings, for example to give them another key.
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
use crate::auth::{Access, Action, KeyWords, OriginalOf, Resource};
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

/// A deterministic state machine whose durable state lives in a shard's WAL.
pub trait Coordinator: Any + Send {
    /// The coordinator's number within its shard. The number is stored on disk and must never change.
    fn which(&self) -> u8;
    /// True if the caller has the right that this request needs. Otherwise the shard answers
    /// [`crate::api::error::CoordinatorError::Denied`] without calling `handle`. The default admits administrators
    /// only.
    fn permits(&self, ctx: &Ctx, _input: &Bytes) -> bool {
        ctx.may(Resource::Node, Action::Write)
    }
    /// Handles one request and changes only volatile state. Durable changes are returned as key-value pairs. The shard
    /// passes the pairs to `apply` before the next call and before it releases the replies. A rejected decision does
    /// not roll back volatile state: see [`DECISION_BYTES_MAX`].
    fn handle(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, input: &Bytes) -> Decision;
    /// Like `handle`, for a request inside this producer's open transaction. The key-value pairs must keep the request
    /// without effect until [`Coordinator::ended`], and stay within [`crate::api::transaction::STAGED_BYTES_MAX`].
    fn stage(
        &mut self,
        _now: Now,
        ctx: &Ctx,
        request_id: RequestId,
        _producer: ProducerId,
        _input: &Bytes,
    ) -> Decision {
        Decision { replies: vec![(ctx.connection, request_id, Bytes::new())], ..Decision::default() }
    }
    /// Gives the staged requests of a transaction their effect, or drops them.
    /// The key-value pairs share the outcome's frame.
    fn ended(&mut self, _now: Now, _producer: ProducerId, _marker: Marker) -> Decision {
        Decision::default()
    }
    /// Handles the expiry of the coordinator's timer.
    fn handle_timeout(&mut self, _now: Now) -> Decision {
        Decision::default()
    }
    /// True if the request is read-only. The shard serves read-only requests even when the WAL is full. On a full disk,
    /// a request also counts if repeating the request writes nothing more.
    fn only_reads(&self, _input: &Bytes) -> bool {
        false
    }
    /// True if the request changes nothing at all and gets its reply at once. Without fetch memory for that reply, the
    /// shard drops the reply and repeats the request later. Every request that can have a large reply should qualify.
    fn is_query(&self, _input: &Bytes) -> bool {
        false
    }
    /// True if the coordinator also serves a namespace that is not primary here. Any coordinator serves its queries.
    fn serves_mirrors(&self) -> bool {
        false
    }

    /// False for a request that travels as [`Command::PublishVia`] only to keep its place behind records.
    fn brings_records(&self, _input: &Bytes) -> bool {
        true
    }
    /// The records that a [`Command::PublishVia`] brings. The shard checks them before it calls `handle`.
    fn intent(&self, _now: Now, _ctx: &Ctx, _input: &Bytes) -> Option<Intent> {
        None
    }
    /// True if a consumer needs this request to join, to acknowledge or to commit. A full disk keeps room for those.
    fn serves_consumers(&self, _input: &Bytes) -> bool {
        false
    }
    /// Tells each change of the room in the log.
    fn set_log_capacity(&mut self, _capacity: LogCapacity) {}
    /// The next deadline for `handle_timeout` in monotonic microseconds, if any.
    fn poll_timeout(&self) -> Option<u64> {
        None
    }
    /// Handles a connection's disconnect.
    fn handle_gone(&mut self, _now: Now, _connection: ConnectionId) -> Decision {
        Decision::default()
    }
    /// Ends the coordinator's work for a planned move. Returns the volatile state that a client could miss.
    ///
    /// Each open request must be in that state or get its reply here, or else its sender waits for ever.
    fn hand_over(&self) -> HandoverState;

    /// Tells whether a mirror at another site gets the key-value pair with this key, and to which
    /// namespace the pair belongs.
    ///
    /// A mirrored pair may name topics by id, and queues and users by name. Its value must hold no id of a namespace,
    /// a partition or a queue. A mirror applies the pairs in the order of their keys, and the pairs of different
    /// namespaces may come from different sites. A coordinator with timers also needs [`Coordinator::set_suspended`].
    ///
    /// A pair with a message that a client has published must be a [`Mirroring::Message`], or a failback loses it.
    fn mirroring(&self, key: &[u8]) -> Mirroring;

    /// True if a mirror needs the key-value pairs before the records that follow them, as with a schema. Other pairs
    /// wait for the records before them, because a pair may say that a record has been dealt with.
    fn precedes_records(&self) -> bool {
        false
    }

    /// False for a mirrored key-value pair that clashes with the state of another namespace.
    /// The mirror leaves that note out.
    fn fits_mirrored(&self, _pair: &KvPair) -> bool {
        true
    }

    /// The key-value pairs for a forced promotion, which skip the numbers that the old primary may have issued unseen.
    ///
    /// The namespace pays for these pairs. A crash can repeat the call.
    fn skip_unseen(&self, _: NamespaceId) -> Vec<KvPair> {
        Vec::new()
    }

    /// Tells that this site has stopped being the namespace's primary, or has become the primary.
    /// A start repeats the former.
    ///
    /// A suspended namespace gets no decision from a timer or a departure, and its volatile state ends as in a crash.
    /// `apply` still folds its key-value pairs. On waking, the coordinator continues from the pairs, as after a start.
    fn set_suspended(&mut self, _now: Now, _: NamespaceId, _is_suspended: bool) -> Decision {
        Decision::default()
    }

    /// Takes the nonempty state of the former owner's `hand_over`, after the replay and before any other input.
    ///
    /// # Errors
    /// The state is malformed. Every connection is then gone.
    fn take_over(&mut self, _arrival: Arrival, _state: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The memory of all durable and volatile state, which counts as declared memory. Must be cheap.
    fn held_bytes(&self) -> u64 {
        0
    }
    /// Gives the newest users and rules, for a decision about a user other than the caller. The first call may come
    /// after the first timeout.
    fn set_access(&mut self, _access: &Arc<Access>) {}
    /// Gives the home shard's catalog after the start and after each change. A session's copy may be older.
    ///
    /// A coordinator that keeps the catalog returns true. Its replies then wait until the catalog is durable.
    fn topics_changed(&mut self, _catalog: &Catalog) -> bool {
        false
    }
    /// Tells the size of the disk once, before the first request, for limits that are a share of the disk.
    fn set_storage_bytes(&mut self, _bytes: u64) {}
    /// Tells that a queue has dropped records, possibly during an inline command.
    /// The queue's maker returns the deciding setting.
    fn dropped(&mut self, _: NamespaceId, _queue: &str, _: DropReason, _count: u64) -> Option<&'static str> {
        None
    }
    /// Takes the records that the coordinator itself has dropped in its latest decisions.
    fn take_drops(&mut self) -> Vec<Dropped> {
        Vec::new()
    }
    /// Visits every group's position in these topics: the topic, the partition's index, and the first unread offset.
    fn positions(&self, _topics: &BTreeSet<TopicId>, _visit: &mut dyn FnMut(TopicId, u32, Offset)) {}
    /// The rule for best-effort records, if the coordinator has made this queue. Other queues keep those records.
    fn shedding(&self, _queue: &str) -> Option<Shedding> {
        None
    }
    /// Rewrites records that match a binding of this coordinator ([`crate::routing::Arguments::converter`]).
    ///
    /// The result shares the frame of the original records. The shard may ask again, or discard the result.
    fn convert(&self, _now: Now, _unconverted: &Unconverted<'_>) -> Converted {
        Converted::default()
    }
    /// A filter that covers the routing keys of all records that a binding with these options sends to an exchange.
    /// The binding's maker needs the right to write those keys. `None` stands for the whole topic.
    fn converted_keys(&self, _options: &[u8]) -> Option<Vec<u8>> {
        None
    }
    /// True if the coordinator would bind a topic of this name. Such a topic stays in the home shard, and so feeds the
    /// new bindings from its first record on.
    fn awaits_topic(&self, _: NamespaceId, _name: &str) -> bool {
        false
    }
    /// Handles the creation of a topic or of an exchange, before any record can reach that topic.
    ///
    /// `position` starts as `None`. The shard calls again for as long as the coordinator leaves a position there.
    fn handle_new_topic(&mut self, _now: Now, _: NamespaceId, _name: &str, _position: &mut Option<Bytes>) -> Decision {
        Decision::default()
    }
    /// The words for a routing key in the log line of a refusal, if the caller knows the key under another name.
    fn describe_key(&self, _ctx: &Ctx, _topic: &str, _key: &[u8]) -> Option<String> {
        None
    }
    /// The memory that one key-value pair takes, for which the pair's account is charged.
    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        (PAIR_BYTES + key.len() + value.len()) as u64
    }
    /// Offers the caller's capacity for the next call of `handle`. By default the coordinator declines, and the shard
    /// rejects a decision that needs more with [`crate::api::error::CoordinatorError::Full`].
    ///
    /// A rejection rolls no volatile state back. A coordinator with such state therefore returns true, and itself
    /// refuses a request that needs more. `apply` never refuses.
    fn set_capacity(&mut self, _capacity: &Capacity) -> bool {
        false
    }
    /// Takes the result of every inline command of the previous decision, in order, before any other decision.
    ///
    /// The returned decision joins the same frame, so a coordinator can act first and note only a success.
    /// A chain has at most [`DECISION_CHAIN_MAX`] decisions; the last decision must not act.
    fn handle_inline_results(&mut self, _now: Now, _results: Vec<InlineResult>) -> Decision {
        Decision::default()
    }
    /// False for a key-value pair that only a newer version writes. A start refuses such a pair, which `apply` would
    /// misread. A coordinator with several kinds of pairs overrides this method, and begins each key with the kind.
    fn knows(&self, _key: &[u8], _value: Option<&[u8]>) -> bool {
        true
    }
    /// Folds one key-value pair. Must not fail, read a clock or use randomness.
    fn apply(&mut self, pair: &KvPair);
    /// The number of another coordinator that reads this coordinator's key-value pairs through [`Coordinator::follow`].
    fn follower(&self) -> Option<u8> {
        None
    }
    /// Folds a key-value pair of the followed coordinator, under the rules of `apply`.
    /// `snapshot` does not emit such a pair.
    fn follow(&mut self, _pair: &KvPair) {}
    /// Drops all state about a deleted topic and returns the keys of the removed key-value pairs. Like `apply`, this
    /// must not fail and runs both live and during replay.
    fn forget_topic(&mut self, _topic: TopicId) -> Vec<Bytes> {
        Vec::new()
    }
    /// Emits all durable state as key-value pairs for a checkpoint, in any order that `apply` accepts. Keys are unique.
    fn snapshot(&self, emit: &mut dyn FnMut(KvPair));
    /// The value that `snapshot` would emit for this key.
    fn pair(&self, key: &Bytes) -> Option<Bytes>;
    /// Tells the decision function which names hold the head's copies of other topics' records.
    fn original_of(&self) -> Option<OriginalOf> {
        None
    }
    /// Tells the audit log how the head's users write a rule on keys.
    fn key_words(&self) -> Option<KeyWords> {
        None
    }
    /// Tells a node how to compile the head's lease filters when they arrive from another node.
    fn filter_of(&self) -> Option<FilterOf> {
        None
    }
    /// Access tables to publish in the catalog. Only the kernel's own coordinator (`auth/registry.rs`) has any.
    fn access(&self) -> Option<Arc<Access>> {
        None
    }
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

/// The room for key-value pairs and acts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogCapacity {
    #[default]
    Ample,
    /// The disk is full. A coordinator should write only the key-value pairs that a client cannot do without.
    Scarce,
    /// The disk is full, and the remaining room belongs to the requests of [`Coordinator::serves_consumers`].
    ForConsumers,
}

/// Maximum encoded size of one decision's key-value pairs, together with the earlier decisions and acts of the same
/// frame. The shard neither logs nor applies a larger decision, and replies with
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

/// A coordinator's decision. Notes and acts go into one frame, and the replies leave once that frame is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub pairs: Vec<KvPair>,
    /// Carried out in order, after the key-value pairs are applied.
    pub inline_commands: Vec<InlineCommand>,
    /// Replies to any connection. A later decision may answer an earlier request.
    pub replies: Vec<(ConnectionId, RequestId, Bytes)>,
    /// The new size of each changed piece of volatile state, under a key of the coordinator's choice. 0 ends the chunk.
    pub volatile_bytes: BTreeMap<Bytes, u64>,
    /// The exceptions, by key, to the rule that the caller pays for a written note and for grown volatile state.
    /// Without a caller, a key keeps its account.
    pub accounts: BTreeMap<Bytes, PaidBy>,
    /// The inline commands copy or release messages that the coordinator holds, and so pass a quota of stored bytes.
    pub moves_messages: bool,
}

/// The account of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaidBy {
    Account(Account),
    /// The account of this other key before the decision.
    AccountOf(Bytes),
}
