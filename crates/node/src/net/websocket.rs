// SPDX-License-Identifier: Apache-2.0
//! WebSocket between a socket, or TLS, and a session whose protocol is a stream of bytes.
//!
//! Owns: the opening handshake, frames, masks, pings and the closing handshake.
//! Must not know: sockets, or the inner protocol.
//! Invariant: payload passes on as it arrives. The state is one frame header, whatever length a frame announces.
//! Source: RFC 6455.

use bytes::{BufMut, Bytes, BytesMut};
use model::base64;
use sha1::{Digest, Sha1};
use std::net::IpAddr;

/// The first byte of the opening request.
pub const FIRST_BYTE: u8 = b'G';

/// A longer opening request gets status 431. Browsers add their cookies to the request.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
const ACCEPT_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xa;
const CONTROL_BYTES_MAX: u64 = 125;

const NORMAL_CLOSURE: u16 = 1000;
const PROTOCOL_ERROR: u16 = 1002;
const UNSUPPORTED_DATA: u16 = 1003;

/// The WebSocket state of one connection.
#[derive(Debug)]
pub struct WebSocket {
    subprotocols: &'static [&'static str],
    stage: Stage,
    /// The incomplete request, frame header or control payload.
    partial: Vec<u8>,
    /// A fragmented message awaits its final frame.
    is_in_message: bool,
    /// The handshake has succeeded, and no Close frame has left.
    may_send: bool,
    is_foreign_page: bool,
    /// The HTTP response or the Close frame to send.
    reply: Vec<u8>,
    /// The payload of the latest unanswered ping. Earlier pings need no answer.
    ping: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Request,
    Header,
    Payload(Frame),
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Frame {
    opcode: u8,
    left_bytes: u64,
    /// Rotated so that the first byte masks the next byte of the payload.
    mask: [u8; 4],
}

