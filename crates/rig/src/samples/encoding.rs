// SPDX-License-Identifier: Apache-2.0
//! Turns the expanded text of a sample into bytes. Spaces separate words, and the word `&` separates requests.
//!
//! | protocol | request |
//! |---|---|
//! | Kafka | `KEY vVERSION [flexible] FIELDS` |
//! | AMQP | `CLASS.METHOD FIELDS`, or `content TEXT` for a message's header and body |
//! | MQTT | `FIRST-BYTE FIELDS`, with the first byte in hexadecimal |
//! | Remoting | `CODE NAME=VALUE.. [BODY]`; the body is JSON, `body=TEXT`, `zlib=TEXT` or `batch=TEXT` |
//! | gRPC | `METHOD [open] FIELDS`, with `1=TEXT`, `1:NUMBER` and `1( FIELDS )`; an `open` call does not end |
//! | HTTP | `METHOD PATH [NAME:VALUE..] [BODY]`; the names of headers begin with `X-`, `Content-` or `Cookie` |
//! | any | `hex BYTES` |
//!
//! | field | is |
//! |---|---|
//! | `7`, `7i8`, `7i16`, `7i64` | an integer; 32 bits without a suffix |
//! | `'text`, `null`, `=text` | the protocol's string, an absent string, and bytes without a length |
//! | `( FIELDS )` | the length in bytes, then the fields |
//! | `[ FIELDS ; FIELDS ; ]` | the number of semicolons, then the fields |
//! | `tags`, `batch=TEXT` | Kafka's empty tagged fields, and a batch with one record |
//!
//! Must not know: the heads' codecs, sockets.

use super::{SECRET, Wire};
use crate::amqp::frames;
use crate::now_ms;
use bytes::{BufMut, Bytes};
use model::batch::{self, NewRecord, Numbering};
use model::{base64, varint};
use ring::hmac;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;

/// The fields that a Remoting request need not repeat.
const USUAL: &str = "queueId=0 queueOffset=0 maxMsgNums=32 sysFlag=4 flag=0 bornTimestamp=1 commitOffset=0";
const AMQP_BODY_FRAME_BYTES: usize = 128_000;

/// Encoded requests. A clone shares the bytes.
#[derive(Clone, Debug)]
pub struct Request(pub(super) Vec<Chunk>);

#[derive(Clone, Debug)]
pub(super) enum Chunk {
    Plain(Bytes),
    /// The header block of a gRPC call, which opens the next stream.
    Headers(Bytes),
    /// The message of the last opened stream.
    Data {
        bytes: Bytes,
        ends_stream: bool,
    },
}

impl Request {
    pub(super) fn encode(wire: Wire, user: Option<&str>, text: &str) -> Request {
        let words: Vec<&str> = text.split(' ').filter(|word| !word.is_empty()).collect();
        let mut chunks = Vec::new();
        let mut plain = Vec::new();
        for words in words.split(|word| *word == "&") {
            match (wire, words) {
                (_, []) => {}
                (_, ["hex", digits]) => plain.extend(from_hex(digits)),
                (Wire::Kafka, _) => kafka(&mut plain, words),
                (Wire::Amqp, _) => amqp(&mut plain, words),
                (Wire::Mqtt, [first, fields @ ..]) => {
                    plain.extend(from_hex(first));
                    Layout::Mqtt.put_block(&mut plain, &Layout::Mqtt.fields(&mut fields.iter()).0);
                }
                (Wire::Remoting, _) => remoting(&mut plain, user, words),
                (Wire::Web | Wire::Http, _) => http(&mut plain, user, words),
                (Wire::Grpc, _) => {
                    chunks.push(Chunk::Plain(std::mem::take(&mut plain).into()));
                    grpc(&mut chunks, user, words);
                }
            }
        }
        chunks.push(Chunk::Plain(plain.into()));
        Request(chunks)
    }

    /// The size, without the frames of HTTP/2.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(Chunk::Plain(bytes) | Chunk::Headers(bytes) | Chunk::Data { bytes, .. })| bytes.len()).sum()
    }
}

type Words<'a> = std::slice::Iter<'a, &'a str>;

/// The ways in which the binary protocols write lengths.
#[derive(Clone, Copy)]
enum Layout {
    Kafka,
    FlexibleKafka,
    Amqp,
    Mqtt,
}

