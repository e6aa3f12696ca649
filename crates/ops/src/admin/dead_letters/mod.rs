// SPDX-License-Identifier: Apache-2.0
//! Dead letters, and the jobs that redrive, discard or move messages. This file finds and lists the letters.
//!
//! | file | owns |
//! |---|---|
//! | `source.rs`, `marks.rs` | the waiting messages of a queue or a topic |
//! | `jobs.rs` | the operations on jobs, and the preview |
//! | `clients.rs` | the jobs that clients start through their own protocol |
//! | `runner.rs`, `sending.rs` | one step of a job |
//! | `progress.rs`, `store.rs` | a job's durable state |
//!
//! Must not know: how a protocol marks a topic's dead letters ([`super::dialect::LetterDialect`]).
//!
//! The broker keeps no index of dead letters. A search looks at one message of each queue and topic, and samples the
//! objects that show a dead letter there or that have a telling name.

mod clients;
mod jobs;
mod marks;
mod progress;
mod runner;
mod sending;
pub mod shapes;
mod source;
mod store;

pub use runner::Runner;
pub(super) use source::{dialect_of, letter_of};
pub(super) use store::purge;

use super::{Admin, AdminError, ErrorKind, Result, Scope};
use kernel::api::query::QueueMeasure;
use kernel::auth::{Action, Resource};
use shapes::{DeadLetters, LetterSource, LetterSources, SourceKind};
use source::{CHUNK_MAX, Choice, Cursor, Sample, Source, Store, browse};
use std::collections::BTreeMap;

/// A search looks at objects with these words in their names first.
const TELLING_WORDS: [&str; 6] = ["dead", "dlq", "dlt", "error", "fail", "park"];
/// A search leaves out the objects beyond this number or beyond this time, and counts those objects.
const SEARCHED_MAX: usize = 2_000;
const SEARCH_US_MAX: u64 = 2_000_000;
/// Among thousands of objects, the search would spend all that time on each visit. Once it has seen the telling names
/// and this many objects, it therefore ends after the shorter time.
const SEARCHED_MIN: usize = 100;
const SHORT_SEARCH_US_MAX: u64 = 500_000;
/// A source's counts are estimates beyond this many messages, or beyond this time.
const SAMPLE_COUNT_MAX: u64 = 1_000;
const SAMPLE_US_MAX: u64 = 200_000;
const PAGE_US_MAX: u64 = 1_000_000;

/// Selects the letters of one source.
pub struct LetterQuery<'a> {
    pub queue: Option<&'a str>,
    pub topic: Option<&'a str>,
    pub reason: Option<&'a str>,
    pub after: Option<&'a str>,
    pub limit: usize,
}

/// The objects that a search will look at: first those with a telling name, then the others.
#[derive(Default)]
struct Candidates {
    lists: [Vec<(SourceKind, String)>; 2],
    count: u64,
}

impl Candidates {
    fn offer(&mut self, kind: SourceKind, name: &str) {
        let list = &mut self.lists[usize::from(!is_telling(name))];
        if list.len() < SEARCHED_MAX {
            list.push((kind, name.to_owned()));
        }
        self.count += 1;
    }
}

impl Admin {
    /// Finds the readable queues and topics with waiting dead letters, or looks only at the named queue or topic.
    pub async fn letter_sources(
        &self,
        namespace: &str,
        queue: Option<&str>,
        topic: Option<&str>,
    ) -> Result<LetterSources> {
        let scope = self.enter(namespace)?;
        if queue.or(topic).is_some() {
            let (kind, name) = named_source(queue, topic)?;
            let sources = Vec::from_iter(summary(&scope, kind, name).await?);
            return Ok(LetterSources { sources, unsearched_count: 0 });
        }
        let started_us = self.host.now().mono_us;
        let mut candidates = Candidates::default();
        let ctx = &scope.ctx;
        let offer_queue = |name: &str, ready_count: u64| {
            let is_readable = || ctx.allows(Resource::Queue { namespace: ctx.namespace, name }, Action::Browse);
            if ready_count > 0 && self.owner_of_queue(name).is_none() && is_readable() {
                candidates.offer(SourceKind::Queue, name);
            }
        };
        scope.index_queues(Some(QueueMeasure::Ready), offer_queue).await?;
        for topic in scope.catalog().topics(ctx) {
            // A dialect may open its own topics to more readers than the kernel does.
            if is_telling(&topic.name) || ctx.allows_topic(&topic.name, Action::Browse) {
                candidates.offer(SourceKind::Topic, &topic.name);
            }
        }
        let mut found = LetterSources { sources: Vec::new(), unsearched_count: candidates.count };
        for (at, (kind, name)) in candidates.lists.iter().flatten().take(SEARCHED_MAX).enumerate() {
            match summary(&scope, *kind, name).await {
                Ok(source) => found.sources.extend(source),
                Err(error) if error.kind == ErrorKind::Unavailable => found.unsearched_count += 1,
                // The object is gone, is exclusive, or is closed to the caller.
                Err(_) => {}
            }
            found.unsearched_count -= 1;
            let us_max = if at < SEARCHED_MIN || is_telling(name) { SEARCH_US_MAX } else { SHORT_SEARCH_US_MAX };
            if self.host.now().mono_us >= started_us + us_max {
                break;
            }
        }
        found.sources.sort_by(|one, other| other.count.cmp(&one.count).then(one.name.cmp(&other.name)));
        Ok(found)
    }

