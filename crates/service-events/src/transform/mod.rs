// SPDX-License-Identifier: Apache-2.0
//! Reshapes an event for one target: a constant, a path, or named paths with a template.
//!
//! Owns: the syntax of templates, and the bounds of a transform. Must not know: targets.
//! Invariant: a template in JSON yields valid JSON for every event, and no value can add a member to that JSON.
//! Source: Amazon EventBridge User Guide, "Input transformation".

mod path;
#[cfg(test)]
mod tests;

use crate::aws;
use crate::event::Event;
use crate::fields;
use crate::pattern::Undecided;
use contract::sns::Delivery;
use path::Path;
use serde::de::IgnoredAny;
use std::fmt;

/// A longer constant or template is refused, and so are named paths that are longer together.
pub const TEXT_BYTES_MAX: usize = 8192;
/// A transform with a longer output fails for that event.
pub const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// A transform whose paths read more JSON fails for that event.
const READ_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The placeholders for the whole event. The longer two let EventBridge's templates work unchanged.
const WHOLE_EVENT: [&str; 3] = ["event", "aws.events.event", "aws.events.event.json"];
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// A parsed transform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transform {
    paths: Vec<Path>,
    parts: Vec<TemplatePart>,
    content_type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplatePart {
    Literal(String),
    /// The value at the path with this position.
    Value(usize, PlaceholderContext),
    /// The message of an SNS subscription, which is its transform's only part.
    Sns(Box<Delivery>),
}

/// The surroundings of a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlaceholderContext {
    /// The value keeps its type. A missing value is `null`.
    Json,
    /// The value's text is escaped. A missing value is empty.
    JsonString,
    Text,
}

/// The new data of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    pub body: Vec<u8>,
    pub content_type: &'static str,
    /// Each replaces the event's headers of its name. `None` only removes them.
    pub headers: Vec<(&'static str, Option<String>)>,
}

/// The reason why a transform is refused, or why the transform fails for one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransformError {
    TooLong,
    BadPath(String),
    BadName(String),
    UnknownName(String),
    NotJson(String),
    OutputTooLong,
    TooCostly,
    /// A path leads into data whose content encoding or schema the broker cannot undo.
    Unreadable(Undecided),
}

impl Transform {
    /// Yields the same JSON for every event.
    ///
    /// # Errors
    /// The text is too long, or is no JSON.
    pub fn constant(json: &str) -> Result<Transform, TransformError> {
        check_length(json.len())?;
        check_json(json)?;
        Ok(Transform { paths: Vec::new(), parts: vec![TemplatePart::Literal(json.to_owned())], content_type: JSON })
    }

    /// Yields the JSON at a path such as `$.data.order`, or `null`.
    ///
    /// # Errors
    /// The text is too long, or is no path.
    pub fn path(path: &str) -> Result<Transform, TransformError> {
        check_length(path.len())?;
        Ok(Transform {
            paths: vec![Path::parse(path)?],
            parts: vec![TemplatePart::Value(0, PlaceholderContext::Json)],
            content_type: JSON,
        })
    }

    /// Yields the message of an SNS subscription. `json` is a [`Delivery`].
    ///
    /// # Errors
    /// The text is too long, or is no such JSON.
    pub fn sns(json: &str) -> Result<Transform, TransformError> {
        check_length(json.len())?;
        let delivery = serde_json::from_str(json).map_err(|error| TransformError::NotJson(error.to_string()))?;
        Ok(Transform { paths: Vec::new(), parts: vec![TemplatePart::Sns(delivery)], content_type: TEXT })
    }

    /// Replaces each `<name>` with the value at that name's path. `paths` holds pairs of a name and a path.
    ///
    /// A template that begins with `{`, `[` or `"` yields JSON. Several quoted lines, and any other template,
    /// yield text.
    ///
    /// # Errors
    /// A text is too long, a name or a path is wrong, or the template begins like JSON but is none.
    pub fn template(paths: &[(String, String)], template: &str) -> Result<Transform, TransformError> {
        check_length(template.len())?;
        check_length(paths.iter().map(|(name, path)| name.len() + path.len()).sum())?;
        let mut names = Vec::new();
        let mut parsed = Vec::new();
        for (name, path) in paths {
            if !is_name(name) || names.contains(&name.as_str()) {
                return Err(TransformError::BadName(name.clone()));
            }
            names.push(name.as_str());
            parsed.push(Path::parse(path)?);
        }
        names.extend(WHOLE_EVENT);
        parsed.extend(WHOLE_EVENT.map(|_| Path::ROOT));
        let is_json = template.trim_start().starts_with(['{', '[', '"']);
        let parts = parts(template, &names, if is_json { PlaceholderContext::Json } else { PlaceholderContext::Text })?;
        let mut content_type = if is_json { JSON } else { TEXT };
        if is_json {
            // No other token touches `[]` or takes it as a name, and no escape accepts `-`.
            let sample = parts.iter().map(|part| match part {
                TemplatePart::Literal(text) => text,
                TemplatePart::Value(_, PlaceholderContext::Json) => "[]",
                TemplatePart::Value(..) | TemplatePart::Sns(_) => "-",
            });
            let sample: String = sample.collect();
            if is_quoted_lines(&sample) {
                content_type = TEXT;
            } else {
                check_json(&sample)?;
            }
        }
        Ok(Transform { paths: parsed, parts, content_type })
    }

