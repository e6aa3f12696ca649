// SPDX-License-Identifier: Apache-2.0
//! Takes a census of a fixture, and compares the census with every kind of state that this build can store.
//!
//! The decoders themselves say which entries and objects exist, so a new kind cannot stay out unnoticed.

use super::fixture::{Files, Site};
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::format::FormatError;
use kernel::format::v1::checkpoint::{self, ObjectKey};
use kernel::format::v1::entry::{ENTRY_HEADER_BYTES, Entries, Entry, entry_bytes};
use kernel::format::v1::head::{FileHead, HEAD_BYTES};
use kernel::format::v1::object::{self, Object};
use kernel::format::v1::segment::{Trailer, decode_footer};
use model::storage::{BlobKind, BlobName};
use model::{Lsn, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use storage::bucket::objects::Head;
use storage::local::wal::frame::{self, FrameKind};
use storage::local::wal::offline::{FrameState, inspect_slot};
use storage::local::wal::slot::SlotPage;
use storage::tiered::formats::decode_backup;

/// Kinds that came after the newest release. The next release adds them to `write.txt`, and empties this list.
const UNRELEASED: &[&str] = &[];
/// Kinds that only an older format writes. The fixtures of 0.2.0 hold them.
const RETIRED: [&str; 2] = ["logged note Sqs 0", "checkpointed note Sqs 0"];
/// Kinds that no script can catch, because they last for milliseconds.
const FLEETING: [&str; 8] = [
    // Only a full disk logs `SegmentsGone`, and the next checkpoint follows at once.
    "entry 20",
    // A stop first completes the purge of a namespace, and the transfers between shards.
    "checkpointed note MqttSessions 7",
    "checkpointed note Outbox 0",
    // Only a copy for thousands of queues has these notes, and a stop completes the copy.
    "logged note Fanouts 0",
    "checkpointed note Fanouts 0",
    // These rows exist only while a partition moves. The log holds the same rows.
    "checkpointed note MoveStages 0",
    "checkpointed note OutgoingMoves 0",
    "checkpointed note IncomingMoves 0",
];

pub const COORDINATORS: [CoordinatorNumber; 34] = {
    use CoordinatorNumber::{
        Access, AccountUsage, Ancestries, Clock, CopyHistories, CopyPositions, Deduplication, DelayCounts, EpochFloor,
        Events, Fanouts, IncomingMoves, Jobs, KafkaConfigs, KafkaGroups, KeptOffsets, KeptTrims, Lineages, Links,
        MoveRecords, MoveStages, MqttSessions, Openings, Outbox, OutgoingMoves, Ownerships, Recalls, RemoteIndex,
        RocketMq, Schemas, Sites, SqlJobs, Sqs, Transactions,
    };
    [
        KafkaGroups,
        KafkaConfigs,
        RocketMq,
        MqttSessions,
        Access,
        Recalls,
        Outbox,
        Transactions,
        Jobs,
        AccountUsage,
        Schemas,
        SqlJobs,
        Sqs,
        Events,
        DelayCounts,
        Sites,
        CopyPositions,
        Lineages,
        Links,
        Fanouts,
        KeptTrims,
        KeptOffsets,
        Clock,
        CopyHistories,
        Openings,
        Ancestries,
        Deduplication,
        MoveRecords,
        MoveStages,
        OutgoingMoves,
        IncomingMoves,
        Ownerships,
        RemoteIndex,
        EpochFloor,
    ]
};

/// The first bytes of a coordinator's keys, or `None` if all its notes have one kind.
/// `newer.rs` forges the next kind, so that test fails until a new kind joins this list.
pub fn pair_kinds(coordinator: CoordinatorNumber) -> Option<&'static [u8]> {
    match coordinator {
        CoordinatorNumber::KafkaGroups => Some(&[1, 2, 3, 8, 9, 10, 16]),
        CoordinatorNumber::Transactions | CoordinatorNumber::Jobs | CoordinatorNumber::SqlJobs => Some(&[0, 1]),
        CoordinatorNumber::RocketMq => Some(&[1, 2, 3, 4, 5, 6]),
        CoordinatorNumber::MqttSessions => Some(&[1, 2, 3, 4, 5, 6, 7, 8]),
        CoordinatorNumber::Access => Some(&[0, 1, 2, 3, 8, 12]),
        CoordinatorNumber::Schemas | CoordinatorNumber::Lineages => Some(&[0, 1, 2, 3]),
        CoordinatorNumber::Sqs => Some(&[0, 1]),
        CoordinatorNumber::Deduplication => Some(&[1]),
        CoordinatorNumber::Sites => Some(&[128, 129]),
        CoordinatorNumber::AmqpTraces => Some(&[]),
        CoordinatorNumber::Outbox => Some(&[0, 1, 2]),
        CoordinatorNumber::Events => Some(&[0, 1, 2, 3, 4, 5]),
        CoordinatorNumber::KafkaConfigs
        | CoordinatorNumber::Recalls
        | CoordinatorNumber::CopyPositions
        | CoordinatorNumber::Links
        | CoordinatorNumber::DelayCounts
        | CoordinatorNumber::Fanouts
        | CoordinatorNumber::KeptTrims
        | CoordinatorNumber::KeptOffsets
        | CoordinatorNumber::Clock
        | CoordinatorNumber::CopyHistories
        | CoordinatorNumber::Openings
        | CoordinatorNumber::Ancestries
        | CoordinatorNumber::MoveRecords
        | CoordinatorNumber::MoveStages
        | CoordinatorNumber::OutgoingMoves
        | CoordinatorNumber::IncomingMoves
        | CoordinatorNumber::Ownerships
        | CoordinatorNumber::RemoteIndex
        | CoordinatorNumber::EpochFloor
        | CoordinatorNumber::AccountUsage => None,
    }
}

