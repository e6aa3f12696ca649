// SPDX-License-Identifier: Apache-2.0
//! The heartbeats, and the children that run the assigned jobs.
//!
//! Owns: the jobs of this worker, and their unreported ends. Must not know: SQL, the state of a job.
//! Invariant: only an answer of the broker starts or stops a job, so jobs go on while the broker is away.
//! A job commits atomically, so a kill is its only way to stop.

use super::Worker;
use super::lookups::{self, Asked, Views};
use super::places::Signal;
use super::process::{Child, Death, Event};
use crate::link::{News, Order, Role};
use sql_api::job::{Assignment, Assignments, End, HEARTBEAT_MS, Heartbeat, Kind, Report, Status};
use sql_api::lookup::Locations;
use sql_api::worker::Secret;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// A job fails when its memory runs out this often within [`STRIKE_MEMORY`].
const STRIKES_MAX: usize = 3;
const STRIKE_MEMORY: Duration = Duration::from_secs(15 * 60);

/// The time for a child to exit after its last message.
const EXIT_WAIT: Duration = Duration::from_secs(3);

/// A namespace and an id.
type Key = (String, u64);

struct Job {
    /// Dropping this sender stops the job.
    token: watch::Sender<Secret>,
    progress: watch::Receiver<Progress>,
    end: Option<End>,
}

#[derive(Default)]
struct Progress {
    status: Option<Status>,
    outcome: Option<Outcome>,
}

#[derive(Clone)]
enum Outcome {
    Ended(End),
    OutOfMemory(String),
}

#[derive(Default)]
struct Jobs {
    running: BTreeMap<Key, Job>,
    /// The recent deaths from lack of memory.
    strikes: Vec<(Key, Instant)>,
    ended: Arc<Notify>,
    views: watch::Sender<Views>,
}

/// Returns only if the broker refuses the login of a worker on another machine before accepting it once.
pub async fn beat(worker: Arc<Worker>) -> Result<(), String> {
    // JSON readers keep 53 bits of a number.
    let instance = u64::from_be_bytes(super::random()) >> 11;
    let path = format!("/v1/sql/workers/{}/heartbeat", topics::escape(&worker.launch.name));
    let mut jobs = Jobs::default();
    tokio::spawn(lookups::poll(worker.clone(), jobs.views.subscribe()));
    let mut was_accepted = false;
    let mut last_complaint = None;
    loop {
        let reports = jobs.reports();
        let limit = worker.launch.limits.jobs_max;
        let jobs_max = if worker.places.has_memory() { limit } else { limit.min(reports.len() as u32) };
        let heartbeat = Heartbeat {
            instance,
            jobs_max,
            is_local: worker.is_local,
            sandboxed: Some(worker.has_sandbox),
            jobs: reports,
        };
        let broker = worker.broker.clone();
        let path = path.clone();
        let answer = tokio::task::spawn_blocking(move || broker.send::<Assignments>("POST", &path, &heartbeat));
        match answer.await.map_err(|error| format!("a heartbeat failed: {error}"))? {
            Ok(assignments) => {
                let has_recovered = last_complaint.take().is_some();
                if has_recovered || !(was_accepted || worker.is_local) {
                    tracing::info!(worker = worker.launch.name, "the broker accepts the worker");
                }
                was_accepted = true;
                jobs.follow(&worker, assignments);
            }
            Err(refusal) if matches!(refusal.status, 401 | 403) && !was_accepted && !worker.is_local => {
                return Err(format!("the broker refuses POLYLOG_LOGIN: {}", refusal.message));
            }
            Err(refusal) => {
                if last_complaint.replace(refusal.status) != Some(refusal.status) {
                    tracing::warn!("a heartbeat failed, and the jobs go on: {}", refusal.message);
                }
            }
        }
        // Either the time has passed or a job has ended.
        let _ = tokio::time::timeout(Duration::from_millis(HEARTBEAT_MS), jobs.ended.notified()).await;
    }
}

impl Jobs {
    fn reports(&mut self) -> Vec<Report> {
        self.strikes.retain(|(_, at)| at.elapsed() < STRIKE_MEMORY);
        let mut reports = Vec::new();
        for (key, job) in &mut self.running {
            let progress = job.progress.borrow();
            if job.end.is_none() {
                job.end = progress.outcome.clone().map(|outcome| judge(&mut self.strikes, key, outcome));
            }
            let (namespace, id) = key.clone();
            reports.push(Report { namespace, id, status: progress.status.clone(), end: job.end.clone() });
        }
        reports
    }

