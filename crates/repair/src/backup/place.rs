// SPDX-License-Identifier: Apache-2.0
//! A bucket or a folder, as blocking requests. A failed request never passes for a missing object.

use crate::CannotRun;
use crate::objects::{self, Stored, TIMEOUT_US};
use bytes::Bytes;
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use storage::bucket::blobs::BucketBlobs;
use storage::bucket::store::{Answer, Outcome, Request, StoreClient};

/// A download may damage bytes, so only this many bad reads show a damaged object.
pub(super) const READS_MAX: usize = 4;
/// S3's limit for one request.
const DELETES_MAX: usize = 1_000;

/// Anything that stores objects by key.
pub trait Objects: fmt::Display + Send + Sync {
    /// Blocks until the answer is definite, or until further attempts seem hopeless.
    fn answer(&self, request: Request) -> Outcome;
}

impl Objects for s3::Store {
    fn answer(&self, request: Request) -> Outcome {
        Ok(self.ask_all(vec![request], TIMEOUT_US)?.remove(0))
    }
}

#[derive(Clone)]
pub struct BackupStore(Arc<dyn Objects>);

impl BackupStore {
    pub fn new(objects: impl Objects + 'static) -> BackupStore {
        BackupStore(Arc::new(objects))
    }

    pub(super) fn ask(&self, request: Request) -> Result<Answer, CannotRun> {
        self.0.answer(request).map_err(|error| CannotRun(format!("{self}: {error}")))
    }

    /// The keys below a prefix, with their lengths.
    pub(super) fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, CannotRun> {
        match self.ask(Request::List { prefix: prefix.to_owned(), after: None })? {
            Answer::Listed(listed) => Ok(listed.into_iter().collect()),
            other => Err(CannotRun(format!("{self} answered a listing with {other:?}"))),
        }
    }

    pub(super) fn fetch<T>(&self, key: &str, decode: impl Fn(Bytes) -> Option<T>) -> Result<Stored<T>, CannotRun> {
        for _ in 0..READS_MAX {
            let Answer::Object { bytes, .. } = self.ask(objects::get(key))? else { return Ok(Stored::Missing) };
            if let Some(value) = decode(bytes) {
                return Ok(Stored::Intact(value));
            }
        }
        Ok(Stored::Damaged)
    }

    pub(super) fn put(&self, key: String, parts: Vec<Bytes>) -> Result<(), CannotRun> {
        self.ask(Request::Overwrite { key, parts }).map(drop)
    }

    /// Put-if-absent. Returns whether the key holds these bytes, possibly from an earlier attempt.
    pub(super) fn create(&self, key: &str, bytes: Bytes) -> Result<bool, CannotRun> {
        Ok(self.ask(Request::Create { key: key.to_owned(), parts: vec![bytes.clone()] })? == Answer::Done
            || self.fetch(key, |found| (found == bytes).then_some(()))?.intact().is_some())
    }

    pub(super) fn delete(&self, keys: impl IntoIterator<Item = String>) -> Result<(), CannotRun> {
        let keys: Vec<String> = keys.into_iter().collect();
        keys.chunks(DELETES_MAX).try_for_each(|keys| self.ask(Request::Delete { keys: keys.to_vec() }).map(drop))
    }

    pub(super) fn blobs(&self) -> PlaceBlobs {
        // The place has done all retries, so the machine needs no patience.
        PlaceBlobs { place: self.clone(), machine: BucketBlobs::new(0, 0) }
    }
}

impl fmt::Display for BackupStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Finishes each operation during its submission.
pub(super) struct PlaceBlobs {
    place: BackupStore,
    machine: BucketBlobs,
}

impl Blobs for PlaceBlobs {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        self.machine.submit(tag, op);
        while let Some((id, request)) = self.machine.poll_request(0) {
            self.machine.handle_outcome(0, id, self.place.0.answer(request));
        }
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.machine.poll_done()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.machine.poll_done().expect("wait_done was called with nothing submitted")
    }
}
