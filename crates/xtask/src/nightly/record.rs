// SPDX-License-Identifier: Apache-2.0
//! The latest result of each nightly step, as a file of the repository and as a table in `docs/reliability.md`.
//!
//! Owns: the format of both. Must not know: how a step runs.
//!
//! The table has a row for every step, so a step that has never run cannot hide. A test compares it with the file.

use crate::workspace::Workspace;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One line of JSON for each step.
pub const FILE: &str = "torture/results/nightly.jsonl";
pub const PAGE: &str = "docs/reliability.md";
const BEGIN: &str = "<!-- made by `cargo xtask nightly`: begin -->\n";
const END: &str = "<!-- made by `cargo xtask nightly`: end -->";

/// How a step ended.
#[derive(Clone, Debug, PartialEq)]
pub struct StepResult {
    /// The step's command with its amount. `--part` gives a smaller amount than the step's own.
    pub command: String,
    /// The first seed, for a command that takes its seeds from the nightly run.
    pub seed: Option<u64>,
    pub commit: String,
    /// The day of the end, as `YYYY-MM-DD` in UTC.
    pub date: String,
    pub passed: bool,
    /// The step's lines about the checks that this machine could not run. A rig that skips still exits with success.
    pub skips: Vec<String>,
    pub seconds: u64,
    pub last_line: String,
}

impl StepResult {
    /// True if every check of the command has run and passed.
    pub fn is_clean(&self) -> bool {
        self.passed && self.skips.is_empty()
    }

    pub fn verdict(&self) -> &'static str {
        match (self.passed, self.skips.is_empty()) {
            (false, _) => "failed",
            (true, false) => "skipped checks",
            (true, true) => "passed",
        }
    }
}

/// The results by the steps' commands without their amounts.
#[derive(Debug, Default, PartialEq)]
pub struct Record(pub BTreeMap<String, StepResult>);

impl Record {
    /// # Errors
    /// A line is no result. The error names the line.
    pub fn parse(text: &str) -> Result<Record, String> {
        let parse_line = |line: &str| {
            let row: Value = line.parse().ok()?;
            let text = |field: &str| row[field].as_str().map(str::to_owned);
            let result = StepResult {
                command: text("command")?,
                seed: row["seed"].as_u64(),
                commit: text("commit")?,
                date: text("date")?,
                passed: row["passed"].as_bool()?,
                skips: serde_json::from_value::<Option<_>>(row["skips"].clone()).ok()?.unwrap_or_default(),
                seconds: row["seconds"].as_u64()?,
                last_line: text("last_line")?,
            };
            Some((text("step")?, result))
        };
        let rows = (1..).zip(text.lines());
        let results =
            rows.map(|(number, line)| parse_line(line).ok_or(format!("{FILE}:{number}: not a step's result")));
        results.collect::<Result<_, _>>().map(Record)
    }

    fn to_text(&self) -> String {
        let line = |(step, result): (&String, &StepResult)| {
            let StepResult { command, seed, commit, date, passed, skips, seconds, last_line } = result;
            let row = json!({
                "step": step, "command": command, "seed": seed, "commit": commit, "date": date,
                "passed": passed, "skips": skips, "seconds": seconds, "last_line": last_line,
            });
            format!("{row}\n")
        };
        self.0.iter().map(line).collect()
    }

    /// Writes the file and the page. `steps` are the keys and the full commands of all steps; other results go.
    pub fn save(&mut self, workspace: &Workspace, steps: &[(String, String)]) -> Result<(), String> {
        self.0.retain(|key, _| steps.iter().any(|(step, _)| step == key));
        for (file, text) in [(FILE, self.to_text()), (PAGE, self.page(&workspace.read(PAGE)?, steps)?)] {
            // An interruption must not leave half a file.
            let draft = workspace.root.join(file).with_extension("new");
            let written =
                std::fs::write(&draft, text).and_then(|()| std::fs::rename(&draft, workspace.root.join(file)));
            written.map_err(|why| format!("{file}: {why}"))?;
        }
        Ok(())
    }

    /// The page with this record's table between its marks.
    pub fn page(&self, page: &str, steps: &[(String, String)]) -> Result<String, String> {
        let parts = page.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
        let (before, after) = parts.ok_or(format!("{PAGE} lacks the marks of the nightly run's table"))?;
        Ok(format!("{before}{BEGIN}\n{}\n{END}{after}", self.table(steps)))
    }

    fn table(&self, steps: &[(String, String)]) -> String {
        let mut rows = String::new();
        let mut passed_count = 0;
        for (step, whole) in steps {
            let Some(result @ StepResult { command, commit, date, seconds, .. }) = self.0.get(step) else {
                rows += &format!("| `{whole}` | **no record** | | | |\n");
                continue;
            };
            let outcome = match (result.is_clean(), command == whole) {
                (false, _) => format!("**{}**", result.verdict()),
                (true, false) => format!("**only in part**, with `{}`", command.trim_start_matches(step).trim_start()),
                (true, true) => result.verdict().to_owned(),
            };
            passed_count += usize::from(result.is_clean() && command == whole);
            rows += &format!("| `{whole}` | {outcome} | `{commit}` | {date} | {} |\n", seconds.div_ceil(60));
        }
        let heading = "| `cargo xtask` | latest result | commit | date | minutes |\n|---|---|---|---|---|";
        format!("Steps that have passed in full: {passed_count} of {}.\n\n{heading}\n{rows}", steps.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        let result = |command: &str, passed| StepResult {
            command: command.to_owned(),
            seed: Some(7),
            commit: "abc".to_owned(),
            date: "2026-01-02".to_owned(),
            passed,
            skips: Vec::new(),
            seconds: 61,
            last_line: "0 lost | \"0\" moved".to_owned(),
        };
        let results = [("a", result("a", true)), ("b", result("b", false)), ("c", result("c --seeds 3", true))];
        Record(results.into_iter().map(|(step, result)| (step.to_owned(), result)).collect())
    }

    #[test]
    fn a_record_is_read_as_it_was_written_and_a_torn_line_is_an_error() {
        let text = record().to_text();
        assert_eq!(Record::parse(&text), Ok(record()));
        assert_eq!(Record::parse(&text[..text.len() - 9]), Err(format!("{FILE}:3: not a step's result")));
    }

    #[test]
    fn a_step_that_has_skipped_a_check_does_not_count() {
        let mut record = record();
        record.0.get_mut("a").unwrap().skips.push("skipped: a, because QEMU is not installed".to_owned());
        let table = Record::parse(&record.to_text()).unwrap().table(&[("a".to_owned(), "a".to_owned())]);
        assert!(table.contains("in full: 0 of 1.") && table.contains("| `a` | **skipped checks** |"), "{table}");
    }

    #[test]
    fn only_a_whole_step_that_has_passed_counts() {
        let steps = [("a", "a"), ("b", "b"), ("c", "c --seeds 10"), ("d", "d")];
        let table = record().table(&steps.map(|(step, whole)| (step.to_owned(), whole.to_owned())));
        for line in [
            "Steps that have passed in full: 1 of 4.",
            "| `a` | passed | `abc` | 2026-01-02 | 2 |",
            "| `b` | **failed** | `abc` | 2026-01-02 | 2 |",
            "| `c --seeds 10` | **only in part**, with `--seeds 3` | `abc` | 2026-01-02 | 2 |",
            "| `d` | **no record** | | | |",
        ] {
            assert!(table.lines().any(|row| row == line), "{line} in {table}");
        }
    }
}
