// SPDX-License-Identifier: Apache-2.0
//! Recognizes the error replies that precede [`crate::Event::ShardLost`].
//!
//! On a single node these errors mean a broken disk. In a cluster another node takes over, so a head must react as it
//! does to the event, and must not report a permanent failure first.

use kernel::api::error::{
    AlterError, CoordinatorError, DeclareError, DeleteError, DescribeError, LocateError, ProducerError, PublishError,
    ReadError, TrimError,
};
use kernel::api::find::FindError;
use kernel::api::lease::LeaseError;
use kernel::api::partition_move::MoveError;
use kernel::api::queue::QueueError;
use kernel::api::transaction::TransactionError;
use kernel::mirror::MirrorError;
use kernel::{Catalog, Reply};
use model::NamespaceId;

/// The reason for the client, if a reply is `LogFailed`.
///
/// A node also gives that reply for a shard whose owner has died, so the text must not blame the disk alone.
pub const IN_DOUBT: &str = "a shard has lost its node or cannot write its log, so the outcome is unknown";

/// True if a shard of a cluster could not serve the command. The command may or may not have had its effect.
pub fn is_outage(catalog: &Catalog, reply: &Reply) -> bool {
    catalog.nodes().is_cluster() && is_unserved(reply)
}

/// The reason for the client, if the reply is an error because the namespace's home is another site.
///
/// The driver then closes the connection, so that the client looks for the home site again.
#[inline]
pub fn site_refusal(catalog: &Catalog, namespace: NamespaceId, reply: &Reply) -> Option<&'static str> {
    if is_unserved(reply) { catalog.site_refusal(namespace) } else { None }
}

fn is_unserved(reply: &Reply) -> bool {
    match reply {
        Reply::Published(result) => matches!(result, Err(PublishError::NotOwner | PublishError::LogFailed)),
        Reply::Read(result) => matches!(result, Err(ReadError::NotOwner | ReadError::Storage)),
        Reply::Located(result) => matches!(result, Err(LocateError::NotOwner | LocateError::Storage)),
        Reply::Found(result) => matches!(result, Err(FindError::NotOwner | FindError::Storage)),
        Reply::Trimmed(result) => matches!(result, Err(TrimError::NotOwner | TrimError::LogFailed)),
        Reply::Declared(result) => matches!(result, Err(DeclareError::NotOwner | DeclareError::LogFailed)),
        Reply::Altered(result) => matches!(result, Err(AlterError::NotOwner | AlterError::LogFailed)),
        Reply::Deleted(result) => matches!(result, Err(DeleteError::NotOwner | DeleteError::LogFailed)),
        Reply::Described(result) => matches!(result, Err(DescribeError::NotOwner | DescribeError::LogFailed)),
        Reply::Producer(result) => matches!(result, Err(ProducerError::NotOwner | ProducerError::LogFailed)),
        Reply::Coordinated(result) => matches!(result, Err(CoordinatorError::NotOwner | CoordinatorError::LogFailed)),
        Reply::Transaction(result) => matches!(result, Err(TransactionError::NotOwner | TransactionError::LogFailed)),
        Reply::Mirror(result) => matches!(result, Err(MirrorError::NotOwner | MirrorError::LogFailed)),
        Reply::PartitionMoves(result) => matches!(result, Err(MoveError::NotOwner | MoveError::LogFailed)),
        Reply::Acquired(result) => is_lease_unserved(result),
        Reply::Resolved(result) => is_lease_unserved(result),
        Reply::Ledgers(result) => is_lease_unserved(result),
        Reply::Exchange(result) => is_queue_unserved(result),
        Reply::Queue(result) => is_queue_unserved(result),
        Reply::Done(result) => is_queue_unserved(result),
        Reply::Routed(result) => is_queue_unserved(result),
        Reply::Received(result) => is_queue_unserved(result),
        Reply::Moved(result) => is_queue_unserved(result),
        Reply::Committed(result) => is_queue_unserved(result),
        Reply::Uncommitted(_) | Reply::Stored(_) | Reply::Redirect(_) | Reply::Load(_) => false,
        Reply::Taken(result) => is_queue_unserved(result),
        Reply::Browsed(result) => is_queue_unserved(result),
        Reply::QueuesDescribed(result) => is_queue_unserved(result),
    }
}

fn is_lease_unserved<T>(result: &Result<T, LeaseError>) -> bool {
    matches!(result, Err(LeaseError::NotOwner | LeaseError::LogFailed))
}

fn is_queue_unserved<T>(result: &Result<T, QueueError>) -> bool {
    matches!(result, Err(QueueError::NotOwner | QueueError::LogFailed))
}
