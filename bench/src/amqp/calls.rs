// SPDX-License-Identifier: Apache-2.0
//! Request-reply load: one server, and callers with one call in flight each. One thread drives all connections, so
//! latency is mostly the two trips through the broker.
//!
//! Owns: the pending calls.
//! Must not know: the broker under test, result storage.

use crate::outcome::{LoadOutcome, histogram};
use rig::amqp::connection::{Connection, LinkError, Sockets};
use rig::amqp::frames::{self, Arguments, Frame, Properties};
use rig::amqp::queue::Queue;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The direct reply-to pseudo-queue.
const DIRECT: &str = "amq.rabbitmq.reply-to";

/// Parameters of the load.
#[derive(Clone, Copy, Debug)]
pub struct CallLoad {
    pub callers: u32,
    /// Use direct reply-to instead of one reply queue per caller.
    pub direct: bool,
    pub body_bytes: usize,
}

/// A connected server and callers, ready to run.
pub struct Calls {
    /// The server first, then the callers.
    connections: Vec<Connection>,
    /// Each caller's pre-encoded request.
    requests: Vec<Vec<u8>>,
}

impl Calls {
    pub fn open(address: SocketAddr, load: CallLoad) -> Result<Calls, LinkError> {
        let mut server = Connection::open(address)?;
        let queue = Queue::Transient.declare(&mut server, "")?;
        consume(&mut server, &queue)?;
        let mut calls = Calls { connections: vec![server], requests: Vec::new() };
        let body = super::body(load.body_bytes);
        for number in 0..load.callers {
            let mut caller = Connection::open(address)?;
            let answers = if load.direct { DIRECT.to_owned() } else { Queue::Transient.declare(&mut caller, "")? };
            consume(&mut caller, &answers)?;
            let id = number.to_string();
            let properties = Properties {
                correlation_id: Some(id.as_bytes()),
                reply_to: Some(answers.as_bytes()),
                ..Properties::default()
            };
            let mut request = Vec::new();
            frames::put_message(&mut request, b"", queue.as_bytes(), properties, &body);
            calls.requests.push(request);
            calls.connections.push(caller);
        }
        Ok(calls)
    }

    /// Makes calls for `time` and waits for the last replies. `records` counts calls.
    pub fn run(&mut self, time: Duration) -> Result<LoadOutcome, LinkError> {
        let mut sockets = Sockets::new(std::mem::take(&mut self.connections))?;
        let mut asked_at: Vec<Option<Instant>> = vec![None; self.requests.len()];
        let mut answer_us = histogram();
        let begin = Instant::now();
        // The properties of the request whose body comes next.
        let mut asks: Option<(Vec<u8>, Vec<u8>)> = None;
        loop {
            sockets.wait(None)?;
            while let Some(index) = sockets.next_ready() {
                let Some(caller) = index.checked_sub(1) else {
                    sockets.turn(index, |frame, out| serve(frame, out, &mut asks))?;
                    continue;
                };
                let mut answered = asked_at[caller].is_none();
                sockets.turn(index, |frame, _| {
                    answered |= matches!(frame, Frame::Body(_));
                    Ok(())
                })?;
                if !answered {
                    continue;
                }
                let now = Instant::now();
                if let Some(at) = asked_at[caller].take() {
                    answer_us.saturating_record((now - at).as_micros() as u64);
                }
                if now - begin < time {
                    asked_at[caller] = Some(now);
                    let connection = sockets.connection(index);
                    connection.out.extend_from_slice(&self.requests[caller]);
                    connection.flush()?;
                }
            }
            if begin.elapsed() >= time && asked_at.iter().all(Option::is_none) {
                break;
            }
        }
        let seconds = begin.elapsed().as_secs_f64();
        self.connections = sockets.into_connections()?;
        Ok(LoadOutcome { records: answer_us.len(), seconds, answer_us })
    }
}

/// Consumes without acknowledgements.
pub fn consume(connection: &mut Connection, queue: &str) -> Result<(), LinkError> {
    const NO_ACK: u8 = 2;
    let consume = Arguments::default().u16(0).short(queue).short("").u8(NO_ACK).table(&[]);
    connection.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK).map(drop)
}

fn serve(frame: Frame<'_>, out: &mut Vec<u8>, asks: &mut Option<(Vec<u8>, Vec<u8>)>) -> Result<(), LinkError> {
    match frame {
        Frame::Header { properties, .. } => {
            let (id, to) =
                frames::who_asks(properties).ok_or(LinkError::Unexpected("a call without a known caller"))?;
            *asks = Some((id.to_vec(), to.to_vec()));
        }
        Frame::Body(body) => {
            let (id, to) = asks.take().ok_or(LinkError::Unexpected("a body without its header"))?;
            let properties = Properties { correlation_id: Some(&id), ..Properties::default() };
            frames::put_message(out, b"", &to, properties, body);
        }
        _ => {}
    }
    Ok(())
}
