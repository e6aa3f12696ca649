// SPDX-License-Identifier: Apache-2.0
//! Standard output: aligned columns for people, JSON for programs.
//!
//! Owns: the layout. A single result is one JSON document; a stream is one JSON object per line.

use super::outcome::CommandError;
use serde::Serialize;
use std::io::{BufWriter, IsTerminal, StdoutLock, Write};
use std::time::{Duration, Instant};

const BUFFER_BYTES: usize = 256 * 1024;

/// Standard output, buffered.
pub struct Output {
    json: bool,
    out: BufWriter<StdoutLock<'static>>,
}

impl Output {
    pub fn new(json: bool) -> Output {
        Output { json, out: BufWriter::with_capacity(BUFFER_BYTES, std::io::stdout().lock()) }
    }

    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints a command's result as one JSON document.
    pub fn document(&mut self, value: &impl Serialize) -> Result<(), CommandError> {
        serde_json::to_writer_pretty(&mut self.out, value).map_err(std::io::Error::from)?;
        self.out.write_all(b"\n")?;
        self.flush()
    }

    /// Prints `value` in JSON mode, otherwise `texts` separated by blank lines.
    pub fn document_or_texts(
        &mut self,
        value: &impl Serialize,
        texts: impl Iterator<Item = String>,
    ) -> Result<(), CommandError> {
        if self.json {
            return self.document(value);
        }
        for (at, text) in texts.enumerate() {
            if at > 0 {
                self.text("\n")?;
            }
            self.text(&text)?;
        }
        self.flush()
    }

    /// Prints one JSON line of a stream.
    pub fn line(&mut self, value: &impl Serialize) -> Result<(), CommandError> {
        serde_json::to_writer(&mut self.out, value).map_err(std::io::Error::from)?;
        Ok(self.out.write_all(b"\n")?)
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        Ok(self.out.write_all(bytes)?)
    }

    pub fn text(&mut self, text: &str) -> Result<(), CommandError> {
        self.bytes(text.as_bytes())
    }

    pub fn flush(&mut self) -> Result<(), CommandError> {
        Ok(self.out.flush()?)
    }
}

/// Escapes control characters in untrusted text, such as a group name. A terminal would interpret them, and a newline
/// would forge a table row.
pub fn plain(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() { out.extend(letter.escape_default()) } else { out.push(letter) }
    }
    out
}

/// A column heading. Text aligns left, numbers align right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    Text(&'static str),
    Number(&'static str),
}

/// A text table with a heading row.
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(columns: &[Column]) -> Table {
        Table { columns: columns.to_vec(), rows: Vec::new() }
    }

    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.add(cells.into_iter());
    }

    pub fn add(&mut self, cells: impl Iterator<Item = String>) {
        self.rows.push(cells.map(|cell| plain(&cell)).collect());
    }

    pub fn to_text(&self) -> String {
        let names = || {
            self.columns.iter().map(|column| match column {
                Column::Text(name) | Column::Number(name) => (*name).to_owned(),
            })
        };
        let heading: Vec<String> = names().collect();
        let width = |at: usize| {
            let rows = self.rows.iter().chain(std::iter::once(&heading));
            rows.filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        let mut out = String::new();
        for row in std::iter::once(&heading).chain(&self.rows) {
            let mut line = String::new();
            for ((cell, column), width) in row.iter().zip(&self.columns).zip(&widths) {
                if !line.is_empty() {
                    line.push_str("  ");
                }
                match column {
                    Column::Text(_) => line.push_str(&format!("{cell:<width$}")),
                    Column::Number(_) => line.push_str(&format!("{cell:>width$}")),
                }
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}

/// A progress line on standard error, redrawn in place. Only a terminal shows the line.
pub struct Progress {
    shown: bool,
    next: Instant,
    length: usize,
}

impl Progress {
    const EVERY_MS: u64 = 500;

    /// Pass `false` if other input or output uses the terminal.
    pub fn new(wanted: bool) -> Progress {
        let shown = wanted && std::io::stderr().is_terminal();
        Progress { shown, next: Instant::now() + Duration::from_millis(Progress::EVERY_MS), length: 0 }
    }

    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if self.shown && Instant::now() >= self.next {
            self.next = Instant::now() + Duration::from_millis(Progress::EVERY_MS);
            let text = text();
            eprint!("\r{text:<length$}", length = self.length);
            self.length = text.chars().count();
        }
    }

    /// Erases the line.
    pub fn end(&mut self) {
        if std::mem::take(&mut self.length) > 0 {
            eprint!("\r\x1b[K");
        }
    }
}

/// `1 partition`, `3 partitions`.
pub fn counted(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_names_are_escaped() {
        let mut table = Table::new(&[Column::Text("GROUP"), Column::Text("STATE")]);
        table.row(["a\x1b[2Jb\nc\u{9b}ä".into(), "Empty".into()]);
        assert_eq!(table.to_text(), "GROUP                  STATE\na\\u{1b}[2Jb\\nc\\u{9b}ä  Empty\n");
    }

    #[test]
    fn columns_are_aligned_and_no_line_ends_in_spaces() {
        let mut table = Table::new(&[Column::Text("TOPIC"), Column::Number("END"), Column::Text("NOTE")]);
        table.row(["a".into(), "1".into(), String::new()]);
        table.row(["long name".into(), "12345".into(), "x".into()]);
        assert_eq!(table.to_text(), "TOPIC        END  NOTE\na              1\nlong name  12345  x\n");
    }
}
