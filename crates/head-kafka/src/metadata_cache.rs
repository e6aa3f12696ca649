// SPDX-License-Identifier: Apache-2.0
//! Caches encoded Metadata responses for all topics. With 20,000 partitions, a response is half a megabyte and takes 10
//! ms to encode, and clients request it often.
//!
//! Owns: cache invalidation.
//! Must not know: the content of a response.
//!
//! Bound: `KEPT_MAX` responses, one per distinct key. Connections share the cached bytes.

use crate::wire::Format;
use bytes::Bytes;
use kernel::auth::Principal;
use kernel::catalog::Edition;
use kernel::{Catalog, Ctx};
use model::NamespaceId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

const KEPT_MAX: usize = 4;
/// A smaller response is as fast to encode as to look up.
const KEPT_BYTES_MIN: usize = 16 * 1024;

/// The cache key: every input of a response besides the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct Asked {
    principal: Principal,
    namespace: NamespaceId,
    format: Format,
    /// The advertised address.
    host: Arc<str>,
    port: u16,
    /// Whether to include authorised operations for the cluster and for each topic.
    operations: [bool; 2],
}

impl Asked {
    pub fn new(who: &Ctx, format: Format, (host, port): (&Arc<str>, u16), operations: [bool; 2]) -> Asked {
        let (principal, namespace) = (who.principal.clone(), who.namespace);
        Asked { principal, namespace, format, host: host.clone(), port, operations }
    }
}

#[derive(Debug)]
struct Kept {
    asked: Asked,
    edition: Edition,
    answer: Bytes,
}

/// A cache of encoded responses. Clones share the same entries.
#[derive(Clone, Debug, Default)]
pub struct MetadataCache(Arc<Mutex<VecDeque<Kept>>>);

impl MetadataCache {
    /// The cached response, if the catalog has not changed since.
    pub fn find(&self, catalog: &Catalog, asked: &Asked) -> Option<Bytes> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let holds = |kept: &&Kept| kept.edition == *catalog.edition() && kept.asked == *asked;
        kept.iter().find(holds).map(|kept| kept.answer.clone())
    }

    pub fn keep(&self, catalog: &Catalog, asked: Asked, answer: &Bytes) {
        if answer.len() < KEPT_BYTES_MIN {
            return;
        }
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|kept| kept.edition == *catalog.edition() && kept.asked != asked);
        kept.truncate(KEPT_MAX - 1);
        kept.push_front(Kept { asked, edition: catalog.edition().clone(), answer: answer.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::HolderId;

    #[test]
    fn an_answer_holds_until_topics_change_and_for_who_asks_the_same() {
        let who = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, holder: HolderId(1) };
        let host = Arc::from("here");
        let asked =
            |version, port| Asked::new(&who, Format { version, flexible: false }, (&host, port), [false, false]);
        let (catalog, cache) = (Catalog::new(Arc::from([])), MetadataCache::default());
        let answer = Bytes::from(vec![7; KEPT_BYTES_MIN]);
        cache.keep(&catalog, asked(5, 9092), &answer);
        cache.keep(&catalog, asked(6, 9092), &answer.slice(1..));
        assert_eq!(cache.find(&catalog.clone(), &asked(5, 9092)), Some(answer.clone()));
        assert_eq!([asked(6, 9092), asked(5, 9093)].map(|asked| cache.find(&catalog, &asked)), [None, None]);
        let changed = Catalog::new(Arc::from([]));
        assert_eq!(cache.find(&changed, &asked(5, 9092)), None);
        for port in 0..10 {
            cache.keep(&changed, asked(5, port), &answer);
        }
        assert_eq!(cache.0.lock().unwrap().len(), KEPT_MAX);
    }
}
