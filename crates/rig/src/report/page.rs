// SPDX-License-Identifier: Apache-2.0
//! Updates a page that has handwritten prose and generated tables between markers.
//!
//! Owns: the markers. Only text between markers changes.
//! Must not know: the content of the tables.

use std::fs;
use std::path::Path;

/// Replaces the text between the markers of `command` with `tables`.
///
/// # Errors
/// The page cannot be read or written, or its markers are missing.
pub fn write(page: &Path, command: &str, tables: &str) -> Result<(), String> {
    let text = read(page)?;
    let renewed =
        replace(&text, command, tables).ok_or_else(|| format!("{} lacks the markers of {command}", page.display()))?;
    if renewed != text {
        fs::write(page, renewed).map_err(|error| format!("{}: {error}", page.display()))?;
        println!("table: {}", page.display());
    }
    Ok(())
}

/// Asserts, for a test, that the page matches the recorded results.
pub fn assert_shown(page: &Path, command: &str, tables: &str) {
    let text = read(page).unwrap();
    assert!(replace(&text, command, tables).as_ref() == Some(&text), "run `{} table`", program_of(command));
}

/// `cargo xtask bench` for `cargo xtask bench scale`.
fn program_of(command: &str) -> &str {
    command.rsplit_once(' ').map_or(command, |(program, _)| program)
}

fn read(page: &Path) -> Result<String, String> {
    fs::read_to_string(page).map_err(|error| format!("{}: {error}", page.display()))
}

fn replace(page: &str, command: &str, tables: &str) -> Option<String> {
    let mark = |what: &str| format!("<!-- made by `{command}`: {what} -->");
    let begin = mark("begin");
    let end = mark("end");
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    let tables = tables.split('\n').map(wrap).collect::<Vec<_>>().join("\n");
    Some(format!("{before}{begin}\n\n{tables}\n{end}{after}"))
}

/// Wraps a line of prose. Table rows cannot be wrapped.
fn wrap(line: &str) -> String {
    const COLUMNS_MAX: usize = 120;
    if line.starts_with('|') {
        return line.to_owned();
    }
    let indent = if line.starts_with("- ") { "  " } else { "" };
    let mut lines: Vec<String> = Vec::new();
    for word in line.split(' ') {
        match lines.last_mut() {
            Some(last) if last.len() + word.len() < COLUMNS_MAX => last.extend([" ", word]),
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_between_markers_changes() {
        let marked = |tables: &str| {
            format!("before\n<!-- made by `x`: begin -->\n{tables}\n<!-- made by `x`: end -->\nafter `y`\n")
        };
        assert_eq!(replace(&marked("old"), "x", "new\n"), Some(marked("\nnew\n")));
        assert_eq!(replace(&marked("old"), "y", "new"), None);
    }
}
