// SPDX-License-Identifier: Apache-2.0
//! This build refuses a newer format by name, and changes nothing. `docs/internals/recovery.md` has the table.
//!
//! Each case forges one newer part into a fixture, with valid checksums. The part lies in the last shard, so a start
//! that recovered shard after shard would already have changed the first shard.

use super::fixture::{Files, Site, releases, write_files};
use super::kinds::{COORDINATORS, entry, pair_kinds};
use crate::support::process::until;
use crate::support::s3::memory::MemoryBucket;
use bytes::Bytes;
use kernel::format::v1::checkpoint::{self, ObjectKey};
use kernel::format::v1::head::FileHead;
use kernel::format::v1::object;
use model::crc::{crc32c, crc32c_of};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;
use storage::bucket::objects::Head;
use storage::local::wal::frame::{self, FrameHeader, FrameKind, FrameLocation};
use storage::local::wal::offline::{FrameState, inspect_slot};
use storage::local::wal::slot::SlotPage;

const PAIR_ENTRY: u8 = 32;
const UNKNOWN: u8 = 99;

type Forge = Box<dyn Fn(&mut Files)>;
/// The words that name the newer part, and the forgery.
type Case = (String, Forge);

#[test]
fn every_command_refuses_a_newer_directory() {
    for mode in ["local", "tiered"] {
        let mut cases = vec![
            case("log format 99", |files| set_format(newest_slot(files), 4, 124)),
            case("frame format 99", |files| append_frame(files, UNKNOWN, &[])),
            case("entry kind 99", |files| append_frame(files, 1, &entry(UNKNOWN, 0, &[]))),
        ];
        cases.extend(identity_cases().into_iter().chain(blob_cases("seg/01/", "ckpt/01/")));
        if mode == "local" {
            cases.extend(pair_cases());
        }
        for (words, forge) in cases {
            let site = Site::unpack(&releases()[0], mode);
            let (mut data, bucket) = site.contents();
            let original = data.clone();
            forge(&mut data);
            let forged = data.iter().filter(|(name, bytes)| original[*name] != **bytes);
            write_files(&site.dir.data(), &forged.map(|(name, bytes)| (name.clone(), bytes.clone())).collect());
            let before = (data, bucket);
            let target = site.dir.path().join("salvaged");
            for command in [site.serve(0), site.fsck(), site.salvage(&target)] {
                assert_refuses(&site, command, &words);
            }
            assert_same(&site.contents(), &before, &words);
            assert!(!target.join("identity").exists(), "{words}");
        }
    }
}

#[test]
fn every_command_refuses_a_bucket_with_a_newer_identity() {
    for (words, forge) in identity_cases() {
        let site = with_forged_bucket("bucket", &forge);
        let before = site.contents();
        for command in [site.serve(0), site.fsck()] {
            assert_refuses(&site, command, &words);
            assert_same(&site.contents(), &before, &words);
        }

        let site = with_forged_bucket("tiered", &forge);
        let before = site.contents();
        let target = site.dir.path().join("restored");
        assert_refuses(&site, site.restore(&target), &words);
        assert_same(&site.contents(), &before, &words);
        assert!(!target.exists(), "{words}");
        // A tiered start needs no bucket, so the node has recovered its own directory when the bucket answers.
        assert_refuses(&site, site.serve(0), "the object identity is damaged, or a newer version wrote it");
        assert!(site.bucket.objects() == before.1, "{words}");
    }
}

#[test]
fn a_restore_refuses_a_newer_backup() {
    let mut cases = Vec::from(blob_cases("0001/seg/", "0001/ckpt/"));
    for folder in ["tier/claim/", "tier/backup/"] {
        cases.push(case(folder, move |objects| {
            for (_, object) in objects.iter_mut().filter(|(key, _)| key.starts_with(folder)) {
                let crc_at = object.len() - 4;
                set_format(object, 3, crc_at);
            }
        }));
    }
    for (words, forge) in cases {
        let site = with_forged_bucket("tiered", &forge);
        let before = site.contents();
        assert_refuses(&site, site.restore(&site.dir.path().join("restored")), &words);
        assert_same(&site.contents(), &before, &words);
    }
}

