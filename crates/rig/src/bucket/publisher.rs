// SPDX-License-Identifier: Apache-2.0
//! An AMQP publisher of numbered messages that waits for its confirms.
//!
//! Must not know: the node that owns the queue.

use super::partition::RECORD_BYTES;
use crate::amqp::connection::{Connection, LinkError};
use crate::amqp::frames::{self, Arguments, Properties};
use crate::amqp::unconfirmed::Unconfirmed;
use checker::value;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

/// The queue that receives the messages.
pub const QUEUE: &str = "queue";

/// One AMQP channel in confirm mode.
pub struct Publisher {
    connection: Connection,
    unconfirmed: Unconfirmed,
    is_durable: bool,
}

impl Publisher {
    /// Declares the queue. A transient queue keeps only its newest 1,000 messages.
    pub fn open(address: SocketAddr, is_durable: bool) -> Result<Publisher, LinkError> {
        let mut connection = Connection::open(address)?;
        let limit = if is_durable { &[][..] } else { &[("x-max-length", 1_000)] };
        let queue = Arguments::default().u16(0).short(QUEUE).u8(u8::from(is_durable) << 1).table_with(&[], limit);
        connection.call(frames::QUEUE_DECLARE, &queue, frames::QUEUE_DECLARE_OK)?;
        connection.call(frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)?;
        Ok(Publisher { connection, unconfirmed: Unconfirmed::default(), is_durable })
    }

    /// Publishes one message for each number, and waits for all confirms.
    pub fn publish(&mut self, numbers: Range<u64>) -> Result<(), LinkError> {
        let Publisher { connection, unconfirmed, is_durable } = self;
        let properties = Properties { persistent: *is_durable, ..Properties::default() };
        unconfirmed.sent(numbers.end - numbers.start, Instant::now());
        for body in numbers.map(|number| value::payload(number, RECORD_BYTES)) {
            frames::put_message(&mut connection.out, b"", QUEUE.as_bytes(), properties, &body);
        }
        connection.until(|frame| unconfirmed.take(frame, drop).map(|()| (unconfirmed.count() == 0).then_some(())))
    }
}
