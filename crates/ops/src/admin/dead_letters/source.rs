// SPDX-License-Identifier: Apache-2.0
//! Reads the waiting messages of a queue or a topic, chunk by chunk, and changes nothing.
//!
//! Owns: the order of the walk, its end, and the choice of messages. Must not know: what happens to a message.

use super::marks::Marks;
use super::shapes::{DeadLetter, JobKind, SourceKind};
use super::store;
use crate::admin::dialect::{LetterDialect, ReadLetters};
use crate::admin::{AdminError, Result, Scope, queues, topics};
use kernel::api::browse::{Browse, Browsed};
use kernel::api::queue::{Delivery, Move, MoveTo, Moved, QueueError};
use kernel::catalog::Topic;
use kernel::ledger::queue::{RecordState, SettleReason};
use kernel::{Command, Reply};
use model::batch::Record;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The reason of a queue's message that has never died.
const ALIVE: &str = "";
/// One chunk has at most this many messages.
pub(super) const CHUNK_MAX: u32 = 250;

/// The next message to look at. A queue has only the partition 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub partition: u32,
    pub offset: u64,
}

/// The messages that a caller wants.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Choice {
    pub reason: Option<String>,
    /// Empty for all destinations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub destinations: Vec<String>,
    pub partition: Option<u32>,
    /// Ascending. Empty for all offsets.
    pub offsets: Vec<u64>,
    /// Also the messages of a queue that have never died.
    pub takes_living: bool,
    /// Also the records of a topic that an earlier job has taken. Only with `offsets`.
    #[serde(default)]
    pub takes_marked: bool,
}

/// Consecutive messages. The messages of a topic's chunk share their partition.
#[derive(Default)]
pub(super) struct MessagePage {
    pub letters: Vec<DeadLetter>,
    /// The waiting messages that the chunk passes, including those that are no dead letters.
    pub passed_count: u64,
    /// The partition and the offsets that the chunk of a topic covers, without unreadable records.
    pub span: Option<(u32, Range<u64>)>,
    /// `None` at the end of the source.
    pub next: Option<Cursor>,
}

pub(super) struct Source<'a> {
    pub scope: &'a Scope,
    pub name: &'a str,
    /// Differs from the id of an earlier object with the same name.
    pub id: String,
    /// The offsets of each partition that may wait. A queue has one range.
    pub waiting: Vec<Range<u64>>,
    pub store: Store<'a>,
}

pub(super) enum Store<'a> {
    Queue { ready_count: u64 },
    Topic { topic: Arc<Topic>, protocol: &'static str, dialect: &'a dyn LetterDialect, marks: Marks },
}

impl Choice {
    pub fn takes(&self, letter: &DeadLetter) -> bool {
        let is_named = |destination| self.destinations.contains(destination);
        if !self.destinations.is_empty() && !letter.destination.as_ref().is_some_and(is_named) {
            return false;
        }
        (self.takes_living || letter.reason != ALIVE)
            && self.reason.as_ref().is_none_or(|reason| *reason == letter.reason)
            && self.partition.is_none_or(|partition| partition == letter.partition)
            && self.next_offset(letter.offset) == Some(letter.offset)
    }

    fn next_offset(&self, from: u64) -> Option<u64> {
        if self.offsets.is_empty() {
            return Some(from);
        }
        self.offsets.get(self.offsets.partition_point(|offset| *offset < from)).copied()
    }
}

