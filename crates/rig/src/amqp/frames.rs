// SPDX-License-Identifier: Apache-2.0
//! A minimal AMQP 0-9-1 codec for load generation. Frames are pre-encoded where possible and parsed only as far as
//! needed.
//!
//! Owns: the frame layout, for channel 1 only.
//! Must not know: sockets, the purpose of frames.
//!
//! ```text
//! frame:   type u8 | channel u16 | length u32 | payload | 0xCE
//! method:  class u16 | method u16 | arguments
//! header:  class u16 | 0 u16 | body length u64 | flags u16 | properties
//! ```

/// The only channel besides channel 0.
const CHANNEL: u16 = 1;
const END: u8 = 0xCE;
const FRAME_HEAD: usize = 7;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;

/// Property flags, in wire order.
const HAS_HEADERS: u16 = 1 << 13;
const HAS_DELIVERY_MODE: u16 = 1 << 12;
const HAS_CORRELATION_ID: u16 = 1 << 10;
const HAS_REPLY_TO: u16 = 1 << 9;

/// Class and method in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method(pub u32);

const fn method(class: u16, number: u16) -> Method {
    Method((class as u32) << 16 | number as u32)
}

pub const CONNECTION_START: Method = method(10, 10);
pub const CONNECTION_START_OK: Method = method(10, 11);
pub const CONNECTION_TUNE: Method = method(10, 30);
pub const CONNECTION_TUNE_OK: Method = method(10, 31);
pub const CONNECTION_OPEN: Method = method(10, 40);
pub const CONNECTION_OPEN_OK: Method = method(10, 41);
pub const CONNECTION_CLOSE: Method = method(10, 50);
pub const CHANNEL_OPEN: Method = method(20, 10);
pub const CHANNEL_OPEN_OK: Method = method(20, 11);
pub const CHANNEL_CLOSE: Method = method(20, 40);
pub const CHANNEL_CLOSE_OK: Method = method(20, 41);
pub const EXCHANGE_DECLARE: Method = method(40, 10);
pub const EXCHANGE_DECLARE_OK: Method = method(40, 11);
pub const EXCHANGE_DELETE: Method = method(40, 20);
pub const EXCHANGE_DELETE_OK: Method = method(40, 21);
pub const EXCHANGE_BIND: Method = method(40, 30);
pub const EXCHANGE_BIND_OK: Method = method(40, 31);
pub const EXCHANGE_UNBIND: Method = method(40, 40);
pub const EXCHANGE_UNBIND_OK: Method = method(40, 51);
pub const QUEUE_DECLARE: Method = method(50, 10);
pub const QUEUE_DECLARE_OK: Method = method(50, 11);
pub const QUEUE_BIND: Method = method(50, 20);
pub const QUEUE_BIND_OK: Method = method(50, 21);
pub const QUEUE_PURGE: Method = method(50, 30);
pub const QUEUE_PURGE_OK: Method = method(50, 31);
pub const QUEUE_DELETE: Method = method(50, 40);
pub const QUEUE_DELETE_OK: Method = method(50, 41);
pub const QUEUE_UNBIND: Method = method(50, 50);
pub const QUEUE_UNBIND_OK: Method = method(50, 51);
pub const BASIC_QOS: Method = method(60, 10);
pub const BASIC_QOS_OK: Method = method(60, 11);
pub const BASIC_CONSUME: Method = method(60, 20);
pub const BASIC_CONSUME_OK: Method = method(60, 21);
pub const BASIC_CANCEL: Method = method(60, 30);
pub const BASIC_CANCEL_OK: Method = method(60, 31);
pub const BASIC_PUBLISH: Method = method(60, 40);
pub const BASIC_RETURN: Method = method(60, 50);
const BASIC_DELIVER: Method = method(60, 60);
pub const BASIC_GET: Method = method(60, 70);
pub const BASIC_GET_OK: Method = method(60, 71);
pub const BASIC_GET_EMPTY: Method = method(60, 72);
pub const BASIC_ACK: Method = method(60, 80);
pub const BASIC_REJECT: Method = method(60, 90);
pub const BASIC_RECOVER: Method = method(60, 110);
pub const BASIC_RECOVER_OK: Method = method(60, 111);
pub const BASIC_NACK: Method = method(60, 120);
pub const CONFIRM_SELECT: Method = method(85, 10);
pub const CONFIRM_SELECT_OK: Method = method(85, 11);
pub const TX_SELECT: Method = method(90, 10);
pub const TX_SELECT_OK: Method = method(90, 11);
pub const TX_COMMIT: Method = method(90, 20);
pub const TX_COMMIT_OK: Method = method(90, 21);
pub const TX_ROLLBACK: Method = method(90, 30);
pub const TX_ROLLBACK_OK: Method = method(90, 31);

