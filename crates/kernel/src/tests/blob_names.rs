// SPDX-License-Identifier: Apache-2.0
//! No two writes use the same name for a segment or checkpoint, neither across restarts nor across retries.

use super::faults::{checkpoint, declared, publish};
use super::system::System;
use model::storage::BlobKind;

/// Returns the epoch and the count in the number of each stored blob.
fn stored(system: &System, kind: BlobKind) -> Vec<(u64, u32)> {
    let names = system.members[0].blobs.files.keys().filter(|name| name.kind == kind);
    names.map(|name| (name.number >> 32, name.number as u32)).collect()
}

#[test]
fn a_number_carries_the_epoch_that_wrote_the_blob() {
    let mut system = declared();
    checkpoint(&mut system);
    system.crash(0);
    system.crash(0);
    publish(&mut system);
    checkpoint(&mut system);
    assert_eq!(stored(&system, BlobKind::Segment), [(1, 1), (3, 1)]);
    assert_eq!(stored(&system, BlobKind::Checkpoint), [(1, 1), (3, 1)]);
}

#[test]
fn a_failed_write_is_retried_under_a_new_name_and_the_old_name_is_deleted() {
    for kind in [BlobKind::Segment, BlobKind::Checkpoint] {
        let mut system = declared();
        // The first checkpoint is a base and the second a delta. Each write fails twice.
        for _ in 0..2 {
            system.members[0].blobs.loses_answers = Some(kind);
            checkpoint(&mut system);
            system.advance(2_500);
            assert_eq!(system.replayed_hash(0), system.members[0].shard.state_hash());
            system.members[0].blobs.loses_answers = None;
            system.advance(2_500);
            publish(&mut system);
        }
        assert_eq!(stored(&system, kind), [(1, 3), (1, 6)]);
        assert_eq!(system.offsets(0, 0), [0, 1, 2]);
        system.crash(0);
        assert_eq!(system.offsets(0, 0), [0, 1, 2]);
    }
}

/// A successor may build on such a checkpoint, and a late delete would break the successor's chain.
#[test]
fn a_checkpoint_of_unknown_outcome_stays_until_a_later_checkpoint_is_durable() {
    let mut system = declared();
    system.members[0].blobs.loses_answers = Some(BlobKind::Checkpoint);
    checkpoint(&mut system);
    system.advance(2_500);
    assert_eq!(stored(&system, BlobKind::Checkpoint), [(1, 1), (1, 2)]);
}
