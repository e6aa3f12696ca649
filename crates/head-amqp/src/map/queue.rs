// SPDX-License-Identifier: Apache-2.0
//! Queue declarations: validates arguments, converts them to kernel settings, and compares them with an existing queue.
//!
//! Owns: the meaning of the arguments that `support.rs` lists, and the order of validation: type, values, arguments
//! of other types, properties. Unknown arguments are stored but never compared.
//!
//! Source: RabbitMQ 4's recorded behaviour (`testdata/rabbitmq-4.0.5.txt`) and its public source.

use super::policy::{Applied, Policies};
use super::support::{self, Subject, UNCOMPARED};
use crate::errors::{BadArgument, Compared, Object, QueueType, Refusal};
use crate::wire::methods::QueueDeclare;
use crate::wire::{ShortString, Table, TableWriter, Value};
use kernel::api::command::TopicSettings;
use kernel::api::deduplication;
use kernel::api::queue::{DeadLetter, Lifetime, QueueSettings};
use kernel::ledger::queue::{self, DelayedRetry, Overflow};
use kernel::limits::overload;
use model::ConnectionId;
use model::base64;
use model::limits::BATCH_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The pseudo-queue for direct reply-to (`verbs/basic_consume.rs`), and the prefix of real reply queues.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// A second TTL, which a declaration need not repeat. Other heads set this argument (`guests.rs`).
pub(super) const RETENTION_MS: &str = "x-retention-ms";
pub(super) const ORDER_BY_KEY: &str = "x-order-by-key";
pub(super) const OVERLOAD_WAIT_MS: &str = "x-overload-wait-ms";
pub(super) const DEDUPLICATION_WINDOW_MS: &str = "x-deduplication-window-ms";
pub(super) const PLUGIN_DEDUPLICATION: &str = "x-message-deduplication";
pub(super) const NEEDS_WINDOW: &str = "Give the queue x-deduplication-window-ms too, or a policy with that key.";
pub(super) const RETRY_TYPE: &str = "x-delayed-retry-type";
pub(super) const RETRY_MIN: &str = "x-delayed-retry-min";
pub(super) const RETRY_MAX: &str = "x-delayed-retry-max";
/// Default delivery limit of a quorum queue.
const DELIVERY_LIMIT: u32 = 20;
/// Default acknowledgement timeout: RabbitMQ's 30 minutes.
const CONSUMER_TIMEOUT_MS: u64 = 30 * 60 * 1000;
/// A quorum queue's highest priority. Only a priority that a message has used takes memory.
const QUORUM_PRIORITY_MAX: u8 = 31;

pub(super) fn integer(value: &Value) -> Result<i64, BadArgument> {
    value.as_integer().ok_or(BadArgument::Type { expected: "integer", got: value.type_name() })
}

pub(super) fn not_negative(value: &Value, _: &Table) -> Result<(), BadArgument> {
    match integer(value)? {
        negative if negative < 0 => Err(BadArgument::Negative(negative)),
        _ => Ok(()),
    }
}

pub(crate) fn positive(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    not_negative(value, arguments)?;
    if integer(value)? == 0 { Err(BadArgument::Zero) } else { Ok(()) }
}

/// A time that a topic's setting can hold too.
pub(crate) fn milliseconds(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    not_negative(value, arguments)?;
    match integer(value)? {
        above if above > i64::from(i32::MAX) => Err(BadArgument::AboveMax(above)),
        _ => Ok(()),
    }
}

/// A record with a higher priority would overtake the earlier records of its key.
pub(super) fn order_by_key(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    boolean(value, arguments)?;
    let has_priorities = arguments.get("x-max-priority").and_then(|max| max.as_integer()).is_some_and(|max| max > 0);
    match *value == Value::Bool(true) && has_priorities {
        true => Err(BadArgument::Word("not_with_x_max_priority")),
        false => Ok(()),
    }
}

fn wait_ms(arguments: &Table) -> Option<u32> {
    u32::try_from(arguments.get(OVERLOAD_WAIT_MS)?.as_integer()?).ok()
}

pub(super) fn priority(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    not_negative(value, arguments)?;
    match integer(value)? {
        above if above > 255 => Err(BadArgument::AboveMax(above)),
        _ => Ok(()),
    }
}

pub(super) fn text(value: &Value, _: &Table) -> Result<(), BadArgument> {
    match value {
        Value::String(_) => Ok(()),
        other => Err(BadArgument::Unacceptable { got: other.type_name() }),
    }
}

