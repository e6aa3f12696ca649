// SPDX-License-Identifier: Apache-2.0
//! Every kind of stored thing, missing or damaged, under a running node and at a start, with its way forward.
//!
//! The victims come from the files and objects that a node really leaves, so a new kind fails here until it has a row.
//! Each cell checks three rules:
//! 1. A start serves every record, closes exactly the records of a segment, or refuses and names the place.
//! 2. A running node replaces everything but a segment, so the next start needs no operator.
//! 3. One command accepts the loss, and lists every record that is gone.

use super::site::{Gaps, Mode, RECORD_COUNT, Site, gaps, holds, value};
use crate::polylog::golden::fixture::{Files, read_files};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, until};
use model::storage::BlobKind;
use std::collections::BTreeSet;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use storage::bucket::names::{self, Name};
use storage::bucket::objects::HEAD_BYTES;
use storage::tiered::formats;

/// Cells mostly wait for leases and heartbeats.
const CELLS_AT_ONCE: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Identity,
    MasterKey,
    KeyPrint,
    ClusterName,
    Heartbeat,
    Claim,
    Marker,
    /// A log object with frames, or a WAL slot with records.
    Log,
    Mark,
    Checkpoint,
    Segment,
    TierClaim,
    Backup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    Directory,
    Bucket,
}

#[derive(Clone, Copy, Debug)]
pub struct Cell {
    pub mode: Mode,
    pub place: Medium,
    pub kind: Kind,
    /// The victim is the newest of its kind, or else the oldest.
    pub is_newest: bool,
    /// The victim is deleted, or else all of its bytes change.
    pub is_missing: bool,
    pub is_running: bool,
}

/// `None` for things that hold no data.
fn kind_of(place: Medium, name: &str, bytes: &[u8]) -> Option<Kind> {
    let folder = name.split('/').next().unwrap();
    Some(match (place, names::parse(name)) {
        (Medium::Bucket, Some(Name::Node(_))) => Kind::Heartbeat,
        (Medium::Bucket, Some(Name::Claim { .. })) => Kind::Claim,
        (Medium::Bucket, Some(Name::Wal { .. })) if bytes.len() == HEAD_BYTES => Kind::Marker,
        (Medium::Bucket, Some(Name::Wal { .. })) => Kind::Log,
        (Medium::Bucket, Some(Name::Blob(blob))) => match blob.kind {
            BlobKind::Segment => Kind::Segment,
            BlobKind::Checkpoint => Kind::Checkpoint,
            BlobKind::Scratch | BlobKind::Slot => panic!("{name} is in the bucket"),
        },
        (Medium::Bucket, None) => match name {
            names::IDENTITY => Kind::Identity,
            names::MASTER_KEY => Kind::MasterKey,
            names::KEY_PRINT => Kind::KeyPrint,
            names::CLUSTER_NAME => Kind::ClusterName,
            "0000/mark" => Kind::Mark,
            _ if name.starts_with(formats::CLAIMS) => Kind::TierClaim,
            _ if name.starts_with(formats::BACKUPS) => Kind::Backup,
            _ if name == formats::PULSE || folder == "probe" => return None,
            _ => panic!("the table has no row for the object {name}"),
        },
        (Medium::Directory, _) => match folder {
            _ if name.ends_with(".tmp") => return None,
            "identity" => Kind::Identity,
            "master.key" => Kind::MasterKey,
            // A start writes the file again.
            "master.fingerprint" => return None,
            "tier" => Kind::TierClaim,
            "seg" => Kind::Segment,
            "ckpt" => Kind::Checkpoint,
            "wal" if holds(bytes, &value(RECORD_COUNT - 1)) => Kind::Log,
            "wal" | "lock" | "history" | "operator.token" | "reserve" | "tier.spare" | "tier.complete" => return None,
            _ => panic!("the table has no row for the file {name}"),
        },
    })
}

