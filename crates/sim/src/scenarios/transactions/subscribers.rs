// SPDX-License-Identifier: Apache-2.0
//! The readers in the other protocols: an AMQP consumer of a bound queue, an MQTT subscriber and a RocketMQ group.
//!
//! Owns: each reader's connection, and its head. Must not know: that transactions exist.

use super::direct::CONNECTIONS;
use super::scene::Scene;
use crate::actors::rocketmq::{self, Group, Remoting, Wire};
use crate::actors::{amqp, mqtt};
use crate::checker::NOT_A_VALUE;
use crate::checker::transactions::{Event, Subscriber};
use crate::network::{Arrival, LinkProfile};
use crate::process::Output;
use crate::scenarios::drive::Checked;
use crate::service::Service;
use crate::value;
use crate::world::Death;
use bytes::{Bytes, BytesMut};
use contract::{Head, NodeInfo};
use head_amqp::wire::Method;
use head_amqp::wire::methods::{BasicAck, BasicConsume};
use head_mqtt::wire::{AckKind, Qos, Version};
use head_rocketmq::coordinator::Registry;
use head_rocketmq::remoting::wire::Encoding;
use head_rocketmq::{Declared, RocketMq};
use kernel::api::coordinator::Coordinator;
use std::sync::Arc;

const RECONNECT_US: u64 = 200_000;

pub fn coordinators() -> Vec<Box<dyn Coordinator>> {
    vec![head_mqtt::Mqtt::default().coordinator(), Box::new(Registry::new(Declared::default()))]
}

pub enum Heard {
    /// The subscription exists.
    Ready,
    Delivered {
        body: Bytes,
        may_repeat: bool,
    },
    /// The client must connect again.
    Failed,
}

/// The client's end of one connection.
pub trait Dialect {
    type Head: Head;

    fn head() -> Self::Head;

    /// Writes the first bytes. `queue` matters only to AMQP.
    fn greet(queue: &'static str, out: &mut BytesMut) -> Self;

    /// Takes arrived bytes, and writes the acknowledgements and polls that follow. Fails on malformed bytes.
    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String>;
}

/// A reader of any protocol, as the event loop sees that reader.
pub trait Listener {
    /// The subscriber's number, which is also its range of connections.
    fn number(&self) -> Subscriber;
    fn is_ready(&self) -> bool;
    fn deliver(&mut self, scene: &mut Scene, output: Output);
    fn act(&mut self, scene: &mut Scene) -> Checked;
    fn due_after(&self, now_us: u64) -> Option<u64>;
    fn interrupt(&mut self, scene: &mut Scene);
    fn died(&mut self, scene: &mut Scene, death: Death);
    fn heal(&mut self);
}

struct Client<D: Dialect> {
    number: Subscriber,
    queue: &'static str,
    service: Service<D::Head>,
    link: Option<(u64, D)>,
    connect_us: u64,
    is_ready: bool,
}

pub fn listener<D: Dialect + 'static>(
    scene: &mut Scene,
    number: Subscriber,
    queue: &'static str,
    profiles: &[LinkProfile],
) -> Box<dyn Listener> {
    let service = Service::new(scene.rng.bits(), D::head(), profiles.to_vec(), false);
    let service = service.numbered_from(u64::from(number) * CONNECTIONS);
    Box::new(Client::<D> { number, queue, service, link: None, connect_us: 0, is_ready: false })
}

impl<D: Dialect> Listener for Client<D> {
    fn number(&self) -> Subscriber {
        self.number
    }

    fn is_ready(&self) -> bool {
        self.is_ready
    }

    fn deliver(&mut self, scene: &mut Scene, output: Output) {
        self.service.deliver(&mut scene.world, vec![output]);
    }

    fn act(&mut self, scene: &mut Scene) -> Checked {
        scene.is_busy |= self.service.serve(&mut scene.world)?;
        let mut out = BytesMut::new();
        let mut all = Vec::new();
        if self.link.is_none() && self.connect_us <= scene.now_us() {
            self.link = Some((self.service.open(&scene.world, self.number as usize), D::greet(self.queue, &mut out)));
        }
        let Some((link, wire)) = &mut self.link else { return Ok(()) };
        while let Some(arrival) = self.service.arrived(scene.now_us(), *link) {
            match arrival {
                Arrival::Bytes(bytes) => all.extend(wire.read(&bytes, &mut out)?),
                Arrival::End => all.push(Heard::Failed),
            }
        }
        if !out.is_empty() {
            scene.is_busy = true;
            self.service.send(&scene.world, *link, out.freeze());
        }
        for heard in all {
            match heard {
                Heard::Ready => self.is_ready = true,
                // A tombstone has no number in its body.
                Heard::Delivered { body, .. } if body.is_empty() => {}
                Heard::Delivered { body, may_repeat } => {
                    let value = value::number_of(&body).unwrap_or(NOT_A_VALUE);
                    scene.record(Event::Delivered { subscriber: self.number, value, may_repeat });
                }
                Heard::Failed => self.interrupt(scene),
            }
        }
        Ok(())
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        self.service.dues().chain([self.connect_us]).filter(|due_us| *due_us > now_us).min()
    }

