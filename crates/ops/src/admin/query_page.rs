// SPDX-License-Identifier: Apache-2.0
//! One page of a SQL result, which the host fills and `queries.rs` hands out.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sql_api::query::{Column, Failure, Progress};

/// The rows that a query has produced since the previous page.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SqlPage {
    /// Names the query on every node.
    pub id: String,
    /// Absent until the worker has planned the query, and for a statement without a result.
    pub columns: Option<Vec<Column>>,
    /// One value for each column. A page may have no rows while the query runs.
    pub rows: Vec<Vec<serde_json::Value>>,
    /// The remarks since the previous page, such as that a record was skipped.
    #[serde(default)]
    pub notices: Vec<String>,
    /// The statement is a subscription: its pages come as soon as they have rows, and may never end.
    #[serde(default)]
    pub subscribed: bool,
    /// The latest figures.
    pub progress: Progress,
    /// Absent on the last page, which has either `tag` or `failure`.
    pub next_page: Option<u64>,
    /// PostgreSQL's command tag of a success, such as `SELECT 3`.
    pub tag: Option<String>,
    /// The reason that the statement failed. Earlier rows are then an incomplete result.
    pub failure: Option<Failure>,
}
