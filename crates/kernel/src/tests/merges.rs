// SPDX-License-Identifier: Apache-2.0
//! Tests that interrupt a merge at every step.

use super::system::{System, ctx};
use crate::api::command::{Command, DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings, Trim};
use crate::format::v1::segment::{BlockLocation, SegmentWriter};
use crate::journal::spill::merge::SOURCES_MAX;
use crate::log::read::Walk;
use bytes::Bytes;
use model::batch::{NewRecord, Numbering, build};
use model::storage::{BlobKind, BlobName, blob_number};
use model::{Offset, PartitionId, RequestId, ShardEpoch, ShardId, TopicId};
use std::collections::BTreeSet;

/// More steps than a merge and the checkpoints before and after it take.
const STEPS: usize = 60;

fn declared() -> System {
    declared_with(2)
}

fn declared_with(partition_count: u32) -> System {
    let mut system = System::new(1, 16 << 20);
    let declare = DeclareTopic {
        topic: TopicId([1; 16]),
        name: "t".into(),
        partition_count,
        settings: TopicSettings { retention_ms: None, ..TopicSettings::default() },
        validate_only: false,
    };
    system.submit(ShardId(0), 1, 1, Command::DeclareTopic(declare));
    system.pump();
    system
}

fn publish(system: &mut System, partition: u64, bytes: usize) {
    let value = Some(vec![b'x'; bytes].into());
    let batch = build(&[NewRecord { value, ..NewRecord::default() }], Numbering::NONE);
    let partition = PartitionId(partition);
    let publish = Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: false,
        origin: Origin::VERBATIM,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    };
    system.submit(ShardId(0), 1, 2, Command::Publish(publish));
    system.sync(usize::MAX);
}

fn checkpoint(system: &mut System) {
    system.checkpoint();
    system.pump();
}

/// Creates mergeable segments from number 1 on. Segment 2 has large runs, so it stays out and leaves an offset gap.
fn with_segments() -> System {
    let mut system = declared();
    publish(&mut system, 0, 20_000);
    checkpoint(&mut system);
    publish(&mut system, 0, 600_000);
    publish(&mut system, 1, 600_000);
    publish(&mut system, 1, 600_000);
    checkpoint(&mut system);
    publish(&mut system, 0, 20_000);
    publish(&mut system, 0, 20_000);
    checkpoint(&mut system);
    publish(&mut system, 0, 20_000);
    checkpoint(&mut system);
    publish(&mut system, 0, 20_000);
    system.checkpoint();
    system
}

#[test]
fn a_merged_run_never_covers_a_segment_trimmed_during_the_merge() {
    // A trim before the merge starts leaves too little to merge.
    let mut merges = 0;
    for count in 0..STEPS {
        let mut system = with_segments();
        system.steps(count);
        // Trim past all of segment 2, into the middle of a run of segment 3.
        let trim = Trim { partition: PartitionId(0), before: Some(Offset(3)) };
        system.submit(ShardId(0), 1, 3, Command::Trim(trim));
        system.pump();
        merges += system.members[0].shard.stats().merges;
        let segments = system.members[0].shard.journal().segments();
        let indexes = segments.referred().into_iter().filter_map(|number| segments.index(number));
        let mut runs: Vec<(Offset, Offset)> = indexes
            .flat_map(|index| index.runs_of(PartitionId(0)))
            .map(|run| (run.first_offset, run.last_offset))
            .collect();
        runs.sort_unstable();
        let overlap = runs.windows(2).find(|pair| pair[0].1 >= pair[1].0);
        assert_eq!(overlap, None, "trimmed after {count} steps: {runs:?}");
        system.crash(0);
        assert_eq!(system.offsets(0, 3), [3, 4, 5]);
        assert_eq!(system.offsets(1, 0), [0, 1]);
    }
    assert!(merges > STEPS as u64 / 2, "{merges}");
}

/// Moves the segments' batches into slots, in reverse order and with filler between them.
fn place(system: &mut System) {
    let shard_epoch = system.members[0].shard.epoch();
    for number in system.segment_files() {
        let name = BlobName { shard: ShardId(0), kind: BlobKind::Segment, number };
        let index = system.members[0].shard.journal().segments().index(number).expect("it is live").clone();
        let files = &mut system.members[0].blobs.files;
        let Some(file) = files.get(&name) else { continue };
        let mut batches = Vec::new();
        for run in &index.runs {
            for block in index.blocks_of(run).iter() {
                let bytes = Bytes::copy_from_slice(&file[block.pos() as usize..block.end() as usize]);
                for batch in Walk::of(&bytes) {
                    let (pos, header) = batch.unwrap();
                    batches.push((run.partition, header, bytes.slice(pos..pos + header.bytes), 0));
                }
            }
        }
        let mut slot = vec![7; 4096];
        for (_, _, bytes, pos) in batches.iter_mut().rev() {
            *pos = slot.len() as u64;
            slot.extend_from_slice(bytes);
            slot.extend_from_slice(&[9; 88]);
        }
        let mut writer = SegmentWriter::new(name, shard_epoch);
        for (partition, header, bytes, pos) in &batches {
            let place = BlockLocation::in_slot(number as u32, *pos).expect("a place");
            let offsets = (header.base_offset, Offset(header.next_offset().0 - 1));
            writer.push_lent(
                *partition,
                bytes,
                (place, model::batch::whole_crc(bytes)),
                offsets,
                header.max_timestamp_ms,
            );
        }
        files.insert(name, writer.finish().0.concat());
        files.insert(BlobName { kind: BlobKind::Slot, number: u64::from(number as u32), ..name }, slot);
    }
}

