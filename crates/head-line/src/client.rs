// SPDX-License-Identifier: Apache-2.0
//! One client's machine: requests become requests and commands, and events become answers.
//! A call has at most one command in flight, so its id serves as the request id. Topics are used through partition 0.

use crate::Line;
use crate::errors::named;
use crate::wire::{Request, Verb};
use contract::login::{self, DriverReply, DriverRequest, Mechanism, Proof, Secret};
use contract::{CallId, Close, Event, Head, Machine, Part, Peer, Served, Session, Submission};
use kernel::api::command::{DeclareTopic, Isolation, Publish, Read, TopicSettings};
use kernel::{Catalog, Command, Ctx, Reply, api::reply::ReadReply, catalog::Placement};
use model::batch::{self, Header, NewRecord, Records};
use model::{Now, Offset, RequestId, TopicId, random::Random};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// `Ok(None)` keeps the call open. Any other outcome is the last answer of the call.
type Outcome = Result<Option<String>, String>;

pub struct Client {
    ctx: Arc<Ctx>,
    random: Random,
    calls_max: usize,
    is_logged_in: bool,
    is_established: bool,
    pub(crate) last_call: CallId,
    pub(crate) close: Option<Close>,
    state: State,
}

#[derive(Default)]
struct State {
    /// The API name and start time of each open call.
    calls: BTreeMap<CallId, (&'static str, u64)>,
    subscriptions: BTreeMap<CallId, Subscription>,
    /// The verb of the last call while that call waits for a verdict. Input pauses meanwhile.
    asking: Option<Verb>,
    driver_request: Option<DriverRequest>,
    commands: VecDeque<Submission>,
    in_flight: usize,
    answers: VecDeque<Part<String>>,
    served: VecDeque<Served>,
}

struct Subscription {
    ctx: Arc<Ctx>,
    at: Placement,
    from: Offset,
    is_due: bool,
    is_reading: bool,
}

impl Machine for Client {
    type Request = Request;
    type Answer = String;

    fn handle_request(&mut self, now: Now, catalog: &Catalog, call: CallId, request: Request) {
        if call <= std::mem::replace(&mut self.last_call, call) {
            self.close = Some(Close::Fault("call ids must increase".to_owned()));
            return;
        }
        let api = match request.verb {
            Verb::Auth { .. } | Verb::More { .. } => "AUTH",
            Verb::New { .. } => "NEW",
            Verb::Pub { .. } => "PUB",
            Verb::Sub { .. } => "SUB",
        };
        self.state.calls.insert(call, (api, now.mono_us));
        let outcome = self.authenticate(now, catalog, request);
        self.settle(now, call, outcome);
    }

    fn handle_cancel(&mut self, _now: Now, call: CallId) {
        self.state.calls.remove(&call);
        self.state.subscriptions.remove(&call);
        self.state.answers.retain(|part| part.call != call);
    }

    fn poll_answer(&mut self) -> Option<Part<String>> {
        self.state.answers.pop_front()
    }
}

impl Session for Client {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match event {
            Event::DriverReply(verdict) => {
                let outcome = self.handle_driver_reply(now, catalog, verdict);
                self.settle(now, self.last_call, outcome);
            }
            Event::Reply(RequestId(call), reply) => {
                self.state.in_flight -= 1;
                let outcome = match reply {
                    Reply::Declared(result) => result.map(|_| Some("OK".to_owned())).map_err(named),
                    Reply::Published(result) => {
                        result.map(|at| Some(format!("OK {}", at.base_offset.0))).map_err(named)
                    }
                    Reply::Read(read) => read.map_err(named).and_then(|read| self.deliver(catalog, CallId(call), read)),
                    _ => Err("UnexpectedReply".to_owned()),
                };
                self.settle(now, CallId(call), outcome);
            }
            Event::Wake(_) | Event::ShardLost(_) => {
                self.state.subscriptions.values_mut().for_each(|subscription| subscription.is_due = true)
            }
            Event::Access(Ok(ctx)) => self.ctx = ctx,
            Event::Access(Err(revocation)) => self.close = Some(Close::Fault(named(revocation))),
            Event::Disconnect(reason) => self.close = Some(Close::Fault(reason.to_string())),
            Event::Records(_) | Event::Notice(_) | Event::Certificate(_) | Event::MemoryPressure => {}
        }
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.state.driver_request.take()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.state.commands.pop_front().or_else(|| self.next_read()).inspect(|_| self.state.in_flight += 1)
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.state.served.pop_front()
    }

