// SPDX-License-Identifier: Apache-2.0
//! The further records that a publish or an append causes, between their planning and their frame.
//!
//! Owns: the types that feeds, conversions, dead letters and publishes share.

use crate::api::account::Account;
use crate::api::check::Violation;
use crate::api::coordinator::KvPair;
use crate::api::queue::Route;
use crate::routing::CONVERSION_IDS;
use crate::telemetry::drops::{DropReason, Dropped};
use model::batch::Batch;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::{NamespaceId, PartitionId};
use std::sync::Arc;

/// The partition that a publisher chose within one topic.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard::queues) struct ChosenPartition {
    /// The topic's routing id.
    pub log: PartitionId,
    pub index: usize,
}

/// Records that go to the same queues.
#[derive(Debug)]
pub(in crate::shard::queues) struct QueueCopy {
    pub queues: Vec<PartitionId>,
    pub batch: Batch,
    pub chosen: Option<ChosenPartition>,
    pub is_best_effort: bool,
    /// The positions of the records in the topic's batch that they come from, for the trace. Empty if unknown.
    pub positions: Vec<std::ops::Range<u64>>,
}

/// The limit on the converted bytes of one publish or fed batch: enough for two copies of the largest batch.
pub(super) const CONVERTED_BYTES_MAX: usize = 2 * FRAME_BODY_BYTES_MAX;

/// The memory of a planned copy beside its batch.
const COPY_BYTES: usize = 256;

/// The converted forms of some records, in order.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct Conversions {
    pub copies: Vec<QueueCopy>,
    /// Each key-value pair with its coordinator.
    pub pairs: Vec<(u8, KvPair, Account)>,
    pub drops: Vec<(Dropped, u64)>,
    pub copied_bytes: usize,
    pub uncounted_bytes: u64,
    /// A checked topic has no validation result on its copy yet, so the caller must plan again later.
    pub awaits_validation: bool,
    /// The deferred validation has failed, so waiting will bring no result. Only a new command tries again.
    pub is_unavailable: bool,
    /// The first topic that has refused a copy, with the reasons for the log.
    pub violation: Option<(Arc<str>, Arc<[Violation]>)>,
    /// The log of a fed batch. That batch has its offsets before the copies are logged, so no copy may go there.
    fed_log: Option<PartitionId>,
    /// The log behind the binding to an exchange that is being followed. That log holds the original already.
    pub source_log: Option<PartitionId>,
}

impl Conversions {
    /// The conversions of a batch that a client appends to `log`.
    pub(in crate::shard::queues) fn fed_by(log: Option<PartitionId>) -> Conversions {
        Conversions { fed_log: log, ..Conversions::default() }
    }

    pub(super) fn has_original(&self, log: PartitionId) -> bool {
        [self.fed_log, self.source_log].contains(&Some(log))
    }

    /// True if the bound has cut the conversions short.
    pub(super) fn is_too_large(&self) -> bool {
        self.drops.iter().any(|(dropped, _)| dropped.reason == DropReason::TooLarge)
    }

    /// Equal drops share one entry, so a batch of bad records needs no memory per record.
    pub(in crate::shard::queues) fn count_drop(&mut self, dropped: Dropped, count: u64) {
        match self.drops.iter_mut().find(|(known, _)| (known.reason, &known.topic) == (dropped.reason, &dropped.topic))
        {
            Some((_, sum)) => *sum += count,
            None => self.drops.push((dropped, count)),
        }
    }

    pub(in crate::shard::queues) fn push(&mut self, mut copy: QueueCopy) {
        copy.queues.retain(|id| !self.has_original(*id));
        if !copy.queues.is_empty() {
            self.copied_bytes += COPY_BYTES + copy.batch.bytes().len();
            self.copies.push(copy);
        }
    }
}

/// The outcome of the checks for one command or one append.
#[derive(Debug)]
pub(in crate::shard) enum Validation {
    Passes,
    /// A deferred validation is still running. The caller asks again after the next validation results.
    Waits,
    Unavailable,
    /// The first topic that refuses, and all invalid records.
    Invalid(Arc<str>, Arc<[Violation]>),
}

/// A publish on its way through converting bindings.
#[derive(Clone, Copy)]
pub(in crate::shard::queues) struct Passing<'a> {
    pub namespace: NamespaceId,
    /// The records carry no metadata.
    pub route: &'a Route,
    pub user: Option<&'a str>,
}

pub(in crate::shard::queues) fn is_conversion(id: &PartitionId) -> bool {
    CONVERSION_IDS.contains(&id.0)
}
