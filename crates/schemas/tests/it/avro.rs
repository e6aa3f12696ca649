// SPDX-License-Identifier: Apache-2.0
//! Avro: texts, references, values and row types.

use crate::{long, outline, parse, verdict};
use schemas::{Format, ParseError, Payload, Scalar, Schema, Source, Visitor};
use serde_json::json;

pub const ORDER: &str = r#"{"name": "shop.Order", "type": "record", "fields": [
    {"name": "id", "type": {"type": "long"}},
    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "day", "type": {"type": "int", "logicalType": "date"}},
    {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
    {"name": "lines", "type": {"type": "array", "items": {"type": "record", "name": "Line", "fields": [
        {"name": "article", "type": "string"},
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}}]}}},
    {"name": "flags", "type": {"type": "map", "values": "boolean"}},
    {"name": "key", "type": {"type": "fixed", "name": "Key", "size": 16, "logicalType": "uuid"}},
    {"name": "mixed", "type": ["int", "string"]},
    {"name": "next", "type": ["null", "Order"], "default": null}]}"#;

pub fn order() -> Vec<u8> {
    let line = b"\x06tea\x04\xfb\x2e";
    let parts: [&[u8]; 9] =
        [&long(7), &long(1_700_000_000_123), &[2, 2, 4], line, line, b"\0\x02\x02a\x01\0", &[0xab; 16], &[0, 3], &[0]];
    parts.concat()
}

