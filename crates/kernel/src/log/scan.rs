// SPDX-License-Identifier: Apache-2.0
//! Scans records outside the shard, because two kilobytes can decompress to 64 MiB and take 100 ms.
//!
//! Owns: the kinds of scans, as pure functions.
//! Must not know: who waits for the result.

use crate::log::locate::{self, TimeMatch, TimeSearch};
use crate::log::term_search::TermSearch;
use bytes::Bytes;
use model::Offset;
use model::batch::{self, Batch, BatchError, Header, Rules, Validation};

/// A background scan job.
#[derive(Debug)]
pub struct Scan {
    /// Correlates the job with its result.
    pub number: u64,
    pub task: ScanFor,
}

#[derive(Debug)]
pub enum ScanFor {
    /// Validates a producer's batch, and gives the batch its stored form.
    Validation { batch: Batch, rules: Rules },
    /// Finds records by key or message id in whole batches that start at `first`.
    Term { search: Box<TermSearch>, chunks: Vec<Bytes>, first: Offset },
    /// Finds a record by timestamp in whole batches, starting at an offset.
    Time { batches: Vec<(Bytes, Header)>, time: TimeSearch, from: Offset },
}

/// The result of a scan job.
#[derive(Debug)]
pub struct Scanned {
    pub number: u64,
    pub findings: Findings,
}

#[derive(Debug)]
pub enum Findings {
    /// Never [`Validation::Deferred`].
    Validation(Result<Validation, BatchError>),
    Term(Box<TermSearch>),
    /// `time` continues the search if nothing was found. `malformed` counts the malformed batches.
    Time {
        time: TimeSearch,
        found: Option<TimeMatch>,
        malformed: u64,
    },
}

impl Scan {
    pub fn run(self) -> Scanned {
        let findings = match self.task {
            ScanFor::Term { mut search, chunks, first } => {
                search.scan(&chunks, first);
                Findings::Term(search)
            }
            // The append compares the stored form with the topic's own limit.
            ScanFor::Validation { batch, rules } => {
                Findings::Validation(batch::validate(batch.bytes().clone(), usize::MAX, &rules, None))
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
