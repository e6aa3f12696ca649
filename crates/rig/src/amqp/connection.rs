// SPDX-License-Identifier: Apache-2.0
//! A single-channel AMQP connection, and an event loop for many connections.
//!
//! Owns: the handshake as guest, pending output, readiness.
//! Must not know: messages, measurements.
//!
//! Setup uses blocking calls. [`Sockets`] then drives the connections without blocking. All connections share one read
//! buffer, so thousands of connections need little memory.

use super::frames::{self, Arguments, Frame, Frames, Method};
use rustix::event::epoll;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// A load fails if no connection receives a byte for this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Read size, at least twice the largest frame.
const READ_BYTES: usize = 256 << 10;
const FRAME_BYTES_MAX: u32 = 128 << 10;
/// Most events per wait.
const READY_MAX: usize = 256;

/// Raises the open-file limit to its maximum.
pub fn allow_many() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).map_err(io::Error::from)
}

/// Why a load ended early.
#[derive(Debug)]
pub enum LinkError {
    /// The connection failed, closed or timed out.
    Io(io::Error),
    /// The broker closed the connection or channel.
    Closed { code: u16, text: String },
    /// The broker sent an invalid or unexpected frame.
    Unexpected(&'static str),
    /// The load stopped making progress.
    Stuck(String),
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkError::Io(error) => write!(f, "connection: {error}"),
            LinkError::Closed { code, text } => write!(f, "closed by the broker: {code} {text}"),
            LinkError::Unexpected(what) => write!(f, "unexpected: {what}"),
            LinkError::Stuck(what) => write!(f, "{what}"),
        }
    }
}

impl std::error::Error for LinkError {}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> LinkError {
        LinkError::Io(error)
    }
}

impl From<frames::MalformedFrame> for LinkError {
    fn from(_: frames::MalformedFrame) -> LinkError {
        LinkError::Unexpected("a malformed frame")
    }
}

/// Parses a close method.
fn closed(arguments: &[u8]) -> LinkError {
    let code = arguments.first_chunk::<2>().map_or(0, |code| u16::from_be_bytes(*code));
    let text = arguments.get(2..).and_then(frames::short).map_or(&[][..], |(text, _)| text);
    LinkError::Closed { code, text: String::from_utf8_lossy(text).into_owned() }
}

/// One connection.
pub struct Connection {
    stream: TcpStream,
    /// Pending output. Call [`Connection::flush`] after appending.
    pub out: Vec<u8>,
    written: usize,
    /// An incomplete frame.
    rest: Vec<u8>,
}

