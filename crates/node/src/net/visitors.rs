// SPDX-License-Identifier: Apache-2.0
//! Passes clients of HTTP/1 from a listener for gRPC to the node's HTTP server.
//!
//! The default port of gRPC is also the default port of Confluent's schema registry.
//! Owns: the test of a connection's first bytes, and the line of sockets. Must not know: what the HTTP server answers.

use crate::net::listener::Endpoint;
use bytes::Bytes;
use contract::memory::network;
use model::shares::largest_owner;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use tokio::sync::Notify;

/// The line holds this many sockets, each with at most one read. A further socket closes the newest socket of the
/// address that has the most.
const WAITING_MAX: usize = 128;

/// A plain connection whose first request has begun.
pub struct Visitor {
    /// The socket belongs to no event loop.
    pub stream: TcpStream,
    /// The bytes that have left the socket.
    pub received: Bytes,
    pub peer: SocketAddr,
    pub endpoint: Arc<Endpoint>,
}

#[derive(Default)]
pub struct Visitors {
    waiting: Mutex<VecDeque<Visitor>>,
    arrived: Notify,
}

/// True if the bytes begin a method of HTTP/1. The preface of HTTP/2 begins with `PR`, and so does a PROXY header.
pub(super) fn opens_request(input: &[u8]) -> bool {
    [b"GE", b"PO", b"PU", b"DE", b"HE", b"OP"].iter().any(|method| input.starts_with(*method))
}

impl Visitors {
    /// Returns the address of the connection that a full line has closed.
    pub(super) fn pass(&self, visitor: Visitor) -> Option<SocketAddr> {
        let mut waiting = self.waiting.lock();
        waiting.push_back(visitor);
        self.arrived.notify_one();
        if waiting.len() <= WAITING_MAX {
            return None;
        }
        let (largest, _) = largest_owner(waiting.iter().map(|it| (network(it.peer.ip()), 1)))?;
        let newest = waiting.iter().rposition(|it| network(it.peer.ip()) == largest)?;
        waiting.remove(newest).map(|closed| closed.peer)
    }

    pub async fn next(&self) -> Visitor {
        loop {
            if let Some(visitor) = self.waiting.lock().pop_front() {
                return visitor;
            }
            self.arrived.notified().await;
        }
    }
}
