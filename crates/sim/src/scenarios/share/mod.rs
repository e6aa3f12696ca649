// SPDX-License-Identifier: Apache-2.0
//! The members of a Kafka share group work off one topic, while connections break and the broker crashes.
//!
//! Owns: the group's configs, the plan, and the phases of a run.
//! Must not know: the guarantees (`judge.rs`), or the requests (`consumer.rs`).
//!
//! Every member also produces. The group has a dead-letter topic, so no record may leave without a trace.

mod consumer;
mod judge;

use super::crowd::{Crowd, Environment, Step};
use super::drive::{Checked, Drive, Planned, play};
use super::run::{Outcome, Setup};
use crate::rng::Rng;
use consumer::{AckMode, Action, Consumer, Task};
use head_kafka::{Kafka, Settings};
use judge::Rules;

/// Longer than a run waits for anything.
const ENDLESS_LOCK_MS: u64 = 600_000;

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let mut rng = Rng::of(setup.seed, 19);
    let environment = Environment::draw(setup, &mut rng, Vec::new);
    let rules = Rules {
        partition_count: rng.pick(&[1, 1, 3]),
        lock_ms: rng.pick(&[1_000, 1_500]),
        deliveries_max: rng.pick(&[2, 3, 5]),
        retry_delay_ms: rng.pick(&[0, 300]),
        is_ordered: rng.percent(35),
    };
    let count = rng.within(2..5) as usize;
    let plan = environment.plan(&mut rng, count, draw_action);
    let consumers = (0..count).map(|number| Consumer::new(setup.seed, number, rules)).collect();
    let crowd = Crowd::new(setup, &environment, Kafka(Settings::default().into()), consumers);
    play(setup, &(environment, rules), plan, crowd, |crowd, plan| phases(crowd, rules, plan))
}

fn draw_action(rng: &mut Rng) -> Action {
    match rng.below(100) {
        0..6 => Action::Cut { is_silent: rng.percent(20) },
        6..10 => Action::Do(Task::CloseSession),
        _ => Action::Do(Task::Send {
            partition: rng.below(6) as i32,
            count: rng.pick(&[1, 2, 6]),
            bytes: rng.magnitude(10) as usize,
        }),
    }
}

fn phases(crowd: &mut Crowd<Consumer>, rules: Rules, plan: &[(usize, Planned<Step<Action>>)]) -> Checked {
    let is_settled = |crowd: &Crowd<Consumer>| {
        crowd.clients.iter().try_for_each(Consumer::check_idle)?;
        crowd.scene.judge.check_complete()
    };
    let behave = |crowd: &mut Crowd<Consumer>, mode| crowd.clients.iter_mut().for_each(|client| client.mode = mode);
    crowd.start()?;
    crowd.clients[0].plan([Task::CreateTopics, Task::Configure(rules)]);
    crowd.settle(is_settled)?;
    behave(crowd, AckMode::Erratic);
    crowd.carry_out(plan)?;
    crowd.end_faults()?;
    behave(crowd, AckMode::Prompt);
    crowd.settle(is_settled)?;
    // A restart must bring no finished record back.
    crowd.end_faults()?;
    crowd.clients[0].plan([Task::Configure(Rules { lock_ms: ENDLESS_LOCK_MS, ..rules })]);
    crowd.settle(is_settled)?;
    crowd.run_for(2_500_000)?;
    // Only the end of the connection can free the next record in time.
    behave(crowd, AckMode::HangsUp);
    crowd.clients[0].plan([Task::Send { partition: 0, count: 1, bytes: 0 }]);
    crowd.settle(is_settled)?;
    crowd.scene.world.track_stats();
    Ok(())
}
