// SPDX-License-Identifier: Apache-2.0
//! The Unix socket on which the broker sends the queries of the console and the CLI.
//!
//! Owns: the check of the peer, and the request's line. Must not know: SQL.

use super::relay::Framing;
use super::sessions::{self, Client};
use super::{ACCEPT_RETRY, Worker};
use crate::link::{self, Role};
use crate::wire::violation;
use sql_api::query::{Failure, LINE_BYTES_MAX, Request};
use std::os::linux::net::SocketAddrExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixListener;

/// A peer that sends no request in this time is refused.
const REQUEST_WAIT: Duration = Duration::from_secs(10);

pub fn bind(name: &str) -> Result<UnixListener, String> {
    let bind = || {
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        let listener = std::os::unix::net::UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener)
    };
    bind().map_err(|error| format!("cannot open the socket for the broker's queries: {error}"))
}

pub async fn accept(worker: Arc<Worker>, listener: UnixListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        // An abstract socket has no file permissions.
        if stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw()) {
            tokio::spawn(serve(worker.clone(), Box::new(stream)));
        }
    }
}

async fn serve(worker: Arc<Worker>, mut client: Client) {
    let admitted = async {
        let request = read_request(&mut client).await?;
        link::check_length(&request.statement)?;
        Ok((worker.places.admit_session(&request.grant.user).await?, request))
    };
    match admitted.await {
        Ok((place, Request { grant, statement })) => {
            sessions::run(&worker, place, Role::Query { statement }, grant, client).await;
        }
        Err(failure) => sessions::refuse(&mut client, Framing::Lines, failure).await,
    }
}

async fn read_request(client: &mut Client) -> Result<Request, Failure> {
    let mut lines = BufReader::new(client.take(LINE_BYTES_MAX as u64));
    let mut line = Vec::new();
    let read = tokio::time::timeout(REQUEST_WAIT, lines.read_until(b'\n', &mut line)).await;
    let request = read.ok().and_then(|_| serde_json::from_slice(&line).ok());
    request.ok_or_else(|| violation("The SQL worker cannot read the request. Use programs of one version."))
}
