// SPDX-License-Identifier: Apache-2.0
//! The audit log and the namespace `$system`: the table of protocols and changes in `docs/user/audit.md`.

use super::kafka::{alter_configs, one, text};
use super::{SECRET, add_user, administer, amqp, create, grant, http, kafka, remoting, start};
use crate::node::cluster_members::{self, cli, counts, member};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::s3::Bucket;
use head_amqp::wire::methods::*;
use head_amqp::wire::{Method, TableWriter};
use kafka_protocol::messages::*;
use serde_json::{Value, json};

fn entries(node: &Node, query: &str) -> Vec<Value> {
    administer(node, &format!("GET /v1/audit?limit=1000&{query}"))["entries"].as_array().unwrap().clone()
}

/// `object: action (old -> new)`, oldest first.
fn lines(node: &Node, query: &str) -> Vec<String> {
    let line = |entry: &Value| {
        let [object, action, old, new] = ["object", "action", "old", "new"].map(|name| entry[name].as_str());
        let values = old.or(new).map(|_| format!(" ({} -> {})", old.unwrap_or(""), new.unwrap_or("")));
        format!("{}: {}{}", object.unwrap(), action.unwrap(), values.unwrap_or_default())
    };
    entries(node, query).iter().rev().map(line).collect()
}

/// Each line of the log begins with its expected text.
#[track_caller]
fn expect(node: &Node, query: &str, expected: &[&str]) {
    let found = lines(node, query);
    let fits = found.len() == expected.len() && found.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(fits, "{found:#?}");
}

fn with_ann() -> (TestDir, Node) {
    let (dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "permission .* .* .* %2F");
    grant(&node, "ann", "tag administrator");
    (dir, node)
}

#[test]
fn kafkas_admin_client_leaves_an_entry_for_each_change() {
    let (_dir, node) = with_ann();
    let client = &mut kafka::connect(&node, "ann");
    let topic = create_topics_request::CreatableTopic::default().with_name(text("t")).with_num_partitions(1);
    client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(1)]));
    let more = create_partitions_request::CreatePartitionsTopic::default().with_name(text("t")).with_count(2);
    client.call(3, &CreatePartitionsRequest::default().with_topics(vec![more.with_assignments(None)]));
    alter_configs(client, 2, "t", "retention.ms");
    alter_configs(client, 32, "g", "consumer.session.timeout.ms");
    alter_configs(client, 4, "", "plugin.password");
    client.produce("t", &[b"a", b"b"]);
    for offset in [1, 2, 0] {
        let partition = offset_commit_request::OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = offset_commit_request::OffsetCommitRequestTopic::default().with_name(text("t"));
        let topics = vec![topic.with_partitions(vec![partition])];
        client.call(8, &OffsetCommitRequest::default().with_group_id(text("g")).with_topics(topics));
    }
    let topic = offset_delete_request::OffsetDeleteRequestTopic::default().with_name(text("t")).with_partitions(one());
    client.call(0, &OffsetDeleteRequest::default().with_group_id(text("g")).with_topics(vec![topic]));
    let partition = delete_records_request::DeleteRecordsPartition::default().with_offset(1);
    let topic = delete_records_request::DeleteRecordsTopic::default().with_name(text("t"));
    client.call(2, &DeleteRecordsRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]));
    client.call(2, &CreateAclsRequest::default().with_creations(vec![kafka::reading("bob", 3, "t")]));
    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![text("t")]));
    let expected = [
        "topic t: created ( -> partitions=1)",
        "topic t: added partitions (partitions=1 -> partitions=2)",
        "topic t: changed the settings ( -> retention.ms=50000)",
        "group g: changed the settings ( -> consumer.session.timeout.ms=50000)",
        "broker: changed the settings ( -> plugin.password=…)",
        "group g: reset the offsets of topic t (0=2 -> 0=0)",
        "group g: deleted 1 offsets",
        "topic t, partition 0: deleted the offsets 0 to 0",
        "rule in /: Allow bob Read on Topic t: created",
        "topic t: deleted",
    ];
    expect(&node, "kind=change&user=ann&protocol=kafka&namespace=%2F", &expected);
}

