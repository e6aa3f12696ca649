// SPDX-License-Identifier: Apache-2.0
//! The table of all arguments, policy keys and exchange types of RabbitMQ 4.3, and of Polylog's own additions.
//!
//! Owns: the table from which the head's checks and `docs/user/rabbitmq-settings.md` come. `tests/support.rs` demands a
//! proof for each entry that acts. As in RabbitMQ, an argument outside the table is stored and means nothing.
//!
//! Source: the branch `v4.3.x` of `rabbitmq-server`. Each group names its modules.

use super::queue::{self, DEDUPLICATION_WINDOW_MS, ORDER_BY_KEY, OVERLOAD_WAIT_MS, RETRY_MAX, RETRY_MIN, RETRY_TYPE};
use super::queue::{integer, not_negative, one_of, positive, text};
use crate::errors::BadArgument;
pub use crate::errors::QueueType;
use crate::wire::{Table, Value};
use QueueType::{Classic, Quorum, Stream};
use Subject::{Consumer, Exchange, ExchangeType, Queue};
use contract::support::Support::{self, Harmless, Implemented, Refused};

/// The thing that an entry configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Queue,
    Exchange,
    Consumer,
    /// The entry's name is the type.
    ExchangeType,
}

type Check = fn(&Value, &Table) -> Result<(), BadArgument>;

/// One argument with its policy key, or one exchange type.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub subject: Subject,
    /// The argument's name. The policy key is this name without `x-`. A final `*` stands for any text.
    pub name: &'static str,
    /// Empty for exchanges.
    pub queue_types: &'static [QueueType],
    pub support: Support,
    flags: u8,
    pub(super) check: Check,
}

/// A client may give the entry as an argument.
pub const ARGUMENT: u8 = 1;
/// A policy may set the entry.
pub const POLICY: u8 = 2;
/// An operator policy may set the entry, and wins over a regular policy.
pub const OPERATOR: u8 = 4;
/// The lowest value of the argument and both policies wins. Otherwise the argument wins.
pub const LOWEST: u8 = 8;
/// A policy wins over the argument.
pub const POLICY_WINS: u8 = 16;
/// A repeated declaration may give another value, which changes nothing.
pub const UNCOMPARED: u8 = 32;
const BOTH: u8 = ARGUMENT | POLICY;
const LIMIT: u8 = BOTH | OPERATOR | LOWEST;

const ALL: &[QueueType] = &[Classic, Quorum, Stream];
const QUEUES: &[QueueType] = &[Classic, Quorum];

impl Entry {
    /// True if the entry has this flag, such as [`POLICY`].
    pub fn is(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    pub fn policy_key(&self) -> Option<&'static str> {
        self.is(POLICY).then(|| self.name.strip_prefix("x-").unwrap_or(self.name))
    }
}

/// Looks up an argument or an exchange type.
pub fn find(subject: Subject, name: &str) -> Option<&'static Entry> {
    arguments(subject).find(|entry| entry.name == name)
}

/// Looks up a key of a policy or an operator policy.
pub fn find_policy_key(key: &str) -> Option<&'static Entry> {
    let fits = |known: &str| known.strip_suffix('*').map_or(known == key, |prefix| key.starts_with(prefix));
    TABLE.iter().find(|entry| entry.policy_key().is_some_and(fits))
}

/// The entries that a client may give, in the order of their validation.
pub fn arguments(subject: Subject) -> impl Iterator<Item = &'static Entry> {
    TABLE.iter().filter(move |entry| entry.subject == subject && entry.is(ARGUMENT))
}

/// For an entry that its reader validates, or that nobody reads.
fn any(_: &Value, _: &Table) -> Result<(), BadArgument> {
    Ok(())
}

const fn row(
    subject: Subject,
    name: &'static str,
    queue_types: &'static [QueueType],
    flags: u8,
    check: Check,
    support: Support,
) -> Entry {
    Entry { subject, name, queue_types, support, flags, check }
}

const fn exchange_type(name: &'static str, support: Support) -> Entry {
    row(ExchangeType, name, &[], ARGUMENT, any, support)
}

const MEMORY: Support = Harmless("The node's budget decides which messages stay in memory.");
const REPLICAS: Support = Harmless("The storage mode decides on the copies of all queues together.");
const LEADER: Support = Harmless("A queue lives on the shard of its vhost, and every node serves the queue.");
const FILTER: Support = Harmless("The consumer gets every message. RabbitMQ's filter also passes unwanted messages.");
const SHARDING: Support = Refused("Polylog has no sharding plugin. Bind queues to an x-modulus-hash exchange.");
const RANDOM: Support = Refused("Polylog has no random routing. Let consumers share one queue, or use x-modulus-hash.");

