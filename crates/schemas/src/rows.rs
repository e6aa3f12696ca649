// SPDX-License-Identifier: Apache-2.0
//! The type of a schema's values, as a table sees them.
//!
//! Owns: `Type`, and the bounds on its size.
//! Must not know: any format, Arrow, SQL.

use serde::{Deserialize, Serialize};

/// Every value may be null.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Type {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// The precision is 1 to 38.
    Decimal {
        precision: u8,
        scale: i8,
    },
    Text,
    Bytes,
    Date,
    Time,
    Timestamp,
    /// Any value, shown as JSON text.
    Json,
    List(Box<Type>),
    /// The keys are text.
    Map(Box<Type>),
    /// Has at least one field: Parquet cannot store an empty group.
    Struct(Vec<Field>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Field {
    pub name: String,
    pub kind: Type,
    /// Avro's former names of the field.
    pub aliases: Vec<String>,
    /// Protobuf's field number.
    pub number: Option<u32>,
    /// The value for a writer that lacks the field, as the schema spells that value.
    pub default: Option<serde_json::Value>,
}

const LEVELS_MAX: usize = 16;
const PARTS_MAX: usize = 10_000;

/// Expands a graph of types into a tree. Twenty types that each use the next twice would give a million fields.
pub(crate) struct Expansion {
    open: Vec<usize>,
    parts_left: usize,
    counted: usize,
}

impl Expansion {
    pub(crate) fn new() -> Expansion {
        Expansion { open: Vec::new(), parts_left: PARTS_MAX, counted: 0 }
    }

    /// Builds the type of a node that has `parts` fields or branches. Gives `Json` for recursion and beyond a bound.
    pub(crate) fn nested(&mut self, node: usize, parts: usize, build: impl FnOnce(&mut Expansion) -> Type) -> Type {
        if parts == 0 || parts > self.parts_left || self.open.len() >= LEVELS_MAX || self.open.contains(&node) {
            return Type::Json;
        }
        self.parts_left -= parts;
        self.open.push(node);
        let built = build(self);
        self.open.pop();
        built
    }

    /// As `nested`, for a struct. `parts` gives `field_parts` for each field.
    pub(crate) fn record(
        &mut self,
        node: usize,
        parts: impl Iterator<Item = usize>,
        build: impl FnOnce(&mut Expansion) -> Vec<Field>,
    ) -> Type {
        if self.counted > 100 * PARTS_MAX {
            return Type::Json;
        }
        let parts = parts.take(PARTS_MAX + 1).sum();
        // Counting is work too, and a thousand fields can name the same wide type.
        self.counted += parts;
        self.nested(node, parts, |inner| match build(inner) {
            fields if fields.is_empty() => Type::Json,
            fields => Type::Struct(fields),
        })
    }
}

/// The parts that a field counts for, when its name, aliases and default have so many bytes as text.
pub(crate) fn field_parts(text_bytes: usize) -> usize {
    1 + text_bytes / 64
}
