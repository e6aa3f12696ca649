// SPDX-License-Identifier: Apache-2.0
//! Turns an event into the records that targets and dead letters get.
//!
//! ```text
//! key, value    those of the event, or a message group and the value of a transform
//! headers       trigger | [subject] | [trigger-error, trigger-target, trigger-target-index] | attributes | the others
//! ```
//! Owns: that layout, and the compiled form of a trigger. Must not know: cursors or rounds.
//!
//! Every copy is a CloudEvent in binary mode: its attributes are headers, which a transform of the value cannot remove.
//! The attribute `hops` counts the triggers and webhook replies that an event has passed, and so ends a routing loop.
//! The attribute `fanout` ends a loop sooner if the event multiplies on its way ([`model::fanout`]).
//! A dead letter holds the event before its transform, so a user can mend the transform and then redrive the letter.

use crate::definitions::{Destination, HOPS_MAX, ORIGIN, Owner};
use crate::event::Event;
use crate::group::Grouping;
use crate::pattern::{Pattern, Undecided};
use crate::requests::{ActiveTrigger, Position, WORDS_BYTES_MAX};
use crate::transform::{Output, Transform};
use bytes::Bytes;
use contract::memory::ClientMemory;
use kernel::api::origin::Origin;
use kernel::api::queue::Lease;
use kernel::ledger::queue::SettleReason;
use model::NamespaceId;
use model::batch::{self, Builder, Record};
use model::cloud_event::{CONTENT_TYPE, Spelling};
use model::content_encoding::CONTENT_ENCODING;
use model::fanout::{self, FANOUT_MAX};
use model::limits::BATCH_BYTES_MAX;
use model::planted::{Bug, planted};
use std::cell::OnceCell;
use std::fmt::Display;
use std::sync::Arc;

/// The reserved first header, with the trigger's name.
const TRIGGER: &[u8] = b"trigger";
const ERROR: &[u8] = b"trigger-error";
const TARGET: &[u8] = b"trigger-target";
const TARGET_INDEX: &[u8] = b"trigger-target-index";
/// The error of a letter whose match was undecided at first, and has failed in a redrive.
const NO_MATCH: &str = "the event does not match the pattern";
/// Overrides a record's key as its routing key.
const SUBJECT: &[u8] = b"subject";
/// These headers describe data that a transform replaces.
const OF_DATA: [&[u8]; 5] = [
    CONTENT_TYPE.as_bytes(),
    CONTENT_ENCODING.as_bytes(),
    b"ce_datacontenttype",
    b"ce_dataschema",
    b"__value_schema_id",
];
/// The memory of a copy beside its content, and a bound on its own headers and framing.
const COPY_BYTES: usize = 256;
/// A transform can read much JSON for a tiny output, so the bytes that it reads count towards the round's size too,
/// divided by this number. One run of the costliest transform then fills a round, and ends the task's turn.
const READ_DISCOUNT: usize = 16;

/// One revision of a trigger, with its pattern and its transforms compiled.
pub(super) struct Rule {
    pub name: String,
    pub revision: u64,
    pub namespace: NamespaceId,
    pub owner: Owner,
    pub pattern: Arc<Pattern>,
    pub targets: Vec<(Destination, Option<Transform>)>,
    /// The number of `targets` that get every event. [`crate::definitions::Trigger::fallback`] may follow them.
    pub target_count: usize,
    /// One for each target.
    groupings: Vec<Grouping>,
    /// The committed cursor of each partition, at the time when the router got this definition.
    pub start_cursors: Vec<Position>,
    /// The account for uncommitted copies, which all triggers of the owner in this router share.
    pub memory: Arc<ClientMemory>,
}

/// The key, value and headers of a copy, without the headers that depend on its trigger or its target.
#[derive(Default)]
pub(super) struct Content {
    pub key: Option<Bytes>,
    pub routing_key: Bytes,
    value: Option<Bytes>,
    headers: Vec<u8>,
    header_count: i32,
}

/// One event on its way to one target.
pub(super) struct EventCopy {
    pub source: Source,
    /// `None` for a dead letter that no redrive can deliver.
    pub target: Option<u8>,
    /// The record's timestamp. A retry must send the same bytes, because the shard finds the result of a schema
    /// validation by the hash of the batch.
    pub made_ms: u64,
    fanout: u32,
    original: Arc<Content>,
    transformed: Option<Content>,
    /// Replaces the key, except in a dead letter.
    group: Option<String>,
    /// The bytes of JSON that the transform and the path to the group have read.
    read_bytes: usize,
    /// Set if the copy goes to the dead letters.
    pub failure: Option<Failure>,
}

