// SPDX-License-Identifier: Apache-2.0
//! Drives shards and sessions with real sockets, threads, disks and time.
//!
//! Owns: everything that the kernel and the heads must not know: clocks, threads, sockets, file paths.
//! Must not know: any head (the binary passes its table as [`heads::Heads`]), or the meaning of commands.
//!
//! Start with `net/connection.rs` for one client. `shards/mailbox.rs` shows how threads share a shard, and
//! `docs/internals/threads.md` gives the overview.

pub mod access;
pub mod bucket;
pub mod budget;
pub mod egress;
pub mod encryption;
pub mod heads;
pub mod links;
pub mod net;
mod node;
pub mod own_records;
pub mod peers;
pub mod process;
pub mod quotas;
pub mod services;
pub mod settings;
pub mod shards;
pub mod table_files;
pub mod upgrade;
pub mod validation;

pub use node::{Node, Parts};
