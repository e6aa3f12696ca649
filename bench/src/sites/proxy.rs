// SPDX-License-Identifier: Apache-2.0
//! A TCP proxy on loopback that delays every byte, as a long cable does.
//!
//! Must not know: the protocol. Bound: each direction holds `CHUNKS_MAX` reads, and then stops reading.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 * 1024;
const CHUNKS_MAX: usize = 1024;

/// The proxy's threads end with the process.
pub struct Proxy {
    pub address: SocketAddr,
    carried_bytes: Arc<AtomicU64>,
}

impl Proxy {
    pub fn start(target: SocketAddr, round_trip: Duration) -> io::Result<Proxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Proxy { address: listener.local_addr()?, carried_bytes: Arc::default() };
        let carried_bytes = proxy.carried_bytes.clone();
        let serve = move |near: io::Result<TcpStream>| {
            let near = near?;
            let far = TcpStream::connect(target)?;
            carry(near.try_clone()?, far.try_clone()?, round_trip / 2, carried_bytes.clone())?;
            carry(far, near, round_trip / 2, carried_bytes.clone())
        };
        // A failed connection closes, and its client dials again.
        thread::spawn(move || listener.incoming().map(serve).for_each(drop));
        Ok(proxy)
    }

    /// The sum over both directions.
    pub fn carried_bytes(&self) -> u64 {
        self.carried_bytes.load(Ordering::Relaxed)
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, delay: Duration, carried_bytes: Arc<AtomicU64>) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {
            carried_bytes.fetch_add(count as u64, Ordering::Relaxed);
        }
    });
    thread::spawn(move || {
        let written = chunks.iter().try_for_each(|(due, chunk)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)
        });
        to.shutdown(Shutdown::Both).and(written)
    });
    Ok(())
}