pub(super) fn boolean(value: &Value, _: &Table) -> Result<(), BadArgument> {
    match value {
        Value::Bool(_) => Ok(()),
        other => Err(BadArgument::Unacceptable { got: other.type_name() }),
    }
}

pub(super) fn one_of(value: &Value, known: &[&str], word: &'static str) -> Result<(), BadArgument> {
    text(value, &Table::EMPTY)?;
    let Value::String(value) = value else { return Ok(()) };
    if known.iter().any(|known| known.as_bytes() == value) { Ok(()) } else { Err(BadArgument::Word(word)) }
}

pub(super) fn deduplication_window(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    positive(value, arguments)?;
    match integer(value)? {
        above if above > deduplication::WINDOW_MS_MAX.into() => Err(BadArgument::AboveMax(above)),
        _ => Ok(()),
    }
}

/// An earlier version has stored this argument without a check.
fn window_ms(arguments: &Table) -> Option<u32> {
    let value = arguments.get(DEDUPLICATION_WINDOW_MS).filter(|value| deduplication_window(value, arguments).is_ok());
    u32::try_from(value?.as_integer()?).ok()
}

pub(super) fn dead_letter_key(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    text(value, arguments)?;
    match arguments.get("x-dead-letter-exchange") {
        None => Err(BadArgument::Word("routing_key_but_no_dlx_defined")),
        Some(_) => Ok(()),
    }
}

pub(super) fn max_age(value: &Value, arguments: &Table) -> Result<(), BadArgument> {
    text(value, arguments)?;
    match value {
        Value::String(age) if age_ms(age).is_none() => Err(BadArgument::Word("invalid_max_age")),
        _ => Ok(()),
    }
}

/// Parses an age such as `7D`: a positive number, then `Y`, `M`, `D`, `h`, `m` or `s`.
pub fn age_ms(age: &[u8]) -> Option<u64> {
    let (unit, digits) = age.split_last()?;
    let unit_s = match unit {
        b'Y' => 365 * 24 * 3600,
        b'M' => 30 * 24 * 3600,
        b'D' => 24 * 3600,
        b'h' => 3600,
        b'm' => 60,
        b's' => 1,
        _ => return None,
    };
    let count = std::str::from_utf8(digits).ok().filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()))?;
    let count = count.parse::<u64>().ok().filter(|count| *count > 0)?;
    Some(count.saturating_mul(unit_s * 1000))
}

fn known(argument: &[u8]) -> Option<&'static support::Entry> {
    support::find(Subject::Queue, str::from_utf8(argument).ok()?)
}

/// The requested queue type.
///
/// # Errors
/// The type is unknown.
pub fn queue_type(arguments: &Table) -> Result<QueueType, BadArgument> {
    match arguments.get("x-queue-type") {
        None => Ok(QueueType::Classic),
        Some(Value::String(name)) => match &name[..] {
            b"classic" | b"undefined" => Ok(QueueType::Classic),
            b"quorum" => Ok(QueueType::Quorum),
            b"stream" => Ok(QueueType::Stream),
            _ => Err(BadArgument::QueueType(ShortString::clipped(&String::from_utf8_lossy(&name)))),
        },
        Some(other) => Err(BadArgument::Unacceptable { got: other.type_name() }),
    }
}

pub fn type_name(queue_type: QueueType) -> &'static str {
    match queue_type {
        QueueType::Classic => "classic",
        QueueType::Quorum => "quorum",
        QueueType::Stream => "stream",
    }
}

/// The settings that a declaration produces.
#[derive(Debug)]
pub enum DeclaredSettings {
    Queue(QueueSettings),
    /// A stream: a topic with one partition, which keeps its records.
    Log(TopicSettings),
}

