// SPDX-License-Identifier: Apache-2.0
//! Collects the JSON schemas (2020-12, as in OpenAPI 3.1) that `schemars` derives, and tightens them.
//!
//! Owns: the difference between the schema of a request and the schema of an answer. Must not know: which shapes exist.

use super::operation::SchemaOf;
use schemars::generate::SchemaSettings;
use schemars::transform::{Transform, transform_subschemas};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The schemas of one direction: of requests, or of answers.
pub(super) struct Schemas {
    generator: SchemaGenerator,
    tighten: Tighten,
}

impl Schemas {
    /// An optional field is not required.
    pub fn of_requests() -> Schemas {
        Schemas::new(SchemaSettings::draft2020_12().for_deserialize())
    }

    /// Every field is required, and no other field is allowed.
    pub fn of_answers() -> Schemas {
        Schemas::new(SchemaSettings::draft2020_12().for_serialize())
    }

    fn new(mut settings: SchemaSettings) -> Schemas {
        settings.definitions_path = "/components/schemas".into();
        let tighten = Tighten { closes_objects: settings.contract.is_serialize() };
        Schemas { generator: settings.with_transform(tighten).into_generator(), tighten }
    }

    /// Returns the schema of a body or a parameter, and keeps the definitions to which the schema refers.
    pub fn add(&mut self, schema_of: SchemaOf) -> Value {
        let mut schema = schema_of(&mut self.generator);
        self.tighten.transform(&mut schema);
        schema.to_value()
    }

    pub fn into_definitions(mut self) -> Map<String, Value> {
        self.generator.take_definitions(true)
    }
}

/// Adds the rules that `schemars` leaves out, in the words that generators of clients understand.
#[derive(Clone, Copy)]
struct Tighten {
    /// False for requests, whose schemas must tell what `serde` really refuses.
    closes_objects: bool,
}

impl Transform for Tighten {
    fn transform(&mut self, schema: &mut Schema) {
        transform_subschemas(self, schema);
        let Some(schema) = schema.as_object_mut() else { return };
        if self.closes_objects && schema.contains_key("properties") {
            schema.entry("additionalProperties").or_insert(false.into());
        }
        standardize_integer(schema);
        join_words(schema);
        // A line break in a comment is no part of the description.
        if let Some(Value::String(description)) = schema.get_mut("description") {
            *description = description.replace('\n', " ");
        }
    }
}

/// OpenAPI's integer formats are `int32` and `int64`, so bounds describe the unsigned types.
fn standardize_integer(schema: &mut Map<String, Value>) {
    let maximum = match schema.get("format").and_then(Value::as_str) {
        Some("uint16") => u16::MAX.into(),
        Some("uint32") => u32::MAX,
        Some("uint64") => {
            schema.insert("format".to_owned(), "int64".into());
            return;
        }
        _ => return,
    };
    schema.remove("format");
    schema.entry("maximum").or_insert(maximum.into());
}

/// Turns a choice of described strings into one `enum`, whose description explains each word.
fn join_words(schema: &mut Map<String, Value>) {
    let Some(Value::Array(choices)) = schema.get("oneOf") else { return };
    let mut description = schema.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut words = Vec::new();
    for choice in choices {
        let (Some(word), Some(meaning)) = (choice["const"].as_str(), choice["description"].as_str()) else { return };
        description += &format!(" `{word}`: {meaning}");
        words.push(word);
    }
    let joined = [("type", json!("string")), ("enum", json!(words)), ("description", json!(description))];
    schema.remove("oneOf");
    schema.extend(joined.map(|(keyword, value)| (keyword.to_owned(), value)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use schemars::JsonSchema;
    use serde::Serialize;

    /// A colour.
    #[derive(Serialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    enum Colour {
        /// Like blood.
        Red,
    }

    /// A spot
    /// of paint.
    #[derive(Serialize, JsonSchema)]
    struct Spot {
        colour: Colour,
        size: Option<u32>,
    }

    fn definitions(mut schemas: Schemas) -> Value {
        assert_eq!(schemas.add(SchemaGenerator::subschema_for::<Spot>), json!({ "$ref": "#/components/schemas/Spot" }));
        schemas.into_definitions().into()
    }

    #[test]
    fn an_answer_has_exactly_its_fields_with_bounded_numbers_and_explained_words() {
        assert_eq!(serde_json::to_value(Spot { colour: Colour::Red, size: None }).unwrap()["size"], Value::Null);
        let expected = json!({
            "Colour": { "type": "string", "enum": ["red"], "description": "A colour. `red`: Like blood." },
            "Spot": {
                "type": "object",
                "description": "A spot of paint.",
                "properties": {
                    "colour": { "$ref": "#/components/schemas/Colour" },
                    "size": { "type": ["integer", "null"], "minimum": 0, "maximum": u32::MAX },
                },
                "required": ["colour", "size"],
                "additionalProperties": false,
            },
        });
        assert_eq!(definitions(Schemas::of_answers()), expected);
    }

    #[test]
    fn a_request_may_omit_optional_fields_and_is_closed_only_if_serde_closes_it() {
        let spot = &definitions(Schemas::of_requests())["Spot"];
        assert_eq!((&spot["required"], spot.get("additionalProperties")), (&json!(["colour"]), None));
    }
}
