// SPDX-License-Identifier: Apache-2.0
//! Answers the requests about one home shard's objects.
//!
//! Owns: the bound on all objects, the rule that a state topic has one writer, and the state that a job shows.
//! Must not know: who may see or control an object. Only administration sends requests.

use crate::message::{Answer, Fixed, HEARTBEAT, Name, REQUEST, Refusal, Request, SeenWorker, Shown, Verb};
use crate::message::{errors_topic, json, state_topic};
use crate::sharing::AssignmentRound;
use crate::store::{self, Entry, Halt, JobControl, Key, Run, Store};
use crate::workers::Workers;
use bytes::Bytes;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, KvPair, LogCapacity, Mirroring, Properties, RequestClass, ShardChange,
    StateStore,
};
use kernel::api::live_state::HandoverState;
use kernel::auth::{Access, CopyOf};
use kernel::limits::capacity::{Bound, Capacity};
use model::partitioner::stable_hash;
use model::shares::Usage;
use model::{NamespaceId, Now, TopicId};
use sql_api::NO_WORKER;
use sql_api::job::{Definition, Kind, Object, State};
use std::sync::Arc;

/// The coordinator's number, as stored.
pub const SQL_JOBS: u8 = 151;
/// A home shard refuses further objects. At over 4 KiB each, a home shard has under 2,048 objects, and one
/// answer holds them all.
const STORE_BYTES_MAX: u64 = 8 << 20;

/// The coordinator of sources and jobs.
#[derive(Debug, Default)]
pub(crate) struct SqlJobs {
    store: Store,
    workers: Workers,
    access: Arc<Access>,
    log_capacity: LogCapacity,
}

/// The texts that an answer includes.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Detail {
    Stats,
    Statement,
    Plan,
}

impl SqlJobs {
    fn decide(
        &mut self,
        call: CoordinatorCall<'_>,
        request: Request,
        pairs: &mut Vec<KvPair>,
    ) -> Result<Answer, Refusal> {
        let now_us = call.now.mono_us;
        let namespace = call.ctx.namespace;
        Ok(match request {
            Request::Purge => {
                pairs.extend(self.store.within(namespace).flat_map(|(key, _)| key.remove()));
                Answer::Done
            }
            // Without the users, every owner would seem deleted.
            _ if self.access.is_empty() && !self.store.entries.is_empty() => return Err(Refusal::Starting),
            Request::List => self.show(now_us, self.store.within(namespace), Detail::Statement),
            Request::Jobs => {
                self.show(now_us, self.store.entries.iter().filter(|(_, entry)| entry.is_job()), Detail::Stats)
            }
            Request::Get(name) => {
                self.show(now_us, self.store.entries.get_key_value(&Key { namespace, name }).into_iter(), Detail::Plan)
            }
            Request::Workers => Answer::Workers(self.seen_workers(now_us)),
            Request::Create { name, id, fixed } => {
                pairs.extend(self.create(
                    &Key { namespace, name: Name::of(fixed.definition.kind, &name) },
                    id,
                    &fixed,
                    call.capacity,
                )?);
                Answer::Done
            }
            Request::Replace { name, replaced_id, id, keeps_state, fixed } => {
                let key = Key { namespace, name: Name::statement(&name) };
                let replaced = self.store.entries.get(&key).map(|entry| &entry.control);
                let replaced = replaced.filter(|control| control.id == replaced_id).ok_or(Refusal::Changed)?;
                let state_id = keeps_state.then(|| replaced.state_id.unwrap_or(replaced_id));
                // The new statement may mend a failure, but only a user ends a user's pause.
                let halt = replaced.halt.filter(|halt| *halt == Halt::Paused);
                let control = JobControl { id, state_id, halt, ..JobControl::default() };
                pairs.extend([self.admit(&key, &fixed, call.capacity)?, key.control(&control)]);
                Answer::Done
            }
            Request::Control { name, id, verb } => {
                pairs.extend(self.control(&Key { namespace, name }, id, verb)?);
                Answer::Done
            }
            Request::Heartbeat(beat) => {
                self.workers.hear(now_us, &beat)?;
                let SqlJobs { store, workers, access, log_capacity, .. } = self;
                let assigned = AssignmentRound { now_us, beat: &beat, workers, access, log_capacity: *log_capacity }
                    .run(store, pairs);
                if let Some(worker) = workers.by_id.get_mut(&beat.worker) {
                    worker.job_count = beat.jobs_elsewhere.saturating_add(assigned.len() as u32);
                    worker.owners = assigned.iter().map(|job| job.owner.clone()).collect();
                }
                Answer::Assigned(assigned)
            }
        })
    }

