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
pub struct Look {
    /// Comes back with what was found.
    pub number: u64,
    pub task: LookFor,
}

#[derive(Debug)]
pub enum LookFor {
    /// Whether each record of a batch has a key.
    Keys(Batch),
    /// A record by its time, from an offset on, in whole batches.
    Time { batches: Vec<(Bytes, Header)>, time: Time, from: Offset },
}

/// What was found.
#[derive(Debug)]
pub struct Looked {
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

impl Look {
    /// Does it.
    pub fn run(self) -> Looked {
        let findings = match self.task {
            LookFor::Keys(batch) => {
                let mut unbounded = usize::MAX;
                let keys = look_for_keys(batch.bytes(), batch.header(), &mut unbounded);
                Findings::Keys(keys.unwrap_or(Keys::Malformed))
            }
            LookFor::Time { batches, mut time, from } => {
                let mut malformed = 0;
                let found = locate::in_batches(&batches, &mut time, from, &mut malformed);
                Findings::Time { time, found, malformed }
            }
        };
        Looked { number: self.number, findings }
    }
}