/// The settings for a new queue or stream.
///
/// # Errors
/// The first invalid argument or property.
pub fn settings(
    declare: &QueueDeclare,
    queue: &Object,
    connection: ConnectionId,
    policies: &Policies,
) -> Result<DeclaredSettings, Refusal> {
    let arguments = &declare.arguments;
    let wrong = |argument, why| Refusal::Argument { argument, queue: Box::new(queue.clone()), why };
    if let Some(other) = arguments.get("x-dead-letter-exchange").filter(|value| !matches!(value, Value::String(_))) {
        let queue = Box::new(queue.clone());
        return Err(Refusal::ArgumentType { argument: "x-dead-letter-exchange", queue, got: other.type_name() });
    }
    let queue_type = queue_type(arguments).map_err(|why| wrong("x-queue-type", why))?;
    if !arguments.is_empty() {
        for entry in support::arguments(Subject::Queue).filter(|entry| entry.queue_types.contains(&queue_type)) {
            if let Some(value) = arguments.get(entry.name) {
                (entry.check)(&value, arguments).map_err(|why| wrong(entry.name, why))?;
            }
        }
        // RabbitMQ 4.0 accepts the uncompared arguments for every type.
        for entry in arguments.raw().filter_map(|field| known(field.name)).filter(|entry| !entry.is(UNCOMPARED)) {
            if !entry.queue_types.contains(&queue_type) {
                return Err(Refusal::ArgumentOfOtherType {
                    argument: entry.name,
                    queue: Box::new(queue.clone()),
                    queue_type,
                });
            }
        }
    }
    let is_durable = declare.durable && !declare.exclusive;
    if queue_type != QueueType::Classic {
        let property = match () {
            () if declare.auto_delete => Some("auto-delete"),
            () if declare.exclusive => Some("exclusive-owner"),
            () if !is_durable => Some("non-durable"),
            () => None,
        };
        if let Some(property) = property {
            return Err(Refusal::Property { property, queue: Box::new(queue.clone()) });
        }
    }
    if !is_durable && window_ms(arguments).is_some() {
        return Err(wrong(DEDUPLICATION_WINDOW_MS, BadArgument::Word("needs_a_durable_queue")));
    }
    let applied = policies.of_queue(declare.queue.as_bytes(), queue_type);
    // The plugin forgets an id at the acknowledgement, so no window can stand in for it without the operator's word.
    let wants_plugin = arguments.get(PLUGIN_DEDUPLICATION).is_some_and(|value| value != Value::Bool(false));
    if wants_plugin && window_ms(arguments).or_else(|| window_ms(&applied.settings())).filter(|_| is_durable).is_none()
    {
        return Err(wrong(PLUGIN_DEDUPLICATION, BadArgument::Word(NEEDS_WINDOW)));
    }
    if queue_type == QueueType::Stream {
        return Ok(DeclaredSettings::Log(log_settings(arguments, &applied)));
    }
    let life = match (is_durable, declare.exclusive) {
        (true, _) => Lifetime::Durable,
        (false, true) => Lifetime::Connection(connection),
        (false, false) => Lifetime::Volatile,
    };
    let declared = super::guests::without_forged(with_type(arguments, queue_type));
    made(&declared, queue_type, &applied, (life, declare.auto_delete)).map(DeclaredSettings::Queue)
}

/// Builds queue settings from validated arguments and the policies that apply.
///
/// # Errors
/// The dead-letter exchange's name is not UTF-8.
pub(super) fn made(
    declared: &Table,
    queue_type: QueueType,
    applied: &Applied<'_>,
    (life, auto_delete): (Lifetime, bool),
) -> Result<QueueSettings, Refusal> {
    let arguments = applied.arguments(declared);
    let number =
        |name| arguments.get(name).and_then(|value| value.as_integer()).and_then(|value| u64::try_from(value).ok());
    let dead_letter = match arguments.get("x-dead-letter-exchange") {
        Some(Value::String(exchange)) => Some(DeadLetter {
            topic: super::name(&ShortString::new(exchange).unwrap_or_default())?,
            key: match arguments.get("x-dead-letter-routing-key") {
                Some(Value::String(key)) => Some(Arc::from(&key[..])),
                _ => None,
            },
        }),
        _ => None,
    };
    let is_quorum = queue_type == QueueType::Quorum;
    let single_active = arguments.get("x-single-active-consumer") == Some(Value::Bool(true));
    let failures_max = match arguments.get("x-delivery-limit").and_then(|value| value.as_integer()) {
        // A negative limit means unlimited.
        Some(limit) => u32::try_from(limit).ok(),
        None => Some(DELIVERY_LIMIT),
    };
    let overflow = match arguments.get("x-overflow") {
        Some(Value::String(overflow)) => match &overflow[..] {
            b"reject-publish" => Overflow::Reject,
            b"reject-publish-dlx" => Overflow::RejectToDeadLetters,
            _ => Overflow::DropHead,
        },
        _ => Overflow::DropHead,
    };
    // An earlier version has stored this argument without a check.
    let order_by_key =
        arguments.get(ORDER_BY_KEY) == Some(Value::Bool(true)) && number("x-max-priority").unwrap_or(0) == 0;
    let priority_max = match is_quorum && !order_by_key {
        true => QUORUM_PRIORITY_MAX,
        false => number("x-max-priority").and_then(|max| u8::try_from(max).ok()).unwrap_or(0),
    };
    Ok(QueueSettings {
        life,
        auto_delete,
        unused_ms_max: number("x-expires"),
        priority_max,
        consumers_only: is_quorum && single_active,
        ledger: Arc::new(queue::Settings {
            ttl_ms: number("x-message-ttl").into_iter().chain(number(RETENTION_MS)).min(),
            records_max: number("x-max-length"),
            bytes_max: number("x-max-length-bytes"),
            overflow,
            counts_failures: is_quorum,
            failures_max: failures_max.filter(|_| is_quorum),
            gone_counts: is_quorum,
            has_dead_letters: dead_letter.is_some(),
            single_active,
            takes_over: is_quorum,
            lease_ms_max: Some(number("x-consumer-timeout").unwrap_or(CONSUMER_TIMEOUT_MS)),
            order_by_key,
            overload_wait_ms: wait_ms(&arguments),
            delayed_retry: delayed_retry(&arguments).filter(|_| is_quorum),
            deduplication_window_ms: window_ms(&arguments).filter(|_| life == Lifetime::Durable),
        }),
        dead_letter,
        stored: declared.detached().into_bytes(),
    })
}