#[test]
fn segments_with_lent_slots_can_be_read_and_merged() {
    let mut system = with_segments();
    system.crash(0);
    assert_eq!(system.segment_files(), BTreeSet::from([1, 2, 3, 4].map(|count| blob_number(ShardEpoch(1), count))));
    place(&mut system);
    system.crash(0);
    assert_eq!(system.members[0].wal.lent, BTreeSet::from([1, 2, 3, 4]));
    assert_eq!(system.offsets(0, 0), [0, 1, 2, 3, 4, 5]);
    assert_eq!(system.offsets(1, 0), [0, 1]);
    checkpoint(&mut system);
    assert!(
        system.members[0].shard.stats().merges > 0 && system.segment_files().contains(&blob_number(ShardEpoch(1), 2)),
        "{:?}",
        system.segment_files()
    );
    // Small runs are copied, and give their slots back; large ones stay where they are.
    assert_eq!(system.members[0].wal.lent, BTreeSet::from([2]));
    for _ in 0..2 {
        assert_eq!(system.offsets(0, 0), [0, 1, 2, 3, 4, 5]);
        assert_eq!(system.offsets(1, 0), [0, 1]);
        system.crash(0);
    }
}

#[test]
fn without_space_a_merged_segment_does_not_stay_beside_its_sources() {
    for count in 0..STEPS {
        let mut system = with_segments();
        system.steps(count);
        publish(&mut system, 1, 100);
        system.checkpoint();
        system.members[0].blobs.no_space = true;
        system.pump();
        system.advance(5_000);
        let referred: BTreeSet<u64> = system.members[0].shard.journal().segments().referred().into_iter().collect();
        let more: Vec<u64> = system.segment_files().difference(&referred).copied().collect();
        let is_ready = system.members[0].shard.stats().merges == 0;
        assert!(!is_ready || more != [6], "after {count} steps: {more:?} beside {referred:?}");
        system.crash(0);
        assert_eq!(system.offsets(0, 0), [0, 1, 2, 3, 4, 5]);
        system.members[0].blobs.no_space = false;
        checkpoint(&mut system);
        assert_eq!(system.offsets(0, 0), [0, 1, 2, 3, 4, 5]);
        assert_eq!(system.offsets(1, 0), [0, 1, 2]);
        system.crash(0);
        assert_eq!(system.offsets(0, 0), [0, 1, 2, 3, 4, 5]);
        assert_eq!(system.offsets(1, 0), [0, 1, 2]);
    }
}

#[test]
fn a_merge_that_found_no_space_is_not_begun_again_at_once() {
    let mut system = with_segments();
    // Every put but those of spills fails.
    system.members[0].blobs.no_space_for_chunks = true;
    system.pump();
    system.members[0].blobs.no_space_for_chunks = false;
    for spills in 0..9 {
        assert_eq!(system.members[0].shard.stats().merges, 0, "after {spills} more spills");
        publish(&mut system, 0, 100);
        checkpoint(&mut system);
    }
    assert_ne!(system.members[0].shard.stats().merges, 0);
}

/// The result of sustained load: the peak segment count in each quarter of the run.
struct Load {
    system: System,
    most: [u64; 4],
    published: u64,
}

fn load(partition_count: u32, spills: u64) -> Load {
    let mut system = declared_with(partition_count);
    let mut most = [0; 4];
    let mut published = 0;
    let value = Some(vec![b'x'; 100].into());
    let batch = build(&[NewRecord { value, ..NewRecord::default() }], Numbering::NONE);
    loop {
        let stats = system.members[0].shard.stats();
        if stats.spills == spills {
            return Load { system, most, published };
        }
        let quarter = &mut most[(stats.spills * 4 / spills) as usize];
        *quarter = stats.segment_count.max(*quarter);
        for partition in (0..u64::from(partition_count)).map(PartitionId) {
            let publish = Publish {
                partition,
                leader_epoch: None,
                batch: batch.clone(),
                has_keys: false,
                origin: Origin::VERBATIM,
                feeds_queues: true,
                needs_sync: false,
                transaction: None,
            };
            let now = system.now;
            system.members[0].shard.submit(now, &ctx(1), RequestId(2), Command::Publish(publish));
        }
        published += 1;
        // Requesting a spill during another makes them run back to back.
        system.checkpoint();
        system.sync(usize::MAX);
        system.complete();
        assert!(
            published == 1 || system.members[0].shard.journal().spill().is_under_way(),
            "spills must run back to back"
        );
    }
}

