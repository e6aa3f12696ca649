// SPDX-License-Identifier: Apache-2.0
//! One process of a transactional application, which consumes, transforms and produces.
//!
//! Owns: the order of a transaction's requests, and the reaction to each answer. Must not know: any wire format.
//!
//! The process behaves as real clients do. The process retries a commit but never aborts after a commit. A process
//! without KIP-890 raises its epoch after giving up a batch.

use super::kafka::KafkaPort;
use super::native::NativePort;
use super::plan::{Dialect, Ending, Job, Reaction, Verb};
use super::port::{Answer, Caller, Identity, Outgoing, Port, Position, Request};
use super::scene::Scene;
use crate::checker::transactions::{Cursor, Event, Partition, Source, Transaction};
use crate::rng::Rng;
use crate::scenarios::drive::Checked;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An end waits this long for a delayed request that aims at its transaction.
const STRAY_US: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Begin,
    Recall,
    Consume,
    Join(Partition),
    Publish(Partition),
    JoinGroup,
    Stage,
    RecallAgain,
    End { commits: bool },
    Vanish,
}

/// The running transaction.
struct Work {
    job: Job,
    rng: Rng,
    transaction: Transaction,
    tasks: VecDeque<Task>,
    joined: BTreeSet<Partition>,
    written: BTreeSet<Partition>,
    recalled: Option<Position>,
    /// The first input offset that the transaction has not consumed.
    position: u64,
    is_staged: bool,
    /// The broker has told a position after the staging, so the transaction must have ended by then.
    is_passed_over: bool,
}

pub struct Writer {
    pub name: usize,
    pub caller: Caller,
    pub jobs: VecDeque<Job>,
    /// A successor has started. A fenced zombie ends, and any other fenced process begins again.
    pub is_zombie: bool,
    pub is_dead: bool,
    pub commit_count: usize,
    process: u64,
    bumps: bool,
    timeout_ms: u32,
    identity: Option<Identity>,
    sequences: BTreeMap<Partition, i32>,
    work: Option<Work>,
}

impl Dialect {
    pub fn port(self, scene: &mut Scene) -> Box<dyn Port> {
        match self {
            Dialect::OldKafka => Box::new(KafkaPort::new(false, scene.rng.percent(50))),
            Dialect::NewKafka => Box::new(KafkaPort::new(true, scene.rng.percent(50))),
            Dialect::Kernel => Box::<NativePort>::default(),
        }
    }
}

impl Writer {
    pub fn new(scene: &mut Scene, name: usize, dialect: Dialect, timeout_ms: u32) -> Writer {
        let bumps = dialect != Dialect::OldKafka;
        let port = dialect.port(scene);
        let caller = Caller::new(port);
        let process = scene.number();
        Writer {
            name,
            caller,
            jobs: Default::default(),
            is_zombie: Default::default(),
            is_dead: Default::default(),
            commit_count: Default::default(),
            process,
            bumps,
            timeout_ms,
            identity: Default::default(),
            sequences: Default::default(),
            work: Default::default(),
        }
    }

    pub fn is_idle(&self) -> bool {
        self.is_dead || (self.work.is_none() && self.jobs.is_empty())
    }

    pub fn die(&mut self, scene: &mut Scene) {
        self.caller.port.hang_up(scene);
        self.is_dead = true;
    }

    pub fn act(&mut self, scene: &mut Scene) -> Checked {
        if self.is_dead {
            return Ok(());
        }
        if let Some((request, answer)) = self.caller.poll(scene)? {
            scene.count_answer(self.name);
            self.answered(scene, request, answer)?;
        }
        while self.caller.is_idle() && !self.is_idle() {
            self.advance(scene);
        }
        Ok(())
    }

    fn plan(&self, scene: &mut Scene, job: Job) -> Work {
        let mut rng = Rng::new(job.salt);
        let mut tasks = VecDeque::new();
        if self.identity.is_none() {
            tasks.push_back(Task::Begin);
        }
        if job.consumes {
            tasks.extend([Task::Recall, Task::Consume]);
        }
        for _ in 0..job.bursts {
            let partition = rng.below(scene.places.len() as u64) as Partition;
            tasks.extend([Task::Join(partition), Task::Publish(partition)]);
        }
        if job.consumes {
            tasks.extend([Task::JoinGroup, Task::Stage]);
        }
        if job.recalls_again() {
            tasks.push_back(Task::RecallAgain);
        }
        tasks.retain(|task| !(self.bumps && matches!(task, Task::Join(_) | Task::JoinGroup)));
        tasks.push_back(match job.ending {
            Ending::Commit => Task::End { commits: true },
            Ending::Abort => Task::End { commits: false },
            Ending::Vanish => Task::Vanish,
        });
        Work {
            job,
            rng,
            transaction: scene.number(),
            tasks,
            joined: BTreeSet::new(),
            written: BTreeSet::new(),
            recalled: None,
            position: 0,
            is_staged: false,
            is_passed_over: false,
        }
    }