/// As in `rabbit_quorum_queue:get_delayed_retry_config`, a type without a minimum delays nothing.
fn delayed_retry(arguments: &Table) -> Option<DelayedRetry> {
    let Value::String(kind) = arguments.get(RETRY_TYPE)? else { return None };
    let (after_failure, after_return) = match &kind[..] {
        b"all" => (true, true),
        b"failed" => (true, false),
        b"returned" => (false, true),
        _ => return None,
    };
    let ms = |name: &str| u64::try_from(arguments.get(name)?.as_integer()?).ok().filter(|ms| *ms > 0);
    let min_ms = ms(RETRY_MIN)?;
    Some(DelayedRetry { after_failure, after_return, min_ms, max_ms: ms(RETRY_MAX).unwrap_or(min_ms) })
}

/// A stream's retention. `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retention {
    age_ms: Option<u64>,
    bytes: Option<u64>,
}

impl Retention {
    fn of(arguments: &Table) -> Retention {
        let age_ms = match arguments.get("x-max-age") {
            Some(Value::String(age)) => age_ms(&age),
            _ => None,
        };
        let bytes = arguments.get("x-max-length-bytes").and_then(|value| value.as_integer());
        Retention { age_ms, bytes: bytes.and_then(|bytes| u64::try_from(bytes).ok()) }
    }

    /// The declared retention. While a policy lowers it, the declared values are stored under names that Kafka's tools
    /// ignore. Otherwise the current retention counts, including changes made with those tools.
    fn declared(settings: &TopicSettings) -> Retention {
        let [age_ms, bytes] = DECLARED.map(|name| settings.stored.iter().find(|(known, _)| **known == *name));
        match age_ms.zip(bytes) {
            Some(((_, age_ms), (_, bytes))) => Retention { age_ms: age_ms.parse().ok(), bytes: bytes.parse().ok() },
            None => Retention { age_ms: settings.retention_ms, bytes: settings.retention_bytes },
        }
    }

    /// The lower of each limit.
    fn within(self, other: Retention) -> Retention {
        let least = |one: Option<u64>, other: Option<u64>| one.into_iter().chain(other).min();
        Retention { age_ms: least(self.age_ms, other.age_ms), bytes: least(self.bytes, other.bytes) }
    }

    /// The values in the format of Kafka's topic configs.
    fn told(self) -> [Arc<str>; 2] {
        [self.age_ms, self.bytes].map(|kept| kept.map_or("-1".into(), |kept| kept.to_string().into()))
    }
}

const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];
const DECLARED: [&str; 2] = ["declared.retention.ms", "declared.retention.bytes"];
/// The stream's own wait under overload, while a policy lowers that wait.
const DECLARED_WAIT: &str = "declared.overload.wait.ms";
/// The same for the deduplication window.
const DECLARED_WINDOW: &str = "declared.deduplication.window.ms";
/// The known arguments of the declaration in base64, because tools compare a stream's arguments with their own.
const ARGUMENTS: &str = "declared.arguments";

