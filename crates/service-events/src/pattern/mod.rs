// SPDX-License-Identifier: Apache-2.0
//! Event patterns in EventBridge's language.
//!
//! ```json
//! { "type": ["order.paid"], "data": { "total": [{ "numeric": [">", 100] }] } }
//! ```
//! Owns: the language, and the bound on the work of one match. Must not know: triggers, or where events come from.
//! Invariants:
//! - Every named field must pass one of its comparisons. A field that is an array passes if one element does.
//! - The fields below an array of objects must pass in the same element.
//! - A match takes at most [`STEPS_MAX`] steps. `$or` is never multiplied out, so no pattern grows beyond its text.
//!
//! Source: Amazon EventBridge User Guide, "Event pattern syntax" and "Comparison operators".

mod comparison;
mod index;
mod parse;
#[cfg(test)]
mod tests;

pub use index::{Index, Matching};
pub use parse::{PATTERN_BYTES_MAX, PatternError};

use crate::event::Event;
use crate::fields::{Field, NESTING_MAX, VALUES_MAX};
use comparison::Comparison;
use model::content_encoding::DECODED_BYTES_MAX;
use std::collections::BTreeMap;
use std::fmt;

/// A match that needs more steps is [`Undecided::TooCostly`]. A step visits one value, or 64 bytes of a text.
pub const STEPS_MAX: u64 = 262_144;

/// A parsed pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(Node);

/// The demands on one field.
#[derive(Clone, Debug, Default, PartialEq)]
struct Node {
    /// The field's value must pass one comparison of each list.
    comparisons: Vec<Vec<Comparison>>,
    members: BTreeMap<String, Node>,
    /// One list for each `$or`. The members of one alternative must match.
    alternatives: Vec<Vec<Node>>,
}

/// The reason why a pattern could not be compared with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecided {
    BadValue,
    TooComplex,
    TooCostly,
    /// The data has a content encoding that the broker cannot undo.
    Encoded,
    /// The data names a schema by which the broker cannot read it.
    Schema,
}

/// The object in which a node's members are looked up.
#[derive(Clone, Copy)]
enum Scope<'e, 'a> {
    Event(&'e Event<'a>),
    Field(Option<&'e Field<'a>>),
}

/// The steps of one match.
#[derive(Default)]
struct Steps(u64);

impl Pattern {
    /// Parses the JSON text of a pattern. `{}` matches every event.
    ///
    /// # Errors
    /// The text is longer than [`PATTERN_BYTES_MAX`], or is no pattern. The error names the field.
    pub fn parse(text: &str) -> Result<Pattern, PatternError> {
        parse::pattern(text).map(Pattern)
    }

    /// Compares the pattern with an event.
    ///
    /// # Errors
    /// The pattern names data that is unreadable, or the match needs more than [`STEPS_MAX`] steps.
    pub fn matches(&self, event: &Event<'_>) -> Result<bool, Undecided> {
        self.0.matches_members(Scope::Event(event), &mut Steps::default())
    }
}

impl Undecided {
    /// True for the text of any variant. Dead letters store these texts, so a former text must stay known here.
    pub(crate) fn is_described_by(text: &[u8]) -> bool {
        let next = |why: &Undecided| match why {
            Undecided::BadValue => Some(Undecided::TooComplex),
            Undecided::TooComplex => Some(Undecided::TooCostly),
            Undecided::TooCostly => Some(Undecided::Encoded),
            Undecided::Encoded => Some(Undecided::Schema),
            Undecided::Schema => None,
        };
        std::iter::successors(Some(Undecided::BadValue), next).any(|why| why.to_string().as_bytes() == text)
    }
}

impl Node {
    fn matches(&self, field: Option<&Field<'_>>, steps: &mut Steps) -> Result<bool, Undecided> {
        let has_members = !self.members.is_empty() || !self.alternatives.is_empty();
        Ok(all(&self.comparisons, |list| passes(list, field, steps))?
            && (!has_members || self.matches_an_element(field, steps)?))
    }

