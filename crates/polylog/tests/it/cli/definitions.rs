// SPDX-License-Identifier: Apache-2.0
//! `polylog definitions apply` with files that people write. `polylog/kinds.rs` carries every kind through an export.

use super::{Cli, CommandOutput};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::until;
use crate::support::stand_in::call;
use crate::support::web_client::WebClient;
use serde_json::{Value, json};

fn apply(cli: &Cli, flags: &str, mut file: Value) -> CommandOutput {
    file["polylog_definitions"] = 1.into();
    cli.run_with(&format!("definitions apply - {flags}"), &file.to_string())
}

#[test]
fn a_file_in_any_spelling_is_applied_once_and_a_mistake_changes_nothing() {
    let cli = Cli::new();
    let record = |name, field| json!({ "type": "record", "name": name, "fields": [{ "name": "f", "type": field }] });
    let references = json!([{ "name": "Z", "subject": "z", "version": 1 }]);
    let mut file = json!({
        "namespaces": [{ "name": "shop" }],
        "settings": [{ "name": "history.bytes_max", "value": "9216KiB" }],
        "topics": [{ "namespace": "shop", "name": "t", "settings": { "retention.ms": "2d", "rocketmq.perm": "4" } }],
        "queues": [{ "name": "q", "durable": true, "arguments": { "x-message-ttl": "7s", "sqs.DelaySeconds": "1" } }],
        "policies": [{ "namespace": "shop", "name": "p", "pattern": "q", "definition": { "expires": "1h" } }],
        "alert_rules": [{ "name": "deep", "series": "backlog", "threshold": 5 }],
        "schema_configs": [{ "mode": "readonly" }],
        "rocketmq_groups": [{ "namespace": "shop", "name": "g", "topics": { "t": { "is_forbidden": true } } }],
        "subjects": [
            { "name": "a", "versions": [{ "schema": format!("{:#}", record("A", "Z")), "references": references }] },
            { "name": "z", "versions": [{ "schema": format!("{:#}", record("Z", "int")) }] },
        ],
    });
    let empty = cli.run("definitions export").json();
    for (list, rows) in file.as_object().unwrap() {
        let mut wrong = file.clone();
        wrong[list][rows.as_array().unwrap().len() - 1]["colour"] = "red".into();
        apply(&cli, "", wrong).fails(1, "unknown field `colour`");
    }
    apply(&cli, "", json!({ "topic": [] })).fails(1, "unknown list");
    apply(&cli, "", json!({ "users": [{ "name": "a", "password": "b" }] })).fails(1, "file of secrets");
    apply(&cli, "", json!({ "queues": [{ "name": "a" }, { "name": "a" }] })).fails(1, "twice");
    assert!(apply(&cli, "--dry-run", file.clone()).ok().contains("create topics/t in shop\n"));
    assert_eq!(cli.run("definitions export").json(), empty);

    apply(&cli, "", file.clone()).ok();
    assert_eq!(apply(&cli, "--prune", file.clone()).ok(), "");
    assert_eq!(cli.http("GET /v1/permissions?namespace=shop")["total"], 0);
    file["queues"][0]["arguments"]["sqs.DelaySeconds"] = "2".into();
    assert_eq!(apply(&cli, "", file.clone()).ok(), "change queues/q\n  arguments.sqs.DelaySeconds: \"1\" -> \"2\"\n");
    assert_eq!(apply(&cli, "", file.clone()).ok(), "");
    file["queues"][0]["arguments"]["x-message-ttl"] = 1.into();
    apply(&cli, "--prune --yes", file).fails(1, "a declaration cannot change");
}

