// SPDX-License-Identifier: Apache-2.0
//! Reloads the certificate, the key and the client CA of every listener, after SIGHUP and after a change of the files.
//!
//! Must not know: the content of the files (`tls.rs`).
//! Invariant: a listener keeps its old certificate until the new files load as a whole. Open connections go on,
//! unless a new revocation list names their certificate.

use crate::net::listener::Endpoint;
use crate::net::mailbox::ConnectionMail;
use crate::net::tls::{Offer, Versions};
use crate::node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::Signal;

/// A look costs up to four `stat` calls for each listener.
/// A watch would miss a swapped symbolic link, as Kubernetes uses.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS of one listener, with the listener's names for the log.
pub struct Offered {
    pub protocol: &'static str,
    pub listener: Arc<str>,
    pub offer: Offer,
}

impl Offered {
    pub fn of(endpoint: &Endpoint) -> Option<Offered> {
        Some(Offered {
            protocol: endpoint.protocol.name,
            listener: endpoint.name.clone(),
            offer: endpoint.tls.clone()?,
        })
    }
}

/// Runs until the process ends.
pub async fn run(node: Arc<Node>, mut hangups: Signal, offers: Vec<Offered>) {
    let watch = |offered: Offered| Some((offered.offer.source()?.1.clone(), offered));
    let mut watched: Vec<_> = offers.into_iter().filter_map(watch).collect();
    loop {
        let is_asked = tokio::select! {
            Some(()) = hangups.recv() => true,
            () = tokio::time::sleep(LOOK_INTERVAL), if !watched.is_empty() => false,
            else => return,
        };
        if is_asked {
            tracing::info!(listeners = watched.len(), "SIGHUP: reloading the certificates");
        }
        tokio::task::block_in_place(|| {
            watched.iter_mut().for_each(|(seen, offered)| look(&node, offered, seen, is_asked))
        });
    }
}

fn look(node: &Node, offered: &Offered, seen: &mut Versions, is_asked: bool) {
    let protocol = offered.protocol;
    let listener = &*offered.listener;
    let offer = &offered.offer;
    let Some((files, _)) = offer.source() else { return };
    if std::mem::replace(seen, Versions::of(files)) == *seen && !is_asked {
        return;
    }
    match offer.reload() {
        Ok(()) => tracing::info!(protocol, listener, "reloaded the certificate"),
        Err(error) => tracing::warn!(protocol, listener, error, "the listener keeps its old certificate"),
    }
    if files.client_crl.is_some() {
        node.mailboxes.each(|mailbox| mailbox.tell(ConnectionMail::Access));
    }
}
