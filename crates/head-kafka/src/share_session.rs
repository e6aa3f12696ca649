// SPDX-License-Identifier: Apache-2.0
//! A connection's share session: the partitions that a member fetches, and the records that the member holds.
//!
//! Owns: the session's epoch, and the translation of acknowledged offsets into the kernel's receipts.
//! Must not know: commands, shards or responses.
//!
//! An acknowledgement names only offsets, so the session keeps the stamp of each acquired range. The kernel alone
//! decides whether a lease still runs. A connection has one session, and the session ends with the connection.
//!
//! Bounds: the session counts as session memory. A range is forgotten once its lock has run out.
//! Source: KIP-932, "Share sessions".

use crate::coordinator::share::Rules;
use crate::map::{PartitionRef, Refusal};
use crate::wire::messages::share_acknowledge::AcknowledgementBatch;
use crate::wire::{ErrorCode, Text, Uuid};
use contract::memory::{Charge, ClientMemory};
use kernel::api::lease::{self, LeasedBatches, Receipt};
use model::{Offset, PartitionId, ShardId};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The scope of share groups' ledgers, which is part of the stored format.
pub const SCOPE: &str = "share";
/// Estimated memory of a session, of each of its partitions, and of each acquired range.
const SESSION_BYTES: usize = 1_024;
const PARTITION_BYTES: usize = 256;
const RANGE_BYTES: usize = 96;

/// A topic's id and a partition's index.
pub type PartitionKey = (Uuid, i32);

pub struct ShareSession {
    pub group: Text,
    /// The group's name in the kernel.
    pub ledger: Arc<str>,
    pub member: Text,
    /// The epoch of the next request.
    pub epoch: i32,
    /// The partitions to fetch. True once the partition's ledger exists.
    pub partitions: BTreeMap<PartitionKey, bool>,
    /// The group's configs, and the monotonic time of their last request.
    pub rules: Option<(Rules, u64)>,
    held: BTreeMap<PartitionKey, Held>,
    charge: Charge,
}

/// The acquired records of one partition.
struct Held {
    shard: ShardId,
    partition: PartitionId,
    /// By first offset. Ranges never overlap.
    ranges: BTreeMap<u64, HeldRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldRange {
    pub end: u64,
    pub stamp: u64,
    pub deliveries: u32,
    /// The lock has certainly ended at this monotonic time.
    until_us: u64,
}

/// A client's decision about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    Accept,
    Release,
    Reject,
    Renew,
}

/// Consecutive offsets with one verdict and one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    pub verdict: AcknowledgeType,
    pub first: u64,
    pub range: HeldRange,
}

impl Acknowledged {
    pub fn receipts(&self, partition: PartitionId) -> Vec<Receipt> {
        let receipt = |offset| Receipt { partition, offset: Offset(offset), stamp: self.range.stamp };
        (self.first..self.range.end).map(receipt).collect()
    }
}

/// A share group's name in the kernel.
pub fn ledger_name(group: &str) -> Arc<str> {
    lease::scoped(group, SCOPE)
}

impl ShareSession {
    pub fn new(group: &str, member: &str, memory: &ClientMemory) -> ShareSession {
        ShareSession {
            group: group.into(),
            ledger: ledger_name(group),
            member: member.into(),
            epoch: 0,
            partitions: BTreeMap::new(),
            rules: None,
            held: BTreeMap::new(),
            charge: memory.charge(),
        }
    }

    /// Pays for the session and for a further range. Returns false if the memory for sessions is full.
    pub fn reserve(&mut self) -> bool {
        self.charge.try_resize(self.bytes() + PARTITION_BYTES + RANGE_BYTES).is_ok()
    }

    /// Pays for the ranges that the session holds, even beyond the budget: their leases exist already.
    pub fn settle_charge(&mut self) {
        self.charge.resize(self.bytes());
    }

    fn bytes(&self) -> usize {
        let range_count: usize = self.held.values().map(|held| held.ranges.len()).sum();
        SESSION_BYTES + (self.partitions.len() + self.held.len()) * PARTITION_BYTES + range_count * RANGE_BYTES
    }

    pub fn forget_expired(&mut self, now_us: u64) {
        self.held.retain(|_, held| {
            held.ranges.retain(|_, range| now_us < range.until_us);
            !held.ranges.is_empty()
        });
    }

