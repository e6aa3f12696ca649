// SPDX-License-Identifier: Apache-2.0
//! Measures the price of encryption at rest: synced produce with and without a key.
//!
//! Owns: the workloads and their goal. Must not know: how the broker encrypts.

use crate::console::{median, receive};
use crate::goal_table::{self, Goal, GoalTable, Outcome};
use model::batch::{self, NewRecord, Numbering};
use rig::broker::{Broker, BrokerPlan, KEY_SETTING};
use rig::kafka::Connection;
use std::path::Path;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(120);
const PHASE: Duration = Duration::from_secs(3);
/// A phase ends early at this size, which bounds the disk space.
const PHASE_BYTES_MAX: usize = 2 << 30;
const ROUNDS: usize = 5;
const RECORD_BYTES: usize = 1_000;
const KEPT_PERCENT_MIN: f64 = 75.0;

struct Workload {
    name: &'static str,
    /// Each request has one batch for each partition.
    partitions: i32,
    batch_records: usize,
    in_flight: i32,
}

/// The last workload is the dearest: a WAL in clear text lends such batches to the segments, and writes them only once.
const WORKLOADS: [Workload; 3] = [
    Workload { name: "one record at a time", partitions: 1, batch_records: 1, in_flight: 1 },
    Workload { name: "batches of 16 kB", partitions: 16, batch_records: 16, in_flight: 16 },
    Workload { name: "batches of 128 kB", partitions: 4, batch_records: 128, in_flight: 16 },
];

/// Prints a table, and returns whether every goal is met.
///
/// # Errors
/// A broker did not start, or a request failed.
pub fn run(program: &Path, folder: &Path) -> Outcome<bool> {
    let mut table = GoalTable::begin();
    for workload in &WORKLOADS {
        // The two settings take turns, so that a drift of the machine hits both.
        let mut rates = [Vec::new(), Vec::new()];
        for encrypts in [false, true].repeat(ROUNDS) {
            let mut plan = BrokerPlan::new(program, &folder.join(format!("encryption-{}", std::process::id())));
            if encrypts {
                plan.environment.push((KEY_SETTING.0.to_owned(), KEY_SETTING.1.to_owned()));
            }
            goal_table::on_broker(&plan, &mut |broker| {
                rates[usize::from(encrypts)].push(megabytes_per_s(broker, workload)?);
                Ok(())
            })?;
        }
        let [clear, encrypted] = rates.map(median);
        let measure = format!("{}: {encrypted:.1} of {clear:.1} MB/s remain, %", workload.name);
        table.row(&measure, 100.0 * encrypted / clear, Goal::AtLeast(KEPT_PERCENT_MIN));
    }
    Ok(table.is_met())
}

fn megabytes_per_s(broker: &Broker, workload: &Workload) -> Outcome<f64> {
    let mut kafka = Connection::open(broker.address, TIMEOUT)?;
    kafka.create_topic("load", workload.partitions, &[])?;
    let value = Some(vec![b'x'; RECORD_BYTES].into());
    let records =
        vec![NewRecord { value, timestamp_ms: rig::now_ms(), ..NewRecord::default() }; workload.batch_records];
    let batch = batch::build(&records, Numbering::NONE);
    let batches: Vec<(i32, &[u8])> = (0..workload.partitions).map(|index| (index, &batch.bytes()[..])).collect();
    let began = Instant::now();
    let mut bytes = 0;
    while began.elapsed() < PHASE && bytes < PHASE_BYTES_MAX {
        kafka.send_produce("load", -1, &batches)?;
        if kafka.in_flight() >= workload.in_flight {
            receive(&mut kafka)?;
            bytes += batches.len() * workload.batch_records * RECORD_BYTES;
        }
    }
    Ok(bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
}
