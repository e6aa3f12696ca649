// SPDX-License-Identifier: Apache-2.0
//! Serves both layers of a head on one port: a client that opens with HTTP/2's preface reaches the gRPC service.
//!
//! HTTP/2 runs over memory and appears to the node as one more [`Stream`]. A gRPC connection therefore has the same
//! TLS, budgets, quotas and event loops as any other connection.
//! Must not know: any particular head.

mod authority;
mod call;
mod frames;
mod pipe;
mod server;

use bytes::{Bytes, BytesMut};
use contract::arguments::QueueArguments;
use contract::grpc::Service;
use contract::login::DriverRequest;
use contract::settings::{Conflict, Values};
use contract::view::ClientView;
use contract::{
    Activity, Close, Event, Head, Limits, MachineHead, NodeInfo, Peer, Protocol, Served, Session, Stream, Submission,
};
use kernel::api::coordinator::Coordinator;
use kernel::{Catalog, Command, Ctx};
use model::Now;
use server::Server;
use std::sync::Arc;

/// The first bytes of the connection preface (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI ";

/// A head whose listeners also take gRPC.
#[derive(Clone)]
pub struct WithGrpc<H> {
    head: H,
}

/// The session of a client of either layer.
pub struct Either<H: MachineHead<Machine: Service>> {
    /// Until the first bytes arrive, the stream layer supplies the deadline for a silent client.
    layer: Layer<H::Stream, H::Machine>,
    undecided: Option<Box<Undecided<H>>>,
}

enum Layer<S, M: Service> {
    Stream(S),
    Grpc(Box<Server<M>>),
}

struct Undecided<H> {
    opener: WithGrpc<H>,
    peer: Peer,
    certificate: Option<Arc<str>>,
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the head's own")]
impl<H: MachineHead<Machine: Service>> Head for WithGrpc<H> {
    const PROTOCOL: &'static Protocol = H::PROTOCOL;
    type Stream = Either<H>;

    fn new(values: &Values, node: &NodeInfo) -> Self {
        WithGrpc { head: H::new(values, node) }
    }

    fn reconfigure(&mut self, values: &Values, node: &NodeInfo) {
        self.head.reconfigure(values, node);
    }

    fn conflicts(values: &Values) -> Vec<Conflict> {
        H::conflicts(values)
    }

    fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
        H::coordinators(values)
    }

    fn purge() -> Option<Command> {
        H::purge()
    }

    fn queue_arguments() -> Option<Arc<dyn QueueArguments>> {
        H::queue_arguments()
    }

    fn advertise(&mut self, listener: &str, host: &str, port: u16) {
        self.head.advertise(listener, host, port);
    }

    fn unsent_bytes_max(&self) -> usize {
        self.head.unsent_bytes_max()
    }

    fn open(&self, peer: &Peer) -> Either<H> {
        let undecided = Undecided { opener: self.clone(), peer: peer.clone(), certificate: None };
        Either { layer: Layer::Stream(self.head.open(peer)), undecided: Some(Box::new(undecided)) }
    }
}

impl<H: MachineHead<Machine: Service>> Either<H> {
    fn session(&self) -> &dyn Session {
        match &self.layer {
            Layer::Stream(stream) => stream,
            Layer::Grpc(server) => &server.service,
        }
    }

    fn session_mut(&mut self) -> &mut dyn Session {
        match &mut self.layer {
            Layer::Stream(stream) => stream,
            Layer::Grpc(server) => &mut server.service,
        }
    }

    fn server(&self) -> Option<&Server<H::Machine>> {
        if let Layer::Grpc(server) = &self.layer { Some(server) } else { None }
    }

    fn switch_to_grpc(&mut self, now: Now, catalog: &Catalog, Undecided { opener, peer, certificate }: Undecided<H>) {
        let mut service = opener.head.open_machine(&peer);
        if let Some(name) = certificate {
            service.handle_event(now, catalog, Event::Certificate(name));
        }
        self.layer = Layer::Grpc(Box::new(Server::new(service, peer.memory.charge())));
    }
}

