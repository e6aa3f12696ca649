// SPDX-License-Identifier: Apache-2.0
//! Fuzzes schemas in all three formats. A zero byte separates a reader's text from a writer's text.
#![no_main]

use base64::Engine;
use libfuzzer_sys::fuzz_target;
use schemas::{Format, Payload, Schema, Source};

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let (reader, writer) = text.split_once('\0').unwrap_or((&text, &text));
    let descriptor = base64::prelude::BASE64_STANDARD.encode(data);
    let cases = [Format::Avro, Format::Protobuf, Format::Json].map(|format| (format, reader));
    for (format, reader) in cases.into_iter().chain([(Format::Protobuf, descriptor.as_str())]) {
        let _ = Schema::parse(format, reader, &[Source { name: "other", text: writer }]);
        let Ok(schema) = Schema::parse(format, reader, &[]) else { continue };
        let stored = Schema::parse(format, schema.canonical(), &[]).expect("a canonical text parses");
        assert_eq!(stored.canonical(), schema.canonical());
        let _ = (schema.normalized(), schema.pretty(), schema.row_type(), schema.to_json(Payload::Bare(data)));
        if let Ok(other) = Schema::parse(format, writer, &[]) {
            schema.incompatibilities(&other);
        }
    }
});
