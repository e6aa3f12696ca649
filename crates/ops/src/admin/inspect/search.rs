// SPDX-License-Identifier: Apache-2.0
//! A search through a topic or a queue, one bounded call at a time.
//!
//! Owns: the choice between the index and a scan. Must not know: how a term matches.
//! Invariant: the first call fixes the end offsets, so every search ends.

use super::cursor::{Cursor, fingerprint};
use super::merge::newest_first;
use super::scan::{Scan, Source, value_bytes};
use super::stored::StoredMessage;
use super::terms::Terms;
use crate::admin::messages::MessageState;
use crate::admin::{Admin, AdminError, Result};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 1_000;

/// Searches one topic or one queue. A call ends after one second, 256 MiB, or `limit` matches.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Search {
    /// The topic to search.
    pub topic: Option<String>,
    /// The queue to search, with its ready, delivered and held messages.
    pub queue: Option<String>,
    /// Only this partition of the topic.
    pub partition: Option<u32>,
    /// Reads a queue or one partition forwards from this offset, in place of backwards from its end.
    pub from_offset: Option<u64>,
    /// Only the queue's messages in this state.
    pub state: Option<MessageState>,
    /// Up to 8 terms that must all match: `key:VALUE`, `id:VALUE`, `header.NAME:VALUE`, `$.PATH:VALUE`, or plain text.
    pub terms: Option<Vec<String>>,
    /// The earliest timestamp, in milliseconds since 1970.
    pub since_ms: Option<i64>,
    /// The latest timestamp, in milliseconds since 1970.
    pub until_ms: Option<i64>,
    /// The largest number of matches in this answer, from 1 to 1,000. The default is 100.
    pub limit: Option<u32>,
    /// Cuts each body at this size, at most 65,536. The default is 1,024.
    pub value_bytes_max: Option<u64>,
    /// The `cursor` of the previous answer. The source and the terms must stay the same.
    pub cursor: Option<String>,
}

/// One step of a search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Matches {
    /// The new matches, newest first across all partitions and calls. With `from_offset`, oldest first.
    pub messages: Vec<StoredMessage>,
    /// Continues the search; null at its end.
    pub cursor: Option<String>,
    /// The offsets that all calls so far have covered.
    pub searched: u64,
    /// The offsets that the whole search covers.
    pub total: u64,
    /// The bytes that this call examined outside the index.
    pub scanned_bytes: u64,
    /// The records that this call could not decompress.
    pub unreadable: u64,
    /// The search uses the topic's index.
    pub indexed: bool,
}

impl Admin {
    /// Needs the right to read the topic or the queue.
    pub async fn search(&self, namespace: &str, search: &Search) -> Result<Matches> {
        let scope = self.enter(namespace)?;
        let limit @ 1..=LIMIT_MAX = search.limit.unwrap_or(LIMIT_DEFAULT) else {
            return Err(AdminError::invalid(format!("limit must be between 1 and {LIMIT_MAX}")));
        };
        let times_ms = search.since_ms.unwrap_or(i64::MIN)..=search.until_ms.unwrap_or(i64::MAX);
        if times_ms.is_empty() {
            return Err(AdminError::invalid("the time range ends before it begins"));
        }
        let texts = search.terms.as_deref().unwrap_or_default();
        let terms = Terms::read(texts, times_ms, self.host.message_dialects())?;
        let source = match (&search.topic, &search.queue) {
            (Some(topic), None) => Source::topic(&scope, topic)?,
            (None, Some(queue)) => Source::queue(&scope, queue)?,
            _ => return Err(AdminError::invalid("name either a topic or a queue")),
        };
        match source {
            Source::Topic(_) if search.state.is_some() => return Err(AdminError::invalid("only a queue has states")),
            Source::Queue(_) if search.partition.is_some() => {
                return Err(AdminError::invalid("a queue has no partitions"));
            }
            _ => {}
        }
        let request = fingerprint(("search", &search.topic, &search.queue, texts, search.from_offset));
        let mut cursor = match &search.cursor {
            Some(text) => Cursor::read(text, request)?,
            None => {
                // Without an index the kernel would scan too, but without progress and without a charge.
                let has_index = matches!(&source, Source::Topic(topic) if topic.settings.is_indexed);
                let mut spans = source.spans(&scope, search.partition, search.since_ms).await?;
                match (search.from_offset, &mut spans[..]) {
                    (None, _) => {}
                    (Some(offset), [span]) => span.from = span.from.max(offset),
                    (Some(_), _) => {
                        return Err(AdminError::invalid("an offset belongs to one partition: name that partition"));
                    }
                }
                let by_index = has_index && terms.indexed().is_some() && search.from_offset.is_none();
                let cursor = Cursor { stamp: 0, token: by_index.into(), spans };
                Cursor { stamp: cursor.remaining(), ..cursor }
            }
        };
        let indexed = cursor.token != 0;
        if indexed && !matches!(&source, Source::Topic(topic) if topic.settings.is_indexed) {
            return Err(AdminError::conflict("the index of this search has ended; start again without the cursor"));
        }
        let mut scan = Scan::new(self, &scope, &terms, limit as usize, value_bytes(search.value_bytes_max));
        scan.state = search.state;
        match search.from_offset {
            Some(_) => scan.run(&source, &mut cursor.spans).await?,
            None => newest_first(&mut scan, &source, &mut cursor.spans, indexed).await?,
        }
        cursor.spans.retain(|span| span.len() > 0);
        if !scan.messages.is_empty() {
            let kind = if search.topic.is_some() { "topic" } else { "queue" };
            let name = search.topic.as_deref().or(search.queue.as_deref()).unwrap_or_default();
            self.audit_view(namespace, format_args!("{kind} {name}"));
        }
        Ok(Matches {
            messages: scan.messages,
            cursor: (!cursor.spans.is_empty()).then(|| cursor.write(request)),
            searched: cursor.stamp.saturating_sub(cursor.remaining()),
            total: cursor.stamp,
            scanned_bytes: scan.scanned_bytes,
            unreadable: scan.unreadable,
            indexed,
        })
    }
}
