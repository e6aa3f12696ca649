// SPDX-License-Identifier: Apache-2.0
//! Many nodes over one bucket, as state machines without I/O: membership, placement and forwarding.
//!
//! Must not know: sockets, threads, clocks or any client protocol.
//!
//! Nothing here decides about data. The claims and fences of `storage::bucket` keep each shard's log safe, whatever the
//! nodes believe about each other.

pub mod backup;
pub mod forward;
pub mod layout;
pub mod members;
pub mod shares;
mod versions;

pub use versions::Versions;
