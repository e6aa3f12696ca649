// SPDX-License-Identifier: Apache-2.0
//! Feeds records that clients append to a topic's log into the queues bound to that topic.
//!
//! Owns: choosing each record's queues, and building the copies.
//! Must not know: how a route is computed, or what a queue does with a record.
//!
//! A partitioned topic and a routed topic with the same name are one topic (`State::join`). A routed publish is also
//! stored in the log (`routing/`). A log append is routed here, record by record, by the `subject` header or else the
//! key.
//!
//! ```text
//! append to a log -> group the records by destination -> one frame { copies in the queues, the batch in the log }
//! ```
//! A record is therefore in the queues if and only if it is in the log, and no cursor is needed. Copies that exceed one
//! frame are logged before the batch. A crash in between can duplicate them, because the producer resends the batch.
//!
//! Logs do not support transactions yet. Transactional records will have to be fed at commit.

use crate::command::{Origin, Publish};
use crate::format::v1::entry::entry_bytes;
use crate::queue::{Attributes, Route};
use crate::routing::Set;
use crate::shard::queues::QueueOps;
use crate::shard::queues::dead_letters::attributes;
use crate::shard::queues::intake::QueueBatch;
use bytes::Bytes;
use model::batch::{self, Batch, Builder, Record, Records};
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, Now, Offset, PartitionId, TopicId};
use std::sync::Arc;

/// The header that overrides the record's key as its routing key.
const SUBJECT: &[u8] = b"subject";

/// A copy ends at this size, so that no copy outgrows a frame through its metadata.
const COPY_BYTES_MAX: usize = 256 * 1024;
/// The framing and metadata of one copied record, without the topic's name.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// Records that go to the same queues.
struct QueueCopy {
    queues: Vec<PartitionId>,
    batch: Batch,
}

impl QueueCopy {
    fn load(&self) -> QueueBatch<'_> {
        QueueBatch { batch: &self.batch, origin: Origin::of_stored(self.batch.header()), priority: 0, chosen: None }
    }
}

/// A copy that is still collecting records.
struct OpenCopy {
    set: Arc<Set>,
    records: Builder,
    subject: Bytes,
    /// The size of the records with their metadata.
    bytes: usize,
}

/// The topic that feeds.
struct Source {
    name: Arc<str>,
    routed_topic: TopicId,
    /// The topic's own log, which already has the records.
    log: PartitionId,
    /// The origin of the copies.
    origin: Origin,
}

impl QueueOps<'_> {
    /// Appends a batch to a log together with its copies for bound queues.
    pub(in crate::shard) fn append_and_feed(
        &mut self,
        now: Now,
        publish: &Publish,
        place: (Offset, LeaderEpoch),
    ) -> Lsn {
        let Publish { partition, origin, batch, .. } = publish;
        let copies = self.fed(now, publish);
        if copies.is_empty() {
            return self.journal.log_append(now, *partition, (*origin, 0), batch, place);
        }
        let copies_bytes: usize = copies.iter().map(|copy| self.frame_bytes_of(&copy.queues, copy.load())).sum();
        let bytes = copies_bytes + entry_bytes(batch.bytes().len());
        let feed = |ops: &mut Self| {
            let queues_now = ops.queues.clock.at(now);
            for copy in &copies {
                let (routed, _) = ops.append_to_each(queues_now, &copy.queues, copy.load(), false);
                ops.received(&copy.batch, routed);
            }
        };
        let append = |ops: &mut Self| {
            feed(ops);
            ops.journal.log_append(now, *partition, (*origin, 0), batch, place)
        };
        if planted(Bug::FedLater) {
            let lsn = self.journal.log_append(now, *partition, (*origin, 0), batch, place);
            self.journal.close_frame();
            feed(self);
            return lsn;
        }
        if bytes <= FRAME_BODY_BYTES_MAX { self.in_one_frame(bytes, append) } else { append(self) }
    }

    /// Builds the queue copies of a batch, in record order.
    fn fed(&mut self, now: Now, publish: &Publish) -> Vec<QueueCopy> {
        let router = self.journal.state().routes.router();
        if !publish.feeds_queues || router.binding_count() == 0 {
            return Vec::new();
        }
        let partition = self.journal.state().partitions.get(publish.partition);
        let source = partition.and_then(|partition| {
            let routed_topic = self.journal.state().routes.named(partition.hosted.namespace, &partition.hosted.name)?;
            let own =
                self.journal.state().topics.get(partition.hosted.topic)?.routed_log(self.journal.config().shard)?;
            let leads_on = router.bindings_from(routed_topic.id) > 0 || routed_topic.settings.alternate.is_some();
            let origin = if publish.origin == Origin::VERBATIM { Origin::COPIED } else { publish.origin };
            leads_on.then(|| Source {
                name: routed_topic.name.clone(),
                routed_topic: routed_topic.id,
                log: own,
                origin,
            })
        });
        let Some(source) = source else { return Vec::new() };
        let Ok(inner) = batch::inflate(publish.batch.bytes(), publish.batch.header()) else {
            self.queues.totals.malformed_batches += 1;
            return Vec::new();
        };
        let mut copies = Vec::new();
        let mut open: Option<OpenCopy> = None;
        for record in Records::of(&inner, publish.batch.header()).map_while(Result::ok) {
            let said = record.headers().find(|(name, _)| *name == SUBJECT).and_then(|(_, subject)| subject);
            let key = record.key.unwrap_or_default();
            let subject = said.unwrap_or(key);
            let asked = if record.header_count > 0 { attributes(&record) } else { Attributes::default() };
            let Ok(set) = self.route_set(source.routed_topic, &[subject], &asked) else { continue };
            if set.queues.iter().all(|queue| *queue == source.log) {
                continue;
            }
            // Metadata applies to a whole batch, so a record that needs its own metadata gets its own batch.
            let is_like_others = subject == key;
            let bytes = record.fields.len() + source.name.len() + RECORD_OVERHEAD_BYTES;
            let takes_record = |open: &OpenCopy| open.set.id == set.id && open.bytes + bytes <= COPY_BYTES_MAX;
            if let Some(before) = open.take_if(|open| !is_like_others || !takes_record(open)) {
                copies.push(self.copy(now, &source, before));
            }
            let subject = inner.slice_ref(subject);
            let gathered = open.get_or_insert_with(|| OpenCopy { set, records: Builder::default(), subject, bytes: 0 });
            gathered.bytes += bytes;
            put(&mut gathered.records, &record);
            if !is_like_others && let Some(alone) = open.take() {
                copies.push(self.copy(now, &source, alone));
            }
        }
        copies.extend(open.map(|last| self.copy(now, &source, last)));
        copies
    }

    /// Every copy gets metadata, so a client's header of the same name is never trusted.
    fn copy(&self, now: Now, source: &Source, gathered: OpenCopy) -> QueueCopy {
        let OpenCopy { set, records, subject, .. } = gathered;
        let mut queues = self.journal.state().with_logs(set.queues.to_vec());
        queues.retain(|queue| *queue != source.log);
        let batch = records.finish(source.origin.numbering());
        let route = Route::plain(source.name.clone(), vec![subject], batch, source.origin);
        QueueCopy { batch: self.with_record_meta(now, &queues, &route, true).into_owned(), queues }
    }
}

fn put(records: &mut Builder, record: &Record<'_>) {
    records.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
}
