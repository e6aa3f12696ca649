// SPDX-License-Identifier: Apache-2.0
//! `polylog topic restore`: a deletion or an operator's trim can be undone.

use super::Cli;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, serve, until};
use crate::support::s3::Bucket;
use crate::support::stand_in::call;
use kafka_protocol::messages::{DeleteTopicsRequest, TopicName};
use serde_json::{Value, json};

impl Cli {
    /// Each kept topic as `name reason records`.
    fn kept(&self) -> Vec<String> {
        let line = |row: &Value| format!("{} {} {}", row["name"], row["reason"], row["records"]).replace('"', "");
        self.http("GET /v1/kept-topics")["kept_topics"].as_array().unwrap().iter().map(line).collect()
    }

    fn offsets(&self, topic: &str) -> Value {
        let topic = self.http(&format!("GET /v1/topics/{topic}"));
        topic["partitions"].as_array().unwrap().iter().map(|it| json!([it["start_offset"], it["end_offset"]])).collect()
    }
}

#[test]
fn a_deletion_and_a_trim_are_undone_after_a_kill_on_a_disk() {
    undo_after_restarts("local", &[]);
}

#[test]
fn a_deletion_and_a_trim_are_undone_after_a_restart_in_a_bucket() {
    for storage in ["tiered", "bucket"] {
        let Some(bucket) = Bucket::new() else { return };
        undo_after_restarts(storage, &bucket.env());
    }
}

fn undo_after_restarts(storage: &str, env: &[(&str, String)]) {
    let start = |dir: &TestDir| {
        let mut command = serve(&dir.data());
        command.args(["--storage", storage, "--shards", "2"]).envs(env.iter().cloned());
        Node::from(command)
    };
    let dir = TestDir::new();
    let mut cli = Cli { node: start(&dir), dir };
    cli.run("topic create t cut --partitions 2 -c retention.ms=-1").ok();
    let mut client = Client::connect(cli.node.kafka);
    let abort = client.open_transaction("pay", "cut", &[b"aborted"]).with_committed(false);
    assert_eq!(client.call(5, &abort).error_code, 0);
    for (topic, partition) in [("t", 0), ("t", 1), ("cut", 0), ("cut", 1)] {
        client.produce_to(topic, partition, &[b"a", b"b", b"c"]);
    }
    for protocol in ["kafka", "rocketmq"] {
        cli.run(&format!("group reset {protocol} --protocol {protocol} --topic t --to-offset 2 --execute")).ok();
    }
    cli.run("topic trim cut --before -1 --yes").ok();
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![TopicName("t".into())]).with_timeout_ms(60_000);
    assert_eq!(client.call(5, &delete).responses[0].error_code, 0);
    assert_eq!(cli.topics(), ["cut"]);
    // The first start replays the log, and the second loads a checkpoint.
    if storage == "local" {
        cli.node.kill();
        cli.node = start(&cli.dir);
    }
    assert_eq!(cli.node.terminate(), 0);
    cli.node = start(&cli.dir);

    assert_eq!(cli.kept(), ["cut trimmed 6", "t deleted 6"], "{storage}");
    assert_eq!(cli.run("topic restore t").err, "restored: t\n");
    assert_eq!(cli.offsets("t"), json!([[0, 3], [0, 3]]));
    for group in ["kafka", "rocketmq"] {
        assert_eq!(cli.http(&format!("GET /v1/groups/{group}"))["lag_total"], 2, "{storage} {group}");
    }
    assert_eq!(cli.run("topic restore cut").err, "restored: cut-restored\n");
    assert_eq!([cli.offsets("cut-restored"), cli.offsets("cut")], [json!([[0, 4], [0, 2]]), json!([[4, 5], [2, 3]])]);
    assert_eq!(cli.run("consume cut-restored").ok(), "a\nb\na\nb\n");
    let mut client = Client::connect(cli.node.kafka);
    assert_eq!(["t", "cut-restored"].map(|topic| client.produce(topic, &[b"d"])), [3, 4]);
    assert!(cli.kept().is_empty());
}

#[test]
fn only_an_administrator_restores_and_a_new_name_keeps_the_denials() {
    let cli = Cli::new();
    cli.http(r#"PUT /v1/users/eve {"password":"eve","tags":["management"]}"#);
    cli.http(r#"PUT /v1/permissions/eve {"configure":".*","write":".*","read":".*"}"#);
    let as_eve = |request: &str| call(cli.node.http, "eve:eve", request).0;
    cli.run_with("produce pay --create", "secret\n").ok();
    assert_eq!(as_eve("DELETE /v1/topics/pay"), 204);
    let id = cli.run("topic restore --json").json()["kept_topics"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(as_eve(&format!("POST /v1/kept-topics/{id}/restore {{}}")), 403);
    assert_eq!(as_eve(&format!("DELETE /v1/kept-topics/{id}")), 403);

    cli.run("rule add eve --deny read --topic pay").ok();
    cli.run("topic create pay").ok();
    cli.run("topic restore pay --as pay").fails(1, "exists");
    assert_eq!(cli.run("topic restore pay").err, "restored: pay-restored\n");
    assert_eq!(cli.run("consume pay-restored").ok(), "secret\n");
    assert_eq!(as_eve("GET /v1/topics/pay-restored/records"), 403);
}

#[test]
fn a_kept_topic_counts_against_the_quotas_and_gives_way() {
    let dir = TestDir::new();
    let cli = Cli { node: Node::start_with(&dir.data(), &[("POLYLOG_RETENTION_CHECK_MS", "50ms")]), dir };
    cli.run("quota set --namespace / stored_bytes_max=100KiB declared_bytes_max=100KiB").ok();
    cli.run("topic create old new").ok();
    let mut client = Client::connect(cli.node.kafka);
    client.produce("old", &[&[0; 60_000]]);
    cli.run("topic delete old --yes").ok();
    assert_eq!(cli.kept(), ["old deleted 1"]);
    for _ in 0..9 {
        client.produce("new", &[&[0; 8_000]]);
    }
    assert!(cli.kept().is_empty());

    cli.run("topic create wide --partitions 70").ok();
    cli.run("topic delete wide --yes").ok();
    assert_eq!(cli.kept(), ["wide deleted 0"]);
    cli.run("topic create wide --partitions 70").ok();
    until(|| cli.kept().is_empty());
}

#[test]
fn a_stream_is_kept_until_its_discard_but_nothing_with_a_time_of_0_or_an_older_format() {
    let of_stream = ["s deleted 0", "t trimmed 1"];
    for (env, kept) in [
        (&[][..], &of_stream[..]),
        (&[("POLYLOG_RETENTION_RECOVERABLE_MS", "0")], &[]),
        (&[("POLYLOG_UPGRADE_ACT_AS_PREVIOUS", "true")], &[]),
    ] {
        let dir = TestDir::new();
        let cli = Cli { node: Node::start_with(&dir.data(), env), dir };
        cli.run_with("produce t --create", "a\n").ok();
        for line in ["topic trim t --before latest --yes", "queue create s --type stream", "queue delete s --yes"] {
            cli.run(line).ok();
        }
        assert_eq!(cli.kept(), kept);
        kept.iter().for_each(|line| drop(cli.run(&format!("topic discard {} --yes", &line[..1])).ok()));
        assert!(cli.kept().is_empty());
    }
}
