// SPDX-License-Identifier: Apache-2.0
//! Splits lines of SQL into statements, at the semicolons outside of quotes and comments.
//!
//! Must not know: any further syntax. Source: "Lexical Structure" in PostgreSQL's manual.

use crate::outcome::CommandError;
use sql_api::worker::STATEMENT_BYTES_MAX;

/// The text behind the last whole statement.
#[derive(Default)]
pub struct Script {
    text: String,
    place: LexerState,
    /// The text holds more than spaces and comments.
    has_code: bool,
}

#[derive(Clone, Default, PartialEq, Eq)]
enum LexerState {
    #[default]
    Code,
    /// Inside a text or a name, which ends with `end`. In `E'…'`, a backslash escapes the next character.
    Quoted { end: String, has_escapes: bool },
    /// Inside this many nested comments.
    Comment(usize),
}

impl Script {
    /// Whether the next line begins a statement.
    pub fn is_blank(&self) -> bool {
        !self.has_code && self.place == LexerState::Code
    }

    /// Adds one line without its break, and returns the statements that the line completes.
    ///
    /// # Errors
    /// The unfinished statement is too long. The script forgets that statement.
    pub fn add(&mut self, line: &str) -> Result<Vec<String>, CommandError> {
        let mut statements = Vec::new();
        let mut rest = line;
        while !rest.is_empty() {
            if self.place == LexerState::Code && rest.starts_with(';') {
                statements.extend(std::mem::take(self).rest());
                rest = &rest[1..];
            } else {
                let (passed, behind) = rest.split_at(self.step(rest));
                // Comments before a statement count against no limit.
                if self.has_code {
                    self.text.push_str(passed);
                }
                rest = behind;
            }
        }
        if self.has_code {
            self.text.push('\n');
        }
        if self.text.len() > STATEMENT_BYTES_MAX {
            *self = Script::default();
            return Err(CommandError::usage(format!("a statement has at most {STATEMENT_BYTES_MAX} bytes")));
        }
        Ok(statements)
    }

    /// The last statement, which needs no semicolon.
    pub fn rest(self) -> Option<String> {
        self.has_code.then(|| self.text.trim_end().to_owned())
    }

    /// Passes the next token of `rest`, and returns its size in bytes.
    fn step(&mut self, rest: &str) -> usize {
        let size_of_letters = |count| rest.chars().take(count).map(char::len_utf8).sum::<usize>();
        let (place, bytes) = match &self.place {
            LexerState::Quoted { has_escapes: true, .. } if rest.starts_with('\\') || rest.starts_with("''") => {
                return size_of_letters(2);
            }
            LexerState::Quoted { end, .. } if rest.starts_with(end.as_str()) => (LexerState::Code, end.len()),
            LexerState::Comment(1) if rest.starts_with("*/") => (LexerState::Code, 2),
            LexerState::Comment(depth) if rest.starts_with("*/") => (LexerState::Comment(depth - 1), 2),
            LexerState::Comment(depth) if rest.starts_with("/*") => (LexerState::Comment(depth + 1), 2),
            LexerState::Quoted { .. } | LexerState::Comment(_) => return size_of_letters(1),
            LexerState::Code if rest.starts_with("--") => return rest.len(),
            LexerState::Code if rest.starts_with("/*") => (LexerState::Comment(1), 2),
            LexerState::Code if rest.starts_with(char::is_whitespace) => return size_of_letters(1),
            LexerState::Code => {
                self.has_code = true;
                token(rest)
            }
        };
        self.place = place;
        bytes
    }
}

/// The place behind the first token of `code`, and the token's size in bytes.
fn token(code: &str) -> (LexerState, usize) {
    let word_bytes = |text: &str, more: &str| {
        text.find(|letter: char| !letter.is_alphanumeric() && !more.contains(letter)).unwrap_or(text.len())
    };
    let quoted = |end: &str, has_escapes| LexerState::Quoted { end: end.to_owned(), has_escapes };
    if code.starts_with(['\'', '"', '`']) {
        return (quoted(&code[..1], false), 1);
    }
    if code.starts_with("E'") || code.starts_with("e'") {
        return (quoted("'", true), 2);
    }
    if let Some(tagged) = code.strip_prefix('$') {
        let tag_bytes = word_bytes(tagged, "_");
        return match tagged[tag_bytes..].starts_with('$') {
            true => (quoted(&code[..tag_bytes + 2], false), tag_bytes + 2),
            false => (LexerState::Code, 1),
        };
    }
    (LexerState::Code, word_bytes(code, "_$").max(code.chars().next().map_or(1, char::len_utf8)))
}
