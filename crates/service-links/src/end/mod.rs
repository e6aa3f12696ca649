// SPDX-License-Identifier: Apache-2.0
//! One end of a connection between two sites.
//!
//! Owns: the stages of a connection, its deadlines, and its last words. Must not know: sockets, TLS or backoff.
//!
//! ```text
//! greeting -> reporter   reports to the coordinator, and learns of orders
//!             sender     makes calls; for a mirror, only at the primary site
//!             receiver   answers the other end's calls
//!             verifier   compares both sites on request
//!             reader     answers the queries of the other end's verifier
//! ```
//! The two ends differ only in the greeting. Any fault ends the connection, and the dialling site's runner dials again.
//! An end keeps nothing that must survive: each connection begins by asking what the other site has.

pub(crate) mod bundle;
pub(crate) mod exchange;
mod greeting;
pub(crate) mod link_task;
mod reporter;

use crate::definitions::Link;
use crate::report::{PARTS_MAX, Report, harmless, quoted};
use crate::requests::{Change, Request};
use crate::wire::{Evidence, FRAME_BYTES_MAX, Frame, GREETING_BYTES_MAX, Pulse, Purpose, RECONNECT_VERSION, Site};
use crate::{copy, mirror, verifier};
use bytes::{Bytes, BytesMut};
use contract::login::{self, DriverRequest, Revocation};
use contract::memory::ClientMemory;
use contract::tasks::{Shared, TaskId, Tasks};
use contract::view::{self, ClientView};
use contract::{Close, Event, Peer, RequestIds, Served, Session, Stream, Submission};
use greeting::Opened;
use kernel::{Catalog, Ctx};
use link_task::{CHANGED, Common, Halt, LinkTask};
use model::Now;
use reporter::Pulses;
use std::convert::Infallible;
use std::sync::Arc;

/// An end closes a connection on which nothing has arrived for this long. A pulse leaves every second.
const SILENCE_MS_MAX: u64 = 15_000;
/// The work of one frame, beside its bytes.
const FRAME_WORK_BYTES: usize = 1024;

/// One site's side of a mirror or of a copy.
pub struct End {
    ctx: Arc<Ctx>,
    tasks: Tasks<Done>,
    common: Shared<Common>,
    memory: ClientMemory,
    stage: Stage,
    /// The task that waits for the driver's verdict.
    asking: Option<TaskId>,
    /// The monotonic time of the last input, or the end of a pause that the driver has caused.
    last_seen_us: u64,
    /// False until the driver has shown a catalog. The greeting needs one, so an end first asks for a timeout.
    has_catalog: bool,
    view: ClientView,
    close: Option<Close>,
}

enum Stage {
    Greeting,
    Open(Pulses),
}

/// The result of a task.
enum Done {
    Opened(Opened),
    Ended(Ending),
}

/// The reason for the end of a connection, as a sentence without its full stop.
enum Ending {
    /// An operator of this site has asked for the end.
    Asked(String),
    Reconnect(String),
    Fault(String),
}

impl End {
    /// The end of a connection that this site has dialled. `ctx` is the link's local user in the link's namespace.
    pub fn dial(peer: &Peer, site: Site, ctx: Arc<Ctx>, link: Link, password: Option<String>) -> End {
        let mut end = End::new(peer, ctx);
        end.common.lock().link = Some(link.clone());
        end.spawn(|link_task| async move {
            Done::of_greeting(greeting::dial(link_task, site, link, password).await.map_err(Halt::Fault))
        });
        end
    }

    /// The end of a connection that another site has dialled. The end asks the driver for the login.
    pub fn accept(peer: &Peer, site: Site) -> End {
        let mut end = End::new(peer, Arc::new(peer.anonymous()));
        end.spawn(|link| async move { Done::of_greeting(greeting::accept(link, site).await) });
        end
    }

    fn new(peer: &Peer, ctx: Arc<Ctx>) -> End {
        End {
            common: Shared::new(Common::new(ctx.clone())),
            ctx,
            tasks: Tasks::new(peer.seed, peer.now),
            memory: peer.memory.clone(),
            stage: Stage::Greeting,
            asking: None,
            last_seen_us: peer.now.mono_us,
            has_catalog: false,
            view: ClientView::default(),
            close: None,
        }
    }

