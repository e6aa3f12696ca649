// SPDX-License-Identifier: Apache-2.0
//! Liveness and readiness.
//!
//! A node is alive if it responds. Readiness is a phase with a reason, so a failing probe explains itself.
//!
//! ```text
//! Starting --> Ready --> Stopping
//!     \          |
//!      +-----> Failed      (final; the process exits)
//! ```

use std::fmt;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The node's lifecycle phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Recovering; `at` names the current step.
    Starting { at: String },
    /// Serving.
    Ready,
    /// Shutting down and finishing requests in flight.
    Stopping,
    /// The WAL failed. Requests in flight fail, and the process exits.
    Failed { why: String },
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Phase::Starting { at } => write!(f, "starting: {at}"),
            Phase::Ready => f.write_str("ready"),
            Phase::Stopping => f.write_str("stopping"),
            Phase::Failed { why } => write!(f, "failed: {why}"),
        }
    }
}

type Listener = Box<dyn Fn(&Phase) + Send + Sync>;

/// The node's phase, shared between threads.
pub struct Health {
    phase: Mutex<Phase>,
    listener: OnceLock<Listener>,
}

impl Default for Health {
    fn default() -> Health {
        let phase = Phase::Starting { at: "reading settings".to_owned() };
        Health { phase: Mutex::new(phase), listener: OnceLock::new() }
    }
}

impl Health {
    /// The current phase.
    pub fn phase(&self) -> Phase {
        self.lock().clone()
    }

    /// Registers a callback for phase changes. Only the first registration takes effect.
    pub fn tell(&self, listener: impl Fn(&Phase) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// Whether the node can serve clients.
    pub fn is_ready(&self) -> bool {
        *self.lock() == Phase::Ready
    }

    /// Reports the current recovery step.
    pub fn starting(&self, at: impl Into<String>) {
        self.advance(Phase::Starting { at: at.into() });
    }

    /// Marks the node as serving.
    pub fn ready(&self) {
        self.advance(Phase::Ready);
    }

    /// Marks the node as shutting down.
    pub fn stopping(&self) {
        self.advance(Phase::Stopping);
    }

    /// Marks the node as failed, permanently.
    pub fn failed(&self, why: impl Into<String>) {
        self.advance(Phase::Failed { why: why.into() });
    }

    /// A failure is final, and a node that is stopping does not become ready again.
    fn advance(&self, next: Phase) {
        let mut phase = self.lock();
        let allowed = match *phase {
            Phase::Failed { .. } => false,
            Phase::Stopping => matches!(next, Phase::Failed { .. }),
            Phase::Starting { .. } | Phase::Ready => true,
        };
        if allowed {
            *phase = next;
            // Call under the lock, so the listener sees changes in order.
            if let Some(listener) = self.listener.get() {
                listener(&phase);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_failure_is_final_and_names_its_cause() {
        let health = Health::default();
        assert!(!health.is_ready());
        health.starting("shard 0: reading the log");
        assert_eq!(health.phase().to_string(), "starting: shard 0: reading the log");
        health.ready();
        assert!(health.is_ready());
        health.failed("wal/00/0003: sync failed");
        health.ready();
        assert_eq!(health.phase().to_string(), "failed: wal/00/0003: sync failed");
    }

    #[test]
    fn the_listener_sees_each_change_in_order() {
        let health = Health::default();
        let received = Arc::new(Mutex::new(Vec::new()));
        let into = received.clone();
        health.tell(move |phase| into.lock().unwrap().push(phase.to_string()));
        health.starting("shard 0");
        health.ready();
        health.failed("disk");
        health.stopping();
        assert_eq!(*received.lock().unwrap(), ["starting: shard 0", "ready", "failed: disk"]);
    }

    #[test]
    fn a_stopping_node_does_not_become_ready_again() {
        let health = Health::default();
        health.ready();
        health.stopping();
        health.ready();
        assert_eq!(health.phase(), Phase::Stopping);
    }
}
