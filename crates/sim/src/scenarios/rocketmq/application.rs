// SPDX-License-Identifier: Apache-2.0
//! One application that produces and consumes over one connection at a time.
//!
//! Owns: the tasks, and their repetition after a failure. Must not know: the wire formats, or the guarantees.
//!
//! A consumer acknowledges a message, changes the message's invisible time first, or abandons the message. Receipts
//! outlive connections. A producer leaves a lost commit to the broker's check.

use super::judge::{Judge, LeaseId, Poll};
use crate::actors::rocketmq::{Answer, Delivery, Group, Grpc, Heard, Kind, Remoting, Request, Wire};
use crate::calls::BothLayers;
use crate::network::Arrival;
use crate::rng::Rng;
use crate::scenarios::crowd::{self, Client, backoff_us, message_in, payload};
use crate::scenarios::drive::Checked;
use head_rocketmq::RocketMq;
use head_rocketmq::remoting::wire::Encoding;
use std::collections::BTreeMap;

type Scene = crowd::Scene<Application>;

/// Long enough for a full answer and its acknowledgements on the slowest link.
const DRAINING_INVISIBLE_MS: u64 = 3_000;

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Remoting { encoding: Encoding, queue_count: usize },
    Grpc,
}

#[derive(Clone, Copy, Debug)]
pub struct Profile {
    pub protocol: Protocol,
    pub group: Group,
    pub count_max: u32,
    pub invisible_ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Send {
        intent: Intent,
        bytes: usize,
    },
    /// The connection breaks. The broker does not notice a silent break.
    Cut {
        is_silent: bool,
    },
}

/// A producer's plan for one message.
#[derive(Clone, Copy, Debug)]
pub enum Intent {
    Plain,
    Fifo { message_group: u64 },
    Timer { delay_ms: u64, recalls: bool },
    Half { commits: bool, awaits_check: bool },
}

/// A request to make, with the facts that its answer needs.
#[derive(Debug)]
enum Task {
    Administer(Request),
    Join,
    Send { message: usize, kind: Kind, intent: Intent, bytes: usize },
    Decide { message: usize, handle: String },
    Recall { message: usize, handle: String },
    Receive { invisible_ms: u64 },
    Change { held: Held, invisible_ms: u64 },
    Ack(Held),
}

#[derive(Debug)]
struct Held {
    lease: LeaseId,
    receipt: String,
    /// The life of the process that granted the lease.
    life: u64,
}

pub struct Application {
    number: usize,
    profile: Profile,
    rng: Rng,
    connection: Option<(u64, Box<dyn Wire>)>,
    /// The waiting tasks, by monotonic due time and call number.
    planned: BTreeMap<(u64, u64), Task>,
    /// The tasks that await an answer, each with the wall-clock time of its request.
    open: BTreeMap<u64, (Task, u64)>,
    last_call: u64,
    failures: u32,
    is_draining: bool,
}

impl Client for Application {
    type Head = BothLayers<RocketMq>;
    type Judge = Judge;
    type Action = Action;

    fn perform(&mut self, scene: &mut Scene, action: Action) {
        let now = scene.world.clock.now();
        match action {
            Action::Send { intent, bytes } => {
                let (kind, is_wanted) = match intent {
                    Intent::Plain => (Kind::Plain, true),
                    Intent::Fifo { message_group } => (Kind::Fifo { message_group }, true),
                    Intent::Timer { delay_ms, recalls } => (Kind::Timer { due_ms: now.wall_ms + delay_ms }, !recalls),
                    Intent::Half { commits, .. } => (Kind::Half, commits),
                };
                let message = scene.judge.sending(kind, is_wanted, now.wall_ms);
                self.plan(now.mono_us, Task::Send { message, kind, intent, bytes });
            }
            Action::Cut { is_silent } => {
                if let Some((link, _)) = self.connection {
                    scene.service.cut(&mut scene.world, link, is_silent, true);
                }
                self.lose_connection(scene);
            }
        }
    }

    fn act(&mut self, scene: &mut Scene) -> Result<bool, String> {
        let mut busy = self.hear(scene)?;
        let now = scene.world.clock.now();
        if self.connection.is_none() {
            self.connect(scene);
        }
        while let Some(entry) = self.planned.first_entry().filter(|entry| entry.key().0 <= now.mono_us)
            && let Some((link, wire)) = &mut self.connection
        {
            let ((_, call), task) = entry.remove_entry();
            scene.world.clock.record(
                63,
                [*link, call, 0],
                format_args!("client {} calls {call}: {task:?}", self.number),
            );
            let request = task.start(&self.profile, &mut scene.judge, now.wall_ms)?;
            scene.service.send(&scene.world, *link, wire.write(call, request));
            self.open.insert(call, (task, now.wall_ms));
            busy = true;
        }
        Ok(busy)
    }

