// SPDX-License-Identifier: Apache-2.0
//! One verdict for `status`, `doctor`, the console and other clusters.

use super::admin::Broker;
use super::console::guests_page;
use crate::node::cluster_members::cli;
use crate::support::process::{Node, TestDir, until};
use serde_json::json;

#[test]
fn one_rule_decides_everywhere_before_its_duration_has_passed() {
    let broker = Broker::start();
    broker.add_user("tenant", "management", r#"{"configure":"","write":"","read":""}"#);
    for (rule, state, exit, headline, sentence, summary) in [
        ("--above 100", "well", 0, "is well", "is well", "0 serious, 2 warnings"),
        ("--above 0", "warning", 0, "needs a look", "needs a look", "0 serious, 3 warnings"),
        ("--severity critical", "critical", 1, "is NOT well", "has a problem", "1 serious, 2 warnings"),
    ] {
        assert_eq!(cli(&broker.node, &format!("alert rule set disk-high {rule}")).0, 0);
        for (command, words) in [("status", headline), ("doctor", summary)] {
            let (code, text) = cli(&broker.node, command);
            assert!(code == exit && text.contains(words) && text.contains("disk-high") == (state != "well"), "{text}");
        }
        for page in ["", "nodes", "advisor"] {
            assert!(guests_page(&broker.node, page).contains(&format!("The broker {sentence}")), "{page}: {state}");
        }
        let limited = broker.ok_as("tenant", "GET /v1/health");
        assert_eq!((&limited["state"], &limited["conditions"]), (&json!(state), &json!([])));
    }
    assert_eq!(broker.node.get("/statusz"), (503, "critical\n".to_owned()));
}

#[test]
fn the_overview_shows_the_verdict_of_another_cluster_until_that_cluster_dies() {
    let mut other = Broker::start();
    other.ok(r#"PUT /v1/alert-rules/disk-high {"threshold":0,"severity":"critical"}"#);
    let dir = TestDir::new();
    let clusters = format!("us=http://{}/console, eu=http://127.0.0.1:1", other.node.http);
    let settings = [
        ("POLYLOG_ALERTS_INTERVAL_MS", "100ms"),
        ("POLYLOG_EGRESS_ALLOW", "127.0.0.1"),
        ("POLYLOG_CLUSTER_DISPLAY_NAME", "eu"),
        ("POLYLOG_CONSOLE_CLUSTERS", &clusters),
    ];
    let broker = Broker { node: Node::start_with(&dir.data(), &settings), dir };
    let link = || broker.ok("GET /v1/console/clusters")["clusters"][0].clone();
    until(|| link()["health"] == "critical");
    let page = guests_page(&broker.node, "");
    assert!(page.contains("The broker has a problem") && !page.contains("Unknown") && page.contains(">eu</small>"));
    assert_eq!(broker.ok("GET /api/cluster-name")["name"], "eu");
    other.node.kill();
    until(|| link()["health"] == "unknown");
    assert!(link()["error"].is_string() && guests_page(&broker.node, "").contains("Unknown"));
}
