// SPDX-License-Identifier: Apache-2.0
//! The gRPC protocol of RocketMQ 5, without HTTP/2. See `docs/internals/rocketmq-grpc.md`.
//!
//! `session.rs` keeps a connection's calls and runs each request as a task. `methods/` holds those tasks.

mod call;
mod codec;
mod handle;
mod map;
mod members;
pub mod messages;
mod methods;
mod session;
mod status;
#[cfg(test)]
mod tests;

pub use call::{Metadata, Method};
pub use session::Session;
pub use status::Code;
