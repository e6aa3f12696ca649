// SPDX-License-Identifier: Apache-2.0
//! Reloads the certificate, the key and the client CA of every listener, after SIGHUP and after a change of the files.
//!
//! Must not know: the content of the files (`tls.rs`).
//! Invariant: a listener keeps its old certificate until the new files load as a whole. Open connections go on.

use crate::net::listener::Endpoint;
use crate::net::tls::Versions;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::Signal;

/// A look costs three `stat` calls for each listener. A watch would miss a swapped symbolic link, as Kubernetes uses.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the process ends.
pub async fn run(mut hangups: Signal, endpoints: Vec<Arc<Endpoint>>) {
    let watch = |endpoint: Arc<Endpoint>| Some((endpoint.tls.as_ref()?.source()?.1.clone(), endpoint));
    let mut watched: Vec<_> = endpoints.into_iter().filter_map(watch).collect();
    loop {
        let is_asked = tokio::select! {
            Some(()) = hangups.recv() => true,
            () = tokio::time::sleep(LOOK_INTERVAL), if !watched.is_empty() => false,
            else => return,
        };
        if is_asked {
            tracing::info!(listeners = watched.len(), "SIGHUP: reloading the certificates");
        }
        tokio::task::block_in_place(|| watched.iter_mut().for_each(|(seen, endpoint)| look(endpoint, seen, is_asked)));
    }
}

fn look(endpoint: &Endpoint, seen: &mut Versions, is_asked: bool) {
    let Some(offer) = &endpoint.tls else { return };
    let Some((files, _)) = offer.source() else { return };
    if std::mem::replace(seen, Versions::of(files)) == *seen && !is_asked {
        return;
    }
    let (protocol, listener) = (endpoint.protocol.name, &*endpoint.name);
    match offer.reload() {
        Ok(()) => tracing::info!(protocol, listener, "reloaded the certificate"),
        Err(error) => tracing::warn!(protocol, listener, error, "the listener keeps its old certificate"),
    }
}
