// SPDX-License-Identifier: Apache-2.0
//! Storage back ends: implementations of the `Wal` and `Blobs` traits of `model::storage`.
//!
//! Owns: WAL frames and slots, WAL recovery, blob files, and the data directory's identity and lock.
//! Must not know: the contents of a frame body or a blob.

pub mod bucket;
pub mod disk;
pub mod encrypted;
pub mod identity;
pub mod local;
pub mod memory;
#[cfg(any(test, feature = "suite"))]
pub mod suite;
pub mod tiered;
