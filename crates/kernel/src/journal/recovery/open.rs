// SPDX-License-Identifier: Apache-2.0
//! Recovery: takes the checkpoint and the segment indexes from `load.rs`, then replays the WAL.
//!
//! Owns: the consistency checks between these three, and the errors when they fail.
//! Must not know: how any of them is stored.
//!
//! ```text
//! newest valid checkpoint  = the state at frame C, and the list of live segments
//! segment footers          = the locations of the batches up to C
//! WAL from C + 1           = replayed over the state; the frames become the memory tail
//! ```
//! A missing segment closes its records (`read/damage.rs`) only after replay, because a WAL entry may have released it.
//! The next checkpoint deletes unlisted blobs, such as unfinished spills and older checkpoints.
//!
//! Startup fails if the WAL starts after C + 1, ends before C, or holds an inapplicable entry. Such a WAL does not
//! belong to this checkpoint.

use super::load::Loaded;
use crate::api::config::ShardConfig;
use crate::api::coordinator::{Coordinator, ShardChange};
use crate::api::effect::Effect;
use crate::api::error::OpenError;
use crate::api::stats::ShardStats;
use crate::auth::registry::Registry;
use crate::catalog::Catalog;
use crate::collections::timer::Wheel;
use crate::format::v1::entry::{Entries, Entry};
use crate::format::v1::object::{Compacted, Object, PARTITION};
use crate::format::v1::segment::SegmentIndex;
use crate::journal::Journal;
use crate::journal::read::cold::Cold;
use crate::journal::spill::compaction::Compaction;
use crate::journal::spill::{Spill, run_refs};
use crate::journal::write::release::Release;
use crate::log::tail::Tail;
use crate::segments::checkpoint::ChainObjects;
use crate::segments::table::Segments;
use crate::state::State;
use crate::state::stores::{HostedStore, kernel_stores};
use crate::tables::outbox::Outbox;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, WalOpened};
use model::{Corrupt, Now, PartitionId, ShardId, TopicId};
use std::collections::{BTreeMap, VecDeque};

pub(crate) fn open(
    config: ShardConfig,
    loaded: Loaded,
    wal: WalOpened,
    coordinators: Vec<Box<dyn Coordinator>>,
    now: Now,
) -> Result<Journal, OpenError> {
    check_reach(&config, &loaded, &wal)?;
    let Loaded { mut checkpoints, segments: indexes, mut closed, leftovers, mut segment_next, inheritance: _ } = loaded;

    let originals: std::sync::Arc<[_]> =
        coordinators.iter().filter_map(|coordinator| coordinator.properties().original_of).collect();
    let key_words = coordinators.iter().filter_map(|coordinator| coordinator.properties().key_words).collect();
    let registry = Registry::new(config.shard_count).with_originals(originals.clone()).with_key_words(key_words);
    let own = kernel_stores(registry, Outbox::new(wal.epoch));
    let stores = coordinators.into_iter().map(HostedStore::of_coordinator).chain(own);
    let mut state = State::new(Catalog::of_home_shard(config.shard), stores.collect());
    state.originals = originals;
    let mut compacted = BTreeMap::new();
    let name = checkpoints.number.map_or(String::new(), |number| {
        BlobName { shard: config.shard, kind: BlobKind::Checkpoint, number }.to_string()
    });
    let (partition_count, queue_count) = count_partitions(&checkpoints.objects);
    state.reserve(partition_count, queue_count);
    let mut objects = checkpoints.objects.cursor();
    while let Some((key, value)) = objects.next_object() {
        let object = Object::decode(key, value).map_err(|error| error.named(&name))?;
        match object {
            Object::Spill { segment_next: next } => segment_next = segment_next.max(next),
            Object::Compacted(id, row) => drop(compacted.insert(id, row)),
            _ => {}
        }
        state.load(object).map_err(|error| error.named(&name))?;
    }
    // Free the files before the replay lets the state grow.
    checkpoints.objects = ChainObjects::default();
    state.join_queues();
    state.applied = checkpoints.lsn;
    let mut segments = attach_runs(config.shard, &mut state, indexes, &compacted)?;
    let epoch = wal.epoch;
    let tail = replay(config.shard, &mut state, wal)?;
    let gone = std::mem::take(&mut state.segments_gone);
    closed.retain(|number, _| !gone.contains(number));
    // The damaged newest checkpoint may have released a missing segment, so report that damage as the cause.
    if let Some(passed_over) = checkpoints.passed_over.as_ref().filter(|_| !closed.is_empty()) {
        return Err(OpenError::Corrupt(passed_over.corrupt.clone()));
    }
    state.touched.clear();
    for run in state.dropped.drain(..).flat_map(|partition| partition.runs) {
        segments.release(&run);
    }
    settle_partitions(&config, &mut state, &mut segments);

    let mut journal = Journal {
        epoch,
        written: Default::default(),
        release: Release::new(state.applied),
        spill: Spill::new(&checkpoints, epoch, segment_next, leftovers),
        merge: Default::default(),
        demands: Default::default(),
        compaction: Compaction::new(compacted),
        timers: Wheel::new(now.mono_us),
        cold: Cold::new(config.block_cache_bytes_max),
        config,
        state,
        tail,
        segments,
        frame: Default::default(),
        watches: Default::default(),
        remote_reads: Default::default(),
        deliveries: Default::default(),
        searches: Default::default(),
        finds: Default::default(),
        ledger_events: Default::default(),
        dropped: Default::default(),
        stored: Default::default(),
        declared_elsewhere: Default::default(),
        maintenance: Default::default(),
        clock: Default::default(),
        effects: VecDeque::<Effect>::new(),
        failed: false,
        is_log_short: false,
        short_tail_bytes_max: 0,
        drops: Default::default(),
        open_checks: Default::default(),
        traffic: Default::default(),
        tracer: Default::default(),
        refusal: Default::default(),
        stats: ShardStats::default(),
    };
    journal.notify_coordinators(ShardChange::StorageBytes(journal.config.storage_bytes));
    // Clear the validator's cache, because another node may have changed the schemas while it owned this shard.
    journal.config.validator.iter().for_each(|validator| validator.forget(None));
    // The recovered state may name shards that this node's configuration does not know yet, because the previous owner
    // had a newer layout. Raise the shard count to include them.
    let linked = journal.outbox().backlogs.keys().map(|link| link.sibling);
    let last = linked.chain(journal.state.topics.shard_last()).fold(journal.config.shard, ShardId::max);
    journal.config.shard_count = journal.config.shard_count.max(last.0 + 1);
    journal.attach_remote_indexes();
    journal.close_records(now, closed);
    journal.start_clock(now);
    journal.start_maintenance(now);
    Ok(journal)
}

