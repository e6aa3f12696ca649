// SPDX-License-Identifier: Apache-2.0
//! Writes one record to a chosen partition, or the copy of a message to the message's own topic or queue.
//!
//! Owns: the choice of the partition, and the contents of a copy. Must not know: any head's encoding.
//! A copy keeps its origin, so a consumer of the writing protocol gets every property again.

use super::scan::Source;
use super::single::MessageAddress;
use crate::admin::messages::{Encoding, Published};
use crate::admin::{Admin, AdminError, Result, Scope, topics};
use bytes::Bytes;
use kernel::api::command::Publish;
use kernel::api::error::PublishError;
use kernel::api::origin::Origin;
use kernel::api::queue::Route;
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::{base64, batch, partitioner};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A record for a topic.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecord {
    /// The partition's index. By default the key chooses as in Kafka's clients, and a record without a key goes to 0.
    pub partition: Option<u32>,
    /// The key.
    pub key: Option<String>,
    /// The encoding of `key`. The default is `string`.
    pub key_encoding: Option<Encoding>,
    /// The value. Null writes a tombstone.
    pub value: Option<String>,
    /// The encoding of `value`. The default is `string`.
    pub encoding: Option<Encoding>,
    /// The headers, as text.
    pub headers: Option<BTreeMap<String, String>>,
    /// Further headers in their order. These may repeat a name, and may be null or binary.
    pub header_list: Option<Vec<NewHeader>>,
}

/// A header of a new record.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHeader {
    /// The name.
    pub name: String,
    /// The value.
    pub value: Option<String>,
    /// The encoding of `value`. The default is `string`.
    pub encoding: Option<Encoding>,
}

/// The place of a new record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Appended {
    /// The partition's index.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
}

impl Admin {
    /// Needs the right to write the topic.
    pub async fn append(&self, namespace: &str, topic: &str, new: NewRecord) -> Result<Appended> {
        let scope = self.enter(namespace)?;
        let topic = topics::find(&scope, topic)?;
        let value = bytes_of("value", new.value, new.encoding)?;
        let key = bytes_of("key", new.key, new.key_encoding)?;
        let by_key = key.as_ref().map(|key| partitioner::place_of(key, topic.partitions.len()) as u32);
        let headers = new.headers.into_iter().flatten().map(|(name, value)| (name.into(), Some(value.into())));
        let mut headers: Vec<_> = headers.collect();
        for NewHeader { name, value, encoding } in new.header_list.into_iter().flatten() {
            headers.push((name.into(), bytes_of("a header", value, encoding)?));
        }
        let timestamp_ms = self.host.now().wall_ms as i64;
        let record = batch::NewRecord { timestamp_ms, key, value, headers };
        append(&scope, &topic, new.partition.or(by_key).unwrap_or(0), record, Origin::VERBATIM).await
    }

    /// Publishes a message again with the present time. Needs the rights to read and to write its topic or queue.
    pub async fn copy_message(&self, namespace: &str, place: MessageAddress<'_>) -> Result<Published> {
        let scope = self.enter(namespace)?;
        let (source, seen) = place.find(&scope).await?;
        let record = seen.record()?;
        let origin = seen.delivery.origin;
        let owned = Bytes::copy_from_slice;
        let mut copy = batch::NewRecord {
            timestamp_ms: self.host.now().wall_ms as i64,
            key: record.key.map(owned),
            value: record.value.map(owned),
            headers: record.headers().map(|(name, value)| (owned(name), value.map(owned))).collect(),
        };
        let queue = match source {
            Source::Queue(queue) => queue,
            Source::Topic(topic) => {
                append(&scope, &topic, seen.partition.unwrap_or(0), copy, origin).await?;
                return Ok(Published { routed: true });
            }
        };
        if origin <= Origin::VERBATIM {
            // No head's header stands first here, so a client's header could pass for the kernel's metadata.
            copy.headers.retain(|(name, _)| name != kernel::api::record_meta::NAME);
        }
        let origin = if origin == Origin::VERBATIM { Origin::COPIED } else { origin };
        let route =
            Route::plain("".into(), vec![owned(queue.as_bytes())], batch::build(&[copy], origin.numbering()), origin);
        let route = Route { priority: seen.delivery.lease.handle.lane, ..route };
        match scope.ask(Command::Route(Box::new(route))).await? {
            Reply::Routed(routed) => Ok(routed.map(|it| Published { routed: it.queues > 0 && it.refused == 0 })?),
            _ => Err(AdminError::wrong_reply()),
        }
    }
}

fn bytes_of(field: &str, text: Option<String>, encoding: Option<Encoding>) -> Result<Option<Bytes>> {
    match (text, encoding) {
        (Some(text), Some(Encoding::Base64)) => {
            Ok(Some(base64::read(&text).ok_or_else(|| AdminError::invalid(format!("{field} is not base64")))?.into()))
        }
        (text, _) => Ok(text.map(Bytes::from)),
    }
}

async fn append(
    scope: &Scope,
    topic: &Topic,
    index: u32,
    record: batch::NewRecord,
    origin: Origin,
) -> Result<Appended> {
    let place = topics::placement(topic, index)?;
    let has_keys = record.key.is_some();
    let publish = Publish {
        partition: place.partition,
        leader_epoch: None,
        batch: batch::build(&[record], origin.numbering()),
        has_keys,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    };
    let command = kernel::limits::overload::publish(publish, &topic.settings);
    let Reply::Published(published) = scope.ask_shard(place.shard, command).await? else {
        return Err(AdminError::wrong_reply());
    };
    match published {
        Ok(published) => Ok(Appended { partition: index, offset: published.base_offset.0 }),
        Err(PublishError::NotFound) => Err(AdminError::not_found("topic", &topic.name)),
        Err(error) => Err(error.into()),
    }
}