    /// Notes the leases of a fetch.
    pub fn hold(&mut self, key: PartitionKey, place: &PartitionRef, leased: &LeasedBatches, until_us: u64) {
        let new = || Held { shard: place.shard, partition: place.partition, ranges: BTreeMap::new() };
        let held = self.held.entry(key).or_insert_with(new);
        for range in &leased.ranges {
            let first = range.first.0;
            let end = range.first.0 + u64::from(range.count);
            held.cut(first..end);
            held.ranges.insert(first, HeldRange { end, stamp: leased.stamp, deliveries: range.deliveries, until_us });
        }
    }

    /// Finds the lease of every acknowledged offset. The work is bounded by the request's size and the held ranges.
    ///
    /// # Errors
    /// INVALID_REQUEST for malformed batches, and INVALID_RECORD_STATE for an offset that the member does not hold.
    pub fn find(
        &self,
        key: PartitionKey,
        batches: &[AcknowledgementBatch],
        may_renew: bool,
    ) -> Result<Vec<Acknowledged>, Refusal> {
        let mut found = Vec::new();
        let mut last_end = 0;
        for (verdict, Range { start: mut first, end }) in verdicts(batches, may_renew)? {
            while first < end {
                let range = self.held.get(&key).and_then(|held| held.ranges.range(..=first).next_back());
                let Some((_, range)) = range.filter(|(_, range)| first < range.end && first >= last_end) else {
                    let message = format!("The member does not hold the record at offset {first}.");
                    return Err(Refusal::new(ErrorCode::InvalidRecordState, message));
                };
                last_end = range.end.min(end);
                found.push(Acknowledged { verdict, first, range: HeldRange { end: last_end, ..*range } });
                first = last_end;
            }
        }
        Ok(found)
    }

    /// Notes acknowledgements that the kernel has taken. A renewed lock runs until `until_us`.
    pub fn apply(&mut self, key: PartitionKey, acknowledged: &[Acknowledged], until_us: u64) {
        let Some(held) = self.held.get_mut(&key) else { return };
        for Acknowledged { verdict, first, range } in acknowledged {
            held.cut(*first..range.end);
            if *verdict == AcknowledgeType::Renew {
                held.ranges.insert(*first, HeldRange { until_us, ..*range });
            }
        }
    }

    /// Forgets all held records, and returns their receipts by partition.
    pub fn take_all(&mut self) -> impl Iterator<Item = (ShardId, Vec<Receipt>)> + use<> {
        std::mem::take(&mut self.held).into_values().map(|Held { shard, partition, ranges }| {
            let released = |(first, range)| Acknowledged { verdict: AcknowledgeType::Release, first, range };
            (shard, ranges.into_iter().flat_map(|held| released(held).receipts(partition)).collect())
        })
    }
}

impl Held {
    /// Removes these offsets from the ranges.
    fn cut(&mut self, Range { start, end }: Range<u64>) {
        while let Some((&first, &range)) = self.ranges.range(..end).next_back().filter(|(_, range)| start < range.end) {
            self.ranges.remove(&first);
            if end < range.end {
                self.ranges.insert(end, range);
            }
            if first < start {
                self.ranges.insert(first, HeldRange { end: start, ..range });
            }
        }
    }
}

/// Checks the form of one partition's batches, and returns the runs of equal verdicts.
fn verdicts(batches: &[AcknowledgementBatch], may_renew: bool) -> Result<Vec<(AcknowledgeType, Range<u64>)>, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let mut runs = Vec::new();
    let mut previous_last = 0;
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        if *first_offset < previous_last || first_offset > last_offset {
            return invalid("The acknowledged offsets must ascend from 0.");
        }
        previous_last = *last_offset;
        let mut first = *first_offset as u64;
        let end = *last_offset as u64 + 1;
        if types.len() != 1 && types.len() as u64 != end - first {
            return invalid("A batch needs one acknowledge type, or one for each offset.");
        }
        for run in types.chunk_by(|one, next| one == next) {
            let verdict = match run[0] {
                // A gap is a record that the client cannot find in its batch.
                0 | 1 => AcknowledgeType::Accept,
                2 => AcknowledgeType::Release,
                3 => AcknowledgeType::Reject,
                4 if may_renew => AcknowledgeType::Renew,
                _ => return invalid("The acknowledge type is unknown, or renews without IsRenewAck."),
            };
            let run_end = if types.len() == 1 { end } else { first + run.len() as u64 };
            runs.push((verdict, first..run_end));
            first = run_end;
        }
    }
    Ok(runs)
}
