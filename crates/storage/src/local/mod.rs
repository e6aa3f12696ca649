// SPDX-License-Identifier: Apache-2.0
//! The local back end: `Wal` and `Blobs` on a completion-based disk (`disk/`).

pub mod blobs;
pub mod wal;
