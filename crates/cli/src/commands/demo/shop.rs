// SPDX-License-Identifier: Apache-2.0
//! The shop's publishers and its queue workers, which act once a second.
//!
//! Owns: the messages and their pace. A broker without the listener of a protocol gets a shop without that part.

use super::{EVENTS, INVOICES, ORDERS, PAYMENTS, READINGS, SHIPMENTS, STOCK, schemas, stock};
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::amqp::{Message, PublishError, Publisher, short};
use crate::remote::api::Api;
use crate::remote::clients::Clients;
use crate::remote::mqtt;
use crate::terminal::interrupt;
use crate::terminal::output::plain;
use kafka_client::Client;
use kafka_client::producer::{Acks, ProduceError, Producer, ProducerOptions};
use kafka_client::socket::Socket;
use kafka_client::transactions::{Outgoing, Target, TransactionalProducer};
use model::batch::NewRecord;
use model::compression::Compression;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const ROUND: Duration = Duration::from_secs(1);
/// Names and prices in cents.
const GOODS: [(&str, u64); 5] = [("green tea", 450), ("teapot", 2_900), ("oolong", 780), ("cup", 650), ("honey", 520)];
const FRIDGE_COUNT: u64 = 4;
/// The worker rejects one payment in each of this many rounds.
const REJECTION_ROUNDS: u64 = 4;
/// A transaction stays open for this many rounds, so that the console has one to show.
const TRANSACTION_ROUNDS: u64 = 10;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Shop<'a> {
    api: &'a Api,
    client: Client,
    producer: Producer,
    amqp: Option<Publisher>,
    mqtt: Option<mqtt::Publisher>,
    rocketmq: Option<Socket>,
    invoicer: TransactionalProducer,
    invoices: Target,
    has_open_transaction: bool,
    /// Starts at the clock, so that a later run repeats no order's number.
    next_order: u64,
    shipment_schema_id: u32,
}

