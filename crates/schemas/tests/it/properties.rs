// SPDX-License-Identifier: Apache-2.0
//! Random schemas and bytes, judged by the libraries `jsonschema`, `apache-avro` and `prost-reflect`.
//!
//! A list of random bytes makes all choices of a generator, so a few changed bytes give a related schema.
//! `PROPTEST_CASES` prolongs the run.

use crate::{avro, delimited, json, long, parse, protobuf, verdict};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::collection::vec;
use proptest::prelude::*;
use schemas::{Format, Payload, Schema};
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

struct Choices<'a>(std::slice::Iter<'a, u8>);

impl Choices<'_> {
    fn below(&mut self, count: usize) -> usize {
        self.0.next().map_or(0, |byte| usize::from(*byte) % count)
    }

    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.below(options.len())].clone()
    }

    fn several<T>(&mut self, most: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..=self.below(most)).map(|_| make(self)).collect()
    }
}

fn changed(bytes: &[u8], changes: &[(usize, u8)]) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    changes.iter().for_each(|(at, byte)| changed[at % bytes.len()] = *byte);
    changed
}

const NAMES: [&str; 3] = ["a", "b", "ab"];

fn json_value(choices: &mut Choices, depth: usize) -> Value {
    match choices.below(if depth == 0 { 3 } else { 7 }) {
        0 => choices.pick(&[json!(null), json!(true), json!(false), json!([]), json!({})]),
        1 => choices.pick(&[json!(0), json!(1), json!(2), json!(3), json!(1.5), json!(-2)]),
        2 => json!(choices.pick(&["", "a", "b", "ab", "bab"])),
        3 | 4 => choices.several(3, |inner| json_value(inner, depth - 1)).into(),
        _ => Value::from_iter(choices.several(3, |inner| (inner.pick(&NAMES), json_value(inner, depth - 1)))),
    }
}

/// Without `is_exact`, the schema avoids the keywords whose comparison is lenient.
fn json_schema(choices: &mut Choices, depth: usize, is_exact: bool) -> Value {
    let inner = |choices: &mut Choices| match choices.below(8) {
        0 => json!(false),
        _ if depth == 0 => json!({"type": choices.pick(&["integer", "number", "string", "object"])}),
        _ => json_schema(choices, depth - 1, is_exact),
    };
    let part = |choices: &mut Choices| if choices.below(8) == 7 { json!({"$ref": "#"}) } else { inner(choices) };
    let mut schema = Map::new();
    for _ in 0..=choices.below(3) {
        let (keyword, value) = match choices.below(17) {
            0 => ("type", json!(choices.pick(&["object", "array", "string", "number", "integer", "boolean"]))),
            1 => ("type", json!(["null", choices.pick(&["object", "string", "integer"])])),
            2 => ("enum", choices.several(3, |inner| json_value(inner, 1)).into()),
            3 => {
                (choices.pick(&["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"]), json!(choices.below(3)))
            }
            4 => ("multipleOf", json!(choices.pick(&[0.5, 1.0, 2.0]))),
            5 => {
                let counts = ["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"];
                (choices.pick(&[&counts[..], &["minContains", "maxContains"]].concat()), json!(choices.below(3)))
            }
            6 => choices.pick(&[("pattern", json!("^a")), ("pattern", json!("b$")), ("uniqueItems", json!(true))]),
            7 | 8 => ("properties", Value::from_iter(choices.several(2, |one| (one.pick(&NAMES), part(one))))),
            9 => ("patternProperties", json!({choices.pick(&["^a", "b"]): part(choices)})),
            10 => (choices.pick(&["additionalProperties", "items", "contains", "propertyNames"]), part(choices)),
            11 => ("required", json!([choices.pick(&NAMES)])),
            12 => ("prefixItems", choices.several(2, part).into()),
            13 => (
                choices.pick(&["allOf", "anyOf", if is_exact { "oneOf" } else { "anyOf" }]),
                choices.several(3, inner).into(),
            ),
            14 => {
                schema.insert(choices.pick(&["if", "if", "not"]).to_owned(), inner(choices));
                (choices.pick(&["then", "else"]), inner(choices))
            }
            15 => ("dependentSchemas", json!({choices.pick(&NAMES): inner(choices)})),
            _ => (choices.pick(&["unevaluatedProperties", "unevaluatedItems"]), part(choices)),
        };
        schema.insert(keyword.to_owned(), value);
    }
    schema.into()
}

