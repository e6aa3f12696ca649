// SPDX-License-Identifier: Apache-2.0
//! The options that a seed fixes for the nodes, the store and the links.

use super::mishap::Kind;
use crate::bucket::Knobs;
use crate::rng::Rng;
use storage::bucket::owner::Tuning;

/// The way in which processes share the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One process at a time owns all shards, so each restart is a take-over.
    Succession,
    /// Processes claim shards at any time, without regard for a living owner.
    Rivals,
    /// Membership and placement decide about each claim.
    Cluster,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub layout: Layout,
    /// The speed of each node's monotonic clock, in percent of true time.
    pub clock_percents: Vec<u64>,
    pub store: Knobs,
    /// 0, 1 or 3.
    pub log_store_count: u64,
    pub tuning: Tuning,
    /// Without leases, a deposed owner runs on. Reads may then be stale, but fences must still protect every record.
    pub has_leases: bool,
    /// A message between nodes travels for up to 2^`link_bits` microseconds.
    pub link_bits: u64,
    /// The nodes have a pool and a short window for weights.
    pub tests_balance: bool,
    /// Each node is a zone, and keeps this many bytes of its reads from other nodes. 0 stands for no zones.
    pub zone_cache_bytes: u64,
    /// The cluster begins with the previous format, and an operator allows the newest after this operation.
    pub upgrades_after: Option<usize>,
    pub mishaps: Vec<Kind>,
    /// The share of a plan's operations that a mishap follows.
    pub mishap_percent: u64,
}

/// Longer than any run.
const ENDLESS_LEASE_US: u64 = 3_600_000_000;

impl Options {
    pub fn draw(rng: &mut Rng, layout: Layout) -> Options {
        let mut options = Options {
            layout,
            clock_percents: (0..rng.within(2..5)).map(|_| rng.pick(&[95, 100, 105])).collect(),
            store: Knobs::draw(rng),
            log_store_count: 0,
            tuning: Tuning {
                put_rate_max: rng.pick(&[0, 0, 0, 50]),
                puts_max: rng.pick(&[1, 4, 4, 8]),
                reads_max: rng.pick(&[2, 128]),
                spill_objects: rng.pick(&[2, 5, 20, 512]),
                object_bytes_max: rng.pick(&[1, 8 << 20, 8 << 20]),
                part_bytes: rng.pick(&[4 << 10, 8 << 20]),
                ..Tuning::default()
            },
            has_leases: layout != Layout::Rivals || rng.percent(50),
            link_bits: rng.pick(&[8, 13, 16]),
            tests_balance: false,
            zone_cache_bytes: 0,
            upgrades_after: None,
            mishaps: Kind::swarm(rng, layout),
            mishap_percent: rng.pick(&[4, 8]),
        };
        match layout {
            Layout::Succession => {
                (options.clock_percents, options.store.latency_us) = (vec![100], rng.pick(&[50, 400]))
            }
            Layout::Rivals => {
                options.store.latency_us = rng.pick(&[2_000, 15_000]);
                options.store.ignores_conditions = rng.once_in(100);
            }
            Layout::Cluster => {}
        }
        // A copy of the generator leaves the seed's other options as they are without log stores.
        let rng = &mut rng.clone();
        if layout != Layout::Succession {
            options.log_store_count = rng.pick(&[0, 0, 0, 1, 3, 3]);
        }
        if options.log_store_count > 0 {
            options.mishaps.extend([Kind::LogStoreAway, Kind::LogStoreWiped, Kind::KillAndWipe]);
        }
        if layout == Layout::Cluster {
            options.zone_cache_bytes = rng.pick(&[0, 2 << 10, 1 << 20]);
            options.upgrades_after = (options.log_store_count == 0 && rng.percent(40)).then(|| rng.below(40) as usize);
        }
        if !options.has_leases {
            (options.tuning.lease_us, options.tuning.successor_wait_us) = (ENDLESS_LEASE_US, 0);
        }
        options
    }
}
