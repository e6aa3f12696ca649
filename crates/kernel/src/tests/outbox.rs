// SPDX-License-Identifier: Apache-2.0
//! Delivery between shards: restarts of one shard at every step, lost messages, and the bound of the outbox.

use super::client::{batch, binding, queue, route, send, topic};
use super::system::{System, ctx};
use crate::api::command::Command;
use crate::api::error::PublishError;
use crate::api::queue::{QueueError, QueueSettings, Route};
use crate::api::reply::Reply;
use crate::tables::outbox::Transfer;
use model::{NamespaceId, ShardId, TopicId};

/// Partition `n` of the topics `t` and `u` lies on shard `n`.
fn unbound() -> System {
    let mut system = System::new(4, 1 << 20);
    system.call_all([topic("t", 4), topic("u", 4), queue("q", QueueSettings::default())]);
    assert!((0..4).all(|index| system.placement("u", index).shard == ShardId(index as u32)));
    system
}

fn bound() -> System {
    let mut system = unbound();
    system.call_all([Command::Bind(binding("t", "q"))]);
    system
}

fn to_partition(topic: &str, index: u32, text: &str) -> Command {
    send(Route { partition: Some(index), ..route(topic, text) })
}

fn outbox_bytes(system: &System) -> u64 {
    system.members.iter().map(|member| member.shard.stats().outbox_bytes).sum()
}

/// Restarts one shard after `steps` syncs and message deliveries, then lets everything finish without time passing.
fn restart_after(system: &mut System, steps: usize, shard: usize) {
    for step in 0..steps {
        let _has_moved = if step % 2 == 0 { system.deliver() } else { system.sync(1) };
    }
    system.crash_alone(shard);
    (system.hold_wal, system.hold_messages) = (false, false);
    system.pump();
    assert_eq!(outbox_bytes(system), 0);
}

#[test]
fn every_record_arrives_once_whichever_shard_restarts_at_whichever_step() {
    for (shard, steps) in (0..3).flat_map(|shard| (0..20).map(move |steps| (shard, steps))) {
        let mut system = bound();
        system.hold_messages = true;
        system.append("t", 1, "fed");
        system.call_all([to_partition("u", 2, "routed")]);
        // The outbox must come back from a checkpoint and from the log.
        system.checkpoint();
        system.decide(&ctx(1), [to_partition("u", 2, "acted")]);
        let partition = system.placement("t", 1).partition;
        let transfer = Transfer::Publish { namespace: NamespaceId::DEFAULT, partition, batch: batch("relayed") };
        system.members[2].shard.journal_mut().send_transfer(ShardId(1), &transfer);
        system.call_shard(ShardId(2), Command::Gone);
        restart_after(&mut system, steps, shard);
        assert_eq!(system.read_all("u", 2), ["routed", "acted"], "shard {shard}, step {steps}");
        assert_eq!(system.read_all("t", 1), ["fed", "relayed"], "shard {shard}, step {steps}");
        assert_eq!(system.take_all("q"), ["fed", "relayed"], "shard {shard}, step {steps}");
    }
}

#[test]
fn an_owner_that_restarts_alone_catches_up_on_placements_before_it_takes_transfers() {
    let mut system = unbound();
    system.hold_messages = true;
    system.call_all([Command::DeleteTopic { topic: TopicId([b'u'; 16]) }]);
    assert_eq!(system.call_shard(ShardId::META, topic("v", 4)), None);
    system.crash_alone(1);
    // These transfers reach the owner before the home learns of the restart.
    system.call_all((0..4).map(|index| to_partition("v", index, "early")));
    system.hold_messages = false;
    system.pump();
    assert!(matches!(system.last_reply(), Some(Reply::Declared(Ok(_)))));
    assert_eq!(system.members[1].shard.stats().partitions, 2);
    assert!((0..4).all(|index| system.read_all("v", index) == ["early"]));
}

#[test]
fn a_binding_is_answered_once_the_owners_feed_and_an_unbound_topic_stops_feeding() {
    let mut system = unbound();
    system.hold_messages = true;
    assert_eq!(system.decide(&ctx(1), [Command::Bind(binding("t", "q"))]), None);
    assert_eq!(system.call_shard(ShardId::META, Command::Bind(binding("t", "q"))), None);
    restart_after(&mut system, 1, 1);
    assert_eq!(system.out.len(), 2);
    system.append("t", 1, "bound");
    system.call_all([to_partition("t", 1, "routed"), Command::Unbind(binding("t", "q"))]);
    system.append("t", 1, "ends the subscription");
    system.hold_messages = true;
    system.append("t", 2, "stays");
    assert_eq!(outbox_bytes(&system), 0);
    assert_eq!(system.take_all("q"), ["bound", "routed"]);
}

#[test]
fn a_lost_transfer_is_resent_and_no_later_transfer_overtakes_it() {
    let mut system = bound();
    system.hold_messages = true;
    system.append("t", 1, "lost");
    system.messages.clear();
    system.hold_messages = false;
    system.append("t", 1, "later");
    assert!(system.take_all("q").is_empty());
    system.advance(5_000);
    assert_eq!(system.take_all("q"), ["lost", "later"]);
}

#[test]
fn a_full_link_makes_publishes_wait_and_a_stalled_link_refuses_only_its_own() {
    let mut system = bound();
    let large = "x".repeat(30_000);
    system.hold_messages = true;
    system.call_all([to_partition("u", 2, &large)]);
    system.append("t", 1, &large);
    assert_eq!(system.append("t", 1, "waits"), None);
    system.advance(5_000);
    assert!(matches!(system.last_reply(), Some(Reply::Published(Err(PublishError::Overloaded { .. })))));
    assert!(matches!(system.call(to_partition("u", 2, "no")), Reply::Routed(Err(QueueError::Overloaded { .. }))));
    for (topic, index) in [("u", 1), ("t", 0)] {
        assert!(matches!(system.append(topic, index, "passes"), Some(Reply::Published(Ok(_)))));
    }
    let delayed = Route { delay_ms: Some(1), insists_on_delay: true, partition: Some(2), ..route("u", "due") };
    let bytes = outbox_bytes(&system);
    system.call_all([send(delayed)]);
    system.advance(100);
    assert_eq!(outbox_bytes(&system), bytes);
    system.hold_messages = false;
    system.advance(100);
    assert_eq!(system.read_all("u", 2), [&large, "due"]);
    assert_eq!(system.take_all("q"), ["passes", &large]);
}

#[test]
fn a_transfer_for_a_deleted_partition_blocks_no_later_transfer() {
    let mut system = unbound();
    system.hold_messages = true;
    let delete = Command::DeleteTopic { topic: TopicId([b'u'; 16]) };
    system.call_all([to_partition("u", 3, "gone"), delete, to_partition("t", 3, "kept")]);
    restart_after(&mut system, 0, 3);
    assert_eq!(system.read_all("t", 3), ["kept"]);
}
