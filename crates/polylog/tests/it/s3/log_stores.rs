// SPDX-License-Identifier: Apache-2.0
//! A node with three log stores: a silent store, a wiped store, their loss, and a foreign cluster.
//!
//! `cargo xtask torture bucket` faults separate servers under load.

use crate::node::cluster_members::cli;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog, refused, serve, until};
use crate::support::s3::{Bucket, Fault};
use serde_json::Value;
use storage::bucket::names;

fn stores(node: &Node) -> Value {
    node.get("/v1/log-stores").1.parse().unwrap()
}

#[test]
fn three_log_stores_outlast_the_loss_of_one_and_salvage_names_the_time_that_all_take() {
    let (Some(bucket), dir) = (Bucket::new(), TestDir::new()) else { return };
    let logs = [(); 3].map(|()| Bucket::new().unwrap());
    let proxy = logs[0].proxy();
    let (_, endpoint) = proxy.env().into_iter().find(|(name, _)| *name == "AWS_ENDPOINT_URL").unwrap();
    let log_url = format!("{}?endpoint={endpoint},{},{}", logs[0].url(), logs[1].url(), logs[2].url());
    let command = |name: &str, bucket: &Bucket| {
        let mut command = serve(&dir.path().join(name));
        command.args(["--storage", "bucket", "--shards", "1", "--log-url", &log_url]).envs(bucket.env());
        command.env("POLYLOG_BUCKET_LOG_AGE_MAX_MS", "1h");
        command
    };
    let is_well = |node: &Node| stores(node)["state"] == "well" && stores(node)["stores"][0]["shard_count"] == 1;
    let mut node = Node::from(command("node", &bucket));
    until(|| is_well(&node));
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[b"one"]);

    let id = stores(&node)["stores"][1]["id"].clone();
    [names::LABEL.to_owned()].iter().chain(&logs[1].keys("0000/")).for_each(|key| logs[1].delete(key));
    until(|| stores(&node)["stores"][1]["id"] != id && is_well(&node));

    proxy.set(Fault::Away);
    client.produce("t", &[b"two"]);
    until(|| stores(&node)["state"] == "degraded");
    assert!(cli(&node, "log-store status").1.contains(&format!("{endpoint} fails for node 0")));
    assert_eq!(node.stat(r#"polylog_log_store_up{store="1"}"#), 0);
    node.kill();
    let mut node = Node::from(command("node", &bucket));
    assert_eq!(Client::connect(node.kafka).fetch_all("t", 0), ["one", "two"]);
    proxy.set(Fault::None);
    until(|| is_well(&node));
    node.kill();

    let (code, why) = refused(&command("stranger", &Bucket::new().unwrap()).output().unwrap());
    assert!(code != 0 && why.contains("holds the log of the cluster"), "{why}");

    let salvage = |flags: &[&str]| polylog().args(["salvage", &bucket.url()]).args(flags).envs(bucket.env()).output();
    let (code, why) = refused(&salvage(&["--accept-loss"]).unwrap());
    assert!(code == 2 && why.contains("--log-url"), "{why}");
    logs.iter().for_each(|log| log.keys("").iter().for_each(|key| log.delete(key)));
    let report = String::from_utf8(salvage(&["--log-url", &log_url]).unwrap().stdout).unwrap();
    assert!(report.contains("A lost log store takes the shard's changes from"), "{report}");
}
