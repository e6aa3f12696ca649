// SPDX-License-Identifier: Apache-2.0
//! Searches by key and message id, through spills, merges, compaction, restarts and damage.

use super::client::{ask, ask_as, declare, publish, spill};
use super::system::{System, ctx};
use crate::api::command::{Compaction, Isolation, Locate, LocateBy, Origin, Read, TopicSettings, Trim};
use crate::api::find::{Find, FindError, Found, ID_HEADER, KEYS_HEADER, TermKind};
use crate::catalog::Placement;
use crate::format::v1::segment::{SegmentIndex, salvage_index};
use crate::{Command, Ctx, Reply};
use bytes::Bytes;
use model::batch::{self, NewRecord, build};
use model::compression::Compression;
use model::storage::BlobKind;
use model::{NamespaceId, Offset};
use std::ops::Range;

const EPOCH_MS: i64 = 1_700_000_000_000;

fn with_topic(is_indexed: bool, compaction: Option<Compaction>) -> (System, Placement) {
    let mut system = System::new(1, 1 << 24);
    let places = declare(&mut system, "topic", 1, TopicSettings { is_indexed, compaction, ..TopicSettings::default() });
    (system, places[0])
}

/// Record `n` has the id `n`, the key `k(n % 100)`, and the further keys `all` and `w(n % 7)`.
fn write(system: &mut System, to: Placement, numbers: Range<u64>, batch_records: usize, value_bytes: usize) {
    let record = |n: u64| NewRecord {
        timestamp_ms: EPOCH_MS + n as i64,
        key: Some(format!("k{}", n % 100).into()),
        value: Some(vec![7; value_bytes].into()),
        headers: vec![
            (ID_HEADER.into(), Some(n.to_string().into())),
            (KEYS_HEADER.into(), Some(format!("all w{}", n % 7).into())),
        ],
    };
    for (at, records) in numbers.map(record).collect::<Vec<_>>().chunks(batch_records).enumerate() {
        let batch = build(records, if at % 5 < 2 { Origin::of_head(9) } else { Origin::VERBATIM }.numbering());
        publish(system, to, if at % 5 == 4 { batch::compressed(&batch, Compression::Lz4).unwrap() } else { batch });
    }
}

fn query(place: Placement, kind: TermKind, term: &str) -> Find {
    let partition = place.partition;
    let term = term.to_owned().into();
    Find { partition, kind, term, times_ms: 0..=i64::MAX, before: None, records_max: 37, bytes_max: u32::MAX }
}

fn find(system: &mut System, find: &Find) -> Result<Found, FindError> {
    let Reply::Found(found) = ask(system, model::ShardId::META, Command::Find(Box::new(find.clone()))) else {
        panic!()
    };
    found
}

/// Follows `resume` to the end, and returns the offsets in ascending order.
fn offsets(system: &mut System, mut query: Find) -> Vec<u64> {
    let mut all = Vec::new();
    loop {
        let found = find(system, &query).unwrap();
        assert!(found.records.len() <= query.records_max as usize);
        all.extend(found.records.iter().map(|record| record.offset.0));
        query.before = found.resume;
        if query.before.is_none() {
            return all.into_iter().rev().collect();
        }
    }
}

fn assert_finds_exactly(system: &mut System, place: Placement, stored: Range<u64>) {
    let those = |keeps: &dyn Fn(u64) -> bool| stored.clone().filter(|n| keeps(*n)).collect::<Vec<_>>();
    for id in (0..stored.end + 40).step_by(39) {
        assert_eq!(offsets(system, query(place, TermKind::Id, &id.to_string())), those(&|n| n == id));
    }
    assert_eq!(offsets(system, query(place, TermKind::Key, "k42")), those(&|n| n % 100 == 42));
    assert_eq!(offsets(system, query(place, TermKind::Key, "w3")), those(&|n| n % 7 == 3));
    assert_eq!(offsets(system, query(place, TermKind::Id, "w3")), those(&|_| false));
    let timed = Find { times_ms: EPOCH_MS + 90..=EPOCH_MS + 310, ..query(place, TermKind::Key, "all") };
    assert_eq!(offsets(system, timed), those(&|n| (90..=310).contains(&n)));
}

fn indexes(system: &System) -> Vec<SegmentIndex> {
    let segments = system.members[0].shard.journal().segments();
    segments.referred().into_iter().map(|number| segments.index(number).unwrap().clone()).collect()
}

/// The bytes that a search for a missing id reads from disk.
fn cost_of_a_miss(system: &mut System, place: Placement) -> u64 {
    // A start empties the block cache.
    system.crash(0);
    let before = system.members[0].shard.stats().cold_read_bytes;
    assert_eq!(find(system, &query(place, TermKind::Id, "missing")), Ok(Found::default()));
    system.members[0].shard.stats().cold_read_bytes - before
}

