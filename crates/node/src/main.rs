// SPDX-License-Identifier: Apache-2.0
//! The binary `polylog`: settings, sockets, threads, wiring.
//!
//! Owns: everything that the kernel and the heads must not know: clocks, random bits, threads, sockets, files' paths.
//! Must not know: what a request means (the head) or what a command does (the kernel).
//!
//! Read `serve.rs` for the life of a node, `shard_cell.rs` for how a shard is shared by threads, `connection.rs` for one client,
//! `docs/internals/threads.md` for the picture.

mod access;
mod admin;
mod cli;
mod client;
mod heads;
mod http;
mod net;
mod node;
mod offline;
mod process;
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
