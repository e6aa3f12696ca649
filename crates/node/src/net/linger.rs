// SPDX-License-Identifier: Apache-2.0
//! Closes a socket so that the client can still read the last answer.
//!
//! Closing a socket with unread input resets the connection. The client's next write then fails, and its system may
//! discard the answer. The node therefore ends its output first, and discards input until the client closes too.
//!
//! Must not know: protocols. Source: RFC 9112, section 9.6.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The node resets a client that has not closed its side after this time.
pub const TIME_MAX: Duration = Duration::from_secs(2);
/// While this many sockets linger, further sockets close at once.
pub const SOCKETS_MAX: usize = 128;

/// Ends the output of `stream`, and discards its input until the input ends or fails.
pub fn poll_close(stream: &mut TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    // A repeated shutdown changes nothing.
    ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
    let mut bytes = [std::mem::MaybeUninit::uninit(); 16 * 1024];
    loop {
        let mut discarded = ReadBuf::uninit(&mut bytes);
        // The runtime makes a task yield after 128 reads.
        ready!(Pin::new(&mut *stream).poll_read(context, &mut discarded))?;
        if discarded.filled().is_empty() {
            return Poll::Ready(Ok(()));
        }
    }
}
