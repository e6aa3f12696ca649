// SPDX-License-Identifier: Apache-2.0
//! A wrong or misbehaving store yields a message that says what to do, and never a lost record.

use crate::support::kafka_client::{Client, fetch_request, produce_request};
use crate::support::process::{Node, TestDir, polylog, refused, serve, until};
use crate::support::s3::wire::ECHOED_TOKEN;
use crate::support::s3::{Bucket, Fault, SECRET_KEY, Server};
use kafka_protocol::messages::ProduceRequest;
use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Command, Stdio};

fn member(dir: &TestDir, env: Vec<(&str, String)>) -> Command {
    let mut command = serve(&dir.data());
    command.args(["--storage", "bucket", "--shards", "1"]).envs(env);
    command
}

/// Starts a node that logs into a file of the directory.
fn logged(dir: &TestDir, command: &mut Command) -> Node {
    Node::attach(command.stdout(Stdio::piped()).stderr(File::create(dir.path().join("log")).unwrap()).spawn().unwrap())
}

fn log(dir: &TestDir) -> String {
    fs::read_to_string(dir.path().join("log")).unwrap()
}

/// The start must fail with all the words, and even the most detailed log must hold no secret.
fn assert_refused(command: &mut Command, words: &[&str]) {
    let (code, text) = refused(&command.args(["--log-level", "trace"]).output().unwrap());
    let message = text.lines().find(|line| line.starts_with("polylog: ")).unwrap_or(&text);
    assert!(code == 1 && words.iter().all(|word| message.contains(word)), "{code}: {message}");
    assert!(!text.contains(SECRET_KEY) && !text.contains(ECHOED_TOKEN), "{text}");
}

/// Produces each value with its own request.
fn produce(node: &Node, values: &[&str]) {
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    for value in values {
        client.produce("t", &[value.as_bytes()]);
    }
}

fn records(node: &Node) -> Vec<bytes::Bytes> {
    let mut client = Client::connect(node.kafka);
    // On a slow machine, a failed read of a segment may reach the client, which retries.
    until(|| client.call(12, &fetch_request("t", 0)).responses[0].partitions[0].error_code == 0);
    client.fetch_all("t", 0)
}

fn assert_fsck(bucket: &Bucket, code: i32, words: &str) {
    let output = polylog().args(["fsck", &bucket.url()]).envs(bucket.env()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(code) && text.contains(words), "{text} {:?}", refused(&output));
}

/// The first object under the prefix that holds the text, with the text's position.
fn object_with(bucket: &Bucket, prefix: &str, text: &str) -> Option<(String, Vec<u8>, usize)> {
    bucket.keys(prefix).into_iter().find_map(|key| {
        let body = bucket.get(&key)?;
        let at = body.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((key, body, at))
    })
}

#[test]
fn wrong_credentials_and_a_missing_bucket_stop_the_start_with_advice() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let unknown_key_code = Server::sound().unwrap().unknown_key_code;
    for (variable, value, words) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", ["SignatureDoesNotMatch", "Check AWS_ACCESS_KEY_ID"]),
        ("AWS_ACCESS_KEY_ID", "stranger", [unknown_key_code, "Check AWS_ACCESS_KEY_ID"]),
        ("AWS_ACCESS_KEY_ID", "pasted\n", ["AWS_ACCESS_KEY_ID", "line breaks"]),
        ("POLYLOG_BUCKET_URL", "s3://absent/x", ["s3://absent/x", "Create the bucket"]),
    ] {
        assert_refused(member(&dir, bucket.env()).env(variable, value), &words);
    }
    let proxy = bucket.proxy();
    proxy.set(Fault::Expired);
    assert_refused(
        member(&dir, proxy.env()).env("AWS_SESSION_TOKEN", ECHOED_TOKEN),
        &["ExpiredToken", "new credentials"],
    );
    assert_eq!(bucket.keys(""), [""; 0]);
}

#[test]
fn bucket_storage_without_a_bucket_is_an_invalid_setting() {
    let (code, text) = refused(&member(&TestDir::new(), Vec::new()).output().unwrap());
    assert!(code == 2 && text.contains("--bucket"), "{text}");
}

#[test]
fn a_node_without_credentials_gives_up_on_silent_instance_metadata() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = TestDir::new();
    let address = format!("http://{}", silent.local_addr().unwrap());
    let mut command = member(&dir, Vec::new());
    command.args(["--bucket", "s3://logs", "--bucket-endpoint", &address, "--rocketmq", "127.0.0.1:0"]);
    assert_refused(command.env_clear().env("AWS_METADATA_ENDPOINT", &address), &["no credentials", "Set AWS_"]);
}

#[test]
fn credentials_that_expire_turn_the_node_red_and_delay_a_publish_until_their_renewal() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let proxy = bucket.proxy();
    let node = logged(&dir, &mut member(&dir, proxy.env()));
    produce(&node, &["before"]);
    let mut client = Client::connect(node.kafka);
    proxy.set(Fault::Expired);
    client.send(9, &produce_request("t", &[b"during"]));
    until(|| matches!(node.get("/readyz"), (503, words) if words.contains("ExpiredToken: Not today")));
    assert_eq!(object_with(&bucket, "0000/", "during"), None);

    proxy.set(Fault::None);
    assert_eq!(client.receive::<ProduceRequest>(9).unwrap().responses[0].partition_responses[0].error_code, 0);
    assert!(object_with(&bucket, "0000/", "during").is_some());
    assert_eq!(records(&node), ["before", "during"]);
    until(|| node.get("/readyz").0 == 200);
    assert!(log(&dir).contains("requests to the bucket fail") && !log(&dir).contains(ECHOED_TOKEN));

    let page: serde_json::Value = serde_json::from_str(&node.get("/v1/node").1).unwrap();
    for stat in ["requests/put", "failures", "sent_bytes", "received_bytes", "monthly_request_cents"] {
        assert!(page.pointer(&format!("/storage/bucket/{stat}")).unwrap().as_u64() > Some(0), "{stat}: {page}");
    }
    assert!(node.stat("polylog_bucket_monthly_cost_cents{part=\"requests\"}") > 0);
}

