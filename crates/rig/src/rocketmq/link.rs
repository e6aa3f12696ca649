// SPDX-License-Identifier: Apache-2.0
//! A blocking socket with two buffers. Requests leave together when the client has no whole response left to read.
//!
//! Must not know: either protocol.

use bytes::BytesMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fmt;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

pub const TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub enum Fault {
    Io(io::Error),
    /// The broker asks the client to try again.
    Busy,
    /// The broker refused a valid request or broke a promise.
    Wrong(String),
}

pub type Result<T, E = Fault> = std::result::Result<T, E>;

pub struct Link {
    pub out: Vec<u8>,
    pub input: BytesMut,
    socket: TcpStream,
    scratch: Vec<u8>,
}

impl Link {
    pub fn open(address: SocketAddr) -> Result<Link> {
        let socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Link { out: Vec::new(), input: BytesMut::new(), socket, scratch: vec![0; READ_BYTES_MAX] })
    }

    /// Reads until `input` holds at least `bytes`.
    pub fn fill(&mut self, bytes: usize) -> Result<()> {
        while self.input.len() < bytes {
            self.flush()?;
            match self.socket.read(&mut self.scratch)? {
                0 => return Err(Fault::Io(io::ErrorKind::UnexpectedEof.into())),
                count => self.input.extend_from_slice(&self.scratch[..count]),
            }
        }
        Ok(())
    }

    /// Returns false if no input arrives before `deadline`.
    pub fn has_input_by(&mut self, deadline: Instant) -> Result<bool> {
        self.flush()?;
        let wait = Timespec::try_from(deadline.saturating_duration_since(Instant::now())).map_err(io::Error::other)?;
        let mut sockets = [PollFd::new(&self.socket, PollFlags::IN)];
        Ok(!self.input.is_empty() || poll(&mut sockets, Some(&wait)).map_err(io::Error::from)? > 0)
    }

    /// Sends the queued requests now.
    pub fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.out).map(|()| self.out.clear())
    }
}

pub fn wrong(why: impl fmt::Display) -> Fault {
    Fault::Wrong(why.to_string())
}

pub fn ensure(holds: bool, otherwise: impl fmt::Display) -> Result<()> {
    if holds { Ok(()) } else { Err(wrong(otherwise)) }
}

pub fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Io(error)
    }
}

impl std::error::Error for Fault {}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Io(error) => error.fmt(f),
            Fault::Busy => f.write_str("the broker is busy"),
            Fault::Wrong(why) => f.write_str(why),
        }
    }
}
