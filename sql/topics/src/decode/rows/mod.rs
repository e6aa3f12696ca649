// SPDX-License-Identifier: Apache-2.0
//! Builds nested columns from the events of one body at a time, whatever the body's format.
//!
//! Owns: the match of a body's keys with the fields, defaults for missing fields, and the undoing of a broken row.
//! Must not know: any format. Invariant: between two rows, all chosen fields have the same number of values.

mod key;
mod resolution;

use super::cells::{Cells, write_json};
use super::debezium::{PLACEHOLDER, is_placeholder};
use super::logical::Logical;
use super::remarks::{Remark, Remarks};
use crate::columns::{Columns, Envelope, Origin, arrow_type, sql_type};
use datafusion::arrow::array::{ArrayRef, ListArray, MapArray, StructArray};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::datatypes::DataType;
use schemas::{Field, Scalar, Type, Visitor};
use std::sync::Arc;

pub(super) use resolution::{Resolution, Version};

/// The column of the whole body.
const ROOT: usize = 0;
/// A reason quotes at most this much of a value.
const QUOTED_CHARS_MAX: usize = 40;

pub(super) struct Rows {
    /// A tree: each column comes before its children.
    columns: Vec<Column>,
    is_scalar: bool,
    ignores_case: bool,
    is_sampled: bool,
    is_debezium: bool,
    /// Connect's logical types apply: to change events, and to keys.
    converts: bool,
    /// The columns of the primary key.
    key: Vec<usize>,
    /// The events complete the key of the last row, and begin no row.
    is_in_key: bool,
    /// `None` while the events come from JSON without a schema.
    resolution: Option<Arc<Resolution>>,
    /// The open lists and objects, with the innermost last.
    open: Vec<Open>,
    /// The column for the value of the latest key.
    keyed: usize,
    /// The JSON of a nested value that goes into a text, or that fits nowhere.
    text: Vec<u8>,
    error: Option<String>,
}

struct Column {
    /// Such as `order.lines[].price`.
    path: String,
    kind: Type,
    is_valid: Vec<bool>,
    shape: Shape,
    remarks: Remarks,
}

enum Shape {
    Plain(Cells),
    List { ends: Vec<i32>, items: usize },
    Map { ends: Vec<i32>, keys: usize, values: usize },
    Struct(Vec<Member>),
}

struct Member {
    field: Field,
    /// `None` for a field that nobody has chosen.
    column: Option<usize>,
}

#[derive(Clone, Copy)]
enum Open {
    /// Bodies mostly keep the order of the fields, so the search for a key begins at `next`.
    Struct {
        column: usize,
        next: usize,
    },
    List {
        column: usize,
        items: usize,
    },
    Map {
        column: usize,
        keys: usize,
        values: usize,
    },
    /// A nested value for a column without nesting.
    Text {
        column: usize,
        depth: usize,
    },
}

impl Rows {
    /// `wanted` includes the fields of the primary key.
    pub fn new(columns: &Columns, wanted: &[bool]) -> Rows {
        let is_scalar = columns.is_scalar;
        let ignores_case = columns.origin == Origin::Declared;
        let mut rows = Rows {
            columns: Vec::new(),
            is_scalar,
            ignores_case,
            is_sampled: columns.origin == Origin::Sample,
            is_debezium: columns.envelope == Envelope::Debezium,
            converts: columns.envelope == Envelope::Debezium,
            key: Vec::new(),
            is_in_key: false,
            resolution: None,
            open: Vec::new(),
            keyed: ROOT,
            text: Vec::new(),
            error: None,
        };
        rows.add_column("", &Type::Struct(columns.fields.clone()), wanted);
        rows.key = columns.key().into_iter().flatten().filter_map(|at| rows.members(ROOT).get(at)?.column).collect();
        rows
    }

    /// Recurses as deep as the type, which its schema or its statement has bounded.
    fn add_column(&mut self, path: &str, kind: &Type, wanted: &[bool]) -> usize {
        let at = self.columns.len();
        let shape = Shape::Plain(Cells::new(kind));
        self.columns.push(Column {
            path: path.to_owned(),
            kind: kind.clone(),
            is_valid: Vec::new(),
            shape,
            remarks: Remarks::default(),
        });
        self.columns[at].shape = match kind {
            Type::List(item) => Shape::List { ends: vec![0], items: self.add_column(&format!("{path}[]"), item, &[]) },
            Type::Map(value) => {
                let keys = self.add_column(path, &Type::Text, &[]);
                Shape::Map { ends: vec![0], keys, values: self.add_column(&format!("{path}[]"), value, &[]) }
            }
            Type::Struct(fields) if !fields.is_empty() => {
                let member = |(index, field): (usize, &Field)| {
                    let path = if at == ROOT { field.name.clone() } else { format!("{path}.{}", field.name) };
                    let is_wanted = wanted.get(index) != Some(&false);
                    Member { field: field.clone(), column: is_wanted.then(|| self.add_column(&path, &field.kind, &[])) }
                };
                Shape::Struct(fields.iter().enumerate().map(member).collect())
            }
            _ => return at,
        };
        at
    }

