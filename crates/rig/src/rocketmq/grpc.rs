// SPDX-License-Identifier: Apache-2.0
//! A lean gRPC client for one topic and one group. Each request method queues a call and returns its stream.
//!
//! Source of the field numbers: the service `apache.rocketmq.v2.MessagingService`.
//! Must not know: the head's codec.

use super::http2::Http2;
use super::link::{Fault, Result, big_endian, wrong};
use super::remoting::message_id;
use crate::now_ms;
use model::varint;
use std::net::SocketAddr;

pub const RECEIVE_COUNT_MAX: u64 = 32;

const OK: u64 = 20_000;
const INVALID_RECEIPT_HANDLE: u64 = 40_013;
const MESSAGE_NOT_FOUND: u64 = 40_401;
const TOO_MANY_REQUESTS: u64 = 42_900;
const SIMPLE_CONSUMER: u64 = 3;
const NORMAL: u64 = 1;
const TAG: u64 = 1;
/// The queue id -1.
const ANY_QUEUE: u64 = u64::MAX;
const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

pub struct Grpc {
    http: Http2,
    client_id: String,
    topic: Proto,
    group: Proto,
}

pub struct Answer {
    pub stream: u32,
    /// The broker refused the request's receipt.
    pub is_stale: bool,
    /// The fields of all messages of the stream, one after the other.
    fields: Vec<u8>,
}

#[derive(Clone)]
pub struct Receipt {
    id: Vec<u8>,
    handle: Vec<u8>,
}

impl Grpc {
    pub fn open(address: SocketAddr, topic: &str, group: &str) -> Result<Grpc> {
        let named = |name| proto().bytes(2, name);
        Ok(Grpc { http: Http2::open(address)?, client_id: group.to_owned(), topic: named(topic), group: named(group) })
    }

    /// Apache serves only a consumer that has stated its settings.
    pub fn subscribe(&mut self) -> Result<()> {
        let entry = proto().bytes(1, &self.topic).bytes(2, every_tag());
        let subscription = proto().bytes(1, &self.group).bytes(2, entry);
        let settings = proto().number(1, SIMPLE_CONSUMER).bytes(4, time(3_000)).bytes(6, subscription);
        let path = path("Telemetry");
        self.http.converse(&headers(&path, &self.client_id), &proto().bytes(2, settings).framed())
    }

    pub fn send(&mut self, number: u64, body: &[u8]) -> Result<u32> {
        let system = proto().bytes(3, message_id(number)).number(6, NORMAL).bytes(7, time(now_ms() as u64));
        let message = proto().bytes(1, &self.topic).bytes(3, system).bytes(4, body);
        self.call("SendMessage", &proto().bytes(1, message))
    }

    pub fn receive(&mut self, invisible_ms: u64, wait_ms: u64) -> Result<u32> {
        let queue = proto().bytes(1, &self.topic).number(2, ANY_QUEUE).bytes(4, proto().bytes(1, "broker-a"));
        let source = proto().bytes(1, &self.group).bytes(2, queue).bytes(3, every_tag());
        let request = source.number(4, RECEIVE_COUNT_MAX).bytes(5, time(invisible_ms)).bytes(7, time(wait_ms));
        self.call("ReceiveMessage", &request)
    }

    pub fn ack(&mut self, receipt: &Receipt) -> Result<u32> {
        let entry = proto().bytes(1, &receipt.id).bytes(2, &receipt.handle);
        self.call("AckMessage", &proto().bytes(1, &self.group).bytes(2, &self.topic).bytes(3, entry))
    }

    pub fn extend(&mut self, receipt: &Receipt, invisible_ms: u64) -> Result<u32> {
        let lease = proto().bytes(1, &self.group).bytes(2, &self.topic).bytes(3, &receipt.handle);
        self.call("ChangeInvisibleDuration", &lease.bytes(4, time(invisible_ms)))
    }

