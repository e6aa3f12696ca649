// SPDX-License-Identifier: Apache-2.0
//! The operator's side of a node, without a transport: administration, metrics and health.
//!
//! | module | owns |
//! |---|---|
//! | [`admin`] | every administrative operation, with its rights check, its bounds and the shapes of its answers |
//! | [`advisor`] | the thresholds and the words of findings |
//! | [`api`] | the description of an endpoint, and the OpenAPI document that such descriptions yield |
//! | [`metrics`], [`histogram`] | the counters that all protocols share, with their names |
//! | [`history`] | the recent past of rates and levels, within a bound on memory |
//! | [`alerts`] | rules, the states of alerts, and notifications |
//! | [`docs`] | the links to the documents |
//! | [`health`] | the node's phase |
//! | [`text`] | the texts that operators type and read: times, sizes, query strings |
//!
//! `admin-http` serves these parts. That crate supplies the running node as an [`admin::host::Host`], and the words of
//! each protocol as [`admin::dialect`]s. `cli` reads the same shapes from `/v1`.
//!
//! Must not know: sockets, HTTP libraries, wire formats, files, or any particular protocol.

pub mod admin;
pub mod advisor;
pub mod alerts;
pub mod api;
pub mod columns;
pub mod docs;
pub mod health;
pub mod histogram;
pub mod history;
pub mod log_stores;
pub mod metrics;
pub mod peers;
pub mod text;

pub use health::Health;
pub use histogram::Histogram;
pub use metrics::Metrics;
