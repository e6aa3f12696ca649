// SPDX-License-Identifier: Apache-2.0
//! The type of a record under its writer's schema, with the logical types of Kafka Connect and Debezium.
//!
//! Owns: the reading of Connect's schemas, as `JsonConverter` embeds them and as Avro's converters annotate them.
//! Bounds: the JSON parser limits the depth of an embedded schema, and `schemas` that of a registered schema.

use super::logical::Logical;
use crate::columns::Columns;
use crate::registry::Registered;
use schemas::{Field, Format, Type};
use serde_json::Value;
use std::collections::HashMap;

pub(crate) enum WriterType {
    Plain(Type, Logical),
    List(Box<WriterType>),
    Map(Box<WriterType>),
    /// The type beside a field replaces that field's own `kind`.
    Struct(Vec<(Field, WriterType)>),
}

impl WriterType {
    pub fn of(kind: Type) -> WriterType {
        match kind {
            Type::List(item) => WriterType::List(Box::new(WriterType::of(*item))),
            Type::Map(value) => WriterType::Map(Box::new(WriterType::of(*value))),
            Type::Struct(fields) => {
                let split = |field: Field| (Field { kind: Type::Json, ..field }, WriterType::of(field.kind));
                WriterType::Struct(fields.into_iter().map(split).collect())
            }
            plain => WriterType::Plain(plain, Logical::None),
        }
    }

    /// `message` names a Protobuf message.
    pub fn of_registered(Registered { schema, references }: &Registered, message: Option<&str>) -> WriterType {
        let mut written = WriterType::of(schema.message_type(message));
        if schema.format() == Format::Avro {
            let texts = references.iter().map(String::as_str).chain([schema.canonical()]);
            let documents: Vec<Value> = texts.map(|text| serde_json::from_str(text).unwrap_or_default()).collect();
            let mut records = HashMap::new();
            documents.iter().for_each(|document| collect_records(document, &mut records));
            written.annotate(&documents[references.len()], &records);
        }
        written
    }

    /// Reads the field `schema` of `JsonConverter`'s wrapper.
    pub fn of_embedded(schema: &Value) -> WriterType {
        if let Some((kind, logical)) = Logical::named(&schema["name"], &schema["parameters"]) {
            return WriterType::Plain(kind, logical);
        }
        let field = |it: &Value| Some((Columns::field(it["field"].as_str()?, Type::Json), WriterType::of_embedded(it)));
        match schema["type"].as_str().unwrap_or_default() {
            "struct" => WriterType::Struct(items(&schema["fields"]).iter().filter_map(field).collect()),
            "array" => WriterType::List(Box::new(WriterType::of_embedded(&schema["items"]))),
            "map" if schema["keys"]["type"] == "string" => {
                WriterType::Map(Box::new(WriterType::of_embedded(&schema["values"])))
            }
            "boolean" => WriterType::of(Type::Boolean),
            "int8" | "int16" | "int32" => WriterType::of(Type::Int),
            "int64" => WriterType::of(Type::Long),
            "float" => WriterType::of(Type::Float),
            "double" => WriterType::of(Type::Double),
            "string" => WriterType::of(Type::Text),
            "bytes" => WriterType::of(Type::Bytes),
            _ => WriterType::of(Type::Json),
        }
    }

    /// The type of the row in Debezium's change event.
    pub fn row(&self) -> Option<&WriterType> {
        let WriterType::Struct(fields) = self else { return None };
        let field = |name: &str| fields.iter().find(|(field, _)| field.name == name).map(|(_, written)| written);
        field("op").and(field("before")).and(field("after")).filter(|row| matches!(row, WriterType::Struct(_)))
    }

    /// The type of a column for these values.
    pub fn kind(&self) -> Type {
        match self {
            WriterType::Plain(kind, _) => kind.clone(),
            WriterType::List(item) => Type::List(Box::new(item.kind())),
            WriterType::Map(value) => Type::Map(Box::new(value.kind())),
            WriterType::Struct(fields) => {
                Type::Struct(fields.iter().map(|(field, it)| Field { kind: it.kind(), ..field.clone() }).collect())
            }
        }
    }

    /// Takes the logical types from the attribute `connect.name` of this type's Avro schema.
    fn annotate(&mut self, avro: &Value, records: &HashMap<&str, &Value>) {
        let mut branches = items(avro).iter().filter(|branch| *branch != "null");
        let avro = branches.next().filter(|_| branches.next().is_none()).unwrap_or(avro);
        let avro = short_name(avro).and_then(|name| records.get(name).copied()).unwrap_or(avro);
        if let Some((kind, logical)) = Logical::named(&avro["connect.name"], &avro["connect.parameters"]) {
            *self = WriterType::Plain(kind, logical);
        }
        match self {
            WriterType::Plain(..) => {}
            WriterType::List(item) => item.annotate(&avro["items"], records),
            WriterType::Map(value) => value.annotate(&avro["values"], records),
            WriterType::Struct(fields) => {
                for ((field, written), avro) in fields.iter_mut().zip(items(&avro["fields"])) {
                    written.annotate(&avro["type"], records);
                    // A default is spelled in the physical type, which a column of the logical type would misread.
                    if !matches!(written, WriterType::Plain(_, Logical::None)) {
                        field.default.take_if(|default| !default.is_null());
                    }
                }
            }
        }
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn short_name(name: &Value) -> Option<&str> {
    name.as_str()?.rsplit('.').next()
}

/// Avro defines a record once, and gives only the name at each later use.
fn collect_records<'a>(avro: &'a Value, records: &mut HashMap<&'a str, &'a Value>) {
    if let Some(name) = short_name(&avro["name"]).filter(|_| avro["type"] == "record") {
        records.entry(name).or_insert(avro);
    }
    let parts = ["type", "fields", "items", "values"].into_iter().filter_map(|key| avro.get(key));
    parts.chain(items(avro)).for_each(|part| collect_records(part, records));
}
