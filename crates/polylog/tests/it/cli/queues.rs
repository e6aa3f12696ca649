// SPDX-License-Identifier: Apache-2.0
//! `polylog queue`, `exchange` and `binding`, and `produce` to queues and exchanges.

use super::Cli;
use crate::support::amqp_client::AmqpClient;
use head_amqp::wire::{Properties, Value};
use serde_json::json;

impl Cli {
    fn ready(&self, queue: &str) -> u64 {
        let described = self.run_names("queue describe --json --", &[queue], "").json();
        described["queues"][0]["messages_ready"].as_u64().unwrap()
    }
}

#[test]
fn queues_are_created_described_purged_and_deleted() {
    let cli = Cli::new();
    let create = "queue create jobs --type quorum --argument x-max-length=5";
    assert_eq!(cli.run(create).err, "created: jobs\n");
    let again = cli.run(&format!("{create} --json")).json();
    assert_eq!(again, json!({"queues": [{"vhost": "/", "name": "jobs", "created": false}]}));
    cli.run("queue create jobs").fails(1, "inequivalent");
    cli.run("queue create jobs --vhost nowhere").fails(3, "nowhere");
    assert_eq!(cli.run_with("produce --queue jobs", "a\nb\n").err, "2 messages written to queue jobs\n");

    let described = cli.run("queue describe jobs").ok();
    for part in
        ["type       quorum, durable\n", "messages   2 ready, 0 unacknowledged", "x-max-length=5", "amq.default"]
    {
        assert!(described.contains(part), "{part}\n{described}");
    }
    cli.run("queue describe jbos").fails(3, "there is no queue \"jbos\"; did you mean \"jobs\"?");
    cli.run("queue describe jobs --vhost nowhere").fails(3, "nowhere");

    cli.run("queue purge jobs").fails(2, "Purge jobs? This deletes 2 messages.");
    cli.run("queue purge jobs other --yes").fails(3, "other");
    cli.run("queue delete jobs --if-empty --yes").fails(1, "not empty");
    assert_eq!(cli.ready("jobs"), 2);
    assert_eq!(cli.run("queue purge jobs --yes --json").json(), json!({"purged": ["jobs"]}));
    assert_eq!(cli.ready("jobs"), 0);

    let mut consumer = AmqpClient::connect(cli.node.amqp());
    consumer.consume("jobs", false);
    assert!(cli.run("queue describe jobs").ok().contains("CONSUMER"));
    cli.run("queue delete jobs --if-unused --yes").fails(1, "in use");
    cli.run("queue delete jobs").fails(2, "--yes");
    assert_eq!(cli.run("queue delete jobs --yes --json").json(), json!({"deleted": ["jobs"]}));
    cli.run("queue delete jobs --yes").fails(3, "there is no queue");
}

#[test]
fn an_exchange_routes_by_its_bindings_until_they_are_deleted() {
    let cli = Cli::new();
    cli.run("exchange create events --type topic").ok();
    cli.run("exchange create copies --type fanout --internal").ok();
    cli.run("queue create eu all").ok();
    assert_eq!(cli.run("binding create events eu -k eu.#").err, "bound: events -> eu (key eu.#)\n");
    cli.run("binding create events copies --to-exchange -k *.order").ok();
    cli.run("binding create copies all").ok();
    cli.run("binding create events nobody").fails(3, "nobody");

    let written = cli.run_with("produce --exchange events -K : -H from=test --json", "eu.order:1\nus.order:2\n").json();
    assert_eq!(written, json!({"vhost": "/", "exchange": "events", "messages": 2}));
    assert_eq!((cli.ready("eu"), cli.ready("all")), (1, 2));
    let mut client = AmqpClient::connect(cli.node.amqp());
    assert_eq!(client.get("eu").unwrap().1, "1");
    let properties = Properties::new(client.properties.clone()).unwrap();
    assert_eq!(properties.delivery_mode, Some(2));
    assert_eq!(properties.headers.unwrap().get("from"), Some(Value::String("test".into())));

    let described = cli.run("exchange describe events").ok();
    assert!(
        described.contains("topic, durable\n") && described.contains("copies       exchange  *.order"),
        "{described}"
    );
    cli.run("binding delete events eu --yes").fails(3, "eu.#");
    cli.run("binding delete events eu -k eu.#").fails(2, "--yes");
    cli.run("binding delete events eu -k eu.# --yes").ok();
    cli.run("binding describe events eu").fails(3, "there is no binding");
    let id = cli.run("binding describe events copies --to-exchange --json").json()["bindings"][0]["id"].clone();
    cli.run("exchange delete events --if-unused --yes").fails(1, "in use");
    cli.run(&format!("binding delete events copies --to-exchange --yes --id {}", id.as_str().unwrap())).ok();
    cli.run("exchange delete events --if-unused --yes").ok();
    cli.run("exchange describe event").fails(3, "there is no exchange");
}

