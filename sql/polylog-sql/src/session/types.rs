// SPDX-License-Identifier: Apache-2.0
//! The types of results and parameters, as clients see them.
//!
//! Owns: the map from Arrow's types to PostgreSQL's. Must not know: the bytes of a value.
//! Invariant: every Arrow type has a type here. Structs, maps and nested lists are JSON, and the rest is text.

use datafusion::arrow::datatypes::DataType;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    Boolean,
    SmallInt,
    Integer,
    BigInt,
    Real,
    Double,
    Numeric,
    Text,
    Bytes,
    Date,
    Time,
    Timestamp,
    TimestampTz,
    Interval,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Type {
    pub scalar: Scalar,
    pub is_array: bool,
}

/// PostgreSQL's description of a scalar type.
#[derive(Clone, Copy)]
pub struct Entry {
    pub oid: u32,
    pub array_oid: u32,
    /// -1 for a type without a fixed size.
    pub size_bytes: i16,
    pub short_name: &'static str,
    pub name: &'static str,
}

const fn entry(oid: u32, array_oid: u32, size_bytes: i16, short_name: &'static str, name: &'static str) -> Entry {
    Entry { oid, array_oid, size_bytes, short_name, name }
}

/// A scalar's first row describes results. Later rows are further types of parameters.
const ENTRIES: &[(Scalar, Entry)] = &[
    (Scalar::Boolean, entry(16, 1000, 1, "bool", "boolean")),
    (Scalar::SmallInt, entry(21, 1005, 2, "int2", "smallint")),
    (Scalar::Integer, entry(23, 1007, 4, "int4", "integer")),
    (Scalar::BigInt, entry(20, 1016, 8, "int8", "bigint")),
    (Scalar::Real, entry(700, 1021, 4, "float4", "real")),
    (Scalar::Double, entry(701, 1022, 8, "float8", "double precision")),
    (Scalar::Numeric, entry(1700, 1231, -1, "numeric", "numeric")),
    (Scalar::Text, entry(25, 1009, -1, "text", "text")),
    (Scalar::Bytes, entry(17, 1001, -1, "bytea", "bytea")),
    (Scalar::Date, entry(1082, 1182, 4, "date", "date")),
    (Scalar::Time, entry(1083, 1183, 8, "time", "time without time zone")),
    (Scalar::Timestamp, entry(1114, 1115, 8, "timestamp", "timestamp without time zone")),
    (Scalar::TimestampTz, entry(1184, 1185, 8, "timestamptz", "timestamp with time zone")),
    (Scalar::Interval, entry(1186, 1187, 16, "interval", "interval")),
    (Scalar::Json, entry(114, 199, -1, "json", "json")),
    (Scalar::Integer, entry(26, 1028, 4, "oid", "oid")),
    (Scalar::Text, entry(18, 1002, 1, "char", "\"char\"")),
    (Scalar::Text, entry(19, 1003, 64, "name", "name")),
    (Scalar::Text, entry(1042, 1014, -1, "bpchar", "character")),
    (Scalar::Text, entry(1043, 1015, -1, "varchar", "character varying")),
];

/// Reads a type's name in SQL, such as `double precision` or `int[]`.
pub fn oid_named(name: &str) -> Option<u32> {
    let scalar = match name.trim_end_matches("[]") {
        "int" => "integer",
        "decimal" => "numeric",
        "char" => "character",
        other => other,
    };
    let (_, entry) = ENTRIES.iter().find(|(_, entry)| entry.name == scalar || entry.short_name == scalar)?;
    Some(if name.ends_with("[]") { entry.array_oid } else { entry.oid })
}

pub fn name_of_oid(oid: u32) -> Option<String> {
    let (_, entry) = ENTRIES.iter().find(|(_, entry)| entry.oid == oid || entry.array_oid == oid)?;
    Some(format!("{}{}", entry.name, if entry.oid == oid { "" } else { "[]" }))
}

impl Scalar {
    pub fn entry(self) -> Entry {
        ENTRIES.iter().find(|(scalar, _)| *scalar == self).expect("the table has every scalar").1
    }

    fn of(data_type: &DataType) -> Scalar {
        use DataType::*;
        match data_type {
            Boolean => Scalar::Boolean,
            Int8 | UInt8 | Int16 => Scalar::SmallInt,
            UInt16 | Int32 => Scalar::Integer,
            // Ranks and lengths are unsigned in DataFusion, and `bigint` in PostgreSQL. A larger value fails the query.
            UInt32 | Int64 | UInt64 => Scalar::BigInt,
            Float16 | Float32 => Scalar::Real,
            Float64 => Scalar::Double,
            Decimal32(..) | Decimal64(..) | Decimal128(..) | Decimal256(..) => Scalar::Numeric,
            Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => Scalar::Bytes,
            Date32 | Date64 => Scalar::Date,
            Time32(_) | Time64(_) => Scalar::Time,
            Timestamp(_, None) => Scalar::Timestamp,
            Timestamp(_, Some(_)) => Scalar::TimestampTz,
            Interval(_) | Duration(_) => Scalar::Interval,
            Dictionary(_, values) => Scalar::of(values),
            nested if nested.is_nested() => Scalar::Json,
            _ => Scalar::Text,
        }
    }
}

impl Type {
    pub const TEXT: Type = Type { scalar: Scalar::Text, is_array: false };

    pub fn of(data_type: &DataType) -> Type {
        match data_type {
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                let scalar = Scalar::of(item.data_type());
                Type { scalar, is_array: scalar != Scalar::Json }
            }
            other => Type { scalar: Scalar::of(other), is_array: false },
        }
    }

    pub fn from_oid(oid: u32) -> Option<Type> {
        let (scalar, entry) = ENTRIES.iter().find(|(_, entry)| entry.oid == oid || entry.array_oid == oid)?;
        Some(Type { scalar: *scalar, is_array: entry.array_oid == oid })
    }

    pub fn oid(self) -> u32 {
        if self.is_array { self.scalar.entry().array_oid } else { self.scalar.entry().oid }
    }

    pub fn size_bytes(self) -> i16 {
        if self.is_array { -1 } else { self.scalar.entry().size_bytes }
    }

    /// The name for people, such as `BIGINT` or `TEXT[]`.
    pub fn sql_name(self) -> String {
        let name = match self.scalar {
            Scalar::Double => "double",
            Scalar::Time | Scalar::Timestamp | Scalar::TimestampTz => self.scalar.entry().short_name,
            other => other.entry().name,
        };
        format!("{}{}", name.to_uppercase(), if self.is_array { "[]" } else { "" })
    }
}
