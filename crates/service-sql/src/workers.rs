// SPDX-License-Identifier: Apache-2.0
//! The workers that a home shard has heard. Nothing here outlasts a restart.
//!
//! Owns: when a worker counts as alive or as lost. Must not know: which worker has which job.
//!
//! A pause of the broker silences all workers at once. A worker is therefore lost only once another worker has been
//! heard several times during its silence.

use crate::message::{Beat, Fixed, Refusal, WorkerId};
use model::shares::{SharedLimit, Usage};
use sql_api::job::{HEARTBEAT_MS, Kind};
use std::collections::BTreeMap;

/// A worker may miss three heartbeats.
pub(crate) const SILENCE_US_MAX: u64 = 4 * HEARTBEAT_MS * 1000;
/// The heartbeats of another worker that prove a silence.
const WITNESS_BEATS: usize = 3;
/// The list forgets a silent worker after this time.
const KEPT_US: u64 = 600_000_000;
/// Beyond these numbers a new worker replaces a silent one, or else is refused.
const SHARED_WORKERS_MAX: usize = 256;
const USER_WORKERS_MAX: usize = 16;
/// An entry with the longest names.
const WORKER_BYTES: u64 = 1024;

#[derive(Debug)]
pub(crate) struct Worker {
    pub instance: u64,
    pub jobs_max: u32,
    pub jobs_elsewhere: u32,
    /// The jobs in all home shards, after the latest heartbeat.
    pub job_count: u32,
    /// The owner of each job in this home shard, after the latest heartbeat.
    pub owners: Vec<String>,
    pub keeps_tables: bool,
    pub sandboxed: Option<bool>,
    /// The latest heartbeats, newest first.
    beats_us: [Option<u64>; WITNESS_BEATS],
    /// The instance that had this name before. Two live processes must not take the jobs from each other in turn.
    replaced: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Workers {
    pub by_id: BTreeMap<WorkerId, Worker>,
    /// The first heartbeat of any worker. A holder from before the restart is silent since then.
    first_beat_us: Option<u64>,
}

impl Worker {
    fn last_seen_us(&self) -> u64 {
        self.beats_us[0].unwrap_or(0)
    }

    pub fn silent_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.last_seen_us())
    }

    pub fn is_alive(&self, now_us: u64) -> bool {
        self.silent_us(now_us) <= SILENCE_US_MAX
    }

    /// Whether the worker takes one more job of a user. A user's own worker has nobody to share with.
    pub fn admits(&self, id: &WorkerId, usage: Usage) -> bool {
        match id.user {
            Some(_) => usage.total < self.jobs_max.into(),
            None => SharedLimit::new(self.jobs_max.into()).admits(usage),
        }
    }

    pub fn reaches(&self, fixed: &Fixed) -> bool {
        self.keeps_tables || fixed.definition.kind != Kind::Table
    }
}

impl Workers {
    pub fn bytes(&self) -> u64 {
        self.by_id.len() as u64 * WORKER_BYTES
    }

    /// Enters a heartbeat.
    pub fn hear(&mut self, now_us: u64, beat: &Beat) -> Result<(), Refusal> {
        self.first_beat_us.get_or_insert(now_us);
        self.by_id.retain(|_, worker| worker.silent_us(now_us) < KEPT_US);
        let (mut beats_us, replaced) = match self.by_id.get(&beat.worker) {
            Some(known) if known.instance == beat.instance => (known.beats_us, known.replaced),
            Some(known) if known.replaced == Some(beat.instance) && known.is_alive(now_us) => {
                return Err(Refusal::Replaced);
            }
            Some(known) => (known.beats_us, Some(known.instance)),
            None => {
                self.free_capacity(now_us, &beat.worker)?;
                ([None; WITNESS_BEATS], None)
            }
        };
        beats_us.rotate_right(1);
        beats_us[0] = Some(now_us);
        let Beat { instance, jobs_max, jobs_elsewhere, keeps_tables, sandboxed, .. } = *beat;
        let worker = Worker {
            instance,
            jobs_max,
            jobs_elsewhere,
            job_count: 0,
            owners: Vec::new(),
            keeps_tables,
            sandboxed,
            beats_us,
            replaced,
        };
        self.by_id.insert(beat.worker.clone(), worker);
        Ok(())
    }

    fn free_capacity(&mut self, now_us: u64, new: &WorkerId) -> Result<(), Refusal> {
        let count_max = if new.user.is_some() { USER_WORKERS_MAX } else { SHARED_WORKERS_MAX };
        let peers = self.by_id.iter().filter(|(id, _)| id.user == new.user);
        if peers.clone().count() < count_max {
            return Ok(());
        }
        let silent =
            peers.filter(|(_, worker)| !worker.is_alive(now_us)).min_by_key(|(_, worker)| worker.last_seen_us());
        let Some(silent) = silent.map(|(id, _)| id.clone()) else {
            return Err(Refusal::Full(format!("{count_max} such workers run already")));
        };
        self.by_id.remove(&silent);
        Ok(())
    }

    /// True if the jobs of `connection` may move, as the heartbeats of `witness` prove.
    pub fn is_lost(&self, now_us: u64, connection: &WorkerId, witness: &WorkerId) -> bool {
        let last_seen_us =
            self.by_id.get(connection).map(Worker::last_seen_us).or(self.first_beat_us).unwrap_or(now_us);
        let oldest_us = self.by_id.get(witness).and_then(|witness| witness.beats_us[WITNESS_BEATS - 1]);
        now_us.saturating_sub(last_seen_us) > SILENCE_US_MAX && oldest_us.is_some_and(|beat_us| beat_us > last_seen_us)
    }

    pub fn is_alive(&self, now_us: u64, id: &WorkerId) -> bool {
        self.by_id.get(id).is_some_and(|worker| worker.is_alive(now_us))
    }

    /// The live workers that may run this owner's jobs.
    pub fn serving<'a>(&'a self, now_us: u64, fixed: &Fixed) -> impl Iterator<Item = (&'a WorkerId, &'a Worker)> {
        let serves = |id: &WorkerId| id.user.as_ref().is_none_or(|user| *user == fixed.owner);
        self.by_id.iter().filter(move |(id, worker)| worker.is_alive(now_us) && serves(id))
    }
}