    /// The recursion is as deep as the event's arrays, which [`NESTING_MAX`] bounds.
    fn matches_an_element(&self, field: Option<&Field<'_>>, steps: &mut Steps) -> Result<bool, Undecided> {
        steps.take(1)?;
        match field {
            Some(Field::List(items)) if !items.is_empty() => {
                any(items, |item| self.matches_an_element(Some(item), steps))
            }
            _ => self.matches_members(Scope::Field(field), steps),
        }
    }

    fn matches_members(&self, scope: Scope<'_, '_>, steps: &mut Steps) -> Result<bool, Undecided> {
        steps.take(1)?;
        let matches_member = |(name, node): (&String, &Node)| {
            let field = match scope {
                Scope::Event(event) => event.field(name)?,
                Scope::Field(object) => object.and_then(|object| object.get(name)),
            };
            node.matches(field, steps)
        };
        Ok(all(&self.members, matches_member)?
            && all(&self.alternatives, |nodes| any(nodes, |node| node.matches_members(scope, steps)))?)
    }
}

/// Whether a field passes one of the comparisons.
fn passes(list: &[Comparison], field: Option<&Field<'_>>, steps: &mut Steps) -> Result<bool, Undecided> {
    let mut has_value = false;
    let passed = any_value(field, steps, &mut |value, steps| {
        has_value = true;
        any(list, |comparison| steps.take(comparison.steps(value)).map(|()| comparison.accepts(value)))
    })?;
    steps.take(list.len() as u64)?;
    Ok(passed || !has_value && list.contains(&Comparison::Exists(false)))
}

/// Visits a field's value, or the values in its arrays, until one is accepted. An object is no value.
fn any_value(
    field: Option<&Field<'_>>,
    steps: &mut Steps,
    accepts: &mut dyn FnMut(&Field<'_>, &mut Steps) -> Result<bool, Undecided>,
) -> Result<bool, Undecided> {
    steps.take(1)?;
    match field {
        None | Some(Field::Object(_)) => Ok(false),
        Some(Field::List(items)) => any(items, |item| any_value(Some(item), steps, accepts)),
        Some(value) => accepts(value, steps),
    }
}

/// Like [`Iterator::any`]. An undecided item leaves the result undecided only if no other item passes.
fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool, Undecided>,
) -> Result<bool, Undecided> {
    let mut outcome = Ok(false);
    for item in items {
        match test(item) {
            Ok(false) => {}
            unreadable @ Err(Undecided::BadValue | Undecided::TooComplex | Undecided::Encoded | Undecided::Schema) => {
                outcome = unreadable
            }
            last @ (Ok(true) | Err(Undecided::TooCostly)) => return last,
        }
    }
    outcome
}

/// Like [`Iterator::all`]. An undecided item leaves the result undecided only if no other item fails.
fn all<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool, Undecided>,
) -> Result<bool, Undecided> {
    any(items, |item| test(item).map(|passed| !passed)).map(|failed| !failed)
}

impl Steps {
    fn take(&mut self, count: u64) -> Result<(), Undecided> {
        self.0 = self.0.saturating_add(count);
        if self.0 > STEPS_MAX { Err(Undecided::TooCostly) } else { Ok(()) }
    }
}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Undecided::BadValue => f.write_str("the event's data has a number beyond 1e308, or text that is no UTF-8"),
            Undecided::TooComplex => {
                write!(f, "the event's data has more than {VALUES_MAX} values, or more than {NESTING_MAX} levels")
            }
            Undecided::TooCostly => write!(f, "the pattern needs more than {STEPS_MAX} steps for this event"),
            Undecided::Schema => {
                f.write_str("the event's data names a schema that is unknown, or that it does not fit")
            }
            Undecided::Encoded => write!(
                f,
                "the event's data has a content encoding, and is no valid gzip, zstd or lz4 of at most \
                 {DECODED_BYTES_MAX} bytes"
            ),
        }
    }
}

impl std::error::Error for Undecided {}
