// SPDX-License-Identifier: Apache-2.0
//! Generates the options and the operations of the scenario `transactions` from a seed.

use super::native::Positions;
use super::subscribers;
use crate::network::LinkProfile;
use crate::rng::Rng;
use crate::scenarios::drive::Planned;
use crate::scenarios::fault_steps::{Fault, FaultStep, profiles};
use crate::scenarios::kernel::plan::{self as kernel_plan, draw_options};
use crate::scenarios::run::Setup;
use crate::world::Death;
use kernel::api::command::Compaction;

#[derive(Clone, Debug)]
pub struct Options {
    pub around: kernel_plan::Options,
    pub profiles: Vec<LinkProfile>,
    /// The number of partitions of each topic.
    pub width: u32,
    /// By name: the dialect of the first process.
    pub dialects: Vec<Dialect>,
    pub timeout_ms: u32,
    pub compaction: Compaction,
    pub retention_ms: u64,
    /// Without trims and without a full disk, a queue gets every record even from the topic with retention.
    pub trims: bool,
    /// Whether AMQP, MQTT and RocketMQ have a reader during the faults.
    pub listeners: [bool; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    OldKafka,
    /// KIP-890 version 2.
    NewKafka,
    /// The kernel's commands, without any head.
    Kernel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Commit,
    Abort,
    /// The process dies, and leaves the transaction to its timeout or to a successor.
    Vanish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Begin,
    Join,
    Publish,
    Stage,
    End,
}

#[derive(Clone, Copy, Debug)]
pub enum Reaction {
    Retry,
    Abort,
    Die,
}

/// The network holds the transaction's first request of this verb, and the client abandons the connection.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    pub verb: Verb,
    pub reaction: Reaction,
    pub arrival: Arrival,
}

/// The moment at which a delayed request arrives. Only the processes of the request's own name count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    AfterAnswers(u64),
    /// Just before the end of a later transaction, where a stray request does the most harm.
    BeforeLaterEnd,
}

/// One transaction.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// Selects the partitions and the records.
    pub salt: u64,
    /// The number of publishes, each of one to three batches.
    pub bursts: u64,
    /// The transaction reads input at its group's position, and stages a new position.
    pub consumes: bool,
    /// The pause before the end.
    pub pause_ms: u64,
    pub ending: Ending,
    pub delay: Option<Delay>,
    /// The broker crashes this many disk operations after the last write, while a reader polls a written partition.
    pub crash: Option<(Death, u64)>,
    pub dies_in_doubt: bool,
    /// A plain append follows the transaction's batches in each partition, just before the end.
    pub is_followed: bool,
}

impl Job {
    /// The process asks for its group's position between the staging and the end, as a partition's next consumer would.
    pub fn recalls_again(&self) -> bool {
        self.consumes && self.salt % 4 == 1
    }

    pub const PLAIN: Job = Job {
        salt: 0,
        bursts: 3,
        consumes: true,
        pause_ms: 0,
        ending: Ending::Commit,
        delay: None,
        crash: None,
        dies_in_doubt: false,
        is_followed: false,
    };
}

/// Indexes wrap around, so any value is valid.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Transact {
        name: usize,
        job: Job,
    },
    /// A new process takes the name. The old process dies or goes on.
    Succeed {
        name: usize,
        leaves_zombie: bool,
    },
    /// Appends a batch outside any transaction.
    Append {
        partition: u32,
        salt: u64,
    },
    /// Publishes a record through the exchange, as AMQP does.
    Route {
        index: u32,
        salt: u64,
    },
    Visit {
        partition: u32,
        percent: u64,
        bytes_max: u32,
    },
    /// Searches one of the latest records by its id.
    Search {
        age: usize,
    },
    Trim {
        index: u32,
        percent: u64,
    },
    Cut {
        client: usize,
    },
    Checkpoint,
    Restart {
        shard: u32,
    },
    Fault(FaultStep),
}

