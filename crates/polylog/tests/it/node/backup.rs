// SPDX-License-Identifier: Apache-2.0
//! `polylog backup` and `polylog restore` with real nodes.

use crate::node::cluster_members::{cli, counts, member, until};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog};
use crate::support::s3::Bucket;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// Runs a command with `--json`.
fn tool(bucket: &Bucket, line: &str) -> Value {
    let output = polylog().args(line.split(' ')).arg("--json").envs(bucket.env()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The number of records in the topics `first` and `second`.
fn lengths(node: &Node) -> [usize; 2] {
    ["first", "second"].map(|topic| Client::connect(node.kafka).fetch_all(topic, 0).len())
}

fn cluster_id(node: &Node) -> Value {
    node.get("/v1/node").1.parse::<Value>().unwrap()["cluster_id"].clone()
}

/// Starting a cluster is the slow part, so these cases share one cluster.
#[test]
fn a_cluster_under_load_and_a_stopped_cluster_come_back_as_one_instant() {
    let Some([bucket, copy]) = Bucket::new().zip(Bucket::new()).map(<[Bucket; 2]>::from) else { return };
    let dir = TestDir::new();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| until(json!([1, 1]), || counts(node, 2)));
    let mut client = Client::connect(nodes[0].kafka);
    ["first", "second"].into_iter().for_each(|topic| drop(client.make_topic(topic)));

    let is_done = AtomicBool::new(false);
    let acknowledged = AtomicUsize::new(0);
    let (before, saved) = std::thread::scope(|scope| {
        scope.spawn(|| {
            // The bound ends the thread if the backup fails.
            while !is_done.load(SeqCst) && acknowledged.load(SeqCst) < 2_000 {
                ["first", "second"].into_iter().for_each(|topic| _ = client.produce(topic, &[b"record"]));
                acknowledged.fetch_add(1, SeqCst);
                // The pace spares the machine's processors.
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        until(json!(true), || json!(acknowledged.load(SeqCst) > 0));
        let before = acknowledged.load(SeqCst);
        let saved = tool(&bucket, &format!("backup {} --to {}", bucket.url(), path("backups")));
        is_done.store(true, SeqCst);
        (before, saved)
    });
    assert_eq!([&saved["instant"], &saved["shards"]], [1, 2]);
    until(json!(true), || json!(cli(&nodes[1], "status").1.contains("instant 1 in")));
    assert!(nodes[1].get("/metrics").1.contains("\npolylog_backup_age_seconds "));

    tool(&bucket, &format!("restore {} --data-dir {}", path("backups"), path("local")));
    let local = Node::start(&dir.path().join("local"));
    let [first, second] = lengths(&local);
    assert!(second >= before && (second..=second + 1).contains(&first), "{before}, {first}, {second}");
    let original_id = cluster_id(&nodes[0]);
    assert_ne!(cluster_id(&local), original_id);

    nodes.iter_mut().for_each(Node::kill);
    let refusal = |target: &str, key: &str| {
        let mut command = polylog();
        command.args(["backup", &bucket.url(), "--to", target]).envs(bucket.env());
        let output = command.env("BACKUP_AWS_ACCESS_KEY_ID", key).env("BACKUP_AWS_SECRET_ACCESS_KEY", key).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    let target = format!("{}-backups", copy.url());
    assert!(refusal(&format!("{}/backups", bucket.url()), "").contains("lies inside"));
    assert!(refusal(&target, "wrong-key").contains("Check BACKUP_AWS_ACCESS_KEY_ID"));
    tool(&bucket, &format!("backup {} --to {target}", bucket.url()));
    assert_eq!(tool(&bucket, &format!("backup verify {target}"))["clean"], true);
    tool(&bucket, &format!("restore {target} --to {}", copy.url()));
    let restored = Node::from(member(&copy, &dir, "c", 2));
    until(json!([2]), || counts(&restored, 1));
    assert_eq!(lengths(&restored), [acknowledged.load(SeqCst); 2]);
    assert_ne!(cluster_id(&restored), original_id);
}
