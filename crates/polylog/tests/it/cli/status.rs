// SPDX-License-Identifier: Apache-2.0
//! `polylog status` and `connection`, and the JSON of every list.

use super::{Cli, finish, polylog_with};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, until};
use clap::Subcommand;
use head_amqp::wire::Method;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

/// The verdict must not depend on how full the disk of the testing machine is.
pub const IGNORE_DISK: &str = "alert rule set disk-high --above 100";

#[test]
fn a_well_broker_says_so_on_one_screen() {
    let cli = Cli::new();
    cli.run(IGNORE_DISK).ok();
    cli.run("queue create q").ok();
    cli.run_with("produce --queue q", "a\nb\n").ok();
    let screen = cli.run("status").ok();
    assert!(screen.starts_with(&format!("The broker at http://{} is well.\n", cli.node.http)), "{screen}");
    assert!(screen.contains("2 messages ready") && screen.contains("1 of 1 shard serving"), "{screen}");
    assert!(screen.lines().count() <= 24, "{screen}");
    let report = cli.run("status --json").json();
    assert_eq!((&report["well"], &report["problems"]), (&json!(true), &json!([])));
    assert_eq!(report["totals"]["ready"], 2);
}

#[test]
fn a_user_with_few_rights_gets_the_verdict_and_fewer_details() {
    let cli = Cli::new();
    cli.run(IGNORE_DISK).ok();
    cli.run_with("user create ann --tag management", "secret\n").ok();
    let report = cli.run("status --json --login ann:secret").json();
    assert!(report["well"] == true && report["totals"].is_object() && report["node"].is_null(), "{report}");
    let screen = cli.run("status --login ann:wrong").ok();
    assert!(screen.contains("is well") && screen.contains("details are missing: Login failed"), "{screen}");
}

#[test]
fn a_degraded_broker_is_not_well_although_it_is_ready() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let command = polylog_with(&["status", "--api", &listener.local_addr().unwrap().to_string()]);
    let node = std::thread::spawn(move || {
        for (status, body) in [(200, "degraded: the disk is full\n"), (503, r#"{"detail":"busy"}"#)] {
            let mut stream = listener.accept().unwrap().0;
            stream.set_read_timeout(Some(LONG)).unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    let done = finish(command, "");
    assert!(done.code == 1 && done.out.contains("NOT well.\n\nproblem  degraded: the disk is full\n"), "{done:?}");
    node.join().unwrap();
}

#[test]
fn connections_of_several_protocols_are_listed_and_closed() {
    let cli = Cli::new();
    let mut amqp = AmqpClient::connect(cli.node.amqp());
    let _mqtt = MqttClient::connect(&cli.node, "");
    let list = |filter: &str| cli.run(&format!("connection list --json {filter}")).json()["connections"].clone();
    assert_eq!(list("").as_array().unwrap().len(), 2);
    assert_eq!(list("--user nobody"), json!([]));
    let table = cli.run("connection list").ok();
    assert!(table.contains("mqtt") && table.contains(&amqp.stream.local_addr().unwrap().to_string()), "{table}");

    let id = &list("--protocol amqp")[0]["id"];
    let closed = cli.run_names(&format!("connection close {id} --json --reason"), &["see you & bye"], "");
    assert_eq!(closed.json(), json!({"closed": [id]}));
    let Received::Method(Method::ConnectionClose(close)) = amqp.hear() else { panic!("no close") };
    assert!(close.reply_text.to_string().contains("see you & bye"), "{close:?}");
    drop(amqp);
    until(|| list("--protocol amqp") == json!([]));
    cli.run(&format!("connection close {id}")).fails(3, "there is no connection");
}

#[test]
fn every_list_prints_one_json_object_with_its_rows() {
    let broker = Cli::new();
    let tree = cli::Command::augment_subcommands(clap::Command::new("polylog"));
    let nouns: Vec<_> = tree.get_subcommands().filter(|noun| noun.find_subcommand("list").is_some()).collect();
    assert!(nouns.len() >= 14);
    for noun in nouns {
        let document = broker.run(&format!("{} list --json", noun.get_name())).json();
        let fields = document.as_object().unwrap();
        let rows: Vec<_> = fields.iter().filter(|(name, _)| !name.ends_with("_count")).collect();
        assert!(matches!(rows[..], [(_, rows)] if rows.is_array()), "{document}");
    }
}
