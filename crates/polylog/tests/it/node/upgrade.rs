// SPDX-License-Identifier: Apache-2.0
//! A single node keeps its format until an operator finalizes, in every storage mode. `torture` rolls a cluster.
//! Linked sites may finalize in any order.

use crate::node::cluster_members::cli;
use crate::node::sites::{listener, run, try_run};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, refused, serve, until};
use crate::support::s3::Bucket;
use std::process::Command;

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

/// A primary and its mirror both copy the topic `both` to a third site, as a failover needs. Only the mirror copies the
/// topic `relayed`. Each `finalize` changes how one of the three sites names a position in those topics.
#[test]
fn a_copy_stores_each_record_once_in_whichever_order_its_sites_finalize() {
    const TOPICS: [&str; 2] = ["both", "relayed"];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let dir = TestDir::new();
        let sites = ["primary", "mirror", "target"].map(|name| start_in_previous_format(&dir, name));
        let [primary, mirror, target] = &sites;
        let mut producer = Client::connect(primary.kafka);
        let mut consumer = Client::connect(target.kafka);
        for topic in TOPICS {
            producer.make_topic(topic);
            consumer.make_topic(topic);
        }
        run(mirror, &format!("link create dr --kind mirror --from {}", listener(primary)), "");
        run(mirror, "link wait dr", "");
        let copy = format!("--kind copy --to {} --topic both", listener(target));
        run(primary, &format!("link create first {copy}"), "");
        run(mirror, &format!("link create second {copy} --topic relayed"), "");
        let links = [(mirror, "dr"), (primary, "first"), (mirror, "second")];

        let words = ["before", "one", "two", "three"];
        for (word, finalized) in words.into_iter().zip([None].into_iter().chain(order.map(Some))) {
            if let Some(index) = finalized {
                run(&sites[index], "upgrade finalize", "");
                // The links would connect again by themselves, but possibly only after the next `finalize`.
                for (site, name) in links {
                    run(site, &format!("link pause {name}"), "");
                    run(site, &format!("link resume {name}"), "");
                }
            }
            for topic in TOPICS {
                producer.produce(topic, &[word.as_bytes()]);
            }
            until(|| TOPICS.iter().all(|topic| consumer.fetch_all(topic, 0).iter().any(|value| value == word)));
        }
        for (site, name) in links {
            run(site, &format!("link wait {name}"), "");
        }
        for topic in TOPICS {
            assert_eq!(consumer.fetch_all(topic, 0), words, "{topic}, with sites finalized in the order {order:?}");
        }
    }
}

/// The restored source outgrows the copy's position while its link is paused, so no read ever shows it as too short.
/// Format 4 cannot tell `x` from `b`. The link therefore cannot copy `x`, but it must say so.
#[test]
fn a_copy_reports_a_source_that_was_restored_from_format_4() {
    let dir = TestDir::new();
    let [mut source, target] = ["source", "target"].map(|name| start_in_previous_format(&dir, name));
    let mut consumer = Client::connect(target.kafka);
    consumer.make_topic("t");
    Client::connect(source.kafka).make_topic("t");
    let produce = |site: &Node, word: &str| Client::connect(site.kafka).produce("t", &[word.as_bytes()]);
    produce(&source, "a");
    run(&source, &format!("link create c --kind copy --to {} --topic t", listener(&target)), "");
    run(&source, "link pause c", "");
    assert_eq!(source.terminate(), 0);
    let copied = Command::new("cp").current_dir(dir.path()).args(["-R", "source", "backup"]).status();
    assert!(copied.unwrap().success());

    let mut source = start(&dir, "source", false);
    produce(&source, "b");
    run(&source, "link resume c", "");
    until(|| consumer.fetch_all("t", 0) == ["a", "b"]);
    run(&source, "link pause c", "");
    run(&target, "upgrade finalize", "");
    run(&source, "upgrade finalize", "");
    produce(&source, "c");
    run(&source, "link resume c", "");
    until(|| consumer.fetch_all("t", 0) == ["a", "b", "c"]);
    assert_eq!(source.terminate(), 0);

    let mut restored = start(&dir, "backup", false);
    produce(&restored, "x");
    produce(&restored, "y");
    run(&restored, "link resume c", "");
    until(|| try_run(&restored, "link status c", "").1.contains("cannot continue in format 4"));
    // Without this restart, `finalize` would give `x` and `y` the running process's history, and both would arrive.
    assert_eq!(restored.terminate(), 0);
    let restored = start(&dir, "backup", false);
    run(&restored, "upgrade finalize", "");
    until(|| consumer.fetch_all("t", 0) == ["a", "b", "c", "y"]);
    let status = try_run(&restored, "link status c", "").1;
    assert!(status.contains("gets those from offset 2 on. Format 4 has written the earlier ones"), "{status}");
}

fn start(dir: &TestDir, name: &str, is_previous: bool) -> Node {
    let mut command = serve(&dir.path().join(name));
    command.args(["--links", "127.0.0.1:0", "--shards", "1"]);
    command.env("POLYLOG_UPGRADE_ACT_AS_PREVIOUS", is_previous.to_string());
    Node::from(command)
}

fn start_in_previous_format(dir: &TestDir, name: &str) -> Node {
    assert_eq!(start(dir, name, true).terminate(), 0);
    start(dir, name, false)
}