impl Layout {
    /// Encodes the words up to the closing bracket. Also returns the number of items.
    fn fields(self, words: &mut Words<'_>) -> (Vec<u8>, usize) {
        let mut out = Vec::new();
        let mut count = 0;
        while let Some(&word) = words.next() {
            match (word, word.split_at(1)) {
                (")" | "]", _) => break,
                (";", _) => count += 1,
                ("(", _) => self.put_block(&mut out, &self.fields(words).0),
                ("[", _) => {
                    let (items, count) = self.fields(words);
                    self.put_length(&mut out, count);
                    out.extend_from_slice(&items);
                }
                ("null", _) if matches!(self, Layout::Kafka) => out.put_i16(-1),
                ("null" | "tags", _) => out.push(0),
                (_, ("'", text)) => self.put_string(&mut out, text),
                (_, ("=", text)) => out.extend_from_slice(text.as_bytes()),
                (_, ("b", _)) => {
                    let value = word.strip_prefix("batch=").map(|text| Bytes::copy_from_slice(text.as_bytes()));
                    let record = NewRecord { value, timestamp_ms: now_ms(), ..NewRecord::default() };
                    out.extend_from_slice(batch::build(&[record], Numbering::NONE).bytes());
                }
                _ => {
                    let (value, bits) = word.split_once('i').unwrap_or((word, "32"));
                    out.put_int(number(value), number::<usize>(bits) / 8);
                }
            }
        }
        (out, count)
    }

    fn put_length(self, out: &mut Vec<u8>, length: usize) {
        match self {
            Layout::Kafka | Layout::Amqp => out.put_u32(length as u32),
            Layout::FlexibleKafka => varint::write_u64(out, length as u64 + 1),
            Layout::Mqtt => varint::write_u64(out, length as u64),
        }
    }

    fn put_block(self, out: &mut Vec<u8>, bytes: &[u8]) {
        self.put_length(out, bytes.len());
        out.extend_from_slice(bytes);
    }

    fn put_string(self, out: &mut Vec<u8>, text: &str) {
        match self {
            Layout::Kafka | Layout::Mqtt => out.put_u16(text.len().try_into().expect("a string fits 16 bits")),
            Layout::Amqp => out.push(text.len().try_into().expect("a short string fits 8 bits")),
            Layout::FlexibleKafka => self.put_length(out, text.len()),
        }
        out.extend_from_slice(text.as_bytes());
    }
}

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("a sample has {word:?} in place of a number"))
}

fn from_hex(digits: &str) -> impl Iterator<Item = u8> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits"))
}

fn sign(parts: &[&[u8]]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.sign()
}

/// The correlation id is the API's key, so that an answer names its layout.
fn kafka(out: &mut Vec<u8>, words: &[&str]) {
    let key = number(words[0]);
    let mut header = Vec::new();
    header.put_i16(key);
    header.put_i16(number(words[1].trim_start_matches('v')));
    header.put_i32(key.into());
    Layout::Kafka.put_string(&mut header, "sample");
    let (body, _) = match &words[2..] {
        ["flexible", fields @ ..] => {
            header.push(0);
            Layout::FlexibleKafka.fields(&mut fields.iter())
        }
        fields => Layout::Kafka.fields(&mut fields.iter()),
    };
    out.put_u32((header.len() + body.len()) as u32);
    out.extend_from_slice(&header);
    out.extend_from_slice(&body);
}

fn amqp(out: &mut Vec<u8>, words: &[&str]) {
    const METHOD: u8 = 1;
    const HEADER: u8 = 2;
    const PERSISTENT: [u8; 3] = [0x10, 0, 2];
    if let ["content", text] = words {
        frames::put_frame(out, HEADER, 1, &[&[0, 60, 0, 0], &(text.len() as u64).to_be_bytes(), &PERSISTENT]);
        return text.as_bytes().chunks(AMQP_BODY_FRAME_BYTES).for_each(|part| frames::put_body(out, part));
    }
    let (class, method) = words[0].split_once('.').expect("an AMQP sample begins with its class and method");
    let id = [class, method].map(|word| number::<u16>(word).to_be_bytes());
    let (fields, _) = Layout::Amqp.fields(&mut words[1..].iter());
    frames::put_frame(out, METHOD, u16::from(class != "10"), &[id.as_flattened(), &fields]);
}

