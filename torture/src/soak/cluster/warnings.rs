// SPDX-License-Identifier: Apache-2.0
//! The warnings and errors in the nodes' logs.
//!
//! Owns: the rule that a healthy cluster warns about nothing, also during a planned move or restart. An operator could
//! not act on such a warning. The warnings about real faults are only listed, for a person to read.

use rig::bucket::Outcome;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

/// The rig's listeners have no TLS. Each start warns about that, and an operator can act on it.
const PLAINTEXT: &str = "cross the network in clear text";
/// This summary comes up to a minute after the first warnings of its kind, and so after the end of their fault. Those
/// warnings are in the log, and are judged there.
const SUMMARY: &str = "the log left out further refusals in the last minute";

pub struct Warnings {
    /// Each log with its last line, while that line is incomplete.
    logs: Vec<(BufReader<File>, String)>,
    /// A fault explains the lines of the next [`Warnings::read`].
    pub has_cause: bool,
    /// The number of lines, by `has_cause` and by the message without its numbers.
    counts: BTreeMap<(bool, String), u64>,
}

impl Warnings {
    /// Passes over the lines of the cluster's first start.
    ///
    /// # Errors
    /// A log is unreadable, or lacks the warning of each start. This check would then miss every other warning too.
    pub fn from_now(paths: impl IntoIterator<Item = PathBuf>) -> Outcome<Warnings> {
        let open = |path| Ok((BufReader::new(File::open(path)?), String::new()));
        let logs = paths.into_iter().map(open).collect::<Outcome<_>>()?;
        let mut warnings = Warnings { logs, has_cause: false, counts: BTreeMap::new() };
        warnings.read()?;
        if !warnings.counts.keys().any(|(_, message)| message.ends_with(PLAINTEXT)) {
            return Err("the rig recognizes no warning in the nodes' logs".into());
        }
        warnings.counts.clear();
        Ok(warnings)
    }

    /// Counts the lines since the last call.
    pub fn read(&mut self) -> Outcome {
        for (log, line) in &mut self.logs {
            while log.read_line(line)? > 0 && line.ends_with('\n') {
                if let Some(message) = warning_in(&std::mem::take(line)) {
                    let has_cause = self.has_cause || message.ends_with(SUMMARY);
                    *self.counts.entry((has_cause, message)).or_default() += 1;
                }
            }
        }
        Ok(())
    }

    pub fn failures(&self) -> impl Iterator<Item = String> {
        let needless =
            self.counts.iter().filter(|((has_cause, message), _)| !has_cause && !message.ends_with(PLAINTEXT));
        needless.map(|((_, message), count)| format!("{count} warnings without a fault: {message}"))
    }

    pub fn table(&self) -> String {
        let caused = self.counts.iter().filter(|((has_cause, _), _)| *has_cause);
        let rows: String = caused.map(|((_, message), count)| format!("\n| {message} | {count} |")).collect();
        format!("| warning during a fault | lines |\n|---|---|{rows}")
    }
}

/// The message of a warning, an error or a panic, with `N` in place of each word that has a digit.
fn warning_in(line: &str) -> Option<String> {
    let message = match line.split_once("Z  WARN ").or_else(|| line.split_once("Z ERROR ")) {
        Some((_, message)) => message,
        None if line.contains("panicked") => line,
        None => return None,
    };
    let before_fields = message.split_whitespace().take_while(|word| !word.contains('='));
    let words = before_fields.map(|word| if word.contains(char::is_numeric) { "N" } else { word });
    Some(words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_that_differ_in_their_numbers_count_as_one() {
        assert_eq!(warning_in("01:49:17Z  WARN peers: node 2 is dead address=a").unwrap(), "peers: node N is dead");
        assert_eq!(warning_in("01:49:17Z  INFO serve: serving"), None);
    }
}
