// SPDX-License-Identifier: Apache-2.0
//! Carries out blob operations in a bucket.
//!
//! Owns: the requests for each operation, and the buffer of a blob that arrives in chunks.
//! Must not know: who owns the shard. The caller decides whether a delete is safe.
//! Invariants:
//! - Every operation gets exactly one result.
//! - An unfinished blob holds at most one part and one chunk in memory.
//! - A read is never short. The reader verifies the checksums.

use super::names::{self, Name};
use super::retry::{Retrier, Settled};
use super::store::{Answer, Outcome, Request, Span, StoreClient, StoreRequestId, UploadStep};
use bytes::Bytes;
use model::Corrupt;
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, StorageError};
use std::collections::{BTreeMap, VecDeque};

/// S3 allows 10,000 parts, so a blob can reach 80 GiB.
const PART_BYTES: usize = 8 << 20;
/// A put recognizes its own earlier attempt by the length and this many final bytes, which hold a blob's checksums.
const END_BYTES: usize = 4096;
/// A read may be damaged on its way, so only this many differing reads show another writer's blob.
const COMPARISONS_MAX: u32 = 8;

/// The blobs of all shards in one bucket. The caller bounds the number of open operations.
pub struct BucketBlobs {
    requests: Retrier<Job>,
    part_bytes: usize,
    unfinished: BTreeMap<BlobName, Unfinished>,
    done: VecDeque<(BlobTag, BlobDone)>,
}

/// The reason for a request.
enum Job {
    Put(Put),
    Get { tag: BlobTag, name: BlobName, at: u64, len: u32 },
    List(BlobTag),
    Delete(BlobTag),
    Upload(BlobName),
    Abort,
}

struct Put {
    tag: BlobTag,
    name: BlobName,
    parts: Vec<Bytes>,
    comparisons: u32,
    result: fn(Result<(), StorageError>) -> BlobDone,
}

/// A blob that arrives in chunks.
#[derive(Default)]
struct Unfinished {
    /// The length of all chunks so far.
    len: u64,
    unsent: Vec<Bytes>,
    has_last_chunk: bool,
    /// The chunk that waits for the store.
    waiting: Option<BlobTag>,
    upload: Option<String>,
    receipts: Vec<String>,
}

impl BucketBlobs {
    /// An operation fails with [`StorageError::Io`] when a request exhausts `timeout_us`, as in [`Retrier::new`].
    pub fn new(seed: u64, timeout_us: u64) -> BucketBlobs {
        let requests = Retrier::new(seed, timeout_us);
        BucketBlobs { requests, part_bytes: PART_BYTES, unfinished: BTreeMap::new(), done: VecDeque::new() }
    }

    /// Sets the part size, so that the small blobs of a simulation also use multipart uploads.
    pub fn with_part_bytes(self, part_bytes: usize) -> BucketBlobs {
        BucketBlobs { part_bytes: part_bytes.max(1), ..self }
    }

