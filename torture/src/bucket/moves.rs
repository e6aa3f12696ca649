// SPDX-License-Identifier: Apache-2.0
//! AMQP's request and reply through planned moves of their vhost's shard.
//!
//! Must not know: how a shard changes hands. Only clients measure the pause.
//! Any close, redelivery, stray reply or missing reply fails the part.

use rig::amqp::connection::{Connection, LinkError, Sockets, allow_many};
use rig::amqp::frames::{self, Arguments, Frame};
use rig::bucket::Outcome;
use rig::bucket::nodes::Nodes;
use rig::bucket::trial::{Trial, eventually, lasting};
use rig::http;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const NODE_COUNT: u64 = 3;
const REQUESTS: &str = "requests";
/// A client waits this long between a reply and its next request.
const THINK: Duration = Duration::from_secs(1);
/// The flags `exclusive` and `auto-delete` of `queue.declare`.
const EXCLUSIVE: u8 = 4;
const AUTO_DELETE: u8 = 8;
const BASIC_DELIVER: frames::Method = frames::Method(60 << 16 | 60);

/// The clients, and as the last connection the server, which sends each request's body to the queue of that name.
struct Calls {
    sockets: Sockets,
    /// The start of each client's open call.
    open: Vec<Option<Instant>>,
    due: VecDeque<(Instant, usize)>,
    longest: Duration,
    count: u64,
}

pub fn rpc(trial: &mut Trial) -> Outcome {
    allow_many()?;
    let client_count = trial.scaled(3_000) as usize;
    let move_count = 6;
    let nodes = &Nodes::begin(trial, "moves", NODE_COUNT, &[("SHARDS", "3")])?;
    let first = nodes.wait_balanced()?[0];
    trial.table(format!("moves: {client_count} AMQP clients call a server while their shard moves {move_count} times"));
    let mut calls = Calls::open(nodes, client_count)?;
    let move_around = || -> Outcome {
        for node in (1..=move_count).map(|count| (first + count) % NODE_COUNT) {
            lasting(2 * THINK)()?;
            move_to(nodes, node)?;
        }
        lasting(2 * THINK)()
    };
    std::thread::scope(|scope| -> Outcome {
        let mover = scope.spawn(move_around);
        while !mover.is_finished() {
            calls.turn(true)?;
        }
        mover.join().map_err(|_| "the mover panicked")?
    })?;
    calls.finish()?;
    trial.row("calls, each with exactly one reply", calls.count as f64, "", None);
    trial.row("the longest call", calls.longest.as_secs_f64(), "s", Some(1.0));
    Ok(())
}

fn move_to(nodes: &Nodes, node: u64) -> Outcome {
    let kept = || nodes.metric("polylog_shard_live_states_total{outcome=\"kept\"}");
    let before = kept()?;
    http::fetch(Some(nodes.address("http")?), "POST /v1/shards/0/move", &format!("{{\"node\":{node}}}"))?;
    eventually(|| if kept()? > before { Ok(()) } else { Err("the move has not kept its sessions".into()) })
}

fn consumer(nodes: &Nodes, queue: &str, flags: u8) -> Outcome<Connection> {
    let mut connection = Connection::open(nodes.address("amqp")?)?;
    let declare = Arguments::default().u16(0).short(queue).u8(flags).table(&[]);
    connection.call(frames::QUEUE_DECLARE, &declare, frames::QUEUE_DECLARE_OK)?;
    let consume = Arguments::default().u16(0).short(queue).short("").u8(0).table(&[]);
    connection.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;
    Ok(connection)
}

fn reply_queue(client: usize) -> String {
    format!("reply-{client}")
}

/// Acknowledges a delivery, and refuses every other method.
fn acknowledge(method: frames::Method, arguments: &[u8], out: &mut Vec<u8>) -> Result<(), LinkError> {
    let rest = frames::short(arguments).filter(|_| method == BASIC_DELIVER).map(|(_, rest)| rest);
    match rest.and_then(<[u8]>::split_first_chunk) {
        Some((tag, [0, ..])) => frames::put_ack(out, u64::from_be_bytes(*tag), false),
        _ => return Err(LinkError::Unexpected("a redelivery, or a method other than a delivery")),
    }
    Ok(())
}

impl Calls {
    fn open(nodes: &Nodes, client_count: usize) -> Outcome<Calls> {
        let clients = (0..client_count).map(|client| consumer(nodes, &reply_queue(client), EXCLUSIVE));
        let mut connections = clients.collect::<Outcome<Vec<_>>>()?;
        connections.push(consumer(nodes, REQUESTS, AUTO_DELETE)?);
        let now = Instant::now();
        let due = (0..client_count).map(|client| (now + THINK * client as u32 / client_count as u32, client)).collect();
        let sockets = Sockets::new(connections)?;
        let open = vec![None; client_count];
        Ok(Calls { sockets, open, due, longest: Duration::ZERO, count: 0 })
    }

    fn finish(&mut self) -> Outcome {
        while let Some(began) = self.open.iter().flatten().min() {
            if began.elapsed() > rig::bucket::TIMEOUT {
                return Err("a call has no reply".into());
            }
            self.turn(false)?;
        }
        Ok(())
    }

    fn turn(&mut self, begins_calls: bool) -> Outcome {
        let now = Instant::now();
        while let Some((_, client)) = self.due.pop_front_if(|(due, _)| begins_calls && *due <= now) {
            let connection = self.sockets.connection(client);
            let body = reply_queue(client);
            frames::put_message(&mut connection.out, b"", REQUESTS.as_bytes(), Default::default(), body.as_bytes());
            connection.flush()?;
            self.open[client] = Some(now);
        }
        self.sockets.wait(Some(now + Duration::from_millis(5)))?;
        while let Some(index) = self.sockets.next_ready() {
            self.sockets.turn(index, |frame, out| {
                match (frame, self.open.get_mut(index)) {
                    (Frame::Method { method, arguments }, _) => acknowledge(method, arguments, out)?,
                    (Frame::Body(body), None) => frames::put_message(out, b"", body, Default::default(), body),
                    (Frame::Body(_), Some(open)) => {
                        let began = open.take().ok_or(LinkError::Unexpected("a second reply"))?;
                        (self.longest, self.count) = (self.longest.max(began.elapsed()), self.count + 1);
                        self.due.push_back((Instant::now() + THINK, index));
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
