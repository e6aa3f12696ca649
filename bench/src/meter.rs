// SPDX-License-Identifier: Apache-2.0
//! Measures the cost of a run: bytes written, and the CPU time of the broker, the client, other processes and the host.
//!
//! Owns: the rule for when a run counts as disturbed.
//! Must not know: the workload.

use crate::outcome::ClientOutcome;
use crate::results::RunFigures;
use rig::process::{self, MachineCpu};
use std::io;
use std::iter::Sum;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A run is disturbed if other processes and steal time exceed this share of the CPU. Chosen before any run.
pub const DISTURBED_PART_MAX: f64 = 0.15;

/// A broker is at rest once it writes less than one step of a slot's preparation in this time.
const REST: Duration = Duration::from_millis(200);
const REST_BYTES_MAX: u64 = 1024 * 1024;
const REST_ATTEMPTS_MAX: u32 = 100;

/// The counters at the start of a run.
pub struct Meter {
    pids: Vec<u32>,
    folder: PathBuf,
    broker_s: f64,
    own_s: f64,
    device_bytes: u64,
    process_bytes: Option<u64>,
    machine: MachineCpu,
    begin: Instant,
}

/// The resources that a run used.
pub struct ResourceUse {
    pub broker_cpu_s: f64,
    /// CPU time of this program.
    pub own_cpu_s: f64,
    /// CPU time of all other processes, including kernel writeback.
    pub other_cpu_s: f64,
    pub steal_s: f64,
    pub disturbed: bool,
    /// Bytes that any process wrote to the device, up to the end of writeback.
    pub device_bytes: u64,
    /// See [`process::written_bytes`].
    pub process_bytes: Option<u64>,
}

impl Meter {
    /// `pids` are the broker's nodes, whose figures are added up. `folder` is on the disk that they write to.
    pub fn begin(pids: &[u32], folder: &Path) -> io::Result<Meter> {
        Ok(Meter {
            pids: pids.to_vec(),
            folder: folder.to_owned(),
            broker_s: total(pids, process::cpu_seconds)?,
            own_s: process::cpu_seconds(std::process::id())?,
            device_bytes: process::device_written_bytes(folder).unwrap_or(0),
            process_bytes: total(pids, process::written_bytes).ok(),
            machine: MachineCpu::now()?,
            begin: Instant::now(),
        })
    }

    /// `known_cpu_s` is the CPU time of a separate client process, which does not count as disturbance.
    pub fn end(self, known_cpu_s: f64) -> io::Result<ResourceUse> {
        let own_cpu_s = process::cpu_seconds(std::process::id())? - self.own_s;
        let wall_s = self.begin.elapsed().as_secs_f64();
        let machine = MachineCpu::now()?;
        let broker_cpu_s = total(&self.pids, process::cpu_seconds)? - self.broker_s;
        let steal_s = machine.steal_s - self.machine.steal_s;
        let busy_s = machine.busy_s - self.machine.busy_s - steal_s;
        let other_cpu_s = (busy_s - broker_cpu_s - own_cpu_s - known_cpu_s).max(0.0);
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        rustix::fs::sync();
        let device_bytes = process::device_written_bytes(&self.folder).unwrap_or(0).saturating_sub(self.device_bytes);
        let process_bytes = total(&self.pids, process::written_bytes).ok().zip(self.process_bytes);
        Ok(ResourceUse {
            broker_cpu_s,
            own_cpu_s,
            other_cpu_s,
            steal_s,
            disturbed: (other_cpu_s + steal_s) / (wall_s * cores) > DISTURBED_PART_MAX,
            device_bytes,
            process_bytes: process_bytes.map(|(after, before)| after - before),
        })
    }
}

/// Waits until fresh nodes have finished their background writes.
///
/// On an empty directory, Polylog serves clients at once, and meanwhile fills about 130 MB of WAL slots. That happens
/// once in a broker's life, but would be a quarter of the CPU time in a light load of a second or two.
///
/// # Errors
/// The nodes still write after 20 s.
pub fn wait_for_rest(pids: &[u32]) -> io::Result<()> {
    for _ in 0..REST_ATTEMPTS_MAX {
        let before_bytes = total(pids, process::written_bytes)?;
        std::thread::sleep(REST);
        if total(pids, process::written_bytes)? - before_bytes < REST_BYTES_MAX {
            return Ok(());
        }
    }
    Err(io::Error::other("the broker keeps writing without a load"))
}

/// The sum of a counter over several processes.
pub fn total<T: Sum>(pids: &[u32], counter: fn(u32) -> io::Result<T>) -> io::Result<T> {
    pids.iter().copied().map(counter).sum()
}

impl ResourceUse {
    /// The figures of a run, without its labels.
    pub fn figures(&self, outcome: &ClientOutcome, record_bytes: u64) -> RunFigures {
        let millions = outcome.records as f64 / 1e6;
        let bytes = (outcome.records * record_bytes) as f64;
        // The figure is undefined for empty records.
        let a_byte = |count: u64| if record_bytes == 0 { 0.0 } else { count as f64 / bytes };
        RunFigures {
            records: outcome.records,
            record_bytes,
            seconds: outcome.seconds,
            records_per_s: outcome.records as f64 / outcome.seconds,
            mb_per_s: bytes / 1e6 / outcome.seconds,
            broker_cpu_s_per_million: self.broker_cpu_s / millions,
            client_cpu_s_per_million: outcome.client_cpu_s / millions,
            other_cpu_s: self.other_cpu_s,
            steal_s: self.steal_s,
            device_written_per_byte: a_byte(self.device_bytes),
            process_written_per_byte: self.process_bytes.map(a_byte),
            end_to_end: outcome.end_to_end,
            ack: outcome.ack,
            disturbed: self.disturbed,
            ..RunFigures::default()
        }
    }
}
