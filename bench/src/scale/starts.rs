// SPDX-License-Identifier: Apache-2.0
//! Times a start on existing data, with a breakdown by recovery phase.
//!
//! Owns: the definition of the first response, parsing the recovery log line, and page cache eviction.
//! Must not know: limits.

use super::{TIMEOUT, connect, load};
use rig::broker::{Broker, BrokerPlan};
use rig::kafka::{FetchBounds, LATEST};
use rig::process;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// A restarted broker and its timings.
pub struct Restarted {
    pub broker: Broker,
    /// Time from process start to the first data response.
    pub answer_s: f64,
    /// Time until a record has been written to some partitions and read back.
    pub records_s: f64,
    /// The broker's own recovery figures.
    pub parts: Vec<(String, f64, &'static str)>,
}

/// Fields of the recovery log line, with their labels and units.
const PARTS: [(&str, &str, &str); 7] = [
    ("checkpoint_ms", "of which reading the checkpoint and segments", "ms"),
    ("log_ms", "reading and syncing the WAL", "ms"),
    ("fold_ms", "loading state and replaying the WAL", "ms"),
    ("log_bytes", "WAL bytes replayed", ""),
    ("frames", "WAL frames replayed", ""),
    ("objects", "state objects", ""),
    ("runs", "segment runs", ""),
];

/// # Errors
/// The broker did not start or responded incorrectly.
pub fn restart(plan: &BrokerPlan, topics: &[String], partitions: i32) -> Result<Restarted, String> {
    let log_begin = fs::metadata(&plan.log).map_or(0, |meta| meta.len()) as usize;
    let broker = Broker::start(plan, TIMEOUT).map_err(|error| error.to_string())?;
    let mut connection = connect(&broker)?;
    let topic = topics.first().ok_or("there are no topics")?;
    let mut ends = Vec::new();
    ends.push(connection.list_offset(topic, 0, LATEST).map_err(|error| error.to_string())?.0);
    let answer_s = broker.started.elapsed().as_secs_f64();
    for topic in &topics[1..] {
        ends.push(connection.list_offset(topic, 0, LATEST).map_err(|error| error.to_string())?.0);
    }
    load::spread(&broker, topics, partitions, 1)?;
    for (topic, end) in topics.iter().zip(ends) {
        // Start one record earlier, so that stored data is read too.
        let from = (end - 1).max(0);
        connection.send_fetch(topic, &[(0, from)], FetchBounds::default()).map_err(|error| error.to_string())?;
        let fetched = connection.receive_fetch().map_err(|error| error.to_string())?;
        if fetched.iter().all(|part| part.records.is_empty()) {
            return Err(format!("{topic} has no record at offset {from} after the start"));
        }
    }
    let records_s = broker.started.elapsed().as_secs_f64();
    let log = fs::read(&plan.log).map_err(|error| error.to_string())?;
    let log = String::from_utf8_lossy(log.get(log_begin..).unwrap_or_default()).into_owned();
    let line = log.lines().find(|line| line.contains("shard recovered")).unwrap_or_default();
    let parts = PARTS.iter().filter_map(|(field, name, unit)| Some((name.to_string(), field_of(line, field)?, *unit)));
    Ok(Restarted { broker, answer_s, records_s, parts: parts.collect() })
}

/// `name=12` or `"name":12` in a line of the log.
fn field_of(line: &str, name: &str) -> Option<f64> {
    let plain: String = line.chars().filter(|c| !matches!(c, '"' | ' ')).collect();
    let at = plain.find(&format!("{name}=")).or_else(|| plain.find(&format!("{name}:")))? + name.len() + 1;
    let digits: String = plain[at..].chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
    digits.parse().ok()
}

fn files(folder: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let meta = entry.metadata()?;
            match meta.is_dir() {
                true => folders.push(entry.path()),
                false => found.push((entry.path(), meta.len())),
            }
        }
    }
    Ok(found)
}

pub fn stored_bytes(folder: &Path) -> io::Result<u64> {
    Ok(files(folder)?.iter().map(|(_, bytes)| bytes).sum())
}

pub fn stored_files(folder: &Path) -> io::Result<usize> {
    Ok(files(folder)?.len())
}

/// Evicts a stopped data directory from the page cache. Returns the device's read rate in bytes per second, measured on
/// the largest file, which is then evicted again.
pub fn evict_pages(folder: &Path) -> io::Result<f64> {
    const READ_BYTES_MAX: u64 = 512 << 20;
    let files = files(folder)?;
    for (path, _) in &files {
        process::evict_pages(path)?;
    }
    let Some((largest, bytes)) = files.iter().max_by_key(|(_, bytes)| *bytes) else { return Ok(0.0) };
    let mut buffer = vec![0; 1 << 20];
    let begin = Instant::now();
    let mut file = File::open(largest)?.take(READ_BYTES_MAX);
    while file.read(&mut buffer)? > 0 {}
    let rate = (*bytes).min(READ_BYTES_MAX) as f64 / begin.elapsed().as_secs_f64();
    process::evict_pages(largest)?;
    Ok(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_in_both_forms_of_the_log() {
        assert_eq!(field_of("INFO shard recovered frames=12 log_ms=3", "log_ms"), Some(3.0));
        assert_eq!(field_of(r#"{"message":"shard recovered","frames":12,"log_ms":3}"#, "frames"), Some(12.0));
        assert_eq!(field_of("nothing", "frames"), None);
    }
}
