// SPDX-License-Identifier: Apache-2.0
//! Streams a topic's committed records as server-sent events.
//!
//! Invariants:
//! - An event's id is the position behind that event, so `Last-Event-ID` resumes without loss and without repetition.
//! - The stream sends an id before any record, so a client that has seen no event loses nothing either.
//! - Records that the stream cannot deliver any more become an event `gap`.
//! - The stream holds one read and one chunk of output. A slow client slows only its own stream.
//!
//! Source: the HTML standard, section 9.2.

use super::names::{NAME_BYTES_MAX, find_topic};
use super::position::{PARTITIONS_MAX, Position};
use super::query::Query;
use crate::call::ACCESS_WATCH;
use crate::errors::{Kind, Refusal};
use crate::login::{ACCESS_TOKEN, Credentials};
use crate::record::{self, Delivery};
use crate::{Call, Request, Response};
use bytes::Bytes;
use contract::memory::Charge;
use contract::tasks::{Fetched, PartitionFollower, Sleep, TopicView, Watch};
use kernel::api::command::{Isolation, Locate, LocateBy};
use kernel::api::error::ReadError;
use kernel::api::origin::Origin;
use kernel::api::reply::ReadReply;
use kernel::auth::{Action, key_matches};
use kernel::{Command, Ctx, Reply};
use model::Offset;
use model::batch::{self, Header, Records};
use serde_json::json;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

/// Polyfills of `EventSource` add this parameter when they reconnect, in place of the header.
const POLYFILL_ID: &str = "lastEventId";
const READ_BYTES_MAX: u32 = 256 * 1024;
/// The stream sends its text at this size, and waits until the driver has taken the text.
const CHUNK_BYTES: usize = 32 * 1024;
/// After inflating this much, the stream drops the rest of a read, so that other connections get their turn.
const INFLATED_BYTES_MAX: usize = 1024 * 1024;
/// The pause before a browser reconnects, and before the stream asks a shard again that has no owner.
const RETRY_MS: u64 = 1000;
/// The memory of a stream with its task, and of each partition's offset and watch.
const STREAM_BYTES: usize = 12 * 1024;
const PARTITION_BYTES: usize = 128;

pub(crate) struct EventStream {
    ctx: Arc<Ctx>,
    credentials: Credentials,
    topic: TopicView,
    position: Position,
    /// The client has chosen no partitions, so the stream also reads those that the topic gains.
    reads_all: bool,
    subject: Option<String>,
    /// By the index of the partition, from its first read on.
    followers: BTreeMap<u32, PartitionFollower>,
    /// The partition of the last read. The partitions take turns.
    last_index: u32,
    /// The events that wait for [`EventStream::flush`].
    text: String,
    charge: Charge,
}

pub(super) fn head() -> Response {
    let head = Response::new(200, "text/event-stream", "").with_header("cache-control", "no-store");
    // nginx would buffer the stream otherwise.
    head.with_header("x-accel-buffering", "no")
}

