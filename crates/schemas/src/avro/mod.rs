// SPDX-License-Identifier: Apache-2.0
//! Avro (specification 1.12).
//!
//! Owns: the graph of a schema's types, and its row type.
//! Must not know: other formats, container files, protocols.

mod compare;
mod parse;
mod read;
mod write;

pub(crate) use compare::compare;
pub(crate) use parse::{KEYWORDS, parse};

use crate::bounds::Allowance;
use crate::rows::{self, Expansion, Type};

pub(crate) struct Avro {
    /// Types name each other by their indexes in this list.
    nodes: Vec<Node>,
    root: usize,
    heap_bytes: usize,
    pub allowance: Allowance,
}

enum Node {
    Null,
    Boolean,
    Int(Meaning),
    Long(Meaning),
    Float,
    Double,
    Bytes(Meaning),
    Text,
    Fixed { name: Name, size: usize, meaning: Meaning },
    Enum { name: Name, symbols: Vec<String>, has_default: bool },
    Record { name: Name, fields: Vec<Field> },
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
}

/// A logical type. A local timestamp counts as UTC.
#[derive(Clone, Copy, PartialEq)]
enum Meaning {
    Plain,
    Date,
    TimeMillis,
    TimeMicros,
    TimestampMillis,
    TimestampMicros,
    TimestampNanos,
    Decimal { precision: u8, scale: i8 },
    Uuid,
}

#[derive(Clone)]
struct Name {
    full: String,
    /// Full names, sorted.
    aliases: Vec<String>,
}

struct Field {
    name: String,
    node: usize,
    aliases: Vec<String>,
    /// JSON text.
    default: Option<String>,
}

impl Name {
    fn short(&self) -> &str {
        self.full.rsplit('.').next().unwrap_or(&self.full)
    }
}

impl Node {
    fn name(&self) -> Option<&Name> {
        match self {
            Node::Fixed { name, .. } | Node::Enum { name, .. } | Node::Record { name, .. } => Some(name),
            _ => None,
        }
    }

    /// The full name, or the name of an unnamed type. The branches of a union differ in their labels.
    fn label(&self) -> &str {
        match self {
            Node::Null => "null",
            Node::Boolean => "boolean",
            Node::Int(_) => "int",
            Node::Long(_) => "long",
            Node::Float => "float",
            Node::Double => "double",
            Node::Bytes(_) => "bytes",
            Node::Text => "string",
            Node::Fixed { name, .. } | Node::Enum { name, .. } | Node::Record { name, .. } => &name.full,
            Node::Array(_) => "array",
            Node::Map(_) => "map",
            Node::Union(_) => "union",
        }
    }
}

impl Meaning {
    fn row_type(self, plain: Type) -> Type {
        match self {
            Meaning::Plain => plain,
            Meaning::Date => Type::Date,
            Meaning::TimeMillis | Meaning::TimeMicros => Type::Time,
            Meaning::TimestampMillis | Meaning::TimestampMicros | Meaning::TimestampNanos => Type::Timestamp,
            Meaning::Decimal { precision, scale } => Type::Decimal { precision, scale },
            Meaning::Uuid => Type::Text,
        }
    }
}

impl Field {
    fn text_bytes(&self) -> usize {
        let aliases_bytes: usize = self.aliases.iter().map(|alias| size_of::<String>() + alias.len()).sum();
        self.name.len() + aliases_bytes + self.default.as_ref().map_or(0, String::len)
    }
}

impl Avro {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.nodes.capacity() * size_of::<Node>() + self.heap_bytes
    }

    pub(crate) fn full_name(&self) -> Option<&str> {
        self.nodes[self.root].name().map(|name| name.full.as_str())
    }

    pub(crate) fn row_type(&self) -> Type {
        self.type_of(self.root, &mut Expansion::new())
    }

    fn type_of(&self, node: usize, expansion: &mut Expansion) -> Type {
        match &self.nodes[node] {
            Node::Null => Type::Json,
            Node::Boolean => Type::Boolean,
            Node::Int(meaning) => meaning.row_type(Type::Int),
            Node::Long(meaning) => meaning.row_type(Type::Long),
            Node::Float => Type::Float,
            Node::Double => Type::Double,
            Node::Bytes(meaning) | Node::Fixed { meaning, .. } => meaning.row_type(Type::Bytes),
            Node::Text | Node::Enum { .. } => Type::Text,
            Node::Array(item) => expansion.nested(node, 1, |inner| Type::List(Box::new(self.type_of(*item, inner)))),
            Node::Map(value) => expansion.nested(node, 1, |inner| Type::Map(Box::new(self.type_of(*value, inner)))),
            Node::Union(branches) => {
                let mut valued = branches.iter().filter(|branch| !matches!(self.nodes[**branch], Node::Null));
                match (valued.next(), valued.next()) {
                    (Some(only), None) => self.type_of(*only, expansion),
                    _ => Type::Json,
                }
            }
            Node::Record { fields, .. } => {
                let parts = fields.iter().map(|field| rows::field_parts(field.text_bytes()));
                expansion.record(node, parts, |inner| {
                    let column = |field: &Field| rows::Field {
                        name: field.name.clone(),
                        kind: self.type_of(field.node, inner),
                        aliases: field.aliases.clone(),
                        number: None,
                        default: field.default.as_ref().and_then(|text| serde_json::from_str(text).ok()),
                    };
                    fields.iter().map(column).collect()
                })
            }
        }
    }
}
