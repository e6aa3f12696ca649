// SPDX-License-Identifier: Apache-2.0
//! Generates the compaction scenario's options and operations from a seed.
//!
//! Owns: the random choices. Disk, faults and sizes come from the kernel scenario. All parameters are drawn up front,
//! so dropping one operation leaves the others unchanged.

use super::super::kernel::plan::{self, Options as Around};
use crate::rng::Rng;
use crate::scenarios::drive;
use crate::scenarios::fault_steps::FaultStep;
use kernel::api::command::Compaction;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    /// Number of keys. Few keys cause many overwrites; many keys fill segments with live records.
    pub keys: u64,
    pub tombstone_percent: u64,
    pub compressed_percent: u64,
    /// Whether the run ends by forcing full compaction.
    pub full_compaction: bool,
}

/// A topic's compaction and retention settings.
#[derive(Clone, Copy, Debug)]
pub struct CleanupPolicy {
    pub compaction: Option<Compaction>,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
}

/// One operation of the plan.
pub type Planned = drive::Planned<Step>;

/// One operation. Indexes wrap around, so any value is valid.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Declare {
        topic: u32,
        partitions: u32,
        id: u64,
        keeps: CleanupPolicy,
    },
    Alter {
        topic: u32,
        keeps: CleanupPolicy,
    },
    Publish {
        producer: u32,
        topic: u32,
        partition: u32,
        records: u32,
        bytes: u32,
        /// Seed for keys and tombstones.
        salt: u64,
        /// The compression codec's id.
        compression: u8,
        /// Index of a keyless record.
        bare: Option<u32>,
    },
    /// Resends an acknowledged batch.
    Repeat {
        producer: u32,
        topic: u32,
        partition: u32,
    },
    Read {
        topic: u32,
        partition: u32,
        percent: u32,
        bytes_max: u32,
    },
    Trim {
        topic: u32,
        partition: u32,
        percent: u32,
    },
    Checkpoint,
    /// Injects a fault.
    Fault(FaultStep),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (mut around, _) = plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 4);
    // Compaction needs spills and retention checks, so make both frequent.
    around.settings.tail_bytes_max = around.settings.tail_bytes_max.min(100 << 10);
    around.settings.retention_check_ms = rng.pick(&[5, 20, 200]);
    // Jump forward only, because the judge computes record ages from the clock at read time.
    around.odds.jump_ms.0 = 0;
    around.payload_bits = rng.pick(&[5, 9, 12]);
    let options = Options {
        around,
        keys: rng.pick(&[2, 5, 12, 40]),
        tombstone_percent: rng.pick(&[0, 10, 40]),
        compressed_percent: rng.pick(&[0, 30, 100]),
        full_compaction: rng.percent(60),
    };
    let mut plan = Vec::with_capacity(options.around.operations as usize);
    for topic in 0..options.around.topics {
        plan.push(Planned { gap_us: 0, step: declare(&mut rng, &options, topic) });
    }
    while (plan.len() as u64) < options.around.operations {
        let gap_us = if rng.percent(30) { 0 } else { rng.magnitude(options.around.gap_bits + 3) };
        let step = draw_step(&mut rng, &options);
        plan.push(Planned { gap_us, step });
    }
    (options, plan)
}

fn declare(rng: &mut Rng, options: &Options, topic: u32) -> Step {
    Step::Declare {
        topic,
        partitions: rng.within(1..options.around.partitions_max + 1) as u32,
        id: rng.bits(),
        keeps: keeps(rng, options.around.expiry),
    }
}

fn keeps(rng: &mut Rng, expiry: bool) -> CleanupPolicy {
    let compaction = Compaction {
        lag_ms_min: rng.pick(&[0, 0, 0, 30, 300]),
        lag_ms_max: rng.pick(&[i64::MAX as u64, 400, 50]),
        tail_ms_max: rng.pick(&[10, 100, 1000]),
        tombstone_ms: rng.pick(&[0, 60, 600]),
        dirty_permille_min: rng.pick(&[0, 10, 500, 900]),
    };
    let compaction = rng.percent(80).then_some(compaction);
    let expires = expiry && rng.percent(50);
    CleanupPolicy {
        compaction,
        retention_ms: (expires && rng.percent(50)).then(|| rng.within(50..2_000)),
        retention_bytes: (expires && rng.percent(50)).then(|| rng.within(1_000..100_000)),
    }
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    let around = &options.around;
    let topic = rng.below(u64::from(around.topics)) as u32;
    let partition = rng.below(8) as u32;
    let producer = rng.below(u64::from(around.producers)) as u32;
    if let Some(fault) = around.odds.fault(rng) {
        return Step::Fault(fault);
    }
    match rng.below(100) {
        0..55 => {
            let records = 1 + rng.magnitude(around.records_bits) as u32;
            Step::Publish {
                producer,
                topic,
                partition,
                records,
                bytes: around.payload_bytes(rng),
                salt: rng.bits(),
                compression: if rng.percent(options.compressed_percent) { 1 + rng.below(4) as u8 } else { 0 },
                bare: rng.percent(3).then(|| rng.below(u64::from(records)) as u32),
            }
        }
        55..58 => Step::Repeat { producer, topic, partition },
        58..78 => Step::Read {
            topic,
            partition,
            percent: rng.below(101) as u32,
            bytes_max: rng.pick(&[1, 1_000, 60_000, 1_000_000]),
        },
        78..80 if around.trims => Step::Trim { topic, partition, percent: rng.below(90) as u32 },
        80..83 => Step::Checkpoint,
        83..90 => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(8) }),
        90..92 => Step::Alter { topic, keeps: keeps(rng, around.expiry) },
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(4) }),
    }
}
