// SPDX-License-Identifier: Apache-2.0
//! Creates the test directory by loading the real broker until every kind of file exists.
//!
//! Owns: the load and the record of what was written.
//! Must not know: file layouts.
//!
//! At the end the broker is killed, started and killed again. A start marks the recovered data as durable, so damage to
//! it cannot be mistaken for a torn last write.

use bytes::Bytes;
use checker::rng::Rng;
use checker::value;
use model::batch::{self, NewRecord, Numbering};
use rig::broker::{Broker, BrokerPlan, SMALL_SETTINGS};
use rig::kafka::{Code, Connection};
use rig::now_ms;
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Total acknowledged bytes.
const LOAD_BYTES: u64 = 14 * 1024 * 1024;
const BATCH_RECORDS_MAX: u64 = 60;
const RECORD_BYTES_MAX: u64 = 4_000;
pub const BATCH_BYTES_MAX: u64 = BATCH_RECORDS_MAX * RECORD_BYTES_MAX;

/// One topic with the records of each partition, indexed by offset.
pub struct WrittenTopic {
    pub name: String,
    pub partitions: Vec<Vec<Record>>,
}

#[derive(Clone, Copy)]
pub struct Record {
    pub number: u64,
    pub bytes: u32,
}

/// Everything that was acknowledged.
pub struct Written {
    pub topics: Vec<WrittenTopic>,
}

/// The broker configuration for a test directory.
pub fn broker(program: &Path, path: &Path, arguments: &[&str]) -> BrokerPlan {
    let mut plan = BrokerPlan::new(program, path);
    plan.environment = SMALL_SETTINGS.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    plan.arguments = arguments.iter().map(|word| word.to_string()).collect();
    plan
}

/// Creates a test directory.
pub fn make(program: &Path, path: &Path, shards: u32, mut rng: Rng) -> Result<Written, String> {
    let shards = shards.to_string();
    let plan = broker(program, path, &["--shards", &shards]);
    let start = || Broker::start(&plan, TIMEOUT).map_err(|error| error.to_string());
    let mut written = Written { topics: Vec::new() };
    let mut number = 0;
    let mut bytes = 0;
    let mut running = start()?;
    let mut connection = Connection::open(running.address, TIMEOUT).map_err(|error| error.to_string())?;
    for (name, partitions) in [("few-and-large", 2), ("many-and-small", 12), ("one", 1)] {
        connection.create_topic(name, partitions, &[]).map_err(|error| error.to_string())?;
        let partitions = vec![Vec::new(); partitions as usize];
        written.topics.push(WrittenTopic { name: name.to_owned(), partitions });
    }
    while bytes < LOAD_BYTES {
        let at = rng.below(written.topics.len() as u64) as usize;
        let topic = &mut written.topics[at];
        let partition = rng.below(topic.partitions.len() as u64) as usize;
        let size = if topic.name == "few-and-large" { RECORD_BYTES_MAX } else { 200 };
        let records: Vec<Record> = (0..rng.within(1..BATCH_RECORDS_MAX + 1))
            .map(|_| {
                number += 1;
                Record { number, bytes: rng.within(20..size) as u32 }
            })
            .collect();
        bytes += records.iter().map(|record| u64::from(record.bytes)).sum::<u64>();
        publish(&mut connection, topic, partition, &records)?;
        // Occasional restarts add incarnations, torn tails and copied-forward records. A clean stop adds a checkpoint.
        if rng.once_in(700) {
            match rng.once_in(2) {
                true => running.kill().map_err(|error| error.to_string())?,
                false => drop(running.stop(TIMEOUT).map_err(|error| error.to_string())?),
            }
            running = start()?;
            connection = Connection::open(running.address, TIMEOUT).map_err(|error| error.to_string())?;
        }
    }
    running.kill().map_err(|error| error.to_string())?;
    start()?.kill().map_err(|error| error.to_string())?;
    Ok(written)
}

fn publish(
    connection: &mut Connection,
    topic: &mut WrittenTopic,
    partition: usize,
    records: &[Record],
) -> Result<(), String> {
    let timestamp_ms = now_ms();
    let new: Vec<NewRecord> = records
        .iter()
        .map(|record| NewRecord {
            value: Some(Bytes::from(value::payload(record.number, record.bytes as usize))),
            timestamp_ms,
            ..NewRecord::default()
        })
        .collect();
    let batch = batch::build(&new, Numbering::NONE);
    let mut produced = Vec::new();
    connection
        .send_produce(&topic.name, -1, &[(partition as i32, batch.bytes())])
        .map_err(|error| error.to_string())?;
    connection.receive_produce(&mut produced).map_err(|error| error.to_string())?;
    let expected = topic.partitions[partition].len() as i64;
    match produced.first() {
        Some(answer) if answer.error == Code::NONE && answer.base_offset == expected => {
            topic.partitions[partition].extend_from_slice(records);
            Ok(())
        }
        answer => Err(format!("unexpected response to a batch for {} partition {partition}: {answer:?}", topic.name)),
    }
}
