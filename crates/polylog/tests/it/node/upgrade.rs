// SPDX-License-Identifier: Apache-2.0
//! A single node keeps its format until an operator finalizes, in every storage mode. `torture` rolls a cluster.

use crate::node::cluster_members::cli;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, refused, serve};
use crate::support::s3::Bucket;

#[test]
fn a_downgrade_works_until_an_operator_finalizes_on_a_disk() {
    downgrade_works_until_finalized("local", &[]);
}

#[test]
fn a_downgrade_works_until_an_operator_finalizes_in_a_bucket() {
    for storage in ["tiered", "bucket"] {
        let Some(bucket) = Bucket::new() else { return };
        downgrade_works_until_finalized(storage, &bucket.env());
        let identity = storage::identity::decode(&bucket.get("identity").unwrap()).unwrap();
        assert_eq!(identity.format, model::format::Format::NEWEST, "{storage}");
    }
}

fn downgrade_works_until_finalized(storage: &str, env: &[(&str, String)]) {
    let dir = TestDir::new();
    let command = |is_previous: bool| {
        let mut command = serve(&dir.data());
        command.args(["--storage", storage, "--shards", "1"]).envs(env.iter().cloned());
        command.env("POLYLOG_UPGRADE_ACT_AS_PREVIOUS", is_previous.to_string());
        command
    };
    for (is_previous, step) in [(true, "the newest that"), (false, "a downgrade works"), (true, "the newest that")] {
        let mut node = Node::from(command(is_previous));
        let said = cli(&node, "upgrade status").1;
        assert!(said.contains("has format 4") && said.contains(step), "{storage}: {said}");
        let mut client = Client::connect(node.kafka);
        client.make_topic("kept");
        client.produce("kept", &[b"record"]);
        assert_eq!(node.terminate(), 0);
    }
    let mut node = Node::from(command(false));
    assert!(cli(&node, "upgrade finalize").1.contains("has format 5"));
    assert_eq!(node.stat(r#"polylog_format{kind="allowed"}"#), 5);
    assert_eq!(Client::connect(node.kafka).fetch_all("kept", 0).len(), 3);
    node.kill();
    let (code, said) = refused(&command(true).output().unwrap());
    assert!(code != 0 && said.contains("has allowed format 5"), "{storage}: {said}");
}
