// SPDX-License-Identifier: Apache-2.0
//! Drives Apache RocketMQ's Rust client, with one thread for each client. `grpc_clients.py` describes the JSON lines.
//!
//! The client panics on a machine whose network interfaces have no MAC address.

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{MessageBuilder, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use serde_json::{Value, from_value, json};
use std::collections::HashMap;
use std::sync::mpsc;
use std::time::Duration;

type Outcome<T = Value> = Result<T, Box<dyn std::error::Error>>;

enum Client {
    Producer(Producer),
    Consumer(SimpleConsumer, FilterExpression, Vec<MessageView>),
}

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let mut threads = HashMap::new();
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let thread = threads.entry(request["name"].to_string()).or_insert_with(|| {
            let (sender, requests) = mpsc::channel();
            let runtime = runtime.handle().clone();
            std::thread::spawn(move || runtime.block_on(serve(requests)));
            sender
        });
        thread.send(request)?;
    }
    std::process::exit(0)
}

async fn serve(requests: mpsc::Receiver<Value>) {
    let mut client = None;
    for request in requests {
        let mut answer = run(&mut client, &request).await.unwrap_or_else(|why| json!({ "error": why.to_string() }));
        answer["to"] = request["id"].clone();
        println!("{answer}");
    }
}

async fn run(client: &mut Option<Client>, request: &Value) -> Outcome {
    let number = |field: &str| request[field].as_u64().unwrap_or_default();
    match (text(request, "do"), &mut *client) {
        ("open", _) => *client = Some(open(request).await?),
        ("close", _) => match client.take().ok_or("the client is not open")? {
            Client::Producer(producer) => producer.shutdown().await?,
            Client::Consumer(consumer, ..) => consumer.shutdown().await?,
        },
        ("send", Some(Client::Producer(producer))) => {
            return Ok(json!({ "message_id": send(producer, request).await? }));
        }
        ("receive", Some(Client::Consumer(consumer, filter, received))) => {
            let known = received.len();
            let invisible = Duration::from_millis(number("invisible_ms"));
            received.extend(
                consumer.receive_with(text(request, "topic"), filter, number("count") as i32, invisible).await?,
            );
            return Ok(json!({ "messages": received.iter().enumerate().skip(known).map(describe).collect::<Value>() }));
        }
        ("ack", Some(Client::Consumer(consumer, _, received))) => {
            consumer.ack(&received[number("handle") as usize]).await?
        }
        (verb, _) => return Err(format!("unknown verb {verb}").into()),
    }
    Ok(json!({}))
}

async fn open(request: &Value) -> Outcome<Client> {
    let mut base = ClientOption::default();
    base.set_access_url(text(request, "address"));
    base.set_timeout(Duration::from_secs(30));
    // This time is also the call's deadline, and Apache refuses a deadline of five seconds.
    base.set_long_polling_timeout(Duration::from_secs(10));
    if let Some(key) = request["key"].as_str() {
        base.set_access_key(key);
        base.set_secret_key(text(request, "secret"));
    }
    if request["kind"] == "producer" {
        let mut option = ProducerOption::default();
        option.set_topics(vec![text(request, "topic")]);
        let mut producer =
            Producer::new_transaction_producer(option, base, Box::new(|_, _| TransactionResolution::COMMIT))?;
        producer.start().await?;
        return Ok(Client::Producer(producer));
    }
    let mut option = SimpleConsumerOption::default();
    option.set_topics(vec![text(request, "topic")]);
    option.set_consumer_group(text(request, "group"));
    let mut consumer = SimpleConsumer::new(option, base)?;
    consumer.start().await?;
    let kind = if request["sql"] == true { FilterType::Sql } else { FilterType::Tag };
    Ok(Client::Consumer(consumer, FilterExpression::new(kind, text(request, "filter")), Vec::new()))
}

async fn send(producer: &Producer, request: &Value) -> Outcome<String> {
    let mut message = MessageBuilder::builder();
    for (field, value) in request.as_object().into_iter().flatten() {
        message = match field.as_str() {
            "topic" => message.set_topic(text(request, field)),
            "body" => message.set_body(text(request, field).into()),
            "tag" => message.set_tag(text(request, field)),
            "keys" => message.set_keys(from_value::<Vec<String>>(value.clone())?),
            "properties" => message.set_properties(from_value::<HashMap<String, String>>(value.clone())?),
            "message_group" => message.set_message_group(text(request, field)),
            "deliver_ms" => message.set_delivery_timestamp(from_value::<i64>(value.clone())? / 1000),
            "transaction" => message.enable_transaction(),
            _ => message,
        };
    }
    if request["transaction"].is_null() {
        return Ok(producer.send(message.build()?).await?.message_id().to_owned());
    }
    let transaction = producer.send_transaction_message(message.build()?).await?;
    let message_id = transaction.message_id().to_owned();
    match text(request, "transaction") {
        "commit" => transaction.commit().await?,
        "rollback" => transaction.rollback().await?,
        _ => {}
    }
    Ok(message_id)
}

fn describe((handle, message): (usize, &MessageView)) -> Value {
    json!({
        "handle": handle,
        "message_id": message.message_id(),
        "body": String::from_utf8_lossy(message.body()),
        "tag": message.tag(),
        "keys": message.keys(),
        "properties": message.properties(),
        "message_group": message.message_group(),
        "attempt": message.delivery_attempt(),
    })
}

fn text<'a>(request: &'a Value, field: &str) -> &'a str {
    request[field].as_str().unwrap_or_default()
}
