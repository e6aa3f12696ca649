// SPDX-License-Identifier: Apache-2.0
//! Applications share an SQS FIFO queue with a dead-letter queue, while connections break and the broker crashes.
//!
//! Owns: the plan, and the phases of a run.
//! Must not know: the guarantees (`judge.rs`), or the requests (`application.rs`).

mod application;
mod judge;

use super::crowd::{Crowd, Environment, Step};
use super::drive::{Checked, Drive, Planned, play};
use super::run::{Outcome, Setup};
use crate::fleet::Layout;
use crate::rng::Rng;
use application::{Action, Application, Task};
use contract::{Head, NodeInfo};
use head_amqp::Amqp;
use head_http::Web;

/// Runs a seed. Every fourth seed runs on a cluster.
pub fn run(setup: &Setup) -> Outcome {
    let layout = setup.layout.or(setup.seed.is_multiple_of(4).then_some(Layout::Cluster));
    let setup = &Setup { layout, ..setup.clone() };
    let mut rng = Rng::of(setup.seed, 25);
    let environment = Environment::draw(setup, &mut rng, || Web::coordinators(&Default::default()));
    let count = rng.within(2..5) as usize;
    let receives_max = rng.pick(&[1, 2, 5]);
    let plan = environment.plan(&mut rng, count, draw_action);
    let applications = (0..count).map(|number| Application::new(setup.seed, number)).collect();
    let node = NodeInfo { queue_arguments: Amqp::queue_arguments(), ..NodeInfo::default() };
    let crowd = Crowd::new(setup, &environment, Web { node: node.into(), ..Web::default() }, applications);
    play(setup, &(environment, receives_max), plan, crowd, |crowd, plan| phases(crowd, receives_max, plan))
}

fn draw_action(rng: &mut Rng) -> Action {
    match rng.below(100) {
        0..15 => Action::Cut,
        15..55 => Action::Receive,
        _ => Action::Send { bytes: rng.magnitude(10) as usize },
    }
}

fn phases(crowd: &mut Crowd<Application>, receives_max: u32, plan: &[(usize, Planned<Step<Action>>)]) -> Checked {
    let is_sent = |crowd: &Crowd<Application>| crowd.clients.iter().try_for_each(Application::check_sent);
    crowd.start()?;
    crowd.clients[0].tasks.extend([Task::CreateDeadQueue, Task::CreateQueue { receives_max }]);
    crowd.settle(is_sent)?;
    crowd.carry_out(plan)?;
    crowd.end_faults()?;
    crowd.settle(is_sent)?;
    crowd.clients[0].is_draining = true;
    crowd.settle(|crowd| crowd.scene.judge.check_complete())?;
    // A restart must bring no deleted message back, and no copy may wait behind the known messages.
    crowd.end_faults()?;
    crowd.run_for(3_000_000)?;
    crowd.scene.world.track_stats();
    Ok(())
}
