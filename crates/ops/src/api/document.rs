// SPDX-License-Identifier: Apache-2.0
//! The OpenAPI 3.1 document, built from the operations and their shapes.

use super::operation::{Content, Login, Operation};
use super::schemas::Schemas;
use super::shapes::Problem;
use crate::admin::loss::Loss;
use schemars::SchemaGenerator;
use serde_json::{Value, json};

/// The media type of a [`Problem`].
pub const PROBLEM_TYPE: &str = "application/problem+json";

const ABOUT: &str = "Administers one Polylog node. Every change needs a user with the matching right.";

/// Returns the document of the given operations for a program of the given version.
///
/// # Panics
/// A request and an answer are different shapes with one name.
pub fn document<'a>(version: &str, operations: impl Iterator<Item = &'a Operation>) -> Value {
    let mut requests = Schemas::of_requests();
    let mut answers = Schemas::of_answers();
    let mut paths = json!({});
    for operation in operations {
        paths[operation.path][operation.method.to_ascii_lowercase()] = describe(operation, &mut requests, &mut answers);
    }
    let mut definitions = answers.into_definitions();
    for (name, schema) in requests.into_definitions() {
        // A shape that travels both ways keeps the request's schema, which every answer fits too.
        if let Some(answer) = definitions.insert(name.clone(), schema.clone()) {
            let outline = |schema: &Value| {
                let fields = schema["properties"].as_object().into_iter().flat_map(|fields| fields.keys());
                json!([schema["description"], fields.collect::<Vec<_>>()])
            };
            assert_eq!(outline(&answer), outline(&schema), "two shapes have the name {name}");
        }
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

fn describe(operation: &Operation, requests: &mut Schemas, answers: &mut Schemas) -> Value {
    let in_path = operation.path.split(['{', '}']).skip(1).step_by(2);
    let in_path = in_path.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": text() }));
    let in_query = operation.query_parameters().map(|parameter| {
        let schema = requests.add(parameter.schema);
        json!({ "name": parameter.name, "in": "query", "description": parameter.meaning, "schema": schema })
    });
    let parameters: Value = in_path.chain(in_query).collect();
    let mut responses = match media(operation.answer, answers) {
        Some(content) => json!({ "200": { "description": "Success.", "content": content } }),
        None => json!({ "204": { "description": "Success." } }),
    };
    let problem = json!({ PROBLEM_TYPE: { "schema": answers.add(SchemaGenerator::subschema_for::<Problem>) } });
    responses["default"] = json!({ "description": "The request failed.", "content": problem });
    if matches!(operation.answer, Content::Text) {
        responses["default"]["content"]["text/plain"] = json!({ "schema": text() });
    }
    if operation.has_loss {
        let description = "Nothing has changed: `preview` or the header `Polylog-Ask` has asked for the loss first.";
        responses["428"] = json!({ "description": description, "content": media(Content::of::<Loss>(), answers) });
    }
    let mut described = json!({
        "operationId": operation.id,
        "summary": operation.summary.trim(),
        "parameters": parameters,
        "responses": responses,
        "security": match operation.login {
            Login::Ignored => json!([]),
            Login::Remote => json!([{}, { "basic": [] }, { "bearer": [] }]),
            Login::Needs(_) => json!([{ "basic": [] }, { "bearer": [] }]),
        },
    });
    if let Some(content) = media(operation.request, requests) {
        described["requestBody"] = json!({ "required": true, "content": content });
    }
    described
}

fn media(content: Content, schemas: &mut Schemas) -> Option<Value> {
    match content {
        Content::Empty => None,
        Content::Text => Some(json!({ "text/plain": { "schema": text() } })),
        Content::Json(schema) => Some(json!({ "application/json": { "schema": schemas.add(schema) } })),
    }
}

fn text() -> Value {
    json!({ "type": "string" })
}
