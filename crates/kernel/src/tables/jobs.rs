// SPDX-License-Identifier: Apache-2.0
//! The durable state of operators' jobs, in the home shard of each job's namespace.
//!
//! Owns: the ids and bounds of jobs, and the rule that a writer must have seen a job's latest version.
//! Must not know: what a job does. A job's state and a topic's marks are opaque.
//!
//! ```text
//! key:   0 | namespace u64 | id u64, big-endian      value: version u64 | subject text | state
//! key:   1 | topic id                                value: the marks that jobs have left on the topic's records
//! ```
//! A running job has a subject, and a subject has at most one running job. Of two nodes that both run a job, the
//! version lets only one take the next step.

use crate::api::coordinator::{Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, RequestClass, StateStore};
use crate::api::live_state::HandoverState;
use crate::auth::CopyOf;
use crate::format::v1::fields::{Fields, put_text};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{NamespaceId, Now, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The coordinator number of the jobs, as stored.
pub const JOBS: u8 = 140;
/// A new job beyond this number replaces the oldest ended job of its namespace.
pub const KEPT_MAX: usize = 32;
/// A namespace refuses further running jobs.
pub const RUNNING_MAX: usize = 8;
/// Larger states and marks are refused.
pub const VALUE_BYTES_MAX: usize = 256 * 1024;

const JOB: u8 = 0;
const MARKS: u8 = 1;

/// One job as stored.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Row {
    /// Ascends from 1 in each namespace. 0 asks for a new job.
    pub id: u64,
    /// Grows with every write.
    pub version: u64,
    /// The object that the job works on. Empty after the job's end.
    pub subject: Arc<str>,
    pub state: Bytes,
}

/// A request about the caller's namespace. Only administration sends requests, after its own checks.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// One job, or else all jobs with the oldest first.
    Rows(Option<u64>),
    /// The running jobs of all namespaces of the home shard.
    Running,
    Marks(TopicId),
    /// Stores a job that still has the row's version, and a topic's marks in the same frame.
    Put {
        row: Row,
        marks: Option<(TopicId, Bytes)>,
    },
    /// Forgets all jobs.
    Purge,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    Rows(Vec<Row>),
    Running(Vec<(NamespaceId, u64)>),
    /// Empty for a topic without marks.
    Marks(Bytes),
    Stored {
        id: u64,
    },
    Purged,
    /// The job has another version, or is gone.
    Changed,
    /// This job already runs on the subject.
    Taken {
        id: u64,
    },
    /// [`RUNNING_MAX`] jobs run.
    TooMany,
    /// The request is malformed, or exceeds [`VALUE_BYTES_MAX`].
    Invalid,
}

/// A shard's key-value pairs about jobs.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    pairs: BTreeMap<Bytes, Bytes>,
    bytes: u64,
    /// The namespaces whose jobs run at another site.
    suspended: BTreeSet<NamespaceId>,
}

fn job_key(namespace: NamespaceId, id: u64) -> Bytes {
    [&[JOB][..], &namespace.0.to_le_bytes(), &id.to_be_bytes()].concat().into()
}

fn marks_key(topic: TopicId) -> Bytes {
    [&[MARKS][..], &topic.0].concat().into()
}

fn read_job((key, value): (&Bytes, &Bytes)) -> (NamespaceId, Row) {
    let mut key = Fields::of(key);
    let mut fields = Fields::of(value);
    let _kind = key.u8();
    let namespace = NamespaceId(key.u64());
    let id = key.u64().swap_bytes();
    (namespace, Row { id, version: fields.u64(), subject: fields.text(), state: value.slice_ref(fields.rest()) })
}

impl Jobs {
    fn rows(&self, namespace: NamespaceId) -> impl Iterator<Item = Row> {
        self.pairs.range(job_key(namespace, 0)..=job_key(namespace, u64::MAX)).map(|pair| read_job(pair).1)
    }

