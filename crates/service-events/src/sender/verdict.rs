// SPDX-License-Identifier: Apache-2.0
//! The meaning of an endpoint's answer: the table of outcomes, and the reply events.
//!
//! Must not know: leases, or the endpoint's earlier answers.
//! Invariant: no reason repeats the body of an answer, which may echo a secret.
//! Source: RFC 9110, section 10.2.3 (`Retry-After`); the data plane contract of Knative Eventing (replies).

use crate::definitions::{HOPS_MAX, ORIGIN};
use crate::event::{FANOUT, HOPS, REPLY};
use bytes::Bytes;
use chrono::DateTime;
use contract::cloud_event::TRACE_HEADERS;
use contract::service::{ANSWER_BYTES_MAX, HttpResponse, Outcome};
use kernel::Reply;
use kernel::api::command::Publish;
use kernel::api::error::PublishError;
use kernel::catalog::Topic;
use model::ShardId;
use model::batch::{self, NewRecord};
use model::cloud_event::{Attribute, CloudEvent, PARTITION_KEY};
use model::content_encoding::CONTENT_ENCODING;
use model::fanout::{self, FANOUT_MAX};
use model::partitioner::place_of;
use std::collections::BTreeMap;

/// A longer `Retry-After` counts as this long.
const RETRY_AFTER_MS_MAX: u64 = 60 * 60 * 1_000;
/// The longest routing key.
const SUBJECT_BYTES_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryResult {
    Delivered,
    /// No further attempt would succeed.
    Dead(String),
    /// The endpoint wants no more requests.
    Gone,
    Failed {
        why: String,
        /// The wait that the endpoint has asked for, or 0.
        after_ms: u64,
    },
}

impl DeliveryResult {
    pub fn of(outcome: &Outcome, now_ms: u64) -> DeliveryResult {
        let response = match outcome {
            Ok(response) => response,
            Err(failure) => return DeliveryResult::failed(failure.to_string()),
        };
        let why = || format!("the endpoint answered {}", response.status);
        match response.status {
            200..300 => DeliveryResult::Delivered,
            400 | 413 | 415 | 422 => DeliveryResult::Dead(why()),
            410 => DeliveryResult::Gone,
            300..400 => DeliveryResult::failed(why() + ", and the broker follows no redirect"),
            _ => DeliveryResult::Failed { why: why(), after_ms: retry_after_ms(response, now_ms).unwrap_or(0) },
        }
    }

    /// The verdict after the publish of a reply.
    pub fn of_publish(reply: &Reply) -> DeliveryResult {
        let dead = |why: &str| DeliveryResult::Dead(format!("the reply topic refuses the reply: {why}"));
        let failed = |why: &str| DeliveryResult::failed(format!("the reply is not stored: {why}"));
        match reply {
            Reply::Published(Ok(_)) => DeliveryResult::Delivered,
            Reply::Published(Err(PublishError::TooLarge { .. })) => dead("it is too large"),
            Reply::Published(Err(PublishError::Invalid(_))) => dead("it violates the topic's schema"),
            Reply::Published(Err(PublishError::KeysUnknown | PublishError::KeyMissing { .. })) => {
                dead("a compacted topic needs the attribute partitionkey")
            }
            Reply::Published(Err(PublishError::Denied)) => failed("the owner may not write the topic"),
            Reply::Published(Err(PublishError::Full(full))) => failed(&full.to_string()),
            Reply::Published(Err(PublishError::StorageFull)) => failed("the disk is full"),
            _ => failed("the topic is not available at the moment"),
        }
    }

    pub fn failed(why: String) -> DeliveryResult {
        DeliveryResult::Failed { why, after_ms: 0 }
    }
}