    /// True if the output depends on the event in structured mode.
    pub(crate) fn has_paths(&self) -> bool {
        !self.paths.is_empty()
    }

    /// Makes the data for a target. Paths start at the event in structured mode.
    ///
    /// # Errors
    /// The output or the work exceeds its bound.
    pub fn apply(&self, event: &Event<'_>) -> Result<Output, TransformError> {
        self.apply_with_cost(event).0
    }

    /// Like [`Transform::apply`]. Also returns the bytes of JSON that the paths have read.
    pub(crate) fn apply_with_cost(&self, event: &Event<'_>) -> (Result<Output, TransformError>, usize) {
        let mut bytes_left = READ_BYTES_MAX;
        let output = self.fill(event, &mut bytes_left);
        (output, READ_BYTES_MAX - bytes_left)
    }

    fn fill(&self, event: &Event<'_>, bytes_left: &mut usize) -> Result<Output, TransformError> {
        let mut body = Vec::new();
        let envelope = if self.paths.is_empty() { None } else { aws::envelope(event) };
        for part in &self.parts {
            match part {
                TemplatePart::Literal(text) => body.extend_from_slice(text.as_bytes()),
                TemplatePart::Value(at, place) => {
                    let path = &self.paths[*at];
                    if path.starts_at_data()
                        && let Err(why) = event.decoded_data().and(event.data_by_schema())
                    {
                        // The attempt to decode may have been long, and counts as work.
                        *bytes_left = bytes_left.saturating_sub(event.inflated_bytes());
                        return Err(TransformError::Unreadable(why));
                    }
                    // The paths of an EventBridge rule start at the envelope.
                    match envelope.map(|json| path.find(json, bytes_left)).transpose()?.flatten() {
                        Some(found) => place.write(Some(found), &mut body),
                        None => place.write(path.find(event.json(), bytes_left)?, &mut body),
                    }
                }
                TemplatePart::Sns(delivery) => return aws::notification(delivery, event),
            }
            if body.len() > OUTPUT_BYTES_MAX {
                return Err(TransformError::OutputTooLong);
            }
        }
        Ok(Output { body, content_type: self.content_type, headers: Vec::new() })
    }
}

impl PlaceholderContext {
    fn write(self, json: Option<&str>, body: &mut Vec<u8>) {
        let text = || json.map_or("".into(), |json| fields::string(json).unwrap_or(json.into()));
        match self {
            PlaceholderContext::Json => body.extend_from_slice(json.unwrap_or("null").as_bytes()),
            PlaceholderContext::JsonString => {
                let quoted = serde_json::Value::from(text()).to_string();
                body.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
            }
            PlaceholderContext::Text => body.extend_from_slice(text().as_bytes()),
        }
    }
}

/// Splits a template at its placeholders. A `<` that starts no name in angle brackets is text.
fn parts(template: &str, names: &[&str], mut place: PlaceholderContext) -> Result<Vec<TemplatePart>, TransformError> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_escaped = false;
    for (at, character) in template.char_indices() {
        match (character, place) {
            ('"', PlaceholderContext::Json) => place = PlaceholderContext::JsonString,
            ('"', PlaceholderContext::JsonString) if !is_escaped => place = PlaceholderContext::Json,
            ('<', _) => {
                if let Some((name, _)) = template[at + 1..].split_once('>').filter(|(name, _)| is_name(name)) {
                    let position = names.iter().position(|known| *known == name);
                    let position = position.ok_or_else(|| TransformError::UnknownName(name.to_owned()))?;
                    parts.extend([
                        TemplatePart::Literal(template[start..at].to_owned()),
                        TemplatePart::Value(position, place),
                    ]);
                    start = at + name.len() + 2;
                }
            }
            _ => {}
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    parts.push(TemplatePart::Literal(template[start..].to_owned()));
    Ok(parts)
}

/// EventBridge's form of a text with several lines: each line is a JSON string.
fn is_quoted_lines(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.clone().count() > 1 && lines.all(|line| line.starts_with('"') && check_json(line).is_ok())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

fn check_length(bytes: usize) -> Result<(), TransformError> {
    if bytes > TEXT_BYTES_MAX { Err(TransformError::TooLong) } else { Ok(()) }
}

fn check_json(text: &str) -> Result<(), TransformError> {
    serde_json::from_str::<IgnoredAny>(text).map(|_| ()).map_err(|error| TransformError::NotJson(error.to_string()))
}

impl fmt::Display for TransformError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TransformError::TooLong => write!(f, "the transform has more than {TEXT_BYTES_MAX} bytes"),
            TransformError::BadPath(path) => write!(f, "{path} is no path to one value, such as $.data.items[0].name"),
            TransformError::BadName(name) => {
                write!(f, "the name {name:?} must be unique, of letters, digits, _, - or .")
            }
            TransformError::UnknownName(name) => write!(f, "the template uses <{name}>, but no path has that name"),
            TransformError::NotJson(why) => write!(f, "the transform yields no JSON: {why}"),
            TransformError::OutputTooLong => write!(f, "the transform's output exceeds {OUTPUT_BYTES_MAX} bytes"),
            TransformError::TooCostly => write!(f, "the transform's paths read more than {READ_BYTES_MAX} bytes"),
            TransformError::Unreadable(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for TransformError {}
