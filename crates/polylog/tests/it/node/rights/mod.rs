// SPDX-License-Identifier: Apache-2.0
//! The authorization matrix: every user of `testdata/rights.txt` tries every operation over a real connection.
//!
//! A new protocol adds rows to the table, and a module whose test passes an [`Attempt`] to [`check`].

mod amqp;
mod audit;
mod certificates;
mod conversions;
mod copies;
mod grpc;
pub mod http;
mod identities;
mod kafka;
mod kafka_share;
mod later;
mod log;
mod mqtt;
mod owners;
mod proxies;
mod remoting;
mod sources;
mod trace;
mod unknown_users;
mod views;
mod web;

use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The secret of every user's access key. A key is much cheaper to check than a password.
const SECRET: &str = "the secret of the matrix";
/// Every user may use these objects.
const OWN_TOPIC: &str = "own-topic";
const OWN_QUEUE: &str = "own-queue";
const OWN_EXCHANGE: &str = "own-exchange";

/// One cell of the matrix.
struct Case<'a> {
    node: &'a Node,
    user: &'a str,
    operation: &'a str,
    /// The protected object.
    name: &'a str,
    /// An unused name that the user may use.
    own: &'a str,
}

/// Returns true after a success, and false after the protocol's refusal for lack of a right. Anything else is an error.
type Attempt = fn(&Case<'_>) -> Result<bool, String>;

/// Returns the lines of the table that begin with `kind`, without that column.
fn lines<const N: usize>(kind: &str) -> Vec<[&'static str; N]> {
    let lines = include_str!("../../testdata/rights.txt").lines();
    let lines = lines.map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    lines.filter(|columns| columns[0] == kind).map(|columns| columns[1..].try_into().unwrap()).collect()
}

fn users() -> Vec<[&'static str; 2]> {
    lines("user").into_iter().filter(|[user, _]| *user != "*").collect()
}

/// Expands the sets in a list of users.
fn members(list: &'static str) -> BTreeSet<&'static str> {
    let sets = lines("set");
    let expand = |word| match sets.iter().find(|[name, _]| *name == word) {
        Some([_, list]) => members(list),
        None => BTreeSet::from([word]),
    };
    list.split_whitespace().flat_map(expand).collect()
}

/// Sends an HTTP request that must succeed, as `guest`.
pub fn administer(node: &Node, request: &str) -> Value {
    let (status, body) = http::send(node, "guest:guest", request);
    assert!(status < 300, "{request}: {status} {body}");
    if body.is_empty() { Value::Null } else { body.parse().unwrap() }
}

fn add_user(node: &Node, user: &str) {
    grant(node, user, "tag management");
    administer(node, &format!("PUT /v1/users/{user}/keys/test {}", json!({ "secret": SECRET })));
}

/// Applies one grant in the words of the table.
fn grant(node: &Node, user: &str, words: &str) {
    let (path, body) = match words.split_whitespace().collect::<Vec<_>>()[..] {
        ["tag", tag] => (format!("PUT /v1/users/{user}"), json!({ "tags": [tag] })),
        ["permission", configure, write, read, vhost] => {
            let body = json!({ "configure": configure, "write": write, "read": read });
            (format!("PUT /api/permissions/{vhost}/{user}"), body)
        }
        ["no-keys", route] => {
            (format!("PUT /v1/key-permissions/{user}"), json!({ "exchange": route, "write": "^$", "read": "^$" }))
        }
        [effect, action, resource, ref fields @ ..] => {
            let mut rule = json!({ "user": user, "effect": effect, "action": action, "resource": resource });
            for (name, value) in fields.iter().map(|field| field.split_once('=').unwrap()) {
                rule[name] = value.into();
            }
            ("POST /v1/rules".to_owned(), rule)
        }
        _ => panic!("{words}"),
    };
    administer(node, &format!("{path} {body}"));
}

fn create(node: &Node, kind: &str, name: &str) {
    let request = match kind {
        "topic" => "PUT /v1/topics/NAME",
        "queue" => "PUT /v1/queues/NAME",
        "exchange" => r#"PUT /v1/exchanges/NAME {"type":"topic"}"#,
        "fanout" => r#"PUT /v1/exchanges/NAME {"type":"fanout"}"#,
        "delayed" => r#"PUT /v1/exchanges/NAME {"type":"x-delayed-message","arguments":{"x-delayed-type":"topic"}}"#,
        "group" => r#"POST /v1/groups/NAME/reset {"to":{"anchor":"end"},"topics":{"own-topic":[]}}"#,
        _ => panic!("{kind}"),
    };
    administer(node, &request.replace("NAME", name));
    if kind == "topic" {
        Client::connect(node.kafka).produce(name, &[b"record"]);
    }
}

fn populate(node: &Node) {
    administer(node, "PUT /v1/namespaces/elsewhere");
    users().iter().for_each(|[user, _]| add_user(node, user));
    for [user, grants] in lines("user") {
        grants.split(';').filter(|words| !words.contains("NAME")).for_each(|words| grant(node, user, words));
    }
    for (kind, name) in [("topic", OWN_TOPIC), ("queue", OWN_QUEUE), ("exchange", OWN_EXCHANGE)] {
        create(node, kind, name);
    }
}

/// Runs all rows of one protocol against a new node.
fn check(node: &Node, protocol: &str, attempt: Attempt) {
    populate(node);
    let rows = lines(protocol);
    let mut wrong = Vec::new();
    assert!(!rows.is_empty());
    let mut denial_count = node.denial_count();
    for (row, [objects, operation, allowed]) in rows.into_iter().enumerate() {
        let mut allowed = members(allowed);
        // A refusal must change nothing, so the next user meets the same objects.
        let mut untouched = None;
        for (column, [user, grants]) in users().into_iter().enumerate() {
            let name = untouched.take().unwrap_or_else(|| {
                let name = format!("app-{row:02}-{column:02}");
                objects.split_whitespace().for_each(|kind| create(node, kind, &name));
                name
            });
            for words in grants.split(';').filter(|words| words.contains("NAME")) {
                grant(node, user, &words.replace("NAME", &name));
            }
            let outcome = attempt(&Case { node, user, operation, name: &name, own: &name.replace("app", "own") });
            let is_reported = std::mem::replace(&mut denial_count, node.denial_count()) < denial_count;
            if outcome == Ok(is_reported) && (is_reported || !is_list(operation)) {
                wrong.push(format!("{operation} ({objects}) as {user}: {outcome:?}, but logged is {is_reported}"));
            }
            if outcome != Ok(allowed.remove(user)) {
                wrong.push(format!("{operation} ({objects}) as {user}: {outcome:?}"));
            }
            untouched = (outcome == Ok(false)).then_some(name);
        }
        assert!(allowed.is_empty(), "{operation} names unknown users: {allowed:?}");
    }
    assert!(wrong.is_empty(), "wrong verdicts, where Ok(true) is a wrong allow:\n{}", wrong.join("\n"));
}

/// A list leaves out what the user may not see, and so refuses no request.
fn is_list(operation: &str) -> bool {
    let lists = [
        "?contains=",
        "Metadata of all topics",
        "ListGroups",
        "DescribeCluster",
        "list topics",
        "ListTransactions",
        "for a pattern",
    ];
    lists.iter().any(|list| operation.contains(list))
}

fn start() -> (TestDir, Node) {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    (dir, node)
}

#[test]
fn the_matrix_has_at_least_a_thousand_cases() {
    let row_count: usize = ["kafka", "amqp", "http"].iter().map(|protocol| lines::<3>(protocol).len()).sum();
    assert!(row_count * users().len() >= 1000);
}