fn avro_schema(choices: &mut Choices, depth: usize, path: &str) -> Value {
    match choices.below(if depth == 0 { 3 } else { 8 }) {
        0 | 1 => json!(choices.pick(&["int", "long", "float", "double", "string", "bytes", "boolean"])),
        2 => json!({"type": "enum", "name": format!("E{path}"), "symbols": NAMES[..=choices.below(3)]}),
        3 => json!({"type": "array", "items": avro_schema(choices, depth - 1, path)}),
        4 => json!({"type": "map", "values": avro_schema(choices, depth - 1, path)}),
        5 => json!(["null", avro_schema(choices, 0, path)]),
        _ => {
            let first = choices.below(2);
            let fields = NAMES[first..=first + choices.below(2)].iter().map(|name| match choices.below(3) {
                0 => json!({"name": name, "type": "long", "default": 1}),
                _ => json!({"name": name, "type": avro_schema(choices, depth - 1, &format!("{path}_{name}"))}),
            });
            json!({"type": "record", "name": format!("R{path}"), "fields": fields.collect::<Vec<_>>()})
        }
    }
}

fn avro_value(choices: &mut Choices, schema: &Value) -> Vec<u8> {
    if let Some(branches) = schema.as_array() {
        let index = choices.below(branches.len());
        return [long(index as i64), avro_value(choices, &branches[index])].concat();
    }
    let list = |key: &str| schema[key].as_array().unwrap();
    let block = |items: Vec<Vec<u8>>| [long(items.len() as i64), items.concat(), long(0)].concat();
    match schema.as_str().or(schema["type"].as_str()).unwrap() {
        "null" => Vec::new(),
        "boolean" => vec![choices.below(2) as u8],
        "int" => long(choices.pick(&[0, -1, i32::MAX.into()])),
        "long" => long(choices.pick(&[0, i64::MIN])),
        "float" => 1.5_f32.to_le_bytes().to_vec(),
        "double" => 1e300_f64.to_le_bytes().to_vec(),
        "string" | "bytes" => b"\x04ab".to_vec(),
        "enum" => long(choices.below(list("symbols").len()) as i64),
        "array" => block(choices.several(2, |one| avro_value(one, &schema["items"]))),
        "map" => block(choices.several(2, |one| [b"\x02k".to_vec(), avro_value(one, &schema["values"])].concat())),
        _ => list("fields").iter().flat_map(|field| avro_value(choices, &field["type"])).collect(),
    }
}

/// A message with a text for each of `NAMES`, and a value that fills all that it can. Each text names its field.
fn protobuf_message(choices: &mut Choices) -> (String, Vec<u8>) {
    let mut numbers = vec![1, 2, 3, 4];
    let mut groups = std::collections::BTreeMap::<_, String>::new();
    let mut body = Vec::new();
    for name in NAMES {
        let number = numbers.remove(choices.pick(&[0, 0, 0, 0, 1]));
        let (oneof, label) = choices.pick(&[("", "optional"), ("", "repeated"), ("x", ""), ("y", ""), ("z", "")]);
        groups.entry(oneof).or_default().push_str(&format!("{label} string {name} = {number};"));
        body.extend([1, 2].into_iter().flat_map(|item| delimited(number, format!("{name}{item}"))));
    }
    let group =
        |(oneof, fields): (&str, String)| if oneof.is_empty() { fields } else { format!("oneof {oneof} {{{fields}}}") };
    (format!("syntax = 'proto3'; message M {{ {} }}", groups.into_iter().map(group).collect::<String>()), body)
}