#[test]
fn amqp_leaves_an_entry_for_each_durable_change_and_mqtts_sessions_leave_none() {
    let (_dir, node) = with_ann();
    let mut client = amqp::connect(&node, "ann");
    let exchange = ExchangeDeclare { exchange: "x".into(), kind: "topic".into(), durable: true, ..Default::default() };
    let bind = |queue: &str| QueueBind { exchange: "x".into(), queue: queue.into(), ..Default::default() };
    for _again in 0..2 {
        client.ask(1, exchange.clone());
        client.declare("q");
        client.ask(1, bind("q"));
    }
    client.ask(1, QueueDeclare { queue: "private".into(), exclusive: true, ..Default::default() });
    client.ask(1, bind("private"));
    client.ask(1, QueueUnbind { exchange: "x".into(), queue: "q".into(), ..Default::default() });
    client.ask(1, QueuePurge { queue: "q".into(), ..Default::default() });
    client.ask(1, QueueDelete { queue: "q".into(), ..Default::default() });
    client.ask(1, ExchangeDelete { exchange: "x".into(), ..Default::default() });
    let expected = [
        "exchange x: created",
        "queue q: created",
        "binding of exchange x to queue q, key \"\": created",
        "binding of exchange x to queue q, key \"\": deleted",
        "queue q: purged 0 messages",
        "queue q: deleted with 0 ready messages",
        "exchange x: deleted",
    ];
    expect(&node, "user=ann&protocol=amqp", &expected);

    let mut device = MqttClient::connect(&node, "id=device durable");
    assert_eq!(device.ask("subscribe 1 a:1"), "suback 1 01");
    assert_eq!(device.ask("publish b secret retain qos=1 id=1"), "puback 1 10");
    expect(&node, "protocol=mqtt", &[]);
    for request in ["GET /v1/mqtt/retained", "DELETE /v1/mqtt/retained?filter=b", "DELETE /v1/mqtt/sessions/device"] {
        administer(&node, request);
    }
    expect(&node, "contains=retained", &["retained messages #: viewed", "retained messages b: deleted 1"]);
    expect(&node, "kind=change&contains=MQTT", &["MQTT session device: ended"]);
}

#[test]
fn mqadmin_leaves_an_entry_for_each_change() {
    let (_dir, node) = with_ann();
    let rows = [
        "17 topic=t",
        "17 topic=t readQueueNums=2 writeQueueNums=2",
        r#"200 {"groupName":"g"}"#,
        r#"200 {"groupName":"g","retryMaxTimes":3}"#,
        "353 group=g topic=t readable=false",
        "222 group=g topic=t",
        "100 namespace=table key=k value=secret",
        "102 namespace=table key=k",
        "207 groupName=g",
        "215 topic=t",
    ];
    for row in rows {
        RocketMqClient::connect(&node).ok(&remoting::request("ann", row));
    }
    let expected = [
        "topic t: created",
        "topic t: ",
        "group g: created",
        "group g: changed the settings (retryMaxTimes=16 -> retryMaxTimes=3)",
        "group g: changed the settings (is_forbidden=false -> is_forbidden=true)",
        "group g: reset the offsets of topic t ( -> 0=0)",
        "key k of table table: set",
        "key k of table table: deleted",
        "group g: deleted",
        "topic t: deleted",
    ];
    expect(&node, "user=ann&protocol=rocketmq", &expected);
}

