// SPDX-License-Identifier: Apache-2.0
//! An object store in memory, which defines the effect of each request for tests and the simulator.
//!
//! Must not know: the names or contents of objects.

use super::store::{Answer, Outcome, Request, StoreClient, StoreError, UploadStep};
use bytes::Bytes;
use model::random::Random;
use std::collections::BTreeMap;

/// The objects and unfinished uploads of one bucket.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    pub objects: BTreeMap<String, Bytes>,
    /// The parts of each unfinished upload, by upload id and index.
    pub uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
    uploads_begun: u64,
}

impl MemoryStore {
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Lets the request take effect, and returns the true answer.
    pub fn apply(&mut self, request: Request) -> Answer {
        match request {
            Request::Create { key, .. } if self.objects.contains_key(&key) => Answer::Taken,
            Request::Create { key, parts } | Request::Overwrite { key, parts } => {
                self.objects.insert(key, parts.concat().into());
                Answer::Done
            }
            Request::Get { key, span } => self.objects.get(&key).map_or(Answer::Missing, |object| {
                let object_len = object.len() as u64;
                let range = span.within(object_len);
                Answer::Object { bytes: object.slice(range.start as usize..range.end as usize), object_len }
            }),
            Request::List { prefix, after } => {
                let below = self.objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
                let wanted = below.filter(|(key, _)| Some(*key) > after.as_ref());
                Answer::Listed(wanted.map(|(key, object)| (key.clone(), object.len() as u64)).collect())
            }
            Request::Delete { keys } => {
                for key in keys {
                    self.objects.remove(&key);
                }
                Answer::Done
            }
            Request::Upload { key, step } => self.upload(key, step),
        }
    }

    /// Like [`MemoryStore::apply`], but loses some requests and answers, and cuts or damages some reads.
    pub fn apply_unreliably(&mut self, request: Request, random: &mut Random) -> Outcome {
        let outcome = random.u64() % 8;
        if outcome == 0 {
            return Err(StoreError::Conflict);
        }
        match (outcome, self.apply(request)) {
            (1 | 2, _) => Err(StoreError::Unavailable("the answer was lost".to_owned())),
            (3, Answer::Object { bytes, object_len }) => {
                Ok(Answer::Object { bytes: bytes.slice(..bytes.len() / 2), object_len })
            }
            (4, Answer::Object { bytes, object_len }) if !bytes.is_empty() => {
                let mut damaged = bytes.to_vec();
                damaged[random.u64() as usize % bytes.len()] ^= 1 << (random.u64() % 8);
                Ok(Answer::Object { bytes: damaged.into(), object_len })
            }
            (_, answer) => Ok(answer),
        }
    }

    /// Answers the machine's requests at `now_us`, until no request is due.
    pub fn serve(&mut self, now_us: u64, machine: &mut impl StoreClient) {
        while let Some((id, request)) = machine.poll_request(now_us) {
            machine.handle_outcome(now_us, id, Ok(self.apply(request)));
        }
    }

    fn upload(&mut self, key: String, step: UploadStep) -> Answer {
        match step {
            UploadStep::Begin => {
                self.uploads_begun += 1;
                let upload = self.uploads_begun.to_string();
                self.uploads.insert(upload.clone(), BTreeMap::new());
                Answer::Receipt(upload)
            }
            UploadStep::Part { upload, index, parts } => {
                let Some(stored) = self.uploads.get_mut(&upload) else { return Answer::Missing };
                stored.insert(index, parts.concat().into());
                Answer::Receipt(index.to_string())
            }
            UploadStep::Finish { upload, receipts } => {
                let Some(stored) = self.uploads.remove(&upload) else { return Answer::Missing };
                assert!(stored.keys().map(u32::to_string).eq(receipts), "the receipts name other parts");
                self.apply(Request::Overwrite { key, parts: stored.into_values().collect() })
            }
            UploadStep::Abort { upload } => {
                self.uploads.remove(&upload);
                Answer::Done
            }
        }
    }
}

/// Drives a machine until `result` yields. `store` answers each request at once, and the clock jumps to each timeout.
///
/// # Panics
/// If the machine has no result, no request and no timeout.
pub fn run<M: StoreClient, T>(
    machine: &mut M,
    now_us: &mut u64,
    mut store: impl FnMut(Request) -> Outcome,
    mut result: impl FnMut(&mut M) -> Option<T>,
) -> T {
    let mut is_idle = false;
    loop {
        if let Some(result) = result(machine) {
            return result;
        }
        if is_idle {
            *now_us = machine.poll_timeout().expect("the machine is stuck").max(*now_us);
        }
        let due = machine.poll_request(*now_us);
        is_idle = due.is_none();
        if let Some((id, request)) = due {
            machine.handle_outcome(*now_us, id, store(request));
        }
    }
}
