// SPDX-License-Identifier: Apache-2.0
//! The operators. Each takes batches and watermarks, and emits batches.
//!
//! Owns: what each part of a query emits and keeps. Must not know: plans or syntax.

pub(crate) mod output;
pub(crate) mod stateless;