#[rustfmt::skip]
pub static TABLE: &[Entry] = &[
    // `rabbit_amqqueue:declare_args`, `capabilities` of each queue type, `rabbit_policies`, and `rabbit_quorum_queue`.
    row(Queue, "x-expires", QUEUES, LIMIT, positive,
        Implemented("Deletes the queue after this many unused milliseconds.")),
    row(Queue, "x-message-ttl", QUEUES, LIMIT, not_negative,
        Implemented("Expires a message after this many milliseconds.")),
    row(Queue, "x-dead-letter-exchange", QUEUES, BOTH, text, Implemented("Names the exchange for dead letters.")),
    row(Queue, "x-dead-letter-routing-key", QUEUES, BOTH, queue::dead_letter_key,
        Implemented("Replaces the routing key of dead letters.")),
    row(Queue, "x-dead-letter-strategy", &[Quorum], BOTH,
        |value, _| one_of(value, &["at-most-once", "at-least-once"], "invalid_dlx_strategy"),
        Harmless("One atomic write moves a dead letter, also into a full queue. Bind the target first: a dead letter \
                  without a route is dropped and counted, whereas RabbitMQ's at-least-once keeps it.")),
    row(Queue, "x-max-length", QUEUES, LIMIT, not_negative, Implemented("Limits the number of ready messages.")),
    row(Queue, "x-max-length-bytes", ALL, LIMIT, not_negative,
        Implemented("Limits the bytes of ready messages, or the bytes that a stream keeps.")),
    row(Queue, "x-max-in-memory-length", &[Quorum], LIMIT, not_negative, MEMORY),
    row(Queue, "x-max-in-memory-bytes", &[Quorum], LIMIT, not_negative, MEMORY),
    row(Queue, "x-max-priority", &[Classic], ARGUMENT, queue::priority,
        Implemented("Sets the highest priority. A quorum queue has the priorities 0 to 31 without an argument.")),
    row(Queue, "x-overflow", QUEUES, BOTH | OPERATOR,
        |value, _| one_of(value, &["drop-head", "reject-publish", "reject-publish-dlx"], "invalid_overflow"),
        Implemented("Chooses whether a full queue drops its oldest message or rejects the new one.")),
    row(Queue, "x-queue-mode", &[Classic], BOTH, |value, _| one_of(value, &["default", "lazy"], "invalid_queue_mode"),
        MEMORY),
    row(Queue, "x-queue-version", &[Classic], BOTH | OPERATOR, not_negative,
        Harmless("The version selects a file layout of RabbitMQ.")),
    row(Queue, "x-single-active-consumer", QUEUES, ARGUMENT, queue::boolean,
        Implemented("Delivers to one consumer at a time.")),
    row(Queue, "x-queue-type", ALL, ARGUMENT, text,
        Implemented("Selects a classic queue, a quorum queue or a stream.")),
    row(Queue, "x-quorum-initial-group-size", &[Quorum], BOTH, positive, REPLICAS),
    row(Queue, "x-target-group-size", &[Quorum], POLICY | OPERATOR, positive, REPLICAS),
    row(Queue, "x-delivery-limit", &[Quorum], LIMIT, |value, _| integer(value).map(drop),
        Implemented("Discards a message after more failed deliveries than this, 20 by default. As in RabbitMQ 4.0, \
              basic.nack counts as a failure, unless the queue has a delayed retry.")),
    row(Queue, "x-max-age", &[Stream], BOTH, queue::max_age,
        Implemented("Limits the age of the messages that a stream keeps.")),
    row(Queue, "x-stream-max-segment-size-bytes", &[Stream], BOTH, not_negative,
        Harmless("Retention does not depend on a stream's own segment files.")),
    row(Queue, "x-stream-filter-size-bytes", &[Stream], BOTH, not_negative, FILTER),
    row(Queue, "x-initial-cluster-size", &[Stream], BOTH, positive, REPLICAS),
    row(Queue, "x-queue-leader-locator", ALL, BOTH,
        |value, _| one_of(value, &["client-local", "balanced", "random", "least-leaders"], "invalid_queue_locator_arg"),
        LEADER),
    row(Queue, "x-queue-master-locator", &[Classic], BOTH | OPERATOR, text, LEADER),
    row(Queue, "x-consumer-timeout", QUEUES, BOTH | UNCOMPARED, not_negative,
        Implemented("Closes a channel that holds a delivery for this many milliseconds, 30 minutes by default.")),
    row(Queue, "x-consumer-disconnected-timeout", &[Quorum], BOTH | UNCOMPARED, not_negative,
        Harmless("A lost node's connections end, so no consumer can come back for its deliveries.")),
    row(Queue, RETRY_TYPE, &[Quorum], BOTH | OPERATOR | POLICY_WINS,
        |value, _| one_of(value, &["disabled", "all", "failed", "returned"], "invalid_delayed_retry_type"),
        Implemented("Delays requeued messages: failed after basic.reject or a lost channel, returned after \
              basic.nack or basic.recover, or all. Needs a minimum.")),
    row(Queue, RETRY_MIN, &[Quorum], LIMIT, positive, Implemented("Sets the delay for each failure, in milliseconds.")),
    row(Queue, RETRY_MAX, &[Quorum], LIMIT, positive, Implemented("Limits the delay. The default is the minimum.")),
    // RabbitMQ 3's mirrors, `rabbit_federation_parameters`, and `rabbit_sharding_policy_validator`.
    row(Queue, "ha-*", &[Classic], POLICY | OPERATOR, any, REPLICAS),
    row(Exchange, "federation-upstream*", &[], POLICY | OPERATOR, any,
        Harmless("The key does nothing without an upstream, and Polylog refuses upstreams. Use a link.")),
    row(Exchange, "shards-per-node", &[], POLICY, any, SHARDING),
    row(Exchange, "routing-key", &[], POLICY, any, SHARDING),
    // The plugin for deduplication.
    row(Queue, queue::PLUGIN_DEDUPLICATION, ALL, ARGUMENT | UNCOMPARED, any, Refused(queue::NEEDS_WINDOW)),
    exchange_type("x-message-deduplication", Refused("An exchange has no window. Give its queues a window instead.")),
    // `rabbit_exchange`, and the plugins for consistent hashing and delayed messages.
    row(Exchange, "alternate-exchange", &[], BOTH, text, Implemented("Names the exchange for unroutable messages.")),
    row(Exchange, "hash-header", &[], ARGUMENT, any, Implemented("Makes x-consistent-hash use this header.")),
    row(Exchange, "hash-property", &[], ARGUMENT, any, Implemented("Makes x-consistent-hash use this property.")),
    row(Exchange, "x-delayed-type", &[], ARGUMENT, any, Implemented("Sets the routing of x-delayed-message.")),
    // `rabbit_amqqueue:consume_args`, and `capabilities` of each queue type.
    row(Consumer, "x-priority", QUEUES, ARGUMENT, any, Implemented("Serves consumers with a higher priority first.")),
    row(Consumer, "x-consumer-timeout", &[Quorum], ARGUMENT, any,
        Refused("All consumers of a queue share one timeout. Set it as the queue's argument, or by a policy.")),
    row(Consumer, "x-stream-offset", &[Stream], ARGUMENT, any, Implemented("Sets the first message to read.")),
    row(Consumer, "x-stream-filter", &[Stream], ARGUMENT, any, FILTER),
    row(Consumer, "x-stream-match-unfiltered", &[Stream], ARGUMENT, any, FILTER),
    // The modules `rabbit_exchange_type_*` of the core, and then those of plugins.
    exchange_type("direct", Implemented("Routes by the exact key.")),
    exchange_type("fanout", Implemented("Routes to every binding.")),
    exchange_type("headers", Implemented("Routes by headers.")),
    exchange_type("topic", Implemented("Routes by patterns.")),
    exchange_type("x-modulus-hash",
        Implemented("Routes each key to one binding, which may differ from RabbitMQ's choice.")),
    exchange_type("x-local-random", RANDOM),
    exchange_type("x-consistent-hash", Implemented("Routes each key to one binding. A binding's key is its weight.")),
    exchange_type("x-delayed-message", Implemented("Routes a message after the milliseconds in its header x-delay.")),
    exchange_type("x-federation-upstream",
        Implemented("Collects messages for a RabbitMQ that federates from Polylog.")),
    exchange_type("x-random", RANDOM),
    exchange_type("x-recent-history", Refused("An exchange keeps no messages. Bind a stream and read that.")),
    exchange_type("x-jms-topic", Refused("Polylog has no JMS selectors. Use a headers exchange.")),
    // Polylog's own.
    row(Queue, ORDER_BY_KEY, QUEUES, ARGUMENT, queue::order_by_key,
        Implemented("Polylog only. Keeps each key in order. Such a queue has no priorities.")),
    row(Queue, queue::RETENTION_MS, QUEUES, ARGUMENT | UNCOMPARED, any,
        Implemented("Polylog only. The retention period of SQS, which acts as a second x-message-ttl.")),
    row(Queue, OVERLOAD_WAIT_MS, ALL, LIMIT, queue::milliseconds,
        Implemented("Polylog only. Limits the wait of a publish under overload.")),
    row(Queue, DEDUPLICATION_WINDOW_MS, ALL, LIMIT, queue::deduplication_window,
        Implemented("Polylog only. A durable queue stores a retried publish once within this time.")),
    row(Exchange, "x-schema-subject", &[], BOTH, any,
        Implemented("Polylog only. Validates messages against this subject.")),
    row(Exchange, "x-schema-filters", &[], BOTH, any, Implemented("Polylog only. Maps routing patterns to subjects.")),
    row(Exchange, "x-schema-validation", &[], BOTH, any,
        Implemented("Polylog only. Checks the id, or the full message.")),
    row(Consumer, "x-batch-size", QUEUES, ARGUMENT, any, Implemented("Polylog only. Delivers batches of this size.")),
    row(Consumer, "x-batch-wait-ms", QUEUES, ARGUMENT, any,
        Implemented("Polylog only. Limits the wait for a full batch.")),
];
