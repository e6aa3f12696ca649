// SPDX-License-Identifier: Apache-2.0
//! The coordinator's view of its home shard's topics.
//!
//! Owns: lookups on behalf of a whole group. Must not know: groups.

use crate::map;
use crate::wire::Uuid;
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

    /// Whether a request names a topic that has been deleted.
    ///
    /// The client's node turns names into ids with its own catalog, which is old if that node is cut off. The name may
    /// belong to a new topic by now. A commit under the old id would be acknowledged and never found, and a fetch would
    /// miss the new topic's offsets. The caller answers NOT_COORDINATOR, so the client asks the shard's own node.
    pub fn has_deleted(&self, namespace: NamespaceId, mut ids: impl Iterator<Item = Uuid>) -> bool {
        ids.any(|id| self.with_id(namespace, TopicId(id)).is_none())
    }
}

fn group(namespace: NamespaceId) -> Ctx {
    // Unchecked: a member's request is checked when the member subscribes, and again by each fetch.
    Ctx { principal: Principal::System, namespace, connection: ConnectionId(0) }
}
