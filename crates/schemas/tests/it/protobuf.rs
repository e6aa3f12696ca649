// SPDX-License-Identifier: Apache-2.0
//! Protobuf: texts and descriptors, imports, values and row types.

use crate::avro::Projection;
use crate::{delimited, outline, parse, varint, verdict};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schemas::{Format, ParseError, Payload, Schema, Source};
use serde_json::json;

pub const ORDER: &str = concat!(
    r#"syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "confluent/meta.proto";
import "confluent/type/decimal.proto";

option java_package = "com.example";

message Order {
  reserved 20 to 29;
  reserved "old";
  uint64 id = 1;
  .shop.State state = 2;
  repeated sint32 counts = 3;

  message Line {
    string article = 1 [json_name = "sku", deprecated = true];
    float weight = 2;
  }
  map<sint32, .shop.Order.Line> by_place = 4;
  repeated .shop.Order.Line lines = 5;
  .shop.Order.Line best = 6;
  .google.protobuf.Timestamp at = 7;
  .google.protobuf.StringValue note = 8;
  optional bool is_gift = 9;
  .confluent.type.Decimal total = 12 [(confluent.field_meta) = { params: { key: "precision", value: "9" },"#,
    r#" params: { key: "scale", value: "2" } }];
  .shop.Order next = 13;

  oneof payment {
    string card = 10;
    int32 coupon = 11;
  }

  message Receipt {
    string text = 1;
  }
}

enum State {
  option allow_alias = true;
  NEW = 0;
  PAID = 1;
  SETTLED = 1 [deprecated = true];
}

service Shop {
  rpc Place(stream .shop.Order) returns (.shop.Order.Receipt);
}
"#
);

pub const LEGACY: &str = r#"syntax = "proto2";

message Legacy {
  extensions 100 to max;
  required int32 id = 1;
  optional string name = 2 [default = "a\"\\\né"];
  optional bytes raw = 3 [default = "\000\377\""];
  optional double ratio = 4 [default = -inf];
  optional float small = 8 [default = 1e-7];
  repeated int32 packed = 5 [packed = true];
  repeated group Part = 6 {
    optional int32 size = 7 [default = -5];
  }

  extend .Legacy {
    optional string extra = 100;
  }
}
"#;

/// Every field comes twice, and the lists are interleaved.
pub fn order() -> Vec<u8> {
    let line = |article: &str| delimited(1, article);
    let place = |key: u8, article| delimited(4, [vec![8, key], delimited(2, line(article))].concat());
    let parts = [
        vec![8, 1, 24, 1],
        delimited(5, line("a")),
        place(1, "replaced"),
        delimited(10, "replaced"),
        delimited(6, line("merged")),
        delimited(3, [2, 4]),
        delimited(99, "unknown"),
        [vec![8], varint(u64::MAX), vec![16, 1, 88, 5]].concat(),
        delimited(5, line("b")),
        place(2, "x"),
        place(1, "y"),
        delimited(6, [&[21][..], &0.1_f32.to_le_bytes()].concat()),
        delimited(7, [8, 60, 16, 0xe8, 7]),
        delimited(8, ""),
        delimited(12, [10, 2, 4, 0xd2, 24, 2]),
    ];
    parts.concat()
}

#[test]
fn a_text_and_its_descriptor_are_the_same_schema() {
    for text in [ORDER, LEGACY] {
        let schema = parse(Format::Protobuf, text);
        assert_eq!(schema.canonical(), text);
        let decoded = parse(Format::Protobuf, &schema.serialized().unwrap());
        assert_eq!((decoded.canonical(), decoded.normalized()), (text, schema.normalized()));
        assert_eq!(parse(Format::Protobuf, &schema.normalized()).normalized(), schema.normalized());
    }
}

#[test]
fn layout_comments_and_javas_spelling_of_maps_do_not_count() {
    let plain = "syntax='proto3'; package p; // a\n message A { oneof o { B b = 3; }
        map<string,int32> my_map = 1; } message B {}";
    let java = r#"syntax = "proto3"; package p; message A { repeated .p.A.MyMapEntry my_map = 1 [json_name = "myMap"];
        oneof o { .p.B b = 3; }
        message MyMapEntry { option map_entry = true; string key = 1; int32 value = 2; } } message B {}"#;
    assert_eq!(parse(Format::Protobuf, plain).canonical(), parse(Format::Protobuf, java).canonical());
}

