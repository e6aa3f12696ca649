// SPDX-License-Identifier: Apache-2.0
//! Pools, loads and the history of moves among real nodes.

use super::cluster_members::{cli, column, counts, member, until};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir};
use crate::support::s3::Bucket;
use serde_json::{Value, json};

#[test]
fn a_flood_in_one_pool_leaves_the_other_pools_node_idle() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let start = |name, pool| {
        let mut command = member(&bucket, &dir, name, 2);
        command.env("POLYLOG_NODE_POOL", pool).env("POLYLOG_CLUSTER_BALANCE_WINDOW_MS", "20s");
        Node::from(command)
    };
    let shared = start("a", "");
    until(json!([2]), || counts(&shared, 1));
    assert_eq!(cli(&shared, "topic create flood --partitions 2").0, 0);
    assert!(cli(&shared, "shard pool 1 own").1.contains("has no active node"));

    let mut own = start("b", "own");
    until(json!(0), || json!(cli(&shared, "shard pool 1 own").0));
    until(json!([1, 1]), || counts(&shared, 2));
    until(json!([1, 1]), || counts(&own, 2));
    let placement = || shared.get("/v1/placement").1.parse::<Value>().unwrap();
    assert_eq!((&placement()["moves"][0]["reason"], &placement()["moves"][0]["to"]), (&json!("pool"), &json!(1)));
    assert!(cli(&shared, "shard move 0 --to 1").1.contains("another pool"));

    let mut client = Client::connect(own.kafka);
    let topics = client.make_topic("flood").topics;
    let partition = topics[0].partitions.iter().find(|it| it.leader_id.0 == 1).unwrap().partition_index;
    let record = vec![7; 512 << 10];
    let load = |node: usize| placement()["nodes"][node]["load"].as_u64().unwrap();
    (0..12).for_each(|_| client.produce_to("flood", partition, &[&record]));
    until(json!(true), || json!(load(1) > 10 * load(0).max(1024)));
    assert_eq!(shared.stat(r#"polylog_cluster_shards{served="here"}"#), 1);
    assert!(cli(&shared, "shard plan").1.contains("No move is planned."));

    assert_eq!(own.terminate(), 0);
    until(json!([2, 0]), || counts(&shared, 2));
    assert_eq!(column(&shared, "shards", "pool"), json!([null, "own"]));
    assert!(cli(&shared, "status").1.contains("the pool own has no active node"));
}
