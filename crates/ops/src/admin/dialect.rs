// SPDX-License-Identifier: Apache-2.0
//! The knowledge that administration borrows from the protocol heads.
//!
//! Operators write settings in the words of their clients, such as `x-max-length` or `retention.ms`. The head that
//! defines a word also validates the word, so an operator and a client meet the same rules.
//!
//! Owns: the traits. Must not know: which head implements a trait.

use super::dead_letters::shapes::{DeadLetter, JobOutcome, JobWarning};
use super::exchanges::NewExchange;
use super::groups::{GroupAnswer, GroupSummary, Resent};
use super::host::Pending;
use super::policies::{AppliedPolicies, Policy, PolicyKind};
use super::queues::NewQueue;
use super::rules::{NewRule, Rule};
use super::{Admin, Fields, Result, Scope};
use bytes::Bytes;
use contract::settings::Values;
use kernel::Command;
use kernel::api::command::TopicSettings;
use kernel::api::origin::Origin;
use kernel::api::query::BindingStats;
use kernel::api::queue::{Delivery, Exchange, ExchangeSettings, Queue, QueueSettings, Route};
use kernel::catalog::Topic;
use model::batch::Record;
use model::{PartitionId, TopicId};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The field of a row in RabbitMQ's definitions that names the object's owner. RabbitMQ ignores the field.
pub const OWNER_FIELD: &str = "polylog_owner";
/// SQS keeps a queue's attributes and tags in the arguments with this prefix, and in [`RETENTION_ARGUMENT`].
pub const SQS_PREFIX: &str = "sqs.";
pub const RETENTION_ARGUMENT: &str = "x-retention-ms";
/// These attributes are the broker's own record, in seconds since 1970.
pub const SQS_TIMES: [&str; 2] = ["sqs.CreatedTimestamp", "sqs.LastModifiedTimestamp"];