    fn create(&self, key: &Key, id: u64, fixed: &Fixed, capacity: &Capacity) -> Result<[KvPair; 2], Refusal> {
        if self.store.entries.contains_key(key) {
            return Err(Refusal::Exists);
        }
        Ok([self.admit(key, fixed, capacity)?, key.control(&JobControl { id, ..JobControl::default() })])
    }

    /// Returns the pair of a fixed part that fits beside the other objects.
    fn admit(&self, key: &Key, fixed: &Fixed, capacity: &Capacity) -> Result<KvPair, Refusal> {
        if let Some(new) = written(key, &fixed.definition) {
            for other in self.store.within(key.namespace).filter_map(|(key, it)| written(key, &it.fixed.definition)) {
                for ([state, ..], [_, records @ ..]) in [(&new, &other), (&other, &new)] {
                    if records.contains(state) {
                        return Err(Refusal::SharesState(state.clone()));
                    }
                }
            }
        }
        let pair = key.fix(fixed);
        let bound = Bound { setting: "SQL objects", bytes_max: STORE_BYTES_MAX, used_bytes: self.store.bytes };
        let bytes = store::memory_bytes(&pair.key, pair.value.as_deref().unwrap_or_default());
        let own = self.store.entries.get(key).filter(|replaced| replaced.fixed.owner == fixed.owner);
        let bytes = bytes.saturating_sub(own.map_or(0, |replaced| replaced.bytes));
        let capacity = capacity.within(bound).check(format_args!("SQL object {}", key.name.text), bytes);
        capacity.map_err(|full| Refusal::Full(full.to_string()))?;
        Ok(pair)
    }

    fn control(&mut self, key: &Key, id: u64, verb: Verb) -> Result<Vec<KvPair>, Refusal> {
        let entry = self.store.entries.get_mut(key).filter(|entry| entry.control.id == id).ok_or(Refusal::Changed)?;
        let before = entry.control.clone();
        let control = match (verb, before.halt) {
            (Verb::Drop, _) => return Ok(key.remove().into()),
            (Verb::Pause, Some(_)) | (Verb::Resume, None) => return Ok(Vec::new()),
            (Verb::Pause, None) => JobControl { halt: Some(Halt::Paused), reason: None, lease_holder: None, ..before },
            (Verb::Resume, Some(_)) => JobControl { halt: None, reason: None, ..before },
            (Verb::Replay { id }, _) => JobControl { id, ..JobControl::default() },
        };
        entry.run = Run { status: entry.run.status.take().filter(|_| control.id == id), ..Run::default() };
        Ok(vec![key.control(&control)])
    }

    fn seen_workers(&self, now_us: u64) -> Vec<SeenWorker> {
        let workers = self.workers.by_id.iter().map(|(id, worker)| SeenWorker {
            worker: id.clone(),
            silent_ms: worker.silent_us(now_us) / 1000,
            is_alive: worker.is_alive(now_us),
            job_count: worker.job_count,
            jobs_max: worker.jobs_max,
            keeps_tables: worker.keeps_tables,
            sandboxed: worker.sandboxed,
        });
        workers.collect()
    }

