// SPDX-License-Identifier: Apache-2.0
//! Walks spans of a topic or a queue, and collects the records that match.
//!
//! Owns: the right to look, the commands to the shards, and the bounds of one call.
//! Must not know: whether a search or a tail asks.
//!
//! Every command runs as the caller, so the kernel checks the right again and the caller's quotas pay for the bytes.

use super::cursor::{SPANS_MAX, Span};
use super::merge::Window;
use super::stored::{Seen, StoredMessage};
use super::terms::Terms;
use crate::admin::error::denied;
use crate::admin::messages::{MessageState, json_bytes};
use crate::admin::schemas::Decoder;
use crate::admin::{Admin, AdminError, ErrorKind, Result, Scope, queues, topics};
use bytes::Bytes;
use kernel::api::browse::{self, Browse, Browsed};
use kernel::api::command::{Isolation, Locate, LocateBy, Read};
use kernel::api::error::ReadError;
use kernel::api::find::{Find, FindError};
use kernel::api::origin::Origin;
use kernel::api::reply::ReadReply;
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::Offset;
use model::batch::{self, Header, Record};
use std::sync::Arc;

/// A call ends after this time, after examining this many bytes, or with the message that crosses this size.
const CALL_US_MAX: u64 = 1_000_000;
const SCANNED_BYTES_MAX: u64 = 256 * 1024 * 1024;
pub(super) const ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// One read is small, so that a shard serves its publishers between two reads.
pub(super) const READ_BYTES_MAX: u32 = 1024 * 1024;
/// A read asks for this much for each wanted offset, so that a short span reads little beyond its end.
const READ_BYTES_PER_OFFSET: u64 = 4 * 1024;
const VALUE_BYTES_DEFAULT: usize = 1024;
pub(super) const VALUE_BYTES_MAX: usize = 64 * 1024;

/// The size at which a list cuts each body.
pub(super) fn value_bytes(wanted: Option<u64>) -> usize {
    wanted.map_or(VALUE_BYTES_DEFAULT, |wanted| wanted.min(VALUE_BYTES_MAX as u64) as usize)
}

pub(super) enum Source {
    Topic(Arc<Topic>),
    Queue(Arc<str>),
}

impl Source {
    /// # Errors
    /// The topic is missing, or the caller may not read the topic.
    pub fn topic(scope: &Scope, name: &str) -> Result<Source> {
        let topic = topics::find(scope, name)?;
        if scope.ctx.may_topic(name, Action::Browse) { Ok(Source::Topic(topic)) } else { Err(denied("read")) }
    }

    /// A stream is a topic.
    pub fn queue(scope: &Scope, name: &str) -> Result<Source> {
        if queues::stream(scope, name).is_some() { Source::topic(scope, name) } else { Ok(Source::Queue(name.into())) }
    }

    /// The present offsets of one partition or of all partitions, from the time `since_ms` on.
    pub async fn spans(&self, scope: &Scope, partition: Option<u32>, since_ms: Option<i64>) -> Result<Vec<Span>> {
        let topic = match self {
            Source::Topic(topic) => topic,
            Source::Queue(name) => {
                let Browsed { next, end, .. } = browse(scope, name, 0, 0).await?;
                return Ok(vec![Span::new(0, next, end)]);
            }
        };
        let chosen: Vec<u32> = partition.map_or_else(|| (0..topic.partitions.len() as u32).collect(), |one| vec![one]);
        if chosen.len() > SPANS_MAX {
            return Err(AdminError::invalid(format!(
                "the topic has more than {SPANS_MAX} partitions: name a partition"
            )));
        }
        let mut commands = Vec::new();
        for index in &chosen {
            let place = topics::placement(topic, *index)?;
            for by in [since_ms.map_or(LocateBy::Start, |ms| LocateBy::Timestamp(ms.max(0))), LocateBy::End] {
                let locate =
                    Locate { partition: place.partition, by, isolation: Isolation::Stable, leader_epoch: None };
                commands.push((place.shard, Command::Locate(locate)));
            }
        }
        let mut offsets = Vec::new();
        for reply in scope.ask_shards(commands).await? {
            let Reply::Located(located) = reply else { return Err(AdminError::wrong_reply()) };
            offsets.push(located?.offset.map(|offset| offset.0));
        }
        let spans = chosen.into_iter().zip(offsets.as_chunks::<2>().0).map(|(partition, [from, end])| {
            let end = end.unwrap_or(0);
            Span::new(partition, from.unwrap_or(end).min(end), end)
        });
        Ok(spans.collect())
    }

