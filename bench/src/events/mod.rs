// SPDX-License-Identifier: Apache-2.0
//! Measures messages over HTTP, SQS, triggers, webhooks and waiting receivers.
//!
//! Owns: the five workloads and their goals. Must not know: how the broker serves them.
//! Invariant: a workload fails unless every message that it counts has arrived.

pub mod wire;

use crate::goal_table::{Goal, GoalTable, Outcome, on_broker};
use crate::outcome::histogram;
use rig::broker::{Broker, BrokerPlan};
use rig::{http, process};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use wire::Connection;

const PHASE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(120);
const PUBLISHERS: usize = 64;
const SQS_CLIENTS: usize = 16;
const TRIGGER_COUNT: u64 = 100;
const EVENT_COUNT: u64 = 500_000;
const BATCH_EVENTS: u64 = 500;
const CALL_COUNT: u64 = 30_000;
const IDLE_CALL_COUNT: u64 = 300;
const RECEIVER_COUNT: usize = 5_000;
const BATCHED: &str = "content-type: application/cloudevents-batch+json\r\n";
/// The user of the SQS clients.
const USER: &str = "load";

type Workload = fn(&Broker, &mut GoalTable) -> Outcome<()>;

const WORKLOADS: [(&str, Workload); 5] =
    [("publishes", publishes), ("sqs", sqs), ("triggers", triggers), ("webhooks", webhooks), ("receivers", receivers)];

/// Prints a table, and returns whether every goal is met.
///
/// # Errors
/// A broker did not start, a request failed, or a message is missing.
pub fn run(program: &Path, folder: &Path, only: &str) -> Outcome<bool> {
    rig::amqp::connection::allow_many()?;
    let mut table = GoalTable::begin();
    for (_, workload) in WORKLOADS.iter().filter(|(name, _)| name.contains(only)) {
        let mut plan = BrokerPlan::new(program, &folder.join(format!("events-{}", std::process::id())));
        plan.environment.push(("POLYLOG_EGRESS_ALLOW".to_owned(), "127.0.0.1".to_owned()));
        on_broker(&plan.with_listener("web"), &mut |broker| workload(broker, &mut table))?;
    }
    Ok(table.is_met())
}

