// SPDX-License-Identifier: Apache-2.0
//! Schedules with real kills and a real take-over. The crate's own tests cover times, delays and mirrors.

use crate::node::cluster_members::{cli, column, counts, member, until as until_equal};
use crate::node::rights::{administer, http};
use crate::support::process::{Node, TestDir, until};
use crate::support::s3::Bucket;
use crate::support::web_client::WebClient;
use serde_json::{Value, json};

const EACH_SECOND: &str = r#"PUT /v1/schedules/tick {"expression":"rate(1 second)","target":{"topic":"ticks"}}"#;

fn await_firing(node: &Node, count: u64) {
    until(|| node.get("/v1/schedules/tick").1.parse().is_ok_and(|it: Value| it["fired"].as_u64() >= Some(count)));
}

/// The topic must hold exactly the counted firings, one second apart.
fn expect_each_firing_once(node: &Node) {
    assert_eq!(cli(node, "schedule pause tick").0, 0);
    let schedule = administer(node, "GET /v1/schedules/tick");
    let count = schedule["fired"].as_u64().unwrap();
    let expected = (0..count).rev().map(|back| schedule["fired_at_ms"].as_i64().unwrap() - 1_000 * back as i64);
    let mut client = WebClient::connect(node);
    let mut found = Vec::new();
    until(|| {
        let received = client.ok("POST /topics/ticks/groups/g/receive?count=1000&from=start&invisible_s=600");
        let times = received["messages"].as_array().unwrap().iter().map(|it| it["event"]["time"].as_str().unwrap());
        found.extend(times.map(|time| ops::text::moment::read_time(time, 0).unwrap()));
        found.len() as u64 >= count
    });
    assert_eq!((found, &schedule["skipped"]), (expected.collect(), &json!(0)));
}

#[test]
fn kills_neither_lose_nor_repeat_a_firing() {
    let dir = TestDir::new();
    let start = || Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut node = start();
    // Consecutive topics of one partition lie on different shards.
    for request in ["PUT /v1/topics/first {}", "PUT /v1/topics/ticks {}", EACH_SECOND] {
        administer(&node, request);
    }
    for count in 1..=2 {
        node.kill();
        node = start();
        await_firing(&node, count);
    }
    expect_each_firing_once(&node);
}

#[test]
fn a_take_over_neither_loses_nor_repeats_a_firing() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| until_equal(json!([1, 1]), || counts(node, 2)));
    let owner = column(&nodes[0], "shards", "node")[0].as_u64().unwrap() as usize;
    nodes.rotate_left(owner);
    let [first, second] = &mut nodes;
    administer(second, "PUT /v1/topics/ticks {}");
    administer(second, EACH_SECOND);
    first.kill();
    until_equal(json!(2), || counts(second, 2)[1 - owner].clone());
    await_firing(second, 2);
    expect_each_firing_once(second);
}

#[test]
fn the_least_privileged_owner_fires_until_a_right_ends_and_catches_up_when_it_returns() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let permit = |write: &str| {
        let rights = json!({ "configure": r"^schedule\.tick$", "write": write, "read": "^$" });
        administer(&node, &format!("PUT /v1/permissions/ann {rights}"));
    };
    let ann = |request: &str| http::send(&node, "ann:secret", request);
    administer(&node, r#"PUT /v1/users/ann {"password":"secret"}"#);
    administer(&node, "PUT /v1/topics/ticks {}");
    permit("^$");
    assert!(matches!(ann(EACH_SECOND), (403, text) if text.contains("the right to write topic ticks")));
    permit("^ticks$");
    assert_eq!(ann(&EACH_SECOND.replacen("tick", "other", 1)).0, 403);
    assert_eq!(ann(EACH_SECOND).0, 200);
    await_firing(&node, 1);

    permit("^$");
    let shown = || ann("GET /v1/schedules/tick").1.parse::<Value>().unwrap();
    until_equal(json!("the owner ann lacks the right to write topic ticks"), || shown()["reason"].take());
    assert!(cli(&node, "schedule list").1.contains("stopped"));
    let count = shown()["fired"].as_u64().unwrap();
    permit("^ticks$");
    await_firing(&node, count + 1);
    expect_each_firing_once(&node);
    assert!(node.stat(r#"polylog_schedule_firings_total{vhost="/",name="tick",outcome="fired"}"#) > count);

    // The schedule has no queue, so a queue of that name is somebody else's.
    administer(&node, "PUT /v1/queues/schedule.tick {}");
    assert_eq!(ann("DELETE /v1/schedules/tick").0, 204);
    assert_eq!(node.get("/v1/queues/schedule.tick").0, 200);
}
