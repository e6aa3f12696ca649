// SPDX-License-Identifier: Apache-2.0
//! Finds source paths in pages and comments that a move has left behind.
//!
//! A source path stands in backticks, and either ends in `.rs` or names a folder below `src/` or `tests/`. Writers
//! leave out leading folders, so a path must only be the end of a real path.

use super::{Findings, Text};

/// Reports each source path that names none of `files` and no folder of theirs.
pub fn check(files: &[String], texts: &[Text]) -> Findings {
    let real: Vec<String> = files.iter().map(|file| format!("/{file}")).collect();
    let exists = |path: &str| {
        let path = format!("/{}", path.trim_start_matches("../"));
        real.iter().any(|real| if path.ends_with('/') { real.contains(&path) } else { real.ends_with(&path) })
    };
    let mut findings = Vec::new();
    for text in texts {
        let is_prose = |line: &str| text.path.ends_with(".md") || line.trim_start().starts_with("//");
        for (number, line) in (1..).zip(text.text.lines()).filter(|(_, line)| is_prose(line)) {
            let paths = line.split('`').skip(1).step_by(2).filter(|span| is_source_path(span));
            for path in paths.filter(|path| !exists(path)) {
                findings.push(format!("{}:{number}: `{path}` does not exist", text.path));
            }
        }
    }
    findings
}

/// Patterns such as `head-NAME/src/` and `*.rs` are no paths.
fn is_source_path(span: &str) -> bool {
    let is_plain =
        span.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"/._-".contains(&byte));
    let is_folder = span.ends_with('/') && (span.contains("/src/") || span.contains("/tests/"));
    is_plain && (is_folder || span.strip_suffix(".rs").is_some_and(|stem| !stem.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn a_path_must_end_a_real_path() {
        let findings = |page: &str| check(&["crates/a/src/net/tls.rs".to_owned()], &[made_up("b.md", page)]).len();
        assert_eq!(findings("`tls.rs`, `a/src/net/tls.rs`, `crates/a/src/net/`, `head-NAME/src/x.rs`, `wal/`"), 0);
        assert_eq!(findings("`ls.rs`, `a/src/tls.rs`, `a/src/http/`"), 3);
        assert_eq!(check(&[], &[made_up("a.rs", "//! See `b.rs`.\nlet text = \"`c.rs`\";")]).len(), 1);
    }
}
