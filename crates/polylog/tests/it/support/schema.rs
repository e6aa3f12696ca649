// SPDX-License-Identifier: Apache-2.0
//! Validates JSON against a schema. Supports only the keywords in our OpenAPI document and fails on others, so no rule
//! goes unchecked.

use serde_json::Value;

/// Panics with the path of the first mismatch.
pub fn check(document: &Value, schema: &Value, value: &Value) {
    if let Err(why) = fits(document, schema, value, "answer") {
        panic!("{why}\nin {value:#}");
    }
}

fn fits(document: &Value, schema: &Value, value: &Value, place: &str) -> Result<(), String> {
    let item_count = value.as_array().map(|items| items.len() as u64);
    let wrong = |why: String| Err(format!("{place}: {why}"));
    for (word, rule) in schema.as_object().unwrap() {
        match word.as_str() {
            "description" | "format" | "default" => {}
            "$ref" => {
                let pointer = rule.as_str().unwrap().strip_prefix('#').unwrap();
                fits(document, document.pointer(pointer).unwrap(), value, place)?;
            }
            "anyOf" => {
                let tried: Vec<_> =
                    rule.as_array().unwrap().iter().map(|schema| fits(document, schema, value, place)).collect();
                if tried.iter().all(Result::is_err) {
                    return wrong(format!("none of {tried:?}"));
                }
            }
            "type" => {
                let types = rule.as_array().map_or(std::slice::from_ref(rule), Vec::as_slice);
                if !types.iter().any(|name| has_type(value, name.as_str().unwrap())) {
                    return wrong(format!("is no {rule}"));
                }
            }
            // Bounds apply to numbers only. `type` decides whether null is allowed.
            "minimum" | "maximum" if !value.is_number() => {}
            "minimum" if value.as_f64() < rule.as_f64() => return wrong(format!("is below {rule}")),
            "maximum" if value.as_f64() > rule.as_f64() => return wrong(format!("is above {rule}")),
            "minimum" | "maximum" => {}
            "enum" if !rule.as_array().unwrap().contains(value) => return wrong(format!("is none of {rule}")),
            "enum" => {}
            "minItems" | "maxItems" if !value.is_array() => {}
            "minItems" if item_count < rule.as_u64() => return wrong(format!("has fewer items than {rule}")),
            "maxItems" if item_count > rule.as_u64() => return wrong(format!("has more items than {rule}")),
            "minItems" | "maxItems" => {}
            "items" => {
                for (number, item) in value.as_array().into_iter().flatten().enumerate() {
                    fits(document, rule, item, &format!("{place}[{number}]"))?;
                }
            }
            "required" => {
                for name in rule.as_array().unwrap() {
                    if value.get(name.as_str().unwrap()).is_none() {
                        return wrong(format!("{name} is missing"));
                    }
                }
            }
            "properties" => {
                for (name, schema) in rule.as_object().unwrap() {
                    if let Some(field) = value.get(name) {
                        fits(document, schema, field, &format!("{place}.{name}"))?;
                    }
                }
            }
            "additionalProperties" => {
                for (name, field) in value.as_object().into_iter().flatten() {
                    if schema["properties"].get(name).is_some() {
                        continue;
                    }
                    match rule {
                        Value::Bool(true) => {}
                        Value::Bool(false) => return wrong(format!("{name} is not described")),
                        schema => fits(document, schema, field, &format!("{place}.{name}"))?,
                    }
                }
            }
            other => panic!("{place}: the schema says {other:?}, which is not looked at"),
        }
    }
    Ok(())
}

fn has_type(value: &Value, name: &str) -> bool {
    match name {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "null" => value.is_null(),
        other => panic!("unknown type {other}"),
    }
}