/// A change of the queues, exchanges or bindings of one namespace.
pub enum QueueChange<'a> {
    DeclareQueue { name: &'a str, queue: &'a NewQueue },
    DeleteQueue { name: &'a str, if_unused: bool, if_empty: bool },
    PurgeQueue { name: &'a str },
    DeclareExchange { name: &'a str, exchange: &'a NewExchange },
    DeleteExchange { name: &'a str, if_unused: bool },
    Bind(&'a BindingStats),
    Unbind(&'a BindingStats),
}

/// A queue, a stream or an exchange as its client declared the object.
pub struct Declaration {
    pub type_name: String,
    pub arguments: Fields,
    pub policies: AppliedPolicies,
}

/// A message with its address.
pub struct Envelope {
    pub exchange: String,
    pub key: String,
    pub properties: Fields,
    pub body: Bytes,
}

/// Validates and translates the queues, exchanges, bindings, messages and policies in one namespace.
pub trait QueueDialect: Send + Sync {
    /// Returns the name under which permissions match the default exchange, whose own name is empty.
    fn default_exchange_alias(&self) -> &'static str;

    /// Returns the commands that declare the exchanges that clients expect in every namespace.
    fn built_in_exchanges(&self) -> Vec<Command>;

    /// Validates the change and sends its commands through `scope`.
    fn apply<'a>(&'a self, scope: &'a Scope, change: QueueChange<'a>) -> Pending<'a, Result<()>>;

    /// The queue's settings with the attributes of SQS among `arguments`. `None` if nothing would change.
    fn with_sqs_attributes(&self, scope: &Scope, queue: &Queue, arguments: &Fields) -> Option<QueueSettings>;

    fn describe_queue(&self, queue: &Queue) -> Declaration;

    fn describe_stream(&self, stream: &Topic) -> Declaration;

    fn describe_exchange(&self, exchange: &Exchange) -> Declaration;

    /// Returns a binding's arguments in the form that the kernel stores.
    fn encode_arguments(&self, arguments: &Fields) -> Result<Bytes>;

    fn decode_arguments(&self, stored: &Bytes) -> Fields;

    fn encode_message(&self, scope: &Scope, envelope: Envelope) -> Result<Route>;

    /// Returns `None` for a record that cannot be read.
    fn decode_message(&self, delivery: &Delivery) -> Option<Envelope>;

    /// Returns the key under which the namespace's settings store a policy. The key ends with `name`.
    fn policy_key(&self, kind: PolicyKind, name: &str) -> String;

    /// Validates a policy and returns the value to store.
    fn encode_policy(&self, policy: &Policy) -> Result<String>;

    fn stored_policies(&self, scope: &Scope, kind: PolicyKind) -> Vec<Policy>;

    /// Returns the settings that the policies demand, or `None` if the queue already has these settings.
    fn renewed_queue(&self, queue: &Queue) -> Option<QueueSettings>;

    fn renewed_stream(&self, stream: &Topic) -> Option<TopicSettings>;

    fn renewed_exchange(&self, exchange: &Exchange) -> Option<ExchangeSettings>;
}

/// The words of a head that keeps its clients' state in exchanges, keys and queues, which those clients never see.
pub trait KeyDialect: Send + Sync {
    /// Rewords a stored rule. `None` for a rule that does not concern the head.
    fn show_rule(&self, rule: &Rule) -> Option<Rule>;

    /// Reverses [`KeyDialect::show_rule`]. `None` for a rule on a resource that is not the head's.
    fn read_rule(&self, rule: &NewRule) -> Option<Result<NewRule>>;

    /// The head declares this queue and its bindings for a client.
    fn owns_queue(&self, name: &str) -> bool;

    /// The protocol and the name of the client behind one of the head's own queues.
    fn subscriber<'a>(&self, queue: &'a str) -> [&'a str; 2];

    /// The keys of this exchange are the head's names.
    fn owns_exchange(&self, name: &str) -> bool;

    /// The head's name for a key of such an exchange.
    fn show_key(&self, key: &str) -> String;

    /// The exchange and the binding key of one of the head's filters. `None` for an invalid filter.
    fn read_filter(&self, filter: &str) -> Option<(&'static str, Vec<u8>)>;

    /// The names of the head's own lists in the definitions.
    fn definition_parts(&self) -> &'static [&'static str];

    /// Returns one of those lists. Each row is an object that does not name its namespace.
    fn export<'a>(&'a self, admin: &'a Admin, namespace: &'a str, part: &'a str) -> Pending<'a, Result<Vec<Value>>>;

    /// Creates the object of an exported row.
    fn import<'a>(&'a self, admin: &'a Admin, namespace: &'a str, part: &'a str, row: Value)
    -> Pending<'a, Result<()>>;
}

/// Reads the binary header in which a head keeps the details of its protocol.
pub trait MessageDialect: Send + Sync {
    fn protocol(&self) -> &'static str;

    /// The dialect gets only the records of this origin.
    fn origin(&self) -> Origin;

    /// Returns `None` for a record without the head's layout.
    fn decode(&self, delivery: &Delivery) -> Option<Decoded>;

    /// True if the head has made this plain record out of a client's message. The answer serves only for display.
    fn has_converted(&self, _record: &Record<'_>) -> bool {
        false
    }

    /// A header's value as the head's clients wrote it. `None` if the head stores the value unchanged.
    fn shown_header(&self, _name: &[u8], _value: &[u8]) -> Option<String> {
        None
    }

    /// Reverses [`Decoded::key`]. `None` if the head stores keys as its clients write them.
    fn stored_key(&self, _shown: &str) -> Option<Vec<u8>> {
        None
    }
}

/// A record in the words of the protocol that wrote the record.
#[derive(Default)]
pub struct Decoded {
    /// Replaces the record's key.
    pub key: Option<String>,
    pub properties: Fields,
    /// Replaces the record's headers with the application's own headers.
    pub headers: Option<Fields>,
}

/// New values of topic settings by name. `None` restores the default.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// A group's position in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Committed {
    pub topic: TopicId,
    pub partition: u32,
    /// The group has finished every record before this offset.
    pub offset: u64,
    /// The records after `offset` that the group has finished out of order.
    pub finished_count: u64,
}

pub type Commits = Vec<Committed>;

/// Validates topic settings. A new group belongs to this dialect unless the request names another protocol.
pub trait LogDialect: GroupDialect {
    fn default_partition_count(&self, values: &Values) -> u32;

    /// Deletes the dynamic configs of the scope's namespace.
    fn delete_configs<'a>(&'a self, scope: &'a Scope) -> Pending<'a, Result<()>>;

    /// Refuses a name that the clients of topics could not use.
    fn check_topic_name(&self, scope: &Scope, name: &str) -> Result<()>;

    /// Returns the settings after `changes`. `current` is `None` for a new topic.
    fn topic_settings<'a>(
        &'a self,
        scope: &'a Scope,
        current: Option<&'a TopicSettings>,
        changes: &'a SettingChanges,
    ) -> Pending<'a, Result<TopicSettings>>;
}

/// The answer of [`LetterDialect::read`].
pub struct ReadLetters {
    /// The dead letters before `end`.
    pub letters: Vec<DeadLetter>,
    /// The records from here up to `next` are unreadable.
    pub end: u64,
    /// The offset of the next read.
    pub next: u64,
}

/// Reads the dead letters that one protocol keeps in topics, and sends the letters back. The scope's rights apply.
pub trait LetterDialect: Send + Sync {
    /// A topic of this name may hold the protocol's dead letters.
    fn claims(&self, topic: &str) -> bool;

    /// True if a client can choose where its record goes back to. A redrive writes with its owner's rights, and a
    /// stored record does not name its writer, so that owner must then name the destinations.
    fn has_forgeable_destinations(&self) -> bool;

    /// The topic in which a group keeps its dead letters, and the search term that finds the letter of one record.
    /// `None` if the protocol's groups have no such topic.
    fn letter_search(&self, _group: &str, _place: (PartitionId, u64), _id: Option<&str>) -> Option<(String, String)> {
        None
    }

    /// The consequences of every redrive.
    fn warnings(&self) -> &'static [JobWarning];

    /// The offsets of each partition that the protocol has not dealt with.
    fn waiting<'a>(&'a self, scope: &'a Scope, topic: &'a Topic) -> Pending<'a, Result<Vec<Range<u64>>>>;

    /// Looks at up to `count_max` records from `offset` on.
    fn read<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        partition: u32,
        offset: u64,
        count_max: u32,
    ) -> Pending<'a, Result<ReadLetters>>;

    /// The result that a letter for this destination would have now.
    fn probe(&self, scope: &Scope, destination: &str) -> JobOutcome;

    /// Checks the right to give the topic's letters up. A discard hides the letters from every user.
    fn check_discard(&self, scope: &Scope, topic: &Topic) -> Result<()>;

    /// Stores a copy of some of the letters at the ascending offsets, and returns at least one offset with its result.
    /// The caller asks again for the other letters.
    ///
    /// # Errors
    /// Only if no letter has a result, because the caller would repeat a copy whose result is lost.
    fn send_back<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        partition: u32,
        offsets: &'a [u64],
    ) -> Pending<'a, Result<Vec<(u64, JobOutcome)>>>;

    /// Tells that no letter before `offset` waits. Returns true if [`LetterDialect::waiting`] starts there from now on.
    fn pass<'a>(&'a self, _scope: &'a Scope, _topic: &'a Topic, _offset: u64) -> Pending<'a, Result<bool>> {
        Box::pin(async { Ok(false) })
    }
}

