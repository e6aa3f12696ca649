// SPDX-License-Identifier: Apache-2.0
//! Storage media: implementations of the `Wal` and `Blobs` traits of `model::media`.
//!
//! Owns: WAL frames and slots, WAL recovery, blob files, and the data directory's identity and lock.
//! Must not know: the contents of a frame body or a blob.

pub mod bucket;
#[cfg(any(test, feature = "contract"))]
pub mod contract;
pub mod disk;
pub mod identity;
pub mod local;
pub mod memory;
pub mod tiered;