#[derive(Clone, Copy)]
pub(super) enum Source {
    Log(Position),
    Letter(Lease),
}

#[derive(Clone)]
pub(super) struct Failure {
    pub why: SettleReason,
    pub reason: Arc<str>,
}

/// A source event. All its copies share one `Content`, which the first copy builds.
pub(super) struct Original<'a> {
    pub event: Event<'a>,
    record: Record<'a>,
    origin: Origin,
    /// The value of the attribute `hops` in the copies.
    hops: u32,
    /// The fan-out with which the event has arrived.
    fanout: u32,
    /// The factor by which the next copies raise that fan-out.
    pub copy_count: usize,
    now_ms: u64,
    content: OnceCell<Arc<Content>>,
}

impl Rule {
    /// `None` if a text does not compile, which only a newer version could have stored.
    pub fn compile(namespace: NamespaceId, active: &ActiveTrigger, memory: Arc<ClientMemory>) -> Option<Rule> {
        let mut targets = Vec::new();
        for target in active.trigger.targets.iter().chain(&active.trigger.fallback()) {
            targets.push((target.to.clone(), target.transform.as_ref().map(|text| text.compile()).transpose().ok()?));
        }
        let pattern = Arc::new(Pattern::parse(&active.trigger.pattern).ok()?);
        let name = active.trigger.name.clone();
        let groupings = targets.iter().map(|(to, _)| Grouping::of(&name, to).ok()).collect::<Option<_>>()?;
        let owner = active.owner.clone();
        let start_cursors = active.cursors.clone();
        Some(Rule {
            name,
            revision: active.revision,
            namespace,
            owner,
            pattern,
            targets,
            target_count: active.trigger.targets.len(),
            groupings,
            start_cursors,
            memory,
        })
    }

    /// True if a copy depends on the event's data, and not only on its bytes.
    pub fn reads_data(&self) -> bool {
        self.targets.iter().any(|(_, transform)| transform.as_ref().is_some_and(Transform::has_paths))
            || self.groupings.iter().any(|grouping| matches!(grouping, Grouping::Path(_)))
    }

    /// The target of a redriven letter: the same destination, or else the target that has taken its place.
    ///
    /// `None` for any record but the trigger's own dead letter. Otherwise every writer of the trigger's queue could
    /// publish with the owner's rights.
    pub fn target_of(&self, letter: &Record<'_>, origin: Origin) -> Option<u8> {
        if origin != ORIGIN || letter.headers().next()? != (TRIGGER, Some(self.name.as_bytes())) {
            return None;
        }
        let index: usize = str::from_utf8(header(letter, TARGET_INDEX)?).ok()?.parse().ok()?;
        let label = header(letter, TARGET)?;
        let is_same =
            |index: &usize| self.targets.get(*index).is_some_and(|(to, _)| to.to_string().as_bytes() == label);
        let found = [index].into_iter().chain(0..self.targets.len()).find(is_same);
        found.or((index < self.targets.len()).then_some(index)).map(|index| index as u8)
    }

    /// The reason why a letter that has never passed the pattern still does not. `None` lets the letter go on.
    pub fn mismatch_of(&self, letter: &Record<'_>, event: &Event<'_>) -> Option<Failure> {
        let error = header(letter, ERROR)?;
        if error != NO_MATCH.as_bytes() && !Undecided::is_described_by(error) {
            return None;
        }
        match self.pattern.matches(event) {
            Ok(true) => None,
            Ok(false) => Some(Failure::rejected(NO_MATCH)),
            Err(why) => Some(Failure::rejected(why)),
        }
    }
}

fn header<'a>(record: &Record<'a>, wanted: &[u8]) -> Option<&'a [u8]> {
    record.headers().find(|(name, _)| *name == wanted)?.1
}

impl Failure {
    pub fn new(why: SettleReason, reason: impl Display) -> Failure {
        let reason = reason.to_string();
        Failure { why, reason: reason[..reason.floor_char_boundary(2 * WORDS_BYTES_MAX)].into() }
    }

