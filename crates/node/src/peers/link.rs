// SPDX-License-Identifier: Apache-2.0
//! An ordered stream of frames between two nodes, over one connection.
//!
//! Owns: framing, the send queue with its bound, and the detection of a silent connection.
//! Must not know: the contents of frames, or how a connection is made.
//! Invariant: the peer receives a prefix of the sent frames. A link that cannot take a frame breaks.
//!
//! A frame is a big-endian `u32` length and that many bytes. An empty frame only shows that the connection works.

use bytes::{Buf, Bytes, BytesMut};
use model::NodeId;
use ops::Metrics;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::Notify;
use tokio::time::timeout;

pub const FRAME_BYTES_MAX: usize = 256 << 20;
const LENGTH_BYTES: usize = 4;
/// The size of one read, and of one batch of small frames.
const BUFFER_BYTES: usize = 64 << 10;
const KEEPALIVE: Duration = Duration::from_secs(1);

/// The user of one lane's links. The calls for one peer never overlap, and follow the order `up`, `frames`, `down`.
pub trait LinkHandler: Send + Sync {
    fn up(&self, link: Link);
    fn frames(&self, peer: NodeId, frames: Vec<Bytes>);
    fn down(&self, peer: NodeId);
}

/// A link breaks at each of these bounds.
#[derive(Clone, Copy)]
pub struct Bounds {
    pub frame_bytes_max: usize,
    /// Counts the unsent bytes of all links. A link with an empty queue may always take one frame.
    pub queued_bytes_max: u64,
    pub silence_max: Duration,
}

/// The sending end of one connection.
#[derive(Clone)]
pub struct Link(Arc<Shared>);

struct Shared {
    peer: NodeId,
    bounds: Bounds,
    metrics: Arc<Metrics>,
    queue: Mutex<Queue>,
    filled: Notify,
    closed: Notify,
}

#[derive(Default)]
struct Queue {
    frames: Vec<Bytes>,
    /// Includes the frames that the writer has taken but not written.
    bytes: usize,
    why_closed: Option<&'static str>,
}

impl Link {
    pub fn new(peer: NodeId, bounds: Bounds, metrics: Arc<Metrics>) -> Link {
        let filled = Notify::new();
        let closed = Notify::new();
        Link(Arc::new(Shared { peer, bounds, metrics, queue: Mutex::default(), filled, closed }))
    }

    pub fn peer(&self) -> NodeId {
        self.0.peer
    }

    /// Queues a frame without waiting. A closed link drops the frame.
    pub fn send(&self, frame: Bytes) {
        let Shared { bounds, metrics, .. } = &*self.0;
        let queue = &mut *self.0.queue.lock();
        if frame.len() > bounds.frame_bytes_max {
            self.break_off(queue, "a message is too large for the link");
        } else if queue.bytes > 0 && metrics.cluster.queued.get() + frame.len() as u64 > bounds.queued_bytes_max {
            self.break_off(queue, "the peer reads too slowly, and the send queues are full");
        } else if queue.why_closed.is_none() {
            self.count(queue, queue.bytes + frame.len());
            queue.frames.push(frame);
            self.0.filled.notify_one();
        }
    }

    pub fn queued_bytes(&self) -> usize {
        self.0.queue.lock().bytes
    }

    /// Ends the connection, and drops the unsent frames.
    pub fn close(&self) {
        self.break_off(&mut self.0.queue.lock(), "this node closed the link");
    }

