// SPDX-License-Identifier: Apache-2.0
//! The options and operations that a seed of this scenario stands for.
//!
//! Owns: what is drawn, and from what. The disk, its faults and the sizes are drawn as for the kernel scenario; every number that an
//! operation needs is drawn here, so that leaving one out changes nothing in the others.

use super::super::kernel::plan::{self, Options as Around};
use crate::rng::Rng;
use crate::scenarios::drive;
use crate::scenarios::trouble::Trouble;
use kernel::queue::How;

/// What a seed chooses for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    /// Each queue is always declared alike.
    pub queues: Vec<Kind>,
    pub holders: u32,
    /// The plan runs in a second namespace, on shard 1.
    pub in_second_cell: bool,
}

/// What a queue is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub life: KindOfLife,
    pub single_active: bool,
    /// It goes when nobody has used it for so long.
    pub unused_ms_max: Option<u64>,
    pub counts_failures: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindOfLife {
    Durable,
    Volatile,
    /// It belongs to who declares it.
    Owned,
}

/// One operation of the plan.
pub type Planned = drive::Planned<Step>;

/// Numbers are taken modulo what there is.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Declare {
        holder: u32,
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
        /// And to this one.
        also: Option<u32>,
        records: u32,
        bytes: u32,
    },
    /// To a log from which it goes on to the queue.
    Write {
        producer: u32,
        queue: u32,
        records: u32,
        bytes: u32,
    },
    Consume {
        holder: u32,
        queue: u32,
        no_ack: bool,
        records_max: Option<u32>,
        room_bytes: u64,
        /// It shares this many with the others of its holder that do.
        pool: Option<u32>,
    },
    /// The holder's consumer of that number ends.
    Cancel {
        holder: u32,
        number: u32,
    },
    Get {
        holder: u32,
        queue: u32,
        no_ack: bool,
    },
    /// A part of what the holder has: the first, or the last that it got.
    Settle {
        holder: u32,
        percent: u32,
        newest: bool,
        how: How,
    },
    /// A record is sent and everything that the holder has is acknowledged, all or nothing.
    Commit {
        holder: u32,
        queue: u32,
        bytes: u32,
    },
    /// The holder leaves, and comes back as another.
    Leave {
        holder: u32,
    },
    Checkpoint,
    /// What the process suffers.
    Trouble(Trouble),
}

/// Draws both.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (mut around, _) = plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 5);
    around.payload_bits = rng.pick(&[5, 9, 12]);
    around.records_bits = rng.pick(&[0, 0, 2]);
    around.operations *= 2;
    around.settings.volatile_bytes_max = 16 << 10;
    // Or hardly any would be large.
    around.settings.lent_batch_bytes_min = rng.pick(&[64, 64 << 10]);
    around.settings.shared_bytes_min = Rng::of(seed, 7).pick(&[1, 300, 2_000]);
    let kind = |rng: &mut Rng| Kind {
        life: rng.pick(&[KindOfLife::Durable, KindOfLife::Durable, KindOfLife::Volatile, KindOfLife::Owned]),
        single_active: rng.percent(20),
        unused_ms_max: rng.percent(15).then(|| rng.within(1..400)),
        counts_failures: rng.percent(30),
    };
    let mut queues = vec![Kind { life: KindOfLife::Durable, unused_ms_max: None, ..kind(&mut rng) }];
    queues.extend((0..rng.below(4)).map(|_| kind(&mut rng)));
    let in_second_cell = shard_count > 1 && Rng::of(seed, 8).percent(75);
    let options = Options { around, queues, in_second_cell, holders: rng.within(1..5) as u32 };
    let mut plan = Vec::with_capacity(options.around.operations as usize);
    for queue in 0..options.queues.len() as u32 {
        plan.push(Planned { gap_us: 0, step: Step::Declare { holder: queue, queue } });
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
    let holder = rng.below(u64::from(options.holders)) as u32;
    let producer = rng.below(u64::from(around.producers)) as u32;
    if let Some(trouble) = around.odds.trouble(rng) {
        return Step::Trouble(trouble);
    }
    match rng.below(100) {
        0..7 => Step::Write {
            producer,
            queue,
            records: 1 + rng.magnitude(around.records_bits) as u32,
            bytes: rng.magnitude(around.payload_bits) as u32,
        },
        7..36 => Step::Send {
            producer,
            queue,
            also: rng.percent(15).then(|| rng.below(options.queues.len() as u64) as u32),
            records: 1 + rng.magnitude(around.records_bits) as u32,
            bytes: rng.magnitude(around.payload_bits) as u32,
        },
        36..44 => Step::Consume {
            holder,
            queue,
            no_ack: rng.percent(15),
            records_max: rng.percent(70).then(|| rng.within(1..6) as u32),
            room_bytes: rng.pick(&[1, 1_000, 1_000_000]),
            pool: rng.percent(20).then(|| rng.within(1..5) as u32),
        },
        44..48 => Step::Cancel { holder, number: rng.below(8) as u32 },
        48..58 => Step::Get { holder, queue, no_ack: rng.percent(20) },
        58..78 => Step::Settle {
            holder,
            percent: rng.pick(&[1, 30, 100]),
            newest: rng.percent(40),
            how: rng.pick(&[How::Ack, How::Ack, How::Ack, How::Ack, How::Release, How::Release, How::Reject]),
        },
        78..80 => Step::Commit { holder, queue, bytes: rng.magnitude(around.payload_bits) as u32 },
        80..82 => Step::Leave { holder },
        82..84 => Step::Checkpoint,
        84..85 if around.trims => Step::Purge { queue },
        85..86 if around.deletes => Step::Delete { queue },
        86..90 => Step::Declare { holder, queue },
        90..94 => Step::Trouble(Trouble::Quiet { ms: rng.magnitude(8) }),
        _ => Step::Trouble(Trouble::Quiet { ms: rng.magnitude(3) }),
    }
}
