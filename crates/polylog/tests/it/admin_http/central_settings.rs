// SPDX-License-Identifier: Apache-2.0
//! Central settings on the real binary: revisions are checked, survive kills and reach every node.

use super::admin::Broker;
use super::http::commit;
use crate::node::cluster_members::{cli, member};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::{Client, fetch_request, frame};
use crate::support::mqtt_client::{self, MqttClient};
use crate::support::process::{Node, TestDir, serve, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::s3::Bucket;
use head_amqp::wire::Method;
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Runs `polylog settings ARGUMENTS`, and waits until the node has acted on the new revision.
#[track_caller]
fn settings(node: &Node, arguments: &str) -> u64 {
    let (code, output) = cli(node, &format!("settings {arguments} --json"));
    assert_eq!(code, 0, "{output}");
    let revision = output.parse::<Value>().unwrap()["to"].as_u64().unwrap();
    until(|| node.stat("polylog_settings_revision") == revision);
    revision
}

/// The value, the source and the pending value of one setting.
fn shown(node: &Node, name: &str) -> Value {
    let answer: Value = node.get("/v1/settings").1.parse().unwrap();
    let row = answer["settings"].as_array().unwrap().iter().find(|row| row["name"] == name).unwrap();
    json!([row["value"], row["source"], row["pending"]])
}

fn partition_count(node: &Node, topic: &str) -> usize {
    Client::connect(node.kafka).make_topic(topic).topics[0].partitions.len()
}

/// The coordinator of RocketMQ chooses this count.
fn queue_count(node: &Node, topic: &str) -> usize {
    RocketMqClient::connect(node).send(&format!("topic={topic}"), "", "x");
    partition_count(node, topic)
}

#[test]
fn after_a_kill_coordinators_have_the_central_values_but_none_that_conflicts_with_the_nodes_own() {
    let mut broker = Broker::start();
    settings(&broker.node, "set rocketmq.default_queues=5 kafka.consumer_heartbeat_ms=20s");
    broker.node.kill();
    let node = &Node::start_with(&broker.dir.data(), &[("POLYLOG_KAFKA_CONSUMER_SESSION_MS", "10s")]);
    assert_eq!(queue_count(node, "a"), 5);
    assert_eq!(shown(node, "kafka.consumer_heartbeat_ms"), json!(["750ms", "default", null]));
    node.logged(&[("why", "must be shorter than kafka.consumer_session_ms (10s, environment)")]);
}

#[test]
fn no_setting_that_controls_access_or_names_a_file_takes_a_central_value() {
    let parts =
        "insecure_ admin. auth. oauth. encryption. egress. http. tls_ _file _dir bind admit_ client_ids .program";
    for row in Broker::start().ok("GET /v1/settings")["settings"].as_array().unwrap() {
        let name = row["name"].as_str().unwrap();
        if parts.split(' ').any(|part| name.contains(part)) && name != "auth.failure_delay_ms" {
            assert!(row["scope"] == "local" && !row["scope_remark"].as_str().unwrap().is_empty(), "{row}");
        }
    }
}

#[test]
fn the_log_level_fairness_the_failure_delay_and_the_series_limit_act_at_once() {
    let broker = Broker::start();
    let node = &broker.node;
    settings(node, "set log.level=error");
    broker.ok("PUT /v1/namespaces/unlogged {}");
    assert_eq!(broker.status("nobody", "GET /v1/whoami"), 401);
    settings(node, "unset log.level");
    broker.ok("PUT /v1/namespaces/logged {}");
    node.logged(&[("object", "vhost logged")]);
    assert!(node.log().iter().all(|line| line["object"] != "vhost unlogged" && line["user"] != "nobody"));

    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    for (is_on, user_count) in [(false, 0), (true, 1), (false, 0)] {
        settings(node, &format!("set fairness={is_on}"));
        until(|| {
            client.produce("t", &[b"x"]);
            node.stat("polylog_fairness_users") == user_count
        });
    }

    settings(node, "set auth.failure_delay_ms=1s metrics.group_lag_series_max=1");
    let began = Instant::now();
    assert_eq!(broker.status("nobody", "GET /v1/whoami"), 401);
    assert!(began.elapsed() >= Duration::from_secs(1));
    ["a", "b", "c"].into_iter().for_each(|group| commit(&mut client, group, "t", 0));
    until(|| node.stat("polylog_kafka_group_lag_left_out") == 2);
}

#[test]
fn limits_on_connections_act_at_once_and_timeouts_reach_open_connections() {
    let broker = Broker::start();
    let node = &broker.node;
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    client.produce("t", &[&vec![7; 900_000]]);
    let is_admitted = || matches!(AmqpClient::open(node.amqp(), "guest", "guest").1, Method::ConnectionOpenOk(_));
    for name in ["connections.max", "connections.per_address_max"] {
        settings(node, &format!("set {name}=1"));
        assert!(!is_admitted(), "{name}");
        settings(node, &format!("unset {name}"));
        assert!(is_admitted(), "{name}");
    }

    let [mut slow, mut deaf] = [(); 2].map(|()| TcpStream::connect(node.kafka).unwrap());
    let fetch = frame(12, 1, &fetch_request("t", 0));
    slow.write_all(&fetch[..10]).unwrap();
    deaf.write_all(&fetch.repeat(40)).unwrap();
    until(|| node.stat(r#"polylog_memory_bytes{owner="fetch"}"#) > 0);
    for name in ["connections.write_stall_ms", "connections.request_ms_max"] {
        settings(node, &format!("set {name}=200ms"));
        let began = Instant::now();
        node.logged(&[("setting", name)]);
        assert!(began.elapsed() < Duration::from_secs(15), "the default of {name} has closed the connection");
    }
}

#[test]
fn a_pending_value_acts_after_a_kill_unless_the_node_overrides_or_ignores_it() {
    let mut broker = Broker::start();
    let values = "kafka.default_partitions=3 amqp.heartbeat_ms=7s mqtt.receive_max=77 rocketmq.body_bytes_max=1KiB";
    settings(&broker.node, &format!("set {values} connections.max=900 history.bytes_max=2MiB"));
    assert_eq!(shown(&broker.node, "history.bytes_max"), json!(["32MiB", "default", "2MiB"]));
    assert_eq!((partition_count(&broker.node, "a"), broker.node.stat("polylog_settings_pending")), (3, 1));

    broker.node.kill();
    broker.node = Node::start_with(&broker.dir.data(), &[("POLYLOG_CONNECTIONS_MAX", "800")]);
    let node = &broker.node;
    assert_eq!(shown(node, "history.bytes_max"), json!(["2MiB", "central", null]));
    assert_eq!(shown(node, "connections.max"), json!(["800", "environment", null]));
    assert_eq!((partition_count(node, "b"), node.stat("polylog_settings_pending")), (3, 0));
    let tune = AmqpClient::log_in(node.amqp(), "guest", "guest").1;
    assert!(matches!(&tune, Received::Method(Method::ConnectionTune(tune)) if tune.heartbeat == 7), "{tune:?}");
    let connack = MqttClient::over(mqtt_client::socket(node), 5).ask("connect id=a");
    assert!(connack.contains("=77"), "{connack}");
    let send = request(10, "topic=b queueId=0 sysFlag=0 flag=0 bornTimestamp=1").with_body("x".repeat(2000));
    let refusal = RocketMqClient::connect(node).call(&send);
    assert!(refusal.code != 0 && refusal.remark.contains("1024"), "{}", refusal.remark);
    settings(node, "unset history.bytes_max");
    assert_eq!(shown(node, "history.bytes_max"), json!(["2MiB", "central", "32MiB"]));
    settings(node, "rollback 1");

    broker.node.terminate();
    let mut command = serve(&broker.dir.data());
    command.arg("--ignore-central-settings");
    let node = &Node::from(command);
    assert_eq!(settings(node, "set connections.max=1"), 4);
    assert_eq!(shown(node, "connections.max"), json!(["auto", "default", null]));
    assert_eq!(partition_count(node, "c"), 1);
}

#[test]
fn a_bad_or_stale_change_leaves_no_trace_and_the_history_keeps_100_revisions() {
    let mut broker = Broker::start();
    broker.add_user("ann", "monitoring", r#"{"configure":".*","write":".*","read":".*"}"#);
    for (arguments, part) in [
        ("set fairness=false log.level=loud", "invalid value: log.level must be"),
        ("set insecure_allow_anonymous=true", "is local to each node"),
        ("set kafka.consumer_heartbeat_ms=50s", "(50s, central) must be shorter than kafka.consumer_session_ms (45s"),
        ("set kafka.group_session_timeout_ms_min=1h", "must not exceed kafka.group_session_timeout_ms_max"),
        ("unset log.levle", "did you mean log.level?"),
        ("set fairness=false --revision 1", "you saw revision 1, but the newest is 0"),
        ("set fairness=false --login ann:ann", "needs the tag administrator"),
        ("rollback 1", "there is no revision 1"),
    ] {
        let (code, output) = cli(&broker.node, &format!("settings {arguments}"));
        assert!(code != 0 && output.contains(part), "{arguments}: {output}");
    }
    assert_eq!(broker.ok("GET /v1/settings/revisions")["revisions"], json!([]));

    let set = |revision: u64, count: u64| {
        let body = json!({ "revision": revision, "values": { "connections.max": count.to_string() } });
        format!("POST /v1/settings {body}")
    };
    let mut statuses = std::thread::scope(|scope| {
        let broker = &broker;
        let set = &set;
        let asking = [501, 502, 503].map(|count| scope.spawn(move || broker.status("guest", &set(0, count))));
        asking.map(|thread| thread.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409, 409]);
    (1..103).for_each(|revision| drop(broker.ok(&set(revision, 1001 + revision))));
    assert_eq!(broker.ok(&set(103, 1103)), json!({ "from": 103, "to": 103, "changes": [] }));
    let line = r#"from "1102" to "1103" in revision 103"#;
    broker.node.logged(&[("object", "setting connections.max"), ("user", "guest"), ("message", line)]);

    broker.node.kill();
    broker.node = Node::start(&broker.dir.data());
    assert_eq!(broker.status("guest", "GET /v1/settings/diff?from=2"), 404);
    assert_eq!(settings(&broker.node, "rollback 3 -m oldest"), 104);
    assert_eq!(shown(&broker.node, "connections.max"), json!(["1003", "central", null]));
    let history = broker.ok("GET /v1/settings/revisions")["revisions"].take();
    assert_eq!(json!([history[0]["restores"], history[0]["comment"], history[99]["number"]]), json!([3, "oldest", 5]));
    assert!(history[100].is_null());
}

#[test]
fn a_revision_reaches_three_nodes_within_two_seconds_and_a_new_node_starts_with_it() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let start = |name| Node::from(member(&bucket, &dir, name, 1));
    let [mut owner, second, third] = ["a", "b", "c"].map(start);
    let values = "connections.max=321 kafka.default_partitions=4 rocketmq.default_queues=5 history.bytes_max=2MiB";
    let (code, output) = cli(&second, &format!("settings set {values}"));
    assert_eq!(code, 0, "{output}");
    let stored = Instant::now();
    for node in [&owner, &second, &third] {
        until(|| node.stat("polylog_connections_limit") == 321);
    }
    assert!(stored.elapsed() < Duration::from_secs(2), "{:?}", stored.elapsed());
    assert_eq!(shown(&third, "history.bytes_max"), json!(["32MiB", "default", "2MiB"]));
    assert_eq!((partition_count(&third, "a"), queue_count(&third, "b")), (4, 5));

    owner.kill();
    let newcomer = start("d");
    assert_eq!(shown(&newcomer, "history.bytes_max"), json!(["2MiB", "central", null]));
    assert_eq!(queue_count(&newcomer, "c"), 5, "the coordinator has moved to another node");
    assert_eq!(newcomer.stat("polylog_connections_limit"), 321);
    assert_eq!(settings(&newcomer, "rollback 0"), 2);
    until(|| shown(&third, "connections.max") == json!(["auto", "default", null]));

    settings(&third, "set rocketmq.stop_delay_ms=77ms");
    let mut client = RocketMqClient::connect(&third);
    client.send("topic=c", "", "x");
    third.signal("-TERM");
    assert_eq!(third.logged(&[("message", "clients have new routes")])["delay_ms"], 77);
}
