// SPDX-License-Identifier: Apache-2.0
//! The columns of a topic: the fields of its records' bodies, and the system columns that every topic has.
//!
//! Owns: the Arrow type and the SQL name of each type. Must not know: where the fields came from, or how to decode.
//! Invariant: every column can be NULL, because any record can fail to decode.

use datafusion::arrow::datatypes::{self as arrow, DataType, Schema, SchemaRef, TimeUnit};
use schemas::{Field, Type};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

/// The fields of a topic's bodies. Jobs store this shape.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Columns {
    pub origin: Origin,
    /// Empty for bodies that are neither JSON nor named by a schema. Nothing is decoded then.
    pub fields: Vec<Field>,
    /// The body is a single value, such as `21.5`, which the only field holds.
    pub is_scalar: bool,
    /// Plans of version 0.2.0 have no envelope, and read their topics as events.
    #[serde(default)]
    pub envelope: Envelope,
    /// The fields that identify a row of a table. Without them, the record's key does.
    #[serde(default)]
    pub primary_key: Vec<String>,
    /// The full name of the Protobuf message that gave the fields. Without a name, the schema's first message did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The meaning of a record: one more row, or a change of the row with its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Envelope {
    /// Each record is a row.
    #[default]
    Append,
    /// A record replaces the row with its key, and a tombstone deletes that row.
    Upsert,
    /// Like `Upsert`, but the row is the field `after` of Debezium's change event.
    Debezium,
}

impl Envelope {
    pub const ALL: [Envelope; 3] = [Envelope::Append, Envelope::Upsert, Envelope::Debezium];

    /// The value of a source's option `envelope`.
    pub fn name(self) -> &'static str {
        match self {
            Envelope::Append => "append",
            Envelope::Upsert => "upsert",
            Envelope::Debezium => "debezium",
        }
    }
}

/// The source of a topic's fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// `CREATE SOURCE`, or a job's query. Keys of a body match a field without regard to case.
    Declared,
    /// The schema with this id, which also decodes the bodies that name no schema.
    Registry { schema_id: u32 },
    /// The newest and the oldest records.
    Sample,
}

/// The columns that follow the fields, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemColumn {
    Partition,
    Offset,
    Timestamp,
    Key,
    Subject,
    Headers,
    Value,
    /// The first reason that a field of this record is NULL against the record's will.
    Error,
}

impl SystemColumn {
    pub const ALL: [SystemColumn; 8] = {
        use SystemColumn::*;
        [Partition, Offset, Timestamp, Key, Subject, Headers, Value, Error]
    };

    pub fn name(self) -> &'static str {
        ["_partition", "_offset", "_timestamp", "_key", "_subject", "_headers", "_value", "_error"][self as usize]
    }

    pub fn named(name: &str) -> Option<SystemColumn> {
        SystemColumn::ALL.into_iter().find(|column| column.name() == name)
    }

    pub fn kind(self) -> Type {
        match self {
            SystemColumn::Partition => Type::Int,
            SystemColumn::Offset => Type::Long,
            SystemColumn::Timestamp => Type::Timestamp,
            SystemColumn::Headers => Type::Map(Box::new(Type::Text)),
            SystemColumn::Key | SystemColumn::Subject | SystemColumn::Value | SystemColumn::Error => Type::Text,
        }
    }
}

impl Columns {
    /// The columns of bodies with this type. A field that has a system column's name, say `_key`, becomes `value_key`.
    pub fn of(origin: Origin, body: Type) -> Columns {
        let Type::Struct(mut fields) = body else {
            return Columns {
                is_scalar: true,
                ..Columns::of(origin, Type::Struct(vec![Columns::field("value", body)]))
            };
        };
        for at in 0..fields.len() {
            if SystemColumn::named(&fields[at].name).is_some() {
                let mut name = format!("value{}", fields[at].name);
                while fields.iter().any(|field| field.name == name) {
                    name.push('_');
                }
                let own = std::mem::replace(&mut fields[at].name, name);
                fields[at].aliases.push(own);
            }
        }
        Columns { origin, fields, is_scalar: false, envelope: Envelope::Append, primary_key: Vec::new(), message: None }
    }

    /// The positions in [`Columns::schema`] of the columns that identify a row. `None` if the topic holds events.
    pub fn key(&self) -> Option<Vec<usize>> {
        let position = |name: &String| self.fields.iter().position(|field| field.name == *name);
        match self.envelope {
            Envelope::Append => None,
            _ if self.primary_key.is_empty() => Some(vec![self.index_of(SystemColumn::Key)]),
            _ => Some(self.primary_key.iter().filter_map(position).collect()),
        }
    }