impl WebSocket {
    /// `subprotocols` lists the acceptable names, the preferred name first.
    pub fn new(subprotocols: &'static [&'static str]) -> WebSocket {
        WebSocket {
            subprotocols,
            stage: Stage::Request,
            partial: Vec::new(),
            is_in_message: false,
            may_send: false,
            is_foreign_page: false,
            reply: Vec::new(),
            ping: None,
        }
    }

    /// Appends the payload in `received` to `input`. A reply may be pending afterwards, even after an error.
    ///
    /// # Errors
    /// The client broke the WebSocket protocol. The text says how.
    pub fn open(&mut self, mut received: &[u8], input: &mut BytesMut) -> Result<(), &'static str> {
        loop {
            match self.stage {
                Stage::Payload(Frame { opcode, left_bytes: 0, .. }) => self.end_frame(opcode),
                Stage::Ended => return Ok(()),
                _ if received.is_empty() => return Ok(()),
                Stage::Request => self.read_request(&mut received)?,
                Stage::Header => self.read_header(&mut received)?,
                Stage::Payload(frame) => self.read_payload(frame, &mut received, input),
            }
        }
    }

    /// The header of a frame with `bytes` of the session's output. `None` if no frame may leave.
    pub fn header(&self, bytes: usize) -> Option<Vec<u8>> {
        self.may_send.then(|| header(BINARY, bytes))
    }

    /// Takes the bytes that the WebSocket layer itself has to send. A pong waits until the output `has_capacity`.
    pub fn take_reply(&mut self, has_capacity: bool) -> Option<Bytes> {
        if let Some(payload) = self.ping.take_if(|_| has_capacity) {
            self.send(PONG, &payload);
        }
        (!self.reply.is_empty()).then(|| std::mem::take(&mut self.reply).into())
    }

    pub fn send_close(&mut self) {
        self.close_with(NORMAL_CLOSURE);
    }

    /// True once the client can send no more payload.
    pub fn has_ended(&self) -> bool {
        self.stage == Stage::Ended
    }

    /// True if a browser opened the connection for a page that this machine did not serve.
    pub fn is_foreign_page(&self) -> bool {
        self.is_foreign_page
    }

    pub fn held_bytes(&self) -> usize {
        self.partial.len()
    }

    fn read_request(&mut self, received: &mut &[u8]) -> Result<(), &'static str> {
        while !self.partial.ends_with(b"\r\n\r\n") && self.partial.len() < REQUEST_BYTES_MAX {
            let Some(byte) = received.split_off_first() else { return Ok(()) };
            self.partial.push(*byte);
        }
        let request = String::from_utf8_lossy(&std::mem::take(&mut self.partial)).into_owned();
        self.is_foreign_page = values(&request, "origin").any(|origin| !is_local(origin));
        match accept(&request, self.subprotocols) {
            Ok(response) => {
                (self.stage, self.may_send, self.reply) = (Stage::Header, true, response.into());
                Ok(())
            }
            Err((status, why)) => {
                let headers =
                    format!("Sec-WebSocket-Version: 13\r\nConnection: close\r\nContent-Length: {}", why.len());
                (self.stage, self.reply) =
                    (Stage::Ended, format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{why}").into());
                Err(why)
            }
        }
    }

    fn read_header(&mut self, received: &mut &[u8]) -> Result<(), &'static str> {
        self.partial.extend(received.split_off_first());
        let [first, second, ref rest @ ..] = self.partial[..] else { return Ok(()) };
        if second & MASKED == 0 {
            return self.fail(PROTOCOL_ERROR, "a frame has no mask");
        }
        let Some((length, &mask)) = rest.split_last_chunk() else { return Ok(()) };
        let left_bytes = match (second & !MASKED, length.len()) {
            (126, 2) | (127, 8) => length.iter().fold(0, |bytes, digit| (bytes << 8) | u64::from(*digit)),
            (126 | 127, _) => return Ok(()),
            (bytes, _) => bytes.into(),
        };
        // The reserved bits stay in the opcode, and make it unknown.
        let opcode = first & !FINAL;
        let is_final = first & FINAL != 0;
        match (opcode, self.is_in_message) {
            (BINARY, false) | (CONTINUATION, true) => self.is_in_message = !is_final,
            (CLOSE | PING | PONG, _) if is_final && left_bytes <= CONTROL_BYTES_MAX => {}
            (TEXT, _) => return self.fail(UNSUPPORTED_DATA, "a frame is not binary"),
            _ => return self.fail(PROTOCOL_ERROR, "a frame has a wrong opcode, flag or length"),
        }
        self.partial.clear();
        self.stage = Stage::Payload(Frame { opcode, left_bytes, mask });
        Ok(())
    }

    fn read_payload(&mut self, mut frame: Frame, received: &mut &[u8], input: &mut BytesMut) {
        let (masked, rest) = received.split_at(frame.left_bytes.min(received.len() as u64) as usize);
        let target: &mut [u8] = if frame.opcode < CLOSE {
            input.extend_from_slice(masked);
            input
        } else {
            self.partial.extend_from_slice(masked);
            &mut self.partial
        };
        let start = target.len() - masked.len();
        target[start..].iter_mut().enumerate().for_each(|(at, byte)| *byte ^= frame.mask[at % 4]);
        frame.mask.rotate_left(masked.len() % 4);
        frame.left_bytes -= masked.len() as u64;
        (self.stage, *received) = (Stage::Payload(frame), rest);
    }

    fn end_frame(&mut self, opcode: u8) {
        self.stage = Stage::Header;
        match opcode {
            PING => self.ping = Some(self.partial.clone()),
            CLOSE => self.send_close(),
            _ => {}
        }
        self.partial.clear();
    }

    fn fail(&mut self, code: u16, why: &'static str) -> Result<(), &'static str> {
        self.close_with(code);
        Err(why)
    }

    fn close_with(&mut self, code: u16) {
        self.send(CLOSE, &code.to_be_bytes());
        (self.stage, self.may_send) = (Stage::Ended, false);
    }

    fn send(&mut self, opcode: u8, payload: &[u8]) {
        if self.may_send {
            self.reply.extend(header(opcode, payload.len()).iter().chain(payload));
        }
    }
}

fn header(opcode: u8, bytes: usize) -> Vec<u8> {
    let mut header = Vec::with_capacity(10);
    header.push(FINAL | opcode);
    match u16::try_from(bytes) {
        Ok(short @ 0..126) => header.push(short as u8),
        Ok(medium) => {
            header.push(126);
            header.put_u16(medium);
        }
        Err(_) => {
            header.push(127);
            header.put_u64(bytes as u64);
        }
    }
    header
}

/// Returns the response to an opening request, or an HTTP status with its reason. Every path is accepted.
fn accept(request: &str, subprotocols: &[&str]) -> Result<String, (&'static str, &'static str)> {
    let has = |name, wanted: &str| values(request, name).any(|value| value.eq_ignore_ascii_case(wanted));
    if !request.ends_with("\r\n\r\n") {
        return Err(("431 Request Header Fields Too Large", "the opening request is too long"));
    }
    let upgrades = has("upgrade", "websocket") && has("connection", "upgrade") && has("sec-websocket-version", "13");
    let key = values(request, "sec-websocket-key").next().filter(|_| upgrades && request.starts_with("GET "));
    let key = key.ok_or(("426 Upgrade Required", "this port speaks HTTP only to open a WebSocket of version 13"))?;
    let subprotocol = subprotocols.iter().find(|name| has("sec-websocket-protocol", name));
    let subprotocol = subprotocol.ok_or(("400 Bad Request", "the client offers no subprotocol of this port"))?;
    let accept = base64::write(&Sha1::digest(format!("{key}{ACCEPT_SUFFIX}")));
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    ))
}

