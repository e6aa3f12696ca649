// SPDX-License-Identifier: Apache-2.0
//! Background load of the soak test: bulk writes under retention, a reader of old data, a compacted topic, and topic
//! and member churn. Each part is a thread that survives kills and dropped connections.
//!
//! Owns: these workloads and their final checks.
//! Must not know: when the broker is killed.
//!
//! One writer writes increasing numbers to the compacted topic. At the end each key must have its last acknowledged
//! value or a later one. The oldest records of the bulk topic must be gone.

use super::{TIMEOUT, words};
use bytes::Bytes;
use checker::rng::Rng;
use model::batch::{self, NewRecord, Numbering};
use rig::kafka::Api::{CreateTopics, DeleteTopics};
use rig::kafka::groups::Membership;
use rig::kafka::{self, Code, Connection, EARLIEST, FetchBounds, LATEST, WireError};
use rig::now_ms;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::Scope;
use std::time::Duration;

const BULK: &str = "soak-bulk";
const BULK_BATCH_BYTES: usize = 256 * 1024;
const BULK_SETTINGS: &[(&str, &str)] = &[("retention.bytes", "32000000")];
const COMPACTED: &str = "soak-compacted";
const COMPACTED_SETTINGS: &[(&str, &str)] = &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")];
const KEYS: u64 = 500;
const BULK_PAUSE: Duration = Duration::from_millis(40);
const SMALL_PAUSE: Duration = Duration::from_millis(5);
/// Interval of topic and member churn.
const CHURN_PAUSE: Duration = Duration::from_millis(100);
/// Backoff before reconnecting.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);
const SESSION_MS: i32 = 6_000;

/// State shared by the threads.
#[derive(Default)]
pub struct Mixed {
    /// Each pause between two steps is repeated this many times.
    extra_pause_count: u32,
    ending: AtomicBool,
    bulk_bytes: AtomicU64,
    cold_bytes: AtomicU64,
    written: AtomicU64,
    topics: AtomicU64,
    members: AtomicU64,
    /// The last acknowledged number of each key.
    last: Mutex<BTreeMap<u64, u64>>,
    /// Responses that a correct broker never gives.
    wrong: Mutex<Vec<String>>,
}

/// Creates the topics.
pub fn prepare(address: SocketAddr) -> Result<(), String> {
    let mut connection = Connection::open(address, TIMEOUT).map_err(words)?;
    connection.create_topic(BULK, 1, BULK_SETTINGS).map_err(words)?;
    connection.create_topic(COMPACTED, 1, COMPACTED_SETTINGS).map_err(words)
}

type Part = fn(&Mixed, &mut Connection, &mut Rng) -> Result<(), WireError>;

/// Starts the threads, which run until [`Mixed::end`].
pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, mixed: &'scope Mixed, address: SocketAddr, seed: u64) {
    mixed.ending.store(false, Ordering::Relaxed);
    let parts: [Part; 5] = [bulk, cold, compacted, topics, members];
    for (number, part) in (0..).zip(parts) {
        scope.spawn(move || {
            let mut rng = Rng::of(seed, number);
            while !mixed.ending() {
                let outcome = Connection::open(address, TIMEOUT)
                    .map_err(WireError::Io)
                    .and_then(|mut connection| part(mixed, &mut connection, &mut rng));
                match outcome {
                    Ok(()) => return,
                    Err(WireError::Io(_)) => {}
                    Err(WireError::Refused { code, .. }) if code.coordinator_busy() => {}
                    // The node has lost shard 0. An admin client looks the controller up again, and retries.
                    Err(WireError::Refused { api: CreateTopics | DeleteTopics, code: Code::NOT_CONTROLLER }) => {}
                    Err(error) => mixed.wrong.lock().unwrap_or_else(PoisonError::into_inner).push(error.to_string()),
                }
                std::thread::sleep(RECONNECT_BACKOFF);
            }
        });
    }
}

impl Mixed {
    pub fn slowed_by(slowdown: u32) -> Mixed {
        Mixed { extra_pause_count: slowdown - 1, ..Mixed::default() }
    }

    fn pause(&self, usual: Duration) {
        std::thread::sleep(usual * (1 + self.extra_pause_count));
    }

