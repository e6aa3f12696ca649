// SPDX-License-Identifier: Apache-2.0
//! Avro, Protobuf and JSON Schema as a pure library: parsing, compatibility, validation and decoding.
//!
//! Owns: the compiled `Schema`, and the choice between the three formats.
//! Must not know: subjects, versions, topics, I/O.
//!
//! Schemas and payloads come from unauthenticated clients. Every function has a bound in steps, depth and memory, and
//! fits a stack of 2 MB. docs/internals/schemas.md lists the bounds and the rules of compatibility.

mod avro;
mod bounds;
mod difference;
mod document;
mod errors;
mod events;
mod findings;
mod framing;
mod input;
mod json;
mod protobuf;
mod rows;
mod to_json;

pub use bounds::{REFERENCES_MAX, TEXT_BYTES_MAX, TOTAL_TEXT_BYTES_MAX};
pub use difference::{Change, Line, line_difference};
pub use errors::{Invalid, ParseError};
pub use events::{Scalar, Visitor, unscaled};
pub use framing::{KEY_HEADER, Payload, SchemaId, VALUE_HEADER, identify};
pub use rows::{Field, Type};

use document::Style;
use findings::Findings;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The language of a schema. Serde uses the names of Confluent's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    Avro,
    Protobuf,
    Json,
}

impl Format {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub fn name(self) -> &'static str {
        match self {
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
            Format::Json => "JSON",
        }
    }

    /// The format with this name, in any case.
    pub fn from_name(name: &str) -> Option<Format> {
        [Format::Avro, Format::Protobuf, Format::Json].into_iter().find(|one| one.name().eq_ignore_ascii_case(name))
    }
}

/// A referenced schema. The name is an Avro type's full name, a Protobuf import's path, or the URL in a `$ref`.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub name: &'a str,
    pub text: &'a str,
}

/// A compiled schema with everything that the schema references.
pub struct Schema {
    canonical: String,
    compiled: Compiled,
}

enum Compiled {
    Avro(avro::Avro),
    Protobuf(protobuf::Protobuf),
    Json(json::Json),
}

impl Schema {
    /// Compiles `text`. A Protobuf text is a `.proto` file or a `FileDescriptorProto` in base64.
    ///
    /// `references` is the transitive closure, with dependencies first. A large schema takes up to a second.
    pub fn parse(format: Format, text: &str, references: &[Source]) -> Result<Schema, ParseError> {
        bounds::check_texts(text, references.iter().map(|source| source.text))?;
        let (compiled, canonical) = match format {
            Format::Avro => avro::parse(text, references).map(|(one, text)| (Compiled::Avro(one), text)),
            Format::Protobuf => protobuf::parse(text, references).map(|(one, text)| (Compiled::Protobuf(one), text)),
            Format::Json => json::parse(text, references).map(|(one, text)| (Compiled::Json(one), text)),
        }?;
        // The registry stores the canonical text, and must be able to parse that text again.
        bounds::check_texts(&canonical, references.iter().map(|source| source.text))?;
        Ok(Schema { canonical, compiled })
    }

    pub fn format(&self) -> Format {
        match self.compiled {
            Compiled::Avro(_) => Format::Avro,
            Compiled::Protobuf(_) => Format::Protobuf,
            Compiled::Json(_) => Format::Json,
        }
    }

    /// Encodes a JSON text as a value of this schema, without an id. Times are RFC 3339, and bytes are base64.
    ///
    /// # Errors
    /// The value does not fit the schema, or the schema is Protobuf's.
    pub fn encode_json(&self, json: &str) -> Result<Vec<u8>, String> {
        let body = match &self.compiled {
            Compiled::Avro(avro) => avro.encode_json(json)?,
            Compiled::Json(_) => json.as_bytes().to_vec(),
            Compiled::Protobuf(_) => return Err("only Avro and JSON can be written, and not Protobuf".to_owned()),
        };
        self.validate(Payload::Bare(&body)).map_err(|why| why.to_string())?;
        Ok(body)
    }

    /// An estimate of the memory that the compiled schema holds.
    pub fn memory_bytes(&self) -> usize {
        let compiled_bytes = match &self.compiled {
            Compiled::Avro(avro) => avro.memory_bytes(),
            Compiled::Protobuf(protobuf) => protobuf.memory_bytes(),
            Compiled::Json(json) => json.memory_bytes(),
        };
        size_of::<Schema>() + self.canonical.capacity() + compiled_bytes
    }

    /// The name of Avro's outermost type or of Protobuf's first message, or the `title` of a JSON Schema.
    pub fn full_name(&self) -> Option<&str> {
        match &self.compiled {
            Compiled::Avro(avro) => avro.full_name(),
            Compiled::Protobuf(protobuf) => protobuf.full_name(),
            Compiled::Json(json) => json.title(),
        }
    }

    /// The text to store and to compare. Layout and comments do not count, and a descriptor equals its `.proto` file.
    pub fn canonical(&self) -> &str {
        &self.canonical
    }