impl<H: MachineHead<Machine: Service>> Stream for Either<H> {
    const OUTPUT_AHEAD_BYTES_MAX: usize = H::Stream::OUTPUT_AHEAD_BYTES_MAX;
    const WEBSOCKET_SUBPROTOCOLS: &[&str] = H::Stream::WEBSOCKET_SUBPROTOCOLS;
    const IS_MOSTLY_IDLE: bool = H::Stream::IS_MOSTLY_IDLE;

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        if self.undecided.is_some() && PREFACE.starts_with(input) {
            return;
        }
        if let Some(undecided) = self.undecided.take().filter(|_| input.starts_with(PREFACE)) {
            self.switch_to_grpc(now, catalog, *undecided);
        }
        match &mut self.layer {
            Layer::Stream(stream) => stream.handle_input(now, catalog, input),
            Layer::Grpc(server) => server.handle_input(now, catalog, input),
        }
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        match &mut self.layer {
            Layer::Stream(stream) => stream.poll_output(now),
            Layer::Grpc(server) => server.poll_output(now),
        }
    }

    fn handle_sent(&mut self, unsent_count: usize) {
        match &mut self.layer {
            Layer::Stream(stream) => stream.handle_sent(unsent_count),
            Layer::Grpc(server) => server.handle_sent(unsent_count),
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the session's own")]
impl<H: MachineHead<Machine: Service>> Session for Either<H> {
    fn ctx(&self) -> &Arc<Ctx> {
        self.session().ctx()
    }

    fn is_displaced(&self) -> bool {
        self.session().is_displaced()
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match (&event, &mut self.undecided, &mut self.layer) {
            (Event::Certificate(name), Some(undecided), _) => undecided.certificate = Some(name.clone()),
            (Event::MemoryPressure, _, Layer::Grpc(server)) => server.handle_memory_pressure(now),
            _ => {}
        }
        self.session_mut().handle_event(now, catalog, event);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        if let Layer::Grpc(server) = &mut self.layer {
            server.handle_timeout(now);
        }
        if self.session().poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            self.session_mut().handle_timeout(now, catalog);
        }
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        if let Layer::Grpc(server) = &mut self.layer {
            server.handle_stop();
        }
        self.session_mut().handle_stop(now)
    }

    fn handle_throttle(&mut self, until_us: u64) {
        if let Layer::Grpc(server) = &mut self.layer {
            server.throttled_until_us = until_us;
        }
        self.session_mut().handle_throttle(until_us);
    }

    fn handle_limits(&mut self, limits: Limits) {
        self.session_mut().handle_limits(limits);
    }

    fn handle_end(&mut self) -> Vec<Submission> {
        self.session_mut().handle_end()
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.session_mut().poll_driver_request()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.session_mut().poll_command()
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.session_mut().poll_served()
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.session().poll_timeout().into_iter().chain(self.server().and_then(Server::poll_timeout)).min()
    }

    fn poll_close(&self) -> Option<Close> {
        self.session().poll_close().or_else(|| self.server()?.poll_close())
    }

    fn wants_input(&self) -> bool {
        self.server().map_or_else(|| self.session().wants_input(), Server::wants_input)
    }

    fn is_established(&self) -> bool {
        self.session().is_established()
    }

    fn view(&self) -> ClientView {
        self.session().view()
    }

    fn client_id(&self) -> &str {
        self.session().client_id()
    }

    fn message_bytes(&self, input: &[u8]) -> usize {
        self.session().message_bytes(input)
    }

    fn activity(&self) -> Option<Activity> {
        self.session().activity()
    }

    fn arriving_bytes(&self) -> usize {
        self.session().arriving_bytes() + self.server().map_or(0, Server::arriving_bytes)
    }

    fn unfinished_bytes(&self) -> usize {
        self.session().unfinished_bytes() + self.server().map_or(0, Server::arriving_bytes)
    }

    fn held_bytes(&self) -> usize {
        self.session().held_bytes() + self.server().map_or(0, Server::held_bytes)
    }

    fn waits_for_others(&self) -> bool {
        self.session().waits_for_others()
    }
}
