// SPDX-License-Identifier: Apache-2.0
//! The reads of `/v1`: their answers follow the OpenAPI document and are true.

use crate::support::kafka_client::Client;
use crate::support::process::{AS_GUEST, LONG, Node, TestDir, serve, until};
use crate::support::schema;
use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{JoinGroupRequest, OffsetCommitRequest, SyncGroupRequest};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

fn get(node: &Node, path: &str) -> (u16, Value) {
    let (status, body) = node.get(path);
    let value = serde_json::from_str(&body).unwrap_or_else(|why| panic!("{path}: {why}:\n{body}"));
    (status, value)
}

fn good(node: &Node, path: &str) -> Value {
    let (status, value) = get(node, path);
    assert_eq!(status, 200, "{path}: {value}");
    value
}

/// Returns the raw response: status line, headers and body.
fn raw(node: &Node, request: &str) -> String {
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

#[test]
fn every_route_is_in_the_document_and_answers_what_it_says() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "3"), ("POLYLOG_SHARDS", "2")]);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[b"one", b"two"]);
    let document = good(&node, "/v1/openapi.json");
    assert_eq!(document["openapi"], "3.1.1");
    let paths = document["paths"].as_object().unwrap();
    for (path, operations) in paths.iter().filter(|(_, operations)| operations.get("get").is_some()) {
        let answers = &operations["get"]["responses"];
        let asked = path.replace("{name}", "t").replace("{id}", "404");
        let answer = raw(&node, &format!("GET {asked} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"));
        let status: u16 = answer[9..12].parse().unwrap();
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        let needs_login = operations["get"]["security"] == json!([{ "basic": [] }, { "bearer": [] }]);
        assert_eq!(needs_login, path.starts_with("/v1/"), "{path}");
        let expected = if needs_login { 401 } else { 200 };
        assert_eq!(status, expected, "{asked}: {body}");
        let content = &answers[if status == 200 { "200" } else { "default" }]["content"];
        assert!(content.is_object(), "{asked} answered {status}, which the document does not know:\n{body}");
        if let Some(json) = content.get("application/json").or(content.get("application/problem+json")) {
            schema::check(&document, &json["schema"], &serde_json::from_str(body).unwrap());
        } else {
            assert_eq!(content["text/plain"]["schema"]["type"], "string");
        }
    }
    // Every link on the index page is documented too.
    for link in node.get("/").1.split("href=\"").skip(1) {
        assert!(paths.contains_key(link.split('"').next().unwrap()), "{link}");
    }
}

#[test]
fn the_document_is_whole_described_and_strict_and_only_probes_and_metrics_need_no_login() {
    let dir = TestDir::new();
    let document = good(&Node::start(&dir.data()), "/v1/openapi.json");
    let paths = document["paths"].as_object().unwrap();
    let mut ids = BTreeSet::new();
    for operation in paths.values().flat_map(|at_path| at_path.as_object().unwrap().values()) {
        let id = operation["operationId"].as_str().unwrap();
        assert!(ids.insert(id), "two operations have the id {id}");
        let needs_login = operation["security"] == json!([{ "basic": [] }, { "bearer": [] }]);
        let open = ["alive", "ready", "verdict", "metrics", "per_object_metrics", "detailed_metrics"];
        assert_eq!(needs_login, !open.contains(&id), "{id}");
    }
    let text = document.to_string();
    let references: Vec<&str> = text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert!(references.len() > ids.len());
    for pointer in references {
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        let fields = schema["properties"].as_object().into_iter().flat_map(|fields| fields.values());
        assert!(fields.chain([schema]).all(|schema| schema["description"].is_string()), "{name} lacks a comment");
        // A SQL worker of a newer version may send further fields.
        let of_workers = ["SqlDefinition", "SqlEnd", "SqlHeartbeat", "SqlLogin", "SqlReport", "SqlStatus"];
        if schema["enum"].is_null() && !of_workers.contains(&name.as_str()) {
            assert_eq!(schema["additionalProperties"], false, "{name} lacks deny_unknown_fields");
        }
    }
}

#[test]
fn the_node_exports_exactly_the_documented_metrics() {
    let dir = TestDir::new();
    let (_, page) = Node::start(&dir.data()).get("/metrics");
    let exported = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let (_, table) = include_str!("../../../../../docs/user/metrics.md").split_once("## All metrics").unwrap();
    let documented = table.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let mut exported: Vec<_> = exported.collect();
    exported.sort();
    assert_eq!(exported, documented.collect::<Vec<_>>());
}

