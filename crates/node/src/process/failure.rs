// SPDX-License-Identifier: Apache-2.0
//! Fatal errors: a WAL failure or a kernel bug. The node fails pending requests, reports not ready and exits, so a
//! restart recovers from the real disk contents.

use ops::Health;
use std::sync::Arc;
use tokio::sync::watch;

/// The process's exit code after a failure while serving.
pub const EXIT_CODE: u8 = 70;

/// Records the first fatal error and wakes its waiters.
#[derive(Clone)]
pub struct Failure {
    health: Arc<Health>,
    why: watch::Sender<Option<String>>,
}

impl Failure {
    pub fn new(health: Arc<Health>) -> Failure {
        Failure { health, why: watch::Sender::new(None) }
    }

    /// Reports a fatal error. Later reports are ignored.
    pub fn report(&self, why: String) {
        let first = self.why.send_if_modified(|slot| {
            let first = slot.is_none();
            if first {
                *slot = Some(why.clone());
            }
            first
        });
        if first {
            tracing::error!(%why, "fatal error; failing pending requests and exiting");
            self.health.failed(why);
        }
    }

    /// Waits for a fatal error and returns its text.
    pub async fn wait(&self) -> String {
        let mut receiver = self.why.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            Err(_closed) => std::future::pending().await,
        }
    }

    /// Whether a fatal error was reported.
    pub fn happened(&self) -> bool {
        self.why.borrow().is_some()
    }
}
