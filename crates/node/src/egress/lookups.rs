// SPDX-License-Identifier: Apache-2.0
//! Runs the system's blocking resolver and the guard, so that a slow name delays only the requests to that name.
//!
//! The requests that wait for one origin share one lookup. No answer is kept: each new connection asks again.

use super::error::EgressError;
use super::guard::Guard;
use super::url::Origin;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Each lookup blocks one of a runtime's 512 spare threads, and outlives its requests. A further lookup fails.
const LOOKUPS_MAX: usize = 384;

type Found = Result<Vec<SocketAddr>, EgressError>;

pub struct Lookups {
    guard: Guard,
    running: Mutex<HashMap<Origin, watch::Receiver<Option<Found>>>>,
}

impl Lookups {
    pub fn new(guard: Guard) -> Arc<Lookups> {
        Arc::new(Lookups { guard, running: Mutex::default() })
    }

    /// The addresses of an origin, all of which the guard has admitted.
    pub async fn find(self: &Arc<Lookups>, origin: &Origin) -> Found {
        let mut lookup = self.join(origin)?;
        let found = lookup.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        found.unwrap_or_else(|| Err(EgressError::Network("the node is stopping".to_owned())))
    }

    fn join(self: &Arc<Lookups>, origin: &Origin) -> Result<watch::Receiver<Option<Found>>, EgressError> {
        let mut running = self.running.lock();
        if let Some(lookup) = running.get(origin) {
            return Ok(lookup.clone());
        }
        // No shares: one lookup serves the webhooks of all users. SECURITY.md lists this limit.
        if running.len() >= LOOKUPS_MAX {
            return Err(EgressError::Network("too many names wait for the resolver".to_owned()));
        }
        let (answer, lookup) = watch::channel(None);
        running.insert(origin.clone(), lookup.clone());
        let lookups = self.clone();
        let origin = origin.clone();
        tokio::task::spawn_blocking(move || {
            let found = lookups.guard.resolve(&origin.host, origin.port);
            lookups.running.lock().remove(&origin);
            answer.send_replace(Some(found));
        });
        Ok(lookup)
    }
}
