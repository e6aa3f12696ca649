// SPDX-License-Identifier: Apache-2.0
//! An owner's dealings with its log stores: which stores are fit for the log, the copies, and the sweeps.
//!
//! Owns: each store's label, health and backlog. Must not know: when an object counts as landed.
//! Source: `docs/internals/log-stores.md`.
//!
//! Invariants:
//! - A copy gets one attempt. The writer turns to the bucket instead of repeating a copy.
//! - Only a store with this cluster's label gets a put or a delete.
//!
//! Bound: a store whose backlog is full gets no further copy until that store answers.

use super::requests::{Found, Job, LogPosition, Reply, Requests};
use super::terms::{LogStoreHealth, OwnerConfig};
use crate::bucket::log_store::{LOG_STORES_MAX, StoreId, StoreSet};
use crate::bucket::names::{self, Name};
use crate::bucket::objects::HEAD_BYTES;
use crate::bucket::store::{Outcome, Request, StoreError, StoreRequestId};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Bits 56 and 57 of a request's id hold the number of its log store, from 1.
const STORE_SHIFT: u32 = 56;
const CHECK_US: u64 = 1_000_000;
/// A store is suspended after failing or staying silent for this long.
const TIMEOUT_US: u64 = 2_000_000;
/// Each change of the stores leaves a marker in the bucket, so a store that fails again waits twice as long.
const SUSPENSION_US_FIRST: u64 = 5_000_000;
const SUSPENSION_US_MAX: u64 = 320_000_000;
/// A store that has worked for this long gets the first suspension again.
const PARDON_US: u64 = 600_000_000;
const BACKLOG_OBJECTS_MAX: usize = 64;
/// Four objects of the largest size, which the writer may have in flight at once.
const BACKLOG_BYTES_MAX: u64 = 32 << 20;

/// The log stores of the node, in the order of its settings.
pub(super) struct LogStores {
    all: Vec<LogStore>,
    /// Every object with frames before this place is obsolete.
    floor: Option<LogPosition>,
}

struct LogStore {
    requests: Requests,
    /// The id in the store's label, or the reason why the store is unfit. `None` before the first answer.
    id: Option<Result<StoreId, String>>,
    /// The time of the first answer that gave the present `id`.
    id_since_us: u64,
    /// The start of the running check of the label.
    checking_since_us: Option<u64>,
    check_due_us: u64,
    /// The start and the size of each unanswered copy.
    backlog: BTreeMap<LogPosition, (u64, u64)>,
    copies_skipped: u64,
    /// The latest suspension, which may have ended.
    suspension: Option<Suspension>,
    /// The floor of the latest sweep.
    swept: Option<LogPosition>,
}

struct Suspension {
    since_us: u64,
    length_us: u64,
    until_us: u64,
    is_over: bool,
    why: String,
}

/// The index of the log store that a request of [`LogStores::poll_request`] goes to.
pub(super) fn index_of(id: StoreRequestId) -> Option<usize> {
    (((id.0 >> STORE_SHIFT) & 3) as usize).checked_sub(1)
}

/// The id in an answer about a label, or the reason why the store does not belong to the cluster.
pub(super) fn id_in(found: Found) -> Result<StoreId, String> {
    match found {
        Found::Label(id) => Ok(id),
        Found::Damaged(why) => Err(why),
        _ => Err(format!("{} is missing, so the store is new or was wiped", names::LABEL)),
    }
}

/// The places in a listing of the log, each with whether its object holds frames.
pub(super) fn places(keys: &[(String, u64)]) -> impl Iterator<Item = (LogPosition, bool)> {
    keys.iter().filter_map(|(key, length)| match names::parse(key)? {
        Name::Wal { epoch, seq, .. } => Some(((epoch, seq), *length > HEAD_BYTES as u64)),
        _ => None,
    })
}