    /// The record at one offset.
    ///
    /// # Errors
    /// `NotFound` if no committed and unsettled record has the offset.
    pub async fn record(&self, scope: &Scope, partition: u32, offset: u64) -> Result<Seen> {
        let mut found = None;
        match self {
            Source::Queue(name) => found = browse(scope, name, offset, 1).await?.records.pop().map(Seen::from),
            Source::Topic(topic) => {
                let chunks =
                    read(scope, topic, partition, offset, 1).await?.map(|read| read.chunks).unwrap_or_default();
                if let Some((header, bytes)) = chunks.into_iter().flat_map(batches).next()
                    && let Ok(inflated) = batch::inflate(&bytes, &header)
                {
                    let record = records(&inflated, &header).find(|(at, _)| *at == offset);
                    found = record.map(|(_, it)| Seen::in_topic(partition, offset, &it, Origin::of_stored(&header)));
                }
            }
        }
        found.filter(|seen| seen.offset() == offset).ok_or_else(|| {
            let why = "the message was settled, deleted or aborted, or is not written yet";
            AdminError::new(ErrorKind::NotFound, format!("there is no message at offset {offset}: {why}"))
        })
    }
}

/// The matches of one call.
pub(super) struct Scan<'a> {
    admin: &'a Admin,
    pub scope: &'a Scope,
    terms: &'a Terms<'a>,
    decoder: Decoder,
    count_max: usize,
    value_bytes_max: usize,
    deadline_us: u64,
    answer_bytes: usize,
    /// Takes the matches in place of `messages`, while [`Scan::window`] runs.
    window: Option<Window>,
    /// Only a queue's messages in this state match.
    pub state: Option<MessageState>,
    pub messages: Vec<StoredMessage>,
    pub scanned_bytes: u64,
    /// The records of batches that cannot be decompressed.
    pub unreadable: u64,
}

