// SPDX-License-Identifier: Apache-2.0
//! Measures the operations behind the console: lists, searches, and the price of the trace.
//!
//! Owns: the three workloads and their goals. Must not know: how the broker lists, searches or traces.

use crate::goal_table::{self, Goal, GoalTable, Outcome};
use crate::outcome::histogram;
use model::batch::{self, NewRecord, Numbering};
use rig::amqp::connection::Connection as AmqpConnection;
use rig::amqp::queue;
use rig::broker::{Broker, BrokerPlan};
use rig::kafka::groups::Membership;
use rig::kafka::{Code, Connection as KafkaConnection};
use rig::{http, now_ms, process};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(120);
const OBJECT_COUNT: u64 = 100_000;
const RECORD_COUNT: u64 = 10_000_000;
const BATCH_RECORDS: u64 = 1_000;
/// Each commit waits for a sync, so many connections share the syncs.
const COMMITTERS: u64 = 50;
const PHASE: Duration = Duration::from_secs(3);
const ROUNDS: usize = 5;
const LISTS: [&str; 7] = [
    "topics",
    "topics?sort=rate&descending=true",
    "topics?contains=9999",
    "queues",
    "queues?sort=ready&descending=true",
    "groups",
    "groups?sort=lag&descending=true",
];

/// Prints a table, and returns whether every goal is met.
///
/// # Errors
/// A broker did not start, or a request failed.
pub fn run(program: &Path, folder: &Path) -> Outcome<bool> {
    let on_broker = |name: &str, traces: bool, work: &mut dyn FnMut(&Broker) -> Outcome<()>| -> Outcome<()> {
        let data = folder.join(format!("console-{name}-{}", std::process::id()));
        let mut plan = BrokerPlan::new(program, &data).with_amqp();
        plan.environment.push(("POLYLOG_TRACE_ENABLED".to_owned(), traces.to_string()));
        // One user gets only a share of the default limit.
        plan.environment.push(("POLYLOG_KAFKA_GROUPS_MAX".to_owned(), (2 * OBJECT_COUNT).to_string()));
        goal_table::on_broker(&plan, work)
    };
    let mut table = GoalTable::begin();
    on_broker("lists", true, &mut |broker| lists(broker, &mut table))?;
    on_broker("search", true, &mut |broker| searches(broker, &mut table))?;
    // The two settings take turns, so that a drift of the machine hits both.
    let mut rates = [Vec::new(), Vec::new()];
    let mut idle_bytes = [0, 0];
    for traces in [true, false].repeat(ROUNDS) {
        on_broker("trace", traces, &mut |broker| {
            idle_bytes[usize::from(traces)] = process::resident_bytes(broker.pid())?;
            rates[usize::from(traces)].push(small_batches_per_s(broker.address)?);
            Ok(())
        })?;
    }
    let [untraced, traced] = rates.map(median);
    table.row("throughput that the trace costs, %", 100.0 * (1.0 - traced / untraced), Goal::AtMost(3.0));
    let more_mb = (idle_bytes[1] as f64 - idle_bytes[0] as f64) / 1e6;
    table.row("memory that the trace adds to an idle broker, MB", more_mb, Goal::AtMost(5.0));
    Ok(table.is_met())
}

