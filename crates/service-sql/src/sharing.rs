// SPDX-License-Identifier: Apache-2.0
//! The effect of one heartbeat: the worker's reports reach their jobs, and free jobs get a worker.
//!
//! Owns: the choice of a worker, and the pause after a crash. Must not know: the stored form, or any login.
//!
//! Invariants:
//! - A job stays with a live worker that runs the job. A free job goes to the fitting worker with the fewest jobs.
//! - A worker for all users takes a free job only within the share of the job's owner.
//! - Only a job's holder can report on the job, so a repeated heartbeat changes nothing more.
//! - A heartbeat writes a key-value pair only when a job ends, restarts or moves.

use crate::message::{Assigned, Beat, Reported, WorkerId};
use crate::store::{Entry, Halt, JobControl, Key, LeaseHolder, Run, Store};
use crate::workers::Workers;
use kernel::api::coordinator::{KvPair, LogCapacity};
use kernel::auth::Access;
use model::backoff::Backoff;
use model::shares::Usage;
use sql_api::job::{End, Status};
use std::collections::BTreeMap;

/// The pause after the first crash. Each further crash doubles the pause, up to [`PAUSE_US_MAX`].
pub(crate) const PAUSE_US_MIN: u64 = 500_000;
pub(crate) const PAUSE_US_MAX: u64 = 30_000_000;

/// One heartbeat, which [`Workers::hear`] has entered.
pub(crate) struct AssignmentRound<'a> {
    pub now_us: u64,
    pub beat: &'a Beat,
    pub workers: &'a Workers,
    pub access: &'a Access,
    pub log_capacity: LogCapacity,
}

/// A job with its control state after the heartbeat.
struct Draft<'a> {
    key: &'a Key,
    entry: &'a mut Entry,
    control: JobControl,
    /// The heartbeat lists a living process of the job.
    is_reported: bool,
}

/// For each worker, the owner of each job that the worker holds in this home shard.
type Loads = BTreeMap<WorkerId, Vec<String>>;

