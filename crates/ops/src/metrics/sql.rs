// SPDX-License-Identifier: Apache-2.0
//! The metrics of the node's own SQL worker, and of the queries that arrive over HTTP.

use super::page::{Measure, Page, labelled, one};
use super::{Counter, Gauge};
use std::fmt;

#[derive(Debug, Default)]
pub struct SqlMetrics {
    pub worker_up: Gauge,
    pub restarts: Counter,
    pub open_queries: Gauge,
    pub done: Counter,
    pub failed: Counter,
    pub cancelled: Counter,
    /// Queries whose client stopped fetching.
    pub abandoned: Counter,
}

impl SqlMetrics {
    pub(super) fn write(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        page.levels("sql_worker_up", Measure::Count, "1 while the node's SQL worker runs", one(self.worker_up.get()))?;
        let restarts = one(self.restarts.get());
        page.counts("sql_worker_restarts", Measure::Count, "Restarts of the node's SQL worker", restarts)?;
        page.levels("sql_open_queries", Measure::Count, "Open SQL queries over HTTP", one(self.open_queries.get()))?;
        let counts = [&self.done, &self.failed, &self.cancelled, &self.abandoned].map(Counter::get);
        let ended = labelled("outcome", ["done", "failed", "cancelled", "abandoned"].into_iter().zip(counts));
        page.counts("sql_queries", Measure::Count, "Ended SQL queries over HTTP, by outcome", ended)
    }
}