    fn decide(&self, namespace: NamespaceId, request: Request, pairs: &mut Vec<KvPair>) -> Answer {
        match request {
            Request::Rows(id) => {
                Answer::Rows(self.rows(namespace).filter(|row| id.is_none_or(|id| id == row.id)).collect())
            }
            Request::Running => {
                let jobs = self.pairs.range(..Bytes::from_static(&[MARKS])).map(read_job);
                let running =
                    jobs.filter(|(namespace, row)| !row.subject.is_empty() && !self.suspended.contains(namespace));
                Answer::Running(running.map(|(namespace, row)| (namespace, row.id)).collect())
            }
            Request::Marks(topic) => Answer::Marks(self.get(&marks_key(topic)).unwrap_or_default()),
            Request::Put { row, marks } => {
                if marks.iter().map(|(_, marks)| marks).chain([&row.state]).any(|it| it.len() > VALUE_BYTES_MAX) {
                    return Answer::Invalid;
                }
                let answer = self.put(namespace, &row, pairs);
                if let (Answer::Stored { .. }, Some((topic, marks))) = (&answer, marks) {
                    pairs.push(KvPair { key: marks_key(topic), value: Some(marks) });
                }
                answer
            }
            Request::Purge => {
                pairs.extend(self.rows(namespace).map(|row| KvPair { key: job_key(namespace, row.id), value: None }));
                Answer::Purged
            }
        }
    }

    fn put(&self, namespace: NamespaceId, row: &Row, pairs: &mut Vec<KvPair>) -> Answer {
        let known: Vec<Row> = self.rows(namespace).collect();
        let mut id = row.id;
        if id == 0 {
            if let Some(other) = known.iter().find(|other| other.subject == row.subject) {
                return Answer::Taken { id: other.id };
            }
            // No shares: a row hides its owner from the kernel, so administration checks the share first.
            if known.iter().filter(|other| !other.subject.is_empty()).count() >= RUNNING_MAX {
                return Answer::TooMany;
            }
            if let Some(oldest) = known.iter().find(|other| other.subject.is_empty() && known.len() >= KEPT_MAX) {
                pairs.push(KvPair { key: job_key(namespace, oldest.id), value: None });
            }
            id = known.last().map_or(1, |last| last.id + 1);
        } else if !known.iter().any(|other| (other.id, other.version) == (id, row.version)) {
            return Answer::Changed;
        }
        let mut value = row.version.wrapping_add(1).to_le_bytes().to_vec();
        put_text(&mut value, &row.subject);
        value.extend_from_slice(&row.state);
        pairs.push(KvPair { key: job_key(namespace, id), value: Some(value.into()) });
        Answer::Stored { id }
    }
}

impl Coordinator for Jobs {
    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        if is_suspended {
            self.suspended.insert(namespace)
        } else {
            self.suspended.remove(&namespace)
        };
        Decision::default()
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let mut pairs = Vec::new();
        let request = borsh::from_slice(call.input);
        let answer = request.map_or(Answer::Invalid, |request| self.decide(call.ctx.namespace, request, &mut pairs));
        let answer = borsh::to_vec(&answer).expect("a vector takes every write");
        Decision { pairs, ..call.reply(answer.into()) }
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match borsh::from_slice(input) {
            Ok(Request::Rows(_) | Request::Running | Request::Marks(_)) => RequestClass::Query,
            _ => RequestClass::Write,
        }
    }
}

impl StateStore for Jobs {
    fn which(&self) -> u8 {
        JOBS
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if key.first() == Some(&JOB) {
            Mirroring::NamespaceLittleEndian { at: 1 }
        } else {
            Mirroring::topic_after_kind(key)
        }
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        matches!(key.first(), Some(&(JOB | MARKS)))
    }

    fn apply(&mut self, pair: &KvPair) {
        if let Some(before) = self.pairs.remove(&pair.key) {
            self.bytes -= self.pair_bytes(&pair.key, &before);
        }
        if let Some(value) = &pair.value {
            self.bytes += self.pair_bytes(&pair.key, value);
            // A replayed pair is a slice that would keep its whole frame in memory.
            self.pairs.insert(Bytes::copy_from_slice(&pair.key), Bytes::copy_from_slice(value));
        }
    }

    /// Without its marks, a restored topic would offer the dead letters again that a redrive has already sent back.
    fn offset_keys(&self, topic: TopicId) -> Vec<Bytes> {
        vec![marks_key(topic)]
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let key = marks_key(topic);
        if !self.pairs.contains_key(&key) {
            return Vec::new();
        }
        self.apply(&KvPair { key: key.clone(), value: None });
        vec![key]
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.pairs.iter().for_each(|(key, value)| emit(KvPair { key: key.clone(), value: Some(value.clone()) }));
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.get(key).cloned()
    }
}
