// SPDX-License-Identifier: Apache-2.0
//! Reads the intact frames of a log in a bucket, past the gaps at which a take-over stops.
//!
//! Owns: which gaps are losses, and where each unended epoch needs its fence. Must not know: what a frame holds.
//!
//! A gap is a loss if a checkpoint, heartbeat, mark or later object proves that its frames were durable. Any other gap
//! ends its epoch, because no frame behind that gap was acknowledged.

use super::LogStart;
use crate::CannotRun;
use crate::objects::{self, Stored};
use bytes::Bytes;
use model::{Corrupt, Lsn, ShardEpoch};
use s3::Store;
use std::collections::BTreeMap;
use storage::bucket::names::{self, Name};
use storage::bucket::objects::{Head, Kind, newer_format};
use storage::bucket::store::Answer;
use storage::identity::Identity;
use storage::local::wal::offline::{Lost, Salvaged};

const READS_MAX: usize = 64;

/// A listed log object. Either part is `None` if damaged.
struct Object {
    head: Option<Head>,
    frames: Option<Vec<Bytes>>,
}

/// The log of one shard, from the epoch of its checkpoint on.
pub(super) struct BucketLog {
    pub found: Salvaged,
    /// The fence that would end each unended epoch.
    pub fences: Vec<Head>,
}

/// Reads the epochs before `end`.
pub(super) fn read(
    store: &Store,
    identity: Identity,
    start: LogStart<'_>,
    end: ShardEpoch,
) -> Result<BucketLog, CannotRun> {
    let LogStart { shard, from, .. } = start;
    let heartbeat = objects::known_end(store, shard, identity.shard_count)?;
    let mark = objects::fetch(store, &names::mark(shard), |bytes| Head::decode(&bytes))?.intact();
    let all = read_everywhere(store, identity, start)?;
    let markers = all.values().filter_map(|object| object.head).filter(|head| head.kind != Kind::Frames);
    // Every frame before this frame was durable.
    let mut proven = markers.chain(mark).map(|head| head.next()).fold(from.max(heartbeat.next()), Lsn::max);

    let mut frames = BTreeMap::new();
    let mut fences = Vec::new();
    let mut next = Lsn(1);
    // The key at which the log goes on, by the frame that is due there.
    let mut keys = BTreeMap::from([(Lsn(0), names::wals(shard))]);
    'epochs: for epoch in (start.epoch.0.max(1)..end.0).map(ShardEpoch) {
        let of_epoch = all.range((epoch, 0)..=(epoch, u64::MAX));
        let heads = of_epoch.clone().filter_map(|(_, object)| object.head);
        let witnessed = heads.map(|head| head.seq.saturating_sub(head.in_flight.into())).max().unwrap_or(0);
        let mut seq_next = 1;
        for (&(_, seq), Object { head, frames: bodies }) in of_epoch {
            if seq > seq_next && seq_next >= witnessed && next >= proven {
                break;
            }
            seq_next = seq + 1;
            let Some(head) = head.filter(|head| !head.is_seal()) else { continue };
            // Frames that a fence has beaten do not count, even if that fence is lost.
            frames.split_off(&head.first);
            frames.extend((head.first.0..).map(Lsn).zip(bodies.iter().flatten().cloned()));
            (next, proven) = (head.next(), proven.max(head.next()));
            keys.insert(head.first, names::wal(shard, epoch, seq));
            keys.insert(next, names::wal(shard, epoch, seq_next));
            if matches!(head.kind, Kind::Fence | Kind::Release) {
                keys.insert(next, names::wal(shard, ShardEpoch(epoch.0 + 1), 1));
                continue 'epochs;
            }
        }
        fences.push(Head::marker(Kind::Fence, identity.cluster_id, shard, epoch, seq_next, next));
    }

    let mut found = Salvaged::default();
    let mut due = from;
    for lsn in frames.range(from..).map(|(lsn, _)| *lsn).chain([proven]) {
        if lsn > due {
            let name = keys.range(..=due).next_back().map(|(_, key)| key.clone()).unwrap_or_default();
            found.lost.push(Lost { first: due, last: Lsn(lsn.0 - 1), place: Corrupt::missing(name) });
        }
        due = lsn.next();
    }
    found.frames = frames.into_iter().collect();
    Ok(BucketLog { found, fences })
}

/// Joins the objects of the bucket and of the log stores. One of three log stores may be away.
///
/// The bucket's object decides its place. Any intact copy of frames counts, because those frames may be acknowledged.
fn read_everywhere(
    store: &Store,
    identity: Identity,
    start: LogStart<'_>,
) -> Result<BTreeMap<(ShardEpoch, u64), Object>, CannotRun> {
    let mut all = BTreeMap::new();
    let mut spare_count = store.logs().len() / 2;
    for log in store.logs() {
        match read_objects(log, identity, start) {
            Ok(objects) => {
                let has_frames = |object: &Object| object.frames.as_ref().is_some_and(|frames| !frames.is_empty());
                all.extend(objects.into_iter().filter(|(_, object)| has_frames(object)));
            }
            Err(error) => spare_count = spare_count.checked_sub(1).ok_or(error)?,
        }
    }
    let in_bucket = read_objects(store, identity, start)?;
    // Without this check, a forgotten flag would give up a log that is intact.
    let mut counts = in_bucket.values().filter_map(|object| Some(object.head?.stores.len()));
    if let Some(count) = counts.rfind(|count| *count > 0).filter(|count| *count > store.logs().len()) {
        return Err(CannotRun(format!(
            "shard {} keeps its log in log stores. Name all {count} with --log-url, and an empty one for each lost",
            start.shard
        )));
    }
    all.extend(in_bucket);
    Ok(all)
}

fn read_objects(
    store: &Store,
    identity: Identity,
    start: LogStart<'_>,
) -> Result<BTreeMap<(ShardEpoch, u64), Object>, CannotRun> {
    let place_of = |key: String| match names::parse(&key)? {
        Name::Wal { epoch, seq, .. } if epoch >= start.epoch => Some(((epoch, seq), key)),
        _ => None,
    };
    let listed: Vec<_> = objects::list(store, &names::wals(start.shard))?.into_iter().filter_map(place_of).collect();
    let mut all = BTreeMap::new();
    for chunk in listed.chunks(READS_MAX) {
        let answers = objects::ask_all(store, chunk.iter().map(|(_, key)| objects::get(key)).collect())?;
        for ((place, key), answer) in chunk.iter().zip(answers) {
            let Answer::Object { bytes, .. } = answer else { continue };
            if let Some(format) = newer_format(&bytes) {
                return Err(CannotRun(format!(
                    "{key} was written by a newer version: format {format} is not supported"
                )));
            }
            let decode = |bytes: Bytes| {
                let is_home = |head: &Head| (head.cluster_id, head.shard) == (identity.cluster_id, start.shard);
                let head = Head::decode(&bytes).filter(|head| is_home(head) && (head.epoch, head.seq) == *place);
                Object { head, frames: head.and_then(|head| head.frames(&bytes)) }
            };
            let mut object = decode(bytes);
            if object.frames.is_none()
                && let Stored::Intact(again) =
                    objects::fetch(store, key, |bytes| Some(decode(bytes)).filter(|again| again.frames.is_some()))?
            {
                object = again;
            }
            all.insert(*place, object);
        }
    }
    Ok(all)
}
