// SPDX-License-Identifier: Apache-2.0
//! The steps of the fixtures' scripts. Each step acts as a client and answers in JSON. A failure has the field `error`.
//!
//! ```text
//! http METHOD PATH [BODY]
//! kafka produce TOPIC PARTITION SEQUENCE|- KEY=VALUE...    a sequence makes the producer idempotent
//! kafka fetch TOPIC PARTITION OFFSET        kafka new-producer        kafka join GROUP
//! kafka commit GROUP TOPIC OFFSET           kafka committed GROUP TOPIC
//! kafka set TYPE NAME KEY VALUE             kafka setting TYPE NAME KEY
//! kafka transact ID TOPIC commit|abort|open GROUP KEY=VALUE...      also stages offset 1 for the group
//! kafka beat GROUP TOPIC                    kafka share GROUP TOPIC   joins a group of KIP-848, or a share group
//! amqp login VHOST USER PASSWORD            amqp hold|requeue VHOST QUEUE        amqp stream NAME
//! rocketmq CODE NAME=VALUE... [| BODY]      `properties` reads NAME:VALUE,NAME:VALUE
//! mqtt CLIENT say|ask PACKET                mqtt CLIENT hear
//! sqs OPERATION BODY
//! other start                               other STEP                a second site, which no fixture contains
//! ```

use crate::polylog::formats::first_of_stream;
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::{Client, FETCH_VERSION, fetch_request, produce_request_to};
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{AS_GUEST, Node, TestDir, serve};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::s3::wire::Message;
use crate::support::web_client::WebClient;
use head_amqp::wire::Method;
use head_amqp::wire::methods::{BasicQos, BasicReject};
use head_rocketmq::remoting::wire::stored::{self, Decoded};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ConsumerGroupHeartbeatRequest, DescribeConfigsRequest, EndTxnRequest,
    IncrementalAlterConfigsRequest, InitProducerIdRequest, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
    ShareGroupHeartbeatRequest, SyncGroupRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use model::batch::{self, Header, NewRecord, Numbering, Records};
use model::{ProducerEpoch, ProducerId};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Kafka's resource type for the settings of a broker.
const BROKER_RESOURCE: &str = "4";

pub struct Clients<'a> {
    pub node: &'a Node,
    pub now_ms: i64,
    pub connections: Connections,
}

/// The connections that outlast their steps.
#[derive(Default)]
pub struct Connections {
    amqp: Vec<AmqpClient>,
    mqtt: BTreeMap<String, MqttClient>,
    other_site: Option<(Node, TestDir)>,
}