    fn follow(&mut self, worker: &Arc<Worker>, assignments: Assignments) {
        let by_key = |job: Assignment| ((job.grant.namespace.clone(), job.id), job);
        let assigned: BTreeMap<Key, Assignment> = assignments.jobs.into_iter().map(by_key).collect();
        // The broker has now heard of every end in `Job::end`.
        self.running.retain(|key, job| job.end.is_none() && assigned.contains_key(key));
        self.views.send_modify(|views| views.retain(|key, _| self.running.contains_key(key)));
        for (key, assignment) in assigned {
            if let Some(job) = self.running.get(&key) {
                job.token.send_replace(assignment.grant.token);
            } else if self.running.len() < worker.launch.limits.jobs_max as usize {
                let (token, tokens) = watch::channel(assignment.grant.token.clone());
                let (reporter, progress) = watch::channel(Progress::default());
                let (requests, lookups) = mpsc::channel(1);
                if assignment.kind == Kind::View {
                    self.views.send_modify(|views| _ = views.insert(key.clone(), requests));
                }
                let worker = worker.clone();
                let ended = self.ended.clone();
                tokio::spawn(async move {
                    if let Some(outcome) = run(&worker, assignment, tokens, lookups, &reporter).await {
                        reporter.send_modify(|progress| progress.outcome = Some(outcome));
                        ended.notify_one();
                    }
                });
                self.running.insert(key, Job { token, progress, end: None });
            }
        }
    }
}

fn judge(strikes: &mut Vec<(Key, Instant)>, key: &Key, outcome: Outcome) -> End {
    let reason = match outcome {
        Outcome::Ended(end) => return end,
        Outcome::OutOfMemory(reason) => reason,
    };
    strikes.push((key.clone(), Instant::now()));
    if strikes.iter().filter(|(other, _)| other == key).count() < STRIKES_MAX {
        return End::Crashed(reason);
    }
    strikes.retain(|(other, _)| other != key);
    End::Failed(format!("{reason} That happened {STRIKES_MAX} times. Raise the limit or change the job, then resume."))
}

/// Returns `None` if the worker has stopped the job.
async fn run(
    worker: &Worker,
    Assignment { name, id, kind, grant }: Assignment,
    mut tokens: watch::Receiver<Secret>,
    mut lookups: mpsc::Receiver<Asked>,
    reporter: &watch::Sender<Progress>,
) -> Option<Outcome> {
    let crashed = |reason| Outcome::Ended(End::Crashed(reason));
    let explain = |death: &Death| death.explain("job", &worker.launch.limits);
    let mut child =
        match Child::start(worker, worker.places.admit_job(&grant.user), Role::Job { name, id, kind }, grant).await {
            Ok((child, _)) => child,
            Err(error) => return Some(crashed(format!("The SQL worker cannot start the job: {error}."))),
        };
    let mut asked = BTreeMap::<u64, oneshot::Sender<Locations>>::new();
    let outcome = loop {
        let event = tokio::select! {
            event = child.next() => event,
            Some((request, answer)) = lookups.recv() => {
                asked.retain(|_, answer| !answer.is_closed());
                asked.insert(request.request_id, answer);
                child.order(&Order::Locate(request)).await;
                continue;
            }
            renewal = tokens.changed() => {
                if renewal.is_err() {
                    break None;
                }
                let token = tokens.borrow_and_update().clone();
                child.order(&Order::Renew(token)).await;
                continue;
            }
        };
        match event {
            Event::News(News::Status(status)) => reporter.send_modify(|progress| progress.status = Some(status)),
            Event::News(News::Located(located)) => {
                if let Some(answer) = asked.remove(&located.request_id) {
                    // The lookup may have timed out.
                    let _ = answer.send(located.found);
                }
            }
            Event::News(News::End(end)) => break Some(Outcome::Ended(end)),
            Event::Signal(Signal::OverBudget) => break Some(Outcome::OutOfMemory(explain(&Death::Budget))),
            Event::Signal(Signal::OverDiskShare) => {
                let reason =
                    "The owner's spill files are over their share of the worker's disk. Free some space, then resume.";
                break Some(Outcome::Ended(End::Failed(reason.to_owned())));
            }
            Event::Exited => {
                return Some(match child.end(EXIT_WAIT).await {
                    Some(death @ Death::Memory) => Outcome::OutOfMemory(explain(&death)),
                    Some(death @ Death::Stack) => Outcome::Ended(End::Failed(explain(&death))),
                    Some(death) => crashed(explain(&death)),
                    None => crashed("The process of the job ended without a reason.".to_owned()),
                });
            }
            Event::News(News::Busy { .. } | News::Idle | News::Quit(_)) | Event::Signal(Signal::Cancel) => {}
        }
    };
    child.end(Duration::ZERO).await;
    outcome
}
