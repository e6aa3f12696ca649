// SPDX-License-Identifier: Apache-2.0
//! The broker's side of SQL: the worker's supervision, grants, and queries over HTTP.

use super::logins::{log_in, topics};
use crate::support::process::{signal, until};
use crate::support::stand_in::{Socket, StandIn, await_close, call, emit};
use kafka_protocol::messages::{CreateAclsRequest, DescribeUserScramCredentialsRequest};
use serde_json::{Value, json};
use sql_api::worker::Launch;
use std::io::Write;

const GUEST: &str = "guest:guest";

fn ok(node: &StandIn, request: &str) -> Value {
    let (status, answer) = call(node.node.http, GUEST, request);
    assert!(status < 300, "{request}: {status} {answer}");
    answer
}

fn add_user(node: &StandIn, name: &str, tags: &[&str]) {
    ok(node, &format!("PUT /v1/users/{name} {}", json!({ "password": name, "tags": tags })));
    ok(node, &format!(r#"PUT /v1/permissions/{name} {{"configure":"^own","write":"^own","read":"^own"}}"#));
}

fn door(launch: &Launch) -> &str {
    launch.broker.api_url.strip_prefix("http://").unwrap()
}

fn login(user: &str, password: &str, address: &str) -> String {
    format!("POST /v1/sql/logins {}", json!({ "user": user, "password": password, "address": address }))
}

fn grant(launch: &Launch, user: &str, password: &str, address: &str) -> String {
    let (status, grant) = call(door(launch), &launch.token.0, &login(user, password, address));
    assert_eq!(status, 200, "{grant}");
    grant["token"].as_str().unwrap().to_owned()
}

fn sasl(token: &str) -> String {
    format!("n,,\x01auth=Bearer {token}\x01\x01")
}

fn lives(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|line| !line.contains(") Z "))
}

#[test]
fn a_worker_that_appears_later_starts_restarts_and_ends_with_the_node() {
    let mut stand_in = StandIn::without_program(&[("POLYLOG_SQL_SESSIONS_MAX", "3")]);
    let (status, problem) = call(stand_in.node.http, GUEST, r#"POST /v1/sql/queries {"statement":"SELECT 1"}"#);
    assert_eq!((status, problem["detail"].as_str()), (503, Some(sql_api::NO_WORKER)));
    assert_eq!(stand_in.node.stat("polylog_sql_worker_up"), 0);

    stand_in.install();
    let (first, launch) = stand_in.next_launch();
    assert_eq!(launch.limits, sql_api::worker::Limits { sessions_max: 3, ..Default::default() });
    assert!(![0, 5439].contains(&launch.postgres.unwrap().bind.port()), "a node on free ports takes no fixed port");
    assert_eq!(stand_in.node.logged(&[("target", "sql"), ("level", "WARN")])["message"], "hello [2J");

    signal(first, "-KILL");
    let (second, relaunch) = stand_in.next_launch();
    assert_ne!(relaunch.socket, launch.socket);
    assert_eq!(
        ["worker_up", "worker_restarts_total"].map(|it| stand_in.node.stat(&format!("polylog_sql_{it}"))),
        [1, 1]
    );
    signal(second, "-STOP");
    assert_eq!(stand_in.node.terminate(), 0);
    assert!(!lives(second));
}

#[test]
fn a_busy_port_stops_nothing_and_the_worker_dies_with_a_killed_node() {
    let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut stand_in = StandIn::without_program(&[("POLYLOG_SQL_BIND", &busy.local_addr().unwrap().to_string())]);
    stand_in.install();
    let (pid, launch) = stand_in.next_launch();
    assert_eq!(launch.postgres.unwrap().bind, busy.local_addr().unwrap());
    stand_in.node.kill();
    until(|| !lives(pid));
}

#[test]
fn a_grant_reads_as_its_user_administers_nothing_and_dies_with_the_password() {
    let (stand_in, launch) = StandIn::start();
    let public = stand_in.node.http;
    let private = launch.broker.kafka.parse().unwrap();
    add_user(&stand_in, "ann", &[]);
    for topic in ["own", "foreign", "office"] {
        ok(&stand_in, &format!("PUT /v1/topics/{topic} {{}}"));
    }
    let rule = json!({ "user": "ann", "effect": "allow", "action": "read", "resource": "topic", "name": "office",
        "source": "10.0.0.0/8" });
    ok(&stand_in, &format!("POST /v1/rules {rule}"));
    let [near, far] = ["10.0.0.1", "192.0.2.1"].map(|address| grant(&launch, "ann", "ann", address));
    for listener in [private, stand_in.node.kafka] {
        let seen = |token| topics(&mut log_in(listener, "OAUTHBEARER", &sasl(token)).unwrap()).unwrap().join(" ");
        assert_eq!([seen(&near), seen(&far)], ["office own", "own"], "rules see the address of the worker's client");
    }

    let admin = grant(&launch, "guest", "guest", "127.0.0.1");
    for request in ["GET /v1/users", "GET /v1/topics", "POST /v1/console/logins {}"] {
        assert_eq!([&admin, &launch.token.0].map(|token| call(public, token, request).0), [403, 403], "{request}");
    }
    assert_eq!(call(public, &admin, "GET /api/overview").0, 401);
    assert_eq!(call(public, &admin, &login("ann", "ann", "127.0.0.1")).0, 403);
    assert_eq!(call(public, &admin, r#"POST /v1/sql/queries {"statement":"SELECT 1"}"#).0, 403);
    let mut client = log_in(private, "OAUTHBEARER", &sasl(&admin)).unwrap();
    client.send(2, &CreateAclsRequest::default());
    assert!(client.receive::<CreateAclsRequest>(2).is_err());
    let mut client = log_in(stand_in.node.kafka, "OAUTHBEARER", &sasl(&admin)).unwrap();
    client.send(0, &DescribeUserScramCredentialsRequest::default());
    assert!(client.receive::<DescribeUserScramCredentialsRequest>(0).is_err());

    // The private listeners admit nothing else.
    assert_eq!(call(door(&launch), GUEST, "GET /v1/users").0, 401);
    assert!(log_in(private, "PLAIN", "\0guest\0guest").is_none());
    assert!(log_in(private, "OAUTHBEARER", &sasl(&launch.token.0)).is_none());
    assert_eq!(topics(&mut crate::support::kafka_client::Client::connect(private)), None);

    let renew = |token: &str| call(door(&launch), token, "POST /v1/sql/token");
    let (status, renewed) = renew(&far);
    assert_eq!((status, &renewed["user"], &renewed["namespace"]), (200, &json!("ann"), &json!("/")));
    let claim = admin.rsplit_once('.').unwrap().0;
    let signature = far.rsplit_once('.').unwrap().1;
    assert_eq!(renew(&format!("{claim}.{signature}")).0, 401);
    ok(&stand_in, r#"PUT /v1/users/ann {"password":"new"}"#);
    assert_eq!(renew(renewed["token"].as_str().unwrap()).0, 401);
    assert!(log_in(private, "OAUTHBEARER", &sasl(&far)).is_none());

    // A revoked key ends the sessions that the key has opened, and a user's limits count the worker's connections.
    let key = ok(&stand_in, "PUT /v1/users/ann/keys/laptop {}");
    let by_key = grant(&launch, "ann", key["secret"].as_str().unwrap(), "::1");
    let by_password = grant(&launch, "ann", "new", "::1");
    ok(&stand_in, "DELETE /v1/users/ann/keys/laptop");
    assert_eq!([renew(&by_key).0, renew(&by_password).0], [401, 200]);
    ok(&stand_in, r#"PUT /v1/users/ann/limits {"connections_max":0}"#);
    assert!(log_in(private, "OAUTHBEARER", &sasl(&by_password)).is_none());
}

#[test]
fn the_first_login_replaces_the_hash_of_guest_and_keeps_the_grant_of_its_query() {
    let (stand_in, launch) = StandIn::start();
    let socket = Socket::bind(&launch);
    ok(&stand_in, r#"POST /v1/sql/queries {"statement":"SELECT 1","wait_ms":0}"#);
    stand_in.node.logged(&[("object", "user guest"), ("message", "3 removed")]);
    // A later change of the registry returns only after the new hash is in force.
    add_user(&stand_in, "ann", &[]);
    assert_eq!(call(door(&launch), &socket.accept().0.grant.token.0, "POST /v1/sql/token").0, 200);
}

#[test]
fn no_worker_lends_loopback_to_guest_or_serves_a_foreign_user() {
    let (stand_in, launch) = StandIn::start();
    add_user(&stand_in, "root", &["administrator"]);
    add_user(&stand_in, "ann", &[]);
    for (worker, user, password, address, status) in [
        (&*launch.token.0, "guest", "guest", "127.0.0.1", 200),
        (&*launch.token.0, "guest", "guest", "192.0.2.1", 401),
        (&*launch.token.0, "ann", "wrong", "127.0.0.1", 401),
        (GUEST, "guest", "guest", "127.0.0.1", 200),
        (GUEST, "guest", "guest", "192.0.2.1", 401),
        ("root:root", "guest", "guest", "127.0.0.1", 401),
        ("root:root", "ann", "ann", "192.0.2.1", 200),
        ("ann:ann", "ann", "ann", "192.0.2.1", 200),
        ("ann:ann", "root", "root", "192.0.2.1", 401),
    ] {
        let answer = call(stand_in.node.http, worker, &login(user, password, address));
        assert_eq!(answer.0, status, "{user} from {address} through {worker}");
    }
}

#[test]
fn a_query_gives_each_page_once_to_its_owner_and_its_end_closes_the_socket() {
    let (stand_in, launch) = StandIn::start();
    let socket = Socket::bind(&launch);
    let node = &stand_in.node;
    add_user(&stand_in, "ann", &[]);
    let as_ann = |request: &str| call(node.http, "ann:ann", request);
    let begin = || as_ann(r#"POST /v1/sql/queries {"statement":"SELECT 'x'","wait_ms":0}"#);
    let path = |page: &Value| format!("/v1/sql/queries/{}", page["id"].as_str().unwrap());
    let fetch = |page: &Value| format!("POST {}/fetch {}", path(page), json!({ "page": page["next_page"] }));
    assert_eq!(as_ann(r#"POST /v1/sql/queries {"statement":"SELECT 1","user":"guest"}"#).0, 403);

    let first = begin().1;
    let (request, mut stream) = socket.accept();
    assert_eq!((&*request.grant.user, &*request.statement), ("ann", "SELECT 'x'"));
    node.logged(&[("target", "audit"), ("user", "ann"), ("object", "SQL: SELECT 'x'")]);
    assert_eq!(call(node.http, GUEST, &fetch(&first)).0, 404);
    let worker = std::thread::spawn(move || {
        emit(&mut stream, &json!([{ "columns": [{ "name": "n", "type": "BIGINT" }] }]));
        (0..40).for_each(|number| emit(&mut stream, &json!([{ "rows": [[number, "x".repeat(50_000)]] }])));
        emit(&mut stream, &json!([{ "done": "SELECT 40" }]));
    });
    let mut page = as_ann(&fetch(&first)).1;
    let mut numbers = Vec::new();
    assert!(!worker.is_finished(), "the node reads no further than its client");
    assert_eq!(as_ann(&fetch(&first)).0, 409);
    loop {
        numbers.extend(page["rows"].as_array().unwrap().iter().map(|row| row[0].as_u64().unwrap()));
        if page["next_page"].is_null() {
            break;
        }
        page = as_ann(&fetch(&page)).1;
    }
    assert_eq!((numbers, &page["tag"]), ((0..40).collect(), &json!("SELECT 40")));

    // A worker that dies, and a row without an end.
    let lost = begin().1;
    drop(socket.accept());
    assert_eq!(as_ann(&fetch(&lost)).1["failure"]["code"], "57P01");
    let endless = begin().1;
    let (_, mut stream) = socket.accept();
    std::thread::spawn(move || while stream.write_all(&[b' '; 65_536]).is_ok() {});
    assert_eq!(as_ann(&fetch(&endless)).1["failure"]["code"], "54000");

    let mut open: Vec<_> = (0..8).map(|_| (begin().1, socket.accept().1)).collect();
    assert_eq!(begin().0, 503);
    assert_eq!(as_ann(&format!("DELETE {}", path(&open[0].0))).0, 204);
    await_close(&mut open[0].1);
    let count = |outcome| node.stat(&format!("polylog_sql_queries_total{{outcome=\"{outcome}\"}}"));
    assert_eq!(["done", "failed", "cancelled"].map(count), [1, 2, 1]);
    assert_eq!(node.stat("polylog_sql_open_queries"), 7);
}
