// SPDX-License-Identifier: Apache-2.0
//! A TCP proxy to the current broker that drops some connections mid-stream.
//!
//! Owns: the listening address, and when a connection is dropped.
//! Must not know: the protocol.
//!
//! Each connection has one thread per direction. Connections beyond [`CONNECTIONS_MAX`] are closed immediately.

use checker::rng::Rng;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

const CONNECTIONS_MAX: u64 = 200;
const CHUNK_BYTES: usize = 64 * 1024;
/// One connection in this many is dropped, after `CUT_BYTES` in one direction.
const CUT_ONE_IN: u64 = 3;
const CUT_BYTES: std::ops::Range<u64> = 1_000..20_000_000;
/// Idle timeout.
const SILENCE_MAX: Duration = Duration::from_secs(90);

#[derive(Default)]
struct State {
    to: Mutex<Option<SocketAddr>>,
    connections: AtomicU64,
    cuts: AtomicU64,
    ending: AtomicBool,
}

/// The proxy. Dropping it stops it.
pub struct Cuts {
    address: SocketAddr,
    state: Arc<State>,
    accepting: Option<JoinHandle<()>>,
}

impl Cuts {
    pub fn start(mut rng: Rng) -> std::io::Result<Cuts> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let state = Arc::new(State::default());
        let accepting = {
            let state = state.clone();
            std::thread::spawn(move || {
                for stream in listener.incoming() {
                    if state.ending.load(Ordering::Relaxed) {
                        return;
                    }
                    let cut_after = rng.once_in(CUT_ONE_IN).then(|| rng.within(CUT_BYTES));
                    if let Ok(stream) = stream {
                        // A connection that cannot be forwarded is simply closed.
                        let _ = carry(stream, &state, cut_after);
                    }
                }
            })
        };
        Ok(Cuts { address, state, accepting: Some(accepting) })
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the target for new connections.
    pub fn serve(&self, to: Option<SocketAddr>) {
        *self.state.to.lock().unwrap_or_else(PoisonError::into_inner) = to;
    }

    /// Number of dropped connections.
    pub fn count(&self) -> u64 {
        self.state.cuts.load(Ordering::Relaxed)
    }
}

impl Drop for Cuts {
    fn drop(&mut self) {
        self.state.ending.store(true, Ordering::Relaxed);
        // Wake the accept loop.
        let _ = TcpStream::connect(self.address);
        if let Some(accepting) = self.accepting.take() {
            let _ = accepting.join();
        }
    }
}

fn carry(client: TcpStream, state: &Arc<State>, cut_after: Option<u64>) -> std::io::Result<()> {
    let to = *state.to.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(to) = to.filter(|_| state.connections.load(Ordering::Relaxed) < CONNECTIONS_MAX) else { return Ok(()) };
    let broker = TcpStream::connect(to)?;
    for stream in [&client, &broker] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
    }
    let there = (client.try_clone()?, broker.try_clone()?, cut_after);
    let back = (broker, client, None);
    for (from, to, cut_after) in [there, back] {
        let state = state.clone();
        state.connections.fetch_add(1, Ordering::Relaxed);
        std::thread::spawn(move || {
            if pass_on(from, to, cut_after) {
                state.cuts.fetch_add(1, Ordering::Relaxed);
            }
            state.connections.fetch_sub(1, Ordering::Relaxed);
        });
    }
    Ok(())
}

/// Copies bytes until either side closes or the limit is reached. Returns true at the limit.
fn pass_on(mut from: TcpStream, mut to: TcpStream, cut_after: Option<u64>) -> bool {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut left = cut_after.unwrap_or(u64::MAX);
    while let Ok(count @ 1..) = from.read(&mut chunk) {
        let passed = (count as u64).min(left);
        if to.write_all(&chunk[..passed as usize]).is_err() {
            break;
        }
        left -= passed;
        if left == 0 {
            break;
        }
    }
    // Either way the other direction ends too.
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
    left == 0
}