impl LogStores {
    pub fn new(config: OwnerConfig) -> LogStores {
        let all = (0..config.log_store_count.min(LOG_STORES_MAX)).map(|_| LogStore::new(config)).collect();
        LogStores { all, floor: None }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Whether the store had this cluster's label at the latest check.
    pub fn is_ours(&self, index: usize) -> bool {
        matches!(self.all[index].id, Some(Ok(_)))
    }

    pub fn requests(&mut self, index: usize) -> &mut Requests {
        &mut self.all[index].requests
    }

    /// The stores that should take the log now: all fit stores, provided that those stores are a majority.
    pub fn fit(&self) -> StoreSet {
        let fit = StoreSet::of(self.all.iter().filter_map(LogStore::fit_id));
        if fit.len() > self.all.len() / 2 { fit } else { StoreSet::default() }
    }

    /// Sends an object to each fit store of `set` that has room. Returns the number of those stores.
    pub fn copy(&mut self, now_us: u64, set: StoreSet, place: LogPosition, parts: &[Bytes]) -> usize {
        let mut reached = StoreSet::default();
        for store in &mut self.all {
            // Two addresses of one store must not count as two copies.
            let Some(id) = store.fit_id().filter(|id| set.contains(*id) && !reached.contains(*id)) else { continue };
            if store.backlog.len() >= BACKLOG_OBJECTS_MAX || store.backlog_bytes() >= BACKLOG_BYTES_MAX {
                store.copies_skipped += 1;
                continue;
            }
            let create = Request::Create { key: store.requests.key(place), parts: parts.to_vec() };
            store.backlog.insert(place, (now_us, create.body_bytes()));
            store.requests.send(Job::Copy(place), create);
            reached = StoreSet::of(reached.ids().chain([id]));
        }
        reached.len()
    }

    /// Lets every store drop the frames before `floor`. A store that is away catches up after its return.
    pub fn sweep(&mut self, floor: Option<LogPosition>) {
        self.floor = self.floor.max(floor);
    }

    /// Sends the checks and sweeps that are due. The stores need no timer, because every look causes a step.
    pub fn step(&mut self, now_us: u64) {
        for store in &mut self.all {
            if store.checking_since_us.is_none() && now_us >= store.check_due_us {
                // Looks come at about the same interval, so an early look must not skip a check.
                (store.checking_since_us, store.check_due_us) = (Some(now_us), now_us + CHECK_US / 2);
                store.requests.read_label(Job::CheckLabel);
            }
            store.judge(now_us);
            if store.swept < self.floor && store.fit_id().is_some() && !store.requests.is_tidying() {
                store.swept = self.floor;
                store.requests.list_log(Job::Sweep);
            }
        }
    }

    pub fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.all.iter_mut().zip(1_u64..).find_map(|(store, number)| {
            let (id, request) = store.requests.poll_request(now_us)?;
            Some((StoreRequestId(id.0 | (number << STORE_SHIFT)), request))
        })
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.all.iter().filter_map(|store| store.requests.poll_timeout()).min()
    }

    /// Returns the replies that the writer or the take-over waits for.
    pub fn handle_outcome(&mut self, now_us: u64, index: usize, id: StoreRequestId, outcome: Outcome) -> Option<Reply> {
        let store = &mut self.all[index];
        let reply = store.requests.handle_outcome(now_us, StoreRequestId(id.0 & ((1 << STORE_SHIFT) - 1)), outcome)?;
        match (reply.job, reply.found) {
            (job @ Job::Copy(place), found) => {
                store.backlog.remove(&place);
                if let Some((since_us, error)) = store.requests.failure(job)
                    && now_us >= since_us + TIMEOUT_US
                {
                    store.suspend(now_us, error.to_string());
                }
                return Some(Reply { job, found, sent_us: reply.sent_us });
            }
            (_, Found::Unknown(_)) | (Job::Delete(_), _) => {}
            (Job::CheckLabel, found) => {
                let id = Some(id_in(found));
                if store.id != id {
                    (store.id, store.id_since_us) = (id, now_us);
                }
                store.checking_since_us = None;
            }
            (Job::Sweep, Found::Listed(keys)) => {
                let obsolete = places(&keys).filter(|(place, has_frames)| *has_frames && Some(*place) < store.swept);
                store.requests.delete(&obsolete.map(|(place, _)| place).collect::<Vec<_>>());
            }
            (job, found) => return Some(Reply { job, found, sent_us: reply.sent_us }),
        }
        None
    }