/// The `basic.publish` flag that returns unroutable messages.
pub const MANDATORY: u8 = 1;

/// Arguments of a method, in order.
#[derive(Default)]
pub struct Arguments {
    bytes: Vec<u8>,
}

impl Arguments {
    pub fn u8(mut self, value: u8) -> Arguments {
        self.bytes.push(value);
        self
    }

    pub fn u16(mut self, value: u16) -> Arguments {
        self.bytes.extend(value.to_be_bytes());
        self
    }

    pub fn u32(mut self, value: u32) -> Arguments {
        self.bytes.extend(value.to_be_bytes());
        self
    }

    /// # Panics
    /// The text exceeds 255 bytes.
    pub fn short(mut self, text: &str) -> Arguments {
        self.bytes.push(u8::try_from(text.len()).expect("workload names fit in a short string"));
        self.bytes.extend(text.as_bytes());
        self
    }

    pub fn long(self, bytes: &[u8]) -> Arguments {
        let mut arguments = self.u32(bytes.len() as u32);
        arguments.bytes.extend(bytes);
        arguments
    }

    /// Appends a table of strings.
    pub fn table(self, entries: &[(&str, &str)]) -> Arguments {
        self.table_with(entries, &[])
    }

    /// Appends a table of strings and integers.
    pub fn table_with(self, texts: &[(&str, &str)], numbers: &[(&str, u32)]) -> Arguments {
        let inside = texts
            .iter()
            .fold(Arguments::default(), |inside, (name, value)| inside.short(name).u8(b'S').long(value.as_bytes()));
        let inside = numbers.iter().fold(inside, |inside, (name, value)| inside.short(name).u8(b'I').u32(*value));
        self.long(&inside.bytes)
    }
}

/// Appends a method. Connection methods (class 10) use channel 0.
pub fn put_method(out: &mut Vec<u8>, method: Method, arguments: &Arguments) {
    let channel = if method.0 >> 16 == 10 { 0 } else { CHANNEL };
    put_frame(out, METHOD, channel, &[&method.0.to_be_bytes(), &arguments.bytes]);
}

pub(crate) fn put_frame(out: &mut Vec<u8>, kind: u8, channel: u16, chunks: &[&[u8]]) {
    let length: usize = chunks.iter().map(|chunk| chunk.len()).sum();
    out.push(kind);
    out.extend(channel.to_be_bytes());
    out.extend((length as u32).to_be_bytes());
    chunks.iter().for_each(|chunk| out.extend_from_slice(chunk));
    out.push(END);
}

/// Appends `basic.ack`.
pub fn put_ack(out: &mut Vec<u8>, tag: u64, multiple: bool) {
    // This runs once per message, so patch a constant frame.
    let mut frame = [METHOD, 0, 1, 0, 0, 0, 13, 0, 60, 0, 80, 0, 0, 0, 0, 0, 0, 0, 0, 0, END];
    frame[11..19].copy_from_slice(&tag.to_be_bytes());
    frame[19] = u8::from(multiple);
    out.extend_from_slice(&frame);
}

/// Message properties.
#[derive(Clone, Copy, Debug, Default)]
pub struct Properties<'a> {
    pub persistent: bool,
    /// The header `x-delay`.
    pub delay_ms: Option<i32>,
    pub correlation_id: Option<&'a [u8]>,
    pub reply_to: Option<&'a [u8]>,
}