    fn spawn<F: Future<Output = Done> + Send + 'static>(&mut self, start: impl FnOnce(LinkTask) -> F) {
        let common = self.common.clone();
        let memory = self.memory.clone();
        self.tasks.spawn(self.ctx.clone(), |task| start(LinkTask { task, common, memory }));
    }

    fn open(&mut self, Opened { sites, purpose }: Opened) {
        self.stage = Stage::Open(Pulses::default());
        self.view.software = view::software("polylog", &sites.other.version);
        self.view.name = self.common.lock().link.as_ref().map(|link| link.definition.name.clone()).unwrap_or_default();
        let reported_sites = sites.clone();
        let reported = purpose.clone();
        self.spawn(|link_task| async move { Done::Ended(reporter::run(link_task, reported_sites, reported).await) });
        let reader = |link_task| verifier::Reader::new(link_task, &sites, purpose.clone());
        self.spawn(|link_task| {
            let reader = reader(link_task);
            async move { match verifier::run(reader).await {} }
        });
        self.spawn(|link_task| {
            let reader = reader(link_task);
            async move { match reader.serve().await {} }
        });
        let senders_sites = sites.clone();
        match purpose {
            Purpose::Mirror(mirroring) => {
                self.spawn(
                    |link_task| async move { Done::of(mirror::conduct(link_task, senders_sites, mirroring).await) },
                );
                self.spawn(|link_task| async move { Done::of(mirror::receive(link_task, sites).await) });
            }
            Purpose::Copy(copying) => {
                self.common.lock().phase = link_task::Phase::Working;
                if copying.direction.sends() {
                    let copying = copying.clone();
                    self.spawn(
                        |link_task| async move { Done::of(copy::send(link_task, senders_sites, copying).await) },
                    );
                }
                self.spawn(|link_task| async move { Done::of(copy::receive(link_task, sites, copying).await) });
            }
        }
    }

    fn observe(&mut self, now: Now, catalog: &Catalog) {
        self.tasks.observe(now, catalog);
        self.has_catalog = true;
    }

    /// Runs the tasks until all of them wait.
    fn run(&mut self) {
        while self.close.is_none()
            && let Some((_, done)) = self.tasks.poll_done()
        {
            match done {
                Done::Opened(opened) => self.open(opened),
                Done::Ended(ending) => self.end(ending),
            }
        }
        let common = &mut *self.common.lock();
        if !Arc::ptr_eq(&self.ctx, &common.ctx) {
            self.ctx = common.ctx.clone();
        }
        if let (Stage::Open(pulses), None) = (&mut self.stage, &self.close) {
            pulses.send_if_due(self.tasks.now(), common);
        }
    }

    /// Tells the other end the reason, and closes.
    fn end(&mut self, ending: Ending) {
        if self.close.is_none() {
            let (Ending::Asked(why) | Ending::Reconnect(why) | Ending::Fault(why)) = &ending;
            let mut common = self.common.lock();
            let knows_reconnect = common.version >= RECONNECT_VERSION;
            let is_planned = !matches!(ending, Ending::Fault(_));
            let last = if is_planned && knows_reconnect { Frame::Reconnect } else { Frame::Bye };
            common.exchange.send_last(&last(why.clone()));
            self.close = Some(match ending {
                Ending::Asked(_) => Close::Done,
                Ending::Reconnect(why) => Close::Reconnect(why),
                Ending::Fault(why) => Close::Fault(why),
            });
        }
    }

    fn handle_frame(&mut self, frame: Frame, memory_bytes: usize) -> Result<(), &'static str> {
        let common = &mut *self.common.lock();
        let now = self.tasks.now();
        // The accepting end learns the version from `Hello`, and may have to close before its `Welcome` tells it.
        let is_early_close = common.version == 0 && matches!(frame, Frame::Reconnect(_));
        let version = if is_early_close { common.offered_version } else { common.version };
        if frame.version_min() > version.max(1) {
            return Err("a frame of a later version");
        }
        match (frame, &self.stage) {
            (Frame::Reconnect(why), _) => self.close = Some(Close::Reconnect(quoted(why))),
            (Frame::Bye(why), _) => self.close = Some(Close::Fault(quoted(why))),
            (frame @ (Frame::Hello(_) | Frame::Welcome { .. } | Frame::Open(_)), Stage::Greeting)
                if common.greeting.is_none() =>
            {
                common.greeting = Some(frame);
            }
            // The dialling end is open before the accepting end has stored its twin.
            (Frame::Pulse(pulse), _) if !login::is_nobody(&common.ctx) => handle_pulse(now, common, pulse, None),
            (Frame::PulseWithEvidence(pulse, evidence), _) if !login::is_nobody(&common.ctx) => {
                handle_pulse(now, common, pulse, Some(evidence));
            }
            (Frame::Query(query), Stage::Open(_)) => common.verifier.handle_query(query, memory_bytes)?,
            (Frame::QueryResult(result), Stage::Open(_)) => common.verifier.handle_result(result)?,
            (Frame::Call(call), Stage::Open(_)) => common.exchange.handle_call(call, memory_bytes)?,
            (Frame::Answer(response), Stage::Open(_)) => {
                common.exchange.handle_answer(response, common.lane_count_max)?
            }
            _ => return Err("a frame out of its turn"),
        }
        Ok(())
    }

    fn silence_end_us(&self) -> u64 {
        self.last_seen_us.saturating_add(SILENCE_MS_MAX * 1000)
    }
}

