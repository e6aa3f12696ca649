// SPDX-License-Identifier: Apache-2.0
//! One client cannot take what all clients share: the HTTP listeners, the memory for working sets, the broker's own
//! logs, and the alerts.

use super::samples::{samples_of, start};
use crate::support::process::{LONG, Node, until};
use rig::samples::{Client, Listeners, OWNER, Objects, Size, Template, Wire};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Sends a GET request, which must be served before any stalled request has timed out.
fn assert_served(address: SocketAddr, path: &str, authorization: &str, beside: &str) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(8))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {authorization}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap_or_else(|error| panic!("{path} beside {beside}: {error}"));
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200", "{path} beside {beside}");
}

/// Sends each request once for each number below `count`, as a user with rights only on its own names.
fn repeat_as(listeners: &Listeners, user: &str, count: u64, requests: &[&str]) {
    let mut client = Client::open(listeners, Wire::Http, Ipv4Addr::LOCALHOST).unwrap();
    for (number, text) in (0..count).flat_map(|number| requests.iter().map(move |text| (number, text))) {
        let request = Template::new(Wire::Http, text).request(Some(user), Size::Smallest, number);
        client.call(&request, Instant::now() + LONG).unwrap().served().unwrap();
    }
}

fn get(node: &Node, path: &str) -> Value {
    rig::http::fetch(Some(node.http), &format!("GET {path}"), "").unwrap().parse().unwrap()
}

#[test]
fn unfinished_requests_to_any_router_keep_nobody_else_out() {
    let (dir, node, listeners) = start(&[]);
    listeners.add_user(OWNER).unwrap();
    let objects = Objects::create(&listeners, "console", Size::Smallest).unwrap();
    let token = std::fs::read_to_string(dir.data().join("operator.token")).unwrap();
    let operator = format!("Bearer {}", token.split_whitespace().nth(1).unwrap());
    let samples = samples_of(Wire::Http);
    for (name, user, http) in [
        ("console:look", None, node.http),
        ("console:action", Some(OWNER), node.http),
        ("alter_topic", Some(OWNER), node.http),
        ("api-definitions:import", Some(OWNER), node.http),
        ("registry:look-up", Some(OWNER), node.http),
        ("registry:look-up", Some(OWNER), listeners.rocketmq),
    ] {
        let sample = samples.iter().find(|sample| sample.name == name).unwrap();
        let request = objects.template(Wire::Http, sample.text).request(user, Size::Smallest, 0);
        let stall = |_| {
            let mut client = Client::open(&Listeners { http, ..listeners }, Wire::Http, [127, 0, 1, 1].into()).unwrap();
            client.push(&request);
            client.write(request.bytes() - 1).unwrap();
            client
        };
        let _stalled: Vec<Client> = (0..400).map(stall).collect();
        assert_served(listeners.rocketmq, "/subjects", rig::http::GUEST, name);
        assert_served(node.http, "/v1/topics", &operator, name);
        for path in ["/v1/topics", "/api/whoami", "/registry/subjects", "/metrics", "/readyz"] {
            assert_served(node.http, path, rig::http::GUEST, name);
        }
    }
}

/// The sample itself, and one form for each of its names with the wide topic in that name's place. No list says which
/// names are topics, so a new sample is covered.
fn with_wide_topic(text: &str) -> BTreeSet<String> {
    let text = Template::smallest_text(text);
    let replaced = text.match_indices("own-").map(|(at, _)| {
        let rest = text[at..].trim_start_matches(|letter: char| letter.is_alphanumeric() || "-$".contains(letter));
        format!("{}own-wide{rest}", &text[..at])
    });
    replaced.chain([text.clone()]).collect()
}

