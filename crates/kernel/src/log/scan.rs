// SPDX-License-Identifier: Apache-2.0
//! Looking into batches, off the shard: a few hundred kilobytes there may inflate to 64 MiB, and take a tenth of a second.
//!
//! Owns: what can be looked for. Pure. Must not know: who waits for it (`shard/looks.rs`).

use crate::log::locate::{self, Found, Time};
use bytes::Bytes;
use model::Offset;
use model::batch::{Batch, Header, Keys, look_for_keys};

/// Something to be looked for.
#[derive(Debug)]
pub struct Scan {
    /// Comes back with what was found.
    pub number: u64,
    pub task: ScanFor,
}

#[derive(Debug)]
pub enum ScanFor {
    /// Whether each record of a batch has a key.
    Keys(Batch),
    /// A record by its time, from an offset on, in whole batches.
    Time { batches: Vec<(Bytes, Header)>, time: Time, from: Offset },
}

/// What was found.
#[derive(Debug)]
pub struct Scanned {
    pub number: u64,
    pub findings: Findings,
}

#[derive(Debug)]
pub enum Findings {
    Keys(Keys),
    /// `time` goes on with the search if nothing was found. So many batches were not well formed.
    Time {
        time: Time,
        found: Option<Found>,
        malformed: u64,
    },
}

impl Scan {
    /// Does it.
    pub fn run(self) -> Scanned {
        let findings = match self.task {
            ScanFor::Keys(batch) => {
                let mut unbounded = usize::MAX;
                let keys = look_for_keys(batch.bytes(), batch.header(), &mut unbounded);
                Findings::Keys(keys.unwrap_or(Keys::Malformed))
            }
            ScanFor::Time { batches, mut time, from } => {
                let mut malformed = 0;
                let found = locate::in_batches(&batches, &mut time, from, &mut malformed);
                Findings::Time { time, found, malformed }
            }
        };
        Scanned { number: self.number, findings }
    }
}
