// SPDX-License-Identifier: Apache-2.0
//! The local medium: `Wal` and `Blobs` on a completion-based disk (`disk.rs`).

pub mod blobs;
pub mod wal;
