// SPDX-License-Identifier: Apache-2.0
//! A connection and an operator, both driven until nothing moves after each step of a test.

use crate::Settings;
use crate::groups::GroupSettings;
use crate::grpc::messages::*;
use crate::grpc::{Metadata, Method, Session};
use crate::tasks::{Broker, Tasks};
use crate::test_shards::Shards;
use crate::topics::Shape;
use contract::grpc::{Framed, Request};
use contract::login::{self, Proof};
use contract::memory::ClientMemory;
use contract::{CallId, Event, Machine, Peer, Session as _};
use kernel::Ctx;
use kernel::auth::Principal;
use model::{ConnectionId, NamespaceId, Now};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const TOPIC: &str = "orders";
pub const GROUP: &str = "billing";
pub const INVISIBLE_MS: u64 = 10_000;
pub const PRODUCER: i32 = 1;
pub const PUSH_CONSUMER: i32 = 2;
pub const LITE_PUSH_CONSUMER: i32 = 5;
const OPERATOR: Ctx =
    Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };

/// The public fields apply to the next calls.
pub struct Client {
    memory: ClientMemory,
    pub id: &'static str,
    pub principal: Principal,
    pub timeout_ms: Option<u64>,
    shards: Shards,
    settings: Arc<Settings>,
    session: Session,
    operator: Tasks<()>,
    unread: BTreeMap<CallId, Framed>,
    open: BTreeSet<CallId>,
}

pub fn named(name: &str) -> Resource {
    Resource { name: name.to_owned(), ..Resource::default() }
}

pub fn message(body: &str) -> WireMessage {
    let message = WireMessage { topic: named(TOPIC), body: body.to_owned().into(), ..WireMessage::default() };
    with(message, |system| system.message_id = format!("id-{body}"))
}

pub fn with(mut message: WireMessage, change: impl FnOnce(&mut SystemProperties)) -> WireMessage {
    change(&mut message.system_properties);
    message
}

pub fn simple() -> ReceiveMessageRequest {
    ReceiveMessageRequest { auto_renew: false, invisible_duration: Some(Time::from_ms(INVISIBLE_MS)), ..push() }
}

pub fn push() -> ReceiveMessageRequest {
    let message_queue = QueueName { topic: named(TOPIC), id: -1 };
    ReceiveMessageRequest { group: named(GROUP), message_queue, batch_size: 32, auto_renew: true, ..Default::default() }
}

pub fn handle(message: &WireMessage) -> String {
    message.system_properties.receipt_handle().to_owned()
}

/// Lists bodies, each with its attempt after the first: `a b#2`.
pub fn shown(messages: &[WireMessage]) -> String {
    let show = |message: &WireMessage| match message.system_properties.delivery_attempt() {
        1 => message.body.escape_ascii().to_string(),
        attempt => format!("{}#{attempt}", message.body.escape_ascii()),
    };
    messages.iter().map(show).collect::<Vec<_>>().join(" ")
}

impl Client {
    /// Starts a broker with the topic [`TOPIC`].
    pub fn new(queue_count: u32, attributes: &'static str) -> Client {
        let shards = Shards::start();
        let settings = Arc::<Settings>::default();
        let peer = Peer::local(ConnectionId(2), 2, shards.now);
        let mut client = Client {
            id: "first",
            principal: Principal::Anonymous,
            timeout_ms: None,
            session: Session::new(settings.clone(), &peer),
            operator: Tasks::new(settings.clone(), ClientMemory::default(), 1, shards.now),
            memory: peer.memory,
            shards,
            settings,
            unread: BTreeMap::new(),
            open: BTreeSet::new(),
        };
        client.operate(async move |broker| {
            broker.put_topic(TOPIC, Shape::of_queues(queue_count), attributes).await.unwrap()
        });
        client
    }

