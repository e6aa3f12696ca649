// SPDX-License-Identifier: Apache-2.0
//! Debezium's change events. Each line of `testdata` is a key and a value that Debezium 3.7.1 wrote for PostgreSQL 15,
//! mostly for the table and the modes of `conformance/sql/cdc.py`.

use super::{Pair, assert_lines, declared, decode, inferred, pair, register};
use crate::rig::Running;
use schemas::Type;
use serde_json::json;
use topics::Envelope;

const TIMES: &str = "day clock3 clock at3 at zoned";
const FIRST_TIMES: &str = "Upsert 2026-01-15 08:00:00.123 08:00:00.456 2026-01-15T08:00:00.123Z \
                           2026-01-15T08:00:00.456Z 2026-01-15T08:00:00.123456Z";
const NUMBERS: &str = "id day price free prices";
/// A snapshot, an update of a key, an update after `ALTER TABLE` has changed a scale and a unit, and `TRUNCATE`.
const CHANGES: [&str; 7] = [
    "Upsert 1 2026-01-15 19.99 1.2345000000 [1.5, -2.0]",
    "Upsert 2 1969-12-31 -0.01 -100.0000000000 []",
    "Delete 2 1969-12-31 NULL NULL NULL",
    "Delete 2 1969-12-31 NULL NULL NULL",
    "Upsert 3 1969-12-31 -0.01 -100.0000000000 []",
    "Upsert 1 2026-01-15 19.99 1.2345000000 [1.5, -2.0]",
    "at offset 0 of partition 0, the database has truncated...",
];

fn recorded(name: &str) -> Vec<Pair> {
    let text = std::fs::read_to_string(format!("{}/tests/it/decoding/testdata/{name}.tsv", env!("CARGO_MANIFEST_DIR")));
    text.unwrap().lines().map(|line| line.split_once('\t').unwrap()).map(|(key, value)| pair(key, value)).collect()
}

#[test]
fn each_event_is_read_under_its_own_schema() {
    let running = Running::without_worker("debezium");
    let broker = running.broker();
    let changes = recorded("changes");
    let columns = inferred(&running, "kinds", &changes[..4]);
    assert_eq!((columns.envelope, columns.primary_key.join(" ").as_str()), (Envelope::Debezium, "id day"));
    assert_lines(&decode(&broker, &columns, NUMBERS, &changes), &CHANGES);
    let same_row = [&changes[..1], &changes[5..6], &recorded("modes")].concat();
    assert_lines(&decode(&broker, &columns, TIMES, &same_row), &[FIRST_TIMES; 5]);
    assert_lines(&decode(&broker, &columns, NUMBERS, &same_row), &[CHANGES[0]; 5]);
    let early = "Upsert 00:00:01 1970-01-01T00:00:01Z 1969-12-31T23:59:59Z";
    assert_lines(&decode(&broker, &columns, "clock at3 at", &changes[1..2]), &[early]);

    let bare = recorded("without-schemas");
    assert_eq!(inferred(&running, "bare", &bare).primary_key, columns.primary_key);
    let scales = ["price holds decimals without a scale...", "prices[] holds decimals without a scale..."];
    assert_lines(&decode(&broker, &columns, NUMBERS, &bare[..5]), &[&CHANGES[..5], &scales].concat());
    let units = [FIRST_TIMES, "clock3 holds numbers, whose unit...", "clock holds...", "at3 holds...", "at holds..."];
    assert_lines(&decode(&broker, &columns, TIMES, &bare[..1]), &units);

    // No damage may upset the rows around a record.
    for (key, value) in [&bare[0], &bare[2]].map(|(key, value)| (key.clone().unwrap(), value.clone().unwrap())) {
        let without = |bytes: &[u8], at: usize| [&bytes[..at % bytes.len()], &bytes[at % bytes.len() + 1..]].concat();
        let mut records: Vec<_> = (0..value.len()).map(|at| pair(without(&key, at), without(&value, at))).collect();
        records.push(changes[0].clone());
        assert_eq!(decode(&broker, &columns, NUMBERS, &records)[value.len()], CHANGES[0]);
    }
}