    pub fn rejected(reason: impl Display) -> Failure {
        Failure::new(SettleReason::Rejected, reason)
    }
}

impl<'a> Original<'a> {
    /// A record of the trigger's topic.
    pub fn new(event: Event<'a>, record: Record<'a>, origin: Origin, now_ms: u64) -> Original<'a> {
        let hops = event.hops().saturating_add(u32::from(!planted(Bug::HopsNotCounted)));
        let fanout = if hops > 1 { fanout::of(&record) } else { 1 };
        Original { hops, fanout, copy_count: 1, event, record, origin, now_ms, content: OnceCell::new() }
    }

    /// A redrive is a user's decision, so the hops and the fan-out start again.
    pub fn redriven(self) -> Original<'a> {
        Original { hops: 1, fanout: 1, ..self }
    }

    /// True for a dead letter that has exceeded either limit. A topic with the name of a dead-letter queue receives
    /// those letters too. A trigger on that topic must skip them, or each letter would cause another, for ever.
    pub fn is_spent_letter(&self) -> bool {
        (self.hops > HOPS_MAX || self.fanout > FANOUT_MAX)
            && self.origin == ORIGIN
            && header(&self.record, ERROR).is_some()
    }

    /// The copy for one of the rule's targets. With `failure`, the copy is a dead letter from the start.
    pub fn copy(&self, rule: &Rule, source: Source, target: Option<u8>, failure: Option<Failure>) -> EventCopy {
        let original = self.content.get_or_init(|| Arc::new(self.content_with(None))).clone();
        let made_ms = self.now_ms;
        let fanout = fanout::times(self.fanout, self.copy_count);
        let mut copy = EventCopy {
            source,
            target,
            made_ms,
            fanout,
            original,
            transformed: None,
            group: None,
            read_bytes: 0,
            failure,
        };
        let transform = target.and_then(|index| rule.targets.get(usize::from(index))?.1.as_ref());
        // A publisher can set `hops`, which therefore must not hide that the match was undecided.
        if self.hops >= HOPS_MAX && copy.failure.is_none() {
            let reason = format_args!("the event has reached {HOPS_MAX} hops, and seems to go round in a circle");
            copy.failure = Some(Failure::new(SettleReason::Failed, reason));
        } else if self.hops > 1 && fanout > FANOUT_MAX {
            let reason = format_args!("the event would multiply into more than {FANOUT_MAX} copies");
            copy.failure = Some(Failure::new(SettleReason::Failed, reason));
        } else if let (Some(transform), None) = (transform, &copy.failure) {
            let (output, read_bytes) = transform.apply_with_cost(&self.event);
            copy.read_bytes = read_bytes;
            match output {
                Ok(output) => copy.transformed = Some(self.content_with(Some(output))),
                Err(error) => copy.failure = Some(Failure::rejected(format_args!("the transform failed: {error}"))),
            }
        }
        if let (Some(grouping), None) = (target.and_then(|index| rule.groupings.get(usize::from(index))), &copy.failure)
        {
            match grouping.group(&self.event, self.record.key.is_some(), &mut copy.read_bytes) {
                Ok(group) => copy.group = group,
                Err(why) => copy.failure = Some(Failure::rejected(why)),
            }
        }
        if copy.original.bytes() > BATCH_BYTES_MAX {
            copy.drop_content();
        }
        copy
    }

    fn content_with(&self, output: Option<Output>) -> Content {
        let event = &self.event;
        let record = &self.record;
        let kind = || event.attribute("type").filter(|_| event.is_cloud_event()).map(str::as_bytes);
        let routing_key = header(record, SUBJECT).or(record.key).or_else(kind).unwrap_or_default();
        let key = record.key.map(Bytes::copy_from_slice);
        let routing_key = Bytes::copy_from_slice(routing_key);
        let mut headers = Vec::with_capacity(256 + record.headers.len());
        let mut header_count = 0;
        let mut put = |name: &[u8], value: Option<&[u8]>| {
            batch::write_header(&mut headers, name, value);
            header_count += 1;
        };
        let stays = |name: &[u8]| match &output {
            Some(output) => {
                let mut replaced = OF_DATA.into_iter().chain(output.headers.iter().map(|(name, _)| name.as_bytes()));
                !replaced.any(|known| known.eq_ignore_ascii_case(name))
            }
            None => !(event.is_unpacked() && name.eq_ignore_ascii_case(CONTENT_ENCODING.as_bytes())),
        };
        if let Some(output) = &output {
            put(CONTENT_TYPE.as_bytes(), Some(output.content_type.as_bytes()));
            for (name, value) in output.headers.iter().filter(|(_, value)| value.is_some()) {
                put(name.as_bytes(), value.as_deref().map(str::as_bytes));
            }
        }
        for (name, value) in event.headers(self.hops).iter().filter(|(name, _)| stays(name) && name != fanout::HEADER) {
            put(name, Some(value));
        }
        // Protocols such as AMQP keep their own properties in the first header, which no other protocol can read.
        for (name, value) in record.headers().skip(usize::from(self.origin > Origin::VERBATIM)) {
            let is_replaced = [CONTENT_TYPE.as_bytes(), SUBJECT, ERROR, TARGET, TARGET_INDEX].contains(&name)
                || event.cloud_event().other_header(Spelling::Stored, name).is_none();
            if !is_replaced && stays(name) {
                put(name, value);
            }
        }
        let value = match output {
            Some(output) => Some(output.body.into()),
            None => record.value.map(|_| Bytes::copy_from_slice(event.data())),
        };
        Content { key, routing_key, value, headers, header_count }
    }
}

