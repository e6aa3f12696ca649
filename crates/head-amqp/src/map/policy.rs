// SPDX-License-Identifier: Apache-2.0
//! Policies: settings that operators apply to a vhost's queues and exchanges by name pattern.
//!
//! Owns: the choice of policy for an object, and merging policies with declared arguments.
//! Must not know: where policies are stored or when they change.
//!
//! The matching policy with the highest priority applies, together with the best matching operator policy. For a limit,
//! the lowest value wins. For most other keys, the declared argument wins over the policy. A policy key is a queue
//! argument without `x-`; this module stores keys with the prefix.
//!
//! Source: RabbitMQ's guide on policies, and its public source.

use super::checks;
use super::queue::{self, REPLY_TO};
use super::support::{self, Entry, LOWEST, OPERATOR, POLICY_WINS, Subject};
use crate::errors::QueueType;
use crate::wire::{ShortString, Table, TableWriter, Value};
use contract::support::Support;
use kernel::api::command::TopicSettings;
use kernel::api::queue::{ExchangeSettings, QueueSettings};
use kernel::auth::Pattern;
use std::sync::Arc;

/// The kinds of object that a policy covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppliesTo {
    All,
    Exchanges,
    Queues,
    Type(QueueType),
}

/// A policy as operators write it.
#[derive(Clone, Debug)]
pub struct WrittenPolicy<'a> {
    pub name: &'a str,
    /// A regular expression over names.
    pub pattern: &'a str,
    /// `all`, `exchanges`, `queues`, `classic_queues`, `quorum_queues`, `streams`.
    pub applies_to: &'a str,
    pub priority: i64,
    pub definition: Table,
    /// True for an operator policy, which caps limits on top of a regular policy.
    pub is_operators: bool,
}

/// A validated policy with a compiled pattern.
#[derive(Clone, Debug)]
pub struct Policy {
    pub name: Arc<str>,
    pattern: Pattern,
    applies_to: AppliesTo,
    priority: i64,
    is_operators: bool,
    /// The definition, keyed by argument names (with `x-`).
    settings: Table,
}

impl Policy {
    /// # Errors
    /// A human-readable reason why the policy is invalid.
    pub fn read(written: &WrittenPolicy<'_>) -> Result<Policy, String> {
        let WrittenPolicy { name, pattern, applies_to, priority, definition, is_operators } = written;
        let applies_to = match *applies_to {
            "all" => AppliesTo::All,
            "exchanges" => AppliesTo::Exchanges,
            "queues" => AppliesTo::Queues,
            "classic_queues" => AppliesTo::Type(QueueType::Classic),
            "quorum_queues" => AppliesTo::Type(QueueType::Quorum),
            "streams" => AppliesTo::Type(QueueType::Stream),
            other => return Err(format!("a policy must apply to queues, exchanges or all, not {other:?}")),
        };
        let pattern = match *pattern {
            // An empty pattern matches nothing in a permission, but everything in a policy.
            "" => Pattern::Any,
            pattern => Pattern::expression(pattern).map_err(|error| format!("invalid pattern: {error}"))?,
        };
        if definition.is_empty() {
            return Err("a policy needs at least one setting".to_owned());
        }
        let mut settings = TableWriter::new();
        for (setting, value) in definition.iter() {
            let setting = setting.to_string();
            let entry = usable_key(&setting).map_err(|why| format!("{setting} is invalid: {why}"))?;
            // The dead-letter exchange may come from the queue's own arguments.
            let check = if setting == "dead-letter-routing-key" { queue::text } else { entry.check };
            check(&value, &Table::EMPTY).map_err(|why| format!("{setting} is invalid: {why}"))?;
            if *is_operators && !entry.is(OPERATOR) {
                return Err(format!("{setting} is not a limit; an operator policy may set only limits"));
            }
            let argument = if entry.name.starts_with("x-") { entry.name } else { setting.as_str() };
            settings = settings.field(argument, &value);
        }
        let priority = *priority;
        let is_operators = *is_operators;
        let settings = settings.table();
        checks::of(&settings)?;
        Ok(Policy { name: Arc::from(*name), pattern, applies_to, priority, is_operators, settings })
    }
}

/// The entry of a key that some policy may have.
///
/// # Errors
/// The reason why no policy may have the key.
pub fn usable_key(key: &str) -> Result<&'static Entry, &'static str> {
    match support::find_policy_key(key) {
        Some(Entry { support: Support::Refused(reason), .. }) => Err(reason),
        Some(entry) => Ok(entry),
        None if support::find(Subject::Queue, &format!("x-{key}")).is_some() => Err("not_by_policy"),
        None => Err("unknown"),
    }
}

