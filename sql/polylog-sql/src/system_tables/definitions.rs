// SPDX-License-Identifier: Apache-2.0
//! The tables and columns of PostgreSQL 15's catalog, which `conformance/sql/catalog.py` compares with a real server.
//!
//! Owns: `definitions.txt`, whose entries read `schema.table oid column column:type …;`. A column without a type is
//! text, and `!` marks a column that is never null. Must not know: rows.

use datafusion::arrow::datatypes::{DataType, Field, IntervalUnit, Schema, SchemaRef, TimeUnit};
use std::sync::{Arc, LazyLock};

#[derive(Debug)]
pub struct Definition {
    pub schema: &'static str,
    pub name: &'static str,
    pub oid: &'static str,
    pub columns: Vec<Column>,
}

#[derive(Debug)]
pub struct Column {
    pub name: &'static str,
    pub type_name: &'static str,
    pub is_required: bool,
}

pub static DEFINITIONS: LazyLock<Vec<Definition>> =
    LazyLock::new(|| include_str!("definitions.txt").split(';').filter_map(Definition::parse).collect());

impl Definition {
    pub fn find(schema: &str, name: &str) -> Option<&'static Definition> {
        DEFINITIONS.iter().find(|table| table.schema == schema && table.name == name)
    }

    pub fn arrow_schema(&self) -> SchemaRef {
        let fields = self.columns.iter().map(|column| Field::new(column.name, column.data_type(), true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    fn parse(entry: &'static str) -> Option<Definition> {
        let mut words = entry.split_whitespace();
        let (schema, name) = words.next()?.split_once('.')?;
        let oid = words.next()?;
        let columns = words.map(|word| {
            let unmarked = word.trim_end_matches('!');
            let (name, type_name) = unmarked.split_once(':').unwrap_or((unmarked, "text"));
            Column { name, type_name, is_required: word != unmarked }
        });
        Some(Definition { schema, name, oid, columns: columns.collect() })
    }
}

impl Column {
    /// A vector is an array whose subscripts start at 0.
    pub fn is_vector(&self) -> bool {
        self.type_name.ends_with("vector")
    }

    pub fn data_type(&self) -> DataType {
        let scalar = match self.type_name.trim_end_matches("[]") {
            "bool" => DataType::Boolean,
            "int2" | "int2vector" => DataType::Int16,
            "int4" | "oidvector" => DataType::Int32,
            "int8" => DataType::Int64,
            "float4" => DataType::Float32,
            "float8" => DataType::Float64,
            "numeric" => DataType::Decimal128(38, 0),
            "timestamptz" => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            "interval" => DataType::Interval(IntervalUnit::MonthDayNano),
            "bytea" => DataType::Binary,
            _ => DataType::Utf8,
        };
        if self.is_vector() || self.type_name.ends_with("[]") { DataType::new_list(scalar, true) } else { scalar }
    }

    /// All values besides null, for a column about things that Polylog lacks, such as domains or foreign keys.
    /// `prune` relies on these lists, so a scan fails if it finds another value.
    pub fn possible_values(&self) -> Option<&'static [&'static str]> {
        match self.name {
            "attacl" | "reloptions" => Some(&[]),
            "attcollation" | "typbasetype" | "typrelid" => Some(&["0"]),
            "contype" => Some(&["p"]),
            "typtype" => Some(&["b", "m", "p", "r"]),
            _ => None,
        }
    }
}
