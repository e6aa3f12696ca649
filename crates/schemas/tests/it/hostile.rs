// SPDX-License-Identifier: Apache-2.0
//! Schemas and payloads that aim at the stack, the processor or the memory. A test's thread has a stack of 2 MB.

use crate::{delimited, long, parse, verdict};
use base64::Engine;
use schemas::{Format, ParseError, Payload, Schema, Source};
use serde_json::{Value, json};

#[track_caller]
fn assert_too_complex(format: Format, text: &str) {
    let parsed = Schema::parse(format, text, &[]);
    assert!(matches!(parsed, Err(ParseError::TooComplex(_))), "{:.300} for {text:.100}", format!("{parsed:?}"));
}

#[track_caller]
fn assert_ends(text: &str, end: &str) {
    assert!(text.ends_with(end) && text.len() < 700, "{text}");
}

fn nest(open: &str, middle: &str, close: &str, levels: usize) -> String {
    [open.repeat(levels), middle.to_owned(), close.repeat(levels)].concat()
}

fn join(count: usize, separator: &str, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect::<Vec<_>>().join(separator)
}

/// The definitions 0 to `count`. Each but the last is built around a `$ref` to the next.
fn chain(count: usize, last: Value, link: impl Fn(Value) -> Value) -> String {
    let links = (0..count).map(|index| link(json!({"$ref": format!("#/d/{}", index + 1)})));
    json!({"$ref": "#/d/0", "d": links.chain([last]).collect::<Vec<_>>()}).to_string()
}

