// SPDX-License-Identifier: Apache-2.0
//! One query on the Unix socket of the broker's own worker: one line of [`Request`], then lines of [`Event`].
//!
//! Invariant: the last event is `Done` or `Failed`. Closing the socket cancels the query, and a slow reader pauses it.

use crate::worker::Grant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A longer line ends the query.
pub const LINE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub grant: Grant,
    /// One statement.
    pub statement: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Comes once, before any row. A statement without a result has none.
    Columns(Vec<Column>),
    /// The statement is a subscription, so no row should wait for further rows. Comes before the columns.
    Subscribed,
    /// A remark for the user, such as that a record was skipped.
    Notice(String),
    /// Numbers and booleans are JSON's own, lists and structs nest, and times are RFC 3339. Other values are texts.
    Rows(Vec<Vec<serde_json::Value>>),
    /// Comes about twice a second.
    Progress(Progress),
    /// PostgreSQL's command tag, such as `SELECT 3` or `CREATE SINK`.
    Done(String),
    Failed(Failure),
}

/// Announces an `INSERT`, whose records then travel over Kafka's protocol.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlInsert")]
pub struct Insert {
    /// The topic that gets the rows.
    pub topic: String,
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlColumn")]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The type as SQL writes it, such as `BIGINT`.
    #[serde(rename = "type")]
    pub sql_type: String,
}

/// The part of its topics that a query has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlProgress")]
pub struct Progress {
    /// The offsets that the query has passed.
    pub offsets_read: u64,
    /// The offsets in all ranges of the query. A `LIMIT` can end the query earlier.
    pub offsets_total: u64,
    /// The size of the keys and values that the query has read.
    pub bytes_read: u64,
    /// The records in which a column of the query is NULL because the record could not be decoded. See `_error`.
    #[serde(default)]
    pub bad_records: u64,
}

/// The reason that a statement failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlFailure")]
pub struct Failure {
    /// PostgreSQL's SQLSTATE, such as `42P01`.
    pub code: String,
    /// The reason, and an alternative if there is one.
    pub message: String,
}

impl Failure {
    pub fn new(code: &str, message: impl Into<String>) -> Failure {
        Failure { code: code.to_owned(), message: message.into() }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}
