// SPDX-License-Identifier: Apache-2.0
//! A synchronous AMQP channel for keepers. Message bodies encode a number.
//!
//! Owns: the channel's mode and a count of each method sent.
//! Must not know: the keepers' objects.

use super::super::shared::Shared;
use super::{Fault, Link};
use checker::value;
use rig::amqp::connection::{Connection, LinkError};
use rig::amqp::frames::{self, Arguments, Frame, Method, Properties};
use std::sync::atomic::{AtomicU64, Ordering};

const NOT_FOUND: u16 = 404;

/// The channel methods that clients use. The keepers cover all of them.
const ASKED: [(Method, &str); 22] = [
    (frames::EXCHANGE_DECLARE, "exchange.declare"),
    (frames::EXCHANGE_DELETE, "exchange.delete"),
    (frames::EXCHANGE_BIND, "exchange.bind"),
    (frames::EXCHANGE_UNBIND, "exchange.unbind"),
    (frames::QUEUE_DECLARE, "queue.declare"),
    (frames::QUEUE_BIND, "queue.bind"),
    (frames::QUEUE_PURGE, "queue.purge"),
    (frames::QUEUE_DELETE, "queue.delete"),
    (frames::QUEUE_UNBIND, "queue.unbind"),
    (frames::BASIC_QOS, "basic.qos"),
    (frames::BASIC_CONSUME, "basic.consume"),
    (frames::BASIC_CANCEL, "basic.cancel"),
    (frames::BASIC_PUBLISH, "basic.publish"),
    (frames::BASIC_GET, "basic.get"),
    (frames::BASIC_ACK, "basic.ack"),
    (frames::BASIC_REJECT, "basic.reject"),
    (frames::BASIC_RECOVER, "basic.recover"),
    (frames::BASIC_NACK, "basic.nack"),
    (frames::CONFIRM_SELECT, "confirm.select"),
    (frames::TX_SELECT, "tx.select"),
    (frames::TX_COMMIT, "tx.commit"),
    (frames::TX_ROLLBACK, "tx.rollback"),
];

/// Counts across all channels of this process.
static SENT: [AtomicU64; ASKED.len()] = [const { AtomicU64::new(0) }; ASKED.len()];

/// How often each method was sent so far.
pub fn sent() -> impl Iterator<Item = (&'static str, u64)> {
    ASKED.iter().zip(&SENT).map(|((_, name), count)| (*name, count.load(Ordering::Relaxed)))
}

fn count(method: Method) {
    if let Some(at) = ASKED.iter().position(|(asked, _)| *asked == method) {
        SENT[at].fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Confirms,
    Transactions,
}

/// The text of the error for a nacked publish.
pub const NACKED: &str = "a message was nacked";

/// A connection with one open channel.
pub struct Channel {
    connection: Connection,
    mode: Option<Mode>,
    /// In confirm mode: the last publish tag, and the tags not yet confirmed.
    published: u64,
    unconfirmed: Vec<u64>,
}

/// A received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    pub tag: u64,
    /// `None` if this program never sent such a body.
    pub number: Option<u64>,
}

/// A partly received message.
#[derive(Default)]
struct PartialMessage {
    tag: u64,
    left_bytes: u64,
    body: Vec<u8>,
}

impl PartialMessage {
    fn take(&mut self, frame: Frame<'_>) -> Option<Message> {
        match frame {
            Frame::Header { body_bytes, .. } => self.left_bytes = body_bytes,
            Frame::Body(body) => {
                self.body.extend_from_slice(body);
                self.left_bytes = self.left_bytes.saturating_sub(body.len() as u64);
            }
            _ => return None,
        }
        (self.left_bytes == 0).then(|| Message { tag: self.tag, number: value::number_of(&self.body) })
    }
}

impl Link for Channel {
    type Error = LinkError;

    fn connect(shared: &Shared, seen: u64) -> Option<(Channel, u64)> {
        let (connection, life) = shared.connect_amqp(seen, true)?;
        Some((Channel::new(connection), life))
    }

    fn fault(error: &LinkError) -> Fault {
        match error {
            LinkError::Io(_) => Fault::Broke,
            _ => Fault::Wrong,
        }
    }
}

impl Channel {
    pub fn new(connection: Connection) -> Channel {
        Channel { connection, mode: None, published: 0, unconfirmed: Vec::new() }
    }

    /// Enables confirms. Returns true if they were off, which means that the channel is new.
    pub fn confirms(&mut self) -> Result<bool, LinkError> {
        self.ask_for(Mode::Confirms, frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)
    }

    /// Enables transactions.
    pub fn transactions(&mut self) -> Result<bool, LinkError> {
        self.ask_for(Mode::Transactions, frames::TX_SELECT, &Arguments::default(), frames::TX_SELECT_OK)
    }

    fn ask_for(&mut self, mode: Mode, method: Method, with: &Arguments, answer: Method) -> Result<bool, LinkError> {
        if self.mode == Some(mode) {
            return Ok(false);
        }
        self.call(method, with, answer)?;
        self.mode = Some(mode);
        Ok(true)
    }

    /// Sends a method and returns the arguments of its reply.
    pub fn call(&mut self, method: Method, arguments: &Arguments, answer: Method) -> Result<Vec<u8>, LinkError> {
        count(method);
        self.connection.call(method, arguments, answer)
    }

    /// Buffers a method that has no reply. It is sent with the next call.
    pub fn send(&mut self, method: Method, arguments: &Arguments) {
        count(method);
        frames::put_method(&mut self.connection.out, method, arguments);
    }

