// SPDX-License-Identifier: Apache-2.0
//! Generates the options and operations of the scenario `mirrors` from a seed.

use crate::rng::Rng;
use crate::scenarios::drive::Planned;
use crate::scenarios::run::Setup;
use crate::scenarios::sites::{self, Mishap};
use crate::world::Death;
use model::batch::Marker;

#[derive(Clone, Debug)]
pub struct Options {
    /// Operators promote by force. Otherwise they only switch, and nothing may be lost or repeated.
    pub has_promotions: bool,
    pub partition_count: u32,
    /// The links begin this late, when the first site already has records.
    pub unlinked_us: u64,
    /// The mirrors dial the first primary site, and not the reverse.
    pub mirrors_dial: bool,
    pub sites: sites::Options,
}

/// The site of an operation.
#[derive(Clone, Copy, Debug)]
pub enum At {
    /// One of the sites that believe that they are primary.
    Primary(usize),
    Site(usize),
}

/// The request of a client. Indexes wrap around.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    Publish {
        index: usize,
        count: u64,
        bytes: usize,
    },
    /// An idempotent producer repeats one record, also at other sites, until a site acknowledges the record.
    Insist {
        index: usize,
    },
    /// Publishes one record, and commits the offset behind that record for a consumer group.
    Commit,
    /// Brings the next record of a third site into the topic, as the link of a copy does.
    Copy,
    Transact {
        count: u64,
        pause_ms: u64,
        marker: Option<Marker>,
    },
    /// Publishes through a route, to the queue or to the topic.
    Route {
        is_for_queue: bool,
        priority: u8,
        delay_ms: Option<u64>,
    },
    /// Takes a record of the queue, and holds the record for a while.
    Consume {
        hold_ms: u64,
        end: Ending,
    },
    /// Leases records of the topic for a group, and acknowledges them.
    Lease {
        index: usize,
    },
    Read {
        index: usize,
    },
    /// Writes one key of the compacted topic.
    Put {
        key: u64,
    },
    /// Creates, fills, trims, widens or deletes a further topic.
    Churn {
        choice: u64,
    },
    /// Sets the password of a user, or deletes the user.
    User {
        name: u64,
        is_deleted: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Ack,
    Reject,
    Disconnect,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Work(At, Work),
    /// Orders a switch at a site. With `crash`, that site or its neighbour dies some time into the switch.
    Switch {
        site: usize,
        link: usize,
        crash: Option<Crash>,
    },
    /// The primary site dies or loses its network, and an operator promotes other sites after `after_ms`.
    Disaster {
        death: Option<Death>,
        ms: u64,
        after_ms: u64,
        promotion_count: usize,
    },
    /// An operator promotes a site although nothing is wrong.
    Promote {
        site: usize,
    },
    Mishap(Mishap),
}

#[derive(Clone, Copy, Debug)]
pub struct Crash {
    pub site: usize,
    pub death: Death,
    /// The fuse is lit when a site has stopped, and burns for this many operations of the disk.
    pub after_operations: u64,
}

pub fn draw(setup: &Setup) -> (Options, Vec<Planned<Step>>) {
    let rng = &mut Rng::of(setup.seed, 40);
    let site_count = if setup.seed % 5 < 3 { 2 } else { 3 };
    let options = Options {
        has_promotions: setup.seed.is_multiple_of(2),
        partition_count: rng.pick(&[1, 2, 3]),
        unlinked_us: rng.magnitude(19),
        mirrors_dial: rng.percent(50),
        sites: sites::Options::draw(setup, rng, site_count),
    };
    let plan = (0..rng.within(80..150)).map(|_| Planned { gap_us: rng.magnitude(19), step: step(rng, &options) });
    let plan = plan.collect();
    (options, plan)
}

fn step(rng: &mut Rng, options: &Options) -> Step {
    if let Some(mishap) = options.sites.mishap(rng) {
        return Step::Mishap(mishap);
    }
    let [site, other] = [(); 2].map(|()| rng.below(options.sites.shard_counts.len() as u64) as usize);
    let death = rng.pick(&[Death::Kill, Death::Power]);
    match rng.below(100) {
        0..2 if options.has_promotions => Step::Disaster {
            death: rng.percent(40).then_some(death),
            ms: rng.within(300..2_000),
            after_ms: rng.below(300),
            promotion_count: rng.pick(&[1, 1, 2]),
        },
        2 if options.has_promotions => Step::Promote { site },
        0..5 => {
            let crash = Crash { site: other, death, after_operations: rng.below(12) };
            Step::Switch { site, link: other, crash: rng.percent(60).then_some(crash) }
        }
        5..15 => Step::Work(At::Site(site), work(rng, options)),
        _ => Step::Work(At::Primary(site), work(rng, options)),
    }
}

fn work(rng: &mut Rng, options: &Options) -> Work {
    let index = rng.below(6) as usize;
    let count = rng.pick(&[1, 1, 2, 5]);
    match rng.below(100) {
        0..6 => Work::Copy,
        6..18 => Work::Publish { index, count, bytes: options.sites.around.payload_bytes(rng) as usize },
        18..24 => Work::Insist { index },
        24..36 => Work::Commit,
        36..43 => {
            let marker = rng.pick(&[Some(Marker::Commit), Some(Marker::Commit), Some(Marker::Abort), None]);
            Work::Transact { count, pause_ms: rng.magnitude(10), marker }
        }
        43..63 => {
            let delay_ms = 1 + rng.magnitude(DELAY_MS_BITS);
            let delay_ms = rng.percent(40).then_some(delay_ms);
            Work::Route { is_for_queue: rng.percent(70), priority: rng.below(3) as u8, delay_ms }
        }
        63..73 => {
            let end = rng.pick(&[Ending::Ack, Ending::Ack, Ending::Reject, Ending::Disconnect]);
            Work::Consume { hold_ms: rng.magnitude(10), end }
        }
        73..78 => Work::Lease { index },
        78..82 => Work::Read { index },
        82..89 => Work::Put { key: rng.below(4) },
        89..97 => Work::Churn { choice: rng.below(8) },
        _ => Work::User { name: rng.below(3), is_deleted: rng.percent(30) },
    }
}

/// A delay is at most 2^11 ms.
pub const DELAY_MS_BITS: u64 = 11;