/// A row for each queue would exceed the memory for sessions, so no answer may have such rows.
#[test]
fn a_small_request_about_a_wide_topic_pays_for_its_working_set() {
    const QUEUE_COUNT: usize = 13_000;
    let (_dir, node, listeners) = start(&[("POLYLOG_MEMORY_SESSION_BYTES_MAX", "1MiB")]);
    listeners.add_user(OWNER).unwrap();
    let rule = r#"{"user": "own", "effect": "allow", "action": "describe", "resource": "namespace"}"#;
    rig::http::call(Some(node.http), "POST /v1/rules", rule).unwrap();
    let send = |wire, text: &str| {
        let mut client = Client::log_in(&listeners, wire, Ipv4Addr::LOCALHOST, OWNER, Instant::now() + LONG).unwrap();
        client.push(&Objects::default().template(wire, text).request(Some(OWNER), Size::Smallest, 0));
        client.write(usize::MAX).unwrap();
        client
    };
    let call = |wire, text: &str| send(wire, text).answer(Instant::now() + LONG);
    let create = format!("17 topic=own-wide readQueueNums={QUEUE_COUNT} writeQueueNums={QUEUE_COUNT} perm=6");
    for text in [&create, r#"200 {"groupName":"own-progress"}"#, "15 topic=own-wide consumerGroup=own-progress"] {
        call(Wire::Remoting, text).unwrap().served().unwrap();
    }
    let refusal = call(Wire::Remoting, "208 topic=own-wide consumerGroup=own-progress").unwrap();
    assert!(refusal.to_string().contains("the broker is at a limit"), "{refusal}");
    // A consumer's settings open a ledger for each queue, although their answer is small.
    call(Wire::Grpc, "Telemetry open 2( 1:3 6( 1( 2=own-new ) 2( 1( 2=own-wide ) 2( 1:1 2=* ) ) ) )").unwrap();
    node.logged(&[("object", "Telemetry"), ("message", "refused with the code 42900")]);
    // A poll of all queues has a small answer too.
    for (wire, text, words) in [
        (Wire::Remoting, "200050 topic=own-wide consumerGroup=own-pop queueId=-1 invisibleTime=60000", "at a limit"),
        (Wire::Web, "POST /topics/own-wide/groups/own-web/receive", "memory is full"),
    ] {
        let refusal = call(wire, text).unwrap();
        assert!(String::from_utf8_lossy(&refusal.bytes).contains(words), "{text}: {refusal}");
    }
    let mut stream = send(Wire::Amqp, "60.10 0 100i16 0i8 & 60.20 0i16 'own-wide ' 0i8 ( )");
    stream.answer(Instant::now() + LONG).unwrap().served().unwrap();
    let refusal = stream.answer(Instant::now() + LONG).unwrap();
    assert!(refusal.to_string().contains("the memory for sessions is full"), "{refusal}");
    // A request about one queue pays nothing for the other queues.
    for (wire, text) in [
        (Wire::Remoting, "29 topic=own-wide timestamp=1"),
        (Wire::Remoting, "10 topic=own-wide body=x"),
        (Wire::Remoting, "11 topic=own-wide consumerGroup=own-progress subscription=*"),
        (Wire::Grpc, "SendMessage 1( 1( 2=own-wide ) 3( 3=id 5:1 6:1 ) 4=x )"),
        (Wire::Web, "POST /topics/own-wide x"),
        (Wire::Web, "POST /topics/own-wide/groups/own-web/ack?receipt=x"),
    ] {
        call(wire, text).unwrap().served().expect(text);
    }

    let mut samples =
        Vec::from_iter([Wire::Remoting, Wire::Grpc, Wire::Web, Wire::Kafka].into_iter().flat_map(samples_of));
    samples.sort_by_key(|sample| sample.name.to_lowercase().contains("delete"));
    let mut answers = Vec::new();
    let mut waiting = Vec::new();
    for sample in samples.iter().filter(|sample| !sample.is_login) {
        for text in with_wide_topic(sample.text) {
            // The sample before may have narrowed or deleted the topic.
            call(Wire::Remoting, &create).unwrap().served().unwrap();
            if sample.name.ends_with(":waiting") {
                waiting.push((sample.name, send(sample.wire, &text)));
                continue;
            }
            let answer = call(sample.wire, &text);
            // Kafka refuses by closing the connection.
            assert!(answer.is_ok() || sample.wire == Wire::Kafka, "{text} got no answer");
            answers.push((sample.name, answer));
        }
    }
    answers.extend(waiting.into_iter().map(|(name, mut client)| (name, client.answer(Instant::now()))));
    // An assignment lists its partitions in four bytes each. A group's description has the present and the target
    // assignment, and takes fetch memory.
    let bytes_max = |name: &str| 8 * QUEUE_COUNT * if name == "ConsumerGroupDescribe" { 2 } else { 1 };
    answers.retain(|(name, answer)| answer.as_ref().is_ok_and(|answer| answer.bytes.len() > bytes_max(name)));
    assert_eq!(Vec::from_iter(answers.iter().map(|(name, _)| *name)), [""; 0]);
}

