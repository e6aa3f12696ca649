// SPDX-License-Identifier: Apache-2.0
//! Measures the minimum cost of RPC through a broker, using a thread that only forwards messages. A second thread runs
//! the server and the callers, each with one call in flight.
//!
//! Owns: the relay, its callers and its CPU time.
//! Must not know: any broker or protocol.
//!
//! Both sides write once per socket per round, so no broker can use fewer system calls.

use crate::floors::Spread;
use rustix::event::{Timespec, epoll};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// Approximate AMQP wire size of a call with a 64-byte body.
const MESSAGE_BYTES: usize = 192;
/// The run fails if no message arrives for this long.
const TIMEOUT: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };
/// The server's socket index. The callers follow it.
const SERVER: usize = 0;

/// The result of a relay run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Relayed {
    pub callers: usize,
    pub calls: Spread,
    /// CPU time of the relay thread only.
    pub cpu_s_per_million: f64,
}

/// Makes calls for the duration `time`.
pub fn run(callers: usize, time: Duration) -> io::Result<Relayed> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut near = Vec::new();
    let mut far = Vec::new();
    for _ in 0..=callers {
        near.push(TcpStream::connect(listener.local_addr()?)?);
        far.push(listener.accept()?.0);
    }
    for stream in near.iter().chain(&far) {
        stream.set_nodelay(true)?;
    }
    let relay = thread::spawn(move || {
        carry(&far, usize::MAX, |from, message| {
            let (caller, _) = message.split_first_chunk_mut().expect("a message is longer than a number");
            match from {
                SERVER => Some(usize::from_le_bytes(*caller)),
                _ => {
                    *caller = from.to_le_bytes();
                    Some(SERVER)
                }
            }
        })?;
        let used = clock_gettime(ClockId::ThreadCPUTime);
        Ok::<f64, io::Error>(used.tv_sec as f64 + used.tv_nsec as f64 / 1e9)
    });
    let begin = Instant::now();
    for mut caller in &near[1..] {
        caller.write_all(&[0; MESSAGE_BYTES])?;
    }
    let mut asked_at = vec![begin; near.len()];
    let mut times = Vec::new();
    carry(&near, callers, |from, _| {
        if from == SERVER {
            return Some(SERVER);
        }
        let now = Instant::now();
        times.push(now - std::mem::replace(&mut asked_at[from], now));
        (now - begin < time).then_some(from)
    })?;
    let calls = times.len();
    let whole = begin.elapsed();
    drop(near);
    let cpu_s = relay.join().expect("the relay does not panic")?;
    Ok(Relayed { callers, calls: Spread::of(times, whole), cpu_s_per_million: cpu_s / calls as f64 * 1e6 })
}

/// Forwards each message to the socket that `route` returns, if any. Ends when no `live` message is left or the peer
/// closes.
fn carry(
    streams: &[TcpStream],
    mut live: usize,
    mut route: impl FnMut(usize, &mut [u8]) -> Option<usize>,
) -> io::Result<()> {
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for (index, stream) in streams.iter().enumerate() {
        epoll::add(&epoll, stream, epoll::EventData::new_u64(index as u64), epoll::EventFlags::IN)?;
    }
    let mut events = Vec::with_capacity(streams.len());
    let mut input = vec![0; streams.len() * MESSAGE_BYTES];
    let mut outputs = vec![Vec::new(); streams.len()];
    while live > 0 {
        events.clear();
        epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), Some(&TIMEOUT))?;
        if events.is_empty() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut waiting = Vec::new();
        for event in &events {
            let from = event.data.u64() as usize;
            // Each caller has one message in flight, so the rest of a partial message arrives immediately.
            let mut count = (&streams[from]).read(&mut input)?;
            if count == 0 {
                return Ok(());
            }
            let rest = count.next_multiple_of(MESSAGE_BYTES);
            (&streams[from]).read_exact(&mut input[count..rest])?;
            count = rest;
            for message in input[..count].as_chunks_mut::<MESSAGE_BYTES>().0 {
                match route(from, message) {
                    Some(to) => {
                        if outputs[to].is_empty() {
                            waiting.push(to);
                        }
                        outputs[to].extend_from_slice(message);
                    }
                    None => live -= 1,
                }
            }
        }
        for to in waiting {
            (&streams[to]).write_all(&outputs[to])?;
            outputs[to].clear();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_go_there_and_back() {
        for callers in [1, 9] {
            let relayed = run(callers, Duration::from_millis(20)).unwrap();
            assert!(relayed.calls.per_s > 0.0 && relayed.cpu_s_per_million > 0.0, "{relayed:?}");
        }
    }
}