/// Returns the number of partitions, and how many of them belong to queues.
fn count_partitions(objects: &ChainObjects) -> (usize, usize) {
    let mut partition_count = 0;
    let mut queue_count = 0;
    let mut objects = objects.cursor();
    while let Some((key, value)) = objects.next_object().filter(|(key, _)| key.kind <= PARTITION) {
        if key.kind == PARTITION {
            partition_count += 1;
            queue_count += usize::from(value.starts_with(&TopicId::NONE.0));
        }
    }
    (partition_count, queue_count)
}

/// Gives each partition its live runs. Fails if runs overlap or pass the partition's end.
fn attach_runs(
    shard: ShardId,
    state: &mut State,
    indexes: Vec<SegmentIndex>,
    compacted: &BTreeMap<PartitionId, Compacted>,
) -> Result<Segments, OpenError> {
    let mut segments = Segments::default();
    let mut with_runs = Vec::new();
    for index in indexes {
        let runs = run_refs(&index);
        segments.insert(index);
        // Attach a segment's runs right after inserting it, while its index is still in the processor's cache.
        for (id, run) in runs {
            if let Some(partition) = state.partitions.get_mut(id)
                && run.end > partition.needed_from()
                && !compacted.get(&id).is_some_and(|row| row.replaces(run.segment, run.first))
            {
                if partition.runs.is_empty() {
                    with_runs.push(id);
                }
                partition.run_bytes += segments.retain(&run);
                partition.runs.push(run);
            }
        }
    }
    for id in with_runs {
        if let Some(partition) = state.partitions.get_mut(id) {
            partition.runs.sort_by_key(|run| run.first);
            if let Some(pair) = partition.runs.windows(2).find(|pair| pair[0].end > pair[1].first) {
                let name = BlobName { shard, kind: BlobKind::Segment, number: pair[1].segment };
                let other = BlobName { number: pair[0].segment, ..name };
                let why = format!("holds offsets of partition {id} that {other} holds too");
                return Err(OpenError::Corrupt(Corrupt { name: name.to_string(), at: 0, why }));
            }
            if partition.runs.last().is_some_and(|run| run.end > partition.next) {
                let name = format!("checkpoint of frame {}", state.applied);
                let why = format!("partition {id} ends at {}, but a segment has later offsets", partition.next);
                return Err(OpenError::Corrupt(Corrupt { name, at: 0, why }));
            }
        }
    }
    Ok(segments)
}

