// SPDX-License-Identifier: Apache-2.0
//! Every reason for a drop, on durable and volatile queues: the object and the shard count exactly one message.

use super::client::{batch, binding, declare, exchange, queue, route, send};
use super::system::{System, ctx};
use crate::api::command::{Command, Compaction, Describe, TopicSettings, Trim};
use crate::api::lease::{Acquire, Source, Start};
use crate::api::query::QueueQuery;
use crate::api::queue::{DeadLetter, Lifetime, QueueSettings, Recall, Route, Settle, SettleAction};
use crate::api::reply::Reply;
use crate::ledger::queue::{Overflow, Settings};
use crate::shard::ShardConfig;
use crate::telemetry::drops::{DropReason, Drops};
use model::batch::{NewRecord, build};
use std::sync::Arc;

fn system() -> System {
    System::with(1, ShardConfig { volatile_bytes_max: 1 << 16, tail_bytes_max: 1 << 22, ..ShardConfig::default() })
}

/// The queue `q` has taken one record. `target` is its dead-letter topic.
fn filled(life: Lifetime, ledger: Settings, target: Option<&str>) -> System {
    let dead_letter = target.map(|topic| DeadLetter { topic: topic.into(), key: None });
    let ledger = Arc::new(Settings { has_dead_letters: target.is_some(), ..ledger });
    let mut system = system();
    system.call_all([queue("q", QueueSettings { life, ledger, dead_letter, ..QueueSettings::default() })]);
    system.call_all([send(route("", "q"))]);
    system
}

fn settled(mut system: System, how: SettleAction, no_ack: bool) -> System {
    let leases = vec![system.take_from("q", no_ack).unwrap().lease];
    system.call_shard(model::ShardId::META, Command::Settle(Settle { leases, how }));
    system
}

fn after(mut system: System, command: Command) -> System {
    system.call_all([command]);
    system
}

fn later(mut system: System) -> System {
    system.advance(6_000);
    system.pump();
    system
}

fn delayed(topic: &str) -> Command {
    send(Route { delay_ms: Some(100), insists_on_delay: true, id: Some("id".into()), ..route(topic, "k") })
}

fn with_topic(settings: TopicSettings) -> System {
    let mut system = system();
    declare(&mut system, "t", 1, settings);
    system
}

/// Systems that have dropped one record for this reason. The tests of the heads cover the reasons without a system.
fn cases(reason: DropReason, life: Lifetime) -> Vec<System> {
    let plain = || filled(life, Settings::default(), None);
    let limited = |overflow| filled(life, Settings { records_max: Some(1), overflow, ..Settings::default() }, None);
    let expiring = |target| later(filled(life, Settings { ttl_ms: Some(10), ..Settings::default() }, target));
    let kept = TopicSettings { retention_ms: None, ..TopicSettings::default() };
    match reason {
        DropReason::Overflow => vec![after(limited(Overflow::DropHead), send(route("", "q")))],
        DropReason::Refused => vec![after(limited(Overflow::Reject), send(route("", "q")))],
        DropReason::NoMemory => {
            let large = Route { batch: batch(&"x".repeat(1 << 16)), ..route("", "q") };
            vec![after(filled(Lifetime::Volatile, Settings::default(), None), send(large))]
        }
        DropReason::Expired => vec![expiring(None)],
        DropReason::DeliveryLimit => {
            let ledger = Settings { counts_failures: true, failures_max: Some(0), ..Settings::default() };
            vec![settled(filled(life, ledger, None), SettleAction::Release, false)]
        }
        DropReason::Rejected => vec![settled(plain(), SettleAction::Reject, false)],
        DropReason::Unroutable => {
            let unbound = after(after(system(), exchange("r")), delayed("r"));
            vec![expiring(Some("missing")), later(unbound)]
        }
        DropReason::Cycle => vec![expiring(Some(""))],
        DropReason::NoKey => {
            let mut system = with_topic(TopicSettings { compaction: Some(Compaction::default()), ..kept });
            system.call_all([exchange("r"), Command::Bind(binding("r", "t"))]);
            let batch = build(&[NewRecord::default()], super::client::WRITER.numbering());
            vec![after(system, send(Route { batch, ..route("r", "k") }))]
        }
        DropReason::Denied | DropReason::TooLarge | DropReason::BadName | DropReason::Unreadable => {
            [false, true].map(|no_ack| settled(plain(), SettleAction::Drop(reason), no_ack)).into()
        }
        DropReason::Purged => {
            let mut trimmed = with_topic(kept);
            trimmed.append("t", 0, "k");
            let trim = Command::Trim(Trim { partition: trimmed.placement("t", 0).partition, before: None });
            vec![after(plain(), Command::Purge { queue: "q".into() }), after(trimmed, trim)]
        }
        DropReason::Deleted => {
            vec![after(plain(), Command::DeleteQueue { name: "q".into(), if_unused: false, if_empty: false })]
        }
        DropReason::Retention => {
            let mut system = with_topic(TopicSettings { retention_ms: Some(10), ..kept });
            let sources = vec![Source::Partition(system.placement("t", 0).partition)];
            let poll = Acquire { start: Start::First, ..Acquire::plain("g".into(), sources, 10) };
            system.call_all([Command::Acquire(Box::new(poll))]);
            system.append("t", 0, "k");
            vec![later(system)]
        }
        DropReason::Recalled => {
            let system = after(with_topic(kept), delayed("t"));
            let recall = Recall { topic: "t".into(), id: "id".into(), due_ms: system.now.wall_ms + 100 };
            vec![later(after(system, Command::Recall(recall)))]
        }
        DropReason::Duplicate => {
            let stored = [(crate::api::deduplication::WINDOW.into(), "60000".into())].into();
            let record = NewRecord { headers: vec![("message-id".into(), Some("1".into()))], ..NewRecord::default() };
            let batch = build(&[record], super::client::WRITER.numbering());
            let retry = || send(Route { batch: batch.clone(), may_be_retry: true, ..route("t", "k") });
            vec![after(after(with_topic(TopicSettings { stored, ..kept }), retry()), retry())]
        }
        DropReason::Shed | DropReason::Undecided | DropReason::StorageFull | DropReason::Invalid => Vec::new(),
    }
}