    pub fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    fn ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    pub fn said(&self) -> String {
        let of = |figure: &AtomicU64| figure.load(Ordering::Relaxed);
        format!(
            "  background: {} MB under retention, {} MB of cold reads, {} records to {KEYS} keys, {} topics created \
             and deleted, {} members",
            of(&self.bulk_bytes) / 1_000_000,
            of(&self.cold_bytes) / 1_000_000,
            of(&self.written),
            of(&self.topics),
            of(&self.members)
        )
    }

    /// Runs the final checks and appends violations to `wrong`.
    pub fn judge(&self, address: SocketAddr, wrong: &mut Vec<String>) -> Result<(), String> {
        wrong.append(&mut self.wrong.lock().unwrap_or_else(PoisonError::into_inner));
        let mut connection = Connection::open(address, TIMEOUT).map_err(words)?;
        let (begin, _) = connection.list_offset(BULK, 0, EARLIEST).map_err(words)?;
        let kept = u64::from(connection.list_offset(BULK, 0, LATEST).map_err(words)?.0.abs_diff(begin) > 0);
        if begin == 0 && self.bulk_bytes.load(Ordering::Relaxed) > 200_000_000 {
            wrong.push(format!("retention removed nothing from {BULK} ({kept})"));
        }
        let mut found: BTreeMap<u64, u64> = BTreeMap::new();
        let (mut next, _) = connection.list_offset(COMPACTED, 0, EARLIEST).map_err(words)?;
        let (end, _) = connection.list_offset(COMPACTED, 0, LATEST).map_err(words)?;
        while next < end {
            let bounds = FetchBounds { wait_ms_max: 0, ..FetchBounds::default() };
            connection.send_fetch(COMPACTED, &[(0, next)], bounds).map_err(words)?;
            let fetched = connection.receive_fetch().map_err(words)?;
            let part = fetched.first().ok_or("no partition in the answer")?;
            let after = kafka::records(part.records, next, |_, value| {
                if let Some((key, number)) = value.and_then(read_value) {
                    found.insert(key, number);
                }
            })?;
            if after == next {
                return Err(format!("{COMPACTED} cannot be read from {next} on: {}", part.error));
            }
            next = after;
        }
        for (key, last) in &*self.last.lock().unwrap_or_else(PoisonError::into_inner) {
            if found.get(key).is_none_or(|number| number < last) {
                wrong.push(format!("key {key} of {COMPACTED}: {last} was acknowledged, found {:?}", found.get(key)));
            }
        }
        Ok(())
    }
}

/// The value repeats the key, because the reader only sees values.
fn value_of(key: u64, number: u64) -> Vec<u8> {
    [key.to_be_bytes(), number.to_be_bytes()].concat()
}

fn read_value(bytes: &[u8]) -> Option<(u64, u64)> {
    let (key, rest) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*key), u64::from_be_bytes(*rest.first_chunk()?)))
}

/// Sends one batch. Returns `Ok(false)` on a retriable error.
fn send(connection: &mut Connection, topic: &str, records: &[NewRecord]) -> Result<bool, WireError> {
    let mut produced = Vec::new();
    connection.send_produce(topic, -1, &[(0, batch::build(records, Numbering::NONE).bytes())])?;
    connection.receive_produce(&mut produced)?;
    match produced.first().map(|answer| answer.error) {
        Some(Code::NONE) => Ok(true),
        Some(code) if code.retriable() => Ok(false),
        Some(code) => Err(WireError::Refused { api: kafka::Api::Produce, code }),
        None => Err(WireError::Malformed { api: kafka::Api::Produce, why: "no partition in the answer" }),
    }
}

/// Writes large incompressible batches.
fn bulk(mixed: &Mixed, connection: &mut Connection, rng: &mut Rng) -> Result<(), WireError> {
    while !mixed.ending() {
        let value: Vec<u8> = (0..BULK_BATCH_BYTES / 8).flat_map(|_| rng.bits().to_le_bytes()).collect();
        let record = NewRecord { value: Some(value.into()), timestamp_ms: now_ms(), ..NewRecord::default() };
        if send(connection, BULK, &[record])? {
            mixed.bulk_bytes.fetch_add(BULK_BATCH_BYTES as u64, Ordering::Relaxed);
        }
        mixed.pause(BULK_PAUSE);
    }
    Ok(())
}

