// SPDX-License-Identifier: Apache-2.0
//! Answers the requests about one cell's objects.
//!
//! Owns: the bound on all objects, the rule that a state topic has one writer, and the state that a job shows.
//! Must not know: who may see or steer an object. Only administration sends requests.

use crate::message::{Answer, Fixed, HEARTBEAT, Heard, Name, QUESTION, Refusal, Request, Shown, Verb};
use crate::message::{errors_topic, json, state_topic};
use crate::sharing::Round;
use crate::store::{self, Entry, Halt, Key, Run, Steering, Store};
use crate::workers::Workers;
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::{Coordinator, Decision, LogRoom, Mirroring, Note};
use kernel::api::live_state::Parting;
use kernel::auth::Access;
use kernel::limits::capacity::{Bound, Room};
use model::{NamespaceId, Now, Ticket, TopicId};
use sql_api::NO_WORKER;
use sql_api::job::{Definition, Kind, Object, State};
use std::sync::Arc;

/// The coordinator's number, as stored.
pub const SQL_JOBS: u8 = 151;
/// A cell refuses further objects. At over 4 KiB each, a cell has under 2,048 objects, and one answer holds them all.
const STORE_BYTES_MAX: u64 = 8 << 20;

/// The coordinator of sources and jobs.
#[derive(Debug, Default)]
pub(crate) struct SqlJobs {
    store: Store,
    workers: Workers,
    access: Arc<Access>,
    room: Room,
    log_room: LogRoom,
}

/// The texts that an answer includes.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Detail {
    Figures,
    Statement,
    Plan,
}

impl SqlJobs {
    fn decide(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        request: Request,
        notes: &mut Vec<Note>,
    ) -> Result<Answer, Refusal> {
        let now_us = now.mono_us;
        Ok(match request {
            Request::Purge => {
                notes.extend(self.store.within(namespace).flat_map(|(key, _)| key.remove()));
                Answer::Done
            }
            // Without the users, every owner would seem deleted.
            _ if self.access.is_empty() && !self.store.entries.is_empty() => return Err(Refusal::Starting),
            Request::List => self.show(now_us, self.store.within(namespace), Detail::Statement),
            Request::Jobs => {
                self.show(now_us, self.store.entries.iter().filter(|(_, entry)| entry.is_job()), Detail::Figures)
            }
            Request::Get(name) => {
                self.show(now_us, self.store.entries.get_key_value(&Key { namespace, name }).into_iter(), Detail::Plan)
            }
            Request::Workers => Answer::Workers(self.heard(now_us)),
            Request::Create { name, id, fixed } => {
                notes.extend(self.create(
                    &Key { namespace, name: Name::of(fixed.definition.kind, &name) },
                    id,
                    &fixed,
                )?);
                Answer::Done
            }
            Request::Steer { name, id, verb } => {
                notes.extend(self.steer(&Key { namespace, name }, id, verb)?);
                Answer::Done
            }
            Request::Heartbeat(beat) => {
                self.workers.hear(now_us, &beat)?;
                let SqlJobs { store, workers, access, log_room, .. } = self;
                let assigned = Round { now_us, beat: &beat, workers, access, log_room: *log_room }.run(store, notes);
                if let Some(worker) = workers.by_id.get_mut(&beat.worker) {
                    worker.job_count = beat.jobs_elsewhere.saturating_add(assigned.len() as u32);
                }
                Answer::Assigned(assigned)
            }
        })
    }

    fn create(&self, key: &Key, id: u64, fixed: &Fixed) -> Result<[Note; 2], Refusal> {
        if self.store.entries.contains_key(key) {
            return Err(Refusal::Exists);
        }
        if let Some(new) = written(key, &fixed.definition) {
            for other in self.store.within(key.namespace).filter_map(|(key, it)| written(key, &it.fixed.definition)) {
                for ([state, ..], [_, records @ ..]) in [(&new, &other), (&other, &new)] {
                    if records.contains(state) {
                        return Err(Refusal::SharesState(state.clone()));
                    }
                }
            }
        }
        let note = key.fix(fixed);
        let bound = Bound { setting: "SQL objects", bytes_max: STORE_BYTES_MAX, used_bytes: self.store.bytes };
        let bytes = store::price(&note.key, note.value.as_deref().unwrap_or_default());
        let room = self.room.within(bound).check(format_args!("SQL object {}", key.name.text), bytes);
        room.map_err(|full| Refusal::Full(full.to_string()))?;
        Ok([note, key.steer(&Steering { id, ..Steering::default() })])
    }

    fn steer(&mut self, key: &Key, id: u64, verb: Verb) -> Result<Vec<Note>, Refusal> {
        let entry = self.store.entries.get_mut(key).filter(|entry| entry.steering.id == id).ok_or(Refusal::Changed)?;
        let before = entry.steering.clone();
        let steering = match (verb, before.halt) {
            (Verb::Drop, _) => return Ok(key.remove().into()),
            (Verb::Pause, Some(_)) | (Verb::Resume, None) => return Ok(Vec::new()),
            (Verb::Pause, None) => Steering { halt: Some(Halt::Paused), reason: None, holder: None, ..before },
            (Verb::Resume, Some(_)) => Steering { halt: None, reason: None, ..before },
            (Verb::Replay { id }, _) => Steering { id, ..Steering::default() },
        };
        entry.run = Run { status: entry.run.status.take().filter(|_| steering.id == id), ..Run::default() };
        Ok(vec![key.steer(&steering)])
    }

    fn heard(&self, now_us: u64) -> Vec<Heard> {
        let workers = self.workers.by_id.iter().map(|(id, worker)| Heard {
            worker: id.clone(),
            silent_ms: worker.silent_us(now_us) / 1000,
            is_alive: worker.is_alive(now_us),
            job_count: worker.job_count,
            jobs_max: worker.jobs_max,
            keeps_tables: worker.keeps_tables,
        });
        workers.collect()
    }