#[test]
fn the_canonical_text_is_the_text_of_javas_library() {
    let text = r#"{"fields": [{"z": 1, "default": "é", "type": {"type": "string"}, "name": "a",
        "order": "ascending", "b": 2},
        {"name": "self", "type": ["null", "shop.Order"], "aliases": ["me"]},
        {"name": "other", "type": {"symbols": ["X"], "name": "far.Kind", "type": "enum"}}],
        "aliases": ["shop.Old", "far.Older"], "owner": "us", "doc": "An order",
        "name": "shop.Order", "type": "record"}"#;
    let schema = parse(Format::Avro, text);
    let expected = concat!(
        r#"{"type":"record","name":"Order","namespace":"shop","doc":"An order","fields":["#,
        r#"{"name":"a","type":"string","default":"é","z":1,"b":2},"#,
        r#"{"name":"self","type":["null","Order"],"aliases":["me"]},"#,
        r#"{"name":"other","type":{"type":"enum","name":"Kind","namespace":"far","symbols":["X"]}}],"#,
        r#""owner":"us","aliases":["far.Older","Old"]}"#
    );
    assert_eq!(schema.canonical(), expected);
    assert!(schema.normalized().contains(r#""default":"é","b":2,"z":1}"#));
    assert_eq!(parse(Format::Avro, &schema.pretty()).canonical(), expected);
    assert_eq!((schema.full_name(), schema.serialized()), (Some("shop.Order"), None));
    assert_eq!(parse(Format::Avro, r#"{"type": "string"}"#).canonical(), r#""string""#);
}

#[test]
fn a_malformed_schema_is_refused_with_its_place() {
    let record = |fields: &str| format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#);
    for (text, reason) in [
        ("{".to_owned(), "the schema is not JSON"),
        (record(r#"{"name":"a","type":"integer"}"#), "a: the type integer is not defined"),
        (record(r#"{"name":"a"}"#), "a: \"type\" is missing"),
        (record(r#"{"name":"a-b","type":"int"}"#), "\"a-b\" is no name"),
        (record(r#"{"name":"a","type":"int"},{"name":"a","type":"int"}"#), "the field a appears twice"),
        (record(r#"{"name":"a","type":{"type":"fixed","name":"R","size":1}}"#), "a: the type R is defined twice"),
        (r#"["int","int"]"#.to_owned(), "the branch int appears twice"),
        (r#"["int",["long"]]"#.to_owned(), "a union cannot hold a union"),
        (r#"{"type":"fixed","name":"F","size":-1}"#.to_owned(), "the size of F"),
        (r#"{"type":"enum","name":"E","symbols":["A"],"default":"B"}"#.to_owned(), "the default of the enum E"),
    ] {
        let error = Schema::parse(Format::Avro, &text, &[]).unwrap_err().to_string();
        assert!(error.starts_with(reason), "{error}");
    }
}

#[test]
fn a_referenced_type_stays_a_name() {
    let references = [
        Source { name: "a.Id", text: r#"{"type":"fixed","name":"a.Id","size":1}"# },
        Source { name: "a.User", text: r#"{"type":"record","name":"a.User","fields":[{"name":"id","type":"Id"}]}"# },
    ];
    let schema = Schema::parse(Format::Avro, r#"["null", "a.User"]"#, &references).unwrap();
    assert_eq!(schema.canonical(), r#"["null","a.User"]"#);
    assert_eq!(schema.to_json(Payload::Framed(&[2, 255])).unwrap(), json!({"id": "/w=="}));
    let error = Schema::parse(Format::Avro, r#""a.User""#, &references[1..]).unwrap_err();
    assert_eq!(error, ParseError::Unresolved("a.User: id: the type Id is not defined".to_owned()));
}

#[test]
fn a_value_is_decoded_with_its_logical_types() {
    let schema = parse(Format::Avro, ORDER);
    let line = json!({"article": "tea", "price": "-12.34"});
    let expected = json!({"id": 7, "at": "2023-11-14T22:13:20.123Z", "day": "1970-01-02", "state": "PAID",
        "lines": [line, line], "flags": {"a": true}, "key": "abababab-abab-abab-abab-abababababab",
        "mixed": -2, "next": null});
    assert_eq!(schema.to_json(Payload::Bare(&order())).unwrap(), expected);
    assert_eq!(
        outline(&schema.row_type()),
        "{id Long, at Timestamp, day Date, state Text, lines [{article Text, price Decimal(9,2)}], flags <Boolean>, \
        key Text, mixed Json, next Json}"
    );
}

#[test]
fn an_invalid_value_names_its_field() {
    let schema = parse(Format::Avro, ORDER);
    let good = order();
    let changed = |at: usize, byte| [&good[..at], &[byte], &good[at + 1..]].concat();
    assert_eq!(verdict(&schema, &good), "valid");
    assert_eq!(verdict(&schema, changed(8, 4)), "state: the enum has no symbol 2");
    assert_eq!(verdict(&schema, changed(18, 0xff)), "lines[1].article: the text is not UTF-8");
    assert_eq!(verdict(&schema, changed(10, 1)), "lines[0].article: a length is negative");
    assert_eq!(verdict(&schema, changed(28, 2)), "flags.a: the byte 2 is no boolean");
    assert_eq!(verdict(&schema, changed(48, 4)), "next: the union has no branch 2");
    assert_eq!(verdict(&schema, [&good[..], &[0]].concat()), "1 of the 50 bytes follow the value");
    assert!((0..good.len()).all(|end| verdict(&schema, &good[..end]) != "valid"));
    assert_eq!(verdict(&parse(Format::Avro, r#""int""#), long(1 << 31)), "the number is too large for an int");
    let numbers = parse(Format::Avro, r#"{"type":"array","items":"int"}"#);
    assert_eq!(verdict(&numbers, [3, 4, 2, 2, 0]), "valid");
    assert_eq!(verdict(&numbers, [3, 6, 2, 2, 0]), "a block's size differs from the size of its items");
}

/// Wants one field, and notes every event.
pub struct Projection(pub &'static str, pub Vec<String>);

impl Visitor for Projection {
    fn scalar(&mut self, value: Scalar) {
        self.1.push(format!("{value:?}"));
    }
    fn begin_list(&mut self) {
        self.1.push("[".to_owned());
    }
    fn end_list(&mut self) {
        self.1.push("]".to_owned());
    }
    fn begin_object(&mut self) {
        self.1.push("{".to_owned());
    }
    fn end_object(&mut self) {
        self.1.push("}".to_owned());
    }
    fn field(&mut self, name: &str, _: Option<u32>) -> bool {
        name == self.0
    }
}

#[test]
fn a_skipped_field_gives_no_event() {
    let mut visitor = Projection("mixed", Vec::new());
    parse(Format::Avro, ORDER).visit(Payload::Bare(&order()), &mut visitor).unwrap();
    assert_eq!(visitor.1, ["{", "Long(-2)", "}"]);
}
