// SPDX-License-Identifier: Apache-2.0
//! Finds out who a log store is, and gives an empty store an id.
//!
//! ```text
//! log-store       in the log store:   the cluster's id 16 B | the store's id 16 B | crc u32
//! log-store/<id>  in the main bucket: the store's entry of `bucket.log_url`
//! ```
//! Owns: the order of these steps. Must not know: which shards use a store.
//! Invariants:
//! - An id is random, so a wiped store never passes for the store that it was.
//! - The main bucket holds a store's address before any caller learns the store's id.
//! - A prefix with other data gets no write.

use crate::{LogAddress, Store};
use model::base64;
use secrets::random;
use storage::bucket::identity::{Agreement, LogStoreIdentity, SetupError};
use storage::bucket::names;
use storage::bucket::probe::{Probe, ProbeError};
use storage::bucket::store::{Answer, Request, StoreError};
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
    pub fn log_id(&self, cluster_id: [u8; 16], patience_us: u64) -> Result<Option<[u8; 16]>, LogStoreError> {
        match self.agree_on_log::<LogStoreIdentity>(None, patience_us)? {
            Some(found) if found.cluster_id == cluster_id => Ok(Some(found.id)),
            Some(found) => Err(foreign(&format!("the log of the cluster {}", base64::write_id(&found.cluster_id)))),
            None if self.agree_on_log::<Identity>(None, patience_us)?.is_some() => Err(foreign("a cluster's data")),
            None => Ok(None),
        }
    }

    /// Probes this log store, gives an empty store an id, and records the address in `main`. Returns the id. Blocks.
    pub fn adopt_log(&self, main: &Store, cluster_id: [u8; 16], patience_us: u64) -> Result<[u8; 16], LogStoreError> {
        self.log_id(cluster_id, patience_us)?;
        self.run(&mut Probe::new(random::seed(), patience_us), Probe::poll_done).map_err(|error| match error {
            ProbeError::Store(error) => error.into(),
            ProbeError::Broken(finding) => LogStoreError::Unusable(format!(
                "the store breaks conditional puts: {finding}. Two nodes could own one shard. Use another store"
            )),
        })?;
        self.agree_on_log(Some(LogStoreIdentity { cluster_id, id: random::bytes() }), patience_us)?;
        let wiped = || LogStoreError::Away("the store lost its new id at once".to_owned());
        let id = self.log_id(cluster_id, patience_us)?.ok_or_else(wiped)?;
        let record = Request::Overwrite { key: names::log_address(id), parts: vec![self.to_string().into()] };
        main.ask_all(vec![record], patience_us)
            .map_err(|error| LogStoreError::Away(format!("{main} did not take the store's address: {error}")))?;
        Ok(id)
    }

    /// The address under which a node last used the log store with this id. A node with other settings, or an offline
    /// tool, reaches the store there. Blocks.
    pub fn log_address(&self, id: [u8; 16], patience_us: u64) -> Result<Option<LogAddress>, StoreError> {
        let read = storage::bucket::identity::read_request(&names::log_address(id));
        Ok(match self.ask_all(vec![read], patience_us)?.pop() {
            Some(Answer::Object { bytes, .. }) => String::from_utf8_lossy(&bytes).parse().ok(),
            _ => None,
        })
    }

    fn agree_on_log<T: storage::bucket::identity::Shared>(
        &self,
        proposal: Option<T>,
        patience_us: u64,
    ) -> Result<Option<T>, LogStoreError> {
        match self.run(&mut Agreement::new(random::seed(), patience_us, proposal), Agreement::poll_done) {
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