    /// Starts an operation. A repeated `Put` of the same bytes succeeds.
    pub fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        if let Some(refusal) = op.refusal() {
            return self.done.push_back((tag, refusal));
        }
        match op {
            BlobOp::Put { name, parts } => self.put(Put { tag, name, parts, comparisons: 0, result: BlobDone::Put }),
            BlobOp::PutChunk { name, at, parts, is_last } => self.add_chunk(tag, name, at, parts, is_last),
            BlobOp::Get { name, at, len } => {
                let get = Request::Get { key: names::blob(name), span: Span::Range { at, len } };
                self.requests.send(Job::Get { tag, name, at, len }, get);
            }
            BlobOp::List { shard, kind } => {
                self.requests.send(Job::List(tag), Request::List { prefix: names::blobs(shard, kind), after: None });
            }
            BlobOp::Delete { name } => {
                self.end_upload(name, Err(missing(name)));
                self.requests.send(Job::Delete(tag), Request::Delete { keys: vec![names::blob(name)] });
            }
            // A bucket is never full.
            BlobOp::Reserve { .. } | BlobOp::UseReserve { .. } => {
                self.done.push_back((tag, BlobDone::Reserved(Ok(()))))
            }
        }
    }

    /// The next result, if one is known.
    pub fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.done.pop_front()
    }

    /// Whether no request is open and no result waits.
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.done.is_empty()
    }

    fn put(&mut self, put: Put) {
        let create = Request::Create { key: names::blob(put.name), parts: put.parts.clone() };
        self.requests.send(Job::Put(put), create);
    }

    fn advance_put(&mut self, mut put: Put, outcome: Outcome) {
        let name = put.name;
        let result = match outcome {
            Ok(Answer::Done) => Ok(()),
            Ok(Answer::Object { bytes, object_len }) if is_end_of(&put.parts, &bytes, object_len) => Ok(()),
            Ok(Answer::Taken | Answer::Object { .. }) if put.comparisons < COMPARISONS_MAX => {
                put.comparisons += 1;
                return self.requests.send(Job::Put(put), get_end(name));
            }
            Ok(Answer::Object { .. }) => Err(StorageError::Exists { name: name.to_string() }),
            other => Err(failure(&names::blob(name), other)),
        };
        self.done.push_back((put.tag, (put.result)(result)));
    }

    fn add_chunk(&mut self, tag: BlobTag, name: BlobName, at: u64, parts: Vec<Bytes>, is_last: bool) {
        if at == 0 {
            self.end_upload(name, Err(missing(name)));
            self.unfinished.insert(name, Unfinished::default());
        }
        let Some(blob) = self.unfinished.get_mut(&name).filter(|blob| blob.len == at && blob.waiting.is_none()) else {
            return self.done.push_back((tag, BlobDone::PutChunk(Err(missing(name)))));
        };
        blob.len += total(&parts) as u64;
        if is_last && blob.upload.is_none() {
            let parts = [std::mem::take(&mut blob.unsent), parts].concat();
            self.unfinished.remove(&name);
            return self.put(Put { tag, name, parts, comparisons: 0, result: BlobDone::PutChunk });
        }
        // A small slice may keep a large read buffer alive, so the buffer holds a copy.
        blob.unsent.push(parts.concat().into());
        (blob.waiting, blob.has_last_chunk) = (Some(tag), is_last);
        self.continue_upload(name);
    }

    /// Sends the upload's next request, or asks for the next chunk.
    fn continue_upload(&mut self, name: BlobName) {
        let Some(blob) = self.unfinished.get_mut(&name) else { return };
        let unsent_bytes = total(&blob.unsent);
        if unsent_bytes < self.part_bytes && !blob.has_last_chunk {
            return self.done.extend(blob.waiting.take().map(|tag| (tag, BlobDone::PutChunk(Ok(())))));
        }
        let request = match blob.upload.clone() {
            // Finishing an upload would replace an existing blob, so a read checks the name first.
            None => get_end(name),
            Some(upload) if unsent_bytes > 0 => {
                let parts = take_front(&mut blob.unsent, self.part_bytes);
                step(name, UploadStep::Part { upload, index: blob.receipts.len() as u32, parts })
            }
            Some(upload) => step(name, UploadStep::Finish { upload, receipts: blob.receipts.clone() }),
        };
        self.requests.send(Job::Upload(name), request);
    }

    fn advance_upload(&mut self, name: BlobName, request: &Request, outcome: Outcome) {
        let Some(blob) = self.unfinished.get_mut(&name) else { return };
        let is_finish = matches!(request, Request::Upload { step: UploadStep::Finish { .. }, .. });
        match (&blob.upload, outcome) {
            (None, Ok(Answer::Missing)) => self.requests.send(Job::Upload(name), step(name, UploadStep::Begin)),
            (None, Ok(Answer::Object { .. })) => {
                self.end_upload(name, Err(StorageError::Exists { name: name.to_string() }))
            }
            (None, Ok(Answer::Receipt(upload))) => {
                blob.upload = Some(upload);
                self.continue_upload(name);
            }
            (Some(_), Ok(Answer::Receipt(receipt))) => {
                blob.receipts.push(receipt);
                self.continue_upload(name);
            }
            (Some(_), Ok(Answer::Done)) => self.end_upload(name, Ok(())),
            // An earlier attempt may have finished the upload.
            (Some(_), Ok(Answer::Missing)) if is_finish => self.requests.send(Job::Upload(name), get_end(name)),
            (Some(_), Ok(Answer::Object { object_len, .. })) if object_len == blob.len => self.end_upload(name, Ok(())),
            (_, other) => self.end_upload(name, Err(failure(request.key(), other))),
        }
    }

    /// Forgets an unfinished blob, and gives the waiting chunk its result.
    fn end_upload(&mut self, name: BlobName, result: Result<(), StorageError>) {
        let Some(blob) = self.unfinished.remove(&name) else { return };
        self.requests.retain(|job| !matches!(job, Job::Upload(other) if *other == name));
        if let Some(upload) = blob.upload.filter(|_| result.is_err()) {
            self.requests.send(Job::Abort, step(name, UploadStep::Abort { upload }));
        }
        self.done.extend(blob.waiting.map(|tag| (tag, BlobDone::PutChunk(result))));
    }
}

