// SPDX-License-Identifier: Apache-2.0
//! Lists, reads and deletes the orphans of queues, and makes orphans of the messages in key-value pairs.
//!
//! Owns: the publish that an orphan stands for. Must not know: how a queue has come to keep orphans.
//!
//! Orphans stay until an operator or the deletion of their namespace removes them. No TTL or limit applies.

use super::ReplicationOps;
use super::records::{Span, Stop};
use crate::api::command::Ctx;
use crate::api::coordinator::{KvPair, Mirroring};
use crate::api::queue::{Queue, Route};
use crate::api::record_meta::{self, DelayedRoute, RecordMeta};
use crate::format::v1::change::{Change, QueueName, QueueRecords, QueueRef};
use crate::format::v1::entry::Entry;
use crate::journal::MirrorRead;
use crate::ledger::queue::Ledger;
use crate::mirror::state::{Answer, Error, Orphan, OrphanQueue};
use crate::state::replicated::ORPHANS_PREFIX;
use crate::tables::lineages::{self, Key, Uid};
use bytes::Bytes;
use model::batch::{Builder, HEADER_BYTES, Record, Records};
use model::{ConnectionId, PartitionId, RequestId};
use std::sync::Arc;

const ROWS_MAX: usize = 1_000;
/// One answer has about this many bytes of records, and this many ranges.
const READ_BYTES: usize = 256 * 1024;
const READ_RANGES_MAX: usize = 4_096;
/// Further reads that need a segment are refused as busy.
const READS_MAX: usize = 16;

/// A `ReadOrphans` that may wait for a segment.
#[derive(Debug)]
pub(super) struct OrphanRead {
    pub to: (ConnectionId, RequestId),
    queue: Option<Arc<str>>,
    span: Span,
    number: u64,
}

