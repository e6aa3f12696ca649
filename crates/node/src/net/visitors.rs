// SPDX-License-Identifier: Apache-2.0
//! Passes clients of HTTP/1 from a listener for gRPC to the node's HTTP server.
//!
//! The default port of gRPC is also the default port of Confluent's schema registry.
//! Owns: the test of a connection's first bytes, and the line of sockets. Must not know: what the HTTP server answers.

use crate::net::listener::Endpoint;
use bytes::Bytes;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};

/// The line holds this many sockets, each with at most one read. A further socket closes.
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

pub struct Visitors {
    sender: mpsc::Sender<Visitor>,
    receiver: Mutex<mpsc::Receiver<Visitor>>,
}

/// True if the bytes begin a method of HTTP/1. The preface of HTTP/2 begins with `PR`, and so does a PROXY header.
pub(super) fn opens_request(input: &[u8]) -> bool {
    [b"GE", b"PO", b"PU", b"DE", b"HE", b"OP"].iter().any(|method| input.starts_with(*method))
}

impl Default for Visitors {
    fn default() -> Visitors {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Visitors { sender, receiver: Mutex::new(receiver) }
    }
}

impl Visitors {
    /// Returns false if the line is full.
    pub(super) fn pass(&self, visitor: Visitor) -> bool {
        self.sender.try_send(visitor).is_ok()
    }

    pub async fn next(&self) -> Visitor {
        self.receiver.lock().await.recv().await.expect("this value holds a sender")
    }
}
