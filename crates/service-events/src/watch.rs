// SPDX-License-Identifier: Apache-2.0
//! Keeps a session informed about the definitions of its shard.
//!
//! Owns: the one [`Follow`] request that waits at the coordinator. Must not know: what a session does with an update.
//!
//! The first updates bring all active definitions. Later updates bring each change, once that change is durable.
//! A refused request has had no effect, so the watch repeats it. A lost shard ends the whole session.

use crate::definitions::Kind;
use crate::requests::{Follow, Request, Update};
use contract::tasks::{OWN_WATCH_MIN, Shared, Task, Tasks};
use kernel::auth::Principal;
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId, Now, ShardId};
use std::sync::Arc;

/// The wake after a change of namespaces, users or rights.
pub const ACCESS_CHANGED: u64 = OWN_WATCH_MIN;
const RETRY_MS: u64 = 100;

/// The broker's own identity, for the requests of its sessions to the coordinator.
pub fn system_ctx(namespace: NamespaceId, connection: ConnectionId) -> Arc<Ctx> {
    // Unchecked: the coordinator checks the rights of each definition's owner.
    Arc::new(Ctx { principal: Principal::System, namespace, connection })
}

/// [`Tasks::observe`], which also fires [`ACCESS_CHANGED`]. A session calls this function in each of its `handle_*`.
pub fn observe(tasks: &mut Tasks<()>, now: Now, catalog: &Catalog) {
    if !Arc::ptr_eq(&tasks.catalog().access, &catalog.access) {
        tasks.handle_wake(ACCESS_CHANGED);
    }
    tasks.observe(now, catalog);
}

/// Long-polls the coordinator for as long as the session lasts. The session empties `updates` after each reply.
pub async fn follow_definitions(task: Task, shard: ShardId, kind: Kind, updates: Shared<Vec<Update>>) {
    let mut request = Follow { kind, is_first: true };
    loop {
        let Some(namespace) = any_namespace(&task.catalog(), shard) else {
            task.watch(ACCESS_CHANGED).await;
            continue;
        };
        let reply = task.acting_as(system_ctx(namespace, task.ctx.connection)).ask(shard, request.command()).await;
        match Follow::answer(reply) {
            Ok(changed) => {
                request.is_first = false;
                updates.lock().extend(changed);
            }
            Err(_) => task.sleep_until(task.now().mono_us_after_ms(RETRY_MS)).await,
        }
    }
}

/// A shard takes a request to a coordinator only in the name of a namespace whose home shard it is.
fn any_namespace(catalog: &Catalog, shard: ShardId) -> Option<NamespaceId> {
    let named = catalog.access.namespaces().map(|(_, namespace)| namespace.id);
    std::iter::once(NamespaceId::DEFAULT).chain(named).find(|id| catalog.home_shard(*id) == shard)
}
