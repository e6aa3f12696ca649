// SPDX-License-Identifier: Apache-2.0
//! Standard output: aligned columns for people, JSON for programs.
//!
//! Owns: the layout. A single result is one JSON document; a stream is one JSON object per line.

use crate::outcome::CommandError;
use serde::Serialize;
use std::io::{BufWriter, ErrorKind, IsTerminal, StdoutLock, Write};
use std::time::{Duration, Instant};
use unicode_width::UnicodeWidthStr;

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

    /// Prints a command's result as one JSON document.
    pub fn document(&mut self, value: &impl Serialize) -> Result<(), CommandError> {
        let text = serde_json::to_string_pretty(value).map_err(std::io::Error::from)?;
        self.result(&(text + "\n"))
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
        self.result(&texts.collect::<Vec<_>>().join("\n"))
    }

    /// A reader that has gone away ends a stream, but must not hide the exit code of a finished command.
    fn result(&mut self, text: &str) -> Result<(), CommandError> {
        match self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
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
/// would forge a table row. The marks that change the direction of text could disguise a name in the same way.
pub fn plain(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_control(letter) { out.extend(letter.escape_default()) } else { out.push(letter) }
    }
    out
}

/// Whether a terminal acts on the character instead of showing it.
pub fn is_control(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A column heading. Text aligns left, numbers align right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    Text(&'static str),
    Number(&'static str),
}

/// A text table with a heading row. Widths count the terminal's cells, of which a Chinese character takes two.
pub struct Table {
    /// Each heading, and whether its column aligns right.
    columns: Vec<(String, bool)>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(columns: &[Column]) -> Table {
        let heading = |column: &Column| match *column {
            Column::Text(name) => (name.to_owned(), false),
            Column::Number(name) => (name.to_owned(), true),
        };
        Table::headed(columns.iter().map(heading).collect())
    }

    /// Takes each heading, and whether its column holds numbers.
    pub fn headed(columns: Vec<(String, bool)>) -> Table {
        Table { columns, rows: Vec::new() }
    }

    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.add(cells.into_iter());
    }

    pub fn add(&mut self, cells: impl Iterator<Item = String>) {
        self.rows.push(cells.map(|cell| plain(&cell)).collect());
    }

    pub fn to_text(&self) -> String {
        self.continue_text(&mut Vec::new())
    }

    /// Returns the rows below earlier rows of these `widths`, which can grow. Without widths, the heading comes first.
    pub fn continue_text(&self, widths: &mut Vec<usize>) -> String {
        let has_heading = !widths.is_empty();
        let heading: Vec<String> = self.columns.iter().map(|(name, _)| name.clone()).collect();
        let width = |at: usize| {
            let rows = self.rows.iter().chain(std::iter::once(&heading));
            rows.filter_map(|row| row.get(at))
                .map(|cell| cell.width())
                .chain(widths.get(at).copied())
                .max()
                .unwrap_or(0)
        };
        *widths = (0..self.columns.len()).map(width).collect();
        let mut out = String::new();
        for row in std::iter::once(&heading).chain(&self.rows).skip(usize::from(has_heading)) {
            let mut line = String::new();
            for ((cell, (_, is_number)), width) in row.iter().zip(&self.columns).zip(&*widths) {
                let padding = " ".repeat(width - cell.width());
                match is_number {
                    false => line.extend([cell, &padding, "  "]),
                    true => line.extend([&padding, cell, "  "]),
                }
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}

/// Returns aligned lines of a label and a value, without the lines whose value is empty.
pub fn details(lines: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let lines: Vec<_> = lines.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    let width = lines.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    lines.iter().map(|(label, value)| format!("{label:width$}  {}\n", plain(value))).collect()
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
            tell_inline!("\r{text:<length$}", length = self.length);
            self.length = text.chars().count();
        }
    }

    /// Erases the line.
    pub fn end(&mut self) {
        if std::mem::take(&mut self.length) > 0 {
            tell_inline!("\r\x1b[K");
        }
    }
}

/// `3 expired, 1 overflow`. Empty without counts.
pub fn reasons<'a>(counts: impl IntoIterator<Item = (&'a String, u64)>) -> String {
    counts.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect::<Vec<_>>().join(", ")
}

/// A time span in its two largest units: `42s`, `5m 3s`, `2d 7h`.
pub fn age(span_ms: u64) -> String {
    let seconds = span_ms / 1000;
    match (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m {seconds}s"),
        (0, hours, minutes, _) => format!("{hours}h {minutes}m"),
        (days, hours, ..) => format!("{days}d {hours}h"),
    }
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
    fn a_name_cannot_reverse_the_text_behind_it() {
        assert_eq!(details([("queue", "a\u{202e}b".to_owned()), ("policy", String::new())]), "queue  a\\u{202e}b\n");
    }

    #[test]
    fn wide_and_combining_characters_keep_the_columns_aligned() {
        let mut table = Table::new(&[Column::Text("NAME"), Column::Number("READY")]);
        table.row(["订单队列".into(), "1".into()]);
        table.row(["cafe\u{301}".into(), "2".into()]);
        assert_eq!(table.to_text(), "NAME      READY\n订单队列      1\ncafe\u{301}          2\n");
    }

    #[test]
    fn an_age_has_at_most_two_units() {
        assert_eq!([999, 61_000, 3_660_000, 90_061_000].map(age), ["0s", "1m 1s", "1h 1m", "1d 1h"]);
    }

    #[test]
    fn columns_are_aligned_and_no_line_ends_in_spaces() {
        let mut table = Table::new(&[Column::Text("TOPIC"), Column::Number("END"), Column::Text("NOTE")]);
        table.row(["a".into(), "1".into(), String::new()]);
        table.row(["long name".into(), "12345".into(), "x".into()]);
        assert_eq!(table.to_text(), "TOPIC        END  NOTE\na              1\nlong name  12345  x\n");
    }
}