#[test]
fn one_user_cannot_take_all_traces_of_a_namespace() {
    let (_dir, _node, listeners) = start(&[]);
    let counts = ["eve", "ann"].map(|user| {
        listeners.add_user(user).unwrap();
        let mut client = Client::open(&listeners, Wire::Http, Ipv4Addr::LOCALHOST).unwrap();
        let mut is_served = |text, number| {
            let request = Template::new(Wire::Http, text).request(Some(user), Size::Smallest, number);
            client.call(&request, Instant::now() + LONG).unwrap().is_served()
        };
        let requests = ["PUT /v1/queues/$u$n {}", "POST /v1/traces?queue=$u$n {}"];
        (0..20).take_while(|number| requests.iter().all(|text| is_served(text, *number))).count()
    });
    assert_eq!(counts, [12, 3]);
}

#[test]
fn one_user_cannot_take_all_alerts_of_a_rule_even_across_a_restart() {
    let settings = [("POLYLOG_ALERTS_INTERVAL_MS", "100ms")];
    let (dir, mut node, listeners) = start(&settings);
    for (user, count) in [("eve", 110), ("zoe", 1)] {
        listeners.add_user(user).unwrap();
        repeat_as(&listeners, user, count, &["PUT /v1/queues/$u$n {}"]);
    }
    let rule = r#"{"series": "backlog", "below": true, "threshold": 1, "duration_ms": 0}"#;
    rig::http::call(Some(node.http), "PUT /v1/alert-rules/empty", rule).unwrap();
    let assert_shared = |node: &Node| {
        let names = || get(node, "/v1/alerts?limit=1000").to_string();
        let left_out = || rig::http::metric_sum(&node.get("/metrics").1, "polylog_alerts_left_out");
        until(|| left_out() > Some(0.0) && names().contains("eve0"));
        assert_eq!((left_out(), names().contains("zoe0")), (Some(30.0), true));
    };
    assert_shared(&node);
    node.kill();
    assert_shared(&Node::start_with(&dir.data(), &settings));
}

#[test]
fn many_views_take_no_later_viewer_out_of_the_audit_log() {
    let (_dir, node, listeners) = start(&[]);
    let view =
        ["PUT /v1/topics/$u$n {}", r#"POST /v1/topics/$u$n/records {"value":"x"}"#, "GET /v1/topics/$u$n/records"];
    for (user, count) in [("eve", 201), ("ann", 1)] {
        listeners.add_user(user).unwrap();
        repeat_as(&listeners, user, count, &view);
    }
    assert_eq!(get(&node, "/v1/audit?kind=view&user=ann")["entries"][0]["object"], "topic ann0");
}

#[test]
fn a_flood_of_steps_leaves_another_user_its_trace() {
    let (_dir, node, listeners) = start(&[]);
    ["eve", "ann"].into_iter().for_each(|user| listeners.add_user(user).unwrap());
    let wide = format!("eve{}", "x".repeat(200));
    repeat_as(&listeners, "eve", 1, &[&format!(r#"PUT /v1/topics/{wide} {{"partition_count":2000}}"#)]);
    repeat_as(&listeners, "ann", 1, &["PUT /v1/topics/ann {}"]);
    let deadline = Instant::now() + LONG;
    let mut eve = Client::log_in(&listeners, Wire::Kafka, Ipv4Addr::LOCALHOST, "eve", deadline).unwrap();
    let batches: Vec<_> = (0..2000).map(|partition| format!("{partition} ( batch=x ) ;")).collect();
    let flood = Template::new(Wire::Kafka, &format!("0 v7 null -1i16 30000 [ '{wide} [ {} ] ; ]", batches.join(" ")));
    // A second can end between the flood and the other user's step, so one round would prove little.
    for offset in 0..3 {
        eve.call(&flood.request(Some("eve"), Size::Smallest, 0), deadline).unwrap();
        repeat_as(&listeners, "ann", 1, &[r#"POST /v1/topics/ann/records {"value":"x"}"#]);
        until(|| get(&node, &format!("/v1/trace?topic=ann&offset={offset}")).to_string().contains("published"));
    }
    assert!(node.stat("polylog_system_entries_dropped_total{topic=\"trace\"}") > 0);
}
