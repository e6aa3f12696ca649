// SPDX-License-Identifier: Apache-2.0
//! Every kind of state that the broker keeps for a client, against a quota and against the default shares.

use super::{Outcome, SECRET, mqtt, populate, remoting, set_quota, signed};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{LONG, Node, TestDir, until};
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::web_client::WebClient;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ConsumerGroupHeartbeatRequest, GroupId, InitProducerIdRequest, JoinGroupRequest,
    OffsetCommitRequest, ShareGroupHeartbeatRequest, TopicName, TransactionalId,
};
use serde_json::json;

/// One user's connections, which keep that user's volatile state alive.
struct Tenant<'a> {
    node: &'a Node,
    user: &'a str,
    mqtt: Vec<MqttClient>,
    remoting: RocketMqClient,
    /// Makes each name unique.
    count: u32,
}

/// The name of a kind, and the function that adds one chunk of at most 20 KB.
type Kind = (&'static str, fn(&mut Tenant<'_>, &str) -> Outcome);

const MESSAGES: [Kind; 2] = [
    ("retained message", |tenant, name| mqtt(&mut tenant.mqtt[0], &format!("publish {name} x^8000 qos=1 id=1 retain"))),
    ("half message", |tenant, name| {
        tenant.call(10, &format!("properties=UNIQ_KEY:{name},TRAN_MSG:true,PGROUP:nobody"), &"x".repeat(8000))
    }),
];

const DURABLE: [Kind; 5] = [
    ("MQTT session", |tenant, name| tenant.connect(&format!("id={name}{} durable", "x".repeat(100)))),
    ("MQTT subscription", |tenant, name| {
        mqtt(&mut tenant.mqtt[0], &format!("subscribe 1 {name}/{}:01", "x".repeat(200)))
    }),
    ("leasing group", |tenant, name| {
        tenant.call(200_050, &format!("consumerGroup={name} queueId=-1 maxMsgNums=1 invisibleTime=60000"), "")
    }),
    ("Kafka offset", |tenant, name| {
        let partition = OffsetCommitRequestPartition::default().with_committed_metadata(Some("m".repeat(4000).into()));
        let topic = OffsetCommitRequestTopic::default().with_name(TopicName("t".into()));
        let request = OffsetCommitRequest::default().with_group_id(GroupId(name.to_owned().into()));
        let request = request.with_topics(vec![topic.with_partitions(vec![partition])]);
        kafka(Client::connect(tenant.node.kafka).call(8, &request).topics[0].partitions[0].error_code)
    }),
    ("Kafka transaction", |tenant, name| {
        let mut client = Client::connect(tenant.node.kafka);
        let id = TransactionalId(format!("{name:_<1000}").into());
        let begin = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
        let begun = client.call(4, &begin.with_transaction_timeout_ms(600_000));
        kafka(begun.error_code)?;
        let open = AddOffsetsToTxnRequest::default().with_transactional_id(id).with_producer_id(begun.producer_id);
        kafka(client.call(3, &open.with_producer_epoch(begun.producer_epoch)).error_code)
    }),
];

/// A start frees the charge of the later kinds, which are ledgers.
const SHARE: [Kind; 3] = [
    ("Kafka share member", |tenant, name| {
        let topics = (0..10).map(|number| TopicName(format!("{number:0200}").into())).collect();
        let request = ShareGroupHeartbeatRequest::default().with_group_id(GroupId(name.to_owned().into()));
        let request = request.with_member_id("m".into()).with_subscribed_topic_names(Some(topics));
        kafka(Client::connect(tenant.node.kafka).call(1, &request).error_code)
    }),
    ("Kafka share offset", |tenant, name| {
        let mut connection = rig::kafka::Connection::open(tenant.node.kafka, LONG).unwrap();
        connection.set_share_start(name, "t", 0).map_err(|error| error.to_string())
    }),
    ("group over HTTP", |tenant, name| {
        let mut client = WebClient::log_in(tenant.node, tenant.user, SECRET);
        client.ask(&format!("POST /topics/t/groups/{name}/receive")).outcome()
    }),
];

