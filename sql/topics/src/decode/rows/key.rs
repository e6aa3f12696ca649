// SPDX-License-Identifier: Apache-2.0
//! Completes the primary key of the last row from another value, such as the record's key.
//!
//! Invariant: only the key's columns that the body left NULL change. A key may state a NULL, but may not lack a column.

use super::{ROOT, Rows, Shape};
use crate::decode::json;
use schemas::{Scalar, Type, Visitor};
use serde_json::value::RawValue;

impl Rows {
    pub fn has_primary_key(&self) -> bool {
        !self.key.is_empty()
    }

    #[inline]
    pub fn lacks_key(&self) -> bool {
        self.key.iter().any(|at| self.is_null(*at))
    }

    /// True if the last row has a key, and the row before has another key.
    pub fn has_key_changed(&self) -> bool {
        let differs = |at: &usize| matches!(&self.columns[*at].shape, Shape::Plain(cells) if cells.last_two_differ());
        !self.lacks_key() && self.key.iter().any(differs)
    }

    /// `walk` gives an object with the key's fields, or the value of a key with one column.
    pub fn fill_key(&mut self, walk: impl FnOnce(&mut Rows) -> Result<(), String>) -> Result<(), String> {
        let was_valid = self.columns[ROOT].is_valid.pop();
        let count = self.columns[ROOT].is_valid.len();
        let lacking: Vec<usize> = self.key.iter().copied().filter(|at| self.is_null(*at)).collect();
        lacking.iter().for_each(|at| self.truncate(*at, count));
        let body_error = self.error.take();
        let converts = std::mem::replace(&mut self.converts, true);
        self.is_in_key = true;
        self.keyed = lacking[0];
        let walked = walk(self);
        self.is_in_key = false;
        self.converts = converts;
        self.open.clear();
        let missing = lacking.iter().map(|at| &self.columns[*at]).find(|column| column.is_valid.len() == count);
        let missing = missing.map(|column| format!("it has no field {}", column.path));
        let error = walked.err().or(std::mem::replace(&mut self.error, body_error)).or(missing);
        if error.is_some() {
            for at in lacking {
                self.truncate(at, count);
                self.push_null(at);
            }
        }
        self.columns[ROOT].is_valid.extend(was_valid);
        error.map_or(Ok(()), Err)
    }

    /// Gives the events of a key that names no schema: JSON, or the plain text that a sink writes for one column.
    pub fn visit_key(&mut self, key: &[u8]) -> Result<(), String> {
        if self.key.len() == 1 && self.columns[self.keyed].kind == Type::Bytes && !key.starts_with(b"{\"") {
            self.put(self.keyed, Scalar::Bytes(key));
            return Ok(());
        }
        let text = str::from_utf8(key).map_err(|_| "it is no text")?;
        if (text.starts_with('{') || text.starts_with('"') && self.key.len() == 1)
            && serde_json::from_str::<&RawValue>(text).is_ok()
        {
            return json::visit(self, key);
        }
        let is_one_text = self.key.len() == 1 && self.columns[self.keyed].kind == Type::Text;
        if text.starts_with('[')
            && !is_one_text
            && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(text)
            && items.len() == self.key.len()
        {
            for (item, at) in items.into_iter().zip(self.key.clone()) {
                if self.columns[at].is_valid.len() == self.columns[ROOT].is_valid.len() {
                    self.keyed = at;
                    json::visit(self, item.get().as_bytes())?;
                }
            }
            return Ok(());
        }
        // Connect's `StringConverter` prints a struct without any escapes.
        if self.key.len() > 1 || text.starts_with("Struct{") {
            return Err("it is no JSON object or array with the key's columns".to_owned());
        }
        // A sink writes NULL as `\N`, and puts one more backslash before a text that looks like that.
        match text.strip_prefix('\\').filter(|rest| rest.trim_start_matches('\\') == "N") {
            Some("N") => self.scalar(Scalar::Null),
            unescaped => self.put(self.keyed, Scalar::Text(unescaped.unwrap_or(text))),
        }
        Ok(())
    }
}
