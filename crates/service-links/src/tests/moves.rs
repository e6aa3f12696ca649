// SPDX-License-Identifier: Apache-2.0
//! A shard's planned move can refuse any request of a link. The link must catch up, and must not warn of a fault.

use super::copies::copy;
use super::world::{A, B, World};
use crate::definitions::{Direction, Kind, Mirroring};
use kernel::api::command::TopicSettings;

/// Refuses each request of a new link in turn, at each site.
fn refuse_each_request(kind: &Kind) {
    for site in [A, B] {
        for count in 0.. {
            let mut world = World::new();
            world.declare(A, "orders", 2, TopicSettings::default());
            world.publish(A, "orders", 1, "old").unwrap();
            world.sites[site].not_owner_after = Some(count);
            world.link(kind.clone());
            world.pass(2_000);
            world.publish(A, "orders", 1, "new").unwrap();
            world.pass(500);
            if world.sites[site].not_owner_after.is_some() {
                assert_eq!(world.bodies(B, "orders", 1), ["old", "new"], "the requests cover both records");
                break;
            }
            world.pass(8_000);
            let case = format!("request {count} of site {site}");
            assert_eq!(world.bodies(B, "orders", 1), ["old", "new"], "{case}");
            for side in [A, B] {
                assert_eq!(world.sites[side].faults.first(), None, "{case}");
                assert_eq!(world.caught_up(side).err(), None, "{case}");
            }
        }
    }
}

#[test]
fn a_mirror_catches_up_without_a_fault_whichever_request_meets_a_moved_shard() {
    refuse_each_request(&Kind::Mirror(Mirroring { direction: Direction::Out }));
}

#[test]
fn a_copy_catches_up_without_a_fault_whichever_request_meets_a_moved_shard() {
    refuse_each_request(&copy(Direction::Out, "*", "*"));
}
