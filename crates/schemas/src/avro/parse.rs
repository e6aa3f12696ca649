// SPDX-License-Identifier: Apache-2.0
//! Reads an Avro schema into its graph, and writes the canonical text on the way.
//!
//! Owns: names, namespaces and logical types.
//! Must not know: payloads.
//!
//! The canonical text is the one that Java's library prints, so that Java's clients find a schema that another client
//! registered. That text keeps documentation, defaults and unknown attributes. As in Confluent's registry, a default is
//! not checked against its field's type. The depth of the JSON text bounds the recursion.

use super::{Avro, Field, Meaning, Name, Node};
use crate::Source;
use crate::bounds::{Allowance, check_name};
use crate::document::{Document, Item, Style, close, write_text};
use crate::errors::{ParseError, Short};
use std::collections::{BTreeMap, BTreeSet};

/// The attributes whose place in the canonical text is fixed.
pub(crate) const KEYWORDS: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "fields",
    "symbols",
    "size",
    "items",
    "values",
    "default",
    "order",
    "aliases",
];
/// The memory that a small allocation takes beside its bytes.
const STRING_BYTES: usize = 48;

/// Gives the graph and the canonical text.
pub(crate) fn parse(text: &str, references: &[Source]) -> Result<(Avro, String), ParseError> {
    let mut parser = Parser::default();
    for source in references {
        parser.document(source.text).map_err(|error| error.within(source.name))?;
    }
    let root = parser.document(text)?;
    let Parser { mut nodes, mut out, heap_bytes, field_count, .. } = parser;
    nodes.shrink_to_fit();
    out.shrink_to_fit();
    // Only nulls, records and empty `fixed` values take no bytes, so an honest value needs a few steps for each byte.
    let allowance = Allowance { base: 1024 + 2 * field_count as u64, per_byte: 16 };
    Ok((Avro { nodes, root, heap_bytes, allowance }, out))
}

#[derive(Default)]
struct Parser {
    nodes: Vec<Node>,
    names: BTreeMap<String, usize>,
    /// The first node of the current text. A text may define again a name that an earlier text has defined.
    text_start: usize,
    out: String,
    heap_bytes: usize,
    field_count: usize,
}

