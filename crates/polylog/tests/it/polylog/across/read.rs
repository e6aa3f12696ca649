// SPDX-License-Identifier: Apache-2.0
//! The readers. A line shows a time as `stated` or `arrival`, and a binary value as `…`.

use super::{MESSAGES, Names, PARTITIONS, STATED_MS, Seen};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::{Client, fetch_request_from};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, Node};
use crate::support::rocketmq_client::RocketMqClient;
use head_amqp::wire::methods::{BasicConsume, BasicQos, QueueBind};
use head_amqp::wire::{Method, Properties, TableWriter};
use head_rocketmq::remoting::wire::Frame;
use head_rocketmq::remoting::wire::stored::{self, Decoded};
use model::batch::{HEADER_BYTES, Header, Records};
use std::time::{Instant, UNIX_EPOCH};

/// Key, time, headers.
pub(super) fn kafka(node: &Node, names: &Names, write: &dyn Fn()) -> Seen {
    write();
    let mut client = Client::connect(node.kafka);
    let mut seen = Seen::new();
    let started = Instant::now();
    let mut fetch = fetch_request_from(names.topic, PARTITIONS as i32, 0).with_min_bytes(1).with_max_wait_ms(10_000);
    while seen.len() < MESSAGES && started.elapsed() < LONG {
        for partition in client.call(12, &fetch).responses.remove(0).partitions {
            let mut batches = partition.records.unwrap_or_default();
            while let Some(header) = Header::read(&batches) {
                let batch = batches.split_to(header.bytes);
                for record in Records::of(&batch[HEADER_BYTES..], &header).map(Result::unwrap) {
                    let mut words = vec![text(record.key.unwrap()), time(record.timestamp_ms)];
                    words.extend(record.headers().map(|(name, value)| pair(name, value.unwrap())));
                    seen.push((text(record.value.unwrap()), words.join(" ")));
                }
                fetch.topics[0].partitions[partition.partition_index as usize].fetch_offset =
                    header.next_offset().0 as i64;
            }
        }
    }
    seen
}

/// Exchange, routing key, time, properties, headers. A bound queue and a stream consumer must agree.
pub(super) fn amqp(node: &Node, names: &Names, write: &dyn Fn()) -> Seen {
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    for key in keys() {
        let exchange = names.exchange.into();
        let routing_key = key.as_str().into();
        client.ask(1, QueueBind { queue: "q".into(), exchange, routing_key, ..QueueBind::default() });
    }
    write();
    client.consume("q", true);
    let seen = deliveries(&mut client);
    client.ask(1, BasicQos { prefetch_count: 100, ..BasicQos::default() });
    let arguments = TableWriter::new().string("x-stream-offset", "first").table();
    client.ask(1, BasicConsume { queue: names.topic.into(), arguments, ..BasicConsume::default() });
    for (streamed, queued) in deliveries(&mut client).iter().zip(&seen) {
        let without_exchange = |line: &str| line.split_once(' ').unwrap().1.to_owned();
        assert_eq!(without_exchange(&streamed.1), without_exchange(&queued.1) + " x-stream-offset=…");
    }
    seen
}

/// Born time, store time, properties. POP and pulls must agree, and a filter must select by tag.
pub(super) fn rocketmq(node: &Node, Names { topic, .. }: &Names, write: &dyn Fn()) -> Seen {
    write();
    let mut client = RocketMqClient::connect(node);
    let mut seen = Seen::new();
    let started = Instant::now();
    while seen.len() < MESSAGES && started.elapsed() < LONG {
        seen.extend(messages(&client.pop(&format!("topic={topic} pollTime=10000"))));
    }
    seen.sort();
    for (tag, mark) in [("*", ""), ("paid", "TAGS=paid"), ("k5", "TAGS=k5")] {
        let pull = |queue| messages(&client.pull(&format!("topic={topic} queueId={queue} subscription={tag}")));
        let mut pulled: Seen = (0..PARTITIONS).flat_map(pull).collect();
        pulled.sort();
        assert_eq!(pulled, seen.iter().filter(|(_, line)| line.contains(mark)).cloned().collect::<Seen>());
    }
    seen
}

/// Topic name, QoS, properties.
pub(super) fn mqtt(node: &Node, names: &Names, write: &dyn Fn()) -> Seen {
    let mut client = MqttClient::connect(node, "id=reader");
    assert_eq!(client.ask(&format!("subscribe 1 {}:2", names.filter)), "suback 1 02");
    write();
    let describe = |_| {
        let line = client.hear().replace("%20", " ");
        let mut words: Vec<_> = line.split(' ').skip(1).filter(|word| !word.starts_with("id=")).collect();
        (words.remove(1).to_owned(), words.join(" "))
    };
    (0..MESSAGES).map(describe).collect()
}

/// The binding keys. A full message's record key is not among these keys, so that message must arrive by its tag.
fn keys() -> impl Iterator<Item = String> {
    (PARTITIONS..MESSAGES).map(|n| format!("k{n}")).chain(["paid", "cars.*"].map(str::to_owned))
}

fn deliveries(client: &mut AmqpClient) -> Seen {
    let describe = |_| {
        let received = client.hear();
        let Received::Content(Method::BasicDeliver(deliver), body) = received else { panic!("{received:?}") };
        let all = Properties::new(client.properties.clone()).unwrap();
        let time = all.timestamp.map_or("none".to_owned(), |seconds| time(seconds as i64 * 1000));
        let mut words = vec![text(deliver.exchange.as_bytes()), text(deliver.routing_key.as_bytes()), time];
        let named = [
            ("id", all.message_id),
            ("correlation", all.correlation_id),
            ("type", all.content_type),
            ("reply", all.reply_to),
        ];
        words.extend(named.into_iter().filter_map(|(name, value)| Some(pair(name.as_bytes(), value?.as_bytes()))));
        words.extend(all.headers.iter().flat_map(|table| table.raw()).map(|field| pair(field.name, field.value)));
        (text(&body), words.join(" "))
    };
    let mut seen: Seen = (0..MESSAGES).map(describe).collect();
    seen.sort();
    seen
}

fn messages(response: &Frame) -> Seen {
    let describe = |Decoded { store_ms, message, .. }| {
        let mut words = vec![time(message.born_ms), time(store_ms)];
        let sent = message.properties.iter().filter(|(name, _)| !["POP_CK", "CLUSTER", "MSG_REGION"].contains(name));
        words.extend(sent.map(|(name, value)| pair(name.as_bytes(), value.as_bytes())));
        (text(&message.body), words.join(" "))
    };
    stored::read(&response.body).unwrap().into_iter().map(describe).collect()
}

fn time(ms: i64) -> String {
    match ms {
        STATED_MS => "stated".to_owned(),
        _ if ms.abs_diff(UNIX_EPOCH.elapsed().unwrap().as_millis() as i64) < 600_000 => "arrival".to_owned(),
        _ => ms.to_string(),
    }
}

fn pair(name: &[u8], value: &[u8]) -> String {
    format!("{}={}", text(name), text(value))
}

fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control)).unwrap_or("…").to_owned()
}