impl Content {
    fn bytes(&self) -> usize {
        let bytes = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        bytes(&self.key) + self.routing_key.len() + bytes(&self.value) + self.headers.len()
    }
}

impl EventCopy {
    /// The memory of the copy, as if no other copy shared its content.
    pub fn held_bytes(&self) -> usize {
        COPY_BYTES
            + self.original.bytes()
            + self.transformed.as_ref().map_or(0, Content::bytes)
            + self.group().map_or(0, <[u8]>::len)
    }

    /// The copy's part of a round: its memory, and the work of its transform.
    pub fn cost_bytes(&self) -> usize {
        self.held_bytes() + self.read_bytes / READ_DISCOUNT
    }

    /// The content for the target, or for the dead letters.
    pub fn content(&self) -> &Content {
        self.transformed.as_ref().filter(|_| self.failure.is_none()).unwrap_or(&self.original)
    }

    /// About the size of the record.
    pub fn record_bytes(&self) -> usize {
        COPY_BYTES + self.content().bytes() + self.group().map_or(0, <[u8]>::len)
    }

    fn group(&self) -> Option<&[u8]> {
        self.group.as_deref().filter(|_| self.failure.is_none()).map(str::as_bytes)
    }

    /// For an event that exceeds a frame of the WAL: makes the copy an empty dead letter with the offset and the size.
    pub fn drop_content(&mut self) {
        let place = match self.source {
            Source::Log(position) => format!(" at offset {}", position.offset),
            Source::Letter(_) => String::new(),
        };
        let reason = format!("the event{place} has {} bytes, too many even for a dead letter", self.original.bytes());
        (self.target, self.original, self.transformed) = (None, Arc::default(), None);
        self.failure = Some(Failure::rejected(reason));
    }

    /// Appends the record. `headers` is scratch space.
    pub fn write(&self, rule: &Rule, routing_key: &[u8], headers: &mut Vec<u8>, records: &mut Builder) {
        let content = self.content();
        let mut count = content.header_count;
        headers.clear();
        let mut put = |name: &[u8], value: &[u8]| {
            batch::write_header(headers, name, Some(value));
            count += 1;
        };
        put(TRIGGER, rule.name.as_bytes());
        let key = self.group().or(content.key.as_deref());
        // A group would need an empty subject to keep an empty routing key, but a queue routes by neither.
        if routing_key != key.unwrap_or_default() && !(routing_key.is_empty() && self.group().is_some()) {
            put(SUBJECT, routing_key);
        }
        if let Some(failure) = &self.failure {
            put(ERROR, failure.reason.as_bytes());
            if let Some(index) = self.target {
                put(TARGET, rule.targets[usize::from(index)].0.to_string().as_bytes());
                put(TARGET_INDEX, index.to_string().as_bytes());
            }
        }
        if self.fanout > 1 {
            fanout::write_header(headers, self.fanout);
            count += 1;
        }
        headers.extend_from_slice(&content.headers);
        records.push(self.made_ms as i64, key, content.value.as_deref(), (count, headers));
    }
}
