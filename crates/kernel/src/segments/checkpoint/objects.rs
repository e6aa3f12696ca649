// SPDX-License-Identifier: Apache-2.0
//! Reads the objects of a base and its deltas as one sorted sequence.
//!
//! Owns: how deltas apply to their base. Must not know: which files form the chain, or what an object means.
//!
//! The files stay compressed, and each pass merges them again. Small objects, such as those of MQTT sessions, would
//! take twenty times the size of the files once decoded, and allocating them takes longer than all passes of a start.
//!
//! Invariant: every file has been read to its end without an error, so no later pass can fail.

use crate::format::FormatError;
use crate::format::v1::checkpoint::{CheckpointState, Cursor, ObjectKey};
use bytes::Bytes;
use model::storage::BlobName;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const VERIFIED: &str = "the file has been verified";

/// The objects of a chain of checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainObjects {
    files: Vec<VerifiedFile>,
}

/// A checkpoint file without damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VerifiedFile {
    name: BlobName,
    bytes: Bytes,
    object_count: usize,
}

/// One pass over [`ChainObjects`].
pub struct ChainCursor<'a> {
    /// One cursor for each file, in the order of the chain.
    cursors: Vec<Cursor<'a>>,
    /// The file of the object that was returned last.
    current: Option<usize>,
    /// The other files with objects left. The last one has the lowest key, and is the newest file with that key.
    waiting: Vec<usize>,
}

impl VerifiedFile {
    /// Checks every block and the order of all objects.
    pub(super) fn verify(name: BlobName, bytes: &Bytes) -> Result<(CheckpointState, VerifiedFile), FormatError> {
        let (state, mut cursor) = Cursor::open(bytes, name)?;
        let mut object_count = 0;
        while cursor.advance()? {
            object_count += 1;
        }
        Ok((state, VerifiedFile { name, bytes: bytes.clone(), object_count }))
    }
}

impl ChainObjects {
    /// Adds the base, or the next delta.
    pub(super) fn push(&mut self, file: VerifiedFile) {
        self.files.push(file);
    }

    /// The number of objects in the files, which includes replaced and deleted objects.
    pub fn stored_count(&self) -> usize {
        self.files.iter().map(|file| file.object_count).sum()
    }

    pub fn cursor(&self) -> ChainCursor<'_> {
        let cursors = self.files.iter().map(|file| Cursor::open(&file.bytes, file.name).expect(VERIFIED).1).collect();
        let mut chain = ChainCursor { cursors, current: None, waiting: Vec::new() };
        (0..self.files.len()).for_each(|file| chain.advance(file));
        chain
    }

    /// Copies of all objects, for offline tools.
    pub fn to_map(&self) -> BTreeMap<ObjectKey, Vec<u8>> {
        let mut cursor = self.cursor();
        std::iter::from_fn(|| cursor.next_object().map(|(key, value)| (key.clone(), value.to_vec()))).collect()
    }
}

impl ChainCursor<'_> {
    /// The key and the newest value of the next object that no delta has deleted.
    pub fn next_object(&mut self) -> Option<(&ObjectKey, &[u8])> {
        loop {
            if let Some(newest) = self.current.take() {
                let has_same_key = |cursors: &[Cursor<'_>], file: usize| cursors[file].key() == cursors[newest].key();
                while let Some(older) = self.waiting.pop_if(|file| has_same_key(&self.cursors, *file)) {
                    self.advance(older);
                }
                self.advance(newest);
            }
            let file = *self.current.insert(self.waiting.pop()?);
            if self.cursors[file].value().is_some() {
                let cursor = &self.cursors[file];
                return Some(cursor.key()).zip(cursor.value());
            }
        }
    }

    /// Moves a file to its next object, and gives it a place in `waiting`. The search begins at the end, because
    /// consecutive objects mostly come from the same file.
    fn advance(&mut self, file: usize) {
        if self.cursors[file].advance().expect(VERIFIED) {
            let rank = |file: usize| (self.cursors[file].key(), Reverse(file));
            let later = self.waiting.iter().rposition(|other| rank(*other) > rank(file));
            self.waiting.insert(later.map_or(0, |at| at + 1), file);
        }
    }
}
