// SPDX-License-Identifier: Apache-2.0
//! Finds out for a take-over what the log stores hold, and fences those stores.
//!
//! Owns: the order of the requests to each store. Must not know: what follows from the copies and fences.
//! Source: rules L3 and L4 of `docs/internals/log-stores.md`.
//!
//! ```text
//! each store, in each round:   put the fence, if any -> list the log -> read the label -> read the unknown objects
//! ```
//! Invariants:
//! - The label is read after the listing, so a listing that counts comes from a store that has lost nothing.
//! - No store waits for another store.

use super::requests::{Found, Job, LogPosition, Reply};
use super::stores::{LogStores, id_in, places};
use crate::bucket::log_store::{StoreId, StoreSet};
use crate::bucket::objects::Head;
use bytes::Bytes;
use model::ShardEpoch;
use model::planted::{Bug, planted};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct LogScan {
    /// Objects before this place do not matter.
    pub from: LogPosition,
    /// The objects with frames that any round has read from any store.
    pub copies: BTreeMap<LogPosition, (Head, Vec<Bytes>)>,
    /// The place of this round's fence.
    pub fenced: Option<LogPosition>,
    /// This round's view of each store. `None` before the first round.
    views: Option<Vec<View>>,
}

#[derive(Default)]
struct View {
    /// Each place with an object, and whether that object holds frames. All other objects are fences.
    listed: BTreeMap<LogPosition, bool>,
    /// The store's id after the listing, or the reason why the store has none.
    id: Option<Result<StoreId, String>>,
    wanted: BTreeSet<LogPosition>,
    reading: BTreeSet<LogPosition>,
    damaged: BTreeMap<LogPosition, String>,
}

impl View {
    fn is_complete(&self) -> bool {
        self.id.is_some() && self.wanted.is_empty() && self.reading.is_empty()
    }
}

impl LogScan {
    pub fn has_begun(&self) -> bool {
        self.views.is_some()
    }

    /// Starts a new round, in place of the running round.
    pub fn begin(&mut self, fence: Option<Head>, stores: &mut LogStores) {
        LogScan::cancel(stores);
        self.fenced = fence.map(|fence| (fence.epoch, fence.seq));
        self.views = Some((0..stores.count()).map(|_| View::default()).collect());
        for index in 0..stores.count() {
            // Another cluster would take this fence for its own.
            match fence.filter(|_| stores.is_ours(index)) {
                Some(fence) => stores.requests(index).put((fence.epoch, fence.seq), vec![fence.encode()], None),
                None => stores.requests(index).list_log(Job::ListLog),
            }
        }
    }

    /// Ends the requests of every round.
    pub fn cancel(stores: &mut LogStores) {
        (0..stores.count()).for_each(|index| stores.requests(index).forget_all_but(Job::CheckLabel));
    }

    /// Takes a definite answer of a store.
    pub fn handle(&mut self, index: usize, reply: Reply, stores: &mut LogStores) {
        let Some(views) = &mut self.views else { return };
        let view = &mut views[index];
        match (reply.job, reply.found) {
            (Job::Put(place), found) => {
                // A rehearsal's fence shows in no listing.
                if matches!(found, Found::Done) {
                    view.listed.insert(place, false);
                }
                stores.requests(index).list_log(Job::ListLog);
            }
            (_, Found::Listed(keys)) => {
                view.listed.extend(places(&keys).filter(|(place, _)| *place >= self.from));
                stores.requests(index).read_label(Job::ReadLabel);
            }
            (Job::ReadLabel, found) => {
                view.id = Some(id_in(found));
                if matches!(view.id, Some(Ok(_))) {
                    let with_frames = view.listed.iter().filter(|(_, has_frames)| **has_frames);
                    view.wanted = with_frames.map(|(at, _)| *at).filter(|at| !self.copies.contains_key(at)).collect();
                }
            }
            (Job::Read(place), Found::Object(head, frames)) => {
                self.copies.insert(place, (head, frames));
                for (index, view) in views.iter_mut().enumerate() {
                    view.wanted.remove(&place);
                    if view.reading.remove(&place) {
                        stores.requests(index).forget(Job::Read(place));
                    }
                }
            }
            (Job::Read(place), found) => {
                view.reading.remove(&place);
                view.listed.remove(&place);
                if let Found::Damaged(why) = found {
                    view.damaged.insert(place, why);
                }
            }
            _ => {}
        }
    }

    /// Sends the reads that are due. Stores start at opposite ends, so that few objects travel twice.
    pub fn step(&mut self, reads_max: usize, stores: &mut LogStores) {
        for (index, view) in self.views.iter_mut().flatten().enumerate() {
            while view.reading.len() < reads_max
                && let Some(place) = if index == 1 { view.wanted.pop_last() } else { view.wanted.pop_first() }
            {
                view.reading.insert(place);
                stores.requests(index).read(place);
            }
        }
    }

    /// Whether every store has told everything.
    pub fn is_exhausted(&self) -> bool {
        self.views().all(View::is_complete)
    }

    /// The number of stores of `set` that have told everything.
    pub fn complete_count(&self, set: StoreSet) -> usize {
        self.count(set, View::is_complete)
    }

    pub fn copy_count(&self, set: StoreSet, place: LogPosition) -> usize {
        self.count(set, |view| view.listed.get(&place) == Some(&true))
    }

    pub fn fence_count(&self, set: StoreSet, place: LogPosition) -> usize {
        self.count(set, |view| view.listed.get(&place) == Some(&false))
    }

    pub fn heads(&self, epoch: ShardEpoch) -> impl Iterator<Item = &Head> {
        self.copies.range((epoch, 0)..=(epoch, u64::MAX)).map(|(_, (head, _))| head)
    }

    /// The report about a copy that a store holds in a damaged form.
    pub fn damage(&self, place: LogPosition) -> Option<String> {
        let report =
            |(view, number): (&View, usize)| Some(format!("log store {number}: {}", view.damaged.get(&place)?));
        self.views().zip(1..).find_map(report)
    }

    /// The report for a log whose stores have not all answered with their ids.
    pub fn absence(&self, set: StoreSet) -> String {
        let state = |(view, number): (&View, usize)| match &view.id {
            Some(Ok(id)) => format!("log store {number} has the id {id}"),
            Some(Err(why)) => format!("log store {number}: {why}"),
            None => format!("log store {number} has not answered"),
        };
        let states: Vec<_> = self.views().zip(1..).map(state).collect();
        let states = if states.is_empty() { "no log store is set".to_owned() } else { states.join("; ") };
        format!(
            "the log goes on in the log stores with the ids {set}, of which {} must be intact ({states}); \
             set `bucket.log_url` to the stores that the last owner used",
            set.fences_needed()
        )
    }

    fn views(&self) -> impl Iterator<Item = &View> {
        self.views.iter().flatten()
    }

    /// Counts ids and not views, because two addresses may lead to one store.
    fn count(&self, set: StoreSet, is_counted: impl Fn(&View) -> bool) -> usize {
        let counted = || self.views().filter(|view| is_counted(view));
        if planted(Bug::WipedStoreCounted) {
            return counted().filter(|view| view.id.is_some()).count();
        }
        set.ids().filter(|id| counted().any(|view| view.id == Some(Ok(*id)))).count()
    }
}