fn stored(site: &Site, place: Medium) -> Files {
    if place == Medium::Bucket { site.bucket.objects() } else { read_files(&site.dir.data()) }
}

/// The names of one kind, oldest first.
fn names_of(site: &Site, place: Medium, kind: Kind) -> Vec<String> {
    let all = stored(site, place).into_iter();
    all.filter(|(name, bytes)| kind_of(place, name, bytes) == Some(kind)).map(|(name, _)| name).collect()
}

pub fn all_cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    let directory = Medium::Directory;
    let bucket = Medium::Bucket;
    for (mode, place) in
        [(Mode::Local, directory), (Mode::Tiered, directory), (Mode::Tiered, bucket), (Mode::Bucket, bucket)]
    {
        let site = Site::filled(mode);
        let kinds: BTreeSet<Kind> =
            stored(&site, place).iter().filter_map(|(name, bytes)| kind_of(place, name, bytes)).collect();
        for kind in kinds {
            let ends: &[bool] = if names_of(&site, place, kind).len() > 1 { &[true, false] } else { &[true] };
            for (&is_newest, outcome) in ends.iter().flat_map(|end| (0..4).map(move |outcome| (end, outcome))) {
                let cell =
                    Cell { mode, place, kind, is_newest, is_missing: outcome & 1 == 0, is_running: outcome & 2 != 0 };
                // A node stops when its identity vanishes, and rereads none of these files while it runs.
                let is_blob = matches!(kind, Kind::Segment | Kind::Checkpoint);
                if !cell.is_running || place == bucket || is_blob {
                    cells.push(cell);
                }
            }
        }
    }
    cells
}

