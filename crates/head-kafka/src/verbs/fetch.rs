// SPDX-License-Identifier: Apache-2.0
//! Fetch: reads partitions in waves, long-polls with watches, and responds with zero-copy slices.
//!
//! A *wave* is a set of `Command::Read`s in flight together; `kernel/src/journal/read/partitions.rs` answers each. A
//! *watch* asks the shard for one wake-up when a partition has more to read (the role of Kafka's fetch purgatory).
//!
//! The reads of one wave together stay within the response's byte limit. Caught-up partitions are skipped
//! (`fetch_session.rs`). The fetch completes at `min_bytes`, on an error, or after `max_wait_ms`. Until then, each
//! fired watch triggers another read of its partition.
//!
//! The first batch of a response may exceed every limit, so a consumer always makes progress. A later partition that
//! does not fit is deferred and goes first in the next fetch.
//!
//! A connection runs one fetch at a time (`session.rs`), so the running fetch owns the fetch session.

use super::asks::GroupReply;
use super::context::Cx;
use super::offsets_topic;
use super::outcome::{Outcome, Started};
use crate::coordinator::messages::{Ask, CommitRecords, ReadCommits};
use crate::errors;
use crate::fetch_session::{CaughtUp, FetchParams, FetchSession, Slot, next_epoch};
use crate::map::{self, IsolationLevel, PartitionRead, TopicKey, Watermarks};
use crate::wire::messages::fetch::{
    FetchRequest, FetchResponse, FetchableTopicResponse, ForgottenTopic, PartitionData,
};
use crate::wire::messages::leader_hint::LeaderIdAndEpoch;
use crate::wire::{ErrorCode, Text};
use kernel::Reply;
use kernel::api::error::ReadError;
use kernel::api::reply::ReadReply;
use kernel::catalog::Topic;
use model::{PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// A Fetch request in flight.
pub struct Running {
    session: FetchSession,
    kind: Kind,
    isolation: IsolationLevel,
    min_bytes: usize,
    bytes_max: usize,
    deadline_us: u64,
    /// Partitions still to read, in order.
    turns: VecDeque<Slot>,
    /// The partitions that have had a turn. The index numbers a partition's read.
    parts: Vec<Part>,
    read_count: usize,
    /// Where to read instead of the fetch offset, because only hidden empty batches lie between.
    skipped_to: BTreeMap<Slot, u64>,
    bytes: usize,
    /// The summed byte limits of the reads in flight.
    bytes_reserved: usize,
    /// A partition has an error or a gateway, of which the client must hear at once.
    is_urgent: bool,
    /// A read has given up on a shard without an owner. Each further wave could wait as long, so none starts.
    has_missed_owner: bool,
    expired: bool,
    /// The fetch has sent its only read of `__consumer_offsets`.
    has_read_commits: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Responds for every partition and keeps no session.
    Sessionless,
    /// Responds for every partition and creates a session.
    Full,
    /// Responds only for changed partitions.
    Incremental,
}

/// One partition's share of a fetch. A partition has at most one read in flight.
struct Part {
    slot: Slot,
    read: Option<PendingRead>,
    result: Option<PartResult>,
}

struct PendingRead {
    slot: Slot,
    shard: ShardId,
    partition: PartitionId,
    want: FetchParams,
    bytes_reserved: usize,
    /// The watch fired during this read, so the reported end may be stale.
    woken: bool,
}

enum PartResult {
    Found(PartitionRead),
    /// The partition has no new records.
    Nothing(Watermarks),
    /// The client should read from this broker of its own zone.
    Led(Watermarks, i32),
    /// The error, and the new leader of a partition that has moved.
    Failed(ErrorCode, Option<LeaderIdAndEpoch>),
}

/// The session id that means none.
const NO_SESSION: i32 = 0;
/// The request epoch that creates a session.
const INITIAL_EPOCH: i32 = 0;
/// The request epoch that closes or declines a session.
const FINAL_EPOCH: i32 = -1;
/// The first version whose response can name a preferred read replica.
const REPLICA_VERSION_MIN: i16 = 11;
/// The first version that is shown batches without records, which cover the gaps of mirrors.
///
/// kafka-go, whose last version is 10, starts over at offset 1 when a response ends with such a batch.
const EMPTY_BATCH_VERSION_MIN: i16 = 11;
/// A session makes room for at most this many partitions in advance, because a request may repeat one partition.
const RESERVED_MAX: usize = 64;
/// A longer `max_wait_ms` gets its response after this time, and the client fetches again. The write reveals a client
/// whose close is stuck behind requests that the node does not read.
const WAIT_MS_MAX: u64 = 10 * 60_000;
/// The throttle time of a fetch that found no memory.
const NO_MEMORY_BACKOFF_MS: i32 = 500;

pub fn start(cx: &mut Cx<'_>, request: FetchRequest) -> Started<Running> {
    cx.fetches.zone.track_rack(request.rack_id.as_str());
    let (session, kind) = match session_for(cx, &request) {
        Ok(found) => found,
        Err(code) => return Started::Done(refuse(cx, code)),
    };
    if cx.fetches.reserve(&session).is_err() {
        // Every client retries after this code. Versions without sessions see an empty response.
        cx.throttle_ms = cx.throttle_ms.max(NO_MEMORY_BACKOFF_MS);
        return Started::Done(refuse(cx, ErrorCode::FetchSessionIdNotFound));
    }
    let allowed_bytes = cx.settings.fetch_bytes_max.min(cx.fetches.answer_bytes_max.unwrap_or(u32::MAX));
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0).min(allowed_bytes as usize);
    let mut running = Running {
        session,
        kind,
        isolation: IsolationLevel { committed_only: request.isolation_level == 1 },
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(bytes_max),
        bytes_max,
        deadline_us: cx.now.mono_us_after_ms(u64::try_from(request.max_wait_ms).unwrap_or(0).min(WAIT_MS_MAX)),
        turns: VecDeque::new(),
        parts: Vec::new(),
        read_count: 0,
        skipped_to: BTreeMap::new(),
        bytes: 0,
        bytes_reserved: 0,
        is_urgent: false,
        has_missed_owner: false,
        expired: request.max_wait_ms <= 0,
        has_read_commits: false,
    };
    running.turns = running.session.take_queued();
    running.parts.reserve_exact(running.turns.len());
    if running.kind != Kind::Incremental && !cx.fetches.unserved.is_empty() {
        running.unserved_first(cx);
    }
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

/// Creates or updates the request's partition list, and classifies the fetch.
fn session_for(cx: &mut Cx<'_>, request: &FetchRequest) -> Result<(FetchSession, Kind), ErrorCode> {
    let by_id = cx.format.version >= 13;
    let held = cx.fetches.session.take();
    if matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) {
        // A full fetch closes the session that it names. A new session replaces any other.
        if request.session_epoch == FINAL_EPOCH {
            cx.fetches.session = held.filter(|held| held.id != request.session_id);
        }
        let mut session = FetchSession::new(by_id);
        want(&mut session, request);
        let makes_session = request.session_epoch == INITIAL_EPOCH
            && !session.is_empty()
            && session.len() <= cx.settings.fetch_session_partitions_max;
        return Ok((session, if makes_session { Kind::Full } else { Kind::Sessionless }));
    }
    let mut session = match held {
        Some(held) if held.id == request.session_id => held,
        other => {
            cx.fetches.session = other;
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
    };
    let error = if session.epoch != request.session_epoch {
        Some(ErrorCode::InvalidFetchSessionEpoch)
    } else if session.by_id != by_id {
        Some(ErrorCode::FetchSessionTopicIdError)
    } else {
        None
    };
    if let Some(error) = error {
        cx.fetches.session = Some(session);
        return Err(error);
    }
    for ForgottenTopic { topic, topic_id, partitions } in &request.forgotten_topics_data {
        let key = if by_id { TopicKey::Id(*topic_id) } else { TopicKey::Name(Arc::from(topic.as_str())) };
        for partition in partitions {
            session.forget(&key, *partition);
        }
    }
    want(&mut session, request);
    if session.is_empty() {
        // An empty session ends.
        return Ok((session, Kind::Sessionless));
    }
    if session.len() > cx.settings.fetch_session_partitions_max {
        // The session has outgrown the limit. The client falls back to sessionless full fetches.
        return Err(ErrorCode::FetchSessionIdNotFound);
    }
    session.epoch = next_epoch(session.epoch);
    Ok((session, Kind::Incremental))
}

fn want(session: &mut FetchSession, request: &FetchRequest) {
    session.reserve(request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>().min(RESERVED_MAX));
    for topic in &request.topics {
        let key =
            if session.by_id { TopicKey::Id(topic.topic_id) } else { TopicKey::Name(Arc::from(topic.topic.as_str())) };
        for partition in &topic.partitions {
            let want = FetchParams {
                fetch_offset: partition.fetch_offset,
                bytes_max: partition.partition_max_bytes,
                leader_epoch: partition.current_leader_epoch,
            };
            session.want(&key, partition.partition, want);
        }
    }
}

/// A topic's lookup with its check of rights, which the topic's neighbouring partitions share.
type Lookup<'a> = (TopicKey, Result<&'a Arc<Topic>, ErrorCode>);

