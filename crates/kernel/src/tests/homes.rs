// SPDX-License-Identifier: Apache-2.0
//! Topics of several homes on shared shards, added shards, and pools.

use super::client::{WRITER, ask_as, batch, binding, exchange, queue, topic};
use super::system::{Out, System, ctx};
use crate::api::command::{AlterTopic, Command, Ctx, Publish};
use crate::api::config::ShardConfig;
use crate::api::error::{AlterError, DeclareError, violation};
use crate::api::queue::QueueSettings;
use crate::api::reply::Reply;
use crate::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use crate::auth::registry::{self, ACCESS};
use crate::auth::{Action, Kind, Names, Principal, Rule};
use crate::catalog::Topic;
use crate::catalog::pools::{POOL, SHARD};
use crate::shard::ShardMessage;
use model::format::{Format, FormatGate};
use model::layout::Layout;
use model::storage::WalDone;
use model::{NamespaceId, ShardId, TopicId};
use std::sync::Arc;

const FIRST: NamespaceId = NamespaceId::DEFAULT;

fn within(namespace: NamespaceId) -> Ctx {
    Ctx { namespace, principal: Principal::System, ..ctx(1) }
}

fn submit(system: &mut System, namespace: NamespaceId, command: Command) {
    system.submit_as(system.catalog.home_shard(namespace), &within(namespace), 1, command);
}

fn ask(system: &mut System, namespace: NamespaceId, command: Command) -> Reply {
    ask_as(system, &within(namespace), system.catalog.home_shard(namespace), command)
}

fn succeed(system: &mut System, namespace: NamespaceId, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        let reply = format!("{:?}", ask(system, namespace, command));
        assert!(reply.contains("(Ok("), "{reply}");
    }
}

/// Returns the namespace and the number of its home shard.
fn create(system: &mut System, name: &str, constraints: &[(&str, &str)]) -> Result<(NamespaceId, u32), String> {
    let settings = constraints.iter().map(|(key, value)| (Arc::from(*key), Arc::from(*value))).collect();
    let change = (
        AuthEntryKey::Namespace(name.into()),
        Some(AuthEntry::Namespace(Namespace { settings, ..Default::default() })),
    );
    let reply = ask(system, FIRST, Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[change]) });
    let Reply::Coordinated(Ok(answer)) = reply else { panic!("{reply:?}") };
    registry::read_answer(&answer)?;
    let row = system.catalog.access.namespace(name).expect("a row");
    assert!(row.settings.is_empty(), "a wish is not stored");
    Ok((row.id, row.shard.0))
}

fn find(system: &System, namespace: NamespaceId, name: &str) -> Arc<Topic> {
    system.catalog.by_name(&within(namespace), name).expect("a topic").clone()
}

fn shards(system: &System, namespace: NamespaceId, name: &str) -> Vec<u32> {
    let mut shards: Vec<u32> = find(system, namespace, name).partitions.iter().map(|at| at.shard.0).collect();
    shards.sort_unstable();
    shards
}

fn in_pool(name: &str, partition_count: u32, pool: &str) -> Command {
    let Command::DeclareTopic(mut declare) = topic(name, partition_count) else { unreachable!() };
    declare.settings.stored = [(POOL.into(), pool.into())].into();
    Command::DeclareTopic(declare)
}

fn grown(topic: &Topic, partition_count: u32) -> AlterTopic {
    let seen = topic.settings.clone();
    let settings = topic.settings.clone();
    let seen_partition_count = topic.partitions.len() as u32;
    AlterTopic { topic: topic.id, seen, seen_partition_count, settings, partition_count, validate_only: false }
}

/// Appends one record to each partition, without waiting.
fn append_to_all(system: &mut System, topic: &Topic) {
    for at in topic.partitions.iter() {
        let partition = at.partition;
        let batch = batch("record");
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin: WRITER,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        system.submit_as(at.shard, &within(topic.namespace), 1, Command::Publish(publish));
    }
}

fn take_published_count(system: &mut System) -> usize {
    system.pump();
    system.out.drain(..).filter(|out| matches!(out, Out::Reply(.., Reply::Published(Ok(_))))).count()
}

fn take_queued_count(system: &mut System, namespace: NamespaceId) -> usize {
    let take = || Command::Take { queue: "q".into(), no_ack: true };
    (0..).take_while(|_| matches!(ask(system, namespace, take()), Reply::Taken(Ok(Some(_))))).count()
}

