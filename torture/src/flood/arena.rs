// SPDX-License-Identifier: Apache-2.0
//! A new broker under the memory cap, with its bystanders, and the course of one attack on that broker.
//!
//! Owns: the broker's life, and the verdict on an attack. Must not know: the attack's requests.
//!
//! An attack grows until the broker has nothing left to do, or until the wave's time ends. The attackers then keep
//! their places, and go on, until every bystander has finished a roll call.

use super::bystanders::Bystanders;
use super::cap::MemoryCap;
use super::mob::{Attack, Mob};
use super::{FloodPlan, TIMEOUT, broker_plan, listeners_of, words};
use rig::broker::{Broker, BrokerPlan};
use rig::process;
use rig::samples::{Listeners, OWNER, Objects, Size, Wire};
use std::path::Path;
use std::time::{Duration, Instant};

const PASS_PAUSE: Duration = Duration::from_millis(10);
/// The broker has nothing left to do when it sleeps in this many passes, and no byte moves in between.
const SETTLED_PASSES: usize = 4;

pub struct Arena<'a> {
    pub listeners: Listeners,
    objects: Objects,
    /// The figures of the last attack.
    pub summary: String,
    plan: &'a FloodPlan,
    cap: &'a MemoryCap,
    kills_before: u64,
    broker_plan: BrokerPlan,
    // The broker ends first, which wakes the waiting bystanders.
    broker: Broker,
    bystanders: Bystanders,
}

impl<'a> Arena<'a> {
    /// Starts a broker in `folder`, and creates the objects `given`.
    pub fn open(plan: &'a FloodPlan, cap: &'a MemoryCap, folder: &Path, given: &str) -> Result<Arena<'a>, String> {
        if folder.exists() {
            std::fs::remove_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        }
        // Without this setting, an unauthenticated client on a loopback address would act as guest.
        let broker_plan = broker_plan(plan, cap, folder, &[("POLYLOG_AUTH_REQUIRE_LOGIN", "true")]);
        let kills_before = cap.killed()?;
        let broker = Broker::start(&broker_plan, TIMEOUT).map_err(words)?;
        let listeners = listeners_of(&broker)?;
        listeners.add_user(OWNER).and_then(|()| Bystanders::prepare(&listeners)).map_err(words)?;
        let objects = Objects::create(&listeners, given, Size::Largest).map_err(words)?;
        let bystanders = Bystanders::start(listeners, plan.patience).map_err(words)?;
        Ok(Arena {
            listeners,
            objects,
            summary: String::new(),
            plan,
            cap,
            kills_before,
            broker_plan,
            broker,
            bystanders,
        })
    }

    /// An attack with a request in the notation of `rig::samples`.
    pub fn attack(&self, wire: Wire, text: &str, connection_count: usize) -> Attack {
        Attack::new(self.objects.template(wire, text), connection_count)
    }

    /// Runs the attacks together. Returns the attackers, whose connections are still open.
    ///
    /// # Errors
    /// The broker died, or a bystander came to harm.
    pub fn endure(&mut self, attacks: impl IntoIterator<Item = Attack>) -> Result<Mob, String> {
        let mut mob = Mob::new(self.listeners);
        attacks.into_iter().for_each(|attack| mob.add(attack));
        self.hold(&mut mob, Duration::from_secs(self.plan.seconds))?;
        Ok(mob)
    }

    /// Like [`Arena::endure`], but waits much longer for the broker to finish the attack's requests.
    pub fn complete(&mut self, attack: Attack) -> Result<Mob, String> {
        let mut mob = Mob::new(self.listeners);
        mob.add(attack);
        self.hold(&mut mob, TIMEOUT)?;
        Ok(mob)
    }

    /// Lets the mob go on for at most `time_max`, and then through a roll call.
    pub fn hold(&mut self, mob: &mut Mob, time_max: Duration) -> Result<(), String> {
        let pid = self.broker.pid();
        let began = Instant::now();
        let mut gathered_at = began;
        let mut peak_bytes = 0;
        let mut called_at = None;
        let mut asleep_count = 0;
        while !called_at.is_some_and(|at| self.bystanders.board.roll_call(at)) {
            let has_moved = mob.pass();
            self.check_life()?;
            // A process that is just ending has no figures, and the next pass reports that end.
            peak_bytes = process::resident_bytes(pid).unwrap_or(0).max(peak_bytes);
            let is_settled = asleep_count >= SETTLED_PASSES && !has_moved && !mob.awaits_answers();
            // The broker may keep the attackers' own logins waiting.
            if mob.is_gathering() && began.elapsed() < self.plan.patience {
                gathered_at = Instant::now();
            } else if called_at.is_none() && (is_settled || gathered_at.elapsed() > time_max) {
                called_at = Some(Instant::now());
            }
            if !has_moved {
                std::thread::sleep(PASS_PAUSE);
            }
            let is_asleep = called_at.is_none() && process::is_asleep(pid).unwrap_or(false);
            asleep_count = if has_moved { 0 } else { asleep_count + usize::from(is_asleep) };
        }
        let observed = self.bystanders.board.take();
        let tally = mob.tally;
        self.summary = format!(
            "{:>4} MiB, bystanders waited {:>5} ms; {} connections, {} closed, {} served, {} refused",
            peak_bytes >> 20,
            observed.longest_wait.as_millis(),
            tally.opened,
            tally.closed,
            tally.served,
            tally.refused
        );
        self.check_life()?;
        observed.harm().map_or(Ok(()), Err)
    }

    /// Kills the broker and starts it again. The bystanders must get their service.
    pub fn restart(&mut self) -> Result<(), String> {
        self.broker.signal_kill().and_then(|()| self.broker.wait_end(TIMEOUT)).map_err(words)?;
        self.broker = Broker::start(&self.broker_plan, TIMEOUT).map_err(words)?;
        self.listeners = listeners_of(&self.broker)?;
        let bystanders = Bystanders::start(self.listeners, self.plan.patience);
        self.bystanders = bystanders.map_err(|error| format!("after a restart and {error}"))?;
        Ok(())
    }

    fn check_life(&mut self) -> Result<(), String> {
        if self.cap.killed()? > self.kills_before {
            return Err("the OOM killer ended the broker".to_owned());
        }
        if self.broker.has_ended() {
            return Err(format!("the broker ended:\n{}", process::tail_of(&self.broker_plan.log)));
        }
        Ok(())
    }
}
