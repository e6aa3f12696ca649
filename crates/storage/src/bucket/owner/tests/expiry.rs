// SPDX-License-Identifier: Apache-2.0
//! A lifecycle rule deletes objects under running and stopped owners.

use super::*;

const FIRST_CLAIM: &str = "0000/claim/00000001";

#[test]
fn a_deleted_log_never_opens_as_an_empty_log() {
    let mut world = World::default();
    world.write(0, 2);
    world.store.objects.retain(|key, _| !key.starts_with(&names::wals(SHARD)));
    assert_damaged(world.take_over(1), &key(1, 1));
    assert!(world.log().is_empty(), "no fence takes the place of a deleted object");
}

#[test]
fn the_mark_reveals_any_deletion_from_a_log_that_is_a_minute_old() {
    for choice in 1..128 {
        let mut world = World::default();
        world.write(0, 2);
        let mut node = world.write(1, 2);
        world.pass(&mut node, 61_000_000);
        let lost = world.log().into_iter().enumerate().filter(|(index, _)| (choice >> index) & 1 == 1);
        let lost: Vec<_> = lost.filter_map(|(_, key)| world.store.objects.remove_entry(&key)).collect();
        assert_damaged(world.take_over(2), &lost[0].0);
        world.store.objects.extend(lost);
        assert_eq!(world.take_over(3).inherited(), [1, 2, 3, 4]);
    }
}

#[test]
fn a_damaged_shard_stays_closed_when_only_the_claims_of_its_retries_remain() {
    let mut world = World::default();
    world.write(0, 2);
    world.store.objects.remove(&key(1, 1));
    let old = world.store.objects.clone();
    assert_damaged(world.take_over(1), &key(1, 1));
    world.store.objects.retain(|key, _| !old.contains_key(key));
    assert_damaged(world.take_over(2), FIRST_CLAIM);
}

#[test]
fn a_running_owner_stands_still_until_the_expired_objects_return() {
    let mut world = World::default();
    let mut node = world.write(0, 1);
    let expired = std::mem::take(&mut world.store.objects);
    assert!(world.until(&mut node, |node| node.owner.answer_window().is_empty()) <= 10_000_000);
    assert!(node.owner.problem().is_some_and(|(_, why)| why.to_string().contains(FIRST_CLAIM)));
    world.store.objects = expired;
    world.until(&mut node, |node| node.owner.problem().is_none());
    assert!(node.owner.answer_window().contains(&world.now_us));
}

#[test]
fn an_owner_that_outsleeps_the_claim_of_its_successor_never_answers() {
    let mut world = World::default();
    let mut sleeper = world.write(0, 1);
    world.write(1, 1);
    world.now_us += 86_400_000_000;
    world.store.objects.clear();
    world.swallowed.push(FIRST_CLAIM.to_owned());
    let woken_us = world.now_us;
    assert_eq!(world.run(&mut sleeper, 30_000_000, |node| node.owner.answer_window().end > woken_us), 30_000_000);
}
