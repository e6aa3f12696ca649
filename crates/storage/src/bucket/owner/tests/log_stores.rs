// SPDX-License-Identifier: Apache-2.0
//! Owners with fast log stores, which die, hang, are wiped or belong to another cluster.

use super::*;
use crate::bucket::identity::Shared;
use crate::bucket::log_store::Label;

/// A log store with a fixed latency. Without a latency, the store answers nothing.
#[derive(Default)]
pub(super) struct LogStore {
    pub store: MemoryStore,
    pub trip_us: Option<u64>,
}

impl LogStore {
    fn label(&mut self, cluster_id: [u8; 16], random: u64) {
        self.store.objects.insert(names::LABEL.into(), Label::fresh(cluster_id, random).encode());
    }
}

/// The stores answer after 1, 2 and 3 ms.
fn world_with(count: u64) -> World {
    let mut world = World::default();
    for number in 1..=count {
        world.log_stores.push(LogStore { trip_us: Some(number * 1_000), ..LogStore::default() });
        world.log_stores.last_mut().unwrap().label(CLUSTER, number);
    }
    world
}

fn in_use(node: &Node) -> Vec<bool> {
    node.owner.log_stores().iter().map(|health| health.is_in_use).collect()
}

#[test]
fn an_append_takes_as_long_as_the_second_fastest_put() {
    for (count, took_us) in [(1, 1_000), (3, 2_000)] {
        let mut world = world_with(count);
        let mut node = world.write(0, 2);
        node.append();
        assert_eq!((world.flush(&mut node), world.log()), (took_us, vec![key(1, 1)]));
        assert_eq!(world.take_over(1).inherited(), [1, 2, 3]);
    }
}

#[test]
fn any_store_may_be_lost_together_with_the_owner() {
    for (lost, lacking, is_wiped) in (0..18).map(|case| (case % 3, case / 3 % 3, case >= 9)) {
        let mut world = world_with(3);
        world.write(0, 3);
        world.log_stores[lacking].store.objects.remove(&key(1, 4));
        world.log_stores[lost].store.objects.clear();
        world.log_stores[lost].trip_us.take_if(|_| !is_wiped);
        let mut successor = world.write(1, 1);
        assert_eq!(successor.inherited(), [1, 2, 3]);
        assert_eq!(world.log().contains(&key(1, 4)), lost != lacking, "the bucket gets a single copy");
        successor.append();
        assert!(world.flush(&mut successor) <= 3_000);
    }
}

#[test]
fn an_empty_or_foreign_store_is_damage_and_never_an_empty_log() {
    for (count, cluster_id) in [(1, None), (1, Some(CLUSTER)), (1, Some([8; 16])), (3, None)] {
        let mut world = world_with(count);
        world.write(0, 2);
        for lost in world.log_stores.iter_mut().take(2) {
            lost.store.objects.clear();
            cluster_id.into_iter().for_each(|cluster_id| lost.label(cluster_id, 9));
        }
        assert_damaged(world.take_over(1), "set `bucket.log_url` to the stores that the last owner used");
        assert!(world.log().iter().all(|key_of| *key_of < key(1, 4)), "no fence ends the log");
    }
}

#[test]
fn a_store_of_another_cluster_gets_no_write() {
    let mut world = world_with(3);
    world.log_stores[0].label([8; 16], 9);
    world.write(0, 2);
    assert_eq!(world.write(1, 1).inherited(), [1, 2]);
    assert_eq!(world.log_stores[0].store.objects.len(), 1);
}

#[test]
fn an_owner_leaves_a_wiped_store_and_takes_that_store_back_with_a_fresh_label() {
    let mut world = world_with(3);
    let mut node = world.write(0, 2);
    world.log_stores[0].store.objects.clear();
    assert!(world.until(&mut node, |node| node.spills_wanted == 1) <= 1_100_000);
    assert_eq!(in_use(&node), [false, true, true]);
    assert!(node.owner.log_stores()[0].problem.as_ref().is_some_and(|(_, why)| why.contains("wiped")));
    world.log_stores[0].label(CLUSTER, 9);
    world.until(&mut node, |node| in_use(node) == [true; 3]);
    node.append();
    world.flush(&mut node);
    assert_eq!(world.take_over(1).inherited(), [1, 2, 3]);
}

#[test]
fn a_hanging_store_delays_nothing_and_has_a_bounded_backlog() {
    let mut world = world_with(3);
    let mut node = world.take_over(0);
    world.log_stores[0].trip_us = None;
    for _ in 0..100 {
        node.append();
        assert_eq!(world.flush(&mut node), 3_000);
    }
    assert_eq!(node.owner.log_stores()[0].copies_skipped, 100 - 64);
    world.until(&mut node, |node| in_use(node) == [false, true, true]);
}

#[test]
fn the_bucket_takes_the_log_when_the_only_store_dies() {
    let mut world = world_with(1);
    let mut node = world.write(0, 1);
    world.log_stores[0].trip_us = None;
    node.append();
    world.until(&mut node, |node| node.durable == 2 && node.spills_wanted == 1);
    world.pass(&mut node, TRIP_US);
    node.append();
    assert_eq!(world.flush(&mut node), TRIP_US);
    world.checkpoint = (1, 2);
    assert_eq!(world.take_over(1).inherited(), [3]);
}

#[test]
fn the_successor_of_a_hand_over_needs_no_log_store() {
    let mut world = world_with(3);
    let mut node = world.write(0, 2);
    node.owner.bypass_log_stores(true);
    node.append();
    world.flush(&mut node);
    node.owner.release();
    assert_eq!(world.end(&mut node), End::Released);
    (world.checkpoint, world.log_stores) = ((1, 2), Vec::new());
    assert_eq!(world.take_over(1).inherited(), [3]);
}

#[test]
fn a_paused_owner_does_not_count_a_store_that_has_forgotten_its_fence() {
    let mut world = world_with(3);
    let mut sleeper = world.write(0, 1);
    world.take_over(1);
    world.log_stores[0].store.objects.clear();
    world.log_stores[2].store.objects.remove(&key(1, 3));
    sleeper.append();
    assert_eq!((world.end(&mut sleeper), sleeper.durable), (End::Lost, 1));
}

#[test]
fn old_frames_get_a_spill_and_a_trim_sweeps_every_store() {
    let mut world = world_with(3);
    let mut node = world.write(0, 3);
    assert_eq!(world.until(&mut node, |node| node.spills_wanted == 1).div_ceil(1_000_000), 10);
    node.owner.submit_wal(WalOp::Trim { below: Lsn(4) });
    world.pass(&mut node, 20_000_000);
    for LogStore { store, .. } in &world.log_stores {
        assert_eq!(Vec::from_iter(store.objects.keys()), [names::LABEL, &key(1, 4)]);
    }
    world.checkpoint = (1, 3);
    assert_eq!((node.spills_wanted, world.take_over(1).appended), (1, 3));
}
