// SPDX-License-Identifier: Apache-2.0
//! Counts the round trips that a start makes to a slow store.

use super::system::TestBlobs;
use crate::format::v1::checkpoint::{self, CheckpointState};
use crate::format::v1::segment::SegmentWriter;
use crate::shard::{Loaded, OpenError, ShardConfig};
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use model::{Lsn, Offset, PartitionId, ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// Answers all pending operations in one round trip, the last operation first.
#[derive(Default)]
struct SlowStore {
    blobs: TestBlobs,
    answers: Vec<(BlobTag, BlobDone)>,
    /// The number of operations in each round trip.
    trips: Vec<usize>,
    /// The length of each read of a segment.
    lengths: Vec<u32>,
    /// If set, the first read of each range has a flipped bit. The set holds the ranges read so far.
    garbled: Option<BTreeSet<(BlobName, u64)>>,
}

impl Blobs for SlowStore {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        if let BlobOp::Get { name: BlobName { kind: BlobKind::Segment, .. }, len, .. } = op {
            self.lengths.push(len);
        }
        if let (Some(garbled), &BlobOp::Get { name, at, len }) = (&mut self.garbled, &op)
            && garbled.insert((name, at))
        {
            let mut bytes = self.blobs.files[&name][at as usize..][..len as usize].to_vec();
            bytes[len as usize - 1] ^= 1;
            return self.answers.push((tag, BlobDone::Got(Ok(bytes.into()))));
        }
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

/// Stores the worst case: a full chain, and footers that need a second read.
fn stored(segment_count: u64) -> SlowStore {
    let mut store = SlowStore::default();
    let shard = ShardId(0);
    let epoch = ShardEpoch(1);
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
    store
}

fn with_torn_checkpoint(mut store: SlowStore) -> SlowStore {
    store.blobs.files.insert(BlobName { shard: ShardId(0), kind: BlobKind::Checkpoint, number: 33 }, b"torn".to_vec());
    store
}

fn load_from_bucket(store: &mut SlowStore) -> Result<usize, OpenError> {
    Loaded::load(&ShardConfig { is_in_bucket: true, ..ShardConfig::default() }, store).map(|loaded| loaded.segments())
}

fn trips_of_a_start(segment_count: u64) -> Vec<usize> {
    let mut store = with_torn_checkpoint(stored(segment_count));
    let loaded = Loaded::load(&ShardConfig::default(), &mut store).expect("only the newest checkpoint is damaged");
    assert_eq!((loaded.segments() as u64, loaded.runs() as u64), (segment_count, segment_count + 5 * 7_999));
    store.trips
}

#[test]
fn a_start_reads_64_chunks_at_a_time_and_waits_for_an_answer_at_most_10_times() {
    for segment_count in [32, 500] {
        let trips = trips_of_a_start(segment_count);
        // A trip with room to spare means that the next read needed an answer.
        let dependent = trips.iter().filter(|count| **count < 64).count();
        assert!(dependent <= 10, "{dependent} dependent reads for {segment_count} segments");
        assert_eq!(trips.iter().max(), Some(&64));
    }
}

#[test]
fn a_start_from_a_bucket_with_500_segments_takes_four_round_trips() {
    let mut store = stored(500);
    assert_eq!(load_from_bucket(&mut store), Ok(500));
    assert_eq!(store.trips, [2, 33, 256, 249]);
}

#[test]
fn a_damaged_newest_checkpoint_in_a_bucket_is_not_passed_over() {
    let Err(OpenError::Corrupt(corrupt)) = load_from_bucket(&mut with_torn_checkpoint(stored(1))) else { panic!() };
    assert_eq!(corrupt.name, "ckpt/00/00000000-00000021");
}

#[test]
fn a_start_rereads_bytes_that_were_damaged_in_transit() {
    assert_eq!(load_from_bucket(&mut SlowStore { garbled: Some(BTreeSet::new()), ..stored(6) }), Ok(6));
}

#[test]
fn only_a_start_with_few_segments_reads_their_heads() {
    for (segment_count, head_count) in [(1_024, 1_024), (1_025, 0)] {
        let mut store = stored(segment_count);
        assert_eq!(Loaded::load(&ShardConfig::default(), &mut store).unwrap().segments() as u64, segment_count);
        assert_eq!(store.lengths.iter().filter(|length| **length == 64).count(), head_count);
    }
}

#[test]
fn only_a_start_with_few_segments_reads_long_tails() {
    for (segment_count, tail_bytes) in [(256, 65_536), (257, 8_192)] {
        let mut store = stored(segment_count);
        assert_eq!(load_from_bucket(&mut store), Ok(segment_count as usize));
        assert_eq!(store.lengths[0], tail_bytes);
    }
}
