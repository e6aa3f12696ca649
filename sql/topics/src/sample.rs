// SPDX-License-Identifier: Apache-2.0
//! Infers the type of JSON bodies from a sample.
//!
//! Bounds: nesting beyond [`DEPTH_MAX`] stays JSON, and so does an inner object with over [`INNER_KEYS_MAX`] keys,
//! whose keys are probably data. A body's keys beyond [`COLUMNS_MAX`] get no column.

use crate::columns::Columns;
use crate::decode::timestamp_of;
use schemas::Type;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

const DEPTH_MAX: usize = 8;
const INNER_KEYS_MAX: usize = 200;
const COLUMNS_MAX: usize = 1000;

/// The narrowest type that holds all values so far.
#[derive(Debug, Default, PartialEq)]
enum Shape {
    /// Only nulls so far.
    #[default]
    Unknown,
    Plain(Type),
    List(Box<Shape>),
    /// In the order in which the keys first came.
    Object(Vec<(String, Shape)>),
}

/// The bodies seen so far. Objects and other values are kept apart, so that a stray `42` spoils no columns.
#[derive(Default)]
pub struct Sample {
    objects: (usize, Shape),
    others: (usize, Shape),
    unparsed: usize,
}

impl Sample {
    pub fn add(&mut self, body: &[u8]) {
        let Ok(shape) = serde_json::from_slice::<Shape>(body) else {
            self.unparsed += 1;
            return;
        };
        let (count, all) = if matches!(shape, Shape::Object(_)) { &mut self.objects } else { &mut self.others };
        *count += 1;
        all.widen(shape);
    }

    /// A struct without fields means that the bodies are not JSON.
    pub fn into_type(self) -> Type {
        let Sample { objects: (objects, object), others: (others, other), unparsed } = self;
        match object {
            Shape::Object(keys) if objects * 10 >= others + unparsed => fields(keys, 0),
            _ if others > unparsed => other.into_type(0),
            _ => Type::Struct(Vec::new()),
        }
    }
}

fn fields(keys: Vec<(String, Shape)>, depth: usize) -> Type {
    let named = keys.into_iter().filter(|(key, _)| !key.is_empty());
    Type::Struct(named.map(|(key, shape)| Columns::field(&key, shape.into_type(depth + 1))).collect())
}

impl Shape {
    fn widen(&mut self, other: Shape) {
        match (&mut *self, other) {
            (_, Shape::Unknown) => {}
            (Shape::Unknown, other) => *self = other,
            (Shape::List(own), Shape::List(other)) => own.widen(*other),
            (Shape::Object(own), Shape::Object(other)) => other.into_iter().for_each(|(key, it)| add_key(own, key, it)),
            (Shape::Plain(own), Shape::Plain(other)) => match (&*own, other) {
                (own, other) if *own == other => {}
                (Type::Long | Type::Double, Type::Long | Type::Double) => *own = Type::Double,
                (Type::Json, _) | (_, Type::Json) => *own = Type::Json,
                _ => *own = Type::Text,
            },
            _ => *self = Shape::Plain(Type::Json),
        }
    }

    fn into_type(self, depth: usize) -> Type {
        match self {
            Shape::Unknown => Type::Text,
            Shape::Plain(kind) => kind,
            Shape::List(item) if depth < DEPTH_MAX => Type::List(Box::new(item.into_type(depth + 1))),
            Shape::Object(keys) if depth < DEPTH_MAX && (1..=INNER_KEYS_MAX).contains(&keys.len()) => {
                fields(keys, depth)
            }
            Shape::List(_) | Shape::Object(_) => Type::Json,
        }
    }
}

fn add_key(keys: &mut Vec<(String, Shape)>, key: String, shape: Shape) {
    match keys.iter().position(|(known, _)| *known == key) {
        Some(at) => keys[at].1.widen(shape),
        None if keys.len() < COLUMNS_MAX => keys.push((key, shape)),
        None => {}
    }
}

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Shape, D::Error> {
        parser.deserialize_any(ShapeOf)
    }
}

struct ShapeOf;

impl<'de> Visitor<'de> for ShapeOf {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Shape, E> {
        Ok(Shape::Unknown)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Shape, E> {
        Ok(Shape::Plain(Type::Boolean))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Shape, E> {
        Ok(Shape::Plain(Type::Long))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Shape, E> {
        Ok(Shape::Plain(if i64::try_from(value).is_ok() { Type::Long } else { Type::Text }))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Shape, E> {
        Ok(Shape::Plain(Type::Double))
    }

    fn visit_str<E>(self, text: &str) -> Result<Shape, E> {
        let is_time = text.len() >= "2026-01-01 00:00:00".len() && timestamp_of(text).is_some();
        Ok(Shape::Plain(if is_time { Type::Timestamp } else { Type::Text }))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Shape, A::Error> {
        let mut all = Shape::Unknown;
        while let Some(item) = items.next_element()? {
            all.widen(item);
        }
        Ok(Shape::List(Box::new(all)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Shape, A::Error> {
        let mut keys = Vec::new();
        while let Some((key, shape)) = entries.next_entry()? {
            add_key(&mut keys, key, shape);
        }
        Ok(Shape::Object(keys))
    }
}