fn log_settings(arguments: &Table, applied: &Applied<'_>) -> TopicSettings {
    let known = arguments.raw().filter(|field| known(field.name).is_some());
    let known = known.fold(TableWriter::new(), |writer, field| writer.raw(&field)).table();
    let mut stored: Vec<(Arc<str>, Arc<str>)> = vec![("max.message.bytes".into(), BATCH_BYTES_MAX.to_string().into())];
    // Every stream has the argument `x-queue-type`.
    if known.raw().count() > 1 {
        stored.push((ARGUMENTS.into(), base64::write(known.as_bytes()).into()));
    }
    stored.extend(window_ms(arguments).map(|ms| (deduplication::WINDOW.into(), ms.to_string().into())));
    stored.extend(wait_ms(arguments).map(|wait_ms| (overload::WAIT.into(), wait_ms.to_string().into())));
    let settings = TopicSettings {
        retention_ms: None,
        retention_bytes: None,
        batch_bytes_max: BATCH_BYTES_MAX as u32,
        compaction: None,
        is_queue: true,
        is_indexed: false,
        stored: stored.into(),
    };
    kept(&settings, Retention::of(arguments), applied)
}

/// A stream's settings with the declared retention, capped by policies.
fn kept(settings: &TopicSettings, declared: Retention, applied: &Applied<'_>) -> TopicSettings {
    let kept = declared.within(Retention::of(&applied.settings()));
    let mut stored: BTreeMap<Arc<str>, Arc<str>> = settings.stored.iter().cloned().collect();
    stored.extend(RETENTION.map(Arc::from).into_iter().zip(kept.told()));
    DECLARED.iter().for_each(|name| drop(stored.remove(*name)));
    if kept != declared {
        stored.extend(DECLARED.map(Arc::from).into_iter().zip(declared.told()));
    }
    cap(&mut stored, [overload::WAIT, DECLARED_WAIT], wait_ms(&applied.settings()));
    cap(&mut stored, [deduplication::WINDOW, DECLARED_WINDOW], window_ms(&applied.settings()));
    let retention_ms = kept.age_ms;
    let retention_bytes = kept.bytes;
    TopicSettings { retention_ms, retention_bytes, stored: stored.into_iter().collect(), ..settings.clone() }
}

/// Lowers one of a stream's times to that of its policies, or restores the stream's own time.
fn cap(stored: &mut BTreeMap<Arc<str>, Arc<str>>, [name, declared_name]: [&str; 2], by_policy_ms: Option<u32>) {
    let current = stored.remove(name);
    let own = stored.remove(declared_name).or(current).filter(|own| !own.is_empty());
    let own_ms = own.as_ref().and_then(|own| own.parse::<u32>().ok());
    match by_policy_ms.filter(|by_policy_ms| own_ms.is_none_or(|own_ms| *by_policy_ms < own_ms)) {
        Some(ms) => {
            stored.insert(name.into(), ms.to_string().into());
            stored.insert(declared_name.into(), own.unwrap_or_default());
        }
        None => stored.extend(own.map(|own| (name.into(), own))),
    }
}

/// A stream's settings under the current policies.
pub(super) fn renewed_log(settings: &TopicSettings, applied: &Applied<'_>) -> TopicSettings {
    kept(settings, Retention::declared(settings), applied)
}

/// A stream's declared arguments, unless Kafka's tools have changed the retention. `None` if the topic is no stream.
pub fn log_arguments(settings: &TopicSettings) -> Option<Table> {
    if !settings.is_queue {
        return None;
    }
    let declared = Retention::declared(settings);
    let written = settings.stored.iter().find(|(name, _)| **name == *ARGUMENTS);
    let written = written.and_then(|(_, text)| Table::new(base64::read(text)?.into()).ok());
    if let Some(written) = written.filter(|written| Retention::of(written) == declared) {
        return Some(written);
    }
    let mut arguments = TableWriter::new().string("x-queue-type", "stream");
    if let Some(bytes) = declared.bytes {
        arguments = arguments.field("x-max-length-bytes", &Value::I64(i64::try_from(bytes).unwrap_or(i64::MAX)));
    }
    if let Some(age_ms) = declared.age_ms {
        arguments = arguments.string("x-max-age", &format!("{}s", age_ms / 1_000));
    }
    Some(arguments.table())
}