/// Applies the frames that follow the checkpoint, and returns those frames as the memory tail.
fn replay(shard: ShardId, state: &mut State, wal: WalOpened) -> Result<Tail, OpenError> {
    let from = state.applied.next();
    let mut tail = Tail::new(from);
    for (lsn, body) in wal.frames {
        if lsn < from {
            continue;
        }
        let name = format!("wal/{:02}, frame {lsn}", shard.0);
        if lsn != tail.next() {
            let why = format!("expected frame {}", tail.next());
            return Err(OpenError::Corrupt(Corrupt { name, at: 0, why }));
        }
        let mut batches = 0;
        for entry in Entries::of(&body) {
            let entry = entry.map_err(|error| error.named(&name))?;
            if !planted(Bug::OffsetReuse) {
                state.check(&entry).map_err(|error| error.named(&name))?;
            }
            batches += match &entry {
                Entry::Append(_) => 1,
                Entry::Share(share) => share.queue_count() as u64,
                _ => 0,
            };
            state.apply(lsn, &entry);
        }
        state.applied = lsn;
        tail.push(body, batches);
    }
    if tail.next() != wal.next {
        let name = format!("wal/{:02}", shard.0);
        let why = format!("the WAL resumes at frame {}, but its frames end before {}", wal.next, tail.next());
        return Err(OpenError::Corrupt(Corrupt { name, at: 0, why }));
    }
    Ok(tail)
}

/// Makes all recovered records visible, because they are durable.
fn settle_partitions(config: &ShardConfig, state: &mut State, segments: &mut Segments) {
    for id in state.partitions.ids_from(PartitionId(0)).collect::<Vec<_>>() {
        let Some(partition) = state.partitions.get_mut(id) else { continue };
        if planted(Bug::DuplicateAfterRestart) || (planted(Bug::DedupeLostInHandOver) && config.is_in_bucket) {
            state.producer_count -= partition.producers.len() as u64;
            partition.producers.clear();
            state.producers_idle.clear();
        }
        if planted(Bug::OffsetReuse)
            && let Some(last) = partition.tail.pop_back()
        {
            partition.tail_bytes -= u64::from(last.bytes);
            state.spread_bytes -= u64::from(last.bytes);
            partition.next = last.base;
            partition.start = partition.start.min(partition.next);
        }
        if planted(Bug::StartForgotten)
            && let Some(run) = partition.runs.first()
        {
            partition.start = partition.start.min(run.first);
        }
        (partition.visible_start, partition.high) = (partition.start, partition.next);
        partition.stored_start = partition.needed_from();
        state.transactions.recovered(partition);
        state.spread_bytes -= partition.release(|run| segments.release(run));
    }
}

/// Checks that the WAL continues where the checkpoint ends.
fn check_reach(config: &ShardConfig, loaded: &Loaded, wal: &WalOpened) -> Result<(), OpenError> {
    let from = loaded.wal_from();
    let name = format!("wal/{:02}", config.shard.0);
    let corrupt = |why: String| Err(OpenError::Corrupt(Corrupt { name: name.clone(), at: 0, why }));
    let first = wal.frames.first().map_or(wal.next, |(lsn, _)| *lsn);
    if wal.next < from {
        return corrupt(format!(
            "the log ends before frame {}, the newest checkpoint holds frame {}",
            wal.next, loaded.checkpoints.lsn
        ));
    }
    if first > from {
        // The WAL was trimmed at the damaged newest checkpoint, so report that damage as the cause.
        if let Some(passed_over) = &loaded.checkpoints.passed_over {
            return Err(OpenError::Corrupt(passed_over.corrupt.clone()));
        }
        return corrupt(format!(
            "the log begins at frame {first}, the newest checkpoint needs it from frame {from} on"
        ));
    }
    if loaded.checkpoints.number.is_some() && wal.epoch <= loaded.checkpoints.epoch {
        let log = wal.epoch;
        let checkpoint = loaded.checkpoints.epoch;
        return corrupt(format!("the log is in epoch {log}, the newest checkpoint was written in epoch {checkpoint}"));
    }
    Ok(())
}
