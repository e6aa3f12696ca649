// SPDX-License-Identifier: Apache-2.0
//! The containers in which operators keep their state. Each counts its memory and writes its own changes.
//!
//! Owns: deltas and bases. Must not know: SQL.

mod codec;
mod keyed;
mod rows;

pub(crate) use codec::Codec;
pub(crate) use keyed::{Keyed, NEVER, split_time, with_time};
pub(crate) use rows::RowLog;

use crate::checkpoint::Chunks;
use datafusion::arrow::array::RecordBatch;

/// The chunks of one group with their sequence numbers, in order.
fn chunks_of(chunks: &Chunks, group: i64) -> impl Iterator<Item = (u64, &RecordBatch)> {
    chunks.range((group, 0)..=(group, u64::MAX)).map(|((_, sequence), batch)| (*sequence, batch))
}
