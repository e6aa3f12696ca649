// SPDX-License-Identifier: Apache-2.0
//! The `polylog` binary: arguments, the table of heads, and the order in which a node starts and stops.
//!
//! Owns: the wiring of all other crates. Must not know: how any part works.
//!
//! `arguments/` chooses what to run, `heads.rs` lists the protocols, and `serve/` is the life of a node.

mod arguments;
mod heads;
mod links;
mod planted;
mod serve;
mod services;

/// This build's version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

fn main() -> std::process::ExitCode {
    node::process::spare_memory::set_bounds();
    arguments::main()
}
