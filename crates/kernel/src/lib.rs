// SPDX-License-Identifier: Apache-2.0
//! The storage kernel. A shard is a state machine: commands and completions go in, and effects come out.
//!
//! Owns: log semantics, the catalogs, durability and visibility, and the on-disk formats.
//! Must not know: protocols, sockets, files, clocks, threads or random sources. Time and random bits are arguments.

pub mod api;
pub mod auth;
pub mod catalog;
pub mod collections;
pub mod format;
pub mod invariants;
mod journal;
pub mod ledger;
pub mod limits;
pub mod log;
pub mod mirror;
pub mod routing;
pub mod segments;
pub mod shard;
pub mod state;
pub mod tables;
pub mod telemetry;

#[cfg(test)]
mod tests;

pub use api::command::{Command, Ctx};
pub use api::effect::Effect;
pub use api::reply::Reply;
pub use catalog::Catalog;
pub use shard::Shard;