impl<'a> Scan<'a> {
    pub fn new(
        admin: &'a Admin,
        scope: &'a Scope,
        terms: &'a Terms<'a>,
        count_max: usize,
        value_bytes_max: usize,
    ) -> Scan<'a> {
        Scan {
            admin,
            scope,
            terms,
            decoder: Decoder::new(scope),
            count_max,
            value_bytes_max,
            deadline_us: scope.host.now().mono_us + CALL_US_MAX,
            answer_bytes: 0,
            window: None,
            state: None,
            messages: Vec::new(),
            scanned_bytes: 0,
            unreadable: 0,
        }
    }

    /// Shrinks the spans from their starts, until all are empty or a bound is reached.
    ///
    /// # Errors
    /// A shard refused. After some progress, a passing trouble only ends the call, and the progress stays.
    pub async fn run(&mut self, source: &Source, spans: &mut [Span]) -> Result<()> {
        let mut has_progress = false;
        for span in spans {
            while span.len() > 0 && !self.is_full() && !(has_progress && self.is_spent()) {
                match self.step(source, span).await {
                    Err(error) if error.kind == ErrorKind::Unavailable && has_progress => return Ok(()),
                    step => step?,
                }
                has_progress = true;
            }
        }
        Ok(())
    }

    /// Collects the newest matches of a span. With `may_give_up`, returns `None` if the call ends before the span.
    pub async fn window(&mut self, source: &Source, mut span: Span, may_give_up: bool) -> Result<Option<Window>> {
        self.window = Some(Window::new(span.from, self.count_max));
        while span.len() > 0 && !(may_give_up && self.is_spent()) {
            self.step(source, &mut span).await?;
        }
        Ok(self.window.take().filter(|_| span.len() == 0))
    }

    async fn step(&mut self, source: &Source, span: &mut Span) -> Result<()> {
        match source {
            Source::Queue(name) => self.step_in_queue(name, span).await,
            Source::Topic(topic) => self.step_in_topic(topic, span).await,
        }
    }

    async fn collect(&mut self, seen: Seen) -> Result<()> {
        let Some(window) = &mut self.window else { return self.keep(&seen).await };
        window.push(seen);
        Ok(())
    }

    pub fn is_full(&self) -> bool {
        self.messages.len() >= self.count_max || self.answer_bytes >= ANSWER_BYTES_MAX
    }

    pub fn is_spent(&self) -> bool {
        self.scanned_bytes >= SCANNED_BYTES_MAX || self.scope.host.now().mono_us >= self.deadline_us
    }

    /// True if the terms must also see the record's body after inflation, or as its schema reads it.
    fn needs_decoding(&self, record: &Record<'_>) -> bool {
        self.terms.reads_body() && Decoder::can_decode(record)
    }

    async fn matches_decoded(&mut self, record: &Record<'_>, origin: Origin) -> bool {
        let body = self.decoder.body(record).await;
        body.is_some_and(|body| self.terms.matches_each(&Record { value: Some(&body), ..*record }, origin))
    }

    async fn matches(&mut self, record: &Record<'_>, origin: Origin) -> bool {
        self.terms.matches(record, origin)
            || (self.needs_decoding(record) && self.matches_decoded(record, origin).await)
    }

    pub async fn keep(&mut self, seen: &Seen) -> Result<()> {
        let message = seen.show(&*self.scope.host, &mut self.decoder, self.value_bytes_max).await?;
        self.answer_bytes += json_bytes(&message);
        self.admin
            .pay_for_answer(self.answer_bytes)
            .map_err(|_| AdminError::unavailable("no memory for the answer"))?;
        self.messages.push(message);
        Ok(())
    }

    async fn step_in_queue(&mut self, name: &Arc<str>, span: &mut Span) -> Result<()> {
        let wanted = span.len().min(browse::RECORDS_MAX.into()) as u32;
        let browsed = browse(self.scope, name, span.from, wanted).await?;
        let end = span.end;
        for seen in browsed.records.into_iter().map(Seen::from).take_while(|seen| seen.offset() < end) {
            self.scanned_bytes += seen.delivery.record.len() as u64;
            let next = seen.offset() + 1;
            let has_state = self.state.is_none() || self.state == seen.state();
            if has_state && self.matches(&seen.record()?, seen.delivery.origin).await {
                self.collect(seen).await?;
            }
            span.from = next;
            if self.is_full() {
                return Ok(());
            }
        }
        span.from = if browsed.next >= browsed.end { end } else { browsed.next.min(end) };
        Ok(())
    }

    async fn step_in_topic(&mut self, topic: &Topic, span: &mut Span) -> Result<()> {
        let bytes_max = span.len().saturating_mul(READ_BYTES_PER_OFFSET).min(READ_BYTES_MAX.into()) as u32;
        let read = match read(self.scope, topic, span.partition, span.from, bytes_max).await? {
            Ok(read) if read.next.0 > span.from => read,
            // Retention has overtaken the span.
            Err(start) if start > span.from => {
                span.from = start.min(span.end);
                return Ok(());
            }
            // Only a forged cursor reaches beyond the partition's end.
            Ok(_) | Err(_) => {
                span.from = span.end;
                return Ok(());
            }
        };
        for (header, bytes) in read.chunks.into_iter().flat_map(batches) {
            self.scan_batch(&header, &bytes, span).await?;
            // A small read may inflate to gigabytes.
            let is_compressed = header.compression() != Some(model::compression::Compression::None);
            let is_unfinished = span.from < header.next_offset().0;
            if span.len() == 0 || self.is_full() || is_unfinished || (is_compressed && self.is_spent()) {
                return Ok(());
            }
        }
        span.from = read.next.0.clamp(span.from, span.end);
        Ok(())
    }

    async fn scan_batch(&mut self, header: &Header, bytes: &Bytes, span: &mut Span) -> Result<()> {
        if let Some(window) = &mut self.window {
            window.first_ms.get_or_insert(header.max_timestamp_ms);
            window.batch_count = header.record_count.unsigned_abs().into();
        }
        let inflated = batch::inflate(bytes, header).unwrap_or_else(|_| {
            self.unreadable += header.next_offset().0.min(span.end).saturating_sub(header.base_offset.0.max(span.from));
            Bytes::new()
        });
        self.scanned_bytes += inflated.len().max(bytes.len()) as u64;
        // A batch has one producer, so its first body tells whether the terms may hide in encoded values.
        let first = || records(&inflated, header).map(|(_, record)| record).find(|record| record.value.is_some());
        // A producer may compress only its large bodies, and spells the header's name with or without capitals.
        let names_encoding = || self.terms.reads_body() && memchr::memmem::find(&inflated, b"ncoding").is_some();
        if self.terms.may_match(&inflated)
            || names_encoding()
            || first().is_some_and(|record| self.needs_decoding(&record))
        {
            let origin = Origin::of_stored(header);
            for (offset, record) in records(&inflated, header) {
                if (span.from..span.end).contains(&offset) && self.matches(&record, origin).await {
                    self.collect(Seen::in_topic(span.partition, offset, &record, origin)).await?;
                    span.from = offset + 1;
                    if self.is_full() {
                        return Ok(());
                    }
                }
                // Decoding is far slower than scanning.
                if (span.from..span.end).contains(&offset) && self.needs_decoding(&record) && self.is_spent() {
                    span.from = offset + 1;
                    return Ok(());
                }
            }
        }
        span.from = header.next_offset().0.clamp(span.from, span.end);
        Ok(())
    }

    /// Asks the index for the newest matches of a span.
    pub async fn window_in_index(&mut self, topic: &Topic, span: Span) -> Result<Window> {
        let (kind, term) =
            self.terms.indexed().ok_or_else(|| AdminError::invalid("the cursor needs a key or an id"))?;
        let place = topics::placement(topic, span.partition)?;
        let find = Find {
            partition: place.partition,
            kind,
            term: Bytes::copy_from_slice(term.as_bytes()),
            times_ms: self.terms.times_ms.clone(),
            before: Some(Offset(span.end)),
            records_max: self.count_max as u32,
            bytes_max: READ_BYTES_MAX,
        };
        let Reply::Found(found) = self.scope.ask_shard(place.shard, Command::Find(Box::new(find))).await? else {
            return Err(AdminError::wrong_reply());
        };
        let found = found.map_err(|error| match error {
            FindError::NotFound => AdminError::not_found("topic", &topic.name),
            error => error.into(),
        })?;
        let mut window = Window::new(found.resume.map_or(span.from, |resume| resume.0), self.count_max);
        for stored in found.records.iter().rev() {
            window.first_ms.get_or_insert(stored.timestamp_ms);
            self.scanned_bytes += stored.record.len() as u64;
            if let Some(record) = Record::of(&stored.record, stored.timestamp_ms)
                && self.matches(&record, stored.origin).await
            {
                window.push(Seen::in_topic(span.partition, stored.offset.0, &record, stored.origin));
            }
        }
        Ok(window)
    }
}

