// SPDX-License-Identifier: Apache-2.0
//! Accepts connections on the cluster port, answers those of the store, and passes the brokers' own links on.
//!
//! Invariant: appends reach Raft in the order of their connection. A later append that overtook an earlier one would
//! report a conflict, which the leader takes for a lost log.

use super::endpoint::{PREFACE, Remote, Stream, write_frames};
use super::pool::QUEUED_FRAMES_MAX;
use crate::client::Client;
use futures_util::FutureExt;
use futures_util::future::maybe_done;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// A further caller closes the oldest unfinished handshake, so silent strangers cannot keep members out.
const HANDSHAKES_MAX: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The connection is not read while this many of its requests run.
const REQUESTS_MAX: usize = 1_024;

/// Takes the connections that are not the store's. The server closes a connection that finds the channel full.
pub type OtherConnections = mpsc::Sender<(std::net::TcpStream, SocketAddr)>;

pub async fn accept(client: Arc<Client>, listener: Arc<TcpListener>, others: OtherConnections) {
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((socket, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        handshakes.retain(|task| !task.is_finished());
        if handshakes.len() == HANDSHAKES_MAX {
            handshakes.pop_front().into_iter().for_each(|oldest| oldest.abort());
        }
        let admitting = tokio::time::timeout(HANDSHAKE_TIMEOUT, admit(client.clone(), socket, others.clone()));
        handshakes.push_back(tokio::spawn(async move {
            // The caller reports the reason in its own health. A warning here would let strangers fill the log.
            if let Err(error) = admitting.await.unwrap_or_else(|late| Err(late.into())) {
                tracing::debug!(%address, %error, "refused a connection to the cluster port");
            }
        }));
    }
}

async fn admit(client: Arc<Client>, socket: TcpStream, others: OtherConnections) -> io::Result<()> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [PREFACE] {
        let address = socket.peer_addr()?;
        return others.try_send((socket.into_std()?, address)).map_err(io::Error::other);
    }
    let (stream, remote) = client.pool.endpoint.accept(socket).await?;
    tokio::spawn(serve(client, stream, remote));
    Ok(())
}

/// The caller learns of an error from the closed connection.
async fn serve(client: Arc<Client>, stream: Stream, remote: Remote) -> io::Result<()> {
    let (mut input, output) = tokio::io::split(stream);
    let (frames, queued) = mpsc::channel(QUEUED_FRAMES_MAX);
    let mut running = JoinSet::new();
    let reading = async {
        loop {
            let (request_id, call) = client.pool.endpoint.read(&mut input, remote).await?;
            let mut answer = Box::pin(maybe_done(client.clone().answer(call)));
            // The first poll puts an append into Raft's queue. Spawned tasks would start in any order.
            tokio::task::unconstrained(answer.as_mut()).now_or_never();
            let endpoint = client.pool.endpoint.clone();
            let frames = frames.clone();
            running.spawn(async move {
                answer.as_mut().await;
                let place = frames.reserve().await.map_err(io::Error::other)?;
                let result = answer.as_mut().take_output().expect("the future has ended");
                endpoint.encode(request_id, &result).map(|frame| place.send(frame))
            });
            while let Some(ended) = running.try_join_next() {
                ended??;
            }
            if running.len() >= REQUESTS_MAX {
                running.join_next().await.transpose()?.transpose()?;
            }
        }
    };
    tokio::select! {
        ended = reading => ended,
        ended = write_frames(output, queued) => ended,
    }
}
