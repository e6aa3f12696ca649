// SPDX-License-Identifier: Apache-2.0
//! Models OpenStack agents. Each agent has a connection, a reply queue and a fanout queue. Agents make calls and casts,
//! a service broadcasts, and some agents keep restarting.
//!
//! Owns: the schedule.
//! Must not know: the broker under test, result storage.
//!
//! Calls arrive at a steady rate with one peak per cycle. Latency runs from a call's scheduled time to its reply. A
//! restarted agent abandons its open calls. One thread drives all connections; a second thread connects, so handshakes
//! delay no call.

use super::calls::consume;
use crate::outcome::{LoadOutcome, histogram};
use rig::amqp::connection::{Connection, LinkError, Sockets};
use rig::amqp::frames::{self, Arguments, Frame, Properties};
use rig::amqp::queue::Queue;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant};

/// The broadcast exchange.
const TO_ALL: &str = "agents";
/// Server connections, which share one queue.
const SERVERS: usize = 8;

/// Each five-second cycle has four steady seconds, then one second at four times the rate.
const STEADY_S: u64 = 4;
const PEAK_TIMES: u64 = 4;
/// One in this many calls is a cast, which has no reply.
const CAST_ONE_IN: u64 = 4;
const BETWEEN_WORDS_TO_ALL: Duration = Duration::from_secs(1);
const BETWEEN_RESTARTS: Duration = Duration::from_millis(50);
/// Long enough to include peaks.
const TIME_MIN: Duration = Duration::from_secs(10);

/// Parameters of the load.
#[derive(Clone, Copy, Debug)]
pub struct AgentLoad {
    pub agents: u32,
    /// Total calls per second outside peaks.
    pub rate: u64,
    pub body_bytes: usize,
}

/// A new agent: its connection and its pre-encoded messages.
struct Agent {
    connection: Connection,
    request: Vec<u8>,
    cast: Vec<u8>,
    body_at: usize,
}

impl Agent {
    fn start(address: SocketAddr, service: &str, load: AgentLoad) -> Result<Agent, LinkError> {
        let mut connection = Connection::open(address)?;
        let answers = Queue::Transient.declare(&mut connection, "")?;
        let news = Queue::Transient.declare(&mut connection, "")?;
        let binding = Arguments::default().u16(0).short(&news).short(TO_ALL).short("").u8(0).table(&[]);
        connection.call(frames::QUEUE_BIND, &binding, frames::QUEUE_BIND_OK)?;
        consume(&mut connection, &answers)?;
        consume(&mut connection, &news)?;
        let body = super::body(load.body_bytes);
        let mut request = Vec::new();
        let mut cast = Vec::new();
        let asks =
            Properties { correlation_id: Some(b"call"), reply_to: Some(answers.as_bytes()), ..Properties::default() };
        frames::put_message(&mut request, b"", service.as_bytes(), asks, &body);
        frames::put_message(&mut cast, b"", service.as_bytes(), Properties::default(), &body);
        let body_at = request.len() - 1 - load.body_bytes;
        Ok(Agent { connection, request, cast, body_at })
    }
}

/// Connected servers and agents, ready to run.
pub struct Agents {
    load: AgentLoad,
    address: SocketAddr,
    service: String,
    /// Servers first, then agents.
    connections: Vec<Connection>,
    /// Each agent's request, its cast, and the body offset in the request.
    words: Vec<(Vec<u8>, Vec<u8>, usize)>,
}

impl Agents {
    pub fn open(address: SocketAddr, name: &str, load: AgentLoad) -> Result<Agents, LinkError> {
        let mut agents = Agents { load, address, service: name.to_owned(), connections: Vec::new(), words: Vec::new() };
        for _ in 0..SERVERS {
            let mut server = Connection::open(address)?;
            Queue::Classic.declare(&mut server, name)?;
            let kind = Arguments::default().u16(0).short(TO_ALL).short("fanout").u8(0).table(&[]);
            server.call(frames::EXCHANGE_DECLARE, &kind, frames::EXCHANGE_DECLARE_OK)?;
            consume(&mut server, name)?;
            agents.connections.push(server);
        }
        for _ in 0..load.agents {
            let Agent { connection, request, cast, body_at } = Agent::start(address, name, load)?;
            agents.connections.push(connection);
            agents.words.push((request, cast, body_at));
        }
        Ok(agents)
    }

    /// The scheduled time of a call.
    fn due(&self, number: u64) -> Duration {
        let rate = self.load.rate;
        let steady = STEADY_S * rate;
        let peak = PEAK_TIMES * rate;
        let cycle = number / (steady + peak);
        let at = number % (steady + peak);
        let in_cycle = match at.checked_sub(steady) {
            None => at as f64 / rate as f64,
            Some(at) => STEADY_S as f64 + at as f64 / peak as f64,
        };
        Duration::from_secs(cycle * (STEADY_S + 1)) + Duration::from_secs_f64(in_cycle)
    }

