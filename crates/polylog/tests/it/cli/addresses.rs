// SPDX-License-Identifier: Apache-2.0
//! The broker that a command reaches, and the servers that must never see a credential.

use super::{Cli, finish, polylog_with};
use crate::support::process::LONG;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpListener;

#[test]
fn an_unreachable_broker_error_names_the_address() {
    let cli = Cli::new();
    let nobody = cli.run("topic list --server 127.0.0.1:1");
    assert_eq!((nobody.code, nobody.out.as_str()), (4, ""));
    assert!(nobody.err.starts_with("polylog: cannot reach a broker at 127.0.0.1:1: "), "{}", nobody.err);
    assert!(nobody.err.contains("POLYLOG_SERVER"), "{}", nobody.err);
    // The port is open but serves HTTP.
    let other = cli.run(&format!("topic list --timeout 2s --server {}", cli.node.http));
    assert!([1, 4].contains(&other.code), "{other:?}");
    assert_eq!(cli.run("topic list --server no/host").code, 2);
    assert_eq!(cli.run("topic list --timeout 0").code, 2);
    assert_eq!(cli.run("topic lst").code, 2);
}

#[test]
fn a_command_for_one_broker_never_changes_another_broker() {
    let cli = Cli::new();
    let other = Cli::new();
    cli.run("topic create t").ok();
    let refused = cli.run(&format!("topic delete t --yes --server {}", other.node.kafka));
    assert!(refused.code == 2 && refused.err.contains("different brokers"), "{refused:?}");
    assert_eq!(cli.topics(), ["t"]);
}

#[test]
fn a_refused_connection_asks_whether_the_broker_runs() {
    for (line, flag) in [
        ("status --api 127.0.0.1:1", "--api"),
        ("queue list --api http://127.0.0.1:1/prefix", "--api"),
        ("consume t --server 127.0.0.1:1", "--server"),
        ("produce --queue q --amqp 127.0.0.1:1", "--amqp"),
    ] {
        let refused = finish(polylog_with(&line.split(' ').collect::<Vec<_>>()), "");
        refused.fails(4, &format!("Is the broker running? Start it with `polylog serve`, or set {flag}"));
    }
}

#[test]
fn a_queue_of_another_broker_on_the_same_host_gets_no_message() {
    let command = polylog_with(&["produce", "--queue", "q", "--server", "127.0.0.1:19092"]);
    finish(command, "a\n").fails(2, "pass the AMQP address of 127.0.0.1:19092 with --amqp");
}

/// Returns a listener that must stay unused, and a check of that.
fn trap() -> (String, impl FnOnce()) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (url, move || assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock))
}

#[test]
fn the_operator_token_goes_to_its_own_node_and_through_no_proxy() {
    let cli = Cli::new();
    let as_operator = |line: &str| cli.command(&format!("{line} --data-dir {}", cli.dir.data().display()));
    finish(as_operator("user delete guest --yes"), "").ok();
    let (proxy, assert_unused) = trap();
    let mut command = as_operator(&format!("user list --api http://{}/", cli.node.http));
    command.envs(["http_proxy", "HTTP_PROXY", "ALL_PROXY"].map(|name| (name, &proxy)));
    command.env_remove("no_proxy").env_remove("NO_PROXY");
    finish(command, "").ok();
    assert_unused();
    cli.run("user list").fails(1, "Login failed");
}

#[test]
fn the_operator_imports_definitions_without_an_account() {
    let cli = Cli::new();
    let as_operator = |line: &str| cli.command(&format!("{line} --data-dir {}", cli.dir.data().display()));
    cli.run("queue create jobs").ok();
    let exported = finish(as_operator("definitions export"), "").ok();
    cli.run("queue delete jobs --yes").ok();
    finish(as_operator("definitions import -"), &exported).ok();
    cli.run("queue describe jobs").ok();
}

#[test]
fn a_user_who_asks_for_tls_sends_no_login_in_clear_text_by_accident() {
    for flags in [
        ["topic", "list", "--tls"],
        ["group", "list", "--mechanism=scram-sha-512"],
        ["user", "list", "--ca-file=ca.pem"],
    ] {
        let mut command = super::polylog_with(&flags);
        command.args(["--api", "broker.invalid", "--login", "ann:secret"]);
        finish(command, "").fails(2, "would carry your login without TLS");
    }
}

#[test]
fn an_exported_login_never_replaces_a_token_in_silence() {
    let mut command = super::polylog_with(&["queue", "list", "--token", "any"]);
    command.env("POLYLOG_LOGIN", "guest:guest");
    finish(command, "").fails(2, "only one of");
}

#[test]
fn a_stranger_gets_no_token_and_its_redirect_is_not_followed() {
    let cli = Cli::new();
    let unauthenticated = TcpListener::bind("127.0.0.1:0").unwrap();
    let line =
        format!("user list --api {} --data-dir {}", unauthenticated.local_addr().unwrap(), cli.dir.data().display());
    let (target, assert_unused) = trap();
    let answer = format!("HTTP/1.1 307 Moved\r\nLocation: {target}/v1/users\r\nContent-Length: 0\r\n\r\n");
    let heard = std::thread::spawn(move || {
        let mut stream = unauthenticated.accept().unwrap().0;
        stream.set_read_timeout(Some(LONG)).unwrap();
        let head: String =
            BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        stream.write_all(answer.as_bytes()).unwrap();
        head
    });
    cli.run(&line).fails(1, &format!("redirects to {target}"));
    let head = heard.join().unwrap();
    assert!(head.starts_with("GET /v1/users") && !head.contains("Bearer"), "{head}");
    assert_unused();
}