const VOLATILE: [Kind; 5] = [
    ("will", |tenant, name| tenant.connect(&format!("id={name} will=w:x^8000"))),
    ("RocketMQ client", |tenant, name| {
        let groups: Vec<_> = (0..4).map(|number| json!({ "groupName": format!("{number:0200}") })).collect();
        tenant.call(34, "", &json!({ "clientID": name, "producerDataSet": groups }).to_string())
    }),
    ("queue lock", |tenant, name| {
        let queues = json!([{ "topic": "t", "brokerName": "broker-a", "queueId": 0 }]);
        let body = json!({ "consumerGroup": name, "clientId": "c".repeat(1000), "mqSet": queues }).to_string();
        let answer = tenant.remoting.call(&signed(tenant.user, 41, "", &body));
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        if text.contains("queueId") { Ok(()) } else { Err(text) }
    }),
    ("Kafka member", |tenant, name| {
        let protocol = JoinGroupRequestProtocol::default().with_name("p".into()).with_metadata(vec![7; 4000].into());
        let request = JoinGroupRequest::default().with_group_id(GroupId(format!("{name:_<2000}").into()));
        let request = request.with_session_timeout_ms(600_000).with_rebalance_timeout_ms(600_000);
        let request = request.with_protocol_type("any".into()).with_protocols(vec![protocol]);
        // MEMBER_ID_REQUIRED: the group keeps a place for the member.
        kafka(Client::connect(tenant.node.kafka).call(5, &request).error_code).or_else(|code| match code.as_str() {
            "79" => Ok(()),
            _ => Err(code),
        })
    }),
    ("Kafka member of KIP-848", |tenant, name| {
        let request = ConsumerGroupHeartbeatRequest::default().with_group_id(GroupId(name.to_owned().into()));
        let request = request.with_member_id("m".into()).with_rack_id(Some("r".repeat(1000).into()));
        let request = request.with_rebalance_timeout_ms(600_000).with_topic_partitions(Some(Vec::new()));
        let request = request.with_subscribed_topic_names(Some(vec![TopicName("t".into())]));
        kafka(Client::connect(tenant.node.kafka).call(1, &request).error_code)
    }),
];

fn kafka(code: i16) -> Outcome {
    if code == 0 { Ok(()) } else { Err(code.to_string()) }
}

impl<'a> Tenant<'a> {
    fn new(node: &'a Node, user: &'a str, count: u32) -> Tenant<'a> {
        let mut tenant = Tenant { node, user, mqtt: Vec::new(), remoting: RocketMqClient::connect(node), count };
        tenant.connect(&format!("id={user} durable")).unwrap();
        tenant
    }

    fn connect(&mut self, options: &str) -> Outcome {
        let mut client = MqttClient::over(socket(self.node), 5);
        mqtt(&mut client, &format!("connect {options} name={} password={SECRET}", self.user))?;
        self.mqtt.push(client);
        Ok(())
    }

    fn call(&mut self, code: i32, fields: &str, body: &str) -> Outcome {
        remoting(&mut self.remoting, &signed(self.user, code, fields, body))
    }

    fn add(&mut self, (_, add): Kind) -> Outcome {
        self.count += 1;
        let name = format!("{}{}", self.user, self.count);
        add(self, &name)
    }

    /// Adds chunks until the broker refuses, which must happen after the first chunk and before `count_max` chunks.
    fn fill(&mut self, kind: Kind, count_max: usize) {
        assert_eq!(self.add(kind), Ok(()), "{}", kind.0);
        assert!((1..count_max).any(|_| self.add(kind).is_err()), "{} has no limit", kind.0);
    }
}

/// The test's Kafka client is always `guest`.
fn is_for_ann((name, _): &Kind) -> bool {
    !name.starts_with("Kafka")
}

#[test]
fn every_kind_of_state_counts_against_its_user_even_after_a_restart() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    populate(&node);
    let mut quotas = (1..).map(|step| step * 25_000);
    let mut fill_each = |node: &Node, count, kinds: &[Kind]| {
        let mut guest = Tenant::new(node, "guest", count);
        let mut ann = Tenant::new(node, "ann", count);
        for kind in kinds {
            set_quota(node, ("user", "guest"), "declared_bytes_max", quotas.next());
            guest.fill(*kind, 30);
            assert!(!is_for_ann(kind) || ann.add(*kind).is_ok(), "{}", kind.0);
        }
    };
    fill_each(&node, 0, &[&MESSAGES[..], &SHARE[..1], &DURABLE].concat());
    assert!(!node.get("/v1/topics").1.contains("%DLQ%"), "no group has a dead letter");
    // The first start replays the log, and the second start loads a checkpoint.
    for count in [1000, 2000] {
        if count == 1000 {
            node.kill();
        } else {
            node.terminate();
        }
        node = Node::start(&dir.data());
        let mut guest = Tenant::new(&node, "guest", count);
        MESSAGES.into_iter().for_each(|kind| assert!(guest.add(kind).is_err(), "{}", kind.0));
        // The last refusal left room for less than one offset, and the start has freed the ledgers' part.
        assert!((0..5).any(|_| guest.add(DURABLE[3]).is_err()));
    }
    fill_each(&node, 3000, &[&VOLATILE[..], &SHARE[1..]].concat());

    set_quota(&node, ("user", "guest"), "declared_bytes_max", Some(0));
    let mut guest = Tenant::new(&node, "guest", 4000);
    assert_eq!(mqtt(&mut guest.mqtt[0], "publish guest1 - qos=1 id=1 retain"), Ok(()), "a deletion passes");
    assert_eq!(guest.call(207, "groupName=guest2", ""), Ok(()), "a deletion passes");
}