/// Asking for two shards gives four, as a bucket has by default.
pub fn draw(setup: &Setup) -> (Options, Vec<Planned<Step>>) {
    let shard_count = if setup.shard_count == 2 && setup.layout.is_none() { 4 } else { setup.shard_count };
    let (mut around, _) = draw_options(setup.seed, shard_count);
    let mut rng = Rng::of(setup.seed, 33);
    around.settings.coordinators = || {
        let mut all = subscribers::coordinators();
        all.push(Box::<Positions>::default());
        all
    };
    around.settings.retention_check_ms = rng.pick(&[200, 1_000]);
    // A lease or a compaction would wait as long as the clock was set back.
    around.odds.jump_ms.0 = 0;
    let dialects = [Dialect::OldKafka, Dialect::OldKafka, Dialect::NewKafka, Dialect::Kernel];
    let options = Options {
        profiles: profiles(around.odds.swarm, &mut rng),
        width: rng.within(1..3) as u32 + u32::from(shard_count > 1),
        dialects: (0..rng.within(1..4)).map(|_| rng.pick(&dialects)).collect(),
        timeout_ms: rng.pick(&[500, 2_000, 5_000]) * if setup.layout.is_some() { 2 } else { 1 },
        compaction: Compaction {
            tail_ms_max: rng.pick(&[100, 1_000]),
            tombstone_ms: rng.pick(&[0, 60, 600]),
            dirty_permille_min: 0,
            ..Compaction::default()
        },
        retention_ms: rng.pick(&[20, 200, 2_000]),
        trims: rng.percent(25) || around.odds.swarm.has(Fault::NoSpace),
        listeners: [70, 40, 40].map(|percent| rng.percent(percent)),
        around,
    };
    let delay_percent = rng.pick(&[0, 30, 60]);
    let gap_bits = rng.pick(&[10, 14, 17]);
    let planned = |_| Planned { gap_us: rng.magnitude(gap_bits), step: draw_step(&mut rng, &options, delay_percent) };
    let mut plan: Vec<_> = (0..60).map(planned).collect();
    // The last crash meets a transaction that only its timeout can end.
    let job = Job { salt: rng.bits(), ending: Ending::Vanish, is_followed: true, ..Job::PLAIN };
    let last = [Step::Transact { name: 0, job }, Step::Fault(FaultStep::Quiet { ms: rng.within(100..500) })];
    plan.extend(last.map(|step| Planned { gap_us: 0, step }));
    (options, plan)
}

fn draw_step(rng: &mut Rng, options: &Options, delay_percent: u64) -> Step {
    if let Some(fault) = options.around.odds.fault(rng) {
        return Step::Fault(fault);
    }
    let name = rng.below(options.dialects.len() as u64) as usize;
    let index = rng.below(3_600) as u32;
    match rng.below(100) {
        0..42 => Step::Transact { name, job: draw_job(rng, options, delay_percent) },
        42..47 => Step::Succeed { name, leaves_zombie: rng.percent(70) },
        47..57 => Step::Append { partition: index, salt: rng.bits() },
        57..61 => Step::Route { index, salt: rng.bits() },
        61..78 => Step::Visit { partition: index, percent: rng.below(101), bytes_max: rng.pick(&[1, 1_000, 1 << 20]) },
        78..84 => Step::Search { age: rng.magnitude(6) as usize },
        84..87 if options.trims => Step::Trim { index, percent: rng.within(50..101) },
        87..90 if options.around.odds.swarm.has(Fault::Cut) => Step::Cut { client: index as usize },
        90..93 => Step::Checkpoint,
        93..95 => Step::Restart { shard: index },
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(11) }),
    }
}

fn draw_job(rng: &mut Rng, options: &Options, delay_percent: u64) -> Job {
    use Verb::{Begin, End, Join, Publish, Stage};
    let delay = Delay {
        verb: rng.pick(&[Begin, Join, Publish, Publish, Stage, Stage, End, End]),
        reaction: rng.pick(&[Reaction::Retry, Reaction::Retry, Reaction::Retry, Reaction::Abort, Reaction::Die]),
        arrival: if rng.percent(40) { Arrival::BeforeLaterEnd } else { Arrival::AfterAnswers(rng.magnitude(4)) },
    };
    let consumes = rng.percent(50) || delay.verb == Stage;
    let odds = &options.around.odds;
    let crash = (if rng.percent(odds.power_percent) { Death::Power } else { Death::Kill }, 1 + rng.magnitude(3));
    Job {
        salt: rng.bits(),
        bursts: rng.within(u64::from(!consumes)..4),
        consumes,
        pause_ms: if rng.percent(4) { u64::from(options.timeout_ms) + rng.below(20) } else { rng.magnitude(6) },
        ending: match rng.below(100) {
            0..65 => Ending::Commit,
            65..94 => Ending::Abort,
            _ => Ending::Vanish,
        },
        delay: rng.percent(delay_percent).then_some(delay),
        crash: rng.percent(5 * odds.death_percent).then_some(crash),
        dies_in_doubt: rng.percent(50),
        is_followed: rng.percent(30),
    }
}