impl EventStream {
    pub(super) async fn open(
        call: &Call,
        name: &str,
        request: &Request,
        credentials: Credentials,
    ) -> Result<EventStream, Refusal> {
        let query = Query::of(request, &["from", "subject", "partitions", "last_event_id", POLYFILL_ID, ACCESS_TOKEN])?;
        let from = start(&query)?;
        let subject = subject_filter(&query)?;
        let last_ids = [request.header("last-event-id"), query.text(POLYFILL_ID), query.text("last_event_id")];
        let last_id = last_ids.into_iter().flatten().find(|id| !id.is_empty());
        let malformed = || Kind::Malformed.because("the last event id does not come from this broker");
        let resumed = last_id.map(|id| Position::read(id).ok_or_else(malformed)).transpose()?;
        if !request.body.is_empty() {
            return Err(Kind::Malformed.because("a request for events has no body"));
        }
        let topic = find_topic(call, name, Action::Read)?;
        let indexes = indexes(&query, &topic)?;
        let bytes = STREAM_BYTES + request.head_bytes() + PARTITION_BYTES * indexes.len();
        let mut stream = EventStream {
            ctx: call.ctx.clone(),
            credentials,
            position: Position::new(topic.id()),
            topic,
            reads_all: query.text("partitions").is_none(),
            subject,
            followers: BTreeMap::new(),
            last_index: u32::MAX,
            text: format!("retry: {RETRY_MS}\n"),
            charge: call.memory.try_charge(bytes)?,
        };
        let Some(resumed) = resumed else {
            stream.position.offsets = locate(call, &stream.topic, &indexes, from).await?;
            return Ok(stream);
        };
        // Resuming asks no shard, because a browser gives up for good after the 503 of a take-over.
        let is_same = resumed.is_of(stream.topic.id());
        let known = |index: &u32| resumed.offsets.get(index).copied().filter(|_| is_same).unwrap_or_default();
        stream.position.offsets = indexes.iter().map(|index| (*index, known(index))).collect();
        if !is_same {
            stream.put("event: gap\n", &json!({ "reason": "the topic was deleted and created again" }));
        }
        Ok(stream)
    }

    pub(crate) fn ctx(&self) -> Arc<Ctx> {
        self.ctx.clone()
    }

    /// Ends only with an event `end`, which tells why. A browser then reconnects, and stops if the reason persists.
    pub(crate) async fn run(mut self: Box<Self>, mut call: Call) {
        let Err(why) = self.follow(&mut call).await;
        self.put("event: end\n", &why.to_json());
        self.flush(&call).await;
    }

    async fn follow(&mut self, call: &mut Call) -> Result<Infallible, Refusal> {
        let mut access = call.watch(ACCESS_WATCH);
        let mut heartbeat = call.sleep_until(0);
        loop {
            match self.next_turn(&mut access, &mut heartbeat).await {
                StreamStep::Partition(index) => self.read(call, index).await?,
                StreamStep::Access => {
                    drop(access);
                    access = call.watch(ACCESS_WATCH);
                    self.renew(call).await?;
                }
                StreamStep::Heartbeat => {
                    heartbeat = call.sleep_until(call.now().mono_us_after_ms(call.settings.heartbeat_ms));
                    self.renew(call).await?;
                    // An event without data only moves the client's last id, past the records that the filter skips.
                    self.text += &format!("id: {}\n\n", self.position);
                }
            }
            self.flush(call).await;
        }
    }

    async fn next_turn(&mut self, access: &mut Watch, heartbeat: &mut Sleep) -> StreamStep {
        poll_fn(|context| {
            if Pin::new(&mut *access).poll(context).is_ready() {
                return Poll::Ready(StreamStep::Access);
            }
            if Pin::new(&mut *heartbeat).poll(context).is_ready() {
                return Poll::Ready(StreamStep::Heartbeat);
            }
            let due = self.position.offsets.iter().filter(|(index, offset)| {
                !self.followers.get(index).is_some_and(|follower| follower.is_caught_up(**offset))
            });
            let next = due.min_by_key(|(index, _)| index.wrapping_sub(self.last_index).wrapping_sub(1));
            next.map_or(Poll::Pending, |(index, _)| Poll::Ready(StreamStep::Partition(*index)))
        })
        .await
    }

    /// Follows changes of the user's credentials and rights, and of the topic.
    async fn renew(&mut self, call: &mut Call) -> Result<(), Refusal> {
        call.task.ctx = match self.credentials.can_be_revoked() {
            true => self.credentials.check(call).await?,
            false => contract::login::renew(&call.ctx, &call.catalog().access)?,
        };
        let topic = find_topic(call, self.topic.name(), Action::Read)?;
        if topic.id() != self.topic.id() {
            return Err(ReadError::NotFound.into());
        }
        if self.reads_all {
            let new = all_indexes(&topic)?.split_off(self.position.offsets.len().min(topic.unreserved_count()));
            self.charge.resize(self.charge.bytes() + PARTITION_BYTES * new.len());
            self.position.offsets.extend(new.into_iter().map(|index| (index, Offset(0))));
        }
        self.topic = topic;
        Ok(())
    }

