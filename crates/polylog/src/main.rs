// SPDX-License-Identifier: Apache-2.0
//! The `polylog` binary: settings, sockets, threads and wiring.
//!
//! Owns: everything that the kernel and the heads must not know: clocks, randomness, threads, sockets, file paths.
//! Must not know: the meaning of requests (heads) or commands (kernel).
//!
//! Start with `serve/` for the node's lifecycle and `net/connection.rs` for one client. `shards/mailbox.rs` shows
//! how threads share a shard, and `docs/internals/threads.md` gives the overview.

mod access;
mod admin;
mod bucket;
mod cli;
mod client;
mod heads;
mod http;
mod net;
mod node;
mod offline;
mod peers;
mod process;
mod quotas;
mod serve;
mod settings;
mod shards;
mod text;

/// This build's version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

fn main() -> std::process::ExitCode {
    process::spare_memory::set_bounds();
    cli::main()
}