    /// The first fault of the last row.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    pub fn set_error(&mut self, error: Option<String>) {
        self.error = error;
    }

    /// Everything that was guessed, skipped or cut in any row so far.
    pub fn remarks(&self) -> impl Iterator<Item = String> {
        self.columns.iter().flat_map(|it| it.remarks.texts(&it.path, || sql_type(&arrow_type(&it.kind))))
    }

    /// Reads the next events under this writer's schema.
    #[inline]
    pub fn follow(&mut self, resolution: Option<Arc<Resolution>>) {
        self.resolution = resolution;
    }

    /// Adds the row whose events `walk` gives. If `walk` fails, nothing of that row stays.
    #[inline]
    pub fn push<T>(&mut self, walk: impl FnOnce(&mut Rows) -> Result<T, String>) -> Result<T, String> {
        let count = self.columns[ROOT].is_valid.len();
        self.error = self.resolution.as_ref().and_then(|resolution| resolution.error.clone());
        self.keyed = self.body_column();
        let walked = walk(self);
        if walked.is_err() {
            self.open.clear();
            self.truncate(ROOT, count);
        } else if self.is_scalar {
            self.end_struct(ROOT);
        }
        walked
    }

    /// Removes the last row.
    pub fn pop(&mut self) {
        self.truncate(ROOT, self.columns[ROOT].is_valid.len() - 1);
    }

    /// True if the last body was no object.
    pub fn is_last_null(&self) -> bool {
        self.is_null(ROOT)
    }

    #[inline]
    fn is_null(&self, at: usize) -> bool {
        self.columns[at].is_valid.last() == Some(&false)
    }

    #[inline]
    fn body_column(&self) -> usize {
        if self.is_scalar { ROOT + 1 } else { ROOT }
    }

    pub fn push_nulls(&mut self, error: Option<String>) {
        self.push_null(ROOT);
        self.error = error;
    }

    /// True if the next value's column needs the digits or the JSON as the body has them.
    #[inline]
    pub fn wants_text(&self) -> bool {
        matches!(self.columns[self.target()].kind, Type::Decimal { .. } | Type::Json) && !self.is_in_text()
    }

    /// Takes the next value as JSON, after [`Rows::wants_text`].
    pub fn json(&mut self, json: &str) {
        let at = self.target();
        if json == "null" {
            self.push_null(at);
        } else if self.is_in_key && self.open.is_empty() && json.starts_with('{') {
            // The object is the whole key, and not the value of the key's only column.
            self.keyed = ROOT;
            if let Err(why) = super::json::visit(self, json.as_bytes()) {
                self.error = Some(why);
            }
        } else if self.converts
            && json.starts_with('"')
            && let Ok(text) = serde_json::from_str::<String>(json)
        {
            self.convert(at, Scalar::Text(&text));
        } else if let Some(number) = self.logical(at).convert_object(json.as_bytes(), &self.columns[at].kind) {
            self.put(at, number);
        } else if self.holds_placeholder(json.as_bytes()) {
            self.unavailable(at);
        } else if self.columns[at].kind == Type::Json {
            self.put_json(at, json);
        } else {
            self.put(at, Scalar::Text(json.trim_matches('"')));
        }
    }

    fn put_json(&mut self, at: usize, json: &str) {
        if let Column { shape: Shape::Plain(cells), is_valid, remarks, .. } = &mut self.columns[at] {
            is_valid.push(cells.push(&Type::Text, Scalar::Text(json), remarks).is_some());
        }
    }

    #[inline]
    fn put(&mut self, at: usize, value: Scalar<'_>) {
        let Column { kind, is_valid, shape, remarks, .. } = &mut self.columns[at];
        if matches!(value, Scalar::Null) {
            self.push_null(at);
        } else if let Shape::Plain(cells) = shape
            && cells.push(kind, value, remarks).is_some()
        {
            is_valid.push(true);
        } else {
            self.scalar_mismatch(at, value);
        }
    }

    #[inline]
    fn logical(&self, at: usize) -> Logical {
        match &self.resolution {
            Some(resolution) if self.converts => resolution.logicals[at],
            None if self.converts && self.is_debezium => Logical::Unknown,
            _ => Logical::None,
        }
    }

    /// Like [`Rows::put`], for a value that Kafka Connect has written.
    fn convert(&mut self, at: usize, value: Scalar<'_>) {
        if self.is_debezium && is_placeholder(value) {
            return self.unavailable(at);
        }
        let logical = self.logical(at);
        let Column { kind, remarks, .. } = &mut self.columns[at];
        match logical.convert(value, kind, remarks) {
            Some(Scalar::Text(text)) if *kind == Type::Json && logical.holds_json(text) => self.put_json(at, text),
            Some(value) => self.put(at, value),
            None => self.scalar_mismatch(at, value),
        }
    }

    /// Gives NULL for Debezium's placeholder.
    #[cold]
    fn unavailable(&mut self, at: usize) {
        self.push_null(at);
        let path = &self.columns[at].path;
        self.error.get_or_insert_with(|| {
            format!("{path}: the update lacks this large, unchanged value; give the table REPLICA IDENTITY FULL")
        });
    }

    /// One array for each field, or `None` for a field that nobody has chosen.
    pub fn finish(&mut self) -> Vec<Option<ArrayRef>> {
        self.columns[ROOT].is_valid.clear();
        self.children(ROOT).into_iter().map(|column| column.map(|at| self.array(at))).collect()
    }

    fn children(&self, at: usize) -> Vec<Option<usize>> {
        self.members(at).iter().map(|member| member.column).collect()
    }

    #[inline]
    fn members(&self, at: usize) -> &[Member] {
        match &self.columns[at].shape {
            Shape::Struct(members) => members,
            _ => &[],
        }
    }

    fn array(&mut self, at: usize) -> ArrayRef {
        let Column { kind, is_valid, shape, .. } = &mut self.columns[at];
        let nulls = is_valid.contains(&false).then(|| NullBuffer::from(&is_valid[..]));
        is_valid.clear();
        let offsets = |ends: &mut Vec<i32>| OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
        match (shape, arrow_type(kind)) {
            (Shape::Plain(cells), _) => cells.finish(kind, nulls),
            (Shape::List { ends, items }, DataType::List(field)) => {
                let offsets = offsets(ends);
                let items = *items;
                Arc::new(ListArray::new(field, offsets, self.array(items), nulls))
            }
            (Shape::Map { ends, keys, values }, DataType::Map(field, _)) => {
                let offsets = offsets(ends);
                let keys = *keys;
                let values = *values;
                let DataType::Struct(pair) = field.data_type() else { unreachable!("a map's entries are structs") };
                let entries = StructArray::new(pair.clone(), vec![self.array(keys), self.array(values)], None);
                Arc::new(MapArray::new(field, offsets, entries, nulls, false))
            }
            (Shape::Struct(_), DataType::Struct(fields)) => {
                let arrays = self.children(at).into_iter().flatten().map(|child| self.array(child)).collect();
                Arc::new(StructArray::new(fields, arrays, nulls))
            }
            _ => unreachable!("a column's shape follows its type"),
        }
    }

    #[inline]
    fn target(&self) -> usize {
        match self.open.last() {
            Some(Open::List { items, .. }) => *items,
            _ => self.keyed,
        }
    }

    #[inline]
    fn is_in_text(&self) -> bool {
        matches!(self.open.last(), Some(Open::Text { .. }))
    }

    fn push_null(&mut self, at: usize) {
        let column = &mut self.columns[at];
        column.is_valid.push(false);
        match &mut column.shape {
            Shape::Plain(cells) => cells.push_blank(),
            Shape::List { ends, .. } | Shape::Map { ends, .. } => ends.push(ends[ends.len() - 1]),
            Shape::Struct(_) => self.children(at).into_iter().flatten().for_each(|child| self.push_null(child)),
        }
    }

    /// Keeps the first `count` values of a column, and drops the beginnings of a later value from its children.
    fn truncate(&mut self, at: usize, count: usize) {
        let column = &mut self.columns[at];
        column.is_valid.truncate(count);
        let (children, count) = match &mut column.shape {
            Shape::Plain(cells) => return cells.truncate(count),
            Shape::List { ends, items } => {
                ends.truncate(count + 1);
                (vec![Some(*items)], ends[count] as usize)
            }
            Shape::Map { ends, keys, values } => {
                ends.truncate(count + 1);
                (vec![Some(*keys), Some(*values)], ends[count] as usize)
            }
            Shape::Struct(_) => (self.children(at), count),
        };
        children.into_iter().flatten().for_each(|child| self.truncate(child, count));
    }

    #[cold]
    fn scalar_mismatch(&mut self, at: usize, value: Scalar<'_>) {
        self.text.clear();
        write_json(&mut self.text, value);
        self.mismatch(at);
    }

    /// Gives NULL for a value that does not fit. `self.text` holds that value.
    #[cold]
    fn mismatch(&mut self, at: usize) {
        self.push_null(at);
        if self.error.is_some() {
            return;
        }
        let Column { path, kind, .. } = &self.columns[at];
        let value = String::from_utf8_lossy(&self.text);
        let end = value.char_indices().nth(QUOTED_CHARS_MAX).map_or(value.len(), |(end, _)| end);
        let value = format!("{}{}", &value[..end], if end < value.len() { "..." } else { "" });
        self.error = Some(match at {
            ROOT => format!("the body is {value}, and not an object"),
            _ => format!("{path}: {value} does not fit {}", sql_type(&arrow_type(kind))),
        });
    }

    /// Gives each missing field its default, or else NULL.
    #[inline]
    fn end_struct(&mut self, at: usize) {
        let count = self.columns[at].is_valid.len();
        for index in 0..self.members(at).len() {
            let member = &self.members(at)[index];
            let Some(child) = member.column.filter(|child| self.columns[*child].is_valid.len() == count) else {
                continue;
            };
            // A default in the primary key would hide the value in the record's key.
            let applies = |default: &&serde_json::Value| {
                !default.is_null()
                    && !self.key.contains(&child)
                    && self.resolution.as_ref().is_none_or(|resolution| resolution.uses_defaults)
            };
            match member.field.default.as_ref().filter(applies).cloned() {
                None => self.push_null(child),
                Some(default) => {
                    // The record is sound even if its schema's default does not fit.
                    let open = std::mem::take(&mut self.open);
                    let error = self.error.take();
                    self.keyed = child;
                    let resolution = self.resolution.take();
                    self.visit_default(&default);
                    self.resolution = resolution;
                    (self.open, self.error) = (open, error);
                }
            }
        }
        self.columns[at].is_valid.push(true);
    }

    fn visit_default(&mut self, value: &serde_json::Value) {
        if super::json::visit_value(self, value).is_err() {
            unreachable!("parsed JSON has no syntax to fail");
        }
    }

    fn write_separator(&mut self) {
        if !matches!(self.text.last(), None | Some(b'[' | b'{' | b':')) {
            self.text.push(b',');
        }
    }

    #[inline]
    fn begin(&mut self, bracket: u8) {
        if let Some(Open::Text { depth, .. }) = self.open.last_mut() {
            *depth += 1;
            self.write_separator();
            return self.text.push(bracket);
        }
        let is_whole_key = self.is_in_key && self.open.is_empty() && bracket == b'{';
        let column = if is_whole_key { ROOT } else { self.target() };
        let open = match (&self.columns[column].shape, bracket) {
            (Shape::Struct(_), b'{') => Open::Struct { column, next: 0 },
            (Shape::Map { keys, values, .. }, b'{') => Open::Map { column, keys: *keys, values: *values },
            (Shape::List { items, .. }, b'[') => Open::List { column, items: *items },
            _ => {
                self.text.clear();
                self.text.push(bracket);
                Open::Text { column, depth: 0 }
            }
        };
        self.open.push(open);
    }

    #[inline]
    fn end(&mut self, bracket: u8) {
        match self.open.pop() {
            None => {}
            Some(Open::Struct { column: ROOT, .. }) if self.is_in_key => {}
            Some(Open::Struct { column, next }) => {
                if next == 0 && column == ROOT && self.ignores_case {
                    self.columns[ROOT].remarks.add(Remark::NoMatch);
                }
                self.end_struct(column);
            }
            Some(Open::List { column, items }) if self.is_debezium && self.lists_placeholder(column, items) => {
                self.truncate(column, self.columns[column].is_valid.len());
                self.unavailable(column);
            }
            Some(Open::List { column, items: child } | Open::Map { column, keys: child, .. }) => {
                let end = self.columns[child].is_valid.len() as i32;
                let Column { is_valid, shape, .. } = &mut self.columns[column];
                if let Shape::List { ends, .. } | Shape::Map { ends, .. } = shape {
                    ends.push(end);
                    is_valid.push(true);
                }
            }
            Some(Open::Text { column, depth }) => {
                self.text.push(bracket);
                match depth {
                    0 => self.end_text(column),
                    _ => self.open.push(Open::Text { column, depth: depth - 1 }),
                }
            }
        }
    }

    fn end_text(&mut self, at: usize) {
        if let Some(number) = self.logical(at).convert_object(&self.text, &self.columns[at].kind) {
            return self.put(at, number);
        }
        if self.holds_placeholder(&self.text) {
            return self.unavailable(at);
        }
        let Column { kind, shape, is_valid, remarks, .. } = &mut self.columns[at];
        match (kind, shape) {
            (Type::Text | Type::Json | Type::Struct(_), Shape::Plain(cells)) => {
                is_valid.push(cells.push(&Type::Text, Scalar::Bytes(&self.text), remarks).is_some());
            }
            _ => self.mismatch(at),
        }
    }

    fn holds_placeholder(&self, json: &[u8]) -> bool {
        self.is_debezium && memchr::memmem::find(json, PLACEHOLDER.as_bytes()).is_some()
    }

    /// True if the open list holds the bytes of Debezium's placeholder.
    fn lists_placeholder(&self, list: usize, items: usize) -> bool {
        match (&self.columns[list].shape, &self.columns[items].shape) {
            (Shape::List { ends, .. }, Shape::Plain(cells)) => cells.spells(ends[ends.len() - 1] as usize, PLACEHOLDER),
            _ => false,
        }
    }

    /// The member that a key names. Without a writer's schema, the name counts first, then an alias or another case.
    #[inline]
    fn find(&self, at: usize, next: usize, name: &str) -> Option<usize> {
        if let Some(names) = self.resolution.as_ref().map(|it| &it.names[at]).filter(|names| !names.is_empty()) {
            return (next..names.len()).chain(0..next).find(|index| names[*index].as_deref() == Some(name));
        }
        let members = self.members(at);
        let is_named = |member: &Member| member.field.name == name;
        if members.get(next).is_some_and(is_named) {
            return Some(next);
        }
        let is_alike = |Member { field, .. }: &Member| {
            field.aliases.iter().any(|alias| alias == name)
                || self.ignores_case && field.name.eq_ignore_ascii_case(name)
        };
        members.iter().position(is_named).or_else(|| members.iter().position(is_alike))
    }
}