fn refuse(cx: &Cx<'_>, code: ErrorCode) -> Outcome {
    let response = FetchResponse {
        throttle_time_ms: 0,
        error_code: code.number(),
        session_id: NO_SESSION,
        responses: Vec::new(),
        node_endpoints: None,
    };
    cx.answer(&response, code.number())
}

impl Running {
    fn unserved_first(&mut self, cx: &mut Cx<'_>) {
        let unserved = std::mem::take(&mut cx.fetches.unserved);
        let rank: BTreeMap<PartitionId, usize> =
            unserved.into_iter().enumerate().map(|(rank, partition)| (partition, rank)).collect();
        let place = |slot: &Slot| {
            let wanted = self.session.get(*slot)?;
            let topic = wanted.topic.find(cx.catalog, cx.who).ok()?;
            map::place(cx.catalog, topic, wanted.index).ok()
        };
        let rank_of =
            |slot: &Slot| place(slot).and_then(|place| rank.get(&place.partition)).copied().unwrap_or(usize::MAX);
        // The stable sort keeps the other partitions in request order.
        self.turns.make_contiguous().sort_by_cached_key(rank_of);
    }

    /// The long-poll deadline, in monotonic microseconds. `None` if the fetch waits only for its reads.
    pub fn deadline_us(&self) -> Option<u64> {
        (!self.expired).then_some(self.deadline_us)
    }