#[test]
fn http_leaves_an_entry_for_each_change_and_view_but_no_secret_or_payload() {
    let (dir, node) = start();
    for request in [
        r#"PUT /v1/users/bob {"password":"hush-1","tags":["management"]}"#,
        r#"PUT /v1/users/bob/keys/k {"secret":"hush-2"}"#,
        r#"PUT /v1/permissions/bob {"configure":"a","write":"b","read":"c"}"#,
        r#"POST /v1/quotas {"user":"bob","limits":{"queues_max":1}}"#,
        r#"POST /v1/quotas {"user":"bob","limits":{"queues_max":2}}"#,
        r#"PUT /v1/policies/p {"pattern":"^q","definition":{"max-length":2}}"#,
        "PUT /v1/topics/t",
        "PUT /api/queues/%2F/q {\"durable\":true}",
        r#"POST /v1/messages {"key":"q","payload":"hush-3"}"#,
        r#"POST /v1/messages {"exchange":"t","payload":"hush-4"}"#,
        "GET /v1/topics/t/records",
        "POST /v1/queues/q/take",
        r#"POST /v1/queues/q/take {"settlement":"ack"}"#,
        r#"POST /v1/groups/g/reset {"to":{"anchor":"end"},"topics":{"t":[]}}"#,
        r#"POST /v1/groups/g/reset {"to":{"anchor":"start"}}"#,
        "POST /v1/nodes/0/resume",
    ] {
        administer(&node, request);
    }
    assert_eq!(http::send(&node, "", "POST /console/login user=bob&password=hush-1").0, 303);
    assert_eq!(cli(&node, &format!("queue create own --data-dir {}", dir.data().display())).0, 0);
    let expected = [
        "user bob: created",
        "user bob: changed: 1 credentials added",
        r#"permission of bob in /: created ( -> configure "a", write "b", read "c")"#,
        "quota Queues of",
        "quota Queues of",
        "vhost /: changed",
        "topic t: created",
        "queue q: created",
        "topic t: viewed messages",
        "queue q: viewed messages",
        "queue q: read and removed messages",
        "group g: reset the offsets ( -> t:0=1)",
        "group g: reset the offsets (t:0=1 -> t:0=0)",
        "node 0: resumed",
        "console: logged in",
        "queue own: created",
    ];
    expect(&node, "protocol=http", &expected);
    let all = entries(&node, "");
    assert_eq!([&all[0]["user"], &all[0]["address"], &all[1]["user"]], ["<operator>", "127.0.0.1", "bob"]);
    assert!(lines(&node, "contains=quota")[1].ends_with("changed (1 -> 2)"));
    assert!(!json!(all).to_string().contains("hush"));

    let first = administer(&node, "GET /v1/audit?limit=3");
    assert_eq!(entries(&node, &format!("after={}", first["next_after"].as_str().unwrap())), all[3..]);
    let last_ms = all[0]["at_ms"].as_u64().unwrap();
    assert_eq!(entries(&node, &format!("since_ms={last_ms}")), all[..1]);
    assert_eq!(entries(&node, &format!("until_ms={}", last_ms - 1)), all[1..]);
    let (code, printed) = cli(&node, &format!("audit --kind login --data-dir {}", dir.data().display()));
    assert!(code == 0 && printed.lines().count() == 2 && printed.contains("logged in"), "{printed}");
}

#[test]
fn the_log_ignores_the_log_level_counts_repeats_and_survives_a_kill() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &[("POLYLOG_LOG_LEVEL", "error")]);
    add_user(&node, "ann");
    // The log's own limit is 20 lines for one address.
    let mut client = kafka::connect(&node, "ann");
    for topic in (0..30).chain([0; 5]) {
        assert!(client.try_produce(&format!("t{topic}"), &[b"x"]).is_err());
    }
    assert_eq!(node.terminate(), 0);
    assert_eq!(node.log(), [] as [Value; 0]);

    let mut node = Node::start(&dir.data());
    AmqpClient::connect(node.amqp()).declare("last");
    node.kill();
    let node = Node::start(&dir.data());
    expect(&node, "protocol=amqp", &["queue last: created"]);
    let refusals = entries(&node, "kind=refusal&user=ann");
    assert_eq!(refusals.len(), 31);
    assert_eq!(
        json!([refusals[0]["object"], refusals[0]["count"], refusals[0]["result"]]),
        json!(["topic t0", 5, "refused"])
    );
}

