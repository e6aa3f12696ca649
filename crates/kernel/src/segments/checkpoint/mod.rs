// SPDX-License-Identifier: Apache-2.0
//! Finds and merges a shard's checkpoints during recovery.
//!
//! Owns: which files are read or skipped. `objects.rs` applies the deltas to their base.
//! Must not know: the layout (`format/v1/checkpoint/`), what an object means, or where the WAL starts.

mod objects;

pub use objects::{ChainCursor, ChainObjects};

use crate::api::error::OpenError;
use crate::format::FormatError;
use crate::format::v1::checkpoint::CheckpointState;
use crate::format::v1::head::HEAD_BYTES;
use crate::segments::read_blob::{self, READS_MAX, Range, Reader, Reading};
use bytes::Bytes;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use objects::VerifiedFile;
use std::collections::BTreeMap;

/// The newest state that could be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadedCheckpoints {
    /// The newest valid checkpoint. `None` means the empty state before frame 1.
    pub number: Option<u64>,
    /// Base first, then its deltas; the last is `number`.
    pub chain: Vec<u64>,
    /// File size of the base. Together with `delta_bytes`, it decides when a new base is due.
    pub base_bytes: u64,
    pub delta_bytes: u64,
    /// The last frame included in the state. Replay starts at the next frame.
    pub lsn: Lsn,
    pub epoch: ShardEpoch,
    /// Live segments, ascending.
    pub segments: Vec<u64>,
    /// The base with all deltas applied.
    pub objects: ChainObjects,
    /// The highest number of any checkpoint file, valid or not. The next checkpoint must exceed it.
    pub highest_number: u64,
    /// Files of earlier chains, which may be deleted.
    pub leftovers: Vec<u64>,
    /// The newest file, if it is damaged. It may be skipped and deleted only if the WAL still reaches back to `lsn +
    /// 1`. Otherwise startup fails with `corrupt`.
    pub passed_over: Option<SkippedCheckpoint>,
}

/// See [`LoadedCheckpoints::passed_over`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedCheckpoint {
    pub number: u64,
    pub corrupt: Corrupt,
}

/// Reads the newest chain of checkpoints of a shard.
///
/// # Errors
/// `Corrupt`: a file that is not the newest is damaged or missing from the chain. `Newer`: written by a newer version.
pub fn load(blobs: &mut dyn Blobs, shard: ShardId) -> Result<LoadedCheckpoints, OpenError> {
    blobs.submit(BlobTag(0), BlobOp::List { shard, kind: BlobKind::Checkpoint });
    let mut files = CheckpointFiles::new(&read_blob::listing(blobs.wait_done().1)?);
    files.run(blobs);
    files.finish()
}

/// Reads all listed checkpoints in one round. Errors in files outside the newest chain do not count.
pub(crate) struct CheckpointFiles {
    /// File lengths by number.
    listed: BTreeMap<u64, u64>,
    reader: Reader<BlobName>,
    decoded: Decoded,
}

type Decoded = BTreeMap<BlobName, Result<OneCheckpoint, OpenError>>;

impl CheckpointFiles {
    pub(crate) fn new(listed: &[(BlobName, u64)]) -> CheckpointFiles {
        let mut reader = Reader::new(READS_MAX);
        listed.iter().for_each(|&(name, bytes)| reader.push(name, Range { name, at: 0, bytes }));
        let listed = listed.iter().map(|(name, bytes)| (name.number, *bytes)).collect();
        let mut files = CheckpointFiles { listed, reader, decoded: Decoded::new() };
        files.decode_arrived();
        files
    }

    fn decode_arrived(&mut self) {
        self.decoded.extend(std::iter::from_fn(|| self.reader.poll_decoded(decode)));
    }

    pub(crate) fn is_done(&self) -> bool {
        self.reader.is_done()
    }

    /// Merges the newest chain. Fails as [`load`] does.
    pub(crate) fn finish(mut self) -> Result<LoadedCheckpoints, OpenError> {
        let Some((highest, newest)) = self.decoded.pop_last() else { return Ok(LoadedCheckpoints::default()) };
        let (newest, passed_over) = match newest {
            Err(OpenError::Corrupt(corrupt)) => {
                let predecessor = self.decoded.pop_last().map(|(_, decoded)| decoded).transpose()?;
                (predecessor, Some(SkippedCheckpoint { number: highest.number, corrupt }))
            }
            newest => (Some(newest?), None),
        };
        Ok(merge(chain_of(newest, self.decoded)?, &self.listed, passed_over))
    }
}

impl Reading for CheckpointFiles {
    fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        self.reader.poll_op()
    }

    fn handle(&mut self, tag: BlobTag, done: BlobDone) {
        self.reader.handle(tag, done);
        self.decode_arrived();
    }
}

/// Returns the base and the deltas up to `newest`.
fn chain_of(newest: Option<OneCheckpoint>, mut files: Decoded) -> Result<Vec<OneCheckpoint>, OpenError> {
    // Newest first, down to the base.
    let mut chain = Vec::from_iter(newest);
    while let Some(above) = chain.last()
        && !above.state.is_base
    {
        let name = above.state.name;
        let lsn = above.state.lsn;
        let base_number = above.state.base_number;
        let broken = |why: String| FormatError::damaged(HEAD_BYTES as u64, why).named(name);
        // The decoder guarantees that a delta has a lower-numbered predecessor.
        let previous = BlobName { number: above.state.previous.unwrap_or(0), ..name };
        let Some(below) = files.remove(&previous).transpose()? else {
            return Err(broken(format!("the delta builds on {previous}, which is missing")));
        };
        if below.state.lsn > lsn || below.state.base_number != base_number {
            return Err(broken(format!("the delta builds on {previous}, which belongs to another chain")));
        }
        chain.push(below);
    }
    chain.reverse();
    Ok(chain)
}

fn merge(
    chain: Vec<OneCheckpoint>,
    listed: &BTreeMap<u64, u64>,
    passed_over: Option<SkippedCheckpoint>,
) -> LoadedCheckpoints {
    let file_bytes = |number: u64| listed.get(&number).copied().unwrap_or(0);
    let numbers: Vec<u64> = chain.iter().map(|part| part.state.name.number).collect();
    let passed_number = passed_over.as_ref().map(|passed: &SkippedCheckpoint| passed.number);
    let mut loaded = LoadedCheckpoints {
        number: numbers.last().copied(),
        base_bytes: numbers.first().map_or(0, |number| file_bytes(*number)),
        delta_bytes: numbers.iter().skip(1).map(|number| file_bytes(*number)).sum(),
        highest_number: listed.keys().next_back().copied().unwrap_or(0),
        leftovers: listed
            .keys()
            .copied()
            .filter(|number| !numbers.contains(number) && Some(*number) != passed_number)
            .collect(),
        chain: numbers,
        passed_over,
        ..LoadedCheckpoints::default()
    };
    for part in chain {
        (loaded.lsn, loaded.epoch, loaded.segments) = (part.state.lsn, part.state.epoch, part.state.segments);
        loaded.objects.push(part.file);
    }
    loaded
}

struct OneCheckpoint {
    state: CheckpointState,
    file: VerifiedFile,
}

fn decode(name: BlobName, bytes: &Bytes) -> Result<OneCheckpoint, OpenError> {
    let (state, file) = VerifiedFile::verify(name, bytes).map_err(|error| error.named(name))?;
    Ok(OneCheckpoint { state, file })
}

#[cfg(test)]
mod tests;