/// The drops that the queue `q` or the topic `t` shows. `None` if neither exists.
fn shown(system: &mut System) -> Option<Drops> {
    if let Reply::QueuesDescribed(Ok(report)) =
        system.call(Command::DescribeQueues(QueueQuery::Queue { name: "q".into() }))
    {
        return Some(report.queues[0].drops.as_deref().copied().unwrap_or_default());
    }
    let partition = system.catalog.by_name(&ctx(1), "t")?.partitions[0].partition;
    let reply = system.call(Command::Describe(Describe { partition, producers_max: 0 }));
    let Reply::Described(Ok(described)) = reply else { panic!("{reply:?}") };
    Some(described.drops.as_deref().copied().unwrap_or_default())
}

#[test]
fn every_drop_is_counted_once_under_its_reason_and_shown_on_its_object() {
    for life in [Lifetime::Durable, Lifetime::Volatile] {
        for &reason in DropReason::ALL {
            for (number, mut system) in cases(reason, life).into_iter().enumerate() {
                let total = system.members[0].shard.stats().drops;
                assert_eq!(total.iter().collect::<Vec<_>>(), [(reason, 1)], "{reason:?}, {life:?}, case {number}");
                assert_eq!(shown(&mut system).unwrap_or(total), total, "{reason:?}, {life:?}, case {number}");
            }
        }
    }
}

#[test]
fn a_delivered_dead_letter_and_retention_without_a_group_are_no_drops() {
    let mut system = filled(Lifetime::Durable, Settings::default(), Some("r"));
    system.call_all([exchange("r"), queue("dead", QueueSettings::default()), Command::Bind(binding("r", "dead"))]);
    declare(&mut system, "t", 1, TopicSettings { retention_ms: Some(10), ..TopicSettings::default() });
    system.append("t", 0, "k");
    let mut system = later(settled(system, SettleAction::Reject, false));
    assert_eq!(system.take_all("dead"), ["q"]);
    let stats = system.members[0].shard.stats();
    assert!(stats.retention_bytes > 0);
    assert_eq!(stats.drops, Drops::default());
}

#[test]
fn retention_drops_only_the_unsettled_records_behind_a_stuck_lease() {
    let mut system = with_topic(TopicSettings { retention_ms: Some(10), ..TopicSettings::default() });
    for _ in 0..5 {
        system.append("t", 0, "k");
    }
    let sources = vec![Source::Partition(system.placement("t", 0).partition)];
    let poll = Acquire { records_max: 4, ..Acquire::plain("g".into(), sources, 1_000_000) };
    let Reply::Acquired(Ok(acquired)) = system.call(Command::Acquire(Box::new(poll))) else { panic!("no leases") };
    let receipts = acquired.records[1..].iter().map(|leased| leased.receipt).collect();
    let ack = crate::api::lease::Resolve::each("g".into(), receipts, crate::api::lease::Resolution::Ack);
    system.call_all([Command::Resolve(Box::new(ack))]);
    assert_eq!(shown(&mut later(system)).unwrap().of(DropReason::Retention), 2);
}

#[test]
fn the_page_for_users_lists_every_reason() {
    let page = include_str!("../../../../docs/user/dropped-messages.md");
    let listed: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert_eq!(listed, DropReason::ALL.iter().map(|reason| reason.as_str()).collect::<Vec<_>>());
}

/// Declares a queue that passes each record on to `topic` at once.
fn overflowing(name: &str, topic: &str, key: &str) -> Command {
    let ledger = Arc::new(Settings { records_max: Some(0), has_dead_letters: true, ..Settings::default() });
    let dead_letter = Some(DeadLetter { topic: topic.into(), key: Some(key.as_bytes().into()) });
    queue(name, QueueSettings { ledger, dead_letter, ..QueueSettings::default() })
}

#[test]
fn dead_letters_stop_multiplying_at_the_limit_of_copies() {
    let mut system = after(system(), exchange("r"));
    for name in (0..102).map(|number| number.to_string()) {
        system.call_all([overflowing(&name, "r", "k"), Command::Bind(binding("r", &name))]);
    }
    let system = later(after(system, send(route("", "0"))));
    // Each of the first 101 copies would become 100 more.
    assert_eq!(Vec::from_iter(system.members[0].shard.stats().drops.iter()), [(DropReason::Cycle, 101)]);
}

#[test]
fn a_cycle_ends_although_it_is_longer_than_the_history_of_a_dead_letter() {
    let mut system = system();
    for number in 0..70 {
        system.call_all([overflowing(&number.to_string(), "", &((number + 1) % 70).to_string())]);
    }
    let system = later(after(system, send(route("", "0"))));
    assert_eq!(Vec::from_iter(system.members[0].shard.stats().drops.iter()), [(DropReason::Cycle, 1)]);
}
