// SPDX-License-Identifier: Apache-2.0
//! Drives lapin with the JSON-lines protocol of `client.py`. `values.rs` encodes messages.

mod values;

use futures_lite::StreamExt;
use lapin::options::*;
use lapin::types::FieldTable;
use lapin::{Channel, Confirmation, Connection, ConnectionProperties, ErrorKind, ExchangeKind, PublisherConfirm};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};

/// Buffers a channel's events until a request takes them.
struct Queue {
    sender: UnboundedSender<Value>,
    receiver: UnboundedReceiver<Value>,
}

impl Default for Queue {
    fn default() -> Queue {
        let (sender, receiver) = unbounded_channel();
        Queue { sender, receiver }
    }
}

impl Queue {
    /// Takes `count` items, or fewer on timeout.
    async fn take(&mut self, count: u64, asked: &Value) -> Vec<Value> {
        let end = Instant::now() + Duration::from_millis(asked["deadline_ms"].as_u64().unwrap_or(0));
        let mut some = Vec::new();
        while (some.len() as u64) < count {
            match timeout_at(end, self.receiver.recv()).await {
                Ok(Some(next)) => some.push(next),
                _ => break,
            }
        }
        some
    }
}

struct Mine {
    inner: Channel,
    confirms: Vec<PublisherConfirm>,
    deliveries: Queue,
    returned: Queue,
    cancelled: Queue,
}

#[derive(Default)]
struct Program {
    connection: Option<Connection>,
    /// The broker's channel and connection closes, oldest first.
    closings: Queue,
    channels: HashMap<u64, Mine>,
}

/// The broker's code and text, or -1 and the library's message.
fn refusal(error: &lapin::Error) -> (i64, String) {
    match error.kind() {
        ErrorKind::ProtocolError(error) => (i64::from(error.get_id()), error.get_message().to_string()),
        _ => (-1, error.to_string()),
    }
}

fn text(asked: &Value, name: &str) -> String {
    asked[name].as_str().unwrap_or_default().to_owned()
}

fn flag(asked: &Value, name: &str) -> bool {
    asked[name].as_bool().unwrap_or(false)
}

impl Program {
    async fn answer(&mut self, asked: &Value) -> lapin::Result<Value> {
        match asked["do"].as_str().unwrap_or_default() {
            "version" => return Ok(json!({"version": "4.13.1"})),
            "connect" => {
                let escaped = text(asked, "vhost").replace('/', "%2f");
                let uri = format!(
                    "amqp://{}:{}@{}:{}/{escaped}?heartbeat={}",
                    text(asked, "user"),
                    text(asked, "password"),
                    text(asked, "host"),
                    asked["port"],
                    asked["heartbeat_s"]
                );
                let properties = ConnectionProperties::default().with_connection_name(text(asked, "name").into());
                self.channels.clear();
                let connection = Connection::connect(&uri, properties).await?;
                self.closings = Queue::default();
                let closings = self.closings.sender.clone();
                let mut events = Box::pin(connection.events_listener());
                tokio::spawn(async move {
                    while let Some(event) = events.next().await {
                        if let lapin::Event::Error(error) = event {
                            let (code, text) = refusal(&error);
                            let _ = closings.send(json!({"code": code, "text": text}));
                        }
                    }
                });
                self.connection = Some(connection);
                return Ok(json!({}));
            }
            "close" => {
                if let Some(connection) = self.connection.take().filter(|connection| connection.status().connected()) {
                    connection.close(200, "".into()).await?;
                }
                return Ok(json!({}));
            }
            "closed" => {
                let told = self.closings.take(1, asked).await.pop();
                return Ok(told.unwrap_or_else(|| json!({"code": 0, "text": ""})));
            }
            "channel" => {
                let Some(connection) = &self.connection else {
                    return Ok(json!({"code": -1, "error": "not connected"}));
                };
                let inner = connection.create_channel().await?;
                match asked["mode"].as_str() {
                    Some("confirm") => inner.confirm_select(ConfirmSelectOptions::default()).await?,
                    Some("tx") => inner.tx_select().await?,
                    _ => {}
                }
                let mine = Mine {
                    inner,
                    confirms: Vec::new(),
                    deliveries: Queue::default(),
                    returned: Queue::default(),
                    cancelled: Queue::default(),
                };
                self.channels.insert(asked["channel"].as_u64().unwrap_or(0), mine);
                return Ok(json!({}));
            }
            _ => {}
        }
        match self.channels.get_mut(&asked["channel"].as_u64().unwrap_or(0)) {
            Some(mine) => mine.answer(asked).await,
            None => Ok(json!({"code": -1, "error": "no such channel"})),
        }
    }
}