    fn poll_close(&self) -> Option<Close> {
        self.close.clone()
    }

    fn wants_input(&self) -> bool {
        let backlog = self.state.commands.len() + self.state.in_flight + self.state.answers.len();
        self.close.is_none() && self.state.asking.is_none() && backlog < self.calls_max
    }

    fn is_established(&self) -> bool {
        self.is_established
    }

    fn held_bytes(&self) -> usize {
        self.state.answers.iter().map(|part| part.answer.len()).sum()
    }
}

impl Client {
    pub(crate) fn new(peer: &Peer, calls_max: usize) -> Client {
        let ctx = Arc::new(peer.anonymous());
        let random = Random::new(peer.seed);
        let state = State::default();
        let is_logged_in = false;
        let is_established = false;
        Client { ctx, random, calls_max, is_logged_in, is_established, last_call: CallId(0), close: None, state }
    }

    fn authenticate(&mut self, now: Now, catalog: &Catalog, Request { signer, verb }: Request) -> Outcome {
        self.state.driver_request = Some(match (&verb, signer) {
            _ if self.state.calls.len() > self.calls_max => return Err("TooManyCalls".to_owned()),
            (Verb::Auth { mechanism, message }, _) => {
                let mechanism = Mechanism::named(mechanism).ok_or("UnknownMechanism")?;
                DriverRequest::Login(Proof::Sasl { mechanism, message: Secret(message.clone().into()) })
            }
            (Verb::More { message }, _) => DriverRequest::Respond(Secret(message.clone().into())),
            (_, Some((user, password))) => {
                let proof = Proof::Password { user: user.into(), password: Secret(password.into()) };
                DriverRequest::Request { proof, namespace: None }
            }
            (_, None) if self.is_logged_in => return self.start(now, catalog, self.ctx.clone(), verb),
            (_, None) => return Err("Credentials".to_owned()),
        });
        self.state.asking = Some(verb);
        Ok(None)
    }

    fn handle_driver_reply(&mut self, now: Now, catalog: &Catalog, verdict: DriverReply) -> Outcome {
        // The client may have cancelled the call.
        let verb = self.state.asking.take().filter(|_| self.state.calls.contains_key(&self.last_call));
        match (verdict, verb.ok_or("Cancelled")?) {
            (DriverReply::Challenge(challenge), _) => {
                Ok(Some(format!("MORE {}", String::from_utf8_lossy(&challenge.0))))
            }
            // This head does not end a session when a token expires, and edits no users.
            (
                DriverReply::LoggedIn { expires_at_ms: Some(_), .. }
                | DriverReply::Edited(_)
                | DriverReply::Redriven(_)
                | DriverReply::Verified(_)
                | DriverReply::Sns(_),
                _,
            ) => Err("Unsupported".into()),
            (DriverReply::LoggedIn { message, .. }, verb) => {
                let answer = format!("HELLO {}", message.0.escape_ascii());
                self.state.answers.push_back(Part { call: self.last_call, answer, is_last: false });
                (self.state.driver_request, self.state.asking) =
                    (Some(DriverRequest::Enter { namespace: None }), Some(verb));
                Ok(None)
            }
            (DriverReply::Granted(ctx), verb) => self.start(now, catalog, ctx, verb),
            (DriverReply::Refused(refusal), _) => Err(named(refusal)),
        }
    }