    /// The canonical text with everything sorted whose order has no meaning, for `normalize=true`.
    pub fn normalized(&self) -> String {
        match &self.compiled {
            Compiled::Avro(_) => document::restyle(&self.canonical, Style::Sorted(avro::KEYWORDS)),
            Compiled::Protobuf(protobuf) => protobuf.normalized().unwrap_or_else(|| self.canonical.clone()),
            Compiled::Json(_) => document::restyle(&self.canonical, Style::Sorted(&[])),
        }
    }

    /// Protobuf's `FileDescriptorProto` in base64, for `format=serialized`. Other formats have none.
    pub fn serialized(&self) -> Option<String> {
        match &self.compiled {
            Compiled::Protobuf(protobuf) => Some(protobuf.serialized()),
            Compiled::Avro(_) | Compiled::Json(_) => None,
        }
    }

    /// The canonical text on many lines, for people and for `line_difference`.
    pub fn pretty(&self) -> String {
        match self.compiled {
            Compiled::Protobuf(_) => self.canonical.clone(),
            Compiled::Avro(_) | Compiled::Json(_) => document::indent(&self.canonical),
        }
    }

    /// Why this schema cannot read data of `writer`: at most 20 messages, each with its place. Empty means compatible.
    ///
    /// `BACKWARD` asks `new.incompatibilities(old)`, and `FORWARD` asks `old.incompatibilities(new)`.
    pub fn incompatibilities(&self, writer: &Schema) -> Vec<String> {
        let mut findings = Findings::new();
        match (&self.compiled, &writer.compiled) {
            (Compiled::Avro(reader), Compiled::Avro(writer)) => avro::compare(reader, writer, &mut findings),
            (Compiled::Protobuf(reader), Compiled::Protobuf(writer)) => {
                protobuf::compare(reader, writer, &mut findings)
            }
            (Compiled::Json(reader), Compiled::Json(writer)) => json::compare(reader, writer, &mut findings),
            _ => {
                let reader = self.format().name();
                let writer = writer.format().name();
                return vec![format!("the reader's format is {reader}, but the writer's format is {writer}")];
            }
        }
        findings.into_messages()
    }

    /// The most steps that `validate` spends on a payload of this size. A step takes at most about 10 ns.
    ///
    /// Ordinary payloads take a tenth of that. A caller compares the sum for a request with its thread's allowance.
    pub fn validation_steps_max(&self, payload_bytes: usize) -> u64 {
        match &self.compiled {
            Compiled::Avro(avro) => avro.allowance.steps(payload_bytes),
            Compiled::Protobuf(protobuf) => protobuf.allowance.steps(payload_bytes),
            Compiled::Json(json) => json.allowance.steps(payload_bytes),
        }
    }

    /// Checks that the payload is exactly one value of this schema. The error names the field and the reason.
    pub fn validate(&self, payload: Payload) -> Result<(), Invalid> {
        match &self.compiled {
            Compiled::Avro(avro) => avro.validate(payload.body()),
            Compiled::Protobuf(protobuf) => protobuf.validate(payload),
            Compiled::Json(json) => json.validate(payload.body()),
        }
    }

    /// Decodes the payload into events, as the writer saw the value. A JSON payload is not validated.
    ///
    /// After an error, the visitor has seen only the start of the value, with lists and objects left open.
    pub fn visit(&self, payload: Payload, visitor: &mut dyn Visitor) -> Result<(), Invalid> {
        match &self.compiled {
            Compiled::Avro(avro) => avro.visit(payload.body(), visitor),
            Compiled::Protobuf(protobuf) => protobuf.visit(payload, visitor),
            Compiled::Json(_) => json::visit(payload.body(), visitor),
        }
    }

    /// The payload for people: times in RFC 3339, decimals as text, bytes in base64. A value over 16 MB is refused.
    pub fn to_json(&self, payload: Payload) -> Result<serde_json::Value, Invalid> {
        let mut builder = to_json::Builder::default();
        self.visit(payload, &mut builder)?;
        builder.finish()
    }

    /// The type of Avro's outermost value, of Protobuf's first message, or of the JSON value.
    ///
    /// Recursion, mixed unions and everything beyond 16 levels or 10,000 fields become `Type::Json`.
    pub fn row_type(&self) -> Type {
        match &self.compiled {
            Compiled::Avro(avro) => avro.row_type(),
            Compiled::Protobuf(protobuf) => protobuf.row_type(),
            Compiled::Json(json) => json.row_type(),
        }
    }

    /// The full name of the Protobuf message that a payload's indexes choose. Other formats have none.
    pub fn message_name(&self, payload: Payload) -> Option<&str> {
        match &self.compiled {
            Compiled::Protobuf(protobuf) => protobuf.message_name(payload),
            Compiled::Avro(_) | Compiled::Json(_) => None,
        }
    }

    /// Like `row_type`, for the result of `message_name`. A message that the schema lacks gives `Type::Json`.
    pub fn message_type(&self, name: Option<&str>) -> Type {
        match (&self.compiled, name) {
            (Compiled::Protobuf(protobuf), Some(name)) => protobuf.named_type(name),
            _ => self.row_type(),
        }
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Schema").field("format", &self.format()).field("name", &self.full_name()).finish()
    }
}
