// SPDX-License-Identifier: Apache-2.0
//! The guard for the hot paths: counts instructions and allocations for each message, and fails if a count has grown.
//!
//! Owns: the command, and its report. `docs/internals/cost.md` describes the method.
//! Must not know: the loads (`paths`), valgrind (`callgrind`), the limits (`figures`).

mod callgrind;
mod figures;
mod paths;

use callgrind::Counted;
use figures::{Count, Figure, Unit};
use paths::{COUNTED_MESSAGES, HotPath, PATHS};
use rig::report::results::{self, Results};
use std::path::Path;

const FIGURES: &str = "bench/cost.jsonl";

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

#[derive(clap::Args)]
pub struct Options {
    /// Count only the paths whose names contain this text
    #[arg(long, value_name = "PATH")]
    only: Option<String>,
    /// Make the counts the present values in bench/cost.jsonl, for this reason
    #[arg(long, value_name = "REASON")]
    record: Option<String>,
}

/// Counts the paths. Returns whether every count is within its limits, or has been recorded.
///
/// # Errors
/// A tool is missing, a message did not arrive, or the counts cannot be recorded.
pub fn run(options: &Options, root: &Path, program: &Path) -> Outcome<bool> {
    let file = root.join(FIGURES);
    let mut figures: Vec<Figure> = results::read(&file).map_err(|error| format!("{FIGURES}: {error}"))?;
    let only = options.only.as_deref().unwrap_or_default();
    let paths: Vec<HotPath> = PATHS.into_iter().filter(|(name, _)| name.contains(only)).collect();
    if paths.is_empty() {
        return Err(format!("no path matches {only:?} ({})", PATHS.map(|(name, _)| name).join(", ")).into());
    }
    println!("{:<38} {:>10} {:>10} {:>10}", "for each message", "count", "vs present", "vs first");
    let mut counts = Vec::new();
    for path @ (name, _) in paths {
        let folder = root.join("target").join("bench").join("cost").join(name);
        let failed = |error| format!("{name}: {error}\nThe broker's log is in {}", folder.display());
        for count in count_path(path, program, &folder).map_err(failed)? {
            println!("{}", row(&count, &figures));
            counts.push(count);
        }
    }
    let Some(reason) = &options.record else {
        let failed_count = counts.iter().filter(|count| !count.verdict(&figures).passes()).count();
        println!("{failed_count} of {} figures fail; see docs/internals/cost.md", counts.len());
        return Ok(failed_count == 0);
    };
    figures::record(&mut figures, &counts, reason)?;
    let mut lines = Results::create(&file)?;
    figures.iter().try_for_each(|figure| lines.push(figure))?;
    println!("recorded in {FIGURES}; give the same reason in the commit");
    Ok(true)
}

fn count_path((path, load): HotPath, program: &Path, folder: &Path) -> Outcome<[Count; 2]> {
    let work = load(&Counted::start(program, folder)?)?;
    std::fs::remove_dir_all(folder.join("data"))?;
    let each = |total: u64| total as f64 / COUNTED_MESSAGES as f64;
    Ok([
        Count { path, unit: Unit::Instructions, value: each(work.instructions).round() },
        Count { path, unit: Unit::Allocations, value: (each(work.allocations) * 1e3).round() / 1e3 },
    ])
}

fn row(count @ Count { path, unit, value }: &Count, figures: &[Figure]) -> String {
    let change = |from: f64| format!("{:+.1} %", (value / from - 1.0) * 100.0);
    let changes = count.figure(figures).map(|figure| [figure.present, figure.first].map(change));
    let [present, first] = changes.unwrap_or_default();
    format!("{path:<25} {unit:<12} {value:>10} {present:>10} {first:>10}  {}", count.verdict(figures))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_both_figures_of_every_path_within_their_limits_and_no_others() {
        let figures: Vec<Figure> = results::read(&rig::workspace_root().unwrap().join(FIGURES)).unwrap();
        let expected = PATHS.map(|(path, _)| [(path, Unit::Instructions), (path, Unit::Allocations)]);
        assert_eq!(figures.len(), expected.as_flattened().len());
        for &(path, unit) in expected.as_flattened() {
            let count = Count { path, unit, value: 0.0 };
            let figure = count.figure(&figures).unwrap_or_else(|| panic!("{FIGURES} lacks the {unit} of {path}"));
            assert!(Count { value: figure.present, ..count }.verdict(&figures).passes(), "{figure:?}");
        }
    }
}
