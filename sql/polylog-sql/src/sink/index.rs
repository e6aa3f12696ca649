// SPDX-License-Identifier: Apache-2.0
//! The latest offset of each key of a materialized view, for the queries that name their keys.
//!
//! A thread of the view's process follows the view's own topic, so the index holds only committed records, and never
//! delays an epoch. Must not know: the job, its state, or what a record holds.
//!
//! Invariant: the index is exact for the offsets that it says it covers. A query reads all later records itself.
//! Bounds: at [`MEMORY_SHARE`] of the process's memory the index takes no further record.

use super::definition;
use datafusion::common::HashMap;
use kafka_client::ClientError;
use kafka_client::fetcher::{Fetched, Fetcher, Visit};
use sql_api::lookup::{Key, Location, Locations};
use sql_api::query::Failure;
use sql_api::worker::Limits;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use topics::{Broker, LOST, failure_of};

/// The index takes one part in this many.
const MEMORY_SHARE: u64 = 8;
/// An entry has 25 bytes, and a table is only 7/16 full after it has grown.
const KEY_BYTES: u64 = 57;
/// A lookup waits while the index takes one fetch.
const FETCH_BYTES: usize = 512 * 1024;
const FETCH_WAIT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

const LOADING: &str = "the view's job is still loading its index";
const FULL: &str = "the view's index is full; raise sql.child_memory_bytes_max";

pub struct KeyIndex(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    topic_id: [u8; 16],
    /// Seeded at random, so that no writer can make two keys share their 128 bits.
    hasher: RandomState,
    offsets: HashMap<[u64; 2], i64>,
    /// The first offset and the end of the covered part of each partition.
    covered: BTreeMap<i32, (i64, i64)>,
    note: Option<String>,
}

impl KeyIndex {
    pub fn loading() -> KeyIndex {
        KeyIndex(Mutex::new(Contents::empty(LOADING)))
    }

    pub fn locate(&self, keys: &[Key]) -> Locations {
        let contents = self.lock();
        let locate = |Key { partition, bytes }: &Key| {
            let (start_offset, end_offset) = contents.covered.get(partition).copied().unwrap_or_default();
            let offset = contents.offsets.get(&contents.hash(*partition, bytes)).copied();
            Location { offset, start_offset, end_offset }
        };
        let locations = keys.iter().map(locate).collect();
        Locations { topic_id: contents.topic_id, locations, note: contents.note.clone() }
    }

    /// Follows the topic of the view with this name and id until the index is full. A failure starts a new index.
    pub fn keep(&self, broker: &Broker, name: &str, id: u64, limits: &Limits) {
        let keys_max = (limits.child_memory_bytes_max / MEMORY_SHARE / KEY_BYTES) as usize;
        while let Err(why) = self.follow(broker, name, id, keys_max) {
            *self.lock() = Contents::empty(&format!("the view's job cannot keep its index: {why}"));
            std::thread::sleep(RETRY_PAUSE);
        }
        self.lock().note = Some(FULL.to_owned());
    }

    fn follow(&self, broker: &Broker, name: &str, id: u64, keys_max: usize) -> Result<(), Failure> {
        let mut client = broker.kafka()?;
        let topic = client.topic(&definition(broker, name, id)?.definition.topic).map_err(failure_of)?;
        let bounds = client.bounds(&topic).map_err(failure_of)?;
        let covered = bounds.iter().map(|(partition, (start, _))| (*partition, (*start, *start))).collect();
        *self.lock() = Contents { topic_id: topic.id, covered, ..Contents::empty(LOADING) };
        let mut fetcher = Fetcher::new(topic, bounds.iter().map(|(partition, (start, _))| (*partition, *start)));
        fetcher.set_partition_bytes(FETCH_BYTES);
        loop {
            if fetcher.positions().iter().all(|(partition, next)| *next >= bounds[partition].1) {
                self.lock().note = None;
            }
            let mut reset = None;
            let fetches = fetcher.poll(&mut client, FETCH_WAIT, &mut |jump| reset = Some(jump)).map_err(failure_of)?;
            if let Some(jump) = reset {
                return Err(Failure::new(LOST, jump.to_string()));
            }
            for fetched in &fetches {
                let mut contents = self.lock();
                if contents.offsets.len() >= keys_max {
                    return Ok(());
                }
                // The offsets of a partly taken fetch lie beyond the covered part, where a query reads by itself.
                contents.take(&mut fetcher, fetched).map_err(failure_of)?;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    fn empty(note: &str) -> Contents {
        Contents { note: Some(note.to_owned()), ..Contents::default() }
    }

    fn hash(&self, partition: i32, key: &[u8]) -> [u64; 2] {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        let of_key = hasher.finish();
        hasher.write_i32(partition);
        [of_key, hasher.finish()]
    }

    fn take(&mut self, fetcher: &mut Fetcher, fetched: &Fetched) -> Result<(), ClientError> {
        let partition = fetched.partition;
        fetcher.walk(fetched, |offset, record| {
            match (record.key.map(|key| self.hash(partition, key)), record.value) {
                (Some(hash), Some(_)) => _ = self.offsets.insert(hash, offset),
                (Some(hash), None) => _ = self.offsets.remove(&hash),
                (None, _) => {}
            }
            Ok::<_, ClientError>(Visit::Taken)
        })?;
        if let (Some((_, end)), Some(next)) = (self.covered.get_mut(&partition), fetcher.positions().get(&partition)) {
            *end = *next;
        }
        Ok(())
    }
}
