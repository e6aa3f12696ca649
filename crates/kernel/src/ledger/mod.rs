// SPDX-License-Identifier: Apache-2.0
//! Delivery state: which records are ready, which are leased to a consumer, and which are settled.
//!
//! `queue/` tracks a queue, whose leases end with the consumer's connection. `group/` tracks one group on one
//! partition, whose leases end at a deadline. A ledger holds offsets only; the records themselves stay in the log.

pub mod group;
pub mod live_queue;
pub mod queue;
