// SPDX-License-Identifier: Apache-2.0
//! An owner's requests for claims and log objects, repeated until their answers are definite and verified.
//!
//! The bucket and each log store have their own `Requests`.
//!
//! Owns: keys, retries, hedges and rereads. Must not know: what follows from an answer.
//! Invariant (R5): every attempt of a job has the same key and the same bytes.

use super::terms::OwnerConfig;
use crate::bucket::identity::{Shared, read_request};
use crate::bucket::log_store::{Label, StoreId};
use crate::bucket::names;
use crate::bucket::objects::{Claim, HEAD_BYTES, Head, newer_format};
use crate::bucket::retry::{Retrier, Settled, backoff_us};
use crate::bucket::store::{Answer, Outcome, Request, Span, StoreError, StoreRequestId};
use bytes::Bytes;
use model::ShardEpoch;
use model::random::Random;
use std::collections::BTreeMap;

/// A read may be damaged in transit, so only this many bad reads in a row show damage in the store.
const BAD_READS_MAX: u32 = 8;
/// S3's limit for one request.
const DELETED_KEYS_MAX: usize = 1_000;
pub(super) const FIRST_EPOCH: ShardEpoch = ShardEpoch(1);

/// The epoch and the number of a log object.
pub(super) type LogPosition = (ShardEpoch, u64);

/// The purpose of a request. The first definite answer ends all attempts of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    ListClaims,
    ReadClaim(ShardEpoch),
    PutClaim,
    /// Puts the own claim again, over whatever has become of that object.
    MendClaim,
    /// Asks for the next epoch's claim. A failed look is not repeated, because the lease sends new looks.
    Look(u64),
    /// Asks for the first claim. Like a look, a failed attempt is not repeated.
    Canary,
    ReadMark,
    PutMark,
    ListLog,
    Read(LogPosition),
    ReadHead(LogPosition),
    Put(LogPosition),
    /// Deletes log objects, starting with this object.
    Delete(LogPosition),
    /// Puts frames into a log store. A failed attempt is not repeated.
    Copy(LogPosition),
    /// Reads a log store's label for the store's health.
    CheckLabel,
    /// Reads a log store's label for a take-over.
    ReadLabel,
    /// Lists a log store for its obsolete objects.
    Sweep,
}

impl Job {
    /// The failures of all copies count as failures of this job, which no attempt has.
    pub const ANY_COPY: Job = Job::Copy((ShardEpoch(0), 0));
}

/// A verified answer.
#[derive(Debug)]
pub(super) enum Found {
    Done,
    /// The key of a put or a look has an object.
    Taken,
    Missing,
    Listed(Vec<(String, u64)>),
    Claim(Claim),
    /// A log store belongs to this cluster.
    Label(StoreId),
    /// `ReadHead` and `ReadMark` bring no frames.
    Object(Head, Vec<Bytes>),
    Damaged(String),
    /// One attempt has failed, and the job goes on.
    Unknown(StoreError),
}

#[derive(Debug)]
pub(super) struct Reply {
    pub job: Job,
    pub found: Found,
    /// The time just before the answered attempt was sent.
    pub sent_us: u64,
}

#[derive(Clone, Copy)]
struct Attempt {
    job: Job,
    failures: u32,
    bad_reads: u32,
}

pub(super) struct Requests {
    config: OwnerConfig,
    /// Has no patience, so that every failure comes back with its job.
    attempts: Retrier<Attempt>,
    random: Random,
    /// The time of the first failure and the last error of each failing job. All looks count as `Look(0)`.
    failing: BTreeMap<Job, (u64, StoreError)>,
}

impl Requests {
    pub fn new(config: OwnerConfig) -> Requests {
        let attempts = Retrier::new(config.nonce, 0);
        let random = Random::new(config.nonce);
        Requests { config, attempts, random, failing: BTreeMap::new() }
    }

    pub fn key(&self, (epoch, seq): LogPosition) -> String {
        names::wal(self.config.shard, epoch, seq)
    }

    pub fn send(&mut self, job: Job, request: Request) {
        self.send_at(0, job, request);
    }

    fn send_at(&mut self, due_us: u64, job: Job, request: Request) {
        self.attempts.send_at(due_us, Attempt { job, failures: 0, bad_reads: 0 }, request);
    }

    pub fn get_claim(&mut self, job: Job, epoch: ShardEpoch) {
        self.send(job, Request::Get { key: names::claim(self.config.shard, epoch), span: Span::Whole });
    }

    pub fn read_label(&mut self, job: Job) {
        self.send(job, read_request(Label::KEY));
    }

    pub fn list_log(&mut self, job: Job) {
        self.send(job, Request::List { prefix: names::wals(self.config.shard), after: None });
    }

    pub fn read(&mut self, place: LogPosition) {
        self.send(Job::Read(place), Request::Get { key: self.key(place), span: Span::Whole });
    }

    pub fn read_head(&mut self, place: LogPosition) {
        let span = Span::Range { at: 0, len: HEAD_BYTES as u32 };
        self.send(Job::ReadHead(place), Request::Get { key: self.key(place), span });
    }

    /// Creates a log object. Without an answer by `hedge_us`, a second attempt runs beside the first.
    pub fn put(&mut self, place: LogPosition, parts: Vec<Bytes>, hedge_us: Option<u64>) {
        let create = Request::Create { key: self.key(place), parts };
        if let Some(hedge_us) = hedge_us {
            self.send_at(hedge_us, Job::Put(place), create.clone());
        }
        self.send(Job::Put(place), create);
    }

