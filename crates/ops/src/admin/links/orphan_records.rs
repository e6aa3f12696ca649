// SPDX-License-Identifier: Apache-2.0
//! The exported form of an orphan, and its way back into a topic or a queue.
//!
//! Invariant: the form keeps every byte and names no id of a site, so any site can publish the record again.
//! Must not know: where orphans are stored.

use super::orphan_definitions::{Outcome, wrong_schemas};
use super::orphan_keys::Keys;
use crate::admin::messages::Encoding;
use crate::admin::{Admin, AdminError, Result, Scope, topics};
use bytes::Bytes;
use kernel::api::command::Publish;
use kernel::api::origin::Origin;
use kernel::api::queue::{Atomic, AttributeValue, Attributes, Route};
use kernel::api::reply::ReadReply;
use kernel::mirror::{logs, state};
use kernel::{Command, Reply};
use model::batch::{self, Header, NewRecord};
use model::format::Format;
use model::{Offset, ShardId, base64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page ends with the record that reaches one of these bounds.
const PAGE_RECORDS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// An orphan, with everything that publishing it again needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OrphanRecord {
    /// The topic; null for a message of a queue, and for a delayed or half message.
    pub topic: Option<String>,
    /// The partition's index.
    pub partition: Option<u32>,
    /// The queue that held the message.
    pub queue: Option<String>,
    /// The former position in the partition or the queue.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The key.
    pub key: Option<OrphanBytes>,
    /// The value.
    pub value: Option<OrphanBytes>,
    /// All headers. The first header may be the writing protocol's own, which holds the message's properties.
    pub headers: Vec<OrphanHeader>,
    /// The number of the writing protocol.
    pub origin: u16,
    /// The way of a message without a topic.
    pub route: Option<OrphanRoute>,
    /// In a compacted topic, the first offset that the sites do not share. Later values at the home site stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged_at: Option<u64>,
    /// Set for an object instead of a message: its kind and its name. The value then holds the definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<String>,
    /// `ID:FINGERPRINT` for each of the record's schemas that is an orphan too. The home site must have the same.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<String>,
}

/// Bytes in JSON, which nothing truncates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OrphanBytes {
    /// The encoded bytes.
    pub data: String,
    /// The encoding of `data`.
    pub encoding: Encoding,
}

/// A header of an orphan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OrphanHeader {
    /// The name.
    pub name: OrphanBytes,
    /// The value.
    pub value: Option<OrphanBytes>,
}

/// The way of an orphan to its queues.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OrphanRoute {
    /// The exchange. Empty for the default exchange.
    pub exchange: String,
    /// The routing keys.
    pub keys: Vec<OrphanBytes>,
    /// The priority.
    pub priority: u16,
    /// The time to live.
    pub ttl_ms: Option<u64>,
    /// The rest of the delay, at the time of the export.
    pub delay_ms: Option<u64>,
    /// The name by which a client recalls a delayed message.
    pub id: Option<OrphanBytes>,
    /// The headers by which an exchange routes a delayed message.
    pub inputs: Vec<RoutingInput>,
}

/// A header or a property by which an exchange routes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoutingInput {
    /// `void`, `bool`, `int`, `float`, `bytes` or `other` for a header; `message_id`, `correlation_id` or `timestamp`.
    pub kind: String,
    /// The header's name.
    pub name: OrphanBytes,
    /// The value.
    pub value: OrphanBytes,
}

/// Consecutive orphans of one set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrphanRecords {
    /// The records in their order.
    pub records: Vec<OrphanRecord>,
    /// The offset at which to continue; null at the end.
    pub next_offset: Option<u64>,
}

/// Publishes exported orphans at the home site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishOrphans {
    /// At most 1,000 records.
    pub records: Vec<OrphanRecord>,
    /// Applies the former home's changes of users, rights, policies and retained messages, unless this site has changed
    /// the same object since its promotion. By default they count as conflicts.
    pub apply_changes: Option<bool>,
}

/// The outcome of publishing orphans.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrphansPublished {
    /// The records that are stored.
    pub published: u64,
    /// The records that the broker has refused.
    pub failures: Vec<OrphanFailure>,
    /// The orphans that were left out, because this site has its own value for the key, or its own definition.
    #[serde(default)]
    pub conflicts: Vec<OrphanFailure>,
}

/// A record that the broker has not stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrphanFailure {
    /// The record's place in the request, from 0.
    pub index: u64,
    /// The reason.
    pub error: String,
}

