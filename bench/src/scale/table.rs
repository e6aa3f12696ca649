// SPDX-License-Identifier: Apache-2.0
//! Generates the scale table in `docs/benchmarks/scale.md` from the raw results.
//!
//! Owns: the table's layout.

use crate::results::Line;
use rig::report::page;
use rig::report::results;
use std::fmt::Write;
use std::path::Path;

const PAGE: &str = "docs/benchmarks/scale.md";
/// The command named in the page's markers.
const COMMAND: &str = "cargo xtask bench scale";

/// Writes the table of the newest results, full or quick, to the page.
///
/// # Errors
/// There are no results, or the page's markers are missing.
pub fn write(root: &Path) -> Result<(), String> {
    page::write(&root.join(PAGE), COMMAND, &newest(root)?)
}

/// The table of the newest results, and of the newest of `--large`.
fn newest(root: &Path) -> Result<String, String> {
    let folder = root.join("bench").join("results");
    let read = |name: &str| {
        let path = folder.join(name);
        let lines = path.exists().then(|| results::read(&path));
        lines.transpose().map_err(|error| format!("{}: {error}", path.display()))
    };
    let mut newest: Option<(u64, Vec<Line>)> = None;
    for name in ["scale.jsonl", "scale-quick.jsonl"] {
        let Some(lines) = read(name)? else { continue };
        let Some(Line::Machine(machine)) = lines.first() else { continue };
        let unix_s = machine.unix_s;
        if newest.as_ref().is_none_or(|(other, _)| unix_s > *other) {
            newest = Some((unix_s, lines));
        }
    }
    let (_, lines) = newest.ok_or("there are no results of `bench scale` in bench/results")?;
    let mut out = tables(&lines);
    if let Some(large) = read("scale-large.jsonl")? {
        out.push('\n');
        out.push_str(&tables(&large));
    }
    Ok(out)
}

/// Renders the figures of one run, and then its floors.
fn tables(lines: &[Line]) -> String {
    let machine = lines.iter().find_map(|line| if let Line::Machine(machine) = line { Some(machine) } else { None });
    let figures = lines.iter().filter_map(|line| if let Line::Bound(figure) = line { Some(figure) } else { None });
    let mut out = results::tables(machine, &figures.collect::<Vec<_>>());
    for line in lines {
        if let Line::Floors(floors) = line {
            out.push_str("\n| machine limits in the same run | |\n|---|---|\n");
            for (name, figure) in floors.rows() {
                let _ = writeln!(out, "| {name} | {figure} |");
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::BoundFigure;

    #[test]
    fn the_page_matches_the_results() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        page::assert_shown(&root.join(PAGE), COMMAND, &newest(root).unwrap());
    }

    #[test]
    fn a_missed_limit_is_marked() {
        let figure = |what: &str, value, max| {
            let group = "starts".to_owned();
            let what = what.to_owned();
            let unit = "s".to_owned();
            Line::Bound(BoundFigure { group, what, value, unit, max })
        };
        let table =
            tables(&[figure("first", 0.25, Some(0.3)), figure("second", 2.5, Some(2.0)), figure("third", 9.0, None)]);
        assert!(table.contains("| first | 0.25 s | <= 0.3 s | yes |"), "{table}");
        assert!(table.contains("| second | 2.50 s | <= 2 s | **no** |"), "{table}");
        assert!(table.contains("| third | 9.00 s |  |  |"), "{table}");
    }
}
