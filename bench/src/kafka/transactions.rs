// SPDX-License-Identifier: Apache-2.0
//! Transactional loads on one raw connection: commits in a row, and many transactions that stay open.
//!
//! Owns: what a transaction holds, and the retries that a client library would make.
//! Must not know: the broker under test, result storage.
//!
//! A commit's time runs from the Produce request to the answer of EndTxn. Java's `commitTransaction` takes the same two
//! steps when its records still wait in the producer.

use super::TIMEOUT;
use super::generator::Template;
use crate::outcome::{LoadOutcome, histogram};
use bytes::Bytes;
use rig::kafka::writers::Writer;
use rig::kafka::{Code, Connection, WireError};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Records in each committed transaction.
pub const COMMIT_RECORDS: u64 = 100;
/// Apache Kafka's largest timeout, so that no open transaction ends during a run.
const TRANSACTION_MS: i32 = 15 * 60 * 1000;
/// CONCURRENT_TRANSACTIONS.
const PREVIOUS_STILL_ENDS: Code = Code(51);
/// Shorter than any library's pause, so that a retry costs the broker as little as possible.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Commits `records` records, spread evenly over all partitions in each transaction. Returns after the last markers.
///
/// # Errors
/// The connection failed, or a request was refused.
pub fn commit(
    address: SocketAddr,
    topic: &str,
    partitions: i32,
    record_bytes: usize,
    records: u64,
) -> Result<LoadOutcome, WireError> {
    let mut connection = connect(address, topic)?;
    let mut writer = patiently(|| connection.init_writer(topic, TRANSACTION_MS))?;
    let share = |partition: i32| (COMMIT_RECORDS as i32 + partition) / partitions;
    let mut templates: Vec<_> =
        (0..partitions).map(|each| Template::transactional(share(each).unsigned_abs(), record_bytes)).collect();
    let begin = Instant::now();
    let mut answer_us = histogram();
    let commits = records.div_ceil(COMMIT_RECORDS);
    for _ in 0..commits {
        let batches: Vec<_> = (0..).zip(templates.iter_mut().map(|template| first_batch(template, &writer))).collect();
        let sent = Instant::now();
        patiently(|| connection.produce_in(&writer, topic, &batches))?;
        patiently(|| connection.commit_transaction(&mut writer))?;
        answer_us.saturating_record(sent.elapsed().as_micros() as u64);
    }
    let seconds = begin.elapsed().as_secs_f64();
    patiently(|| connection.init_writer(topic, TRANSACTION_MS))?;
    Ok(LoadOutcome { records: commits * COMMIT_RECORDS, seconds, answer_us })
}

/// Leaves `count` transactions open, each with its own transactional id and one record.
///
/// # Errors
/// The connection failed, or a request was refused.
pub fn open(
    address: SocketAddr,
    topic: &str,
    partitions: i32,
    record_bytes: usize,
    count: u64,
) -> Result<LoadOutcome, WireError> {
    let mut connection = connect(address, topic)?;
    let mut template = Template::transactional(1, record_bytes);
    let begin = Instant::now();
    let mut answer_us = histogram();
    for (number, partition) in (0..count).zip((0..partitions).cycle()) {
        let sent = Instant::now();
        let writer = patiently(|| connection.init_writer(&format!("{topic}-{number}"), TRANSACTION_MS))?;
        let batches = [(partition, first_batch(&mut template, &writer))];
        patiently(|| connection.produce_in(&writer, topic, &batches))?;
        answer_us.saturating_record(sent.elapsed().as_micros() as u64);
    }
    Ok(LoadOutcome { records: count, seconds: begin.elapsed().as_secs_f64(), answer_us })
}

fn connect(address: SocketAddr, name: &str) -> Result<Connection, WireError> {
    let mut connection = Connection::open(address, TIMEOUT)?;
    patiently(|| connection.find_writer_coordinator(name))?;
    Ok(connection)
}

/// Each transaction has a new epoch, so its sequences start at 0.
fn first_batch(template: &mut Template, writer: &Writer) -> Bytes {
    Bytes::copy_from_slice(template.stamp(writer.producer, 0))
}

fn patiently<T>(mut ask: impl FnMut() -> Result<T, WireError>) -> Result<T, WireError> {
    let begin = Instant::now();
    loop {
        match ask() {
            Err(WireError::Refused { code, .. })
                if (code.coordinator_busy() || code == PREVIOUS_STILL_ENDS) && begin.elapsed() < TIMEOUT =>
            {
                std::thread::sleep(RETRY_PAUSE);
            }
            answer => return answer,
        }
    }
}
