// SPDX-License-Identifier: Apache-2.0
//! Decodes values by their schemas for a service, which can neither wait for the registry nor compile.
//!
//! The first value that names a schema starts a lookup off the service's thread, and gets `Pending`. The result then
//! serves for a second. It must not serve longer, because an import can give an id to another schema.
//!
//! Bounds: no lookup starts while [`LOOKUPS_MAX`] are running, or while the results exceed [`BYTES_MAX`].

use super::deferrals::{FAILURE_PAUSE, ask};
use crate::node::Node;
use contract::service::{DecodeValue, SchemaDecoding};
use model::NamespaceId;
use model::batch::Record;
use ops::admin::schemas::{decode_with, key_of, named_schema};
use parking_lot::Mutex;
use schemas::{Schema, SchemaId, VALUE_HEADER};
use service_schemas::RegistryError;
use service_schemas::requests::GetSchema;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const LIFE_US: u64 = 1_000_000;
const LOOKUPS_MAX: usize = 8;
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// A result in both collections, without its schema.
const ENTRY_BYTES: usize = 256;

type Key = (NamespaceId, SchemaId);

#[derive(Default)]
struct Lookups {
    running: BTreeSet<Key>,
    /// `None` for a schema that the registry lacks, or that does not compile.
    results: BTreeMap<Key, Option<Arc<Schema>>>,
    /// The results with the ends of their lives and their sizes, the oldest first.
    expiries: VecDeque<(u64, Key, usize)>,
    bytes: usize,
}

/// The decoder of one session.
pub(crate) fn decoder(node: Arc<Node>) -> DecodeValue {
    let lookups = Arc::new(Mutex::new(Lookups::default()));
    Arc::new(move |namespace, record: &Record<'_>| {
        let Some((id, payload)) = record.value.and_then(|value| named_schema(record, value, VALUE_HEADER)) else {
            return SchemaDecoding::Unnamed;
        };
        let key = (namespace, id);
        let mut locked = lookups.lock();
        locked.expire(node.clock.now().mono_us);
        if let Some(schema) = locked.results.get(&key).cloned() {
            drop(locked);
            return decode_with(schema.as_deref(), payload);
        }
        if locked.running.len() < LOOKUPS_MAX && locked.bytes < BYTES_MAX && locked.running.insert(key) {
            node.runtime.spawn(look_up(node.clone(), lookups.clone(), key));
        }
        SchemaDecoding::Pending
    })
}

impl Lookups {
    fn expire(&mut self, now_us: u64) {
        while let Some((_, key, bytes)) = self.expiries.pop_front_if(|(due_us, ..)| *due_us <= now_us) {
            self.results.remove(&key);
            self.bytes -= bytes;
        }
    }
}

async fn look_up(node: Arc<Node>, lookups: Arc<Mutex<Lookups>>, key: Key) {
    let result = compiled(&node, key).await;
    if result.is_none() {
        tokio::time::sleep(FAILURE_PAUSE).await;
    }
    let mut lookups = lookups.lock();
    lookups.running.remove(&key);
    if let Some(schema) = result {
        let bytes = ENTRY_BYTES + schema.as_ref().map_or(0, |schema| schema.memory_bytes());
        lookups.bytes += bytes;
        lookups.expiries.push_back((node.clock.now().mono_us + LIFE_US, key, bytes));
        lookups.results.insert(key, schema);
    }
}

/// `None` if the registry does not answer.
async fn compiled(node: &Arc<Node>, (namespace, id): Key) -> Option<Option<Arc<Schema>>> {
    let resolved = match ask(node, namespace, GetSchema(key_of(id))).await? {
        Ok(resolved) => resolved,
        Err(RegistryError::Shard(_)) => return None,
        Err(_) => return Some(None),
    };
    let _turn = node.deferral_turns.all.acquire().await.ok()?;
    let cache = node.schemas.clone();
    // A parser that panics would do so at every attempt, and so counts as a refusal.
    let compiling = node.runtime.spawn_blocking(move || cache.compiled(namespace, &resolved).ok());
    Some(compiling.await.ok().flatten())
}
