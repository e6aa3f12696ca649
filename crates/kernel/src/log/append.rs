// SPDX-License-Identifier: Apache-2.0
//! Decides whether a batch may be appended to a partition.
//!
//! Owns: the order of the checks.
//! Must not know: the open frame, free space in the tail, or pending replies.

use crate::api::command::{Ctx, Publish};
use crate::api::error::{EpochMismatch, PublishError};
use crate::auth::{Action, Resource};
use crate::log::hosted::Hosted;
use crate::log::partition::Partition;
use crate::log::producers;
use crate::mirror::logs::MIRROR_SETTING;
use model::{LeaderEpoch, Offset, ShardEpoch, TopicId};

/// The verdict on a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Append at this offset, under this epoch.
    Append(Offset, LeaderEpoch),
    /// The batch is a duplicate of the batch at this offset.
    Repeat(Offset),
    Refuse(PublishError),
}

/// Validates a publish without changing any state.
pub fn decide(partition: &Partition, shard_epoch: ShardEpoch, ctx: &Ctx, publish: &Publish) -> Decision {
    if !allowed(ctx, &partition.hosted, Action::Write) {
        return Decision::Refuse(PublishError::Denied);
    }
    if partition.hosted.is_mirror {
        return refuse_mirror(ctx, &partition.hosted);
    }
    let leader_epoch = partition.leader_epoch(shard_epoch);
    if let Err(mismatch) = check_epoch(leader_epoch, publish.leader_epoch) {
        return Decision::Refuse(PublishError::Epoch(mismatch));
    }
    let header = publish.batch.header();
    if let Some(transaction) = &publish.transaction
        && !ctx.may(Resource::Transaction { namespace: ctx.namespace, name: &transaction.name }, Action::Write)
    {
        return Decision::Refuse(PublishError::Denied);
    }
    let bytes_max = partition.hosted.batch_bytes_max;
    if publish.batch.bytes().len() > bytes_max as usize {
        let outcome = format_args!("refused: the batch exceeds {bytes_max} bytes");
        ctx.refused(format_args!("topic {}", partition.hosted.name), "max.message.bytes", outcome);
        return Decision::Refuse(PublishError::TooLarge { bytes_max });
    }
    match producers::decide(&partition.producers, header) {
        producers::SequenceCheck::Append if partition.hosted.compaction.is_some() && !publish.has_keys => {
            Decision::Refuse(PublishError::KeysUnknown)
        }
        producers::SequenceCheck::Append => match check_transaction(partition, publish) {
            Ok(()) => Decision::Append(partition.next, leader_epoch),
            Err(error) => Decision::Refuse(error),
        },
        producers::SequenceCheck::Repeat(offset) => Decision::Repeat(offset),
        producers::SequenceCheck::Refuse(error) => Decision::Refuse(error),
    }
}

/// Clients retry the error, so a producer that moves early waits for the end of the import.
#[cold]
fn refuse_mirror(ctx: &Ctx, hosted: &Hosted) -> Decision {
    let outcome = "refused: an import fills the topic; end the import with `polylog link switch`";
    ctx.refused(format_args!("topic {}", hosted.name), MIRROR_SETTING, outcome);
    Decision::Refuse(PublishError::NotOwner)
}

/// A transactional batch needs its writer's open transaction, and no other batch may use an open producer id.
fn check_transaction(partition: &Partition, publish: &Publish) -> Result<(), PublishError> {
    let header = publish.batch.header();
    let open = partition.transactions.as_ref().and_then(|transactions| transactions.open().get(&header.producer_id));
    let Some(open) = open else {
        return if header.transactional() { Err(PublishError::NotInTransaction) } else { Ok(()) };
    };
    match publish.transaction.as_ref().filter(|_| header.transactional()) {
        Some(transaction) if transaction.name != open.name => Err(PublishError::UnknownTransactionalId),
        _ if header.producer_epoch < open.epoch => Err(PublishError::ProducerFenced),
        Some(_) if header.producer_epoch == open.epoch => Ok(()),
        _ => Err(PublishError::NotInTransaction),
    }
}

/// True if the caller may perform `action` on the topic. A queue's partition has no topic and is never directly
/// accessible.
pub(crate) fn allowed(ctx: &Ctx, hosted: &Hosted, action: Action) -> bool {
    if hosted.topic == TopicId::NONE {
        return false;
    }
    if hosted.namespace.is_hidden() {
        return may_read_kept(ctx, hosted, action);
    }
    let resource = Resource::Topic { namespace: hosted.namespace, name: &hosted.name };
    ctx.may(resource, action)
}

/// Only an administrator or a mirror's user reads a topic that a mirror has set aside.
#[cold]
fn may_read_kept(ctx: &Ctx, hosted: &Hosted, action: Action) -> bool {
    let reads =
        ctx.namespace.0 == !hosted.namespace.0 && matches!(action, Action::Read | Action::Browse | Action::Describe);
    reads && (ctx.principal.has_every_right() || ctx.may(Resource::Node, Action::Read))
}

/// Checks the client's expected leader epoch against the current one.
pub(crate) fn check_epoch(current: LeaderEpoch, believed: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
    match believed {
        Some(believed) if believed < current => Err(EpochMismatch::Older { current }),
        Some(believed) if believed > current => Err(EpochMismatch::Newer { current }),
        _ => Ok(()),
    }
}