impl Admin {
    /// Appends each record to its topic, or routes it to its queue, in order. The records get new offsets.
    /// Definitions are created first. No orphan replaces what this site has written since its promotion.
    pub async fn publish_orphans(&self, namespace: &str, request: PublishOrphans) -> Result<OrphansPublished> {
        let scope = self.enter_changing_links(namespace)?;
        if scope.catalog().site_role(scope.ctx.namespace).refusal().is_some() {
            return Err(AdminError::conflict(
                "only the home site takes records: export the orphans, and publish there",
            ));
        }
        if request.records.len() > PAGE_RECORDS_MAX {
            return Err(AdminError::invalid(format!("a request has at most {PAGE_RECORDS_MAX} records")));
        }
        let mut indexes = Vec::new();
        let mut commands = Vec::new();
        let mut failures = Vec::new();
        let mut conflicts = Vec::new();
        let (definitions, records): (Vec<_>, Vec<_>) =
            (0..).zip(&request.records).partition(|(_, record)| record.definition.is_some());
        for (index, record) in definitions {
            let chunk = record.value.as_ref().map(bytes).transpose()?.unwrap_or_default();
            let (list, why) = match self.restore_definition(&scope, chunk, request.apply_changes == Some(true)).await? {
                Outcome::Stored => continue,
                Outcome::Conflict(why) => (&mut conflicts, why),
                Outcome::Failed(why) => (&mut failures, why),
            };
            let name = record.definition.as_deref().unwrap_or_default();
            list.push(OrphanFailure { index, error: format!("{name}: {why}") });
        }
        if request.records.iter().any(|record| !record.schemas.is_empty()) {
            self.require_format(Format::V5, "an orphaned schema")?;
        }
        let wrong_schemas = wrong_schemas(&scope, &request.records).await?;
        let keys = Keys::read(&scope, &records).await?;
        for (index, record) in records {
            if let Some(error) = keys.conflict(index) {
                conflicts.push(OrphanFailure { index, error });
                continue;
            }
            if let Some(error) = record.schemas.iter().find_map(|schema| wrong_schemas.get(schema)) {
                failures.push(OrphanFailure { index, error: error.clone() });
                continue;
            }
            match command(&scope, &keys.marked(index, record)) {
                Ok(command) => {
                    indexes.push(index);
                    commands.push(command);
                }
                Err(error) => failures.push(OrphanFailure { index, error: error.text }),
            }
        }
        for (index, reply) in indexes.into_iter().zip(scope.ask_shards(commands).await?) {
            failures.extend(outcome(reply).err().map(|error| OrphanFailure { index, error: error.text }));
        }
        keys.restore_overtaken(&scope).await?;
        failures.sort_by_key(|failure| failure.index);
        let published = (request.records.len() - failures.len() - conflicts.len()) as u64;
        self.audit_site(&scope, format_args!("published {published} orphans"));
        Ok(OrphansPublished { published, failures, conflicts })
    }
}

impl OrphanBytes {
    pub(super) fn of(bytes: &[u8]) -> OrphanBytes {
        match std::str::from_utf8(bytes) {
            Ok(text) => OrphanBytes { data: text.to_owned(), encoding: Encoding::Text },
            Err(_) => OrphanBytes { data: base64::write(bytes), encoding: Encoding::Base64 },
        }
    }
}

pub(super) fn of_topic(
    orphans: &logs::Orphans,
    from: Offset,
    diverged_at: Option<u64>,
    read: ReadReply,
) -> Result<OrphanRecords> {
    let end = orphans.offsets().end;
    let mut records = Vec::new();
    let mut bytes = 0;
    let malformed = || AdminError::conflict(format!("a batch behind offset {from} is malformed"));
    for mut chunk in read.chunks {
        while !chunk.is_empty() {
            let header =
                Header::read(&chunk).filter(|it| (1..=chunk.len()).contains(&it.bytes)).ok_or_else(malformed)?;
            let stored = chunk.split_to(header.bytes);
            // A packed batch may begin before the orphans, so each record counts with its own offset.
            let is_orphan = |offset| offset >= from && orphans.holds(&Header { base_offset: offset, ..header });
            for record in batch::Records::of(&batch::inflate(&stored, &header).map_err(|_| malformed())?, &header) {
                let record = record.map_err(|_| malformed())?;
                let offset = header.base_offset.0 + u64::try_from(record.offset_delta).map_err(|_| malformed())?;
                if !is_orphan(Offset(offset)) {
                    continue;
                }
                if records.len() == PAGE_RECORDS_MAX || bytes >= PAGE_BYTES_MAX {
                    return Ok(OrphanRecords { records, next_offset: Some(offset) });
                }
                bytes += record.fields.len();
                let topic = Some(orphans.topic.to_string());
                let partition = Some(orphans.index);
                records.push(OrphanRecord {
                    topic,
                    partition,
                    diverged_at,
                    ..exported(offset, &record, Origin::of_stored(&header))
                });
            }
        }
    }
    if read.next <= from && from < end {
        return Err(AdminError::unavailable("an open transaction precedes these orphans; let the link catch up first"));
    }
    Ok(OrphanRecords { records, next_offset: (read.next < end).then_some(read.next.0) })
}

