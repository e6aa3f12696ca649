// SPDX-License-Identifier: Apache-2.0
//! Every way by which bytes enter the broker, against a rate and against the quota of stored bytes.

use super::{Outcome, SECRET, http, mqtt, populate, remoting, set_quota, signed};
use crate::head_rocketmq::grpc;
use crate::node::cluster_members::{counts, member, until as until_equal};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{Node, TestDir, until};
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::s3::Bucket;
use crate::support::web_client::WebClient;
use head_amqp::wire::Method;
use head_amqp::wire::methods::{ChannelOpen, TxCommit, TxSelect};
use head_rocketmq::grpc::Code;
use head_rocketmq::remoting::wire::stored;
use serde_json::json;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const MESSAGE_BYTES: usize = 20_000;
const GUEST: (&str, &str) = ("user", "guest");
const VHOST: (&str, &str) = ("namespace", "/");

/// An open connection. Each call sends one message, and awaits the answer.
type Sender<'a> = Box<dyn FnMut() -> Outcome + Send + 'a>;

/// The name of a way, a part of its refusal at the quota of stored bytes, and the function that connects.
type Way = (&'static str, Option<&'static str>, fn(&Node) -> Sender<'_>);

const STORED: Option<&str> = Some("stored bytes");
const WAYS: [Way; 20] = [
    ("Kafka", Some("44"), kafka),
    ("AMQP", Some("Nack"), amqp),
    ("AMQP transaction", STORED, amqp_transaction),
    ("MQTT", Some("97"), |node| mqtt_publish(node, "m/a", "qos=1")),
    ("MQTT QoS 2", Some("97"), |node| mqtt_publish(node, "m/a", "qos=2")),
    ("MQTT retained", Some("97"), |node| mqtt_publish(node, "m/a", "qos=1 retain")),
    ("MQTT delayed", Some("97"), |node| mqtt_publish(node, "$delayed/900/m/a", "qos=1")),
    // A login passes. The quota meets the will when the will is published.
    ("MQTT will", None, mqtt_will),
    ("Remoting", STORED, |node| remoting_send(node, "")),
    ("Remoting delayed", STORED, |node| remoting_send(node, "DELAY:18")),
    ("Remoting half", STORED, |node| remoting_send(node, "TRAN_MSG:true,PGROUP:p")),
    ("Remoting send-back", STORED, remoting_send_back),
    // The broker stores no reply.
    ("Remoting reply", None, remoting_reply),
    ("gRPC", STORED, grpc_send),
    ("web", STORED, |node| web(node, "POST /topics/t")),
    ("web queue", STORED, |node| web(node, "POST /queues/q")),
    ("SQS", STORED, |node| {
        let mut client = WebClient::connect(node).with("X-Amz-Target", "AmazonSQS.SendMessage");
        client = client.with("Content-Type", "application/x-amz-json-1.0");
        let body = json!({ "QueueUrl": "http://localhost/000000000000/q", "MessageBody": payload() });
        Box::new(move || client.ask(&format!("POST / {body}")).outcome())
    }),
    ("web delayed", STORED, |node| web(node, "POST /topics/t?delay_s=900")),
    ("HTTP", STORED, |node| {
        Box::new(move || http(node, "POST /v1/messages", &json!({ "key": "q", "payload": payload() })).map(drop))
    }),
    ("RabbitMQ's HTTP", STORED, |node| {
        let body = json!({ "routing_key": "q", "payload": payload(), "payload_encoding": "string", "properties": {} });
        Box::new(move || http(node, "POST /api/exchanges/%2F/amq.default/publish", &body).map(drop))
    }),
];

fn payload() -> String {
    "x".repeat(MESSAGE_BYTES)
}

fn unique() -> u32 {
    static COUNT: AtomicU32 = AtomicU32::new(1000);
    COUNT.fetch_add(1, Ordering::Relaxed)
}

fn kafka(node: &Node) -> Sender<'_> {
    let mut client = Client::connect(node.kafka);
    Box::new(move || client.try_produce("t", &[payload().as_bytes()]).map(drop).map_err(|code| code.to_string()))
}

