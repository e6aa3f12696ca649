// SPDX-License-Identifier: Apache-2.0
//! Carries hops and fan-out from a job's records to its rows, which ends a circle back to the job's input.
//!
//! Owns: the counts of one epoch's records. Must not know: how a circle comes about ([`model::fanout`]).
//!
//! A row has the counts of its own record. Any writer can forge those headers, and must not stop the rows of other
//! records that way. A row of an aggregate or a join has no single record, and takes the *lowest* counts that the job
//! has read since its previous such rows. The highest counts would only ever rise in a job that also reads the replies
//! to its results. The lowest counts rise only while the job reads nothing but its own output.

use continuous::{Epoch, Rows};
use model::batch::Record;
use model::fanout::{self, FANOUT_MAX, HOPS_MAX};
use std::collections::BTreeMap;

/// An epoch ends early with this many runs of records.
const RUNS_MAX: usize = 100_000;

/// A record's input, partition and offset.
pub type Origin = (usize, i32, i64);

/// The counts in the headers of one record.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyCounts {
    hops: u32,
    fanout: u32,
}

/// The counts of the records that the job has read in this epoch.
#[derive(Default)]
pub struct EpochCounts {
    /// The first record of each run of records with equal counts. Most fetches are one run.
    runs: BTreeMap<Origin, CopyCounts>,
    /// The input, the partition and the counts of the latest run.
    latest: Option<(usize, i32, CopyCounts)>,
    /// The lowest counts since the last epoch that had a row without a record.
    lowest: Option<CopyCounts>,
    /// The counts that stand in for the record of such a row.
    derived: CopyCounts,
    /// The number of rows of each record that has several.
    row_counts: BTreeMap<Origin, usize>,
}

impl CopyCounts {
    /// The highest counts that a job writes. A record with these counts causes neither a row nor an error record.
    pub const SPENT: CopyCounts = CopyCounts { hops: HOPS_MAX + 1, fanout: 1 };

    pub fn of(record: &Record<'_>) -> CopyCounts {
        let hops = fanout::hops_of(record);
        CopyCounts { hops, fanout: if hops > 0 { fanout::of(record) } else { 1 } }
    }

    /// The counts of the error record about this record. `None` ends a circle through the errors topic.
    pub fn of_error(self) -> Option<CopyCounts> {
        (self.hops < CopyCounts::SPENT.hops).then(|| CopyCounts { hops: self.hops + 1, ..self })
    }

    /// The counts for the rejection of a row beyond a limit, whose error record must not start the circle again.
    pub fn at_limit(self) -> CopyCounts {
        CopyCounts { hops: self.hops.max(HOPS_MAX), ..self }
    }

    /// Appends the counts to encoded headers, and returns the number of new headers.
    pub fn write(self, headers: &mut Vec<u8>) -> i32 {
        fanout::write_hops_header(headers, self.hops);
        if self.fanout > 1 {
            fanout::write_header(headers, self.fanout);
        }
        1 + i32::from(self.fanout > 1)
    }
}

impl EpochCounts {
    /// Notes a record. The records of a partition must come in order.
    pub fn add(&mut self, origin: Origin, counts: CopyCounts) {
        let (input, partition, _) = origin;
        if self.latest.replace((input, partition, counts)) != Some((input, partition, counts)) {
            self.runs.insert(origin, counts);
            self.lowest = Some(self.lowest.map_or(counts, |lowest| lowest.min(counts)));
        }
    }

    pub fn is_full(&self) -> bool {
        self.runs.len() >= RUNS_MAX
    }

    /// Prepares the counts of the epoch's rows and rejects. Call [`EpochCounts::clear`] after writing those.
    pub fn close(&mut self, epoch: &Epoch) {
        let of_rows = || epoch.rows.iter().flat_map(|Rows { origins, .. }| origins).copied();
        if of_rows().chain(epoch.rejects.iter().map(|reject| reject.origin)).any(|origin| self.find(origin).is_none()) {
            self.derived = self.lowest.take().unwrap_or(self.derived);
        }
        if self.runs.values().any(|counts| counts.hops > 0) {
            let mut origins: Vec<Origin> = of_rows().flatten().collect();
            origins.sort_unstable();
            let multiplied = origins.chunk_by(Origin::eq).filter(|equal| equal.len() > 1);
            self.row_counts = multiplied.map(|equal| (equal[0], equal.len())).collect();
        }
    }

    pub fn clear(&mut self) {
        *self = EpochCounts { lowest: self.lowest, derived: self.derived, ..EpochCounts::default() };
    }

    /// The counts of the record behind a row or a reject.
    pub fn of_record(&self, origin: Option<Origin>) -> CopyCounts {
        self.find(origin).unwrap_or(self.derived)
    }

    /// The counts of a row. The rows of a client's own record do not count as fan-out, so a list of any length can be
    /// unnested and then pass further jobs and triggers.
    ///
    /// # Errors
    /// The reason for the errors topic, if the row exceeds a limit.
    pub fn of_row(&self, origin: Option<Origin>) -> Result<CopyCounts, String> {
        let record = self.of_record(origin);
        let row_count = origin.filter(|_| record.hops > 0).and_then(|origin| self.row_counts.get(&origin));
        let fanout = fanout::times(record.fanout, row_count.copied().unwrap_or(1));
        if record.hops >= HOPS_MAX - 1 {
            return Err(format!("The row has reached {HOPS_MAX} hops, and seems to go round in a circle."));
        }
        if record.fanout > 1 && fanout > FANOUT_MAX {
            return Err(format!("The row would multiply its event into more than {FANOUT_MAX} copies."));
        }
        Ok(CopyCounts { hops: record.hops + 1, fanout })
    }

    /// `None` also for a record of an earlier epoch, whose row has waited in `OVER`.
    fn find(&self, origin: Option<Origin>) -> Option<CopyCounts> {
        let origin @ (input, partition, _) = origin?;
        self.runs.range((input, partition, i64::MIN)..=origin).next_back().map(|(_, counts)| *counts)
    }
}