    /// A field without aliases, number or default.
    pub fn field(name: &str, kind: Type) -> Field {
        Field { name: name.to_owned(), kind, aliases: Vec::new(), number: None, default: None }
    }

    /// The fields, then the system columns.
    pub fn schema(&self) -> SchemaRef {
        let fields = self.fields.iter().map(|field| arrow_field(&field.name, &field.kind));
        let system = SystemColumn::ALL.map(|column| arrow_field(column.name(), &column.kind()));
        Arc::new(Schema::new(fields.chain(system).collect::<Vec<_>>()))
    }

    /// The position of a system column in [`Columns::schema`].
    pub fn index_of(&self, column: SystemColumn) -> usize {
        self.fields.len() + column as usize
    }
}

fn arrow_field(name: &str, kind: &Type) -> arrow::Field {
    arrow::Field::new(name, arrow_type(kind), true)
}

pub fn arrow_type(kind: &Type) -> DataType {
    match kind {
        Type::Boolean => DataType::Boolean,
        Type::Int => DataType::Int32,
        Type::Long => DataType::Int64,
        Type::Float => DataType::Float32,
        Type::Double => DataType::Float64,
        Type::Decimal { precision, scale } => DataType::Decimal128(*precision, *scale),
        Type::Text | Type::Json => DataType::Utf8,
        // Parquet has no struct without fields.
        Type::Struct(fields) if fields.is_empty() => DataType::Utf8,
        Type::Bytes => DataType::Binary,
        Type::Date => DataType::Date32,
        Type::Time => DataType::Time64(TimeUnit::Microsecond),
        Type::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        Type::List(item) => DataType::List(Arc::new(arrow_field("item", item))),
        Type::Map(value) => {
            let entry = vec![arrow::Field::new("key", DataType::Utf8, false), arrow_field("value", value)];
            DataType::Map(Arc::new(arrow::Field::new_struct("entries", entry, false)), false)
        }
        Type::Struct(fields) => DataType::Struct(fields.iter().map(|it| arrow_field(&it.name, &it.kind)).collect()),
    }
}

/// The name of a type, as `CREATE SOURCE` takes it.
pub fn sql_type(kind: &DataType) -> String {
    use DataType::*;
    match kind {
        Null | Utf8 | LargeUtf8 | Utf8View => "TEXT".to_owned(),
        Boolean => "BOOLEAN".to_owned(),
        Int8 | Int16 | Int32 | UInt8 | UInt16 => "INT".to_owned(),
        Int64 | UInt32 | UInt64 => "BIGINT".to_owned(),
        Float16 | Float32 => "REAL".to_owned(),
        Float64 => "DOUBLE".to_owned(),
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal128(precision, scale)
        | Decimal256(precision, scale) => format!("DECIMAL({precision}, {scale})"),
        Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => "BYTEA".to_owned(),
        Date32 | Date64 => "DATE".to_owned(),
        Time32(_) | Time64(_) => "TIME".to_owned(),
        Timestamp(..) => "TIMESTAMP".to_owned(),
        Duration(_) | Interval(_) => "INTERVAL".to_owned(),
        List(item) | LargeList(item) | FixedSizeList(item, _) | ListView(item) | LargeListView(item) => {
            format!("{}[]", sql_type(item.data_type()))
        }
        Struct(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|it| format!("{} {}", it.name(), sql_type(it.data_type()))).collect();
            format!("STRUCT<{}>", fields.join(", "))
        }
        Map(entries, _) => match entries.data_type() {
            Struct(pair) => {
                format!("MAP<{}>", pair.iter().map(|it| sql_type(it.data_type())).collect::<Vec<_>>().join(", "))
            }
            other => other.to_string(),
        },
        Dictionary(_, value) => sql_type(value),
        Union(..) | RunEndEncoded(..) => kind.to_string(),
    }
}

/// Bytes as text. Bytes that are no text become `\x` and hexadecimal digits, as in PostgreSQL.
pub fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if memchr::memchr(0, bytes).is_none() => Cow::Borrowed(text),
        _ => {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            Cow::Owned(
                "\\x".chars().chain(digits.map(|digit| char::from(b"0123456789abcdef"[digit as usize]))).collect(),
            )
        }
    }
}

/// The bytes that [`text_of`] gave this text for.
pub fn bytes_of(text: &str) -> Cow<'_, [u8]> {
    let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
    let bytes =
        text.strip_prefix("\\x").and_then(|digits| digits.as_bytes().chunks(2).map(byte).collect::<Option<Vec<_>>>());
    bytes.filter(|bytes| text_of(bytes) == text).map_or(Cow::Borrowed(text.as_bytes()), Cow::Owned)
}