fn bind(system: &mut System, namespace: NamespaceId, name: &str) {
    succeed(system, namespace, [queue("q", QueueSettings::default()), Command::Bind(binding(name, "q"))]);
}

fn partition_counts(system: &System) -> Vec<u64> {
    system.members.iter().map(|member| member.shard.stats().partitions).collect()
}

fn step(system: &mut System, count: usize) {
    for step in 0..count {
        let _has_moved = if step % 2 == 0 { system.deliver() } else { system.sync(1) };
    }
}

#[test]
fn two_homes_create_and_delete_topics_while_any_shard_restarts_at_any_step() {
    for (shard, steps) in (0..3).flat_map(|shard| (0..24).map(move |steps| (shard, steps))) {
        let system = &mut System::new(3, 1 << 20);
        let homes = [(FIRST, ["a", "b", "c"]), (create(system, "second", &[]).unwrap().0, ["x", "y", "z"])];
        for (namespace, [kept, deleted, _]) in homes {
            succeed(system, namespace, [topic(kept, 3), topic(deleted, 3)]);
            append_to_all(system, &find(system, namespace, kept));
        }
        assert_eq!(take_published_count(system), 6);
        for (namespace, [_, deleted, new]) in homes {
            submit(system, namespace, Command::DeleteTopic { topic: TopicId([deleted.as_bytes()[0]; 16]) });
            submit(system, namespace, topic(new, 3));
        }
        step(system, steps);
        system.crash_alone(shard);
        system.pump();
        let count = system.catalog.topic_count() as u64;
        assert_eq!(partition_counts(system), [count; 3], "shard {shard}, step {steps}");
        for (namespace, [kept, ..]) in homes {
            for at in find(system, namespace, kept).partitions.iter() {
                let partitions = &system.members[at.shard.0 as usize].shard.journal().state().partitions;
                assert_eq!(partitions.get(at.partition).map(|log| log.next.0), Some(1), "shard {shard}, step {steps}");
            }
        }
    }
}

#[test]
fn a_bound_topic_grows_onto_added_shards_and_its_queue_misses_no_record_at_any_restart() {
    for (shard, steps) in (0..4).flat_map(|shard| (0..20).map(move |steps| (shard, steps))) {
        let system = &mut System::new(2, 1 << 20);
        let (namespace, home_shard) = create(system, "second", &[]).unwrap();
        succeed(system, namespace, [topic("t", 2)]);
        bind(system, namespace, "t");
        system.add_shards(&[None, None]);
        assert_eq!(system.catalog.shard_count(), 4);
        submit(system, namespace, Command::AlterTopic(grown(&find(system, namespace, "t"), 4)));
        system.sync(usize::MAX);
        step(system, steps);
        system.crash_alone(shard);
        // The writer does not wait for the catalog, and tries every partition after every step.
        let topic = system.members[home_shard as usize].shard.catalog().named(namespace, "t").unwrap().clone();
        for _ in 0..12 {
            append_to_all(system, &topic);
            step(system, 2);
        }
        let published_count = take_published_count(system);
        assert_eq!(take_queued_count(system, namespace), published_count, "shard {shard}, step {steps}");
        assert_eq!(shards(system, namespace, "t"), [0, 1, 2, 3]);
    }
}

#[test]
fn a_shard_without_capacity_for_the_subscription_gets_no_partition_even_after_a_restart_of_the_home() {
    let system = &mut System::new(2, 1 << 20);
    succeed(system, FIRST, [topic("t", 2)]);
    bind(system, FIRST, "t");
    system.add_shards(&[None]);
    system.tell_wal(2, WalDone::Capacity { is_there: false, left_bytes: 0 });
    submit(system, FIRST, Command::AlterTopic(grown(&find(system, FIRST, "t"), 3)));
    for _ in 0..2 {
        system.pump();
        assert_eq!(partition_counts(system)[2], 0);
        system.crash_alone(0);
    }
    system.tell_wal(2, WalDone::Capacity { is_there: true, left_bytes: 0 });
    system.pump();
    append_to_all(system, &find(system, FIRST, "t"));
    assert_eq!((take_published_count(system), take_queued_count(system, FIRST)), (3, 3));
}