    async fn read(&mut self, call: &Call, index: u32) -> Result<(), Refusal> {
        self.last_index = index;
        let at = self.topic.partition(index).ok_or(ReadError::NotFound)?;
        let follower = self.followers.entry(index).or_default();
        match follower.read(call, at, self.position.offsets[&index], call.answer_bytes_max(READ_BYTES_MAX)).await? {
            Fetched::Records(read) => self.deliver(call, index, read).await?,
            // Only an empty read ends a round, so a waiting stream holds no records.
            Fetched::CaughtUp => {}
            Fetched::Trimmed { start } => self.skip(index, start, "the topic no longer has these records"),
            Fetched::Truncated { end } => self.skip(index, end, "the position is beyond the partition's end"),
            Fetched::Retry => call.sleep_until(call.now().mono_us_after_ms(RETRY_MS)).await,
        }
        Ok(())
    }

    async fn deliver(&mut self, call: &Call, index: u32, read: ReadReply) -> Result<(), Refusal> {
        let mut inflated_bytes = 0;
        for mut chunk in read.chunks {
            while let Some(header) = Header::read(&chunk).filter(|header| header.bytes <= chunk.len()) {
                if inflated_bytes >= INFLATED_BYTES_MAX {
                    return Ok(());
                }
                let to = header.next_offset().max(self.position.offsets[&index]);
                let records = batch::inflate(&chunk.split_to(header.bytes), &header).ok();
                inflated_bytes += records.as_ref().map_or(INFLATED_BYTES_MAX, Bytes::len);
                match records {
                    Some(records) if self.deliver_batch(call, index, &header, &records).await? => {
                        self.position.offsets.insert(index, to);
                    }
                    _ => self.skip(index, to, "the records are malformed"),
                }
            }
        }
        self.position.offsets.entry(index).and_modify(|offset| *offset = read.next.max(*offset));
        Ok(())
    }

    /// Returns false if a producer has compressed malformed records, which the broker does not check on arrival.
    async fn deliver_batch(
        &mut self,
        call: &Call,
        index: u32,
        header: &Header,
        records: &[u8],
    ) -> Result<bool, Refusal> {
        call.memory.spend(records.len());
        let grown_bytes = records.len().saturating_sub(header.bytes);
        let _inflated = call.memory.try_charge(grown_bytes)?;
        for record in Records::of(records, header) {
            let offset_of = |delta: i32| header.base_offset.plus(delta as u64);
            let is_inside = |delta: i32| (0..=header.last_offset_delta).contains(&delta);
            let Some(record) = record.ok().filter(|record| is_inside(record.offset_delta)) else { return Ok(false) };
            let offset = offset_of(record.offset_delta);
            let is_wanted = |filter: &str| key_matches(filter, record::subject_of(&record).unwrap_or_default());
            if offset < self.position.offsets[&index] || !self.subject.as_deref().is_none_or(is_wanted) {
                continue;
            }
            self.position.offsets.insert(index, offset.plus(1));
            let partition = Some(index);
            let offset = Some(offset.0);
            self.put("", &Delivery { partition, offset, ..Delivery::of(&record, Origin::of_stored(header)) });
            if self.text.len() >= CHUNK_BYTES {
                self.flush(call).await;
            }
        }
        Ok(true)
    }

    fn skip(&mut self, index: u32, to: Offset, reason: &str) {
        let from = self.position.offsets.insert(index, to).unwrap_or_default();
        self.put("event: gap\n", &json!({ "reason": reason, "partition": index, "from": from.0, "to": to.0 }));
    }