#[test]
fn without_quotas_one_user_leaves_capacity_for_logins_commits_and_other_users() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_DECLARED_BYTES_MAX", "1MiB")]);
    populate(&node);
    let mut guest = Tenant::new(&node, "guest", 0);
    let mut ann = Tenant::new(&node, "ann", 0);
    MESSAGES.into_iter().for_each(|kind| guest.fill(kind, 60));
    MESSAGES.into_iter().for_each(|kind| assert_eq!(ann.add(kind), Ok(()), "{}", kind.0));
    for kind in DURABLE.into_iter().chain(SHARE).chain(VOLATILE) {
        assert_eq!(guest.add(kind), Ok(()), "stored messages took the room of: {}", kind.0);
    }
    for kind in [VOLATILE[0], VOLATILE[1], DURABLE[3], DURABLE[0]] {
        assert!((0..100).any(|_| guest.add(kind).is_err()), "{} has no limit", kind.0);
    }
    for kind in DURABLE.into_iter().chain(VOLATILE).filter(is_for_ann) {
        assert_eq!(ann.add(kind), Ok(()), "{}", kind.0);
    }
}

#[test]
fn triggers_and_webhooks_count_against_their_owner() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    populate(&node);
    let text = "x".repeat(4000);
    let trigger = json!({ "topic": "t", "pattern": { "id": [text] }, "targets": [{ "queue": "q" }] });
    let webhook = json!({ "url": format!("https://1.2.3.4/{text}") });
    for (kind, body, quota_bytes) in [("triggers", trigger, 500_000), ("webhooks", webhook, 1_000_000)] {
        set_quota(&node, ("user", "guest"), "declared_bytes_max", Some(quota_bytes));
        let save = |number: u32| super::http(&node, &format!("PUT /v1/{kind}/n{number}"), &body);
        save(0).unwrap();
        assert!((1..100).any(|number| save(number).is_err()), "{kind} have no limit");
    }
}

#[test]
fn aborted_transactions_count_against_their_user() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    populate(&node);
    set_quota(&node, ("user", "guest"), "declared_bytes_max", Some(20_000));
    let mut client = Client::connect(node.kafka);
    // Each new start of the writer aborts the previous transaction.
    let abort_count = (0..300).take_while(|_| client.try_open_transaction("w", "t", &[b"x"]).is_ok()).count();
    assert!((20..200).contains(&abort_count), "{abort_count}");
}

#[test]
fn a_dead_letter_topic_appears_with_the_first_dead_letter_and_counts_against_the_consumer() {
    let dir = TestDir::new();
    let node = &Node::start(&dir.data());
    populate(node);
    let mut guest = Tenant::new(node, "guest", 0);
    guest.call(200, "", r#"{"groupName":"g","retryMaxTimes":0}"#).unwrap();
    guest.call(10, "", "poison").unwrap();
    let pop = signed("guest", 200_050, "consumerGroup=g queueId=0 maxMsgNums=1 invisibleTime=1 initMode=0", "");
    let mut gets_message = || !guest.remoting.ok(&pop).body.is_empty();
    let dead_letters = || node.get("/v1/topics/%25DLQ%25g/records");
    assert!(gets_message());
    assert_eq!(dead_letters().0, 404);

    // Without room for the topic, the group gets the message again.
    set_quota(node, ("user", "guest"), "declared_bytes_max", Some(0));
    until(&mut gets_message);
    assert_eq!(dead_letters().0, 404);
    set_quota(node, ("user", "guest"), "declared_bytes_max", None);
    until(|| {
        assert!(!gets_message());
        dead_letters().1.contains("poison")
    });
}

#[test]
fn the_charge_for_volatile_state_ends_with_its_connection() {
    let dir = TestDir::new();
    let node = &Node::start(&dir.data());
    populate(node);
    set_quota(node, ("namespace", "/"), "declared_bytes_max", Some(1 << 30));
    let used_bytes = || {
        let quotas: serde_json::Value = node.get("/v1/quotas").1.parse().unwrap();
        quotas["quotas"][0]["usage"]["declared_bytes_max"].as_u64().unwrap()
    };
    let _resident = Tenant::new(node, "guest", 0);
    let before_bytes = used_bytes();
    let mut visitor = Tenant { node, user: "ann", mqtt: Vec::new(), remoting: RocketMqClient::connect(node), count: 0 };
    for kind in [VOLATILE[0], DURABLE[1], VOLATILE[1]] {
        let less_bytes = used_bytes();
        assert!(visitor.add(kind).is_ok() && used_bytes() > less_bytes, "{}", kind.0);
    }
    drop(visitor);
    until(|| used_bytes() == before_bytes);
}
