// SPDX-License-Identifier: Apache-2.0
//! The arguments with which an exchange demands valid messages.
//!
//! Owns: their names and limits. Must not know: schemas, or whether a declaration or a policy gave the arguments.

use crate::wire::{Table, Value};
use kernel::api::check::{Check, KeyCheck, Rule};
use std::sync::Arc;

/// The subject for all messages.
const SUBJECT: &str = "x-schema-subject";
/// A table from patterns of routing keys to subjects.
const FILTERS: &str = "x-schema-filters";
const VALIDATION: &str = "x-schema-validation";

/// Every publish is compared with each filter, so a longer table is refused.
const FILTERS_MAX: usize = 64;

/// # Errors
/// A sentence about the first invalid argument.
pub(super) fn of(arguments: &Table) -> Result<Vec<KeyCheck>, String> {
    let is_full = match arguments.get(VALIDATION) {
        None => true,
        Some(Value::String(word)) if word == "full" => true,
        Some(Value::String(word)) if word == "id" => false,
        Some(_) => return Err("schema-validation is id or full".to_owned()),
    };
    let mut named: Vec<(String, Value)> = arguments.get(SUBJECT).map(|all| ("#".to_owned(), all)).into_iter().collect();
    match arguments.get(FILTERS) {
        None => {}
        Some(Value::Table(filters)) if filters.raw().count() <= FILTERS_MAX => {
            named.extend(filters.iter().map(|(filter, subject)| (filter.to_string(), subject)));
        }
        Some(_) => return Err(format!("schema-filters maps at most {FILTERS_MAX} routing patterns to subjects")),
    }
    let check = |(filter, subject): (String, Value)| {
        let subject = if let Value::String(subject) = &subject { str::from_utf8(subject).ok() } else { None };
        let subject =
            subject.filter(|name| (1..=255).contains(&name.len())).ok_or("a subject is text of 1 to 255 bytes")?;
        if filter.rsplit('.').skip(1).any(|word| word == "#") {
            return Err("in schema-filters, # stands only for the last words".to_owned());
        }
        let values = Some(Rule { subject: subject.into(), is_full });
        Ok(KeyCheck { filter: filter.into(), check: Arc::new(Check { values, keys: None }) })
    };
    named.into_iter().map(check).collect()
}
