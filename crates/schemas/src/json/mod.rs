// SPDX-License-Identifier: Apache-2.0
//! JSON Schema, drafts 4 to 2020-12.
//!
//! Owns: the graph of a schema's constraints, and its row type.
//! Must not know: other formats, files, the network.
//!
//! One graph serves validation, comparison and the row type. A library cannot validate here, because none counts its
//! steps: a small recursive schema can double the work with each level of a value. The tests use one as their oracle.

mod check;
mod compare;
mod parse;
mod pattern;
mod references;

pub(crate) use compare::compare;
pub(crate) use parse::parse;

use crate::bounds::Allowance;
use crate::document::{Document, Item, Number, Token};
use crate::errors::Invalid;
use crate::events::Visitor;
use crate::input::utf8;
use crate::rows::{self, Expansion, Type};
use pattern::Pattern;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of the schemas `true` and `false`.
const ANYTHING: usize = 0;
const NOTHING: usize = 1;

/// A set of JSON's types. `number` is `INTEGER | FRACTION`.
type Types = u8;
const NULL: Types = 1;
const BOOLEAN: Types = 2;
const INTEGER: Types = 4;
const FRACTION: Types = 8;
const STRING: Types = 16;
const ARRAY: Types = 32;
const OBJECT: Types = 64;
const NUMBER: Types = INTEGER | FRACTION;
const ALL_TYPES: Types = 127;
const TYPE_NAMES: [(&str, Types); 7] = [
    ("object", OBJECT),
    ("array", ARRAY),
    ("string", STRING),
    ("number", NUMBER),
    ("integer", INTEGER),
    ("boolean", BOOLEAN),
    ("null", NULL),
];

pub(crate) struct Json {
    /// Nodes name each other by their indexes in this list. Every cycle passes through an item or a property.
    nodes: Vec<Node>,
    patterns: Vec<Pattern>,
    root: usize,
    title: Option<String>,
    memory_bytes: usize,
    pub allowance: Allowance,
}

/// A value must meet all constraints of its node.
#[derive(Default)]
struct Node {
    /// Includes what `values`, `all_of` and a union imply.
    types: Types,
    /// `enum` and `const`, each value in `Style::Identity`.
    values: Option<BTreeSet<String>>,
    /// `allOf`, `$ref`, and one node for each of `anyOf`, `oneOf`, `not` and `if`.
    all_of: Vec<usize>,
    /// A node with logic has no other constraint.
    logic: Option<Logic>,
    numbers: Option<Box<Numbers>>,
    strings: Option<Box<Strings>>,
    arrays: Option<Box<Arrays>>,
    objects: Option<Box<Objects>>,
    /// JSON text.
    default: Option<String>,
    /// The column's type that `format` suggests. A format constrains nothing.
    format: Option<Type>,
}

enum Logic {
    Union { branches: Vec<usize>, is_exclusive: bool },
    Not(usize),
    Condition { test: usize, then: usize, otherwise: usize },
}

#[derive(Clone, Copy)]
struct Limit {
    value: Number,
    is_exclusive: bool,
}

#[derive(Default)]
struct Numbers {
    lower: Vec<Limit>,
    upper: Vec<Limit>,
    multiple_of: Option<Number>,
}

/// The allowed count of letters, items or properties.
#[derive(Clone, Copy)]
struct Count {
    min: usize,
    max: usize,
}

#[derive(Default)]
struct Strings {
    length: Count,
    pattern: Option<usize>,
}

#[derive(Default)]
struct Arrays {
    count: Count,
    prefix: Vec<usize>,
    rest: Option<usize>,
    is_unique: bool,
    contains: Option<(usize, Count)>,
    unevaluated: Option<usize>,
}

#[derive(Default)]
struct Objects {
    count: Count,
    /// The names in `properties` and in `required`.
    members: BTreeMap<String, Member>,
    required: Vec<String>,
    /// Pairs of a pattern and a node.
    patterns: Vec<(usize, usize)>,
    additional: Option<usize>,
    names: Option<usize>,
    /// A property's name, and the node that applies to an object with this property.
    dependents: Vec<(String, usize)>,
    unevaluated: Option<usize>,
}

#[derive(Default)]
struct Member {
    node: Option<usize>,
    /// The place in `properties`, which orders the columns.
    position: usize,
    /// The place in `required`.
    required_index: Option<usize>,
}

impl Default for Count {
    fn default() -> Count {
        Count { min: 0, max: usize::MAX }
    }
}

impl Node {
    fn of_types(types: Types) -> Node {
        Node { types, ..Node::default() }
    }

    /// The nodes that apply to the same value as this node.
    fn in_place(&self) -> Vec<usize> {
        let mut nodes = self.all_of.clone();
        match &self.logic {
            Some(Logic::Union { branches, .. }) => nodes.extend(branches),
            Some(Logic::Not(node)) => nodes.push(*node),
            Some(Logic::Condition { test, then, otherwise }) => nodes.extend([test, then, otherwise]),
            None => {}
        }
        nodes.extend(self.objects.iter().flat_map(|objects| &objects.dependents).map(|(_, node)| node));
        nodes
    }