impl<'a> Shop<'a> {
    pub fn open(api: &'a Api, clients: &Clients<'_>) -> Result<Shop<'a>, CommandError> {
        let mut client = clients.kafka()?;
        let topic = client.topic(ORDERS)?;
        let options = ProducerOptions { acks: Acks::All, compression: Compression::None };
        let producer = Producer::new(&mut client, topic, options)?;
        let amqp = clients.amqp()?;
        let mqtt = clients.mqtt()?;
        let rocketmq = clients.rocketmq()?;
        let mut invoicer = TransactionalProducer::begin(&mut client, "demo-invoicer", TRANSACTION_TIMEOUT)?;
        let invoices = invoicer.target(client.topic(INVOICES)?);
        for (protocol, is_missing) in
            [("AMQP", amqp.is_none()), ("MQTT", mqtt.is_none()), ("RocketMQ", rocketmq.is_none())]
        {
            if is_missing {
                tell!("polylog: the broker has no fitting {protocol} listener, so that part of the shop stays empty");
            }
        }
        let next_order = now_ms() as u64 / 10 % 1_000_000_000;
        let shipment_schema_id = schemas::register(api)?;
        Ok(Shop {
            api,
            client,
            producer,
            amqp,
            mqtt,
            rocketmq,
            invoicer,
            invoices,
            has_open_transaction: false,
            next_order,
            shipment_schema_id,
        })
    }

    /// Runs until the interrupt.
    pub fn run(&mut self) -> Result<(), CommandError> {
        let mut due = Instant::now();
        for round in (0..).take_while(|_| !interrupt::happened()) {
            // Two waves give the charts a shape. The first round starts the slow group with a lag.
            let wave = |seconds: f64| (round as f64 / seconds).sin();
            let order_count = if round == 0 { 120 } else { (40.0 + 14.0 * wave(23.0) + 6.0 * wave(5.0)) as u64 };
            self.sell(order_count)?;
            self.ship(self.next_order - 1)?;
            self.measure(round)?;
            self.invoice(round)?;
            self.count_stock(round);
            self.take(PAYMENTS, "reject", u64::from(round % REJECTION_ROUNDS == 0))?;
            self.take(PAYMENTS, "ack", 42)?;
            self.take(READINGS, "ack", 2 * FRIDGE_COUNT)?;
            due = (due + ROUND).max(Instant::now());
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        if self.has_open_transaction {
            self.commit_invoices()?;
        }
        self.amqp.as_mut().map_or(Ok(()), Publisher::close)?;
        self.mqtt.as_mut().map_or(Ok(()), mqtt::Publisher::close)
    }

    fn sell(&mut self, count: u64) -> Result<(), CommandError> {
        let numbers = self.next_order..self.next_order + count;
        self.next_order = numbers.end;
        for number in numbers {
            let (item, price) = GOODS[number as usize % GOODS.len()];
            let quantity = 1 + number % 3;
            let id = format!("order-{number}");
            let customer = format!("customer-{}", number * 7 % 90);
            let cents = price * quantity;
            let order = json!({ "id": id, "customer": customer, "item": item, "quantity": quantity, "cents": cents });
            let record = NewRecord {
                timestamp_ms: now_ms(),
                key: Some(id.clone().into()),
                value: Some(order.to_string().into()),
                headers: vec![("content-type".into(), Some("application/json".into()))],
            };
            self.producer.add(&mut self.client, number, None, record).map_err(of_kafka)?;
            self.announce(number, "payment.requested", &json!({ "order": id, "cents": cents }))?;
            if number % 16 == 0 {
                self.announce(
                    number,
                    "email.receipt",
                    &json!({ "order": id, "to": format!("{customer}@example.com") }),
                )?;
            }
        }
        self.producer.finish(&mut self.client).map_err(of_kafka)?;
        self.amqp.as_mut().map_or(Ok(()), Publisher::flush).map_err(of_amqp)
    }

    fn ship(&self, order: u64) -> Result<(), CommandError> {
        let value = model::base64::write(&schemas::shipment(self.shipment_schema_id, order));
        let record = json!({ "value": value, "encoding": "base64" });
        self.api.call(SHIPMENTS, "POST", &format!("topics/{SHIPMENTS}/records"), Some(&record)).map(drop)
    }

    fn invoice(&mut self, round: u64) -> Result<(), CommandError> {
        if self.has_open_transaction && round.is_multiple_of(TRANSACTION_ROUNDS) {
            self.commit_invoices()?;
        }
        let invoice = json!({ "order": format!("order-{}", self.next_order - 1) }).to_string();
        let record = Outgoing { timestamp_ms: now_ms(), value: Some(invoice.as_bytes()), ..Outgoing::default() };
        self.invoicer.add(&mut self.client, self.invoices, record)?;
        self.has_open_transaction = true;
        Ok(self.invoicer.send(&mut self.client)?)
    }

    fn commit_invoices(&mut self) -> Result<(), CommandError> {
        Ok(self.invoicer.commit(&mut self.client, "", &Default::default())?)
    }

    /// A RocketMQ listener with logins wants an access key, which the shop lacks. The rest of the shop goes on.
    fn count_stock(&mut self, round: u64) {
        let Some(socket) = &mut self.rocketmq else { return };
        let report = |(item, price): &(&str, u64)| {
            stock::report(socket, &json!({ "item": item, "left": 500 - (price + round) % 500 }))
        };
        if let Err(why) = GOODS.iter().try_for_each(report) {
            tell!("polylog: {STOCK} gets no further messages through RocketMQ: {}", plain(&why));
            self.rocketmq = None;
        }
    }

    fn announce(&mut self, number: u64, key: &str, body: &Value) -> Result<(), CommandError> {
        let Some(amqp) = &mut self.amqp else { return Ok(()) };
        let routing_key = short("the key", key.as_bytes())?;
        let message = Message { line: number, routing_key, headers: None, body: body.to_string().into() };
        amqp.add(&short("the exchange", EVENTS.as_bytes())?, message).map_err(of_amqp)
    }

    fn measure(&mut self, round: u64) -> Result<(), CommandError> {
        let Some(mqtt) = &mut self.mqtt else { return Ok(()) };
        (1..=FRIDGE_COUNT).try_for_each(|fridge| {
            let celsius = (40.0 + 15.0 * (round as f64 / 30.0 + fridge as f64).sin()).round() / 10.0;
            mqtt.publish(&format!("demo/fridges/{fridge}"), json!({ "celsius": celsius }).to_string().as_bytes())
        })
    }

    fn take(&self, queue: &str, settlement: &str, count: u64) -> Result<(), CommandError> {
        if count > 0 {
            let take = json!({ "count": count, "settlement": settlement, "payload_bytes_max": 1 });
            self.api.call(queue, "POST", &format!("queues/{queue}/take"), Some(&take))?;
        }
        Ok(())
    }
}

fn of_kafka(error: ProduceError) -> CommandError {
    match error {
        ProduceError::Client(error) => error.into(),
        ProduceError::Refused { error_code, .. } => {
            let name = head_kafka::wire::error_names::name_of(error_code);
            CommandError::failed(format!("topic {ORDERS:?} refused an order: {name}"))
        }
        ProduceError::NoPartition { .. } => CommandError::failed(format!("topic {ORDERS:?} has lost a partition")),
        ProduceError::Unfit { why, .. } => CommandError::failed(format!("cannot write an order: {why}")),
        ProduceError::Late { why, .. } => CommandError::failed(format!("an order timed out: {why}")),
    }
}

fn of_amqp(error: PublishError) -> CommandError {
    match error {
        PublishError::Unconfirmed { cause, .. } => cause,
        PublishError::Unroutable { .. } => CommandError::failed(format!("exchange {EVENTS:?} has lost a binding")),
        PublishError::Rejected { .. } => CommandError::failed(format!("exchange {EVENTS:?} refused a message")),
    }
}
