// SPDX-License-Identifier: Apache-2.0
//! Reads the JSON text of a pattern.
//!
//! Owns: the syntax, and the words of each refusal. Must not know: events.

use super::Node;
use super::comparison::{Comparison, folded};
use crate::fields::DEPTH_MAX;
use serde_json::{Map, Value};
use std::fmt;
use std::ops::Bound;

/// A longer pattern is refused. EventBridge has the same limit.
pub const PATTERN_BYTES_MAX: usize = 4096;
const OPERATORS: &str = "prefix, suffix, wildcard, equals-ignore-case, anything-but, numeric, cidr and exists";

/// The reason why a text is no pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PatternError {
    TooLong,
    /// The parser's words, with line and column.
    NotJson(String),
    /// `field` is the dotted path, and is empty for the pattern as a whole.
    Invalid {
        field: String,
        reason: String,
    },
}

pub(super) fn pattern(text: &str) -> Result<Node, PatternError> {
    if text.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::TooLong);
    }
    let json: Value = serde_json::from_str(text).map_err(|error| PatternError::NotJson(error.to_string()))?;
    let object = json.as_object().ok_or_else(|| invalid(&[], "a pattern is a JSON object"))?;
    let mut root = Node::default();
    add_members(&mut root, object, &[])?;
    Ok(root)
}

/// The JSON parser bounds this recursion at 128 levels.
fn add_members(node: &mut Node, object: &Map<String, Value>, path: &[&str]) -> Result<(), PatternError> {
    for (name, value) in object {
        if name == "$or" {
            node.alternatives.push(alternatives(value, path)?);
            continue;
        }
        let path: Vec<&str> = path.iter().copied().chain(name.split('.')).take(DEPTH_MAX + 1).collect();
        if path.len() > DEPTH_MAX {
            return Err(invalid(&path, format!("a field lies at most {DEPTH_MAX} levels deep")));
        }
        let member = name.split('.').fold(&mut *node, |node, name| node.members.entry(name.to_owned()).or_default());
        match value {
            Value::Object(inner) if !inner.is_empty() => add_members(member, inner, &path)?,
            Value::Array(list) if !list.is_empty() => {
                let list: Result<_, _> = list.iter().map(comparison).collect();
                member.comparisons.push(list.map_err(|reason| invalid(&path, reason))?);
            }
            Value::Object(_) | Value::Array(_) => return Err(invalid(&path, format!("{value} would never match"))),
            _ => return Err(invalid(&path, format!("values stand in an array: write [{value}]"))),
        }
    }
    Ok(())
}

fn alternatives(value: &Value, path: &[&str]) -> Result<Vec<Node>, PatternError> {
    let wrong = || invalid(path, "$or takes an array of at least two patterns, each with a field");
    let alternative = |value: &Value| {
        let object = value.as_object().filter(|object| !object.is_empty());
        let mut node = Node::default();
        add_members(&mut node, object.ok_or_else(wrong)?, path).map(|()| node)
    };
    value.as_array().filter(|list| list.len() >= 2).ok_or_else(wrong)?.iter().map(alternative).collect()
}

fn comparison(value: &Value) -> Result<Comparison, String> {
    Ok(match value {
        Value::Null => Comparison::Null,
        Value::Bool(value) => Comparison::Bool(*value),
        Value::Number(number) => Comparison::Number(number.clone()),
        Value::String(text) => Comparison::Text(text.clone()),
        Value::Array(_) => return Err("an array of values holds no further array".to_owned()),
        Value::Object(_) => {
            let (name, argument) = only_member(value).ok_or("each operator stands in an object of its own")?;
            operator(name, argument)?
        }
    })
}