    fn show<'a>(&self, now_us: u64, entries: impl Iterator<Item = (&'a Key, &'a Entry)>, detail: Detail) -> Answer {
        let shown = entries.map(|(key, entry)| {
            let Entry { fixed, steering, run, .. } = entry;
            let Definition { kind, statement, topic, inputs, plan } = &fixed.definition;
            let text = |text: &String, from: Detail| if detail >= from { text.clone() } else { String::new() };
            let statement = text(statement, Detail::Statement);
            let plan = text(plan, Detail::Plan);
            let (state, reason) = entry.is_job().then(|| self.state(now_us, key, entry)).unzip();
            let holder = steering.holder.as_ref().filter(|_| matches!(state, Some(State::Starting | State::Running)));
            let object = Object {
                name: key.name.text.clone(),
                id: steering.id,
                owner: fixed.owner.name.clone(),
                created_at_ms: fixed.created_at_ms,
                definition: Definition { kind: *kind, statement, topic: topic.clone(), inputs: inputs.clone(), plan },
                state,
                reason: reason.flatten(),
                worker: holder.map(|holder| holder.worker.to_string()),
                restarts: steering.restarts,
                status: run.status.clone(),
            };
            let is_orphan = fixed.owner.is_deleted(&self.access);
            Shown { namespace: key.namespace.0, object, topic_id: fixed.topic_id, is_orphan }
        });
        Answer::Objects(shown.collect())
    }

    /// A job's state, with the reason for that state.
    fn state(&self, now_us: u64, key: &Key, entry: &Entry) -> (State, Option<String>) {
        let Entry { fixed, steering, run, .. } = entry;
        let owner = &fixed.owner;
        let waits = |reason: &str| (State::Waiting, Some(reason.to_owned()));
        let serving = || self.workers.serving(now_us, fixed);
        let state = match (steering.halt, &steering.holder) {
            (None, _) if self.store.resting.contains(&key.namespace) => {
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
            (None, Some(holder)) if self.workers.is_alive(now_us, &holder.worker) => {
                if run.since.is_some() {
                    State::Running
                } else {
                    State::Starting
                }
            }
            _ if serving().next().is_none() => return waits(NO_WORKER),
            _ if !serving().any(|(_, worker)| worker.reaches(fixed)) => {
                return waits("no worker reaches the folder of the tables; set tables.url to a bucket");
            }
            (None, Some(holder)) => return waits(&format!("the worker {} is silent", holder.worker)),
            (None, None) if serving().any(|(_, it)| it.reaches(fixed) && it.job_count < it.jobs_max) => State::Waiting,
            (None, None) => return waits("every worker has reached its limit of jobs or of memory"),
        };
        (state, steering.reason.clone())
    }
}

/// The topics that a sink or a view writes, with the state topic first.
fn written(key: &Key, definition: &Definition) -> Option<[String; 3]> {
    let name = &key.name.text;
    matches!(definition.kind, Kind::Sink | Kind::View)
        .then(|| [state_topic(name), errors_topic(name), definition.topic.clone()])
}

impl Coordinator for SqlJobs {
    fn which(&self) -> u8 {
        SQL_JOBS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::AFTER_KIND
    }

    fn set_resting(&mut self, _now: Now, namespace: NamespaceId, is_resting: bool) -> Decision {
        if is_resting {
            self.store.resting.insert(namespace)
        } else {
            self.store.resting.remove(&namespace)
        };
        let entries = self.store.entries.iter_mut().filter(|(key, _)| key.namespace == namespace);
        entries.for_each(|(_, entry)| entry.run = Run::default());
        Decision::default()
    }

    /// The workers come back with their next heartbeats, and keep their jobs until then.
    fn hand_over(&self) -> Parting {
        Parting::default()
    }

    fn handle(&mut self, now: Now, ctx: &Ctx, ticket: Ticket, input: &Bytes) -> Decision {
        let mut notes = Vec::new();
        let request = Request::decode(input).ok_or(Refusal::Malformed);
        let answer = request.and_then(|request| self.decide(now, ctx.namespace, request, &mut notes));
        let answer = json(&answer.unwrap_or_else(Answer::Refused));
        Decision { notes, replies: vec![(ctx.holder, ticket, answer)], ..Decision::default() }
    }

    fn only_reads(&self, input: &Bytes) -> bool {
        matches!(input.first(), Some(&(QUESTION | HEARTBEAT)))
    }

    fn is_query(&self, input: &Bytes) -> bool {
        input.first() == Some(&QUESTION)
    }

    fn set_log_room(&mut self, room: LogRoom) {
        self.log_room = room;
    }

    fn held_bytes(&self) -> u64 {
        self.store.bytes + self.workers.bytes()
    }

    fn set_access(&mut self, access: &Arc<Access>) {
        self.access = access.clone();
    }

    fn note_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        store::price(key, value)
    }

    fn set_room(&mut self, room: &Room) -> bool {
        self.room = room.clone();
        true
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        store::knows(key, value)
    }

    fn apply(&mut self, note: &Note) {
        self.store.apply(note);
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        let tables = self.store.entries.iter().filter(|(_, entry)| entry.fixed.topic_id == Some(topic.0));
        let notes: Vec<Note> = tables.flat_map(|(key, _)| key.remove()).collect();
        notes.iter().for_each(|note| self.store.apply(note));
        notes.into_iter().map(|note| note.key).collect()
    }

    fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        self.store.snapshot(emit);
    }

    fn note(&self, key: &Bytes) -> Option<Bytes> {
        self.store.note(key)
    }
}