impl Connection {
    /// Connects as guest to the vhost `/` and opens the channel.
    pub fn open(address: SocketAddr) -> Result<Connection, LinkError> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        Connection::open_on(stream)
    }

    /// Like `open`, on a connected stream.
    pub fn open_on(stream: TcpStream) -> Result<Connection, LinkError> {
        Connection::log_in(stream, "guest", "guest")
    }

    /// Like `open_on`, as any user.
    pub fn log_in(stream: TcpStream, user: &str, password: &str) -> Result<Connection, LinkError> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut connection = Connection { stream, out: b"AMQP\0\0\x09\x01".to_vec(), written: 0, rest: Vec::new() };
        connection.answer(frames::CONNECTION_START)?;
        let start = Arguments::default().table(&[("product", "polylog-bench")]).short("PLAIN");
        connection.call(
            frames::CONNECTION_START_OK,
            &start.long(format!("\0{user}\0{password}").as_bytes()).short("en_US"),
            frames::CONNECTION_TUNE,
        )?;
        // Disable heartbeats: runs are short, and a stalled load times out anyway.
        let tune = Arguments::default().u16(1).u32(FRAME_BYTES_MAX).u16(0);
        frames::put_method(&mut connection.out, frames::CONNECTION_TUNE_OK, &tune);
        let host = Arguments::default().short("/").short("").u8(0);
        connection.call(frames::CONNECTION_OPEN, &host, frames::CONNECTION_OPEN_OK)?;
        connection.call(frames::CHANNEL_OPEN, &Arguments::default().short(""), frames::CHANNEL_OPEN_OK)?;
        Ok(connection)
    }

    /// Sends a method and returns the arguments of its reply.
    pub fn call(&mut self, method: Method, arguments: &Arguments, answer: Method) -> Result<Vec<u8>, LinkError> {
        frames::put_method(&mut self.out, method, arguments);
        self.answer(answer)
    }

    /// Waits for a reply. Drops earlier frames and keeps later frames.
    fn answer(&mut self, wanted: Method) -> Result<Vec<u8>, LinkError> {
        self.until(|frame| match frame {
            Frame::Method { method, arguments } if method == wanted => Ok(Some(arguments.to_vec())),
            _ => Ok(None),
        })
    }

    /// Flushes, then passes frames to `take` until it returns a value.
    pub fn until<T>(
        &mut self,
        mut take: impl FnMut(Frame<'_>) -> Result<Option<T>, LinkError>,
    ) -> Result<T, LinkError> {
        self.stream.write_all(&self.out[self.written..])?;
        self.out.clear();
        self.written = 0;
        let mut chunk = [0; 4096];
        loop {
            let rest = std::mem::take(&mut self.rest);
            let mut frames = Frames::new(&rest);
            while let Some(frame) = frames.next_frame()? {
                let taken = match frame {
                    Frame::Method { method, arguments } => refuse_close(method, arguments),
                    _ => Ok(()),
                };
                let taken = taken.and_then(|()| take(frame)).transpose();
                if let Some(taken) = taken {
                    self.rest = frames.rest().to_vec();
                    return taken;
                }
            }
            self.rest = frames.rest().to_vec();
            match self.stream.read(&mut chunk)? {
                0 => return Err(LinkError::Io(ErrorKind::UnexpectedEof.into())),
                count => self.rest.extend_from_slice(&chunk[..count]),
            }
        }
    }

    /// Reopens the channel after the broker closed it.
    pub fn open_channel_again(&mut self) -> Result<(), LinkError> {
        frames::put_method(&mut self.out, frames::CHANNEL_CLOSE_OK, &Arguments::default());
        self.call(frames::CHANNEL_OPEN, &Arguments::default().short(""), frames::CHANNEL_OPEN_OK).map(drop)
    }

    /// Writes until the socket would block, and keeps the rest.
    pub fn flush(&mut self) -> Result<(), LinkError> {
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.out.clear();
        self.written = 0;
        Ok(())
    }

    /// From now on [`Connection::flush`] does not wait for the socket.
    pub fn set_nonblocking(&self) -> io::Result<()> {
        self.stream.set_nonblocking(true)
    }

    /// Bytes of pending output.
    pub fn waiting_bytes(&self) -> usize {
        self.out.len() - self.written
    }

    /// Passes every available frame and the output buffer to `take`, then flushes.
    fn turn(
        &mut self,
        buffer: &mut [u8],
        mut take: impl FnMut(Frame<'_>, &mut Vec<u8>) -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        loop {
            let kept = self.rest.len();
            buffer[..kept].copy_from_slice(&self.rest);
            self.rest.clear();
            let count = match self.stream.read(&mut buffer[kept..]) {
                Ok(0) => return Err(LinkError::Io(ErrorKind::UnexpectedEof.into())),
                Ok(count) => count,
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => 0,
                Err(error) => return Err(error.into()),
            };
            let end = kept + count;
            let mut frames = Frames::new(&buffer[..end]);
            while let Some(frame) = frames.next_frame()? {
                if let Frame::Method { method, arguments } = frame {
                    refuse_close(method, arguments)?;
                }
                take(frame, &mut self.out)?;
            }
            self.rest.extend_from_slice(frames.rest());
            // A short read means that the socket is drained.
            if end < buffer.len() {
                break;
            }
        }
        self.flush()
    }
}