fn amqp(node: &Node) -> Sender<'_> {
    let mut client = AmqpClient::connect(node.amqp());
    Box::new(move || {
        client.send("q", payload().as_bytes());
        match client.hear() {
            Received::Method(Method::BasicAck(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn amqp_transaction(node: &Node) -> Sender<'_> {
    let (mut client, _) = AmqpClient::open(node.amqp(), "guest", "guest");
    client.ask(1, ChannelOpen::default());
    client.ask(1, TxSelect {});
    Box::new(move || {
        client.send("q", payload().as_bytes());
        match client.ask(1, TxCommit {}) {
            Method::TxCommitOk(_) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn mqtt_publish<'a>(node: &Node, topic: &'a str, options: &'a str) -> Sender<'a> {
    let mut client = MqttClient::connect(node, &format!("id=c{} durable", unique()));
    Box::new(move || mqtt(&mut client, &format!("publish {topic} x^{MESSAGE_BYTES} {options} id={}", unique())))
}

fn mqtt_will(node: &Node) -> Sender<'_> {
    let connect = || format!("connect id=c{} will=m/will:x^{MESSAGE_BYTES}", unique());
    Box::new(move || mqtt(&mut MqttClient::over(socket(node), 5), &connect()))
}

fn remoting_send<'a>(node: &Node, properties: &'a str) -> Sender<'a> {
    let mut client = RocketMqClient::connect(node);
    let fields = move || format!("properties=UNIQ_KEY:{},{properties}", unique());
    Box::new(move || remoting(&mut client, &signed("guest", 10, &fields(), &payload())))
}

fn remoting_send_back(node: &Node) -> Sender<'_> {
    let mut client = RocketMqClient::connect(node);
    let offset = stored::read(&client.pull("topic=back").body).unwrap()[0].place.physical_offset;
    let request = signed("guest", 36, &format!("group=g originTopic=back delayLevel=18 offset={offset}"), "");
    Box::new(move || remoting(&mut client, &request))
}

fn remoting_reply(node: &Node) -> Sender<'_> {
    let mut client = RocketMqClient::connect(node);
    let id = format!("c{}", unique());
    let heartbeat = json!({ "clientID": id, "producerDataSet": [{ "groupName": "p" }] });
    client.ok(&signed("guest", 34, "", &heartbeat.to_string()));
    let request = signed("guest", 324, &format!("properties=REPLY_TO_CLIENT:{id}"), &payload());
    Box::new(move || remoting(&mut client, &request))
}

fn grpc_send(node: &Node) -> Sender<'_> {
    let mut client = grpc::connect(node);
    client.sign("guest", SECRET);
    Box::new(move || {
        let status = client.send_to(grpc::named("t"), payload().as_bytes());
        if status.is(Code::Ok) { Ok(()) } else { Err(format!("{status:?}")) }
    })
}

fn web<'a>(node: &Node, request: &'a str) -> Sender<'a> {
    let mut client = WebClient::connect(node);
    Box::new(move || client.ask(&format!("{request} {}", payload())).outcome())
}

/// Adds a message to send back, and an offline session that stores MQTT's messages.
fn populate_for_ways(node: &Node) {
    populate(node);
    http(node, "PUT /v1/topics/back", &json!({})).unwrap();
    RocketMqClient::connect(node).send("topic=back", "", &payload());
    MqttClient::connect(node, "id=offline durable").ask("subscribe 1 m/#:01");
}

/// The first message leaves a debt of minutes, so the second message must wait until the quota is gone.
#[test]
fn every_way_is_charged_and_waits_for_the_debt_on_the_same_and_on_a_new_connection() {
    let dir = TestDir::new();
    let node = &Node::start(&dir.data());
    populate_for_ways(node);
    let mut escapes = Vec::new();
    let mut rates = 50..;
    for ((name, _, connect), is_new) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        // Each amount has an account of its own.
        set_quota(node, GUEST, "in_bytes_per_s", rates.next());
        let mut send = connect(node);
        assert_eq!(send(), Ok(()), "{name}");
        if is_new {
            send = connect(node);
        }
        let throttle_count = node.stat("polylog_throttles_total");
        let (has_waited, outcome) = std::thread::scope(|scope| {
            let second = scope.spawn(send);
            until(|| !is_new || second.is_finished() || node.stat("polylog_throttles_total") > throttle_count);
            // The second message would share the log with this change.
            set_quota(node, ("user", "somebody"), "in_bytes_per_s", rates.next());
            until(|| !name.contains("HTTP") || second.is_finished());
            let has_waited = !second.is_finished();
            set_quota(node, GUEST, "in_bytes_per_s", None);
            (has_waited, second.join().unwrap())
        });
        match outcome {
            Ok(()) if has_waited => {}
            Err(text) if name.contains("HTTP") && text.contains("in_bytes_per_s") => {}
            outcome => escapes.push(format!("{name}, new connection {is_new}: {outcome:?}")),
        }
    }
    assert_eq!(escapes, [""; 0]);
}