#[test]
fn nothing_is_deleted_or_shortened_without_prune_and_its_question() {
    let cli = Cli::new();
    cli.run_with("produce t --create", "a\nb\n").ok();
    cli.run("queue create q").ok();
    let before = cli.run("definitions export").ok();
    for (file, loss) in [
        (json!({ "topics": [{ "name": "t", "settings": { "retention.ms": "7" } }] }), "2 messages"),
        (json!({ "topics": [{ "name": "t", "settings": { "retention.ms": "1h" } }] }), "0 messages"),
        (json!({ "kafka_configs": [{ "name": "log.retention.ms", "value": "7" }] }), "up to 2 messages"),
        (json!({ "kafka_configs": [{ "name": "log.cleanup.policy", "value": "compact" }] }), "up to 2 messages"),
        (json!({ "policies": [{ "name": "p", "pattern": "q", "definition": { "max-length": 1 } }] }), "0 messages"),
        (json!({ "queues": [{ "name": "q", "arguments": { "x-retention-ms": 60_000 } }] }), "0 messages"),
        (json!({ "settings": [{ "name": "audit.bytes_max", "value": "1MiB" }] }), "0 messages"),
    ] {
        apply(&cli, "--yes", file.clone()).fails(1, "needs --prune");
        apply(&cli, "--prune", file).fails(2, &format!("Delete or shorten 1 object? This deletes {loss}."));
    }
    let file = json!({ "namespace": "/", "topics": [] });
    assert!(apply(&cli, "--yes", file.clone()).err.contains("lacks 1 object"));
    apply(&cli, "--prune", file).fails(2, "This deletes 2 messages.");
    apply(&cli, "--prune --yes", json!({ "topics": [{ "name": "no spaces" }] })).fails(1, "nothing is deleted");
    assert_eq!(cli.run("definitions export").ok(), before);
}

#[test]
fn a_default_of_the_broker_acts_on_a_topic_without_becoming_its_own_setting() {
    let cli = Cli::new();
    cli.run("topic create old").ok();
    let file = json!({ "kafka_configs": [{ "name": "log.cleanup.policy", "value": "compact" }] });
    apply(&cli, "--prune --yes", file).ok();
    cli.run("topic create new --config max.message.bytes=52428800").ok();
    for topic in ["old", "new"] {
        cli.run_with(&format!("produce {topic}"), "no key\n").fails(1, "key");
        assert!(!cli.run(&format!("topic describe {topic} --json")).ok().contains("cleanup.policy"));
    }
    assert_eq!(cli.run("definitions export").ok().matches("cleanup.policy").count(), 1);
    assert_eq!(cli.http("GET /v1/topics/new")["settings"]["batch_bytes_max"], 16 << 20);
}

