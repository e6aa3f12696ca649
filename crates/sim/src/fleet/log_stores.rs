// SPDX-License-Identifier: Apache-2.0
//! The log stores of a fleet, their mishaps, and an owner's connections to all stores.
//!
//! Must not know: what a log store holds besides its label.

use super::Surroundings;
use super::options::Options;
use crate::bucket::{Knobs, Port, SimBucket};
use crate::clock::Clock;
use crate::process::CLUSTER_ID;
use crate::rng::Rng;
use storage::bucket::identity::Shared;
use storage::bucket::log_store::Label;
use storage::bucket::store::StoreClient;

/// One machine's ports: first to the bucket, then to each log store.
pub struct Ports(Vec<Port>);

/// Labelled stores. The last of three stores fails every other request, so many objects have only two copies.
pub fn create(seed: u64, clock: &Clock, options: &Options) -> Vec<SimBucket> {
    let store = |index: u64| {
        let error_one_in = if index == 2 { 2 } else { options.store.error_one_in };
        let knobs = Knobs { error_one_in, ignores_conditions: false, ..options.store.clone() };
        let store = SimBucket::new(clock.clone(), Rng::of(seed, 120 + index), knobs);
        wipe(&store, 1 + index);
        store
    };
    (0..options.log_store_count).map(store).collect()
}

fn wipe(store: &SimBucket, random: u64) {
    store.replace_all(Label::KEY, Label::fresh(CLUSTER_ID, random).encode());
}

impl Surroundings {
    /// No node reaches one of the log stores until `until_us`.
    pub(super) fn cut_log_store(&self, choice: usize, until_us: u64) {
        let Some(index) = choice.checked_rem(self.log_stores.len()) else { return };
        (0..self.options.clock_percents.len()).for_each(|node| self.log_stores[index].cut_until(node, until_us));
    }

    /// Wipes the first of three log stores, which returns with a fresh label. Only leases make a wipe harmless.
    pub(super) fn wipe_log_store(&mut self) {
        if let ([first, _, _], true) = (&self.log_stores[..], self.options.has_leases) {
            wipe(first, self.rng.bits());
            self.sightings.saw("log store wiped");
        }
    }
}

impl Ports {
    pub(super) fn new(around: &Surroundings, node: usize) -> Ports {
        Ports([&around.bucket].into_iter().chain(&around.log_stores).map(|store| store.port(node)).collect())
    }

    /// Like [`Port::pump`], for a machine that names a store for each request.
    pub fn pump(&mut self, now_us: u64, machine: &mut impl StoreClient) -> bool {
        let mut busy = false;
        while let Some((id, outcome)) = self.0.iter_mut().find_map(Port::poll_outcome) {
            machine.handle_outcome(now_us, id, outcome);
            busy = true;
        }
        while let Some((id, request)) = machine.poll_request(now_us) {
            self.0[machine.log_store_of(id).map_or(0, |index| index + 1)].send(id, request);
            busy = true;
        }
        busy
    }

    pub fn next_due_us(&self) -> Option<u64> {
        self.0.iter().filter_map(Port::next_due_us).min()
    }
}