#[test]
fn the_node_endpoint_reports_identity_and_storage() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[&[7; 50_000]]);
    let about = good(&node, "/v1/node");
    assert_eq!(about["cluster_id"], node.ready["cluster_id"]);
    assert_eq!(about["version"], node.ready["version"]);
    assert_eq!((&about["phase"], &about["phase_text"]), (&json!("ready"), &json!("ready")));
    assert_eq!(about["listeners"][0]["address"], node.ready["kafka"][0]["address"]);
    assert_eq!(about["connections"], 1);
    let storage = &about["storage"];
    assert_eq!(storage["data_dir"], dir.data().display().to_string());
    let shards = storage["shards"].as_array().unwrap();
    assert_eq!(shards.len(), 2);
    assert!(shards.iter().all(|shard| shard["durable_lsn"].as_u64() <= shard["applied_lsn"].as_u64()));
    let tail: u64 = shards.iter().map(|shard| shard["tail_bytes"].as_u64().unwrap()).sum();
    assert!(tail > 50_000);
    assert_eq!(about["memory"]["tail_bytes"], tail);
    assert!(storage["used_bytes"].as_u64() > Some(50_000));
    assert!(storage["disk_free_bytes"].as_u64() <= storage["disk_bytes"].as_u64());
    assert!(about["memory"]["resident_bytes"].as_u64() > Some(1_000_000));

    let mut in_memory = serve(&dir.data());
    in_memory.args(["--storage", "memory"]);
    let about = good(&Node::from(in_memory), "/v1/node");
    assert_eq!((&about["storage"]["mode"], &about["storage"]["data_dir"]), (&json!("memory"), &Value::Null));
}

#[test]
fn topics_are_listed_by_name_a_page_at_a_time() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "2"), ("POLYLOG_SHARDS", "2")]);
    let mut client = Client::connect(node.kafka);
    for name in ["c", "a", "b", "e", "d"] {
        client.make_topic(name);
    }
    client.produce("b", &[b"one", b"two", b"three"]);
    let mut names = Vec::new();
    let mut path = "/v1/topics?limit=2".to_owned();
    let mut pages = 0;
    loop {
        let page = good(&node, &path);
        assert_eq!(page["total"], 5);
        pages += 1;
        for topic in page["topics"].as_array().unwrap() {
            assert_eq!(topic["partition_count"], 2);
            let records = if topic["name"] == "b" { 3 } else { 0 };
            assert_eq!(topic["records"], records);
            assert_eq!(topic["stored_bytes"].as_u64() > Some(0), records > 0);
            names.push(topic["name"].as_str().unwrap().to_owned());
        }
        match page["next_after"].as_str() {
            Some(after) => path = format!("/v1/topics?limit=2&after={after}"),
            None => break,
        }
    }
    assert_eq!((names.join(""), pages), ("abcde".to_owned(), 3));
}

#[test]
fn a_topic_shows_its_partitions_and_what_was_set() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "250"), ("POLYLOG_SHARDS", "2")]);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[b"one", b"two"]);
    let topic = good(&node, "/v1/topics/t");
    assert_eq!((&topic["name"], &topic["partition_count"]), (&json!("t"), &json!(250)));
    assert_eq!(topic["topic_id"].as_str().unwrap().len(), 22);
    assert_eq!(topic["settings"]["retention_ms"], 7 * 24 * 3_600_000);
    let partitions = topic["partitions"].as_array().unwrap();
    assert_eq!((partitions.len(), &topic["next_after"]), (100, &json!(99)));
    assert_eq!((&partitions[0]["start_offset"], &partitions[0]["end_offset"]), (&json!(0), &json!(2)));
    assert!(partitions[0]["stored_bytes"].as_u64() > Some(0));
    assert_eq!((&partitions[99]["partition"], &partitions[99]["end_offset"]), (&json!(99), &json!(0)));
    let last = good(&node, "/v1/topics/t?limit=1000&after=199");
    assert_eq!(last["partitions"].as_array().unwrap().len(), 50);
    assert_eq!((&last["partitions"][0]["partition"], &last["next_after"]), (&json!(200), &Value::Null));
    let beyond = good(&node, "/v1/topics/t?after=4294967295");
    assert_eq!(beyond["partitions"], json!([]));
}

