// SPDX-License-Identifier: Apache-2.0
//! `polylog demo`.

use super::{Cli, interrupt};
use crate::admin_http::console::menu_pages;
use crate::node::cluster_members::until as until_equal;
use crate::support::process::{Node, TestDir, polylog, until};
use serde_json::{Value, json};
use std::process::Stdio;

#[test]
fn the_shop_lags_and_rejects_until_ctrl_c_runs_twice_and_can_be_removed() {
    let cli = Cli::new();
    let stat = |path: &str, pointer: &str| {
        let answer: Value = cli.node.get(&format!("/v1/{path}")).1.parse().unwrap();
        answer.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)
    };
    for _ in 0..2 {
        let growing = [
            ("queues/demo.payments.dead", "/ready"),
            ("queues/demo.emails", "/ready"),
            ("queues/demo.readings", "/traffic/published"),
            ("groups/demo-billing", "/offsets/0/committed_offset"),
            ("groups/demo-analytics", "/offsets/0/committed_offset"),
        ];
        let before = growing.map(|(path, pointer)| stat(path, pointer));
        // The demo finds every listener through the API.
        let demo = cli.command("demo").env_remove("POLYLOG_SERVER").stderr(Stdio::piped()).spawn().unwrap();
        for ((path, pointer), before) in growing.into_iter().zip(before) {
            until(|| stat(path, pointer) > before);
        }
        interrupt(&demo);
        let output = demo.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains(&format!("http://{}/console", cli.node.http)), "{text}");
        assert!(stat("groups/demo-analytics", "/lag_total") > 0);
    }
    assert_eq!(cli.run("demo --remove --json").json()["done"].as_array().unwrap().len(), 19);
    assert_eq!([stat("totals", "/topics"), stat("totals", "/queues"), stat("groups", "/total")], [0; 3]);
    cli.run("demo --remove").ok();
}

#[test]
fn the_shop_fills_every_page_of_the_menu() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_ALERTS_INTERVAL_MS", "200ms")]);
    let empty_pages = || -> Value {
        // These two pages wait for a search and for a statement.
        let lists = menu_pages(&node).into_iter().filter(|(name, _)| name != "messages" && name != "sql");
        lists.filter(|(_, html)| html.contains(r#"class="empty""#) && !html.contains("<table")).map(|it| it.0).collect()
    };
    assert!(empty_pages().as_array().unwrap().contains(&json!("triggers")));
    let arguments = ["demo", "--api", &node.http.to_string(), "--parent-pid", &std::process::id().to_string()];
    let mut demo = polylog().args(arguments).stderr(Stdio::null()).spawn().unwrap();
    until(|| node.get("/v1/alerts").1.contains("demo.payments.dead"));
    until_equal(json!([]), empty_pages);
    assert!(node.stat(r#"polylog_requests_total{protocol="rocketmq",api="SEND_MESSAGE",error_code="0"}"#) > 0);
    until(|| node.get("/v1/topics/demo.notices/records").1.contains("teapot"));
    interrupt(&demo);
    assert!(demo.wait().unwrap().success());
}