/// In a value, `^A` and `^B` stand for the separators of properties, and `^S` for a space.
fn remoting(out: &mut Vec<u8>, user: Option<&str>, words: &[&str]) {
    let mut fields = BTreeMap::new();
    let mut body = Vec::new();
    for word in USUAL.split(' ').chain(words[1..].iter().copied()) {
        match word.split_once('=').filter(|_| !word.starts_with('{')) {
            None => body = word.into(),
            Some(("body", text)) => body = text.into(),
            Some(("zlib", text)) => {
                let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
                body = encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("memory has room");
            }
            // Each letter becomes a message: size, magic, checksum, flag, body, and no properties.
            Some(("batch", text)) => {
                body = from_hex("000000170000000000000000000000000000000178")
                    .chain([0, 0])
                    .collect::<Vec<_>>()
                    .repeat(text.len())
            }
            Some((name, value)) => {
                fields.insert(name, value.replace("^A", "\u{1}").replace("^B", "\u{2}").replace("^S", " "));
            }
        }
    }
    if let Some(user) = user {
        fields.insert("AccessKey", user.to_owned());
        let values: String = fields.values().map(String::as_str).collect();
        fields.insert("Signature", base64::write(sign(&[values.as_bytes(), &body]).as_ref()));
    }
    let header = json!({ "code": number::<i32>(words[0]), "version": 513, "opaque": 1, "extFields": fields });
    let header = header.to_string();
    out.put_u32((4 + header.len() + body.len()) as u32);
    Layout::Kafka.put_block(out, header.as_bytes());
    out.extend_from_slice(&body);
}

fn http(out: &mut Vec<u8>, user: Option<&str>, words: &[&str]) {
    let is_header = |word: &&&str| ["X-", "Content-", "Cookie:"].iter().any(|start| word.starts_with(start));
    let (given, body) = words[2..].split_at(words[2..].iter().take_while(is_header).count());
    let method = words[0];
    let path = words[1];
    let body = body.join(" ");
    let usual =
        (!given.iter().any(|header| header.starts_with("Content-"))).then_some("Content-Type: application/json");
    let given = given.iter().copied().filter(|header| user.is_some() || !header.starts_with("Cookie:"));
    let headers: String = given.chain(usual).flat_map(|header| [header, "\r\n"]).collect();
    let login = user.map(|user| base64::write(format!("{user}:{SECRET}").as_bytes()));
    let login = login.map(|login| format!("Authorization: Basic {login}\r\n")).unwrap_or_default();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\n{login}{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    out.extend_from_slice(head.as_bytes());
    out.extend_from_slice(body.as_bytes());
}

fn grpc(chunks: &mut Vec<Chunk>, user: Option<&str>, words: &[&str]) {
    let path = format!("/apache.rocketmq.v2.MessagingService/{}", words[0]);
    let mut headers = vec![(":method", "POST"), (":scheme", "http"), (":path", &path)];
    headers.extend([("content-type", "application/grpc"), ("x-mq-client-id", user.unwrap_or("nobody"))]);
    let now = chrono::DateTime::from_timestamp_millis(now_ms()).unwrap_or_default();
    let date = now.format("%Y%m%dT%H%M%SZ").to_string();
    let authorization = user.map(|user| {
        let digits = sign(&[date.as_bytes()]).as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
        format!("MQv2-HMAC-SHA1 Credential={user}, Signature={}", digits.concat())
    });
    if let Some(authorization) = &authorization {
        headers.extend([("x-mq-date-time", date.as_str()), ("authorization", authorization)]);
    }
    let mut block = Vec::new();
    for (name, value) in headers {
        // HPACK's literal form without indexing. Every text is shorter than 127 bytes.
        block.push(0);
        [name, value].into_iter().for_each(|text| Layout::Amqp.put_string(&mut block, text));
    }
    chunks.push(Chunk::Headers(block.into()));
    let (fields, ends_stream) = match &words[1..] {
        ["open"] => return,
        ["open", fields @ ..] => (fields, false),
        fields => (fields, true),
    };
    let mut message = vec![0];
    Layout::Kafka.put_block(&mut message, &protobuf(&mut fields.iter()));
    chunks.push(Chunk::Data { bytes: message.into(), ends_stream });
}

fn protobuf(words: &mut Words<'_>) -> Vec<u8> {
    const LENGTH_DELIMITED: u64 = 2;
    let mut out = Vec::new();
    while let Some(word) = words.next().filter(|word| **word != ")") {
        let (field, rest) = word.split_at(word.find([':', '=', '(']).expect("a field has a number and a value"));
        let key = number::<u64>(field) << 3;
        let (kind, value) = rest.split_at(1);
        varint::write_u64(&mut out, if kind == ":" { key } else { key | LENGTH_DELIMITED });
        match kind {
            ":" => varint::write_u64(&mut out, number::<i64>(value) as u64),
            "=" => Layout::Mqtt.put_block(&mut out, value.as_bytes()),
            _ => Layout::Mqtt.put_block(&mut out, &protobuf(words)),
        }
    }
    out
}
