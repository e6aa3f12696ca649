// SPDX-License-Identifier: Apache-2.0
//! A queue's ledger tracks the delivery state of the queue's records.
//!
//! Owns: ledgers, which keep a state per record for queues.
//! Must not know: where records are stored, frames, or clocks.
//!
//! `ledger.rs` is the state machine, and `outcome.rs` lists its decisions. `lane.rs` holds key states, `consumers.rs`
//! chooses consumers, `keys.rs` stores key sets, and `stored.rs` is the checkpoint encoding. `arranged.rs` and
//! `order.rs` decide for queues with batches or with order by key.

mod arranged;
mod consumers;
pub mod keys;
mod lane;
pub mod ledger;
mod mirrored;
mod order;
mod outcome;
mod peek;
mod stored;
#[cfg(test)]
mod tests;

pub use arranged::{BATCH_BYTES_MAX, Batching, SharedCredit};
pub use consumers::{Attach, AttachError, ConsumerId, available_bytes};
pub use ledger::{
    DelayedRetry, Depth, Grant, Handle, Ledger, Meta, Overflow, RecordLookup, Records, Release, Settings, SettleError,
    Starving, Step, Taken, TtlExtension,
};
pub use outcome::{Outcome, SettleReason};
pub use peek::{RecordState, RecordStatus};