    /// The longest failure among the requests to all stores.
    pub fn problem(&self) -> Option<&(u64, StoreError)> {
        self.all.iter().filter_map(|store| store.requests.problem()).min_by_key(|(since_us, _)| *since_us)
    }

    pub fn health(&self, in_use: StoreSet) -> Vec<LogStoreHealth> {
        let of = |(index, store): (usize, &LogStore)| {
            let id = store.id.clone().and_then(Result::ok);
            let is_twin = id.is_some() && self.all[..index].iter().any(|earlier| earlier.id == store.id);
            let problem = match (store.suspension(), &store.id) {
                (Some(suspension), _) => Some((suspension.since_us, suspension.why.clone())),
                (_, Some(Err(why))) => Some((store.id_since_us, why.clone())),
                _ if is_twin => Some((store.id_since_us, "an earlier address leads to the same store".to_owned())),
                _ => None,
            };
            let is_in_use = !is_twin && id.is_some_and(|id| in_use.contains(id));
            let backlog_bytes = store.backlog_bytes();
            let copies_skipped = store.copies_skipped;
            LogStoreHealth { id, is_in_use, problem, backlog_bytes, copies_skipped }
        };
        self.all.iter().enumerate().map(of).collect()
    }
}

impl LogStore {
    fn new(config: OwnerConfig) -> LogStore {
        LogStore {
            requests: Requests::new(config),
            id: None,
            id_since_us: 0,
            checking_since_us: None,
            check_due_us: 0,
            backlog: BTreeMap::new(),
            copies_skipped: 0,
            suspension: None,
            swept: None,
        }
    }

    fn suspension(&self) -> Option<&Suspension> {
        self.suspension.as_ref().filter(|suspension| !suspension.is_over)
    }

    fn fit_id(&self) -> Option<StoreId> {
        self.id.as_ref()?.as_ref().ok().copied().filter(|_| self.suspension().is_none())
    }

    fn backlog_bytes(&self) -> u64 {
        self.backlog.values().map(|(_, bytes)| bytes).sum()
    }

    /// Suspends a silent store, and ends a suspension that has run its time.
    fn judge(&mut self, now_us: u64) {
        let oldest_copy_us = self.backlog.first_key_value().map(|(_, (sent_us, _))| *sent_us);
        if [oldest_copy_us, self.checking_since_us].into_iter().flatten().any(|at_us| now_us >= at_us + TIMEOUT_US) {
            let silence = || format!("the store took more than {} s to answer", TIMEOUT_US / 1_000_000);
            let why = self.requests.failure(Job::CheckLabel).map_or_else(silence, |(_, error)| error.to_string());
            self.suspend(now_us, why);
        } else if let Some(suspension) = self.suspension.as_mut().filter(|it| !it.is_over && now_us >= it.until_us) {
            suspension.is_over = true;
            self.requests.forget(Job::ANY_COPY);
        }
    }

    fn suspend(&mut self, now_us: u64, why: String) {
        let (since_us, length_us) = match &self.suspension {
            Some(running) if !running.is_over => (running.since_us, running.length_us),
            Some(last) if now_us < last.until_us + PARDON_US => (now_us, (2 * last.length_us).min(SUSPENSION_US_MAX)),
            _ => (now_us, SUSPENSION_US_FIRST),
        };
        self.suspension = Some(Suspension { since_us, length_us, until_us: now_us + length_us, is_over: false, why });
    }
}
