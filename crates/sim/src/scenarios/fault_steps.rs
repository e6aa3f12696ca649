// SPDX-License-Identifier: Apache-2.0
//! The faults that all scenarios share, and each seed's selection of them.
//!
//! Owns: the list of faults, their selection, their placement in a plan.
//! Must not know: fault injection (`drive.rs`, `disk.rs`, `network.rs`).
//!
//! Each seed disables a random half of the faults (swarm testing), because one fault can mask the bug that another
//! fault exposes. Failure reports list the enabled faults.

use crate::network::LinkProfile;
use crate::rng::Rng;
use crate::world::Death;
use std::fmt;

/// The faults that a seed may switch off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Fault {
    Kill,
    Power,
    /// Crashes during recovery.
    Storm,
    /// Disk operations that take a second.
    Stall,
    SyncError,
    WriteError,
    ReadError,
    NoSpace,
    /// A planned fsync failure.
    FailedSync,
    ClockJump,
    Pause,
    /// A second process starts on the directory while the first process runs, is paused or is dying.
    Rival,
    /// Latency and jitter per connection, which reorder traffic across connections.
    Delay,
    /// Low bandwidth and occasional stalls.
    Slow,
    /// Fragmented delivery, down to single bytes.
    Chunks,
    Cut,
    /// Bytes sent before a cut arrive after bytes on the next connection.
    Late,
    HalfOpen,
}

impl Fault {
    const ALL: [Fault; 18] = [
        Fault::Kill,
        Fault::Power,
        Fault::Storm,
        Fault::Stall,
        Fault::SyncError,
        Fault::WriteError,
        Fault::ReadError,
        Fault::NoSpace,
        Fault::FailedSync,
        Fault::ClockJump,
        Fault::Pause,
        Fault::Rival,
        Fault::Delay,
        Fault::Slow,
        Fault::Chunks,
        Fault::Cut,
        Fault::Late,
        Fault::HalfOpen,
    ];
}

/// The faults enabled in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Swarm {
    on: u32,
}

impl Swarm {
    /// A random half of all faults.
    pub fn draw(rng: &mut Rng) -> Swarm {
        let mut faults = Fault::ALL;
        rng.shuffle(&mut faults);
        Swarm { on: faults[..faults.len() / 2].iter().fold(0, |on, fault| on | 1 << *fault as u32) }
    }

    /// Disables a fault.
    pub fn leave_out(&mut self, fault: Fault) {
        self.on &= !(1 << fault as u32);
    }

    /// Whether a fault is enabled.
    pub fn has(self, fault: Fault) -> bool {
        self.on >> fault as u32 & 1 == 1
    }
}

impl fmt::Debug for Swarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(Fault::ALL.iter().filter(|fault| self.has(**fault))).finish()
    }
}

impl Swarm {
    /// Percentage of cuts that leave the connection half open.
    pub fn half_open_percent(self) -> u64 {
        match (self.has(Fault::Cut), self.has(Fault::HalfOpen)) {
            (true, true) => 30,
            (_, half_open) => 100 * u64::from(half_open),
        }
    }
}

/// Draws the network profiles from which each connection picks.
pub fn profiles(swarm: Swarm, rng: &mut Rng) -> Vec<LinkProfile> {
    let mut some = |fault, usual, from: &[u64]| if swarm.has(fault) { rng.pick(from) } else { usual };
    (0..4)
        .map(|_| LinkProfile {
            latency_us: some(Fault::Delay, 5, &[5, 50, 500, 5_000]),
            jitter_bits: some(Fault::Delay, 0, &[0, 6, 10, 13]),
            chunk_bytes_max: some(Fault::Chunks, 100_000, &[1, 7, 100, 100_000]),
            bytes_per_ms: some(Fault::Slow, 0, &[0, 50, 500]),
            stall_one_in: some(Fault::Slow, 0, &[0, 0, 300]),
        })
        .collect()
}