/// The kinds that the site should hold, and lacks.
pub fn missing(site: &Site) -> Vec<String> {
    let found = census(site);
    let is_excused = |kind: &str| UNRELEASED.contains(&kind) || RETIRED.contains(&kind) || FLEETING.contains(&kind);
    every_kind(site.mode).into_iter().filter(|kind| !found.contains(kind) && !is_excused(kind)).collect()
}

/// The bytes of an entry with a key and no value.
pub fn entry(kind: u8, object: u8, key: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; entry_bytes(key.len())];
    (bytes[0], bytes[4], bytes[8], bytes[16]) = (key.len() as u8, kind, object, key.len() as u8);
    bytes[ENTRY_HEADER_BYTES..][..key.len()].copy_from_slice(key);
    bytes
}

fn every_kind(mode: &str) -> Vec<String> {
    let mut kinds = Vec::new();
    for kind in 0..=u8::MAX {
        if !matches!(Entries::of(&entry(kind, 0, &[]).into()).next(), Some(Err(FormatError::Newer { .. }))) {
            kinds.push(format!("entry {kind}"));
        }
        if !matches!(Object::decode(&ObjectKey { kind, key: Vec::new() }, &[]), Err(FormatError::Newer { .. })) {
            kinds.push(format!("object {kind}"));
        }
    }
    for coordinator in COORDINATORS {
        for kind in pair_kinds(coordinator).unwrap_or(&[0]) {
            kinds.extend(["logged", "checkpointed"].map(|place| pair(place, coordinator as u8, &[*kind])));
        }
    }
    let files: &[&str] = match mode {
        "local" => &["data/identity", "data/master.key", "blocks in a lent slot"],
        "tiered" => &["data/tier", "stub", "bucket/identity", "bucket/master.key", "bucket/tier/claim/", "backup"],
        _ => &["data/cluster.id", "bucket/identity", "bucket/master.key", "bucket/name", "bucket/node/", "claim"],
    };
    let log: &[&str] = if mode == "bucket" { &["Open", "Frames", "Fence", "Release", "mark"] } else { &[] };
    let blobs = ["base checkpoint", "delta checkpoint", "shared runs", "term tables"];
    kinds.extend([files, log, &blobs].concat().into_iter().map(str::to_owned));
    kinds
}

fn pair(place: &str, which: u8, key: &[u8]) -> String {
    let coordinator = COORDINATORS.into_iter().find(|known| *known as u8 == which).expect("a listed coordinator");
    format!("{place} note {coordinator:?} {}", pair_kinds(coordinator).map_or(0, |_| key[0]))
}

