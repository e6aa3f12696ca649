// SPDX-License-Identifier: Apache-2.0
//! The commands that talk to a running broker. Each noun has one file.
//!
//! Administrative commands call `/v1` through `api.rs`. `produce` and `consume` are Kafka clients and connect through
//! `broker.rs`.
//!
//! Owns: the commands' flags, output and exit codes. Must not know: how the node serves, or how an operation works.

pub mod api;
mod broker;
mod client;
pub mod consume;
pub mod definitions;
pub mod group;
mod interrupt;
mod lines;
mod mosquitto_acl;
pub mod nodes;
pub mod outcome;
mod output;
pub mod permission;
pub mod policy;
pub mod produce;
mod prompt;
pub mod quota;
pub mod ready;
mod record_text;
pub mod rule;
pub mod topic;
pub mod user;
pub mod vhost;

/// Returns the wall clock in milliseconds since 1970.
fn now_ms() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |now| now.as_millis() as i64)
}
