// SPDX-License-Identifier: Apache-2.0
//! The decoder, with the columns that a real broker's topics and registry give.

mod debezium;
mod keys;
mod writers;

use crate::rig::Running;
use base64::prelude::{BASE64_STANDARD, Engine};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use model::batch::Record;
use schemas::Type;
use serde_json::{Value, json};
use topics::{Broker, Columns, Decoder, Envelope, Origin};

/// A key and a value.
type Pair = (Option<Vec<u8>>, Option<Vec<u8>>);

/// The text `null` stands for a missing key or value.
fn pair(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Pair {
    let part = |bytes: &[u8]| (bytes != b"null").then(|| bytes.to_vec());
    (part(key.as_ref()), part(value.as_ref()))
}

fn declared(envelope: Envelope, fields: &[(&str, Type)], key: &[&str]) -> Columns {
    let fields = fields.iter().map(|(name, kind)| Columns::field(name, kind.clone())).collect();
    let primary_key = key.iter().map(|name| (*name).to_owned()).collect();
    Columns { envelope, primary_key, ..Columns::of(Origin::Declared, Type::Struct(fields)) }
}

/// Returns the bytes with which a record names the schema. A text in braces or quotes is Avro.
fn register(broker: &Broker, subject: &str, text: &str) -> Vec<u8> {
    let request = match text.starts_with(['{', '"']) {
        true => json!({"schema": text}),
        false => json!({"schema": format!("syntax = 'proto3'; {text}"), "schemaType": "PROTOBUF"}),
    };
    let answer: Value = broker.send("POST", &format!("/registry/subjects/{subject}/versions"), &request).unwrap();
    answer["id"].as_u64().unwrap().to_be_bytes()[3..].to_vec()
}

/// The columns of a new topic with these records.
fn inferred(running: &Running, topic: &str, records: &[Pair]) -> Columns {
    let part = |name: &str, bytes: &Option<Vec<u8>>| match bytes {
        Some(bytes) => (format!("{name}_base64"), json!(BASE64_STANDARD.encode(bytes))),
        None => (name.to_owned(), Value::Null),
    };
    let line = |(key, value): &Pair| Value::from_iter([part("key", key), part("value", value)]).to_string() + "\n";
    let command = format!("polylog topic create {topic} --partitions 1 && polylog produce {topic} --input json");
    running.shell(&command, &records.iter().map(line).collect::<String>()).unwrap();
    topics::describe(&running.broker(), topic).unwrap()
}

/// One line for each record, with its change, the named columns and its error; then one line for each remark.
fn decode(broker: &Broker, columns: &Columns, names: &str, records: &[Pair]) -> Vec<String> {
    let projection: Vec<_> = names.split_whitespace().map(|name| columns.schema().index_of(name).unwrap()).collect();
    let mut decoder = Decoder::new(broker, columns, &projection);
    let mut outcomes = Vec::new();
    let mut failures = Vec::new();
    for (key, value) in records {
        let key = key.as_deref();
        let value = value.as_deref();
        let record =
            Record { offset_delta: 0, timestamp_ms: 0, key, value, headers: &[], header_count: 0, fields: &[] };
        if let Err(failure) = decoder.push(0, 0, &record) {
            failures.push(failure.message);
            continue;
        }
        outcomes.push((decoder.last_change(), decoder.last_error().map(|why| format!("! {why}"))));
    }
    let batch = decoder.finish();
    let options = FormatOptions::new().with_null("NULL");
    let lines = outcomes.into_iter().enumerate().map(|(row, (change, error))| {
        let cells =
            batch.columns().iter().map(|it| ArrayFormatter::try_new(it, &options).unwrap().value(row).to_string());
        [format!("{change:?}")].into_iter().chain(cells).chain(error).collect::<Vec<_>>().join(" ")
    });
    lines.chain(failures).chain(decoder.remarks()).collect()
}

/// An expected line that ends with `...` gives only the start of its line.
#[track_caller]
fn assert_lines(found: &[String], expected: &[&str]) {
    let fits =
        |(line, it): (&String, &&str)| it.strip_suffix("...").map_or(line == it, |start| line.starts_with(start));
    assert!(found.len() == expected.len() && found.iter().zip(expected).all(fits), "{found:#?}\nis not {expected:#?}");
}