    fn dues_us(&self) -> impl Iterator<Item = u64> {
        self.planned.keys().next().map(|(due_us, _)| *due_us).into_iter()
    }

    fn lose_connection(&mut self, scene: &mut Scene) {
        let Some((link, _)) = self.connection.take() else { return };
        scene.service.forget(&scene.world, link, self.number);
        std::mem::take(&mut self.open).into_values().for_each(|(task, _)| self.failed(scene, task));
        self.planned.retain(|_, task| !matches!(task, Task::Join));
    }
}

impl Application {
    pub fn new(seed: u64, number: usize, profile: Profile) -> Application {
        let rng = Rng::of(seed, 2000 + number as u64);
        let planned = BTreeMap::new();
        let open = BTreeMap::new();
        Application {
            number,
            profile,
            rng,
            connection: None,
            planned,
            open,
            last_call: 0,
            failures: 0,
            is_draining: false,
        }
    }

    /// Repeats an operator's request until the request succeeds.
    pub fn administer(&mut self, request: Request) {
        self.plan(0, Task::Administer(request));
    }

    pub fn start_consuming(&mut self) {
        let invisible_ms = if self.is_draining { DRAINING_INVISIBLE_MS } else { self.profile.invisible_ms };
        self.plan(0, Task::Receive { invisible_ms });
    }

    /// Acknowledges every further message at once.
    pub fn start_draining(&mut self) {
        self.is_draining = true;
    }

    /// Fails until only the poll remains.
    pub fn check_idle(&self) -> Checked {
        let mut tasks = self.planned.values().chain(self.open.values().map(|(task, _)| task));
        let unfinished = tasks.find(|task| !matches!(task, Task::Receive { .. }));
        unfinished.map_or(Ok(()), |task| Err(format!("client {} has not finished {task:?}", self.number)))
    }

    fn plan(&mut self, due_us: u64, task: Task) {
        self.last_call += 1;
        self.planned.insert((due_us, self.last_call), task);
    }

    /// Plans a task after a pause that is mostly short, and sometimes outlasts a lease.
    fn plan_soon(&mut self, scene: &Scene, task: Task) {
        let pause_us = if self.is_draining { 0 } else { self.rng.magnitude(10) * 1000 };
        self.plan(scene.world.clock.us() + pause_us, task);
    }

    fn connect(&mut self, scene: &mut Scene) {
        let client_id = format!("client-{}", self.number);
        let wire: Box<dyn Wire> = match self.profile.protocol {
            Protocol::Remoting { encoding, queue_count } => Box::new(Remoting::new(client_id, encoding, queue_count)),
            Protocol::Grpc => Box::new(Grpc::new(client_id)),
        };
        self.connection = Some((scene.service.open(&scene.world, self.number), wire));
        self.plan(0, Task::Join);
    }

    fn hear(&mut self, scene: &mut Scene) -> Result<bool, String> {
        let mut busy = false;
        while let Some((link, wire)) = &mut self.connection
            && let Some(arrival) = scene.service.arrived(scene.world.clock.us(), *link)
        {
            busy = true;
            match arrival {
                Arrival::Bytes(bytes) => {
                    wire.read(&bytes)?.into_iter().try_for_each(|heard| self.heard(scene, heard))?
                }
                Arrival::End => self.lose_connection(scene),
            }
        }
        Ok(busy)
    }

    fn heard(&mut self, scene: &mut Scene, heard: Heard) -> Checked {
        scene.world.clock.record(
            64,
            [self.number as u64, 0, 0],
            format_args!("client {} hears {heard:?}", self.number),
        );
        match heard {
            Heard::Check { body, handle } => {
                scene.world.sightings.saw("transaction checked");
                self.plan_soon(scene, Task::Decide { message: message_in(&body)?, handle });
                Ok(())
            }
            Heard::Answer { call, answer } => {
                let (task, asked_ms) = self.open.remove(&call).ok_or("a request got two answers")?;
                self.failures = if matches!(answer, Answer::Unknown(_)) { self.failures + 1 } else { 0 };
                self.answered(scene, task, asked_ms, answer)
            }
        }
    }

