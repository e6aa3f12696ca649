// SPDX-License-Identifier: Apache-2.0
//! What a shard wants done. The driver takes effects in order and must keep the order of those to one holder.

use crate::auth::cells::Cells;
use crate::catalog::Catalog;
use crate::log::read::BlockRead;
use crate::queue::{Delivery, Notice};
use crate::reply::Reply;
use crate::spill::Work;
use model::media::{BlobOp, BlobTag, MediaError, WalOp};
use model::{HolderId, PartitionId, ShardEpoch, ShardId, Ticket};
use std::sync::Arc;

/// See the module.
#[derive(Debug)]
pub enum Effect {
    /// To the holder that asked. Everything the reply was read from is durable.
    Reply { holder: HolderId, ticket: Ticket, reply: Reply },
    /// A watch fired (once): `watch` is the number given in [`crate::command::Read::watch`].
    Wake { holder: HolderId, watch: u64 },
    /// Records for consumers of this holder, in their order. Each is durable, as far as its queue is.
    Deliver { holder: HolderId, deliveries: Vec<Delivery> },
    /// Something that the holder was not asking for.
    Notice { holder: HolderId, notice: Notice },
    /// This cell's part of the heads' catalog, for [`Catalog::merged`]. The part precedes the replies that depend on it.
    Catalog(Catalog),
    /// To the shard's log.
    Wal(WalOp),
    /// To the shard's blobs. The outcome comes back through [`crate::Shard::handle_blob`].
    Blob(BlobTag, BlobOp),
    /// To the shard's blobs as well: the driver asks them for `read.next_op()`, lets `read.take()` look at the outcome where there is
    /// time for it, until there is no next one, and gives `read.finish()` to [`crate::Shard::handle_blocks`].
    Blocks(BlobTag, BlockRead),
    /// Pure computation that would hold the shard too long: the driver calls `work.run()` elsewhere and gives the result to
    /// [`crate::Shard::handle_work`].
    Work(Work),
    /// To another shard of this node, in order.
    Send { shard: ShardId, message: ShardMessage },
    /// The log has failed. The driver stops accepting, reports not ready, and ends the process, so that a restart begins with
    /// what is really on the medium.
    Fatal(MediaError),
}

/// Message between shards of one node. At start each shard is told what its peers know (`Shard::hello`), which makes up for
/// messages lost with the previous life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardMessage {
    /// Home to owner: these are all the topics with partitions placed on you; make what is missing, take their settings, drop what
    /// is not named.
    Reconcile { epoch: ShardEpoch, topics: Vec<Arc<crate::catalog::Topic>> },
    /// Home to owner: make the partitions of this topic that are placed on you and missing, and take its settings.
    Place { epoch: ShardEpoch, topic: Arc<crate::catalog::Topic> },
    /// Home to owner: drop them.
    Unplace { partitions: Vec<PartitionId> },
    /// Owner to home: what `Place` said of this topic is durable here. One for each.
    Placed { topic: model::TopicId },
    /// Owner to home: this shard has opened in this epoch.
    Epoch { epoch: ShardEpoch },
    /// Meta shard to every peer: the cell of each namespace. The peer serves the namespaces whose rows name the peer.
    Cells { epoch: ShardEpoch, cells: Cells },
}

impl ShardMessage {
    /// Returns the sender's epoch, if a late copy of the message could undo the work of the sender's successor.
    /// `Unplace` needs no epoch, because a deleted partition never returns.
    pub(crate) fn home_epoch(&self) -> Option<ShardEpoch> {
        match self {
            Self::Reconcile { epoch, .. } | Self::Place { epoch, .. } | Self::Cells { epoch, .. } => Some(*epoch),
            Self::Unplace { .. } | Self::Placed { .. } | Self::Epoch { .. } => None,
        }
    }
}
