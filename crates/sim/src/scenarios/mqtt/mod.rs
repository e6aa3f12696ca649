// SPDX-License-Identifier: Apache-2.0
//! MQTT devices publish to each other while their connections break and the broker crashes.
//!
//! Owns: the devices' profiles, the plan, and the phases of a run.
//! Must not know: the guarantees (`judge.rs`), or the protocol's flows (`device.rs`).
//!
//! After the last fault, every device finishes its flows. All devices but the first then vanish, and the first device
//! must get their wills.

mod device;
mod judge;

use super::crowd::{Client, Crowd, Environment, Step};
use super::drive::{Checked, Drive, Planned, play};
use super::run::{Outcome, Setup};
use crate::actors::mqtt::Terms;
use crate::rng::Rng;
use device::{Action, Device, Profile};
use head_mqtt::wire::{Qos, Version};
use head_mqtt::{Mqtt, Settings};

/// Runs a seed. Odd seeds set `mqtt.queue_qos0`.
pub fn run(setup: &Setup) -> Outcome {
    if setup.seed.is_multiple_of(2) { run_with::<false>(setup) } else { run_with::<true>(setup) }
}

fn head<const QUEUES_QOS_0: bool>() -> Mqtt {
    Mqtt { settings: Settings { queue_qos0: QUEUES_QOS_0, ..Settings::default() }.into(), ..Mqtt::default() }
}

fn run_with<const QUEUES_QOS_0: bool>(setup: &Setup) -> Outcome {
    let mut rng = Rng::of(setup.seed, 11);
    let environment = Environment::draw(setup, &mut rng, || vec![head::<QUEUES_QOS_0>().coordinator()]);
    let profiles: Vec<_> = (0..rng.within(2..5)).map(|number| draw_profile(&mut rng, number == 0)).collect();
    let plan = environment.plan(&mut rng, profiles.len(), draw_action);
    let devices = profiles.iter().enumerate().map(|(number, profile)| Device::new(number, *profile)).collect();
    let crowd = Crowd::new(setup, &environment, head::<QUEUES_QOS_0>(), devices);
    play(setup, &(environment, profiles), plan, crowd, phases)
}

fn phases(crowd: &mut Crowd<Device>, plan: &[(usize, Planned<Step<Action>>)]) -> Checked {
    let is_settled = |crowd: &Crowd<Device>| {
        crowd.clients.iter().try_for_each(Device::check_idle)?;
        crowd.scene.judge.check_complete()
    };
    crowd.scene.judge.links_may_break = crowd.scene.world.is_cluster();
    crowd.start()?;
    crowd.settle(is_settled)?;
    crowd.carry_out(plan)?;
    crowd.end_faults()?;
    crowd.scene.judge.wills_may_be_lost = crowd.scene.world.sightings.count("disk full") > 0;
    crowd.settle(is_settled)?;
    crowd.scene.judge.end_full_disk();
    for device in &mut crowd.clients[1..] {
        device.retire(&mut crowd.scene);
    }
    crowd.settle(is_settled)?;
    // A restart must not bring back a finished QoS 2 message or a will.
    crowd.end_faults()?;
    crowd.run_for(1_500_000)?;
    let last = Action::Publish { qos: Qos::ExactlyOnce, count: 1, bytes: 0, retain: false, is_shared: false };
    crowd.clients[0].perform(&mut crowd.scene, last);
    crowd.settle(is_settled)?;
    crowd.scene.world.track_stats();
    Ok(())
}

/// The witness keeps its session and subscribes at QoS 2, and so sees every loss and every duplicate.
fn draw_profile(rng: &mut Rng, is_witness: bool) -> Profile {
    let version = rng.pick(&[Version::V311, Version::V5, Version::V5]);
    let is_durable = is_witness || rng.percent(70);
    let will_delay_s = u32::from(version == Version::V5 && is_durable && rng.percent(40));
    let keep_alive_s = rng.pick(&[0, 2, 4]);
    let receive_max = rng.pick(&[1, 4, 100]);
    let qos = if is_witness || rng.percent(60) { Qos::ExactlyOnce } else { Qos::AtLeastOnce };
    let terms = Terms { version, is_durable, keep_alive_s, receive_max, will_delay_s };
    Profile { terms, qos, shares: is_witness || (is_durable && rng.percent(50)) }
}

fn draw_action(rng: &mut Rng) -> Action {
    let away_ms = rng.magnitude(12);
    match rng.below(100) {
        0..7 => Action::Cut { away_ms, is_silent: rng.percent(30) },
        7..11 => Action::TakeOver,
        11..15 => Action::Disconnect,
        _ => Action::Publish {
            qos: rng.pick(&[Qos::AtMostOnce, Qos::AtLeastOnce, Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::ExactlyOnce]),
            count: 1 + rng.magnitude(2),
            bytes: rng.magnitude(13) as usize,
            retain: rng.percent(15),
            is_shared: rng.percent(20),
        },
    }
}
