// SPDX-License-Identifier: Apache-2.0
//! Logging to standard error. Per-message events never log above `debug`.

use std::io::IsTerminal;
use tracing_subscriber::filter::LevelFilter;

/// Starts logging for the process.
pub fn start(format: &str, level: &str) {
    let level = match level {
        "error" => LevelFilter::ERROR,
        "warn" => LevelFilter::WARN,
        "debug" => LevelFilter::DEBUG,
        "trace" => LevelFilter::TRACE,
        _ => LevelFilter::INFO,
    };
    let lines = tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr);
    // Initialization fails only if logging is already on.
    let _ = if format == "json" {
        lines.json().flatten_event(true).try_init()
    } else {
        lines.with_ansi(std::io::stderr().is_terminal()).try_init()
    };
}
