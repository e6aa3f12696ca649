// SPDX-License-Identifier: Apache-2.0
//! Logging to standard error. Per-message events never log above `debug`, except for the reports of
//! `kernel::telemetry::refusal`.
//!
//! Owns: the process's subscriber, and the place where those reports meet the audit log (`audit.rs`) and then
//! their rate limit (`limit.rs`).

pub mod audit;
mod audit_shares;
mod limit;

use audit::AuditOutcome;
use kernel::telemetry::refusal;
use limit::{Limit, Report, WINDOW};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::LazyLock;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// The limit is global because the subscriber is global.
static WARN_LIMIT: LazyLock<Mutex<Limit>> = LazyLock::new(Mutex::default);
/// Reports below a warning have a limit of their own, so that they cannot use up the lines of warnings.
static INFO_LIMIT: LazyLock<Mutex<Limit>> = LazyLock::new(Mutex::default);

/// The subscriber reads the level when a line of code first logs, and again after each change.
static LEVEL: Mutex<LevelFilter> = Mutex::new(LevelFilter::INFO);

/// Starts logging for the process.
pub fn start(format: &str, level: &str) {
    set_level(level);
    let lines = tracing_subscriber::fmt().with_max_level(LevelFilter::TRACE).with_writer(std::io::stderr);
    // Initialization fails only if logging is already on.
    let _ = if format == "json" {
        lines.json().flatten_event(true).finish().with(Limiter).try_init()
    } else {
        lines.with_ansi(std::io::stderr().is_terminal()).finish().with(Limiter).try_init()
    };
}

/// Changes the minimum severity to a value of `log.level`.
pub fn set_level(level: &str) {
    *LEVEL.lock() = level.parse().unwrap_or(LevelFilter::INFO);
    tracing::callsite::rebuild_interest_cache();
}

/// Begins a new window of the rate limit each minute, and says how many lines the last window left out.
pub async fn renew_limit() {
    loop {
        tokio::time::sleep(WINDOW).await;
        let count = audit::WAITING.end_window();
        if count > 0 {
            tracing::info!(count, "the log left out further new queues, exchanges and bindings in the last minute");
        }
        let [warnings, others] = [&WARN_LIMIT, &INFO_LIMIT].map(|limit| limit.lock().end_window());
        for (setting, count) in warnings {
            tracing::warn!(setting, count, "the log left out further refusals in the last minute");
        }
        for (setting, count) in others {
            tracing::info!(setting, count, "the log left out further refusals in the last minute");
        }
    }
}

/// The number of refusals, denials and drops since the start, by the setting that decided.
pub fn refusal_counts() -> Vec<(String, u64)> {
    let mut counts = BTreeMap::from_iter(WARN_LIMIT.lock().totals());
    for (setting, count) in INFO_LIMIT.lock().totals() {
        *counts.entry(setting).or_default() += count;
    }
    counts.into_iter().collect()
}

struct Limiter;

impl<S: Subscriber> Layer<S> for Limiter {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        // The Raft library warns of each lost heartbeat. The replicated store reports the same trouble once.
        if metadata.target().starts_with("openraft") {
            return *LEVEL.lock() >= LevelFilter::DEBUG && *metadata.level() <= LevelFilter::INFO;
        }
        // The metrics and the audit log get their events at every level.
        matches!(metadata.target(), refusal::TARGET | refusal::AUDIT_TARGET) || *metadata.level() <= *LEVEL.lock()
    }

    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let is_admitted = match event.metadata().target() {
            refusal::AUDIT_TARGET => audit::WAITING.track(event) == AuditOutcome::First,
            refusal::TARGET => {
                let mut report = Report::default();
                event.record(&mut report);
                let limit = if *event.metadata().level() <= LevelFilter::WARN { &WARN_LIMIT } else { &INFO_LIMIT };
                audit::WAITING.track(event) != AuditOutcome::Own && limit.lock().admits(&report)
            }
            _ => return true,
        };
        is_admitted && *event.metadata().level() <= *LEVEL.lock()
    }
}
