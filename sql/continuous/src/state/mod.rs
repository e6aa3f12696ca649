// SPDX-License-Identifier: Apache-2.0
//! The containers in which operators keep their state. Each counts its size, spills, and writes its own changes.
//!
//! Owns: deltas and bases. Must not know: SQL.

mod codec;
mod keyed;
mod rows;
mod sum;

pub(crate) use codec::{Codec, Encoded};
pub(crate) use keyed::{Entry, Keyed, NEVER, split_number, unknown_row, with_number};
pub(crate) use rows::RowLog;
pub(crate) use sum::{Addends, Sum};
