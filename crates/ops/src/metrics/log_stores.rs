// SPDX-License-Identifier: Apache-2.0
//! The metrics of a node's log stores. The label `store` is the position in `bucket.log_url`, from 1.
//!
//! Must not know: how a node checks a store.

use super::bucket::{BucketMetrics, RequestKind};
use super::page::{Measure, Page, Samples, labelled, one};
use crate::log_stores::NodeLogStores;
use parking_lot::Mutex;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// Empty without log stores.
#[derive(Debug, Default)]
pub struct LogStoreMetrics {
    /// The result of the node's latest checks.
    pub seen: Mutex<NodeLogStores>,
    /// The requests to each store of `seen`.
    pub requests: OnceLock<Vec<Arc<BucketMetrics>>>,
}

impl LogStoreMetrics {
    pub(super) fn write(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let seen = self.seen.lock().clone();
        let usable = labelled("store", (1..).zip(seen.stores.iter().map(|store| u64::from(store.state.is_usable()))));
        page.levels("log_store_up", Measure::Count, "1 while this node can use the log store", usable)?;
        let waiting = if seen.stores.is_empty() { Vec::new() } else { one(seen.waiting_shards.len() as u64) };
        let help = "Shards of this node that do not write to all its log stores yet";
        page.levels("log_store_waiting_shards", Measure::Count, help, waiting)?;
        let puts = self.of_each(|store| &store.of(RequestKind::Put).duration);
        page.durations("log_store_put_duration", "Time until the log store has answered a put", puts)?;
        let failures = self.of_each(BucketMetrics::failure_count);
        page.counts(
            "log_store_failures",
            Measure::Count,
            "Attempts without a definite answer from the log store",
            failures,
        )
    }

    fn of_each<'a, T>(&'a self, stat: impl Fn(&'a BucketMetrics) -> T) -> Samples<T> {
        labelled("store", (1..).zip(self.requests.get().into_iter().flatten().map(|store| stat(store))))
    }
}
