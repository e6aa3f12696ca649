// SPDX-License-Identifier: Apache-2.0
//! Reads request bodies as leniently as RabbitMQ does.
//!
//! RabbitMQ's tools quote numbers and booleans, join lists with commas, and send `[]` for an empty object.

use ops::admin::{AdminError, Fields, Result};
use serde_json::Value;
use std::str::FromStr;

/// A JSON object of a request. Unknown fields are ignored, and null counts as absent.
#[derive(Clone, Copy)]
pub struct Body<'a>(pub &'a Value);

impl<'a> Body<'a> {
    pub fn child(self, name: &str) -> Body<'a> {
        Body(&self.0[name])
    }

    pub fn rows(self, name: &str) -> Vec<Body<'a>> {
        self.0[name].as_array().into_iter().flatten().map(Body).collect()
    }

    pub fn text(self, name: &str) -> Option<&'a str> {
        self.0[name].as_str()
    }

    pub fn owned(self, name: &str) -> Option<String> {
        self.text(name).map(str::to_owned)
    }

    pub fn required(self, name: &str) -> Result<&'a str> {
        self.text(name).ok_or_else(|| missing(name))
    }

    /// Reads a number or a boolean, with or without quotes.
    pub fn scalar<T: FromStr>(self, name: &str) -> Result<Option<T>> {
        let parsed = match &self.0[name] {
            Value::Null => return Ok(None),
            Value::String(text) => text.to_ascii_lowercase().parse(),
            other => other.to_string().parse(),
        };
        parsed.map(Some).map_err(|_| AdminError::invalid(format!("{name} has an invalid value")))
    }

    pub fn words(self, name: &str) -> Option<Vec<String>> {
        let words: Vec<&str> = match &self.0[name] {
            Value::String(text) => text.split(',').map(str::trim).collect(),
            Value::Array(values) => values.iter().filter_map(Value::as_str).collect(),
            _ => return None,
        };
        Some(words.into_iter().filter(|word| !word.is_empty()).map(str::to_owned).collect())
    }

    pub fn fields(self, name: &str) -> Result<Option<Fields>> {
        match &self.0[name] {
            Value::Null => Ok(None),
            Value::Array(values) if values.is_empty() => Ok(None),
            Value::Object(fields) => Ok(Some(fields.clone())),
            _ => Err(AdminError::invalid(format!("{name} is not an object"))),
        }
    }
}

pub fn missing(name: &str) -> AdminError {
    AdminError::invalid(format!("{name} is required"))
}