    fn show<'a>(&self, now_us: u64, entries: impl Iterator<Item = (&'a Key, &'a Entry)>, detail: Detail) -> Answer {
        let shown = entries.map(|(key, entry)| {
            let Entry { fixed, control, run, .. } = entry;
            let Definition { kind, statement, topic, inputs, plan } = &fixed.definition;
            let text = |text: &String, from: Detail| if detail >= from { text.clone() } else { String::new() };
            let statement = text(statement, Detail::Statement);
            let plan = text(plan, Detail::Plan);
            let (state, reason) = entry.is_job().then(|| self.state(now_us, key, entry)).unzip();
            let lease_holder =
                control.lease_holder.as_ref().filter(|_| matches!(state, Some(State::Starting | State::Running)));
            let object = Object {
                name: key.name.text.clone(),
                id: control.id,
                state_id: control.state_id,
                owner: fixed.owner.name.clone(),
                created_at_ms: fixed.created_at_ms,
                definition: Definition { kind: *kind, statement, topic: topic.clone(), inputs: inputs.clone(), plan },
                state,
                reason: reason.flatten(),
                worker: lease_holder.map(|lease_holder| lease_holder.worker.to_string()),
                restarts: control.restarts,
                status: run.status.clone(),
            };
            let is_orphan = fixed.owner.is_deleted(&self.access);
            Shown { namespace: key.namespace.0, object, topic_id: fixed.topic_id, is_orphan }
        });
        Answer::Objects(shown.collect())
    }

    /// A job's state, with the reason for that state.
    fn state(&self, now_us: u64, key: &Key, entry: &Entry) -> (State, Option<String>) {
        let Entry { fixed, control, run, .. } = entry;
        let owner = &fixed.owner;
        let waits = |reason: &str| (State::Waiting, Some(reason.to_owned()));
        let serving = || self.workers.serving(now_us, fixed);
        let state = match (control.halt, &control.lease_holder) {
            (None, _) if self.store.suspended.contains(&key.namespace) => {
                return waits("this site is a mirror, and the job runs at the home site");
            }
            _ if owner.is_deleted(&self.access) => {
                let reason = format!("the owner {:?} was deleted; drop the job, and create the job again", owner.name);
                return (State::Failed, Some(reason));
            }
            (Some(Halt::Paused), _) => State::Paused,
            (Some(Halt::Failed), _) => State::Failed,
            _ if !owner.may_enter(&self.access, key.namespace) => {
                return waits(&format!(
                    "the owner {:?} is disabled, or has no permission in the namespace",
                    owner.name
                ));
            }
            _ if run.not_before_us > now_us => State::Waiting,
            (None, Some(lease_holder)) if self.workers.is_alive(now_us, &lease_holder.worker) => {
                if run.since.is_some() { State::Running } else { State::Starting }
            }
            _ if serving().next().is_none() => return waits(NO_WORKER),
            _ if !serving().any(|(_, worker)| worker.reaches(fixed)) => {
                return waits("no worker reaches the folder of the tables; set tables.url to a bucket");
            }
            (None, Some(lease_holder)) => return waits(&format!("the worker {} is silent", lease_holder.worker)),
            (None, None) if serving().any(|(_, it)| it.reaches(fixed) && it.job_count < it.jobs_max) => {
                let is_within_share = serving().any(|(id, it)| {
                    let usage = Usage { total: it.job_count.into(), ..Usage::count(&it.owners, &owner.name) };
                    it.reaches(fixed) && it.admits(id, usage)
                });
                if !is_within_share {
                    return waits("the owner's other jobs fill its share of every worker; raise sql.jobs_max");
                }
                State::Waiting
            }
            (None, None) => return waits("every worker has reached its limit of jobs or of memory"),
        };
        (state, control.reason.clone())
    }
}

/// The topics that a sink or a view writes, with the state topic first.
fn written(key: &Key, definition: &Definition) -> Option<[String; 3]> {
    let name = &key.name.text;
    matches!(definition.kind, Kind::Sink | Kind::View)
        .then(|| [state_topic(name), errors_topic(name), definition.topic.clone()])
}