impl ReplicationOps<'_> {
    /// Turns the message in a key-value pair into an orphan. The pair is deleted, so a retry changes nothing.
    pub(super) fn keep_message(&mut self, ctx: &Ctx, which: u8, key: &[u8]) -> Result<(), Error> {
        let objects = self.objects(ctx);
        let Mirroring::Message(route_of) = objects.mirroring(which, key) else { return Ok(()) };
        let key = objects.key_in(ctx.namespace, which, key).ok_or(Error::Malformed)?;
        let Some(route) = objects.pair_value(which, &key).and_then(|value| route_of(&value, self.now.wall_ms)) else {
            return Ok(());
        };
        // Check the capacity for each message: the chunk holds only a key, but the message that gets logged may be
        // large. After a refusal, the next comparison finds the remaining pairs again.
        self.check_log_capacity()?;
        let Route { topic, keys, batch, origin, priority, ttl_ms, partition, id, sender, client, .. } = route;
        let later = DelayedRoute { due_ms: 0, topic, ttl_ms, partition, id, sender, client, queue: None };
        let record_meta = RecordMeta { keys, priority, later: Some(later), ..RecordMeta::default() };
        let batch = record_meta.attach_to(&batch).ok_or(Error::Unreadable)?;
        let queue = self.queue_for_messages(ctx)?;
        let end = self.orphans(ctx, queue)?.1.end();
        self.log_batch(queue, (origin, 0), self.now.wall_ms, &batch, end);
        self.queues.with(self.journal).recount(queue);
        self.journal.log(Entry::KvPair { which, pair: KvPair { key, value: None } });
        Ok(())
    }

    /// Finds or creates the namespace's queue for the messages of key-value pairs.
    /// Its records carry their routes, as delays do.
    fn queue_for_messages(&mut self, ctx: &Ctx) -> Result<PartitionId, Error> {
        let name: Arc<str> = format!("{ORPHANS_PREFIX}notes").into();
        let hidden = self.objects(ctx).filed_under(true);
        let id = self.journal.state().queue_named(hidden, &name).or_else(|| {
            let queue = Queue { id: PartitionId(0), name, settings: Arc::default(), owner: None };
            self.queues.with(self.journal).create_mirrored(hidden, queue)
        });
        let id = id.ok_or_else(|| Error::Unfit("its orphans: the shard has too many queues".into()))?;
        if !self.journal.state().lineages().has(Key::Orphans(ctx.namespace, id)) {
            self.journal.log(lineages::orphans_entry(ctx.namespace, id, None));
        }
        Ok(id)
    }

    /// The former name and the ledger of one of the caller's queues of orphans.
    fn orphans(&self, ctx: &Ctx, id: PartitionId) -> Result<(Option<Arc<str>>, &Ledger), Error> {
        let state = self.journal.state();
        let row = state.lineages().orphans(ctx.namespace, id).next().filter(|(found, _)| *found == id);
        let ledger = state.partitions.get(id).and_then(|partition| Some(&partition.queue.as_ref()?.ledger));
        row.map(|(_, name)| name).zip(ledger).ok_or(Error::NoOrphans)
    }

    pub(super) fn list_orphans(&self, ctx: &Ctx, from: PartitionId) -> Answer {
        let rows = self.journal.state().lineages().orphans(ctx.namespace, from).filter_map(|(id, queue)| {
            let depth = self.orphans(ctx, id).ok()?.1.depth();
            Some(OrphanQueue { id, queue, record_count: depth.ready + depth.held + depth.leased })
        });
        Answer::OrphanQueues(rows.take(ROWS_MAX).collect())
    }

    pub(super) fn drop_orphans(&mut self, ctx: &Ctx, id: PartitionId, before: u64) -> Result<(), Error> {
        let (queue, ledger) = self.orphans(ctx, id)?;
        let outcomes = ledger.settling_below(before);
        let has_more = ledger.unsettled_ranges(before.min(ledger.end()), 0).1;
        self.check_log_capacity()?;
        let object = queue.map_or("messages without a queue".to_owned(), |name| format!("queue {name}"));
        if has_more.is_none() {
            ctx.audit(format_args!("orphans of {object}"), "deleted");
            self.queues.with(self.journal).delete_mirrored(ctx.namespace, id);
        } else {
            ctx.audit(format_args!("orphans of {object}"), format_args!("deleted below offset {before}"));
            self.journal.log_group(outcomes.into_iter().map(|outcome| Entry::Outcome { queue: id, outcome }).collect());
            self.queues.with(self.journal).recount(id);
        }
        Ok(())
    }

    pub(super) fn read_orphans(
        &mut self,
        ctx: &Ctx,
        request_id: RequestId,
        id: PartitionId,
        from: u64,
    ) -> Result<(), Error> {
        let (queue, ledger) = self.orphans(ctx, id)?;
        // No shares: only administrators read orphans.
        if self.replication.orphan_reads.len() >= READS_MAX {
            return Err(Error::Busy);
        }
        let offsets = from.min(ledger.end())..ledger.end();
        let (wanted, _) = ledger.unsettled_ranges(offsets.start, READ_RANGES_MAX);
        let nameless = QueueRef { name: QueueName { is_delay: false, text: "".into() }, uid: Uid(0, 0) };
        let span = Span::new(id, nameless, offsets, wanted);
        self.journal.close_frame();
        self.continue_orphan_read(OrphanRead { to: (ctx.connection, request_id), queue, span, number: 0 });
        Ok(())
    }

    pub(super) fn take_orphan_blocks(&mut self, blocks: MirrorRead) {
        let Some(at) = self.replication.orphan_reads.iter().position(|read| read.number == blocks.number) else {
            return;
        };
        let mut read = self.replication.orphan_reads.swap_remove(at);
        if read.span.take_blocks(self.journal, blocks) {
            self.continue_orphan_read(read);
        } else {
            self.answer(read.to, Err(Error::Unreadable));
        }
    }

    fn continue_orphan_read(&mut self, mut read: OrphanRead) {
        let mut changes = Vec::new();
        let stop = read.span.copy(self.journal, READ_BYTES, &mut changes);
        let mut orphans = Vec::new();
        let now_ms = self.queues.with(self.journal).queue_time(self.now).wall_ms;
        for change in &changes {
            let Change::Records(_, run) = change else { continue };
            let records = Records::of(&run.batch.bytes()[HEADER_BYTES..], run.batch.header()).map_while(Result::ok);
            let orphan =
                |(offset, record)| Orphan { offset, route: route(read.queue.as_deref(), run, &record, now_ms) };
            orphans.extend((run.first..).zip(records).map(orphan));
        }
        match stop {
            Stop::Cold(key) if orphans.is_empty() => match self.start_read(read.span.id, key) {
                Some(number) => self.replication.orphan_reads.push(OrphanRead { number, ..read }),
                None => self.answer(read.to, Err(Error::Busy)),
            },
            _ => self.answer(read.to, Ok(Answer::Orphans(orphans))),
        }
    }
}

/// Builds the publish that restores an orphan. A queued record loses its own TTL and its dead-letter history.
fn route(queue: Option<&str>, run: &QueueRecords, record: &Record<'_>, now_ms: u64) -> Route {
    let mut builder = Builder::default();
    builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
    let batch = record_meta::strip_all(&builder.finish(run.origin.numbering())).into_owned();
    let RecordMeta { keys, priority, later, .. } = RecordMeta::read(record);
    let Some(later) = later.filter(|_| queue.is_none()) else {
        let key = Bytes::copy_from_slice(queue.unwrap_or_default().as_bytes());
        return Route { priority: run.lane, ..Route::plain("".into(), vec![key], batch, run.origin) };
    };
    Route {
        priority,
        ttl_ms: later.ttl_ms,
        delay_ms: Some(later.due_ms.saturating_sub(now_ms)),
        insists_on_delay: true,
        partition: later.partition,
        id: later.id,
        sender: later.sender,
        client: later.client,
        ..Route::plain(later.topic, keys, batch, run.origin)
    }
}