    /// Waits for the answer to any call.
    pub fn answer(&mut self) -> Result<Answer> {
        let (stream, data) = self.http.response()?;
        let mut rest = &data[..];
        let mut fields = Vec::with_capacity(data.len());
        while let Some(prefix) = rest.split_off(..5) {
            let message = rest.split_off(..big_endian(&prefix[1..]));
            fields.extend_from_slice(message.ok_or_else(|| wrong("a gRPC message is truncated"))?);
        }
        let status = first(&fields, 1);
        match varint::read_u64(&mut first(status, 1)).unwrap_or(0) {
            OK | MESSAGE_NOT_FOUND => Ok(Answer { stream, is_stale: false, fields }),
            INVALID_RECEIPT_HANDLE => Ok(Answer { stream, is_stale: true, fields }),
            TOO_MANY_REQUESTS => Err(Fault::Busy),
            code => Err(wrong(format!("gRPC status {code}: {}", first(status, 2).escape_ascii()))),
        }
    }

    fn call(&mut self, method: &str, request: &Proto) -> Result<u32> {
        self.http.request(&headers(&path(method), &self.client_id), &request.framed())
    }
}

impl Answer {
    /// The receipts and bodies in the answer to a receive.
    pub fn messages(&self) -> impl Iterator<Item = (Receipt, &[u8])> {
        values(&self.fields, 2).map(|message| {
            let system = first(message, 3);
            (Receipt { id: first(system, 3).to_vec(), handle: first(system, 12).to_vec() }, first(message, 4))
        })
    }

    /// The new receipt in the answer to an extension.
    pub fn renewed(&self, old: Receipt) -> Receipt {
        Receipt { handle: first(&self.fields, 2).to_vec(), ..old }
    }
}

/// An encoded message of Protocol Buffers.
struct Proto(Vec<u8>);

impl Proto {
    fn number(mut self, field: u64, value: u64) -> Proto {
        varint::write_u64(&mut self.0, field << 3 | VARINT);
        varint::write_u64(&mut self.0, value);
        self
    }

    fn bytes(mut self, field: u64, value: impl AsRef<[u8]>) -> Proto {
        varint::write_u64(&mut self.0, field << 3 | LENGTH_DELIMITED);
        varint::write_u64(&mut self.0, value.as_ref().len() as u64);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    fn framed(&self) -> Vec<u8> {
        [&[0], &(self.0.len() as u32).to_be_bytes()[..], &self.0].concat()
    }
}

impl AsRef<[u8]> for Proto {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn proto() -> Proto {
    Proto(Vec::with_capacity(128))
}

fn time(ms: u64) -> Proto {
    proto().number(1, ms / 1000).number(2, ms % 1000 * 1_000_000)
}

fn every_tag() -> Proto {
    proto().number(1, TAG).bytes(2, "*")
}

fn path(method: &str) -> String {
    format!("/apache.rocketmq.v2.MessagingService/{method}")
}

fn headers<'a>(path: &'a str, client_id: &'a str) -> [(&'a str, &'a str); 10] {
    [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "broker"),
        (":path", path),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("grpc-timeout", "60S"),
        ("x-mq-client-id", client_id),
        ("x-mq-client-version", "5.0.0"),
        ("x-mq-language", "JAVA"),
    ]
}

/// The values of one field. A number stays a varint. No response has a field of fixed width.
fn values(mut message: &[u8], field: u64) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::from_fn(move || {
        let key = varint::read_u64(&mut message)?;
        let bytes = match key & 7 {
            LENGTH_DELIMITED => varint::read_u64(&mut message)? as usize,
            _ => message.iter().position(|byte| *byte < 0x80)? + 1,
        };
        Some((key >> 3, message.split_off(..bytes)?))
    });
    all.filter(move |(number, _)| *number == field).map(|(_, value)| value)
}

fn first(message: &[u8], field: u64) -> &[u8] {
    values(message, field).next().unwrap_or_default()
}
