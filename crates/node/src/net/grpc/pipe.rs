// SPDX-License-Identifier: Apache-2.0
//! The memory that stands in for a socket and a runtime beneath the `h2` library.
//!
//! Owns: the bytes into and out of the library, the count of the bytes inside the library, the list of woken calls.
//! Invariant: a write never waits, so the library always consumes its whole input. The caller bounds the output.

use bytes::{Buf, Bytes, BytesMut};
use contract::CallId;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A queued payload keeps its stream and its trailers alive in the library.
const PAYLOAD_OVERHEAD_BYTES: usize = 2048;

/// Only the connection's own task takes the lock.
#[derive(Clone, Default)]
pub struct Pipe(Arc<Mutex<Buffers>>);

#[derive(Default)]
pub struct Buffers {
    pub input: Bytes,
    pub output: BytesMut,
    /// The calls that received data or a reset.
    pub woken: Vec<CallId>,
    /// The size of the payloads that wait in the library for flow-control credit.
    pub queued_bytes: usize,
    /// The payload bytes that the library has written since the caller last cleared this count.
    pub moved_bytes: usize,
    /// The library has written payload since the caller last cleared this flag.
    pub has_sent: bool,
    /// The calls whose payload the library has written whole.
    pub written: Vec<CallId>,
    /// The calls whose payload the library has discarded.
    pub discarded: Vec<CallId>,
}

impl Pipe {
    pub fn lock(&self) -> MutexGuard<'_, Buffers> {
        self.0.lock()
    }

    pub fn payload(&self, call: CallId, rest: Bytes) -> Payload {
        let bytes = rest.len() + PAYLOAD_OVERHEAD_BYTES;
        self.lock().queued_bytes += bytes;
        Payload { call, bytes, rest, pipe: self.clone() }
    }

    /// Makes a waker that lists `call` in [`Buffers::woken`], so that idle calls cost no time.
    pub fn waker(&self, call: CallId) -> Waker {
        Arc::new(CallWaker { call, pipe: self.clone() }).into()
    }
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let input = &mut self.lock().input;
        if input.is_empty() {
            // An empty slice would keep the connection's read buffer allocated.
            *input = Bytes::new();
            return Poll::Pending;
        }
        into.put_slice(&input.split_to(input.len().min(into.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.lock().output.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Answer bytes that count as queued until the library has written or discarded all of them.
pub struct Payload {
    call: CallId,
    rest: Bytes,
    bytes: usize,
    pipe: Pipe,
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.rest
    }

    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
        let mut buffers = self.pipe.lock();
        buffers.moved_bytes += count;
        buffers.has_sent = true;
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let mut buffers = self.pipe.lock();
        buffers.queued_bytes -= self.bytes;
        if self.rest.is_empty() { buffers.written.push(self.call) } else { buffers.discarded.push(self.call) }
    }
}

struct CallWaker {
    call: CallId,
    pipe: Pipe,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.pipe.lock().woken.push(self.call);
    }
}