    pub fn operate<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(Broker) -> F) {
        self.operator.spawn(Arc::new(OPERATOR), task);
        self.settle();
    }

    pub fn is_operating(&self) -> bool {
        self.operator.count() > 0
    }

    pub fn put_group(&mut self, settings: GroupSettings) {
        self.operate(async |broker| broker.put_group(GROUP, settings).await.unwrap());
    }

    pub fn topic_names(&self) -> Vec<Arc<str>> {
        self.shards.kernel.catalog.topics(&OPERATOR).map(|topic| topic.name.clone()).collect()
    }

    pub fn charged_bytes(&self) -> usize {
        self.memory.bytes()
    }

    pub fn now(&self) -> Now {
        self.shards.now
    }

    /// Reconnects if the broker closes the idle connection.
    pub fn pass_ms(&mut self, ms: u64) {
        let until_us = self.now().mono_us_after_ms(ms);
        while self.now().mono_us < until_us {
            self.shards.advance(self.session.poll_timeout().unwrap_or(u64::MAX).min(until_us));
            self.settle();
            if self.session.poll_close().is_some() {
                self.reconnect();
            }
        }
    }

    pub fn reconnect(&mut self) {
        self.session.handle_end().into_iter().for_each(|submission| self.shards.submit(submission));
        let number = self.session.ctx().connection.0 + 1;
        let peer = Peer { memory: self.memory.clone(), ..Peer::local(ConnectionId(number), number, self.now()) };
        self.session = Session::new(self.settings.clone(), &peer);
        self.settle();
    }

    pub fn restart(&mut self) {
        self.session.handle_stop(self.now());
        self.reconnect();
        self.shards.restart();
    }

    pub fn start(&mut self, method: Method, request: &impl Message) -> CallId {
        self.start_raw(method, request.encode_to_vec())
    }

    pub fn start_raw(&mut self, method: Method, request: Vec<u8>) -> CallId {
        let call = self.open(method);
        self.request(call, [Request::Message(request.into()), Request::End]);
        call
    }

    pub fn write(&mut self, stream: CallId, command: &TelemetryCommand) {
        self.request(stream, [Request::Message(command.encode_to_vec().into())]);
    }

    pub fn cancel(&mut self, call: CallId) {
        self.session.handle_cancel(self.now(), call);
        self.settle();
    }

    pub fn is_open(&self, call: CallId) -> bool {
        self.open.contains(&call)
    }

    pub fn answers<M: Message + Default>(&mut self, call: CallId) -> Vec<M> {
        let unread = self.unread.get_mut(&call).unwrap();
        std::iter::from_fn(|| unread.pop().unwrap()).map(|bytes| M::decode(bytes).unwrap()).collect()
    }

    pub fn command(&mut self, stream: CallId) -> TelemetryCommand {
        self.answers(stream).remove(0)
    }

    pub fn call<M: Message + Default>(&mut self, method: Method, request: &impl Message) -> M {
        let call = self.start(method, request);
        self.answers(call).remove(0)
    }

    pub fn status(&mut self, method: Method, request: &impl Message) -> Status {
        self.call::<StatusResponse>(method, request).status
    }

    /// Opens a telemetry stream and exchanges the settings.
    pub fn join(&mut self, client_type: i32) -> CallId {
        let subscriptions = vec![SubscriptionEntry { topic: named(TOPIC), ..Default::default() }];
        let settings = Some(ClientSettings {
            client_type: Some(client_type),
            publishing: (client_type == PRODUCER).then(Publishing::default),
            subscription: (client_type != PRODUCER).then(|| Subscribing {
                group: named(GROUP),
                subscriptions,
                ..Default::default()
            }),
            ..Default::default()
        });
        let stream = self.open(Method::Telemetry);
        self.write(stream, &TelemetryCommand { settings, ..Default::default() });
        assert!(self.command(stream).settings.unwrap().backoff_policy.is_some());
        stream
    }

    pub fn send(&mut self, message: WireMessage) -> SendResultEntry {
        self.send_batch(vec![message]).remove(0)
    }

    pub fn send_all(&mut self, bodies: &str) -> Vec<SendResultEntry> {
        self.send_batch(bodies.split(' ').map(message).collect())
    }

    /// Takes the messages that are ready now.
    pub fn receive(&mut self, request: &ReceiveMessageRequest) -> Vec<WireMessage> {
        let call = self.start(Method::ReceiveMessage, request);
        self.cancel(call);
        self.received(call)
    }

    pub fn received(&mut self, call: CallId) -> Vec<WireMessage> {
        let parts: Vec<ReceiveMessageResponse> = self.answers(call);
        assert!(parts.first().is_none_or(|first| first.status == Some(Status::ok())), "{parts:?}");
        parts.into_iter().filter_map(|part| part.message).collect()
    }

    pub fn ack(&mut self, message: &WireMessage) -> Status {
        self.ack_handles(&[handle(message)]).status
    }

    pub fn ack_handles(&mut self, handles: &[String]) -> AckMessageResponse {
        let entries =
            handles.iter().map(|one| AckMessageEntry { receipt_handle: one.clone(), ..Default::default() }).collect();
        self.call(Method::AckMessage, &AckMessageRequest { group: named(GROUP), topic: named(TOPIC), entries })
    }

    pub fn change(&mut self, message: &WireMessage, ms: u64, suspend: bool) -> Status {
        let group = named(GROUP);
        let topic = named(TOPIC);
        let receipt_handle = handle(message);
        let invisible_duration = Time::from_ms(ms);
        let request = ChangeInvisibleDurationRequest { group, topic, receipt_handle, invisible_duration, suspend };
        self.status(Method::ChangeInvisibleDuration, &request)
    }

    fn send_batch(&mut self, messages: Vec<WireMessage>) -> Vec<SendResultEntry> {
        let response: SendMessageResponse = self.call(Method::SendMessage, &SendMessageRequest { messages });
        assert_eq!(response.status, Status::ok());
        response.entries
    }

    pub fn open(&mut self, method: Method) -> CallId {
        let call = CallId(self.unread.len() as u64);
        self.unread.insert(call, Framed::default());
        self.open.insert(call);
        let metadata =
            Metadata { method, client_id: self.id.into(), proof: Some(Proof::Absent), timeout_ms: self.timeout_ms };
        self.request(call, [Request::Open(metadata)]);
        call
    }

    fn request<const N: usize>(&mut self, call: CallId, steps: [Request<Metadata>; N]) {
        for step in steps {
            self.session.handle_request(self.shards.now, &self.shards.kernel.catalog, call, step);
        }
        self.settle();
    }

    fn settle(&mut self) {
        let Client { session, operator, shards, .. } = self;
        let now = shards.now;
        let ctx = Ctx { principal: self.principal.clone(), ..**session.ctx() };
        if session.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            session.handle_timeout(now, &shards.kernel.catalog);
        }
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            while let Some(driver_request) = session.poll_driver_request() {
                session.handle_event(
                    now,
                    &shards.kernel.catalog,
                    Event::DriverReply(login::trust(&driver_request, &ctx, &shards.kernel.catalog)),
                );
            }
            operator.observe(now, &shards.kernel.catalog);
            operator.poll_done();
            std::iter::from_fn(|| session.poll_command().or_else(|| operator.poll_command(|| None)))
                .for_each(|one| shards.submit(one));
            for (connection, event) in shards.run() {
                has_moved = true;
                match event {
                    Event::Reply(request_id, reply) if connection == OPERATOR.connection => {
                        operator.handle_reply(request_id, reply)
                    }
                    _ if connection == ctx.connection => session.handle_event(now, &shards.kernel.catalog, event),
                    _ => {}
                }
            }
        }
        while let Some(part) = session.poll_answer() {
            assert!(if part.is_last { self.open.remove(&part.call) } else { self.open.contains(&part.call) });
            session.handle_delivered(part.call);
            self.unread.entry(part.call).or_default().0.extend(part.answer.unwrap_or_default().0);
        }
    }
}
