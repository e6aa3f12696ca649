// SPDX-License-Identifier: Apache-2.0
//! Runs one compiled test program, and counts its results.
//!
//! A test that the machine does not allow prints `skipped: [NAME, because] REASON` and returns.
//! An ignored test is no check if its reason names the `cargo` command that runs the test, such as a fixture's writer.

use crate::checked::TestProgram;
use crate::missing::Missing;
use crate::process;
use crate::report::Report;
use crate::workspace::Workspace;
use std::process::Command;

/// The command that runs the program as cargo would.
pub fn command(test: &TestProgram) -> Command {
    let mut command = Command::new(&test.program);
    // The output of passed tests has their skips.
    command.arg("--show-output").current_dir(&test.folder).env("CARGO_MANIFEST_DIR", &test.folder);
    command
}

pub fn run(workspace: &Workspace, test: &TestProgram, command: &mut Command, whole: &mut Report) {
    let name = format!("test {} {}", test.package(), test.target);
    let mut done = 0;
    let mut all = String::new();
    let kept = process::watch(command, &workspace.log(&name), |line| {
        match line.split_once(' ')? {
            ("running", count) if all.is_empty() => all = count.to_owned(),
            ("test", outcome) if outcome.contains(" ... ") => done += 1,
            _ => return None,
        }
        Some(format!("{done} of {all}"))
    });
    let mut report = Report::new(workspace.policy);
    count(test.package(), &kept.output, &mut report);
    if !kept.ok && report.clean() {
        report.fail(&name, &kept.output);
    }
    whole.absorb(report);
}

fn count(package: &str, output: &str, report: &mut Report) {
    let mut passed = 0;
    let mut skipped = 0;
    let mut speaker = "a test";
    for line in output.lines() {
        if let Some(counts) = line.strip_prefix("test result: ") {
            let before = counts.split_once(" passed").map_or("", |(before, _)| before);
            passed = before.rsplit(' ').next().and_then(|count| count.parse::<usize>().ok()).unwrap_or(0);
        } else if let Some(name) = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----")) {
            speaker = name;
        } else if let Some(skip) = line.strip_prefix("skipped: ") {
            let (name, reason) = skip.split_once(", because ").unwrap_or((speaker, skip));
            // A test that lacks a tool names the tool's variable. CI must not pass without that tool.
            let missing = if reason.contains("POLYLOG_") { Missing::absent } else { Missing::optional };
            report.missing(name, missing(reason));
            skipped += 1;
        } else if let Some((name, outcome)) = line.strip_prefix("test ").and_then(|test| test.split_once(" ... "))
            && outcome.starts_with("ignored")
            && !outcome.contains("`cargo ")
        {
            report.missing(name, Missing::optional(format!("the test is {outcome}")));
        }
    }
    // Libtest counts a test that skips itself as passed.
    report.pass(passed.saturating_sub(skipped));
    // The last list names the failed tests. A line that a test writes may hide the word `FAILED` further up.
    let names = output.rsplit_once("\nfailures:\n").map_or("", |(_, names)| names);
    for name in names.lines().map_while(|line| line.strip_prefix("    ")) {
        report.fail(&format!("{package}: {name}"), output_of(output, name));
    }
}

/// The output of one failed test.
fn output_of<'a>(output: &'a str, name: &str) -> &'a str {
    let Some((_, rest)) = output.rsplit_once(&format!("---- {name} stdout ----\n")) else { return "" };
    &rest[..["\n---- ", "\nfailures:\n"].iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "
running 6 tests
test a::b ... ok
skipped: a::b, because no server
test a::c ... ignored, needs a disk
test a::d ... FAILED
test a::e ... ignored, `cargo xtask stores` runs this test
test a::f ... ok
test a::g ... ok

successes:

---- a::f stdout ----
skipped: no route

failures:

---- a::d stdout ----
left is not right

failures:
    a::d

test result: FAILED. 3 passed; 1 failed; 2 ignored; 0 measured; 0 filtered out; finished in 0.00s
";

    #[test]
    fn a_skipped_test_does_not_count_as_passed_and_a_failure_is_named() {
        let mut report = Report::new(Default::default());
        count("ops", OUTPUT, &mut report);
        let summary = [
            "skipped: a::b, because no server",
            "skipped: a::c, because the test is ignored, needs a disk",
            "skipped: a::f, because no route",
            "failed: ops: a::d",
            "    left is not right",
            "1 passed, 1 failed, 3 skipped",
        ];
        assert_eq!(report.summary(), summary.join("\n"));
        assert_eq!(output_of(OUTPUT, "a::d"), "left is not right\n");
    }

    #[test]
    fn ci_fails_when_a_test_skips_itself_for_lack_of_a_server() {
        let mut report = Report::new(crate::missing::Policy::new(Some("true"), false));
        count("s3", "skipped: a, because POLYLOG_MINIO names no S3 server\nskipped: b, because no route", &mut report);
        assert_eq!(report.last_line(), "0 passed, 1 failed, 1 skipped");
    }
}