async fn browse(scope: &Scope, queue: &Arc<str>, from: u64, records_max: u32) -> Result<Browsed> {
    match scope.ask(Command::Browse(Browse { queue: queue.clone(), from, records_max })).await? {
        Reply::Browsed(browsed) => Ok(browsed?),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// Reads committed batches. The inner `Err` is the partition's start, for an offset outside the partition.
pub(super) async fn read(
    scope: &Scope,
    topic: &Topic,
    partition: u32,
    from: u64,
    bytes_max: u32,
) -> Result<std::result::Result<ReadReply, u64>> {
    let place = topics::placement(topic, partition)?;
    let from = Offset(from);
    let isolation = Isolation::Committed;
    let read = Read { partition: place.partition, from, bytes_max, isolation, leader_epoch: None, watch: None };
    match scope.ask_shard(place.shard, Command::Read(read)).await? {
        Reply::Read(Err(ReadError::OutOfRange { start, .. })) => Ok(Err(start.0)),
        Reply::Read(read) => Ok(Ok(read?)),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// Splits a chunk, which the kernel has verified, into its batches.
pub(super) fn batches(mut chunk: Bytes) -> impl Iterator<Item = (Header, Bytes)> {
    std::iter::from_fn(move || {
        let header = Header::read(&chunk).filter(|header| header.bytes <= chunk.len())?;
        Some((header, chunk.split_to(header.bytes)))
    })
}

pub(super) fn records<'a>(inflated: &'a [u8], header: &Header) -> impl Iterator<Item = (u64, Record<'a>)> + use<'a> {
    let base = header.base_offset.0;
    let records = batch::Records::of(inflated, header);
    records.map_while(|record| record.ok()).map(move |it| (base.saturating_add_signed(it.offset_delta.into()), it))
}
