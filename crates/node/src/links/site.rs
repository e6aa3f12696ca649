// SPDX-License-Identifier: Apache-2.0
//! Dials another site, and drives the link's end like a client's connection.
//!
//! Must not know: the protocol between sites. The end reports to the coordinator and follows its orders by itself.

use super::Runner;
use super::entrance::{self, Ends};
use crate::net::accept::Shared;
use crate::net::connection::{Bounds, Connection, End as Closed, Outcome};
use crate::net::dial::Dialled;
use crate::net::mailbox::ConnectionMail;
use crate::net::tls::Tls;
use contract::Close;
use kernel::mirror::SiteId;
use model::base64;
use service_links::{End, Site};

const GOODBYE: &str = "the link was paused, changed or deleted here, or has left its node";

/// The facts about this site that only the node knows.
pub(super) fn describe(shared: &Shared) -> Site {
    Site { key_fingerprint: first_bytes(&shared.node.logins.keyring.sign(["link"])), ..identify(&shared.info) }
}

/// Like [`describe`], without the fingerprint.
pub(super) fn identify(node: &contract::NodeInfo) -> Site {
    Site {
        id: SiteId(first_bytes(&node.cluster_id)),
        key_fingerprint: [0; 16],
        version: env!("CARGO_PKG_VERSION").into(),
    }
}

fn first_bytes(id: &str) -> [u8; 16] {
    base64::read_id(id).and_then(|bytes| bytes.first_chunk().copied()).unwrap_or_default()
}

/// Runs one connection, and returns how its session has ended. An error says why the connection itself has failed.
pub(super) async fn dial(runner: Runner) -> Result<Close, String> {
    let dialled = tokio::select! {
        biased;
        () = runner.stopped() => return Ok(Close::Done),
        dialled = runner.dial_any() => dialled?,
    };
    let (socket, tls) = match dialled {
        Dialled::Plain(socket) => (socket, None),
        Dialled::Tls(stream) => {
            let (socket, connection) = stream.into_inner();
            (socket, Some(Box::new(Tls::dialled(connection))))
        }
    };
    let lost = |error: std::io::Error| format!("the connection to the other site broke: {error}");
    let ends = Ends { local: socket.local_addr().map_err(lost)?, remote: socket.peer_addr().map_err(lost)? };
    let shared = runner.shared();
    let password = runner.password().map(str::to_owned);
    let open = |peer: &_, ctx| End::dial(peer, describe(shared), ctx, runner.link().clone(), password);
    let driver = entrance::enter(shared, runner.namespace(), runner.definition(), ends, open)?;
    let share = shared.memory.share(driver.memory());
    let bounds = Bounds { output_bytes_max: usize::MAX };
    let mailbox = driver.mailbox.clone();
    let goodbye = async {
        runner.stopped().await;
        mailbox.tell(ConnectionMail::Close(GOODBYE.into()));
        std::future::pending::<Outcome>().await
    };
    let mut connection = Box::new(Connection::new(shared.node.clone(), socket, tls, driver, bounds, share));
    let outcome = tokio::select! {
        outcome = connection.run() => outcome,
        outcome = goodbye => outcome,
    };
    // Only the connections of an event loop migrate.
    let Outcome::Ended(closed) = outcome else { return Ok(Close::Done) };
    match closed {
        Closed::Closed if connection.has_finished() => Ok(Close::Done),
        Closed::Closed | Closed::Visits => Err(format!(
            "{} has closed the connection; check that this is the other site's links.bind, and read the log there",
            ends.remote
        )),
        Closed::Evicted => Err("the node has closed the link's connection for lack of memory".to_owned()),
        Closed::Socket(error) => Err(lost(error)),
        Closed::Reconnect(why) => Ok(Close::Reconnect(why)),
        Closed::Fault(why) => Ok(Close::Fault(why)),
    }
}
