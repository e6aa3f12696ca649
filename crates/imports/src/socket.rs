// SPDX-License-Identifier: Apache-2.0
//! A connection to another broker, as two buffers.
//!
//! Owns: reading and writing at the same time, and the clocks of silence. Must not know: any protocol.
//! Bound: the caller stops reading while it has no room, and adds no message while [`Socket::has_capacity`] is false.

use bytes::{Buf, BytesMut};
use node::net::dial::Dialled;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::Instant;

/// The time for a login, and for each other step before the messages flow.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(20);
const READ_BYTES: usize = 64 * 1024;
pub const OUTPUT_BYTES_MAX: usize = 256 * 1024;

pub struct Socket {
    stream: Dialled,
    pub input: BytesMut,
    pub output: BytesMut,
    /// TLS may hold bytes that have left `output`.
    needs_flush: bool,
    received: Instant,
    spoke: Instant,
}

impl Socket {
    pub fn new(stream: Dialled) -> Socket {
        let input = BytesMut::new();
        let output = BytesMut::new();
        let now = Instant::now();
        Socket { stream, input, output, needs_flush: false, received: now, spoke: now }
    }

    pub fn has_capacity(&self) -> bool {
        self.output.len() < OUTPUT_BYTES_MAX
    }

    pub fn bytes(&self) -> usize {
        self.input.len() + self.output.len()
    }

    /// Returns after any bytes have moved. Safe to cancel.
    pub async fn exchange(&mut self, wants_input: bool) -> Result<(), String> {
        if !wants_input {
            // The other side is not to blame for this silence.
            self.received = Instant::now();
        }
        let moved = poll_fn(|context| {
            // The input comes first: a broker explains a failed write there.
            let has_read = wants_input && self.read(context)?;
            let has_written = self.write(context).or_else(|error| if has_read { Ok(false) } else { Err(error) })?;
            if has_read || has_written { Poll::Ready(Ok(())) } else { Poll::Pending }
        });
        moved.await.map_err(|error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => "the other broker closed the connection".to_owned(),
            _ => format!("the connection to the other broker broke: {error}"),
        })
    }

    /// Sends `ping` after half an `interval` without output. Call this about once a second.
    ///
    /// # Errors
    /// The other side has been silent for two intervals.
    pub fn keep_alive(&mut self, interval: Duration, ping: &[u8]) -> Result<(), String> {
        // An MQTT broker speaks only when asked, so a silent broker gets a ping too.
        let is_due = self.spoke.elapsed().max(self.received.elapsed()) >= interval / 2;
        if is_due && self.output.is_empty() {
            self.output.extend_from_slice(ping);
        }
        match self.received.elapsed() > interval * 2 {
            true => Err(format!("the other broker has been silent for {} s", self.received.elapsed().as_secs())),
            false => Ok(()),
        }
    }

    fn read(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 8 {
            self.input.reserve(READ_BYTES);
        }
        let Poll::Ready(count) = pin!(self.stream.read_buf(&mut self.input)).poll(context)? else { return Ok(false) };
        self.received = Instant::now();
        if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(true) }
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let before = self.output.len();
        while !self.output.is_empty()
            && let Poll::Ready(count) = Pin::new(&mut self.stream).poll_write(context, &self.output)?
        {
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.output.advance(count);
            (self.needs_flush, self.spoke) = (true, Instant::now());
        }
        if self.needs_flush {
            self.needs_flush = Pin::new(&mut self.stream).poll_flush(context)?.is_pending();
        }
        if self.output.is_empty() && self.output.try_reclaim(4 * OUTPUT_BYTES_MAX) {
            // One large message must not keep its memory.
            self.output = BytesMut::new();
        }
        Ok(self.output.len() < before)
    }
}

/// Waits until an instant, or for ever.
pub async fn until(instant: Option<Instant>) {
    match instant {
        Some(instant) => tokio::time::sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

/// Ticks now and then once a second.
pub fn seconds() -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks
}