impl Visitor for Rows {
    #[inline]
    fn scalar(&mut self, value: Scalar<'_>) {
        if self.is_in_text() {
            self.write_separator();
            return write_json(&mut self.text, value);
        }
        let at = self.target();
        if self.converts { self.convert(at, value) } else { self.put(at, value) }
    }

    fn begin_list(&mut self) {
        self.begin(b'[');
    }

    fn end_list(&mut self) {
        self.end(b']');
    }

    #[inline]
    fn begin_object(&mut self) {
        self.begin(b'{');
    }

    #[inline]
    fn end_object(&mut self) {
        self.end(b'}');
    }

    #[inline]
    fn field(&mut self, name: &str, _: Option<u32>) -> bool {
        match self.open.last().copied() {
            Some(Open::Struct { column, next }) => {
                let Some(found) = self.find(column, next, name) else {
                    if self.is_sampled && !self.is_in_key {
                        let quoted = || name.chars().take(QUOTED_CHARS_MAX).collect();
                        self.columns[column].remarks.unsampled.get_or_insert_with(quoted);
                    }
                    return false;
                };
                let innermost = self.open.len() - 1;
                self.open[innermost] = Open::Struct { column, next: found + 1 };
                let Some(child) = self.members(column)[found].column else { return false };
                // The last of two equal keys counts, but only a field's own name replaces a value.
                let count = self.columns[column].is_valid.len();
                if self.columns[child].is_valid.len() > count {
                    if self.is_in_key || self.members(column)[found].field.name != name {
                        return false;
                    }
                    self.truncate(child, count);
                }
                self.keyed = child;
            }
            Some(Open::Map { keys, values, .. }) => {
                self.put(keys, Scalar::Text(name));
                self.keyed = values;
            }
            Some(Open::Text { .. }) => {
                self.scalar(Scalar::Text(name));
                self.text.push(b':');
            }
            Some(Open::List { .. }) | None => return false,
        }
        true
    }
}
