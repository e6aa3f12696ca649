// SPDX-License-Identifier: Apache-2.0
//! A denial follows a record into each topic and queue that the broker fills, and to its name in MQTT.
//!
//! The ways to read are the rows of the matrix that need the right to read, so a new way is tried on every copy.
//! Both users have the permission `.*`. `ann` is denied the source, and `bob` is denied an unrelated topic.

use super::copies::mqtt_login;
use super::{Attempt, Case, OWN_EXCHANGE, OWN_QUEUE, OWN_TOPIC, SECRET, add_user, administer, create, grant, lines};
use super::{amqp, grpc, http, kafka, remoting, start, web};
use crate::node::cluster_members::column;
use crate::node::sites;
use crate::node::tls::file;
use crate::support::kafka_client::{Client, produce_request_to};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{self, Node, TestDir, until};
use crate::support::s3::memory::MemoryBucket;
use serde_json::json;

const PROTOCOLS: [(&str, Attempt); 6] = [
    ("kafka", kafka::attempt),
    ("amqp", amqp::attempt),
    ("http", http::attempt),
    ("web", web::attempt),
    ("grpc", grpc::attempt),
    ("remoting", remoting::attempt),
];

/// The kind and the name of each copy that [`prepare`] makes.
const COPIES: [(&str, &str); 9] = [
    ("queue", "trigger.t"),
    ("queue", "trigger.t.dead"),
    ("queue", "trigger.chained.dead"),
    ("queue", "webhook.w.dead"),
    ("topic", "trigger.namesake.dead"),
    ("topic", "totals.errors"),
    ("topic", "totals.state"),
    ("topic", "mended.errors"),
    ("topic", "rejected"),
];

fn add_users(node: &Node) {
    for (user, denied) in [("ann", "cards"), ("bob", "other")] {
        add_user(node, user);
        grant(node, user, "permission .* .* .* %2F");
        grant(node, user, &format!("deny all topic name={denied}"));
    }
}

fn case<'a>(node: &'a Node, user: &'a str, operation: &'a str, name: &'a str) -> Case<'a> {
    Case { node, user, operation, name, own: "billing" }
}