#[test]
fn errors_use_the_problem_details_format() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let document = good(&node, "/v1/openapi.json");
    let long = "x".repeat(5000);
    for (path, status, detail) in [
        ("/v1/topics/none", 404, "there is no topic \"none\""),
        ("/v1/topics/..%2F..%2Fidentity", 404, "there is no topic \"../../identity\""),
        ("/v1/topics/%ff", 400, "percent-encoded"),
        (&format!("/v1/topics/{long}"), 404, "there is no topic"),
        ("/v1/topics?limit=0", 400, "limit must be between 1 and 1000"),
        ("/v1/topics?limit=99999999999999999999", 400, "limit must be between 1 and 1000"),
        ("/v1/topics?lmit=1", 400, "unknown parameter \"lmit\""),
        ("/v1/topics?after=%", 400, "percent-encoded"),
        ("/v1/nothing", 404, "/v1/openapi.json"),
        ("/v1/", 404, "/v1/openapi.json"),
    ] {
        let (found, problem) = get(&node, path);
        assert_eq!(found, status, "{path}: {problem}");
        schema::check(&document, &json!({ "$ref": "#/components/schemas/Problem" }), &problem);
        assert_eq!(problem["status"], status);
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{path}: {problem}");
    }
    let text = raw(&node, "DELETE /v1/topics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(text.starts_with("HTTP/1.1 405 ") && text.contains("content-type: application/problem+json"), "{text}");
    let text =
        raw(&node, &format!("GET /v1/topics HTTP/1.1\r\nHost: localhost\r\n{AS_GUEST}\r\nConnection: close\r\n\r\n"));
    assert!(text.starts_with("HTTP/1.1 200 ") && text.contains("content-type: application/json"), "{text}");
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Commits an offset of partition 0 without being a member.
pub(super) fn commit(client: &mut Client, group: &str, topic: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default().with_partition_index(0).with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(text(topic).into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    assert_eq!(client.call(7, &request).topics[0].partitions[0].error_code, 0);
}

/// Joins as the group's only member and returns the member id.
fn join(client: &mut Client, group: &str) -> String {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(30_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let joined = client.call(3, &request);
    assert_eq!(joined.error_code, 0);
    // Version, one topic, one partition, no user data.
    let assigned = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\xff\xff\xff\xff");
    let assignment = SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
    let assignment = assignment.with_assignment(assigned);
    let request = SyncGroupRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment]);
    assert_eq!(client.call(3, &request).error_code, 0);
    joined.member_id.to_string()
}

#[test]
fn a_lag_of_markers_alone_has_no_age_and_no_cause() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    let end = client.open_transaction("pay", "t", &[b"one"]);
    assert_eq!(client.call(5, &end).error_code, 0);
    commit(&mut client, "done", "t", 1);
    commit(&mut client, "late", "t", 0);
    let group = |id: &str| good(&node, &format!("/v1/groups/{id}"));
    until(|| group("late")["lag_seconds"].as_u64() >= Some(6));
    let done = group("done");
    assert_eq!(json!([done["lag_total"], done["lag_seconds"], done["lag_cause"]]), json!([1, 0, null]));
    assert_eq!(group("late")["lag_cause"]["reason"], "no_members");
}

#[test]
fn groups_show_members_offsets_and_lag() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut client = Client::connect(node.kafka);
    for topic in ["t", "u"] {
        client.make_topic(topic);
        client.produce(topic, &[b"one", b"two", b"three"]);
    }
    commit(&mut client, "billing/eu", "t", 1);
    commit(&mut client, "billing/eu", "u", 3);
    commit(&mut client, "audit", "u", 0);
    let member_id = join(&mut client, "billing/eu");

    let document = good(&node, "/v1/openapi.json");
    let shaped = |path: &str, name: &str| {
        let answer = good(&node, path);
        schema::check(&document, &json!({ "$ref": format!("#/components/schemas/{name}") }), &answer);
        answer
    };
    let page = shaped("/v1/groups?limit=1", "GroupsAnswer");
    assert_eq!((&page["total"], &page["next_after"]), (&json!(2), &json!("audit")));
    let fields = ["group_id", "protocol", "protocol_type", "state", "group_type", "member_count", "lag"];
    let only_row = |page: &Value| {
        let [row] = &page["groups"].as_array().unwrap()[..] else { panic!("{page}") };
        json!(fields.map(|field| &row[field]))
    };
    assert_eq!(only_row(&page), json!(["audit", "kafka", "", "Empty", "classic", 0, 3]));
    let page = shaped("/v1/groups?limit=1&after=audit", "GroupsAnswer");
    assert_eq!(page["next_after"], Value::Null);
    assert_eq!(only_row(&page), json!(["billing/eu", "kafka", "consumer", "Stable", "classic", 1, 2]));

    let group = shaped("/v1/groups/billing%2Feu", "GroupAnswer");
    assert_eq!((&group["state"], &group["protocol_name"]), (&json!("Stable"), &json!("range")));
    assert_eq!(group["members"].as_array().unwrap().len(), 1);
    assert_eq!(
        (&group["members"][0]["member_id"], &group["members"][0]["client_id"]),
        (&json!(member_id), &json!("tests"))
    );
    assert_eq!(group["members"][0]["assigned"], json!({ "t": [0] }));
    let offset = |topic: &str, committed: u64, lag: u64| {
        let lag_seconds = if lag > 0 { group["lag_seconds"].as_u64().unwrap() } else { 0 };
        json!({ "topic": topic, "partition": 0, "committed_offset": committed,
            "start_offset": 0, "end_offset": 3, "lag": lag, "lag_seconds": lag_seconds })
    };
    assert_eq!(group["offsets"], json!([offset("t", 1, 2), offset("u", 3, 0)]));
    assert_eq!((&group["lag_total"], &group["offsets_complete"]), (&json!(2), &json!(true)));

    let (status, problem) = get(&node, "/v1/groups/nobody");
    assert_eq!((status, &problem["detail"]), (404, &json!("there is no group \"nobody\"")));

    // The first scrape measures the lag.
    let (_, text) = node.get("/metrics");
    for line in [
        "polylog_kafka_groups{state=\"Empty\",type=\"classic\"} 1",
        "polylog_kafka_groups{state=\"Stable\",type=\"classic\"} 1",
        "polylog_kafka_group_lag{group=\"audit\",topic=\"u\"} 3",
        "polylog_kafka_group_lag{group=\"billing/eu\",topic=\"t\"} 2",
        "polylog_kafka_group_lag{group=\"billing/eu\",topic=\"u\"} 0",
        "polylog_kafka_group_lag_largest 3",
        "polylog_kafka_group_lag_left_out 0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
    }
}

