// SPDX-License-Identifier: Apache-2.0
//! Namespaces on different shards: ownership, the merged catalog, and orders from an earlier life of the meta shard.

use super::system::{Out, System, ctx};
use crate::api::command::{Command, Ctx, DeclareTopic, TopicSettings};
use crate::api::queue::{DeclareExchange, DeclareQueue, ExchangeSettings, QueueError};
use crate::api::reply::Reply;
use crate::auth::Principal;
use crate::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use crate::auth::home_shards::HomeShards;
use crate::auth::registry::{self, ACCESS};
use crate::routing::Kind;
use crate::shard::ShardMessage;
use model::{NamespaceId, ShardId, TopicId};
use std::sync::Arc;

const FIRST: NamespaceId = NamespaceId::DEFAULT;
const SECOND: NamespaceId = NamespaceId(1);
const SIBLING: ShardId = ShardId(1);

fn within(namespace: NamespaceId) -> Ctx {
    Ctx { namespace, principal: Principal::System, ..ctx(1) }
}

fn ask_shard(system: &mut System, shard: ShardId, namespace: NamespaceId, command: Command) -> Reply {
    system.submit_as(shard, &within(namespace), 1, command);
    system.pump();
    let Some(Out::Reply(.., reply)) = system.out.pop() else { panic!("the command has no reply") };
    reply
}

fn ask(system: &mut System, namespace: NamespaceId, command: Command) -> Reply {
    ask_shard(system, system.catalog.home_shard(namespace), namespace, command)
}

fn set_namespace(row: Option<Namespace>) -> Command {
    let change = (AuthEntryKey::Namespace("second".into()), row.map(AuthEntry::Namespace));
    Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[change]) }
}

fn two_home_shards() -> System {
    let mut system = System::new(2, 1 << 20);
    ask(&mut system, FIRST, set_namespace(Some(Namespace::default())));
    assert_eq!(system.catalog.home_shard(SECOND), SIBLING);
    system
}

fn queue() -> Command {
    Command::DeclareQueue(DeclareQueue { name: "q".into(), settings: Some(Arc::default()), by_policy: false })
}

fn topic(id: u8, name: &str) -> Command {
    let topic = TopicId([id; 16]);
    let name = name.into();
    let settings = TopicSettings::default();
    Command::DeclareTopic(DeclareTopic { topic, name, partition_count: 2, settings, validate_only: false })
}

fn exchange(id: u8, name: &str) -> Command {
    let id = TopicId([id; 16]);
    let name = name.into();
    let settings = Some(Arc::new(ExchangeSettings::plain(Kind::Pattern)));
    Command::DeclareExchange(DeclareExchange { id, name, settings, by_policy: false, is_given: false })
}

#[test]
fn only_the_shard_in_the_row_serves_a_namespace() {
    let mut system = two_home_shards();
    let count = Command::Coordinator { which: 1, input: bytes::Bytes::new() };
    for command in [queue(), topic(1, "t"), exchange(2, "r"), count] {
        for (shard, namespace) in [(ShardId::META, SECOND), (SIBLING, FIRST), (ShardId::META, NamespaceId(9))] {
            assert_eq!(Some(ask_shard(&mut system, shard, namespace, command.clone())), Reply::not_owner(&command));
        }
    }
    let delete = set_namespace(None);
    assert_eq!(Some(ask(&mut system, SECOND, delete.clone())), Reply::not_owner(&delete));
    assert!(matches!(ask(&mut system, SECOND, queue()), Reply::Queue(Ok(_))));
    ask(&mut system, FIRST, delete);
    assert_eq!(ask_shard(&mut system, SIBLING, SECOND, queue()), Reply::Queue(Err(QueueError::NotOwner)));
}

#[test]
fn a_home_shard_keeps_its_queues_and_topics_beside_another_homes_partitions_across_restarts() {
    let mut system = two_home_shards();
    for (id, namespace) in [(1, FIRST), (2, SECOND)] {
        ask(&mut system, namespace, topic(id, "t"));
        ask(&mut system, namespace, queue());
    }
    let objects = system.members[1].shard.state_hash();
    // The first restart replays the log, and the second restart loads the checkpoint.
    for _ in 0..2 {
        system.crash(0);
        assert_eq!(system.members[1].shard.state_hash(), objects, "reconciling changes nothing");
        for (namespace, issuer, shards) in [(FIRST, ShardId::META, [0, 1]), (SECOND, SIBLING, [1, 0])] {
            let topic = system.catalog.by_name(&within(namespace), "t").expect("a topic").clone();
            assert!(topic.partitions.iter().map(|placement| placement.shard.0).eq(shards));
            assert!(topic.partitions.iter().all(|placement| placement.partition.issuer() == issuer));
            assert!(matches!(ask(&mut system, namespace, queue()), Reply::Queue(Ok(found)) if found.existed));
        }
        assert_eq!(system.catalog.topic_count(), 2);
        system.checkpoint();
        system.pump();
    }
}

#[test]
fn a_peer_ignores_orders_from_an_earlier_life_of_the_home() {
    let mut system = two_home_shards();
    ask(&mut system, FIRST, topic(1, "deleted"));
    let deleted = system.catalog.by_name(&within(FIRST), "deleted").expect("a topic").clone();
    let epoch = system.members[0].shard.epoch();
    system.crash(0);
    ask(&mut system, FIRST, Command::DeleteTopic { topic: deleted.id });
    ask(&mut system, FIRST, topic(2, "new"));
    let partitions_after = |system: &mut System, message| {
        system.members[1].shard.handle_message(system.now, ShardId::META, message);
        system.members[1].shard.stats().partitions
    };
    assert_eq!(
        partitions_after(&mut system, ShardMessage::Reconcile { epoch, partition_next: 4, topics: Vec::new() }),
        1
    );
    assert_eq!(partitions_after(&mut system, ShardMessage::Place { epoch, number: 1, topic: deleted }), 1);
    partitions_after(&mut system, ShardMessage::HomeShards { epoch, home_shards: HomeShards::default() });
    let epoch = system.members[0].shard.epoch();
    assert_eq!(
        partitions_after(&mut system, ShardMessage::Reconcile { epoch, partition_next: 4, topics: Vec::new() }),
        0
    );
    assert!(matches!(ask(&mut system, SECOND, queue()), Reply::Queue(Ok(_))));
}