    fn answered(&mut self, scene: &mut Scene, task: Task, asked_ms: u64, answer: Answer) -> Checked {
        let now_ms = scene.world.clock.now().wall_ms;
        match (task, answer) {
            (task, Answer::Unknown(_)) => self.failed(scene, task),
            (Task::Administer(_) | Task::Join | Task::Decide { .. }, Answer::Done(_)) => {}
            (Task::Send { message, intent, .. }, Answer::Done(handle)) => {
                scene.judge.confirmed(message);
                match intent {
                    Intent::Timer { recalls: true, .. } => self.plan_soon(scene, Task::Recall { message, handle }),
                    Intent::Half { awaits_check: false, .. } => self.plan_soon(scene, Task::Decide { message, handle }),
                    _ => {}
                }
            }
            (Task::Recall { message, .. }, Answer::Done(_)) => {
                scene.world.sightings.saw_if(scene.judge.recalled(message, now_ms), "timer recalled");
            }
            (Task::Receive { invisible_ms }, Answer::Messages(deliveries)) => {
                self.received(scene, Poll { group: self.profile.group, asked_ms, invisible_ms }, deliveries)?;
                self.start_consuming();
            }
            (Task::Change { held, invisible_ms }, Answer::Done(receipt)) => {
                scene.world.sightings.saw("invisible time changed");
                scene.judge.changed(held.lease, asked_ms + invisible_ms)?;
                let pause_us = self.rng.below(invisible_ms * 1_200);
                self.plan(scene.world.clock.us() + pause_us, Task::Ack(Held { receipt, ..held }));
            }
            (Task::Ack(held), Answer::Done(_)) => {
                let has_restarted = held.life != scene.world.lives();
                scene.world.sightings.saw_if(has_restarted, "receipt accepted after a restart");
                scene.judge.acknowledged(held.lease, now_ms)?;
            }
            (Task::Ack(held) | Task::Change { held, .. }, Answer::Stale) => {
                scene.world.sightings.saw("stale receipt refused");
                scene.judge.refused(held.lease, now_ms)?;
            }
            (task, answer) => return Err(format!("an answer does not fit its request: {answer:?} to {task:?}")),
        }
        Ok(())
    }

    fn received(&mut self, scene: &mut Scene, poll: Poll, deliveries: Vec<Delivery>) -> Checked {
        let mut leases = Vec::new();
        for delivery in deliveries {
            scene.world.sightings.saw_if(delivery.attempt > 1, "record leased again");
            let lease = scene.judge.leased(poll, &delivery, &leases, scene.world.clock.now().wall_ms)?;
            leases.push(lease);
            let held = Held { lease, receipt: delivery.receipt, life: scene.world.lives() };
            let invisible_ms = self.rng.pick(&[10, 300, 2_000]);
            match self.rng.below(100) {
                0..10 if !self.is_draining => {}
                10..25 if !self.is_draining => self.plan_soon(scene, Task::Change { held, invisible_ms }),
                _ => self.plan_soon(scene, Task::Ack(held)),
            }
        }
        Ok(())
    }

    /// The task's outcome is unknown.
    fn failed(&mut self, scene: &mut Scene, task: Task) {
        let next = match task {
            Task::Send { .. } | Task::Decide { .. } | Task::Recall { .. } => return,
            Task::Administer(_) | Task::Join | Task::Receive { .. } => task,
            Task::Change { held, .. } => Task::Ack(held),
            Task::Ack(held) => {
                scene.judge.perhaps_acknowledged(held.lease);
                Task::Ack(held)
            }
        };
        self.plan(scene.world.clock.us() + backoff_us(self.failures), next);
    }
}

impl Task {
    /// Builds the request, and tells the judge that the request may take effect from now on.
    fn start(&self, profile: &Profile, judge: &mut Judge, now_ms: u64) -> Result<Request, String> {
        let Profile { group, count_max, .. } = *profile;
        Ok(match *self {
            Task::Administer(ref request) => request.clone(),
            Task::Join => Request::Join,
            Task::Send { message, kind, bytes, .. } => {
                Request::Send { message, kind, body: payload(message, bytes).into() }
            }
            Task::Decide { message, ref handle } => {
                Request::EndTransaction { message, handle: handle.clone(), commits: judge.deciding(message, now_ms)? }
            }
            Task::Recall { ref handle, .. } => Request::Recall { handle: handle.clone() },
            Task::Receive { invisible_ms } => Request::Receive { group, count_max, invisible_ms },
            Task::Change { ref held, invisible_ms } => {
                judge.changing(held.lease, now_ms + invisible_ms);
                Request::ChangeInvisible { group, receipt: held.receipt.clone(), invisible_ms }
            }
            Task::Ack(ref held) => {
                judge.acknowledging(held.lease, now_ms);
                Request::Ack { group, receipt: held.receipt.clone() }
            }
        })
    }
}
