// SPDX-License-Identifier: Apache-2.0
//! The primary key of a row, from every form of a record's key.

use super::{assert_lines, declared, decode, pair, register};
use crate::rig::Running;
use schemas::Type;
use topics::Envelope;

#[test]
fn every_form_of_a_key_completes_the_row() {
    let running = Running::without_worker("keys");
    let broker = running.broker();
    let framed = |subject, schema, body: &[u8]| [&register(&broker, subject, schema), body].concat();
    let texts = [
        "7",
        r#""7""#,
        r#"{"v": 9, "id": 7}"#,
        r#"{"schema":{"type":"int64"},"payload":7}"#,
        r#"{"payload": {"id": 7}, "schema": null}"#,
    ];
    let mut keys = texts.map(Vec::from).to_vec();
    keys.push(framed("a", r#""long""#, b"\x0e"));
    keys.push(framed("b", r#"{"type": "record", "name": "K", "fields": [{"name": "id", "type": "int"}]}"#, b"\x0e"));
    keys.push(framed("c", "message K { int32 v = 1; int32 id = 2; }", b"\0\x08\x09\x10\x07"));
    for kind in [Type::Long, Type::Text, Type::Decimal { precision: 5, scale: 0 }] {
        let columns = declared(Envelope::Upsert, &[("id", kind), ("v", Type::Int)], &["id"]);
        for key in &keys {
            let records = ["null", r#"{"v": 1}"#, r#"{"v": 2, "#, r#"{"id": 8}"#].map(|value| pair(key, value));
            let rows = ["Delete 7 NULL", "Upsert 7 1", "Upsert 7 NULL ! the body is not JSON...", "Upsert 8 NULL"];
            assert_lines(&decode(&broker, &columns, "id v", &records), &rows);
            assert_lines(&decode(&broker, &columns, "", &records), &["Delete", "Upsert", "Upsert !...", "Upsert"]);
        }
    }

    let fields = [("a", Type::Text), ("b", Type::Int)];
    let cases: [(&[&str], &str, &str, &str); 15] = [
        (&["b", "a"], r#"[1,"x"]"#, "null", "Delete x 1"),
        (&["b", "a"], "[1,null]", "null", "Delete NULL 1"),
        (&["b", "a"], r#"[1,"x"]"#, r#"{"b": 2}"#, "Upsert x 2"),
        (&["b", "a"], r#"{"a":"x"}"#, "null", "Unusable NULL NULL ! the record's key does not give..."),
        (&["b", "a"], "1", "null", "Unusable..."),
        (&["a"], r"\N", "null", "Delete NULL NULL"),
        (&["a"], r"\\N", "null", r"Delete \N NULL"),
        (&["a"], "Struct{a=x}", "null", "Unusable..."),
        (&["a"], "[7]", "null", "Delete [7] NULL"),
        (&["b"], "[7]", "null", "Delete NULL 7"),
        (&["b"], "x", "null", "Unusable..."),
        (&["b"], "null", r#"{"b": 2}"#, "Upsert NULL 2"),
        (&["b"], "null", r#"{"a": "x"}"#, "Unusable x NULL ! the record has no key..."),
        (&[], "k", "null", "Delete NULL NULL"),
        (&[], "null", r#"{"b": 2}"#, "Unusable NULL 2 ! the record has no key..."),
    ];
    for (primary_key, key, value, line) in cases {
        let columns = declared(Envelope::Upsert, &fields, primary_key);
        assert_lines(&decode(&broker, &columns, "a b", &[pair(key, value)]), &[line]);
        assert_eq!(decode(&broker, &columns, "_key", &[pair(key, value)])[0][..6], line[..6]);
    }
}
