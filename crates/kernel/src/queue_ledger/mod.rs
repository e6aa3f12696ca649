// SPDX-License-Identifier: Apache-2.0
//! A queue's ledger tracks the delivery state of the queue's records.
//!
//! Owns: ledgers, which keep a state per record for queues.
//! Must not know: where records are stored, frames, or clocks.
//!
//! `ledger.rs` is the state machine, and `outcome.rs` lists its decisions. `lane.rs` holds key states, `consumers.rs`
//! chooses consumers, `keys.rs` stores key sets, and `stored.rs` is the checkpoint encoding.

mod consumers;
pub mod keys;
mod lane;
pub mod ledger;
mod mirrored;
mod outcome;
mod peek;
mod stored;
#[cfg(test)]
mod tests;

pub use consumers::{Attach, AttachError, ConsumerId, room_bytes};
pub use ledger::{
    Depth, Grant, Handle, Ledger, Meta, Overflow, RecordLookup, Records, Release, Settings, SettleError, Starving,
    Step, Taken,
};
pub use outcome::{Outcome, SettleReason};
pub use peek::{RecordState, Standing};
