// SPDX-License-Identifier: Apache-2.0
//! Publishes to an exchange over AMQP 0-9-1, with confirms.
//!
//! A publisher needs only the right to write, where `/v1` would need a tag, and one sync covers a whole batch.
//!
//! Owns: one connection with one channel. Must not know: the source of messages.
//! Bounds: one batch of `BATCH_MESSAGES_MAX` messages or `BATCH_BYTES_MAX` bytes is in flight, and every wait ends.
//! Invariant: a message counts as written only after the broker has confirmed and has not returned the message.
//! The publisher never sends a message twice, because the broker could not detect the duplicate.

use super::kafka::CLIENT_ID;
use super::security::Credentials;
use crate::outcome::{CommandError, FAILED, NOT_FOUND, UNREACHABLE};
use bytes::{BufMut, Bytes, BytesMut};
use head_amqp::wire::methods::{
    BasicPublish, ChannelCloseOk, ChannelOpen, ConfirmSelect, ConnectionClose, ConnectionOpen, ConnectionStartOk,
    ConnectionTuneOk, ExchangeDeclare, QueueDeclare,
};
use head_amqp::wire::{ContentHeader, Frame, Method, Properties, ShortString, Table, TableWriter, Value, frame};
use kafka_client::socket::Socket;
use kafka_client::{ClientError, Tls};
use std::time::{Duration, Instant};

const CHANNEL: u16 = 1;
/// The default of RabbitMQ and of Polylog. A broker may ask for less, down to the protocol's minimum.
const FRAME_BYTES_MAX: u32 = 128 * 1024;
const FRAME_BYTES_MIN: u32 = 4096;
/// A batch leaves at either bound.
const BATCH_MESSAGES_MAX: usize = 4096;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
const PERSISTENT: u8 = 2;
const REPLY_SUCCESS: u16 = 200;
const REPLY_NOT_FOUND: u16 = 404;

/// The broker, and the way into the broker.
pub struct Login<'a> {
    /// `host:port`.
    pub server: &'a str,
    pub tls: Option<Tls>,
    /// `None` logs in with the client's certificate.
    pub credentials: Option<Credentials>,
    pub namespace: &'a str,
    pub timeout: Duration,
}

pub struct Message {
    /// The input line, for error messages.
    pub line: u64,
    pub routing_key: ShortString,
    pub headers: Option<Table>,
    pub body: Bytes,
}

/// The reason that a message was not written.
#[derive(Debug)]
pub enum PublishError {
    /// No queue and no topic took the message.
    Unroutable { line: u64, routing_key: ShortString },
    /// A queue refused the message, for example because the queue is full.
    Rejected { line: u64 },
    /// The channel or the connection ended before the confirm of this line.
    Unconfirmed { line: u64, cause: CommandError },
}

pub struct Publisher {
    socket: Socket,
    timeout: Duration,
    frame_bytes_max: u32,
    input: BytesMut,
    output: BytesMut,
    batch: Vec<Sent>,
    /// The delivery tag of the batch's first message.
    first_tag: u64,
    written: u64,
    /// The broker's reason, while the broker blocks publishers.
    blocked: Option<ShortString>,
}

struct Sent {
    message: Message,
    is_returned: bool,
    /// `Some(false)` after a negative confirm.
    is_confirmed: Option<bool>,
}

