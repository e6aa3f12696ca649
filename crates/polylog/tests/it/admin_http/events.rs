// SPDX-License-Identifier: Apache-2.0
//! Triggers and webhooks as a user without a tag operates them: secrets, dead letters, metrics and alerts.

use super::admin::Broker;
use crate::support::process::{Node, TestDir, until};
use crate::support::s3::wire::{self, Message};
use model::base64;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

const ENV: [(&str, &str); 2] = [("POLYLOG_ALERTS_INTERVAL_MS", "100ms"), ("POLYLOG_EGRESS_ALLOW", "127.0.0.1")];
const OWN: &str = r#"{"configure":"\\.ann","write":"\\.ann|^amq\\.default$","read":"\\.ann|^bus$"}"#;

#[test]
fn a_user_without_a_tag_mends_a_webhook_and_no_secret_shows() {
    let dir = TestDir::new();
    let broker = Broker { node: Node::start_with(&dir.data(), &ENV), dir };
    broker.add_user("ann", "sales", OWN);
    let ann = |request: &str| broker.ok_as("ann", request);
    let publish = || broker.ok(r#"POST /v1/topics/bus/records {"value":"1"}"#);
    let fires = |rule: &str| {
        until(|| broker.ok("GET /v1/alerts")["alerts"].as_array().unwrap().iter().any(|alert| alert["rule"] == rule));
    };
    let status = Arc::new(AtomicU16::new(422));
    let answered = status.clone();
    let endpoint = wire::serve(move |request| {
        let is_known = request.head.contains("x-key: hidden-header") && request.head.contains("?key=hidden-query");
        Some(Message::response(if is_known { answered.load(Ordering::SeqCst) } else { 401 }, ""))
    });
    broker.ok("PUT /v1/topics/bus {}");
    let secret = base64::write(b"a-secret-of-twenty-four-bytes");
    let url = format!("http://{endpoint}/in?key=hidden-query");
    let new = json!({ "url": url, "secret": format!("whsec_{secret}"), "headers": { "X-Key": "hidden-header" } });
    assert_eq!(ann(&format!("PUT /v1/webhooks/ann {new}")), json!({ "created": true, "secret": null }));
    assert_eq!(broker.status("ann", &format!("PUT /v1/webhooks/bob {new}")), 403);
    ann(r#"PUT /v1/triggers/ann {"topic":"bus","targets":[{"webhook":"ann"}]}"#);

    publish();
    until(|| ann("GET /v1/webhooks/ann")["dead_letters"] == 1);
    status.store(204, Ordering::SeqCst);
    let job = format!("GET /v1/jobs/{}", ann("POST /v1/webhooks/ann/redrive {}")["job"]["id"]);
    until(|| ann(&job)["outcomes"]["sent"] == 1 && ann("GET /v1/webhooks/ann")["delivered"] == 1);
    let attempts = ann("GET /v1/webhooks/ann/attempts");
    let outcomes: Vec<&Value> = attempts["attempts"].as_array().unwrap().iter().map(|it| &it["outcome"]).collect();
    assert_eq!(outcomes, ["delivered", "dead"]);
    assert_eq!(broker.node.stat(r#"polylog_trigger_matches_total{vhost="/",name="ann"}"#), 1);
    assert_eq!(broker.node.stat(r#"polylog_webhook_attempts_total{vhost="/",name="ann",outcome="failed"}"#), 1);

    broker.ok(r#"PUT /v1/alert-rules/webhook-failing {"duration_ms":0}"#);
    status.store(503, Ordering::SeqCst);
    ann("POST /v1/webhooks/ann/test");
    fires("webhook-failing");
    status.store(410, Ordering::SeqCst);
    publish();
    fires("webhook-stopped");
    broker.ok(r#"PUT /v1/permissions/ann {"configure":"","write":"","read":""}"#);
    fires("trigger-stopped");
    publish();
    broker.ok(r#"POST /v1/topics/bus/trim {"before":{"anchor":"end"}}"#);
    fires("trigger-overtaken");
    broker.ok("POST /v1/triggers/ann/owner {}");
    until(|| {
        let trigger = broker.ok("GET /v1/triggers/ann");
        trigger["owner"] == "guest" && trigger["lost"].as_u64() > Some(0) && trigger["lost_at_ms"].is_u64()
    });

    broker.node.logged(&[("target", "audit"), ("user", "ann"), ("object", "webhook ann")]);
    let shown = json!([broker.node.log(), broker.ok("GET /v1/webhooks"), attempts]).to_string();
    assert!(!shown.contains("hidden-") && !shown.contains(&secret), "{shown}");
}

#[test]
fn a_webhook_keeps_its_oauth_token_until_a_401_and_says_why_it_gets_none() {
    let dir = TestDir::new();
    let mut broker = Broker { node: Node::start_with(&dir.data(), &ENV), dir };
    broker.add_user("ann", "sales", OWN);
    let issued = Arc::new(AtomicU16::new(0));
    let oldest_valid = Arc::new(AtomicU16::new(1));
    let [counter, oldest] = [issued.clone(), oldest_valid.clone()];
    let endpoint = wire::serve(move |Message { head, body }| {
        let credentials = format!("authorization: Basic {}\r\n", base64::write(b"shop:hidden-%3A%2B"));
        Some(if !head.starts_with("POST /token ") {
            let is_valid =
                head.contains(&format!("authorization: Bearer hidden-{}\r\n", oldest.load(Ordering::SeqCst)));
            Message::response(if is_valid { 204 } else { 401 }, "")
        } else if head.contains(&credentials) && body == b"grant_type=client_credentials&scope=a%20b" {
            let token = format!("hidden-{}", counter.fetch_add(1, Ordering::SeqCst) + 1);
            Message::response(200, &json!({ "access_token": token, "token_type": "Bearer" }).to_string())
        } else {
            Message::response(400, r#"{"error":"invalid_client","error_description":"hidden-wrong"}"#)
        })
    });
    let new = json!({
        "url": format!("http://{endpoint}/in"), "oauth_token_url": format!("http://{endpoint}/token"),
        "oauth_client_id": "shop", "oauth_client_secret": "hidden-:+", "oauth_scopes": ["a", "b"], "in_flight_max": 4,
    });
    broker.ok_as("ann", &format!("PUT /v1/webhooks/ann {new}"));
    broker.ok_as("ann", r#"PUT /v1/webhooks/ann {"attempts_max":1}"#);
    for change in [r#"{"url":"http://127.0.0.1:1/"}"#, r#"{"oauth_scopes":[]}"#, r#"{"headers":{"Authorization":"x"}}"#]
    {
        assert_eq!(broker.status("ann", &format!("PUT /v1/webhooks/ann {change}")), 400, "{change}");
    }
    broker.node.kill();
    broker.node = Node::start_with(&broker.dir.data(), &ENV);

    let send = |count: usize, field: &str, total: u64| {
        (0..count).for_each(|_| drop(broker.ok_as("ann", "POST /v1/webhooks/ann/test")));
        until(|| broker.ok("GET /v1/webhooks/ann")[field] == total);
        issued.load(Ordering::SeqCst)
    };
    assert_eq!(send(5, "delivered", 5), 1);
    oldest_valid.store(2, Ordering::SeqCst);
    assert_eq!((send(1, "failed", 1), send(2, "delivered", 7)), (1, 2));
    broker.ok_as("ann", r#"PUT /v1/webhooks/ann {"oauth_client_secret":"hidden-wrong"}"#);
    let error = "no OAuth token: the token endpoint answered 400 (invalid_client)";
    until(|| {
        broker.ok("POST /v1/webhooks/ann/test");
        broker.ok("GET /v1/webhooks/ann")["last_attempt"]["error"].as_str().is_some_and(|it| it.starts_with(error))
    });
    let shown = json!([broker.node.log(), broker.ok("GET /v1/webhooks"), broker.ok("GET /v1/webhooks/ann/attempts")]);
    assert!(!shown.to_string().contains("hidden-"), "{shown}");
}

#[test]
fn a_webhook_without_its_queue_shows_as_stopped_until_a_user_saves_the_webhook() {
    let dir = TestDir::new();
    let broker = Broker { node: Node::start_with(&dir.data(), &ENV), dir };
    broker.ok(r#"PUT /v1/webhooks/shop {"url":"http://127.0.0.1:1/"}"#);
    broker.ok("DELETE /v1/queues/webhook.shop");
    until(|| broker.ok("GET /v1/webhooks/shop")["state"] == "stopped");
    broker.ok("PUT /v1/webhooks/shop {}");
    until(|| broker.ok("GET /v1/webhooks/shop")["state"] == "running");
}