fn malformed<T>(reason: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError::Malformed(reason.into()))
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<usize, ParseError> {
        let document = Document::parse(text).or_else(|error| malformed(format!("the schema is not JSON: {error}")))?;
        self.out.clear();
        self.text_start = self.nodes.len();
        self.schema(document.root(), "")
    }

    fn add(&mut self, node: Node) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn schema(&mut self, item: Item, namespace: &str) -> Result<usize, ParseError> {
        if item.is_list() {
            return self.union(item, namespace);
        }
        let Some(kind) = item.as_text().or_else(|| item.get("type")?.as_text()) else {
            return malformed("a type is a name, a list, or an object whose \"type\" is a name");
        };
        let is_plain = item.entries().all(|(key, _)| key == "type");
        match (kind, primitive(kind, item)) {
            (_, Some(node)) if is_plain => {
                write_text(kind, &mut self.out);
                Ok(self.add(node))
            }
            (_, Some(node)) => {
                self.open(kind);
                self.finish(item, &["type"]);
                Ok(self.add(node))
            }
            ("record" | "error", _) if item.is_object() => self.record(kind, item, namespace),
            ("enum", _) if item.is_object() => self.enumeration(item, namespace),
            ("fixed", _) if item.is_object() => self.fixed(item, namespace),
            ("array", _) if item.is_object() => self.collection(kind, "items", Node::Array, item, namespace),
            ("map", _) if item.is_object() => self.collection(kind, "values", Node::Map, item, namespace),
            _ => self.named(kind, namespace),
        }
    }

    fn named(&mut self, name: &str, namespace: &str) -> Result<usize, ParseError> {
        let found = self.names.get_key_value(&qualify(name, namespace)).or_else(|| self.names.get_key_value(name));
        let Some((full, node)) = found else {
            return Err(ParseError::Unresolved(format!("the type {} is not defined", Short(name))));
        };
        write_text(relative(full, namespace), &mut self.out);
        Ok(*node)
    }

    fn union(&mut self, item: Item, namespace: &str) -> Result<usize, ParseError> {
        self.out.push('[');
        let mut branches = Vec::new();
        for branch in item.items() {
            if branch.is_list() {
                return malformed("a union cannot hold a union");
            }
            branches.push(self.schema(branch, namespace)?);
            self.out.push(',');
        }
        close(']', &mut self.out);
        check_distinct("branch", branches.iter().map(|branch| self.nodes[*branch].label()))?;
        self.heap_bytes += STRING_BYTES + branches.capacity() * size_of::<usize>();
        Ok(self.add(Node::Union(branches)))
    }

    fn collection(
        &mut self,
        kind: &str,
        key: &str,
        make: fn(usize) -> Node,
        item: Item,
        namespace: &str,
    ) -> Result<usize, ParseError> {
        self.open(kind);
        self.key(key);
        let inner = self.schema(required(item, key)?, namespace)?;
        self.out.push(',');
        self.finish(item, &["type", key]);
        Ok(self.add(make(inner)))
    }

    fn record(&mut self, kind: &str, item: Item, namespace: &str) -> Result<usize, ParseError> {
        let name = self.begin_named(kind, item, namespace)?;
        let node = self.add(Node::Record { name: name.clone(), fields: Vec::new() });
        let listed = list(item, "fields")?;
        self.key("fields");
        self.out.push('[');
        let mut fields = Vec::new();
        for field in listed.items() {
            fields.push(self.field(field, namespace_of(&name.full))?);
            self.out.push(',');
        }
        close(']', &mut self.out);
        self.out.push(',');
        check_distinct("field", fields.iter().map(|field| field.name.as_str()))?;
        fields.shrink_to_fit();
        self.finish_named(item, &name, &["fields"]);
        self.nodes[node] = Node::Record { name, fields };
        Ok(node)
    }

    fn field(&mut self, item: Item, namespace: &str) -> Result<Field, ParseError> {
        let name = identifier(text(item, "name")?)?.to_owned();
        self.out.push('{');
        self.copy(item, "name");
        self.key("type");
        let node = required(item, "type").and_then(|kind| self.schema(kind, namespace));
        let node = node.map_err(|error| error.within(&name))?;
        self.out.push(',');
        self.copy(item, "doc");
        self.copy(item, "default");
        match item.get("order").map(|order| order.as_text().map(str::to_ascii_lowercase)) {
            None => {}
            Some(Some(order)) if order == "ascending" => {}
            Some(Some(order)) if order == "descending" || order == "ignore" => self.copy(item, "order"),
            Some(_) => return malformed(format!("{name}: the order is ascending, descending or ignore")),
        }
        let aliases = texts(item, "aliases")?;
        self.list("aliases", aliases.iter().map(String::as_str));
        self.finish(item, &["name", "type", "doc", "default", "order", "aliases"]);
        let field = Field { name, node, aliases, default: item.get("default").map(|one| one.to_text(Style::AsGiven)) };
        self.heap_bytes += size_of::<Field>() + 2 * STRING_BYTES + 2 * field.text_bytes();
        self.field_count += 1;
        Ok(field)
    }

    fn enumeration(&mut self, item: Item, namespace: &str) -> Result<usize, ParseError> {
        let name = self.begin_named("enum", item, namespace)?;
        list(item, "symbols")?;
        let symbols = texts(item, "symbols")?;
        for symbol in &symbols {
            self.heap_bytes += STRING_BYTES + identifier(symbol)?.len();
        }
        check_distinct("symbol", symbols.iter().map(String::as_str))?;
        let default = item.get("default").and_then(Item::as_text);
        if default.is_some_and(|default| !symbols.iter().any(|symbol| symbol == default)) {
            return malformed(format!("the default of the enum {} is none of its symbols", name.full));
        }
        self.copy(item, "symbols");
        self.copy(item, "default");
        self.finish_named(item, &name, &["symbols", "default"]);
        Ok(self.add(Node::Enum { name, symbols, has_default: default.is_some() }))
    }

    fn fixed(&mut self, item: Item, namespace: &str) -> Result<usize, ParseError> {
        let name = self.begin_named("fixed", item, namespace)?;
        let Some(size) = required(item, "size")?.as_count() else {
            return malformed(format!("the size of {} is no count of bytes", name.full));
        };
        self.copy(item, "size");
        self.finish_named(item, &name, &["size"]);
        let meaning = if size == 16 && logical_type(item) == "uuid" { Meaning::Uuid } else { decimal(item) };
        Ok(self.add(Node::Fixed { name, size, meaning }))
    }

    /// Gives the name to the next node, and writes the start of the type.
    fn begin_named(&mut self, kind: &str, item: Item, outer: &str) -> Result<Name, ParseError> {
        let namespace = item.get("namespace").and_then(Item::as_text).unwrap_or(outer);
        let full = qualify(text(item, "name")?, namespace);
        check_name(&full)?;
        let namespace = namespace_of(&full);
        let mut aliases: Vec<_> = Vec::new();
        for alias in texts(item, "aliases")? {
            aliases.push(qualify(&alias, namespace));
            self.heap_bytes += STRING_BYTES + namespace.len() + alias.len();
            if aliases.len() > 100 {
                return Err(ParseError::TooComplex(format!("the type {full} has over 100 aliases")));
            }
        }
        aliases.sort();
        let name = Name { full: full.clone(), aliases };
        if primitive(identifier(name.short())?, item).is_some() && namespace.is_empty() {
            return malformed(format!("{full} is the name of a primitive type"));
        }
        if self.names.insert(full.clone(), self.nodes.len()).is_some_and(|earlier| earlier >= self.text_start) {
            return malformed(format!("the type {full} is defined twice"));
        }
        self.heap_bytes += STRING_BYTES + full.len();
        self.open(kind);
        self.entry("name", name.short());
        if namespace != outer {
            self.entry("namespace", namespace);
        }
        self.copy(item, "doc");
        Ok(name)
    }

    fn finish_named(&mut self, item: Item, name: &Name, own_keys: &[&str]) {
        self.attributes(item, &[&["type", "name", "namespace", "doc", "aliases"], own_keys].concat());
        let namespace = namespace_of(&name.full);
        // A leading dot keeps an alias without a namespace out of the type's namespace.
        let spell = |alias: &String| match relative(alias, namespace) {
            short if !alias.contains('.') && !namespace.is_empty() => format!(".{short}"),
            short => short.to_owned(),
        };
        let aliases: Vec<_> = name.aliases.iter().map(spell).collect();
        self.list("aliases", aliases.iter().map(String::as_str));
        close('}', &mut self.out);
    }

    fn open(&mut self, kind: &str) {
        self.out.push('{');
        self.entry("type", kind);
    }

    fn key(&mut self, key: &str) {
        write_text(key, &mut self.out);
        self.out.push(':');
    }

    fn entry(&mut self, key: &str, text: &str) {
        self.key(key);
        write_text(text, &mut self.out);
        self.out.push(',');
    }

    fn list<'a>(&mut self, key: &str, texts: impl ExactSizeIterator<Item = &'a str>) {
        if texts.len() > 0 {
            self.key(key);
            self.out.push('[');
            for text in texts {
                write_text(text, &mut self.out);
                self.out.push(',');
            }
            close(']', &mut self.out);
            self.out.push(',');
        }
    }

    fn value(&mut self, key: &str, value: Item) {
        self.key(key);
        value.write(Style::AsGiven, &mut self.out);
        self.out.push(',');
    }

    fn copy(&mut self, item: Item, key: &str) {
        if let Some(value) = item.get(key) {
            self.value(key, value);
        }
    }

    fn attributes(&mut self, item: Item, written: &[&str]) {
        for (key, value) in item.entries().filter(|(key, _)| !written.contains(key)) {
            self.value(key, value);
        }
    }

    fn finish(&mut self, item: Item, written: &[&str]) {
        self.attributes(item, written);
        close('}', &mut self.out);
    }
}

