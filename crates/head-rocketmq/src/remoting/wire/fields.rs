// SPDX-License-Identifier: Apache-2.0
//! A header's `extFields`. All names and values share one text, so a header costs two allocations.

use crate::errors::Error;
use std::fmt::{self, Display, Write};
use std::str::FromStr;

/// A header with more fields is malformed. A signed pull has about twenty.
pub(super) const FIELDS_MAX: usize = 128;
/// Room for the fields that answer a send or a pull.
const RESPONSE_BYTES: usize = 128;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Fields {
    pub(super) text: String,
    /// The start of the name, the start of the value, and the end of the value.
    pub(super) spans: Vec<[usize; 3]>,
}

impl Fields {
    pub(super) fn with_spare_capacity(bytes: usize) -> Fields {
        Fields { text: String::with_capacity(bytes), spans: Vec::with_capacity(16) }
    }

    pub fn push(&mut self, name: &str, value: impl Display) {
        if self.spans.capacity() == 0 {
            *self = Fields::with_spare_capacity(RESPONSE_BYTES);
        }
        let start = self.text.len();
        self.text.push_str(name);
        append(&mut self.text, value);
        self.spans.push([start, start + name.len(), self.text.len()]);
    }

    pub fn clear(&mut self) {
        self.text.clear();
        self.spans.clear();
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.spans.iter().map(|&[name, value, end]| (&self.text[name..value], &self.text[value..end]))
    }

    /// An empty value counts as missing, because some clients write every field.
    pub fn get(&self, name: &str) -> Option<&str> {
        let text = self.text.as_bytes();
        let [_, value, end] = *self.spans.iter().find(|span| &text[span[0]..span[1]] == name.as_bytes())?;
        (value < end).then(|| &self.text[value..end])
    }

    pub fn text(&self, name: &str) -> Result<&str, Error> {
        self.get(name).ok_or_else(|| missing(name))
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<T, Error> {
        self.optional(name)?.ok_or_else(|| missing(name))
    }

    pub fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        let illegal = |_| Error::Invalid(format!("the custom field <{name}> is illegal"));
        self.get(name).map(|text| text.parse().map_err(illegal)).transpose()
    }

    /// The C++ client writes a boolean as a digit.
    pub fn is_true(&self, name: &str) -> bool {
        matches!(self.get(name), Some("true" | "1"))
    }

    pub fn held_bytes(&self) -> usize {
        self.text.capacity() + self.spans.capacity() * size_of::<[usize; 3]>()
    }
}

impl fmt::Debug for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().filter(|(name, _)| !matches!(*name, "Signature" | "SecurityToken"))).finish()
    }
}

pub(super) fn append(text: &mut String, value: impl Display) {
    write!(text, "{value}").expect("a string accepts every write");
}

fn missing(name: &str) -> Error {
    Error::Invalid(format!("the custom field <{name}> is null"))
}
