// SPDX-License-Identifier: Apache-2.0
//! Translates blob operations on clear text into operations on encrypted blobs, and their results back.
//!
//! Owns: the open reads, and the last partial chunk of each unfinished blob. Must not know: the back end.
//! Invariant: a put is sealed once, above all retries, so a repeated request carries the same bytes.
//! Bound: a put holds an encrypted copy of its parts until its end. The caller bounds the open operations.

use super::Cipher;
use super::chunks::Row;
use super::seal::Subject;
use crate::disk::FileName;
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use std::collections::{BTreeMap, VecDeque};

/// A download may damage bytes, so only this many failed reads show a damaged blob.
const READS_MAX: u32 = 8;

/// The translation, for a machine that submits the operations itself.
#[derive(Default)]
pub struct BlobSealer {
    cipher: Cipher,
    reads: BTreeMap<BlobTag, Read>,
    unfinished: BTreeMap<BlobName, Row>,
}

struct Read {
    name: BlobName,
    at: u64,
    len: u32,
    attempt_count: u32,
}

/// The next step of an operation.
pub enum Next {
    /// The result for the caller.
    Done(BlobDone),
    /// The back end must run this operation under the same tag.
    Submit(BlobOp),
}

/// Any back end behind a [`BlobSealer`].
pub struct EncryptedBlobs<B> {
    inner: B,
    sealer: BlobSealer,
    refused: VecDeque<(BlobTag, BlobDone)>,
}

impl BlobSealer {
    pub fn new(cipher: Cipher) -> BlobSealer {
        BlobSealer { cipher, ..BlobSealer::default() }
    }

    /// Takes the caller's operation.
    pub fn begin(&mut self, tag: BlobTag, op: BlobOp) -> Next {
        let Some(keys) = self.cipher.0.as_deref().filter(|_| op.refusal().is_none()) else {
            return Next::Submit(op);
        };
        Next::Submit(match op {
            BlobOp::Put { name, parts } => {
                BlobOp::Put { name, parts: self.cipher.seal_parts(FileName::Blob(name), parts) }
            }
            BlobOp::PutChunk { name, at, parts, is_last } => {
                let begun = self.unfinished.remove(&name).filter(|row| at > 0 && row.plain_bytes() == at);
                let Some(mut row) = begun.or((at == 0).then(Row::default)) else {
                    return Next::Done(BlobDone::PutChunk(Err(StorageError::Missing { name: name.to_string() })));
                };
                // After a step of less than one chunk, the back end begins its empty blob once more.
                let at = row.stored_bytes();
                let parts = row.extend(keys, Subject::Blob(name), parts, is_last);
                if !is_last {
                    self.unfinished.insert(name, row);
                }
                BlobOp::PutChunk { name, at, parts, is_last }
            }
            BlobOp::Get { name, at, len } => self.read(tag, Read { name, at, len, attempt_count: 1 }),
            BlobOp::Delete { name } => {
                self.unfinished.remove(&name);
                BlobOp::Delete { name }
            }
            op @ (BlobOp::List { .. } | BlobOp::Reserve { .. } | BlobOp::UseReserve { .. }) => op,
        })
    }

    /// Takes the back end's result.
    pub fn finish(&mut self, tag: BlobTag, done: BlobDone) -> Next {
        Next::Done(match (done, self.reads.remove(&tag)) {
            (BlobDone::Got(got), Some(read)) => {
                let may_repeat = got.is_ok() && read.attempt_count < READS_MAX;
                match self.cipher.open_exact(read.name, read.at, read.len, got) {
                    Err(_) if may_repeat => {
                        return Next::Submit(self.read(tag, Read { attempt_count: read.attempt_count + 1, ..read }));
                    }
                    opened => BlobDone::Got(opened),
                }
            }
            (BlobDone::Listed(Ok(mut blobs)), _) => {
                blobs.iter_mut().for_each(|(_, bytes)| *bytes = self.cipher.plain_bytes(*bytes));
                BlobDone::Listed(Ok(blobs))
            }
            (done, _) => done,
        })
    }

    fn read(&mut self, tag: BlobTag, read: Read) -> BlobOp {
        let name = read.name;
        let (at, len) = self.cipher.stored_range(read.at, read.len);
        self.reads.insert(tag, read);
        BlobOp::Get { name, at, len }
    }
}

impl<B: Blobs> EncryptedBlobs<B> {
    pub fn new(inner: B, cipher: &Cipher) -> EncryptedBlobs<B> {
        EncryptedBlobs { inner, sealer: BlobSealer::new(cipher.clone()), refused: VecDeque::new() }
    }

    fn finish(&mut self, (tag, done): (BlobTag, BlobDone)) -> Option<(BlobTag, BlobDone)> {
        match self.sealer.finish(tag, done) {
            Next::Done(done) => return Some((tag, done)),
            Next::Submit(op) => self.inner.submit(tag, op),
        }
        None
    }
}

impl<B: Blobs> Blobs for EncryptedBlobs<B> {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        match self.sealer.begin(tag, op) {
            Next::Submit(op) => self.inner.submit(tag, op),
            Next::Done(done) => self.refused.push_back((tag, done)),
        }
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        let mut found = self.refused.pop_front();
        while found.is_none() {
            let done = self.inner.poll_done()?;
            found = self.finish(done);
        }
        found
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        let mut found = self.refused.pop_front();
        loop {
            if let Some(found) = found {
                return found;
            }
            let done = self.inner.wait_done();
            found = self.finish(done);
        }
    }
}
