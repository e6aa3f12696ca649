// SPDX-License-Identifier: Apache-2.0
//! The coordinator's view of its home shard's topics.
//!
//! Owns: lookups on behalf of a whole group. Must not know: groups.

use crate::map;
use kernel::auth::Principal;
use kernel::catalog::Topic;
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId, TopicId};
use std::sync::Arc;

/// The latest catalog of the home shard. Compare [`Catalog::edition`] to notice a change.
#[derive(Debug, Default)]
pub struct Topics {
    pub catalog: Catalog,
}

impl Topics {
    pub fn named(&self, namespace: NamespaceId, name: &str) -> Option<&Arc<Topic>> {
        map::any_topic_named(&self.catalog, &group(namespace), name).ok()
    }

    pub fn with_id(&self, namespace: NamespaceId, id: TopicId) -> Option<&Arc<Topic>> {
        self.catalog.by_id(&group(namespace), id).filter(|topic| topic.namespace == namespace)
    }
}

fn group(namespace: NamespaceId) -> Ctx {
    // Unchecked: a member's request is checked when the member subscribes, and again by each fetch.
    Ctx { principal: Principal::System, namespace, connection: ConnectionId(0) }
}