impl Clients<'_> {
    pub fn perform(&mut self, step: &str) -> Value {
        let (protocol, rest) = step.split_once(' ').unwrap();
        let words: Vec<&str> = rest.split_whitespace().collect();
        match protocol {
            "http" => self.http(words[0], words[1], &words[2..].join(" ")),
            "kafka" => self.kafka(&words),
            "amqp" => self.amqp(&words),
            "rocketmq" => self.rocketmq(rest),
            "mqtt" => self.mqtt(words[0], words[1], &words[2..].join(" ")),
            "sqs" => self.sqs(words[0], &words[1..].join(" ")),
            "other" => self.other_site(rest),
            _ => panic!("unknown step: {step}"),
        }
    }

    /// A start answers with the site's ready line.
    fn other_site(&mut self, step: &str) -> Value {
        let (node, _) = self.connections.other_site.get_or_insert_with(|| {
            let dir = TestDir::new();
            let mut command = serve(&dir.data());
            command.args(["--links", "127.0.0.1:0"]);
            (Node::from(command), dir)
        });
        match step {
            "start" => node.ready.clone(),
            _ => Clients { node, now_ms: self.now_ms, connections: Connections::default() }.perform(step),
        }
    }

    fn sqs(&self, operation: &str, body: &str) -> Value {
        let client = WebClient::log_in(self.node, "guest", "guest").with("Content-Type", "application/x-amz-json-1.0");
        let response = client.with("X-Amz-Target", &format!("AmazonSQS.{operation}")).ask(&format!("POST / {body}"));
        let answer = response.body.parse().unwrap_or_default();
        if response.status < 300 { answer } else { json!({ "error": response.status, "answer": answer }) }
    }

    fn http(&self, method: &str, path: &str, body: &str) -> Value {
        let head = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\n{AS_GUEST}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        let response = Message { head, body: body.into() }.send_to(self.node.http).unwrap();
        let answer = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status() < 300 { answer } else { json!({ "error": response.status(), "answer": answer }) }
    }

    fn kafka(&self, words: &[&str]) -> Value {
        let client = &mut Client::connect(self.node.kafka);
        let (code, answer) = match *words {
            ["produce", topic, partition, sequence, ref records @ ..] => {
                let mut request = produce_request_to(topic, partition.parse().unwrap(), &[b""]);
                let numbering = sequence.parse().map_or(Numbering::NONE, |base_sequence| Numbering {
                    producer_id: ProducerId(0),
                    producer_epoch: ProducerEpoch(0),
                    base_sequence,
                });
                request.topic_data[0].partition_data[0].records = Some(self.batch(numbering, records).bytes().clone());
                let response = client.call(9, &request).responses.remove(0).partition_responses.remove(0);
                (response.error_code, json!(response.base_offset))
            }
            ["fetch", topic, partition, offset] => {
                fetch(client, topic, partition.parse().unwrap(), offset.parse().unwrap())
            }
            ["new-producer"] => {
                let response = client.call(1, &InitProducerIdRequest::default().with_transactional_id(None));
                (response.error_code, json!(response.producer_id.0))
            }
            ["join", group] => (join(client, group), Value::Null),
            ["transact", id, topic, end, group, ref records @ ..] => {
                (self.transact(client, [id, topic, end, group], records), Value::Null)
            }
            ["beat", group, topic] => {
                let request = ConsumerGroupHeartbeatRequest::default().with_group_id(text(group).into());
                let request = request.with_member_id(text("member")).with_rebalance_timeout_ms(60_000);
                let request = request.with_subscribed_topic_names(Some(vec![text(topic).into()]));
                (client.call(1, &request.with_topic_partitions(Some(Vec::new()))).error_code, Value::Null)
            }
            ["share", group, topic] => {
                let request = ShareGroupHeartbeatRequest::default().with_group_id(text(group).into());
                let request = request.with_subscribed_topic_names(Some(vec![text(topic).into()]));
                (client.call(1, &request.with_member_id(text("member"))).error_code, Value::Null)
            }
            ["commit", group, topic, offset] => {
                let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset.parse().unwrap());
                let partitions = vec![partition.with_committed_metadata(Some(text("a remark")))];
                let topic = OffsetCommitRequestTopic::default().with_name(text(topic).into());
                let request = OffsetCommitRequest::default().with_group_id(text(group).into());
                let response = client.call(2, &request.with_topics(vec![topic.with_partitions(partitions)]));
                (response.topics[0].partitions[0].error_code, Value::Null)
            }
            ["committed", group, topic] => {
                let topic = OffsetFetchRequestTopic::default().with_name(text(topic).into());
                let request = OffsetFetchRequest::default().with_group_id(text(group).into());
                let request = request.with_topics(Some(vec![topic.with_partition_indexes(vec![0])]));
                let found = client.call(1, &request).topics.remove(0).partitions.remove(0);
                (found.error_code, json!([found.committed_offset, found.metadata.as_deref()]))
            }
            ["set", kind, name, key, value] => {
                let change = AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
                let resource = AlterConfigsResource::default().with_resource_type(kind.parse().unwrap());
                let resource = resource.with_resource_name(text(name)).with_configs(vec![change]);
                let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
                (client.call(0, &request).responses[0].error_code, Value::Null)
            }
            ["setting", kind, name, key] => {
                // As in Kafka, only the named broker describes its own settings.
                if kind == BROKER_RESOURCE {
                    *client = client.connect_to_broker(name.parse().unwrap());
                }
                let resource = DescribeConfigsResource::default().with_resource_type(kind.parse().unwrap());
                let resource = resource.with_resource_name(text(name)).with_configuration_keys(Some(vec![text(key)]));
                let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
                let found = client.call(2, &request).results.remove(0);
                (found.error_code, json!(found.configs.first().and_then(|config| config.value.as_deref())))
            }
            _ => panic!("unknown step: kafka {words:?}"),
        };
        if code == 0 { answer } else { json!({ "error": code }) }
    }

    fn batch(&self, numbering: Numbering, records: &[&str]) -> batch::Batch {
        let record = |pair: &&str| {
            let (key, value) = pair.split_once('=').unwrap();
            let [key, value] = [key, value].map(|part| (!part.is_empty()).then(|| part.to_owned().into()));
            NewRecord { timestamp_ms: self.now_ms, key, value, headers: vec![("from".into(), Some("kafka".into()))] }
        };
        batch::build(&records.iter().map(record).collect::<Vec<_>>(), numbering)
    }

    /// Writes to partition 0. The transaction has the longest timeout, 15 minutes. Returns the first error code.
    fn transact(&self, client: &mut Client, [id, topic, end, group]: [&str; 4], records: &[&str]) -> i16 {
        let begin = InitProducerIdRequest::default().with_transactional_id(Some(text(id).into()));
        let begun = client.call(4, &begin.with_transaction_timeout_ms(900_000));
        let producer = begun.producer_id;
        let epoch = begun.producer_epoch;
        let numbering =
            Numbering { producer_id: ProducerId(producer.0), producer_epoch: ProducerEpoch(epoch), base_sequence: 0 };
        let mut produce = produce_request_to(topic, 0, &[b""]).with_transactional_id(Some(text(id).into()));
        let batch = batch::transactional(&self.batch(numbering, records));
        produce.topic_data[0].partition_data[0].records = Some(batch.bytes().clone());
        let add = AddOffsetsToTxnRequest::default().with_transactional_id(text(id).into());
        let add = add.with_producer_id(producer).with_producer_epoch(epoch).with_group_id(text(group).into());
        let offsets = TxnOffsetCommitRequestTopic::default().with_name(text(topic).into());
        let offsets =
            offsets.with_partitions(vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(1)]);
        let stage = TxnOffsetCommitRequest::default().with_transactional_id(text(id).into()).with_topics(vec![offsets]);
        let stage = stage.with_producer_id(producer).with_producer_epoch(epoch).with_group_id(text(group).into());
        let finish = EndTxnRequest::default().with_transactional_id(text(id).into()).with_committed(end == "commit");
        let finish = finish.with_producer_id(producer).with_producer_epoch(epoch);
        let codes = [
            begun.error_code,
            client.call(12, &produce).responses[0].partition_responses[0].error_code,
            client.call(3, &add).error_code,
            client.call(3, &stage).topics[0].partitions[0].error_code,
            if end == "open" { 0 } else { client.call(3, &finish).error_code },
        ];
        codes.into_iter().find(|code| *code != 0).unwrap_or(0)
    }

    fn amqp(&mut self, words: &[&str]) -> Value {
        match *words {
            ["login", vhost, user, password] => match AmqpClient::open_vhost(self.node.amqp(), vhost, user, password).1
            {
                Method::ConnectionOpenOk(_) => Value::Null,
                refusal => json!({ "error": format!("{refusal:?}") }),
            },
            [verb @ ("hold" | "requeue"), vhost, queue] => {
                let mut client = AmqpClient::connect_to(self.node.amqp(), vhost);
                let message = client.get(queue).map(|(is_redelivered, body)| json!([lossy(&body), is_redelivered]));
                if verb == "requeue" {
                    client.say(1, BasicReject { delivery_tag: 1, requeue: true });
                    client.ask(1, BasicQos::default());
                }
                self.connections.amqp.push(client);
                json!(message)
            }
            ["stream", name] => json!(lossy(&first_of_stream(self.node, name).1)),
            _ => panic!("unknown step: amqp {words:?}"),
        }
    }

    fn rocketmq(&self, step: &str) -> Value {
        let (head, body) = step.split_once(" | ").unwrap_or((step, ""));
        let (code, fields) = head.split_once(' ').unwrap_or((head, ""));
        let fields = fields.replace(':', "\u{1}").replace(',', "\u{2}");
        let request = request(code.parse().unwrap(), &fields).with_body(body.to_owned());
        let response = RocketMqClient::connect(self.node).call(&request);
        if response.code != 0 {
            return json!({ "error": response.code, "remark": response.remark });
        }
        let message = |Decoded { message, .. }: Decoded<'_>| {
            let properties: BTreeMap<_, _> = message.properties.iter().collect();
            json!({ "body": lossy(&message.body), "failures": message.reconsume_times, "properties": properties })
        };
        let offsets = |all: &[Decoded<'_>]| all.iter().map(|one| one.place.physical_offset).collect::<Vec<_>>();
        let mut answer = json!(response.fields.iter().collect::<BTreeMap<_, _>>());
        if let Ok(body) = serde_json::from_slice(&response.body) {
            answer["body"] = body;
        } else if let Ok(all) = stored::read(&response.body) {
            answer["physical_offsets"] = json!(offsets(&all));
            answer["messages"] = all.into_iter().map(message).collect();
        } else {
            let lines = lossy(&response.body);
            answer["body"] = lines.lines().filter_map(|line| line.split_once('=')).collect();
        }
        answer
    }

    fn mqtt(&mut self, name: &str, verb: &str, packet: &str) -> Value {
        let client =
            self.connections.mqtt.entry(name.to_owned()).or_insert_with(|| MqttClient::over(socket(self.node), 5));
        if verb != "hear" {
            client.say(packet);
        }
        json!((verb != "say").then(|| client.hear()))
    }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Joins and syncs as the only member, for the longest session. Returns the error code.