#[test]
fn a_store_that_ignores_conditions_gets_no_cluster_and_a_warning_from_a_tiered_node() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let proxy = bucket.proxy();
    proxy.set(Fault::IgnoredConditions);
    assert_refused(&mut member(&dir, proxy.env()), &["at http://127.0.0.1:", "breaks conditional puts", "tiered"]);
    assert_eq!(bucket.get("identity"), None);
    let tiered = logged(&dir, member(&dir, proxy.env()).args(["--storage", "tiered"]));
    until(|| log(&dir).contains("breaks conditional puts"));
    produce(&tiered, &["served"]);
}

#[test]
#[ignore = "`cargo xtask stores` installs Garage and runs this test"]
fn garage_is_refused() {
    let (Some(bucket), dir) = (Server::garage().map(Bucket::on), TestDir::new()) else { return };
    assert_refused(&mut member(&dir, bucket.env()), &[&bucket.endpoint(), "concurrent puts-if-absent won one key"]);
}

#[test]
fn lost_answers_and_half_bodies_lose_and_repeat_nothing() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let proxy = bucket.proxy();
    proxy.set(Fault::LostAnswers);
    let mut first = Node::from(member(&dir, proxy.env()));
    produce(&first, &["one", "two"]);
    assert!(first.stat("polylog_bucket_failures_total{kind=\"put\"}") > 0);
    assert_eq!(first.terminate(), 0);

    proxy.set(Fault::HalfBodies);
    let second = Node::from(member(&dir, proxy.env()));
    produce(&second, &["three"]);
    assert_eq!(records(&second), ["one", "two", "three"]);
    assert!(second.stat("polylog_bucket_failures_total{kind=\"get\"}") > 0);
}

#[test]
fn a_node_does_not_join_somebody_elses_cluster() {
    let (Some(bucket), dir, other) = (Bucket::new(), TestDir::new(), TestDir::new()) else { return };
    let _theirs = logged(&dir, member(&dir, bucket.env()).env("POLYLOG_CLUSTER_NAME", "payments"));
    for name in ["staging", ""] {
        assert_refused(
            member(&other, bucket.env()).env("POLYLOG_CLUSTER_NAME", name),
            &["\"payments\"", "unused prefix"],
        );
    }
    assert_eq!(bucket.keys("node/").len(), 1);
}

#[test]
fn a_lifecycle_rule_gets_a_warning_and_each_deleted_object_is_named_until_its_return() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let has_rule = bucket.expire_after_a_week();
    let mut first = logged(&dir, &mut member(&dir, bucket.env()));
    assert_eq!(log(&dir).contains("a lifecycle rule deletes"), has_rule);
    produce(&first, &["oldest", "newest"]);
    first.kill();

    let identity = bucket.get("identity").unwrap();
    bucket.delete("identity");
    assert_refused(&mut member(&dir, bucket.env()), &["`identity` was deleted", "lifecycle rule"]);
    bucket.put("identity", &identity);

    let (key, body, _) = object_with(&bucket, "0000/wal/", "oldest").unwrap();
    let complaint = format!("{key} was deleted");
    bucket.delete(&key);
    assert_fsck(&bucket, 1, &complaint);
    let log_file = File::create(dir.path().join("log")).unwrap();
    let mut second = member(&dir, bucket.env()).stdout(Stdio::null()).stderr(log_file).spawn().unwrap();
    let has_complained = std::panic::catch_unwind(|| until(|| log(&dir).contains(&complaint))).is_ok();
    second.kill().and_then(|()| second.wait()).unwrap();
    assert!(has_complained, "{}", log(&dir));

    bucket.put(&key, &body);
    let keys = bucket.keys("0000/");
    assert_fsck(&bucket, 0, "clean");
    assert_eq!(bucket.keys("0000/"), keys, "fsck claims and fences nothing");
    assert_eq!(records(&Node::from(member(&dir, bucket.env()))), ["oldest", "newest"]);
}

#[test]
fn fsck_names_a_damaged_or_deleted_segment_with_its_offsets() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let mut node = Node::from(member(&dir, bucket.env()));
    // Six such records fill more than half of the memory tail, which starts a spill.
    produce(&node, &["needle".repeat(150_000).as_str(); 6]);
    until(|| !bucket.keys("0000/ckpt/").is_empty());
    node.kill();
    assert_fsck(&bucket, 0, "clean");

    let (key, mut body, at) = object_with(&bucket, "0000/seg/", "needle").unwrap();
    body[at] ^= 1;
    bucket.put(&key, &body);
    assert_fsck(&bucket, 1, "t/0 offsets 0..1 cannot be read");
    bucket.delete(&key);
    assert_fsck(&bucket, 1, &format!("damage: {key}: "));
}
