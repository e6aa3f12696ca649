// SPDX-License-Identifier: Apache-2.0
//! Contexts choose the broker and the token of a command, and `polylog console` prints a login address.

use super::{Cli, finish};
use crate::support::process::polylog;
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_context_chooses_the_broker_and_its_token_reaches_no_other_broker() {
    let lab = Cli::new();
    let other = Cli::new();
    let file = lab.dir.path().join("polylog/contexts.json");
    let run = |line: &str, input: &str| {
        let mut command = polylog();
        command.args(line.split(' ')).env_remove("POLYLOG_CONTEXTS_FILE").env("XDG_CONFIG_HOME", lab.dir.path());
        finish(command, input)
    };
    lab.run("user create ann --admin --no-password").ok();
    let token = lab.run("user token ann").ok();
    let addresses = format!("--api {} --server {} --amqp {}", lab.node.http, lab.node.kafka, lab.node.amqp());
    run(&format!("context add lab {addresses} --token -"), &token).ok();
    run(&format!("context add other --api {}", other.node.http), "").ok();
    run("context add bad --api ftp://host", "").fails(2, "ftp://host");
    run("context use lob", "").fails(3, "did you mean \"lab\"?");
    run("context use lab", "").ok();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!run("context list --json", "").ok().contains(token.trim()));

    run("produce here --create", "one\n").ok();
    run("topic create there --context other", "").ok();
    assert_eq!((lab.topics(), other.topics()), (vec!["here".to_owned()], vec!["there".to_owned()]));
    assert_eq!(run("consume here", "").ok(), "one\n");
    run("topic delete here", "").fails(2, "In the context lab: Delete here");
    run("vhost create shop --context other", "").ok();
    run("vhost delete shop --context other", "").fails(2, "In the context other: Delete shop");

    let user = |flags: &str| run(&format!("console --json{flags}"), "").json()["user"].take();
    assert_eq!((user(""), user(" --login guest:guest")), (json!("ann"), json!("guest")));
    // The other broker would refuse the token.
    assert_eq!(user(&format!(" --api {}", other.node.http)), "guest");
    run(&format!("status --context lab --api {}", other.node.http), "").fails(2, "drop one of them");

    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    run("topic list", "").fails(2, "chmod 600");
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    run("context remove lab", "").ok();
    let left = run("context list --json", "").json();
    assert_eq!(json!([left["contexts"][0]["name"], left["contexts"][0]["current"]]), json!(["other", false]));
    assert!(!fs::read_to_string(&file).unwrap().contains(token.trim()));
}

#[test]
fn the_operator_gets_a_login_address_for_the_only_administrator_or_a_named_user() {
    let cli = Cli::new();
    let console = |flags: &str| cli.run(&format!("console --data-dir {} {flags}", cli.dir.data().display()));
    assert!(console("").ok().starts_with(&format!("http://{}/console/enter?code=", cli.node.http)));
    cli.run("user create ann --admin --no-password").ok();
    cli.run("user create app --no-password").ok();
    console("").fails(1, "several administrators");
    console("--user app").fails(1, "needs the tag management");
    assert_eq!(console("--user ann --json").json()["user"], "ann");
}
