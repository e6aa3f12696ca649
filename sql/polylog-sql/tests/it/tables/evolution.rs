// SPDX-License-Identifier: Apache-2.0
//! A table's columns follow its topic, and every query still equals the log.

use super::*;
use ::tables::{Reach, TableError};

/// Registers an Avro record with these fields, and returns the prefix of its bodies.
fn register(lake: &Lake, fields: Value) -> Vec<u8> {
    let schema = json!({ "type": "record", "name": "R", "fields": fields }).to_string();
    let answer = lake.send("POST", "/registry/subjects/t-value/versions", json!({ "schema": schema }));
    [&[0][..], &(answer["id"].as_u64().unwrap() as u32).to_be_bytes()].concat()
}

fn id_of(keeper: &Keeper, name: &str) -> Option<i32> {
    keeper.table().metadata.current_schema().field_id_by_name(name)
}

#[test]
fn json_fields_become_columns_and_no_stray_record_changes_a_type() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    lake.write(&[r#"{"a": 1, "at": {"x": 1}, "list": [{"p": 1}]}"#, r#"{"a": 2}"#]);
    catch_up(&mut keeper);
    let first_id = id_of(&keeper, "a");
    lake.write(&[
        r#"{"a": 3, "b": true, "at": {"y": "z"}, "list": [{"q": 2}], "A": 4, "_file": 5, "at.x": 6, "_offset": 7}"#,
    ]);
    catch_up(&mut keeper);
    assert_eq!(id_of(&keeper, "a"), first_id);
    assert_eq!(stored(&keeper, "b"), ["NULL", "NULL", "true"]);
    assert!(["at.y", "list.q", "value_offset"].iter().all(|name| id_of(&keeper, name).is_some()));
    assert_eq!((id_of(&keeper, "A"), id_of(&keeper, "_file")), (None, None));
    let all = [
        ("*", "true"),
        ("a", "a > 1"),
        ("b, _offset", "_partition = 0"),
        ("\"A\", _file", "true"),
        ("at, list", "true"),
    ];
    lake.assert_like_the_log(&all);

    // Iceberg cannot promote an integer to a float, so the older files get the column anew.
    lake.write(&[r#"{"a": 4.5}"#]);
    catch_up(&mut keeper);
    assert_ne!(id_of(&keeper, "a"), first_id);
    assert_eq!(stored(&keeper, "a"), ["1.0", "2.0", "3.0", "4.5"]);
    lake.assert_like_the_log(&all);

    lake.write(&[r#"{"a": "broken", "b": false}"#, "{"]);
    catch_up(&mut keeper);
    keeper.merge(Reach::All { today: 20_001 }).unwrap();
    assert_eq!(stored(&keeper, "a"), ["1.0", "2.0", "3.0", "4.5", "NULL", "NULL"]);
    assert!(stored(&keeper, "_value").contains(&"{".to_owned()));
    assert_eq!((keeper.status().bad_records, keeper.status().records_out), (2, 6));
    lake.assert_like_the_log(&[("*", "true"), ("a", "true"), ("b", "true"), ("_offset", "_error IS NOT NULL")]);
}

#[test]
fn a_rewrite_keeps_every_byte_of_keys_bodies_and_headers() {
    let lake = Lake::new();
    let bytes = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
    let headers = vec![("h".into(), bytes(b"\xff")), ("h".into(), None), ("subject".into(), bytes(b"\\x00"))];
    lake.write(&[r#"{"a": 1}"#]);
    let odd = [
        NewRecord { key: bytes(b"\\x41"), ..record(b"\\x7b7d") },
        NewRecord { key: bytes(b"\xfe\x00"), headers, ..record(b"\xff{") },
        NewRecord { key: bytes(b""), value: None, ..record(b"") },
        record(b""),
    ];
    lake.write_to(1, odd);
    let mut keeper = lake.open();
    catch_up(&mut keeper);
    let before = ["_key", "_value", "_headers", "_subject", "_envelope"].map(|name| stored(&keeper, name));
    let first_files = files(&keeper);
    lake.write(&[r#"{"a": 1.5}"#]);
    catch_up(&mut keeper);
    assert!(files(&keeper).iter().all(|file| !first_files.contains(file)));
    let after = stored(&keeper, "_envelope");
    assert!(before[4].iter().all(|envelope| after.contains(envelope)));
    lake.assert_like_the_log(&[("*", "true"), ("_key, _value, _headers, _subject", "true")]);
}

#[test]
fn the_registry_adds_renames_and_promotes_columns_and_a_contradiction_fails_the_job() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    let write = |prefix: &[u8], body: &[u8]| lake.write_to(0, [record(&[prefix, body].concat())]);
    let first = register(&lake, json!([{ "name": "n", "type": "int" }, { "name": "old", "type": "string" }]));
    write(&first, b"\x02\x02a");
    catch_up(&mut keeper);
    let ids = (id_of(&keeper, "n"), id_of(&keeper, "old"));

    let renamed = json!({ "name": "new", "type": "string", "aliases": ["old"] });
    let added = json!({ "name": "unit", "type": "string", "default": "kg" });
    let second = register(&lake, json!([{ "name": "n", "type": "long" }, renamed, added]));
    write(&second, b"\x04\x02b\x02g");
    write(&second, b"\x04");
    catch_up(&mut keeper);
    assert_eq!((id_of(&keeper, "n"), id_of(&keeper, "new")), ids);
    assert_eq!(stored(&keeper, "new"), ["NULL", "a", "b"]);
    assert_eq!(keeper.status().bad_records, 1);
    lake.assert_like_the_log(&[("*", "true"), ("n", "n = 1"), ("unit", "true")]);
    lake.trim();
    assert_eq!(lake.query("SELECT n, new, unit FROM t WHERE _error IS NULL ORDER BY n"), ["1|a|kg", "2|b|g"]);

    lake.send("PUT", "/registry/config/t-value", json!({ "compatibility": "NONE" }));
    write(&register(&lake, json!([{ "name": "n", "type": "boolean" }])), b"\x01");
    read_all(&mut keeper);
    let Err(TableError::Lasting(why)) = keeper.commit() else { panic!("the job does not fail") };
    assert!(why.contains(r#""n" has changed from long to boolean"#), "{why}");
    assert_eq!(lake.open().status().lag, 1);
}

#[test]
fn a_record_without_fields_gains_its_first_field() {
    let lake = Lake::new();
    let mut keeper = lake.open();
    let write = |inner: Value, body: &[u8]| {
        let marker = json!({ "name": "marker", "type": { "type": "record", "name": "Marker", "fields": inner } });
        let prefix = register(&lake, json!([{ "name": "n", "type": "int" }, marker]));
        lake.write_to(0, [record(&[&prefix[..], body].concat())]);
    };
    write(json!([]), b"\x02");
    catch_up(&mut keeper);
    write(json!([{ "name": "why", "type": "string", "default": "" }]), b"\x04\x02w");
    catch_up(&mut keeper);
    assert!(id_of(&keeper, "marker.why").is_some());
    assert_eq!(stored(&keeper, "n"), ["1", "2"]);
    lake.assert_like_the_log(&[("*", "true")]);
}