#[test]
fn added_shards_get_the_next_topics_and_namespaces() {
    let system = &mut System::new(2, 1 << 20);
    succeed(system, FIRST, [topic("a", 6)]);
    assert_eq!(create(system, "a", &[]).unwrap().1, 1);
    system.add_shards(&[None, None]);
    succeed(system, FIRST, [topic("b", 2), topic("c", 1), topic("d", 1), topic("e", 4)]);
    assert_eq!(shards(system, FIRST, "b"), [2, 3]);
    assert_eq!(partition_counts(system), [4, 4, 3, 3]);
    assert_eq!(["b", "c"].map(|name| create(system, name, &[]).unwrap().1), [2, 3]);
}

#[test]
fn a_topic_waits_for_no_shard_that_has_not_opened_or_has_none_of_its_partitions() {
    let system = &mut System::new(4, 1 << 20);
    succeed(system, FIRST, [topic("a", 2), topic("b", 2), queue("q", QueueSettings::default())]);
    let layout = Arc::new(Layout { number: 1, ..Layout::first(1024) });
    system.members[0].shard.set_layout(system.now, layout);
    // The rig has four shards, and delivers only to those.
    system.submit(ShardId::META, 1, 1, Command::Gone);
    system.messages.clear();
    system.tell_wal(3, WalDone::Capacity { is_there: false, left_bytes: 0 });
    submit(system, FIRST, Command::Bind(binding("b", "q")));
    succeed(system, FIRST, [Command::Bind(binding("a", "q")), topic("c", 8)]);
    assert!(system.out.is_empty(), "the binding of b waits for shard 3");
    assert_eq!((shards(system, FIRST, "c").last(), system.catalog.shard_count()), (Some(&3), 1024));
}

#[test]
fn in_a_bucket_every_reply_that_waits_for_an_unreachable_shard_is_in_doubt_after_ten_seconds() {
    for is_in_bucket in [true, false] {
        let system = &mut System::with(2, ShardConfig { is_in_bucket, ..ShardConfig::default() });
        // The deadline of this finished creation must not end the wait of the later change.
        succeed(system, FIRST, [topic("old", 2)]);
        system.advance(5_000);
        system.hold_messages = true;
        let grow = Command::AlterTopic(grown(&find(system, FIRST, "old"), 4));
        // A repetition waits too, because its client may use the topic after `Exists` or `Changed`.
        for command in [topic("new", 2), grow] {
            submit(system, FIRST, command.clone());
            submit(system, FIRST, command);
        }
        system.advance(9_999);
        assert!(system.out.is_empty());
        system.advance(1);
        let in_doubt = system.out.drain(..).filter(|out| {
            matches!(
                out,
                Out::Reply(
                    ..,
                    Reply::Declared(Err(DeclareError::LogFailed)) | Reply::Altered(Err(AlterError::LogFailed))
                )
            )
        });
        assert_eq!(in_doubt.count(), if is_in_bucket { 4 } else { 0 });
        assert_eq!(shards(system, FIRST, "old"), [0, 1]);

        system.hold_messages = false;
        system.pump();
        assert_eq!(system.out.len(), if is_in_bucket { 0 } else { 4 }, "each command has one reply");
        assert_eq!((shards(system, FIRST, "old"), shards(system, FIRST, "new")), (vec![0, 0, 1, 1], vec![0, 1]));
    }
}

#[test]
fn the_shards_of_a_pool_get_only_what_names_the_pool() {
    let system = &mut System::new(2, 1 << 20);
    system.add_shards(&[Some("fast"), Some("fast")]);
    let (tenant, home_shard) = create(system, "tenant", &[(POOL, "fast")]).unwrap();
    assert!(home_shard >= 2 && ["a", "b", "c"].iter().all(|name| create(system, name, &[]).unwrap().1 < 2));
    succeed(system, tenant, [topic("t", 4)]);
    succeed(system, FIRST, [topic("plain", 4), exchange("hot"), in_pool("hot", 2, "fast")]);
    succeed(system, FIRST, [Command::AlterTopic(grown(&find(system, FIRST, "hot"), 4))]);
    assert_eq!(shards(system, FIRST, "plain"), [0, 0, 1, 1]);
    assert_eq!([shards(system, FIRST, "hot"), shards(system, tenant, "t")], [[2, 2, 3, 3]; 2]);
    let mut of_tenant: Vec<u32> = system.catalog.shards_of(tenant).map(|shard| shard.0).collect();
    of_tenant.sort_unstable();
    assert_eq!(of_tenant, [2, 3]);
}

