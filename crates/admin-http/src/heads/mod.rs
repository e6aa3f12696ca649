// SPDX-License-Identifier: Apache-2.0
//! The administration of each protocol. A folder exports one `PLUG`, which the binary puts into the head's row.
//!
//! Invariant: no other file of this crate uses these folders.

pub mod amqp;
pub mod kafka;
pub mod kinds;
mod ledgers;
pub mod mqtt;
pub mod rocketmq;
#[cfg(test)]
mod tests;
pub mod web;
