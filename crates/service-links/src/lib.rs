// SPDX-License-Identifier: Apache-2.0
//! Links between sites: their definitions, and both ends of the protocol that carries mirrors and copies.
//!
//! Must not know: any head, sockets, or another broker's protocol.

mod coordinator;
pub mod definitions;
pub mod report;
pub mod requests;

use kernel::Command;
use kernel::coordinator::Coordinator;

/// Makes the coordinator of one shard.
pub fn coordinator() -> Box<dyn Coordinator> {
    Box::<coordinator::Links>::default()
}

/// The command that forgets the links of its context's namespace.
pub fn purge() -> Command {
    requests::Request::Purge.command()
}