    /// Queries an object. Returns `None` if it does not exist.
    pub fn find(
        &mut self,
        method: Method,
        arguments: &Arguments,
        answer: Method,
    ) -> Result<Option<Vec<u8>>, LinkError> {
        match self.call(method, arguments, answer) {
            Ok(told) => Ok(Some(told)),
            Err(LinkError::Closed { code: NOT_FOUND, .. }) => {
                self.connection.open_channel_again()?;
                self.published = 0;
                self.unconfirmed.clear();
                match self.mode.take() {
                    Some(Mode::Confirms) => self.confirms()?,
                    Some(Mode::Transactions) => self.transactions()?,
                    None => false,
                };
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Publishes a persistent, mandatory message with this number.
    pub fn publish(&mut self, exchange: &str, key: &str, number: u64, body_bytes: usize) {
        self.publish_later(exchange, key, number, body_bytes, None);
    }

    /// Publishes with an optional delay header.
    pub fn publish_later(&mut self, exchange: &str, key: &str, number: u64, body_bytes: usize, delay_ms: Option<i32>) {
        count(frames::BASIC_PUBLISH);
        let properties = Properties { persistent: true, delay_ms, ..Properties::default() };
        let body = value::payload(number, body_bytes);
        let exchange = exchange.as_bytes();
        let key = key.as_bytes();
        frames::put_message_with(&mut self.connection.out, frames::MANDATORY, exchange, key, properties, &body);
        if self.mode == Some(Mode::Confirms) {
            self.published += 1;
            self.unconfirmed.push(self.published);
        }
    }

    /// Waits for all confirms. Returns the number of messages returned as unroutable.
    pub fn confirmed(&mut self) -> Result<u64, LinkError> {
        let mut returned = 0;
        let unconfirmed = &mut self.unconfirmed;
        if unconfirmed.is_empty() {
            return Ok(0);
        }
        self.connection.until(|frame| {
            match frame {
                Frame::Method { method: frames::BASIC_RETURN, .. } => returned += 1,
                Frame::Ack { tag, multiple: true } => unconfirmed.retain(|sent| *sent > tag),
                Frame::Ack { tag, multiple: false } => unconfirmed.retain(|sent| *sent != tag),
                Frame::Nack { .. } => return Err(LinkError::Unexpected(NACKED)),
                _ => {}
            }
            Ok(unconfirmed.is_empty().then_some(returned))
        })
    }

    /// Takes the first message of a queue, which stays unacknowledged.
    pub fn get(&mut self, queue: &str) -> Result<Option<Message>, LinkError> {
        self.send(frames::BASIC_GET, &Arguments::default().u16(0).short(queue).u8(0));
        let mut coming = PartialMessage::default();
        self.connection.until(|frame| match frame {
            Frame::Method { method: frames::BASIC_GET_EMPTY, .. } => Ok(Some(None)),
            Frame::Method { method: frames::BASIC_GET_OK, arguments } => {
                let tag = arguments.first_chunk().ok_or(LinkError::Unexpected("a message without a tag"))?;
                coming.tag = u64::from_be_bytes(*tag);
                Ok(None)
            }
            frame => Ok(coming.take(frame).map(Some)),
        })
    }

    /// Receives the next delivery.
    pub fn delivered(&mut self) -> Result<Message, LinkError> {
        let mut coming = PartialMessage::default();
        self.connection.until(|frame| {
            if let Frame::Deliver { tag } = frame {
                coming.tag = tag;
            }
            Ok(coming.take(frame))
        })
    }

    /// Requeues all unacknowledged messages.
    pub fn recover(&mut self) -> Result<(), LinkError> {
        self.call(frames::BASIC_RECOVER, &Arguments::default().u8(1), frames::BASIC_RECOVER_OK).map(drop)
    }

    /// Lists a queue's messages in order without removing them.
    pub fn see_all(&mut self, queue: &str) -> Result<Vec<Option<u64>>, LinkError> {
        let mut seen = Vec::new();
        while let Some(message) = self.get(queue)? {
            seen.push(message.number);
        }
        self.recover()?;
        Ok(seen)
    }

    /// Sends `basic.ack`.
    pub fn acknowledge(&mut self, tag: u64, multiple: bool) {
        self.send(frames::BASIC_ACK, &tagged(tag, u8::from(multiple)));
    }
}

/// The arguments of `basic.ack`, `basic.nack` and `basic.reject`: a tag and flags.
pub fn tagged(tag: u64, flags: u8) -> Arguments {
    Arguments::default().u32((tag >> 32) as u32).u32(tag as u32).u8(flags)
}

/// Parses the message count of a purge, delete or declare reply.
pub fn messages_in(answer: &[u8]) -> Result<u32, LinkError> {
    let count = answer.first_chunk().ok_or(LinkError::Unexpected("a reply without a count"))?;
    Ok(u32::from_be_bytes(*count))
}

/// Arguments that declare a durable queue. The reply contains the name, then the counts.
pub fn queue_arguments(name: &str, passive: bool, table: &[(&str, &str)]) -> Arguments {
    Arguments::default().u16(0).short(name).u8(2 | u8::from(passive)).table(table)
}

/// Arguments that declare a durable exchange.
pub fn exchange_arguments(name: &str, kind: &str, passive: bool) -> Arguments {
    Arguments::default().u16(0).short(name).short(kind).u8(2 | u8::from(passive)).table(&[])
}
