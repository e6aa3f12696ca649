// SPDX-License-Identifier: Apache-2.0
//! The flags `--where`, `--sort`, `--descending` and `--csv`, which every verb `list` has.
//!
//! A list command fetches all rows anyway, and computes some of its columns. The flags therefore act on the printed
//! table, and name a column by its heading. Must not know: which lists exist.

use super::output::{Column, Output};
use crate::outcome::CommandError;
use crate::remote::api::{Shown, table};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use ops::admin::AdminError;
use ops::columns::{self, Criteria};
use ops::text::units;
use serde_json::{Value, json};
use std::sync::OnceLock;

const VERBS: [&str; 3] = ["list", "workers", "history"];
const HEADING: &str = "Rows";

static FLAGS: OnceLock<ListFlags> = OnceLock::new();

#[derive(Args, Debug)]
struct ListFlags {
    /// Only rows such as 'lag>100' or name~part; also =, !=, !~, <, <=, >=; repeatable
    #[arg(long = "where", value_name = "CONDITION", help_heading = HEADING)]
    conditions: Vec<String>,
    /// Sort by the column with this heading
    #[arg(long, value_name = "COLUMN", help_heading = HEADING)]
    sort: Option<String>,
    /// Put the largest value first
    #[arg(long, requires = "sort", help_heading = HEADING)]
    descending: bool,
    /// Print CSV
    #[arg(long, conflicts_with = "json", help_heading = HEADING)]
    csv: bool,
}

/// Adds the flags to each list below `command`.
pub fn with_list_flags(command: Command) -> Command {
    match VERBS.contains(&command.get_name()) {
        true => ListFlags::augment_args(command),
        false => command.mut_subcommands(with_list_flags),
    }
}

/// Keeps the flags of the running verb for [`print`].
pub fn remember_flags(verb: &ArgMatches) -> Result<(), CommandError> {
    let flags = ListFlags::from_arg_matches(verb).map_err(|error| CommandError::usage(error.to_string()))?;
    if flags.csv || flags.sort.is_some() || !flags.conditions.is_empty() {
        FLAGS.get_or_init(|| flags);
    }
    Ok(())
}

/// Prints `document` as JSON, or else `rows` as a table. The document's list gets the rows' filter and order.
pub fn print(mut out: Output, mut document: Value, rows: &[Value], shown: &[Shown]) -> Result<(), CommandError> {
    let Some(flags) = FLAGS.get() else {
        return out.document_or_texts(&document, std::iter::once_with(|| table(rows, shown)));
    };
    let mut cells = vec![json!({}); rows.len()];
    let mut names = Vec::new();
    for column in shown {
        let (name, values) = comparable(rows, column);
        cells.iter_mut().zip(values).for_each(|(row, value)| row[&name] = value);
        names.push(name);
    }
    let usage = |error: AdminError| CommandError::usage(error.text);
    let conditions = flags.conditions.iter().map(String::as_str);
    let criteria = Criteria::read(&names, conditions, flags.sort.as_deref(), flags.descending).map_err(usage)?;
    let chosen = criteria.apply((0..rows.len()).collect(), |at, name| cells[*at][name].clone()).map_err(usage)?;
    let pick = |all: &[Value]| chosen.iter().map(|at| all[*at].clone()).collect::<Vec<_>>();
    for (_, field) in document.as_object_mut().into_iter().flatten().filter(|(name, _)| *name != "missing_nodes") {
        if let Value::Array(objects) = field {
            // An object with several lines can match in part, so the lines then take the objects' place.
            *objects = pick(if objects.len() == rows.len() { objects } else { rows });
        }
    }
    let text = || if flags.csv { columns::csv(&names, pick(&cells).into_iter()) } else { table(&pick(rows), shown) };
    out.document_or_texts(&document, std::iter::once_with(text))
}

/// Returns a column's name and cells. Ages and sizes become numbers, and the name then ends with their unit.
fn comparable(rows: &[Value], (column, field): &Shown) -> (String, Vec<Value>) {
    let (Column::Text(heading) | Column::Number(heading)) = column;
    let name = heading.to_ascii_lowercase().replace(' ', "_");
    let cells_of = |field: &str| rows.iter().map(|row| columns::at(row, &field.replace('/', ".")).clone()).collect();
    // A row may have the exact figure beside the rounded text, such as `size_bytes` beside `size`.
    for unit in ["_bytes", "_ms"] {
        let exact = format!("{field}{unit}");
        if rows.iter().any(|row| row[field].is_string() && row[&exact].is_number()) {
            return (name + unit, cells_of(&exact));
        }
    }
    let cells: Vec<Value> = cells_of(field);
    if matches!(column, Column::Number(_)) && cells.iter().any(Value::is_string) {
        for unit in ["", "_ms", "_bytes"] {
            if let Some(amounts) = cells.iter().map(|cell| amount(unit, cell)).collect() {
                return (name + unit, amounts);
            }
        }
    }
    (name, cells)
}

/// Reads `about 12`, `5m 3s` or `1.5 KiB`.
fn amount(unit: &str, cell: &Value) -> Option<Value> {
    let Some(text) = cell.as_str() else { return Some(cell.clone()) };
    match unit {
        _ if matches!(text, "" | "-") => Some(Value::Null),
        "_ms" => text.split(' ').map(|part| units::read(unit, part)).sum::<Option<u64>>().map(Value::from),
        "_bytes" => {
            let (number, size) = text.split_once(' ')?;
            Some(((number.parse::<f64>().ok()? * units::read(unit, &format!("1{size}"))? as f64) as u64).into())
        }
        _ => text.trim_start_matches("about ").parse().ok().map(Value::Number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_ages_and_sizes_compare_as_numbers() {
        for (texts, name, numbers) in [
            (["1m 3s", "0s"], "x_ms", [63_000, 0]),
            (["1.5 KiB", "9 B"], "x_bytes", [1_536, 9]),
            (["about 12", "9"], "x", [12, 9]),
        ] {
            let found = comparable(&texts.map(|text| json!({ "x": text })), &(Column::Number("X"), "x"));
            assert_eq!(json!(found), json!([name, numbers]));
        }
    }
}
