// SPDX-License-Identifier: Apache-2.0
//! The plain API of the HTTP head, over real connections.

mod access;
mod events;
mod full_queues;
mod messages;
mod sns;
mod sqs;

use crate::node::rights::administer;
use crate::support::process::{Node, TestDir};

/// Starts a node with two shards, the topic `t` with four partitions, and the queue `q`.
fn start(dir: &TestDir, settings: &[(&str, &str)]) -> Node {
    let usual = [("POLYLOG_SHARDS", "2"), ("POLYLOG_AUTH_FAILURE_DELAY_MS", "0")];
    let node = Node::start_with(&dir.data(), &[&usual, settings].concat());
    administer(&node, r#"PUT /v1/topics/t {"partition_count":4}"#);
    administer(&node, "PUT /v1/queues/q {}");
    node
}

/// Creates `ann`, whose access key is `secret`, with all rights. Returns a token of that user.
fn add_ann(node: &Node) -> String {
    administer(node, "PUT /v1/users/ann {}");
    administer(node, r#"PUT /v1/users/ann/keys/k {"secret":"secret"}"#);
    permit_ann(node, ".*");
    administer(node, "PUT /v1/users/ann/tokens/t {}")["secret"].as_str().unwrap().to_owned()
}

/// Creates a user without tags, whose access key is the user's name.
fn add_user(node: &Node, name: &str, [configure, write, read]: [&str; 3]) {
    let rights = serde_json::json!({ "configure": configure, "write": write, "read": read });
    administer(node, &format!("PUT /v1/users/{name} {{}}"));
    administer(node, &format!(r#"PUT /v1/users/{name}/keys/k {{"secret":"{name}"}}"#));
    administer(node, &format!("PUT /v1/permissions/{name} {rights}"));
}

fn permit_ann(node: &Node, read: &str) {
    administer(node, &format!(r#"PUT /v1/permissions/ann {{"configure":".*","write":".*","read":"{read}"}}"#));
}