fn prepare(node: &Node) {
    add_users(node);
    grant(node, "ann", "deny read topic name=webhook.w");
    for name in [OWN_TOPIC, "cards", "rejected", "totals.errors", "trigger.namesake.dead"] {
        create(node, "topic", name);
    }
    create(node, "queue", OWN_QUEUE);
    create(node, "exchange", OWN_EXCHANGE);
    assert_eq!(amqp::attempt(&case(node, "ann", "bind a queue from", "totals.errors")), Ok(true));

    for (name, input) in [("totals", "cards"), ("mended", "totals.errors")] {
        let sink = json!({ "kind": "sink", "statement": "CREATE", "topic": name, "inputs": [input], "plan": "p" });
        administer(node, &format!("PUT /v1/sql/objects/{name} {sink}"));
    }
    create(node, "topic", "totals.state");
    create(node, "topic", "mended.errors");
    for (name, topic) in [("t", "cards"), ("namesake", "cards"), ("chained", "totals.errors")] {
        let trigger = json!({ "topic": topic, "targets": [{ "queue": OWN_QUEUE }] });
        administer(node, &format!("PUT /v1/triggers/{name} {trigger}"));
    }
    administer(node, r#"PUT /v1/webhooks/w {"url":"http://127.0.0.1:1/"}"#);
    assert_eq!(kafka::attempt(&case(node, "ann", "AlterConfigs to a dead-letter topic", "rejected")), Ok(true));
    assert_eq!(kafka::attempt(&case(node, "bob", "ShareFetch for a topic", "cards")), Ok(true));
}

fn serve(dir: &TestDir) -> Node {
    Node::start_with(&dir.data(), &[("POLYLOG_EGRESS_ALLOW", "127.0.0.0/8"), ("POLYLOG_SHARDS", "2")])
}

fn open_copies(node: &Node, user: &str) -> Vec<&'static str> {
    let is_open = |(kind, name): &(&str, &str)| {
        http::attempt(&case(node, user, &format!(r#"POST /v1/search {{"{kind}":"NAME"}}"#), name)).unwrap()
    };
    COPIES.into_iter().filter(is_open).map(|(_, name)| name).collect()
}

#[test]
fn no_way_to_read_opens_a_copy_to_a_user_who_is_denied_its_source() {
    let dir = TestDir::new();
    let node = serve(&dir);
    prepare(&node);
    let mut wrong = Vec::new();
    if administer(&node, "GET /v1/bindings").to_string().contains("totals.errors") {
        wrong.push("a binding from before the job stays".to_owned());
    }
    for (protocol, attempt) in PROTOCOLS {
        let ways = lines(protocol).into_iter().filter(|[_, _, allowed]| allowed.starts_with("READ"));
        for (row, [objects, operation, _]) in ways.enumerate() {
            for (column, (_, name)) in COPIES.into_iter().filter(|(kind, _)| *kind == objects).enumerate() {
                if operation.contains("pop") {
                    Client::connect(node.kafka).produce(name, &[b"record"]);
                }
                let outcomes = ["ann", "bob"].map(|user| {
                    let own = &format!("own-{protocol}-{row}-{column}-{user}");
                    match attempt(&Case { own, ..case(&node, user, operation, name) }) {
                        // The trigger consumes its queue. Only a user with the right gets this far.
                        Err(error) if error.contains("consumers of another protocol") => Ok(true),
                        outcome => outcome,
                    }
                });
                if outcomes != [Ok(false), Ok(true)] {
                    wrong.push(format!("{protocol} {operation} of {name}: {outcomes:?}"));
                }
            }
        }
    }
    for (_, name) in COPIES.into_iter().filter(|(kind, _)| *kind == "topic") {
        let [mut ann, mut bob] = ["ann", "bob"].map(|user| {
            let mut client = MqttClient::connect(&node, &mqtt_login(user));
            client.ask(&format!("subscribe 1 {name}/#:0"));
            client
        });
        Client::connect(node.kafka).produce(name, &[b"record"]);
        // A record from the other shard arrives after its acknowledgement, so an earlier mark could overtake it.
        let to_bob = bob.hear();
        let outcomes = [ann.ask(&format!("publish {name} mark")), to_bob].map(|packet| packet.ends_with("record"));
        if outcomes != [false, true] {
            wrong.push(format!("mqtt subscribe to {name}: {outcomes:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} wrong cells:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn sources_outlast_edits_deletions_and_a_kill_and_end_with_the_copy() {
    let dir = TestDir::new();
    let mut node = serve(&dir);
    prepare(&node);
    assert_eq!(kafka::alter_configs(&mut kafka::connect(&node, "ann"), 2, "rejected", "retention.ms"), 0);
    for request in [
        r#"PATCH /v1/topics/totals.errors {"settings":{"polylog.source.cards":null}}"#,
        "DELETE /v1/queues/trigger.t.dead",
        "PUT /v1/queues/trigger.t.dead",
        "DELETE /v1/topics/totals.state",
        "PUT /v1/topics/totals.state",
        "DELETE /v1/triggers/namesake",
    ] {
        let (status, body) = http::send(&node, &format!("ann:{SECRET}"), request);
        assert!(status < 300, "{request}: {body}");
    }
    node.kill();
    let node = serve(&dir);
    assert_eq!((open_copies(&node, "ann"), open_copies(&node, "bob").len()), (vec![], COPIES.len()));

    for request in ["DELETE /v1/sql/objects/totals", "DELETE /v1/topics/cards", "PUT /v1/topics/cards"] {
        administer(&node, request);
    }
    administer(&node, "DELETE /v1/topics/rejected");
    create(&node, "topic", "rejected");
    assert_eq!(open_copies(&node, "ann"), ["rejected"]);
    administer(&node, "DELETE /v1/topics/totals.errors");
    assert!(!open_copies(&node, "ann").contains(&"mended.errors"), "a chain outlasts its middle");
}

#[test]
fn every_node_of_a_cluster_learns_the_sources_of_every_home_shard() {
    let bucket = MemoryBucket::with(Default::default());
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| {
        let mut command = process::serve(&dir.path().join(name));
        command.args(["--storage", "bucket", "--shards", "2"]).envs(bucket.env());
        command.env("POLYLOG_CLUSTER_DEAD_AFTER_MS", "30s");
        Node::from(command)
    });
    let first = &nodes[0];
    until(|| [json!([0, 1]), json!([1, 0])].contains(&column(first, "shards", "node")));
    add_user(first, "ann");
    administer(first, "PUT /v1/namespaces/farm");
    ["ann", "guest"].into_iter().for_each(|user| grant(first, user, "permission .* .* .* farm"));
    let rule = json!({ "user": "ann", "effect": "deny", "action": "read", "resource": "topic", "name": "cards" });
    administer(first, &format!("POST /v1/rules?namespace=farm {rule}"));
    for object in ["topics/cards", "queues/out", "queues/trigger.t.dead"] {
        administer(first, &format!("PUT /v1/{object}?namespace=farm"));
    }
    let take = "POST /v1/queues/NAME/take?namespace=farm";
    let takes = || nodes.each_ref().map(|node| http::attempt(&case(node, "ann", take, "trigger.t.dead")));
    until(|| takes() == [Ok(true), Ok(true)]);
    administer(first, r#"PUT /v1/triggers/t?namespace=farm {"topic":"cards","targets":[{"queue":"out"}]}"#);
    until(|| takes() == [Ok(false), Ok(false)]);
}

#[test]
fn a_promoted_mirror_keeps_every_copy_closed() {
    let dir = TestDir::new();
    let [a, b] = ["a", "b"].map(|name| sites::start(&dir, name));
    prepare(&a);
    sites::run(&a, "user create linker --admin", SECRET);
    let remote =
        format!("--from {} --remote-user linker --remote-ca {}", sites::listener(&a), file("ca.pem").display());
    sites::run(&b, &format!("link create dr --kind mirror {remote}"), SECRET);
    until(|| administer(&b, "GET /v1/links/dr")["state"] == "running" && b.get("/v1/users/bob").0 == 200);
    sites::run(&b, "link switch dr --yes", "");
    assert_eq!((open_copies(&b, "ann"), open_copies(&b, "bob").len()), (vec![], COPIES.len()));
}

#[test]
fn a_writer_who_is_denied_an_mqtt_name_reaches_its_subscribers_through_no_topic() {
    let dir = TestDir::new();
    let node = serve(&dir);
    add_users(&node);
    grant(&node, "ann", "deny write topic name=amq.topic");
    grant(&node, "bob", "deny write topic name=amq.topic keys=devices.7.#");
    administer(&node, r#"PUT /v1/topics/devices {"partition_count":2}"#);
    let produce = |user, partition| {
        let answer = kafka::connect(&node, user).call(9, &produce_request_to("devices", partition, &[b"x"]));
        answer.responses[0].partition_responses[0].error_code
    };
    assert_eq!([produce("ann", 0), produce("ann", 1)], [0; 2], "without subscribers, a record has no MQTT name");
    let mut device = MqttClient::connect(&node, "");
    device.ask("subscribe 1 devices/#:0");
    assert_eq!([produce("ann", 0), produce("ann", 1)], [kafka::TOPIC_DENIED; 2]);
    let in_transaction = kafka::connect(&node, "ann").try_open_transaction("id", "devices", &[b"x"]);
    assert_eq!(in_transaction.err(), Some(kafka::TOPIC_DENIED));
    let ways: [(Attempt, &str); 4] = [
        (web::attempt, "POST /topics/devices?key=NAME x"),
        (http::attempt, r#"POST /v1/topics/devices/records {"key":"NAME","value":"x"}"#),
        (http::attempt, r#"POST /v1/messages {"exchange":"devices","key":"NAME","payload":"x"}"#),
        (remoting::attempt, "10 send topic=devices properties=TAGS^ANAME"),
    ];
    for (attempt, operation) in ways {
        let cells = [("ann", "8.command"), ("bob", "7.command"), ("bob", "8.command")];
        let outcomes = cells.map(|(user, key)| attempt(&case(&node, user, operation, key)));
        assert_eq!(outcomes, [Ok(false), Ok(false), Ok(true)], "{operation}");
        assert!(device.hear().starts_with("publish devices/8/command"), "{operation}");
    }
}

#[test]
fn a_trigger_reaches_no_mqtt_name_that_its_owner_is_denied() {
    let (_dir, node) = start();
    add_users(&node);
    grant(&node, "ann", "deny write topic name=amq.topic");
    ["devices", OWN_TOPIC].into_iter().for_each(|name| create(&node, "topic", name));
    let trigger = r#"PUT /v1/triggers/t {"topic":"NAME","targets":[{"topic":"devices"}]}"#;
    assert_eq!(http::attempt(&case(&node, "ann", trigger, OWN_TOPIC)), Ok(true));
    create(&node, "queue", OWN_QUEUE);
    assert_eq!(amqp::attempt(&case(&node, "bob", "bind a queue from", OWN_TOPIC)), Ok(true));
    let mut writer = kafka::connect(&node, "ann");
    let end = writer.try_open_transaction("id", OWN_TOPIC, &[b"x"]).expect("a plain binding refuses no writer");
    writer.call(3, &end.with_committed(false));
    let mut device = MqttClient::connect(&node, "");
    device.ask("subscribe 1 devices/#:0");
    Client::connect(node.kafka).produce(OWN_TOPIC, &[b"forged"]);
    until(|| administer(&node, "GET /v1/triggers/t")["dead_letters"] == 1);
    assert_eq!(device.ask("pingreq"), "pingresp");
}

#[test]
fn a_trigger_or_a_job_gives_no_source_to_a_topic_that_its_creator_may_not_configure() {
    let (_dir, node) = start();
    add_users(&node);
    ["cards", "trigger.t.dead", "j.errors", "j"].into_iter().for_each(|name| create(&node, "topic", name));
    grant(&node, "bob", "deny alter_settings topic");
    for request in [
        r#"PUT /v1/triggers/t {"topic":"cards","targets":[{"topic":"j"}]}"#,
        r#"PUT /v1/sql/objects/j {"kind":"sink","statement":"C","topic":"j","inputs":["cards"],"plan":"p"}"#,
    ] {
        let (status, text) = http::send(&node, &format!("bob:{SECRET}"), request);
        assert!(status == 403 && (text.contains("topic trigger.t.dead") || text.contains("j.errors")), "{text}");
    }
}
