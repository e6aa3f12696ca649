// SPDX-License-Identifier: Apache-2.0
//! Drives many MQTT connections from one thread. The caller numbers the clients.
//!
//! Owns: the sockets, their buffers and the deadline. Must not know: the workload.
//!
//! A client leaves with a reset, like a device that loses its network. Half a million visits thus use up no ports.

use super::packets::{self, Output, Packet};
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// Clients in their handshake. More clients would overflow Mosquitto's listen queue of 100.
const JOINING_MAX: usize = 96;
/// Linux searches long for a free port once an address has 14,000 connections.
const SOURCE_ADDRESSES: usize = 64;
const READ_BYTES: usize = 256 * 1024;
const READY_MAX: usize = 256;
/// The longest wait for packets.
const TICK: Duration = Duration::from_millis(10);

/// The state of a joining client after a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Waits,
    Stays,
    Leaves,
}

impl Progress {
    /// This state after SUBACK, and `Waits` before.
    pub fn after_suback(self, packet: Packet<'_>) -> Progress {
        if packet == Packet::Suback { self } else { Progress::Waits }
    }
}

struct Client {
    stream: TcpStream,
    /// The start of an incomplete packet.
    input: Vec<u8>,
    output: Output,
}

pub struct Fleet {
    address: SocketAddr,
    deadline: Instant,
    epoll: OwnedFd,
    clients: Vec<Option<Client>>,
    /// The clients that may have output.
    writers: Vec<usize>,
    buffer: Vec<u8>,
}

impl Fleet {
    /// Every wait fails after `deadline`.
    pub fn new(address: SocketAddr, deadline: Instant) -> io::Result<Fleet> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Fleet { address, deadline, epoll, clients: Vec::new(), writers: Vec::new(), buffer: vec![0; READ_BYTES] })
    }

    /// Opens a socket for the client, in place of any earlier socket.
    pub fn open(&mut self, client: usize) -> io::Result<&mut Output> {
        let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        net::bind(&socket, &SocketAddr::from(([127, 0, 1, 1 + (client % SOURCE_ADDRESSES) as u8], 0)))?;
        net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
        net::connect(&socket, &self.address)?;
        epoll::add(&self.epoll, &socket, epoll::EventData::new_u64(client as u64), epoll::EventFlags::IN)?;
        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        self.clients.resize_with(self.clients.len().max(client + 1), || None);
        self.clients[client] = Some(Client { stream, input: Vec::new(), output: Output::default() });
        Ok(self.output(client))
    }

    /// The output of an open client. The next wait sends the packets.
    pub fn output(&mut self, client: usize) -> &mut Output {
        let output = &mut self.clients[client].as_mut().expect("the client is open").output;
        self.writers.extend(output.0.is_empty().then_some(client));
        output
    }

    pub fn is_empty(&self) -> bool {
        self.clients.iter().all(Option::is_none)
    }

    /// Connects the clients, a few at a time, and returns their number. `greet` writes a client's first packets.
    pub fn join(
        &mut self,
        mut clients: impl Iterator<Item = usize>,
        greet: impl Fn(usize, &mut Output),
        handle: impl Fn(Packet<'_>) -> io::Result<Progress>,
    ) -> io::Result<usize> {
        let mut opened = 0;
        let mut joined = 0;
        let mut leavers = Vec::new();
        loop {
            for client in clients.by_ref().take(JOINING_MAX + joined - opened) {
                greet(client, self.open(client)?);
                self.flush();
                opened += 1;
            }
            if joined == opened {
                return Ok(joined);
            }
            let outcome = self.receive(None, |client, packet, _| {
                let progress = handle(packet)?;
                joined += usize::from(progress != Progress::Waits);
                leavers.extend((progress == Progress::Leaves).then_some(client));
                Ok(())
            });
            outcome.map_err(|error| io::Error::other(format!("{error}, after {joined} clients had joined")))?;
            leavers.drain(..).for_each(|client| self.clients[client] = None);
        }
    }

    /// Like [`Fleet::exchange`], but a closed connection is an error.
    pub fn receive(
        &mut self,
        until: Option<Instant>,
        handle: impl FnMut(usize, Packet<'_>, &mut Output) -> io::Result<()>,
    ) -> io::Result<()> {
        ensure(self.exchange(until, handle)?.is_empty(), "the broker closed a connection")
    }

    /// Sends the output, waits briefly or up to `until`, and handles the packets that have arrived.
    /// Returns the clients whose connections have ended.
    pub fn exchange(
        &mut self,
        until: Option<Instant>,
        mut handle: impl FnMut(usize, Packet<'_>, &mut Output) -> io::Result<()>,
    ) -> io::Result<Vec<usize>> {
        self.flush();
        let mut ended = Vec::new();
        for event in self.wait(until)? {
            let index = { event.data }.u64() as usize;
            let Some(client) = &mut self.clients[index] else { continue };
            match client.stream.read(&mut self.buffer) {
                Ok(bytes @ 1..) => client.input.extend_from_slice(&self.buffer[..bytes]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Ok(_) | Err(_) => ended.push(index),
            }
            let mut rest = &client.input[..];
            let was_idle = client.output.0.is_empty();
            while let Some(packet) = packets::take(&mut rest)? {
                handle(index, packet, &mut client.output)?;
            }
            let used_bytes = client.input.len() - rest.len();
            client.input.drain(..used_bytes);
            self.writers.extend((was_idle && !client.output.0.is_empty()).then_some(index));
        }
        ended.iter().for_each(|client| self.clients[*client] = None);
        Ok(ended)
    }

    /// Writes as much output as the sockets take.
    pub fn flush(&mut self) {
        self.writers.retain(|client| {
            let Some(Client { stream, output: Output(bytes), .. }) = &mut self.clients[*client] else { return false };
            match stream.write(bytes) {
                Ok(written) => drop(bytes.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The next read reports the broken connection.
                Err(_) => bytes.clear(),
            }
            !bytes.is_empty()
        });
    }

    fn wait(&self, until: Option<Instant>) -> io::Result<Vec<epoll::Event>> {
        let now = Instant::now();
        ensure(now < self.deadline, "the time limit passed")?;
        let mut events = Vec::with_capacity(READY_MAX);
        let time = until.map_or(TICK, |until| until.saturating_duration_since(now).min(TICK));
        let time = Timespec { tv_sec: 0, tv_nsec: time.subsec_nanos().into() };
        // The millisecond timeout of epoll is too coarse for pacing.
        if until.is_none() || poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], Some(&time))? > 0 {
            epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), Some(&time))?;
        }
        Ok(events)
    }
}

/// Fails with `otherwise` unless the condition holds.
pub fn ensure(condition: bool, otherwise: &str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(io::Error::other(otherwise)) }
}
