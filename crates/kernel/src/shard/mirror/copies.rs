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
use crate::mirror::ancestry::{HISTORIES_MAX, HistoryId, Position};
use crate::mirror::copies::{Answer, Append, Error, Request, Resume, Resumed, Source};
use crate::mirror::{self, SiteRole};
use crate::shard::queues::Queues;
use crate::tables::account_usage::AccountUsage;
use crate::tables::copy_positions::{COPY_HISTORIES, COPY_POSITIONS, CopyHistories, CopyPositions, Key, ROW_BYTES};
use model::batch::{self, Keys};
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, Now, Offset, PartitionId, RequestId};
use std::ops::Range;

/// An upper bound on the frame bytes of a position and of its account, whose name has at most 255 bytes.
const PAIRS_BYTES: usize = entry_bytes(48) + entry_bytes(304);
/// Names the records of a source that precede its first known history. It is part of stored keys.
///
/// A source that knows no history at all, as before format 5, appends at the *legacy* key, which has no history in it.
/// That key must differ from every key of a source with an ancestry, so that [`append`] can tell the two apart.
const LEGACY_PREFIX: HistoryId = HistoryId(u64::MAX);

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
        Request::Resume(request) => resume(journal, ctx, request).map(Answer::Resumed),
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

/// The positions in the histories that a source has left. The first ancestry creates this list, at the legacy key.
fn left_histories<'a>(journal: &'a Journal, key: &Key) -> Option<&'a Vec<Position>> {
    journal.state().machine::<CopyHistories>(COPY_HISTORIES)?.rows().get(key)
}

/// Everything that a target partition has stored about one source partition.
struct Progress<'a> {
    journal: &'a Journal,
    /// The key of the position in a history.
    key: &'a dyn Fn(HistoryId) -> Key,
    /// `None` until the first ancestry has arrived.
    left: Option<&'a Vec<Position>>,
    /// The position at the legacy key.
    legacy: Option<Offset>,
}

impl Progress<'_> {
    fn left_at(&self, history: HistoryId) -> Option<Offset> {
        self.left?.iter().find(|left| left.history == history).map(|left| left.offset)
    }

    /// The furthest position in a history. `None` if the target has never been there.
    fn reached(&self, history: HistoryId) -> Option<Offset> {
        let earlier = || if history == LEGACY_PREFIX { self.legacy } else { self.left_at(history) };
        stored(self.journal, &(self.key)(history)).or_else(earlier)
    }

    /// The first offset that the target lacks of a source with these histories, and whether the two have diverged.
    fn first_missing(&self, ranges: &[(HistoryId, Range<Offset>)]) -> (Offset, bool) {
        let newest_shared = ranges.iter().rev().find_map(|(history, offsets)| {
            let offset = self.reached(*history).filter(|offset| *offset >= offsets.start)?;
            // A known history proves that the source's records behind `offset` are its true continuation. The legacy
            // prefix proves nothing: a restored source may have written other records there, also before `offset`.
            let is_at_fork = offset == offsets.end || *history == LEGACY_PREFIX;
            let has_other_successor = is_at_fork && self.left_at(*history).is_some();
            Some((offset.min(offsets.end), offset > offsets.end || has_other_successor))
        });
        // The legacy position holds for the first ancestry that arrives. A target that was a mirror in format 4 has
        // received the later positions without the list, so those can be ahead of it.
        let inherited = self.legacy.filter(|_| self.left.is_none()).map(|offset| (offset, false));
        newest_shared.into_iter().chain(inherited).max_by_key(|(offset, _)| *offset).unwrap_or_default()
    }

    /// A mirror knows no history until its primary has finalized the upgrade and told it the ancestry. The primary then
    /// gives a name to records that the mirror has sent without one. Such a source therefore keeps the legacy position,
    /// which the first real ancestry inherits. With a position of its own, both sites would copy each record.
    fn resume_without_history(&self, source_end: Offset) -> Result<Resumed, Error> {
        let position = Position { history: HistoryId::UNKNOWN, offset: self.legacy.unwrap_or_default() };
        match (source_end, self.left) {
            (Offset(0), _) => Ok(Resumed { position, until: position.offset, has_diverged: false }),
            (_, None) => Ok(Resumed { position, until: Offset(u64::MAX), has_diverged: false }),
            (_, Some(_)) => Err(Error::Superseded),
        }
    }
}