#[derive(Default)]
struct Census {
    kinds: BTreeSet<String>,
    /// The last frame that a checkpoint of the shard covers.
    checkpointed: BTreeMap<ShardId, Lsn>,
    frames: Vec<(ShardId, Lsn, Bytes)>,
}

pub fn census(site: &Site) -> BTreeSet<String> {
    let mut census = Census::default();
    let (data, bucket) = site.contents();
    census.add_files("data", &data);
    census.add_files("bucket", &bucket);
    // An entry counts only if a start replays the entry.
    let tail = census.frames.iter().filter(|(shard, lsn, _)| Some(lsn) > census.checkpointed.get(shard));
    for (_, _, body) in tail {
        let mut at = 0;
        for entry in Entries::of(body) {
            census.kinds.insert(format!("entry {}", body[at + 4]));
            at += entry_bytes(u32::from_le_bytes(*body[at..].first_chunk().unwrap()) as usize);
            if let Entry::KvPair { which, pair: logged } = entry.unwrap() {
                census.kinds.extend(logged.value.map(|_| pair("logged", which, &logged.key)));
            }
        }
    }
    census.kinds
}

impl Census {
    fn add(&mut self, kind: &str, is_present: bool) {
        self.kinds.extend(is_present.then(|| kind.to_owned()));
    }

    fn add_files(&mut self, root: &str, files: &Files) {
        for (name, bytes) in files {
            let folders = name.match_indices('/').map(|(at, _)| &name[..=at]);
            self.kinds.extend(folders.chain([name.as_str()]).map(|path| format!("{root}/{path}")));
            self.add("stub", bytes.starts_with(b"PLTS"));
            self.add("claim", bytes.starts_with(b"PLCL"));
            self.add("backup", name.starts_with("tier/backup/") && decode_backup(bytes.clone().into()).is_some());
            if let Ok(FileHead { name, .. }) = FileHead::decode(bytes) {
                self.add_blob(name, bytes);
            } else if name.starts_with("wal/") {
                self.add_slot(bytes);
            } else if name.ends_with("/mark") {
                self.add("mark", true);
            } else if let Some(head) = Head::decode(bytes) {
                self.kinds.insert(format!("{:?}", head.kind));
                let bodies = head.frames(&bytes.clone().into()).unwrap();
                self.frames.extend((head.first.0..).zip(bodies).map(|(lsn, body)| (head.shard, Lsn(lsn), body)));
            }
        }
    }

    fn add_slot(&mut self, bytes: &[u8]) {
        let report = inspect_slot(bytes, None);
        let SlotPage::Header(header, _) = report.page else { return };
        for found in report.frames {
            if found.state == FrameState::Good && found.kind == Some(FrameKind::Data) {
                let body = &bytes[found.at as usize + frame::HEADER_BYTES..][..found.body_bytes as usize];
                self.frames.push((header.shard, found.lsn, Bytes::copy_from_slice(body)));
            }
        }
    }

    fn add_blob(&mut self, name: BlobName, bytes: &[u8]) {
        if name.kind == BlobKind::Segment {
            let trailer = Trailer::decode(&bytes[bytes.len() - HEAD_BYTES..], name, bytes.len() as u64).unwrap();
            let (at, len) = trailer.footer();
            let index = decode_footer(&trailer, &bytes[at as usize..][..len as usize], bytes.len() as u64).unwrap();
            self.add("blocks in a lent slot", !index.slots.is_empty());
            self.add("shared runs", index.runs.iter().any(|run| run.repeats().is_some()));
            self.add("term tables", !index.terms.is_empty());
            return;
        }
        let add_object = |ObjectKey { kind, key }, value: Option<Vec<u8>>| {
            self.add(&format!("object {kind}"), value.is_some());
            if kind == object::PAIR {
                self.add(&pair("checkpointed", key[0], &key[1..]), value.is_some());
            }
        };
        let state = checkpoint::decode(bytes, name, add_object).unwrap();
        self.add(if state.is_base { "base checkpoint" } else { "delta checkpoint" }, true);
        let covered = self.checkpointed.entry(name.shard).or_insert(state.lsn);
        *covered = state.lsn.max(*covered);
    }
}
