// SPDX-License-Identifier: Apache-2.0
//! Generates the kernel scenario's options and operations from a seed.
//!
//! Owns: the random choices. All parameters are drawn up front, so dropping one operation leaves the others unchanged.
//! The enabled faults are drawn first (`fault_steps.rs`).

use crate::disk::{Knobs, Tear};
use crate::process::Settings;
use crate::rng::Rng;
use crate::scenarios::drive;
use crate::scenarios::fault_steps::{Fault, FaultStep, Odds};
use crate::world::Death;
use head_kafka::coordinator::GroupSettings;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub settings: Settings,
    pub knobs: Knobs,
    pub operations: u64,
    pub producers: u32,
    pub numbered_percent: u64,
    pub readers: u32,
    pub topics: u32,
    pub partitions_max: u64,
    pub records_bits: u64,
    pub payload_bytes_min: u32,
    pub payload_bits: u64,
    pub gap_bits: u64,
    pub odds: Odds,
    pub storm_one_in: u64,
    pub deletes: bool,
    pub trims: bool,
    pub expiry: bool,
    pub leader_epochs: bool,
    pub last_death: Option<Death>,
    pub floods: bool,
    /// The share of topics that acknowledge before the sync.
    pub written_percent: u64,
}

impl Options {
    /// Draws the size of a record. A scenario that ignores `payload_bytes_min` hardly ever fills a slot with one
    /// batch, and so seldom meets a lent slot.
    pub fn payload_bytes(&self, rng: &mut Rng) -> u32 {
        self.payload_bytes_min + rng.magnitude(self.payload_bits) as u32
    }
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
        retention_ms: Option<u64>,
        retention_bytes: Option<u64>,
    },
    Delete {
        topic: u32,
    },
    Publish {
        producer: u32,
        topic: u32,
        partition: u32,
        records: u32,
        bytes: u32,
    },
    /// Resends an acknowledged batch.
    Repeat {
        producer: u32,
        topic: u32,
        partition: u32,
    },
    /// Sends more data at once than the shard may queue.
    Flood {
        producer: u32,
        topic: u32,
        partition: u32,
    },
    /// The producer gets a new producer id.
    Renew {
        producer: u32,
    },
    Read {
        reader: u32,
        topic: u32,
        partition: u32,
        from: From,
        bytes_max: u32,
        watch: bool,
    },
    Look {
        topic: u32,
        partition: u32,
        end: bool,
    },
    Trim {
        topic: u32,
        partition: u32,
        percent: u32,
        all: bool,
    },
    /// The reader disconnects and returns as a new connection.
    Leave {
        reader: u32,
    },
    Checkpoint,
    /// Injects a fault.
    Fault(FaultStep),
}

/// Where a read begins.
#[derive(Clone, Copy, Debug)]
pub enum From {
    /// Where the reader stopped.
    Position,
    /// Somewhere between start and end.
    Percent(u32),
    /// Beyond the end.
    Beyond(u64),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (options, mut rng) = draw_options(seed, shard_count);
    let mut plan = Vec::with_capacity(options.operations as usize);
    for topic in 0..options.topics {
        let step = declare(&mut rng, &options, topic);
        plan.push(Planned { gap_us: 0, step });
    }
    while (plan.len() as u64) < options.operations {
        let gap_us = if rng.percent(30) { 0 } else { rng.magnitude(options.gap_bits) };
        let step = draw_step(&mut rng, &options);
        plan.push(Planned { gap_us, step });
    }
    (options, plan)
}

