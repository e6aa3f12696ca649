// SPDX-License-Identifier: Apache-2.0
//! Inbound webhooks on the real listener. The crate's own test has the signatures of all providers.

use crate::node::cluster_members::{cli, until as until_equal};
use crate::node::rights::{administer, http};
use crate::support::process::{Node, TestDir, until};
use crate::support::web_client::{Answer, WebClient};
use serde_json::{Value, json};

/// GitHub publishes this secret with the signature of this body.
const SECRET: &str = "It's a Secret to Everybody";
const BODY: &str = "Hello, World!";
const SIGNATURE: &str = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
const SETTINGS: [(&str, &str); 2] = [("POLYLOG_SHARDS", "2"), ("POLYLOG_AUTH_FAILURE_DELAY_MS", "10ms")];

/// Comes through a proxy, so that no request counts as `guest`.
fn deliver(node: &Node, path: &str, body: &str) -> Answer {
    let client = WebClient::connect(node).with("X-Forwarded-For", "1.2.3.4").with("X-Hub-Signature-256", SIGNATURE);
    client.with("X-GitHub-Event", "push").with("X-GitHub-Delivery", "d-1").ask(&format!("POST {path} {body}"))
}

#[test]
fn a_signed_request_survives_a_kill_and_a_stranger_learns_no_name() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &SETTINGS);
    administer(&node, "PUT /v1/topics/pushes {}");
    let new = json!({ "provider": "github", "topic": "pushes", "secret": SECRET });
    assert_eq!(administer(&node, &format!("PUT /v1/inbound-webhooks/repo {new}"))["secret"], Value::Null);
    assert_eq!(deliver(&node, "/webhooks/repo", BODY).status, 202);
    node.kill();

    let node = Node::start_with(&dir.data(), &SETTINGS);
    let stored =
        WebClient::connect(&node).ok("POST /topics/pushes/groups/g/receive?from=start&count=9")["messages"].take();
    let headers = json!({
        "inbound-webhook": "repo", "delivery-id": "d-1", "x-github-delivery": "d-1", "x-github-event": "push",
    });
    assert_eq!((&stored[0]["body"], &stored[0]["key"], &stored[0]["headers"]), (&json!(BODY), &json!("d-1"), &headers));
    assert_eq!(stored[1], Value::Null);

    administer(&node, "POST /v1/inbound-webhooks/repo/pause {}");
    let refusals = ["/webhooks/repo", "/webhooks/other", "/webhooks/repo?vhost=other"].map(|path| {
        let answer = deliver(&node, path, "forged");
        (answer.status, answer.header("connection").map(str::to_owned), answer.body)
    });
    assert!(refusals[0].0 == 401 && refusals.iter().all(|it| *it == refusals[0]), "{refusals:?}");
    assert_eq!(WebClient::connect(&node).ask("POST /webhooks/repo unsigned").body, refusals[0].2);
    assert_eq!(deliver(&node, "/webhooks/repo", BODY).status, 503);
    administer(&node, "POST /v1/inbound-webhooks/repo/resume");

    let made = administer(&node, "POST /v1/inbound-webhooks/repo/rotate {}")["secret"].take();
    assert_eq!(deliver(&node, "/webhooks/repo", BODY).status, 202);
    administer(&node, r#"POST /v1/inbound-webhooks/repo/rotate {"overlap_ms":0}"#);
    assert_eq!(deliver(&node, "/webhooks/repo", BODY).status, 401);
    assert!(cli(&node, "inbound-webhook show repo").1.contains("the signature does not fit the secret"));
    assert!(cli(&node, "inbound-webhook list").1.contains("/webhooks/repo"));
    let refused = r#"polylog_inbound_webhook_signatures_total{vhost="/",name="repo",outcome="refused"}"#;
    until(|| node.stat(refused) == 2);
    let shown = json!([node.log(), administer(&node, "GET /v1/inbound-webhooks")]).to_string();
    assert!(!shown.contains("Everybody") && !shown.contains(made.as_str().unwrap()), "{shown}");
}

#[test]
fn a_topic_with_a_window_stores_a_repeated_delivery_once() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &SETTINGS);
    administer(&node, r#"PUT /v1/topics/pushes {"settings":{"deduplication.window.ms":"3600000"}}"#);
    for name in ["a", "b"] {
        let new = json!({ "provider": "github", "topic": "pushes", "secret": SECRET });
        administer(&node, &format!("PUT /v1/inbound-webhooks/{name} {new}"));
    }
    let offset = |path| deliver(&node, path, BODY).body.parse::<Value>().unwrap()["offset"].take();
    assert_eq!(["/webhooks/a", "/webhooks/b", "/webhooks/a"].map(offset), [0, 1, 0]);
}

#[test]
fn only_the_least_privileged_owner_knows_the_secret_and_lends_one_publish_while_it_has_the_right() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &SETTINGS);
    let permit = |user: &str, write: &str| {
        let rights = json!({ "configure": r"^inbound-webhook\.repo$", "write": write, "read": "^$" });
        administer(&node, &format!("PUT /v1/permissions/{user}?namespace=shop {rights}"));
    };
    let send = |user: &str, request: &str| http::send(&node, &format!("{user}:secret"), request);
    administer(&node, "PUT /v1/namespaces/shop {}");
    administer(&node, r#"PUT /v1/permissions/guest?namespace=shop {"configure":".*","write":".*","read":".*"}"#);
    administer(&node, "PUT /v1/topics/pushes?namespace=shop {}");
    for user in ["ann", "bob"] {
        administer(&node, &format!(r#"PUT /v1/users/{user} {{"password":"secret"}}"#));
        permit(user, "^pushes$");
    }
    let new = json!({ "provider": "github", "topic": "pushes", "secret": SECRET });
    assert_eq!(send("ann", &format!("PUT /v1/inbound-webhooks/repo?namespace=shop {new}")).0, 200);
    assert_eq!(send("bob", "POST /v1/inbound-webhooks/repo/rotate?namespace=shop {}").0, 403);
    let shown = || send("ann", "GET /v1/inbound-webhooks/repo?namespace=shop").1.parse::<Value>().unwrap();
    let path = shown()["path"].as_str().unwrap().to_owned();
    let answer = deliver(&node, &path, BODY);
    assert_eq!((answer.status, answer.header("connection")), (202, Some("close")));
    assert_eq!(deliver(&node, "/webhooks/repo", BODY).status, 401);

    permit("ann", "^$");
    until_equal(json!("the owner ann lacks the right to write topic pushes"), || shown()["reason"].take());
    assert_eq!(deliver(&node, &path, BODY).status, 503);
    permit("ann", "^pushes$");
    until(|| deliver(&node, &path, BODY).status == 202);
}
