// SPDX-License-Identifier: Apache-2.0
//! Reads messages without a lease: pulls at an offset, positions of a queue, and searches by id or key.

use crate::copies;
use crate::errors::Error;
use crate::filter::Filter;
use crate::ids::{self, Locator};
use crate::message::{Message, View};
use crate::tasks::Broker;
use crate::topics::Topic;
use bytes::Bytes;
use kernel::api::command::{Isolation, Locate, LocateBy, Read};
use kernel::api::error::ReadError;
use kernel::api::find::{Find, FindError, TermKind};
use kernel::api::origin::Origin;
use kernel::api::reply::ReadReply;
use kernel::auth::Action;
use kernel::catalog;
use kernel::{Command, Ctx, Reply};
use model::Offset;
use model::batch::{self, Header, Record, Records};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// A pull that has filtered out this many reads in a row returns, so that the client's offset advances.
const FILTERED_READS_MAX: u32 = 64;
/// The size of a read after a read without a match.
const SCAN_BYTES: u32 = 256 * 1024;
/// A search stops at this size of matches. With one more message of 12 MiB, the answer still fits a frame.
const FOUND_BYTES_MAX: usize = 3 * 1024 * 1024;
/// An estimate of sizes makes this many reads, each with these bounds.
const SAMPLE_COUNT: u64 = 8;
const SAMPLE_MESSAGES_MAX: u64 = 64;
const SAMPLE_BYTES_MAX: u32 = 32 * 1024;

/// A request for the messages of one queue from an offset on.
#[derive(Clone, Copy, Debug)]
pub struct Pull<'a> {
    pub topic: &'a Topic,
    pub queue: u32,
    pub offset: u64,
    pub count_max: u32,
    /// The first message may exceed this size.
    pub bytes_max: u32,
    pub filter: &'a Filter,
    /// The pull waits for a first message until this monotonic time.
    pub until_us: u64,
}

/// The result of a [`Pull`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pulled {
    pub count: u32,
    /// The stored size of the delivered messages.
    pub bytes: usize,
    /// The offset for the next pull.
    pub next: u64,
    pub min: u64,
    pub max: u64,
    /// The requested offset lies outside the queue, and `next` is the nearest offset inside.
    pub is_out_of_range: bool,
}

/// A copy of one stored message.
#[derive(Clone, Debug)]
pub struct Stored {
    pub topic: Topic,
    pub queue: u32,
    pub offset: u64,
    pub store_ms: i64,
    pub message: Message,
}

/// A search of all queues of a topic.
#[derive(Clone, Debug)]
pub struct Search {
    pub kind: TermKind,
    pub term: Bytes,
    pub times_ms: RangeInclusive<i64>,
    pub count_max: usize,
}