    /// Makes calls for `time` and waits for the last replies. `records` counts calls.
    pub fn run(&mut self, time: Duration) -> Result<LoadOutcome, LinkError> {
        let ended = AtomicBool::new(false);
        let time = time.max(TIME_MIN);
        let address = self.address;
        let load = self.load;
        let service = self.service.clone();
        let (sender, started) = mpsc::channel();
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| start_anew(address, &service, load, sender, &ended));
            let outcome = self.carry(time, || started.try_recv().ok());
            ended.store(true, Ordering::Relaxed);
            drop(started);
            starting.join().map_err(|_| LinkError::Unexpected("a thread that panicked"))??;
            outcome
        })
    }

    fn carry(&mut self, time: Duration, started: impl Fn() -> Option<Agent>) -> Result<LoadOutcome, LinkError> {
        let mut sockets = Sockets::new(std::mem::take(&mut self.connections))?;
        let mut to_all = Vec::new();
        frames::put_message(&mut to_all, TO_ALL.as_bytes(), b"", Properties::default(), &super::body(8));
        let agents = self.words.len();
        // Open calls per agent.
        let mut open = vec![0u64; agents];
        let mut open_count = 0;
        let mut answer_us = histogram();
        let begin = Instant::now();
        let mut sent = 0u64;
        let mut said_to_all = 0u32;
        let mut next_to_start = 0;
        // The next reply address of each server.
        let mut asks: Vec<Option<Vec<u8>>> = vec![None; SERVERS];
        while begin.elapsed() < time || open_count > 0 {
            let goes_on = begin.elapsed() < time;
            let next = if goes_on { begin + self.due(sent) } else { Instant::now() + BETWEEN_RESTARTS };
            sockets.wait(Some(next))?;
            while let Some(index) = sockets.next_ready() {
                let Some(agent) = index.checked_sub(SERVERS) else {
                    sockets.turn(index, |frame, out| serve(frame, out, &mut asks[index]))?;
                    continue;
                };
                sockets.turn(index, |frame, _| {
                    let Frame::Body(body) = frame else { return Ok(()) };
                    // Broadcasts have a shorter body.
                    if body.len() == self.load.body_bytes
                        && let Some(number) = body.first_chunk()
                    {
                        let took = begin.elapsed().saturating_sub(self.due(u64::from_be_bytes(*number)));
                        answer_us.saturating_record(took.as_micros() as u64);
                        open[agent] -= 1;
                        open_count -= 1;
                    }
                    Ok(())
                })?;
            }
            while goes_on && begin.elapsed() >= self.due(sent) {
                let agent = sent as usize % agents;
                let (request, cast, body_at) = &self.words[agent];
                let connection = sockets.connection(SERVERS + agent);
                if sent.is_multiple_of(CAST_ONE_IN) {
                    connection.out.extend_from_slice(cast);
                } else {
                    let at = connection.out.len() + body_at;
                    connection.out.extend_from_slice(request);
                    connection.out[at..at + 8].copy_from_slice(&sent.to_be_bytes());
                    open[agent] += 1;
                    open_count += 1;
                }
                connection.flush()?;
                sent += 1;
            }
            if goes_on && begin.elapsed() >= BETWEEN_WORDS_TO_ALL * said_to_all {
                said_to_all += 1;
                let server = sockets.connection(0);
                server.out.extend_from_slice(&to_all);
                server.flush()?;
            }
            if let Some(agent) = started() {
                let at = next_to_start % agents;
                next_to_start += 1;
                open_count -= std::mem::take(&mut open[at]);
                sockets.replace(SERVERS + at, agent.connection)?;
                self.words[at] = (agent.request, agent.cast, agent.body_at);
            }
        }
        let seconds = begin.elapsed().as_secs_f64();
        self.connections = sockets.into_connections()?;
        Ok(LoadOutcome { records: answer_us.len(), seconds, answer_us })
    }

    /// Deletes the service queue.
    pub fn close(mut self) -> Result<(), LinkError> {
        Queue::delete(&mut self.connections[0], &self.service).map(drop)
    }
}

/// Keeps connecting replacement agents.
fn start_anew(
    address: SocketAddr,
    service: &str,
    load: AgentLoad,
    started: Sender<Agent>,
    ended: &AtomicBool,
) -> Result<(), LinkError> {
    while !ended.load(Ordering::Relaxed) {
        std::thread::sleep(BETWEEN_RESTARTS);
        if started.send(Agent::start(address, service, load)?).is_err() {
            break;
        }
    }
    Ok(())
}

fn serve(frame: Frame<'_>, out: &mut Vec<u8>, asks: &mut Option<Vec<u8>>) -> Result<(), LinkError> {
    match frame {
        Frame::Header { properties, .. } => *asks = frames::who_asks(properties).map(|(_, to)| to.to_vec()),
        Frame::Body(body) => {
            if let Some(to) = asks.take() {
                let properties = Properties { correlation_id: Some(b"call"), ..Properties::default() };
                frames::put_message(out, b"", &to, properties, body);
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cycle_ends_in_a_peak() {
        let load = AgentLoad { agents: 1, rate: 100, body_bytes: 8 };
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let agents = Agents { load, address, service: String::new(), connections: Vec::new(), words: Vec::new() };
        let due = |number| agents.due(number).as_millis();
        assert_eq!([due(0), due(399), due(400), due(600), due(800)], [0, 3990, 4000, 4500, 5000]);
    }
}
