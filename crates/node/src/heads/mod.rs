// SPDX-License-Identifier: Apache-2.0
//! What the drivers of sockets need of a protocol, whichever it is.
//!
//! Owns: the two traits between `accept.rs`, `connection.rs` and the heads' sessions; a file for each head that puts them on. Must not
//! know: sockets' bytes, what a request means.
//!
//! `Door` makes a session for who comes in; `Session` is one connection's machine: bytes and what the shards say go in, commands and
//! bytes come out. Kafka's clients ask for everything; AMQP's consumers are sent records as there is room, so the driver takes a session's
//! output only up to [`Session::OUTPUT_AHEAD_BYTES_MAX`] before the socket has taken it, and what is left there keeps more from coming.

pub mod amqp;
pub mod kafka;

use crate::net::outbox::{Delivery, Outbox};
use bytes::{Bytes, BytesMut};
use kernel::{Catalog, Command, Ctx};
use model::{HolderId, Now, ShardId, Ticket};
use ops::Metrics;
use ops::metrics::Protocol;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Who has come in.
pub struct Guest<'a> {
    pub stream: &'a TcpStream,
    pub peer: IpAddr,
    pub holder: HolderId,
    pub outbox: &'a Arc<Outbox>,
    pub now: Now,
}

/// A place where clients of one protocol come in.
pub trait Door: Send + 'static {
    type Session: Session;

    /// The session of a new connection.
    fn open(&mut self, guest: &Guest<'_>) -> Self::Session;
}

/// Why a session is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Over {
    /// As the protocol has it.
    Done,
    /// What came was not the protocol, or not in time.
    Fault(String),
}

/// One connection's machine.
///
/// The driver calls `handle_*` as things happen, then takes `poll_command` and `poll_output` until they give nothing, and then looks at `poll_over`,
/// `poll_timeout` and `wants_input`. When `wants_input` turns true, it calls `handle_input` again, with or without new bytes.
pub trait Session: Send + 'static {
    const PROTOCOL: Protocol;
    /// Output that the driver takes before the socket has taken what it has.
    const OUTPUT_AHEAD_BYTES_MAX: usize;

    /// Who asks, from now on.
    fn ctx(&self) -> &Ctx;
    /// Before the first input: the client has shown a certificate of somebody of this name.
    fn handle_vouched(&mut self, _name: &str) {}
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut);
    fn handle_delivery(&mut self, now: Now, catalog: &Catalog, delivery: Delivery);
    fn handle_timeout(&mut self, now: Now, catalog: &Catalog);
    /// The node stops. True: the session takes its leave, and is over when it has. False: once what is under way is answered, it can be
    /// ended at any time.
    fn handle_stop(&mut self, now: Now) -> bool;
    fn poll_command(&mut self) -> Option<(ShardId, Ticket, Command)>;
    fn poll_output(&mut self, now: Now) -> Option<Bytes>;
    /// The session is over: what is in `poll_output` should still be sent.
    fn poll_over(&self) -> Option<Over>;
    fn poll_timeout(&self) -> Option<u64>;
    fn wants_input(&self) -> bool;
    /// Counts what was served since the last call. True: the client has shown that it is one.
    fn count_served(&mut self, metrics: &Metrics) -> bool;

    /// Memory of what the client has sent, taken out of the input and not yet handed on: it counts as the input does.
    fn arriving_bytes(&self) -> usize {
        0
    }
    /// Bytes of records that the session holds for its client.
    fn held_bytes(&self) -> usize;
    /// Something is under way that is answered when others do something, perhaps much later: when the client goes, it need not be waited for.
    fn waits_for_others(&self) -> bool {
        false
    }
    /// Others wait for memory: what the session holds until there is more should go out now.
    fn hurry(&mut self, _now: Now, _catalog: &Catalog) {}
}