/// Sends `connection.close` without waiting, because brokers log abrupt disconnects.
impl Drop for Connection {
    fn drop(&mut self) {
        let mut farewell = Vec::new();
        let arguments = Arguments::default().u16(200).short("").u16(0).u16(0);
        frames::put_method(&mut farewell, frames::CONNECTION_CLOSE, &arguments);
        let _ = self.stream.write(&farewell);
    }
}

fn refuse_close(method: Method, arguments: &[u8]) -> Result<(), LinkError> {
    match method {
        frames::CONNECTION_CLOSE | frames::CHANNEL_CLOSE => Err(closed(arguments)),
        _ => Ok(()),
    }
}

/// An epoll loop over many connections.
pub struct Sockets {
    epoll: OwnedFd,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
    events: Vec<epoll::Event>,
    /// Indexes of the ready connections.
    ready: Vec<usize>,
}

impl Sockets {
    /// All connections start as ready, because setup may have buffered frames.
    pub fn new(connections: Vec<Connection>) -> io::Result<Sockets> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (index, connection) in connections.iter().enumerate() {
            Sockets::watch(&epoll, index, connection)?;
        }
        let ready = (0..connections.len()).collect();
        let events = Vec::with_capacity(READY_MAX);
        Ok(Sockets { epoll, connections, buffer: vec![0; READ_BYTES], events, ready })
    }

    /// Closes a connection and replaces it.
    pub fn replace(&mut self, index: usize, connection: Connection) -> io::Result<()> {
        Sockets::watch(&self.epoll, index, &connection)?;
        self.connections[index] = connection;
        self.ready.push(index);
        Ok(())
    }

    fn watch(epoll: &OwnedFd, index: usize, connection: &Connection) -> io::Result<()> {
        connection.stream.set_nonblocking(true)?;
        // Edge triggering also reports a full socket that drains, so writers need no separate list.
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(epoll, &connection.stream, epoll::EventData::new_u64(index as u64), flags)?;
        Ok(())
    }

    /// Switches the connections back to blocking mode.
    pub fn into_connections(self) -> io::Result<Vec<Connection>> {
        for connection in &self.connections {
            connection.stream.set_nonblocking(false)?;
        }
        Ok(self.connections)
    }

    pub fn connection(&mut self, index: usize) -> &mut Connection {
        &mut self.connections[index]
    }

    /// Waits for readiness or `until`, and fills the list for [`Sockets::next_ready`]. Without a deadline, a silent
    /// broker causes an error.
    pub fn wait(&mut self, until: Option<Instant>) -> Result<(), LinkError> {
        if !self.ready.is_empty() {
            return Ok(());
        }
        // epoll's millisecond timeout is too coarse for pacing, so poll the epoll descriptor with nanoseconds.
        if let Some(until) = until {
            let left = until.saturating_duration_since(Instant::now());
            let left = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
            if poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], Some(&left)).map_err(io::Error::from)? == 0 {
                return Ok(());
            }
        }
        let time_limit = Timespec { tv_sec: TIMEOUT.as_secs() as i64, tv_nsec: 0 };
        self.events.clear();
        epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut self.events), Some(&time_limit))
            .map_err(io::Error::from)?;
        if self.events.is_empty() {
            return Err(LinkError::Io(ErrorKind::TimedOut.into()));
        }
        self.ready.extend(self.events.iter().map(|event| event.data.u64() as usize));
        Ok(())
    }

    pub fn next_ready(&mut self) -> Option<usize> {
        self.ready.pop()
    }

    /// See [`Connection::turn`].
    pub fn turn(
        &mut self,
        index: usize,
        take: impl FnMut(Frame<'_>, &mut Vec<u8>) -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        self.connections[index].turn(&mut self.buffer, take)
    }
}