impl<'a> Source<'a> {
    /// # Errors
    /// The source does not exist, or the caller may not read the source.
    pub async fn open(scope: &'a Scope, kind: SourceKind, name: &'a str) -> Result<Source<'a>> {
        if kind == SourceKind::Queue {
            let Moved { queue, end, .. } = ask_move(scope, name, Vec::new(), MoveTo::Nowhere).await??;
            let ready_count = queues::stats(scope, name).await?.map_or(0, |stats| stats.depth.ready);
            let id = queue.0.to_string();
            let waiting = Vec::from_iter(std::iter::once(0..end));
            return Ok(Source { scope, name, id, waiting, store: Store::Queue { ready_count } });
        }
        let topic = topics::find(scope, name)?;
        let (protocol, dialect) =
            dialect_of(scope, name).ok_or_else(|| AdminError::invalid("the topic holds no dead letters"))?;
        let waiting = dialect.waiting(scope, &topic).await?;
        let id = model::base64::write(&topic.id.0);
        let mut marks = store::marks(scope, topic.id).await?;
        // No message waits in the gap of a forced promotion.
        for partition in 0..waiting.len() as u32 {
            scope.catalog().gaps_at(&topic, partition).0.into_iter().for_each(|gap| marks.add(partition, gap, &[]));
        }
        Ok(Source { scope, name, id, waiting, store: Store::Topic { topic, protocol, dialect, marks } })
    }

    /// Like [`Source::open`] for a caller that only looks. A job's empty move would ask for the right to consume.
    pub async fn open_to_look(scope: &'a Scope, kind: SourceKind, name: &'a str) -> Result<Source<'a>> {
        if kind == SourceKind::Topic {
            return Source::open(scope, kind, name).await;
        }
        let end = browse(scope, name, 0, 0).await?.end;
        let stats = queues::stats(scope, name).await?.ok_or_else(|| AdminError::not_found("queue", name))?;
        let waiting = Vec::from_iter(std::iter::once(0..end));
        let store = Store::Queue { ready_count: stats.depth.ready };
        Ok(Source { scope, name, id: stats.queue.id.0.to_string(), waiting, store })
    }

    /// Checks the right that a job needs beyond reading. A queue's reader may settle its messages anyway.
    pub fn check_job(&self, kind: JobKind) -> Result<()> {
        let ctx = &self.scope.ctx;
        let letters = kernel::auth::Resource::SomeCopy { namespace: ctx.namespace, name: self.name };
        match (&self.store, kind) {
            // A job marks letters as done, for which the right to browse them is not enough.
            (Store::Topic { .. }, _) if !ctx.may(letters, kernel::auth::Action::Read) => {
                Err(crate::admin::error::denied("read"))
            }
            (Store::Topic { topic, dialect, .. }, JobKind::Discard) => dialect.check_discard(self.scope, topic),
            _ => Ok(()),
        }
    }

    /// The number of waiting messages, including those that are no dead letters.
    pub fn waiting_count(&self, choice: &Choice) -> u64 {
        match &self.store {
            _ if !choice.offsets.is_empty() => choice.offsets.len() as u64,
            Store::Queue { ready_count } => *ready_count,
            Store::Topic { marks, .. } => {
                let chosen = (0..).zip(&self.waiting).filter(|(at, _)| choice.partition.is_none_or(|it| it == *at));
                chosen.map(|(partition, range)| marks.open_count(partition, range)).sum()
            }
        }
    }

    /// Reads up to `count_max` messages. The chunk may hold messages that the choice does not take.
    pub async fn read(&self, from: Cursor, choice: &Choice, count_max: u32) -> Result<MessagePage> {
        let Store::Topic { topic, dialect, marks, .. } = &self.store else {
            return self.read_queue(from.offset, choice, count_max).await;
        };
        let no_marks = Marks::default();
        let marks = if choice.takes_marked { &no_marks } else { marks };
        let Some(Cursor { partition, offset }) = self.seek(marks, from, choice) else {
            return Ok(MessagePage::default());
        };
        let ReadLetters { mut letters, end: read_end, next } =
            dialect.read(self.scope, topic, partition, offset, count_max).await?;
        // A read that does not advance has met an open transaction, or the end of a trimmed partition.
        let end = self.waiting[partition as usize].end;
        let resumed = if next > offset { next } else { end };
        let span = offset..read_end.clamp(offset, end);
        let passed = offset..next.clamp(offset, end);
        letters.retain(|it| span.contains(&it.offset) && marks.next_open(partition, it.offset) == it.offset);
        let chosen_count = choice.offsets.iter().filter(|offset| passed.contains(offset)).count() as u64;
        Ok(MessagePage {
            letters,
            passed_count: if choice.offsets.is_empty() { marks.open_count(partition, &passed) } else { chosen_count },
            span: Some((partition, span)),
            next: self.seek(marks, Cursor { partition, offset: resumed }, choice),
        })
    }

    /// The first place of a topic from `from` on at which a chosen message may wait.
    fn seek(&self, marks: &Marks, from: Cursor, choice: &Choice) -> Option<Cursor> {
        let later = (0..).zip(&self.waiting).skip(from.partition as usize);
        later.filter(|(at, _)| choice.partition.is_none_or(|it| it == *at)).find_map(|(partition, range)| {
            // A protocol's own position is a mark too.
            let start = if choice.takes_marked { 0 } else { range.start };
            let offset = if partition == from.partition { from.offset.max(start) } else { start };
            let offset = marks.next_open(partition, choice.next_offset(offset)?);
            (offset < range.end).then_some(Cursor { partition, offset })
        })
    }

    async fn read_queue(&self, from: u64, choice: &Choice, count_max: u32) -> Result<MessagePage> {
        let end = self.waiting.first().map_or(0, |range| range.end);
        let wanted = |from: u64| choice.next_offset(from).filter(|offset| *offset < end);
        let Some(from) = wanted(from) else { return Ok(MessagePage::default()) };
        let Browsed { records, next, end: present_end } = browse(self.scope, self.name, from, count_max).await?;
        let ready = records.iter().filter(|record| record.status.state == RecordState::Ready);
        let mut letters: Vec<DeadLetter> = ready.map(|record| letter_of(&record.delivery)).collect();
        letters.retain(|letter| wanted(letter.offset) == Some(letter.offset));
        let next = wanted(next).filter(|_| next < present_end).map(|offset| Cursor { partition: 0, offset });
        Ok(MessagePage { passed_count: letters.len() as u64, letters, span: None, next })
    }
}

