// SPDX-License-Identifier: Apache-2.0
//! `polylog schema`, and the commands that decode messages by their schemas.

use super::Cli;
use model::base64;
use serde_json::json;

const FIRST: &str = r#"{"type":"record","name":"Order","fields":[{"name":"cents","type":"long"}]}"#;

fn with_field(field: &str) -> String {
    FIRST.replace("}]}", &format!("}},{field}]}}"))
}

#[test]
fn a_subject_evolves_and_an_incompatible_schema_fails_the_check() {
    let cli = Cli::new();
    assert!(cli.run_with("schema add orders-value -", FIRST).err.contains("registered: orders-value, version 1, id 1"));
    assert!(cli.run_with("schema add orders-value -", FIRST).err.contains("exists"));
    let breaking = with_field(r#"{"name":"note","type":"string"}"#);
    let checked = cli.run_with("schema check orders-value -", &breaking);
    checked.fails(1, "incompatible");
    assert!(checked.out.contains("cannot read version 1"), "{checked:?}");
    cli.run_with("schema add orders-value -", &breaking).fails(1, "note");
    cli.run_with("schema add orders-value -", "{").fails(1, "Invalid AVRO schema");
    cli.run_with("schema add readings-value -", r#"{"type":"object"}"#).fails(1, "--format json");
    assert!(cli.run("schema config orders-value --compatibility forward").ok().contains("FORWARD"));
    cli.run_with("schema add orders-value -", &breaking).ok();
    let diff = cli.run("schema diff orders-value").ok();
    assert!(diff.lines().any(|line| line.starts_with('+') && line.contains("note")), "{diff}");
    assert!(diff.contains("version 2 cannot read") && diff.contains("version 1 reads"), "{diff}");
    assert_eq!(cli.run("schema show orders-value 1 --raw").json(), FIRST.parse::<serde_json::Value>().unwrap());
    assert_eq!(cli.run("schema show --id 2 --json").json()["format"], "AVRO");
    cli.run("schema show order-value").fails(3, "orders-value");
    cli.run("schema show x").fails(3, "polylog schema list");
    cli.run("schema delete orders-value --permanent").fails(1, "soft delete");
    cli.run("schema delete orders-value").ok();
    assert_eq!(cli.run("schema list --json").json(), json!({ "subjects": [] }));
    assert!(cli.run("schema list --deleted").ok().contains("orders-value"));
    cli.run("schema delete orders-value --permanent").ok();
    cli.run("schema show --id 1").fails(3, "");
}

#[test]
fn records_and_queued_messages_appear_as_their_schema_reads_them() {
    let cli = Cli::new();
    cli.run_with("schema add orders-value -", FIRST).ok();
    cli.run("topic create orders").ok();
    cli.run("queue create jobs").ok();
    cli.run("binding create orders jobs --routing-key #").ok();
    // 21 cents, 450 cents, a body that ends too early, and an unknown id.
    let bodies: [&[u8]; 4] = [b"\0\0\0\0\x01\x2a", b"\0\0\0\0\x01\x84\x07", b"\0\0\0\0\x01\x84", b"\0\0\0\0\x09x"];
    let lines = bodies.map(|body| json!({ "value_base64": base64::write(body) }).to_string() + "\n");
    cli.run_with("produce orders --input json", &lines.concat()).ok();
    let consumed = cli.run("consume orders --decode --json");
    assert!(consumed.err.contains("offset 2 does not fit"), "{consumed:?}");
    let values: Vec<_> = consumed.json_lines().into_iter().map(|line| line["value"].clone()).collect();
    assert_eq!(values, [json!(r#"{"cents":21}"#), json!(r#"{"cents":450}"#), json!(null), json!("\0\0\0\0\tx")]);
    for source in ["--topic orders", "--queue jobs"] {
        let found = cli.run(&format!("message find {source} $.cents:450")).ok();
        assert!(found.lines().count() == 1 && found.ends_with("{\"cents\":450}\n"), "{found}");
    }
    assert!(cli.run("message tail --topic orders --last 4 -n 1").ok().ends_with("{\"cents\":21}\n"));
    assert!(cli.run("message show --topic orders 1").ok().contains("\"cents\": 450"));
    assert!(cli.run("message show --topic orders 2").ok().contains("does not fit"));
    let taken = rig::http::fetch(Some(cli.node.http), "POST /v1/queues/jobs/take", "{}").unwrap();
    for answer in [taken, cli.node.get("/v1/topics/orders/records").1] {
        assert!(answer.contains(r#""json":"{\"cents\":21}""#), "{answer}");
    }
}

#[test]
fn a_compressed_body_is_inflated_first_with_or_without_a_schema() {
    let cli = Cli::new();
    cli.run_with("schema add orders-value -", FIRST).ok();
    let lines = [&b"\0\0\0\0\x01\x2a"[..], br#"{"cents":21}"#].map(|body| {
        let body = model::compression::compress(model::compression::Compression::Zstd, body).unwrap();
        json!({ "value_base64": base64::write(&body) }).to_string() + "\n"
    });
    cli.run_with("produce orders --create --input json --header content-encoding=zstd", &lines.concat()).ok();
    for command in ["consume orders --decode", "message find --topic orders $.cents:21"] {
        assert_eq!(cli.run(command).ok().matches("{\"cents\":21}\n").count(), 2, "{command}");
    }
}