impl StoreClient for BucketBlobs {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(Settled { tag: job, request, outcome, .. }) = self.requests.handle_outcome(now_us, id, outcome) else {
            return;
        };
        let done = match (job, outcome) {
            (Job::Put(put), outcome) => return self.advance_put(put, outcome),
            (Job::Upload(name), outcome) => return self.advance_upload(name, &request, outcome),
            // A failed abort leaves invisible parts, as a crash does. The bucket's rule for such parts removes both.
            (Job::Abort, _) => return,
            (Job::Get { tag, name, at, len }, outcome) => (tag, BlobDone::Got(exact_read(name, at, len, outcome))),
            (Job::List(tag), Ok(Answer::Listed(keys))) => (tag, BlobDone::Listed(Ok(blobs_among(&keys)))),
            (Job::List(tag), other) => (tag, BlobDone::Listed(Err(failure(request.key(), other)))),
            (Job::Delete(tag), Ok(Answer::Done)) => (tag, BlobDone::Deleted(Ok(()))),
            (Job::Delete(tag), other) => (tag, BlobDone::Deleted(Err(failure(request.key(), other)))),
        };
        self.done.push_back(done);
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

fn get_end(name: BlobName) -> Request {
    Request::Get { key: names::blob(name), span: Span::End { len: END_BYTES as u32 } }
}

fn step(name: BlobName, step: UploadStep) -> Request {
    Request::Upload { key: names::blob(name), step }
}

pub(super) fn exact_read(name: BlobName, at: u64, len: u32, outcome: Outcome) -> Result<Bytes, StorageError> {
    match outcome {
        Ok(Answer::Object { bytes, object_len }) if at.saturating_add(len.into()) <= object_len => Ok(bytes),
        Ok(Answer::Object { object_len, .. }) => {
            let why = format!("a read of {len} bytes at {at} exceeds the blob's {object_len} bytes");
            Err(StorageError::Corrupt(Corrupt { name: name.to_string(), at: object_len, why }))
        }
        Ok(Answer::Missing) => Err(missing(name)),
        other => Err(failure(&names::blob(name), other)),
    }
}

fn blobs_among(keys: &[(String, u64)]) -> Vec<(BlobName, u64)> {
    let blob = |(key, len): &(String, u64)| match names::parse(key)? {
        Name::Blob(name) => Some((name, *len)),
        _ => None,
    };
    keys.iter().filter_map(blob).collect()
}

fn missing(name: BlobName) -> StorageError {
    StorageError::Missing { name: name.to_string() }
}

fn failure(key: &str, outcome: Outcome) -> StorageError {
    let why = outcome.map_or_else(|error| error.to_string(), |_| "somebody else removed or changed the object".into());
    StorageError::Io { name: key.to_owned(), why }
}

fn total(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

fn is_end_of(parts: &[Bytes], end: &[u8], object_len: u64) -> bool {
    total(parts) as u64 == object_len && parts.iter().flatten().rev().take(END_BYTES).eq(end.iter().rev())
}

/// Removes and returns up to `wanted` bytes, without a copy.
fn take_front(parts: &mut Vec<Bytes>, mut wanted: usize) -> Vec<Bytes> {
    let mut front = Vec::new();
    parts.retain_mut(|part| {
        let taken = part.len().min(wanted);
        wanted -= taken;
        front.push(part.split_to(taken));
        !part.is_empty()
    });
    front
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::memory::{self, MemoryStore};
    use crate::bucket::retry::FOREVER;
    use crate::bucket::store::StoreError;
    use crate::suite::blobs::{blobs_suite, run, segment};
    use model::random::Random;
    use model::storage::Blobs;

    /// The machine on an unreliable store.
    struct Driven {
        machine: BucketBlobs,
        store: MemoryStore,
        random: Random,
        now_us: u64,
    }

    impl Driven {
        fn new(seed: u64, part_bytes: usize) -> Driven {
            let machine = BucketBlobs::new(seed, FOREVER).with_part_bytes(part_bytes);
            Driven { machine, store: MemoryStore::new(), random: Random::new(seed), now_us: 0 }
        }
    }

    impl Blobs for Driven {
        fn submit(&mut self, tag: BlobTag, op: BlobOp) {
            self.machine.submit(tag, op);
        }

        fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
            self.machine.poll_done()
        }

        fn wait_done(&mut self) -> (BlobTag, BlobDone) {
            let store = |request: Request| match self.store.apply_unreliably(request.clone(), &mut self.random) {
                // The contract's reader has no checksums, so ranges may be short but not damaged.
                Ok(Answer::Object { bytes, object_len }) => match &request {
                    Request::Get { key, span: span @ Span::Range { .. } } => {
                        let from = self.store.objects[key].slice(span.within(object_len).start as usize..);
                        Ok(Answer::Object { bytes: from.slice(..bytes.len()), object_len })
                    }
                    _ => Ok(Answer::Object { bytes, object_len }),
                },
                outcome => outcome,
            };
            memory::run(&mut self.machine, &mut self.now_us, store, BucketBlobs::poll_done)
        }
    }

    fn chunk(at: u64, text: &'static str, is_last: bool) -> BlobOp {
        BlobOp::PutChunk { name: segment(1), at, parts: vec![text.into()], is_last }
    }

    #[test]
    fn blobs_in_an_unreliable_bucket_keep_the_contract() {
        let mut seeds = 0..;
        for part_bytes in [300_000, 1_000_000, PART_BYTES] {
            blobs_suite(|| Driven::new(seeds.next().unwrap(), part_bytes));
        }
    }

    #[test]
    fn an_upload_has_parts_of_one_size_and_never_replaces_a_blob() {
        for seed in 0..200 {
            let mut blobs = Driven::new(seed, 4);
            for op in [chunk(0, "abc", false), chunk(3, "defghi", false), chunk(9, "jklm", true)] {
                assert_eq!(run(&mut blobs, op), BlobDone::PutChunk(Ok(())), "seed {seed}");
                assert!(blobs.store.uploads.values().flatten().all(|(_, part)| part.len() == 4));
                assert!(blobs.machine.unfinished.values().all(|blob| total(&blob.unsent) < 4));
            }
            let again = run(&mut blobs, chunk(0, "other", false));
            assert!(matches!(again, BlobDone::PutChunk(Err(StorageError::Exists { .. }))));
            assert_eq!(blobs.store.objects[&names::blob(segment(1))], "abcdefghijklm");
        }
    }

    #[test]
    fn a_delete_aborts_the_upload_and_answers_the_waiting_chunk() {
        let Driven { mut machine, mut store, .. } = Driven::new(1, 4);
        machine.submit(BlobTag(1), chunk(0, "abcd", false));
        store.serve(0, &mut machine);
        assert_eq!((machine.poll_done(), store.uploads.len()), (Some((BlobTag(1), BlobDone::PutChunk(Ok(())))), 1));
        machine.submit(BlobTag(2), chunk(4, "efgh", true));
        machine.submit(BlobTag(3), BlobOp::Delete { name: segment(1) });
        store.serve(0, &mut machine);
        assert_eq!(machine.poll_done(), Some((BlobTag(2), BlobDone::PutChunk(Err(missing(segment(1)))))));
        assert_eq!(machine.poll_done(), Some((BlobTag(3), BlobDone::Deleted(Ok(())))));
        assert!(machine.is_idle() && store.uploads.is_empty() && store.objects.is_empty());
    }

    #[test]
    fn an_absent_store_yields_an_io_error_and_never_a_missing_blob() {
        let mut machine = BucketBlobs::new(1, 1_000_000);
        machine.submit(BlobTag(1), BlobOp::Get { name: segment(1), at: 0, len: 1 });
        let away = |_| Err(StoreError::Unavailable("503".into()));
        let (_, done) = memory::run(&mut machine, &mut 0, away, BucketBlobs::poll_done);
        assert_eq!(done, BlobDone::Got(Err(StorageError::Io { name: names::blob(segment(1)), why: "503".into() })));
    }
}
