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

    cli.run("rule add eve --deny read,delete --topic pay").ok();
    cli.run("topic create pay").ok();
    cli.run("topic restore pay --as pay").fails(1, "exists");
    assert_eq!(cli.run("topic restore pay").err, "restored: pay-restored\n");
    assert_eq!(cli.run("consume pay-restored").ok(), "secret\n");
    assert_eq!(as_eve("GET /v1/topics/pay-restored/records"), 403);
    assert_eq!(as_eve("DELETE /v1/topics/pay-restored"), 403);

    cli.run("topic create open").ok();
    for (from, to) in [("open", "aside"), ("aside", "open")] {
        cli.run(&format!("topic delete {from} --yes")).ok();
        cli.run(&format!("topic restore {from} --as {to}")).ok();
    }
    assert_eq!(as_eve("GET /v1/topics/open/records"), 200, "a topic is not its own source");
}

#[test]
fn a_restore_takes_no_name_that_a_creation_would_refuse() {
    let cli = Cli::new();
    let run = |lines: &str| lines.split("; ").for_each(|line| drop(cli.run(line).ok()));
    run("queue create s --type stream; queue delete s --yes; queue create s");
    cli.run("topic restore s").fails(1, "exists");
    run("topic create a.b; topic delete a.b --yes; topic create a_b");
    assert_eq!(cli.run("topic restore a.b").err, "restored: a.b-restored\n");
    let long = "x".repeat(245);
    run(&format!("topic create {long}; topic delete {long} --yes; topic create {long}"));
    cli.run(&format!("topic restore {long}")).fails(1, "choose another name");
}

#[test]
fn a_restore_that_exhausts_the_quota_does_not_erase_its_own_source() {
    let dir = TestDir::new();
    let cli = Cli { node: Node::start_with(&dir.data(), &[("POLYLOG_RETENTION_CHECK_MS", "10ms")]), dir };
    cli.run("quota set --namespace / stored_bytes_max=20MiB").ok();
    cli.run("topic create t").ok();
    let mut client = Client::connect(cli.node.kafka);
    for _ in 0..24 {
        client.produce("t", &[&vec![0; 512 * 1024]]);
    }
    cli.run("topic trim t --before latest --yes").ok();
    // The quota lags behind the writes, so the first attempt may already succeed.
    cli.run("topic restore t");
    if !cli.kept().is_empty() {
        cli.run("quota set --namespace / stored_bytes_max=40MiB").ok();
        cli.run("topic restore t").ok();
    }
    assert_eq!(cli.http("GET /v1/topics/t-restored")["partitions"][0]["end_offset"], 24);
}

#[test]
fn a_shorter_time_of_compaction_needs_the_question() {
    let cli = Cli::new();
    cli.run("topic create t -c cleanup.policy=compact -c min.compaction.lag.ms=7d").ok();
    cli.http(r#"POST /v1/topics/t/records {"key":"k","value":"v"}"#);
    for setting in ["min.compaction.lag.ms", "delete.retention.ms"] {
        cli.run(&format!("topic alter t -c {setting}=7")).fails(2, "up to 1 message");
    }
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
