// SPDX-License-Identifier: Apache-2.0
//! The MQTT head: speaks MQTT 3.1, 3.1.1 and 5.
//!
//! A driver runs one [`Connection`] for each client. A coordinator in the namespace's home shard keeps the state that
//! outlives a connection. `docs/internals/mqtt-head.md` describes the design and the known gaps.
//!
//! Must not know: sockets, threads, clocks, random sources, other heads.

pub mod conversion;
mod coordinator;
mod errors;
mod events;
mod head;
pub mod inspect;
mod message;
mod record;
mod session;
mod settings;
mod subscription;
pub mod topic;
pub mod wire;

pub use head::Mqtt;
pub use record::Delivered;
pub use session::Connection;
pub use settings::Settings;

/// The protocol's name in settings, metrics and log lines.
const NAME: &str = "mqtt";

/// Marks the records that this head writes. The number is stored and never changes.
pub const ORIGIN: kernel::api::origin::Origin = kernel::api::origin::Origin::of_head(4);