impl AssignmentRound<'_> {
    /// Returns the worker's jobs, and adds the key-value pairs of the jobs that have changed.
    pub fn run(&self, store: &mut Store, pairs: &mut Vec<KvPair>) -> Vec<Assigned> {
        let reports: BTreeMap<_, _> = self.beat.reports.iter().map(|it| ((it.namespace, it.id), it)).collect();
        let jobs =
            store.entries.iter_mut().filter(|(key, entry)| entry.is_job() && !store.suspended.contains(&key.namespace));
        let drafts = jobs.map(|(key, entry)| {
            let report = reports.get(&(key.namespace.0, entry.control.id)).copied();
            self.take_report(key, entry, report)
        });
        let mut drafts: Vec<Draft> = drafts.collect();
        self.share(&mut drafts);
        let mut assigned = Vec::new();
        for Draft { key, entry, mut control, .. } in drafts {
            // On a full disk every job stays where the job is.
            if self.log_capacity != LogCapacity::Ample {
                control.clone_from(&entry.control);
            }
            if control != entry.control {
                pairs.push(key.control(&control));
            }
            if self.is_held_here(&control) && self.may_run(key, entry, &control) {
                let kind = entry.fixed.definition.kind;
                let owner = entry.fixed.owner.name.clone();
                let name = key.name.text.clone();
                let address = entry.fixed.address;
                assigned.push(Assigned { namespace: key.namespace.0, name, id: control.id, kind, owner, address });
            }
        }
        assigned
    }

    fn is_held_here(&self, control: &JobControl) -> bool {
        control.lease_holder.as_ref().is_some_and(|lease_holder| lease_holder.worker == self.beat.worker)
    }

    fn may_run(&self, key: &Key, entry: &Entry, control: &JobControl) -> bool {
        control.halt.is_none()
            && entry.run.not_before_us <= self.now_us
            && entry.fixed.owner.may_enter(self.access, key.namespace)
    }

    fn take_report<'a>(&self, key: &'a Key, entry: &'a mut Entry, report: Option<&Reported>) -> Draft<'a> {
        let mut control = entry.control.clone();
        let run = &mut entry.run;
        let is_reported = report.is_some_and(|report| report.end.is_none());
        if let Some(lease_holder) =
            control.lease_holder.as_mut().filter(|lease_holder| lease_holder.worker == self.beat.worker)
        {
            if std::mem::replace(&mut lease_holder.instance, self.beat.instance) != self.beat.instance {
                restart(&mut control, run, format!("the worker {} started again", self.beat.worker));
            }
            match report.and_then(|report| report.status.as_ref()) {
                Some(status) => self.take_status(run, status),
                None => run.since = None,
            }
            match report.and_then(|report| report.end.as_ref()) {
                Some(End::Crashed(reason)) => {
                    let pause_us = Backoff { initial: PAUSE_US_MIN, max: PAUSE_US_MAX }.delay(run.crash_count);
                    (run.crash_count, run.not_before_us) = (run.crash_count.saturating_add(1), self.now_us + pause_us);
                    restart(&mut control, run, reason.clone());
                    control.lease_holder = None;
                }
                Some(End::Failed(reason)) => {
                    // The pause matters only on a full disk, which cannot store the failure.
                    (run.since, run.not_before_us) = (None, self.now_us + PAUSE_US_MAX);
                    control = JobControl {
                        halt: Some(Halt::Failed),
                        reason: Some(reason.clone()),
                        lease_holder: None,
                        ..control
                    };
                }
                None => {}
            }
        }
        Draft { key, entry, control, is_reported }
    }

    fn take_status(&self, run: &mut Run, status: &Status) {
        let (since_us, committed_at_ms) = *run.since.get_or_insert((self.now_us, status.committed_at_ms));
        if status.committed_at_ms != committed_at_ms || self.now_us - since_us >= PAUSE_US_MAX {
            run.crash_count = 0;
        }
        run.status = Some(status.clone());
    }

    /// Takes jobs from workers that cannot run them, and finds workers for the free jobs.
    fn share(&self, drafts: &mut [Draft]) {
        let Some(here) = self.workers.by_id.get(&self.beat.worker) else { return };
        let mut loads = Loads::new();
        // Running jobs come first, so a worker that lowers its limit gives up only jobs that have not started.
        drafts.sort_by_key(|draft| !draft.is_reported);
        for Draft { key, entry, control, is_reported } in drafts.iter_mut() {
            let Some(lease_holder) = &control.lease_holder else { continue };
            let load = loads.entry(lease_holder.worker.clone()).or_default();
            let has_capacity = *is_reported || (load.len() as u32).saturating_add(here.jobs_elsewhere) < here.jobs_max;
            let fits = lease_holder.worker != self.beat.worker || (has_capacity && here.reaches(&entry.fixed));
            if fits && self.may_run(key, entry, control) {
                load.push(entry.fixed.owner.name.clone());
            } else {
                (control.lease_holder, entry.run.since) = (None, None);
            }
        }
        for draft in drafts.iter_mut().filter(|draft| self.may_run(draft.key, draft.entry, &draft.control)) {
            let is_lost =
                |lease_holder: &LeaseHolder| self.workers.is_lost(self.now_us, &lease_holder.worker, &self.beat.worker);
            if draft.control.lease_holder.as_ref().is_none_or(is_lost)
                && let Some(lease_holder) = self.choose(draft, &loads)
            {
                loads.entry(lease_holder.worker.clone()).or_default().push(draft.entry.fixed.owner.name.clone());
                if let Some(lost) = draft.control.lease_holder.replace(lease_holder) {
                    restart(
                        &mut draft.control,
                        &mut draft.entry.run,
                        format!("the worker {} fell silent", lost.worker),
                    );
                }
            }
        }
    }

    fn choose(&self, draft: &Draft, loads: &Loads) -> Option<LeaseHolder> {
        let fixed = &draft.entry.fixed;
        let ranked = self.workers.serving(self.now_us, fixed).filter_map(|(id, worker)| {
            let mut usage = Usage::count(loads.get(id).into_iter().flatten(), &fixed.owner.name);
            usage.total += u64::from(worker.jobs_elsewhere);
            let is_here = *id == self.beat.worker;
            let rank = (!(is_here && draft.is_reported), usage.total, !is_here);
            (worker.admits(id, usage) && worker.reaches(fixed)).then_some((rank, id, worker.instance))
        });
        ranked.min().map(|(_, id, instance)| LeaseHolder { worker: id.clone(), instance })
    }
}

fn restart(control: &mut JobControl, run: &mut Run, reason: String) {
    (control.restarts, control.reason, run.since) = (control.restarts.saturating_add(1), Some(reason), None);
}
