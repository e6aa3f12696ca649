// SPDX-License-Identifier: Apache-2.0
//! The way of a child's answers to its client.
//!
//! Owns: the boundaries of messages. Must not know: their meaning.
//! Invariant: the client gets whole messages, so the front can append an error whenever the child dies.

use crate::link;
use crate::wire::{self, HEADER_BYTES, Severity};
use sql_api::query::{Event, Failure};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A session refuses to send a larger row, so a larger message ends the connection.
const MESSAGE_BYTES_MAX: usize = wire::ROW_BYTES_MAX + (1 << 20);

const READ_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy)]
pub enum Framing {
    Postgres,
    /// The lines of `sql_api::query`.
    Lines,
}

impl Framing {
    /// The last message of a connection.
    pub fn farewell(self, failure: Failure) -> Vec<u8> {
        match self {
            Framing::Postgres => wire::error_response(Severity::Fatal, &failure),
            Framing::Lines => link::line(&Event::Failed(failure)),
        }
    }

    /// The length of the whole messages at the start of `bytes`, of which the last `fresh_bytes` are new.
    fn whole_bytes(self, bytes: &[u8], fresh_bytes: usize) -> usize {
        match self {
            Framing::Lines => {
                let after = bytes.iter().rev().take(fresh_bytes).position(|byte| *byte == b'\n');
                after.map_or(0, |after| bytes.len() - after)
            }
            Framing::Postgres => {
                let mut whole = 0;
                while let Some(body_bytes) = bytes[whole..].first_chunk().copied().and_then(wire::body_bytes)
                    && whole + HEADER_BYTES + body_bytes <= bytes.len()
                {
                    whole += HEADER_BYTES + body_bytes;
                }
                whole
            }
        }
    }
}

/// Copies until the child's output ends, and drops a torn last message. An error means that the client has gone.
pub async fn answers(
    mut child: impl AsyncRead + Unpin,
    client: &mut (impl AsyncWrite + Unpin),
    framing: Framing,
) -> io::Result<()> {
    let mut held = Vec::new();
    while held.len() <= MESSAGE_BYTES_MAX {
        held.reserve(READ_BYTES);
        // A child that dies with unread input resets its socket.
        let Ok(fresh_bytes @ 1..) = child.read_buf(&mut held).await else { return Ok(()) };
        let whole = framing.whole_bytes(&held, fresh_bytes);
        if whole > 0 {
            client.write_all(&held[..whole]).await?;
            client.flush().await?;
            held.drain(..whole);
            held.shrink_to(4 * READ_BYTES);
        }
    }
    Err(io::Error::other("a session sent an oversized message"))
}
