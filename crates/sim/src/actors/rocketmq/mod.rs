// SPDX-License-Identifier: Apache-2.0
//! The client's side of RocketMQ's two protocols, behind one set of requests.
//!
//! Must not know: when a client sends a request, or whether an answer is right.

mod grpc;
mod remoting;

pub use grpc::Grpc;
pub use remoting::Remoting;

use bytes::Bytes;

/// The only topic. gRPC takes the topic as the producer group, so either protocol can answer any transaction check.
const TOPIC: &str = "orders";
/// The length of a long poll.
const POLL_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    Concurrent,
    Orderly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Fifo {
        message_group: u64,
    },
    /// `due_ms` is a wall-clock time.
    Timer {
        due_ms: u64,
    },
    Half,
}

/// A message's number is also its id.
#[derive(Clone, Debug)]
pub enum Request {
    /// Only Remoting has this request and the next.
    CreateTopic,
    CreateGroup(Group),
    /// Registers the connection for transaction checks.
    Join,
    Send {
        message: usize,
        kind: Kind,
        body: Bytes,
    },
    EndTransaction {
        message: usize,
        handle: String,
        commits: bool,
    },
    Recall {
        handle: String,
    },
    Receive {
        group: Group,
        count_max: u32,
        invisible_ms: u64,
    },
    Ack {
        group: Group,
        receipt: String,
    },
    ChangeInvisible {
        group: Group,
        receipt: String,
        invisible_ms: u64,
    },
}

#[derive(Debug)]
pub enum Answer {
    /// The text is the handle of a timer or a half message, the receipt of a changed lease, or empty.
    Done(String),
    Messages(Vec<Delivery>),
    /// The receipt names no running lease.
    Stale,
    /// The request may or may not have taken effect. The text says why.
    Unknown(String),
}

#[derive(Debug)]
pub struct Delivery {
    pub body: Bytes,
    /// The queue and the offset.
    pub place: (u32, u64),
    /// 1 for a first delivery.
    pub attempt: u32,
    pub receipt: String,
}

#[derive(Debug)]
pub enum Heard {
    Answer {
        call: u64,
        answer: Answer,
    },
    /// The broker asks for the outcome of a transaction.
    Check {
        body: Bytes,
        handle: String,
    },
}

/// The codec of one connection.
pub trait Wire {
    fn write(&mut self, call: u64, request: Request) -> Bytes;

    /// Takes arrived bytes. Fails on malformed bytes, and on a refusal that no correct request deserves.
    fn read(&mut self, bytes: &[u8]) -> Result<Vec<Heard>, String>;
}

impl Group {
    pub const ALL: [Group; 2] = [Group::Concurrent, Group::Orderly];

    fn name(self) -> &'static str {
        match self {
            Group::Concurrent => "concurrent",
            Group::Orderly => "orderly",
        }
    }
}