/// Talks to the coordinator of one protocol's consumer groups.
pub trait GroupDialect: Send + Sync {
    fn protocol(&self) -> &'static str;

    /// The topic settings that only this protocol knows, each a number of partitions from 1 to the topic's count.
    fn partition_settings(&self) -> &'static [&'static str] {
        &[]
    }

    fn groups<'a>(&'a self, scope: &'a Scope) -> Pending<'a, Result<Vec<GroupSummary>>>;

    /// Returns a group with its members and without its offsets.
    fn group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<GroupAnswer>>;

    /// Returns the commits of each group. An unknown group has no commits.
    fn commits<'a>(&'a self, scope: &'a Scope, ids: &'a [&'a str]) -> Pending<'a, Result<Vec<Result<Commits>>>>;

    /// Commits offsets for a group without members.
    fn commit<'a>(
        &'a self,
        scope: &'a Scope,
        id: &'a str,
        offsets: &'a [(Arc<Topic>, u32, u64)],
    ) -> Pending<'a, Result<()>>;

    /// `None` if the protocol keeps no dead letters in topics.
    fn letters(&self) -> Option<&dyn LetterDialect> {
        None
    }

    /// Sends up to `count_max` dead letters back to the group.
    fn resend<'a>(&'a self, scope: &'a Scope, id: &'a str, count_max: u32) -> Pending<'a, Result<Resent>>;

    /// Deletes a group without members.
    fn delete_group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<()>>;
}
