// SPDX-License-Identifier: Apache-2.0
//! From logs into queues: what clients write to a topic's log goes on to the queues that are bound to the topic.
//!
//! Owns: which records of a batch go where, and their copies. Must not know: how a route is found, what a queue does with a record.
//!
//! A topic with partitions and one that routes are one if they have the same name (`State::join`). What is sent to it is routed, and stands in its log
//! too (`routing/`). What is written to its log is routed here, record by record, by its header `subject`, or its key.
//!
//! ```text
//! publish to a log -> its records, by the queues that they go to -> one frame { copies in the queues, the batch in the log }
//! ```
//! So a record is in the queues if and only if it is in the log, and no place is kept up to which that was done. Only where all copies are more than a
//! frame holds do they go ahead of the batch: a crash in between can leave them twice, since the batch is then sent again.
//!
//! No transaction reaches a log yet. The records of one will have to wait for its end.

use crate::command::{Origin, Publish};
use crate::format::v1::entry::entry_bytes;
use crate::queue::{Attributes, Route};
use crate::record_meta::{RecordMeta, Times};
use crate::routing::Set;
use crate::shard::queues::QueueOps;
use crate::shard::queues::dead_letters::attributes;
use crate::shard::queues::intake::Load;
use bytes::Bytes;
use model::batch::{self, Batch, Builder, Record, Records};
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, Now, Offset, PartitionId};
use std::borrow::Cow;
use std::sync::Arc;

/// The header that says by what a record is routed, where that is not its key.
const SUBJECT: &[u8] = b"subject";

/// Records that go to the same queues.
struct Copy {
    queues: Vec<PartitionId>,
    batch: Batch,
}

impl Copy {
    fn load(&self) -> Load<'_> {
        Load { batch: &self.batch, origin: Origin::COPIED, priority: 0 }
    }
}

/// Records that are being gathered.
struct Open {
    set: Arc<Set>,
    records: Builder,
    subject: Bytes,
    /// It is one, and its first header is called as a slip is.
    has_likeness: bool,
}

impl QueueOps<'_> {
    /// Appends a batch to a log, and with it what of it goes on to queues.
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

    /// What of a batch goes on to queues, in its order.
    fn fed(&mut self, now: Now, publish: &Publish) -> Vec<Copy> {
        let router = self.journal.state().routes.router();
        if !publish.feeds_queues || router.binding_count() == 0 {
            return Vec::new();
        }
        let partition = self.journal.state().partitions.get(publish.partition);
        let routed_topic = partition.and_then(|partition| {
            let routed_topic = self.journal.state().routes.named(partition.hosted.namespace, &partition.hosted.name)?;
            let own =
                self.journal.state().topics.get(partition.hosted.topic)?.routed_log(self.journal.config().shard)?;
            let leads_on = router.bindings_from(routed_topic.id) > 0 || routed_topic.settings.alternate.is_some();
            leads_on.then_some((routed_topic.id, own))
        });
        let Some((routed_topic, own)) = routed_topic else { return Vec::new() };
        let Ok(inner) = batch::inflate(publish.batch.bytes(), publish.batch.header()) else {
            self.queues.totals.malformed_batches += 1;
            return Vec::new();
        };
        let mut copies = Vec::new();
        let mut open: Option<Open> = None;
        for record in Records::of(&inner, publish.batch.header()).map_while(Result::ok) {
            let said = record.headers().find(|(name, _)| *name == SUBJECT).and_then(|(_, subject)| subject);
            let key = record.key.unwrap_or_default();
            let subject = said.unwrap_or(key);
            let asked = if record.header_count > 0 { attributes(&record) } else { Attributes::default() };
            let Ok(set) = self.set_by(routed_topic, &[subject], &asked) else { continue };
            if set.queues.iter().all(|queue| *queue == own) {
                continue;
            }
            // What is kept with a batch is said of each of its records.
            let has_likeness = Times::of(&record).is_some();
            let is_like_others = subject == key && !has_likeness;
            if let Some(before) = open.take_if(|open| !is_like_others || open.set.id != set.id) {
                copies.push(self.copy(now, own, before));
            }
            let subject = inner.slice_ref(subject);
            let gathered = open.get_or_insert_with(|| Open { set, records: Builder::default(), subject, has_likeness });
            put(&mut gathered.records, &record);
            if !is_like_others && let Some(alone) = open.take() {
                copies.push(self.copy(now, own, alone));
            }
        }
        copies.extend(open.map(|last| self.copy(now, own, last)));
        copies
    }

    fn copy(&self, now: Now, own: PartitionId, gathered: Open) -> Copy {
        let Open { set, records, subject, has_likeness } = gathered;
        let mut queues = self.journal.state().with_logs(set.queues.to_vec());
        queues.retain(|queue| *queue != own);
        let batch = records.finish(Origin::COPIED.numbering());
        let route = Route::plain(Arc::from(""), vec![subject], batch, Origin::COPIED);
        let batch = match self.with_record_meta(now, &queues, &route) {
            // A client's header that looks like a slip is none: one is put before it.
            Cow::Borrowed(batch) if has_likeness => RecordMeta::default().put_on(batch),
            batch => Some(batch.into_owned()),
        };
        Copy { queues, batch: batch.unwrap_or(route.batch) }
    }
}

fn put(records: &mut Builder, record: &Record<'_>) {
    records.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
}