#[test]
fn the_brokers_compaction_spares_the_topics_of_other_features() {
    let cli = Cli::new();
    cli.run("mqtt record a/# --to earlier").ok();
    let topics = json!([{ "name": "indexed", "indexed": true }, { "name": "dead", "sources": ["indexed"] }]);
    let configs = json!([{ "name": "log.cleanup.policy", "value": "compact" }]);
    apply(&cli, "--prune --yes", json!({ "kafka_configs": configs })).ok();
    apply(&cli, "--yes", json!({ "topics": topics })).ok();
    cli.run("mqtt record b/# --to later").ok();
    cli.http(r#"PUT /v1/topics/created {"indexed":true}"#);
    for topic in ["earlier", "later", "indexed", "dead", "created"] {
        cli.run_with(&format!("produce {topic}"), "no key\n").ok();
    }
}

#[test]
fn changes_that_are_harmless_alone_cost_no_message_together() {
    let cli = Cli::new();
    let policy = |name, pattern, length_max, priority| {
        let definition = json!({ "max-length": length_max });
        json!({ "name": name, "pattern": pattern, "definition": definition, "priority": priority })
    };
    let policies = |all: &[Value]| json!({ "policies": all });
    cli.run("queue create q").ok();
    apply(&cli, "--prune --yes", policies(&[policy("keep", "q", 9, 5)])).ok();
    assert_eq!([(); 3].map(|()| WebClient::connect(&cli.node).ask("POST /queues/q x").status), [202; 3]);
    let refusal = "sooner than shown. This deletes 2 messages.";
    apply(&cli, "", policies(&[policy("cap", ".", 1, 1), policy("keep", "other", 9, 5)])).fails(1, refusal);
    let raised = [policy("cap", ".", 1, 10), policy("keep", "q", 9, 50), policy("spare", "q", 9, 40)];
    apply(&cli, "--prune --yes", policies(&raised)).ok();
    apply(&cli, "--prune --yes", policies(&raised[..1])).fails(1, refusal);
    assert_eq!(cli.http("GET /v1/queues/q")["ready"], 3);

    cli.run("topic create t --config retention.ms=7d").ok();
    cli.run_with("produce t", "a\nb\n").ok();
    let file = json!({ "topics": [{ "name": "t" }], "kafka_configs": [{ "name": "log.retention.ms", "value": "7" }] });
    apply(&cli, "", file.clone()).fails(1, refusal);
    apply(&cli, "--prune", file).fails(2, "This deletes 2 messages.");
}

#[test]
fn the_editor_of_a_file_gains_no_password_and_no_right() {
    let cli = Cli::new();
    cli.run_with("link create out --kind mqtt --to 127.0.0.1:1 --remote-user bridge --filter x", "secret\n").ok();
    cli.http(r#"PUT /v1/users/ann {"password":"ann"}"#);
    cli.http(r#"PUT /v1/permissions/ann {"configure":"","write":".*","read":""}"#);
    cli.run("topic create cards copy").ok();
    cli.run("trigger create on --topic cards --to topic:copy").ok();
    let mut file = cli.run("definitions export").json();
    file["links"][0]["addresses"] = json!(["127.0.0.1:2"]);
    apply(&cli, "", json!({ "links": file["links"] })).fails(1, "remote_password");
    cli.run("topic delete cards --yes").ok();
    file["triggers"][0]["owner"] = "ann".into();
    apply(&cli, "", json!({ "topics": file["topics"], "triggers": file["triggers"] })).fails(1, "another owner");

    cli.run("user tag ann disabled").ok();
    let file = json!({ "namespaces": [{ "name": "/" }], "users": [], "permissions": [], "rules": [] });
    apply(&cli, "--prune --yes", file.clone()).ok();
    assert_eq!(apply(&cli, "--prune --yes", file).ok(), "");
    assert!(cli.run("rule list").ok().contains("ann"), "a denial stops the delayed messages of the deleted user");
}

#[test]
fn a_prune_spares_the_targets_of_dead_letters_and_an_export_names_a_missing_one() {
    let cli = Cli::new();
    cli.run("queue create dead dead-sqs").ok();
    cli.run("exchange create dlx --type fanout").ok();
    cli.run("exchange create rest --type fanout").ok();
    let redrive = json!({ "deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:dead-sqs", "maxReceiveCount": 2 });
    let file = json!({
        "policies": [{ "name": "p", "pattern": "^none", "definition": { "dead-letter-exchange": "dlx" } }],
        "exchanges": [{ "name": "e", "type": "direct", "arguments": { "alternate-exchange": "rest" } }],
        "queues": [
            { "name": "a", "arguments": { "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead" } },
            { "name": "b", "arguments": { "sqs.RedrivePolicy": redrive.to_string() } },
        ],
    });
    assert!(!apply(&cli, "--prune --yes", file).ok().contains("delete"));
    assert_eq!(cli.run("definitions export").err, "");
    cli.run("queue delete dead --yes").ok();
    assert!(cli.run("definitions export").err.contains(r#"queues/a refers to "dead", which does not exist"#));
}

#[test]
fn a_prune_spares_administrators_sources_and_what_clients_own() {
    let cli = Cli::new();
    let mut file = cli.run("definitions export").json();
    let topics = json!([{ "name": "errors", "sources": ["cards"] }, { "name": "app-store-changelog" }]);
    apply(&cli, "", json!({ "topics": topics })).ok();
    assert_eq!(apply(&cli, "--prune", json!({ "topics": [{ "name": "errors" }] })).ok(), "");
    assert_eq!(cli.http("GET /v1/topics/errors")["settings"]["set"], json!({ "polylog.source.cards": "true" }));
    cli.http(r#"PUT /v1/queues/reply {"auto_delete":true}"#);
    cli.http(r#"POST /v1/exchanges/amq.direct/bindings {"destination":"reply"}"#);
    MqttClient::connect(&cli.node, "id=lamp durable").ask("subscribe 1 a:1 $SYS/#:1");
    file["users"] = json!([]);
    file["permissions"] = json!([]);
    assert_eq!(apply(&cli, "--prune --yes", file).ok(), "");
    apply(&cli, "--prune --yes", json!({ "users": [{ "name": "guest" }] })).fails(1, "no longer be an administrator");
}

#[test]
fn a_readers_full_queue_refuses_no_writer_after_an_import_and_a_denial_outlasts_an_older_file() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    cli.http(r#"PUT /v1/users/ann {"password":"ann","tags":["management"]}"#);
    cli.http(r#"PUT /v1/permissions/ann {"configure":"^q","write":"^q","read":".*"}"#);
    for request in [
        r#"PUT /v1/queues/q {"arguments":{"x-max-length":1,"x-overflow":"reject-publish"}}"#,
        r##"POST /v1/exchanges/t/bindings {"destination":"q","key":"#"}"##,
    ] {
        assert_eq!(call(cli.node.http, "ann:ann", request).0, 200);
    }
    let files = ["polylog", "rabbitmq"].map(|format| cli.run(&format!("definitions export --format {format}")).ok());
    for file in &files {
        cli.run("queue delete q --yes").ok();
        cli.run_with("definitions import -", file).ok();
        assert_eq!([(); 3].map(|()| WebClient::connect(&cli.node).ask("POST /topics/t x").status), [202; 3]);
        assert_ne!(cli.http("GET /v1/queues/q")["ready"], 0);
    }
    cli.http(r#"POST /v1/rules {"user":"ann","effect":"deny","action":"read","resource":"topic","name":"t"}"#);
    until(|| cli.http("GET /v1/bindings?source=t")["total"] == 0);
    files.iter().for_each(|file| cli.run_with("definitions import -", file).fails(1, "ann"));
}

#[test]
fn a_trigger_keeps_its_dead_letters_and_its_position_while_its_topic_is_deleted() {
    let cli = Cli::new();
    let run = |lines: &str| lines.split("; ").for_each(|line| drop(cli.run_with(line, "{}\n").ok()));
    let shows = |field: &str, value: Value| until(|| cli.http("GET /v1/triggers/on")[field] == value);
    run("topic create t; queue create q; trigger create on --topic t --to queue:q");
    let file = cli.run("definitions export").json();
    run("queue delete q --yes; produce t");
    shows("dead_letters", json!(1));
    run("queue create q; trigger pause on; produce t; topic delete t --yes");
    cli.run("trigger resume on").fails(1, "polylog topic restore t");
    run("topic restore t; trigger resume on");
    shows("backlog", json!(0));
    assert_eq!(cli.http("GET /v1/queues/q")["ready"], 1);

    run("topic delete t --yes; topic restore t --as other; produce other");
    shows("state", json!("stopped"));
    apply(&cli, "", file).ok();
    run("produce t");
    shows("backlog", json!(0));
    assert_eq!(cli.http("GET /v1/queues/q")["ready"], 2);
    shows("dead_letters", json!(1));
}

#[test]
fn ten_thousand_objects_arrive_in_several_requests() {
    let cli = Cli::new();
    let rows = |count, row: fn(u32) -> Value| (0..count).map(row).collect::<Value>();
    let file = json!({
        "polylog_definitions": 1,
        "topics": rows(1_000, |n| json!({ "name": format!("t{n}") })),
        "queues": rows(4_500, |n| json!({ "name": format!("q{n}") })),
        "bindings": rows(4_500, |n| json!({ "source": "amq.direct", "destination": format!("q{n}") })),
    });
    let first =
        cli.http(&format!("POST /v1/definitions/apply {}", json!({ "definitions": file, "duration_ms_max": 0 })));
    assert_eq!(first["remaining"], 10_000 - 64);
    assert_eq!(apply(&cli, "", file.clone()).ok().lines().count(), 10_000 - 64);
    assert_eq!(apply(&cli, "--prune", file).ok(), "");
}

#[test]
fn a_confirmed_deletion_fails_if_it_costs_far_more_than_the_question_said() {
    let cli = Cli::new();
    cli.run("topic create t").ok();
    cli.run_with("produce t", "a\n").ok();
    let send = |field: &str, value: Value| {
        let file = json!({ "polylog_definitions": 1, "namespace": "/", "topics": [] });
        let body = json!({ "definitions": file, "prune": true, field: value });
        cli.http(&format!("POST /v1/definitions/apply {body}"))["changes"][0].clone()
    };
    let question = || json!({ "topics/t": send("dry_run", true.into())["loss"] });
    let seen = question();
    cli.run_with("produce t", "b\nc\n").ok();
    let refused = send("confirmed", seen);
    assert!(refused["error"].to_string().contains("This deletes 3 messages."), "{refused}");
    let done = send("confirmed", question());
    assert_eq!((&done["action"], &done["error"]), (&json!("delete"), &Value::Null));
}
