// SPDX-License-Identifier: Apache-2.0
//! Keeps the settings of other heads among a queue's arguments, where no declaration compares those settings.
//!
//! Owns: the type of a queue that another head creates. Must not know: the meaning of another head's arguments.

use super::queue::{self, RETENTION_MS};
use crate::errors::QueueType;
use crate::stored_policies::PolicyCache;
use crate::wire::{RawField, Table, TableWriter, Value};
use contract::arguments::{CHECKED_BY, NAME_BYTES_MAX, OwnArguments, QueueArguments};
use kernel::api::queue::{Lifetime, QueueSettings};
use kernel::auth::entries::Namespace;
use std::sync::Arc;

/// A client's arguments without those that only another head may write.
pub(super) fn without_forged(arguments: Table) -> Table {
    let is_forged = |field: &RawField<'_>| field.name.ends_with(CHECKED_BY.as_bytes());
    if !arguments.raw().any(|field| is_forged(&field)) {
        return arguments;
    }
    arguments.raw().filter(|field| !is_forged(field)).fold(TableWriter::new(), |all, field| all.raw(&field)).table()
}

#[derive(Debug, Default)]
pub struct GuestArguments {
    policies: PolicyCache,
}

impl QueueArguments for GuestArguments {
    fn read(&self, prefix: &str, settings: &QueueSettings) -> OwnArguments {
        let (_, arguments) = queue::declared(settings);
        let own = |field: RawField<'_>| {
            let name = std::str::from_utf8(field.name).ok()?.strip_prefix(prefix)?;
            let text = std::str::from_utf8(field.value).ok().filter(|_| field.tag == b'S')?;
            Some((name.to_owned(), text.to_owned()))
        };
        let retention_ms = arguments.get(RETENTION_MS).and_then(|value| u64::try_from(value.as_integer()?).ok());
        OwnArguments { retention_ms, texts: arguments.raw().filter_map(own).collect() }
    }

    fn write(
        &self,
        prefix: &str,
        (namespace, name): (&Arc<Namespace>, &str),
        current: Option<&QueueSettings>,
        own: &OwnArguments,
    ) -> Option<QueueSettings> {
        // Connections and administration already report an unreadable policy.
        let policies = self.policies.of(namespace, |_| {});
        let (queue_type, declared) = current.map(queue::declared).unwrap_or_else(|| {
            // A plain declaration asks for the vhost's default type, and must find that type.
            let queue_type = if policies.queue_type == "quorum" { QueueType::Quorum } else { QueueType::Classic };
            (queue_type, TableWriter::new().string("x-queue-type", queue::type_name(queue_type)).table())
        });
        if declared.is_empty() || own.texts.keys().any(|name| prefix.len() + name.len() > NAME_BYTES_MAX) {
            return None;
        }
        let is_own =
            |field: &RawField<'_>| field.name.starts_with(prefix.as_bytes()) || field.name == RETENTION_MS.as_bytes();
        let kept = declared.raw().filter(|field| !is_own(field));
        let mut writer = kept.fold(TableWriter::new(), |writer, field| writer.raw(&field));
        if let Some(retention_ms) = own.retention_ms {
            writer = writer.field(RETENTION_MS, &Value::I64(retention_ms.try_into().ok()?));
        }
        let writer =
            own.texts.iter().fold(writer, |writer, (name, text)| writer.string(&format!("{prefix}{name}"), text));
        let life = current.map_or((Lifetime::Durable, false), |current| (current.life, current.auto_delete));
        queue::made(&writer.table(), queue_type, &policies.of_queue(name.as_bytes(), queue_type), life).ok()
    }
}