/// Checks that an existing topic is equivalent to a stream declaration.
///
/// # Errors
/// The first difference.
pub fn compare_log(settings: &TopicSettings, declare: &QueueDeclare, queue: &Object) -> Result<(), Refusal> {
    let received = Retention::of(&declare.arguments);
    let current = Retention::declared(settings);
    let told = |kept: Option<u64>, unit: &str| match kept {
        Some(kept) => Compared::Property(format!("{kept}{unit}")),
        None => Compared::None,
    };
    let both = [
        ("x-max-length-bytes", received.bytes, current.bytes, ""),
        ("x-max-age", received.age_ms, current.age_ms, " ms"),
    ];
    match both.into_iter().find(|(_, received, current, _)| received != current) {
        None => Ok(()),
        Some((argument, received, current, unit)) => Err(Refusal::Inequivalent {
            argument,
            object: Box::new(queue.clone()),
            received: told(received, unit),
            current: told(current, unit),
        }),
    }
}

/// The arguments with an explicit `x-queue-type`, ready for comparison.
fn with_type(arguments: &Table, queue_type: QueueType) -> Table {
    if matches!(arguments.get("x-queue-type"), Some(Value::String(name)) if &name[..] != b"undefined") {
        return arguments.clone();
    }
    let mut writer = TableWriter::new().string("x-queue-type", type_name(queue_type));
    for field in arguments.raw().filter(|field| field.name != b"x-queue-type") {
        writer = writer.raw(&field);
    }
    writer.table()
}

/// A copy of `arguments` with one string field prepended.
pub fn with_argument(arguments: &Table, name: &str, value: &ShortString) -> Table {
    TableWriter::new().field(name, &Value::String(value.bytes())).fields(arguments.as_bytes()).table()
}

/// The type and the arguments that a queue was declared with.
pub fn declared(settings: &QueueSettings) -> (QueueType, Table) {
    let arguments = Table::new(settings.stored.clone()).unwrap_or_default();
    (queue_type(&arguments).unwrap_or(QueueType::Classic), arguments)
}

/// Checks that an existing queue is equivalent to a declaration, in RabbitMQ's order: exclusivity first.
///
/// # Errors
/// The first difference.
pub fn compare(
    settings: &QueueSettings,
    declare: &QueueDeclare,
    queue: &Object,
    connection: ConnectionId,
) -> Result<(), Refusal> {
    let object = || Box::new(queue.clone());
    let owner = match settings.life {
        Lifetime::Connection(owner) => Some(owner),
        Lifetime::Durable | Lifetime::Volatile => None,
    };
    if owner != declare.exclusive.then_some(connection) {
        return Err(Refusal::Locked { queue: object() });
    }
    let is_durable = settings.life == Lifetime::Durable;
    let flags = [
        ("durable", declare.durable && !declare.exclusive, is_durable),
        ("auto_delete", declare.auto_delete, settings.auto_delete),
    ];
    for (argument, received, current) in flags {
        if received != current {
            let received = flag(received);
            let current = flag(current);
            return Err(Refusal::Inequivalent { argument, object: object(), received, current });
        }
    }
    let (current_type, current) = declared(settings);
    let received = with_type(&declare.arguments, QueueType::Classic);
    if received == current {
        return Ok(());
    }
    // Compare the type first, and ignore the arguments of other types.
    let own = support::arguments(Subject::Queue)
        .filter(|entry| entry.queue_types.contains(&current_type) && !entry.is(UNCOMPARED));
    let names = std::iter::once("x-queue-type").chain(own.map(|entry| entry.name));
    for argument in names {
        if let Some((received, current)) = differs(received.get(argument), current.get(argument)) {
            return Err(Refusal::Inequivalent { argument, object: object(), received, current });
        }
    }
    Ok(())
}

/// A boolean as error texts show it.
pub fn flag(value: bool) -> Compared {
    Compared::Property(value.to_string())
}

/// Both sides of a mismatch, or `None` if the arguments are equal. Integers compare by value, whatever their width.
pub fn differs(received: Option<Value>, current: Option<Value>) -> Option<(Compared, Compared)> {
    match (received, current) {
        (None, None) => None,
        (Some(received), None) => Some((Compared::Argument(Box::new(received)), Compared::None)),
        (None, Some(current)) => Some((Compared::None, Compared::Argument(Box::new(current)))),
        (Some(received), Some(current)) => {
            let same = match (received.as_integer(), current.as_integer()) {
                (Some(received), Some(current)) => received == current,
                _ => received == current,
            };
            (!same).then(|| (Compared::Value(Box::new(received)), Compared::Value(Box::new(current))))
        }
    }
}