fn has_flag(argument: &str, flag: u8) -> bool {
    support::find(Subject::Queue, argument).is_some_and(|entry| entry.is(flag))
}

/// The policy and the operator policy that apply to one object.
#[derive(Clone, Copy, Debug, Default)]
pub struct Applied<'a> {
    pub policy: Option<&'a Policy>,
    pub operators: Option<&'a Policy>,
}

impl Applied<'_> {
    pub(super) fn settings(&self) -> Table {
        let settings = |policy: Option<&Policy>| policy.map(|policy| policy.settings.clone()).unwrap_or_default();
        merged(&settings(self.operators), &settings(self.policy))
    }

    /// The effective arguments: `declared` merged with both policies.
    pub fn arguments(&self, declared: &Table) -> Table {
        let settings = self.settings();
        let wins = |name: &[u8]| str::from_utf8(name).is_ok_and(|name| has_flag(name, POLICY_WINS));
        let winners = settings.raw().filter(|field| wins(field.name));
        let winners = winners.fold(TableWriter::new(), |writer, field| writer.raw(&field)).table();
        merged(&winners, &merged(declared, &settings))
    }

    /// The merged definition of both policies, with keys as operators write them.
    pub fn definition(&self) -> Table {
        let settings = self.settings();
        let named = |writer: TableWriter, (name, value): (ShortString, Value)| {
            let name = name.to_string();
            writer.field(name.strip_prefix("x-").unwrap_or(&name), &value)
        };
        settings.iter().fold(TableWriter::new(), named).table()
    }
}

/// Merges two tables. `first` wins, unless `second` has a lower value for a limit.
fn merged(first: &Table, second: &Table) -> Table {
    if first.is_empty() || second.is_empty() {
        return if second.is_empty() { first.clone() } else { second.clone() };
    }
    let limit = |of: &Table, name: &str| {
        let limit = of.get(name).filter(|_| has_flag(name, LOWEST)).and_then(|value| value.as_integer());
        // A negative limit means unlimited.
        limit.map(|limit| u64::try_from(limit).unwrap_or(u64::MAX))
    };
    // Policy keys are UTF-8, so any other name cannot collide.
    let name_of = |name| std::str::from_utf8(name).unwrap_or_default();
    let is_lower =
        |name: &str| limit(second, name).zip(limit(first, name)).is_some_and(|(second, first)| second < first);
    let kept = first.raw().filter(|field| !is_lower(name_of(field.name)));
    let writer = kept.fold(TableWriter::new(), |writer, field| writer.raw(&field));
    let added = second.raw().filter(|field| {
        let name = name_of(field.name);
        first.get(name).is_none() || is_lower(name)
    });
    added.fold(writer, |writer, field| writer.raw(&field)).table()
}

/// A vhost's policies and default queue type.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    /// The type of durable queues declared without `x-queue-type`. Empty means classic.
    pub queue_type: ShortString,
    /// Highest priority first.
    policies: Vec<Policy>,
}

