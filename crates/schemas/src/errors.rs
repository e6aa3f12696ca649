// SPDX-License-Identifier: Apache-2.0
//! The errors of parsing a schema and of reading a payload.
//!
//! Owns: their text, and the path of a bad value.
//! Must not know: any format.

use std::fmt;

/// Why a text is no usable schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParseError {
    /// The text breaks the rules of its format.
    Malformed(String),
    /// The text names a type, an import or a `$ref` that no reference supplies.
    Unresolved(String),
    /// The schema passes a bound, or uses a feature whose work has no bound.
    TooComplex(String),
}

impl ParseError {
    /// Says where the error lies.
    pub(crate) fn within(mut self, place: &str) -> ParseError {
        let (ParseError::Malformed(text) | ParseError::Unresolved(text) | ParseError::TooComplex(text)) = &mut self;
        *text = format!("{}: {text}", Short(place));
        self
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ParseError::Malformed(text) | ParseError::Unresolved(text) | ParseError::TooComplex(text)) = self;
        formatter.write_str(text)
    }
}

impl std::error::Error for ParseError {}

/// Why a payload is no value of its schema. The text reads `items[2].price: REASON`, and has under 700 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid(Box<Fault>);

/// Lies in a box, so that the decoders' results fit into registers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fault {
    path: String,
    reason: String,
}

/// A longer path loses its start.
const PATH_BYTES_MAX: usize = 200;

impl Invalid {
    #[cold]
    pub(crate) fn new(reason: impl fmt::Display) -> Invalid {
        Invalid(Box::new(Fault { path: String::new(), reason: reason.to_string() }))
    }

    /// The path of the bad value, such as `items[2].price`. Empty for the outermost value.
    pub fn path(&self) -> &str {
        &self.0.path
    }

    pub fn reason(&self) -> &str {
        &self.0.reason
    }

    #[cold]
    pub(crate) fn in_field(self, name: &str) -> Invalid {
        self.inside(Short(name))
    }

    #[cold]
    pub(crate) fn in_item(self, index: usize) -> Invalid {
        self.inside(format_args!("[{index}]"))
    }

    fn inside(mut self, step: impl fmt::Display) -> Invalid {
        let path = &mut self.0.path;
        if path.len() <= PATH_BYTES_MAX {
            let dot = if path.is_empty() || path.starts_with('[') { "" } else { "." };
            *path = format!("{step}{dot}{path}");
        } else if !path.starts_with('…') {
            path.insert(0, '…');
        }
        self
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path() {
            "" => formatter.write_str(self.reason()),
            path => write!(formatter, "{path}: {}", self.reason()),
        }
    }
}

impl std::error::Error for Invalid {}

/// Shows at most 100 bytes of an unauthenticated client's text, without control characters.
pub(crate) struct Short<'a>(pub &'a str);

impl fmt::Display for Short<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.0.floor_char_boundary(100);
        let rest = if end < self.0.len() { "…" } else { "" };
        write!(formatter, "{}{rest}", self.0[..end].replace(char::is_control, " "))
    }
}
