// SPDX-License-Identifier: Apache-2.0
//! The RocketMQ head. A node is name server, broker and proxy at once. See `docs/internals/rocketmq-head.md`.
//!
//! Each protocol has a folder. The other modules form the shared core, and add their operations to [`Broker`].
//!
//! Must not know: sockets, clocks, threads, or any other head.

pub mod clients;
pub mod coordinator;
mod copies;
pub mod dead_letters;
pub mod delays;
mod errors;
pub mod filter;
pub mod groups;
pub mod grpc;
mod head;
pub mod ids;
pub mod lease;
pub mod message;
pub mod meter;
pub mod progress;
pub mod properties;
pub mod read;
mod registrations;
pub mod remoting;
mod resends;
pub mod send;
mod settings;
pub mod support;
pub mod tasks;
#[cfg(test)]
mod test_shards;
pub mod topics;
pub mod traffic;
pub mod tunables;

pub use errors::Error;
pub use head::RocketMq;
pub use settings::{Declared, Settings};
pub use tasks::Broker;

/// Marks the batches that this head writes.
pub const ORIGIN: kernel::api::origin::Origin = kernel::api::origin::Origin::of_head(3);
