// SPDX-License-Identifier: Apache-2.0
//! Sessions and administration on one real node, with their shards on other nodes.

use crate::admin_http::management::{GUEST, ask};
use crate::node::cluster_members::{cli, column, counts, member, until};
use crate::node::home_shards::must;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, Node, TestDir, polylog};
use crate::support::s3::Bucket;
use head_amqp::wire::Method;
use rig::kafka::groups::Membership;
use rig::kafka::{Connection, WireError};
use serde_json::json;
use std::time::Duration;

/// `ann:secret` in base64.
const ANN: &str = "YW5uOnNlY3JldA==";

/// Starting a cluster is the slow part, so these cases share one cluster.
#[test]
fn every_node_serves_the_shards_of_the_other_nodes() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut nodes = ["a", "b", "c"].map(|name| Node::from(member(&bucket, &dir, name, 3)));
    for node in &nodes {
        until(json!([1, 1, 1]), || counts(node, 3));
        // This answer needs the link over which the node gets its catalog.
        until(json!([]), || ask(node, "GET queues", GUEST).1);
    }
    a_new_object_is_usable_through_another_node_at_once(&nodes);
    the_metrics_count_each_queue_and_each_lag_once(&nodes);
    let owner = column(&nodes[0], "shards", "node")[0].as_u64().unwrap() as usize;
    nodes.rotate_left(owner);
    records_cross_between_protocols_and_nodes(&nodes);
    a_deleted_user_loses_an_idle_connection_on_another_node(&nodes);
    a_move_keeps_sessions_deliveries_and_volatile_queues(&nodes, (owner + 1) % 3);
    a_dead_nodes_deliveries_return_to_their_queue(&mut nodes);
}