impl Publisher {
    /// Connects, logs in and opens a channel with confirms.
    pub fn connect(login: &Login<'_>) -> Result<Publisher, CommandError> {
        let mut publisher = Publisher {
            socket: Socket::connect(login.server, login.tls.as_ref(), login.timeout).map_err(of_socket)?,
            timeout: login.timeout,
            frame_bytes_max: FRAME_BYTES_MAX,
            input: BytesMut::new(),
            output: BytesMut::from(&frame::PROTOCOL_HEADER[..]),
            batch: Vec::new(),
            first_tag: 1,
            written: 0,
            blocked: None,
        };
        publisher.send()?;
        publisher.next_method()?;
        let Method::ConnectionTune(tune) = publisher.call(0, start_ok(login.credentials.as_ref())?)? else {
            return Err(publisher.malformed());
        };
        if tune.frame_max != 0 {
            publisher.frame_bytes_max = tune.frame_max.clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX);
        }
        // Without heartbeats, a user may pause between two typed lines for any time.
        let tune_ok = ConnectionTuneOk { channel_max: CHANNEL, frame_max: publisher.frame_bytes_max, heartbeat: 0 };
        frame::put_method(&mut publisher.output, 0, &tune_ok.into());
        publisher.call(0, ConnectionOpen { virtual_host: short("the namespace", login.namespace.as_bytes())? })?;
        publisher.open_channel()?;
        Ok(publisher)
    }

    /// Returns true if the broker says that the queue does not exist.
    pub fn lacks_queue(&mut self, queue: &ShortString) -> Result<bool, CommandError> {
        self.lacks(QueueDeclare { queue: queue.clone(), passive: true, ..QueueDeclare::default() }.into())
    }

    /// Returns true if the broker says that the exchange does not exist.
    pub fn lacks_exchange(&mut self, exchange: &ShortString) -> Result<bool, CommandError> {
        self.lacks(ExchangeDeclare { exchange: exchange.clone(), passive: true, ..ExchangeDeclare::default() }.into())
    }

    /// The number of messages that reached a queue or a topic so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Adds a persistent message to the batch, and flushes a full batch.
    pub fn add(&mut self, exchange: &ShortString, message: Message) -> Result<(), PublishError> {
        let exchange = exchange.clone();
        let routing_key = message.routing_key.clone();
        let publish = BasicPublish { exchange, routing_key, mandatory: true, immediate: false };
        frame::put_method(&mut self.output, CHANNEL, &publish.into());
        let properties =
            Properties { delivery_mode: Some(PERSISTENT), headers: message.headers.clone(), ..Properties::default() };
        let header = ContentHeader {
            class_id: BasicPublish::ID.class_id,
            body_bytes: message.body.len() as u64,
            properties: frame::properties_bytes(&properties),
        };
        frame::put_header(&mut self.output, CHANNEL, &header);
        for chunk in message.body.chunks(self.frame_bytes_max as usize - frame::OVERHEAD_BYTES) {
            frame::put_body_head(&mut self.output, CHANNEL, chunk.len() as u32);
            self.output.put_slice(chunk);
            self.output.put_u8(frame::END);
        }
        self.batch.push(Sent { message, is_returned: false, is_confirmed: None });
        if self.batch.len() >= BATCH_MESSAGES_MAX || self.output.len() >= BATCH_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the batch and waits for all its confirms.
    ///
    /// # Errors
    /// The error names the first message that was not written. Later messages of the batch may have been written.
    pub fn flush(&mut self) -> Result<(), PublishError> {
        let cause = self.send().and_then(|()| self.await_confirms()).err();
        let batch = std::mem::take(&mut self.batch);
        self.first_tag += batch.len() as u64;
        self.written += batch.iter().filter(|sent| sent.is_written()).count() as u64;
        let Some(failed) = batch.into_iter().find(|sent| !sent.is_written()) else { return Ok(()) };
        let Message { line, routing_key, .. } = failed.message;
        Err(match cause {
            _ if failed.is_returned => PublishError::Unroutable { line, routing_key },
            Some(cause) if failed.is_confirmed.is_none() => PublishError::Unconfirmed { line, cause },
            _ => PublishError::Rejected { line },
        })
    }

    /// Says goodbye, so that the broker logs no lost connection.
    pub fn close(&mut self) -> Result<(), CommandError> {
        self.call(0, ConnectionClose { reply_code: REPLY_SUCCESS, ..ConnectionClose::default() }).map(drop)
    }

    fn open_channel(&mut self) -> Result<(), CommandError> {
        self.call(CHANNEL, ChannelOpen::default())?;
        self.call(CHANNEL, ConfirmSelect::default()).map(drop)
    }

    /// A user may write to an object that the user may not inspect, so only "not found" counts as an answer.
    fn lacks(&mut self, passive_declare: Method) -> Result<bool, CommandError> {
        frame::put_method(&mut self.output, CHANNEL, &passive_declare);
        self.send()?;
        let Method::ChannelClose(close) = self.next_method()? else { return Ok(false) };
        frame::put_method(&mut self.output, CHANNEL, &ChannelCloseOk::default().into());
        self.open_channel()?;
        Ok(close.reply_code == REPLY_NOT_FOUND)
    }

    fn await_confirms(&mut self) -> Result<(), CommandError> {
        // The length of the prefix of the batch in which every message has its confirm.
        let mut settled = 0;
        while settled < self.batch.len() {
            let (tag, multiple, is_ack) = match self.next_method()? {
                Method::BasicAck(ack) => (ack.delivery_tag, ack.multiple, true),
                Method::BasicNack(nack) => (nack.delivery_tag, nack.multiple, false),
                Method::BasicReturn(returned) => {
                    self.mark_returned(&returned.routing_key, settled)?;
                    continue;
                }
                Method::ChannelClose(close) => return Err(closed(close.reply_code, &close.reply_text)),
                _ => return Err(self.malformed()),
            };
            let last = tag.checked_sub(self.first_tag).filter(|last| *last < self.batch.len() as u64);
            let last = last.ok_or_else(|| self.malformed())? as usize;
            let first = if multiple { settled.min(last) } else { last };
            for sent in &mut self.batch[first..=last] {
                sent.is_confirmed.get_or_insert(is_ack);
            }
            settled += self.batch[settled..].iter().take_while(|sent| sent.is_confirmed.is_some()).count();
        }
        Ok(())
    }

    /// A return has no delivery tag but precedes its confirm, so the key and the body identify the message.
    fn mark_returned(&mut self, routing_key: &ShortString, settled: usize) -> Result<(), CommandError> {
        let header = ContentHeader::read(self.next_frame()?.payload).map_err(|_| self.malformed())?;
        if !self.batch[settled..].iter().any(|sent| sent.message.body.len() as u64 == header.body_bytes) {
            return Err(self.malformed());
        }
        let mut body = Vec::new();
        while (body.len() as u64) < header.body_bytes {
            body.extend_from_slice(&self.next_frame()?.payload);
        }
        let mut waiting =
            self.batch[settled..].iter_mut().filter(|sent| sent.is_confirmed.is_none() && !sent.is_returned);
        match waiting.find(|sent| sent.message.routing_key == *routing_key && sent.message.body == body) {
            Some(sent) => sent.is_returned = true,
            None => return Err(self.malformed()),
        }
        Ok(())
    }

    fn call(&mut self, channel: u16, method: impl Into<Method>) -> Result<Method, CommandError> {
        frame::put_method(&mut self.output, channel, &method.into());
        self.send()?;
        match self.next_method()? {
            Method::ChannelClose(close) => Err(closed(close.reply_code, &close.reply_text)),
            answer => Ok(answer),
        }
    }

    fn send(&mut self) -> Result<(), CommandError> {
        self.socket.send(&[self.output.split()]).map_err(of_socket)
    }

    /// Returns the next method, after handling the methods that may arrive at any time.
    fn next_method(&mut self) -> Result<Method, CommandError> {
        loop {
            let frame = self.next_frame()?;
            match Method::read(frame.payload).map_err(|_| self.malformed())? {
                Method::ConnectionBlocked(blocked) => self.blocked = Some(blocked.reason),
                Method::ConnectionUnblocked(_) => self.blocked = None,
                Method::ConnectionClose(close) => return Err(closed(close.reply_code, &close.reply_text)),
                method => return Ok(method),
            }
        }
    }

    fn next_frame(&mut self) -> Result<Frame, CommandError> {
        let began = Instant::now();
        loop {
            match frame::next(&mut self.input, FRAME_BYTES_MAX).map_err(|_| self.malformed())? {
                Some(frame) if frame.kind == frame::HEARTBEAT => {}
                Some(frame) => return Ok(frame),
                None if began.elapsed() >= self.timeout => return Err(self.silent()),
                None => {
                    let mut buffer = [0; 16 * 1024];
                    let left = self.timeout.saturating_sub(began.elapsed());
                    let count = self.socket.receive(&mut buffer, left).map_err(of_socket)?;
                    self.input.extend_from_slice(&buffer[..count]);
                }
            }
        }
    }

    fn silent(&self) -> CommandError {
        let server = self.socket.server();
        let seconds = self.timeout.as_secs_f64();
        match &self.blocked {
            Some(reason) => CommandError::failed(format!("the broker at {server} blocks publishers: {reason}")),
            None => CommandError::new(UNREACHABLE, format!("the broker at {server} did not answer within {seconds} s")),
        }
    }

    fn malformed(&self) -> CommandError {
        CommandError::failed(format!("invalid answer from {}. Is that an AMQP listener?", self.socket.server()))
    }
}

