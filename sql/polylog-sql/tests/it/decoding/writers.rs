// SPDX-License-Identifier: Apache-2.0
//! A column takes its value only from the field that it names, under the writer's schema.

use super::{assert_lines, declared, decode, inferred, pair, register};
use crate::rig::Running;
use schemas::Type;
use serde_json::{Value, json};
use topics::Envelope;

/// A record of integers. `new/old` gives a field an alias.
fn record(names: &str) -> Value {
    let field = |names: &str| {
        let names: Vec<_> = names.split('/').collect();
        json!({"name": names[0], "aliases": names[1..], "type": "int"})
    };
    json!({"type": "record", "name": "R", "fields": names.split(' ').map(field).collect::<Vec<_>>()})
}

#[test]
fn avro_goes_by_name_and_then_by_the_aliases_of_either_side() {
    let running = Running::without_worker("avro_writers");
    let broker = running.broker();
    let nested = |inner| json!({"type": "record", "name": "O", "fields": [{"name": "o", "type": inner}]});
    register(&broker, "flat-value", &record("city/place").to_string());
    register(&broker, "deep-value", &nested(record("city/place")).to_string());
    let flat = inferred(&running, "flat", &[]);
    let deep = inferred(&running, "deep", &[]);
    // The writer's first field holds 1, and its second field 2.
    let cases = [
        ("x town/city", "2"),
        ("place x", "1"),
        ("city town/city", "1"),
        ("city place", "1"),
        ("place city", "2"),
        ("town x", "NULL"),
        ("CITY x", "NULL"),
    ];
    for (number, (names, value)) in cases.into_iter().enumerate() {
        let error = if value == "NULL" { " ! the record's newer schema has no field..." } else { "" };
        for (columns, name, schema, cell) in [
            (&flat, "city", record(names), value.to_owned()),
            (&deep, "o", nested(record(names)), format!("{{city: {value}}}")),
        ] {
            let body = [register(&broker, &format!("{name}{number}"), &schema.to_string()), vec![2, 4]].concat();
            assert_lines(&decode(&broker, columns, name, &[pair("k", body)]), &[&format!("Upsert {cell}{error}")]);
        }
    }

    let columns = declared(Envelope::Append, &[("city", Type::Int)], &[]);
    let avro =
        |names: &str| [register(&broker, &names.replace(' ', "-"), &record(names).to_string()), vec![2, 4]].concat();
    let bodies =
        [avro("CITY x"), avro("city CITY"), br#"{"city": 1, "CITY": 2}"#.into(), br#"{"CITY": 2, "city": 1}"#.into()];
    assert_lines(&decode(&broker, &columns, "city", &bodies.map(|body| pair("k", body))), &["Upsert 1"; 4]);
    let lines = decode(&broker, &columns, "city", &[pair("k", avro("town x"))]);
    assert_lines(&lines, &["Upsert NULL", "some records have none...", "the schema of some records has no field city"]);
}

#[test]
fn protobuf_goes_by_name_and_by_number_only_within_one_message() {
    let running = Running::without_worker("protobuf_writers");
    let broker = running.broker();
    let file = register(&broker, "t-value", "message Item { int32 price = 1; } message Order { int32 id = 1; }");
    let records = [&b"\0\x08\x05"[..], b"\x02\x02\x08\x07"].map(|body| pair("k", [&file, body].concat()));
    let columns = inferred(&running, "t", &records);
    let lines = ["Upsert NULL ! the record's message Item has no field id", "Upsert 7"];
    assert_lines(&decode(&broker, &columns, "id", &records), &lines);
    // Each field holds its own number.
    let cases = [
        ("message Order { int32 renamed = 1; }", "Upsert 1"),
        ("message Order { int32 price = 1; int32 id = 2; }", "Upsert 2"),
        ("message Other { int32 price = 1; int32 id = 2; }", "Upsert 2"),
    ];
    for (number, (schema, line)) in cases.into_iter().enumerate() {
        let body = [&register(&broker, &format!("s{number}"), schema)[..], b"\0\x08\x01\x10\x02"].concat();
        assert_lines(&decode(&broker, &columns, "id", &[pair("k", body)]), &[line]);
    }
}