#[test]
fn series_of_lag_are_bounded_and_what_is_left_out_is_counted() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_METRICS_GROUP_LAG_SERIES_MAX", "10")]);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[b"one", b"two", b"three"]);
    for number in 0..30 {
        commit(&mut client, &format!("g{number:02}"), "t", 2);
    }
    commit(&mut client, "last", "t", 0);
    commit(&mut client, &"long".repeat(100), "t", 0);
    let (_, text) = node.get("/metrics");
    let series: Vec<&str> = text.lines().filter(|line| line.starts_with("polylog_kafka_group_lag{")).collect();
    assert_eq!(series.len(), 10, "{text}");
    assert_eq!(series[9], "polylog_kafka_group_lag{group=\"g09\",topic=\"t\"} 1");
    for line in ["polylog_kafka_group_lag_left_out 22", "polylog_kafka_group_lag_largest 3"] {
        assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
    }
}

#[test]
fn a_public_http_address_logs_a_warning() {
    for (address, is_warned_of) in [("127.0.0.1:0", false), ("0.0.0.0:0", true)] {
        let dir = TestDir::new();
        let mut command = serve(&dir.data());
        command.args(["--http", address]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        assert!(!ready.is_empty());
        crate::support::process::signal(child.id(), "-TERM");
        let output = child.wait_with_output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert_eq!(log.contains("HTTP is not bound to a loopback address"), is_warned_of, "{log}");
    }
}

#[test]
fn half_sent_requests_do_not_block_a_health_check() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut stalled: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(node.http).unwrap()).collect();
    for peer in &mut stalled {
        // The node may have evicted this peer already.
        let _ = peer.write_all(b"GET /readyz HT");
    }
    let start = std::time::Instant::now();
    assert_eq!(node.get("/readyz").0, 200);
    assert!(start.elapsed().as_secs() < 4, "the container's health check waits for 4 seconds");
}

#[test]
fn a_user_with_few_connections_keeps_them_on_a_full_listener() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    // The answer to HEAD has no body.
    let stays_open = |stream: &mut TcpStream, path: &str, login: &str| {
        stream.set_read_timeout(Some(LONG)).unwrap();
        stream.write_all(format!("HEAD {path} HTTP/1.1\r\nHost: localhost\r\n{login}\r\n").as_bytes()).unwrap();
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "HTTP/1.1 200 OK");
        !head.iter().any(|line| line == "connection: close")
    };
    let connect = || TcpStream::connect(node.http).unwrap();
    let guest = format!("{AS_GUEST}\r\n");
    let mut lasting = connect();
    assert!(stays_open(&mut lasting, "/v1/topics", &guest));
    let mut crowd: Vec<TcpStream> = (0..254).map(|_| connect()).collect();
    assert!(crowd.iter_mut().all(|stream| stays_open(stream, "/readyz", "")), "the listener has room");
    let mut newcomer = connect();
    assert!(stays_open(&mut newcomer, "/v1/topics", &guest));
    assert!(stays_open(&mut lasting, "/v1/topics", &guest));
    assert!(!stays_open(&mut crowd[0], "/readyz", ""), "the listener is full");
}