pub(super) fn of_definitions(page: Vec<state::OrphanDefinition>) -> OrphanRecords {
    let next_offset = page.last().map(|last| last.number + 1);
    let record = |state::OrphanDefinition { name, chunk, .. }| OrphanRecord {
        definition: Some(name),
        value: Some(OrphanBytes { data: base64::write(&chunk), encoding: Encoding::Base64 }),
        ..OrphanRecord::default()
    };
    OrphanRecords { records: page.into_iter().map(record).collect(), next_offset }
}

pub(super) fn of_queue(queue: Option<&str>, orphans: Vec<state::Orphan>) -> Result<OrphanRecords> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for state::Orphan { offset, route } in orphans {
        if records.len() == PAGE_RECORDS_MAX || bytes >= PAGE_BYTES_MAX {
            break;
        }
        bytes += route.batch.bytes().len();
        let body = &route.batch.bytes()[batch::HEADER_BYTES..];
        let record = batch::Records::of(body, route.batch.header()).next().and_then(|record| record.ok());
        let record =
            record.ok_or_else(|| AdminError::conflict(format!("the record at offset {offset} is malformed")))?;
        let way = OrphanRoute {
            exchange: route.topic.to_string(),
            keys: route.keys.iter().map(|key| OrphanBytes::of(key)).collect(),
            priority: route.priority.into(),
            ttl_ms: route.ttl_ms,
            delay_ms: route.delay_ms,
            id: route.id.as_deref().map(OrphanBytes::of),
            inputs: route.attributes.as_deref().map(inputs).unwrap_or_default(),
        };
        let queue = queue.map(str::to_owned);
        let partition = route.partition;
        records.push(OrphanRecord { queue, partition, route: Some(way), ..exported(offset, &record, route.origin) });
    }
    Ok(OrphanRecords { next_offset: records.last().map(|last| last.offset + 1), records })
}

pub(super) fn exported(offset: u64, record: &batch::Record<'_>, origin: Origin) -> OrphanRecord {
    let header = |(name, value): (&[u8], Option<&[u8]>)| OrphanHeader {
        name: OrphanBytes::of(name),
        value: value.map(OrphanBytes::of),
    };
    OrphanRecord {
        topic: None,
        partition: None,
        queue: None,
        offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.map(OrphanBytes::of),
        value: record.value.map(OrphanBytes::of),
        headers: record.headers().map(header).collect(),
        origin: origin.0.into(),
        route: None,
        diverged_at: None,
        definition: None,
        schemas: Vec::new(),
    }
}

fn inputs(attributes: &Attributes) -> Vec<RoutingInput> {
    let input = |kind: &str, name: &[u8], value: &[u8]| RoutingInput {
        kind: kind.to_owned(),
        name: OrphanBytes::of(name),
        value: OrphanBytes::of(value),
    };
    let headers = attributes.headers.iter().map(|(name, value)| match value {
        AttributeValue::Void => input("void", name, b""),
        AttributeValue::Bool(value) => input("bool", name, value.to_string().as_bytes()),
        AttributeValue::Int(value) => input("int", name, value.to_string().as_bytes()),
        AttributeValue::Float(value) => input("float", name, value.to_string().as_bytes()),
        AttributeValue::Bytes(value) => input("bytes", name, value),
        AttributeValue::Other(value) => input("other", name, value),
    });
    let Attributes { message_id, correlation_id, timestamp, .. } = attributes;
    let properties = [("message_id", message_id), ("correlation_id", correlation_id), ("timestamp", timestamp)];
    headers.chain(properties.into_iter().filter_map(|(kind, value)| Some(input(kind, b"", value.as_ref()?)))).collect()
}

