// SPDX-License-Identifier: Apache-2.0
//! Fuzzes validation and decoding, under one recursive schema of each format.
#![no_main]

use libfuzzer_sys::fuzz_target;
use schemas::{Format, Schema, identify};
use std::sync::LazyLock;

const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"a","type":[
    "null","boolean","int","double","string",
    {"type":"long","logicalType":"timestamp-millis"},{"type":"bytes","logicalType":"decimal","precision":9,"scale":2},
    {"type":"enum","name":"E","symbols":["A"]},{"type":"fixed","name":"F","size":16,"logicalType":"uuid"},
    {"type":"map","values":{"type":"array","items":"null"}},{"type":"array","items":"R"},"R"]}]}"#;
const PROTOBUF: &str = r#"import "google/protobuf/timestamp.proto"; import "confluent/type/decimal.proto";
    message M { optional M a = 1; repeated sint32 b = 2; map<sint64, M> c = 3; oneof o { string d = 4; M e = 5; }
    repeated group G = 6 { required fixed32 f = 1; optional M g = 2; } enum E { A = 1; } repeated E h = 7;
    optional google.protobuf.Timestamp i = 8; optional confluent.type.Decimal j = 9; }"#;
const JSON: &str = r##"{"properties":{"a":{"$ref":"#"},"b":{"enum":[1,{"a":[]}]}},"patternProperties":{"^(?!a)c+":true},
    "anyOf":[{"items":{"$ref":"#"},"uniqueItems":true},{"contains":{"$ref":"#"}}],"multipleOf":0.1,"maxLength":9,
    "unevaluatedProperties":{"type":"integer"}}"##;

static SCHEMAS: LazyLock<[Schema; 3]> = LazyLock::new(|| {
    [(Format::Avro, AVRO), (Format::Protobuf, PROTOBUF), (Format::Json, JSON)]
        .map(|(format, text)| Schema::parse(format, text, &[]).expect("the schema is well formed"))
});

fuzz_target!(|data: &[u8]| {
    for schema in &*SCHEMAS {
        let (_, payload) = identify(data, None);
        let _ = schema.to_json(payload);
        if let Err(invalid) = schema.validate(payload) {
            assert!(invalid.to_string().len() < 700);
        }
    }
});