/// Appends `basic.publish`, header and body.
pub fn put_message(out: &mut Vec<u8>, exchange: &[u8], key: &[u8], properties: Properties<'_>, body: &[u8]) {
    put_message_with(out, 0, exchange, key, properties, body);
}

/// Like `put_message`, with `basic.publish` flags.
pub fn put_message_with(
    out: &mut Vec<u8>,
    flags: u8,
    exchange: &[u8],
    key: &[u8],
    properties: Properties<'_>,
    body: &[u8],
) {
    put_beginning(out, flags, (exchange, key), properties, body.len() as u64);
    put_body(out, body);
}

/// Appends `basic.publish` and a header that announces `body_bytes`.
pub fn put_beginning(
    out: &mut Vec<u8>,
    flags: u8,
    (exchange, key): (&[u8], &[u8]),
    properties: Properties<'_>,
    body_bytes: u64,
) {
    let short = |text: &[u8]| text.len() as u8;
    put_frame(
        out,
        METHOD,
        CHANNEL,
        &[&BASIC_PUBLISH.0.to_be_bytes(), &[0, 0], &[short(exchange)], exchange, &[short(key)], key, &[flags]],
    );
    let mut flags = HAS_DELIVERY_MODE;
    let mut headers = [0, 0, 0, 13, 7, b'x', b'-', b'd', b'e', b'l', b'a', b'y', b'I', 0, 0, 0, 0];
    let headers = match properties.delay_ms {
        Some(delay_ms) => {
            flags |= HAS_HEADERS;
            headers[13..].copy_from_slice(&delay_ms.to_be_bytes());
            &headers[..]
        }
        None => &[],
    };
    let mut rest: [&[u8]; 4] = [&[]; 4];
    let (correlation_length, reply_length);
    if let Some(id) = properties.correlation_id {
        flags |= HAS_CORRELATION_ID;
        correlation_length = [short(id)];
        (rest[0], rest[1]) = (&correlation_length, id);
    }
    if let Some(to) = properties.reply_to {
        flags |= HAS_REPLY_TO;
        reply_length = [short(to)];
        (rest[2], rest[3]) = (&reply_length, to);
    }
    let mode = [if properties.persistent { 2 } else { 1 }];
    let [first, second, third, fourth] = rest;
    put_frame(
        out,
        HEADER,
        CHANNEL,
        &[
            &[0, 60, 0, 0],
            &body_bytes.to_be_bytes(),
            &flags.to_be_bytes(),
            headers,
            &mode,
            first,
            second,
            third,
            fourth,
        ],
    );
}

/// Appends a body, or a part of one, in one frame.
pub fn put_body(out: &mut Vec<u8>, body: &[u8]) {
    put_frame(out, BODY, CHANNEL, &[body]);
}

/// A frame from the broker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Frame<'a> {
    Deliver {
        tag: u64,
    },
    /// `properties` starts with the flags.
    Header {
        body_bytes: u64,
        properties: &'a [u8],
    },
    Body(&'a [u8]),
    Ack {
        tag: u64,
        multiple: bool,
    },
    Nack {
        tag: u64,
        multiple: bool,
    },
    Method {
        method: Method,
        arguments: &'a [u8],
    },
    Heartbeat,
}

/// The bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedFrame;

/// Iterates over the complete frames in a buffer.
pub struct Frames<'a> {
    bytes: &'a [u8],
}

impl<'a> Frames<'a> {
    pub fn new(bytes: &'a [u8]) -> Frames<'a> {
        Frames { bytes }
    }

    /// The unparsed bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Parses the next complete frame. Validates only the frame-end byte.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'a>>, MalformedFrame> {
        let bytes = self.bytes;
        if bytes.len() < FRAME_HEAD {
            return Ok(None);
        }
        let length = u32::from_be_bytes([bytes[3], bytes[4], bytes[5], bytes[6]]) as usize;
        let Some(end) = bytes.get(FRAME_HEAD + length) else { return Ok(None) };
        if *end != END {
            return Err(MalformedFrame);
        }
        let payload = &bytes[FRAME_HEAD..FRAME_HEAD + length];
        self.bytes = &bytes[FRAME_HEAD + length + 1..];
        let frame = match bytes[0] {
            METHOD => Frame::of_method(payload),
            HEADER if length >= 14 => Some(Frame::Header {
                body_bytes: u64_at(payload, 4).ok_or(MalformedFrame)?,
                properties: &payload[12..],
            }),
            BODY => Some(Frame::Body(payload)),
            HEARTBEAT => Some(Frame::Heartbeat),
            _ => None,
        };
        frame.map(Some).ok_or(MalformedFrame)
    }
}