/// An unknown or misplaced logical type leaves the plain type, as the specification demands.
fn primitive(kind: &str, item: Item) -> Option<Node> {
    Some(match (kind, logical_type(item)) {
        ("null", _) => Node::Null,
        ("boolean", _) => Node::Boolean,
        ("int", "date") => Node::Int(Meaning::Date),
        ("int", "time-millis") => Node::Int(Meaning::TimeMillis),
        ("int", _) => Node::Int(Meaning::Plain),
        ("long", "time-micros") => Node::Long(Meaning::TimeMicros),
        ("long", "timestamp-millis" | "local-timestamp-millis") => Node::Long(Meaning::TimestampMillis),
        ("long", "timestamp-micros" | "local-timestamp-micros") => Node::Long(Meaning::TimestampMicros),
        ("long", "timestamp-nanos" | "local-timestamp-nanos") => Node::Long(Meaning::TimestampNanos),
        ("long", _) => Node::Long(Meaning::Plain),
        ("float", _) => Node::Float,
        ("double", _) => Node::Double,
        ("bytes", _) => Node::Bytes(decimal(item)),
        ("string", _) => Node::Text,
        _ => return None,
    })
}

fn logical_type(item: Item<'_>) -> &str {
    item.get("logicalType").and_then(Item::as_text).unwrap_or_default()
}