fn publishes(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    http::call(broker.http, "PUT /v1/topics/bus", r#"{"partition_count":1}"#)?;
    let body = data(0).to_string();
    let per_s = repeat(broker, PUBLISHERS, |connection| {
        connection.post("/topics/bus", "content-type: application/json\r\n", &body)?;
        Ok(1)
    })?;
    table.row(&format!("single publishes from {PUBLISHERS} connections, synced, /s"), per_s, Goal::AtLeast(10_000.0));
    Ok(())
}

fn sqs(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    http::add_user(broker.http, USER)?;
    http::call(broker.http, &format!("PUT /v1/users/{USER}/keys/sdk"), &json!({ "secret": USER }).to_string())?;
    let url = connect(broker)?.sqs(USER, "CreateQueue", &json!({ "QueueName": "work" }))?["QueueUrl"].take();
    let entries = (0..10).map(|id| json!({ "Id": id.to_string(), "MessageBody": data(id).to_string() }));
    let send = json!({ "QueueUrl": url, "Entries": entries.collect::<Value>() });
    let receive = json!({ "QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 1 });
    let per_s = repeat(broker, SQS_CLIENTS, |connection| {
        connection.sqs(USER, "SendMessageBatch", &send)?;
        let received = connection.sqs(USER, "ReceiveMessage", &receive)?;
        let messages = received["Messages"].as_array().ok_or("a receive found none of the sent messages")?;
        let entry = |(id, one): (usize, &Value)| json!({ "Id": id.to_string(), "ReceiptHandle": one["ReceiptHandle"] });
        let delete = json!({ "QueueUrl": url, "Entries": messages.iter().enumerate().map(entry).collect::<Value>() });
        Ok(connection.sqs(USER, "DeleteMessageBatch", &delete)?["Successful"].as_array().map_or(0, Vec::len))
    })?;
    table.row("SQS messages sent, received and deleted in signed batches of 10, /s", per_s, Goal::AtLeast(5_000.0));
    Ok(())
}

/// Each event matches one trigger. Half of the patterns name no `type`, so the router tries those on every event.
fn triggers(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    http::call(broker.http, "PUT /v1/topics/bus", r#"{"partition_count":1}"#)?;
    for number in 0..TRIGGER_COUNT {
        let pattern = match number % 2 {
            0 => json!({ "type": [format!("order.{number}")], "data": { "total": [{ "numeric": [">", 0] }] } }),
            _ => json!({ "data": { "shop": [number] } }),
        };
        let trigger = json!({ "topic": "bus", "pattern": pattern, "targets": [{ "queue": format!("q{number}") }] });
        http::call(broker.http, &format!("PUT /v1/queues/q{number}"), "{}")?;
        http::call(broker.http, &format!("PUT /v1/triggers/t{number}"), &trigger.to_string())?;
    }
    let mut connection = connect(broker)?;
    let batch = events(BATCH_EVENTS);
    let began = Instant::now();
    for _ in 0..EVENT_COUNT / BATCH_EVENTS {
        connection.post("/topics/bus", BATCHED, &batch)?;
    }
    let queued = || -> Outcome<u64> {
        let page: Value = serde_json::from_str(&http::fetch(broker.http, "GET /v1/queues?contains=q&limit=500", "")?)?;
        let queues = page["queues"].as_array().ok_or("the list has no queues")?;
        Ok(queues.iter().filter_map(|queue| queue["ready"].as_u64()).sum())
    };
    while queued()? != EVENT_COUNT {
        if began.elapsed() > TIMEOUT {
            return Err(format!("the queues hold {} of {EVENT_COUNT} events", queued()?).into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let per_s = EVENT_COUNT as f64 / began.elapsed().as_secs_f64();
    table.row(&format!("events published and routed through {TRIGGER_COUNT} triggers, /s"), per_s, Goal::AtLeast(50e3));
    Ok(())
}

fn webhooks(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    let (address, arrivals) = wire::endpoint()?;
    http::call(broker.http, "PUT /v1/topics/bus", r#"{"partition_count":1}"#)?;
    http::call(broker.http, "PUT /v1/webhooks/hook", &json!({ "url": format!("http://{address}/") }).to_string())?;
    http::call(broker.http, "PUT /v1/triggers/all", r#"{"topic":"bus","targets":[{"webhook":"hook"}]}"#)?;
    let mut connection = connect(broker)?;
    let one = events(1);
    let mut took_us = histogram();
    for _ in 0..IDLE_CALL_COUNT {
        std::thread::sleep(Duration::from_millis(20));
        let sent = Instant::now();
        connection.post("/topics/bus", BATCHED, &one)?;
        took_us.saturating_record((arrivals.recv_timeout(TIMEOUT)? - sent).as_micros() as u64);
    }
    let batch = events(BATCH_EVENTS);
    let began = Instant::now();
    for _ in 0..CALL_COUNT / BATCH_EVENTS {
        connection.post("/topics/bus", BATCHED, &batch)?;
    }
    (0..CALL_COUNT).try_for_each(|_| arrivals.recv_timeout(TIMEOUT).map(drop))?;
    let per_s = CALL_COUNT as f64 / began.elapsed().as_secs_f64();
    table.row("signed calls of one webhook behind a trigger, /s", per_s, Goal::AtLeast(2_000.0));
    let p99_ms = took_us.value_at_quantile(0.99) as f64 / 1e3;
    table.row("p99 from a publish to its call when idle, ms", p99_ms, Goal::AtMost(50.0));
    Ok(())
}

fn receivers(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    http::call(broker.http, "PUT /v1/queues/jobs", "{}")?;
    let mut waiting = Vec::new();
    let idle_mb = process::resident_bytes(broker.pid())? as f64 / 1e6;
    for _ in 0..RECEIVER_COUNT {
        // The first answer shows that the broker has accepted and logged in the connection.
        let mut connection = connect(broker)?;
        connection.post("/queues/jobs/receive", "", "")?;
        connection.send("/queues/jobs/receive?wait_s=20", "", "")?;
        waiting.push(connection);
    }
    let mut publisher = connect(broker)?;
    publisher.post("/queues/jobs/receive", "", "")?;
    let mb = process::resident_bytes(broker.pid())? as f64 / 1e6;
    let batch = events(BATCH_EVENTS);
    for _ in 0..RECEIVER_COUNT as u64 / BATCH_EVENTS {
        publisher.post("/queues/jobs", BATCHED, &batch)?;
    }
    for connection in &mut waiting {
        if !connection.receive()?.contains("receipt") {
            return Err("a waiting receiver got no message".into());
        }
    }
    let measure = format!("memory that {RECEIVER_COUNT} waiting receivers add to an idle broker's {idle_mb:.0} MB, MB");
    table.row(&measure, mb - idle_mb, Goal::AtMost(100.0));
    Ok(())
}

fn connect(broker: &Broker) -> Outcome<Connection> {
    Ok(Connection::open(broker.listener("web").ok_or("the broker has no listener for messages over HTTP")?)?)
}

/// Repeats `step` on each of `count` connections for one phase, and returns the steps' messages per second.
fn repeat(broker: &Broker, count: usize, step: impl Fn(&mut Connection) -> Outcome<usize> + Sync) -> Outcome<f64> {
    let began = Instant::now();
    let client = || -> Outcome<usize> {
        let mut connection = connect(broker)?;
        let mut done = 0;
        while began.elapsed() < PHASE {
            done += step(&mut connection)?;
        }
        Ok(done)
    };
    let done: Outcome<usize> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..count).map(|_| scope.spawn(client)).collect();
        clients.into_iter().map(|client| client.join().map_err(|_| "a client panicked")?).sum()
    });
    Ok(done? as f64 / began.elapsed().as_secs_f64())
}

/// About 200 bytes.
fn data(number: u64) -> Value {
    json!({ "order": number, "shop": number % TRIGGER_COUNT, "total": 12.5, "note": "n".repeat(150) })
}

fn events(count: u64) -> String {
    let event = |number: u64| {
        let id = number.to_string();
        let kind = format!("order.{}", number % TRIGGER_COUNT);
        json!({ "specversion": "1.0", "id": id, "source": "/shop", "type": kind, "data": data(number) })
    };
    (0..count).map(event).collect::<Value>().to_string()
}