impl<'a> Frame<'a> {
    fn of_method(payload: &'a [u8]) -> Option<Frame<'a>> {
        let (number, arguments) = payload.split_first_chunk::<4>()?;
        let method = Method(u32::from_be_bytes(*number));
        let confirm = || Some((u64_at(arguments, 0)?, arguments.get(8)? & 1 == 1));
        match method {
            BASIC_DELIVER => {
                let consumer_bytes = usize::from(*arguments.first()?);
                Some(Frame::Deliver { tag: u64_at(arguments, 1 + consumer_bytes)? })
            }
            BASIC_ACK => confirm().map(|(tag, multiple)| Frame::Ack { tag, multiple }),
            BASIC_NACK => confirm().map(|(tag, multiple)| Frame::Nack { tag, multiple }),
            _ => Some(Frame::Method { method, arguments }),
        }
    }
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8).map(|bytes| u64::from_be_bytes(bytes.try_into().expect("eight bytes")))
}

/// Splits off a leading short string.
pub fn short(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

/// Extracts correlation id and reply-to. Only the delivery mode may precede them.
pub fn who_asks(properties: &[u8]) -> Option<(&[u8], &[u8])> {
    let (flags, rest) = properties.split_first_chunk::<2>()?;
    let flags = u16::from_be_bytes(*flags);
    if flags & !HAS_DELIVERY_MODE != HAS_CORRELATION_ID | HAS_REPLY_TO {
        return None;
    }
    let rest = if flags & HAS_DELIVERY_MODE == 0 { rest } else { rest.get(1..)? };
    let (id, rest) = short(rest)?;
    Some((id, short(rest)?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_whole_and_the_rest_is_kept() {
        let mut bytes = Vec::new();
        put_ack(&mut bytes, 7, true);
        put_method(&mut bytes, QUEUE_DECLARE, &Arguments::default().short("q").table(&[("a", "b")]));
        let mut frames = Frames::new(&bytes);
        assert_eq!(frames.next_frame(), Ok(Some(Frame::Ack { tag: 7, multiple: true })));
        let arguments = &[1, b'q', 0, 0, 0, 8, 1, b'a', b'S', 0, 0, 0, 1, b'b'][..];
        assert_eq!(frames.next_frame(), Ok(Some(Frame::Method { method: QUEUE_DECLARE, arguments })));
        assert_eq!(frames.next_frame(), Ok(None));

        let mut cut = Frames::new(&bytes[..30]);
        assert!(matches!(cut.next_frame(), Ok(Some(_))));
        assert_eq!((cut.next_frame(), cut.rest().len()), (Ok(None), 30 - 21));
        bytes[20] = 0;
        assert_eq!(Frames::new(&bytes).next_frame(), Err(MalformedFrame));
    }

    #[test]
    fn a_message_identifies_its_caller() {
        let mut bytes = Vec::new();
        let properties = Properties { correlation_id: Some(b"12"), reply_to: Some(b"me"), ..Properties::default() };
        put_message(&mut bytes, b"", b"calls", properties, b"question");
        let mut frames = Frames::new(&bytes);
        assert!(matches!(frames.next_frame(), Ok(Some(Frame::Method { method: BASIC_PUBLISH, .. }))));
        let Ok(Some(Frame::Header { body_bytes: 8, properties })) = frames.next_frame() else { panic!("no header") };
        assert_eq!(who_asks(properties), Some((&b"12"[..], &b"me"[..])));
        assert_eq!(frames.next_frame(), Ok(Some(Frame::Body(b"question"))));
    }
}
