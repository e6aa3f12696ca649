// SPDX-License-Identifier: Apache-2.0
//! Generates the queues scenario's options and operations from a seed.
//!
//! Owns: the random choices. Disk, faults and sizes come from the kernel scenario. All parameters are drawn up front,
//! so dropping one operation leaves the others unchanged.

use super::super::kernel::plan::{self, Options as Around};
use crate::rng::Rng;
use crate::scenarios::drive;
use crate::scenarios::fault_steps::FaultStep;
use kernel::api::queue::SettleAction;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    /// The settings with which each queue is always declared.
    pub queues: Vec<Kind>,
    pub connections: u32,
    /// The plan runs in a second namespace, on shard 1.
    pub in_second_home_shard: bool,
}

/// A queue's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub life: PlannedLifetime,
    pub single_active: bool,
    /// Idle time after which the queue expires.
    pub unused_ms_max: Option<u64>,
    pub counts_failures: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannedLifetime {
    Durable,
    Volatile,
    /// Exclusive to the declaring client.
    Owned,
}

/// One operation of the plan.
pub type Planned = drive::Planned<Step>;

/// One operation. Indexes wrap around, so any value is valid.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Declare {
        connection: u32,
        queue: u32,
    },
    Delete {
        queue: u32,
    },
    Purge {
        queue: u32,
    },
    Send {
        producer: u32,
        queue: u32,
        /// A second destination queue.
        also: Option<u32>,
        records: u32,
        bytes: u32,
    },
    /// Appends to a log that feeds the queue.
    Write {
        producer: u32,
        queue: u32,
        records: u32,
        bytes: u32,
    },
    Consume {
        connection: u32,
        queue: u32,
        no_ack: bool,
        records_max: Option<u32>,
        available_bytes: u64,
        /// A prefetch limit shared with the connection's other pooled consumers.
        pool: Option<u32>,
    },
    /// Cancels one of the connection's consumers.
    Cancel {
        connection: u32,
        number: u32,
    },
    Get {
        connection: u32,
        queue: u32,
        no_ack: bool,
    },
    /// Settles a share of the connection's oldest or newest records.
    Settle {
        connection: u32,
        percent: u32,
        newest: bool,
        how: SettleAction,
    },
    /// Sends a record and acknowledges all held records atomically.
    Commit {
        connection: u32,
        queue: u32,
        bytes: u32,
    },
    /// The client disconnects and returns as a new connection.
    Leave {
        connection: u32,
    },
    Checkpoint,
    /// Injects a fault.
    Fault(FaultStep),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (mut around, _) = plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 5);
    around.payload_bits = rng.pick(&[5, 9, 12]);
    around.records_bits = rng.pick(&[0, 0, 2]);
    around.operations *= 2;
    around.settings.volatile_bytes_max = 16 << 10;
    // With the default threshold, hardly any batch would count as large.
    around.settings.lent_batch_bytes_min = rng.pick(&[64, 64 << 10]);
    // The WAL lends only slots that large batches fill. So the runs for which the kernel scenario has chosen small
    // slots and large records keep those records, unless their threshold rules lending out.
    if u64::from(around.payload_bytes_min) >= around.settings.lent_batch_bytes_min {
        around.records_bits = 0;
    } else {
        around.payload_bytes_min = 0;
    }
    around.settings.shared_bytes_min = Rng::of(seed, 7).pick(&[1, 300, 2_000]);
    let kind = |rng: &mut Rng| Kind {
        life: rng.pick(&[
            PlannedLifetime::Durable,
            PlannedLifetime::Durable,
            PlannedLifetime::Volatile,
            PlannedLifetime::Owned,
        ]),
        single_active: rng.percent(20),
        unused_ms_max: rng.percent(15).then(|| rng.within(1..400)),
        counts_failures: rng.percent(30),
    };
    let mut queues = vec![Kind { life: PlannedLifetime::Durable, unused_ms_max: None, ..kind(&mut rng) }];
    queues.extend((0..rng.below(4)).map(|_| kind(&mut rng)));
    let in_second_home_shard = shard_count > 1 && Rng::of(seed, 8).percent(75);
    let options = Options { around, queues, in_second_home_shard, connections: rng.within(1..5) as u32 };
    let mut plan = Vec::with_capacity(options.around.operations as usize);
    for queue in 0..options.queues.len() as u32 {
        plan.push(Planned { gap_us: 0, step: Step::Declare { connection: queue, queue } });
    }
    while (plan.len() as u64) < options.around.operations {
        let gap_us = if rng.percent(40) { 0 } else { rng.magnitude(options.around.gap_bits) };
        let step = draw_step(&mut rng, &options);
        plan.push(Planned { gap_us, step });
    }
    (options, plan)
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    let around = &options.around;
    let queue = rng.below(options.queues.len() as u64) as u32;
    let connection = rng.below(u64::from(options.connections)) as u32;
    let producer = rng.below(u64::from(around.producers)) as u32;
    if let Some(fault) = around.odds.fault(rng) {
        return Step::Fault(fault);
    }
    match rng.below(100) {
        0..7 => Step::Write {
            producer,
            queue,
            records: 1 + rng.magnitude(around.records_bits) as u32,
            bytes: around.payload_bytes(rng),
        },
        7..36 => Step::Send {
            producer,
            queue,
            also: rng.percent(15).then(|| rng.below(options.queues.len() as u64) as u32),
            records: 1 + rng.magnitude(around.records_bits) as u32,
            bytes: around.payload_bytes(rng),
        },
        36..44 => Step::Consume {
            connection,
            queue,
            no_ack: rng.percent(15),
            records_max: rng.percent(70).then(|| rng.within(1..6) as u32),
            available_bytes: rng.pick(&[1, 1_000, 1_000_000]),
            pool: rng.percent(20).then(|| rng.within(1..5) as u32),
        },
        44..48 => Step::Cancel { connection, number: rng.below(8) as u32 },
        48..58 => Step::Get { connection, queue, no_ack: rng.percent(20) },
        58..78 => Step::Settle {
            connection,
            percent: rng.pick(&[1, 30, 100]),
            newest: rng.percent(40),
            how: rng.pick(&[
                SettleAction::Ack,
                SettleAction::Ack,
                SettleAction::Ack,
                SettleAction::Ack,
                SettleAction::Release,
                SettleAction::Release,
                SettleAction::Reject,
            ]),
        },
        78..80 => Step::Commit { connection, queue, bytes: around.payload_bytes(rng) },
        80..82 => Step::Leave { connection },
        82..84 => Step::Checkpoint,
        84..85 if around.trims => Step::Purge { queue },
        85..86 if around.deletes => Step::Delete { queue },
        86..90 => Step::Declare { connection, queue },
        90..94 => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(8) }),
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(3) }),
    }
}