    fn interrupt(&mut self, scene: &mut Scene) {
        let Some((link, _)) = self.link.take() else { return };
        self.service.cut(&mut scene.world, link, false, false);
        self.service.forget(&scene.world, link, self.number as usize);
        self.connect_us = scene.now_us() + RECONNECT_US;
    }

    fn died(&mut self, scene: &mut Scene, death: Death) {
        self.service.died(scene.now_us(), death);
        self.interrupt(scene);
    }

    fn heal(&mut self) {
        self.service.heal();
    }
}

/// The consumer is exclusive, so no older connection holds earlier messages back.
pub struct AmqpWire(amqp::FrameDecoder);

impl Dialect for AmqpWire {
    type Head = head_amqp::Amqp;

    fn head() -> Self::Head {
        head_amqp::Amqp::default()
    }

    fn greet(queue: &'static str, out: &mut BytesMut) -> Self {
        amqp::hello(out);
        amqp::say(out, BasicConsume { queue: queue.into(), exclusive: true, ..BasicConsume::default() });
        AmqpWire(amqp::FrameDecoder::default())
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        self.0.take(bytes);
        while let Some(received) = self.0.hear()? {
            heard.push(match received {
                amqp::Received::Content(Method::BasicDeliver(deliver), body) => {
                    amqp::say(out, BasicAck { delivery_tag: deliver.delivery_tag, multiple: false });
                    Heard::Delivered { body, may_repeat: deliver.redelivered }
                }
                amqp::Received::Method(Method::BasicConsumeOk(_)) => Heard::Ready,
                amqp::Received::Method(
                    Method::ChannelClose(_) | Method::ConnectionClose(_) | Method::BasicCancel(_),
                ) => Heard::Failed,
                _ => continue,
            });
        }
        Ok(heard)
    }
}

pub struct MqttWire(BytesMut);

const TERMS: mqtt::Terms =
    mqtt::Terms { version: Version::V311, is_durable: true, keep_alive_s: 0, receive_max: 0, will_delay_s: 0 };

impl Dialect for MqttWire {
    type Head = head_mqtt::Mqtt;

    fn head() -> Self::Head {
        head_mqtt::Mqtt::default()
    }

    fn greet(_queue: &'static str, out: &mut BytesMut) -> Self {
        out.extend(TERMS.connect("subscriber", "wills", b""));
        out.extend(TERMS.subscribe(1, &[("orders/#", Qos::AtLeastOnce)]));
        MqttWire(BytesMut::new())
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        self.0.extend_from_slice(bytes);
        while let Some(packet) = TERMS.read(&mut self.0)? {
            heard.push(match packet {
                mqtt::Packet::Connack { code: 0, .. } => continue,
                mqtt::Packet::Suback { is_granted: true } => Heard::Ready,
                mqtt::Packet::Publish(publish) => {
                    out.extend(mqtt::ack(AckKind::Puback, publish.packet_id));
                    Heard::Delivered { body: publish.payload.into(), may_repeat: true }
                }
                _ => Heard::Failed,
            });
        }
        Ok(heard)
    }
}

/// A group with timed leases. A message whose acknowledgement is lost returns after its invisible time.
pub struct RocketmqWire {
    wire: Remoting,
    last_call: u64,
    /// The call whose answer makes the client poll.
    pacing_call: u64,
}

impl RocketmqWire {
    fn ask(&mut self, request: rocketmq::Request, out: &mut BytesMut) {
        self.last_call += 1;
        out.extend(self.wire.write(self.last_call, request));
    }
}

impl Dialect for RocketmqWire {
    type Head = RocketMq;

    fn head() -> Self::Head {
        RocketMq(Arc::new(head_rocketmq::Settings::new(Declared::default(), NodeInfo::default())))
    }

    fn greet(_queue: &'static str, out: &mut BytesMut) -> Self {
        let wire = Remoting::new("consumer".into(), Encoding::Binary, 1);
        let mut client = RocketmqWire { wire, last_call: 0, pacing_call: 1 };
        client.ask(rocketmq::Request::CreateGroup(Group::Concurrent), out);
        client
    }

    fn read(&mut self, bytes: &Bytes, out: &mut BytesMut) -> Result<Vec<Heard>, String> {
        let mut heard = Vec::new();
        let group = Group::Concurrent;
        for one in self.wire.read(bytes)? {
            let rocketmq::Heard::Answer { call, answer } = one else {
                return Err("a check without a half message".into());
            };
            match answer {
                rocketmq::Answer::Messages(deliveries) => {
                    heard.push(Heard::Ready);
                    for rocketmq::Delivery { body, attempt, receipt, .. } in deliveries {
                        heard.push(Heard::Delivered { body, may_repeat: attempt > 1 });
                        self.ask(rocketmq::Request::Ack { group, receipt }, out);
                    }
                }
                rocketmq::Answer::Unknown(_) => heard.push(Heard::Failed),
                rocketmq::Answer::Done(_) | rocketmq::Answer::Stale => {}
            }
            if call == self.pacing_call {
                self.ask(rocketmq::Request::Receive { group, count_max: 32, invisible_ms: 10_000 }, out);
                self.pacing_call = self.last_call;
            }
        }
        Ok(heard)
    }
}
