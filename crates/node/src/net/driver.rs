// SPDX-License-Identifier: Apache-2.0
//! Connects one session to the rest of the node: shards, login, metrics and operators.
//!
//! The same code serves both layers of the contract. A transport adds only the side that faces the client.
//! Must not know: sockets, buffers, or any protocol.
//! Invariant: dropping the driver releases everything that the client holds in the shards, even after a panic.

use crate::access::gate::{Gate, Step};
use crate::net::listener::Endpoint;
use crate::net::outbox::{Delivery, Outbox};
use crate::node::Node;
use crate::shards::shard_cell::Mail;
use contract::view::ConnectionView;
use contract::{Activity, Event, Session, Submission};
use kernel::{Catalog, Command, Reply};
use model::{Now, ShardId, Ticket};
use ops::metrics::ProtocolMetrics;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Where and when a client connected.
pub struct Arrival {
    pub endpoint: Arc<Endpoint>,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub since_ms: u64,
}

pub struct Driver<S: Session> {
    pub session: S,
    pub outbox: Arc<Outbox>,
    pub metrics: Arc<ProtocolMetrics>,
    node: Arc<Node>,
    arrival: Arrival,
    gate: Gate,
    /// The slow part of a login question, which ends with the connection.
    check: Option<JoinHandle<()>>,
    /// The shards that received commands since the last flush.
    mailed: Vec<ShardId>,
    has_submitted: bool,
    /// This session's share of the protocol's metrics.
    activity: Option<Box<Activity>>,
}

impl<S: Session> Driver<S> {
    /// Takes over the session's holder, whose outbox is `outbox`.
    pub fn new(node: Arc<Node>, session: S, outbox: Arc<Outbox>, arrival: Arrival) -> Driver<S> {
        let metrics = node.metrics.protocol(arrival.endpoint.protocol.name);
        metrics.opened.add(1);
        let gate = Gate::new(session.ctx().holder, arrival.peer.ip(), arrival.endpoint.clone());
        Driver {
            session,
            outbox,
            metrics,
            node,
            arrival,
            gate,
            check: None,
            mailed: Vec::new(),
            has_submitted: false,
            activity: None,
        }
    }

    /// Tells the session of changed rights. Call this before offering input, so that no request runs on stale rights.
    pub fn renew_access(&mut self, now: Now, catalog: &Catalog) {
        if let Some(renewed) = self.gate.renew(&catalog.access) {
            self.session.handle_event(now, catalog, Event::Access(renewed));
        }
    }

    /// Handles one entry of the outbox.
    pub fn deliver(&mut self, now: Now, catalog: &Catalog, delivery: Delivery) {
        self.renew_access(now, catalog);
        let event = match delivery {
            Delivery::Reply(ticket, reply) => Event::Reply(ticket, reply),
            Delivery::Wake(watch) => Event::Wake(watch),
            Delivery::Records(records) => Event::Records(records),
            Delivery::Notice(notice) => Event::Notice(notice),
            Delivery::Checked(checked) => {
                self.check = None;
                Event::Verdict(self.gate.checked(&catalog.access, checked))
            }
            Delivery::Close(reason) => Event::Disconnect(reason),
            Delivery::Access => return,
            // The operator's request may have timed out.
            Delivery::Look(sender) => return drop(sender.send(self.view())),
        };
        self.session.handle_event(now, catalog, event);
    }

    /// Records the common name of the client's verified certificate.
    pub fn certify(&mut self, now: Now, name: Arc<str>) {
        self.gate.certificate = Some(name.clone());
        self.session.handle_event(now, &self.node.catalog.load(), Event::Certificate(name));
    }

    /// Answers the session's questions, up to the first one that takes time.
    pub fn answer_questions(&mut self, now: Now) {
        while !self.gate.is_busy()
            && let Some(question) = self.session.poll_question()
        {
            let catalog = self.node.catalog.load();
            match self.gate.ask(&self.node, &catalog.access, question) {
                Step::Done(verdict) => self.session.handle_event(now, &catalog, Event::Verdict(verdict)),
                Step::Later(work) => {
                    let outbox = self.outbox.clone();
                    self.check =
                        Some(self.node.runtime.spawn(async move { outbox.tell(Delivery::Checked(work.await)) }));
                }
            }
        }
    }

    /// Puts a command into its shard's mailbox. [`Driver::flush`] runs the command.
    pub fn submit(&mut self, Submission { shard, ctx, ticket, command }: Submission) {
        if !self.gate.has_granted() {
            tracing::error!(
                protocol = self.arrival.endpoint.protocol.name,
                "a head submitted a command before a login"
            );
            return self.outbox.ask_close();
        }
        let Some(cell) = self.node.shard(shard) else {
            if let Some(reply) = Reply::not_owner(&command) {
                self.outbox.tell(Delivery::Reply(ticket, reply));
            }
            return;
        };
        self.has_submitted = true;
        cell.put(Mail::Command { ctx, ticket, command });
        if !self.mailed.contains(&shard) {
            self.mailed.push(shard);
        }
    }

    /// Drains the mailboxes that received commands.
    pub fn flush(&mut self) {
        for cell in self.mailed.drain(..).filter_map(|shard| self.node.shard(shard)) {
            cell.drain(&self.node);
        }
    }

    /// Reports the session's progress to the metrics and to admission control.
    pub fn report(&mut self) {
        while let Some(served) = self.session.poll_served() {
            self.metrics.count(served);
        }
        if let Some(activity) = self.session.activity() {
            self.metrics.update(self.activity.get_or_insert_default(), activity);
        }
        if self.session.is_established() {
            self.outbox.set_established();
        }
    }

    fn view(&self) -> ConnectionView {
        let Arrival { ref endpoint, peer, local, since_ms, .. } = self.arrival;
        ConnectionView {
            holder: self.session.ctx().holder,
            protocol: endpoint.protocol.name,
            listener: endpoint.name.clone(),
            peer,
            local,
            is_tls: endpoint.tls.is_some(),
            since_ms,
            user: self.gate.user().cloned(),
            namespace: self.session.ctx().namespace,
            client: self.session.view(),
        }
    }
}

impl<S: Session> Drop for Driver<S> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.node.metrics.connection_panics.add(1);
        }
        if let Some(check) = &self.check {
            check.abort();
        }
        if let Some(last) = self.activity.as_deref_mut() {
            self.metrics.update(last, Activity { channels: 0, publishers: 0, ..*last });
        }
        self.metrics.ended.add(1);
        let ctx = self.session.ctx();
        self.node.holders.leave(ctx.holder);
        if self.has_submitted {
            for cell in &self.node.shards {
                cell.put(Mail::Command { ctx: ctx.clone(), ticket: Ticket(0), command: Command::Gone });
                // Another task drains the mailbox, because this thread may be unwinding.
                cell.drain_soon(&self.node);
            }
        }
    }
}