#[test]
fn administrators_read_the_system_namespace_with_every_protocol_and_change_nothing() {
    let (dir, node) = with_ann();
    grant(&node, "ann", "tag superuser");
    add_user(&node, "bob");
    grant(&node, "bob", "permission .* .* .* %2F");
    let before = lines(&node, "kind=change");
    let operator = format!("--data-dir {}", dir.data().display());

    let mut client = kafka::connect(&node, "$system:ann");
    let first: Value = serde_json::from_slice(&client.fetch_all("audit", 0)[0]).unwrap();
    assert_eq!(first["object"], "user ann");
    assert_eq!(client.try_produce("audit", &[b"forged"]), Err(kafka::TOPIC_DENIED));
    assert_eq!(alter_configs(&mut client, 2, "audit", "retention.ms"), kafka::TOPIC_DENIED);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("audit")]);
    assert_eq!(client.call(5, &delete).responses[0].error_code, kafka::TOPIC_DENIED);

    let mut client = AmqpClient::connect_to(node.amqp(), "$system");
    client.ask(1, BasicQos { prefetch_count: 1, ..Default::default() });
    let arguments = TableWriter::new().string("x-stream-offset", "first").table();
    client.ask(1, BasicConsume { queue: "audit".into(), arguments, ..BasicConsume::default() });
    assert!(matches!(client.hear(), Received::Content(_, body) if body.starts_with(b"{")));
    let declare = QueueDeclare { queue: "audit".into(), durable: true, ..Default::default() };
    assert!(matches!(client.ask(1, declare), Method::ChannelClose(close) if close.reply_code == 403));
    let (_, opened) = AmqpClient::open_vhost(node.amqp(), "$system", "bob", SECRET);
    assert!(matches!(opened, Method::ConnectionClose(_)), "{opened:?}");

    let call = |row| RocketMqClient::connect(&node).call(&remoting::request("$system:ann", row));
    assert!(String::from_utf8_lossy(&call("11 topic=audit").body).contains("user ann"));
    for row in ["10 topic=audit", "17 topic=audit", "215 topic=audit"] {
        assert_ne!(call(row).code, 0, "{row}");
    }

    let mut device = MqttClient::connect(&node, "id=reader name=$system:guest password=guest");
    assert_eq!(device.ask("subscribe 1 audit/#:0"), "suback 1 00");
    create(&node, "queue", "seen");
    until(|| device.hear().contains("seen"));
    let mut writer = MqttClient::connect(&node, "id=writer name=$system:guest password=guest");
    assert!(writer.ask("publish audit/x forged qos=1 id=1").starts_with("puback 1 87"));

    assert!(!administer(&node, "GET /v1/topics/audit/records?namespace=$system")["records"][0].is_null());
    for request in [
        "DELETE /v1/topics/audit?namespace=$system",
        r#"POST /v1/topics/audit/trim?namespace=$system {"before":{"anchor":"end"}}"#,
        r#"POST /v1/messages?namespace=$system {"exchange":"audit","payload":"forged"}"#,
        r#"POST /v1/messages?namespace=$system {"key":"audit","payload":"forged"}"#,
        r#"PUT /v1/permissions/bob?namespace=$system {"configure":"","write":"","read":".*"}"#,
        r#"POST /v1/rules?namespace=$system {"user":"bob","effect":"allow","action":"all","resource":"topic"}"#,
        r#"PUT /v1/policies/p?namespace=$system {"pattern":".*","definition":{"max-length":2}}"#,
        "PUT /v1/namespaces/$system",
        "DELETE /v1/namespaces/$system",
    ] {
        let (status, body) = http::send(&node, &format!("ann:{SECRET}"), request);
        assert!((400..500).contains(&status), "{request}: {status} {body}");
    }
    for command in ["queue create trace --vhost $system", "vhost delete $system --yes"] {
        let (code, printed) = cli(&node, &format!("{command} {operator}"));
        assert!(code != 0 && printed.contains("only the broker"), "{command}: {printed}");
    }
    assert_eq!(lines(&node, "kind=change"), [before, vec!["queue seen: created".to_owned()]].concat());

    for path in ["/v1/namespaces", "/v1/definitions", "/v1/queues", "/api/vhosts", "/api/overview", "/metrics"] {
        assert!(!node.get(path).1.contains("$system"), "{path}");
    }
    assert_eq!([node.stat("polylog_topics"), node.stat("polylog_partitions")], [0, 1], "only the queue counts");
}

#[test]
fn any_node_shows_the_entries_and_the_trace_of_the_whole_cluster() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| cluster_members::until(json!([1, 1]), || counts(node, 2)));
    for (id, node) in nodes.iter().enumerate() {
        administer(node, &format!("POST /v1/nodes/{id}/resume"));
    }
    administer(&nodes[0], r#"PUT /v1/topics/t {"partition_count":2}"#);
    (0..2).for_each(|partition| Client::connect(nodes[0].kafka).produce_to("t", partition, &[b"x"]));
    for node in &nodes {
        let deciders = || -> u64 {
            entries(node, "contains=resumed").iter().map(|entry| 1_u64 << entry["node"].as_u64().unwrap()).sum()
        };
        until(|| deciders() == 0b11);
        for partition in 0..2 {
            let request = format!("GET /v1/trace?topic=t&partition={partition}&offset=0");
            until(|| administer(node, &request)["steps"][0]["by"]["user"] == "guest");
        }
    }
}
