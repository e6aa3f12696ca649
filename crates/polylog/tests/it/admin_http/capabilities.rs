// SPDX-License-Identifier: Apache-2.0
//! The console offers only the actions that its user may take, and never says that hidden objects do not exist.

use super::admin::Broker;
use super::console::{Browser, send};
use crate::node::cluster_members::cli;
use crate::support::process::{Node, TestDir, polylog, until};
use serde_json::json;
use std::collections::BTreeSet;
use std::process::Stdio;

/// Follows one link of each page and tab, and returns the ids of all offered actions.
fn offered_actions(broker: &Broker, user: &str) -> BTreeSet<String> {
    let browser = Browser::log_in(&broker.node, user);
    let mut actions = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut addresses = vec![String::new()];
    while let Some(address) = addresses.pop() {
        for link in browser.get(&broker.node, &address).body.split(r#"="/console/"#).skip(1) {
            let link = link.split(['"', '#']).next().unwrap().replace("&amp;", "&");
            let page = link.split('?').next().unwrap().to_owned();
            let tab = link.split(['?', '&']).find(|field| field.starts_with("tab=")).map(str::to_owned);
            if let Some(action) = page.strip_prefix("do/") {
                actions.insert(action.to_owned());
            } else if !page.contains('.') && page != "download" && !link.contains("ns=") && seen.insert((page, tab)) {
                addresses.push(link);
            }
        }
    }
    actions
}

#[test]
fn each_role_is_offered_its_own_actions_and_a_viewer_no_change() {
    let broker = Broker::start();
    let arguments = ["demo", "--api", &broker.node.http.to_string(), "--parent-pid", &std::process::id().to_string()];
    let mut demo = polylog().args(arguments).stderr(Stdio::null()).spawn().unwrap();
    until(|| broker.node.get("/v1/groups").1.contains("demo-billing"));
    let [viewer, developer, operator] = ["viewer", "developer@/", "operator"].map(|role| {
        let user = &role[..6];
        broker.ok(&format!("PUT /v1/users/{user} {}", json!({ "password": user, "roles": [role] })));
        offered_actions(&broker, user)
    });
    demo.kill().and_then(|()| demo.wait()).unwrap();
    assert_eq!(viewer, BTreeSet::new());
    for action in ["create-topic", "purge-queue", "reset-group", "delete-trigger", "set-policy"] {
        assert!(developer.contains(action) && operator.contains(action), "{action}: {developer:?}");
    }
    for action in ["close", "set-quota", "add-alert-rule"] {
        assert!(!developer.contains(action) && operator.contains(action), "{action}: {operator:?}");
    }
    assert!(!operator.contains("create-user") && !operator.contains("set-trigger-owner"));
}

#[test]
fn an_action_is_offered_exactly_if_the_broker_then_allows_it() {
    let broker = Broker::start();
    let actions = [
        ("topic?name=t", "publish-topic", r#"POST /v1/topics/t/records {"value":"x"}"#),
        ("topic?name=t&tab=partitions", "trim-topic", r#"POST /v1/topics/t/trim {"before":{"anchor":"end"}}"#),
        ("topic?name=t", "delete-topic", "DELETE /v1/topics/t"),
        ("topics", "create-topic", "PUT /v1/topics/t2 {}"),
        ("queue?name=q", "publish-queue", r#"POST /v1/messages {"key":"q","payload":"m"}"#),
        ("queue?name=q", "purge-queue", "DELETE /v1/queues/q/messages"),
        ("queue?name=q", "delete-queue", "DELETE /v1/queues/q"),
        ("queues", "create-queue", "PUT /v1/queues/q2 {}"),
    ];
    broker.ok("PUT /v1/topics/t {}");
    broker.ok("PUT /v1/queues/q {}");
    for user in ["write", "read", "configure"] {
        let mut permission = json!({ "configure": "^$", "write": "^$", "read": "^$" });
        permission[user] = "^(t|q|amq)".into();
        broker.add_user(user, "management", &permission.to_string());
        let browser = Browser::log_in(&broker.node, user);
        for (page, action, request) in actions {
            let is_offered = browser.get(&broker.node, page).body.contains(&format!("do/{action}"));
            let status = broker.status(user, request);
            assert_eq!(is_offered, status < 300, "{user}, {action}: {status}");
        }
    }
}

#[test]
fn no_page_tells_a_user_without_permissions_that_nothing_exists() {
    let broker = Broker::start();
    broker.ok("PUT /v1/topics/t {}");
    broker.add_user("watch", "monitoring", r#"{"configure":"^$","write":"^$","read":"^$"}"#);
    assert_eq!(offered_actions(&broker, "watch"), BTreeSet::new());
    let browser = Browser::log_in(&broker.node, "watch");
    for (name, _) in super::console::menu_pages(&broker.node) {
        let page = browser.get(&broker.node, &name).body;
        // The tag shows all quotas, and the page for a first client is a lesson.
        let denies = page.contains(" yet</h2>") || page.contains("Send your first message");
        assert!(!denies || ["quotas", "start"].contains(&&*name), "{name}");
    }
    for name in ["", "topics", "queues", "groups", "search?q=zzz"] {
        assert!(browser.get(&broker.node, name).body.contains("Your permissions may hide"), "{name}");
    }
    assert!(browser.get(&broker.node, "topic?name=t").body.contains("hidden from you"));
}

#[test]
fn a_viewer_taps_no_exchange_and_no_administrator_hides_from_rabbitmqs_api() {
    let broker = Broker::start();
    broker.ok(r#"PUT /v1/users/ann {"password":"ann","roles":["viewer"]}"#);
    assert_eq!(broker.status("ann", r#"POST /v1/tail {"exchange":"amq.fanout"}"#), 403);
    broker.ok(r#"PUT /v1/users/ann {"roles":["administrator"]}"#);
    assert_eq!(broker.ok("GET /api/users/ann")["tags"], json!(["administrator"]));
    assert_eq!(broker.ok("GET /api/users/without-permissions"), json!([]));
    assert_eq!(broker.status("guest", r#"PUT /api/users/ann {"tags":""}"#), 400);
}

#[test]
fn a_denial_hides_names_from_an_operator_in_alerts_and_metrics() {
    let dir = TestDir::new();
    let broker = Broker { node: Node::start_with(&dir.data(), &[("POLYLOG_ALERTS_INTERVAL_MS", "100ms")]), dir };
    broker.ok(r#"PUT /v1/users/ann {"password":"ann","roles":["operator"]}"#);
    broker.ok("PUT /v1/queues/payroll {}");
    broker.ok("PUT /v1/topics/a {}");
    broker.ok("PUT /v1/topics/b {}");
    broker.ok(r#"PUT /v1/triggers/payroll {"topic":"a","targets":[{"topic":"b"}]}"#);
    broker.ok(r#"POST /v1/messages {"key":"payroll","payload":"m"}"#);
    assert_eq!(cli(&broker.node, "alert rule set deep --series backlog --above 0 --for 0s").0, 0);
    let login = "Authorization: Basic YW5uOmFubg==\r\nX-Forwarded-For: 192.0.2.1\r\n";
    let shown =
        || ["/v1/alerts", "/metrics"].map(|path| send(&broker.node, path, login, None).body.contains("payroll"));
    until(|| shown() == [true; 2]);
    for name in ["payroll", "trigger.*"] {
        assert_eq!(cli(&broker.node, &format!("rule add ann --deny all --topic {name}")).0, 0);
    }
    assert_eq!(shown(), [false; 2]);
}
