// SPDX-License-Identifier: Apache-2.0
//! Feeds records that clients append to a topic's log into the queues bound to that topic.
//!
//! Owns: choosing each record's queues, and building the copies.
//! Must not know: how a route is computed, or what a queue does with a record.
//!
//! A partitioned topic and an exchange with the same name are one topic (`State::join`). A routed publish is also
//! stored in the log (`routing/`). A log append is routed here, record by record, by the `subject` header or else the
//! key.
//!
//! ```text
//! append to a log -> group the records by destination -> one frame { copies in the queues, the batch in the log }
//! ```
//! A record is therefore in the queues if and only if it is in the log, and no cursor is needed. Copies that exceed one
//! frame are logged before the batch. A crash in between can duplicate them, because the producer resends the batch.
//! For thousands of queues, the frame stores the copies once, and the queues get them in slices (`publish/fanout.rs`).
//!
//! A partition outside the home shard logs a transfer in place of the copies, and the home shard routes the
//! transfer (`spread.rs`).
//!
//! A transactional batch, and each batch behind it, is only marked as a pending feed here. `pending.rs` feeds those
//! batches later.

use crate::api::command::{Ack, Origin, Publish};
use crate::api::error::PublishError;
use crate::api::provenance;
use crate::api::queue::{Attributes, Route};
use crate::format::v1::entry::{Entry, entry_bytes};
use crate::journal::Journal;
use crate::limits::backpressure::{Refusal, STALLED_RETRY_MS};
use crate::log::hosted::Hosted;
use crate::log::transactions::Change;
use crate::routing::Set;
use crate::shard::queues::QueueOps;
use crate::shard::queues::publish::admission::{WhenFull, destinations};
use crate::shard::queues::publish::copies::{Conversions, Passing, QueueCopy, Validation, is_conversion};
use crate::shard::queues::publish::intake::numbered_batch_of_one;
use crate::tables::outbox::{Link, PAIR_BYTES, Stage, Transfer};
use crate::telemetry::drops::DropReason;
use bytes::Bytes;
use model::batch::{self, Batch, Builder, Numbering, Record, Records};
use model::format::Format;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, NamespaceId, Now, Offset, PartitionId, ShardId, TopicId};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The header that overrides the record's key as its routing key.
const SUBJECT: &[u8] = b"subject";

/// A copy ends at this size, so that no copy outgrows a frame through its metadata.
const COPY_BYTES_MAX: usize = 256 * 1024;
/// The most copies that one batch may cause; further records are dropped. Without a limit, one compressed batch could
/// hold millions of records that each need a copy of their own.
const COPIES_MAX: usize = 128 * 1024;
/// The framing and metadata of one copied record, without the topic's name.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// A copy that is still collecting records.
struct OpenCopy {
    set: Arc<Set>,
    records: Builder,
    subject: Bytes,
    /// The size of the records with their metadata.
    bytes: usize,
    positions: Vec<Range<u64>>,
}

/// The topic whose records are copied to bound queues.
struct Source {
    namespace: NamespaceId,
    name: Arc<str>,
    exchange: TopicId,
    /// The topic's own log, which already has the records.
    log: Option<PartitionId>,
    /// The origin of the copies.
    origin: Origin,
}

/// The entries that bring one batch to a topic's bindings.
enum Feed {
    Copies(Vec<QueueCopy>, Conversions),
    ToHomeShard(ShardId, Transfer),
}

/// The feed of an append that every binding has admitted. Empty if there is nothing to feed now.
pub(in crate::shard) struct AdmittedFeed(Option<Feed>);

/// The reason why a topic's bindings take no batch now.
#[derive(Clone, Copy, Debug)]
enum FeedError {
    /// The outbox has no capacity for the batch's transfers.
    Stalled,
    /// A full queue refuses the topic's writers. Only the home shard knows the queue.
    QueueFull(Option<PartitionId>),
}

