// SPDX-License-Identifier: Apache-2.0
//! Ordered maps that share a budget of memory, and move entries to disk when that budget is used up.
//!
//! Owns: the budget, and the files. Must not know: what an entry means.
//!
//! The files are scratch space. Nothing syncs them or opens them again, because a job restores its state from a topic.

mod budget;
mod file;
mod map;

pub use budget::{Budget, Disk, Reservation, SpillError};
pub use map::{Key, PAGE_ENTRIES_MAX, SpillMap, SpillQueue, Value};