#[test]
fn under_load_without_a_pause_small_segments_do_not_pile_up() {
    for (partition_count, spills) in [(1, 800), (2, 800), (200, 200)] {
        let Load { mut system, most, published } = load(partition_count, spills);
        // The bound: 16 sources of a running merge, 16 of a finished one, three per size class, and the segments
        // spilled meanwhile. Here a merge operation takes as long as a spill operation.
        assert!(most[3] <= 60, "{most:?} segments in {spills} spills of {partition_count} partitions");
        // One read per source and round, however many runs the source has.
        let stats = system.members[0].shard.stats();
        let reads_max = stats.merges * SOURCES_MAX as u64 + stats.merge_read_bytes / (1 << 20);
        assert!(stats.merges > 0 && stats.merge_reads <= reads_max, "{stats:?}");
        system.pump();
        system.crash(0);
        for partition in [0, u64::from(partition_count) - 1] {
            assert_eq!(system.offsets(partition, 0), (0..published).collect::<Vec<u64>>());
        }
    }
}

#[test]
fn a_delete_in_the_open_frame_does_not_fail_merge_verification() {
    for count in 0..STEPS {
        let mut system = with_segments();
        system.steps(count);
        // The log is busy with the first frame, so the second stays open.
        for request_id in [3, 4] {
            let batch = build(&[NewRecord::default()], Numbering::NONE);
            let publish = Publish {
                partition: PartitionId(1),
                leader_epoch: None,
                batch,
                has_keys: false,
                origin: Origin::VERBATIM,
                feeds_queues: true,
                needs_sync: false,
                transaction: None,
            };
            system.submit(ShardId(0), 1, request_id, Command::Publish(publish));
        }
        system.submit(ShardId(0), 1, 5, Command::DeleteTopic { topic: TopicId([1; 16]) });
        while system.complete() {}
        system.pump();
        assert_eq!(system.members[0].shard.journal().segments().referred(), []);
    }
}

#[test]
fn a_merge_stays_within_its_budget_beside_small_spills() {
    const PARTITIONS: u64 = 40;
    let mut system = declared_with(PARTITIONS as u32);
    for _ in 0..4 {
        system.pump();
        (0..PARTITIONS).for_each(|partition| publish(&mut system, partition, 100_000));
        system.checkpoint();
    }
    while system.members[0].shard.stats().spills < 60 {
        publish(&mut system, 0, 100);
        system.checkpoint();
        system.complete();
        assert!(system.members[0].shard.journal().spill().is_under_way(), "spills must run back to back");
    }
    // The merge has read only one 8 MiB round of the 16 MB.
    let stats = system.members[0].shard.stats();
    assert!(stats.merges == 0 && (1..10_000_000).contains(&stats.merge_read_bytes), "{stats:?}");
    system.pump();
    assert_ne!(system.members[0].shard.stats().merges, 0);
}

fn evict_all(system: &mut System) {
    for number in system.segment_files() {
        system.members[0].shard.mark_evicted(number);
    }
}

#[test]
fn small_runs_are_no_reason_to_merge_evicted_segments() {
    for is_evicted in [false, true] {
        let mut system = with_segments();
        if is_evicted {
            evict_all(&mut system);
        }
        system.pump();
        assert_eq!(system.members[0].shard.stats().merges, u64::from(!is_evicted));
    }
}

#[test]
fn a_local_read_overtakes_waiting_reads_of_evicted_segments() {
    let mut system = declared();
    publish(&mut system, 0, 1_000);
    checkpoint(&mut system);
    evict_all(&mut system);
    publish(&mut system, 1, 1_000);
    checkpoint(&mut system);
    let mut reads_in_flight_after = |partition, count| {
        for request_id in 0..count {
            let partition = PartitionId(partition);
            let from = Offset(0);
            let isolation = Isolation::High;
            let read = Read { partition, from, bytes_max: 1, isolation, leader_epoch: None, watch: None };
            system.submit(ShardId(0), 1, request_id, Command::Read(read));
        }
        system.members[0].reads.len()
    };
    assert_eq!([reads_in_flight_after(0, 100), reads_in_flight_after(1, 1)], [64, 65]);
}