    pub fn delete(&mut self, places: &[LogPosition]) {
        for chunk in places.chunks(DELETED_KEYS_MAX) {
            let keys = chunk.iter().map(|place| self.key(*place)).collect();
            self.send(Job::Delete(chunk[0]), Request::Delete { keys });
        }
    }

    pub fn is_tidying(&self) -> bool {
        let mut jobs = self.attempts.tags().map(|attempt| attempt.job);
        jobs.any(|job| matches!(job, Job::Delete(_) | Job::Sweep | Job::MendClaim | Job::PutMark))
    }

    /// Ends all attempts of a job. An attempt in flight may still take effect.
    pub fn forget(&mut self, job: Job) {
        self.attempts.retain(|attempt| attempt.job != job);
        self.failing.remove(&family(job));
    }

    pub fn forget_all_but(&mut self, job: Job) {
        self.attempts.retain(|attempt| attempt.job == job);
        self.failing.retain(|failed, _| *failed == job);
    }

    /// The start and the last error of a job's unbroken row of failures.
    pub fn failure(&self, job: Job) -> Option<&(u64, StoreError)> {
        self.failing.get(&family(job))
    }

    /// The failure that has lasted longest.
    pub fn problem(&self) -> Option<&(u64, StoreError)> {
        self.failing.values().min_by_key(|(since_us, _)| *since_us)
    }

    pub fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.attempts.poll_request(now_us)
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.attempts.poll_timeout()
    }

    pub fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) -> Option<Reply> {
        let Settled { tag, request, outcome, sent_us } = self.attempts.handle_outcome(now_us, id, outcome)?;
        let Attempt { job, failures, bad_reads } = tag;
        let found = outcome.map_or_else(Found::Unknown, |answer| self.verify(job, &request, answer));
        match &found {
            Found::Damaged(_) if bad_reads + 1 < BAD_READS_MAX => {
                self.attempts.send(Attempt { bad_reads: bad_reads + 1, ..tag }, request);
                return None;
            }
            Found::Unknown(error) => {
                let since_us = self.failing.get(&family(job)).map_or(now_us, |(since_us, _)| *since_us);
                self.failing.insert(family(job), (since_us, error.clone()));
                if !matches!(job, Job::Look(_) | Job::Canary | Job::Copy(_)) {
                    let failures = failures.saturating_add(1);
                    let due_us = now_us + backoff_us(failures, error, &mut self.random);
                    self.attempts.send_at(due_us, Attempt { failures, ..tag }, request);
                }
            }
            _ => self.forget(job),
        }
        Some(Reply { job, found, sent_us })
    }

    fn verify(&self, job: Job, request: &Request, answer: Answer) -> Found {
        let key = request.key();
        match (request, answer) {
            (Request::Create { .. } | Request::Overwrite { .. } | Request::Delete { .. }, Answer::Done) => Found::Done,
            (Request::Create { .. }, Answer::Taken) => Found::Taken,
            (Request::List { .. }, Answer::Listed(keys)) => Found::Listed(keys),
            (Request::Get { .. }, Answer::Missing) => Found::Missing,
            (Request::Get { .. }, Answer::Object { bytes, .. }) => self.decode(job, &bytes).unwrap_or_else(|| {
                Found::Damaged(match newer_format(&bytes) {
                    Some(format) => format!("{key} was written by a newer version: format {format} is not supported"),
                    None => format!("{key} is damaged, or comes from another cluster or a newer version"),
                })
            }),
            _ => Found::Unknown(StoreError::Unavailable(format!("the store's answer for {key} fits no such request"))),
        }
    }

    /// Accepts only an object that was written for its key.
    fn decode(&self, job: Job, bytes: &Bytes) -> Option<Found> {
        let home = (self.config.cluster_id, self.config.shard);
        let any_head = || Head::decode(bytes).filter(|head| (head.cluster_id, head.shard) == home);
        let head = |place| any_head().filter(|head| (head.epoch, head.seq) == place);
        match job {
            Job::Canary => self.decode(Job::ReadClaim(FIRST_EPOCH), bytes),
            Job::CheckLabel | Job::ReadLabel => {
                Label::decode(bytes).ok().filter(|label| label.cluster_id == home.0).map(|label| Found::Label(label.id))
            }
            Job::ReadMark => Some(Found::Object(any_head()?, Vec::new())),
            Job::ReadClaim(epoch) => Claim::decode(bytes)
                .filter(|claim| (claim.cluster_id, claim.shard) == home && claim.epoch == epoch)
                .map(Found::Claim),
            Job::Read(place) => head(place).and_then(|head| Some(Found::Object(head, head.frames(bytes)?))),
            Job::ReadHead(place) => Some(Found::Object(head(place)?, Vec::new())),
            _ => Some(Found::Taken),
        }
    }
}

fn family(job: Job) -> Job {
    match job {
        Job::Look(_) => Job::Look(0),
        Job::Copy(_) => Job::ANY_COPY,
        job => job,
    }
}

/// The report for an object that must exist.
pub(super) fn deleted(key: &str) -> String {
    format!("{key} was deleted from the bucket; remove any lifecycle rule, and restore all deleted objects")
}