#[test]
fn a_binding_from_before_a_topic_gets_the_records_of_the_topics_pool() {
    let system = &mut System::new(1, 1 << 20);
    system.add_shards(&[Some("fast")]);
    succeed(system, FIRST, [exchange("t")]);
    bind(system, FIRST, "t");
    succeed(system, FIRST, [in_pool("t", 2, "fast")]);
    append_to_all(system, &find(system, FIRST, "t"));
    assert_eq!((take_published_count(system), take_queued_count(system, FIRST)), (2, 2));
}

#[test]
fn a_wrong_wish_for_a_pool_or_a_shard_is_refused_with_its_reason() {
    let system = &mut System::new(2, 1 << 20);
    system.add_shards(&[Some("fast")]);
    assert_eq!(create(system, "a", &[(SHARD, "2")]).unwrap().1, 2);
    assert_eq!(create(system, "a", &[(SHARD, "2"), (POOL, "fast")]).unwrap().1, 2);
    for (name, constraints, reason) in [
        ("b", &[(POOL, "slow")][..], "no shard belongs to the pool"),
        ("b", &[(SHARD, "3")], "there is no shard 3"),
        ("b", &[(SHARD, "1"), (POOL, "fast")], "shard 1 does not belong"),
        ("a", &[(SHARD, "1")], "cannot move"),
    ] {
        assert!(create(system, name, constraints).unwrap_err().contains(reason), "{reason}");
    }
    assert_eq!(
        ask(system, FIRST, in_pool("t", 1, "slow")),
        Reply::Declared(Err(DeclareError::Setting(violation::POOL_UNKNOWN)))
    );

    let actions = [Action::Create, Action::Alter, Action::AlterSettings];
    let rules = actions.map(|action| Rule::allow("ann", action, Kind::Topic, Names::Any));
    let tenant = Ctx { principal: Principal::with_rules("ann", rules), ..ctx(1) };
    for pool in ["fast", "slow"] {
        let reply = ask_as(system, &tenant, ShardId::META, in_pool("t", 1, pool));
        assert_eq!(reply, Reply::Declared(Err(DeclareError::Setting(violation::POOL_DENIED))));
    }
    succeed(system, FIRST, [in_pool("t", 1, "fast")]);
    let grow = grown(&find(system, FIRST, "t"), 2);
    let mut leave = grown(&find(system, FIRST, "t"), 2);
    leave.settings.stored = Arc::default();
    let reply = ask_as(system, &tenant, ShardId::META, Command::AlterTopic(leave));
    assert_eq!(reply, Reply::Altered(Err(AlterError::Setting(violation::POOL_DENIED))));
    assert!(matches!(ask_as(system, &tenant, ShardId::META, Command::AlterTopic(grow)), Reply::Altered(Ok(_))));
    assert_eq!(shards(system, FIRST, "t"), [2, 2]);
}

#[test]
fn only_the_meta_shard_is_a_home_until_the_format_allows_more() {
    let format = FormatGate::new(Format::V3);
    let system = &mut System::with(3, ShardConfig { format: format.clone(), ..ShardConfig::default() });
    let (second, _) = create(system, "second", &[]).unwrap();
    succeed(system, second, [topic("old", 3)]);
    assert_eq!(shards(system, second, "old"), [1, 1, 1]);
    assert_eq!(
        ask(system, FIRST, in_pool("t", 1, "fast")),
        Reply::Declared(Err(DeclareError::Setting(violation::POOL_FORMAT)))
    );
    system.crash_alone(1);
    assert!(!system.messages.iter().any(|(.., message)| matches!(message, ShardMessage::Reconcile { .. })));

    // This subscription reaches shard 2, and its end does not.
    succeed(system, FIRST, [topic("t", 2)]);
    bind(system, FIRST, "t");
    assert!(system.members[2].shard.journal().outbox().feeds(find(system, FIRST, "t").id));
    format.raise(Format::V4);
    succeed(system, FIRST, [Command::Unbind(binding("t", "q"))]);
    for partition_count in [2, 3] {
        succeed(system, FIRST, [Command::AlterTopic(grown(&find(system, FIRST, "t"), partition_count))]);
        append_to_all(system, &find(system, FIRST, "t"));
        system.pump();
    }
    assert!(!system.members[2].shard.journal().outbox().feeds(find(system, FIRST, "t").id));

    succeed(system, second, [Command::AlterTopic(grown(&find(system, second, "old"), 5))]);
    assert_eq!(shards(system, second, "old"), [0, 1, 1, 1, 2]);
}