    /// `kind` is empty, or a whole line. The JSON has no line break, so a record cannot forge a field of the event.
    fn put(&mut self, kind: &str, data: &impl serde::Serialize) {
        self.text += &format!("{kind}id: {}\ndata: {}\n\n", self.position, record::json_line(data));
    }

    async fn flush(&mut self, call: &Call) {
        if !self.text.is_empty() {
            call.memory.spend(self.text.len());
            call.send(std::mem::take(&mut self.text)).await;
        }
    }
}

/// The next work of a stream.
enum StreamStep {
    /// The partition with this index may have records.
    Partition(u32),
    Access,
    Heartbeat,
}

fn start(query: &Query) -> Result<LocateBy, Refusal> {
    // A plus sign that the client did not escape has become a blank.
    let date = |text: &str| chrono::DateTime::parse_from_rfc3339(&text.replace(' ', "+")).ok();
    let time_ms = |text: &str| text.parse::<i64>().ok().or_else(|| Some(date(text)?.timestamp_millis()));
    match query.text("from") {
        None | Some("end") => Ok(LocateBy::End),
        Some("start") => Ok(LocateBy::Start),
        Some(text) => time_ms(text).map(|ms| LocateBy::Timestamp(ms.max(0))).ok_or_else(|| {
            Kind::Malformed.because("from must be end, start, a time of RFC 3339, or milliseconds since 1970")
        }),
    }
}

fn subject_filter(query: &Query) -> Result<Option<String>, Refusal> {
    match query.text("subject") {
        Some(filter) if filter.len() > NAME_BYTES_MAX || filter.rsplit('.').skip(1).any(|word| word == "#") => {
            Err(Kind::Malformed.because(format!("subject has at most {NAME_BYTES_MAX} bytes, and # only at its end")))
        }
        filter => Ok(filter.map(str::to_owned)),
    }
}

fn all_indexes(topic: &TopicView) -> Result<Vec<u32>, Refusal> {
    // No shares: the limit applies to each stream.
    if topic.unreserved_count() > PARTITIONS_MAX {
        let why = format!("a stream reads at most {PARTITIONS_MAX} partitions: choose some with ?partitions=0,1,2");
        return Err(Kind::Malformed.because(why));
    }
    Ok((0..topic.unreserved_count() as u32).collect())
}

fn indexes(query: &Query, topic: &TopicView) -> Result<Vec<u32>, Refusal> {
    let Some(list) = query.text("partitions") else { return all_indexes(topic) };
    let index = |text: &str| text.parse::<u32>().ok().filter(|index| (*index as usize) < topic.unreserved_count());
    let why = || format!("partitions lists 1 to {PARTITIONS_MAX} of the topic's partitions, such as 0,1,2");
    list.splitn(PARTITIONS_MAX, ',').map(index).collect::<Option<_>>().ok_or_else(|| Kind::Malformed.because(why()))
}

/// A partition without a record from that time on starts at its end. Finding the ends first misses no new record.
async fn locate(
    call: &Call,
    topic: &TopicView,
    indexes: &[u32],
    from: LocateBy,
) -> Result<BTreeMap<u32, Offset>, Refusal> {
    let mut offsets: BTreeMap<u32, Offset> = BTreeMap::new();
    for by in matches!(from, LocateBy::Timestamp(_)).then_some(LocateBy::End).into_iter().chain([from]) {
        let ask = |index: &u32| {
            let at = topic.partition(*index)?;
            let locate = Locate { partition: at.partition, by, isolation: Isolation::Committed, leader_epoch: None };
            Some((*index, call.ask(at.shard, Command::Locate(locate))))
        };
        let asks: Option<Vec<_>> = indexes.iter().map(ask).collect();
        for (index, asked) in asks.ok_or_else(Refusal::unexpected)? {
            let Reply::Located(located) = asked.await else { return Err(Refusal::unexpected()) };
            let known = offsets.entry(index).or_default();
            *known = located?.offset.unwrap_or(*known);
        }
    }
    Ok(offsets)
}
