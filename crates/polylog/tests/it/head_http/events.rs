// SPDX-License-Identifier: Apache-2.0
//! Server-sent events.

use super::{add_ann, permit_ann, start};
use crate::node::rights::administer;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, until};
use crate::support::web_client::WebClient;
use serde_json::json;

fn follow(mut client: WebClient, target: &str) -> WebClient {
    let head = client.ask(&format!("GET /topics/{target}"));
    assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")), "{head:?}");
    client
}

fn resume(node: &Node, id: &str, target: &str) -> WebClient {
    follow(WebClient::connect(node).with("Last-Event-ID", id), target)
}

#[test]
fn a_stream_resumes_behind_any_event_and_across_a_kill_without_loss_or_repetition() {
    let dir = TestDir::new();
    let mut node = start(&dir, &[]);
    let mut client = WebClient::connect(&node);
    client.ok("POST /topics/t?subject=orders.old old");
    let target = "t/events?subject=orders.%23";
    let mut id = follow(WebClient::connect(&node), target).block().id;
    for number in 0..12 {
        client.ok(&format!("POST /topics/t?key={number}&subject=orders.new.{number} {number}"));
        client.ok(&format!("POST /topics/t?key={number}&subject=other skipped"));
    }
    node.kill();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2"), ("POLYLOG_WEB_HEARTBEAT_MS", "100ms")]);
    let mut numbers: Vec<u32> = Vec::new();
    while numbers.len() < 12 {
        let event = resume(&node, &id, target).event();
        numbers.push(event.data["body"].as_str().unwrap().parse().unwrap());
        id = event.id;
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..12));

    // The stream follows the partitions that the topic gains.
    let mut stream = resume(&node, &id, target);
    administer(&node, r#"PATCH /v1/topics/t {"partition_count":5}"#);
    let mut client = WebClient::connect(&node);
    let key = (0..).find(|key| client.ok(&format!("POST /topics/t?key={key}"))["partition"] == 4).unwrap();
    client.ok(&format!("POST /topics/t?key={key}&subject=orders new"));
    assert_eq!(stream.event().data["body"], "new");
}

#[test]
fn a_stream_shows_only_committed_records_and_names_every_gap() {
    let dir = TestDir::new();
    let node = start(&dir, &[]);
    let mut kafka = Client::connect(node.kafka);
    let target = "t/events?from=start&partitions=0";
    let mut stream = follow(WebClient::connect(&node), target);
    let first_id = stream.block().id;
    let abort = kafka.open_transaction("w", "t", &[b"aborted"]).with_committed(false);
    assert_eq!(kafka.call(3, &abort).error_code, 0);
    let commit = kafka.open_transaction("v", "t", &[b"one", b"two\n\ndata: forged"]);
    assert_eq!(kafka.call(3, &commit).error_code, 0);
    let one = stream.event();
    let two = stream.event();
    assert_eq!([&one.data["body"], &two.data["body"]], ["one", "two\n\ndata: forged"]);
    assert_eq!(resume(&node, &one.id, target).event().data, two.data, "an id can point into a batch");
    let by_polyfill = format!("{target}&last_event_id={first_id}&lastEventId={}", one.id);
    assert_eq!(follow(WebClient::connect(&node), &by_polyfill).event().data, two.data);
    let mut from_time = follow(WebClient::connect(&node), "t/events?from=2999-01-01T00:00:00+01:00");
    WebClient::connect(&node).ok("POST /topics/t three");
    assert_eq!(from_time.event().data["body"], "three");

    administer(&node, r#"POST /v1/topics/t/trim {"before":{"anchor":"end"}}"#);
    let gap = resume(&node, &first_id, target).event();
    assert_eq!((&*gap.kind, &gap.data["from"]), ("gap", &json!(0)));
    administer(&node, "DELETE /v1/topics/t");
    let end = std::iter::repeat_with(|| stream.event()).find(|event| event.kind == "end" || event.id.is_empty());
    assert_eq!(end.unwrap().data["error"], "not_found");
    administer(&node, r#"PUT /v1/topics/t {"partition_count":65}"#);
    assert_eq!(WebClient::connect(&node).ask("GET /topics/t/events").error(), "400 malformed");
    kafka.produce("t", &[b"again"]);
    let mut anew = resume(&node, &two.id, target);
    assert_eq!((&*anew.event().kind, anew.event().data["body"].take()), ("gap", json!("again")));
}

#[test]
fn a_stream_ends_with_its_token_and_with_its_right_and_no_log_shows_the_token() {
    let dir = TestDir::new();
    let node = start(&dir, &[]);
    let token = add_ann(&node);
    assert_eq!(WebClient::connect(&node).ask(&format!("POST /topics/t?access_token={token}")).error(), "400 malformed");
    assert_eq!(WebClient::connect(&node).ask(&format!("GET /topics/t/events?access_token={token}x")).status, 401);
    let mut by_token = follow(WebClient::connect(&node), &format!("t/events?access_token={token}"));
    let mut by_key = follow(WebClient::log_in(&node, "ann", "secret"), "t/events");
    administer(&node, "DELETE /v1/users/ann/keys/t");
    assert_eq!(by_token.event().data["error"], "credentials");
    WebClient::connect(&node).ok("POST /topics/t x");
    assert_eq!(by_key.event().data["body"], "x");
    permit_ann(&node, "^$");
    assert_eq!(by_key.event().data["error"], "denied");
    assert_eq!([by_token.event().id, by_key.event().id], ["", ""], "the connections end");
    assert!(node.log().iter().all(|line| !line.to_string().contains(&token)));
}

#[test]
fn a_stream_reads_no_faster_than_its_client() {
    const COUNT: u64 = 40;
    let dir = TestDir::new();
    let node = start(&dir, &[("POLYLOG_CONNECTIONS_WRITE_STALL_MS", "1s")]);
    let mut kafka = Client::connect(node.kafka);
    (0..COUNT).for_each(|_| _ = kafka.produce("t", &[&vec![b'x'; 500_000]]));
    let _deaf = follow(WebClient::connect(&node), "t/events?from=start&partitions=0");
    until(|| node.log().iter().any(|line| line["setting"] == "connections.write_stall_ms"));
    // Each read yields one record, and the sockets of both ends hold up to ten megabytes.
    assert!((1..3 * COUNT / 4).contains(&node.stat("polylog_fetch_read_seconds_count")));
}
