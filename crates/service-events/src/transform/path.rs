// SPDX-License-Identifier: Apache-2.0
//! The part of JSONPath that names one value: `$`, `.name`, `['name']` and `[index]`.
//!
//! Invariant: a found value keeps its text, so long numbers and the order of members survive.

use super::TransformError;
use crate::fields::{DEPTH_MAX, Name};
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Path(Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Member(String),
    Element(usize),
}

impl Path {
    pub(super) const ROOT: Path = Path(Vec::new());

    pub(super) fn parse(text: &str) -> Result<Path, TransformError> {
        let wrong = || TransformError::BadPath(text.to_owned());
        let mut rest = text.strip_prefix('$').ok_or_else(wrong)?;
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, after) = first_step(rest).filter(|_| steps.len() < DEPTH_MAX).ok_or_else(wrong)?;
            steps.push(step);
            rest = after;
        }
        Ok(Path(steps))
    }

    pub(super) fn starts_at_data(&self) -> bool {
        matches!(self.0.first(), Some(Step::Member(name)) if name == "data")
    }

    /// Returns the JSON text of the value, if the value exists. Each step takes its object's size from `bytes_left`.
    pub(super) fn find<'j>(
        &self,
        mut json: &'j str,
        bytes_left: &mut usize,
    ) -> Result<Option<&'j str>, TransformError> {
        for step in &self.0 {
            *bytes_left = bytes_left.checked_sub(json.len()).ok_or(TransformError::TooCostly)?;
            // A value of another kind fails the visit, and has no such member.
            match serde_json::Deserializer::from_str(json).deserialize_any(step) {
                Ok(Some(found)) => json = found.get(),
                Ok(None) | Err(_) => return Ok(None),
            }
        }
        Ok(Some(json))
    }
}

fn first_step(text: &str) -> Option<(Step, &str)> {
    if let Some(rest) = text.strip_prefix('.') {
        let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
        return (!name.is_empty() && name != "*").then(|| (Step::Member(name.to_owned()), rest));
    }
    if let Some(rest) = text.strip_prefix("['") {
        return rest.split_once("']").map(|(name, rest)| (Step::Member(name.to_owned()), rest));
    }
    let (digits, rest) = text.strip_prefix('[')?.split_once(']')?;
    Some((Step::Element(digits.parse().ok()?), rest))
}

impl<'j> Visitor<'j> for &Step {
    type Value = Option<&'j RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((Name(name), value)) = members.next_entry()? {
            if matches!(self, Step::Member(wanted) if *wanted == name) {
                found = Some(value);
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let Step::Element(index) = *self else { return Ok(None) };
        for _ in 0..index {
            if items.next_element::<IgnoredAny>()?.is_none() {
                return Ok(None);
            }
        }
        let found = items.next_element()?;
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(found)
    }
}