/// Repeatedly reads the oldest records.
fn cold(mixed: &Mixed, connection: &mut Connection, _: &mut Rng) -> Result<(), WireError> {
    while !mixed.ending() {
        let (mut next, _) = connection.list_offset(BULK, 0, EARLIEST)?;
        let (end, _) = connection.list_offset(BULK, 0, LATEST)?;
        while next < end && !mixed.ending() {
            connection.send_fetch(BULK, &[(0, next)], FetchBounds { wait_ms_max: 0, ..FetchBounds::default() })?;
            let fetched = connection.receive_fetch()?;
            let Some(part) = fetched.first().filter(|part| part.error == Code::NONE) else { break };
            mixed.cold_bytes.fetch_add(part.records.len() as u64, Ordering::Relaxed);
            let after = kafka::records(part.records, next, |_, _| {})
                .map_err(|why| WireError::Malformed { api: kafka::Api::Fetch, why })?;
            if after == next {
                break;
            }
            next = after;
        }
        mixed.pause(CHURN_PAUSE);
    }
    Ok(())
}

fn compacted(mixed: &Mixed, connection: &mut Connection, rng: &mut Rng) -> Result<(), WireError> {
    while !mixed.ending() {
        let key = rng.below(KEYS);
        // The counter spans connections, because a broken one may have written its number.
        let number = mixed.written.fetch_add(1, Ordering::Relaxed) + 1;
        let record = NewRecord {
            key: Some(Bytes::copy_from_slice(&key.to_be_bytes())),
            value: Some(value_of(key, number).into()),
            timestamp_ms: now_ms(),
            ..NewRecord::default()
        };
        if send(connection, COMPACTED, &[record])? {
            mixed.last.lock().unwrap_or_else(PoisonError::into_inner).insert(key, number);
        }
        mixed.pause(SMALL_PAUSE);
    }
    Ok(())
}

fn topics(mixed: &Mixed, connection: &mut Connection, rng: &mut Rng) -> Result<(), WireError> {
    let name_of = |number| format!("soak-made-{number}");
    // A fault may have interrupted the previous connection. Its topic would stay, and look like a leak of the broker.
    if let Some(previous) = mixed.topics.load(Ordering::Relaxed).checked_sub(1) {
        match connection.delete_topic(&name_of(previous)) {
            Ok(()) | Err(WireError::Refused { code: Code::UNKNOWN_TOPIC_OR_PARTITION, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    while !mixed.ending() {
        let name = name_of(mixed.topics.fetch_add(1, Ordering::Relaxed));
        connection.create_topic(&name, rng.within(1..20) as i32, &[])?;
        let record = NewRecord { value: Some(vec![7; 1_000].into()), timestamp_ms: now_ms(), ..NewRecord::default() };
        send(connection, &name, &vec![record; rng.within(1..20) as usize])?;
        connection.delete_topic(&name)?;
        mixed.pause(CHURN_PAUSE);
    }
    Ok(())
}

/// Joins small groups. Half of the members disconnect without leaving.
fn members(mixed: &Mixed, connection: &mut Connection, rng: &mut Rng) -> Result<(), WireError> {
    while !mixed.ending() {
        let mut who = Membership::none(&format!("soak-group-{}", rng.below(50)));
        who.instance = Some(format!("member-{}", rng.below(3)));
        match connection.join_group(&who, SESSION_MS, SESSION_MS) {
            Ok(joined) => {
                (who.member_id, who.generation) = (joined.member_id, joined.generation);
                mixed.members.fetch_add(1, Ordering::Relaxed);
                let assignments: Vec<(&str, &[u8])> =
                    joined.members.iter().map(|member| (member.as_str(), &b"share"[..])).collect();
                match connection.sync_group(&who, &assignments).and_then(|_| connection.heartbeat(&who)) {
                    Ok(()) | Err(WireError::Refused { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            // The group is rebalancing or has a newer generation.
            Err(WireError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
        mixed.pause(CHURN_PAUSE);
    }
    Ok(())
}
