// SPDX-License-Identifier: Apache-2.0
//! The judge of the shards' checks: `kernel::check` with real schemas. See `docs/internals/validation.md`.
//!
//! Must not know: any protocol, or the routes by which records reach a topic.

mod cache;
pub mod hearings;
mod records;
mod trial;
mod turns;

pub use cache::SchemaCache;
pub(crate) use turns::HearingTurns;
