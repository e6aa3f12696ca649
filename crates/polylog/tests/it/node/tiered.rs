// SPDX-License-Identifier: Apache-2.0
//! Tiered storage against a real S3 server: eviction, outages, restores, and changes of the storage mode.

use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::{Client, FETCH_VERSION, fetch_request};
use crate::support::process::{Node, TestDir, polylog, refused, run, serve, until};
use crate::support::s3::{Bucket, Fault};
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

const TOPIC: &str = "t";
const KAFKA_STORAGE_ERROR: i16 = 56;

/// About 9 MiB of this budget remain for segments.
fn tiered(data: &Path, env: Vec<(&str, String)>) -> Command {
    let mut command = serve(data);
    command.args(["--storage", "tiered"]).envs(env).envs([
        ("POLYLOG_MEMORY_TAIL_BYTES_MAX", "4MiB"),
        ("POLYLOG_TIER_LOCAL_BYTES_MAX", "32MiB"),
        ("POLYLOG_TIER_COPY_AGE_MAX", "1s"),
        ("POLYLOG_RETENTION_CHECK_MS", "100ms"),
    ]);
    command
}

fn record(number: u8) -> Vec<u8> {
    vec![number; 480 * 1024]
}

fn produce(node: &Node, numbers: Range<u8>) {
    let mut client = Client::connect(node.kafka);
    client.make_topic(TOPIC);
    numbers.for_each(|number| assert_eq!(client.produce(TOPIC, &[&record(number)]), i64::from(number)));
}

#[track_caller]
fn assert_has(node: &Node, count: u8) {
    let found = Client::connect(node.kafka).fetch_all(TOPIC, 0);
    assert!(found.into_iter().eq((0..count).map(record)), "the topic lacks the records 0..{count}");
}

fn restore(bucket: &Bucket, data: &Path, flags: &[&str]) -> Result<serde_json::Value, (i32, String)> {
    let mut command = polylog();
    command.args(["restore", &bucket.url(), "--json", "--data-dir"]).arg(data).args(flags).envs(bucket.env());
    let output = command.output().unwrap();
    if output.status.success() { Ok(serde_json::from_slice(&output.stdout).unwrap()) } else { Err(refused(&output)) }
}

/// Asserts that a node ends with these words. Behind a slow store, the node may serve for a moment first.
#[track_caller]
fn assert_refused(mut command: Command, words: &str) {
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    until(|| child.try_wait().unwrap().is_some());
    let log: String = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap).collect();
    assert!(!child.wait().unwrap().success() && log.contains(words), "{log}");
}

fn tool(arguments: &[&str]) -> (i32, String) {
    let output = run(arguments);
    (refused(&output).0, String::from_utf8(output.stdout).unwrap())
}

#[test]
fn old_records_leave_the_disk_and_a_start_needs_no_bucket() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let proxy = bucket.proxy();
    let data = dir.data();
    let first = dir.data().join("seg/00/00000001-00000001");
    let mut node = Node::from(tiered(&data, bucket.env()));
    produce(&node, 0..30);
    until(|| !first.exists());
    node.kill();

    let (code, text) = tool(&["fsck", data.to_str().unwrap()]);
    assert!(code == 0 && text.contains("only in the bucket"), "{text}");
    let (code, text) = tool(&["inspect", first.with_extension("stub").to_str().unwrap()]);
    assert!(code == 0 && text.contains("0000/seg/00000001-00000001"), "{text}");
    let (code, text) = tool(&["salvage", data.to_str().unwrap(), "--out", dir.path().join("new").to_str().unwrap()]);
    assert!(code == 1 && text.contains("download 0000/seg/00000001-00000001"), "{text}");

    proxy.set(Fault::Away);
    let node = Node::from(tiered(&data, proxy.env()));
    produce(&node, 30..55);
    let fetched = Client::connect(node.kafka).call(FETCH_VERSION, &fetch_request(TOPIC, 0));
    assert_eq!(fetched.responses[0].partitions[0].error_code, KAFKA_STORAGE_ERROR);
    until(|| node.stat("polylog_tier_local_bytes") > 10 << 20);
    proxy.set(Fault::None);
    until(|| node.stat("polylog_tier_local_bytes") < 10 << 20);
    assert_has(&node, 55);
}