/// The comma-separated values of all headers with this name.
fn values<'a>(request: &'a str, wanted: &'a str) -> impl Iterator<Item = &'a str> {
    let headers = request.lines().skip(1).filter_map(|line| line.split_once(':'));
    let named = headers.filter(move |(name, _)| name.eq_ignore_ascii_case(wanted));
    named.flat_map(|(_, list)| list.split(',')).map(str::trim)
}

fn is_local(origin: &str) -> bool {
    let uri = origin.parse::<http::Uri>().ok();
    let host = uri.as_ref().and_then(|uri| uri.host()).unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(more: &str) -> Vec<u8> {
        let upgrade = "Upgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\nSec-WebSocket-Version: 13";
        format!("GET /x HTTP/1.1\r\n{upgrade}\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n{more}\r\n").into()
    }

    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = header(0, payload.len());
        let mask = [1, 2, 3, 4];
        (frame[0], frame[1]) = (first, frame[1] | MASKED);
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        frame
    }

    fn opened(more: &str) -> WebSocket {
        let mut socket = WebSocket::new(&["chat"]);
        socket.open(&request(&format!("Sec-WebSocket-Protocol: chat\r\n{more}")), &mut BytesMut::new()).unwrap();
        socket.take_reply(true);
        socket
    }

    #[test]
    fn a_stream_may_be_split_at_every_byte() {
        let medium = vec![7; 300];
        let long = vec![8; 70_000];
        let frames = [frame(0x02, b"one"), frame(0x89, b"?"), frame(0, b""), frame(0x80, &medium), frame(0x82, &long)];
        let stream = [request("Sec-WebSocket-Protocol: other, chat\r\n"), frames.concat()].concat();
        for step in [1, 2, 3, 5, 1000, stream.len()] {
            let mut socket = WebSocket::new(&["chat"]);
            let mut input = BytesMut::new();
            stream.chunks(step).for_each(|chunk| socket.open(chunk, &mut input).unwrap());
            assert_eq!(input, [b"one", &medium[..], &long].concat());
            let ending = b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: chat\r\n\r\n\x8a\x01?";
            assert!(socket.take_reply(true).unwrap().ends_with(ending));
        }
    }

    #[test]
    fn a_bad_frame_gets_a_close_code() {
        let broken = [vec![0x82, 0], frame(0xc2, b""), frame(0x80, b""), frame(0x09, b""), frame(0x89, &[0; 126])];
        let cases = broken.into_iter().map(|bytes| (bytes, 1002u16)).chain([(frame(0x81, b"text"), 1003)]);
        for (bytes, code) in cases {
            let mut socket = opened("");
            assert!(socket.open(&bytes, &mut BytesMut::new()).is_err(), "{bytes:x?}");
            assert_eq!(socket.take_reply(true).unwrap(), [[0x88, 2], code.to_be_bytes()].concat());
            assert_eq!(socket.header(1), None);
        }
    }

    #[test]
    fn a_bad_request_gets_a_status() {
        let cases = [(b"GET / HTTP/1.1\r\n\r\n".to_vec(), "426"), (request(""), "400"), (vec![b'G'; 20_000], "431")];
        for (bytes, status) in cases {
            let mut socket = WebSocket::new(&["chat"]);
            assert!(socket.open(&bytes, &mut BytesMut::new()).is_err());
            assert_eq!(&socket.take_reply(true).unwrap()[9..12], status.as_bytes());
        }
    }

    #[test]
    fn pings_and_announced_lengths_take_no_memory() {
        let mut socket = opened("");
        let mut input = BytesMut::new();
        socket.open(&frame(0x89, b"?").repeat(1000), &mut input).unwrap();
        socket.open(&[0x82, 0xff, 0x7f, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9], &mut input).unwrap();
        assert_eq!((socket.take_reply(false), socket.held_bytes(), &input[..]), (None, 0, &[9][..]));
        assert_eq!(socket.take_reply(true).unwrap().len(), 3);
    }

    #[test]
    fn only_a_page_from_this_machine_is_local() {
        let is_foreign = |origin| opened(&format!("Origin: {origin}\r\n")).is_foreign_page();
        assert_eq!(["http://localhost:3000", "https://127.0.0.1", "http://[::1]:80"].map(is_foreign), [false; 3]);
        assert_eq!(["https://localhost.example", "null", ""].map(is_foreign), [true; 3]);
    }
}
