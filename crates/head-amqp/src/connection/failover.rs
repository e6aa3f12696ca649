// SPDX-License-Identifier: Apache-2.0
//! Keeps a connection open when a shard of a cluster loses its owner, as RabbitMQ does when a quorum queue's leader
//! dies. `docs/compat/cluster.md` has the table of all cases.
//!
//! Owns: the outcome of each command that an outage has failed, and the consumers' return to the next owner.
//! Must not know: which node owns a shard.
//!
//! Invariant: the client learns of all lost work, from `basic.nack`, a redelivery or `basic.cancel`. Where none of them
//! fits, the connection closes with 320. Closing only a channel would not do, because clients recover only connections.

use super::{Connection, InFlight, PendingReply};
use crate::map;
use crate::session::confirms::Outcome;
use crate::verbs::basic_consume;
use kernel::api::queue::{Bind, BindTo, Consume, Credit, DeclareExchange, DeclareQueue, Lease, Lifetime, QueueError};
use kernel::ledger::queue::{ConsumerId, Handle};
use kernel::{Catalog, Command, Reply};
use model::{Now, PartitionId, ShardId};
use std::sync::Arc;

const UNREACHABLE: &str = "this node cannot reach the vhost or a topic in use; connect again";
const IN_DOUBT: &str = "the node of the vhost or of a topic failed, and a request may be lost; connect again";
const TRANSIENT: &str = "the vhost's node failed, so transient queues and exchanges may be gone; connect again";
const NO_ACK: &str = "the vhost's node failed, so deliveries without acknowledgement may be lost; connect again";
const CONSUMER_REFUSED: &str = "the vhost's node failed, and a consumer cannot go on; connect again";
pub(super) const TRANSACTION: &str =
    "the vhost's node failed, and took the transaction's deliveries back; connect again";

/// Replaces the lease of a delivery from a lost owner. The delivery's tag stays valid, and settles nothing.
pub(super) const LOST_LEASE: Lease =
    Lease { queue: PartitionId(u64::MAX), handle: Handle { lane: 0, key: 0, number: 0 } };

#[derive(Debug, Default)]
pub(super) struct Failover {
    /// False on a single node, where no other owner can follow.
    pub is_possible: bool,
    /// The client has declared or bound an object that can end with the owner. Clients declare such objects again only
    /// on a new connection.
    uses_transient: bool,
    /// The number of [`PendingReply::Probe`] in flight.
    probe_count: usize,
}

impl Failover {
    /// Copies a command that does no harm if it runs twice.
    pub fn copy_for_retry(&self, shard: ShardId, command: &Command) -> Option<Box<(ShardId, Command)>> {
        use Command::{Bind, DeclareExchange, DeclareQueue, Read, Take, Unbind};
        let is_repeatable = matches!(
            command,
            DeclareExchange(_) | DeclareQueue(_) | Bind(_) | Unbind(_) | Read(_) | Take { no_ack: false, .. }
        );
        (self.is_possible && is_repeatable).then(|| Box::new((shard, command.clone())))
    }
}

impl Connection {
    /// Sends a command whose failure in an outage closes the connection.
    pub(super) fn probe(&mut self, command: Command) {
        self.failover.probe_count += 1;
        self.ask(command, PendingReply::Probe);
    }

    pub(super) fn probed(&mut self) {
        self.failover.probe_count -= 1;
    }

    /// Learns from a reply whether the client relies on a transient queue or exchange.
    pub(super) fn track_lifetimes(&mut self, in_flight: &InFlight, reply: &Reply) {
        let (life, auto_delete) = match (reply, in_flight.copy.as_deref()) {
            (Reply::Queue(Ok(queue)), _) => (queue.object.settings.life, queue.object.settings.auto_delete),
            (Reply::Exchange(Ok(exchange)), _) => (exchange.object.settings.life, exchange.object.settings.auto_delete),
            (Reply::Done(Ok(_)), Some((_, Command::Bind(bind)))) => return self.look_up_ends(bind),
            _ => return,
        };
        self.failover.uses_transient |= life != Lifetime::Durable || auto_delete;
    }

    /// A binding lasts only as long as both of its ends, which another client may have declared.
    fn look_up_ends(&mut self, bind: &Bind) {
        if self.failover.uses_transient || !self.session.is_running() {
            return;
        }
        self.look_up_exchange(bind.source.clone());
        match bind.destination.clone() {
            BindTo::Topic(name) => self.look_up_exchange(name),
            BindTo::Queue(name) => {
                self.probe(Command::DeclareQueue(DeclareQueue { name, settings: None, by_policy: true }));
            }
        }
    }

    fn look_up_exchange(&mut self, name: Arc<str>) {
        let id = map::topic_id(&mut self.random);
        let lookup = DeclareExchange { id, name, settings: None, by_policy: true, is_given: false };
        self.probe(Command::DeclareExchange(lookup));
    }

