// SPDX-License-Identifier: Apache-2.0
//! The validator of the shards' checks: `kernel::api::check` with real schemas. See `docs/internals/validation.md`.
//!
//! Must not know: any protocol, or the routes by which records reach a topic.

mod cache;
mod computation;
mod decoding;
pub mod deferrals;
mod records;
mod turns;

pub use cache::SchemaCache;
pub(crate) use decoding::decoder;
pub(crate) use turns::DeferralTurns;
