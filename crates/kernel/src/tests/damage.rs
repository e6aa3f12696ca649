// SPDX-License-Identifier: Apache-2.0
//! A missing or damaged segment closes its own records, and a running shard replaces a missing checkpoint.

use super::faults::{checkpoint, declared, publish};
use super::system::{Out, System};
use crate::Reply;
use crate::api::command::{Command, Isolation, Read, Trim};
use crate::api::error::ReadError;
use crate::log::read::Walk;
use model::storage::{BlobKind, BlobName};
use model::{Offset, PartitionId, ShardId};
use std::collections::BTreeSet;

const SEGMENT_COUNT: u64 = 3;

/// Each segment holds one record, and the tail holds the last record.
fn spilled() -> System {
    let mut system = declared();
    for _ in 0..SEGMENT_COUNT {
        checkpoint(&mut system);
        publish(&mut system);
    }
    system
}

fn blobs(system: &System, kind: BlobKind) -> Vec<BlobName> {
    system.members[0].blobs.files.keys().copied().filter(|name| name.kind == kind).collect()
}

/// The offsets whose read fails as damage. Every other read must begin at its own offset.
fn closed(system: &mut System, start: u64) -> Vec<u64> {
    let mut is_closed = |from: &u64| {
        system.out.clear();
        let partition = PartitionId(0);
        let from = Offset(*from);
        let isolation = Isolation::High;
        let read = Read { partition, from, bytes_max: 1, isolation, leader_epoch: None, watch: None };
        system.submit(ShardId(0), 1, 4, Command::Read(read));
        system.pump();
        match system.out.first() {
            Some(Out::Reply(_, _, Reply::Read(Err(ReadError::Corrupt(_))))) => true,
            Some(Out::Reply(_, _, Reply::Read(Ok(reply)))) => {
                assert_eq!(Walk::of(&reply.chunks[0]).next().unwrap().unwrap().1.base_offset, from);
                false
            }
            other => panic!("{other:?}"),
        }
    };
    (start..=SEGMENT_COUNT).filter(&mut is_closed).collect()
}

fn damage_count(system: &System) -> u64 {
    system.members[0].shard.stats().damaged_segments
}

#[test]
fn each_set_of_lost_segments_closes_exactly_its_records_until_the_segments_return() {
    for (set, is_missing) in (1..1 << SEGMENT_COUNT).flat_map(|set| [(set, true), (set, false)]) {
        let mut system = spilled();
        let lost: Vec<u64> = (0..SEGMENT_COUNT).filter(|offset| set >> offset & 1 == 1).collect();
        let names = blobs(&system, BlobKind::Segment);
        let files = &mut system.members[0].blobs.files;
        let taken: Vec<_> = lost.iter().map(|offset| files.remove_entry(&names[*offset as usize]).unwrap()).collect();
        if !is_missing {
            files.extend(taken.iter().map(|(name, file)| (*name, file[..file.len() - 1].to_vec())));
        }
        // The second start reads a checkpoint that the damaged shard has written.
        for _ in 0..2 {
            system.crash(0);
            assert_eq!((closed(&mut system, 0), damage_count(&system)), (lost.clone(), lost.len() as u64));
            publish(&mut system);
            checkpoint(&mut system);
        }
        system.members[0].blobs.files.extend(taken);
        system.crash(0);
        assert_eq!((closed(&mut system, 0), damage_count(&system)), (Vec::new(), 0), "{lost:?}");
    }
}

#[test]
fn a_trim_of_the_closed_records_ends_the_damage() {
    let mut system = spilled();
    let first = blobs(&system, BlobKind::Segment)[0];
    system.members[0].blobs.files.get_mut(&first).unwrap().clear();
    system.crash(0);
    system.submit(ShardId(0), 1, 5, Command::Trim(Trim { partition: PartitionId(0), before: Some(Offset(1)) }));
    system.pump();
    checkpoint(&mut system);
    assert_eq!((closed(&mut system, 1), damage_count(&system)), (Vec::new(), 0));
    assert!(!blobs(&system, BlobKind::Segment).contains(&first));
}

#[test]
fn a_running_shard_counts_a_segment_as_damaged_while_a_read_or_a_listing_misses_the_segment() {
    let mut system = spilled();
    let second = blobs(&system, BlobKind::Segment)[1];
    let file = system.members[0].blobs.files.remove(&second).unwrap();
    assert_eq!((closed(&mut system, 0), damage_count(&system)), (vec![1], 1));
    for (missing, count) in [(BTreeSet::new(), 0), (BTreeSet::from([second]), 1)] {
        system.members[0].shard.handle_missing(&missing);
        assert_eq!(damage_count(&system), count);
    }
    system.members[0].blobs.files.insert(second, file);
    assert_eq!((closed(&mut system, 0), damage_count(&system)), (Vec::new(), 0));
}

#[test]
fn an_idle_shard_replaces_any_missing_checkpoint() {
    for index in 0..SEGMENT_COUNT as usize {
        let mut system = spilled();
        checkpoint(&mut system);
        let name = blobs(&system, BlobKind::Checkpoint)[index];
        system.members[0].blobs.files.remove(&name);
        system.members[0].shard.handle_missing(&BTreeSet::from([name]));
        checkpoint(&mut system);
        system.crash(0);
        assert_eq!(closed(&mut system, 0), [0; 0]);
    }
}
