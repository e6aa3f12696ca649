// SPDX-License-Identifier: Apache-2.0
//! `polylog-sql`, the worker that runs queries and jobs for a broker.
//!
//! Owns: the choice between the front process and a child. Must not know: anything else.
//! Invariant: only a child parses or runs SQL, because one statement can abort a process.

mod arguments;
mod child;
mod front;
mod link;
mod postgres;
mod sandbox;
mod session;
mod sink;
mod socket;
mod statements;
mod system_tables;
mod views;
mod wire;

use arguments::{Arguments, Mode};
use clap::Parser;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).init();
    let outcome = match arguments.mode {
        Some(Mode::Child { .. }) => child::run(),
        Some(Mode::Supervised) => front::run_supervised(),
        None => arguments.remote.resolve().and_then(|(launch, credentials)| front::run_remote(launch, credentials)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("polylog-sql: {reason}");
            ExitCode::FAILURE
        }
    }
}
