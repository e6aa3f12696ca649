// SPDX-License-Identifier: Apache-2.0
//! Finds the columns of a shape, and reads one column of a row.
//!
//! Both come from the shape's derives, so a new field filters and sorts without further code.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::ser::{Error as _, Impossible, Serialize, SerializeStruct, Serializer};
use serde_json::{Error, Value};

/// The fields of a shape, with each nested shape replaced by its own fields.
pub fn fields_of<T: JsonSchema>() -> Vec<String> {
    let settings = SchemaSettings::draft2020_12().for_serialize().with(|it| it.inline_subschemas = true);
    leaves(T::json_schema(&mut settings.into_generator()).as_value())
}

/// Returns one cell, which is null if the row lacks the field.
///
/// A sort reads a few cells of every row, and turning whole rows into JSON would cost many times as much.
pub fn field<T: Serialize>(row: &T, column: &str) -> Value {
    let (name, rest) = column.split_once('.').map_or((column, None), |(name, rest)| (name, Some(rest)));
    match (row.serialize(OneField { name, found: Value::Null }), rest) {
        (Ok(cell), None) => cell,
        (Ok(object), Some(rest)) => super::at(&object, rest).clone(),
        // A map or a flattened struct takes the long way.
        (Err(_), _) => super::at(&serde_json::json!(row), column).clone(),
    }
}

/// The recursion ends, because a recursive shape appears as a reference without properties.
fn leaves(schema: &Value) -> Vec<String> {
    let mut names = Vec::new();
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        let nested = leaves(inner);
        if nested.is_empty() {
            names.push(name.clone());
        }
        names.extend(nested.iter().map(|leaf| format!("{name}.{leaf}")));
    }
    names
}

/// Serializes one field of a struct, and skips all other fields.
struct OneField<'a> {
    name: &'a str,
    found: Value,
}

type Never = Impossible<Value, Error>;
type Name = &'static str;

macro_rules! refuse {
    ($answer:ty: $($method:ident $(<$generic:ident>)? ($($argument:ty),*))+) => {$(
        fn $method $(<$generic: Serialize + ?Sized>)? (self, $(_: $argument),*) -> Result<$answer, Error> {
            Err(Error::custom("the row is no struct"))
        }
    )+};
}

impl Serializer for OneField<'_> {
    type Ok = Value;
    type Error = Error;
    type SerializeStruct = Self;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStructVariant = Never;

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    refuse! { Value:
        serialize_bool(bool) serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_f32(f32) serialize_f64(f64)
        serialize_char(char) serialize_str(&str) serialize_bytes(&[u8]) serialize_none() serialize_some<T>(&T)
        serialize_unit() serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
        serialize_newtype_struct<T>(Name, &T) serialize_newtype_variant<T>(Name, u32, Name, &T)
    }
    refuse! { Never:
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct_variant(Name, u32, Name, usize)
    }
}

impl SerializeStruct for OneField<'_> {
    type Ok = Value;
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        if name.len() == self.name.len() && name == self.name {
            self.found = serde_json::to_value(value)?;
        }
        Ok(())
    }

    fn end(self) -> Result<Value, Error> {
        Ok(self.found)
    }
}