fn join(client: &mut Client, group: &str) -> i16 {
    let request = JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(1_800_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    let joined = client.call(2, &request);
    let assignment = SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
    let request = SyncGroupRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_assignments(vec![assignment.with_assignment("all".into())]);
    client.call(0, &request).error_code
}

/// Reads to the partition's end. Returns the error code, and each record as `OFFSET KEY=VALUE`.
fn fetch(client: &mut Client, topic: &str, partition: i32, mut offset: i64) -> (i16, Value) {
    let mut shown = Vec::new();
    loop {
        let mut request = fetch_request(topic, offset);
        request.topics[0].partitions[0].partition = partition;
        let response = client.call(FETCH_VERSION, &request).responses.remove(0).partitions.remove(0);
        let mut batches = response.records.unwrap_or_default();
        if batches.is_empty() {
            return (response.error_code, json!(shown));
        }
        while let Some(header) = Header::read(&batches) {
            let batch = batches.split_to(header.bytes);
            for record in Records::of(&batch[batch::HEADER_BYTES..], &header).map(Result::unwrap) {
                let [key, value] = [record.key, record.value].map(|part| lossy(part.unwrap_or_default()));
                shown.push(format!("{} {key}={value}", header.base_offset.0 + record.offset_delta as u64));
            }
            offset = header.next_offset().0 as i64;
        }
    }
}