/// A decimal of more than 38 digits does not fit into 128 bits, and stays bytes.
fn decimal(item: Item) -> Meaning {
    let scale = item.get("scale").map_or(Some(0), Item::as_count);
    match (logical_type(item), item.get("precision").and_then(Item::as_count), scale) {
        ("decimal", Some(precision @ 1..=38), Some(scale)) if scale <= precision => {
            Meaning::Decimal { precision: precision as u8, scale: scale as i8 }
        }
        _ => Meaning::Plain,
    }
}

fn qualify(name: &str, namespace: &str) -> String {
    match name.rsplit_once('.') {
        Some(("", short)) => short.to_owned(),
        None if !namespace.is_empty() => format!("{namespace}.{name}"),
        _ => name.to_owned(),
    }
}

fn namespace_of(full: &str) -> &str {
    full.rsplit_once('.').map_or("", |(namespace, _)| namespace)
}

/// The shortest spelling of a full name within `namespace`. A primitive's name would mean the primitive.
fn relative<'a>(full: &'a str, namespace: &str) -> &'a str {
    const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    match full.rsplit_once('.') {
        Some((own, short)) if own == namespace && !PRIMITIVES.contains(&short) => short,
        _ => full,
    }
}

fn identifier(name: &str) -> Result<&str, ParseError> {
    check_name(name)?;
    let starts_well = name.starts_with(|letter: char| letter.is_alphabetic() || letter == '_');
    if !starts_well || !name.chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
        return malformed(format!("\"{}\" is no name: use letters, digits and _, and no digit first", Short(name)));
    }
    Ok(name)
}

fn check_distinct<'a>(noun: &str, mut names: impl Iterator<Item = &'a str>) -> Result<(), ParseError> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name)).map_or(Ok(()), |name| malformed(format!("the {noun} {name} appears twice")))
}

fn required<'a>(item: Item<'a>, key: &str) -> Result<Item<'a>, ParseError> {
    item.get(key).map_or_else(|| malformed(format!("\"{key}\" is missing")), Ok)
}

fn text<'a>(item: Item<'a>, key: &str) -> Result<&'a str, ParseError> {
    required(item, key)?.as_text().map_or_else(|| malformed(format!("\"{key}\" must be a string")), Ok)
}

fn list<'a>(item: Item<'a>, key: &str) -> Result<Item<'a>, ParseError> {
    let value = required(item, key)?;
    if value.is_list() { Ok(value) } else { malformed(format!("\"{key}\" must be a list")) }
}

/// An absent list is empty.
fn texts(item: Item, key: &str) -> Result<Vec<String>, ParseError> {
    if item.get(key).is_none() {
        return Ok(Vec::new());
    }
    let texts: Option<_> = list(item, key)?.items().map(|one| one.as_text().map(str::to_owned)).collect();
    texts.map_or_else(|| malformed(format!("\"{key}\" must hold strings")), Ok)
}
