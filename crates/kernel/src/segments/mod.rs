// SPDX-License-Identifier: Apache-2.0
//! Segments and checkpoints as whole blobs: building, loading and accounting.
//!
//! Owns: pure computations and indexes. Must not know: when a spill, merge or compaction runs (`journal/spill/`).

pub mod checkpoint;
pub(crate) mod compaction;
mod packing;
pub(crate) mod plan;
pub mod read_blob;
pub mod segment_index;
mod sharing;
pub mod table;
#[cfg(test)]
mod test_blobs;
pub mod work;

pub use plan::{PartitionChunk, PlannedBatch, SegmentPlan};
pub use work::{CheckpointPlan, Work, WorkDone};
