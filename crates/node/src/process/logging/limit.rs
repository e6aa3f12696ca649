// SPDX-License-Identifier: Apache-2.0
//! Decides which reports of `kernel::telemetry::refusal` become log lines, and counts all reports.
//!
//! Must not know: clocks, or the meaning of a setting.
//! Invariants, within one window:
//! - A repeated report gets one line.
//! - One noisy address hides no other address, and one noisy setting hides no other setting.
//! - The lines and the memory are bounded, because settings are constants of the code.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;
use tracing::field::{Field, Visit};

pub const WINDOW: Duration = Duration::from_secs(60);
/// Lines for one setting in one window. Further reports are only counted.
const LINES_MAX: usize = 100;
/// The part of [`LINES_MAX`] that one address can use.
const ADDRESS_LINES_MAX: usize = 20;

/// The fields that tell reports apart. A count varies with the moment, and is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    setting: String,
    address: String,
    /// The message, and user, vhost, protocol, object and reason.
    subject: String,
}

impl Visit for Report {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "setting" => self.setting.push_str(value),
            _ => self.subject.extend([value, "\0"]),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "address" => write!(self.address, "{value:?}"),
            "message" => write!(self.subject, "{value:?}"),
            _ => Ok(()),
        };
    }
}

#[derive(Default)]
pub struct Limit(BTreeMap<String, Tally>);

/// The reports of one setting.
#[derive(Default)]
struct Tally {
    total_count: u64,
    left_out_count: u64,
    written: Vec<Report>,
}

impl Limit {
    pub fn admits(&mut self, report: &Report) -> bool {
        let tally = self.0.entry(report.setting.clone()).or_default();
        tally.total_count += 1;
        let of_address = tally.written.iter().filter(|line| !line.address.is_empty() && line.address == report.address);
        let is_admitted = tally.written.len() < LINES_MAX
            && !tally.written.contains(report)
            && of_address.count() < ADDRESS_LINES_MAX;
        match is_admitted {
            true => tally.written.push(report.clone()),
            false => tally.left_out_count += 1,
        }
        is_admitted
    }

    /// Returns the settings whose reports the window left out, with the number of those reports.
    pub fn end_window(&mut self) -> Vec<(String, u64)> {
        let counts = self.0.iter_mut().map(|(setting, tally)| {
            tally.written = Vec::new();
            (setting.clone(), std::mem::take(&mut tally.left_out_count))
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }

    pub fn totals(&self) -> Vec<(String, u64)> {
        self.0.iter().map(|(setting, tally)| (setting.clone(), tally.total_count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted_count(limit: &mut Limit, report: impl Fn(usize) -> (&'static str, usize, usize)) -> usize {
        let reports = (0..1000).map(report).map(|(setting, address, object)| Report {
            setting: setting.into(),
            address: address.to_string(),
            subject: object.to_string(),
        });
        reports.filter(|report| limit.admits(report)).count()
    }

    #[test]
    fn a_flood_gets_few_lines_and_hides_neither_another_address_nor_another_setting() {
        let mut limit = Limit::default();
        for _window in 0..2 {
            assert_eq!(admitted_count(&mut limit, |_| ("login", 0, 0)), 1);
            assert_eq!(admitted_count(&mut limit, |at| ("login", 1, at)), ADDRESS_LINES_MAX);
            assert_eq!(admitted_count(&mut limit, |at| ("login", at, 0)), LINES_MAX - ADDRESS_LINES_MAX - 1);
            assert_eq!(admitted_count(&mut limit, |_| ("rule", 1, 0)), 1);
            assert_eq!(limit.end_window(), [("login".into(), 3000 - LINES_MAX as u64), ("rule".into(), 999)]);
        }
        assert_eq!(limit.totals(), [("login".into(), 6000), ("rule".into(), 2000)]);
    }
}
