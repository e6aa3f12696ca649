// SPDX-License-Identifier: Apache-2.0
//! The way of a record out of its queue: to a consumer, to a dead-letter exchange, or to another queue.
//!
//! `consume.rs` takes the consumers' commands, and `dispatch.rs` hands out the records.

pub(super) mod budget;
pub(super) mod catch_up;
pub(super) mod consume;
pub(super) mod consumer_table;
pub(super) mod dead_letters;
pub(super) mod dispatch;
pub(super) mod leased;
pub(super) mod moves;