    /// Handles the reply to a command that may or may not have had its effect.
    pub(super) fn handle_outage(&mut self, now: Now, catalog: &Catalog, mut in_flight: InFlight, reply: Reply) {
        // A synchronous method blocks its channel, so its retry cannot fall behind the channel's later methods.
        let may_retry = match &in_flight.asked {
            PendingReply::Publish { request_id, .. } | PendingReply::Log(request_id, ..)
                if request_id.confirm.is_some() =>
            {
                return self.published(now, *request_id, Outcome::Rejected);
            }
            // The shard has forgotten whatever these commands remove, and a trace promises nothing. However, a
            // cancel-ok would hide that a consumer without acknowledgement has missed deliveries.
            PendingReply::Nothing | PendingReply::Cancel(_) | PendingReply::Trace(_)
                if !self.consumers.has_no_ack() =>
            {
                return self.answer(now, catalog, in_flight.asked, reply);
            }
            // A shard releases the resources of every connection that it has lost.
            PendingReply::ChannelReleased { .. } | PendingReply::ConnectionReleased => {
                return self.answer(now, catalog, in_flight.asked, reply);
            }
            PendingReply::Method { channel, is_nowait, .. } => !is_nowait && self.session.is_waiting(*channel),
            PendingReply::Consume { channel, method, .. } => !method.nowait && self.session.is_waiting(*channel),
            PendingReply::Read { .. } => self.session.is_running(),
            PendingReply::Publish { .. }
            | PendingReply::Log(..)
            | PendingReply::Commit { .. }
            | PendingReply::Nothing
            | PendingReply::Cancel(_)
            | PendingReply::Trace(_)
            | PendingReply::Located { .. }
            | PendingReply::Resume(_)
            | PendingReply::Probe => false,
        };
        if may_retry
            && !in_flight.is_retry
            && let Some((shard, command)) = self.retry_of(&mut in_flight)
        {
            let request_id = self.asked.put(InFlight { is_retry: true, ..in_flight });
            return self.commands.push_back((shard, request_id, command));
        }
        let is_own = matches!(in_flight.asked, PendingReply::Probe | PendingReply::Resume(_));
        self.session.handle_forced_close(now, if is_own { UNREACHABLE } else { IN_DOUBT });
        self.answer(now, catalog, in_flight.asked, reply);
    }

    fn retry_of(&mut self, in_flight: &mut InFlight) -> Option<(ShardId, Command)> {
        let PendingReply::Consume { consumer, .. } = &mut in_flight.asked else {
            return in_flight.copy.as_deref().cloned();
        };
        let (_, consume) = self.consumers.restart(*consumer)?;
        *consumer = consume.consumer;
        Some((self.home_shard, Command::Consume(consume)))
    }

    /// The home shard has forgotten the connection's consumers and deliveries.
    pub(super) fn lose_home_shard(&mut self, now: Now) {
        if !self.session.is_running() {
            return;
        }
        // The next owner numbers its leases anew, so a late ack must not reach that owner.
        for lease in self.session.leases_mut().filter(|lease| !self.logs.is_synthetic(lease)) {
            *lease = LOST_LEASE;
        }
        if let Some(reason) = self.reason_to_close() {
            return self.session.handle_forced_close(now, reason);
        }
        // This node may be the one that is cut off. Its clients must then leave, even those that only publish.
        let given_exchange = map::predeclare(&mut self.random, &self.policies).next();
        given_exchange.into_iter().for_each(|declare| self.probe(declare));
        for (channel, consume) in self.consumers.detach() {
            let pool = self.session.shared_prefetch(channel).map(|shared| basic_consume::pool(channel.life, shared));
            let asked = PendingReply::Resume(consume.consumer);
            self.ask(Command::Consume(Consume { pool, ..consume }), asked);
        }
        self.renew_watches();
    }

    fn reason_to_close(&self) -> Option<&'static str> {
        if !self.failover.is_possible || self.failover.probe_count > 0 {
            Some(UNREACHABLE)
        } else if self.failover.uses_transient {
            Some(TRANSIENT)
        } else if self.consumers.has_no_ack() {
            Some(NO_ACK)
        } else if self.session.is_committing() {
            Some(IN_DOUBT)
        } else {
            None
        }
    }

    /// Handles the next owner's reply for a consumer that the client has started earlier.
    pub(super) fn resumed(&mut self, now: Now, consumer: ConsumerId, reply: &Reply) {
        match reply {
            Reply::Done(Ok(_)) => self.attached(consumer),
            Reply::Done(Err(QueueError::NoQueue)) if self.session.has_cancel_notify() => self.consumer_gone(consumer),
            _ => self.session.handle_forced_close(now, CONSUMER_REFUSED),
        }
    }

    /// The owner has accepted a consumer. A consumer of batches gets its first credit only now.
    pub(super) fn attached(&mut self, consumer: ConsumerId) {
        if let Some(batching) = self.consumers.attach(consumer) {
            let available_bytes = self.consumers.available_bytes_of(consumer);
            self.tell(Command::Credit(Credit::Batches { consumer, batching, available_bytes }));
        }
    }
}