/// Runs all cells, and then names every cell that failed.
pub fn run(cells: Vec<Cell>) {
    let cell_count = cells.len();
    let line = Mutex::new(cells.into_iter());
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CELLS_AT_ONCE {
            scope.spawn(|| {
                while let Some(cell) = { line.lock().unwrap().next() } {
                    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| cell.check())) {
                        let why = panic.downcast_ref::<String>().map_or("see above", String::as_str);
                        failed.lock().unwrap().push(format!("{cell:?}: {why}"));
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{} of {cell_count} cells fail:\n{}", failed.len(), failed.join("\n"));
}

impl Cell {
    fn check(self) {
        let site = Site::filled(self.mode);
        if (self.place, self.kind) == (Medium::Directory, Kind::Log) {
            // Only a clean stop records the end of a local WAL outside that WAL.
            assert_eq!(site.start(&[]).unwrap().terminate(), 0);
        }
        let victim = if self.is_running { self.harm_a_running_node(&site) } else { self.harm(&site) };
        let needs_operator = self.check_start(&site.copy(), &victim);
        assert!(!needs_operator || !self.is_running || self.is_first_claim(), "the node did not replace {victim}");
        match (self.mode, self.place) {
            (Mode::Bucket, _) => self.check_salvage_in_place(&site),
            (_, Medium::Bucket) => {
                [true, false].into_iter().for_each(|is_detached| self.check_restore(&site, is_detached))
            }
            (_, Medium::Directory) => {
                let report = site.tool("salvage data --out saved");
                self.check_loss(&Site { mode: Mode::Local, ..site }, "saved", &report);
            }
        }
    }

    /// The first claim stands for all objects that a lifecycle rule deletes, so its owner must not go on.
    fn is_first_claim(self) -> bool {
        (self.mode, self.kind, self.is_newest) == (Mode::Bucket, Kind::Claim, false)
    }

    /// The records of the victim, if the victim is a segment.
    fn own_records(self) -> BTreeSet<i64> {
        match (self.kind, self.is_newest) {
            (Kind::Segment, true) => BTreeSet::from([2, 3]),
            (Kind::Segment, false) => BTreeSet::from([0, 1]),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the victim's name.
    fn harm(self, site: &Site) -> String {
        let change = |bytes: &mut Vec<u8>| bytes.iter_mut().for_each(|byte| *byte ^= 0x55);
        let pick = |all: &Files| {
            let mut of_kind = all.iter().filter(|(name, bytes)| kind_of(self.place, name, bytes) == Some(self.kind));
            if self.is_newest { of_kind.next_back() } else { of_kind.next() }.unwrap().0.clone()
        };
        if self.place == Medium::Bucket {
            return site.bucket.change(|objects| {
                let victim = pick(objects);
                if self.is_missing {
                    drop(objects.remove(&victim))
                } else {
                    change(objects.get_mut(&victim).unwrap())
                }
                victim
            });
        }
        let mut files = stored(site, self.place);
        let victim = pick(&files);
        let path = site.dir.data().join(&victim);
        let bytes = files.get_mut(&victim).unwrap();
        change(bytes);
        if self.is_missing { fs::remove_file(path) } else { fs::write(path, bytes) }.unwrap();
        victim
    }

    fn harm_a_running_node(self, site: &Site) -> String {
        let mut node = site.start(&[]).unwrap();
        assert_eq!(gaps(&node, "t"), Gaps::default());
        if self.mode == Mode::Tiered {
            // The node has then seen the intact bucket.
            let backups = names_of(site, Medium::Bucket, Kind::TierClaim);
            until(|| names_of(site, Medium::Bucket, Kind::TierClaim).iter().all(|claim| !backups.contains(claim)));
        }
        let victim = self.harm(site);
        let holds_the_only_copy = (self.mode, self.place) != (Mode::Tiered, Medium::Bucket);
        if self.is_missing && self.kind == Kind::Segment && holds_the_only_copy {
            until(|| node.get("/readyz").1.contains("1 damaged segment"));
            assert_eq!(node.stat("polylog_damaged_segments"), 1);
            assert!(site.log("data").contains(victim.rsplit('/').next().unwrap()));
        } else if self.is_missing
            && matches!(self.kind, Kind::Checkpoint | Kind::Segment | Kind::MasterKey | Kind::Identity)
        {
            until(|| node.stat("polylog_mended_objects_total") > 0);
        }
        assert_eq!(node.terminate(), 0, "{}", site.log("data"));
        victim
    }

    /// Returns whether the node refused.
    fn check_start(self, site: &Site, victim: &str) -> bool {
        let node = match site.start(&[]) {
            Ok(node) => node,
            Err(log) => {
                let names_it = match self.kind {
                    Kind::Segment => false,
                    // Nothing remembers the name of a missing checkpoint, or the slot of a missing frame.
                    Kind::Checkpoint => log.contains(victim) || log.contains("wal/") || log.contains("ckpt/"),
                    Kind::Log | Kind::Marker => log.contains("wal/"),
                    Kind::TierClaim => log.contains(victim) || log.contains("--take-back"),
                    _ => log.contains(victim),
                };
                assert!(names_it, "the refusal does not explain {victim}: {log}");
                return true;
            }
        };
        let is_closed = self.kind == Kind::Segment && (self.mode, self.place) != (Mode::Tiered, Medium::Bucket);
        let closed = if is_closed { self.own_records() } else { BTreeSet::new() };
        assert_eq!(gaps(&node, "t"), Gaps { closed, absent: BTreeSet::new() }, "{victim}");
        if is_closed {
            until(|| node.get("/readyz").1.starts_with("degraded: 1 damaged segment"));
        }
        assert_eq!(Client::connect(node.kafka).produce("t", &[b"next"]), RECORD_COUNT);
        false
    }

    fn check_salvage_in_place(self, site: &Site) {
        let before = site.bucket.objects();
        let (fsck_code, found) = site.tool("fsck URL");
        let (plan_code, plan) = site.tool("salvage URL");
        assert!(site.bucket.objects() == before, "a check has changed the bucket");
        let report = site.tool("salvage URL --accept-loss");
        // Only the repair also saves records from the log objects that await deletion.
        assert!(plan_code == report.0 && lost(&plan).is_superset(&lost(&report.1)), "{plan}\n{}", report.1);
        assert!(fsck_code == plan_code || fsck_code == 1, "{found}\n{plan}");
        let (code, text) = site.tool("fsck URL");
        // A damaged checkpoint stays in the bucket until the next owner has written a checkpoint.
        let has_leftover = self.kind == Kind::Checkpoint && !self.is_missing && text.contains("1 place damaged");
        assert!(code == 0 || report.0 == 0 || has_leftover, "{}\n{text}", report.1);
        self.check_loss(site, "data", &report);
    }

    fn check_restore(self, site: &Site, is_detached: bool) {
        let site = site.copy();
        let flag = if is_detached { " --detach" } else { "" };
        let mut report = site.tool(&format!("restore URL --data-dir new{flag}"));
        if report.0 != 0 {
            let is_unseen = !self.is_missing && self.kind == Kind::Segment;
            assert!(report.1.contains("--accept-loss") && (!self.is_running || is_unseen), "{}", report.1);
            _ = fs::remove_dir_all(site.dir.path().join("new"));
            report = site.tool(&format!("restore URL --data-dir new --accept-loss{flag}"));
        }
        if (self.kind, self.is_missing) == (Kind::Claim, false) {
            let claims = names_of(&site, Medium::Bucket, Kind::Claim);
            site.bucket
                .change(|objects| objects.retain(|key, claim| !claims.contains(key) || claim.starts_with(b"PLCL")));
        }
        let mode = if is_detached { Mode::Local } else { Mode::Tiered };
        self.check_loss(&Site { mode, ..site }, "new", &report);
    }

    /// Starts a node on the result of a tool, and compares its records with the tool's report.
    fn check_loss(self, site: &Site, name: &str, (code, text): &(i32, String)) {
        assert!(matches!(code, 0 | 1), "{text}");
        let node = site.start_in(name, &[]).unwrap_or_else(|log| panic!("{text}\n{log}"));
        let saved_as = text.split([' ', ';']).rfind(|word| word.starts_with("salvaged-partition-"));
        // The topic is younger than the queue, so its partition comes last.
        let topic = saved_as.unwrap_or("t");
        let Gaps { closed, absent } = gaps(&node, topic);
        assert!(closed.is_empty() && absent.is_superset(&lost(text)), "{closed:?} {absent:?}\n{text}");
        match self.kind {
            Kind::Segment => {
                assert!(absent == lost(text) && absent.is_subset(&self.own_records()), "{absent:?}\n{text}");
                check_queue(&node, text);
            }
            // The offsets at the end of a lost log are unknown, but the segments keep their records.
            Kind::Log | Kind::Backup | Kind::Checkpoint => {
                assert!(
                    absent.iter().all(|offset| *offset >= 4) && (absent.is_empty() || *code == 1),
                    "{absent:?}\n{text}"
                );
            }
            _ => assert!(absent.is_empty(), "{absent:?}\n{text}"),
        }
        assert!(Client::connect(node.kafka).produce(topic, &[b"next"]) >= 4);
    }
}

/// The queue's only message is there, unless the report lists that message.
fn check_queue(node: &Node, report: &str) {
    let message = AmqpClient::connect(node.amqp()).get("q");
    assert_eq!(message.is_none(), report.contains("lost: queue q offsets 0..1"), "{report}");
}

/// The offsets of the topic that a report lists as lost.
fn lost(report: &str) -> BTreeSet<i64> {
    let range = |line: &str| {
        let (from, to) = line.strip_prefix("lost: t/0 offsets ")?.split(' ').next()?.split_once("..")?;
        Some(from.parse().unwrap()..to.parse().unwrap())
    };
    report.lines().filter_map(range).flatten().collect()
}