#[test]
fn parallel_clients_that_publish_and_leave_share_one_rate_and_lose_nothing() {
    let dir = TestDir::new();
    let node = &Node::start(&dir.data());
    let mut subscriber = MqttClient::connect(node, "id=subscriber");
    subscriber.ask("subscribe 1 m:00");
    set_quota(node, GUEST, "in_bytes_per_s", Some(10 * MESSAGE_BYTES as u64));
    let began = Instant::now();
    let mut clients = [(); 16].map(|()| MqttClient::over(socket(node), 5));
    for client in &mut clients {
        client.say(&format!("connect id=c{}; publish m x^{MESSAGE_BYTES}; disconnect", unique()));
        client.stream.shutdown(std::net::Shutdown::Write).unwrap();
    }
    (0..16).for_each(|_| assert!(subscriber.hear().starts_with("publish m ")));
    // Ten messages are the burst, and the last message need not wait for its own cost.
    assert!(began.elapsed() > Duration::from_millis(500));
}

fn stored_bytes(node: &Node) -> u64 {
    let quotas: serde_json::Value = node.get("/v1/quotas").1.parse().unwrap();
    quotas["quotas"][0]["usage"]["stored_bytes_max"].as_u64().unwrap_or(0)
}

#[test]
fn every_way_stops_at_the_quota_of_stored_bytes_until_a_consumer_or_a_deletion_makes_capacity() {
    const MAX: u64 = 1_000_000;
    let dir = TestDir::new();
    let shards = [("POLYLOG_SHARDS", "2")];
    let mut node = Node::start_with(&dir.data(), &shards);
    populate_for_ways(&node);
    set_quota(&node, VHOST, "stored_bytes_max", Some(MAX));
    AmqpClient::connect(node.amqp()).publish("q", &[7; 800_000]);
    let fill_topic = |node: &Node, bytes: usize| {
        (0..2).for_each(|partition| Client::connect(node.kafka).produce_to("t", partition, &[&vec![7; bytes / 2]]));
        until(|| stored_bytes(node) >= MAX);
    };
    fill_topic(&node, 200_000);
    node.kill();
    let node = &Node::start_with(&dir.data(), &shards);
    until(|| stored_bytes(node) >= MAX);
    let full_bytes = stored_bytes(node);
    assert_eq!(node.stat("polylog_vhost_stored_bytes"), full_bytes);
    for (name, refusal, connect) in WAYS {
        let outcome = connect(node)();
        assert_eq!(
            outcome.as_ref().err().map(|text| text.contains(refusal.unwrap_or("no refusal"))),
            refusal.map(|_| true),
            "{name}: {outcome:?}"
        );
    }
    assert_eq!(stored_bytes(node), full_bytes);

    let mut consumer = AmqpClient::connect(node.amqp());
    consumer.consume("q", true);
    assert!(matches!(consumer.hear(), Received::Content(..)));
    until(|| stored_bytes(node) < MAX / 2 && kafka(node)().is_ok());
    WAYS.into_iter().for_each(|(name, _, connect)| assert_eq!(connect(node)(), Ok(()), "{name}"));
    fill_topic(node, (MAX + 100_000 - stored_bytes(node)) as usize);
    assert!(amqp(node)().is_err());
    http(node, "DELETE /v1/topics/t", &json!({})).unwrap();
    until(|| amqp(node)().is_ok());
}

#[test]
fn the_quota_of_stored_bytes_sums_the_shards_of_all_nodes() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| until_equal(json!([1, 1]), || counts(node, 2)));
    populate(&nodes[0]);
    set_quota(&nodes[0], VHOST, "stored_bytes_max", Some(3 * MESSAGE_BYTES as u64 / 2));
    let send = |queue: u32| {
        let request = signed("guest", 10, &format!("queueId={queue}"), &payload());
        remoting(&mut RocketMqClient::connect(&nodes[0]), &request)
    };
    assert_eq!([0, 1].map(send), [Ok(()), Ok(())]);
    until(|| stored_bytes(&nodes[1]) > 2 * MESSAGE_BYTES as u64);
    assert!(nodes.iter().all(|node| node.stat("polylog_vhost_stored_bytes") < 2 * MESSAGE_BYTES as u64));
    until(|| [0, 1].map(send).iter().all(|outcome| outcome.as_ref().is_err_and(|text| text.contains("stored bytes"))));
}
