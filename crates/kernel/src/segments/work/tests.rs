// SPDX-License-Identifier: Apache-2.0
//! Round trips from building a segment to loading its index.

use super::*;
use crate::api::error::OpenError;
use crate::api::origin::Origin;
use crate::log::partition::RunRef;
use crate::log::read;
use crate::segments::plan::PartitionChunk;
use crate::segments::segment_index;
use crate::segments::test_blobs::TestBlobs;
use model::batch::{Header, NewRecord, Numbering, build, patch};
use model::{LeaderEpoch, Offset};
use std::collections::BTreeMap;

const NAME: BlobName = BlobName { shard: ShardId(0), kind: BlobKind::Segment, number: 4 };

fn batch(base_offset: u64, records: usize, value_bytes: usize) -> PlannedBatch {
    let records: Vec<NewRecord> = (0..records)
        .map(|number| NewRecord {
            timestamp_ms: 1_000 + number as i64,
            key: None,
            value: Some(vec![number as u8; value_bytes].into()),
            headers: Vec::new(),
        })
        .collect();
    let mut bytes = build(&records, Numbering::NONE).bytes().to_vec();
    patch(&mut bytes, Offset(base_offset), LeaderEpoch(1));
    let header = Header::read(&bytes).unwrap();
    PlannedBatch {
        name: 0,
        bytes: bytes.into(),
        base_offset: header.base_offset,
        last_delta: header.last_offset_delta as u32,
        max_timestamp_ms: header.max_timestamp_ms,
        origin: Origin::VERBATIM,
    }
}

fn plan(partitions: &[u64], batches: u64) -> SegmentPlan {
    let chunk = |partition: &u64| PartitionChunk {
        partition: PartitionId(*partition),
        batches: (0..batches).map(|number| batch(number * 3, 3, 200)).collect(),
    };
    SegmentPlan {
        shard: NAME.shard,
        epoch: ShardEpoch(2),
        number: 4,
        chunks: partitions.iter().map(chunk).collect(),
        lent: BTreeMap::new(),
        shared_bytes_min: 1,
        indexed: Default::default(),
    }
}

#[test]
fn a_segment_is_loaded_with_the_index_it_was_built_with() {
    // Cover a footer that arrives with the trailer, and a footer that needs its own read.
    let many: Vec<u64> = (0..9_000).rev().collect();
    for (partitions, batches) in [([9, 2, 5].as_slice(), 500), (many.as_slice(), 1), (&[], 0)] {
        let work = Work::BuildSegment(plan(partitions, batches));
        let WorkDone::Segment { number: 4, parts, index } = work.run() else { panic!("asked so") };
        let mut blobs = TestBlobs::default();
        blobs.put(NAME, &parts);
        let length = blobs.files[&NAME].len() as u64;
        assert_eq!(segment_index::load(&mut blobs, NAME, length), Ok(index.clone()));
        assert_eq!(index.file_bytes, length);
        for run in &index.runs {
            let mut next = run.first_offset;
            let pos = index.blocks_of(run)[0].pos();
            let run_bytes = &blobs.files[&NAME][pos as usize..(pos + run.bytes) as usize];
            let mut rest = run_bytes;
            while !rest.is_empty() {
                let header = Header::read(rest).unwrap();
                assert_eq!(header.base_offset, next);
                next = header.next_offset();
                rest = &rest[header.bytes..];
            }
            assert_eq!(next, run.last_offset.plus(1));
        }
    }
}

#[test]
fn damage_names_the_file_and_the_byte() {
    let WorkDone::Segment { parts, .. } = Work::BuildSegment(plan(&[1], 5)).run() else { panic!("asked so") };
    let mut blobs = TestBlobs::default();
    blobs.put(NAME, &parts);
    let length = blobs.files[&NAME].len();
    blobs.files.get_mut(&NAME).unwrap()[length - 30] ^= 4;
    let refused = segment_index::load(&mut blobs, NAME, length as u64);
    let Err(OpenError::Corrupt(corrupt)) = refused else { panic!("a flipped bit") };
    assert_eq!((corrupt.name.as_str(), corrupt.at), ("seg/00/00000000-00000004", length as u64 - 64));
    for length in [0, 1, 63, 64, 127] {
        let refused = segment_index::load(&mut blobs, NAME, length);
        assert!(matches!(refused, Err(OpenError::Corrupt(_))), "cut to {length}: {refused:?}");
    }
}

#[test]
fn batch_positions_match_the_file() {
    let WorkDone::Segment { parts, index, .. } = Work::BuildSegment(plan(&[9, 1], 5)).run() else { panic!("asked so") };
    let file = Bytes::from(parts.concat());
    for (number, run) in index.runs.iter().enumerate() {
        let run_ref = RunRef::of(NAME.number, number, run);
        let range = read::blocks_of_run(run.partition, &run_ref, &index, run, run.first_offset, u64::MAX);
        let at = range.at() as usize;
        let batches = whole_batches(NAME, &range, &file.slice(at..at + range.bytes() as usize)).unwrap();
        assert_eq!(batches.len(), 5);
        for stored in batches {
            assert_eq!(file[stored.pos as usize..][..stored.bytes.len()], stored.bytes);
        }
    }
}
