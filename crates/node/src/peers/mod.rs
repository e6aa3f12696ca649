// SPDX-License-Identifier: Apache-2.0
//! The node among the other nodes of its bucket: membership, links, forwarding and requests.
//!
//! Owns: sockets and tasks. The machines of the crate `cluster` make every decision.
//! Must not know: any client protocol.

pub mod forwarding;
mod handshake;
pub mod link;
mod membership;
mod mesh;
mod profile;
pub mod requests;

pub use membership::{Peers, STRANDED};