#[test]
fn the_bucket_alone_restores_a_quiet_node_that_was_killed() {
    let Some(bucket) = Bucket::new() else { return };
    let old = TestDir::new();
    let new = TestDir::new();
    let on_two_shards = |dir: &TestDir| {
        let mut command = tiered(&dir.data(), bucket.env());
        command.args(["--shards", "2"]).env("POLYLOG_TIER_LOCAL_BYTES_MAX", "64MiB");
        command
    };
    assert!(restore(&bucket, &new.data(), &[]).unwrap_err().1.contains("no backup"));
    let mut node = Node::from(on_two_shards(&old));
    produce(&node, 0..6);
    let mut amqp = AmqpClient::connect(node.amqp());
    amqp.declare("q");
    amqp.publish("q", b"unspilled");
    let acknowledged_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let is_covered = |report: serde_json::Value| report["complete_until_ms"].as_u64().unwrap() > acknowledged_ms;
    until(|| restore(&bucket, &TestDir::new().data(), &[]).is_ok_and(is_covered));
    // A killed node's last claim can still land, which would outdate the restored directory.
    node.kill();
    let claim = std::fs::read(old.data().join("tier")).unwrap();
    bucket.put(&format!("tier/claim/{:016x}", u64::from_le_bytes(claim[20..28].try_into().unwrap())), &claim);

    restore(&bucket, &new.data(), &[]).unwrap();
    assert!(restore(&bucket, &new.data(), &[]).unwrap_err().1.contains("not empty"));
    let [old_key, new_key] = [&old, &new].map(|dir| std::fs::read(dir.data().join("master.key")).unwrap());
    assert_eq!(old_key, new_key);
    let mut node = Node::from(on_two_shards(&new));
    produce(&node, 6..7);
    assert_has(&node, 7);
    assert_eq!(AmqpClient::connect(node.amqp()).get("q").unwrap().1, "unspilled");
    assert_eq!(node.terminate(), 0);
    assert_refused(on_two_shards(&old), "this copy is outdated");
}

#[test]
fn a_restore_keeps_committed_aborted_and_open_transactions_apart() {
    let Some(bucket) = Bucket::new() else { return };
    let old = TestDir::new();
    let new = TestDir::new();
    let mut node = Node::from(tiered(&old.data(), bucket.env()));
    let mut client = Client::connect(node.kafka);
    client.make_topic(TOPIC);
    for (value, commits) in [("committed", true), ("aborted", false)] {
        let end = client.open_transaction(value, TOPIC, &[value.as_bytes()]).with_committed(commits);
        assert_eq!(client.call(5, &end).error_code, 0);
    }
    let commit = client.open_transaction("open", TOPIC, &[b"open"]);
    client.produce(TOPIC, &[b"behind"]);
    assert_eq!(node.terminate(), 0);

    restore(&bucket, &new.data(), &[]).unwrap();
    let node = Node::from(tiered(&new.data(), bucket.env()));
    let committed = || {
        let mut consume = polylog();
        consume.args(["consume", TOPIC]).env("POLYLOG_SERVER", node.kafka.to_string());
        consume.env("POLYLOG_API", node.http.to_string());
        String::from_utf8(consume.output().unwrap().stdout).unwrap()
    };
    assert_eq!(committed(), "committed\n");
    assert_eq!(Client::connect(node.kafka).call(5, &commit).error_code, 0);
    assert_eq!(committed(), "committed\nopen\nbehind\n");
}

#[test]
fn records_move_from_local_to_tiered_storage_and_from_there_back_or_on_to_a_cluster() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let detached = TestDir::new();
    let member = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_TAIL_BYTES_MAX", "4MiB")]);
    let mut count = 0;
    while node.stat("polylog_lent_slots") == 0 {
        produce(&node, count..count + 2);
        count += 2;
    }
    node.kill();
    let mut node = Node::from(tiered(&dir.data(), bucket.env()));
    produce(&node, count..count + 1);
    assert_eq!(node.terminate(), 0);

    restore(&bucket, &detached.data(), &["--detach"]).unwrap();
    assert_has(&Node::start(&detached.data()), count + 1);

    let mut command = serve(&member.data());
    command.args(["--storage", "bucket"]).envs(bucket.env());
    let node = Node::from(command);
    assert_has(&node, count + 1);
    assert_refused(tiered(&dir.data(), bucket.env()), "own the bucket");
}

#[test]
fn records_from_a_run_without_the_bucket_keep_the_directory_from_joining_a_cluster() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let proxy = bucket.proxy();
    let member = || {
        let mut command = serve(&dir.data());
        command.args(["--storage", "bucket"]).envs(bucket.env());
        command
    };
    assert_eq!(Node::from(tiered(&dir.data(), bucket.env())).terminate(), 0);
    proxy.set(Fault::Expired);
    let mut node = Node::from(tiered(&dir.data(), proxy.env()));
    produce(&node, 0..1);
    assert_eq!(node.terminate(), 75, "the bucket lacks a record");
    assert_refused(member(), "did not complete the bucket");

    assert_eq!(Node::from(tiered(&dir.data(), bucket.env())).terminate(), 0);
    assert_has(&Node::from(member()), 1);
}

#[test]
fn a_wrong_pair_of_directory_and_bucket_is_refused_with_advice() {
    let Some((bucket, other)) = Bucket::new().zip(Bucket::new()) else { return };
    let dir = TestDir::new();
    assert_eq!(Node::from(tiered(&dir.data(), bucket.env())).terminate(), 0);
    assert_refused(serve(&dir.data()), "Start with storage = \"tiered\"");
    assert_refused(tiered(&dir.data(), other.env()), "Set bucket.url");
    assert_eq!(other.keys(""), [""; 0]);
    assert_refused(tiered(&TestDir::new().data(), bucket.env()), "belongs to another cluster");
    let mut cramped = tiered(&dir.data(), bucket.env());
    cramped.env("POLYLOG_MEMORY_TAIL_BYTES_MAX", "64MiB");
    assert_refused(cramped, "lower memory.tail_bytes_max");
    std::fs::remove_file(dir.data().join("identity")).unwrap();
    assert_refused(tiered(&dir.data(), bucket.env()), "restore again");
}
