// SPDX-License-Identifier: Apache-2.0
//! A connection in any protocol. The caller decides how much the client writes, and whether the client reads.
//!
//! Owns: the socket, the login, and the streams and windows of HTTP/2 (RFC 9113).
//! Must not know: the purpose of a request.

use super::answers::{self, Answer};
use super::encoding::{Chunk, Request};
use super::{Listeners, Size, Template, Wire};
use crate::rocketmq::link::big_endian;
use bytes::{Buf, Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use std::collections::{HashMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// Small socket buffers leave the unread bytes to the broker. A buffer below two segments of loopback would stall TCP.
const BUFFER_BYTES: usize = 128 * 1024;
const READ_BYTES: usize = 32 * 1024;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const FIRST_WINDOW_BYTES: i64 = 65_535;
const DATA_FRAME_BYTES: i64 = 16_384;

/// Gives each MQTT login its own client id.
static LOGIN_COUNT: AtomicU64 = AtomicU64::new(0);

pub struct Client {
    pub wire: Wire,
    pub sent_bytes: usize,
    pub received_bytes: usize,
    socket: TcpStream,
    waiting: VecDeque<Chunk>,
    /// The rest of the frames that the socket has begun to take.
    writing: Bytes,
    input: BytesMut,
    streams: Streams,
}

/// The state of HTTP/2. The client sends one stream after the other.
struct Streams {
    last: u32,
    first_window_bytes: i64,
    connection_credit_bytes: i64,
    /// The window updates of the last stream, less its data.
    stream_balance_bytes: i64,
    arriving: HashMap<u32, Vec<u8>>,
}

impl Client {
    /// Connects from the address `host`, and queues the protocol's preface.
    pub fn open(listeners: &Listeners, wire: Wire, host: Ipv4Addr) -> io::Result<Client> {
        let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(CONNECT_TIME_MAX))?;
        sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES)?;
        sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES)?;
        // Closing with a reset uses up no ports.
        sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
        net::bind(&socket, &SocketAddr::from((host, 0)))?;
        net::connect(&socket, &listeners.of(wire))?;
        let socket = TcpStream::from(socket);
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let streams = Streams {
            last: 0,
            first_window_bytes: FIRST_WINDOW_BYTES,
            connection_credit_bytes: FIRST_WINDOW_BYTES,
            stream_balance_bytes: 0,
            arriving: HashMap::new(),
        };
        Ok(Client {
            wire,
            sent_bytes: 0,
            received_bytes: 0,
            socket,
            waiting: Default::default(),
            writing: preface(wire),
            input: Default::default(),
            streams,
        })
    }

    /// Connects, and waits until the broker has accepted the user.
    pub fn log_in(listeners: &Listeners, wire: Wire, host: Ipv4Addr, user: &str, until: Instant) -> io::Result<Client> {
        let mut client = Client::open(listeners, wire, host)?;
        for _ in 0..client.push_login(user) {
            client.answer(until)?.served()?;
        }
        Ok(client)
    }

    /// Queues a whole login, and returns the number of its answers.
    pub fn push_login(&mut self, user: &str) -> usize {
        let (text, answer_count) = match self.wire {
            Wire::Kafka => ("17 v1 'PLAIN & 36 v1 ( 0i8 =$u 0i8 =$k )", 2),
            Wire::Amqp => {
                ("10.11 ( ) 'PLAIN ( 0i8 =$u 0i8 =$k ) 'en_US & 10.31 8i16 131072 0i16 & 10.40 '/ ' 0i8 & 20.10 '", 4)
            }
            Wire::Remoting => ("106", 1),
            Wire::Grpc => ("NotifyClientTermination", 1),
            Wire::Mqtt => ("10 'MQTT 5i8 194i8 60i16 ( ) '$u-login-$n '$u '$k", 1),
            Wire::Web | Wire::Http => ("", 0),
        };
        let number = LOGIN_COUNT.fetch_add(1, Ordering::Relaxed);
        self.push(&Template::new(self.wire, text).request(Some(user), Size::Smallest, number));
        answer_count
    }

    pub fn push(&mut self, request: &Request) {
        self.waiting.extend(request.0.iter().cloned());
    }

    pub fn has_output(&self) -> bool {
        !self.writing.is_empty() || !self.waiting.is_empty()
    }

    /// Writes at most `bytes_max`, as far as the socket and the windows allow.
    pub fn write(&mut self, bytes_max: usize) -> io::Result<()> {
        let end = self.sent_bytes.saturating_add(bytes_max);
        while self.sent_bytes < end && self.refill() {
            match self.socket.write(&self.writing[..self.writing.len().min(end - self.sent_bytes)]) {
                Ok(count) => {
                    self.writing.advance(count);
                    self.sent_bytes += count;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads the bytes that have arrived, and returns the next answer among them. Skips deliveries.
    pub fn read(&mut self) -> io::Result<Option<Answer>> {
        let mut buffer = [0; READ_BYTES];
        loop {
            while let Some(bytes) = answers::frame_bytes(self.wire, &self.input).filter(|end| *end <= self.input.len())
            {
                let frame = self.input.split_to(bytes).freeze();
                let bytes = if self.wire == Wire::Grpc { self.handle_http2(&frame) } else { Some(frame) };
                let answer = bytes.map(|bytes| Answer { wire: self.wire, bytes }).filter(|answer| !answer.is_pushed());
                if answer.is_some() {
                    return Ok(answer);
                }
            }
            match self.socket.read(&mut buffer) {
                Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the broker closed the connection")),
                Ok(count) => {
                    self.input.extend_from_slice(&buffer[..count]);
                    self.received_bytes += count;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a request, and waits for the next answer.
    pub fn call(&mut self, request: &Request, until: Instant) -> io::Result<Answer> {
        self.push(request);
        self.answer(until)
    }

    /// Writes and reads until an answer has arrived.
    pub fn answer(&mut self, until: Instant) -> io::Result<Answer> {
        loop {
            // A refusal explains more than the failed write that follows the refusal.
            let written = self.write(usize::MAX);
            if let Some(answer) = self.read()? {
                return Ok(answer);
            }
            written.and_then(|()| self.wait(until))?;
        }
    }

    /// Reads until the connection has received `bytes` in all.
    pub fn receive(&mut self, bytes: usize, until: Instant) -> io::Result<()> {
        while self.received_bytes < bytes {
            self.wait(until)?;
            self.write(usize::MAX)?;
            self.read()?;
        }
        Ok(())
    }

    fn wait(&mut self, until: Instant) -> io::Result<()> {
        let flags = if self.refill() { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let time = Timespec::try_from(until.saturating_duration_since(Instant::now())).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&self.socket, flags)], Some(&time))? {
            0 => Err(io::Error::new(ErrorKind::TimedOut, "no answer in time")),
            _ => Ok(()),
        }
    }

    /// Takes the next frames from the queue. Returns whether the client may write now.
    fn refill(&mut self) -> bool {
        let streams = &mut self.streams;
        while self.writing.is_empty() {
            self.writing = match self.waiting.pop_front() {
                None => return false,
                Some(Chunk::Plain(bytes)) => bytes,
                Some(Chunk::Headers(block)) => {
                    (streams.last, streams.stream_balance_bytes) = ((streams.last + 1) | 1, 0);
                    http2_frame(HEADERS, END_HEADERS, streams.last, &block)
                }
                Some(Chunk::Data { mut bytes, ends_stream }) => {
                    let stream_credit_bytes = streams.first_window_bytes + streams.stream_balance_bytes;
                    let room = stream_credit_bytes.min(streams.connection_credit_bytes).clamp(0, DATA_FRAME_BYTES);
                    let part = bytes.split_to(bytes.len().min(room as usize));
                    let flags = if ends_stream && bytes.is_empty() { END_STREAM } else { 0 };
                    if !bytes.is_empty() {
                        self.waiting.push_front(Chunk::Data { bytes, ends_stream });
                    }
                    if part.is_empty() {
                        return false;
                    }
                    streams.connection_credit_bytes -= part.len() as i64;
                    streams.stream_balance_bytes -= part.len() as i64;
                    http2_frame(DATA, flags, streams.last, &part)
                }
            };
        }
        true
    }

    /// Returns the data of a stream that this frame ends.
    fn handle_http2(&mut self, frame: &[u8]) -> Option<Bytes> {
        let kind = frame[3];
        let flags = frame[4];
        let stream = big_endian(&frame[5..9]) as u32;
        let payload = &frame[9..];
        let streams = &mut self.streams;
        match kind {
            DATA => streams.arriving.entry(stream).or_default().extend_from_slice(payload),
            SETTINGS if flags & ACK == 0 => {
                if let Some(value) = payload.chunks(6).find_map(|setting| setting.strip_prefix(&INITIAL_WINDOW_SIZE)) {
                    streams.first_window_bytes = big_endian(value) as i64;
                }
                self.waiting.push_front(Chunk::Plain(http2_frame(SETTINGS, ACK, 0, &[])));
            }
            PING if flags & ACK == 0 => self.waiting.push_front(Chunk::Plain(http2_frame(PING, ACK, 0, payload))),
            WINDOW_UPDATE if stream == 0 => streams.connection_credit_bytes += big_endian(payload) as i64,
            WINDOW_UPDATE if stream == streams.last => streams.stream_balance_bytes += big_endian(payload) as i64,
            RST_STREAM if stream == streams.last && matches!(self.waiting.front(), Some(Chunk::Data { .. })) => {
                self.waiting.pop_front();
            }
            _ => {}
        }
        // The code 0 only follows a whole answer.
        let has_ended = (kind == HEADERS && flags & END_STREAM != 0) || (kind == RST_STREAM && payload != [0; 4]);
        has_ended.then(|| streams.arriving.remove(&stream).unwrap_or_default().into())
    }
}

fn preface(wire: Wire) -> Bytes {
    match wire {
        Wire::Amqp => Bytes::from_static(b"AMQP\0\0\x09\x01"),
        Wire::Grpc => {
            let window = (1u32 << 30).to_be_bytes();
            let settings = http2_frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &window].concat());
            let update = http2_frame(WINDOW_UPDATE, 0, 0, &window);
            [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &update].concat().into()
        }
        Wire::Kafka | Wire::Remoting | Wire::Mqtt | Wire::Web | Wire::Http => Bytes::new(),
    }
}

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Bytes {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat().into()
}
