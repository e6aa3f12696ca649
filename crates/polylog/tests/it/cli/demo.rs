// SPDX-License-Identifier: Apache-2.0
//! `polylog demo`.

use super::{Cli, interrupt};
use crate::support::process::until;
use serde_json::Value;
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
    assert_eq!(cli.run("demo --remove --json").json()["done"].as_array().unwrap().len(), 11);
    assert_eq!([stat("totals", "/topics"), stat("totals", "/queues"), stat("groups", "/total")], [0; 3]);
    cli.run("demo --remove").ok();
}
