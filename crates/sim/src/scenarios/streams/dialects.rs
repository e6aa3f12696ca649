// SPDX-License-Identifier: Apache-2.0
//! The least that a client needs in each protocol to publish into one ordered stream, or to wait for that stream.
//!
//! Must not know: the faults, or how a client reacts to an error.

use super::{CONSUMER, OPERATOR};
use crate::actors::kafka::{Answer, RequestPipeline};
use crate::actors::rocketmq::{self, Group, Grpc, Kind, Remoting, Request, Wire};
use crate::actors::{amqp, mqtt};
use crate::calls::BothLayers;
use crate::clock::Clock;
use crate::scenarios::crowd::{message_in, payload};
use crate::{records, value};
use bytes::{Bytes, BytesMut};
use contract::{Head, NodeInfo};
use head_amqp::wire::Method;
use head_amqp::wire::methods::{BasicConsume, BasicPublish, ConfirmSelect, QueueDeclare};
use head_mqtt::wire::{AckKind, Qos, Version};
use head_rocketmq::coordinator::Registry;
use head_rocketmq::remoting::wire::Encoding;
use head_rocketmq::{Declared, RocketMq};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use kernel::api::coordinator::Coordinator;
use model::batch::Numbering;
use std::sync::Arc;

const NAME: &str = "stream";
const PADDING_BYTES: usize = 500;

pub enum Heard {
    /// The client may publish, or its consumer has begun to wait.
    Ready,
    Stored {
        count: usize,
    },
    Delivered {
        message: usize,
    },
    Failed(String),
}

/// The client's end of one connection.
pub trait Dialect: Sized {
    type Head: Head;

    fn head() -> Self::Head;

    fn coordinators() -> Vec<Box<dyn Coordinator>> {
        Vec::new()
    }

    /// Writes the first bytes of the client with this number.
    fn greet(client: usize, out: &mut BytesMut) -> Self;

    fn publish(&mut self, message: usize) -> Bytes;

    /// Takes arrived bytes, and writes the acknowledgements and polls that follow. Fails on malformed bytes.
    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String>;
}

/// The producer is not idempotent, so no sequence number keeps its order.
pub struct KafkaWire {
    line: RequestPipeline<()>,
    /// A consumer's position.
    offset: Option<i64>,
}

fn kafka_topic() -> TopicName {
    TopicName(StrBytes::from_static_str(NAME))
}

impl Dialect for KafkaWire {
    type Head = head_kafka::Kafka;

    fn head() -> Self::Head {
        head_kafka::Kafka(head_kafka::Settings::default().into())
    }

    fn greet(client: usize, out: &mut BytesMut) -> Self {
        let mut line = RequestPipeline::default();
        let topics = vec![MetadataRequestTopic::default().with_name(Some(kafka_topic()))];
        let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(true);
        out.extend(line.ask(0, 9, &request, ()));
        KafkaWire { line, offset: (client == CONSUMER).then_some(0) }
    }

    fn publish(&mut self, message: usize) -> Bytes {
        // Retention would remove a record from 1970.
        let first = value::first_of_client(0) + message as u64;
        let wall_ms = Clock::default().now().wall_ms;
        let batch = records::batch(first, 1, PADDING_BYTES, wall_ms as i64, 0, Numbering::NONE);
        let partition = PartitionProduceData::default().with_records(Some(batch.bytes().clone()));
        let topic = TopicProduceData::default().with_name(kafka_topic()).with_partition_data(vec![partition]);
        let request = ProduceRequest::default().with_transactional_id(None).with_acks(-1).with_timeout_ms(i32::MAX);
        self.line.ask(0, 9, &request.with_topic_data(vec![topic]), ())
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        self.line.take(bytes);
        while let Some(((), answer)) = self.line.next_answer()? {
            let (error_code, success) = match answer {
                Answer::Metadata(answer) => (answer.topics[0].error_code, Heard::Ready),
                Answer::Produced(answer) => {
                    (answer.responses[0].partition_responses[0].error_code, Heard::Stored { count: 1 })
                }
                Answer::Fetched(answer) => {
                    let partition = &answer.responses[0].partitions[0];
                    records::walk(&partition.records.clone().unwrap_or_default(), |offset, number, _| {
                        self.offset = Some(offset as i64 + 1);
                        heard.push(Heard::Delivered { message: (number - value::first_of_client(0)) as usize });
                    });
                    (partition.error_code, Heard::Ready)
                }
                other => return Err(format!("no request asked for {other:?}")),
            };
            heard.push(if error_code == 0 { success } else { Heard::Failed(format!("error {error_code}")) });
            if let Some(offset) = self.offset {
                let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
                let topic = FetchTopic::default().with_topic(kafka_topic()).with_partitions(vec![partition]);
                let request = FetchRequest::default().with_max_wait_ms(500).with_min_bytes(1).with_topics(vec![topic]);
                out.extend(self.line.ask(0, 12, &request, ()));
            }
        }
        Ok(heard)
    }
}