impl Mine {
    async fn answer(&mut self, asked: &Value) -> lapin::Result<Value> {
        let channel = &self.inner;
        let queue = text(asked, "queue");
        let exchange = text(asked, "exchange");
        let key = text(asked, "key");
        let source = text(asked, "source");
        let destination = text(asked, "destination");
        let durable = flag(asked, "durable");
        let exclusive = flag(asked, "exclusive");
        let auto_delete = flag(asked, "auto_delete");
        let passive = flag(asked, "passive");
        let multiple = flag(asked, "multiple");
        let requeue = flag(asked, "requeue");
        let if_unused = flag(asked, "if_unused");
        let if_empty = flag(asked, "if_empty");
        let tag = asked["tag"].as_u64().unwrap_or(0);
        let count = asked["count"].as_u64().unwrap_or(0);
        let arguments: FieldTable = values::table(&asked["arguments"]);
        match asked["do"].as_str().unwrap_or_default() {
            "close_channel" => channel.close(200, "".into()).await?,
            "exchange_declare" => {
                let options = ExchangeDeclareOptions {
                    passive,
                    durable,
                    auto_delete,
                    internal: flag(asked, "internal"),
                    nowait: false,
                };
                let kind = ExchangeKind::Custom(text(asked, "type"));
                channel.exchange_declare(exchange.into(), kind, options, arguments).await?;
            }
            "exchange_delete" => {
                channel.exchange_delete(exchange.into(), ExchangeDeleteOptions { if_unused, nowait: false }).await?;
            }
            "exchange_bind" => {
                let options = ExchangeBindOptions::default();
                channel.exchange_bind(destination.into(), source.into(), key.into(), options, arguments).await?;
            }
            "exchange_unbind" => {
                let options = ExchangeUnbindOptions::default();
                channel.exchange_unbind(destination.into(), source.into(), key.into(), options, arguments).await?;
            }
            "queue_declare" => {
                let options = QueueDeclareOptions { passive, durable, exclusive, auto_delete, nowait: false };
                let told = channel.queue_declare(queue.into(), options, arguments).await?;
                return Ok(json!({
                    "queue": told.name().to_string(), "messages": told.message_count(),
                    "consumers": told.consumer_count(),
                }));
            }
            "queue_bind" => {
                channel
                    .queue_bind(queue.into(), exchange.into(), key.into(), QueueBindOptions::default(), arguments)
                    .await?;
            }
            "queue_unbind" => channel.queue_unbind(queue.into(), exchange.into(), key.into(), arguments).await?,
            "queue_purge" => {
                let messages = channel.queue_purge(queue.into(), QueuePurgeOptions::default()).await?;
                return Ok(json!({"messages": messages}));
            }
            "queue_delete" => {
                let options = QueueDeleteOptions { if_unused, if_empty, nowait: false };
                return Ok(json!({"messages": channel.queue_delete(queue.into(), options).await?}));
            }
            "publish" => {
                for message in asked["messages"].as_array().into_iter().flatten() {
                    let options = BasicPublishOptions { mandatory: flag(message, "mandatory"), immediate: false };
                    let exchange = text(message, "exchange").into();
                    let key = text(message, "key").into();
                    let body = values::body(message);
                    let properties = values::properties(&message["properties"]);
                    self.confirms.push(channel.basic_publish(exchange, key, options, &body, properties).await?);
                }
            }
            "settled" => {
                let mut outcomes = Vec::new();
                for confirm in self.confirms.drain(..) {
                    let confirmation = confirm.await?;
                    outcomes.push(if matches!(confirmation, Confirmation::Nack(_)) { "nack" } else { "ack" });
                    if let Some(back) = confirmation.take_message() {
                        let mut told = values::message(&back.delivery);
                        told["code"] = json!(back.reply_code);
                        told["text"] = json!(back.reply_text.to_string());
                        let _ = self.returned.sender.send(told);
                    }
                }
                return Ok(json!({"outcomes": outcomes}));
            }
            "returned" => return Ok(json!({"messages": self.returned.take(count, asked).await})),
            "qos" => channel.basic_qos(count as u16, BasicQosOptions { global: flag(asked, "everywhere") }).await?,
            "consume" => {
                let options =
                    BasicConsumeOptions { no_local: false, no_ack: flag(asked, "no_ack"), exclusive, nowait: false };
                let mut consumer =
                    channel.basic_consume(queue.into(), text(asked, "consumer").into(), options, arguments).await?;
                let tag = consumer.tag().to_string();
                let deliveries = self.deliveries.sender.clone();
                let cancelled = self.cancelled.sender.clone();
                let consumer_tag = tag.clone();
                tokio::spawn(async move {
                    while let Some(next) = consumer.next().await {
                        let Ok(delivery) = next else { return };
                        let mut told = values::message(&delivery);
                        told["redelivered"] = json!(delivery.redelivered);
                        told["tag"] = json!(delivery.delivery_tag);
                        told["consumer"] = json!(consumer_tag);
                        let _ = deliveries.send(told);
                    }
                    let _ = cancelled.send(json!(consumer_tag));
                });
                return Ok(json!({"consumer": tag}));
            }
            "cancel" => channel.basic_cancel(text(asked, "consumer").into(), BasicCancelOptions::default()).await?,
            "take" => return Ok(json!({"messages": self.deliveries.take(count, asked).await})),
            "get" => {
                let got = channel.basic_get(queue.into(), BasicGetOptions { no_ack: flag(asked, "no_ack") }).await?;
                let Some(got) = got else { return Ok(json!({"message": null})) };
                let mut told = values::message(&got.delivery);
                told["redelivered"] = json!(got.delivery.redelivered);
                told["tag"] = json!(got.delivery.delivery_tag);
                told["left"] = json!(got.message_count);
                return Ok(json!({"message": told}));
            }
            "ack" => channel.basic_ack(tag, BasicAckOptions { multiple }).await?,
            "nack" => channel.basic_nack(tag, BasicNackOptions { multiple, requeue }).await?,
            "reject" => channel.basic_reject(tag, BasicRejectOptions { requeue }).await?,
            "recover" => channel.basic_recover(BasicRecoverOptions { requeue: true }).await?,
            "tx_commit" => channel.tx_commit().await?,
            "tx_rollback" => channel.tx_rollback().await?,
            "cancelled" => return Ok(json!({"consumer": self.cancelled.take(1, asked).await.pop()})),
            other => return Ok(json!({"code": -1, "error": format!("cannot do {other}")})),
        }
        Ok(json!({}))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut program = Program::default();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let asked: Value = serde_json::from_str(&line).expect("a request is JSON");
        let answer = match program.answer(&asked).await {
            Ok(answer) => answer,
            Err(error) => {
                let (code, text) = refusal(&error);
                if code > 0 {
                    // lapin also reports this close as an event; consume the duplicate.
                    program.closings.take(1, &json!({"deadline_ms": 1000})).await;
                }
                json!({"code": code, "error": text})
            }
        };
        println!("{answer}");
    }
}
