// SPDX-License-Identifier: Apache-2.0
//! Version 1 of all bytes that the kernel puts on media. Frozen with the first tagged release; later additions carry a feature
//! bit.

pub mod checkpoint;
pub mod entry;
pub(crate) mod fields;
pub mod head;
pub mod object;
pub(crate) mod queue;
pub(crate) mod routes;
pub mod segment;
mod topic;

/// No offset beyond this is ever given out, so that sums of offsets and batch lengths cannot overflow.
pub const OFFSET_MAX: u64 = i64::MAX as u64;