    /// Carries frames in both directions until the link breaks, and returns the cause. The caller then calls `close`.
    pub async fn run(&self, stream: impl AsyncRead + AsyncWrite, deliver: impl FnMut(Vec<Bytes>)) -> io::Error {
        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            Err(error) = self.read(reader, deliver) => error,
            Err(error) = self.write(writer) => error,
            () = self.0.closed.notified() => io::Error::other(self.0.queue.lock().why_closed.unwrap_or_default()),
        }
    }

    fn count(&self, queue: &mut Queue, bytes: usize) {
        self.0.metrics.cluster.queued.change(std::mem::replace(&mut queue.bytes, bytes) as u64, bytes as u64);
    }

    fn break_off(&self, queue: &mut Queue, why: &'static str) {
        queue.why_closed.get_or_insert(why);
        queue.frames = Vec::new();
        self.count(queue, 0);
        self.0.closed.notify_one();
    }

    async fn read(&self, mut reader: impl AsyncRead + Unpin, mut deliver: impl FnMut(Vec<Bytes>)) -> io::Result<()> {
        let mut input = BytesMut::new();
        loop {
            input.reserve(BUFFER_BYTES);
            let read = timeout(self.0.bounds.silence_max, reader.read_buf(&mut input)).await;
            match read.map_err(|_| io::Error::other("the peer fell silent"))? {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
                Ok(0) | Err(_) => return Err(io::Error::other("the peer closed the connection")),
                Ok(count) => self.0.metrics.cluster.received.add(count as u64),
            }
            let frames = split_frames(&mut input, self.0.bounds.frame_bytes_max)?;
            if frames.iter().any(|frame| frame.len() > 32 * BUFFER_BYTES) {
                // The buffer of a large frame must not outlive the frame.
                input = BytesMut::from(&input[..]);
            }
            if !frames.is_empty() {
                deliver(frames);
            }
        }
    }

    /// All frames that gather during one write leave with the next write.
    async fn write(&self, writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
        loop {
            if timeout(KEEPALIVE, self.0.filled.notified()).await.is_err() {
                writer.write_u32(0).await?;
            }
            let frames = std::mem::take(&mut self.0.queue.lock().frames);
            for frame in frames {
                writer.write_u32(frame.len() as u32).await?;
                writer.write_all(&frame).await?;
                self.0.metrics.cluster.sent.add((LENGTH_BYTES + frame.len()) as u64);
                let queue = &mut *self.0.queue.lock();
                self.count(queue, queue.bytes.saturating_sub(frame.len()));
            }
            writer.flush().await?;
        }
    }
}

/// Removes the complete frames from `input`, and returns the frames that are not empty.
fn split_frames(input: &mut BytesMut, frame_bytes_max: usize) -> io::Result<Vec<Bytes>> {
    let mut frames = Vec::new();
    while let Some(length) = input.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
        if length > frame_bytes_max {
            return Err(io::Error::other(format!("the peer announced a frame of {length} bytes")));
        }
        if input.len() < LENGTH_BYTES + length {
            break;
        }
        input.advance(LENGTH_BYTES);
        frames.extend((length > 0).then(|| input.split_to(length).freeze()));
    }
    Ok(frames)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { frame_bytes_max: 100, queued_bytes_max: 10_000, silence_max: Duration::MAX };

    fn link(bounds: Bounds) -> Link {
        Link::new(NodeId(1), bounds, Arc::default())
    }

    #[tokio::test]
    async fn frames_arrive_whole_and_in_order_through_a_narrow_pipe() {
        let (near, far) = tokio::io::duplex(7);
        let sender = link(BOUNDS);
        let receiver = link(BOUNDS);
        let sent: Vec<Bytes> = (1..=100u8).map(|length| vec![length; length.into()].into()).collect();
        sent.iter().for_each(|frame| sender.send(frame.clone()));
        let mut received = Vec::new();
        let receiving = receiver.run(far, |frames| {
            received.extend(frames);
            if received.len() == sent.len() {
                receiver.close();
            }
        });
        tokio::join!(sender.run(near, drop), receiving);
        assert_eq!((received, sender.queued_bytes()), (sent, 0));
    }

    #[tokio::test]
    async fn each_bound_breaks_the_link() {
        let (near, _far) = tokio::io::duplex(7);
        let full = link(BOUNDS);
        (0..200).for_each(|_| full.send(vec![0; 100].into()));
        assert!(full.run(near, drop).await.to_string().contains("queues are full"));
        assert_eq!(full.0.metrics.cluster.queued.get(), 0);

        let (near, mut far) = tokio::io::duplex(7);
        far.write_u32(101).await.unwrap();
        assert!(link(BOUNDS).run(near, drop).await.to_string().contains("101 bytes"));

        let (near, _far) = tokio::io::duplex(7);
        let silence_max = Duration::from_millis(1);
        assert!(link(Bounds { silence_max, ..BOUNDS }).run(near, drop).await.to_string().contains("silent"));
    }
}