fn lists(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    let mut kafka = KafkaConnection::open(broker.address, TIMEOUT)?;
    let names: Vec<String> = (0..OBJECT_COUNT).map(|number| queue::name("topic", number)).collect();
    for some in names.chunks(1_000) {
        kafka.create_topics(&some.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>())?;
    }
    let amqp = broker.amqp.ok_or("the broker has no AMQP listener")?;
    queue::declare_at_once(&mut AmqpConnection::open(amqp)?, "queue", OBJECT_COUNT)?;
    let address = broker.address;
    let names = &names;
    let commit = move |first: u64| -> Outcome<()> {
        let mut kafka = KafkaConnection::open(address, TIMEOUT)?;
        for number in (first..OBJECT_COUNT).step_by(COMMITTERS as usize) {
            let group = Membership::none(&queue::name("group", number));
            if kafka.commit_offsets(&group, &names[number as usize], &[(0, 0, "")])? != [(0, Code::NONE)] {
                return Err(format!("the broker refused group {number}").into());
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..COMMITTERS).map(|first| scope.spawn(move || commit(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a committer panicked")?)
    })?;
    for list in LISTS {
        let took_ms = median_ms(|| Ok(http::call(broker.http, &format!("GET /v1/{list}"), "")?))?;
        table.row(&format!("`{list}` among {OBJECT_COUNT}, ms"), took_ms, Goal::AtMost(300.0));
    }
    Ok(())
}

fn searches(broker: &Broker, table: &mut GoalTable) -> Outcome<()> {
    http::call(broker.http, "PUT /v1/topics/orders", r#"{"partition_count":1,"indexed":true}"#)?;
    let mut kafka = KafkaConnection::open(broker.address, TIMEOUT)?;
    kafka.create_topic("paced", 1, &[])?;
    for first in (0..RECORD_COUNT).step_by(BATCH_RECORDS as usize) {
        let records: Vec<_> = (first..first + BATCH_RECORDS).map(order).collect();
        kafka.send_produce("orders", -1, &[(0, batch::build(&records, Numbering::NONE).bytes())])?;
        receive(&mut kafka)?;
    }
    let http = broker.http;
    let key_ms = median_ms(|| search(http, "key:order-1234567").map(drop))?;
    table.row(&format!("a key among {RECORD_COUNT} indexed records, ms"), key_ms, Goal::AtMost(200.0));
    let alone_us = paced_p99_us(&mut kafka)?;
    let (beside_us, scanned) = std::thread::scope(|scope| {
        let publisher = scope.spawn(|| paced_p99_us(&mut kafka));
        let began = Instant::now();
        let mut bytes = 0;
        while !publisher.is_finished() {
            bytes += search(http, "$.order:1234567")?;
        }
        let mb_per_s = bytes as f64 / 1e6 / began.elapsed().as_secs_f64();
        Outcome::Ok((publisher.join().map_err(|_| "the publisher panicked")??, mb_per_s))
    })?;
    table.row("a scan for a JSON path, MB/s", scanned, Goal::AtLeast(300.0));
    let measure = format!("a publisher's p99 beside that scan, as a multiple of {alone_us} µs");
    table.row(&measure, beside_us as f64 / alone_us as f64, Goal::AtMost(2.0));
    Ok(())
}

fn order(number: u64) -> NewRecord {
    let value = format!(r#"{{"order":{number},"customer":"customer-{:06}","note":"{:40}"}}"#, number % 999_983, "");
    let key = Some(format!("order-{number}").into());
    let value = Some(value.into());
    NewRecord { key, value, timestamp_ms: now_ms(), ..NewRecord::default() }
}

/// Runs a search that has exactly one match to its end, and returns the scanned bytes.
fn search(http: Option<SocketAddr>, term: &str) -> Outcome<u64> {
    let mut request = json!({ "topic": "orders", "terms": [term] });
    let mut match_count = 0;
    let mut bytes = 0;
    loop {
        let mut step: Value = serde_json::from_str(&http::fetch(http, "POST /v1/search", &request.to_string())?)?;
        match_count += step["messages"].as_array().map_or(0, Vec::len);
        bytes += step["scanned_bytes"].as_u64().unwrap_or(0);
        request["cursor"] = step["cursor"].take();
        if request["cursor"].is_null() {
            return if match_count == 1 { Ok(bytes) } else { Err(format!("{term} has {match_count} matches").into()) };
        }
    }
}

/// Publishes one record at a time, with a millisecond's pause.
fn paced_p99_us(kafka: &mut KafkaConnection) -> Outcome<u64> {
    let began = Instant::now();
    let mut answer_us = histogram();
    let batch = batch::build(&[order(0)], Numbering::NONE);
    while began.elapsed() < 2 * PHASE {
        let sent = Instant::now();
        kafka.send_produce("paced", -1, &[(0, batch.bytes())])?;
        receive(kafka)?;
        answer_us.saturating_record(sent.elapsed().as_micros() as u64);
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(answer_us.value_at_quantile(0.99))
}

/// The trace pays for each batch, so small batches show its price best.
fn small_batches_per_s(address: SocketAddr) -> Outcome<f64> {
    const PARTITIONS: i32 = 64;
    let mut kafka = KafkaConnection::open(address, TIMEOUT)?;
    kafka.create_topic("small", PARTITIONS, &[])?;
    let batch = batch::build(&[order(0)], Numbering::NONE);
    let batches: Vec<(i32, &[u8])> = (0..PARTITIONS).map(|partition| (partition, &batch.bytes()[..])).collect();
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < PHASE {
        kafka.send_produce("small", -1, &batches)?;
        if kafka.in_flight() >= 32 {
            receive(&mut kafka)?;
            count += PARTITIONS;
        }
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}

pub fn receive(kafka: &mut KafkaConnection) -> Outcome<()> {
    let mut answers = Vec::new();
    kafka.receive_produce(&mut answers)?;
    match answers.iter().find(|answer| answer.error != Code::NONE) {
        Some(answer) => Err(format!("the broker refused a batch: {:?}", answer.error).into()),
        None => Ok(()),
    }
}

fn median_ms(work: impl Fn() -> Outcome<()>) -> Outcome<f64> {
    let timed = |_| {
        let began = Instant::now();
        work().map(|()| began.elapsed().as_secs_f64() * 1e3)
    };
    Ok(median((0..ROUNDS).map(timed).collect::<Outcome<_>>()?))
}

pub fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