#[test]
fn a_map_in_an_option_may_be_a_list_in_any_order() {
    let precision = r#"{ key: "precision", value: "9" }"#;
    let scale = r#"{ key: "scale", value: "2" }"#;
    let listed = ORDER.replace(&format!("{precision}, params: {scale}"), &format!("[{scale}, {precision}]"));
    assert_ne!(listed, ORDER);
    assert_eq!(parse(Format::Protobuf, &listed).canonical(), ORDER);
}

#[test]
fn normalizing_sorts_fields_and_keeps_the_indexes_of_messages() {
    let one = "syntax='proto3'; message A { map<bool,bool> y = 2; message N { bool n = 1; } map<bool,bool> x = 1; }";
    let other = "syntax='proto3'; message A { map<bool,bool> x = 1; message N { bool n = 1; } map<bool,bool> y = 2; }";
    let one = parse(Format::Protobuf, one);
    let other = parse(Format::Protobuf, other);
    assert_ne!(one.canonical(), other.canonical());
    assert_eq!(one.normalized(), other.normalized());
    let normalized = parse(Format::Protobuf, &one.normalized());
    assert_eq!(normalized.to_json(Payload::Framed(&[4, 0, 2, 8, 1])).unwrap(), json!({"n": true}));
}

#[test]
fn an_import_is_a_reference_or_a_known_file() {
    let base =
        parse(Format::Protobuf, "syntax='proto3'; package base; message Id { int32 n = 1; }").serialized().unwrap();
    let references = [
        Source { name: "base/id.proto", text: &base },
        Source { name: "user.proto", text: "import public 'base/id.proto'; message User { optional base.Id id = 1; }" },
    ];
    let text = "syntax='proto3'; import 'user.proto'; message Order { User user = 1; base.Id id = 2; }";
    let schema = Schema::parse(Format::Protobuf, text, &references).unwrap();
    assert_eq!(outline(&schema.row_type()), "{user {id {n Int}}, id {n Int}}");
    let missing = ParseError::Unresolved("user.proto: no reference supplies the import base/id.proto".to_owned());
    assert_eq!(Schema::parse(Format::Protobuf, text, &references[1..]).unwrap_err(), missing);

    let files = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
        money month phone_number postal_address quaternion timeofday";
    let imports: String = files.split(' ').map(|file| format!("import 'google/type/{file}.proto';")).collect();
    let text = format!(
        "syntax='proto3'; {imports} import 'confluent/types/decimal.proto'; import 'google/protobuf/api.proto';
        message A {{ google.type.Money cost = 1; google.type.Month month = 2; confluent.type.Decimal exact = 3; }}"
    );
    let row_type = parse(Format::Protobuf, &text).row_type();
    assert_eq!(outline(&row_type), "{cost {currency_code Text, units Long, nanos Int}, month Text, exact Json}");
}

