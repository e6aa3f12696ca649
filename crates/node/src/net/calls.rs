// SPDX-License-Identifier: Apache-2.0
//! Drives the machine layer of a head over the simplest multiplexing transport: one JSON object per line.
//!
//! ```text
//! -> {"call": 1, "request": ...}                  starts a call
//! <- {"call": 1, "answer": ..., "last": false}    one part of its answer
//! -> {"call": 1}                                  cancels the call
//! ```
//! Tests use this transport to reach a machine without gRPC. It exists in debug builds only, because it has no TLS and
//! stays outside the node's memory budgets. Must not know: any particular protocol.

use crate::net::accept::{self, Accepted, Shared};
use crate::net::connection::End;
use crate::net::driver::Driver;
use crate::net::fetches::Appetite;
use crate::net::listener::Bound;
use crate::net::mailbox::ConnectionMail;
use crate::node::Node;
use bytes::BytesMut;
use contract::settings::Values;
use contract::{CallId, Close, Machine, MachineHead, Part};
use model::Now;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The listener of this name serves the machine layer. All other listeners serve the stream layer.
const LISTENER: &str = "calls";
/// A longer line closes the connection. With this much output unsent, further answers stay in the machine.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// A machine whose requests and answers have a JSON form.
pub trait JsonMachine: Machine<Request: DeserializeOwned, Answer: Serialize> {}

impl<M: Machine<Request: DeserializeOwned, Answer: Serialize>> JsonMachine for M {}

#[derive(Deserialize)]
struct Message<R> {
    call: u64,
    request: Option<R>,
}

/// Serves both layers of a head.
///
/// # Errors
/// The listener of the machine layer asks for TLS.
pub fn serve<H: MachineHead<Machine: JsonMachine>>(
    values: &Values,
    listeners: Vec<Bound>,
    shared: &Arc<Shared>,
) -> Result<(), String> {
    let head = H::new(values, &shared.info);
    let (calls, streams): (Vec<_>, _) = listeners.into_iter().partition(|bound| &*bound.endpoint.name == LISTENER);
    for listener in calls {
        if listener.endpoint.tls.is_some() {
            return Err(format!("the {} listener {LISTENER:?} does not support TLS", H::PROTOCOL.title));
        }
        let node = shared.node.clone();
        let start = move |Accepted { stream, driver, counted }| {
            let running = run::<H::Machine>(node.clone(), stream, driver);
            node.runtime.spawn(async move { counted.ended(running.await.unwrap_or_else(End::Socket)) });
        };
        shared.node.runtime.spawn(accept::run(listener, head.clone(), H::open_machine, start, shared.clone()));
    }
    accept::spawn(&head, streams, shared);
    Ok(())
}

async fn run<M: JsonMachine>(node: Arc<Node>, mut stream: TcpStream, mut driver: Driver<M>) -> io::Result<End> {
    let (mut reader, mut writer) = stream.split();
    let (mut input, mut output, mut arrived) = (BytesMut::new(), BytesMut::new(), Vec::new());
    let mailbox = driver.mailbox.clone();
    loop {
        let pending = mailbox.take(&mut arrived);
        if pending.close_asked || pending.finish_asked {
            return Ok(End::Closed);
        }
        for mail in arrived.drain(..) {
            let (now, catalog) = (node.clock.now(), node.catalog.load());
            if let ConnectionMail::Lost(shard) = mail {
                driver.release_held();
                send_commands(&mut driver, now);
                driver.take_loss(shard).into_iter().for_each(|reply| driver.deliver(now, &catalog, reply));
            }
            driver.deliver(now, &catalog, mail);
        }
        if let Err(reason) = step(&node, &mut driver, &mut input, &mut output) {
            return Ok(End::Fault(reason));
        }
        match driver.session.poll_close().filter(|_| output.is_empty()) {
            Some(Close::Done) => return Ok(End::Closed),
            Some(Close::Fault(reason)) => return Ok(End::Fault(reason)),
            None => {}
        }
        let now = node.clock.now();
        let wants_read = driver.wants_input() && !driver.is_paused(now) && input.len() <= BUFFER_BYTES_MAX;
        let due_us = driver.session.poll_timeout().into_iter().chain(driver.resume_us(now)).min();
        let timer = tokio::time::sleep_until(node.clock.instant(due_us.unwrap_or(0)).into());
        tokio::select! {
            () = poll_fn(|context| mailbox.poll(context, false)) => {}
            () = timer, if due_us.is_some() => driver.handle_timeout(node.clock.now()),
            sent = writer.write_buf(&mut output), if !output.is_empty() => driver.note_sent(sent?),
            received = reader.read_buf(&mut input), if wants_read => match received? {
                0 => return Ok(End::Closed),
                count => driver.note_received(count),
            },
        }
    }
}

/// Moves requests into the machine, and answers and commands out of the machine.
fn step<M: JsonMachine>(
    node: &Node,
    driver: &mut Driver<M>,
    input: &mut BytesMut,
    output: &mut BytesMut,
) -> Result<(), String> {
    let (now, catalog) = (node.clock.now(), node.catalog.load());
    driver.renew_access(now, &catalog);
    driver.answer_questions(now);
    while driver.wants_input() {
        let line = match input.iter().position(|byte| *byte == b'\n') {
            Some(end) => input.split_to(end + 1),
            None if input.len() > BUFFER_BYTES_MAX => return Err("a line is too long".to_owned()),
            None => break,
        };
        // The parser's own message could quote a password.
        let Message { call, request } = serde_json::from_slice(&line).map_err(|_| "a line is not a valid call")?;
        match request {
            Some(request) => driver.session.handle_request(now, &catalog, CallId(call), request),
            None => driver.session.handle_cancel(now, CallId(call)),
        }
        driver.answer_questions(now);
    }
    while output.len() < BUFFER_BYTES_MAX
        && let Some(Part { call, answer, is_last }) = driver.session.poll_answer()
    {
        let part = json!({ "call": call.0, "answer": answer, "last": is_last });
        output.extend_from_slice(format!("{part}\n").as_bytes());
        driver.session.handle_delivered(call);
    }
    send_commands(driver, now);
    driver.report(now);
    driver.settle_fetches(0, Appetite::Ordinary);
    Ok(())
}

fn send_commands<M: JsonMachine>(driver: &mut Driver<M>, now: Now) {
    while let Some(submission) = driver.poll_command(now) {
        driver.submit(submission);
    }
    driver.flush();
}