impl Done {
    fn of_greeting(outcome: Result<Opened, Halt>) -> Done {
        outcome.map_or_else(|halt| Done::of(Err(halt)), Done::Opened)
    }

    fn of(Err(halt): Result<Infallible, Halt>) -> Done {
        Done::Ended(match halt {
            Halt::Fault(why) => Ending::Fault(why),
            Halt::Reconnect(why) => Ending::Reconnect(why),
            Halt::Outdated => Ending::Reconnect("the vhost has changed its role".to_owned()),
        })
    }
}

impl Stream for End {
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        self.observe(now, catalog);
        self.last_seen_us = self.last_seen_us.max(now.mono_us);
        while self.close.is_none() && !self.memory.is_spent() {
            let is_greeting = matches!(self.stage, Stage::Greeting);
            let bytes_max = match self.stage {
                Stage::Greeting if login::is_nobody(&self.ctx) => GREETING_BYTES_MAX,
                // The text of a foreign protocol must not pass for a length.
                Stage::Greeting => 4 * crate::definitions::DEFINITION_BYTES_MAX,
                Stage::Open(_) => FRAME_BYTES_MAX,
            };
            let violation = match Frame::decode(input, bytes_max) {
                Ok(None) => break,
                Ok(Some((frame, memory_bytes))) => {
                    self.memory.spend(FRAME_WORK_BYTES + memory_bytes);
                    self.handle_frame(frame, memory_bytes)
                        .err()
                        .map(|violation| format!("the other site has sent {violation}"))
                }
                Err(violation) => Some(violation.to_string()),
            };
            match violation {
                Some(_) if is_greeting => self.end(Ending::Fault(greeting::UNAUTHENTICATED.to_owned())),
                Some(violation) => self.end(Ending::Fault(format!("{violation}; look for a proxy that changes bytes"))),
                None => self.tasks.handle_wake(CHANGED),
            }
            // The stage decides about the next frame. Later, the calls of one read share a sync.
            if is_greeting {
                self.run();
            }
        }
        self.run();
    }

    fn poll_output(&mut self, _now: Now) -> Option<Bytes> {
        let mut common = self.common.lock();
        let chunk = common.exchange.poll_output()?;
        let has_freed_capacity = common.exchange.is_between_frames();
        drop(common);
        if has_freed_capacity {
            self.tasks.handle_wake(CHANGED);
            self.run();
        }
        Some(chunk)
    }
}