    /// Bytes of records buffered for the response.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Ends the long poll. The fetch completes as soon as its reads do.
    pub fn answer_early(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        self.expired = true;
        self.advance(cx)
    }

    pub fn handle_timeout(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        if cx.now.mono_us >= self.deadline_us {
            self.expired = true;
        }
        self.advance(cx)
    }

    /// Rereads a partition whose watch fired.
    pub fn wake(&mut self, cx: &mut Cx<'_>, partition: PartitionId) -> Option<Outcome> {
        if let Some(slot) = self.session.slot_of(partition) {
            match self.part_of(slot).and_then(|part| self.parts[part].read.as_mut()) {
                Some(reading) => reading.woken = true,
                None if self.turns.contains(&slot) => {}
                None => self.read_again(slot),
            }
        }
        self.advance(cx)
    }

    /// Repeats the read of a partition whose watch has fired, or may be lost.
    ///
    /// A fetch that waits only for its last reads leaves that to the next fetch. Each read may wait for seconds if its
    /// shard has no owner, and each lost owner asks for more reads. Failures in a row would otherwise hold the response
    /// back without limit.
    fn read_again(&mut self, slot: Slot) {
        if self.expired || self.is_urgent {
            self.session.enqueue(slot);
        } else {
            self.turns.push_back(slot);
        }
    }

