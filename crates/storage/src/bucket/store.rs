// SPDX-License-Identifier: Apache-2.0
//! The requests that Polylog sends to an object store, and the meaning of each answer.
//!
//! Must not know: the names or contents of objects.
//!
//! A driver sends each request once and answers each request once, in any order. Machines own all retries, because only
//! a machine knows whether a repetition is safe. Keys are relative to the configured prefix.

use bytes::Bytes;
use std::fmt;
use std::ops::Range;

/// A state machine that talks to the store. Times are monotonic microseconds that include suspensions of the machine.
///
/// After any input, the driver drains [`StoreClient::poll_request`] and rereads [`StoreClient::poll_timeout`].
pub trait StoreClient {
    /// The next request that is due. The driver sends the request after `now_us`, never before.
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)>;
    /// Takes the outcome of a request.
    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome);
    /// The time at which the driver must poll for requests again, even without an outcome.
    fn poll_timeout(&self) -> Option<u64>;
    /// The index of the log store that a request goes to, or `None` for the bucket.
    fn log_store_of(&self, _id: StoreRequestId) -> Option<usize> {
        None
    }
}

/// One machine's number for one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreRequestId(pub u64);

/// An operation on the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Put-if-absent. Answers `Done` or `Taken`.
    Create { key: String, parts: Vec<Bytes> },
    /// An unconditional put. Answers `Done`.
    Overwrite { key: String, parts: Vec<Bytes> },
    /// Answers `Object` or `Missing`.
    Get { key: String, span: Span },
    /// Answers `Listed` with all keys below a prefix that ends in `/`, or only with the keys after `after`.
    List { prefix: String, after: Option<String> },
    /// Answers `Done`, also for missing objects.
    Delete { keys: Vec<String> },
    /// One step of a multipart upload, for an object that is too large to buffer.
    Upload { key: String, step: UploadStep },
}

/// A step of a multipart upload. `Part` and `Finish` answer `Missing` once the upload is finished or aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadStep {
    /// Answers `Receipt` with the upload's id.
    Begin,
    /// Answers `Receipt`. Indexes start at 0. All parts except the last must have one size of at least 5 MiB.
    Part { upload: String, index: u32, parts: Vec<Bytes> },
    /// Makes the object from the parts, unconditionally. Answers `Done`.
    Finish { upload: String, receipts: Vec<String> },
    /// Answers `Done`, also for an unknown upload.
    Abort { upload: String },
}

impl Request {
    /// The request's key, prefix or first key.
    pub fn key(&self) -> &str {
        match self {
            Request::Create { key, .. }
            | Request::Overwrite { key, .. }
            | Request::Get { key, .. }
            | Request::Upload { key, .. }
            | Request::List { prefix: key, .. } => key,
            Request::Delete { keys } => keys.first().map_or("", String::as_str),
        }
    }

    /// The number of object bytes that the request carries.
    pub fn body_bytes(&self) -> u64 {
        match self {
            Request::Create { parts, .. }
            | Request::Overwrite { parts, .. }
            | Request::Upload { step: UploadStep::Part { parts, .. }, .. } => {
                parts.iter().map(|part| part.len() as u64).sum()
            }
            Request::Get { .. } | Request::List { .. } | Request::Delete { .. } | Request::Upload { .. } => 0,
        }
    }
}

/// The part of an object to read. The object's end cuts a span short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    Whole,
    Range { at: u64, len: u32 },
    End { len: u32 },
}

impl Span {
    /// The positions that a complete answer holds, for an object of `object_len` bytes.
    pub fn within(self, object_len: u64) -> Range<u64> {
        match self {
            Span::Whole => 0..object_len,
            Span::Range { at, len } => at.min(object_len)..at.saturating_add(len.into()).min(object_len),
            Span::End { len } => object_len.saturating_sub(len.into())..object_len,
        }
    }
}

/// The store's answer, or the reason why no answer came.
pub type Outcome = Result<Answer, StoreError>;

/// A definite answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    /// Status 412: the key has an object, possibly from an earlier attempt of the same put.
    Taken,
    /// The bytes are unverified, and may be short or damaged. `object_len` is the length of the whole object.
    Object {
        bytes: Bytes,
        object_len: u64,
    },
    /// The bucket exists and has no such key.
    Missing,
    /// Keys with their lengths, sorted by key.
    Listed(Vec<(String, u64)>),
    /// The store's opaque name for an upload or a part.
    Receipt(String),
}

/// A request without a definite answer. The request may have taken effect, and may still take effect much later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// Status 409: the put raced with another request. The key may or may not have an object.
    Conflict,
    /// A timeout, a broken connection, or status 429 or 5xx. A retry will probably succeed soon.
    Unavailable(String),
    /// The credentials or the bucket are wrong. The text tells the operator what to do.
    Refused(String),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Conflict => f.write_str("the request raced with another request for the same key"),
            StoreError::Unavailable(why) | StoreError::Refused(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for StoreError {}