#[test]
fn every_record_is_found_through_spills_merges_trims_and_restarts() {
    for is_indexed in [true, false] {
        let (mut system, place) = with_topic(is_indexed, None);
        for round in 0..12 {
            spill(&mut system);
            write(&mut system, place, round * 80..(round + 1) * 80, 4, 600);
        }
        assert_finds_exactly(&mut system, place, 0..960);
        ask(&mut system, place.shard, Command::Trim(Trim { partition: place.partition, before: Some(Offset(101)) }));
        system.advance(60_000);
        let written = indexes(&system);
        system.crash(0);
        assert_eq!(indexes(&system), written);
        assert!(written.len() < 10, "segments were merged");
        assert!(written.iter().all(|index| index.terms.is_empty() != is_indexed));
        assert_finds_exactly(&mut system, place, 101..960);
        assert_eq!(cost_of_a_miss(&mut system, place) < 2_000, is_indexed);
    }
}

#[test]
fn compaction_keeps_the_index_of_the_surviving_records() {
    let (mut system, place) = with_topic(true, Some(Compaction::default()));
    write(&mut system, place, 0..350, 9, 100);
    spill(&mut system);
    system.advance(60_000);
    system.crash(0);
    assert_finds_exactly(&mut system, place, 250..350);
    assert!(cost_of_a_miss(&mut system, place) < 500);
}

#[test]
fn batches_in_lent_slots_and_with_too_many_terms_are_found() {
    let (mut system, place) = with_topic(true, None);
    system.members[0].wal.frames_a_slot = 1;
    write(&mut system, place, 0..600, 600, 200);
    write(&mut system, place, 600..1_500, 300, 300);
    spill(&mut system);
    system.crash(0);
    let index = indexes(&system).remove(0);
    assert!(!index.slots.is_empty() && !index.terms[0].covers(0) && index.terms[1].covers(1));
    assert_finds_exactly(&mut system, place, 0..1_500);
}

#[test]
fn a_damaged_index_costs_a_scan_and_a_damaged_block_is_an_error() {
    let (mut system, place) = with_topic(true, None);
    write(&mut system, place, 0..400, 10, 600);
    spill(&mut system);
    let index = indexes(&system).remove(0);
    let damage = |system: &mut System, pos: u64| {
        let mut files = system.members[0].blobs.files.iter_mut();
        files.find(|(name, _)| name.kind == BlobKind::Segment).unwrap().1[pos as usize] ^= 1;
    };
    index.terms[0].pages().for_each(|page| damage(&mut system, page.pos()));
    assert_finds_exactly(&mut system, place, 0..400);
    damage(&mut system, index.blocks[0].pos());
    assert_eq!(find(&mut system, &query(place, TermKind::Id, "0")), Err(FindError::Storage));
}

#[test]
fn salvage_walks_past_term_tables() {
    let (mut system, place) = with_topic(true, None);
    write(&mut system, place, 0..400, 10, 600);
    spill(&mut system);
    let index = indexes(&system).remove(0);
    let (name, file) =
        system.members[0].blobs.files.iter_mut().find(|(name, _)| name.kind == BlobKind::Segment).unwrap();
    let block_row = file.windows(4).rposition(|bytes| bytes == index.blocks[0].crc.to_le_bytes()).unwrap();
    file[block_row] ^= 0xff;
    let mut read = |_, at: u64, bytes: u64| file.get(at as usize..(at + bytes) as usize).map(Bytes::copy_from_slice);
    let (salvaged, is_cut) = salvage_index(*name, index.file_bytes, &mut read).unwrap();
    assert_eq!((index.terms.len(), salvaged.runs[0].last_offset, is_cut), (2, Offset(399), false));
}

#[test]
fn a_search_needs_the_right_to_read_the_topic() {
    let (mut system, place) = with_topic(true, None);
    let unauthenticated = Ctx { namespace: NamespaceId(7), ..ctx(2) };
    let command = Command::Find(Box::new(query(place, TermKind::Id, "0")));
    assert_eq!(ask_as(&mut system, &unauthenticated, place.shard, command), Reply::Found(Err(FindError::Denied)));
}

#[test]
fn a_client_that_leaves_while_its_time_searches_wait_for_the_disk_frees_their_slots() {
    let (mut system, place) = with_topic(false, None);
    write(&mut system, place, 0..10, 1, 10);
    spill(&mut system);
    let partition = place.partition;
    let isolation = Isolation::High;
    let read = || Read { partition, from: Offset(0), bytes_max: 1, isolation, leader_epoch: None, watch: None };
    let search = || Locate { partition, by: LocateBy::Timestamp(EPOCH_MS + 5), isolation, leader_epoch: None };
    system.hold_blobs = true;
    (1..100).for_each(|request_id| system.submit(place.shard, 2, request_id, Command::Read(read())));
    (100..200).for_each(|request_id| system.submit(place.shard, 2, request_id, Command::Locate(search())));
    system.submit(place.shard, 2, 200, Command::Gone);
    system.hold_blobs = false;
    let located = ask(&mut system, place.shard, Command::Locate(search()));
    assert!(matches!(located, Reply::Located(Ok(located)) if located.offset == Some(Offset(5))));
}
