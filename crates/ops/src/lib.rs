// SPDX-License-Identifier: Apache-2.0
//! The operator's side of a node: administration, metrics and health.
//!
//! Owns: every administrative operation (`admin/`), the means to describe an API (`api/`), the counters with their
//! names, and readiness. Must not know: sockets, HTTP, wire formats, files. `node` supplies those.

pub mod admin;
pub mod api;
pub mod health;
pub mod histogram;
pub mod metrics;
pub mod text;

pub use health::Health;
pub use histogram::Histogram;
pub use metrics::Metrics;