impl Broker {
    /// Calls `deliver` with the offset of each matching message.
    pub async fn pull(&self, pull: Pull<'_>, mut deliver: impl FnMut(u64, &View<'_>) + Send) -> Result<Pulled, Error> {
        let at = pull.topic.queue(pull.queue)?;
        let mut reader = self.acting_as(pull.topic.ctx.clone());
        let mut requester = pull.topic.requester.clone();
        let mut pulled = Pulled { next: pull.offset, ..Pulled::default() };
        let mut filtered_reads = 0;
        let mut has_waited = false;
        loop {
            // All pulls of a session share one watch for each partition, which bounds the kernel's watches.
            let watch = (self.now().mono_us < pull.until_us).then_some(at.partition.0);
            let woken = watch.map(|number| self.watch(number));
            let bytes_max = if filtered_reads == 0 { pull.bytes_max } else { SCAN_BYTES };
            let partition = at.partition;
            let from = Offset(pulled.next);
            let read = Read { partition, from, bytes_max, isolation: Isolation::Committed, leader_epoch: None, watch };
            let read = match reader.ask(at.shard, Command::Read(read)).await {
                Reply::Read(Err(ReadError::OutOfRange { start, high })) => {
                    let next = pulled.next.max(start.0).min(high.0);
                    return Ok(Pulled { next, min: start.0, max: high.0, is_out_of_range: true, ..pulled });
                }
                Reply::Read(read) => read?,
                _ => return Err(Error::unexpected()),
            };
            (pulled.min, pulled.max) = (read.start.0, read.stable.0);
            scan(read, &pull, requester.as_ref(), &mut pulled, &mut deliver);
            let has_advanced = pulled.next > from.0;
            if pulled.count > 0 || filtered_reads == FILTERED_READS_MAX {
                return Ok(pulled);
            }
            if has_advanced {
                filtered_reads += 1;
                continue;
            }
            let Some(woken) = woken.filter(|_| has_waited || filtered_reads == 0) else { return Ok(pulled) };
            if self.until(pull.until_us, woken).await.is_none() {
                return Ok(pulled);
            }
            has_waited = true;
            let renewed = self.renewed().ok_or_else(Error::denied)?.topic(pull.topic.name(), Action::Read)?;
            (reader.ctx, requester) = (renewed.ctx, renewed.requester);
        }
    }

    /// Finds an offset. A time after the last message yields the queue's end.
    pub async fn locate(&self, topic: &Topic, queue: u32, by: LocateBy) -> Result<u64, Error> {
        // The end is asked first, so a message that arrives between the two requests is not skipped.
        let end = match by {
            LocateBy::Start | LocateBy::End => None,
            _ => self.position(topic, queue, LocateBy::End).await?.offset,
        };
        Ok(self.position(topic, queue, by).await?.offset.or(end).unwrap_or_default().0)
    }

    /// Counts the messages of the last `seconds` in these spans, one for each queue. An empty queue costs no search.
    pub async fn stored_within(&self, topic: &Topic, spans: &[Range<u64>], seconds: u64) -> Result<u64, Error> {
        Ok(message_count(&self.spans_within(topic, spans, seconds).await?))
    }

    /// Narrows each span to the messages of the last `seconds`.
    pub async fn spans_within(
        &self,
        topic: &Topic,
        spans: &[Range<u64>],
        seconds: u64,
    ) -> Result<Vec<Range<u64>>, Error> {
        let since = LocateBy::Timestamp(self.now().wall_ms.saturating_sub(seconds * 1000) as i64);
        let mut spans = spans.to_vec();
        for (queue, span) in (0..).zip(&mut spans).filter(|(_, span)| !span.is_empty()) {
            span.start =
                self.position(topic, queue, since).await?.offset.map_or(span.end, |first| first.0.min(span.end));
        }
        Ok(spans)
    }

    /// Estimates the size of the messages in these spans, as a pull counts sizes. The right to describe suffices.
    ///
    /// The messages form equal parts, and the first messages of each part stand for that part.
    pub async fn sampled_bytes(&self, topic: &Topic, spans: &[Range<u64>]) -> Result<f64, Error> {
        // Unchecked: only a size leaves this function.
        let topic = &Topic { ctx: self.ctx.as_system().into(), requester: None, ..topic.clone() };
        let count = message_count(spans);
        let filter = &Filter::default();
        let mut bytes = 0.0;
        let parts = (0..SAMPLE_COUNT).map(|part| count * part / SAMPLE_COUNT..count * (part + 1) / SAMPLE_COUNT);
        for part in parts.filter(|part| !part.is_empty()) {
            let Some((queue, offset)) = nth_message(spans, part.start) else { break };
            let part_count = part.end - part.start;
            let count_max = part_count.min(SAMPLE_MESSAGES_MAX) as u32;
            let pull = Pull { topic, queue, offset, count_max, bytes_max: SAMPLE_BYTES_MAX, filter, until_us: 0 };
            let pulled = self.pull(pull, |_, _| {}).await?;
            bytes += pulled.bytes as f64 / f64::from(pulled.count.max(1)) * part_count as f64;
        }
        Ok(bytes)
    }

    /// The store time of the first message at or after `offset`. The right to describe the topic suffices.
    pub async fn store_ms(&self, topic: &Topic, queue: u32, offset: u64) -> Result<Option<i64>, Error> {
        // Unchecked: only a time leaves this function.
        let topic = Topic { ctx: self.ctx.as_system().into(), requester: None, ..topic.clone() };
        let mut store_ms = None;
        self.first_message(&topic, queue, offset, |_, view| store_ms = Some(view.store_ms)).await?;
        Ok(store_ms)
    }

    /// Reads the message at a physical offset. Trying the `likely` topics first saves a scan of all topics.
    pub async fn message_at(&self, physical_offset: u64, likely: &[&str]) -> Result<Stored, Error> {
        let Some(Locator::Stored { partition, offset }) = Locator::of(physical_offset) else {
            return Err(Error::NoMessage);
        };
        let (topic, queue) = self.owner_of(partition, likely)?;
        let mut found = None;
        let keep = |at, view: &View<'_>| found = (at == offset).then(|| (view.store_ms, view.to_message()));
        self.first_message(&topic, queue, offset, keep).await?;
        let (store_ms, message) = found.ok_or(Error::NoMessage)?;
        // A short request has copied up to 4 MB. If its answer is short too, nothing else would end the turn.
        self.memory.spend(message.body.len());
        Ok(Stored { topic, queue, offset, store_ms, message })
    }

    /// Finds messages by key or id, queue by queue and newest first.
    pub async fn search(&self, topic: &Topic, search: Search) -> Result<Vec<Stored>, Error> {
        let reader = self.acting_as(topic.ctx.clone());
        let mut matches = Vec::new();
        let mut bytes = 0;
        // The search asks one queue at a time, and keeps only its bounded matches.
        for (queue, at) in (0..).zip(topic.stored.partitions(self.working_set(), 0)?) {
            let mut before = None;
            while matches.len() < search.count_max && bytes < FOUND_BYTES_MAX {
                let Search { kind, term, times_ms, count_max } = search.clone();
                let records_max = (count_max - matches.len()) as u32;
                let bytes_max = (FOUND_BYTES_MAX - bytes) as u32;
                let find = Find { partition: at.partition, kind, term, times_ms, before, records_max, bytes_max };
                let Reply::Found(found) = reader.ask(at.shard, Command::Find(Box::new(find))).await else {
                    return Err(Error::unexpected());
                };
                let found = found.map_err(|error| search_error(error, topic))?;
                for one in &found.records {
                    let record = Record::of(&one.record, one.timestamp_ms).ok_or_else(Error::unexpected)?;
                    let view = View::of(record, one.origin);
                    if !copies::is_visible(topic.requester.as_ref(), topic.name(), &view) {
                        continue;
                    }
                    let message = view.to_message();
                    let store_ms = one.timestamp_ms;
                    matches.push(Stored { topic: topic.clone(), queue, offset: one.offset.0, store_ms, message });
                    bytes += one.record.len();
                }
                let Some(resume) = found.resume else { break };
                before = Some(resume);
            }
        }
        Ok(matches)
    }

    async fn first_message(
        &self,
        topic: &Topic,
        queue: u32,
        offset: u64,
        deliver: impl FnMut(u64, &View<'_>) + Send,
    ) -> Result<Pulled, Error> {
        let filter = &Filter::default();
        self.pull(Pull { topic, queue, offset, count_max: 1, bytes_max: 1, filter, until_us: 0 }, deliver).await
    }

    async fn position(&self, topic: &Topic, queue: u32, by: LocateBy) -> Result<kernel::api::reply::Located, Error> {
        let at = topic.queue(queue)?;
        let locate = Locate { partition: at.partition, by, isolation: Isolation::Committed, leader_epoch: None };
        match self.acting_as(topic.ctx.clone()).ask(at.shard, Command::Locate(locate)).await {
            Reply::Located(located) => Ok(located?),
            _ => Err(Error::unexpected()),
        }
    }

    fn owner_of(&self, partition: u64, likely: &[&str]) -> Result<(Topic, u32), Error> {
        // Unchecked: the lookup only finds a name, and `topic` then asks about that name.
        let catalog = self.catalog();
        let system = self.ctx.as_system();
        let queue_in = |topic: &catalog::Topic| {
            topic.partitions.iter().position(|at| ids::partition_number(at.partition) == partition)
        };
        let mut topics = likely.iter().filter_map(|name| catalog.by_name(&system, name)).chain(catalog.topics(&system));
        let (topic, queue) = topics.find_map(|topic| Some((topic, queue_in(topic)?))).ok_or(Error::NoMessage)?;
        Ok((self.topic(&topic.name, Action::Read)?, queue as u32))
    }
}

