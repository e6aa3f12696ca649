// SPDX-License-Identifier: Apache-2.0
//! Finds out who a log store is, and gives an empty store an id.
//!
//! Owns: the order of these steps. Must not know: which shards use a store.
//! Invariants:
//! - An id is random, so a wiped store never passes for the store that it was.
//! - A prefix with other data gets no write.

use crate::Store;
use model::base64;
use secrets::random;
use storage::bucket::identity::{Agreement, SetupError, Shared};
use storage::bucket::log_store::{Label, StoreId};
use storage::bucket::probe::{Probe, ProbeError};
use storage::bucket::store::StoreError;
use storage::identity::Identity;

/// Why a log store cannot be used. Each text says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogStoreError {
    /// A later attempt may succeed.
    Away(String),
    /// The store refuses the node, or breaks conditional puts.
    Unusable(String),
    /// The prefix holds other data.
    Foreign(String),
}

impl From<StoreError> for LogStoreError {
    fn from(error: StoreError) -> LogStoreError {
        match error {
            StoreError::Refused(why) => LogStoreError::Unusable(why),
            away => LogStoreError::Away(format!("{away}. Check the store, its endpoint and the network")),
        }
    }
}

impl Store {
    /// Reads this log store's id. `None` means an empty prefix. Blocks, and writes nothing.
    pub fn log_id(&self, cluster_id: [u8; 16], timeout_us: u64) -> Result<Option<StoreId>, LogStoreError> {
        match self.agree_on_log::<Label>(None, timeout_us)? {
            Some(found) if found.cluster_id == cluster_id => Ok(Some(found.id)),
            Some(found) => Err(foreign(&format!("the log of the cluster {}", base64::write_id(&found.cluster_id)))),
            None if self.agree_on_log::<Identity>(None, timeout_us)?.is_some() => Err(foreign("a cluster's data")),
            None => Ok(None),
        }
    }

    /// Probes this log store, and gives an empty store a label. Returns the id. Blocks.
    pub fn adopt_log(&self, cluster_id: [u8; 16], timeout_us: u64) -> Result<StoreId, LogStoreError> {
        self.log_id(cluster_id, timeout_us)?;
        self.run(&mut Probe::new(random::seed(), timeout_us), Probe::poll_done).map_err(|error| match error {
            ProbeError::Store(error) => error.into(),
            ProbeError::Broken(finding) => LogStoreError::Unusable(format!(
                "the store breaks conditional puts: {finding}. Two nodes could own one shard. Use another store"
            )),
        })?;
        self.agree_on_log(Some(Label::fresh(cluster_id, random::seed())), timeout_us)?;
        let wiped = || LogStoreError::Away("the store lost its new id at once".to_owned());
        self.log_id(cluster_id, timeout_us)?.ok_or_else(wiped)
    }

    fn agree_on_log<T: Shared>(&self, proposal: Option<T>, timeout_us: u64) -> Result<Option<T>, LogStoreError> {
        match self.run(&mut Agreement::new(random::seed(), timeout_us, proposal), Agreement::poll_done) {
            Ok(value) => Ok(Some(value)),
            // A wiped store may already hold new log objects of an owner that has not noticed the wipe.
            Err(SetupError::Absent | SetupError::Deleted) => Ok(None),
            Err(SetupError::Invalid(why)) => Err(foreign(&format!("an unreadable object `{}` ({why})", T::KEY))),
            Err(SetupError::Store(error)) => Err(error.into()),
        }
    }
}

fn foreign(contents: &str) -> LogStoreError {
    LogStoreError::Foreign(format!("the prefix holds {contents}. Choose an unused prefix in bucket.log_url"))
}
