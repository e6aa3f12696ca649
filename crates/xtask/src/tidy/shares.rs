// SPDX-License-Identifier: Apache-2.0
//! A limit that refuses the next item is a `model::shares::SharedLimit`, or a comment says why it needs no shares.
//!
//! With a plain number, the first user can take everything. The check knows the two usual forms of such a limit: a
//! semaphore, and an error for a collection that has reached a `_MAX`.

use super::source::{code_only, without_tests};
use super::unchecked::is_production;
use super::{Findings, Text};

const MARK: &str = "// No shares: ";
/// The comment stands on one of this many lines before the limit, and the error on one of as many from the limit on.
const LINES_MAX: usize = 3;
/// `len() >` is missing, because that form checks the size of one request.
const COMPARISONS: [&str; 3] = ["len() >= ", "count() >= ", "count() > "];
/// The units of limits on one text or buffer.
const SIZES: [&str; 3] = ["BYTES", "CHAR", "WORDS"];

/// Reports each plain limit without a reason.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    let serves_users = |path: &str| is_production(path) || path.starts_with("sql/polylog-sql/src/front/");
    for Text { path, text } in texts.iter().filter(|text| serves_users(&text.path)) {
        let lines: Vec<&str> = text.lines().collect();
        for (at, code) in without_tests(&code_only(text)).lines().enumerate() {
            let refuses = || lines[at..].iter().take(LINES_MAX).any(|it| it.contains("Err(") || it.contains("TooMany"));
            let has_reason = || lines[at.saturating_sub(LINES_MAX)..at].iter().any(|line| line.contains(MARK));
            if (code.contains("Semaphore::new(") || (compares_count(code) && refuses())) && !has_reason() {
                let advice = format!("use a `SharedLimit`, or say why not after `{MARK}`");
                findings.push(format!("{path}:{}: one user could fill this limit; {advice}", at + 1));
            }
        }
    }
    findings
}

fn compares_count(code: &str) -> bool {
    let mut limits = COMPARISONS.iter().filter_map(|comparison| code.split_once(comparison)?.1.split(' ').next());
    limits.any(|limit| limit.contains("_MAX") && !SIZES.iter().any(|unit| limit.contains(unit)))
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn a_plain_limit_without_a_reason_is_found() {
        let count = |code| check(&[made_up("crates/service-a/src/b.rs", code)]).len();
        assert_eq!(count("if jobs.len() >= JOBS_MAX {\nreturn Err(Full);\n}\nSemaphore::new(8);"), 2);
        assert_eq!(count("// No shares: one connection.\nif calls.len() >= CALLS_MAX {\nreturn Err(Full);\n}"), 0);
        assert_eq!(count("if page.len() >= ROWS_MAX {\nbreak;\n}"), 0);
    }
}
