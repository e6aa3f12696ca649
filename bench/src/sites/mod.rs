// SPDX-License-Identifier: Apache-2.0
//! Measures a mirror behind a delaying proxy: its lag under load, its traffic, and the time of a switch.
//!
//! Owns: the two workloads and their goals. Must not know: the protocol between the sites.
//! Invariant: the lag comes from the mirror's own offsets, never from the link's report.

mod proxy;

use crate::goal_table::{Goal, GoalTable, Outcome, on_broker};
use model::batch::{self, NewRecord, Numbering};
use proxy::Proxy;
use rig::broker::{Broker, BrokerPlan};
use rig::http;
use rig::kafka::{Code, Connection};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);
const BYTES_PER_S: f64 = 50e6;
const RECORD_BYTES: usize = 1_000;
const BATCH_RECORDS: usize = 125;
const LOAD_PARTITIONS: i32 = 8;
const IN_FLIGHT_MAX: i32 = 5;
const SWITCH_TOPICS: usize = 100;
const TOPIC_PARTITIONS: i32 = 100;
/// Both sites need the same master key. This key protects nothing.
const MASTER_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

struct Sites<'a> {
    home: &'a Broker,
    mirror: &'a Broker,
    proxy: Proxy,
}

/// Prints a table, and returns whether every goal is met. The load lasts for `duration`.
///
/// # Errors
/// A broker did not start, a request failed, or the mirror lacks a record.
pub fn run(program: &Path, folder: &Path, duration: Duration) -> Outcome<bool> {
    let key_file = folder.join("sites.key");
    std::fs::create_dir_all(folder)?;
    std::fs::write(&key_file, MASTER_KEY)?;
    let plan = |site: &str| {
        let mut plan = BrokerPlan::new(program, &folder.join(format!("{site}-{}", std::process::id())));
        plan.environment.push(("POLYLOG_AUTH_KEY_FILE".to_owned(), key_file.display().to_string()));
        plan.with_listener("links")
    };
    let on_sites = |work: &mut dyn FnMut(&Sites) -> Outcome<()>| {
        on_broker(&plan("home"), &mut |home| on_broker(&plan("mirror"), &mut |mirror| work(&link(home, mirror)?)))
    };
    let mut table = GoalTable::begin();
    on_sites(&mut |sites| lag(sites, duration, &mut table))?;
    on_sites(&mut |sites| switch(sites, &mut table))?;
    Ok(table.is_met())
}

fn link<'a>(home: &'a Broker, mirror: &'a Broker) -> Outcome<Sites<'a>> {
    let proxy = Proxy::start(home.listener("links").ok_or("the home has no listener for links")?, ROUND_TRIP)?;
    let link = json!({
        "kind": "mirror", "addresses": [proxy.address], "tls": false,
        "remote_user": "guest", "remote_password": "guest",
    });
    http::call(mirror.http, "PUT /v1/links/standby", &link.to_string())?;
    until("the link runs", || Ok(get(mirror, "links/standby")?["state"] == "running"))?;
    Ok(Sites { home, mirror, proxy })
}

fn lag(Sites { home, mirror, proxy }: &Sites, duration: Duration, table: &mut GoalTable) -> Outcome<()> {
    let mut producer = Connection::open(home.address, TIMEOUT)?;
    producer.create_topic("load", LOAD_PARTITIONS, &[])?;
    until("the mirror has the topic", || Ok(get(mirror, "topics/load").is_ok()))?;
    let batch = batch(BATCH_RECORDS);
    let acknowledged = Mutex::new(Vec::new());
    let idle_bytes = proxy.carried_bytes();
    let request_records = BATCH_RECORDS as u64 * LOAD_PARTITIONS as u64;
    let began = Instant::now();
    let mut lag_max = Duration::ZERO;
    let took = std::thread::scope(|scope| -> Outcome<Duration> {
        let load = scope.spawn(|| produce(&mut producer, batch.bytes(), duration, &acknowledged));
        loop {
            let is_last = load.is_finished();
            let mirrored = record_count(mirror, "load")? / request_records;
            let oldest_missing = acknowledged.lock().map_err(|_| "the load failed")?.get(mirrored as usize).copied();
            lag_max = lag_max.max(oldest_missing.map_or(Duration::ZERO, |at: Instant| at.elapsed()));
            if is_last && oldest_missing.is_none() {
                return load.join().map_err(|_| "the load failed")?;
            }
            if began.elapsed() > duration + TIMEOUT {
                return Err("the mirror did not catch up".into());
            }
            std::thread::sleep(POLL);
        }
    })?;
    let records = record_count(home, "load")?;
    if record_count(mirror, "load")? != records {
        return Err("the mirror and the home have different ends".into());
    }
    let stored_bytes = (records / BATCH_RECORDS as u64) as f64 * batch.bytes().len() as f64;
    table.row("load at the home, MB/s", stored_bytes / 1e6 / took.as_secs_f64(), Goal::AtLeast(49.0));
    table.row("largest lag at 80 ms round trip, ms", lag_max.as_secs_f64() * 1e3, Goal::AtMost(2_000.0));
    let percent = 100.0 * (proxy.carried_bytes() - idle_bytes) as f64 / stored_bytes;
    table.row("traffic between the sites, % of the stored bytes", percent, Goal::AtMost(105.0));
    Ok(())
}

