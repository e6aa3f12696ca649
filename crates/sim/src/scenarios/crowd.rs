// SPDX-License-Identifier: Apache-2.0
//! Runs a scenario whose clients each manage their own connections and report to one judge.
//!
//! Owns: the environment's options, the mix of client actions and faults, and the end of the faults.
//! Must not know: any protocol.

use super::drive::{Checked, Drive, Planned};
use super::fault_steps::{Fault, FaultStep, profiles};
use super::kernel::plan as kernel_plan;
use super::run::Setup;
use crate::history::History;
use crate::network::LinkProfile;
use crate::process::Output;
use crate::rng::Rng;
use crate::service::Service;
use crate::world::{Death, World};
use contract::Head;
use kernel::api::coordinator::Coordinator;
use std::fmt::Debug;

/// Waiting clients keep polling, so a stuck run is costly. No timer of these scenarios lasts beyond ten seconds.
const SETTLE_US_MAX: u64 = 90_000_000;

/// One simulated application.
pub trait Client: Sized {
    type Head: Head;
    type Judge: Default;
    type Action: Copy + Debug;

    /// Executes one operation of the plan.
    fn perform(&mut self, scene: &mut Scene<Self>, action: Self::Action);

    /// Reads the arrived bytes and does the due work. Returns whether the client made progress.
    fn act(&mut self, scene: &mut Scene<Self>) -> Result<bool, String>;

    /// The client's timers.
    fn dues_us(&self) -> impl Iterator<Item = u64>;

    /// Drops the connection without a word to the broker.
    fn lose_connection(&mut self, scene: &mut Scene<Self>);
}

/// The surroundings of a client.
pub struct Scene<C: Client> {
    pub world: World,
    pub service: Service<C::Head>,
    pub judge: C::Judge,
}

/// The options that a seed fixes for the disk and the network.
#[derive(Clone, Debug)]
pub struct Environment {
    storage: kernel_plan::Options,
    profiles: Vec<LinkProfile>,
}

#[derive(Clone, Copy, Debug)]
pub enum Step<A> {
    Act { client: usize, action: A },
    Fault(FaultStep),
}

pub struct Crowd<C: Client> {
    pub scene: Scene<C>,
    pub clients: Vec<C>,
    last_death: Option<Death>,
}

/// Doubles a client's pause from 1 ms to 512 ms.
pub fn backoff_us(failures: u32) -> u64 {
    1_000 << failures.min(9)
}

/// A payload that names its message.
pub fn payload(message: usize, padding_bytes: usize) -> Vec<u8> {
    let mut payload = [message as u32, padding_bytes as u32].map(u32::to_be_bytes).concat();
    payload.resize(payload.len() + padding_bytes, message as u8);
    payload
}

/// Verifies a [`payload`] and returns the number of its message.
pub fn message_in(bytes: &[u8]) -> Result<usize, String> {
    let message = bytes.first_chunk().map(|number| u32::from_be_bytes(*number) as usize);
    let intact = message.filter(|message| payload(*message, bytes.len().saturating_sub(8)) == bytes);
    intact.ok_or_else(|| format!("a delivered payload was never sent: {}", bytes.escape_ascii()))
}

impl Environment {
    /// The wall clock never jumps, because the judges compare the broker's deadlines with the clients' clock.
    pub fn draw(setup: &Setup, rng: &mut Rng, coordinators: fn() -> Vec<Box<dyn Coordinator>>) -> Environment {
        let (mut storage, _) = kernel_plan::draw_options(setup.seed, setup.shard_count);
        storage.odds.swarm.leave_out(Fault::ClockJump);
        storage.settings.coordinators = coordinators;
        Environment { profiles: profiles(storage.odds.swarm, rng), storage }
    }

    /// A small tail on a disk whose syncs take 20 ms, and a network without faults.
    pub fn with_slow_disk(mut self) -> Environment {
        let storage = &mut self.storage;
        (storage.settings.tail_bytes_max, storage.storm_one_in) = (16 << 10, 0);
        storage.knobs = crate::disk::Knobs { sync_latency_us: 20_000, stall_one_in: 0, ..crate::disk::Knobs::calm() };
        self.profiles = vec![LinkProfile {
            latency_us: 50,
            jitter_bits: 6,
            chunk_bytes_max: 100_000,
            bytes_per_ms: 0,
            stall_one_in: 0,
        }];
        self
    }

    /// Mixes faults with the actions of random clients.
    pub fn plan<A>(&self, rng: &mut Rng, clients: usize, action: impl Fn(&mut Rng) -> A) -> Vec<Planned<Step<A>>> {
        let operations = 0..rng.within(50..100);
        let draw = |_| {
            let step = match self.storage.odds.fault(rng) {
                Some(fault) => Step::Fault(fault),
                None if rng.percent(8) => Step::Fault(FaultStep::Quiet { ms: rng.below(400) }),
                None => Step::Act { client: rng.below(clients as u64) as usize, action: action(rng) },
            };
            Planned { gap_us: rng.magnitude(self.storage.gap_bits + 7), step }
        };
        operations.map(draw).collect()
    }
}

impl<C: Client> Crowd<C> {
    pub fn new(setup: &Setup, environment: &Environment, head: C::Head, clients: Vec<C>) -> Crowd<C> {
        let Environment { storage, profiles } = environment.clone();
        let mut world = World::new(setup.seed, storage.settings, storage.knobs);
        world.judges_deadlines = true;
        world.storm_one_in = storage.storm_one_in;
        world.rival_at_death = storage.odds.swarm.has(Fault::Rival);
        let service = Service::new(setup.seed, head, profiles, storage.odds.swarm.has(Fault::Late));
        Crowd { scene: Scene { world, service, judge: C::Judge::default() }, clients, last_death: storage.last_death }
    }

    /// Ends the faults with the seed's last crash, which meets the work that the plan has left open.
    pub fn end_faults(&mut self) -> Checked {
        self.scene.world.heal();
        self.scene.service.heal();
        self.last_death.map_or(Ok(()), |death| self.die(death))
    }

    /// Simulates until `check` passes.
    pub fn settle(&mut self, check: impl Fn(&Self) -> Checked) -> Checked {
        self.wait(100_000, SETTLE_US_MAX, |crowd| check(crowd).err())
    }
}

impl<C: Client> Drive for Crowd<C> {
    type Step = Step<C::Action>;
    const REMOTE_CLIENTS: bool = true;

    fn world(&mut self) -> &mut World {
        &mut self.scene.world
    }

    /// Returns an empty history, because the judge checks events as they occur.
    fn take_history(&mut self) -> History {
        History::default()
    }

    fn step(&mut self, step: Self::Step) -> Checked {
        match step {
            Step::Act { client, action } => self.clients[client].perform(&mut self.scene, action),
            Step::Fault(fault) => self.inject(fault)?,
        }
        Ok(())
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        self.scene.service.deliver(&mut self.scene.world, outputs);
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        let mut busy = self.scene.service.serve(&mut self.scene.world)?;
        for client in &mut self.clients {
            busy |= client.act(&mut self.scene)?;
        }
        Ok(busy)
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        self.scene.service.dues().chain(self.clients.iter().flat_map(C::dues_us)).filter(|due| *due > now_us).min()
    }

    fn flush_before_exit(&mut self) {
        self.scene.service.flush_all(&mut self.scene.world);
    }

    fn died(&mut self, death: Death) {
        self.scene.service.died(self.scene.world.clock.us(), death);
        // A power loss sends no reset, so disconnect the clients explicitly.
        self.clients.iter_mut().for_each(|client| client.lose_connection(&mut self.scene));
    }
}