#[test]
fn a_malformed_schema_is_refused_with_a_reason() {
    for (text, reason) in [
        ("", "the schema is empty"),
        ("abcd", "neither a .proto text nor a descriptor"),
        ("message A {\n optional int32 a = ; }", "line 2:21"),
        ("message A { optional B b = 1; }", "'B' is not defined"),
        ("message A { optional int32 a = 1; optional int32 b = 1; }", "already used"),
        ("message A { option map_entry = true; }", "a map's entry"),
        ("import 'etc/passwd';", "no reference supplies"),
        ("import 'a'; import 'a';", "imported twice"),
        ("import 'default';", "imports itself"),
    ] {
        let error = Schema::parse(Format::Protobuf, text, &[]).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_descriptor_with_a_bad_escape_is_refused_before_the_linker_panics() {
    for default in [r"\400", r"\x0é"] {
        let field = [delimited(1, "a"), vec![24, 1, 32, 1, 40, 12], delimited(7, default)].concat();
        let file = BASE64_STANDARD.encode(delimited(4, [delimited(1, "M"), delimited(2, field)].concat()));
        let error = Schema::parse(Format::Protobuf, &file, &[]).unwrap_err();
        assert_eq!(error.to_string(), "M: the default of the field a has a bad escape");
    }
    parse(Format::Protobuf, r"message M { optional bytes a = 1 [default = 'é\\400']; }");
}

#[test]
fn a_descriptor_with_an_unknown_syntax_is_refused_before_the_linker_panics() {
    for syntax in ["", "editions"] {
        let file = BASE64_STANDARD.encode(delimited(12, syntax));
        let error = Schema::parse(Format::Protobuf, &file, &[]).unwrap_err().to_string();
        assert!(error.ends_with("is not supported: use proto2 or proto3"), "{error}");
    }
}

#[test]
fn fields_merge_and_absent_scalars_give_their_defaults() {
    let schema = parse(Format::Protobuf, ORDER);
    let line = |article: &str| json!({"article": article, "weight": 0.0});
    let expected = json!({"id": u64::MAX, "state": "PAID", "counts": [-1, 1, 2],
        "by_place": {"-1": line("y"), "1": line("x")},
        "lines": [line("a"), line("b")], "best": {"article": "merged", "weight": 0.1},
        "at": "1970-01-01T00:01:00.000001Z",
        "note": "", "coupon": 5, "total": "12.34"});
    assert_eq!(verdict(&schema, order()), "valid");
    assert_eq!(schema.to_json(Payload::Bare(&order())).unwrap(), expected);
    let empty = json!({"id": 0, "state": "7", "counts": [], "by_place": {}, "lines": []});
    assert_eq!(schema.to_json(Payload::Bare(&[16, 7])).unwrap(), empty);
    let mut visitor = Projection("counts", Vec::new());
    schema.visit(Payload::Bare(&order()), &mut visitor).unwrap();
    assert_eq!(visitor.1, ["{", "[", "Long(-1)", "Long(1)", "Long(2)", "]", "}"]);
    let line = "{article Text, weight Float}";
    assert_eq!(
        outline(&schema.row_type()),
        format!(
            "{{id Decimal(20,0), state Text, counts [Int], by_place <{line}>, lines [{line}], best {line}, \
            at Timestamp, note Text, is_gift Boolean, card Text, coupon Int, total Decimal(9,2), next Json}}"
        )
    );
}

#[test]
fn proto2_has_groups_stated_defaults_and_required_fields() {
    let schema = parse(Format::Protobuf, LEGACY);
    let expected = json!({"id": 1, "name": "a\"\\\né", "raw": "AP8i", "ratio": "-Infinity", "small": 1e-7, "packed": [],
        "part": [{"size": 3}, {"size": -5}]});
    assert_eq!(schema.to_json(Payload::Bare(&[8, 1, 51, 56, 3, 52, 51, 52])).unwrap(), expected);
    assert_eq!(verdict(&schema, [51, 52]), "id: the required field is missing");
    assert_eq!(verdict(&schema, [8, 1, 51, 60]), "part: a group ends that has not begun");
}

#[test]
fn message_indexes_select_the_message() {
    let schema = parse(Format::Protobuf, ORDER);
    let receipt = json!({"text": "a"});
    assert_eq!(schema.to_json(Payload::Framed(b"\x04\0\x04\n\x01a")).unwrap(), receipt);
    assert_eq!(schema.to_json(Payload::Headed { indexes: &[4, 0, 4], body: b"\n\x01a" }).unwrap(), receipt);
    assert_eq!(schema.to_json(Payload::Framed(&[0, 8, 5])).unwrap()["id"], 5);
    for indexes in [&[][..], &[2, 2], &[1], &[4, 0, 6], &[0xfe, 0xff, 0xff, 0xff, 0x0f, 0, 0]] {
        let invalid = schema.validate(Payload::Framed(indexes)).unwrap_err();
        assert_eq!(invalid.reason(), "the message indexes name no message of the schema");
    }
}

#[test]
fn an_invalid_value_names_its_field() {
    let schema = parse(Format::Protobuf, ORDER);
    let bad_line = [delimited(5, ""), vec![8, 1], delimited(5, delimited(1, [0xff]))].concat();
    assert_eq!(verdict(&schema, delimited(13, bad_line)), "next.lines[1].article: the text is not UTF-8");
    assert_eq!(verdict(&schema, delimited(1, "text")), "id: the value's wire type does not fit the field's type");
    assert_eq!(verdict(&schema, delimited(3, [2, 0x80])), "counts: the bytes end too early");
    assert_eq!(verdict(&schema, [50, 9, 1]), "best: the value needs 9 bytes, but only 1 are left");
    assert_eq!(verdict(&schema, [order(), vec![0]].concat()), "0 is no field number");
    assert_ne!(verdict(&schema, r#"{"id": 1}"#), "valid");
}