fn resume(journal: &mut Journal, ctx: &Ctx, request: &Resume) -> Result<Resumed, Error> {
    let partition = target(journal, ctx, request.partition)?;
    let hosted = partition.hosted.clone();
    let index = partition.index;
    let key = |history| Key::of(hosted.topic, index, Source::in_history(request.topic, request.index, history));
    let list_key = key(HistoryId::UNKNOWN);
    let progress =
        Progress { journal, key: &key, left: left_histories(journal, &list_key), legacy: stored(journal, &list_key) };
    if request.ancestry.starts.iter().all(|start| start.history == HistoryId::UNKNOWN) {
        return progress.resume_without_history(request.end);
    }

    let mut ranges = request.ancestry.ranges();
    for (history, _) in ranges.iter_mut().filter(|(history, _)| *history == HistoryId::UNKNOWN) {
        *history = LEGACY_PREFIX;
    }
    let (offset, has_diverged) = progress.first_missing(&ranges);
    let begun = &ranges[..ranges.partition_point(|(_, offsets)| offsets.start <= offset)];
    let ((history, offsets), earlier) = begun.split_last().ok_or(Error::Refused(PublishError::Malformed))?;
    let resumed = Resumed { position: Position { history: *history, offset }, until: offsets.end, has_diverged };
    // The source forgets a history without records, so nothing would ever remove a position in that history.
    if offsets.start >= request.end {
        return Ok(Resumed { until: offset, ..resumed });
    }
    // A return into the legacy prefix must change the list, or each later request would report the same divergence.
    if progress.left.is_some() && stored(journal, &key(*history)) == Some(offset) && !has_diverged {
        return Ok(resumed);
    }

    let mut left = progress.left.cloned().unwrap_or_default();
    left.retain(|left| begun.iter().all(|(history, _)| *history != left.history));
    let mut removals = Vec::new();
    for (history, offsets) in earlier {
        let reached = progress.reached(*history).unwrap_or_default();
        left.push(Position { history: *history, offset: offsets.end.max(reached) });
        // A missing position reads as 0. The first history keeps its row, or a late append from 0 would succeed twice.
        if offsets.start > Offset(0) && *history != LEGACY_PREFIX && stored(journal, &key(*history)).is_some() {
            removals.push(Entry::KvPair { which: COPY_POSITIONS, pair: CopyPositions::pair(&key(*history), None) });
        }
    }
    left.drain(..left.len().saturating_sub(HISTORIES_MAX));
    let list_bytes = size_of_val(&left[..]);
    let bytes = 2 * AccountUsage::memory_bytes(&list_key.0, ROW_BYTES) + list_bytes as u64;
    check_capacity(journal, ctx, &hosted.name, bytes)?;
    super::check_log_capacity(journal, journal.has_capacity_for_pairs()).map_err(Error::Shard)?;
    journal.begin_group((2 + removals.len()) * PAIRS_BYTES + list_bytes);
    let position = CopyPositions::pair(&key(*history), Some(&offset));
    for (which, pair) in [(COPY_POSITIONS, position), (COPY_HISTORIES, CopyHistories::pair(&list_key, Some(&left)))] {
        let key = pair.key.clone();
        journal.log(Entry::KvPair { which, pair });
        journal.charge_pair(which, &key, &Account::of(ctx));
    }
    for removal in removals {
        journal.log(removal);
    }
    journal.end_group();
    Ok(resumed)
}

fn check_capacity(journal: &Journal, ctx: &Ctx, topic: &str, bytes: u64) -> Result<(), Error> {
    let capacity = journal.coordinator_capacity(ctx, COPY_POSITIONS);
    let object = format_args!("the position of a copy into topic {topic}");
    capacity.check(object, bytes).map_err(|full| Error::Refused(PublishError::Full(full)))
}

fn append(now: Now, journal: &mut Journal, queues: &mut Queues, ctx: &Ctx, request: &Append) -> Result<(), Error> {
    let partition = target(journal, ctx, request.partition)?;
    let key = key_of(partition, request.source);
    // The first ancestry has taken over the legacy position, which no longer follows the records. An older connection
    // can still deliver appends from that position. Accepting them would store the records a second time.
    if left_histories(journal, &key).is_some() {
        return Err(Error::Superseded);
    }
    let position = stored(journal, &key);
    if position.unwrap_or_default() != request.from && !planted(Bug::CopyPositionIgnored) {
        return Err(Error::Position { stored: position.unwrap_or_default() });
    }
    if position.is_none() {
        check_capacity(journal, ctx, &partition.hosted.name, AccountUsage::memory_bytes(&key.0, ROW_BYTES))?;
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
    // A compacted topic needs a key on every record.
    match batch::look_for_keys(publish.batch.bytes(), header) {
        Keys::All => Ok(place),
        Keys::Missing { offset_deltas } => Err(PublishError::KeyMissing { records: offset_deltas }),
        Keys::Malformed => Err(PublishError::Malformed),
    }
}
