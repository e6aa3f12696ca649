// SPDX-License-Identifier: Apache-2.0
//! No command changes an owner or widens a filter as a side effect.

use super::{SECRET, add_user, administer, create, grant, http};
use crate::node::cluster_members::cli;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, until};
use serde_json::json;

/// The path of each kind of object that acts with its owner's rights, and the body that creates one.
const OWNED: [(&str, &str); 6] = [
    ("/v1/triggers/{name}", r#"{"topic":"cards","targets":[{"queue":"out"}]}"#),
    ("/v1/webhooks/{name}", r#"{"url":"http://127.0.0.1:1/"}"#),
    ("/v1/schedules/{name}", r#"{"expression":"0 0 29 2 *","target":{"queue":"out"}}"#),
    ("/v1/inbound-webhooks/{name}", r#"{"provider":"github","topic":"cards"}"#),
    ("/v1/sql/objects/{name}", r#"{"kind":"sink","statement":"C","topic":"sums","inputs":["cards"],"plan":"p"}"#),
    ("/v1/topics/{name}/table", ""),
];

fn send(node: &Node, user: &str, request: &str) -> (u16, String) {
    http::send(node, &format!("{user}:{SECRET}"), &request.replace("{name}", "cards"))
}

/// `eve` owns one object of each kind. `bob` has the same rights, and `root` has every right.
fn prepare() -> (TestDir, Node) {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_EGRESS_ALLOW", "127.0.0.0/8")]);
    for user in ["eve", "bob", "root"] {
        add_user(&node, user);
        grant(&node, user, "permission .* .* .* %2F");
    }
    grant(&node, "root", "tag superuser");
    create(&node, "topic", "cards");
    create(&node, "queue", "out");
    for (path, body) in OWNED {
        assert_eq!(send(&node, "eve", &format!("PUT {path} {body}")).0, 200, "{path}");
    }
    (dir, node)
}

#[test]
fn no_other_operation_on_an_object_changes_its_owner() {
    let (_dir, node) = prepare();
    let api = administer(&node, "GET /v1/openapi.json");
    let try_all = |kinds: &[(&str, &str)]| {
        for (object, body) in kinds {
            let mut requests = vec![format!("PUT {object} {body}")];
            for (path, methods) in api["paths"].as_object().unwrap() {
                if path.starts_with(object) && !path.ends_with("/owner") && methods.get("post").is_some() {
                    requests.extend(["{}", r#"{"from_ms":0}"#].map(|body| format!("POST {path} {body}")));
                }
            }
            assert!(requests.len() > 1, "{object}");
            for (request, user) in requests.iter().flat_map(|request| [(request, "bob"), (request, "root")]) {
                send(&node, user, request);
                let shown = administer(&node, &format!("GET {}", object.replace("{name}", "cards")));
                assert_eq!(shown["owner"], "eve", "{request} as {user}");
            }
        }
    };
    try_all(&OWNED);
    grant(&node, "eve", "deny all topic");
    try_all(&OWNED);
    administer(&node, "DELETE /v1/users/eve");
    // The table of a deleted user can only be replaced by a new table, which has no target of that user's choice.
    try_all(&OWNED[..OWNED.len() - 1]);
}

#[test]
fn a_stopped_trigger_names_the_missing_right_and_runs_again_only_under_a_chosen_owner() {
    let (dir, mut node) = prepare();
    assert_eq!(send(&node, "bob", "PUT /v1/triggers/cards {}").0, 403);
    assert_eq!(send(&node, "root", "PUT /v1/triggers/cards {}").0, 200);
    grant(&node, "eve", "deny all topic name=cards");
    Client::connect(node.kafka).produce("cards", &[b"4111"]);
    let (status, text) = send(&node, "root", "POST /v1/triggers/cards/resume");
    assert!(status == 409 && text.contains("the owner eve lacks the right to read topic cards"), "{text}");
    for (caller, owner) in [("eve", "eve"), ("eve", "bob"), ("root", "eve"), ("root", "nobody")] {
        let request = format!("POST /v1/triggers/cards/owner {}", json!({ "user": owner }));
        assert_eq!(send(&node, caller, &request).0, 403, "{caller} names {owner}");
    }
    cli(&node, "trigger set-owner cards bob");
    assert_eq!(administer(&node, "GET /v1/triggers/cards")["owner"], "eve", "the command asks first");
    assert_eq!(administer(&node, "GET /v1/queues/out")["ready"], 0);

    cli(&node, "trigger set-owner cards bob --yes");
    until(|| administer(&node, "GET /v1/queues/out")["ready"] == 1);
    administer(&node, r#"POST /v1/queues/out/take {"settlement":"ack"}"#);
    for change in ["changed the owner from user eve to user bob", "read and removed messages"] {
        until(|| administer(&node, "GET /v1/audit?kind=change").to_string().contains(change));
    }
    node.kill();
    assert_eq!(administer(&Node::start(&dir.data()), "GET /v1/triggers/cards")["owner"], "bob");
}

#[test]
fn a_route_keeps_its_maker_and_its_filter_when_somebody_declares_it_again() {
    let (_dir, node) = prepare();
    let commands = r#"PUT /v1/mqtt/command-topics/cards {"filter":"site/+/cmd"}"#;
    let recording = r#"POST /v1/mqtt/recordings {"filter":"site/+/temp","topic":"temps","key":"1"}"#;
    let binding = r#"POST /v1/exchanges/cards/bindings {"destination":"out","key":"site"}"#;
    for request in [commands, recording, binding, "PUT /v1/mqtt/command-topics/cards {}"] {
        assert!(["eve", "root"].iter().all(|user| send(&node, user, request).0 < 300), "{request}");
    }
    let lists = ["mqtt/command-topics", "mqtt/recordings", "bindings"];
    let routes = || lists.map(|list| administer(&node, &format!("GET /v1/{list}")).to_string().contains("site"));
    assert_eq!(routes(), [true; 3]);
    for change in [commands.replace("cmd", "#"), recording.replace(r#""1""#, r#""2""#)] {
        assert_eq!(["root", "eve"].map(|user| send(&node, user, &change).0), [409, 200], "{change}");
    }
    grant(&node, "eve", "deny all topic");
    until(|| routes() == [false; 3]);
}