/// A fault step in a plan.
#[derive(Clone, Copy, Debug)]
pub enum FaultStep {
    /// A crash after this many disk operations, or immediately for 0.
    Die {
        death: Death,
        after_operations: u64,
    },
    /// The disk is full for this long.
    Full {
        ms: u64,
    },
    FailSync,
    /// The wall clock jumps.
    WallJump {
        ms: i64,
    },
    /// The process freezes for this long while everything else runs.
    Pause {
        ms: u64,
    },
    /// A second process starts on the same directory while the first process pauses for `pause_ms`.
    Rival {
        pause_ms: u64,
    },
    /// Time passes without a fault, so pending work can finish.
    Quiet {
        ms: u64,
    },
}

/// Fault frequencies and durations.
#[derive(Clone, Debug)]
pub struct Odds {
    pub swarm: Swarm,
    pub death_percent: u64,
    /// Percentage of crashes that are power losses.
    pub power_percent: u64,
    /// Range of wall-clock jumps.
    pub jump_ms: (i64, i64),
    /// A pause lasts less than 2^`pause_ms_bits` ms. `full_ms_bits` bounds a full disk likewise.
    pub pause_ms_bits: u64,
    pub full_ms_bits: u64,
}

impl Odds {
    /// Draws the odds for one seed.
    pub fn draw(rng: &mut Rng) -> Odds {
        let swarm = Swarm::draw(rng);
        let death_percent = rng.pick(&[1, 3, 6]);
        let power_percent = rng.pick(&[20, 50, 80]);
        let kill = swarm.has(Fault::Kill);
        let power = swarm.has(Fault::Power);
        Odds {
            swarm,
            death_percent: if kill || power { death_percent } else { 0 },
            power_percent: if kill && power { power_percent } else { 100 * u64::from(power) },
            jump_ms: rng.pick(&[NEAR_MS, NEAR_MS, FAR_MS]),
            pause_ms_bits: rng.pick(&[6, 10, 12]),
            // The broker retries two seconds after a full disk, so some outages must last longer.
            full_ms_bits: rng.pick(&[8, 8, 13]),
        }
    }

    /// Decides whether the plan's next step is a fault, and which fault.
    pub fn fault(&self, rng: &mut Rng) -> Option<FaultStep> {
        if rng.percent(self.death_percent) {
            let death = if rng.percent(self.power_percent) { Death::Power } else { Death::Kill };
            return Some(FaultStep::Die { death, after_operations: rng.magnitude(7) });
        }
        // Always draw all values, so disabling one fault leaves the other faults unchanged.
        let which = rng.below(100);
        let part = rng.below(1000) as i64;
        let pause_ms = rng.magnitude(self.pause_ms_bits);
        let full_ms = rng.magnitude(self.full_ms_bits);
        let (start, end) = self.jump_ms;
        match which {
            0 if self.swarm.has(Fault::NoSpace) => Some(FaultStep::Full { ms: full_ms }),
            1 if self.swarm.has(Fault::FailedSync) => Some(FaultStep::FailSync),
            2 if self.swarm.has(Fault::ClockJump) => {
                Some(FaultStep::WallJump { ms: start + (end - start) * part / 1000 })
            }
            3 if self.swarm.has(Fault::Pause) => Some(FaultStep::Pause { ms: pause_ms }),
            5 if self.swarm.has(Fault::Rival) => {
                let paused = self.swarm.has(Fault::Pause) && part < 500;
                Some(FaultStep::Rival { pause_ms: u64::from(paused) * pause_ms })
            }
            // Time passes on a full disk.
            4 if self.swarm.has(Fault::NoSpace) => Some(FaultStep::Quiet { ms: full_ms }),
            _ => None,
        }
    }
}

/// A routine clock correction. `FAR_MS` models a manual error of up to an hour.
const NEAR_MS: (i64, i64) = (-500, 1_500);
const FAR_MS: (i64, i64) = (-3_600_000, 3_600_000);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_leaves_half_of_the_faults_and_no_fault_is_left_out_for_ever() {
        let mut seen = 0;
        for seed in 0..50 {
            let swarm = Swarm::draw(&mut Rng::new(seed));
            let on = Fault::ALL.iter().filter(|fault| swarm.has(**fault)).count();
            assert_eq!(on, Fault::ALL.len() / 2, "{swarm:?}");
            seen |= swarm.on;
        }
        assert_eq!(seen.count_ones() as usize, Fault::ALL.len());
    }
}