    /// Starts the next task, or the next job.
    fn advance(&mut self, scene: &mut Scene) {
        let Some(task) = self.work.as_mut().and_then(|work| work.tasks.pop_front()) else {
            self.work = self.jobs.pop_front().map(|job| self.plan(scene, job));
            return;
        };
        if let (Task::End { .. } | Task::Vanish, Some(work)) = (task, &self.work) {
            scene.to_append.extend(work.written.iter().filter(|_| work.job.is_followed));
        }
        if task == Task::Vanish {
            scene.world.sightings.saw("writer vanished");
            return self.die(scene);
        }
        let (Some(request), Some(Work { job, written, transaction, .. })) = (self.request(scene, task), &mut self.work)
        else {
            return;
        };
        let verb = match task {
            Task::Begin => Some(Verb::Begin),
            Task::Join(_) | Task::JoinGroup => Some(Verb::Join),
            Task::Publish(_) => Some(Verb::Publish),
            Task::Stage => Some(Verb::Stage),
            Task::End { .. } => Some(Verb::End),
            Task::Recall | Task::RecallAgain | Task::Consume | Task::Vanish => None,
        };
        let mut pause_us = 0;
        if verb == Some(Verb::End) {
            pause_us = 1_000 * job.pause_ms;
            if scene.announce_end(self.name, *transaction) {
                pause_us += STRAY_US;
            }
            if let Some((death, operations)) =
                job.crash.take().filter(|_| !scene.is_healed && !scene.world.is_cluster())
            {
                scene.world.light_fuse(death, operations);
                scene.to_watch.extend(written.last());
                pause_us = 0;
            }
        }
        let Some(delay) = job.delay.take_if(|delay| Some(delay.verb) == verb) else {
            return self.caller.call(scene, request, pause_us);
        };
        let stray = self.caller.port.withhold(scene, &request);
        scene.world.clock.record(73, [*transaction, 0, 0], format_args!("delayed {request:?}"));
        scene.delay(stray, self.name, *transaction, delay.arrival);
        scene.is_busy = true;
        match (delay.reaction, delay.verb) {
            (Reaction::Die, _) => self.die(scene),
            (Reaction::Abort, Verb::Join | Verb::Publish | Verb::Stage) => self.abort(delay.verb == Verb::Publish),
            (Reaction::Retry | Reaction::Abort, _) => self.caller.call(scene, request, pause_us),
        }
    }

    /// `None` if the task has nothing to ask.
    fn request(&mut self, scene: &mut Scene, task: Task) -> Option<Request> {
        let name = self.name;
        let work = self.work.as_mut()?;
        if task == Task::Begin {
            return Some(Request::Begin { name, timeout_ms: self.timeout_ms, seen: self.identity });
        }
        let writer = self.identity?;
        let transaction = work.transaction;
        Some(match task {
            Task::Begin | Task::Vanish => return None,
            Task::Recall | Task::RecallAgain => {
                work.is_staged = task == Task::RecallAgain;
                Request::Recall { name }
            }
            Task::Consume => {
                let partition = name as u32 % scene.width;
                let bytes_max = work.rng.pick(&[1, 2_000, 100_000]);
                Request::Read { partition, from: work.position, bytes_max, wait_ms: 0 }
            }
            Task::Join(partition) if work.joined.contains(&partition) => return None,
            Task::Join(partition) => {
                let later =
                    work.tasks.iter().filter_map(|task| if let Task::Join(one) = task { Some(*one) } else { None });
                let partitions: BTreeSet<_> = later.take(work.rng.below(3) as usize).chain([partition]).collect();
                work.joined.extend(&partitions);
                Request::Join { name, writer, partitions: partitions.into_iter().collect() }
            }
            Task::Publish(partition) => {
                work.written.insert(partition);
                let sequence = self.sequences.entry(partition).or_default();
                let batch_count = work.rng.pick(&[1, 1, 2, 3]);
                let batch = |_| {
                    let count = 1 + work.rng.magnitude(2);
                    let drafts = scene.draft(&mut work.rng, Source::Transaction(transaction), partition, count);
                    *sequence += count as i32;
                    Outgoing::new(drafts, Some((writer, *sequence - count as i32)))
                };
                Request::Publish {
                    writer: Some((name, writer)),
                    partition,
                    batches: (0..batch_count).map(batch).collect(),
                }
            }
            Task::JoinGroup => Request::JoinGroup { name, writer },
            Task::Stage => {
                let after = work.recalled.map(|position| position.staged_by);
                scene.record(Event::Stage { transaction, cursor: name as Cursor, after });
                Request::Stage { name, writer, position: Position { offset: work.position, staged_by: transaction } }
            }
            Task::End { commits } => {
                if commits {
                    scene.record(Event::Commit(transaction));
                }
                Request::End { name, writer, commits }
            }
        })
    }

