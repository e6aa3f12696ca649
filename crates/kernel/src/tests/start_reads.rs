// SPDX-License-Identifier: Apache-2.0
//! Counts the round trips that a start makes to a slow store.

use super::system::TestBlobs;
use crate::format::v1::checkpoint::{self, CheckpointState};
use crate::format::v1::segment::SegmentWriter;
use crate::shard::{Loaded, ShardConfig};
use model::media::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use model::{Lsn, Offset, PartitionId, ShardEpoch, ShardId};

/// Answers all pending operations in one round trip, the last operation first.
#[derive(Default)]
struct SlowStore {
    blobs: TestBlobs,
    answers: Vec<(BlobTag, BlobDone)>,
    /// The number of operations in each round trip.
    trips: Vec<usize>,
}

impl Blobs for SlowStore {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        self.blobs.submit(tag, op);
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.answers.pop()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        if self.answers.is_empty() {
            self.answers.extend(std::iter::from_fn(|| self.blobs.poll_done()));
            self.trips.push(self.answers.len());
        }
        self.poll_done().expect("an operation is pending")
    }
}

/// Loads the worst case: a full chain, a torn newest checkpoint, and footers that need a second read.
fn trips_of_a_start(segment_count: u64) -> Vec<usize> {
    let mut store = SlowStore::default();
    let (shard, epoch) = (ShardId(0), ShardEpoch(1));
    for number in 1..=segment_count {
        let name = BlobName { shard, kind: BlobKind::Segment, number };
        let mut writer = SegmentWriter::new(name, epoch);
        for partition in 0..if number <= 5 { 8_000 } else { 1 } {
            writer.push(PartitionId(partition), &"batch".into(), Offset(number), Offset(number), 0);
        }
        store.blobs.files.insert(name, writer.finish().0.concat());
    }
    let name = |number| BlobName { shard, kind: BlobKind::Checkpoint, number };
    for number in 1..=32 {
        let state = CheckpointState {
            name: name(number),
            epoch,
            is_base: number == 1,
            base_number: 1,
            previous: (number > 1).then(|| number - 1),
            lsn: Lsn(number),
            segments: (1..=segment_count).collect(),
        };
        store.blobs.files.insert(state.name, checkpoint::encode(&state, std::iter::empty()).concat());
    }
    store.blobs.files.insert(name(33), b"torn".to_vec());
    let loaded = Loaded::load(&ShardConfig::default(), &mut store).expect("only the newest checkpoint is damaged");
    assert_eq!((loaded.segments() as u64, loaded.runs() as u64), (segment_count, segment_count + 5 * 7_999));
    store.trips
}

#[test]
fn a_start_reads_64_pieces_at_a_time_and_waits_for_an_answer_at_most_10_times() {
    for segment_count in [32, 500] {
        let trips = trips_of_a_start(segment_count);
        // A trip with room to spare means that the next read needed an answer.
        let dependent = trips.iter().filter(|count| **count < 64).count();
        assert!(dependent <= 10, "{dependent} dependent reads for {segment_count} segments");
        assert_eq!(trips.iter().max(), Some(&64));
    }
}
