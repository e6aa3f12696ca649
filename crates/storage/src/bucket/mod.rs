// SPDX-License-Identifier: Apache-2.0
//! Storage in an S3-compatible bucket, as state machines without I/O.
//!
//! Must not know: HTTP, credentials, threads or clocks. `node` and `sim` carry out the requests.

pub mod blobs;
pub mod cache;
pub mod identity;
pub mod log_store;
pub mod memory;
pub mod names;
pub mod objects;
pub mod owner;
pub mod probe;
pub mod rehearsal;
pub mod retry;
pub mod store;
