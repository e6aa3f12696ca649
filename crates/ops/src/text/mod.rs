// SPDX-License-Identifier: Apache-2.0
//! Text that people type and read: times, sizes, query strings, and suggestions for a misspelt name.
//!
//! Must not know: the clock, or where a text is shown.

pub mod body;
pub mod moment;
pub mod nearest;
pub mod query;
pub mod shell;
pub mod sql;
pub mod units;

/// `1 partition`, `3 partitions`.
pub fn counted(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// `90 s`, `5 min` or `7 days`.
pub fn span(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "h"), (60_000, "min")];
    let (unit_ms, word) = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1_000, "s"));
    format!("{} {word}", ms / unit_ms)
}

/// `1.5 GiB`.
pub fn bytes(number: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = number as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{number} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}
