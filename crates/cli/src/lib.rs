// SPDX-License-Identifier: Apache-2.0
//! The commands of `polylog` that talk to a running broker.
//!
//! | folder | holds |
//! |---|---|
//! | `commands/` | one file for each noun; `mod.rs` lists the nouns and places each noun in `polylog --help` |
//! | `remote/` | the flags that name a broker, and the clients of `/v1`, Kafka, AMQP and MQTT |
//! | `terminal/` | tables, JSON, questions, input lines and Ctrl-C |
//!
//! A new verb is a variant in its noun's file. A new noun is a file, a variant of [`Command`] and a name in
//! [`OVERVIEW`]. The binary needs no change for either.
//!
//! Owns: flags, output and exit codes. Must not know: how a node serves, or how an operation works.

#![deny(clippy::print_stderr)]

/// Like `eprint!`, but survives a closed standard error, where no message could report the failure.
macro_rules! tell_inline {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($text)*));
    }};
}

/// Like `tell_inline!`, with a line break.
macro_rules! tell {
    ($($text:tt)*) => { tell_inline!("{}\n", format_args!($($text)*)) };
}

mod commands;
mod docs;
pub mod help;
pub mod outcome;
mod parent;
mod remote;
mod terminal;

pub use commands::link::access::{OTHER_SIDE, RemoteAccess};
pub use commands::settings::SettingsCommand;
pub use commands::{Command, OVERVIEW, ready};
pub use parent::Parent;
pub use remote::contexts::parse_arguments;
pub use terminal::list::with_list_flags;
pub use terminal::output::{Column, Output, Progress, Table, plain};

use std::net::{Ipv4Addr, SocketAddr};

/// Returns the shell commands with which a newcomer writes and reads a first message at this Kafka address.
pub fn first_commands(program: &str, kafka: SocketAddr) -> [String; 2] {
    let is_default = kafka == (Ipv4Addr::LOCALHOST, remote::kafka::DEFAULT_PORT).into();
    let server = if is_default { String::new() } else { format!(" --server {kafka}") };
    [
        format!("echo hello | {program} produce greetings --create{server}"),
        format!("{program} consume greetings{server}"),
    ]
}

/// Returns the wall clock in milliseconds since 1970.
fn now_ms() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |now| now.as_millis() as i64)
}
