// SPDX-License-Identifier: Apache-2.0
//! Share groups against the real binary: what operators see and change, kills, quotas, and a cluster.

use crate::node::cluster_members::{self, counts, member};
use crate::support::kafka_client::Client;
use crate::support::process::{LONG, Node, TestDir, polylog, until};
use crate::support::s3::Bucket;
use rig::kafka::Connection;
use rig::kafka::admin::{Change, Resource};
use rig::kafka::share::{Acquired, Ranges, Sharer};
use serde_json::{Value, json};
use std::time::Instant;

/// Joins the group `g`, which starts at the first record of `topic`.
pub fn join(node: &Node, topic: &str) -> (Connection, Sharer) {
    let mut connection = Connection::open(node.kafka, LONG).unwrap();
    let mut sharer = Sharer::new("g", "m", topic);
    connection.change_setting(Resource::Group, "g", "share.auto.offset.reset", Change::Set("earliest")).unwrap();
    connection.share_heartbeat(&mut sharer).unwrap();
    (connection, sharer)
}

/// Waits for records.
pub fn take((connection, sharer): &mut (Connection, Sharer)) -> Acquired {
    connection.share_fetch(sharer, &Ranges::new(), LONG.as_millis() as i32 / 2).unwrap()
}

fn group(node: &Node, arguments: &str) -> (bool, String) {
    let flags = ["--login", "guest:guest", "--api", &node.http.to_string()];
    let output = polylog().arg("group").args(arguments.split(' ')).args(flags).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn operators_see_the_lag_after_a_kill_and_reset_and_delete_an_empty_group() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut producer = Client::connect(node.kafka);
    producer.make_topic("t");
    producer.produce("t", &[b"0", b"1", b"2", b"3"]);
    let mut member = join(&node, "t");
    assert_eq!(take(&mut member).count(), 4);
    member.0.share_accept(&mut member.1, &Ranges::from([(0, vec![0..=0, 2..=2])])).unwrap();
    node.kill();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let described = || node.get("/v1/groups/g").1.parse::<Value>().unwrap();
    let shown = described();
    assert_eq!(
        [&shown["protocol_type"], &shown["state"], &shown["lag_total"]],
        [&json!("share"), &json!("Stable"), &json!(2)]
    );
    assert_eq!([&shown["offsets"][0]["committed_offset"], &shown["unfinished"]["leased"]], [1, 2]);
    let record = |offset| node.get(&format!("/v1/topics/t/records/{offset}")).1.parse::<Value>().unwrap();
    assert_eq!([1, 2].map(|offset| record(offset)["groups"][0]["status"].take()), ["leased", "passed"]);
    assert_eq!(shown["members"][0]["assigned"], json!({ "t": [0] }));
    assert_eq!(node.stat("polylog_kafka_group_lag{group=\"g\",topic=\"t\"}"), 2);
    assert!(group(&node, "list").1.contains("Stable") && group(&node, "describe g").1.contains("leased       2"));
    for refused in ["reset g --to-earliest --execute", "delete g --yes"] {
        assert!(group(&node, refused).1.contains("stop its members"), "{:?}", group(&node, refused));
    }
    let mut connection = Connection::open(node.kafka, LONG).unwrap();
    member.1.member_epoch = -1;
    connection.share_heartbeat(&mut member.1).unwrap();
    assert!(group(&node, "reset g --to-earliest --execute").0);
    assert_eq!(described()["lag_total"], 4);
    assert!(group(&node, "delete g --yes").0);
    assert_eq!((node.get("/v1/groups/g").0, connection.share_start("g", "t").unwrap()), (404, -1));
}

#[test]
fn a_share_fetch_counts_against_the_quota_of_outgoing_bytes() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut producer = Client::connect(node.kafka);
    producer.make_topic("t");
    (0..3).for_each(|_| assert!(producer.produce("t", &[&[7; 100_000]]) >= 0));
    let quota = json!({ "user": "guest", "limits": { "out_bytes_per_s": 100_000 } });
    crate::node::rights::administer(&node, &format!("POST /v1/quotas {quota}"));
    let mut member = join(&node, "t");
    let begin = Instant::now();
    assert_eq!([(); 3].map(|()| take(&mut member).count()), [1, 1, 1]);
    assert!(begin.elapsed().as_millis() >= 900, "the third batch waits for the debt of the second");
}

#[test]
fn a_member_of_one_node_shares_the_partitions_of_another_and_its_disconnect_frees_them() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 1)));
    cluster_members::until(json!([1, 0]), || counts(&nodes[1], 2));
    let mut producer = Client::connect(nodes[0].kafka);
    producer.make_topic("t");
    producer.produce("t", &[b"0", b"1"]);
    let mut remote = join(&nodes[1], "t");
    assert_eq!(take(&mut remote).count(), 2);
    let first_record = 0..=0;
    remote.0.share_accept(&mut remote.1, &Ranges::from([(0, vec![first_record])])).unwrap();
    drop(remote);
    until(|| nodes[0].get("/v1/groups/g").1.contains("\"leased\":0"));
    assert_eq!(take(&mut join(&nodes[0], "t")).offsets().collect::<Vec<_>>(), [1]);
}
