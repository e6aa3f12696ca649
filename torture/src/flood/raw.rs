// SPDX-License-Identifier: Apache-2.0
//! Raw connections from separate addresses, and requests with arbitrary bodies.
//!
//! Owns: connecting, the request header.
//! Must not know: the attacks.

use super::bystanders::Board;
use super::{TIMEOUT, words};
use checker::rng::Rng;
use rig::broker::Endpoints;
use rig::kafka::Connection;
use rig::kafka::codec::Encoder;
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::time::{Duration, Instant};

/// Timeout for each connect and write, so a wave ends on time.
const STEP_TIME_MAX: Duration = Duration::from_millis(250);

const ROLL_CALL_PAUSE: Duration = Duration::from_millis(10);

/// The attackers' user, and that user's password.
pub const ATTACKER: &str = "attacker";

/// Creates the attackers' user.
pub fn add_attacker(endpoints: Endpoints) -> Result<(), String> {
    rig::http::add_user(endpoints.http, ATTACKER).map_err(words)
}

/// A wave's target addresses and deadline.
pub struct WaveContext {
    pub endpoints: Endpoints,
    lasts: Duration,
    until: Instant,
    rng: RefCell<Rng>,
    bystanders: Option<Board>,
}

impl WaveContext {
    pub fn new(endpoints: Endpoints, lasts: Duration, rng: Rng, bystanders: Option<Board>) -> WaveContext {
        WaveContext { endpoints, lasts, until: Instant::now() + lasts, rng: RefCell::new(rng), bystanders }
    }

    /// Forks the context for another thread.
    pub fn part(&self) -> WaveContext {
        let rng = Rng::new(self.rng.borrow_mut().bits());
        WaveContext { rng: RefCell::new(rng), bystanders: self.bystanders.clone(), ..*self }
    }

    /// Restarts the deadline after a wave's setup.
    pub fn anew(&self) -> WaveContext {
        WaveContext { until: Instant::now() + self.lasts, ..self.part() }
    }

    pub fn rng(&self) -> std::cell::RefMut<'_, Rng> {
        self.rng.borrow_mut()
    }

    /// A wave goes on after its deadline, until the bystanders have finished a roll call under the full attack.
    pub fn over(&self) -> bool {
        Instant::now() >= self.until && self.bystanders.as_ref().is_none_or(|board| board.roll_call(self.until))
    }

    /// Sleeps, but not past the wave's end.
    pub fn pause(&self, most: Duration) {
        let began = Instant::now();
        while began.elapsed() < most && !self.over() {
            std::thread::sleep(most.saturating_sub(began.elapsed()).min(ROLL_CALL_PAUSE));
        }
    }

    /// Connects from 127.0.0.`host` to the Kafka listener, and logs in as [`ATTACKER`].
    pub fn connect(&self, host: u8) -> io::Result<TcpStream> {
        let mut stream = self.connect_as_unauthenticated(host)?;
        let login = format!("\0{ATTACKER}\0{ATTACKER}");
        stream.write_all(&request(17, 1, &Encoder::default().string("PLAIN").bytes))?;
        stream.write_all(&request(36, 1, &Encoder::default().byte_string(login.as_bytes()).bytes))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        if !(answered(&mut stream) && answered(&mut stream)) {
            return Err(io::Error::other("the attacker could not log in"));
        }
        stream.set_read_timeout(Some(STEP_TIME_MAX))?;
        Ok(stream)
    }

    /// Like [`WaveContext::connect`], for an attacker that waits for its answers.
    pub fn connect_client(&self, host: u8) -> Result<Connection, String> {
        self.connect(host).and_then(|stream| Connection::over(stream, TIMEOUT)).map_err(words)
    }

    /// Connects from 127.0.0.`host` to the Kafka listener.
    pub fn connect_as_unauthenticated(&self, host: u8) -> io::Result<TcpStream> {
        self.connect_to(self.endpoints.kafka, host)
    }

    /// Connects from 127.0.0.`host` to the AMQP listener.
    pub fn connect_amqp(&self, host: u8) -> io::Result<TcpStream> {
        self.connect_to(self.endpoints.amqp.ok_or(io::ErrorKind::NotConnected)?, host)
    }

    /// Connects from 127.0.0.`host` to the HTTP listener.
    pub fn connect_http(&self, host: u8) -> io::Result<TcpStream> {
        self.connect_to(self.endpoints.http.ok_or(io::ErrorKind::NotConnected)?, host)
    }

    fn connect_to(&self, to: SocketAddr, host: u8) -> io::Result<TcpStream> {
        let SocketAddr::V4(to) = to else { return Err(io::ErrorKind::Unsupported.into()) };
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(STEP_TIME_MAX))?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(STEP_TIME_MAX))?;
        rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, host), 0))?;
        rustix::net::connect(&socket, &to)?;
        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// Encodes length, non-flexible header and `body`.
pub fn request(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut out = Encoder::default();
    out.i32(0).i16(key).i16(version).i32(7).string("flood");
    out.bytes.extend_from_slice(body);
    let length = i32::try_from(out.bytes.len() - 4).expect("a request fits 32 bits");
    out.bytes[..4].copy_from_slice(&length.to_be_bytes());
    out.bytes
}

/// Encodes a partial request whose length prefix says `announced`.
pub fn beginning(key: i16, version: i16, body: &[u8], announced: i32) -> Vec<u8> {
    let mut bytes = request(key, version, body);
    bytes[..4].copy_from_slice(&announced.to_be_bytes());
    bytes
}

/// Discards one response. Returns `false` on a disconnect or timeout.
pub fn answered(stream: &mut TcpStream) -> bool {
    let mut length = [0; 4];
    if stream.read_exact(&mut length).is_err() {
        return false;
    }
    let length = u64::from(u32::from_be_bytes(length));
    io::copy(&mut Read::by_ref(stream).take(length), &mut io::sink()).is_ok_and(|count| count == length)
}

/// Writes once and advances `bytes`. Returns `false` if the connection is closed.
pub fn write_some(stream: &mut TcpStream, bytes: &mut &[u8]) -> bool {
    match stream.write(bytes) {
        Ok(count) => {
            *bytes = &bytes[count..];
            count > 0
        }
        Err(error) => matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut),
    }
}
