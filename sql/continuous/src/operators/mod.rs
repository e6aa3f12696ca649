// SPDX-License-Identifier: Apache-2.0
//! The operators. Each takes batches and watermarks, and emits batches.
//!
//! Owns: what each part of a query emits and keeps. Must not know: plans or syntax.

pub(crate) mod grouping;
pub(crate) mod join;
pub(crate) mod lookup;
mod merge;
pub(crate) mod output;
pub(crate) mod over;
pub(crate) mod pairing;
pub(crate) mod retracting_groups;
pub(crate) mod retracting_join;
pub(crate) mod sessions;
pub(crate) mod stateless;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod updating;
pub(crate) mod windows;
