// SPDX-License-Identifier: Apache-2.0
//! The log: partitions of record batches, with append, read and trim.
//!
//! Owns: offsets, producer dedupe windows, leader epochs, watermarks, and the location of each batch.
//! Must not know: who waits for a reply, or how bytes reach storage.
//!
//! `partition.rs` defines the object, and each other file implements one operation. These files only read and decide;
//! `State::apply` alone changes durable state.

pub mod append;
pub mod block_read;
pub mod hosted;
pub(crate) mod lineage;
pub mod locate;
pub mod partition;
pub mod partition_producers;
pub mod producers;
pub mod read;
pub(crate) mod released;
pub mod scan;
pub mod tail;
pub mod term_search;
pub mod transactions;
pub mod trim;
mod walk;