/// The records for the events in a successful answer to an event with `hops` and `fanout`. Most answers hold none.
///
/// # Errors
/// The verdict for an answer whose events cannot be stored.
pub fn replies(response: &HttpResponse, hops: u32, fanout: u32, now_ms: u64) -> Result<Vec<NewRecord>, DeliveryResult> {
    let headers = response.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    match contract::cloud_event::of_http(headers, &response.body) {
        Ok(None) => Ok(Vec::new()),
        _ if response.is_cut && response.body.len() >= ANSWER_BYTES_MAX => {
            Err(DeliveryResult::Dead("the reply is larger than 1 MiB".to_owned()))
        }
        _ if response.is_cut => Err(DeliveryResult::failed("the reply broke off".to_owned())),
        Err(_) => Err(DeliveryResult::Dead("the reply is no valid CloudEvent".to_owned())),
        Ok(Some(events)) => {
            let fanout = fanout::times(fanout, events.len());
            if fanout > FANOUT_MAX {
                return Err(DeliveryResult::Dead(format!(
                    "the reply would multiply the event beyond {FANOUT_MAX} copies"
                )));
            }
            // A batch would store the answer's headers once for each event, so only a single reply keeps them.
            let names = TRACE_HEADERS.into_iter().chain([CONTENT_ENCODING]).filter(|_| events.len() == 1);
            let kept = names.filter_map(|name| Some((name.into(), Some(response.header(name)?.to_owned().into()))));
            let kept: Vec<_> = kept.collect();
            let record = |event| {
                let mut record = record_of(event, hops, fanout, now_ms)?;
                record.headers.extend(kept.iter().cloned());
                Ok(record)
            };
            events.into_iter().map(record).collect()
        }
    }
}

/// One publish for each partition that gets records. Records without a key go to the partition `spare`.
pub fn publishes(topic: &Topic, records: Vec<NewRecord>, spare: usize) -> Vec<(ShardId, Publish)> {
    let count = topic.partitions.len().max(1);
    let mut parts = BTreeMap::<usize, Vec<NewRecord>>::new();
    for record in records {
        parts.entry(record.key.as_ref().map_or(spare % count, |key| place_of(key, count))).or_default().push(record);
    }
    let publish = |(index, records): (usize, Vec<NewRecord>)| {
        let placement = topic.partitions.get(index)?;
        let publish = Publish {
            partition: placement.partition,
            leader_epoch: None,
            batch: batch::build(&records, ORIGIN.numbering()),
            has_keys: records.iter().all(|record| record.key.is_some()),
            origin: ORIGIN,
            feeds_queues: true,
            needs_sync: true,
            transaction: None,
        };
        Some((placement.shard, publish))
    };
    parts.into_iter().filter_map(publish).collect()
}

/// An endpoint that drops or lowers the attributes `hops` and `fanout` cannot keep a circle alive.
fn record_of(mut event: CloudEvent<'_>, hops: u32, fanout: u32, now_ms: u64) -> Result<NewRecord, DeliveryResult> {
    let stated = event.attribute(HOPS).and_then(|text| text.parse().ok());
    let hops = hops.max(stated.unwrap_or(0)).saturating_add(1);
    if hops >= HOPS_MAX {
        return Err(DeliveryResult::Dead(format!("the reply would be hop {HOPS_MAX}, so the events run in a circle")));
    }
    event.set(Attribute::literal(HOPS, hops.to_string()));
    if fanout > 1 {
        event.set(Attribute::text(FANOUT, fanout.to_string()));
    }
    let owned = |name| event.attribute(name).map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let subject = owned("type").filter(|text| text.len() <= SUBJECT_BYTES_MAX).map(|text| ("subject".into(), text));
    // Every head skips the first header of another origin's record, so that place must hold no attribute.
    let headers = [(REPLY.into(), Bytes::new())].into_iter().chain(subject).chain(event.stored_headers());
    Ok(NewRecord {
        timestamp_ms: now_ms as i64,
        key: owned(PARTITION_KEY),
        value: Some(Bytes::copy_from_slice(&event.data)),
        headers: headers.map(|(name, value)| (name, Some(value))).collect(),
    })
}

/// The header holds seconds or a date.
fn retry_after_ms(response: &HttpResponse, now_ms: u64) -> Option<u64> {
    let text = response.header("retry-after")?.trim();
    let after_ms = match text.parse::<u64>() {
        Ok(seconds) => seconds.saturating_mul(1_000),
        Err(_) => {
            u64::try_from(DateTime::parse_from_rfc2822(text).ok()?.timestamp_millis()).ok()?.checked_sub(now_ms)?
        }
    };
    Some(after_ms.min(RETRY_AFTER_MS_MAX))
}
