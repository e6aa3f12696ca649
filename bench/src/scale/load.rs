// SPDX-License-Identifier: Apache-2.0
//! Load over many partitions: bulk topic creation, writes to all partitions, and a latency probe.
//!
//! Owns: request sizes.
//! Must not know: which figures are recorded.

use super::{Shape, TIMEOUT, connect};
use crate::kafka::generator::Template;
use crate::outcome::histogram;
use hdrhistogram::Histogram;
use model::batch;
use rig::broker::Broker;
use rig::kafka::{self, Code, Connection, LATEST, WireError};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub const RECORD_BYTES: usize = 1_000;
/// Maximum partitions created per request, to stay well within the client timeout.
const PARTITIONS_PER_REQUEST: u32 = 10_000;
/// Partitions per Produce request.
const BATCHES_PER_REQUEST: i32 = 100;
const CONNECTIONS: u32 = 2;
const IN_FLIGHT_MAX: usize = 5;
/// Interval of the latency probe.
const PAUSE: Duration = Duration::from_millis(1);

/// Creates all topics of a shape.
pub fn create(connection: &mut Connection, name: impl Fn(u32) -> String, shape: Shape) -> Result<(), String> {
    let names: Vec<String> = (0..shape.topics).map(name).collect();
    let at_once = (PARTITIONS_PER_REQUEST / shape.partitions.unsigned_abs()).max(1);
    for names in names.chunks(at_once as usize) {
        let topics: Vec<(&str, i32)> = names.iter().map(|name| (name.as_str(), shape.partitions)).collect();
        connection.create_topics(&topics).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Writes one record to each of the first `partitions` of every topic, `each` per request. Returns the record count.
pub fn spread(broker: &Broker, topics: &[String], partitions: i32, each: i32) -> Result<u64, String> {
    let mut connection = connect(broker)?;
    let template = Template::new(1, RECORD_BYTES);
    let mut produced = Vec::new();
    let mut count = 0;
    for topic in topics {
        let batches: Vec<(i32, &[u8])> =
            (0..each.min(partitions)).map(|partition| (partition, template.bytes())).collect();
        connection.send_produce(topic, -1, &batches).map_err(|error| error.to_string())?;
        connection.receive_produce(&mut produced).map_err(|error| error.to_string())?;
        refused(&produced).map_or(Ok(()), Err).map_err(|error| error.to_string())?;
        count += produced.len() as u64;
    }
    Ok(count)
}

fn refused(produced: &[kafka::Produced]) -> Option<WireError> {
    let part = produced.iter().find(|part| part.error != Code::NONE)?;
    Some(WireError::Refused { api: kafka::Api::Produce, code: part.error })
}

/// A latency probe: a connection that repeatedly queries one partition's end offset.
pub struct LatencyProbe {
    ended: Arc<AtomicBool>,
    thread: JoinHandle<Result<Histogram<u64>, WireError>>,
}

impl LatencyProbe {
    pub fn start(address: SocketAddr, topic: &str) -> LatencyProbe {
        let ended = Arc::new(AtomicBool::new(false));
        let until = ended.clone();
        let topic = topic.to_owned();
        let thread = thread::spawn(move || {
            let mut times = histogram();
            let mut connection = Connection::open(address, TIMEOUT)?;
            while !until.load(Ordering::Relaxed) {
                let begin = Instant::now();
                connection.list_offset(&topic, 0, LATEST)?;
                times.saturating_record(begin.elapsed().as_micros() as u64);
                thread::sleep(PAUSE);
            }
            Ok(times)
        });
        LatencyProbe { ended, thread }
    }

    /// Returns the response times in microseconds.
    pub fn stop(self) -> Result<Histogram<u64>, String> {
        self.ended.store(true, Ordering::Relaxed);
        let times = self.thread.join().map_err(|_| "the other connection's thread panicked".to_owned())?;
        times.map_err(|error| format!("the other connection: {error}"))
    }
}

/// Writers that run until the broker dies.
pub struct Writers {
    bytes: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Result<Acked, WireError>>>,
}

/// Acknowledged end offsets, by topic and partition.
pub type Acked = Vec<Vec<u64>>;

impl Writers {
    pub fn start(address: SocketAddr, topics: &[String], partitions: i32) -> Writers {
        let bytes = Arc::new(AtomicU64::new(0));
        let threads = (0..CONNECTIONS)
            .map(|index| {
                let bytes = bytes.clone();
                let topics = topics.to_vec();
                thread::spawn(move || write(address, index, &topics, partitions, &bytes))
            })
            .collect();
        Writers { bytes, threads }
    }

    /// Bytes of records acknowledged so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reports a writer that stopped while the broker was running.
    pub fn failure(&self) -> Option<&'static str> {
        self.threads.iter().any(JoinHandle::is_finished).then_some("a writer's connection failed, or it was refused")
    }

    /// Returns the acknowledged offsets after the broker has died.
    pub fn join(self) -> Result<Acked, String> {
        let mut all: Acked = Vec::new();
        for thread in self.threads {
            let acked =
                thread.join().map_err(|_| "a writer panicked".to_owned())?.map_err(|error| error.to_string())?;
            if all.is_empty() {
                all = acked;
                continue;
            }
            for (ends, more) in all.iter_mut().zip(acked) {
                ends.iter_mut().zip(more).for_each(|(end, other)| *end = (*end).max(other));
            }
        }
        Ok(all)
    }
}

/// Writes single-record batches round-robin to all partitions until the connection breaks.
fn write(
    address: SocketAddr,
    index: u32,
    topics: &[String],
    partitions: i32,
    bytes: &AtomicU64,
) -> Result<Acked, WireError> {
    let mut connection = Connection::open(address, TIMEOUT)?;
    let producer = connection.init_producer_id()?;
    let mut templates: Vec<Template> = (0..BATCHES_PER_REQUEST).map(|_| Template::new(1, RECORD_BYTES)).collect();
    let mut sequences = vec![vec![0i32; partitions as usize]; topics.len()];
    let mut acked = vec![vec![0u64; partitions as usize]; topics.len()];
    let mut in_flight: VecDeque<usize> = VecDeque::new();
    let mut produced = Vec::new();
    let requests_a_topic = partitions.unsigned_abs().div_ceil(BATCHES_PER_REQUEST.unsigned_abs());
    // Connections start at different topics.
    for number in (topics.len() as u64 * u64::from(index) / u64::from(CONNECTIONS)).. {
        let topic = (number % topics.len() as u64) as usize;
        let first = ((number / topics.len() as u64) % u64::from(requests_a_topic)) as i32 * BATCHES_PER_REQUEST;
        let mut batches = Vec::with_capacity(templates.len());
        for (partition, template) in (first..partitions).zip(&mut templates) {
            let sequence = &mut sequences[topic][partition as usize];
            batches.push((partition, template.stamp(producer, *sequence)));
            *sequence = batch::sequence_plus(*sequence, 1);
        }
        if connection.send_produce(&topics[topic], -1, &batches).is_err() {
            return Ok(acked);
        }
        in_flight.push_back(topic);
        if in_flight.len() < IN_FLIGHT_MAX {
            continue;
        }
        match connection.receive_produce(&mut produced) {
            Ok(()) => {}
            Err(WireError::Io(_)) => return Ok(acked),
            Err(error) => return Err(error),
        }
        if let Some(error) = refused(&produced) {
            return Err(error);
        }
        let Some(topic) = in_flight.pop_front() else { continue };
        for part in &produced {
            let end = &mut acked[topic][part.partition as usize];
            *end = (*end).max(part.base_offset as u64 + 1);
        }
        bytes.fetch_add((produced.len() * RECORD_BYTES) as u64, Ordering::Relaxed);
    }
    Ok(acked)
}

/// Counts acknowledged records that are missing.
pub fn lost(broker: &Broker, topics: &[String], acked: &Acked) -> Result<u64, String> {
    let mut connection = connect(broker)?;
    let mut lost = 0;
    for (topic, ends) in topics.iter().zip(acked) {
        for (partition, acked) in (0..).zip(ends) {
            let (end, _) = connection.list_offset(topic, partition, LATEST).map_err(|error| error.to_string())?;
            lost += acked.saturating_sub(end as u64);
        }
    }
    Ok(lost)
}