    /// Lists the waiting dead letters of one source, and changes nothing.
    pub async fn dead_letters(&self, namespace: &str, query: &LetterQuery<'_>) -> Result<DeadLetters> {
        let scope = self.enter(namespace)?;
        let (kind, name) = named_source(query.queue, query.topic)?;
        let read_cursor = |text: &str| {
            let (partition, offset) = text.split_once(':')?;
            Some(Cursor { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
        };
        let first = query.after.map_or(Some(Cursor::default()), read_cursor);
        let mut next = Some(first.ok_or_else(|| AdminError::invalid("after is not the cursor of a page"))?);
        let choice = Choice { reason: query.reason.map(str::to_owned), ..Choice::default() };
        let source = Source::open_to_look(&scope, kind, name).await?;
        let mut letters = Vec::new();
        let deadline_us = self.host.now().mono_us + PAGE_US_MAX;
        while let Some(from) = next
            && letters.len() < query.limit
            && self.host.now().mono_us < deadline_us
        {
            let count_max = (query.limit - letters.len()).min(CHUNK_MAX as usize) as u32;
            let page = source.read(from, &choice, count_max).await?;
            letters.extend(page.letters.into_iter().filter(|letter| choice.takes(letter)));
            next = page.next;
        }
        if !letters.is_empty() {
            let noun = if query.queue.is_some() { "queue" } else { "topic" };
            self.audit_view(namespace, format_args!("{noun} {name}"));
        }
        Ok(DeadLetters { letters, next_after: next.map(|next| format!("{}:{}", next.partition, next.offset)) })
    }
}

fn named_source<'a>(queue: Option<&'a str>, topic: Option<&'a str>) -> Result<(SourceKind, &'a str)> {
    match (queue, topic) {
        (Some(name), None) => Ok((SourceKind::Queue, name)),
        (None, Some(name)) => Ok((SourceKind::Topic, name)),
        _ => Err(AdminError::invalid("name either a queue or a topic")),
    }
}

fn is_telling(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    TELLING_WORDS.iter().any(|word| name.contains(word))
}

/// `None` if the object shows no waiting dead letter.
async fn summary(scope: &Scope, kind: SourceKind, name: &str) -> Result<Option<LetterSource>> {
    let choice = Choice::default();
    if kind == SourceKind::Queue
        && !is_telling(name)
        && browse(scope, name, 0, 1).await?.records.iter().all(|oldest| oldest.delivery.deaths.is_none())
    {
        return Ok(None);
    }
    let source = Source::open_to_look(scope, kind, name).await?;
    let mut protocol = None;
    if let Store::Topic { topic, protocol: owner, dialect, .. } = &source.store {
        protocol = Some((*owner).to_owned());
        let Some((partition, range)) = (0..).zip(&source.waiting).find(|(_, range)| !range.is_empty()) else {
            return Ok(None);
        };
        // The newest record is likely to be in memory. A transaction's marker may follow that record.
        let newest = scope.catalog().gaps_at(topic, partition).offset_before(range.end, 2).max(range.start);
        if !is_telling(name) && dialect.read(scope, topic, partition, newest, 2).await?.letters.is_empty() {
            return Ok(None);
        }
    }
    let sample = Sample::take(&source, &choice, SAMPLE_COUNT_MAX, SAMPLE_US_MAX).await?;
    let Some(oldest_at_ms) = sample.letters.iter().map(|letter| letter.died_at_ms).min() else { return Ok(None) };
    let mut reasons = BTreeMap::new();
    sample.letters.iter().for_each(|letter| *reasons.entry(letter.reason.clone()).or_insert(0) += 1);
    reasons.values_mut().for_each(|count| *count = sample.scaled(*count));
    let count = sample.scaled(sample.letters.len() as u64);
    let sample_count = sample.size();
    Ok(Some(LetterSource { kind, name: name.to_owned(), protocol, count, reasons, sample_count, oldest_at_ms }))
}