impl Session for End {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.observe(now, catalog);
        match event {
            Event::Reply(request_id, reply) => self.tasks.handle_reply(request_id, reply),
            Event::Wake(partition) => {
                self.common.lock().woken.insert(partition);
                self.tasks.handle_wake(CHANGED);
            }
            Event::DriverReply(verdict) => {
                if let Some(task) = self.asking.take() {
                    self.tasks.handle_driver_reply(task, verdict);
                }
            }
            Event::Access(Ok(ctx)) => self.common.lock().ctx = ctx,
            Event::Access(Err(Revocation::UserDeleted)) => {
                self.end(Ending::Fault("the link's user was deleted".into()))
            }
            Event::Access(Err(Revocation::AccessWithdrawn | Revocation::Expired)) => {
                self.end(Ending::Fault("the link's user has lost its permission in the vhost".into()));
            }
            Event::Disconnect(reason) => self.end(Ending::Fault(reason.to_string())),
            // The shard has forgotten this end's watches and rounds.
            Event::ShardLost(shard) => self.end(Ending::Reconnect(format!("shard {} has changed its node", shard.0))),
            Event::Records(_) | Event::Notice(_) | Event::Certificate(_) | Event::MemoryPressure => {}
        }
        self.run();
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.observe(now, catalog);
        // The driver may stop reading while this end holds the other end's calls.
        if self.common.lock().exchange.open_bytes > 0 {
            self.last_seen_us = self.last_seen_us.max(now.mono_us);
        }
        if now.mono_us >= self.silence_end_us() {
            let seconds = SILENCE_MS_MAX / 1000;
            self.end(Ending::Fault(format!("the other site was silent for {seconds} s; check the network")));
        }
        self.run();
    }

    fn handle_stop(&mut self, _now: Now) -> bool {
        self.end(Ending::Asked("the node stops".to_owned()));
        true
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.last_seen_us = self.last_seen_us.max(until_us);
    }

    fn handle_end(&mut self) -> Vec<Submission> {
        let common = self.common.lock();
        let Some(link) = &common.link else { return Vec::new() };
        let report = match &self.close {
            Some(Close::Done) => Report::default(),
            Some(Close::Reconnect(why) | Close::Fault(why)) => Report::broken(why),
            None if matches!(self.stage, Stage::Greeting) => Report::broken(greeting::UNAUTHENTICATED),
            None => Report::broken("the connection to the other site broke"),
        };
        let change = Change::Report(Box::new(Report { counts: common.exchange.counts, ..report }));
        let command = Request::Run { name: link.definition.name.clone(), id: link.id, change }.command();
        let shard = self.tasks.catalog().home_shard(self.ctx.namespace);
        vec![Submission { shard, ctx: self.ctx.clone(), request_id: RequestIds::<()>::NONE, command }]
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        let (task, request) = self.tasks.poll_driver_request()?;
        self.asking = Some(task);
        Some(request)
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.tasks.poll_command().filter(|_| self.close.is_none())
    }

    fn poll_served(&mut self) -> Option<Served> {
        None
    }

    fn poll_timeout(&self) -> Option<u64> {
        let pulse_us = match &self.stage {
            _ if self.close.is_some() => return None,
            _ if !self.has_catalog => return Some(self.tasks.now().mono_us),
            Stage::Greeting => u64::MAX,
            Stage::Open(pulses) => pulses.due_us,
        };
        Some(self.tasks.poll_timeout().unwrap_or(u64::MAX).min(pulse_us).min(self.silence_end_us()))
    }

    fn poll_close(&self) -> Option<Close> {
        self.close.clone()
    }

    /// The credit bounds the input, so an end always reads. Answers and pulses therefore never wait behind calls.
    fn wants_input(&self) -> bool {
        self.close.is_none()
    }

    fn is_established(&self) -> bool {
        !login::is_nobody(&self.ctx)
    }

    fn view(&self) -> ClientView {
        self.view.clone()
    }

    fn client_id(&self) -> &str {
        &self.view.name
    }

    /// Reports are no messages.
    fn message_bytes(&self, _input: &[u8]) -> usize {
        0
    }

    fn arriving_bytes(&self) -> usize {
        self.common.lock().exchange.open_bytes
    }

    fn held_bytes(&self) -> usize {
        self.common.lock().exchange.unsent_bytes()
    }
}

fn handle_pulse(now: Now, common: &mut Common, mut pulse: Pulse, evidence: Option<Evidence>) {
    pulse.warning = pulse.warning.map(harmless);
    if let Some(sending) = &mut pulse.sending {
        sending.parts.truncate(PARTS_MAX);
        sending.parts.shrink_to_fit();
        sending.parts.iter_mut().for_each(|part| part.name = harmless(std::mem::take(&mut part.name)));
    }
    (common.theirs, common.theirs_us) = (Some(pulse), now.mono_us);
    common.their_evidence = evidence.map(|it| Evidence { blocker: it.blocker.map(harmless), ..it });
}
