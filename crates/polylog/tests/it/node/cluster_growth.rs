// SPDX-License-Identifier: Apache-2.0
//! Shards that are added to a running cluster, and to a data directory.

use super::cluster_members::{cli, column, counts, member, until};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog, refused, serve};
use crate::support::s3::Bucket;
use serde_json::json;

#[test]
fn a_running_cluster_gains_shards_that_a_node_with_the_old_setting_shares() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut a = Node::from(member(&bucket, &dir, "a", 1));
    assert_eq!(cli(&a, "shard add 3 --from 1"), (0, "the cluster now has 4 shards\n".to_owned()));
    assert!(cli(&a, "shard add 3 --from 1").1.contains("has 4 shards by now"));
    let mut b = Node::from(member(&bucket, &dir, "b", 1));
    until(json!([2, 2]), || counts(&b, 2));

    // A backup must not take the cluster for a cluster of one shard. The goodbye stores the layout's number.
    assert_eq!(b.terminate(), 0);
    a.kill();
    bucket.delete("layout/0000000000000001");
    let mut backup = polylog();
    backup.arg("backup").arg(bucket.url()).arg("--to").arg(dir.path().join("backups")).envs(bucket.env());
    let (code, said) = refused(&backup.output().unwrap());
    assert!(code != 0 && said.contains("is missing or damaged"), "{said}");
}

#[test]
fn a_directory_grows_at_a_start_and_never_shrinks() {
    let dir = TestDir::new();
    for (wanted, ids) in [("1", json!([0])), ("3", json!([0, 1, 2])), ("1", json!([0, 1, 2]))] {
        let mut command = serve(dir.path());
        command.args(["--shards", wanted]);
        let node = Node::from(command);
        assert_eq!(column(&node, "shards", "id"), ids);
        let mut client = Client::connect(node.kafka);
        if ids == json!([0]) {
            client.make_topic("kept");
        }
        client.produce("kept", &[b"before a kill"]);
    }
}