/// Both requests pass the check of their own node, whose tables cannot change while the owner stands still.
#[test]
fn two_administrators_cannot_delete_each_other() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let [owner, second, third] = ["a", "b", "c"].map(|name| Node::from(member(&bucket, &dir, name, 1)));
    must(&owner, r#"PUT users/ann {"password":"secret","tags":"administrator"}"#);
    let requests = [(&second, "DELETE users/ann", GUEST), (&third, "DELETE users/guest", ANN)];
    requests.iter().for_each(|(node, _, user)| until(json!(200), || json!(ask(node, "GET whoami", user).0)));
    let sent = |node: &Node| node.stat(r#"polylog_forward_commands_total{direction="sent"}"#);
    let before = [sent(&second), sent(&third)];
    owner.signal("-STOP");
    let statuses = std::thread::scope(|scope| {
        let asking = requests.map(|(node, request, user)| scope.spawn(move || ask(node, request, user).0));
        until(json!(true), || json!(sent(&second) > before[0] && sent(&third) > before[1]));
        owner.signal("-CONT");
        asking.map(|thread| thread.join().unwrap())
    });
    assert_ne!(statuses, [204, 204]);
    until(json!(1), || json!([GUEST, ANN].iter().filter(|user| ask(&owner, "GET whoami", user).0 == 200).count()));
}

/// The live producer's request waits longest. It would therefore fail if only the wait's limit ended the other two.
#[test]
fn the_requests_of_closed_connections_fence_nobody_after_a_take_over() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let [mut owner, gateway, heir] = ["a", "b", "c"].map(|name| Node::from(member(&bucket, &dir, name, 1)));
    until(json!([0, "drained: node 1\n"]), || json!(cli(&gateway, "node drain 1")));
    let open = |timeout| Connection::open(gateway.kafka, timeout).unwrap();
    let mut live = open(LONG);
    let first = live.init_writer("payments", 60_000).unwrap();
    let broken_count = || gateway.stat(r#"polylog_cluster_link_faults_total{kind="broken"}"#);
    let broken_before = broken_count();
    heir.signal("-STOP");
    owner.kill();
    until(json!(true), || json!(broken_count() > broken_before));

    let waiting_bytes = || gateway.stat(r#"polylog_forward_backlog_bytes{state="waiting"}"#);
    let refused_count = || gateway.stat(r#"polylog_forward_disruptions_total{outcome="refused"}"#);
    let bytes_before = waiting_bytes();
    let second = std::thread::scope(|scope| {
        let asking = scope.spawn(|| live.init_writer("payments", 60_000));
        until(json!(true), || json!(waiting_bytes() > bytes_before));
        let count_before = refused_count();
        let impatient = || open(Duration::from_millis(50));
        let joiner = Membership { instance: Some("worker".to_owned()), ..Membership::none("billing") };
        assert!(matches!(impatient().join_group(&joiner, 45_000, 45_000), Err(WireError::Io(_))));
        assert!(matches!(impatient().init_writer("payments", 60_000), Err(WireError::Io(_))));
        until(json!(true), || json!(refused_count() >= count_before + 2));
        heir.signal("-CONT");
        asking.join().unwrap().unwrap()
    });
    let third = live.init_writer("payments", 60_000).unwrap();
    assert_eq!([second, third].map(|writer| writer.producer.1 - first.producer.1), [1, 2]);
    assert_eq!(live.list_groups().unwrap(), [""; 0]);
}

#[test]
fn mqtt_clients_are_seen_from_every_node_and_the_loss_of_a_node_disconnects_them() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let [mut owner, mut second, third] = ["a", "b", "c"].map(|name| Node::from(member(&bucket, &dir, name, 1)));
    let mut watcher = MqttClient::connect(&third, "id=watch durable");
    assert_eq!(watcher.ask("subscribe 1 $SYS/brokers/+/clients/+/+:1"), "suback 1 01");
    // A new owner may deliver an acknowledged event again.
    let mut seen = Vec::new();
    let mut next = |watcher: &mut MqttClient| loop {
        let line = watcher.hear();
        let ["publish", topic, payload, ..] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        if !seen.contains(&payload.to_owned()) && !topic.contains("/watch/") {
            seen.push(payload.to_owned());
            return format!("{topic} {}", payload.parse::<serde_json::Value>().unwrap()["reason"]);
        }
    };
    let _first = MqttClient::connect(&owner, "id=roamer");
    let _moved = MqttClient::connect(&second, "id=roamer");
    let _stays = MqttClient::connect(&owner, "id=stayer");
    assert_eq!(next(&mut watcher), "$SYS/brokers/0/clients/roamer/connected null");
    assert_eq!(next(&mut watcher), r#"$SYS/brokers/0/clients/roamer/disconnected "discarded""#);
    assert_eq!(next(&mut watcher), "$SYS/brokers/1/clients/roamer/connected null");
    assert_eq!(next(&mut watcher), "$SYS/brokers/0/clients/stayer/connected null");

    let mut doomed = MqttClient::connect(&second, "id=doomed");
    assert!(cli(&third, "mqtt session describe doomed").1.contains("on node 1"));
    assert_eq!(cli(&third, "mqtt session end doomed --yes").0, 0);
    assert!(doomed.hear().starts_with("disconnect 98"));
    assert_eq!(next(&mut watcher), "$SYS/brokers/1/clients/doomed/connected null");
    assert_eq!(next(&mut watcher), r#"$SYS/brokers/1/clients/doomed/disconnected "kicked""#);

    second.kill();
    assert_eq!(next(&mut watcher), r#"$SYS/brokers/1/clients/roamer/disconnected "tcp_closed""#);
    owner.kill();
    assert!(watcher.hear().starts_with("disconnect 8b"));
    until(json!(0), || json!(cli(&third, "mqtt status").0));
    let mut watcher = MqttClient::connect(&third, "id=watch durable");
    assert_eq!(next(&mut watcher), r#"$SYS/brokers/0/clients/stayer/disconnected "server_lost""#);
}

#[test]
fn the_health_check_names_an_owner_whose_beats_do_not_arrive() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let [mut owner, mut deaf] = ["a", "b"].map(|name| member(&bucket, &dir, name, 1));
    // The lower id dials the data link, so the node with the wrong address can still start.
    owner.args(["--node-id", "1"]);
    deaf.args(["--node-id", "0"]).env("POLYLOG_CLUSTER_ADVERTISE", silent.local_addr().unwrap().to_string());
    let [owner, deaf] = [owner, deaf].map(Node::from);
    until(json!([200, "degraded: cannot reach node 1, which holds shards\n"]), || json!(deaf.get("/readyz")));
    until(json!("ready\n"), || json!(owner.get("/readyz").1));
}

fn a_new_object_is_usable_through_another_node_at_once(nodes: &[Node; 3]) {
    for (number, name) in ["one", "two", "three"].into_iter().enumerate() {
        let [first, second, third] = [0, 1, 2].map(|step| &nodes[(number + step) % 3]);
        must(first, &format!("PUT vhosts/{name} {{}}"));
        assert_eq!(AmqpClient::connect_to(second.amqp(), name).declare("q"), 0);
        AmqpClient::connect_to(third.amqp(), name).publish("q", name.as_bytes());
        assert_eq!(AmqpClient::connect_to(first.amqp(), name).get("q").unwrap().1, name);
        Client::connect(first.kafka).make_topic(name);
        Client::connect(second.kafka).produce(name, &[name.as_bytes()]);
        assert_eq!(Client::connect(third.kafka).fetch_all(name, 0), [name]);
    }
}

fn the_metrics_count_each_queue_and_each_lag_once(nodes: &[Node; 3]) {
    let samples = |name: &str| -> Vec<u64> {
        let pages = nodes.each_ref().map(|node| node.get("/metrics").1).concat();
        let lines = pages.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
    };
    for node in nodes {
        assert_eq!(must(node, "GET queues").as_array().unwrap().len(), 3);
        assert!(node.stat(r#"polylog_forward_commands_total{direction="served"}"#) > 0);
    }
    assert_eq!(samples("polylog_queues").iter().sum::<u64>(), 3);
    until(json!([0]), || json!(samples("polylog_kafka_group_lag_largest")));
}

/// The three topics lie on three shards, so two of the topics feed the queue through a link.
fn records_cross_between_protocols_and_nodes([owner, second, third]: &[Node; 3]) {
    let mut consumer = AmqpClient::connect(second.amqp());
    consumer.declare("fed");
    consumer.consume("fed", true);
    for topic in ["one", "two", "three"] {
        must(third, &format!(r#"PUT exchanges/%2F/{topic} {{"type":"fanout","durable":true}}"#));
        must(owner, &format!("POST bindings/%2F/e/{topic}/q/fed {{}}"));
        let value = topic.repeat(100_000);
        Client::connect(third.kafka).produce(topic, &[value.as_bytes()]);
        assert!(matches!(consumer.hear(), Received::Content(_, body) if body == value));
    }
    must(owner, "PUT queues/%2F/waiting {}");
    AmqpClient::connect(third.amqp()).publish("waiting", b"twotwo");
    for source in ["--topic two", "--queue waiting"] {
        let arguments = format!("message find {source} twotwo");
        let found = polylog().args(arguments.split(' ')).env("POLYLOG_API", second.http.to_string()).output().unwrap();
        assert!(found.status.success(), "{found:?}");
    }
    let mut subscriber = MqttClient::connect(second, "id=subscriber");
    assert_eq!(subscriber.ask("subscribe 1 t:0"), "suback 1 00");
    let mut publisher = MqttClient::connect(third, "id=publisher");
    publisher.say("publish t hello");
    assert_eq!(subscriber.hear(), "publish t hello");
}

fn a_deleted_user_loses_an_idle_connection_on_another_node([owner, second, third]: &[Node; 3]) {
    must(second, r#"PUT users/ann {"password":"secret","tags":""}"#);
    must(owner, r#"PUT permissions/%2F/ann {"configure":"","write":"","read":".*"}"#);
    let (mut ann, opened) = AmqpClient::open(third.amqp(), "ann", "secret");
    assert!(matches!(opened, Method::ConnectionOpenOk(_)), "{opened:?}");
    must(second, "DELETE users/ann");
    assert_is_forced_to_close(&mut ann);
}

fn a_move_keeps_sessions_deliveries_and_volatile_queues(nodes: &[Node; 3], successor: usize) {
    let mut sessions = nodes.each_ref().map(|node| AmqpClient::connect(node.amqp()));
    sessions.iter_mut().for_each(|session| assert_eq!(session.declare("kept"), 0));
    sessions[2].publish("kept", b"through a move");
    must(&nodes[0], r#"PUT queues/%2F/volatile {"durable":false}"#);
    sessions[2].publish("volatile", b"held");
    sessions[2].publish("volatile", b"ready");
    assert_eq!(sessions[0].get("volatile").unwrap().1, "held");
    sessions[1].declare("consumed");
    sessions[1].consume("consumed", true);
    let mut subscriber = MqttClient::connect(&nodes[0], "id=clean");
    assert_eq!(subscriber.ask("subscribe 1 moved:0"), "suback 1 00");
    let kept = || nodes[1].stat(r#"polylog_shard_live_states_total{outcome="kept"}"#);
    let before = kept();
    // A stalled store makes the node refuse an order for a moment.
    until(json!(0), || json!(cli(&nodes[2], &format!("shard move 0 --to {successor}")).0));
    until(json!(true), || json!(kept() > before));
    assert_eq!(sessions[0].get("volatile").unwrap().1, "ready");
    sessions[2].publish("consumed", b"after the move");
    assert!(matches!(sessions[1].hear(), Received::Content(_, body) if body == "after the move"));
    let mut publisher = MqttClient::connect(&nodes[2], "id=late");
    publisher.say("publish moved hello");
    assert_eq!(subscriber.hear(), "publish moved hello");
}

fn a_dead_nodes_deliveries_return_to_their_queue([first, _owner, third]: &mut [Node; 3]) {
    let mut doomed = AmqpClient::connect(third.amqp());
    assert_eq!(doomed.get("kept").unwrap().1, "through a move");
    let mut heir = AmqpClient::connect(first.amqp());
    heir.consume("kept", true);
    third.kill();
    assert!(matches!(heir.hear(), Received::Content(_, body) if body == "through a move"));
}

fn assert_is_forced_to_close(client: &mut AmqpClient) {
    let said = client.hear();
    assert!(matches!(&said, Received::Method(Method::ConnectionClose(close)) if close.reply_code == 320), "{said:?}");
}
