// SPDX-License-Identifier: Apache-2.0
//! JSON Schema: texts, references, reasons, patterns and row types.

use crate::{outline, parse, verdict};
use schemas::{Format, ParseError, Payload, Schema, Source};
use serde_json::json;

pub const ORDER: &str = r##"{"title": "Order", "type": "object", "required": ["id"], "additionalProperties": false,
    "properties": {
        "id": {"type": "integer", "minimum": 1},
        "at": {"type": "string", "format": "date-time"},
        "state": {"enum": ["NEW", "PAID"]},
        "lines": {"type": "array", "items": {"$ref": "#/$defs/line"}, "uniqueItems": true},
        "note": {"oneOf": [{"type": "null"}, {"type": "string", "maxLength": 3}]},
        "flags": {"type": "object", "additionalProperties": {"type": "boolean"}},
        "mixed": {"type": ["integer", "string"]},
        "next": {"$ref": "#"}},
    "$defs": {"line": {"properties": {"price": {"type": "number", "multipleOf": 0.01},
        "code": {"pattern": "^\\d+$"}}}}}"##;

#[test]
fn the_canonical_text_keeps_the_order_and_the_normalized_text_sorts() {
    let schema = parse(Format::Json, r#" {"type": "object", "title": "\u00e9,{\"", "required": [], "maximum": 0.1} "#);
    assert_eq!(schema.canonical(), r#"{"type":"object","title":"é,{\"","required":[],"maximum":0.1}"#);
    assert_eq!(schema.normalized(), r#"{"maximum":0.1,"required":[],"title":"é,{\"","type":"object"}"#);
    let pretty = "{\n  \"type\": \"object\",\n  \"title\": \"é,{\\\"\",\n  \"required\": [],\n  \"maximum\": 0.1\n}\n";
    assert_eq!(schema.pretty(), pretty);
}

#[test]
fn an_invalid_value_names_its_field() {
    let schema = parse(Format::Json, ORDER);
    for (body, reason) in [
        (r#"{"id": 1.0, "lines": [{"price": 19.99}, {"price": 0.07}], "note": "äöü"}"#, "valid"),
        ("{}", "id: the required property is missing"),
        (r#"{"id": "1"}"#, "id: expected integer, found string"),
        (r#"{"id": 0, "id": 1}"#, "id: expected at least 1, found 0"),
        (r#"{"id": 1, "colour": 1}"#, "colour: the schema does not allow this property"),
        (r#"{"id": 1, "state": "LOST"}"#, r#"state: the value is none of "NEW", "PAID""#),
        (r#"{"id": 1, "lines": [{}, {"price": 0.005}]}"#, "lines[1].price: expected a multiple of 0.01, found 0.005"),
        (r#"{"id": 1, "lines": [{"code": "٣"}]}"#, r"lines[0].code: the text does not match ^\d+$"),
        (r#"{"id": 1, "lines": [{"a": 1, "b": 2}, {"b": 2.0, "a": 1}]}"#, "lines: the item 1 repeats an earlier item"),
        (r#"{"id": 1, "next": {"id": 2, "note": "long"}}"#, "next.note: expected at most 3 characters, found 4"),
        (r#"{"id": 1} {}"#, "the value is not JSON: trailing characters at line 1 column 11"),
    ] {
        assert_eq!(verdict(&schema, body), reason);
    }
    assert_eq!(schema.to_json(Payload::Bare(br#"{"a": [1, -2.5, null]}"#)).unwrap(), json!({"a": [1, -2.5, null]}));
}

#[test]
fn columns_follow_the_order_of_the_properties() {
    assert_eq!(
        outline(&parse(Format::Json, ORDER).row_type()),
        "{id Long, at Timestamp, state Text, lines [{price Double, code Json}], note Text, flags <Boolean>, \
        mixed Json, next Json}"
    );
    let joined = r#"{"allOf": [{"properties": {"b": {"type": "string"}}}, {"properties": {"a": {"type": "object"}}}]}"#;
    assert_eq!(outline(&parse(Format::Json, joined).row_type()), "{b Text, a Json}");
}

#[test]
fn a_reference_is_found_by_name_id_pointer_or_anchor() {
    let text = r##"{"$id": "https://example.com/types/all.json", "type": "integer",
        "$defs": {"a/b c": {"$ref": "#"}, "named": {"$anchor": "here", "type": "integer"}}}"##;
    let references = [Source { name: "numbers.json", text }];
    for target in ["numbers.json", "./numbers.json#here", "../types/all.json#/$defs/a~1b%20c", "/types/all.json#here"] {
        let text = json!({"$id": "https://example.com/orders/order.json", "items": {"$ref": target}}).to_string();
        let schema = Schema::parse(Format::Json, &text, &references).unwrap();
        assert_eq!(verdict(&schema, "[1, 1.5]"), "[1]: expected integer, found number", "{target}");
    }
    for target in ["file:///etc/passwd", "http://127.0.0.1:1/a.json", "#/nowhere", "numbers.json#there"] {
        let error = Schema::parse(Format::Json, &json!({"$ref": target}).to_string(), &references).unwrap_err();
        assert!(matches!(error, ParseError::Unresolved(_)), "{error}");
    }
}

#[test]
fn a_dynamic_reference_finds_the_outermost_anchor() {
    let tree = r##"{"$dynamicAnchor": "node", "properties": {"child": {"$dynamicRef": "#node"}}}"##;
    let strict = r#"{"$dynamicAnchor": "node", "$ref": "tree", "unevaluatedProperties": false}"#;
    let schema = Schema::parse(Format::Json, strict, &[Source { name: "tree", text: tree }]).unwrap();
    assert_eq!(verdict(&schema, r#"{"child": {"child": {}}}"#), "valid");
    assert_eq!(verdict(&schema, r#"{"child": {"cild": {}}}"#), "child.cild: the schema does not allow this property");
}

#[test]
fn older_drafts_keep_their_meaning() {
    let beside =
        |draft: &str| json!({"$schema": draft, "$ref": "#/definitions/a", "maximum": 1, "definitions": {"a": {}}});
    assert_eq!(
        verdict(&parse(Format::Json, &beside("http://json-schema.org/draft-07/schema#").to_string()), "2"),
        "valid"
    );
    assert_ne!(
        verdict(&parse(Format::Json, &beside("https://json-schema.org/draft/2020-12/schema").to_string()), "2"),
        "valid"
    );
    let old = parse(Format::Json, r#"{"items": [{"minimum": 1, "exclusiveMinimum": true}], "additionalItems": false}"#);
    assert_eq!(verdict(&old, "[1]"), "[0]: expected more than 1, found 1");
    assert_eq!(verdict(&old, "[2, 2]"), "[1]: the schema allows no value here");
}

#[test]
fn patterns_follow_ecma_262() {
    for (pattern, good, bad) in [
        ("b+", "abbc", "ac"),
        (r"^[\w-.]+@\S+$", "a-b.c@d", "é@d"),
        (r"^\p{Lu}.$", "Äß", "äß"),
        (r"\bcat\b", "a cat.", "cats"),
        (r"^[[&~]\/\<$", "[/<", "a/<"),
        (r"^(?=.*\d)(?!.*(ab|ba)).{3}$", "a1b", "ab1"),
        (r"(?<!x)(?<=[a-z])1", "xa1", "ax1"),
        ("(?i)^abc$", "ABC", "abc\n"),
    ] {
        let schema = parse(Format::Json, &json!({"pattern": pattern}).to_string());
        assert_eq!(verdict(&schema, json!(good).to_string()), "valid", "{pattern}");
        assert!(verdict(&schema, json!(bad).to_string()).starts_with("the text does not match"), "{pattern}");
    }
}

#[test]
fn a_malformed_schema_is_refused_with_its_keyword() {
    for (text, reason) in [
        ("[]", "a schema is an object or a boolean"),
        (r#"{"type": "text"}"#, "type: text is no type of JSON"),
        (r#"{"properties": {"a": 1}}"#, "properties: a: a schema is an object or a boolean"),
        (r#"{"minLength": -1}"#, "minLength: the value must be a whole number from 0"),
        (r#"{"multipleOf": 0}"#, "multipleOf: the value must be positive"),
        (r#"{"pattern": "(a)\\1"}"#, r"pattern: the pattern (a)\1: backreferences are not supported"),
        (r#"{"pattern": "(?=a"}"#, "pattern: the pattern (?=a: unclosed group"),
    ] {
        assert_eq!(Schema::parse(Format::Json, text, &[]).unwrap_err().to_string(), reason);
    }
}