/// The dialect of logs reads every topic that no other dialect claims.
pub(in crate::admin) fn dialect_of<'a>(scope: &'a Scope, topic: &str) -> Option<(&'static str, &'a dyn LetterDialect)> {
    let dialects = scope.host.group_dialects().into_iter().rev();
    dialects.filter_map(|it| Some((it.protocol(), it.letters()?))).find(|(_, letters)| letters.claims(topic))
}

pub(super) async fn ask_move(
    scope: &Scope,
    queue: &str,
    offsets: Vec<u64>,
    to: MoveTo,
) -> Result<std::result::Result<Moved, QueueError>> {
    match scope.ask(Command::Move(Box::new(Move { queue: queue.into(), offsets, to }))).await? {
        Reply::Moved(moved) => Ok(moved),
        _ => Err(AdminError::wrong_reply()),
    }
}

pub(super) async fn browse(scope: &Scope, queue: &str, from: u64, records_max: u32) -> Result<Browsed> {
    match scope.ask(Command::Browse(Browse { queue: queue.into(), from, records_max })).await? {
        Reply::Browsed(browsed) => Ok(browsed?),
        _ => Err(AdminError::wrong_reply()),
    }
}

pub(in crate::admin) fn letter_of(delivery: &Delivery) -> DeadLetter {
    let death = delivery.deaths.as_ref().and_then(|deaths| deaths.rows.first());
    let reason = death.map_or(ALIVE, |death| match death.why {
        SettleReason::Expired => "expired",
        SettleReason::Dropped => "overflow",
        SettleReason::Failed => "delivery_limit",
        _ => "rejected",
    });
    let body = Record::of(&delivery.record, delivery.timestamp_ms).and_then(|record| record.value);
    DeadLetter {
        partition: 0,
        offset: delivery.lease.handle.key,
        reason: reason.to_owned(),
        destination: death.map(|death| death.queue.to_string()),
        died_at_ms: death.map_or(0, |death| death.first_ms),
        redrives: delivery.deaths.as_ref().map_or(0, |deaths| deaths.redrives.into()),
        excerpt: DeadLetter::excerpt_of(body.unwrap_or_default()),
    }
}

/// The first messages of a source, which stand for the rest.
pub(super) struct Sample {
    /// The chosen messages, without their excerpts.
    pub letters: Vec<DeadLetter>,
    /// The passed and the waiting messages. `None` if the sample is the whole source.
    share: Option<(u64, u64)>,
}

impl Sample {
    /// Ends after `count_max` messages, or after the chunk that crosses `duration_us`.
    pub async fn take(source: &Source<'_>, choice: &Choice, count_max: u64, duration_us: u64) -> Result<Sample> {
        let deadline_us = source.scope.host.now().mono_us + duration_us;
        let mut letters = Vec::new();
        let mut passed_count = 0;
        let mut next = Some(Cursor::default());
        while let Some(from) = next {
            let chunk = source.read(from, choice, CHUNK_MAX).await?;
            let chosen = chunk.letters.into_iter().filter(|letter| choice.takes(letter));
            letters.extend(chosen.map(|letter| DeadLetter { excerpt: String::new(), ..letter }));
            (passed_count, next) = (passed_count + chunk.passed_count, chunk.next);
            if passed_count >= count_max || source.scope.host.now().mono_us >= deadline_us {
                break;
            }
        }
        Ok(Sample { letters, share: next.map(|_| (passed_count, source.waiting_count(choice))) })
    }

    /// `None` if the sample is the whole source.
    pub fn size(&self) -> Option<u64> {
        self.share.map(|(passed_count, _)| passed_count)
    }

    /// Scales a count in the sample to the whole source.
    pub fn scaled(&self, count: u64) -> u64 {
        let Some((passed_count, waiting_count)) = self.share else { return count };
        (count.saturating_mul(waiting_count) / passed_count.max(1)).max(count)
    }
}