    /// Replaces the rest of the transaction with an abort.
    fn abort(&mut self, has_lost_sequence: bool) {
        let Some(work) = &mut self.work else { return };
        work.tasks = [Task::End { commits: false }].into();
        if has_lost_sequence && !self.bumps {
            work.tasks.push_back(Task::Begin);
        }
    }

    fn grant(&mut self, scene: &mut Scene, identity: Identity) {
        scene.record(Event::Granted { process: self.process, producer: identity.producer, epoch: identity.epoch });
        self.identity = Some(identity);
        self.sequences.clear();
    }

    fn answered(&mut self, scene: &mut Scene, request: Request, answer: Answer) -> Checked {
        let Some(work) = &mut self.work else { return Ok(()) };
        let transaction = work.transaction;
        scene.world.sightings.saw_if(matches!(answer, Answer::Fenced) && self.is_zombie, "zombie fenced");
        match (request, answer) {
            (Request::End { commits: true, .. }, Answer::Lost) if work.job.dies_in_doubt => {
                scene.world.sightings.saw("commit left in doubt");
                self.die(scene);
            }
            (Request::Recall { .. }, Answer::Pending) if work.is_staged => {}
            (Request::Recall { .. }, Answer::Position(_)) if work.is_staged => work.is_passed_over = true,
            (Request::End { commits: true, .. }, Answer::Done | Answer::Granted(_)) if work.is_passed_over => {
                return Err(format!("a consumer got the old position while transaction {transaction} held a new one"));
            }
            (request, Answer::Retry | Answer::Lost | Answer::Pending) => self.caller.call(scene, request, 0),
            (Request::Begin { seen, .. }, Answer::Granted(identity)) => {
                scene.world.sightings.saw_if(seen.is_some(), "writer resumed");
                self.grant(scene, identity);
            }
            (Request::Begin { .. }, Answer::Fenced) if self.is_zombie => self.die(scene),
            (Request::Begin { seen: Some(_), .. }, Answer::Fenced) => {
                self.identity = None;
                work.tasks.push_front(Task::Begin);
            }
            (Request::Recall { name }, Answer::Position(found)) => {
                scene.record(Event::Recalled { cursor: name as Cursor, found: found.map(|found| found.staged_by) });
                (work.recalled, work.position) = (found, found.map_or(0, |found| found.offset));
            }
            (Request::Read { partition, from, .. }, Answer::Page(page)) => {
                page.record(scene, partition, from, Some(transaction));
                work.position = page.next;
            }
            (Request::Publish { writer, partition, mut batches }, Answer::Stored(offsets)) => {
                batches
                    .drain(..offsets.len())
                    .zip(offsets)
                    .for_each(|(batch, offset)| batch.track_stored(scene, offset));
                if !batches.is_empty() {
                    self.caller.call(scene, Request::Publish { writer, partition, batches }, 0);
                }
            }
            (Request::Join { .. } | Request::JoinGroup { .. } | Request::Stage { .. }, Answer::Done) => {}
            (Request::End { commits, .. }, answer @ (Answer::Done | Answer::Granted(_))) => {
                scene.record(if commits { Event::Committed(transaction) } else { Event::Aborted(transaction) });
                scene.world.sightings.saw(if commits { "transaction committed" } else { "transaction aborted" });
                self.commit_count += usize::from(commits);
                if let Answer::Granted(identity) = answer {
                    self.grant(scene, identity);
                }
            }
            // A fenced commit stays in doubt, because an earlier copy may have committed.
            (Request::End { commits, .. }, answer @ (Answer::Fenced | Answer::InvalidState)) => {
                if !commits || matches!(answer, Answer::InvalidState) {
                    scene.record(Event::Aborted(transaction));
                }
                work.tasks = [Task::Begin].into();
            }
            (
                Request::Join { .. } | Request::JoinGroup { .. } | Request::Publish { .. } | Request::Stage { .. },
                Answer::Fenced | Answer::InvalidState,
            ) => self.abort(true),
            (request, answer) => return Err(format!("unexpected {answer:?} to {request:?}")),
        }
        Ok(())
    }
}