fn operator(name: &str, argument: &Value) -> Result<Comparison, String> {
    let text = || argument.as_str().ok_or_else(|| format!("{name} takes a string"));
    let without_case = match only_member(argument) {
        Some(("equals-ignore-case", Value::String(text))) => Some(folded(text).collect()),
        _ => None,
    };
    Ok(match (name, without_case) {
        ("prefix", Some(characters)) => Comparison::PrefixWithoutCase(characters),
        ("suffix", Some(characters)) => Comparison::SuffixWithoutCase(characters),
        ("prefix", None) => Comparison::Prefix(text()?.to_owned()),
        ("suffix", None) => Comparison::Suffix(text()?.to_owned()),
        ("equals-ignore-case", _) => Comparison::TextWithoutCase(folded(text()?).collect()),
        ("wildcard", _) => Comparison::Wildcard(wildcard(text()?)?),
        ("cidr", _) => Comparison::Network(text()?.parse().map_err(|_| "cidr takes a range such as 10.0.0.0/8")?),
        ("exists", _) => Comparison::Exists(argument.as_bool().ok_or("exists takes true or false")?),
        ("numeric", _) => range(argument).ok_or(r#"numeric takes ["=", 5], [">", 0] or [">", 0, "<=", 5]"#)?,
        ("anything-but", _) => Comparison::AnythingBut(exclusions(argument)?),
        _ => return Err(format!("{name} is no operator; the operators are {OPERATORS}")),
    })
}

fn exclusions(argument: &Value) -> Result<Vec<Comparison>, String> {
    let wrong = || "anything-but takes values, or prefix, suffix, wildcard or equals-ignore-case".to_owned();
    let (name, values) = only_member(argument).map_or((None, argument), |(name, values)| (Some(name), values));
    let values = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
    let exclusion = |value: &Value| match name {
        Some(name @ ("prefix" | "suffix" | "wildcard" | "equals-ignore-case")) => operator(name, value),
        None if !value.is_object() => comparison(value),
        _ => Err(wrong()),
    };
    if values.is_empty() { Err(wrong()) } else { values.iter().map(exclusion).collect() }
}

fn wildcard(text: &str) -> Result<Vec<String>, String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' if part.is_empty() && !parts.is_empty() => return Err("a wildcard has no two * in a row".to_owned()),
            '*' => parts.push(std::mem::take(&mut part)),
            '\\' => match characters.next() {
                Some(escaped @ ('*' | '\\')) => part.push(escaped),
                _ => return Err("a backslash in a wildcard escapes only * or a backslash".to_owned()),
            },
            _ => part.push(character),
        }
    }
    parts.push(part);
    Ok(parts)
}

fn range(argument: &Value) -> Option<Comparison> {
    let mut low = Bound::Unbounded;
    let mut high = Bound::Unbounded;
    for pair in argument.as_array().filter(|list| !list.is_empty())?.chunks(2) {
        let number = pair.get(1)?.as_f64()?;
        match (pair[0].as_str()?, low, high) {
            ("=", Bound::Unbounded, Bound::Unbounded) => {
                (low, high) = (Bound::Included(number), Bound::Included(number))
            }
            (">", Bound::Unbounded, _) => low = Bound::Excluded(number),
            (">=", Bound::Unbounded, _) => low = Bound::Included(number),
            ("<", _, Bound::Unbounded) => high = Bound::Excluded(number),
            ("<=", _, Bound::Unbounded) => high = Bound::Included(number),
            _ => return None,
        }
    }
    let is_empty = match (low, high) {
        (Bound::Included(low), Bound::Included(high)) => low > high,
        (Bound::Included(low) | Bound::Excluded(low), Bound::Included(high) | Bound::Excluded(high)) => low >= high,
        _ => false,
    };
    (!is_empty).then_some(Comparison::Range(low, high))
}

fn only_member(value: &Value) -> Option<(&str, &Value)> {
    let (name, value) = value.as_object().filter(|object| object.len() == 1)?.iter().next()?;
    Some((name, value))
}

fn invalid(path: &[&str], reason: impl Into<String>) -> PatternError {
    PatternError::Invalid { field: path.join("."), reason: reason.into() }
}

impl fmt::Display for PatternError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PatternError::TooLong => write!(f, "the pattern has more than {PATTERN_BYTES_MAX} bytes"),
            PatternError::NotJson(why) => write!(f, "the pattern is no JSON: {why}"),
            PatternError::Invalid { field, reason } if field.is_empty() => write!(f, "the pattern is wrong: {reason}"),
            PatternError::Invalid { field, reason } => write!(f, "the pattern is wrong at {field}: {reason}"),
        }
    }
}

impl std::error::Error for PatternError {}