#[test]
fn produce_names_the_line_that_no_queue_took() {
    let cli = Cli::new();
    cli.run("produce --queue q").fails(3, "there is no queue \"q\"");
    cli.run("produce --exchange x").fails(3, "there is no exchange \"x\"");
    cli.run("queue create q -a x-max-length=4 -a x-overflow=reject-publish").ok();
    cli.run("binding create amq.direct q -k known").ok();
    let lost = cli.run_with("produce --exchange amq.direct -K :", "known:a\nknown:a\nother:a\nknown:a\n");
    lost.fails(1, "line 3 is unroutable: no binding of exchange \"amq.direct\" matches the routing key \"other\"");
    lost.fails(1, "3 messages written");
    let full = cli.run_with("produce --queue q", "a\nb\nc\n");
    full.fails(1, "line 2 was refused by queue \"q\"");
    full.fails(1, "1 message written");
    cli.run_with("produce --exchange amq.direct -K :", &format!("{}:a", "k".repeat(256)))
        .fails(1, "line 1: the routing");
    for wrong in
        ["produce", "produce t --queue q", "produce --queue q -z zstd", "produce t -k key", "produce t --vhost v"]
    {
        assert_eq!(cli.run(wrong).code, 2, "{wrong}");
    }
}

#[test]
fn many_lines_and_long_lines_reach_a_queue_in_order() {
    let cli = Cli::new();
    cli.run("queue create q").ok();
    let long = "x".repeat(400_000);
    let numbers: String = (0..20_000).map(|number| format!("{number}\n")).collect();
    cli.run_with("produce --queue q", &format!("{long}\n\n{numbers}")).ok();
    assert_eq!(cli.ready("q"), 20_002);
    let mut client = AmqpClient::connect(cli.node.amqp());
    for expected in [&long, "", "0", "1"] {
        assert!(client.get("q").unwrap().1 == expected);
    }
}

#[test]
fn odd_names_reach_exactly_their_objects() {
    let cli = Cli::new();
    for name in ["a/b", "a b+c", "..", ".", "100%", "%2F", "a?b#c&d=e", "订单", "-x", "red\x1b[31m"] {
        let run = |line: &str, names: &[&str]| {
            let done = cli.run_names(&format!("{line} --"), names, "one\n");
            assert!(done.code == 0 && !(done.out.clone() + &done.err).contains('\x1b'), "{line} {name:?}: {done:?}");
        };
        run("queue create", &[name]);
        run("exchange create --type fanout", &[name]);
        run("binding create", &[name, name]);
        cli.run_names("produce", &[&format!("--exchange={name}")], "one\n").ok();
        assert_eq!(cli.ready(name), 1);
        run("queue list", &[]);
        run("queue describe", &[name]);
        run("exchange describe", &[name]);
        run("binding delete --yes", &[name, name]);
        run("queue purge --yes", &[name]);
        run("exchange delete --yes", &[name]);
        run("queue delete --yes", &[name]);
    }
    assert_eq!(cli.run("queue list --json").json(), json!({"queues": []}));
}