impl Policies {
    pub fn new(queue_type: &str, mut policies: Vec<Policy>) -> Policies {
        policies.sort_by(|one, other| (other.priority, &one.name).cmp(&(one.priority, &other.name)));
        Policies { queue_type: queue_type.into(), policies }
    }

    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    fn applied(&self, name: &[u8], is_meant: impl Fn(AppliesTo) -> bool) -> Applied<'_> {
        let first = |is_operators| {
            let is_it = |policy: &&Policy| {
                policy.is_operators == is_operators && is_meant(policy.applies_to) && policy.pattern.matches(name)
            };
            self.policies.iter().find(is_it)
        };
        Applied { policy: first(false), operators: first(true) }
    }

    /// The policies for a queue or stream.
    pub fn of_queue(&self, name: &[u8], queue_type: QueueType) -> Applied<'_> {
        // Policies never apply to direct reply-to queues.
        if name.starts_with(REPLY_TO.as_bytes()) {
            return Applied::default();
        }
        self.applied(name, |applies_to| match applies_to {
            AppliesTo::All | AppliesTo::Queues => true,
            AppliesTo::Type(of) => of == queue_type,
            AppliesTo::Exchanges => false,
        })
    }

    pub fn of_exchange(&self, name: &[u8]) -> Applied<'_> {
        self.applied(name, |applies_to| matches!(applies_to, AppliesTo::All | AppliesTo::Exchanges))
    }

    /// A queue's settings under the current policies. `None` if unchanged.
    pub fn renewed_queue(&self, name: &str, settings: &QueueSettings) -> Option<QueueSettings> {
        let (queue_type, declared) = queue::declared(settings);
        // Another head created the queue.
        if declared.is_empty() {
            return None;
        }
        let applied = self.of_queue(name.as_bytes(), queue_type);
        let renewed = queue::made(&declared, queue_type, &applied, (settings.life, settings.auto_delete)).ok()?;
        (renewed != *settings).then_some(renewed)
    }

    /// The settings for a quorum queue that an earlier version has created without priorities or its delayed retry.
    pub fn upgraded_queue(&self, name: &str, settings: &QueueSettings) -> Option<QueueSettings> {
        let features = |of: &QueueSettings| (of.priority_max > 0, of.ledger.delayed_retry.is_some());
        self.renewed_queue(name, settings).filter(|renewed| features(renewed) > features(settings))
    }

    /// A stream's settings under the current policies. Retention set with Kafka's tools stays where no policy applies.
    pub fn renewed_stream(&self, name: &str, settings: &TopicSettings) -> Option<TopicSettings> {
        if !settings.is_queue {
            return None;
        }
        let renewed = queue::renewed_log(settings, &self.of_queue(name.as_bytes(), QueueType::Stream));
        (renewed != *settings).then_some(renewed)
    }

    /// An exchange's settings under the current policies. `None` if unchanged.
    pub fn renewed_exchange(&self, name: &str, settings: &ExchangeSettings) -> Option<ExchangeSettings> {
        let (_, declared) = super::exchange_stored(settings);
        let arguments = self.of_exchange(name.as_bytes()).arguments(&declared);
        let alternate = super::alternate(&arguments).ok()?;
        let checks = checks::of(&arguments).ok()?;
        Some(ExchangeSettings { alternate, checks, ..settings.clone() }).filter(|renewed| renewed != settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::{Kind, Object};
    use crate::wire::methods::QueueDeclare;
    use model::ConnectionId;

    fn table(fields: &[(&str, i64)]) -> Table {
        fields.iter().fold(TableWriter::new(), |writer, (name, value)| writer.field(name, &Value::I64(*value))).table()
    }

    fn written<'a>(name: &'a str, pattern: &'a str, definition: Table) -> WrittenPolicy<'a> {
        WrittenPolicy { name, pattern, applies_to: "all", priority: 0, definition, is_operators: false }
    }

    fn policies(written: &[WrittenPolicy<'_>]) -> Policies {
        Policies::new("", written.iter().map(|written| Policy::read(written).unwrap()).collect())
    }

    #[test]
    fn one_policy_and_one_operator_policy_apply() {
        let low = written("low", "", table(&[("max-length", 1), ("expires", 5)]));
        let high = WrittenPolicy { priority: 2, ..written("high", "^mail", table(&[("max-length", 100)])) };
        let limits = WrittenPolicy {
            is_operators: true,
            ..written("limits", "in$", table(&[("max-length", 50), ("message-ttl", 9)]))
        };
        let policies = policies(&[low, limits, high]);
        let definition = |name: &str| policies.of_queue(name.as_bytes(), QueueType::Classic).definition();
        assert_eq!(definition("mail"), table(&[("max-length", 100)]));
        assert_eq!(definition("mail.in"), table(&[("max-length", 50), ("message-ttl", 9)]));
        assert_eq!(definition("other"), table(&[("max-length", 1), ("expires", 5)]));
        assert!(policies.of_exchange(b"mail.in").policy.is_some());
        assert_eq!(definition(&format!("{REPLY_TO}.1")), Table::EMPTY, "policies skip reply-to queues");
    }

    #[test]
    fn the_lowest_limit_wins_and_otherwise_the_declaration() {
        let said = |declared: i64, by_policy: i64, name: &str| {
            let merged = merged(&table(&[(name, declared)]), &table(&[(name, by_policy)]));
            merged.get(name).and_then(|value| value.as_integer())
        };
        assert_eq!([said(5, 9, "x-max-length"), said(9, 5, "x-max-length")], [Some(5); 2]);
        assert_eq!([said(-1, 9, "x-delivery-limit"), said(9, -1, "x-delivery-limit")], [Some(9); 2]);
        assert_eq!(said(9, 5, "x-consumer-timeout"), Some(9));
    }

    #[test]
    fn a_policy_caps_stream_retention_until_it_is_removed() {
        let declare = |age: &str| QueueDeclare {
            queue: "events".into(),
            durable: true,
            arguments: TableWriter::new().string("x-queue-type", "stream").string("x-max-age", age).table(),
            ..QueueDeclare::default()
        };
        let object = Object { kind: Kind::Queue, name: "events".into(), vhost: "/".into() };
        let made = |policies: &Policies| match queue::settings(&declare("2h"), &object, ConnectionId(1), policies) {
            Ok(queue::DeclaredSettings::Log(settings)) => settings,
            other => panic!("{other:?}"),
        };
        let limited = policies(&[written(
            "limits",
            "",
            TableWriter::new().string("max-age", "1h").field("max-length-bytes", &Value::I64(9)).table(),
        )]);
        let free = made(&Policies::default());
        let bound = made(&limited);
        assert_eq!((bound.retention_ms, bound.retention_bytes), (Some(3_600_000), Some(9)));
        for settings in [&free, &bound] {
            assert_eq!(queue::compare_log(settings, &declare("120m"), &object), Ok(()), "as it was declared");
            assert!(queue::compare_log(settings, &declare("1h"), &object).is_err());
            assert_eq!(queue::log_arguments(settings), queue::log_arguments(&free));
        }
        assert_eq!(limited.renewed_stream("events", &free), Some(bound.clone()));
        assert_eq!(limited.renewed_stream("events", &bound), None);
        assert_eq!(Policies::default().renewed_stream("events", &bound), Some(free.clone()));
        let by_others = TopicSettings { retention_ms: Some(5), stored: Arc::from([]), ..free };
        let untouched = Policies::default().renewed_stream("events", &by_others);
        assert_eq!(untouched.map(|settings| settings.retention_ms), Some(Some(5)));
    }

    #[test]
    fn a_policy_caps_the_wait_of_a_stream_until_it_is_removed() {
        let object = Object { kind: Kind::Queue, name: "events".into(), vhost: "/".into() };
        let limited = policies(&[written("limits", "", table(&[("overload-wait-ms", 5)]))]);
        for own_ms in [None, Some(2), Some(9)] {
            let own = table(Vec::from_iter(own_ms.map(|ms| ("x-overload-wait-ms", ms))).as_slice());
            let arguments = TableWriter::new().string("x-queue-type", "stream").fields(own.as_bytes()).table();
            let declare = QueueDeclare { queue: "events".into(), durable: true, arguments, ..QueueDeclare::default() };
            let made = |policies: &Policies| match queue::settings(&declare, &object, ConnectionId(1), policies) {
                Ok(queue::DeclaredSettings::Log(settings)) => settings,
                other => panic!("{other:?}"),
            };
            let free = made(&Policies::default());
            let bound = made(&limited);
            let wait_ms = |settings: &TopicSettings| kernel::limits::overload::wait_ms(&settings.stored).map(i64::from);
            assert_eq!((wait_ms(&free), wait_ms(&bound)), (own_ms, Some(own_ms.map_or(5, |ms| ms.min(5)))));
            assert_eq!(Policies::default().renewed_stream("events", &bound).unwrap_or(bound), free);
        }
    }

    #[test]
    fn invalid_policies_are_rejected_with_a_reason() {
        let refused = |written: WrittenPolicy<'_>| Policy::read(&written).unwrap_err();
        let good = table(&[("max-length", 1)]);
        assert!(refused(written("p", "(", good.clone())).contains("unclosed group"));
        assert!(refused(WrittenPolicy { applies_to: "us", ..written("p", "", good) }).contains("\"us\""));
        assert!(refused(written("p", "", Table::EMPTY)).contains("at least one"));
        for (name, value) in [("max-length", -1), ("nonsense", 1), ("queue-type", 1), ("alternate-exchange", 1)] {
            assert!(refused(written("p", "", table(&[(name, value)]))).starts_with(name), "{name}");
        }
        let limits = WrittenPolicy { is_operators: true, ..written("p", "", table(&[("consumer-timeout", 1)])) };
        assert!(refused(limits).contains("not a limit"));
        let mirrors = TableWriter::new().string("ha-mode", "all").table();
        assert!(Policy::read(&written("ha-all", r"^(?!amq\.).*", mirrors)).is_ok(), "as RabbitMQ 3 exports it");
    }
}