/// Writes `batch` to every partition at a fixed pace, and notes the time of each acknowledgement.
fn produce(to: &mut Connection, batch: &[u8], duration: Duration, times: &Mutex<Vec<Instant>>) -> Outcome<Duration> {
    let batches: Vec<_> = (0..LOAD_PARTITIONS).map(|partition| (partition, batch)).collect();
    let interval = Duration::from_secs_f64((batch.len() * batches.len()) as f64 / BYTES_PER_S);
    let began = Instant::now();
    let count = duration.div_duration_f64(interval) as u32;
    let mut sent = 0;
    while sent < count || to.in_flight() > 0 {
        let due = began + interval * sent;
        if to.in_flight() == 0 || (sent < count && to.in_flight() < IN_FLIGHT_MAX && due <= Instant::now()) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            to.send_produce("load", -1, &batches)?;
            sent += 1;
        } else {
            receive(to)?;
            times.lock().map_err(|_| "the sampler failed")?.push(Instant::now());
        }
    }
    Ok(began.elapsed())
}

fn switch(Sites { home, mirror, .. }: &Sites, table: &mut GoalTable) -> Outcome<()> {
    let names: Vec<String> = (0..SWITCH_TOPICS).map(|number| format!("t{number}")).collect();
    let mut producer = Connection::open(home.address, TIMEOUT)?;
    let batch = batch(1);
    producer.create_topics(&names.iter().map(|name| (name.as_str(), TOPIC_PARTITIONS)).collect::<Vec<_>>())?;
    let batches: Vec<_> = (0..TOPIC_PARTITIONS).map(|partition| (partition, &batch.bytes()[..])).collect();
    let write = |producer: &mut Connection, name: &str| -> Outcome<()> {
        producer.send_produce(name, -1, &batches)?;
        receive(producer)
    };
    names.iter().try_for_each(|name| write(&mut producer, name))?;
    let all_have = |count: u64| names.iter().all(|name| record_count(mirror, name).is_ok_and(|found| found == count));
    until("the mirror has every record", || Ok(all_have(TOPIC_PARTITIONS as u64)))?;
    // Every partition has a record on its way when the switch begins.
    names.iter().try_for_each(|name| write(&mut producer, name))?;
    let began = Instant::now();
    http::call(mirror.http, "POST /v1/links/standby/switch", "{}")?;
    until("the mirror is home", || Ok(http::call(mirror.http, "GET /readyz?namespace=%2F", "").is_ok()))?;
    let took = began.elapsed();
    if !all_have(2 * TOPIC_PARTITIONS as u64) {
        return Err("the switch lost or repeated a record".into());
    }
    write(&mut Connection::open(mirror.address, TIMEOUT)?, &names[0])?;
    table.row("switch of 10,000 partitions, s", took.as_secs_f64(), Goal::AtMost(10.0));
    Ok(())
}

fn receive(producer: &mut Connection) -> Outcome<()> {
    let mut produced = Vec::new();
    producer.receive_produce(&mut produced)?;
    match produced.iter().find(|partition| partition.error != Code::NONE) {
        Some(failed) => Err(format!("a produce failed: {failed:?}").into()),
        None => Ok(()),
    }
}

fn batch(record_count: usize) -> batch::Batch {
    let timestamp_ms = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64);
    let record = || NewRecord { timestamp_ms, value: Some(vec![7; RECORD_BYTES].into()), ..NewRecord::default() };
    batch::build(&std::iter::repeat_with(record).take(record_count).collect::<Vec<_>>(), Numbering::NONE)
}

fn record_count(site: &Broker, topic: &str) -> Outcome<u64> {
    let topic = get(site, &format!("topics/{topic}?limit=1000"))?;
    let partitions = topic["partitions"].as_array().ok_or("the topic has no partitions")?;
    Ok(partitions.iter().filter_map(|partition| partition["end_offset"].as_u64()).sum())
}

fn get(site: &Broker, path: &str) -> Outcome<Value> {
    Ok(serde_json::from_str(&http::fetch(site.http, &format!("GET /v1/{path}"), "")?)?)
}

fn until(event: &str, mut has_happened: impl FnMut() -> Outcome<bool>) -> Outcome<()> {
    let began = Instant::now();
    while !has_happened()? {
        if began.elapsed() > TIMEOUT {
            return Err(format!("waited in vain until {event}").into());
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}
