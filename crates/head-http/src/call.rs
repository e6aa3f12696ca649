// SPDX-License-Identifier: Apache-2.0
//! The context of the task that serves one HTTP request: the caller, the settings, and the way to the shards.
//!
//! A task needs no code for an abandoned answer. The session releases every lease that the task has taken, uncounted,
//! if the client leaves before the response does, or if the response has a status from 400 on.

use crate::Settings;
use crate::output::Output;
use bytes::Bytes;
use contract::NodeInfo;
use contract::memory::ClientMemory;
use contract::tasks::{OWN_WATCH_MIN, Shared, Task, WorkingSet};
use kernel::api::lease::{Acquired, LeaseError};
use std::ops::Deref;
use std::sync::Arc;

/// The session fires this watch after users, grants or namespaces have changed.
pub(crate) const ACCESS_WATCH: u64 = OWN_WATCH_MIN;
/// The session fires this watch once the driver has taken all output.
pub(crate) const DRAINED_WATCH: u64 = OWN_WATCH_MIN + 1;

/// Dereferences to the task, which has the request's identity, the time, the catalog, random bytes and the kernel.
#[derive(Clone)]
pub struct Call {
    pub task: Task,
    pub settings: Arc<Settings>,
    pub node: Arc<NodeInfo>,
    /// The listener serves only TLS.
    pub is_encrypted: bool,
    /// Pays for state that outgrows the request, and counts work that the request's size does not reveal.
    pub memory: ClientMemory,
    pub(crate) output: Shared<Output>,
}

impl Call {
    pub(crate) fn working_set(&self) -> WorkingSet<'_> {
        WorkingSet::of(&self.task, &self.memory)
    }

    /// If a shard moves to another node during a long poll, the poll can fail with `LogFailed`. In a cluster, answer
    /// "no messages" instead, so that the client polls again. Any lease that the old node granted expires by itself.
    pub fn empty_after_take_over(&self, polled: Result<Acquired, LeaseError>) -> Result<Acquired, LeaseError> {
        match polled {
            Err(LeaseError::LogFailed) if self.catalog().nodes().is_cluster() => Ok(Acquired::default()),
            polled => polled,
        }
    }

    /// Sends a chunk of a streamed body. Returns once the driver has taken the chunk, so a slow client slows the task.
    pub(crate) async fn send(&self, chunk: impl Into<Bytes>) {
        let drained = self.watch(DRAINED_WATCH);
        self.output.lock().push_streamed(chunk.into());
        drained.await;
    }
}

impl Deref for Call {
    type Target = Task;

    fn deref(&self) -> &Task {
        &self.task
    }
}
