// SPDX-License-Identifier: Apache-2.0
//! The least HTTP/2 (RFC 9113) that carries RocketMQ's gRPC calls. Response headers stay undecoded, because each
//! response states its status in its body.
//!
//! Invariant: a request fits one frame, so only the connection's window can hold a request back.

use super::link::{Link, Result, big_endian, wrong};
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const FIRST_WINDOW_BYTES: usize = 65_535;
const WINDOW_BYTES: u32 = 1 << 30;

pub struct Http2 {
    link: Link,
    next_stream: u32,
    credit_bytes: usize,
    /// The size of the data since the last window update to the broker.
    received_bytes: u32,
    arriving: HashMap<u32, Vec<u8>>,
    ended: VecDeque<(u32, Vec<u8>)>,
}

impl Http2 {
    pub fn open(address: SocketAddr) -> Result<Http2> {
        let mut client = Http2 {
            link: Link::open(address)?,
            next_stream: 1,
            credit_bytes: FIRST_WINDOW_BYTES,
            received_bytes: 0,
            arriving: HashMap::new(),
            ended: VecDeque::new(),
        };
        client.link.out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.put(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &WINDOW_BYTES.to_be_bytes()].concat());
        client.put(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
        Ok(client)
    }

    /// Queues a whole request, and returns its stream. Names and values of headers are shorter than 127 bytes.
    pub fn request(&mut self, headers: &[(&str, &str)], body: &[u8]) -> Result<u32> {
        self.start(headers, body, END_STREAM)
    }

    /// Opens a stream that stays open, and waits for the broker's first data.
    pub fn converse(&mut self, headers: &[(&str, &str)], body: &[u8]) -> Result<()> {
        let stream = self.start(headers, body, 0)?;
        while !self.arriving.contains_key(&stream) {
            if self.ended.iter().any(|(ended, _)| *ended == stream) {
                return Err(wrong("the broker ended a lasting stream"));
            }
            self.read_frame()?;
        }
        Ok(())
    }

    /// Waits for the end of any stream. Returns that stream and its data.
    pub fn response(&mut self) -> Result<(u32, Vec<u8>)> {
        loop {
            match self.ended.pop_front() {
                Some(ended) => return Ok(ended),
                None => self.read_frame()?,
            }
        }
    }

    fn start(&mut self, headers: &[(&str, &str)], body: &[u8], flags: u8) -> Result<u32> {
        while self.credit_bytes < body.len() {
            self.read_frame()?;
        }
        let stream = self.next_stream;
        let mut block = Vec::with_capacity(512);
        self.credit_bytes -= body.len();
        self.next_stream += 2;
        for (name, value) in headers {
            // HPACK's literal form without indexing.
            for chunk in [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()] {
                block.extend_from_slice(chunk);
            }
        }
        self.put(HEADERS, END_HEADERS, stream, &block);
        self.put(DATA, flags, stream, body);
        Ok(stream)
    }

    fn put(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        for chunk in [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload] {
            self.link.out.extend_from_slice(chunk);
        }
    }

    fn read_frame(&mut self) -> Result<()> {
        self.link.fill(9)?;
        let bytes = 9 + big_endian(&self.link.input[..3]);
        self.link.fill(bytes)?;
        let frame = self.link.input.split_to(bytes);
        let kind = frame[3];
        let flags = frame[4];
        let stream = big_endian(&frame[5..9]) as u32;
        let payload = &frame[9..];
        match kind {
            DATA => self.take_data(stream, payload),
            HEADERS if flags & END_STREAM != 0 => {
                self.ended.push_back((stream, self.arriving.remove(&stream).unwrap_or_default()));
            }
            SETTINGS if flags & ACK == 0 => self.put(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => self.put(PING, ACK, 0, payload),
            WINDOW_UPDATE if stream == 0 => self.credit_bytes += big_endian(payload),
            RST_STREAM | GOAWAY => return Err(wrong(format!("stream {stream} was ended: {}", payload.escape_ascii()))),
            _ => {}
        }
        Ok(())
    }

    fn take_data(&mut self, stream: u32, data: &[u8]) {
        self.arriving.entry(stream).or_default().extend_from_slice(data);
        self.received_bytes += data.len() as u32;
        if self.received_bytes > WINDOW_BYTES / 2 {
            let credit = std::mem::take(&mut self.received_bytes);
            self.put(WINDOW_UPDATE, 0, 0, &credit.to_be_bytes());
        }
    }
}