#[test]
fn the_default_exchange_has_two_names_and_cannot_change() {
    let cli = Cli::new();
    cli.run("queue create q").ok();
    assert!(cli.run("exchange list").ok().contains("amq.default"));
    for name in ["", "amq.default"] {
        let described = cli.run_names("exchange describe --json", &[name], "").json();
        assert_eq!(described["exchanges"][0]["bindings"][0]["destination"], "q");
        cli.run_names("produce -k q --exchange", &[name], "a\n").ok();
        cli.run_names("binding create", &[name, "q"], "").fails(1, "the default exchange cannot change");
    }
    assert_eq!(cli.ready("q"), 2);
    cli.run("exchange delete amq.default --yes").fails(1, "the default exchange cannot change");
}

#[test]
fn each_command_needs_only_the_right_to_do_its_work() {
    let cli = Cli::new();
    cli.run("vhost create shop").ok();
    // Only the writer has no tag, because publishing does not use HTTP.
    for (user, tag, rights) in [
        ("owner", "--tag management", "--write ^$ --read ^$"),
        ("binder", "--tag management", "--configure ^$ --write ^q$ --read ^x$"),
        ("reader", "--tag management", "--configure ^$ --write ^$ --read ^q$"),
        ("writer", "", "--configure ^$ --write ^(x|amq.default)$ --read ^$"),
    ] {
        cli.run_with(&format!("user create {user} {tag}"), "secret\n").ok();
        cli.run(&format!("permission set {user} --vhost shop {rights}")).ok();
    }
    let run = |user: &str, line: &str| cli.run_with(&format!("{line} --vhost shop --login {user}:secret"), "a\n");
    run("owner", "queue create q").ok();
    run("owner", "exchange create x").ok();
    run("binder", "binding create x q").ok();
    run("writer", "produce --exchange x").ok();
    run("writer", "produce --queue q").ok();
    run("reader", "produce --queue q").fails(1, "ACCESS_REFUSED");
    assert!(run("reader", "queue describe q").ok().contains("2 ready"));
    assert_eq!(run("reader", "queue delete q --yes").code, 1);
    run("reader", "queue purge q --yes").ok();
    run("binder", "exchange describe x").ok();
    run("binder", "binding delete x q --yes").ok();
    run("owner", "exchange delete x --yes").ok();
    run("owner", "queue delete q --yes").ok();
}

#[test]
fn a_name_with_a_line_break_creates_nothing() {
    let cli = Cli::new();
    for noun in ["queue", "exchange"] {
        cli.run_names(&format!("{noun} create"), &["jobs\r"], "").fails(2, "line break");
        cli.run(&format!("{noun} describe jobs")).fails(3, "there is no");
    }
}

#[test]
fn closed_outputs_change_no_exit_code() {
    let cli = Cli::new();
    for (line, code) in [
        ("queue create jobs", 0),
        ("queue create amq.bad --json", 1),
        ("connection close 999 --json", 3),
        ("topic describe absent", 3),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let status = cli.command(line).stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap();
        assert_eq!(status.code(), Some(code), "{line}");
    }
}

#[test]
fn only_a_drop_that_nobody_has_asked_for_is_a_warning() {
    let cli = Cli::new();
    cli.run("queue create short --argument x-max-length=1").ok();
    for _ in 0..2 {
        rig::http::call(Some(cli.node.http), "POST /v1/messages", r#"{"key":"short","payload":"m"}"#).unwrap();
    }
    cli.run("queue purge short --yes").ok();
    assert_eq!(cli.node.logged(&[("reason", "overflow")])["level"], "WARN");
    assert_eq!(cli.node.logged(&[("reason", "purged")])["level"], "INFO");
}
