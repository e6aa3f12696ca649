// SPDX-License-Identifier: Apache-2.0
//! The named values of a query or of a submitted form.

use ops::admin::{AdminError, Result};
use ops::text::query;

/// A query or a form with more fields is refused.
const FIELDS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub struct Fields(pub(crate) Vec<(String, String)>);

impl Fields {
    /// Parses `name=value&name=value`.
    ///
    /// # Errors
    /// `Invalid` for a bad encoding or too many fields.
    pub fn read(text: &str) -> Result<Fields> {
        if text.split('&').nth(FIELDS_MAX).is_some() {
            return Err(AdminError::invalid(format!("a request has at most {FIELDS_MAX} fields")));
        }
        query::all(text).map(Fields).map_err(AdminError::invalid)
    }

    /// An absent field reads as empty.
    pub fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}