/// Each sample's schema, and a valid value.
static SAMPLES: LazyLock<[(Schema, Vec<u8>); 4]> = LazyLock::new(|| {
    [
        (parse(Format::Avro, avro::ORDER), avro::order()),
        (parse(Format::Json, json::ORDER), br#"{"id":1,"lines":[{"code":"12","price":1.5}],"next":{"id":2}}"#.to_vec()),
        (parse(Format::Protobuf, protobuf::ORDER), protobuf::order()),
        (parse(Format::Protobuf, protobuf::LEGACY), vec![8, 1, 51, 56, 3, 52, 42, 2, 1, 2]),
    ]
});

fn changes() -> impl Strategy<Value = Vec<(usize, u8)>> {
    vec(any::<(usize, u8)>(), 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn json_validation_agrees_with_the_library(tape in vec(any::<u8>(), 80), values in vec(any::<u8>(), 300)) {
        let schema = json_schema(&mut Choices(tape.iter()), 2, true);
        let ours = parse(Format::Json, &schema.to_string());
        let theirs = jsonschema::draft202012::new(&schema).unwrap();
        let mut choices = Choices(values.iter());
        for value in (0..40).map(|_| json_value(&mut choices, 2)) {
            let verdict = verdict(&ours, value.to_string());
            prop_assert_eq!(verdict == "valid", theirs.is_valid(&value), "{} under {}: {}", value, schema, verdict);
        }
        prop_assert_eq!(ours.incompatibilities(&ours), [""; 0], "{}", schema);
    }

    #[test]
    fn a_compatible_json_reader_accepts_the_writers_values(
        tape in vec(any::<u8>(), 30), changes in changes(), values in vec(any::<u8>(), 600),
    ) {
        let texts = [changed(&tape, &changes), tape].map(|tape| json_schema(&mut Choices(tape.iter()), 1, false));
        let schemas = texts.each_ref().map(|text| parse(Format::Json, &text.to_string()));
        let mut choices = Choices(values.iter());
        let values: Vec<_> = (0..80).map(|_| json_value(&mut choices, 2).to_string()).collect();
        for (reader, writer) in [(0, 1), (1, 0)] {
            if texts[0] != texts[1] && schemas[reader].incompatibilities(&schemas[writer]).is_empty() {
                for value in values.iter().filter(|value| verdict(&schemas[writer], value) == "valid") {
                    let verdict = verdict(&schemas[reader], value);
                    prop_assert_eq!(verdict, "valid", "{} from {} to {}", value, texts[writer], texts[reader]);
                }
            }
        }
    }

    #[test]
    fn a_compatible_avro_reader_reads_the_writers_values(
        tape in vec(any::<u8>(), 12), changes in changes(), values in vec(any::<u8>(), 200),
    ) {
        let texts = [changed(&tape, &changes), tape].map(|tape| avro_schema(&mut Choices(tape.iter()), 3, ""));
        let [reader, writer] = texts.each_ref().map(|text| parse(Format::Avro, &text.to_string()));
        let library = [&reader, &writer].map(|schema| apache_avro::Schema::parse_str(schema.canonical()).unwrap());
        let decoder = apache_avro::reader::datum::GenericDatumReader::builder(&library[1]).build().unwrap();
        let is_compatible = reader.incompatibilities(&writer).is_empty();
        let mut choices = Choices(values.iter());
        for body in (0..10).map(|_| avro_value(&mut choices, &texts[1])) {
            prop_assert_eq!(verdict(&writer, &body), "valid");
            let resolved = decoder.read_value(&mut &body[..]).unwrap().resolve(&library[0]);
            prop_assert!(!is_compatible || resolved.is_ok(), "{:?} from {} to {}", resolved, texts[1], texts[0]);
        }
    }

    #[test]
    fn a_compatible_protobuf_reader_loses_no_field(tape in vec(any::<u8>(), 6), changes in changes()) {
        let [(new, _), (old, body)] =
            [changed(&tape, &changes), tape].map(|tape| protobuf_message(&mut Choices(tape.iter())));
        let [reader, writer] = [&new, &old].map(|text| parse(Format::Protobuf, text));
        if reader.incompatibilities(&writer).is_empty() {
            let [read, written] = [reader, writer].map(|schema| schema.to_json(Payload::Bare(&body)).unwrap());
            let items = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
            for (name, value) in written.as_object().unwrap() {
                prop_assert!(items(&read[name]).ends_with(&items(value)), "{} from {} to {}", name, old, new);
            }
        }
    }

    #[test]
    fn a_valid_payload_decodes_and_no_payload_panics(changes in changes(), noise in vec(any::<u8>(), 0..40)) {
        for (schema, good) in &*SAMPLES {
            for body in [changed(good, &changes), noise.clone(), [good.clone(), noise.clone()].concat()] {
                for payload in [Payload::Bare(&body), Payload::Framed(&body)] {
                    let checked = schema.validate(payload);
                    let decoded = schema.to_json(payload);
                    let is_wide_decimal = decoded.as_ref().is_err_and(|invalid| invalid.reason().contains("38 digits"));
                    prop_assert!(checked.is_err() || decoded.is_ok() || is_wide_decimal, "{:?}", decoded);
                }
            }
        }
    }

    #[test]
    fn the_library_decodes_each_valid_protobuf_message(changes in changes()) {
        static MESSAGE: LazyLock<(Schema, prost_reflect::MessageDescriptor)> = LazyLock::new(|| {
            let text = "syntax='proto3'; message M { uint64 a = 1; repeated sint32 b = 3; map<sint32, N> c = 4;
                repeated N d = 5; N e = 6; oneof o { string f = 10; int32 g = 11; } }
                message N { string a = 1; float b = 2; }";
            let schema = parse(Format::Protobuf, text);
            let mut pool = prost_reflect::DescriptorPool::new();
            let file = BASE64_STANDARD.decode(schema.serialized().unwrap()).unwrap();
            pool.decode_file_descriptor_proto(&file[..]).unwrap();
            (schema, pool.get_message_by_name("M").unwrap())
        });
        let (schema, message) = &*MESSAGE;
        let body = changed(&protobuf::order(), &changes);
        if verdict(schema, &body) == "valid" {
            // The library's bytes hold each field once, so our decoder must merge as the library does.
            let decoded = prost_reflect::DynamicMessage::decode(message.clone(), &body[..]).unwrap();
            let merged = prost::Message::encode_to_vec(&decoded);
            prop_assert_eq!(schema.to_json(Payload::Bare(&body)), schema.to_json(Payload::Bare(&merged)));
        }
    }

    #[test]
    fn a_damaged_schema_is_refused_or_keeps_its_canonical_text(changes in changes(), is_descriptor in any::<bool>()) {
        for (sample, body) in [&SAMPLES[0], &SAMPLES[1], &SAMPLES[3]] {
            let letters: Vec<_> = changes.iter().map(|(at, byte)| (*at, byte % 128)).collect();
            let text = match sample.serialized().filter(|_| is_descriptor) {
                Some(text) => BASE64_STANDARD.encode(changed(&BASE64_STANDARD.decode(text).unwrap(), &letters)),
                None => String::from_utf8_lossy(&changed(sample.canonical().as_bytes(), &letters)).into_owned(),
            };
            match Schema::parse(sample.format(), &text, &[]) {
                Err(error) => prop_assert_ne!(error.to_string(), "the descriptor contradicts itself", "{}", text),
                Ok(schema) => {
                    let again = parse(schema.format(), schema.canonical());
                    prop_assert_eq!(again.canonical(), schema.canonical());
                    prop_assert_eq!(again.row_type(), schema.row_type());
                    prop_assert_eq!(again.to_json(Payload::Bare(body)), schema.to_json(Payload::Bare(body)));
                    prop_assert_eq!(schema.incompatibilities(&again), [""; 0]);
                }
            }
        }
    }
}