impl Sent {
    fn is_written(&self) -> bool {
        self.is_confirmed == Some(true) && !self.is_returned
    }
}

/// Returns a name or a key in AMQP's form. `what` names the text in the error for more than 255 bytes.
pub fn short(what: &str, text: &[u8]) -> Result<ShortString, CommandError> {
    ShortString::new(Bytes::copy_from_slice(text))
        .ok_or_else(|| CommandError::failed(format!("{what} is longer than 255 bytes")))
}

fn start_ok(credentials: Option<&Credentials>) -> Result<ConnectionStartOk, CommandError> {
    let (mechanism, response) = match credentials {
        None => ("EXTERNAL", String::new()),
        Some(Credentials::Password { user, password }) => ("PLAIN", format!("\0{user}\0{password}")),
        Some(Credentials::Token(token)) => ("PLAIN", format!("\0\0{token}")),
    };
    let capabilities = TableWriter::new()
        .field("authentication_failure_close", &Value::Bool(true))
        .field("connection.blocked", &Value::Bool(true));
    let properties = TableWriter::new()
        .string("connection_name", CLIENT_ID)
        .field("capabilities", &Value::Table(capabilities.table()));
    Ok(ConnectionStartOk {
        client_properties: properties.table(),
        mechanism: mechanism.into(),
        response: response.into(),
        locale: "en_US".into(),
    })
}

fn closed(reply_code: u16, reply_text: &ShortString) -> CommandError {
    CommandError::new(if reply_code == REPLY_NOT_FOUND { NOT_FOUND } else { FAILED }, reply_text.to_string())
}

fn of_socket(error: ClientError) -> CommandError {
    CommandError::of_client(error, "--amqp or POLYLOG_AMQP_SERVER")
}