impl Feed {
    /// The queues of this shard that get the records with a delivery guarantee.
    fn destinations(&self) -> impl Iterator<Item = PartitionId> {
        let lists = match self {
            Feed::Copies(copies, conversions) => [&copies[..], &conversions.copies[..]],
            Feed::ToHomeShard(..) => [&[][..]; 2],
        };
        lists.into_iter().flat_map(destinations)
    }

    fn nothing() -> Feed {
        Feed::Copies(Vec::new(), Conversions::default())
    }

    fn awaits_validation(&self) -> bool {
        matches!(self, Feed::Copies(_, conversions) if conversions.awaits_validation)
    }
}

impl QueueOps<'_> {
    /// Appends a batch to a log together with its copies for bound queues.
    pub(in crate::shard) fn append_and_feed(
        &mut self,
        now: Now,
        publish: &Publish,
        place: (Offset, LeaderEpoch),
        feed: &AdmittedFeed,
    ) -> Lsn {
        if self.is_pending_feed(publish) {
            return self.append_and_feed_with(now, publish, place, 0, |_| {});
        }
        let Publish { partition, origin, batch, .. } = publish;
        let append = |journal: &mut Journal| journal.log_append(now, *partition, (*origin, 0), batch, place);
        let Some(feed) = &feed.0 else { return append(self.journal) };
        if planted(Bug::FedLater) {
            let lsn = append(self.journal);
            self.journal.close_frame();
            return self.log_feed(now, feed, None, 0, |_| lsn);
        }
        self.log_feed(now, feed, Some((*partition, place.0)), entry_bytes(batch.bytes().len()), append)
    }

    /// Like `append_and_feed` for a topic with [`Ack::Written`]. Also tells if the reply may be early.
    pub(in crate::shard) fn append_written(
        &mut self,
        now: Now,
        publish: &Publish,
        place: (Offset, LeaderEpoch),
        feed: &AdmittedFeed,
    ) -> (Lsn, Ack) {
        if !self.may_answer_early(publish) {
            return (self.append_and_feed(now, publish, place, feed), Ack::Synced);
        }
        let Publish { partition, origin, batch, .. } = publish;
        let append = |journal: &mut Journal| journal.log_append(now, *partition, (*origin, 0), batch, place);
        let Some(feed) = &feed.0 else { return (append(self.journal), Ack::Written) };
        let ack = match feed {
            Feed::Copies(copies, conversions) if self.are_all_written(&[], copies, Some(conversions)) => Ack::Written,
            Feed::Copies(..) | Feed::ToHomeShard(..) => Ack::Synced,
        };
        (self.log_feed(now, feed, Some((*partition, place.0)), entry_bytes(batch.bytes().len()), append), ack)
    }

    /// Like `append_and_feed`, and lets `mark` log up to `mark_bytes` in the batch's frame.
    pub(in crate::shard) fn append_and_feed_with(
        &mut self,
        now: Now,
        publish: &Publish,
        place: (Offset, LeaderEpoch),
        mark_bytes: usize,
        mark: impl FnOnce(&mut Journal),
    ) -> Lsn {
        let Publish { partition, origin, batch, .. } = publish;
        let is_pending_feed = self.is_pending_feed(publish);
        let feed = if is_pending_feed { None } else { self.feed_of(now, publish) };
        let bytes = entry_bytes(batch.bytes().len()) + entry_bytes(16) + mark_bytes;
        self.log_feed(now, &feed.unwrap_or_else(Feed::nothing), Some((*partition, place.0)), bytes, |journal| {
            let lsn = journal.log_append(now, *partition, (*origin, 0), batch, place);
            if is_pending_feed {
                journal
                    .log(Entry::Transactions { partition: *partition, change: Change::PendingFeed { from: place.0 } });
            }
            mark(journal);
            lsn
        })
    }

    /// Routes records that a partition holds already, and lets `mark` log up to `mark_bytes` in the same frame.
    /// Returns false, and logs nothing, if a copy must wait for a validation result.
    /// `first` is the offset of the first record, if the others follow without a gap.
    pub(super) fn feed_stored(
        &mut self,
        now: Now,
        partition: PartitionId,
        first: Option<Offset>,
        (origin, batch): (Origin, &Batch),
        mark_bytes: usize,
        mark: impl FnOnce(&mut Journal),
    ) -> bool {
        let feed = self.feed_from(now, partition, origin, batch).unwrap_or_else(Feed::nothing);
        if feed.awaits_validation() {
            self.queues.awaiting_validation.insert(partition);
            return false;
        }
        self.log_feed(now, &feed, first.map(|first| (partition, first)), mark_bytes, mark);
        true
    }

    /// Routes a batch that another shard has appended, and lets `mark` log one key-value pair of the outbox in the same
    /// frame. Returns false, and logs nothing, if a copy must wait for a validation result.
    pub(in crate::shard) fn feed_from_owner(
        &mut self,
        now: Now,
        owner: ShardId,
        namespace: NamespaceId,
        name: &Arc<str>,
        (origin, batch): (Origin, &Batch),
        mark: impl FnOnce(&mut Journal),
    ) -> bool {
        let source = self.source(namespace, name, origin);
        if let (None, Some(topic)) = (&source, self.journal.state().topics.catalog.named(namespace, name)) {
            let topic = topic.clone();
            self.journal.stop_feed(&topic, owner);
        }
        let feed = source.map_or_else(Feed::nothing, |source| self.feed_in_home_shard(now, &source, batch));
        if feed.awaits_validation() {
            return false;
        }
        self.log_feed(now, &feed, None, PAIR_BYTES, mark);
        if self.has_refusing_queues()
            && let Some(topic) = self.journal.state().topics.catalog.named(namespace, name).map(|topic| topic.id)
        {
            let mut queues = BTreeSet::from_iter(feed.destinations()).into_iter();
            while let Some(queue) = self.find_refusing(namespace, name, &mut queues) {
                self.announce_full(queue, topic);
            }
        }
        true
    }

    /// Fetches the validation results on the copies of a publish.
    /// An invalid copy is dropped, and does not fail the publish.
    pub(in crate::shard::queues) fn validate_feed(&mut self, now: Now, publish: &Publish) -> Validation {
        match if self.is_pending_feed(publish) { None } else { self.feed_of(now, publish) } {
            Some(Feed::Copies(_, conversions)) if conversions.is_unavailable => Validation::Unavailable,
            Some(feed) if feed.awaits_validation() => Validation::Waits,
            _ => Validation::Passes,
        }
    }

    /// Routes a client's batch before its append.
    ///
    /// # Errors
    /// The outbox or a bound queue is full. The client may retry.
    #[inline]
    pub(in crate::shard) fn admit_feed(&mut self, now: Now, publish: &Publish) -> Result<AdmittedFeed, PublishError> {
        if self.is_pending_feed(publish) && !self.may_refuse_feeds() {
            return Ok(AdmittedFeed(None));
        }
        let Some(feed) = self.feed_of(now, publish) else { return Ok(AdmittedFeed(None)) };
        let overloaded = PublishError::Overloaded { retry_after_ms: STALLED_RETRY_MS };
        match self.check_feed(now, publish.partition, &feed) {
            Ok(()) => Ok(AdmittedFeed(Some(feed))),
            Err(FeedError::Stalled) => {
                self.journal.track_refusal(Refusal::Stalled);
                Err(overloaded)
            }
            Err(FeedError::QueueFull(queue)) => {
                let count = publish.batch.header().record_count.max(0) as u64;
                match queue {
                    Some(queue) => self.count_drop(queue, DropReason::Refused, count),
                    None => self.journal.count_partition_drop(publish.partition, DropReason::Refused, count),
                }
                Err(if self.journal.config().format.allows(Format::V5) { PublishError::QueueFull } else { overloaded })
            }
        }
    }

    /// Like `admit_feed`, for a batch that the broker keeps and offers again.
    pub(in crate::shard) fn can_feed(&mut self, now: Now, publish: &Publish) -> bool {
        !self.may_refuse_feeds()
            || self.feed_of(now, publish).is_none_or(|feed| self.check_feed(now, publish.partition, &feed).is_ok())
    }

    fn may_refuse_feeds(&self) -> bool {
        self.has_refusing_queues()
            || !(self.journal.has_stage_capacity(Stage::Feed) && self.journal.has_stage_capacity(Stage::Append))
    }

    fn check_feed(&mut self, now: Now, partition: PartitionId, feed: &Feed) -> Result<(), FeedError> {
        if !self.may_refuse_feeds() {
            return Ok(());
        }
        let has_capacity = match feed {
            Feed::Copies(copies, conversions) => {
                copies.iter().all(|copy| self.can_reach(&copy.queues)) && self.can_reach_conversions(conversions)
            }
            &Feed::ToHomeShard(sibling, _) => self.journal.has_outbox_capacity(Link { sibling, stage: Stage::Feed }),
        };
        if !has_capacity {
            return Err(FeedError::Stalled);
        }
        let Some(hosted) = self.journal.state().partitions.get(partition).map(|found| found.hosted.clone()) else {
            return Ok(());
        };
        match self.find_refusing(hosted.namespace, &hosted.name, feed.destinations()) {
            None if !self.is_refused_by_home_shard(now, hosted.topic) => Ok(()),
            queue => Err(FeedError::QueueFull(queue)),
        }
    }

    /// Logs a feed, and then lets `cause` log up to `cause_bytes`, usually the append itself. Both share one frame if
    /// they fit. `stored` is the place of the batch in its topic, for the trace.
    fn log_feed<R>(
        &mut self,
        now: Now,
        feed: &Feed,
        stored: Option<(PartitionId, Offset)>,
        cause_bytes: usize,
        cause: impl FnOnce(&mut Journal) -> R,
    ) -> R {
        // One drain can feed thousands of batches, so enforce the memory bound on unfinished fan-outs before each one.
        if self.queues.fanouts.has_copies() {
            self.shorten_copies(now, self.journal.config().tail_bytes_max);
        }
        let feed_bytes = match feed {
            Feed::Copies(copies, conversions) => {
                let copied = copies.iter().map(|copy| self.frame_bytes_of(&copy.queues, copy.batch()));
                copied.sum::<usize>() + self.frame_bytes_of_conversions(conversions)
            }
            Feed::ToHomeShard(_, transfer) => transfer.batch_bytes().len() + PAIR_BYTES,
        };
        let log = |ops: &mut Self| {
            match feed {
                Feed::Copies(copies, conversions) => {
                    for copy in copies {
                        ops.trace_copies(stored, &copy.queues, &copy.positions, |ops| ops.append_copy(now, copy));
                    }
                    ops.log_conversions(ops.queues.clock.at(now), conversions);
                }
                Feed::ToHomeShard(home_shard, transfer) => drop(ops.journal.send_transfer(*home_shard, transfer)),
            }
            ops.in_one_frame(cause_bytes, |ops| cause(ops.journal))
        };
        let bytes = feed_bytes + cause_bytes;
        if bytes <= FRAME_BODY_BYTES_MAX { self.in_one_frame(bytes, log) } else { log(self) }
    }

    fn append_copy(&mut self, now: Now, copy: &QueueCopy) {
        let (routed, _) = self.append_to_each(self.queues.clock.at(now), &copy.queues, copy.batch(), WhenFull::Exceed);
        self.received(&copy.batch, routed);
    }

    /// Returns `None` if the topic has no bindings.
    fn feed_of(&mut self, now: Now, publish: &Publish) -> Option<Feed> {
        let has_bindings = self.journal.state().routes.router().binding_count() > 0;
        // Fast path: the partition's home is this shard, and the shard has no bindings. Skip the partition lookup.
        let is_home_shard = self.journal.config().shard == ShardId::META && publish.partition.issuer() == ShardId::META;
        if !publish.feeds_queues || (is_home_shard && !has_bindings) {
            return None;
        }
        self.feed_from(now, publish.partition, publish.origin, &publish.batch)
    }

    fn feed_from(&mut self, now: Now, partition: PartitionId, origin: Origin, batch: &Batch) -> Option<Feed> {
        let hosted = &self.journal.state().partitions.get(partition)?.hosted;
        if self.feeds_home_shard(hosted, partition) {
            let namespace = hosted.namespace;
            let topic = hosted.name.clone();
            let batch = batch.clone();
            return Some(Feed::ToHomeShard(hosted.home(partition), Transfer::Feed { namespace, topic, origin, batch }));
        }
        let source = self.source(hosted.namespace, &hosted.name, origin)?;
        Some(self.feed_in_home_shard(now, &source, batch))
    }

    fn feeds_home_shard(&self, hosted: &Hosted, partition: PartitionId) -> bool {
        hosted.home(partition) != self.journal.config().shard && self.journal.outbox().feeds(hosted.topic)
    }

    pub(in crate::shard::queues) fn has_bindings(&self, hosted: &Hosted, partition: PartitionId) -> bool {
        self.feeds_home_shard(hosted, partition) || self.leads_on(hosted.namespace, &hosted.name).is_some()
    }

    fn feed_in_home_shard(&mut self, now: Now, source: &Source, batch: &Batch) -> Feed {
        let mut conversions = Conversions::fed_by(source.log);
        let mut copies = self.copies(now, source, batch, Some(&mut conversions));
        if self.journal.state().topics.has_checks(source.namespace) {
            self.without_invalid(now, source.namespace, &mut copies, &mut conversions);
        }
        Feed::Copies(copies, conversions)
    }

    /// The copies of a converted batch for the queues that are bound to the batch's log.
    pub(in crate::shard::queues) fn plain_copies(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        name: &Arc<str>,
        origin: Origin,
        batch: &Batch,
    ) -> Vec<QueueCopy> {
        self.source(namespace, name, origin).map_or_else(Vec::new, |source| self.copies(now, &source, batch, None))
    }

    /// The exchange of this name, if it has a binding or an alternate.
    pub(in crate::shard::queues) fn leads_on(&self, namespace: NamespaceId, name: &Arc<str>) -> Option<TopicId> {
        let routes = &self.journal.state().routes;
        let topic = routes.named(namespace, name)?;
        (routes.router().bindings_from(topic.id) > 0 || topic.settings.alternate.is_some()).then_some(topic.id)
    }

    fn source(&self, namespace: NamespaceId, name: &Arc<str>, writer: Origin) -> Option<Source> {
        let exchange = self.leads_on(namespace, name)?;
        // The topic may have been deleted while a transfer was on its way; its records are still routed. A stream is
        // unrelated to the exchange of the same name, so it feeds nothing.
        let log = match self.journal.state().topics.catalog.named(namespace, name) {
            Some(topic) => Some(topic.routed_log()?),
            None => None,
        };
        let origin = if writer == Origin::VERBATIM { Origin::COPIED } else { writer };
        Some(Source { namespace, name: name.clone(), exchange, log, origin })
    }

    /// Builds the queue copies of a batch, in record order. Without `conversions`, converting bindings get nothing.
    fn copies(
        &mut self,
        now: Now,
        source: &Source,
        batch: &Batch,
        mut conversions: Option<&mut Conversions>,
    ) -> Vec<QueueCopy> {
        let may_convert = self.journal.state().routes.router().has_conversions();
        let Ok(inner) = batch::inflate(batch.bytes(), batch.header()) else {
            self.queues.totals.malformed_batches += 1;
            let count = batch.header().record_count.max(0) as u64;
            self.journal.count_topic_drop(source.namespace, &source.name, DropReason::Unreadable, count);
            return Vec::new();
        };
        let mut copies = Vec::new();
        let numbering = provenance::inherited(batch.header(), source.origin);
        let mut open: Option<OpenCopy> = None;
        for (position, record) in (0..).zip(Records::of(&inner, batch.header()).map_while(Result::ok)) {
            let key = record.key.unwrap_or_default();
            let subject = subject_of(&record);
            let asked = if record.header_count > 0 { Attributes::of(&record) } else { Attributes::default() };
            let Ok(mut set) = self.route_set(source.exchange, &[subject], &asked) else {
                self.journal.count_topic_drop(source.namespace, &source.name, DropReason::Unroutable, 1);
                continue;
            };
            if may_convert && set.queues.iter().any(is_conversion) {
                let mut queues = set.queues.to_vec();
                if let Some(conversions) = conversions.as_deref_mut() {
                    let keys = vec![inner.slice_ref(subject)];
                    let alone = numbered_batch_of_one(&record, numbering);
                    let route = &Route::plain(source.name.clone(), keys, alone, source.origin);
                    let passing = Passing { namespace: source.namespace, route, user: None };
                    self.convert_all(now, &mut queues, passing, conversions);
                }
                queues.retain(|id| !is_conversion(id));
                set = self.queues.destinations.set(&queues);
            }
            if set.queues.iter().all(|queue| Some(*queue) == source.log) {
                continue;
            }
            if copies.len() >= COPIES_MAX {
                self.journal.count_topic_drop(source.namespace, &source.name, DropReason::TooLarge, 1);
                continue;
            }
            // Metadata applies to a whole batch, so a record that needs its own metadata gets its own batch.
            let is_like_others = subject == key;
            let bytes = record.fields.len() + source.name.len() + RECORD_OVERHEAD_BYTES;
            let takes_record = |open: &OpenCopy| open.set.id == set.id && open.bytes + bytes <= COPY_BYTES_MAX;
            if let Some(before) = open.take_if(|open| !is_like_others || !takes_record(open)) {
                copies.push(self.copy(now, source, before, numbering));
            }
            let subject = inner.slice_ref(subject);
            let gathered = open.get_or_insert_with(|| OpenCopy {
                set,
                records: Builder::default(),
                subject,
                bytes: 0,
                positions: Vec::new(),
            });
            match gathered.positions.last_mut() {
                Some(run) if run.end == position => run.end += 1,
                _ => gathered.positions.push(position..position + 1),
            }
            gathered.bytes += bytes;
            put(&mut gathered.records, &record);
            if !is_like_others && let Some(alone) = open.take() {
                copies.push(self.copy(now, source, alone, numbering));
            }
        }
        copies.extend(open.map(|last| self.copy(now, source, last, numbering)));
        copies
    }

    /// Finishes a copy. It always gets the broker's metadata header, so that a client cannot forge that header.
    fn copy(&self, now: Now, source: &Source, gathered: OpenCopy, numbering: Numbering) -> QueueCopy {
        let OpenCopy { set, records, subject, positions, .. } = gathered;
        let mut queues = self.journal.state().with_logs(set.queues.to_vec());
        queues.retain(|queue| Some(*queue) != source.log);
        let batch = records.finish(numbering);
        let route = Route::plain(source.name.clone(), vec![subject], batch, source.origin);
        let batch = self.with_record_meta(now, &queues, &route, true).into_owned();
        QueueCopy { queues, batch, chosen: None, is_best_effort: false, positions }
    }
}

/// The routing key of a record in a log.
pub(in crate::shard::queues) fn subject_of<'a>(record: &Record<'a>) -> &'a [u8] {
    let header = record.headers().find(|(name, _)| *name == SUBJECT).and_then(|(_, subject)| subject);
    header.or(record.key).unwrap_or_default()
}

fn put(records: &mut Builder, record: &Record<'_>) {
    records.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
}
