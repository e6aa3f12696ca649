// SPDX-License-Identifier: Apache-2.0
//! The event bus: triggers filter the records of a topic, and webhooks push records to HTTP endpoints.
//!
//! ```text
//! Admin -> requests -> coordinator -> watch -> router: topic -> pattern -> transform -> targets
//!                                           -> sender: a webhook's queue -> signature -> endpoint
//! ```
//! Must not know: any head, sockets, clocks or threads. `docs/internals/events.md` explains the guarantees.

pub mod aws;
mod coordinator;
mod debts;
pub mod definitions;
pub mod event;
mod fields;
pub mod group;
pub mod inbound;
pub mod pattern;
pub mod requests;
mod round;
pub mod router;
pub mod schedule;
pub mod sender;
pub mod signature;
pub mod transform;
pub mod watch;

#[cfg(test)]
mod tests;

pub use coordinator::{coordinator, purge};