    /// Carries out the last call. The catalog and the kernel check the rights in `ctx`.
    fn start(&mut self, now: Now, catalog: &Catalog, ctx: Arc<Ctx>, verb: Verb) -> Outcome {
        self.is_established = true;
        let find = |name: &str| catalog.by_name(&ctx, name)?.partitions.first().copied();
        let (shard, command) = match verb {
            Verb::Auth { .. } | Verb::More { .. } => {
                (self.ctx, self.is_logged_in) = (ctx, true);
                return Ok(Some("OK".to_owned()));
            }
            Verb::New { topic: name } => {
                let topic = TopicId::from_random(self.random.bytes());
                let settings = TopicSettings::default();
                let new = DeclareTopic { topic, name: name.into(), partition_count: 1, settings, validate_only: false };
                (catalog.home_shard(ctx.namespace), Command::DeclareTopic(new))
            }
            Verb::Pub { topic, text } => {
                let Placement { shard, partition, .. } = find(&topic).ok_or("NotFound")?;
                let origin = Line::PROTOCOL.origin;
                let value = Some(text.into());
                let record = NewRecord { timestamp_ms: now.wall_ms as i64, key: None, value, headers: Vec::new() };
                let batch = batch::build(&[record], origin.numbering());
                let leader_epoch = None;
                let publish = Publish {
                    partition,
                    leader_epoch,
                    batch,
                    has_keys: false,
                    origin,
                    feeds_queues: true,
                    needs_sync: false,
                    transaction: None,
                };
                (shard, Command::Publish(publish))
            }
            Verb::Sub { topic, offset } => {
                let at = find(&topic).ok_or("NotFound")?;
                let subscription = Subscription { ctx, at, from: Offset(offset), is_due: true, is_reading: false };
                self.state.subscriptions.insert(self.last_call, subscription);
                return Ok(None);
            }
        };
        self.state.commands.push_back(Submission { shard, ctx, request_id: RequestId(self.last_call.0), command });
        Ok(None)
    }

    /// Reads only after the client has taken all answers, so a slow subscriber cannot fill the broker's memory.
    fn next_read(&mut self) -> Option<Submission> {
        let is_idle = self.state.answers.is_empty() && self.close.is_none();
        let (call, due) =
            self.state.subscriptions.iter_mut().find(|(_, one)| is_idle && one.is_due && !one.is_reading)?;
        (due.is_due, due.is_reading) = (false, true);
        let Placement { shard, partition, .. } = due.at;
        let isolation = Isolation::Committed;
        let read = Read { partition, from: due.from, bytes_max: 16_384, isolation, leader_epoch: None, watch: Some(0) };
        Some(Submission { shard, ctx: due.ctx.clone(), request_id: RequestId(call.0), command: Command::Read(read) })
    }

    fn deliver(&mut self, catalog: &Catalog, call: CallId, read: ReadReply) -> Outcome {
        let subscription = self.state.subscriptions.get_mut(&call).ok_or("Cancelled")?;
        subscription.is_reading = false;
        subscription.is_due |= read.next > subscription.from;
        let renewed = login::renew(&subscription.ctx, &catalog.access).map_err(named)?;
        if std::mem::replace(&mut subscription.ctx, renewed) != subscription.ctx {
            // The user's rights have changed, so the kernel must authorize the read again.
            return Ok(None);
        }
        for mut chunk in read.chunks {
            while let Some(header) = Header::read(&chunk).filter(|header| header.bytes <= chunk.len()) {
                let records = batch::inflate(&chunk.split_to(header.bytes), &header).map_err(named)?;
                for record in Records::of(&records, &header) {
                    let record = record.map_err(named)?;
                    let offset = header.base_offset.plus(record.offset_delta as u64);
                    if offset >= subscription.from {
                        let answer = format!("MSG {} {}", offset.0, record.value.unwrap_or_default().escape_ascii());
                        self.state.answers.push_back(Part { call, answer, is_last: false });
                    }
                }
            }
        }
        subscription.from = subscription.from.max(read.next);
        Ok(None)
    }

    fn settle(&mut self, now: Now, call: CallId, outcome: Outcome) {
        let Some(last) = outcome.transpose() else { return };
        let Some((api, began_us)) = self.state.calls.remove(&call) else { return };
        self.state.subscriptions.remove(&call);
        let error_code = last.is_err().into();
        let took_us = now.mono_us.saturating_sub(began_us);
        self.state.served.push_back(Served { api, error_code, count: 1, took_us });
        let answer = last.unwrap_or_else(|why| format!("ERR {why}"));
        self.state.answers.push_back(Part { call, answer, is_last: true });
    }
}