    /// Rereads every partition, because a shard has forgotten its watches.
    pub fn wake_all(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        let mut due: BTreeSet<Slot> = self.turns.iter().copied().collect();
        for reading in self.parts.iter_mut().filter_map(|part| part.read.as_mut()) {
            reading.woken = true;
            due.insert(reading.slot);
        }
        let stale: Vec<Slot> = self.session.slots().filter(|slot| !due.contains(slot)).collect();
        stale.into_iter().for_each(|slot| self.read_again(slot));
        self.advance(cx)
    }

    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<ReadReply, ReadError>) -> Option<Outcome> {
        let part = part as usize;
        let reading = self.parts.get_mut(part)?.read.take()?;
        self.read_count -= 1;
        self.bytes_reserved -= reading.bytes_reserved;
        self.drop_result(part);
        let result = match result {
            Ok(reply) => self.accept_read(cx, &reading, reply),
            Err(error) => {
                self.is_urgent = true;
                self.has_missed_owner |= error == ReadError::NotOwner;
                let code = errors::read(&error);
                PartResult::Failed(if self.session.by_id { errors::by_id(code) } else { code }, None)
            }
        };
        self.parts[part].result = Some(result);
        self.advance(cx)
    }

    /// Handles the group coordinator's answer to [`Running::ask_commits`].
    #[cold]
    pub fn commits(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        let slot = self.parts.get(part as usize)?.slot;
        self.read_count -= 1;
        self.session.enqueue(slot);
        let result = match offsets_topic::records_of(GroupReply::decode(reply)) {
            Ok(CommitRecords { end_offset, batches, .. }) => {
                let watermarks =
                    Watermarks { log_start_offset: 0, last_stable_offset: end_offset, high_watermark: end_offset };
                let bytes = batches.len();
                if bytes == 0 || (self.bytes > 0 && self.bytes + bytes > self.bytes_max) {
                    PartResult::Nothing(watermarks)
                } else {
                    self.bytes += bytes;
                    let aborted = self.isolation.committed_only.then(Vec::new);
                    let chunks = vec![batches];
                    PartResult::Found(PartitionRead { chunks, bytes, watermarks, aborted, caught_up_at: None })
                }
            }
            Err(code) => {
                self.is_urgent = true;
                PartResult::Failed(code, None)
            }
        };
        self.settle(slot, result);
        self.advance(cx)
    }

    /// Reads a partition of `__consumer_offsets`.
    #[cold]
    fn ask_commits(&mut self, cx: &mut Cx<'_>, slot: Slot, index: i32, want: FetchParams) {
        let checked = if want.fetch_offset < 0 { Err(ErrorCode::OffsetOutOfRange) } else { Ok(()) };
        if let Err(code) = offsets_topic::check(cx.who, index).and(checked) {
            self.is_urgent = true;
            return self.settle(slot, PartResult::Failed(code, None));
        }
        if !std::mem::replace(&mut self.has_read_commits, true) {
            let bytes_max = want.bytes_max.min(self.bytes_max as i32).max(1);
            let read = ReadCommits { from_offset: want.fetch_offset, since_ms: -1, bytes_max };
            cx.send(self.part_for(slot) as u32, map::ask(cx.catalog, cx.who, &Ask::ReadCommits(read)));
            self.read_count += 1;
            self.deadline_us = self.deadline_us.min(cx.now.mono_us_after_ms(offsets_topic::WAIT_MS_MAX));
        }
    }

    fn part_of(&self, slot: Slot) -> Option<usize> {
        let part = self.session.get(slot)?.part;
        (self.parts.get(part)?.slot == slot).then_some(part)
    }

    /// The partition's part, which the first turn creates.
    fn part_for(&mut self, slot: Slot) -> usize {
        self.part_of(slot).unwrap_or_else(|| {
            if let Some(wanted) = self.session.get_mut(slot) {
                wanted.part = self.parts.len();
            }
            self.parts.push(Part { slot, read: None, result: None });
            self.parts.len() - 1
        })
    }

    /// Drops a partition's earlier result, because the new read starts at the same offset.
    fn drop_result(&mut self, part: usize) {
        if let Some(PartResult::Found(found)) = self.parts[part].result.take() {
            self.bytes -= found.bytes;
        }
    }

    /// Gives a partition a result without a read.
    fn settle(&mut self, slot: Slot, result: PartResult) {
        let part = self.part_for(slot);
        self.drop_result(part);
        self.parts[part].result = Some(result);
    }

    fn accept_read(&mut self, cx: &mut Cx<'_>, reading: &PendingRead, mut reply: ReadReply) -> PartResult {
        let from = reading.want.fetch_offset;
        let is_gap = !reply.chunks.is_empty() && !map::has_records(&reply.chunks);
        let end = if self.isolation.committed_only { reply.stable } else { reply.high };
        // KafkaJS never moves past an empty batch by itself, so it must get the records behind.
        let hides = cx.format.version < EMPTY_BATCH_VERSION_MIN || (is_gap && reply.next < end);
        let is_skipped = hides && map::hide_empty_batches(&mut reply) && is_gap;
        if is_skipped {
            self.skipped_to.insert(reading.slot, reply.next.0);
        }
        let offsets = u64::try_from(from).unwrap_or(0)..reply.next.0;
        let found = map::found(offsets.start, self.isolation, reply);
        if found.bytes > 0
            && let Some(gateway) = lead_away(cx, reading, offsets)
        {
            self.is_urgent = true;
            return PartResult::Led(found.watermarks, gateway);
        }
        if reading.woken {
            // The watch may have fired before or after this read, so the partition cannot count as caught up.
            // The watch may also be spent, so a fetch that keeps waiting must read again.
            if is_skipped {
                self.turns.push_back(reading.slot);
            } else if found.bytes == 0 || is_gap || self.bytes + found.bytes < self.min_bytes {
                self.read_again(reading.slot);
            }
        } else if let Some(at) = found.caught_up_at {
            let caught_up = CaughtUp {
                at: i64::try_from(at).unwrap_or(i64::MAX),
                isolation: self.isolation,
                leader_epoch: reading.want.leader_epoch,
                watermarks: found.watermarks,
            };
            cx.fetches.set_caught_up(reading.partition, caught_up, cx.settings.fetch_session_partitions_max);
        } else if is_skipped {
            self.turns.push_back(reading.slot);
        } else if found.bytes == 0 {
            // The read was empty although more data exists. Retry in the next fetch.
            self.session.enqueue(reading.slot);
        }
        if found.bytes == 0 {
            return PartResult::Nothing(found.watermarks);
        }
        if self.bytes > 0 && self.bytes + found.bytes > self.bytes_max {
            // The data does not fit and is not the first batch. Defer it to the next fetch.
            self.session.enqueue(reading.slot);
            if self.kind == Kind::Sessionless {
                cx.fetches.unserved.push(reading.partition);
            }
            return PartResult::Nothing(found.watermarks);
        }
        self.bytes += found.bytes;
        PartResult::Found(found)
    }

    /// Issues the next reads, and responds once nothing is left to wait for.
    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        let mut last = None;
        while let Some(slot) = self.turns.front().copied() {
            if self.has_missed_owner || (self.bytes > 0 && self.bytes >= self.bytes_max) {
                break;
            }
            if !self.ask(cx, slot, &mut last) {
                break;
            }
            self.turns.pop_front();
        }
        if self.read_count > 0 {
            return None;
        }
        let is_full = self.bytes > 0 && self.bytes >= self.bytes_max;
        let enough = is_full || (self.bytes >= self.min_bytes && !self.has_only_gaps());
        let done = enough || self.is_urgent || self.expired || self.session.is_empty();
        done.then(|| self.answer(cx))
    }

    /// Empty batches do not end a long poll, or a client that stays before them would fetch without pause.
    fn has_only_gaps(&self) -> bool {
        let has_records =
            |result: &PartResult| matches!(result, PartResult::Found(found) if map::has_records(&found.chunks));
        self.bytes > 0 && !self.parts.iter().filter_map(|part| part.result.as_ref()).any(has_records)
    }

    /// Reads one partition. Returns false if the read must wait for the next wave.
    fn ask<'a>(&mut self, cx: &mut Cx<'a>, slot: Slot, last: &mut Option<Lookup<'a>>) -> bool {
        let Some(wanted) = self.session.get(slot) else { return true };
        let want = wanted.want;
        if offsets_topic::is_named_by(&wanted.topic) {
            self.ask_commits(cx, slot, wanted.index, want);
            return true;
        }
        last.take_if(|(key, _)| *key != wanted.topic);
        let (_, found) = last.get_or_insert_with(|| (wanted.topic.clone(), wanted.topic.find(cx.catalog, cx.who)));
        let place = found.and_then(|topic| map::place(cx.catalog, topic, wanted.index));
        self.session.found_at(slot, place.as_ref().ok().map(|place| place.partition));
        let new_leader = place.as_ref().ok().and_then(|place| {
            // A gateway serves its zone, even if this node has led the shard before.
            cx.new_leader(place).filter(|_| gateway(cx, place.shard) != Some(cx.brokers().local().id))
        });
        let place = if new_leader.is_some() { Err(ErrorCode::NotLeaderOrFollower) } else { place };
        let from = u64::try_from(want.fetch_offset).map_err(|_| ErrorCode::OffsetOutOfRange);
        let (place, from) = match place.and_then(|place| Ok((place, from?))) {
            Ok(both) => both,
            Err(code) => {
                self.settle(slot, PartResult::Failed(code, new_leader));
                self.is_urgent = true;
                return true;
            }
        };
        if let Some(caught_up) = cx.fetches.caught_up(place.partition)
            && (caught_up.at, caught_up.isolation, caught_up.leader_epoch)
                == (want.fetch_offset, self.isolation, want.leader_epoch)
        {
            self.settle(slot, PartResult::Nothing(caught_up.watermarks));
            return true;
        }
        let capacity = self.bytes_max.saturating_sub(self.bytes + self.bytes_reserved);
        let limit = usize::try_from(want.bytes_max).unwrap_or(0).min(self.bytes_max.saturating_sub(self.bytes));
        if limit > capacity && self.read_count > 0 {
            return false;
        }
        let part = self.part_for(slot);
        let from = self.skipped_to.get(&slot).copied().unwrap_or(from);
        let command = map::read(&place, from, limit as u32, self.isolation, want.leader_epoch);
        cx.send(part as u32, (place.shard, command));
        self.bytes_reserved += limit;
        let map::PartitionRef { shard, partition, .. } = place;
        let reading = PendingRead { slot, shard, partition, want, bytes_reserved: limit, woken: false };
        debug_assert!(self.parts[part].read.is_none(), "a partition with a read in flight gets no turn");
        self.parts[part].read = Some(reading);
        self.read_count += 1;
        true
    }

    fn answer(&mut self, cx: &mut Cx<'_>) -> Outcome {
        let mut answered: Vec<Slot> = Vec::with_capacity(self.parts.len());
        match self.kind {
            Kind::Incremental => answered.extend(self.parts.iter().map(|part| part.slot)),
            Kind::Sessionless | Kind::Full => answered.extend(self.session.slots()),
        }
        answered.sort_unstable();
        let mut responses: Vec<(TopicKey, Vec<PartitionData>)> = Vec::new();
        let mut first_error = ErrorCode::None;
        let mut names_leader = false;
        // One topic usually has all partitions, so the first topic gets room for them all.
        let mut capacity = answered.len();
        for slot in answered {
            let result = self.part_of(slot).and_then(|part| self.parts[part].result.take());
            let session = &mut self.session;
            let Some(wanted) = session.get_mut(slot) else { continue };
            let data = match result {
                Some(PartResult::Failed(code, current_leader)) => {
                    // Every response repeats the error until the client resolves it.
                    wanted.reported = None;
                    if first_error == ErrorCode::None {
                        first_error = code;
                    }
                    names_leader |= current_leader.is_some();
                    PartitionData { current_leader, ..PartitionData::refused(wanted.index, code) }
                }
                Some(PartResult::Nothing(watermarks)) => {
                    let reported = Some((watermarks.high_watermark, watermarks.log_start_offset));
                    if self.kind == Kind::Incremental && wanted.reported == reported {
                        continue;
                    }
                    wanted.reported = reported;
                    nothing(wanted.index, watermarks, self.isolation)
                }
                Some(PartResult::Led(watermarks, preferred_read_replica)) => {
                    wanted.reported = None;
                    let data = nothing(wanted.index, watermarks, self.isolation);
                    // A client that stays gets the records with its next fetch.
                    session.enqueue(slot);
                    PartitionData { preferred_read_replica, ..data }
                }
                Some(PartResult::Found(found)) => {
                    wanted.reported = Some((found.watermarks.high_watermark, found.watermarks.log_start_offset));
                    let data = map::partition_data(wanted.index, found);
                    // Resend these records until the client advances its offset.
                    session.enqueue(slot);
                    data
                }
                None => {
                    wanted.reported = None;
                    let known = wanted.partition.and_then(|partition| cx.fetches.caught_up(partition));
                    let watermarks = known.map_or(Watermarks::UNKNOWN, |caught_up| caught_up.watermarks);
                    nothing(wanted.index, watermarks, self.isolation)
                }
            };
            if data.error_code != 0 {
                session.enqueue(slot);
            }
            let Some(wanted) = session.get(slot) else { continue };
            match responses.last_mut() {
                Some((last, partitions)) if *last == wanted.topic => partitions.push(data),
                _ => {
                    let mut partitions = Vec::with_capacity(std::mem::replace(&mut capacity, 1));
                    partitions.push(data);
                    responses.push((wanted.topic.clone(), partitions));
                }
            }
        }
        let session = std::mem::take(&mut self.session);
        let session_id = self.keep(cx, session);
        cx.fetches.release();
        let named = |(topic, partitions)| match topic {
            TopicKey::Name(name) => FetchableTopicResponse { topic: Text::from(&*name), topic_id: [0; 16], partitions },
            TopicKey::Id(topic_id) => FetchableTopicResponse { topic: Text::EMPTY, topic_id, partitions },
        };
        let response = FetchResponse {
            throttle_time_ms: 0,
            error_code: 0,
            session_id,
            responses: responses.into_iter().map(named).collect(),
            node_endpoints: names_leader.then(|| cx.node_endpoints()),
        };
        cx.answer(&response, first_error.number())
    }

    /// Saves the state for the next fetch, and returns the response's session id.
    fn keep(&mut self, cx: &mut Cx<'_>, mut session: FetchSession) -> i32 {
        let turns = std::mem::take(&mut self.turns);
        match self.kind {
            Kind::Sessionless => {
                for slot in turns {
                    if let Some(wanted) = session.get(slot)
                        && let Ok(topic) = wanted.topic.find(cx.catalog, cx.who)
                        && let Ok(place) = map::place(cx.catalog, topic, wanted.index)
                        && cx.fetches.unserved.len() < cx.settings.fetch_session_partitions_max
                    {
                        cx.fetches.unserved.push(place.partition);
                    }
                }
                return NO_SESSION;
            }
            Kind::Full => {
                session.id = crate::random::positive_i32(cx.random);
                session.epoch = next_epoch(INITIAL_EPOCH);
            }
            Kind::Incremental => {}
        }
        session.requeue_front(turns);
        let id = session.id;
        cx.fetches.session = Some(session);
        id
    }
}