impl Coordinator for SqlJobs {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, ..Properties::default() }
    }

    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        if is_suspended {
            self.store.suspended.insert(namespace)
        } else {
            self.store.suspended.remove(&namespace)
        };
        let entries = self.store.entries.iter_mut().filter(|(key, _)| key.namespace == namespace);
        entries.for_each(|(_, entry)| entry.run = Run::default());
        Decision::default()
    }

    fn copies(&self, key: &[u8]) -> Vec<CopyOf> {
        self.store.copies(key)
    }

    /// The workers come back with their next heartbeats, and keep their jobs until then.
    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let mut pairs = Vec::new();
        let request = Request::decode(call.input).ok_or(Refusal::Malformed);
        let answer = request.and_then(|request| self.decide(call, request, &mut pairs));
        let answer = json(&answer.unwrap_or_else(Answer::Refused));
        Decision { pairs, ..call.reply(answer) }
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match input.first() {
            Some(&REQUEST) => RequestClass::Query,
            Some(&HEARTBEAT) => RequestClass::Volatile,
            _ => RequestClass::Write,
        }
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::Access(access) => self.access = access.clone(),
            ShardChange::LogCapacity(capacity) => self.log_capacity = capacity,
            _ => {}
        }
    }
}

impl StateStore for SqlJobs {
    fn which(&self) -> u8 {
        SQL_JOBS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::AFTER_KIND
    }

    fn held_bytes(&self) -> u64 {
        self.store.bytes + self.workers.bytes()
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        store::memory_bytes(key, value)
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        store::knows(key, value)
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        store::definition_name(key)
    }

    /// A job's state names offsets of the former primary, so the job gets a new id, as in a replay. It returns paused,
    /// because a sink then writes its rows a second time.
    fn restored(
        &self,
        key: Bytes,
        value: Bytes,
        local_topic: &dyn Fn(TopicId) -> Option<TopicId>,
    ) -> Result<Vec<KvPair>, String> {
        // An id has 52 bits, so that it is exact in JSON.
        let id = stable_hash(&[&key[..], &value].concat()) >> 12;
        let (_, key) = Key::decode(&key).ok_or("the key is malformed")?;
        let mut fixed: Fixed = serde_json::from_slice(&value).map_err(|error| error.to_string())?;
        if let Some(topic) = &mut fixed.topic_id {
            *topic = local_topic(TopicId(*topic)).ok_or("this site lacks the table's topic")?.0;
        }
        let Fixed { owner, definition, .. } = &fixed;
        if owner.is_deleted(&self.access) {
            return Err(format!("apply the changes of its owner {} first. {}", owner.name, definition.statement));
        }
        let is_restored = self.store.entries.get(&key).is_some_and(|own| own.fixed == fixed);
        if !is_restored && self.create(&key, id, &fixed, &Capacity::default()).is_err() {
            return Err(format!("its name or its topics are taken, or this site is full. {}", definition.statement));
        }
        let halt = definition.kind.is_job().then_some(Halt::Paused);
        let reason = halt.map(|_| "restored from the orphans without its state; resuming it is a replay".to_owned());
        Ok(vec![key.fix(&fixed), key.control(&JobControl { id, halt, reason, ..JobControl::default() })])
    }

    fn apply(&mut self, pair: &KvPair) {
        self.store.apply(pair);
    }

    fn definition_keys(&self, topic: TopicId) -> Vec<Bytes> {
        let tables = self.store.entries.iter().filter(|(_, entry)| entry.fixed.topic_id == Some(topic.0));
        // A removal ends with the fixed part, and a restore must begin with it.
        tables.flat_map(|(key, _)| key.remove().into_iter().rev()).map(|pair| pair.key).collect()
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let tables = self.store.entries.iter().filter(|(_, entry)| entry.fixed.topic_id == Some(topic.0));
        let pairs: Vec<KvPair> = tables.flat_map(|(key, _)| key.remove()).collect();
        pairs.iter().for_each(|pair| self.store.apply(pair));
        pairs.into_iter().map(|pair| pair.key).collect()
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.store.snapshot(emit);
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.store.value(key)
    }
}
