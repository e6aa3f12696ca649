// SPDX-License-Identifier: Apache-2.0
//! The OpenAPI 3.1 document, built from the operations and their shapes.

use super::operation::{Content, Login, Operation};
use super::shape::Shape;
use super::shapes::Problem;
use serde_json::{Map, Value, json};

/// The media type of a [`Problem`].
pub const PROBLEM_TYPE: &str = "application/problem+json";

const ABOUT: &str = "Administers one Polylog node. Every change needs a user with the matching right.";

/// Returns the document of the given operations for a program of the given version.
pub fn document<'a>(version: &str, operations: impl Iterator<Item = &'a Operation>) -> Value {
    let mut definitions = Map::new();
    Problem::define(&mut definitions);
    let mut paths = json!({});
    for operation in operations {
        paths[operation.path][operation.method.to_ascii_lowercase()] = describe(operation, &mut definitions);
    }
    json!({
        "openapi": "3.1.1",
        "info": { "title": "Polylog", "version": version, "description": ABOUT },
        "paths": paths,
        "components": {
            "schemas": definitions,
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic" },
                "bearer": { "type": "http", "scheme": "bearer" },
            },
        },
    })
}

fn describe(operation: &Operation, definitions: &mut Map<String, Value>) -> Value {
    let in_path = operation.path.split(['{', '}']).skip(1).step_by(2);
    let in_path =
        in_path.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": String::schema() }));
    let in_query = operation.query_parameters().map(|parameter| {
        let schema = (parameter.schema)();
        json!({ "name": parameter.name, "in": "query", "description": parameter.meaning, "schema": schema })
    });
    let mut responses = match media(operation.answer, definitions) {
        Some(content) => json!({ "200": { "description": "Success.", "content": content } }),
        None => json!({ "204": { "description": "Success." } }),
    };
    let problem = json!({ PROBLEM_TYPE: { "schema": Problem::schema() } });
    responses["default"] = json!({ "description": "The request failed.", "content": problem });
    if matches!(operation.answer, Content::Text) {
        responses["default"]["content"]["text/plain"] = json!({ "schema": String::schema() });
    }
    let mut described = json!({
        "operationId": operation.id,
        "summary": operation.summary.trim(),
        "parameters": in_path.chain(in_query).collect::<Value>(),
        "responses": responses,
        "security": match operation.login {
            Login::Ignored => json!([]),
            Login::Remote => json!([{}, { "basic": [] }, { "bearer": [] }]),
            Login::Required => json!([{ "basic": [] }, { "bearer": [] }]),
        },
    });
    if let Some(content) = media(operation.request, definitions) {
        described["requestBody"] = json!({ "required": true, "content": content });
    }
    described
}

fn media(content: Content, definitions: &mut Map<String, Value>) -> Option<Value> {
    match content {
        Content::Empty => None,
        Content::Text => Some(json!({ "text/plain": { "schema": String::schema() } })),
        Content::Json { schema, define } => {
            define(definitions);
            Some(json!({ "application/json": { "schema": schema() } }))
        }
    }
}