    fn branches(&self) -> Option<&[usize]> {
        if let Some(Logic::Union { branches, .. }) = &self.logic { Some(branches) } else { None }
    }
}

fn type_of(value: Item) -> Types {
    match value.token() {
        Token::Null => NULL,
        Token::Boolean(_) => BOOLEAN,
        Token::Number(Number::Float(value)) if value.fract() != 0.0 => FRACTION,
        Token::Number(_) => INTEGER,
        Token::Text(_) => STRING,
        Token::List { .. } => ARRAY,
        Token::Object { .. } => OBJECT,
    }
}

/// Such as `string or null`.
fn type_names(mut types: Types) -> String {
    let mut names = Vec::new();
    for (name, bits) in TYPE_NAMES {
        let sign = if bits == NUMBER { FRACTION } else { bits };
        if types & sign != 0 {
            names.push(name);
            types &= !bits;
        }
    }
    names.join(" or ")
}

fn read(body: &[u8]) -> Result<Document<'_>, Invalid> {
    Document::parse(utf8(body)?).map_err(|error| Invalid::new(format_args!("the value is not JSON: {error}")))
}

pub(crate) fn visit(body: &[u8], visitor: &mut dyn Visitor) -> Result<(), Invalid> {
    read(body).map(|document| document.root().visit(visitor))
}

impl Json {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(crate) fn title(&self) -> Option<&str> {
        self.title.as_deref()
    }

    pub(crate) fn row_type(&self) -> Type {
        self.column_type(self.root, &mut Expansion::new())
    }

    /// The first nodes that describe a value other than null: through `allOf`, `$ref`, and unions with null.
    fn describing(&self, node: usize) -> Vec<usize> {
        const NODES_MAX: usize = 64;
        let mut found = vec![node];
        let mut at = 0;
        while let Some(node) = found.get(at).map(|node| &self.nodes[*node]) {
            let branches = node.branches().filter(|branches| branches.len() <= NODES_MAX).unwrap_or_default();
            let valued: Vec<_> = branches.iter().filter(|branch| self.nodes[**branch].types & !NULL != 0).collect();
            let only = if valued.len() == 1 { valued } else { Vec::new() };
            found.extend(node.all_of.iter().chain(only).take(NODES_MAX - found.len()));
            at += 1;
        }
        found
    }

    fn column_type(&self, node: usize, expansion: &mut Expansion) -> Type {
        let describing = self.describing(node);
        let nodes = || describing.iter().map(|index| (*index, &self.nodes[*index]));
        let objects = || nodes().filter_map(|(index, node)| Some((index, node.objects.as_deref()?)));
        match self.nodes[node].types & !NULL {
            BOOLEAN => Type::Boolean,
            INTEGER => Type::Long,
            FRACTION | NUMBER => Type::Double,
            STRING => nodes().find_map(|(_, node)| node.format.clone()).unwrap_or(Type::Text),
            ARRAY => match nodes().find_map(|(index, node)| Some((index, node.arrays.as_deref()?))) {
                Some((index, Arrays { prefix, rest: Some(item), .. })) if prefix.is_empty() => {
                    expansion.nested(index, 1, |inner| Type::List(Box::new(self.column_type(*item, inner))))
                }
                _ => Type::Json,
            },
            // Many schemas give `properties` and omit `type`.
            types if types == OBJECT || types == ALL_TYPES & !NULL => {
                match (objects().find(|(_, objects)| !objects.members.is_empty()), objects().next()) {
                    (Some((index, _)), _) => {
                        self.struct_type(index, objects().map(|(_, one)| one).collect(), expansion)
                    }
                    (None, Some((index, Objects { additional: Some(value), patterns, .. }))) if patterns.is_empty() => {
                        expansion.nested(index, 1, |inner| Type::Map(Box::new(self.column_type(*value, inner))))
                    }
                    _ => Type::Json,
                }
            }
            _ => Type::Json,
        }
    }

    fn struct_type(&self, node: usize, objects: Vec<&Objects>, expansion: &mut Expansion) -> Type {
        let default = |member: &Member| member.node.and_then(|node| self.nodes[node].default.as_deref());
        let members = objects.iter().flat_map(|objects| &objects.members);
        let parts = members.map(|(name, member)| rows::field_parts(name.len() + default(member).map_or(0, str::len)));
        expansion.record(node, parts, |inner| {
            let mut fields = Vec::new();
            let mut seen = BTreeSet::new();
            for objects in &objects {
                let mut members: Vec<_> = objects.members.iter().collect();
                members.sort_by_key(|(_, member)| member.position);
                for (name, member) in members {
                    if let Some(node) = member.node.filter(|_| seen.insert(name)) {
                        let default = default(member).and_then(|text| serde_json::from_str(text).ok());
                        let kind = self.column_type(node, inner);
                        fields.push(rows::Field {
                            name: name.clone(),
                            kind,
                            aliases: Vec::new(),
                            number: None,
                            default,
                        });
                    }
                }
            }
            fields
        })
    }
}
