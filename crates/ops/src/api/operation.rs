// SPDX-License-Identifier: Apache-2.0
//! The description of one endpoint, as data.
//!
//! The node builds its router and its OpenAPI document from the same descriptions, so the two cannot differ.

use crate::admin::Right;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// With this header, an operation that would delete or skip messages answers 428 with their number instead.
pub const ASK_HEADER: &str = "polylog-ask";
pub static PREVIEW: Parameter =
    Parameter::of::<bool>("preview", "Changes nothing, and answers 428 with the messages that would go.");

/// Returns a schema, or a reference to a definition that the function has added to the generator.
pub type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The name for generated clients.
    pub id: &'static str,
    pub summary: &'static str,
    /// The HTTP method in upper case.
    pub method: &'static str,
    /// The path, with its parameters in braces.
    pub path: &'static str,
    pub login: Login,
    /// The query parameters, in groups that several operations share.
    pub parameters: &'static [&'static [Parameter]],
    pub request: Content,
    pub answer: Content,
    /// The operation can delete or skip messages. It takes [`PREVIEW`] and [`ASK_HEADER`].
    pub has_loss: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// The operation ignores credentials and also answers during recovery.
    Ignored,
    /// A client on loopback needs no login. Any other client needs the right to monitor.
    Remote,
    /// The caller needs this right. The operation may ask for more, depending on its object.
    Needs(Right),
}

#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub schema: SchemaOf,
    pub meaning: &'static str,
}

/// The body of a request or an answer.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    Empty,
    Text,
    Json(SchemaOf),
}

impl Operation {
    pub fn query_parameters(&self) -> impl Iterator<Item = &'static Parameter> + use<> {
        self.parameters.iter().copied().flatten().chain(self.has_loss.then_some(&PREVIEW))
    }
}

impl Parameter {
    pub const fn of<T: JsonSchema>(name: &'static str, meaning: &'static str) -> Parameter {
        Parameter { name, schema: SchemaGenerator::subschema_for::<T>, meaning }
    }
}

impl Content {
    pub const fn of<T: JsonSchema>() -> Content {
        Content::Json(SchemaGenerator::subschema_for::<T>)
    }
}