/// A union of the records 0 to `count`, each with `width` fields of the record before. The outermost holds the last.
fn records(count: usize, width: usize) -> Schema {
    let record = |index: usize| {
        let field = |field| format!(r#"{{"name":"f{field}","type":"R{}"}}"#, index - 1);
        format!(r#"{{"type":"record","name":"R{index}","fields":[{}]}}"#, join(width.min(index * width), ",", field))
    };
    let all = format!("[{}]", join(count + 1, ",", record));
    Schema::parse(Format::Avro, &format!(r#""R{count}""#), &[Source { name: "all", text: &all }]).unwrap()
}

#[test]
fn long_and_deep_texts_are_refused() {
    for format in [Format::Avro, Format::Protobuf, Format::Json] {
        assert_too_complex(format, &" ".repeat((1 << 20) + 1));
        assert!(Schema::parse(format, &"[".repeat(1 << 20), &[]).is_err());
    }
    let deepest = parse(Format::Avro, &nest(r#"{"type":"array","items":"#, r#""int""#, "}", 126));
    assert_eq!(deepest.incompatibilities(&deepest), [""; 0]);
    let deepest = parse(Format::Json, &nest(r#"{"items":"#, "false", "}", 126));
    assert_eq!(deepest.incompatibilities(&deepest), [""; 0]);
    assert!(deepest.pretty().len() < 25 * deepest.normalized().len());
}

#[test]
fn avro_values_without_bytes_run_out_of_steps() {
    let nulls = parse(Format::Avro, r#"{"type":"array","items":"null"}"#);
    assert_eq!(verdict(&nulls, [long(1000), long(0)].concat()), "valid");
    for count in [i64::MAX, 1 << 30] {
        assert_ends(&verdict(&nulls, [long(count), long(0)].concat()), "too many steps for its size");
    }
    assert_ends(&verdict(&nulls, [long(i64::MIN), long(0)].concat()), "too many steps for its size");
    assert_ends(&verdict(&parse(Format::Avro, r#""bytes""#), long(i64::MAX)), "but only 0 are left");

    let doubling = records(60, 2);
    assert_ends(&verdict(&doubling, []), "too many steps for its size");
    assert!(doubling.to_json(Payload::Bare(&[])).is_err() && format!("{:?}", doubling.row_type()).len() < 2 << 20);
    assert_eq!(doubling.incompatibilities(&doubling), [""; 0]);
}

#[test]
fn avro_recursion_ends() {
    let endless = parse(Format::Avro, r#"{"type":"record","name":"R","fields":[{"name":"a_long_name","type":"R"}]}"#);
    assert_ends(&verdict(&endless, []), "nested too deeply");
    let list = parse(Format::Avro, r#"{"type":"record","name":"R","fields":[{"name":"n","type":["null","R"]}]}"#);
    assert!(list.to_json(Payload::Bare(&[vec![2; 99], vec![0]].concat())).is_ok());
    assert_ends(&verdict(&list, vec![2; 100_000]), "nested too deeply");
    let long_chain = records(3000, 1);
    assert!(long_chain.incompatibilities(&long_chain)[0].starts_with("TOO_COMPLEX"));
}

#[test]
fn a_small_payload_cannot_become_huge_json() {
    let text = json!({"type": "array", "items": {"type": "enum", "name": "E", "symbols": ["S".repeat(500)]}});
    let body = [long(50_000), vec![0; 50_001]].concat();
    let refused = parse(Format::Avro, &text.to_string()).to_json(Payload::Bare(&body)).unwrap_err();
    assert_eq!(refused.reason(), "the value is too large to show as JSON");
}

#[test]
fn json_cycles_and_fan_out_in_place_are_refused() {
    for text in
        [r##"{"$ref":"#"}"##, r##"{"anyOf":[{"not":{"$ref":"#"}}]}"##, r##"{"dependencies":{"a":{"$ref":"#"}}}"##]
    {
        assert!(Schema::parse(Format::Json, text, &[]).unwrap_err().to_string().contains("leads back to itself"));
    }
    assert_too_complex(Format::Json, &chain(5000, json!({}), |next| next));
    for keyword in ["allOf", "anyOf", "oneOf"] {
        assert_too_complex(Format::Json, &chain(9, json!({}), |next| json!({keyword: vec![next; 9]})));
    }
}

#[test]
fn json_fan_out_through_a_value_runs_out_of_steps() {
    let doubling = r##"{"not":{"not":{"allOf":[{"items":{"$ref":"#"}},{"items":{"$ref":"#"}}]}}}"##;
    let schema = parse(Format::Json, doubling);
    assert_eq!(verdict(&schema, nest("[", "", "]", 4)), "valid");
    assert_ends(&verdict(&schema, nest("[", "", "]", 40)), "too many steps for its size");
    assert!(schema.validation_steps_max(80) < 30_000);

    let wrapped =
        nest(r#"{"not":{"not":"#, r##"{"properties":{"a":{"$ref":"#"}},"unevaluatedProperties":false}"##, "}}", 7);
    let schema = parse(Format::Json, &wrapped);
    let deep = nest(r#"{"a":"#, "1", "}", 126);
    assert_ends(&verdict(&schema, &deep), "nested too deeply");
    assert!(schema.incompatibilities(&schema).len() <= 1);
    assert_eq!(verdict(&parse(Format::Json, r##"{"properties":{"a":{"$ref":"#"}}}"##), &deep), "valid");
    assert!(verdict(&schema, "[".repeat(100_000)).contains("recursion limit"));
}

#[test]
fn json_graphs_of_any_length_compare_and_expand_within_bounds() {
    let doubling = parse(Format::Json, &chain(50, json!({}), |next| json!({"properties": {"a": next, "b": next}})));
    assert!(format!("{:?}", doubling.row_type()).len() < 2 << 20);
    assert_eq!(doubling.incompatibilities(&doubling), [""; 0]);
    let link = |next| json!({"anyOf": [{"type": "null"}, {"patternProperties": {"a": next}}]});
    let long_chain = parse(Format::Json, &chain(1000, json!({}), link));
    assert!(long_chain.incompatibilities(&long_chain)[0].starts_with("TOO_COMPLEX"));
    let kinds = join(600, ",", |index| format!(r#"{{"properties":{{"kind":{{"const":{index}}}}}}}"#));
    let wide = parse(Format::Json, &format!(r#"{{"oneOf":[{kinds}]}}"#));
    assert_eq!(wide.incompatibilities(&wide), [""; 0]);
    let unions =
        join(30, ",", |index| format!(r#"{{"anyOf":[{{"required":["a{index}"]}},{{"required":["b{index}"]}}]}}"#));
    let product = parse(Format::Json, &format!(r#"{{"allOf":[{unions}]}}"#));
    assert_eq!(product.incompatibilities(&product), [""; 0]);
    assert!(!parse(Format::Json, r#"{"required":["c"]}"#).incompatibilities(&product).is_empty());
}

#[test]
fn patterns_cannot_backtrack_or_grow() {
    let pattern = |text: &str| json!({"pattern": text}).to_string();
    let many = json!(format!("{}!", "a".repeat(5000))).to_string();
    assert!(verdict(&parse(Format::Json, &pattern("^(a+)+$")), &many).starts_with("the text does not match"));
    assert_ends(&verdict(&parse(Format::Json, &pattern("(?=.*b)")), &many), "too many steps for its size");
    assert_ends(&verdict(&parse(Format::Json, &pattern("a{0,2000}b")), &many), "too many steps for its size");
    assert_too_complex(Format::Json, &pattern("((a{1000}){1000}){1000}"));
    assert_too_complex(Format::Json, &pattern(&r"(?i)\p{Any}".repeat(100)));
    assert!(Schema::parse(Format::Json, &pattern(&nest("(", "a", ")", 5000)), &[]).is_err());
    assert_eq!(verdict(&parse(Format::Json, &pattern(&nest("(", "a", ")*", 19))), r#""a""#), "valid");
}

const OPTIONS: &str = "import 'google/protobuf/descriptor.proto'; message O { optional O o = 1; }
    extend google.protobuf.FileOptions { optional O deep = 5000; }";

#[test]
fn protobuf_texts_cannot_make_the_libraries_recurse_or_copy() {
    let long = "n".repeat(100_000);
    for text in [
        nest("message M {", "", "}", 10_000),
        format!("{OPTIONS} option (deep) = {};", nest("{ o: ", "{}", "}", 10_000)),
        format!("{OPTIONS} option (deep) = {{ o {} }};", nest("< o /* > */ ", "<>", ">", 10_000)),
        format!("{OPTIONS} option (deep){} = {{}};", " . o".repeat(10_000)),
        format!("{OPTIONS} option (deep){} = {{}};", ".(o)".repeat(10_000)),
        format!("message M {{ {} }}", join(501, "", |index| format!("optional E f{index} = 1 [default = A];"))),
        format!("package {long}; message M {{}}"),
        format!("extend {long} {{ optional bool a = 1; }}"),
        format!("message M {{ extensions {} [a = '{long}']; }}", join(5000, ",", |index| index.to_string())),
        format!("message M {{ reserved {}; }}", join(1000, ",", |index| (index + 1).to_string())),
    ] {
        assert_too_complex(Format::Protobuf, &text);
    }
    let ranges = join(400, ",", |index| (index + 1).to_string());
    let unpaired = format!("message M {{ option a = {{ >> ; extensions << }}; extensions {ranges} to 500 [b = 1]; }}");
    assert_too_complex(Format::Protobuf, &unpaired);
    parse(Format::Protobuf, &nest("message M {", "", "}", 30));
    parse(Format::Protobuf, &format!("{OPTIONS} option (deep) = {};", nest("{ o: ", "{}", "}", 30)));
    parse(Format::Protobuf, &format!("// {long}\n /* {long} */ option go_package = '{long}'; {}", " ".repeat(100_000)));
    assert!(Schema::parse(Format::Protobuf, &format!("option a = {};", "1".repeat(500)), &[]).is_err());
    let circle = [Source { name: "a", text: "import 'b';" }, Source { name: "b", text: "import 'a';" }];
    assert_eq!(
        Schema::parse(Format::Protobuf, "import 'a';", &circle).unwrap_err().to_string(),
        "a: b: a imports itself"
    );
}

#[test]
fn protobuf_descriptors_cannot_nest_without_end() {
    let base64 = |bytes: Vec<u8>| base64::prelude::BASE64_STANDARD.encode(bytes);
    for levels in [40, 98, 1000] {
        let nested = (0..levels).fold(Vec::new(), |inner, _| delimited(3, [delimited(1, "M"), inner].concat()));
        assert!(
            Schema::parse(Format::Protobuf, &base64(delimited(4, [delimited(1, "M"), nested].concat())), &[]).is_err()
        );
        let file =
            base64::prelude::BASE64_STANDARD.decode(parse(Format::Protobuf, OPTIONS).serialized().unwrap()).unwrap();
        let option = delimited(8, delimited(5000, (0..levels).fold(Vec::new(), |inner, _| delimited(1, inner))));
        assert!(Schema::parse(Format::Protobuf, &base64([file, option].concat()), &[]).is_err());
    }
}

#[test]
fn protobuf_values_and_graphs_stay_within_bounds() {
    let schema = parse(Format::Protobuf, "syntax='proto3'; message M { M m = 1; map<bool, M> n = 2; }");
    let nested = |levels| (0..levels).fold(Vec::new(), |inner, _| delimited(1, inner));
    assert!(schema.to_json(Payload::Bare(&nested(99))).is_ok() && verdict(&schema, nested(99)) == "valid");
    let through_maps = (0..500).fold(Vec::new(), |inner, _| delimited(2, delimited(2, inner)));
    for body in [nested(1000), through_maps, vec![27; 100_000]] {
        assert_ends(&verdict(&schema, &body), "nested too deeply");
        assert_eq!(schema.to_json(Payload::Bare(&body)).unwrap_err().reason(), "the value is nested too deeply");
    }
    let message = |index| format!("message M{index} {{ M{0} a = 1; M{0} b = 2; }}", (index + 1) % 500);
    let doubling = parse(Format::Protobuf, &format!("syntax='proto3'; {}", join(500, "\n", message)));
    assert!(format!("{:?}", doubling.row_type()).len() < 2 << 20);
    assert_eq!(doubling.incompatibilities(&doubling), [""; 0]);
}
