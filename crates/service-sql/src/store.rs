// SPDX-License-Identifier: Apache-2.0
//! The objects of a home shard, and their key-value pairs.
//!
//! Owns: the stored form, and the memory charge of an object. Must not know: why an object changes.
//!
//! ```text
//! key:   kind u8 | namespace u64, big-endian | is_table u8 | name
//! value: kind 0: `Fixed` as JSON; kind 1: `JobControl` as JSON
//! ```
//! An object is two pairs, so that a pause or a move does not write the statement again. Kind 0 precedes kind 1.

use crate::message::{Fixed, Name, OWNER_MARK, Owner, WorkerId, errors_topic, json, state_topic};
use bytes::Bytes;
use kernel::api::coordinator::KvPair;
use kernel::auth::{Access, CopyOf};
use model::NamespaceId;
use serde::{Deserialize, Serialize};
use sql_api::job::{Kind, Status};
use std::collections::{BTreeMap, BTreeSet};

const FIXED: u8 = 0;
const CONTROL: u8 = 1;
/// An object's entry, its control state with a reason of 1 KiB, and its status with a remark of 1 KiB.
const OBJECT_BYTES: u64 = 4096;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub namespace: NamespaceId,
    pub name: Name,
}

/// The durable part of an object that changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobControl {
    pub id: u64,
    /// The id of the state, if the job continues a replaced job. Needs format 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_id: Option<u64>,
    pub halt: Option<Halt>,
    /// The cause of a failure, or of the last restart.
    pub reason: Option<String>,
    /// Durable, so that a new owner of the shard leaves a healthy job where the job runs.
    #[serde(rename = "holder")]
    pub lease_holder: Option<LeaseHolder>,
    pub restarts: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Halt {
    Paused,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseHolder {
    pub worker: WorkerId,
    pub instance: u64,
}

/// The volatile part of a job.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub status: Option<Status>,
    /// The first status of the present process: its arrival, and its time of the last commit.
    pub since: Option<(u64, Option<i64>)>,
    /// The crashes without a healthy run between them.
    pub crash_count: u32,
    pub not_before_us: u64,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub fixed: Fixed,
    pub control: JobControl,
    pub run: Run,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Store {
    pub entries: BTreeMap<Key, Entry>,
    pub bytes: u64,
    /// The namespaces whose jobs run at another site.
    pub suspended: BTreeSet<NamespaceId>,
}

impl Owner {
    pub(crate) fn is_deleted(&self, access: &Access) -> bool {
        let present = access.user(&self.name).and_then(|account| account.settings.get(OWNER_MARK));
        present.is_none_or(|present| **present != *self.mark)
    }

    pub(crate) fn may_enter(&self, access: &Access, namespace: NamespaceId) -> bool {
        !self.is_deleted(access) && access.principal(namespace, &self.name).is_some()
    }
}

impl Entry {
    pub fn is_job(&self) -> bool {
        self.fixed.definition.kind.is_job()
    }
}

impl Key {
    fn encode(&self, kind: u8) -> Bytes {
        let Name { is_table, text } = &self.name;
        [&[kind][..], &self.namespace.0.to_be_bytes(), &[u8::from(*is_table)], text.as_bytes()].concat().into()
    }

    pub fn decode(key: &[u8]) -> Option<(u8, Key)> {
        let (kind, rest) = key.split_first()?;
        let (namespace, rest) = rest.split_first_chunk()?;
        let (is_table, text) = rest.split_first()?;
        let name = Name { is_table: *is_table == 1, text: str::from_utf8(text).ok()?.to_owned() };
        Some((*kind, Key { namespace: NamespaceId(u64::from_be_bytes(*namespace)), name }))
    }

    pub fn fix(&self, fixed: &Fixed) -> KvPair {
        KvPair { key: self.encode(FIXED), value: Some(json(fixed)) }
    }

    pub fn control(&self, control: &JobControl) -> KvPair {
        KvPair { key: self.encode(CONTROL), value: Some(json(control)) }
    }

    pub fn remove(&self) -> [KvPair; 2] {
        [CONTROL, FIXED].map(|kind| KvPair { key: self.encode(kind), value: None })
    }
}

/// The memory of a key-value pair. The fixed part pays for all parts that grow later, so no heartbeat lacks room.
pub(crate) fn memory_bytes(key: &[u8], value: &[u8]) -> u64 {
    if key.first() == Some(&FIXED) { OBJECT_BYTES + (key.len() + value.len()) as u64 } else { 0 }
}

pub(crate) fn definition_name(key: &[u8]) -> Option<String> {
    let (FIXED, key) = Key::decode(key)? else { return None };
    Some(format!("SQL object {}", key.name.text))
}

/// False for a key-value pair of a newer version.
pub(crate) fn knows(key: &[u8], value: Option<&[u8]>) -> bool {
    match Key::decode(key) {
        Some((FIXED, _)) => value.is_none_or(|value| serde_json::from_slice::<Fixed>(value).is_ok()),
        Some((CONTROL, _)) => value.is_none_or(|value| serde_json::from_slice::<JobControl>(value).is_ok()),
        _ => false,
    }
}

impl Store {
    pub fn within(&self, namespace: NamespaceId) -> impl Iterator<Item = (&Key, &Entry)> {
        let entries = self.entries.range(Key { namespace, name: Name::default() }..);
        entries.take_while(move |(key, _)| key.namespace == namespace)
    }

    pub fn apply(&mut self, pair: &KvPair) {
        match (Key::decode(&pair.key), &pair.value) {
            (Some((FIXED, key)), value) => {
                let before = self.entries.remove(&key);
                self.bytes -= before.as_ref().map_or(0, |before| before.bytes);
                if let Some(value) = value
                    && let Ok(fixed) = serde_json::from_slice(value)
                {
                    let bytes = memory_bytes(&pair.key, value);
                    self.bytes += bytes;
                    let control = before.map(|before| before.control).unwrap_or_default();
                    self.entries.insert(key, Entry { fixed, control, run: Run::default(), bytes });
                }
            }
            (Some((CONTROL, key)), Some(value)) => {
                if let Some(entry) = self.entries.get_mut(&key)
                    && let Ok(control) = serde_json::from_slice(value)
                {
                    entry.control = control;
                }
            }
            _ => {}
        }
    }

    /// A job's errors quote whole input records, and its state holds columns that the output may leave out.
    pub fn copies(&self, key: &[u8]) -> Vec<CopyOf> {
        let Some((FIXED, key)) = Key::decode(key) else { return Vec::new() };
        let Some(Entry { fixed, .. }) = self.entries.get(&key) else { return Vec::new() };
        let names = match fixed.definition.kind {
            Kind::Sink | Kind::View => [errors_topic(&key.name.text), state_topic(&key.name.text)],
            Kind::Source | Kind::Table | Kind::PlainView => return Vec::new(),
        };
        let copy =
            |name: &str, input: &str| CopyOf { namespace: key.namespace, name: name.into(), source: input.into() };
        names.iter().flat_map(|name| fixed.definition.inputs.iter().map(move |input| copy(name, input))).collect()
    }

    pub fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.entries.iter().for_each(|(key, entry)| emit(key.fix(&entry.fixed)));
        self.entries.iter().for_each(|(key, entry)| emit(key.control(&entry.control)));
    }

    pub fn value(&self, key: &[u8]) -> Option<Bytes> {
        let (kind, key) = Key::decode(key)?;
        let entry = self.entries.get(&key)?;
        Some(if kind == FIXED { json(&entry.fixed) } else { json(&entry.control) })
    }
}
