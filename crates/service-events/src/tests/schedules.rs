// SPDX-License-Identifier: Apache-2.0
//! Each firing of a schedule is published once, or is counted as skipped.

use super::world::World;
use crate::definitions::{Cause, Destination, Kind};
use crate::requests::{Delete, DescribeSchedule, PutSchedule, Resume, ScheduleStatus, SetPause};
use crate::schedule::Schedule;
use kernel::Command;
use kernel::api::queue::QueueSettings;
use kernel::mirror::{SiteRole, SiteStatus, logs};
use model::ShardId;
use std::collections::BTreeSet;

const MINUTE_MS: u64 = 60_000;

/// The clock starts 20 s after a full minute. The greatest age is ten minutes.
fn world_with(expression: &str) -> World {
    let mut world = World::new(1);
    world.add_queue("out", QueueSettings::default());
    let schedule = Schedule {
        name: "tick".to_owned(),
        expression: expression.to_owned(),
        time_zone: "UTC".to_owned(),
        target: Destination::Queue("out".to_owned()),
        payload: "{}".to_owned(),
        age_ms_max: 10 * MINUTE_MS,
    };
    world.request(&PutSchedule { schedule, may_change: false }).unwrap();
    world
}

fn status(world: &mut World) -> ScheduleStatus {
    world.settle();
    world.request(&DescribeSchedule("tick".to_owned())).unwrap()
}

/// The counts of published and of skipped firings.
fn counts(world: &mut World) -> (u64, u64) {
    let progress = status(world).progress;
    (progress.fired, progress.skipped)
}

#[test]
fn a_crash_after_any_step_neither_loses_nor_repeats_a_firing() {
    let mut world = world_with("* * * * *");
    for step_count in 0..8 {
        world.now.wall_ms += MINUTE_MS;
        world.now.mono_us += MINUTE_MS * 1_000;
        (0..step_count).for_each(|_| _ = world.step());
        world.crash();
    }
    assert_eq!(counts(&mut world), (8, 0));
    let events = world.take("out");
    let ids = BTreeSet::from_iter(events.iter().map(|event| &event.headers["ce_id"]));
    assert_eq!((events.len(), ids.len()), (8, 8));
    world.request(&Delete(Kind::Schedule, "tick".to_owned())).unwrap();
    assert_eq!(world.pair_count(), 0);
}

#[test]
fn missed_firings_are_published_late_up_to_the_greatest_age_and_counted_beyond() {
    for (expression, expected) in [("* * * * *", (10, 50)), ("rate(7 minutes)", (1, 8))] {
        let mut world = world_with(expression);
        world.now.wall_ms += 60 * MINUTE_MS;
        world.crash();
        assert_eq!(counts(&mut world), expected, "{expression}");
    }
}

#[test]
fn a_refused_firing_waits_with_its_reason_and_a_pause_skips() {
    let mut world = world_with("* * * * *");
    world.change(Command::DeleteQueue { name: "out".into(), if_unused: false, if_empty: false });
    world.pass(2 * MINUTE_MS);
    assert_eq!(status(&mut world).delay.unwrap(), "the queue out does not exist");
    world.add_queue("out", QueueSettings::default());
    world.pass(1_000);
    assert_eq!((counts(&mut world), status(&mut world).delay), ((2, 0), None));

    world.request(&SetPause::by_user(Kind::Schedule, "tick", "")).unwrap();
    world.pass(3 * MINUTE_MS);
    world.request(&Resume(Kind::Schedule, "tick".to_owned())).unwrap();
    world.pass(MINUTE_MS);
    assert_eq!((counts(&mut world), world.take("out").len()), ((3, 3), 3));
}

#[test]
fn a_clock_that_is_set_back_or_a_year_ahead_repeats_and_skips_nothing() {
    const YEAR_MS: u64 = 365 * 24 * 60 * MINUTE_MS;
    let mut world = world_with("* * * * *");
    world.pass(2 * MINUTE_MS);
    world.now.wall_ms -= 2 * MINUTE_MS;
    world.pass(2 * MINUTE_MS);
    world.now.wall_ms += YEAR_MS;
    world.pass(2 * MINUTE_MS);
    assert!(status(&mut world).delay.unwrap().contains("the clock has jumped"));
    assert_eq!(counts(&mut world), (2, 0));
    world.now.wall_ms -= YEAR_MS;
    world.pass(1_000);
    assert_eq!(counts(&mut world), (4, 0));
}

#[test]
fn a_mirror_does_not_fire_and_a_promotion_continues() {
    let set = |world: &mut World, seen: SiteStatus, role, term| {
        let to = SiteStatus { role, term, ..seen };
        world.ask(ShardId::META, logs::Request::SetSiteStatus { seen, to, gap_offsets: None }.command());
        to
    };
    let mut world = world_with("* * * * *");
    let mirror = set(&mut world, SiteStatus::default(), SiteRole::Mirror, 1);
    world.crash();
    world.pass(2 * MINUTE_MS);
    assert_eq!((status(&mut world).status.pause.unwrap().cause, counts(&mut world)), (Cause::Mirror, (0, 0)));
    set(&mut world, mirror, SiteRole::Primary, 2);
    assert_eq!(counts(&mut world), (2, 0));
}