/// A node reads a shard only after claiming the shard. The node then adds claims and markers, and no more.
#[test]
fn a_cluster_leaves_a_shard_with_newer_objects_closed_and_intact() {
    let mut cases = vec![
        case("format 99", |objects| set_format(last(objects, "0001/claim/"), 4, 60)),
        case("format 99", |objects| set_format(last(objects, "0001/wal/"), 4, 60)),
        case("entry kind 99", |objects| extend_log(objects, &entry(UNKNOWN, 0, &[]))),
        case("kind 99 of coordinator 130", |objects| extend_log(objects, &entry(PAIR_ENTRY, 130, &[UNKNOWN]))),
    ];
    cases.extend(blob_cases("0001/seg/", "0001/ckpt/"));
    for (words, forge) in cases {
        let site = with_forged_bucket("bucket", &forge);
        let before = site.contents();
        assert_refuses(&site, site.fsck(), &words);
        assert_same(&site.contents(), &before, &words);

        let log = site.dir.path().join("log");
        let mut child = KilledOnDrop(
            site.serve(0).stdout(std::process::Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap(),
        );
        until(|| fs::read_to_string(&log).unwrap().contains("cannot open the shard"));
        assert!(child.0.try_wait().unwrap().is_none(), "the node goes on with its other shards");
        drop(child);
        assert_names(&fs::read_to_string(&log).unwrap(), &words);
        let mut after = site.bucket.objects();
        let is_data = |key: &String| key.starts_with("0001/") && !key.ends_with("/mark");
        for (key, object) in before.1.iter().filter(|(key, _)| is_data(key)) {
            assert!(after.remove(key).as_ref() == Some(object), "{words}: {key} has changed");
        }
        for (key, object) in after.iter().filter(|(key, _)| is_data(key)) {
            assert_eq!(object.len(), 64, "{words}: the new object {key} is neither a claim nor a marker");
        }
    }
}

fn case(words: &str, forge: impl Fn(&mut Files) + 'static) -> Case {
    (words.to_owned(), Box::new(forge))
}

fn identity_cases() -> [Case; 2] {
    [
        case("identity format 99", |files| set_format(last(files, "identity"), 4, 60)),
        case("feature bit 24", |files| set_format(last(files, "identity"), 11, 60)),
    ]
}

fn blob_cases(segments: &'static str, checkpoints: &'static str) -> [Case; 3] {
    [
        case("format version 99", move |files| set_blob_version(last(files, segments))),
        case("format version 99", move |files| set_blob_version(last(files, checkpoints))),
        case("object kind 99", move |files| add_object(last(files, checkpoints), UNKNOWN, &[])),
    ]
}

/// An unknown coordinator, and the next kind of note of each known coordinator.
fn pair_cases() -> Vec<Case> {
    let logged =
        |words: &str, which, kind| case(words, move |files| append_frame(files, 1, &entry(PAIR_ENTRY, which, &[kind])));
    let checkpointed =
        |words, key: [u8; 2]| case(words, move |files| add_object(last(files, "ckpt/01/"), object::PAIR, &key));
    let mut cases = vec![
        logged("coordinator 99", UNKNOWN, 0),
        checkpointed("coordinator 99", [UNKNOWN, 0]),
        checkpointed("kind 99 of coordinator 128", [128, UNKNOWN]),
    ];
    for coordinator in COORDINATORS {
        let which = coordinator as u8;
        let next = pair_kinds(coordinator).and_then(<[u8]>::last).map(|kind| kind + 1);
        cases.extend(next.map(|kind| logged(&format!("kind {kind} of coordinator {which}"), which, kind)));
    }
    cases
}

fn with_forged_bucket(mode: &'static str, forge: &Forge) -> Site {
    let site = Site::unpack(&releases()[0], mode);
    let mut objects = site.bucket.objects();
    forge(&mut objects);
    Site { bucket: MemoryBucket::with(objects), ..site }
}

struct KilledOnDrop(std::process::Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn assert_refuses(site: &Site, mut command: Command, words: &str) {
    let path = site.dir.path().join("log");
    let log = File::create(&path).unwrap();
    let mut child = KilledOnDrop(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    until(|| child.0.try_wait().unwrap().is_some());
    let text = format!("{command:?}\n{}", fs::read_to_string(path).unwrap());
    assert!(!child.0.wait().unwrap().success(), "{words}: {text}");
    assert_names(&text, words);
}

#[track_caller]
fn assert_names(text: &str, words: &str) {
    assert!(text.contains("newer version") && text.contains(words), "{words}: {text}");
}

#[track_caller]
fn assert_same(after: &(Files, Files), before: &(Files, Files), words: &str) {
    for (after, before) in [(&after.0, &before.0), (&after.1, &before.1)] {
        let changed = after.keys().chain(before.keys()).find(|name| after.get(*name) != before.get(*name));
        assert_eq!(changed, None, "{words}: a refusal has changed a file");
    }
}

/// The file with the highest name under `prefix`.
fn last<'a>(files: &'a mut Files, prefix: &str) -> &'a mut Vec<u8> {
    files.iter_mut().rfind(|(name, _)| name.starts_with(prefix)).expect(prefix).1
}

/// Sets one byte of a header to [`UNKNOWN`], and renews the header's checksum.
fn set_format(header: &mut [u8], at: usize, crc_at: usize) {
    header[at] = UNKNOWN;
    let crc = crc32c(&header[..crc_at]);
    header[crc_at..crc_at + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Changes the head and the trailer of a checkpoint, a segment or a stub.
fn set_blob_version(file: &mut [u8]) {
    for at in [if file.starts_with(b"PLTS") { 24 } else { 0 }, file.len() - 64] {
        set_format(&mut file[at..], 8, 60);
    }
}

fn add_object(file: &mut Vec<u8>, kind: u8, key: &[u8]) {
    let mut objects = BTreeMap::from([(ObjectKey { kind, key: key.to_vec() }, Some(Vec::new()))]);
    let name = FileHead::decode(file).unwrap().name;
    let state = checkpoint::decode(file, name, |key, value| drop(objects.insert(key, value))).unwrap();
    *file = checkpoint::encode(&state, objects.iter().map(|(key, value)| (key, value.as_deref()))).concat();
}

fn newest_slot(files: &mut Files) -> &mut Vec<u8> {
    let slots = files.iter_mut().filter(|(name, _)| name.starts_with("wal/01/")).map(|(_, slot)| slot);
    let life = |slot: &&mut Vec<u8>| match storage::local::wal::slot::decode(&slot[..frame::PAGE as usize]) {
        SlotPage::Header(header, _) => Some((header.life.epoch, header.life.turn)),
        _ => None,
    };
    slots.max_by_key(life).unwrap()
}

fn append_frame(files: &mut Files, format: u8, body: &[u8]) {
    let bytes = newest_slot(files);
    let report = inspect_slot(bytes, None);
    let SlotPage::Header(slot, _) = report.page else { panic!("the slot has no header") };
    let previous = report.frames.iter().rfind(|frame| frame.state == FrameState::Good).unwrap();
    let at = previous.at + previous.bytes;
    let header = FrameHeader {
        kind: FrameKind::Data,
        shard: slot.shard,
        body_bytes: body.len() as u32,
        life: slot.life,
        lsn: previous.lsn.next(),
        durable: previous.lsn,
        previous_crc: u32::from_le_bytes(*bytes[previous.at as usize + 60..].first_chunk().unwrap()),
    };
    let (mut head, _) =
        frame::encode(&header, FrameLocation { cluster_id: &slot.cluster_id, slot: slot.slot, at }, body);
    head[4] = format;
    let crc = crc32c_of([&slot.cluster_id[..], &slot.slot.to_le_bytes(), &at.to_le_bytes(), &head[..60], body]);
    let frame = [&head[..60], &crc.to_le_bytes(), body].concat();
    bytes[at as usize..][..frame.len()].copy_from_slice(&frame);
}

/// Adds a frame to the last log object.
fn extend_log(objects: &mut Files, body: &[u8]) {
    let object = last(objects, "0001/wal/");
    let mut head = Head::decode(object).unwrap();
    let mut frames = head.frames(&object.clone().into()).unwrap();
    frames.push(Bytes::copy_from_slice(body));
    *object = head.enclose(&frames).concat();
}
