// SPDX-License-Identifier: Apache-2.0
//! A starting process chooses its node id and writes its first node object.
//!
//! Owns: the choice of an id, and the refusal of an id that a running process uses.
//! Must not know: shards.
//! Invariant: a refused process has written nothing.
//!
//! A put-if-absent settles the race for a free id. Two processes that inherit one id at the same moment both join, and
//! `pulse.rs` then ends one of the two.

use super::config::{BEAT_US, Config, PUT_US, UNREADABLE_MAX};
use super::machine::Members;
use super::status::{NodeObject, Profile, Stage};
use model::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use storage::bucket::names::{self, Name};
use storage::bucket::retry::{FOREVER, Retrier};
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreClient, StoreRequestId};

/// A starting process has no own puts that would show a slow store, so the process waits this much longer than a peer.
const MARGIN_US: u64 = PUT_US / 2;
/// A single change may be the late put of a dead process.
const CHANGES_OF_THE_LIVING: u32 = 2;

/// The machine that precedes [`Members`]. The machine repeats its requests until the store answers.
pub struct Joining {
    profile: Profile,
    wanted: Option<NodeId>,
    config: Config,
    requests: Retrier<Step>,
    found: BTreeMap<NodeId, Found>,
    outcome: Option<Result<NodeId, JoinError>>,
}

/// A running process already uses the wanted id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinError {
    pub id: NodeId,
    pub user: Arc<Profile>,
}

enum Step {
    List,
    Read(NodeId),
    Write(NodeId),
}

/// The observations of one existing object.
#[derive(Default)]
struct Found {
    object: Option<NodeObject>,
    unreadable_count: u32,
    change_count: u32,
    changed_us: u64,
    unchanged_until_us: u64,
}

impl Joining {
    /// Without a `wanted` id, the process takes the earlier id of its home, or else the lowest free id.
    pub fn new(profile: Profile, wanted: Option<NodeId>, config: Config) -> Joining {
        let mut requests = Retrier::new(profile.incarnation.nonce, FOREVER);
        requests.send(Step::List, Request::List { prefix: names::NODES.to_owned(), after: None });
        Joining { profile, wanted, config, requests, found: BTreeMap::new(), outcome: None }
    }

    /// Returns the outcome once. No request is open then.
    pub fn poll_joined(&mut self, now_us: u64) -> Option<Result<Members, JoinError>> {
        Some(self.outcome.take()?.map(|id| {
            let objects = std::mem::take(&mut self.found).into_iter();
            let objects = objects.filter_map(|(id, found)| Some((id, found.object?)));
            Members::new(now_us, id, self.profile.clone(), self.config, objects)
        }))
    }

    fn read(&mut self, due_us: u64, id: NodeId) {
        self.requests.send_at(due_us, Step::Read(id), Request::Get { key: names::node(id.0), span: Span::Whole });
    }

    fn observe(&mut self, now_us: u64, sent_us: u64, id: NodeId, bytes: &[u8]) {
        let found = self.found.entry(id).or_default();
        match NodeObject::decode(bytes, self.config.shard_count) {
            None if found.unreadable_count < UNREADABLE_MAX => {
                found.unreadable_count += 1;
                self.read(now_us, id);
            }
            None => found.object = None,
            object if object == found.object => (found.unchanged_until_us, found.unreadable_count) = (sent_us, 0),
            object => {
                let change_count = found.change_count + u32::from(found.object.is_some());
                *found = Found { object, change_count, changed_us: now_us, ..Found::default() };
            }
        }
    }

    fn choose(&self) -> NodeId {
        let own = &self.profile;
        let is_own = |found: &Found| {
            found.object.as_ref().is_some_and(|object| {
                let is_home = !own.home.is_empty() && object.profile.home == own.home;
                object.profile.incarnation == own.incarnation || (is_home && found.change_count < CHANGES_OF_THE_LIVING)
            })
        };
        let earlier = self.found.iter().find(|(_, found)| is_own(found)).map(|(id, _)| *id);
        let lowest_free = self.found.keys().zip(0..).take_while(|(id, number)| id.0 == *number).count();
        self.wanted.or(earlier).unwrap_or(NodeId(lowest_free as u32))
    }

    fn advance(&mut self, now_us: u64) {
        let id = self.choose();
        if let Some(found @ Found { object: Some(earlier), .. }) = self.found.get(&id) {
            let has_ended = earlier.status.stage == Stage::Left
                || earlier.profile.incarnation == self.profile.incarnation
                || (!self.profile.lock.is_empty() && earlier.profile.lock == self.profile.lock)
                || found.unchanged_until_us >= found.changed_us + self.config.dead_after_us + MARGIN_US;
            if !has_ended {
                match found.change_count < CHANGES_OF_THE_LIVING {
                    true => self.read(now_us + BEAT_US, id),
                    false => self.outcome = Some(Err(JoinError { id, user: earlier.profile.clone() })),
                }
                return;
            }
            let started_ms = &mut self.profile.incarnation.started_ms;
            *started_ms = earlier.profile.incarnation.started_ms.saturating_add(1).max(*started_ms);
        }
        let key = names::node(id.0);
        let parts = NodeObject::new(self.profile.clone(), self.config.shard_count).encode();
        let request = match self.found.contains_key(&id) {
            true => Request::Overwrite { key, parts },
            false => Request::Create { key, parts },
        };
        self.requests.send(Step::Write(id), request);
    }
}

impl StoreClient for Joining {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(settled) = self.requests.handle_outcome(now_us, id, outcome) else { return };
        match (settled.tag, settled.outcome) {
            (Step::List, Ok(Answer::Listed(keys))) => {
                for (key, _) in keys {
                    if let Some(Name::Node(id)) = names::parse(&key) {
                        self.read(now_us, NodeId(id));
                    }
                }
            }
            (Step::Read(id), Ok(Answer::Object { bytes, .. })) => self.observe(now_us, settled.sent_us, id, &bytes),
            (Step::Read(id), Ok(Answer::Missing)) => drop(self.found.remove(&id)),
            (Step::Write(id), Ok(Answer::Done)) => self.outcome = Some(Ok(id)),
            (Step::Write(id), Ok(Answer::Taken)) => self.read(now_us, id),
            (step, _) => self.requests.send_at(now_us + PUT_US, step, settled.request),
        }
        if self.requests.is_empty() && self.outcome.is_none() {
            self.advance(now_us);
        }
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node id {} belongs to a running process at {} ({})", self.id, self.user.address, self.user.home)
    }
}

impl std::error::Error for JoinError {}
