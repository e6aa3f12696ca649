// SPDX-License-Identifier: Apache-2.0
//! The part of STYLE.md's plain English that a program can check: how comments open, and how long lines are.

use super::{Findings, Text};

const COLUMNS_MAX: usize = 120;
/// Openings that put a clause where the subject belongs.
const OPENINGS: [&str; 8] = ["What ", "Who ", "Whoever ", "Whose ", "Whom ", "Those ", "Of ", "So many "];
/// A docstring that documents nothing.
const EMPTY_DOCSTRING: &str = "See the module";

/// Checks the comments of all source files, and the line length of Rust and Markdown files.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for Text { path, text } in texts {
        let extension = path.rsplit('.').next().unwrap_or_default();
        let mut is_fenced = false;
        for (number, line) in (1..).zip(text.lines()) {
            let trimmed = line.trim_start();
            is_fenced ^= trimmed.starts_with("```");
            // Markdown cannot wrap a table row or a program's output.
            let can_wrap = extension == "rs" || (extension == "md" && !is_fenced && !trimmed.starts_with('|'));
            if can_wrap && line.chars().count() > COLUMNS_MAX {
                findings.push(format!("{path}:{number}: the line is longer than {COLUMNS_MAX} columns"));
            }
            if let Some(comment) = comment(extension, trimmed)
                && (OPENINGS.iter().any(|opening| comment.starts_with(opening)) || comment.contains(EMPTY_DOCSTRING))
            {
                findings.push(format!("{path}:{number}: open the comment with a named thing (STYLE.md): {comment}"));
            }
        }
    }
    findings
}

/// The text of a line that is a comment.
fn comment<'a>(extension: &str, line: &'a str) -> Option<&'a str> {
    let markers: &[&str] = match extension {
        "rs" => &["///", "//!", "//"],
        "c" | "go" | "java" | "js" => &["//", "/**", "/*"],
        "py" | "sh" | "toml" => &["#", "\"\"\""],
        _ => &[],
    };
    markers.iter().find_map(|marker| line.strip_prefix(marker)).map(str::trim_start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::made_up;

    #[test]
    fn a_comment_needs_a_named_subject() {
        let rust = "/// What it has.\n// Offsets ascend.\n/// See the module.\n";
        assert_eq!(check(&[made_up("a.rs", rust)]).len(), 2);
        assert_eq!(check(&[made_up("a.py", "# Of a queue."), made_up("a.md", "# What works")]).len(), 1);
    }

    #[test]
    fn only_tables_and_blocks_may_have_long_lines() {
        let long = "é".repeat(COLUMNS_MAX + 1);
        let page = format!("| {long}\n```\n{long}\n```\n{long}\n{}", "é".repeat(COLUMNS_MAX));
        assert_eq!(check(&[made_up("a.md", &page)]), ["a.md:5: the line is longer than 120 columns"]);
        assert_eq!(check(&[made_up("a.rs", &long)]).len(), 1);
    }
}
