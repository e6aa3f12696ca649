// SPDX-License-Identifier: Apache-2.0
//! Queue types and bulk declarations.
//!
//! Owns: the declaration of each type.
//! Must not know: messages.

use super::connection::{Connection, LinkError};
use super::frames::{self, Arguments};

const PASSIVE: u8 = 1;
const DURABLE: u8 = 2;
const EXCLUSIVE: u8 = 4;
const NO_WAIT: u8 = 16;

/// A queue type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Durable, on one node.
    Classic,
    /// Durable, and synced before the confirm on both brokers.
    Quorum,
    /// In memory and exclusive.
    Transient,
}

impl Queue {
    pub fn durable(self) -> bool {
        self != Queue::Transient
    }

    fn arguments(self, name: &str, flags: u8) -> Arguments {
        let (kind, table): (u8, &[(&str, &str)]) = match self {
            Queue::Classic => (DURABLE, &[]),
            Queue::Quorum => (DURABLE, &[("x-queue-type", "quorum")]),
            Queue::Transient => (EXCLUSIVE, &[]),
        };
        Arguments::default().u16(0).short(name).u8(kind | flags).table(table)
    }

    /// Declares a queue and returns its name. An empty name lets the broker choose.
    pub fn declare(self, connection: &mut Connection, name: &str) -> Result<String, LinkError> {
        let answer = connection.call(frames::QUEUE_DECLARE, &self.arguments(name, 0), frames::QUEUE_DECLARE_OK)?;
        let (name, _) = frames::short(&answer).ok_or(LinkError::Unexpected("a queue without a name"))?;
        Ok(String::from_utf8_lossy(name).into_owned())
    }

    /// Declares passively, which fails for a missing queue. Returns the number of ready messages.
    pub fn look(connection: &mut Connection, name: &str) -> Result<u32, LinkError> {
        let arguments = Queue::Classic.arguments(name, PASSIVE);
        let answer = connection.call(frames::QUEUE_DECLARE, &arguments, frames::QUEUE_DECLARE_OK)?;
        let count = answer.get(1 + name.len()..).and_then(<[u8]>::first_chunk);
        count.map(|count| u32::from_be_bytes(*count)).ok_or(LinkError::Unexpected("a queue without a count"))
    }

    /// Deletes a queue and returns its message count.
    pub fn delete(connection: &mut Connection, name: &str) -> Result<u32, LinkError> {
        let arguments = Arguments::default().u16(0).short(name).u8(0);
        let answer = connection.call(frames::QUEUE_DELETE, &arguments, frames::QUEUE_DELETE_OK)?;
        let count = answer.first_chunk::<4>().ok_or(LinkError::Unexpected("a deletion without a count"))?;
        Ok(u32::from_be_bytes(*count))
    }
}

/// Deletes the queues of [`declare_at_once`], waiting only for the last reply.
pub fn delete_at_once(connection: &mut Connection, names: &str, count: u64) -> Result<(), LinkError> {
    const NO_WAIT_OF_DELETE: u8 = 4;
    for number in 0..count.saturating_sub(1) {
        let arguments = Arguments::default().u16(0).short(&name(names, number)).u8(NO_WAIT_OF_DELETE);
        frames::put_method(&mut connection.out, frames::QUEUE_DELETE, &arguments);
    }
    Queue::delete(connection, &name(names, count - 1)).map(drop)
}

/// `NAME-0`, `NAME-1`, …
pub fn name(of: &str, number: u64) -> String {
    format!("{of}-{number}")
}

/// Pipelines durable declarations. The last reply proves that all queues exist.
pub fn declare_at_once(connection: &mut Connection, names: &str, count: u64) -> Result<(), LinkError> {
    for number in 0..count.saturating_sub(1) {
        let arguments = Queue::Classic.arguments(&name(names, number), NO_WAIT);
        frames::put_method(&mut connection.out, frames::QUEUE_DECLARE, &arguments);
    }
    Queue::Classic.declare(connection, &name(names, count - 1)).map(drop)
}
