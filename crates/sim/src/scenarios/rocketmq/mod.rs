// SPDX-License-Identifier: Apache-2.0
//! RocketMQ applications share one topic over Remoting and gRPC, while connections break and the broker crashes.
//!
//! Owns: the broker's settings, the applications' profiles, the plan, and the phases of a run.
//! Must not know: the guarantees (`judge.rs`), or the wire formats (`actors/rocketmq/`).
//!
//! Each of the two consumer groups has one member of each protocol, and every member also produces.

mod application;
mod judge;

use super::crowd::{Crowd, Environment, Step};
use super::drive::{Checked, Drive, Planned, play};
use super::run::{Outcome, Setup};
use crate::actors::rocketmq::{Group, Request};
use crate::calls::BothLayers;
use crate::rng::Rng;
use application::{Action, Application, Intent, Profile, Protocol};
use contract::NodeInfo;
use contract::settings::DAY;
use head_rocketmq::coordinator::Registry;
use head_rocketmq::remoting::wire::Encoding;
use head_rocketmq::{Declared, RocketMq, Settings};
use std::sync::Arc;

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let mut rng = Rng::of(setup.seed, 12);
    let environment = Environment::draw(setup, &mut rng, || vec![Box::new(Registry::new(declared()))]);
    let profiles = draw_profiles(&mut rng);
    let plan = environment.plan(&mut rng, profiles.len(), draw_action);
    let applications = profiles.iter().enumerate().map(|(number, one)| Application::new(setup.seed, number, *one));
    let head = BothLayers(RocketMq(Arc::new(Settings::new(declared(), NodeInfo::default()))));
    let crowd = Crowd::new(setup, &environment, head, applications.collect());
    play(setup, &(environment, profiles), plan, crowd, phases)
}

/// Leases and checks come quickly, and the broker gives up neither a half message nor a quiet client.
fn declared() -> Declared {
    Declared {
        invisible_ms_min: 1,
        transaction_timeout_ms: 200,
        transaction_check_ms: 700,
        transaction_checks_max: 100_000,
        idle_ms_max: DAY,
        ..Declared::default()
    }
}

fn phases(crowd: &mut Crowd<Application>, plan: &[(usize, Planned<Step<Action>>)]) -> Checked {
    let is_settled = |crowd: &Crowd<Application>| {
        crowd.clients.iter().try_for_each(Application::check_idle)?;
        crowd.scene.judge.check_complete(crowd.scene.world.clock.now().wall_ms)
    };
    crowd.start()?;
    for request in Group::ALL.map(Request::CreateGroup).into_iter().chain([Request::CreateTopic]) {
        crowd.clients[0].administer(request);
    }
    crowd.settle(is_settled)?;
    crowd.clients.iter_mut().for_each(Application::start_consuming);
    crowd.carry_out(plan)?;
    crowd.end_faults()?;
    crowd.clients.iter_mut().for_each(Application::start_draining);
    crowd.settle(is_settled)?;
    // Neither a restart nor a further round of checks may bring back a finished message.
    crowd.end_faults()?;
    crowd.run_for(1_500_000)?;
    crowd.settle(is_settled)?;
    crowd.scene.world.track_stats();
    Ok(())
}

/// The first profile speaks Remoting, as the operator must.
fn draw_profiles(rng: &mut Rng) -> Vec<Profile> {
    let queue_count = rng.pick(&[1, 2, 4]);
    let mut profiles = Vec::new();
    for group in Group::ALL {
        let encoding = rng.pick(&[Encoding::Json, Encoding::Binary]);
        for protocol in [Protocol::Remoting { encoding, queue_count }, Protocol::Grpc] {
            profiles.push(Profile {
                protocol,
                group,
                count_max: rng.pick(&[1, 3, 8]),
                invisible_ms: rng.pick(&[100, 400, 1_500]),
            });
        }
    }
    profiles
}

fn draw_action(rng: &mut Rng) -> Action {
    let intent = match rng.below(100) {
        0..8 => return Action::Cut { is_silent: rng.percent(20) },
        8..20 => Intent::Plain,
        20..55 => Intent::Fifo { message_group: rng.below(3) },
        55..75 => {
            // A delay of over four seconds takes another path through the kernel.
            let delay_ms_max = rng.pick(&[50, 1_000, 6_000]);
            Intent::Timer { delay_ms: rng.below(delay_ms_max), recalls: rng.percent(30) }
        }
        _ => Intent::Half { commits: rng.percent(70), awaits_check: rng.percent(40) },
    };
    Action::Send { intent, bytes: rng.magnitude(12) as usize }
}