/// The consumer acknowledges nothing, so a new connection gets the stream again.
#[derive(Default)]
pub struct AmqpWire {
    decoder: amqp::FrameDecoder,
    confirmed: u64,
}

impl Dialect for AmqpWire {
    type Head = head_amqp::Amqp;

    fn head() -> Self::Head {
        head_amqp::Amqp::default()
    }

    fn greet(client: usize, out: &mut BytesMut) -> Self {
        amqp::hello(out);
        amqp::say(out, ConfirmSelect { nowait: true });
        amqp::say(out, QueueDeclare { queue: NAME.into(), durable: true, ..QueueDeclare::default() });
        if client == CONSUMER {
            amqp::say(out, BasicConsume { queue: NAME.into(), ..BasicConsume::default() });
        }
        AmqpWire::default()
    }

    fn publish(&mut self, message: usize) -> Bytes {
        let mut out = BytesMut::new();
        let method = BasicPublish { routing_key: NAME.into(), ..BasicPublish::default() };
        amqp::publish(&mut out, method, None, &payload(message, PADDING_BYTES));
        out.freeze()
    }

    fn read(&mut self, bytes: &Bytes, _out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        self.decoder.take(bytes);
        while let Some(received) = self.decoder.hear()? {
            heard.push(match received {
                amqp::Received::Content(_, body) => Heard::Delivered { message: message_in(&body)? },
                amqp::Received::Method(Method::QueueDeclareOk(_)) => Heard::Ready,
                amqp::Received::Method(Method::BasicAck(ack)) => {
                    let count = ack.delivery_tag - std::mem::replace(&mut self.confirmed, ack.delivery_tag);
                    Heard::Stored { count: count as usize }
                }
                amqp::Received::Method(
                    method @ (Method::BasicNack(_) | Method::ChannelClose(_) | Method::ConnectionClose(_)),
                ) => Heard::Failed(format!("{method:?}")),
                amqp::Received::Method(_) => continue,
            });
        }
        Ok(heard)
    }
}

/// MQTT 3.1.1 has no negative acknowledgement, so the broker closes the connection on a refusal.
pub struct MqttWire {
    is_consumer: bool,
    input: BytesMut,
}

const TERMS: mqtt::Terms =
    mqtt::Terms { version: Version::V311, is_durable: true, keep_alive_s: 0, receive_max: 0, will_delay_s: 0 };

impl Dialect for MqttWire {
    type Head = head_mqtt::Mqtt;

    fn head() -> Self::Head {
        head_mqtt::Mqtt::default()
    }

    fn coordinators() -> Vec<Box<dyn Coordinator>> {
        vec![Self::head().coordinator()]
    }

    fn greet(client: usize, out: &mut BytesMut) -> Self {
        out.extend(TERMS.connect(&format!("client-{client}"), "wills", b""));
        if client == CONSUMER {
            out.extend(TERMS.subscribe(1, &[(NAME, Qos::AtLeastOnce)]));
        }
        MqttWire { is_consumer: client == CONSUMER, input: BytesMut::new() }
    }