/// Delivers the matching messages of whole batches, and moves `pulled.next` past everything examined.
pub(crate) fn message_count(spans: &[Range<u64>]) -> u64 {
    spans.iter().map(|span| span.end.saturating_sub(span.start)).sum()
}

/// The queue and the offset of a message, counted through all spans.
fn nth_message(spans: &[Range<u64>], mut index: u64) -> Option<(u32, u64)> {
    for (queue, span) in (0..).zip(spans) {
        match index.checked_sub(span.end.saturating_sub(span.start)) {
            Some(rest) => index = rest,
            None => return Some((queue, span.start + index)),
        }
    }
    None
}

fn scan(
    read: ReadReply,
    pull: &Pull<'_>,
    requester: Option<&Arc<Ctx>>,
    pulled: &mut Pulled,
    deliver: &mut impl FnMut(u64, &View<'_>),
) {
    for mut chunk in read.chunks {
        while let Some(header) = Header::read(&chunk).filter(|header| header.bytes <= chunk.len()) {
            // Older data may hold a batch that does not inflate. It must not block the queue.
            let inflated = batch::inflate(&chunk.split_to(header.bytes), &header).unwrap_or_default();
            let mut records = Records::of(&inflated, &header);
            if header.record_count - 1 == header.last_offset_delta {
                records.pass(pulled.next.saturating_sub(header.base_offset.0) as u32);
            }
            for record in records.map_while(Result::ok) {
                let offset = header.base_offset.0.saturating_add_signed(record.offset_delta.into());
                if !(pulled.next..header.next_offset().0).contains(&offset) {
                    continue;
                }
                let bytes = pulled.bytes + record.fields.len();
                if pulled.count > 0 && (pulled.count >= pull.count_max || bytes > pull.bytes_max as usize) {
                    return;
                }
                let view = View::of(record, Origin::of_stored(&header));
                if copies::is_visible(requester, pull.topic.name(), &view)
                    && (pull.filter.is_all() || pull.filter.matches(&view))
                {
                    deliver(offset, &view);
                    (pulled.count, pulled.bytes) = (pulled.count + 1, bytes);
                }
                pulled.next = offset + 1;
            }
        }
    }
    pulled.next = pulled.next.max(read.next.0);
}

fn search_error(error: FindError, topic: &Topic) -> Error {
    match error {
        FindError::NotFound => Error::NoTopic(topic.name().to_owned()),
        FindError::Denied => Error::denied(),
        FindError::Overloaded | FindError::NotOwner => Error::Busy,
        FindError::Storage => Error::Failed("a stored block is unreadable".to_owned()),
    }
}
