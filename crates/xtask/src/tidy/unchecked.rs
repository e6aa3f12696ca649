// SPDX-License-Identifier: Apache-2.0
//! Code that lifts the checks of rights says why, in a comment that begins with `Unchecked:`.
//!
//! The comment stands on one of the few lines before the use. Tests, rigs and the simulator need no reason.

use super::source::{code_only, without_tests};
use super::{Findings, Text};

/// Calls that lift the checks, and the ways to build a context of the broker itself.
const USES: &[&str] =
    &[".as_system(", ".unchecked(", "_as_system(", "principal: Principal::System", "(Principal::System"];
const MARK: &str = "// Unchecked: ";
/// A formatted statement may span this many lines.
const LINES_MAX: usize = 4;
/// The crates that run only in tests.
const TEST_CRATES: &[&str] = &["crates/sim/", "crates/rig/", "crates/checker/", "crates/xtask/"];

/// Reports each use without a reason.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for Text { path, text } in texts.iter().filter(|text| is_production(&text.path)) {
        let lines: Vec<&str> = text.lines().collect();
        for (at, code) in without_tests(&code_only(text)).lines().enumerate() {
            let has_reason = || lines[at.saturating_sub(LINES_MAX)..at].iter().any(|line| line.contains(MARK));
            if USES.iter().any(|call| code.contains(call)) && !code.contains("fn ") && !has_reason() {
                findings.push(format!("{path}:{}: this line lifts the rights; say why after `{MARK}`", at + 1));
            }
        }
    }
    findings
}

pub fn is_production(path: &str) -> bool {
    let is_source = path.starts_with("crates/") && path.contains("/src/") && path.ends_with(".rs");
    is_source && !path.contains("/test") && !TEST_CRATES.iter().any(|place| path.starts_with(place))
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn a_use_without_a_reason_is_found() {
        let count = |path, code| check(&[made_up(path, code)]).len();
        assert_eq!(count("crates/head-a/src/b.rs", "// Any comment.\nlet a = ctx.as_system();\nctx.unchecked();"), 2);
        assert_eq!(count("crates/head-a/src/b.rs", "// Unchecked: the caller has asked.\nctx.as_system();"), 0);
        assert_eq!(count("crates/head-a/src/b.rs", "// Unchecked: too far.\n\n\n\n\nctx.as_system();"), 1);
        assert_eq!(count("crates/head-a/src/tests/b.rs", "ctx.as_system();"), 0);
    }
}
