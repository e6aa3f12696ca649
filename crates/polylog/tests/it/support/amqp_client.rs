// SPDX-License-Identifier: Apache-2.0
//! A small AMQP client for tests, on a plain socket.

use crate::support::process::LONG;
use bytes::{Bytes, BytesMut};
use head_amqp::wire::methods::{
    BasicConsume, BasicGet, BasicPublish, ChannelOpen, ConfirmSelect, ConnectionOpen, ConnectionStartOk,
    ConnectionTuneOk, QueueDeclare,
};
use head_amqp::wire::{ContentHeader, Method, Properties, Table, TableWriter, Value, frame};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

const CHANNEL: u16 = 1;

/// An event from the broker.
#[derive(Clone, Debug, PartialEq)]
pub enum Received {
    Method(Method),
    /// A method with its message body.
    Content(Method, Bytes),
    /// The broker closed the socket.
    Nothing,
}

pub struct AmqpClient {
    pub stream: TcpStream,
    input: BytesMut,
    /// The encoded properties of the latest message.
    pub properties: Bytes,
}

impl AmqpClient {
    /// Sends the credentials and returns the reply: `connection.tune` or a close.
    pub fn log_in(address: SocketAddr, user: &str, password: &str) -> (AmqpClient, Received) {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = AmqpClient { stream, input: BytesMut::new(), properties: Bytes::new() };
        client.stream.write_all(&frame::PROTOCOL_HEADER).unwrap();
        let start = client.hear();
        assert!(matches!(start, Received::Method(Method::ConnectionStart(_))), "{start:?}");
        let capabilities = TableWriter::new().field("authentication_failure_close", &Value::Bool(true)).table();
        let start_ok = ConnectionStartOk {
            client_properties: TableWriter::new().field("capabilities", &Value::Table(capabilities)).table(),
            mechanism: "PLAIN".into(),
            response: Bytes::from(format!("\0{user}\0{password}")),
            locale: "en_US".into(),
        };
        client.say(0, start_ok);
        let answer = client.hear();
        (client, answer)
    }

    /// Connects as `guest` and opens one channel in confirm mode.
    pub fn connect(address: SocketAddr) -> AmqpClient {
        AmqpClient::connect_to(address, "/")
    }

    /// Connects to a vhost as `guest` and opens one channel with confirms.
    pub fn connect_to(address: SocketAddr, vhost: &str) -> AmqpClient {
        let (mut client, opened) = AmqpClient::open_vhost(address, vhost, "guest", "guest");
        assert!(matches!(opened, Method::ConnectionOpenOk(_)), "{opened:?}");
        client.ask(CHANNEL, ChannelOpen::default());
        client.ask(CHANNEL, ConfirmSelect::default());
        client
    }

    /// Logs in and returns the reply to `connection.open`.
    pub fn open(address: SocketAddr, user: &str, password: &str) -> (AmqpClient, Method) {
        AmqpClient::open_vhost(address, "/", user, password)
    }

    pub fn open_vhost(address: SocketAddr, vhost: &str, user: &str, password: &str) -> (AmqpClient, Method) {
        let (mut client, tune) = AmqpClient::log_in(address, user, password);
        let Received::Method(Method::ConnectionTune(tune)) = tune else { panic!("{tune:?}") };
        client.say(0, ConnectionTuneOk { channel_max: tune.channel_max, frame_max: tune.frame_max, heartbeat: 0 });
        let opened = client.ask(0, ConnectionOpen { virtual_host: vhost.into() });
        (client, opened)
    }

    pub fn say(&mut self, channel: u16, method: impl Into<Method>) {
        let mut out = BytesMut::new();
        frame::put_method(&mut out, channel, &method.into());
        self.stream.write_all(&out).unwrap();
    }

    pub fn ask(&mut self, channel: u16, method: impl Into<Method>) -> Method {
        self.say(channel, method);
        match self.hear() {
            Received::Method(method) => method,
            other => panic!("{other:?}"),
        }
    }

    fn hear_frame(&mut self) -> Option<frame::Frame> {
        loop {
            if let Some(frame) = frame::next(&mut self.input, 0).unwrap() {
                return Some(frame);
            }
            let mut bytes = [0; 65_536];
            match self.stream.read(&mut bytes) {
                Ok(0) => return None,
                Ok(count) => self.input.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub fn hear(&mut self) -> Received {
        let Some(method) = self.hear_frame() else { return Received::Nothing };
        let method = Method::read(method.payload).unwrap();
        if !method.has_content() {
            return Received::Method(method);
        }
        let header = ContentHeader::read(self.hear_frame().unwrap().payload).unwrap();
        let mut body = BytesMut::new();
        while (body.len() as u64) < header.body_bytes {
            body.extend_from_slice(&self.hear_frame().unwrap().payload);
        }
        self.properties = header.properties;
        Received::Content(method, body.freeze())
    }

    /// Declares a durable queue and returns its message count.
    pub fn declare(&mut self, queue: &str) -> u32 {
        let declare = QueueDeclare { queue: queue.into(), durable: true, ..QueueDeclare::default() };
        match self.ask(CHANNEL, declare) {
            Method::QueueDeclareOk(answer) => answer.message_count,
            other => panic!("{other:?}"),
        }
    }

    pub fn send(&mut self, queue: &str, body: &[u8]) {
        let properties = Properties { delivery_mode: Some(2), ..Properties::default() };
        self.stream.write_all(&message_frames(queue, &properties, body)).unwrap();
    }

    /// Sends a message and waits until it is confirmed.
    pub fn publish(&mut self, queue: &str, body: &[u8]) {
        self.send(queue, body);
        let answer = self.hear();
        assert!(matches!(answer, Received::Method(Method::BasicAck(_))), "{answer:?}");
    }

    pub fn consume(&mut self, queue: &str, no_ack: bool) {
        let consume = BasicConsume { queue: queue.into(), no_ack, arguments: Table::EMPTY, ..BasicConsume::default() };
        let answer = self.ask(CHANNEL, consume);
        assert!(matches!(answer, Method::BasicConsumeOk(_)), "{answer:?}");
    }

    /// Gets a message without acknowledging it. Returns the redelivered flag and the body.
    pub fn get(&mut self, queue: &str) -> Option<(bool, Bytes)> {
        self.say(CHANNEL, BasicGet { queue: queue.into(), no_ack: false });
        match self.hear() {
            Received::Content(Method::BasicGetOk(got), body) => Some((got.redelivered, body)),
            Received::Method(Method::BasicGetEmpty(_)) => None,
            other => panic!("{other:?}"),
        }
    }
}

/// The frames that publish one message to a queue.
pub fn message_frames(queue: &str, properties: &Properties, body: &[u8]) -> BytesMut {
    routed_frames("", queue, properties, body)
}

/// The frames that publish one message to an exchange.
pub fn routed_frames(exchange: &str, key: &str, properties: &Properties, body: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    let publish = BasicPublish { exchange: exchange.into(), routing_key: key.into(), ..BasicPublish::default() };
    frame::put_method(&mut out, CHANNEL, &publish.into());
    let properties = frame::properties_bytes(properties);
    frame::put_header(&mut out, CHANNEL, &ContentHeader { class_id: 60, body_bytes: body.len() as u64, properties });
    for chunk in body.chunks(100_000) {
        frame::put_body_head(&mut out, CHANNEL, chunk.len() as u32);
        out.extend_from_slice(chunk);
        out.extend_from_slice(&[frame::END]);
    }
    out
}