fn attributes(inputs: &[RoutingInput]) -> Result<Attributes> {
    let mut attributes = Attributes::default();
    for RoutingInput { kind, name, value } in inputs {
        let malformed = || AdminError::invalid(format!("a routing input of the kind {kind:?} is malformed"));
        let value = match kind.as_str() {
            "void" => AttributeValue::Void,
            "bool" => AttributeValue::Bool(value.data.parse().map_err(|_| malformed())?),
            "int" => AttributeValue::Int(value.data.parse().map_err(|_| malformed())?),
            "float" => AttributeValue::Float(value.data.parse().map_err(|_| malformed())?),
            "bytes" => AttributeValue::Bytes(bytes(value)?),
            "other" => AttributeValue::Other(bytes(value)?),
            property => {
                *match property {
                    "message_id" => &mut attributes.message_id,
                    "correlation_id" => &mut attributes.correlation_id,
                    "timestamp" => &mut attributes.timestamp,
                    _ => return Err(malformed()),
                } = Some(bytes(value)?);
                continue;
            }
        };
        attributes.headers.push((bytes(name)?, value));
    }
    Ok(attributes)
}

pub(super) fn bytes(payload: &OrphanBytes) -> Result<Bytes> {
    match payload.encoding {
        Encoding::Text => Ok(payload.data.clone().into()),
        Encoding::Base64 => {
            base64::read(&payload.data).map(Bytes::from).ok_or_else(|| AdminError::invalid("bad base64"))
        }
    }
}

pub(super) fn command(scope: &Scope, orphan: &OrphanRecord) -> Result<(ShardId, Command)> {
    let optional = |payload: &Option<OrphanBytes>| payload.as_ref().map(bytes).transpose();
    let small =
        |number: u16| u8::try_from(number).map_err(|_| AdminError::invalid("origin and priority are below 256"));
    let headers = orphan.headers.iter().map(|header| Ok((bytes(&header.name)?, optional(&header.value)?)));
    let key = optional(&orphan.key)?;
    let value = optional(&orphan.value)?;
    let headers = headers.collect::<Result<_>>()?;
    let origin = Origin(small(orphan.origin)?);
    let has_keys = key.is_some();
    let batch =
        batch::build(&[NewRecord { timestamp_ms: orphan.timestamp_ms, key, value, headers }], origin.numbering());
    match (&orphan.topic, &orphan.route) {
        (Some(name), None) => {
            let topic = topics::find(scope, name)?;
            // The old home may have added partitions that the new home has never seen.
            let index = orphan.partition.unwrap_or(0).checked_rem(topic.partitions.len() as u32).unwrap_or(0);
            let place = topics::placement(&topic, index)?;
            // The messages that the record has fed to queues are orphans of those queues.
            let partition = place.partition;
            let feeds_queues = false;
            let publish = Publish {
                partition,
                leader_epoch: None,
                batch,
                has_keys,
                origin,
                feeds_queues,
                needs_sync: true,
                transaction: None,
            };
            Ok((place.shard, Command::Publish(publish)))
        }
        (None, Some(way)) if !way.keys.is_empty() => {
            let keys = way.keys.iter().map(bytes).collect::<Result<_>>()?;
            let route = Route {
                attributes: (!way.inputs.is_empty()).then(|| attributes(&way.inputs).map(Box::new)).transpose()?,
                priority: small(way.priority)?,
                ttl_ms: way.ttl_ms,
                delay_ms: way.delay_ms,
                insists_on_delay: way.delay_ms.is_some(),
                partition: orphan.partition,
                id: optional(&way.id)?,
                ..Route::plain(way.exchange.as_str().into(), keys, batch, origin)
            };
            // A commit waits for the sync, even if the route reaches only topics that acknowledge earlier.
            Ok((scope.shard(), Command::Atomic(Box::new(Atomic { routes: vec![route], settles: Vec::new() }))))
        }
        _ => Err(AdminError::invalid("a record has either a topic, or a route with a key")),
    }
}

pub(super) fn outcome(reply: Reply) -> Result<()> {
    match reply {
        Reply::Published(Ok(_)) => Ok(()),
        Reply::Published(Err(error)) => Err(error.into()),
        Reply::Committed(routed) => match routed?[..] {
            [routed] if routed.refused > 0 => Err(AdminError::conflict("the queue is full")),
            [routed] if routed.queues == 0 => {
                Err(AdminError::conflict("no queue takes the message; declare the queue"))
            }
            _ => Ok(()),
        },
        _ => Err(AdminError::wrong_reply()),
    }
}