#[test]
fn placeholders_are_errors_and_infinity_has_a_remark() {
    let running = Running::without_worker("debezium_toast");
    let broker = running.broker();
    let records = recorded("toast-and-infinity");
    let columns = inferred(&running, "big", &records);
    assert_lines(&decode(&broker, &columns, "id n", &records[..1]), &["Upsert 1 2"]);
    for name in ["t", "b", "j", "ts", "ns", "us", "days"] {
        let lines = decode(&broker, &columns, name, &records[..1]);
        assert!(lines[0].contains("NULL") && lines[0].ends_with("REPLICA IDENTITY FULL"), "{name}: {lines:?}");
    }
    for name in ["d", "at", "at3", "z"] {
        let lines = ["Upsert 9999-12-31...", "Upsert 0001-01-01...", &format!("{name} holds infinity...")];
        assert_lines(&decode(&broker, &columns, name, &records), &lines);
    }
}

#[test]
fn events_without_keys_need_a_declared_key() {
    let running = Running::without_worker("debezium_keyless");
    let columns =
        declared(Envelope::Debezium, &[("id", Type::Int), ("d", Type::Decimal { precision: 9, scale: 1 })], &["id"]);
    let cases = [
        (r#"{"op": "c", "after": {"id": 1, "d": "1.5"}}"#, "Upsert 1 1.5"),
        (r#"{"op": "c", "after": {"id": 1, "d": "1234"}}"#, r#"Upsert 1 NULL ! d: "1234" does not fit..."#),
        (r#"{"op": "u", "before": {"id": 1, "d": 1}, "after": {"id": 1, "d": 1234}}"#, "Upsert 1 1234.0"),
        (r#"{"op": "u", "before": {"id": 1}, "after": {"id": 2}}"#, "Unusable 2 NULL ! the update changes..."),
        (r#"{"op": "d", "before": {"id": 1, "d": 1}}"#, "Delete 1 NULL"),
        (r#"{"op": "d"}"#, "Unusable..."),
        (r#"{"id": 1}"#, "Unusable..."),
    ];
    let records = cases.map(|(value, _)| pair("null", value));
    assert_lines(&decode(&running.broker(), &columns, "id d", &records), &cases.map(|(_, line)| line));
    assert_eq!(inferred(&running, "t", &records).envelope, Envelope::Append);
}

#[test]
fn avro_names_its_logical_types_in_attributes() {
    let running = Running::without_worker("debezium_avro");
    let broker = running.broker();
    let id = json!({"name": "id", "type": "int", "default": 0});
    let free = json!({
        "type": "record", "name": "io.debezium.data.VariableScaleDecimal",
        "connect.name": "io.debezium.data.VariableScaleDecimal",
        "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}],
    });
    let price = json!({
        "type": "bytes", "logicalType": "decimal", "precision": 64, "scale": 2,
        "connect.name": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"},
    });
    let row = json!({"type": "record", "name": "Value", "fields": [
        id,
        {"name": "at", "type": ["null", {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}]},
        {"name": "price", "type": price},
        {"name": "free", "type": free},
    ]});
    let event = json!({"type": "record", "name": "Envelope", "namespace": "shop.t", "fields": [
        {"name": "before", "type": ["null", row]},
        {"name": "after", "type": ["null", "Value"]},
        {"name": "op", "type": "string"},
    ]});
    let key = json!({"type": "record", "name": "Key", "fields": [id]});
    let key = [register(&broker, "t-key", &key.to_string()), vec![14]].concat();
    let event = register(&broker, "t-value", &event.to_string());
    let row: &[u8] = b"\x02\x0e\x02\x0a\x04\x07\xcf\x02\x02\x0f";
    let values = [[&event[..], b"\0", row, b"\x02c"].concat(), [&event[..], row, b"\0\x02d"].concat(), b"null".into()];
    let records = values.map(|value| pair(&key, value));
    let columns = inferred(&running, "t", &records);
    let deleted = "Delete 7 NULL NULL NULL";
    let lines = ["Upsert 7 1970-01-01T00:00:00.000005Z 19.99 1.5000000000", deleted, deleted];
    assert_lines(&decode(&broker, &columns, "id at price free", &records), &lines);
}
