// SPDX-License-Identifier: Apache-2.0
//! Blocking requests for the small objects of a bucket. A failed request never passes for a missing object.

use super::CannotRun;
use bytes::Bytes;
use model::{Lsn, ShardEpoch, ShardId};
use s3::Store;
use storage::bucket::names::{self, Name};
use storage::bucket::objects::Claim;
use storage::bucket::store::{Answer, Request, Span};

pub const TIMEOUT_US: u64 = 30_000_000;
/// A download may damage bytes, so only this many bad reads show a damaged object.
const READS_MAX: usize = 4;

/// The state of an object that has a checksum.
pub enum Stored<T> {
    Intact(T),
    Missing,
    Damaged,
}

impl<T> Stored<T> {
    pub fn intact(self) -> Option<T> {
        if let Stored::Intact(value) = self { Some(value) } else { None }
    }

    /// The words for an object that is not intact.
    pub fn fault(&self) -> &'static str {
        if matches!(self, Stored::Missing) { "the object is missing" } else { "the object is damaged" }
    }
}

pub fn ask_all(store: &Store, requests: Vec<Request>) -> Result<Vec<Answer>, CannotRun> {
    store.ask_all(requests, TIMEOUT_US).map_err(|error| CannotRun(format!("{store}: {error}")))
}

pub fn ask(store: &Store, request: Request) -> Result<Answer, CannotRun> {
    Ok(ask_all(store, vec![request])?.remove(0))
}

/// The sorted keys below a prefix.
pub fn list(store: &Store, prefix: &str) -> Result<Vec<String>, CannotRun> {
    match ask(store, Request::List { prefix: prefix.to_owned(), after: None })? {
        Answer::Listed(listed) => Ok(listed.into_iter().map(|(key, _)| key).collect()),
        other => Err(CannotRun(format!("{store} answered a listing with {other:?}"))),
    }
}

pub fn get(key: &str) -> Request {
    Request::Get { key: key.to_owned(), span: Span::Whole }
}

pub fn fetch<T>(store: &Store, key: &str, decode: impl Fn(Bytes) -> Option<T>) -> Result<Stored<T>, CannotRun> {
    for _ in 0..READS_MAX {
        let Answer::Object { bytes, .. } = ask(store, get(key))? else { return Ok(Stored::Missing) };
        if let Some(value) = decode(bytes) {
            return Ok(Stored::Intact(value));
        }
    }
    Ok(Stored::Damaged)
}

/// Put-if-absent. Returns whether the key holds these bytes, possibly from an earlier attempt.
pub fn create(store: &Store, key: &str, bytes: Bytes) -> Result<bool, CannotRun> {
    Ok(ask(store, Request::Create { key: key.to_owned(), parts: vec![bytes.clone()] })? == Answer::Done
        || fetch(store, key, |found| (found == bytes).then_some(()))?.intact().is_some())
}

pub fn overwrite(key: &str, bytes: Bytes) -> Request {
    Request::Overwrite { key: key.to_owned(), parts: vec![bytes] }
}

/// The newest intact claim of a shard.
pub fn newest_claim(store: &Store, shard: ShardId) -> Result<Option<Claim>, CannotRun> {
    for key in list(store, &names::claims(shard))?.iter().rev() {
        if let Stored::Intact(claim) = fetch(store, key, |bytes| Claim::decode(&bytes))? {
            return Ok(Some(claim));
        }
    }
    Ok(None)
}

/// The highest epoch in the name of any object of a shard.
pub fn highest_epoch(store: &Store, shard: ShardId) -> Result<ShardEpoch, CannotRun> {
    let epoch_of = |key: &String| match names::parse(key)? {
        Name::Claim { epoch, .. } | Name::Wal { epoch, .. } => Some(epoch),
        Name::Blob(name) => Some(ShardEpoch((name.number >> 32) as u32)),
        Name::Node(_) => None,
    };
    Ok(list(store, &names::shard(shard))?.iter().filter_map(epoch_of).max().unwrap_or(ShardEpoch(0)))
}

/// The highest number of a layout that any heartbeat knows.
pub fn announced_layout(store: &Store) -> Result<u64, CannotRun> {
    Ok(heartbeats(store)?.iter().map(|bytes| cluster::members::layout_number(bytes)).max().unwrap_or(0))
}

/// The objects of all nodes. A running node replaces its object every second.
pub fn heartbeats(store: &Store) -> Result<Vec<Bytes>, CannotRun> {
    let reads = list(store, names::NODES)?.iter().map(|key| get(key)).collect();
    let found = ask_all(store, reads)?.into_iter().filter_map(|answer| match answer {
        Answer::Object { bytes, .. } => Some(bytes),
        _ => None,
    });
    Ok(found.collect())
}

/// The highest frame of a shard that any heartbeat calls durable.
pub fn known_end(store: &Store, shard: ShardId, shard_count: u32) -> Result<Lsn, CannotRun> {
    let end_in = |bytes: &Bytes| cluster::members::log_ends(bytes, shard_count).get(shard.0 as usize).copied();
    Ok(heartbeats(store)?.iter().filter_map(end_in).max().unwrap_or_default())
}