/// The broker through which the client's zone shares its reads of `shard`.
fn gateway(cx: &Cx<'_>, shard: ShardId) -> Option<i32> {
    cx.brokers().gateway(cx.fetches.zone.name(cx.settings, cx.catalog)?, shard)
}

/// Returns the gateway from which the client should get these offsets instead (`zones.rs`).
fn lead_away(cx: &mut Cx<'_>, reading: &PendingRead, offsets: Range<u64>) -> Option<i32> {
    let PendingRead { shard, partition, .. } = *reading;
    let gateway =
        gateway(cx, shard).filter(|_| cx.brokers().leads(shard) && cx.format.version >= REPLICA_VERSION_MIN)?;
    let is_shared = cx.settings.zone_reads.track(cx.now, partition, gateway, cx.who.connection, offsets);
    if !is_shared || !cx.fetches.zone.take_turn(cx.now, partition) {
        return None;
    }
    if !cx.fetches.zone.can_follow(cx.settings) {
        let outcome = "stays with the leader in another zone: add zone=NAME to the client.id of this Java consumer";
        cx.memory.refused("Fetch", "kafka.zone_replicas", outcome);
        return None;
    }
    Some(gateway)
}

fn nothing(index: i32, watermarks: Watermarks, isolation: IsolationLevel) -> PartitionData {
    let aborted = isolation.committed_only.then(Vec::new);
    let found = PartitionRead { chunks: Vec::new(), bytes: 0, watermarks, aborted, caught_up_at: None };
    map::partition_data(index, found)
}