    fn publish(&mut self, message: usize) -> Bytes {
        let topic = NAME.to_owned();
        let payload = payload(message, PADDING_BYTES);
        let packet_id = message as u16;
        let publish = mqtt::Publish { topic, qos: Qos::AtLeastOnce, retain: false, dup: false, packet_id, payload };
        TERMS.publish(&publish).into()
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        self.input.extend_from_slice(bytes);
        while let Some(packet) = TERMS.read(&mut self.input)? {
            heard.push(match packet {
                mqtt::Packet::Connack { code: 0, .. } if self.is_consumer => continue,
                mqtt::Packet::Connack { code: 0, .. } | mqtt::Packet::Suback { is_granted: true } => Heard::Ready,
                mqtt::Packet::Ack { .. } => Heard::Stored { count: 1 },
                mqtt::Packet::Publish(publish) => {
                    out.extend(mqtt::ack(AckKind::Puback, publish.packet_id));
                    Heard::Delivered { message: message_in(&publish.payload)? }
                }
                other => Heard::Failed(format!("{other:?}")),
            });
        }
        Ok(heard)
    }
}

/// The topic has one queue. The consumer acknowledges nothing, and a lost message returns after its invisible time.
pub struct RocketmqWire<const IS_GRPC: bool> {
    wire: Box<dyn Wire>,
    is_consumer: bool,
    call: u64,
    /// The number of the last call of the greeting.
    greeting_call: u64,
}

const RECEIVE: Request = Request::Receive { group: Group::Concurrent, count_max: 32, invisible_ms: 10_000 };

impl<const IS_GRPC: bool> RocketmqWire<IS_GRPC> {
    fn ask(&mut self, request: Request) -> Bytes {
        self.call += 1;
        self.wire.write(self.call, request)
    }
}

impl<const IS_GRPC: bool> Dialect for RocketmqWire<IS_GRPC> {
    type Head = BothLayers<RocketMq>;

    fn head() -> Self::Head {
        BothLayers(RocketMq(Arc::new(head_rocketmq::Settings::new(Declared::default(), NodeInfo::default()))))
    }

    fn coordinators() -> Vec<Box<dyn Coordinator>> {
        vec![Box::new(Registry::new(Declared::default()))]
    }

    fn greet(client: usize, out: &mut BytesMut) -> Self {
        let id = format!("client-{client}");
        let wire: Box<dyn Wire> = match IS_GRPC && client != OPERATOR {
            true => Box::new(Grpc::new(id)),
            false => Box::new(Remoting::new(id, Encoding::Binary, 1)),
        };
        let mut wire = RocketmqWire { wire, is_consumer: client == CONSUMER, call: 0, greeting_call: 0 };
        let requests = match client {
            OPERATOR => vec![Request::CreateGroup(Group::Concurrent), Request::CreateTopic],
            CONSUMER => vec![RECEIVE],
            _ => vec![Request::Join],
        };
        requests.into_iter().for_each(|request| out.extend(wire.ask(request)));
        RocketmqWire { greeting_call: wire.call, ..wire }
    }

    fn publish(&mut self, message: usize) -> Bytes {
        self.ask(Request::Send { message, kind: Kind::Plain, body: payload(message, PADDING_BYTES).into() })
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        for one in self.wire.read(bytes)? {
            let rocketmq::Heard::Answer { call, answer } = one else {
                return Err("no transaction needs a check".into());
            };
            match answer {
                rocketmq::Answer::Done(_) if call > self.greeting_call => heard.push(Heard::Stored { count: 1 }),
                rocketmq::Answer::Done(_) if call < self.greeting_call => {}
                rocketmq::Answer::Done(_) => heard.push(Heard::Ready),
                rocketmq::Answer::Messages(deliveries) => {
                    heard.push(Heard::Ready);
                    for delivery in deliveries {
                        heard.push(Heard::Delivered { message: message_in(&delivery.body)? });
                    }
                }
                other => heard.push(Heard::Failed(format!("{other:?}"))),
            }
            if self.is_consumer {
                out.extend(self.ask(RECEIVE));
            }
        }
        Ok(heard)
    }
}
