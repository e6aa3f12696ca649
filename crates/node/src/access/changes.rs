// SPDX-License-Identifier: Apache-2.0
//! Sends changes of users and permissions to the meta shard, and tells all connections about the result.
//!
//! Must not know: what a change means, or who asked for the change.

use crate::net::mailbox::ConnectionMail;
use crate::node::Node;
use crate::shards::client::ShardClient;
use kernel::auth::registry::{self, ACCESS, Change, Changed};
use kernel::auth::{Access, Principal};
use kernel::{Command, Reply};
use model::{NamespaceId, ShardId};
use ops::admin::AdminError;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a change to users or permissions.
const TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: usize = 4;

/// Changes users and permissions as the system, provided that the facts in `seen` still hold. On success the changes
/// are durable and visible to heads.
///
/// # Errors
/// The registry or the log rejected the changes, or no reply came in time.
pub async fn change_access(node: &Arc<Node>, seen: &[Change], changes: &[Change]) -> Result<Vec<Changed>, AdminError> {
    // Unchecked: only the node's own maintenance calls this function, never a client's request.
    change_access_as(node, Principal::System, NamespaceId::DEFAULT, seen, changes).await
}

/// Like [`change_access`], but the meta shard checks the caller's rights against the newest tables.
pub async fn change_access_as(
    node: &Arc<Node>,
    caller: Principal,
    namespace: NamespaceId,
    seen: &[Change],
    changes: &[Change],
) -> Result<Vec<Changed>, AdminError> {
    let changed = send(node, caller, namespace, seen, changes).await?;
    node.mailboxes.each(|mailbox| mailbox.tell(ConnectionMail::Access));
    Ok(changed)
}

/// Stores the changes that `plan` derives from the newest tables, and plans again after another node's change.
///
/// Wakes no idle connection, because no document limits a connection's rights.
pub(super) async fn store_documents(node: &Arc<Node>, plan: impl Fn(&Access) -> Vec<Change>) -> Result<(), AdminError> {
    let mut attempts_left = ATTEMPTS_MAX;
    loop {
        let access = node.catalog.load().access.clone();
        let changes = plan(&access);
        let seen = Vec::from_iter(changes.iter().map(|(key, _)| (key.clone(), access.entry(key))));
        attempts_left -= 1;
        // Unchecked: the node records a login that the node has verified.
        match send(node, Principal::System, NamespaceId::DEFAULT, &seen, &changes).await {
            Err(_) if attempts_left > 0 && !Arc::ptr_eq(&access, &node.catalog.load().access) => {}
            outcome => return outcome.map(drop),
        }
    }
}

async fn send(
    node: &Arc<Node>,
    caller: Principal,
    namespace: NamespaceId,
    seen: &[Change],
    changes: &[Change],
) -> Result<Vec<Changed>, AdminError> {
    let mut client = ShardClient::join_in(node, caller, namespace, TIMEOUT);
    let ask = Command::Coordinator { which: ACCESS, input: registry::ask(seen, changes) };
    let Reply::Coordinated(answer) = client.ask(ShardId::META, ask).await? else {
        return Err(AdminError::wrong_reply());
    };
    registry::read_answer(&answer?).map_err(AdminError::invalid)
}
