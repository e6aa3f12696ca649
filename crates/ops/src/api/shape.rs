// SPDX-License-Identifier: Apache-2.0
//! Derives a Rust type, its JSON form and its JSON schema (2020-12, as in OpenAPI 3.1) from one declaration.
//!
//! An answer always writes every field, with null for an absent value. A request may omit its optional fields, and an
//! unknown field in a request is an error.
//!
//! Owns: the trait, the schemas of plain values, the macros. Must not know: which shapes exist.

use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// A type that appears in requests or answers.
pub trait Shape {
    /// A request may omit a field of this type.
    const IS_OPTIONAL: bool = false;
    /// An answer of this type has no body.
    const IS_EMPTY: bool = false;

    /// Returns the schema of a field of this type, either inline or as a reference.
    fn schema() -> Value;

    /// Adds the definitions to which `schema` refers.
    fn define(_definitions: &mut Map<String, Value>) {}
}

impl Shape for () {
    const IS_EMPTY: bool = true;

    fn schema() -> Value {
        json!({ "type": "null" })
    }
}

/// A document whose layout another specification defines.
impl Shape for Value {
    fn schema() -> Value {
        json!({ "type": "object" })
    }
}

impl Shape for Map<String, Value> {
    fn schema() -> Value {
        json!({ "type": "object" })
    }
}

impl Shape for serde_json::Number {
    fn schema() -> Value {
        json!({ "type": "number" })
    }
}

impl Shape for bool {
    fn schema() -> Value {
        json!({ "type": "boolean" })
    }
}

impl Shape for String {
    fn schema() -> Value {
        json!({ "type": "string" })
    }
}

impl Shape for u16 {
    fn schema() -> Value {
        json!({ "type": "integer", "minimum": 0, "maximum": u16::MAX })
    }
}

impl Shape for u32 {
    fn schema() -> Value {
        json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX })
    }
}

impl Shape for u64 {
    fn schema() -> Value {
        json!({ "type": "integer", "format": "int64", "minimum": 0 })
    }
}

impl Shape for i32 {
    fn schema() -> Value {
        json!({ "type": "integer", "format": "int32" })
    }
}

impl Shape for i64 {
    fn schema() -> Value {
        json!({ "type": "integer", "format": "int64" })
    }
}

impl<T: Shape> Shape for Option<T> {
    const IS_OPTIONAL: bool = true;

    fn schema() -> Value {
        json!({ "anyOf": [T::schema(), { "type": "null" }] })
    }

    fn define(definitions: &mut Map<String, Value>) {
        T::define(definitions);
    }
}

impl<T: Shape> Shape for Vec<T> {
    fn schema() -> Value {
        json!({ "type": "array", "items": T::schema() })
    }

    fn define(definitions: &mut Map<String, Value>) {
        T::define(definitions);
    }
}

impl<T: Shape> Shape for BTreeMap<String, T> {
    fn schema() -> Value {
        json!({ "type": "object", "additionalProperties": T::schema() })
    }

    fn define(definitions: &mut Map<String, Value>) {
        T::define(definitions);
    }
}

/// A `$ref` to a named definition.
pub fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the schema of an object. Each field is its name, its schema, whether it is required, and its meaning.
pub fn object_schema(meaning: &str, fields: Vec<(&str, Value, bool, &str)>) -> Value {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for (name, mut schema, is_required, meaning) in fields {
        let name = name.trim_start_matches("r#");
        schema["description"] = meaning.trim().into();
        properties.insert(name.to_owned(), schema);
        required.extend(is_required.then_some(name));
    }
    json!({
        "type": "object",
        "description": meaning.trim(),
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    })
}

/// Declares the objects of answers. Every comment becomes a description, so the macro demands a comment on each item.
macro_rules! objects {
    ($( $(#[doc = $meaning:literal])+ $name:ident $fields:tt )+) => { $(
        $crate::api::shape::object! {
            [#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]]
            all_required: true, [$($meaning)+] $name $fields
        }
    )+ };
}

/// Declares the objects of requests. These types lack `Debug`, so that no password reaches a log.
macro_rules! requests {
    ($( $(#[doc = $meaning:literal])+ $name:ident $fields:tt )+) => { $(
        $crate::api::shape::object! {
            [#[derive(Clone, serde::Serialize, serde::Deserialize)] #[serde(deny_unknown_fields)]]
            all_required: false, [$($meaning)+] $name $fields
        }
    )+ };
}

macro_rules! object {
    (
        [$($attribute:tt)+] all_required: $all_required:literal, [$($meaning:literal)+]
        $name:ident { $( $(#[doc = $field_meaning:literal])+ $(#[serde $also:tt])? $field:ident: $type:ty, )+ }
    ) => {
        $(#[doc = $meaning])+
        $($attribute)+
        pub struct $name {
            $( $(#[doc = $field_meaning])+ $(#[serde $also])? pub $field: $type, )+
        }

        impl $crate::api::shape::Shape for $name {
            fn schema() -> serde_json::Value {
                $crate::api::shape::reference(stringify!($name))
            }

            fn define(definitions: &mut serde_json::Map<String, serde_json::Value>) {
                let fields = vec![$((
                    stringify!($field),
                    <$type>::schema(),
                    $all_required || !<$type>::IS_OPTIONAL,
                    concat!($($field_meaning),+),
                )),+];
                let schema = $crate::api::shape::object_schema(concat!($($meaning),+), fields);
                if definitions.insert(stringify!($name).to_owned(), schema).is_none() {
                    $( <$type>::define(definitions); )+
                }
            }
        }
    };
}

/// Declares string enums.
macro_rules! words {
    ($(
        $(#[doc = $meaning:literal])+
        $name:ident { $( $(#[doc = $word_meaning:literal])+ $(#[serde $also:tt])? $variant:ident = $word:literal, )+ }
    )+) => { $(
        $(#[doc = $meaning])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $( $(#[doc = $word_meaning])+ $(#[serde $also])? #[serde(rename = $word)] $variant, )+
        }

        impl $crate::api::shape::Shape for $name {
            fn schema() -> serde_json::Value {
                $crate::api::shape::reference(stringify!($name))
            }

            fn define(definitions: &mut serde_json::Map<String, serde_json::Value>) {
                let mut meaning: Vec<String> = vec![$($meaning.trim().to_owned()),+];
                $( meaning.push(format!("`{}`: {}", $word, [$($word_meaning.trim()),+].join(" "))); )+
                let words: Vec<&str> = vec![$($word),+];
                let schema = serde_json::json!({ "type": "string", "enum": words, "description": meaning.join(" ") });
                definitions.insert(stringify!($name).to_owned(), schema);
            }
        }
    )+ };
}

pub(crate) use {object, objects, requests, words};
