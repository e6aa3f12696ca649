// SPDX-License-Identifier: Apache-2.0
//! Appends the batches that a copy link brings, and advances the link's position in the same frame.
//!
//! Owns: the order of the checks. Must not know: admission and schemas, which a batch has passed before it comes here.
//!
//! A copied batch meets every rule of a client's batch. The position takes the place of a producer's sequence.

use crate::api::account::Account;
use crate::api::check::Rejection;
use crate::api::command::{Command, Ctx, Publish};
use crate::api::error::PublishError;
use crate::api::reply::Reply;
use crate::auth::Action;
use crate::format::v1::entry::{Entry, entry_bytes};
use crate::journal::Journal;
use crate::limits::backpressure::{Refusal, STALLED_RETRY_MS};
use crate::log::append::{self, Decision};
use crate::log::partition::Partition;
use crate::mirror::copies::{Answer, Append, Error, Request, Source};
use crate::mirror::{self, SiteRole};
use crate::shard::queues::Queues;
use crate::tables::account_usage::AccountUsage;
use crate::tables::copy_positions::{COPY_POSITIONS, CopyPositions, Key, ROW_BYTES};
use model::batch::{self, Keys};
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, Now, Offset, PartitionId, RequestId};

/// An upper bound on the frame bytes of a position and of its account, whose name has at most 255 bytes.
const PAIRS_BYTES: usize = entry_bytes(48) + entry_bytes(304);

/// Carries out a request. Every answer waits until the positions are durable.
pub(super) fn handle(
    now: Now,
    journal: &mut Journal,
    queues: &mut Queues,
    ctx: &Ctx,
    request_id: RequestId,
    request: &Request,
) {
    let answer = match request {
        Request::Append(request) => append(now, journal, queues, ctx, request).map(|()| Answer::Appended),
        Request::Positions(asked) => {
            let position = |(id, source): &(PartitionId, Source)| {
                Ok(stored(journal, &key_of(target(journal, ctx, *id)?, *source)).unwrap_or_default())
            };
            asked.iter().map(position).collect::<Result<_, _>>().map(Answer::Positions)
        }
    };
    let after = journal.coordinator_depends_on(COPY_POSITIONS, Lsn(0)).max(journal.state().placement_lsn);
    journal.reply_after(after, ctx.connection, request_id, reply(answer));
}

fn reply(answer: Result<Answer, Error>) -> Reply {
    Reply::Mirror(Ok(Box::new(mirror::Answer::Copy(answer))))
}

/// The reply to a batch that the topic's check has refused.
pub(in crate::shard) fn rejected(why: Box<Rejection>) -> Reply {
    reply(Err(Error::Refused(PublishError::Invalid(why))))
}

/// A copy's batch as a publish for the topic's check. `None` for a batch that does not start at the stored position,
/// and for other commands.
pub(in crate::shard) fn to_validate(journal: &Journal, command: &Command) -> Option<Command> {
    let Command::Mirror(request) = command else { return None };
    let mirror::Request::Copy(Request::Append(request)) = &**request else { return None };
    let key = key_of(journal.state().partitions.get(request.partition)?, request.source);
    request.publish().filter(|_| stored(journal, &key).unwrap_or_default() == request.from).map(Command::Publish)
}

fn target<'a>(journal: &'a Journal, ctx: &Ctx, id: PartitionId) -> Result<&'a Partition, Error> {
    let partition = journal.state().partitions.served(id).ok_or(Error::Refused(PublishError::NotFound))?;
    if !append::allowed(ctx, &partition.hosted, Action::Write) {
        return Err(Error::Refused(PublishError::Denied));
    }
    // A mirror refuses appends, and also requests for positions, because its positions lag behind the primary's.
    if journal.state().site_role(partition.hosted.namespace) != SiteRole::Primary || partition.hosted.is_mirror {
        return Err(Error::Refused(PublishError::NotOwner));
    }
    Ok(partition)
}

fn key_of(target: &Partition, source: Source) -> Key {
    Key::of(target.hosted.topic, target.index, source)
}

fn stored(journal: &Journal, key: &Key) -> Option<Offset> {
    journal.state().machine::<CopyPositions>(COPY_POSITIONS)?.rows().get(key).copied()
}

fn append(now: Now, journal: &mut Journal, queues: &mut Queues, ctx: &Ctx, request: &Append) -> Result<(), Error> {
    let partition = target(journal, ctx, request.partition)?;
    let key = key_of(partition, request.source);
    let position = stored(journal, &key);
    if position.unwrap_or_default() != request.from && !planted(Bug::CopyPositionIgnored) {
        return Err(Error::Position { stored: position.unwrap_or_default() });
    }
    if position.is_none() {
        let capacity = journal.coordinator_capacity(ctx, COPY_POSITIONS);
        let bytes = AccountUsage::memory_bytes(&key.0, ROW_BYTES);
        let object = format_args!("the position of a copy into topic {}", partition.hosted.name);
        capacity.check(object, bytes).map_err(|full| Error::Refused(PublishError::Full(full)))?;
    }
    let log_position = |journal: &mut Journal| {
        if planted(Bug::CopyPositionApart) {
            journal.close_frame();
        }
        journal.log(Entry::KvPair { which: COPY_POSITIONS, pair: CopyPositions::pair(&key, Some(&request.to)) });
        if position.is_none() {
            journal.charge_pair(COPY_POSITIONS, &key.0, &Account::of(ctx));
        }
    };
    let Some(publish) = request.publish() else {
        log_position(journal);
        return Ok(());
    };
    let place = decide(journal, partition, ctx, &publish).map_err(Error::Refused)?;
    if !queues.with(journal).can_feed(now, &publish) {
        journal.track_refusal(Refusal::Stalled);
        return Err(Error::Refused(PublishError::Overloaded { retry_after_ms: STALLED_RETRY_MS }));
    }
    queues.with(journal).append_and_feed_with(now, &publish, place, PAIRS_BYTES, log_position);
    Ok(())
}

/// Checks a copied batch like a client's, and returns the offset and leader epoch that it gets.
fn decide(
    journal: &Journal,
    partition: &Partition,
    ctx: &Ctx,
    publish: &Publish,
) -> Result<(Offset, LeaderEpoch), PublishError> {
    let header = publish.batch.header();
    // A copied batch must carry no producer id. An id from another site could equal a local producer's id, and would
    // corrupt that producer's duplicate detection.
    if header.idempotent() || header.transactional() {
        return Err(PublishError::Malformed);
    }
    let place = match append::decide(partition, journal.epoch(), ctx, publish) {
        Decision::Append(base_offset, leader_epoch) => (base_offset, leader_epoch),
        Decision::Repeat(_) => return Err(PublishError::Malformed),
        Decision::Refuse(error) => return Err(error),
    };
    if partition.hosted.compaction.is_none() {
        return Ok(place);
    }
    // A compacted topic needs a key on every record. Pass no extra budget: the scan limits decompression itself.
    let mut unbounded = usize::MAX;
    match batch::look_for_keys(publish.batch.bytes(), header, &mut unbounded) {
        Some(Keys::All) => Ok(place),
        Some(Keys::Missing { offset_deltas }) => Err(PublishError::KeyMissing { records: offset_deltas }),
        Some(Keys::Malformed) | None => Err(PublishError::Malformed),
    }
}