/// Draws the options, which other scenarios reuse, and returns the generator for further draws.
pub fn draw_options(seed: u64, shard_count: u32) -> (Options, Rng) {
    let mut rng = Rng::of(seed, 1);
    let odds = Odds::draw(&mut rng);
    let swarm = odds.swarm;
    let slot_bytes = rng.pick(&[64 << 10, 64 << 10, 128 << 10]);
    let slots = rng.within(2..6);
    let tail_bytes_max = rng.pick(&[16 << 10, 40 << 10, 100 << 10, slot_bytes * slots]);
    let mut one_in = |fault, from: &[u64]| u64::from(swarm.has(fault)) * rng.pick(from);
    let stall_one_in = one_in(Fault::Stall, &[300, 1000]);
    let sync_error_one_in = one_in(Fault::SyncError, &[150, 600, 3000]);
    let write_error_one_in = one_in(Fault::WriteError, &[200, 800, 3000]);
    let read_error_one_in = one_in(Fault::ReadError, &[60, 300, 1000]);
    let storm_one_in = one_in(Fault::Storm, &[2, 3, 4]);
    let knobs = Knobs {
        latency_us: rng.pick(&[5, 20, 100]),
        latency_bits: rng.pick(&[4, 7, 10]),
        sync_latency_us: rng.pick(&[50, 120, 1000]),
        stall_one_in,
        tear: rng.pick(&[Tear::Sector, Tear::Page, Tear::AnyByte]),
        sync_error_one_in,
        write_error_one_in,
        read_error_one_in,
        in_flight_percent: rng.pick(&[0, 50, 90]),
        stale_read_one_in: 0,
    };
    let settings = Settings {
        shard_count,
        tail_bytes_max,
        lent_batch_bytes_min: 64 << 10,
        shared_bytes_min: 16 << 10,
        // In a third of the runs, two queues are a wide fan-out.
        whole_queues_max: if seed % 3 == 1 { 1 } else { kernel::shard::WHOLE_QUEUES_MAX },
        slot_bytes,
        slot_count: slots as u32 + rng.within(1..4) as u32,
        slot_count_max: slots as u32 + 8,
        retention_check_ms: rng.pick(&[20, 200, 2000]),
        producers_max: 1000,
        producer_prefix: 0,
        volatile_bytes_max: 256 << 20,
        spare_bytes: if seed % 8 == 7 { seed / 8 % 3 * 600 } else { u64::MAX },
        // The small sizes evict all the time, and leave most reads to the faulty disk.
        block_cache_bytes_max: [0, 48 << 10, 160 << 10, 512 << 10, 8 << 20][(seed % 5) as usize],
        groups: GroupSettings::default(),
        coordinators: Vec::new,
        tiering: None,
        cipher: Default::default(),
        work_us: rng.pick(&[0, 100, 5000]),
        message_us: rng.pick(&[0, 50, 2000]),
    };
    let mut options = Options {
        settings,
        knobs,
        operations: rng.within(120..260),
        producers: rng.within(1..5) as u32,
        numbered_percent: rng.pick(&[0, 50, 80, 100]),
        readers: rng.within(1..4) as u32,
        topics: rng.within(1..4) as u32,
        partitions_max: rng.pick(&[1, 2, 4]),
        records_bits: rng.pick(&[0, 2, 4]),
        payload_bytes_min: 0,
        payload_bits: rng.pick(&[6, 9, 11, 13]),
        gap_bits: rng.pick(&[3, 8, 11]),
        odds,
        storm_one_in,
        deletes: rng.percent(40),
        trims: rng.percent(50),
        expiry: rng.percent(40),
        leader_epochs: rng.percent(50),
        last_death: rng.pick(&[None, Some(Death::Kill), Some(Death::Power), Some(Death::Power)]),
        floods: rng.percent(3),
        written_percent: 0,
    };
    if Rng::of(seed, 11).percent(4) {
        crowd(&mut options);
    } else {
        lending(&mut Rng::of(seed, 6), &mut options);
    }
    (options, rng)
}

/// Stores and deletes much data with a tiny tail, so a full disk forces merges to reclaim dead space.
fn crowd(options: &mut Options) {
    options.settings.tail_bytes_max = 20 << 10;
    options.knobs.latency_us = 5;
    options.operations *= 2;
    (options.records_bits, options.payload_bits) = (0, 13);
    (options.deletes, options.trims) = (true, true);
}

/// Gives some runs small slots and large batches, so the WAL often lends slots.
fn lending(rng: &mut Rng, options: &mut Options) {
    if !rng.percent(30) {
        return;
    }
    let settings = &mut options.settings;
    settings.slot_bytes = rng.pick(&[32 << 10, 32 << 10, 64 << 10]);
    settings.tail_bytes_max = settings.slot_bytes * rng.within(4..7);
    // One frame fills most of a slot, so a full tail needs many slots.
    settings.slot_count_max = 4 * settings.tail_bytes_max.div_ceil(settings.slot_bytes) as u32;
    settings.lent_batch_bytes_min = rng.pick(&[100, 4_000]);
    (options.payload_bytes_min, options.records_bits) = (rng.pick(&[3_500, 7_000, 14_000]), 0);
}

fn declare(rng: &mut Rng, options: &Options, topic: u32) -> Step {
    let expiry = options.expiry && rng.percent(60);
    Step::Declare {
        topic,
        partitions: rng.within(1..options.partitions_max + 1) as u32,
        id: rng.bits(),
        retention_ms: (expiry && rng.percent(50)).then(|| rng.within(1..400)),
        retention_bytes: (expiry && rng.percent(50)).then(|| rng.within(1..100_000)),
    }
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    let topic = rng.below(u64::from(options.topics)) as u32;
    let partition = rng.below(8) as u32;
    let producer = rng.below(u64::from(options.producers)) as u32;
    let reader = rng.below(u64::from(options.readers)) as u32;
    if let Some(fault) = options.odds.fault(rng) {
        return Step::Fault(fault);
    }
    match rng.below(100) {
        0..48 => Step::Publish {
            producer,
            topic,
            partition,
            records: 1 + rng.magnitude(options.records_bits) as u32,
            bytes: options.payload_bytes(rng),
        },
        48..52 => Step::Repeat { producer, topic, partition },
        52..53 if options.floods => Step::Flood { producer, topic, partition },
        52..53 => Step::Renew { producer },
        53..78 => Step::Read {
            reader,
            topic,
            partition,
            from: match rng.below(10) {
                0..5 => From::Position,
                5..9 => From::Percent(rng.below(101) as u32),
                _ => From::Beyond(1 + rng.magnitude(6)),
            },
            bytes_max: rng.pick(&[1, 4_000, 60_000, 1_000_000]),
            watch: rng.percent(60),
        },
        78..83 => Step::Look { topic, partition, end: rng.percent(70) },
        83..87 if options.trims => {
            Step::Trim { topic, partition, percent: rng.below(121) as u32, all: rng.percent(10) }
        }
        87..88 => Step::Leave { reader },
        88..89 => Step::Checkpoint,
        89..92 => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(8) }),
        96..98 if options.deletes => Step::Delete { topic },
        98.. => declare(rng, options, topic),
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(3) }),
    }
}
