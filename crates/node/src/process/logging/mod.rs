// SPDX-License-Identifier: Apache-2.0
//! Logging to standard error. Per-message events never log above `debug`, except for the reports of `kernel::refusal`.
//!
//! Owns: the process's subscriber, and the place where those reports meet their rate limit (`limit.rs`).

mod limit;

use kernel::refusal;
use limit::{Limit, Report, WINDOW};
use parking_lot::Mutex;
use std::io::IsTerminal;
use std::sync::LazyLock;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// The limit is global because the subscriber is global.
static LIMIT: LazyLock<Mutex<Limit>> = LazyLock::new(Mutex::default);

/// Starts logging for the process.
pub fn start(format: &str, level: &str) {
    let level = match level {
        "error" => LevelFilter::ERROR,
        "warn" => LevelFilter::WARN,
        "debug" => LevelFilter::DEBUG,
        "trace" => LevelFilter::TRACE,
        _ => LevelFilter::INFO,
    };
    // The metrics count the refusals at every level.
    let targets = Targets::new().with_default(level).with_target(refusal::TARGET, LevelFilter::WARN);
    let limiter = Limiter { is_silent: level < LevelFilter::WARN };
    let lines = tracing_subscriber::fmt().with_max_level(LevelFilter::TRACE).with_writer(std::io::stderr);
    // Initialization fails only if logging is already on.
    let _ = if format == "json" {
        lines.json().flatten_event(true).finish().with(targets).with(limiter).try_init()
    } else {
        lines.with_ansi(std::io::stderr().is_terminal()).finish().with(targets).with(limiter).try_init()
    };
}

/// Begins a new window of the rate limit each minute, and says how many lines the last window left out.
pub async fn renew_limit() {
    loop {
        tokio::time::sleep(WINDOW).await;
        let left_out = LIMIT.lock().end_window();
        for (setting, count) in left_out {
            tracing::warn!(setting, count, "the log left out further refusals in the last minute");
        }
    }
}

/// The number of refusals, denials and drops since the start, by the setting that decided.
pub fn refusal_counts() -> Vec<(String, u64)> {
    LIMIT.lock().totals()
}

struct Limiter {
    is_silent: bool,
}

impl<S: Subscriber> Layer<S> for Limiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if event.metadata().target() != refusal::TARGET {
            return true;
        }
        let mut report = Report::default();
        event.record(&mut report);
        LIMIT.lock().admits(&report) && !self.is_silent
    }
}
