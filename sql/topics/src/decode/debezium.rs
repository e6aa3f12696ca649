// SPDX-License-Identifier: Apache-2.0
//! Takes the operation and one row out of Debezium's change event.
//!
//! Must not know: columns, or keys. Source: Debezium's manual, "Data change events" and "Toasted values".

use schemas::{Scalar, Visitor};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The default of `unavailable.value.placeholder`. An array of integers holds these bytes as its items.
pub(super) const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder in a text, in base64, in an array of UUIDs, and in an `hstore`.
const PLACEHOLDER_TEXTS: [&str; 4] = [
    PLACEHOLDER,
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Operation {
    /// Also a row of a snapshot.
    Create,
    Update,
    Delete,
    Truncate,
}

impl Operation {
    pub fn named(op: &str) -> Option<Operation> {
        match op {
            "c" | "r" => Some(Operation::Create),
            "u" => Some(Operation::Update),
            "d" => Some(Operation::Delete),
            "t" => Some(Operation::Truncate),
            _ => None,
        }
    }
}

/// One of the two rows of an event.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Image {
    Before,
    After,
}

/// An event in JSON, without Connect's wrapper.
#[derive(Deserialize)]
pub(crate) struct Event<'a> {
    pub op: &'a str,
    #[serde(borrow)]
    pub before: Option<&'a RawValue>,
    #[serde(borrow)]
    pub after: Option<&'a RawValue>,
}

/// Connect's `JsonConverter` wraps each key and value, unless `schemas.enable` is false.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wrapper<'a> {
    #[serde(borrow)]
    pub schema: &'a RawValue,
    #[serde(borrow)]
    pub payload: &'a RawValue,
}

impl Wrapper<'_> {
    pub fn of(json: &[u8]) -> Option<Wrapper<'_>> {
        // Serde would also take a list of two items.
        let rest = json.trim_ascii_start().strip_prefix(b"{")?.trim_ascii_start();
        if !rest.starts_with(br#""schema""#) && !rest.starts_with(br#""payload""#) {
            return None;
        }
        serde_json::from_slice(json).ok().filter(|it: &Wrapper<'_>| it.schema.get().starts_with(['{', 'n']))
    }
}

/// PostgreSQL leaves a large value out of an update that has not changed the value.
pub(super) fn is_placeholder(value: Scalar<'_>) -> bool {
    match value {
        Scalar::Text(text) => PLACEHOLDER_TEXTS.contains(&text),
        Scalar::Bytes(bytes) => bytes == PLACEHOLDER.as_bytes(),
        _ => false,
    }
}

/// Passes on exactly one value of an event in Avro or Protobuf, and keeps the operation.
pub(super) struct ImageFilter<'a, V> {
    inner: &'a mut V,
    /// `None` once the row has begun.
    awaited: Option<Image>,
    depth: usize,
    is_in_row: bool,
    operation: Option<Operation>,
}

impl<'a, V: Visitor> ImageFilter<'a, V> {
    pub fn new(inner: &'a mut V, image: Image) -> Self {
        ImageFilter { inner, awaited: Some(image), depth: 0, is_in_row: false, operation: None }
    }

    pub fn finish(self) -> Option<Operation> {
        if self.awaited.is_some() {
            self.inner.scalar(Scalar::Null);
        }
        self.operation
    }

    fn begin(&mut self, event: impl FnOnce(&mut V)) {
        self.depth += 1;
        if self.is_in_row {
            event(self.inner);
        }
    }

    fn end(&mut self, event: impl FnOnce(&mut V)) {
        self.depth -= 1;
        if self.is_in_row && self.depth > 0 {
            event(self.inner);
        }
    }
}

impl<V: Visitor> Visitor for ImageFilter<'_, V> {
    fn scalar(&mut self, value: Scalar<'_>) {
        if self.is_in_row {
            self.inner.scalar(value);
        } else if let (1, Scalar::Text(op)) = (self.depth, value) {
            self.operation = Operation::named(op);
        }
    }

    fn begin_list(&mut self) {
        self.begin(V::begin_list);
    }

    fn end_list(&mut self) {
        self.end(V::end_list);
    }

    fn begin_object(&mut self) {
        self.begin(V::begin_object);
    }

    fn end_object(&mut self) {
        self.end(V::end_object);
    }

    fn field(&mut self, name: &str, number: Option<u32>) -> bool {
        if self.depth > 1 {
            return self.is_in_row && self.inner.field(name, number);
        }
        let is_named = |image: &mut Image| matches!((image, name), (Image::Before, "before") | (Image::After, "after"));
        self.is_in_row = self.awaited.take_if(is_named).is_some();
        self.is_in_row || name == "op"
    }
}
