// SPDX-License-Identifier: Apache-2.0
//! Prints the pages of one result as a table, as JSON lines or as CSV.
//!
//! Invariant: no cell and no name can steer a terminal. Only CSV into a file or a pipe keeps every character as is.

use crate::outcome::CommandError;
use crate::terminal::output::{Output, Table, is_control, plain};
use ops::admin::queries::SqlPage;
use ops::text::counted;
use ops::text::sql::{cell, csv_line, is_number};
use serde_json::Value;
use sql_api::query::Column;
use std::io::IsTerminal;

/// A table's widths depend on all its rows. A longer result becomes several tables, so memory stays bounded.
const TABLE_BYTES_MAX: usize = 4 << 20;
/// A table cuts a longer cell, because every row takes the width of the widest one.
const CELL_CHARS_MAX: usize = 200;
const LAST_CELL_CHARS_MAX: usize = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Table,
    Json,
    Csv,
}

pub struct Printer {
    format: Format,
    output: Output,
    has_heading: bool,
    row_count: u64,
    /// The rows of the table that wait for their widths, and their size.
    waiting: Vec<Vec<String>>,
    waiting_bytes: usize,
    has_cut: bool,
    /// The widths of the columns that a subscription has printed so far.
    widths: Vec<usize>,
}

impl Printer {
    pub fn new(format: Format) -> Printer {
        let output = Output::new(false);
        let waiting = Vec::new();
        Printer {
            format,
            output,
            has_heading: false,
            row_count: 0,
            waiting,
            waiting_bytes: 0,
            has_cut: false,
            widths: Vec::new(),
        }
    }

    pub fn print(&mut self, page: &SqlPage) -> Result<(), CommandError> {
        for notice in &page.notices {
            tell!("notice: {}", plain(notice));
        }
        self.row_count += page.rows.len() as u64;
        if let Some(columns) = &page.columns {
            match self.format {
                Format::Table => self.table(columns, page)?,
                Format::Json => page.rows.iter().try_for_each(|row| self.output.text(&json_line(columns, row)))?,
                Format::Csv => self.csv(columns, &page.rows)?,
            }
        }
        self.output.flush()?;
        match (&page.tag, &page.columns, self.format) {
            (Some(tag), None, _) => tell!("{}", plain(tag)),
            (Some(_), Some(_), Format::Table) => {
                let note = if self.has_cut { "; --json and --csv show long values whole" } else { "" };
                tell!("({}{note})", counted(self.row_count, "row"));
            }
            _ => {}
        }
        if page.tag.is_some() && page.progress.bad_records > 0 {
            let count = counted(page.progress.bad_records, "record");
            tell!("warning: {count} did not fit the columns, which are NULL there; the column _error says why");
        }
        Ok(())
    }

    fn table(&mut self, columns: &[Column], page: &SqlPage) -> Result<(), CommandError> {
        for row in &page.rows {
            let mut cells: Vec<String> = row.iter().map(|value| cell(value).unwrap_or_else(|| "NULL".into())).collect();
            // The last column widens no other column, and may hold the lines of a plan. As in psql, `+` marks a break.
            let last = cells.pop().unwrap_or_default();
            cells.iter_mut().for_each(|text| self.cut(text, CELL_CHARS_MAX));
            let mut lines = last.split('\n').peekable();
            while let Some(line) = lines.next() {
                let mut line = line.to_owned();
                self.cut(&mut line, LAST_CELL_CHARS_MAX);
                line += if lines.peek().is_some() { " +" } else { "" };
                let shown: Vec<String> = cells.iter_mut().map(std::mem::take).chain([line]).collect();
                self.waiting_bytes += shown.iter().map(|text| size_of::<String>() + text.len()).sum::<usize>();
                self.waiting.push(shown);
            }
        }
        let is_due = page.subscribed || page.next_page.is_none() || self.waiting_bytes >= TABLE_BYTES_MAX;
        let lacks_heading = page.tag.is_some() && !self.has_heading;
        if !is_due || (self.waiting.is_empty() && !lacks_heading) {
            return Ok(());
        }
        let mut table = Table::headed(columns.iter().map(|column| (plain(&column.name), is_number(column))).collect());
        self.waiting.drain(..).for_each(|cells| table.add(cells.into_iter()));
        (self.waiting_bytes, self.has_heading) = (0, true);
        self.output.text(&if page.subscribed { table.continue_text(&mut self.widths) } else { table.to_text() })
    }

    fn cut(&mut self, text: &mut String, chars_max: usize) {
        if let Some((at, _)) = text.char_indices().nth(chars_max) {
            text.replace_range(at.., "…");
            self.has_cut = true;
        }
    }

    fn csv(&mut self, columns: &[Column], rows: &[Vec<Value>]) -> Result<(), CommandError> {
        let is_terminal = std::io::stdout().is_terminal();
        let safe = |cell: Option<String>| if is_terminal { cell.as_deref().map(plain) } else { cell };
        if !std::mem::replace(&mut self.has_heading, true) {
            self.output.text(&csv_line(columns.iter().map(|column| safe(Some(column.name.clone())))))?;
        }
        rows.iter().try_for_each(|row| self.output.text(&csv_line(row.iter().map(cell).map(safe))))
    }
}

/// Keeps the order of the columns. JSON itself escapes only the first 32 control characters.
fn json_line(columns: &[Column], row: &[Value]) -> String {
    let field = |(column, value): (&Column, &Value)| format!("{}:{value}", Value::from(column.name.as_str()));
    let mut line = String::from("{");
    for letter in columns.iter().zip(row).map(field).collect::<Vec<_>>().join(",").chars() {
        if is_control(letter) { line.push_str(&format!("\\u{:04x}", u32::from(letter))) } else { line.push(letter) }
    }
    line + "}\n"
}
