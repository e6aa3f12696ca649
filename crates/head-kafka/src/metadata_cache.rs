// SPDX-License-Identifier: Apache-2.0
//! Caches encoded Metadata responses for all topics. With 20,000 partitions, a response is half a megabyte and takes 10
//! ms to encode, and clients request it often.
//!
//! Owns: cache invalidation.
//! Must not know: the content of a response.
//!
//! Bound: `ENTRIES_MAX` responses, one per distinct key. Connections share the cached bytes.

use crate::wire::Format;
use crate::zones::ListedZones;
use bytes::Bytes;
use kernel::auth::Principal;
use kernel::catalog::Edition;
use kernel::{Catalog, Ctx};
use model::NamespaceId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

const ENTRIES_MAX: usize = 4;
/// A smaller response is as fast to encode as to look up.
const ENTRY_BYTES_MIN: usize = 16 * 1024;

/// The cache key: every input of a response besides the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct CacheKey {
    principal: Principal,
    namespace: NamespaceId,
    format: Format,
    /// The advertised address.
    host: Arc<str>,
    port: u16,
    /// Whether to include authorised operations for the cluster and for each topic.
    operations: [bool; 2],
    zones: ListedZones,
}

impl CacheKey {
    pub fn new(
        who: &Ctx,
        format: Format,
        (host, port): (&Arc<str>, u16),
        operations: [bool; 2],
        zones: ListedZones,
    ) -> CacheKey {
        let principal = who.principal.clone();
        let namespace = who.namespace;
        CacheKey { principal, namespace, format, host: host.clone(), port, operations, zones }
    }
}

#[derive(Debug)]
struct CacheEntry {
    key: CacheKey,
    edition: Edition,
    answer: Bytes,
}

/// A cache of encoded responses. Clones share the same entries.
#[derive(Clone, Debug, Default)]
pub struct MetadataCache(Arc<Mutex<VecDeque<CacheEntry>>>);

impl MetadataCache {
    /// The cached response, if the catalog has not changed since.
    pub fn find(&self, catalog: &Catalog, key: &CacheKey) -> Option<Bytes> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let holds = |kept: &&CacheEntry| kept.edition == *catalog.edition() && kept.key == *key;
        kept.iter().find(holds).map(|kept| kept.answer.clone())
    }

    pub fn keep(&self, catalog: &Catalog, key: CacheKey, answer: &Bytes) {
        if answer.len() < ENTRY_BYTES_MIN {
            return;
        }
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|kept| kept.edition == *catalog.edition() && kept.key != key);
        kept.truncate(ENTRIES_MAX - 1);
        kept.push_front(CacheEntry { key, edition: catalog.edition().clone(), answer: answer.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::ConnectionId;

    #[test]
    fn an_entry_matches_only_its_key_and_catalog_edition() {
        let who = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };
        let host = Arc::from("here");
        let key = |version, port| {
            CacheKey::new(&who, Format { version, flexible: false }, (&host, port), [false, false], ListedZones::None)
        };
        let catalog = Catalog::new(Arc::from([]));
        let cache = MetadataCache::default();
        let answer = Bytes::from(vec![7; ENTRY_BYTES_MIN]);
        cache.keep(&catalog, key(5, 9092), &answer);
        cache.keep(&catalog, key(6, 9092), &answer.slice(1..));
        assert_eq!(cache.find(&catalog.clone(), &key(5, 9092)), Some(answer.clone()));
        assert_eq!([key(6, 9092), key(5, 9093)].map(|key| cache.find(&catalog, &key)), [None, None]);
        let changed = Catalog::new(Arc::from([]));
        assert_eq!(cache.find(&changed, &key(5, 9092)), None);
        for port in 0..10 {
            cache.keep(&changed, key(5, port), &answer);
        }
        assert_eq!(cache.0.lock().unwrap().len(), ENTRIES_MAX);
    }
}
