// SPDX-License-Identifier: Apache-2.0
//! ShareFetch: acknowledges records, and acquires further records from the partitions of the share session.
//!
//! The acknowledgements and the poll leave together, so one sync makes both durable. The fetch completes with its
//! first records, whatever `min_bytes` says: waiting for more would use up their locks.
//!
//! Clients repeat a failed fetch at once, so a fetch that fails first waits for up to [`BACKOFF_MS`].

use super::opening::Opener;
use super::session::{self, Acknowledging, FINAL_EPOCH, GivenUp, INITIAL_EPOCH, NO_LEADER, spelled};
use crate::coordinator::share::{OffsetReset, Rules};
use crate::errors;
use crate::fetch_session::next_epoch;
use crate::map::{self, PartitionRef, Refusal};
use crate::share_session::{PartitionKey, ShareSession};
use crate::verbs::context::Cx;
use crate::verbs::outcome::{Outcome, Started, first_error};
use crate::verbs::task::{self, Finish, VerbTask};
use crate::wire::messages::share_fetch::{
    AcquiredRecords, ShareFetchPartition, ShareFetchRequest, ShareFetchResponse, ShareFetchTopic,
};
use crate::wire::{ErrorCode, Records};
use contract::tasks::Task;
use kernel::api::lease::{self, Acquire, Form, LeaseError, LeasedBatches, LeasedRange, Order, Start};
use kernel::auth::Action;
use std::collections::BTreeMap;

const BACKOFF_MS: u64 = 200;
/// The acquire mode in which a fetch never exceeds its number of records.
const RECORD_LIMIT: i8 = 1;

/// A fetch between its steps.
struct Fetch {
    session: Box<ShareSession>,
    /// Another member's session, which this fetch has pushed off the connection.
    replaced: Option<Box<ShareSession>>,
    /// The readable partitions, in the order of this poll. Empty if the fetch acquires nothing.
    sources: Vec<(PartitionKey, PartitionRef)>,
    partitions: BTreeMap<PartitionKey, ShareFetchPartition>,
    /// The limits of the poll.
    acquire: Acquire,
}

pub fn start(cx: &mut Cx<'_>, mut request: ShareFetchRequest) -> Started<task::Running> {
    match begin(cx, &mut request) {
        Ok(fetch) => task::start(cx, |task| fetch.run(task, request)),
        Err(refusal) if refusal.code == ErrorCode::ShareSessionLimitReached => {
            task::start(cx, |task| async move { refuse_later(&task, request.max_wait_ms, refusal).await })
        }
        Err(refusal) => Started::Done(refuse(cx, refusal)),
    }
}

/// Checks the request, and updates the session.
fn begin(cx: &mut Cx<'_>, request: &mut ShareFetchRequest) -> Result<Fetch, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let ids = session::identify(cx, request.group_id.take(), request.member_id.take())?;
    let epoch = request.share_session_epoch;
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        return invalid("MaxBytes, MinBytes, MaxRecords and MaxWaitMs must be 0 if IsRenewAck is true.");
    }
    let mut named = request.topics.iter().flat_map(|topic| &topic.partitions);
    if epoch == INITIAL_EPOCH && named.any(|partition| !partition.acknowledgement_batches.is_empty()) {
        return invalid("The request that opens a share session cannot acknowledge records.");
    }
    let (mut session, replaced) = if epoch == INITIAL_EPOCH {
        // The same member keeps its records, as in Apache Kafka.
        let own = cx.share.take_if(|held| (&held.group, &held.member) == (&ids.0, &ids.1));
        let mut session = own.unwrap_or_else(|| Box::new(ShareSession::new(ids.0.as_str(), ids.1.as_str(), cx.memory)));
        (session.epoch, session.partitions, session.rules) = (next_epoch(INITIAL_EPOCH), BTreeMap::new(), None);
        (session, cx.share.take())
    } else {
        (session::resume(cx, &ids, epoch)?, None)
    };
    let count_before = session.partitions.len();
    update(&mut session, request);
    let count_max = cx.settings.fetch_session_partitions_max.min(lease::ITEMS_MAX);
    let has_memory = session.reserve();
    if session.partitions.len() > count_max || (!has_memory && session.partitions.len() > count_before) {
        let setting = if has_memory { "partitions of a fetch session" } else { "memory.session_bytes_max" };
        cx.who.refused(format_args!("group {}", ids.0), setting, "the share session was refused");
        *cx.share = replaced;
        return Err(Refusal::new(ErrorCode::ShareSessionLimitReached, format!("The limit is: {setting}.")));
    }
    let acquire = limits_of(cx, &session, request);
    let mut fetch = Fetch { session, replaced, sources: Vec::new(), partitions: BTreeMap::new(), acquire };
    if epoch == INITIAL_EPOCH {
        fetch.partitions = fetch.session.partitions.keys().map(|key| (*key, nothing(key.1))).collect();
    }
    if epoch == FINAL_EPOCH || fetch.acquire.records_max == 0 {
        fetch.acquire.wait_ms = 0;
    } else if has_memory {
        fetch.find_sources(cx);
    }
    Ok(fetch)
}

fn update(session: &mut ShareSession, request: &ShareFetchRequest) {
    for topic in &request.topics {
        for partition in &topic.partitions {
            session.partitions.entry((topic.topic_id, partition.partition_index)).or_default();
        }
    }
    for topic in &request.forgotten_topics_data {
        for index in &topic.partitions {
            session.partitions.remove(&(topic.topic_id, *index));
        }
    }
}

fn limits_of(cx: &Cx<'_>, session: &ShareSession, request: &ShareFetchRequest) -> Acquire {
    let allowed_bytes = cx.settings.fetch_bytes_max.min(cx.fetches.answer_bytes_max.unwrap_or(u32::MAX));
    Acquire {
        records_max: u32::try_from(request.max_records).unwrap_or(0),
        bytes_max: u32::try_from(request.max_bytes).unwrap_or(0).min(allowed_bytes),
        wait_ms: u64::try_from(request.max_wait_ms).unwrap_or(0),
        poll: cx.sequence.into(),
        form: Form::Batches { fills_batch: request.share_acquire_mode != RECORD_LIMIT },
        ends_with_connection: true,
        ..Acquire::plain(session.ledger.clone(), Vec::new(), 0)
    }
}

/// Adds the group's configs to the limits of a poll.
fn ruled(limits: Acquire, rules: &Rules, given_up: GivenUp) -> Acquire {
    let deliveries_max = rules.deliveries_max();
    Acquire {
        start: if rules.offset_reset() == OffsetReset::Earliest { Start::First } else { Start::End },
        lease_ms: rules.lock_ms(),
        order: if rules.is_ordered { Order::KeyAlone } else { Order::None },
        deliveries_max: (!matches!(given_up, GivenUp::Kept)).then_some(deliveries_max),
        alone_from: Some(deliveries_max.div_ceil(2)),
        leased_max: u32::try_from(rules.locks_max).ok(),
        reads_uncommitted: !rules.reads_committed && matches!(given_up, GivenUp::Dropped),
        dead_letters: if let GivenUp::Sent(to) = given_up { Some(to) } else { None },
        ..limits
    }
}

impl Fetch {
    fn find_sources(&mut self, cx: &mut Cx<'_>) {
        let mut last = None;
        for &key @ (id, index) in self.session.partitions.keys() {
            last.take_if(|(last_id, _)| *last_id != id);
            let (_, topic) = last.get_or_insert_with(|| (id, map::topic_with_id(cx.catalog, cx.who, id, Action::Read)));
            let place = topic.and_then(|topic| map::place(cx.catalog, topic, index));
            let (code, current_leader) = match place.map(|place| (place, cx.new_leader(&place))) {
                Ok((place, None)) => {
                    self.sources.push((key, place));
                    continue;
                }
                Ok((_, Some(leader))) => (ErrorCode::NotLeaderOrFollower, leader),
                Err(code) => (code, NO_LEADER),
            };
            self.partitions
                .insert(key, ShareFetchPartition { error_code: code.number(), current_leader, ..nothing(index) });
            self.acquire.wait_ms = self.acquire.wait_ms.min(BACKOFF_MS);
        }
        // A poll drains its first source first, so each fetch starts at a random partition of that partition's shard.
        // The sort keeps a shard's partitions together, which makes them one command.
        if let Some(first) = (crate::random::positive_i32(cx.random) as usize).checked_rem(self.sources.len()) {
            self.sources.rotate_left(first);
            let first_shard = self.sources[0].1.shard.0;
            self.sources.sort_by_key(|(_, place)| place.shard.0.wrapping_sub(first_shard));
        }
    }

    async fn run(mut self, task: VerbTask, request: ShareFetchRequest) -> Finish {
        if let Some(replaced) = self.replaced.take() {
            session::close(&task, replaced).await;
        }
        let rules = match session::rules(&task, &mut self.session).await {
            Ok(rules) => rules,
            Err(refusal) => return refuse_later(&task, request.max_wait_ms, refusal).await,
        };
        let given_up = match GivenUp::of(&task, &self.session, &rules, &request.topics).await {
            Ok(given_up) => given_up,
            Err(refusal) => return refuse_later(&task, request.max_wait_ms, refusal).await,
        };
        let sent = Acknowledging::send(&task, &self.session, &rules, &given_up, request.topics, request.is_renew_ack);
        self.acquire = ruled(self.acquire, &rules, given_up);
        self.open(&task, rules.offset_reset()).await;
        let leased = self.poll(&task).await;
        for (key, result) in sent.finish(&task, &mut self.session).await {
            let partition = self.partition(key);
            (partition.acknowledge_error_code, partition.acknowledge_error_message) = spelled(result);
        }
        // The acknowledgements come first, because the poll may have taken a released record again.
        self.deliver(&task, leased);
        let Fetch { mut session, partitions, .. } = self;
        let kept = if request.share_session_epoch == FINAL_EPOCH {
            session::close(&task, session).await;
            None
        } else {
            session.settle_charge();
            Some(session)
        };
        Box::new(move |cx| {
            *cx.share = kept;
            respond(cx, partitions, rules.lock_ms)
        })
    }

    /// Opens the ledgers of the session's new partitions. A topic that fails sits this poll out.
    async fn open(&mut self, task: &Task, reset: OffsetReset) {
        let is_new = |(key, _): &(PartitionKey, PartitionRef)| self.session.partitions.get(key) == Some(&false);
        let new: BTreeMap<_, _> = self.sources.iter().copied().filter(is_new).collect();
        for (id, new) in session::by_topic(new.into_iter().map(|(key, place)| (key, (key, place)))) {
            let (keys, places): (Vec<PartitionKey>, Vec<PartitionRef>) = new.into_iter().unzip();
            let opener = Opener { task, ledger: &self.session.ledger };
            let catalog = task.catalog();
            let opened = match (reset, map::topic_with_id(&catalog, &task.ctx, id, Action::Read)) {
                (_, Err(code)) => Err(Refusal::new(code, "")),
                (OffsetReset::Earliest, _) => opener.open_all(&places, Start::First).await,
                (OffsetReset::Latest, Ok(topic)) => match opener.prepare_latest(topic, &places).await {
                    Ok(()) => opener.open_all(&places, Start::End).await,
                    refused => refused,
                },
                (OffsetReset::Ago { duration_ms }, _) => opener.open_by_time(&places, duration_ms).await,
            };
            match opened {
                Ok(()) => self.session.partitions.extend(keys.into_iter().map(|key| (key, true))),
                Err(refusal) => {
                    self.sources.retain(|(key, _)| keys.binary_search(key).is_err());
                    keys.into_iter().for_each(|key| self.fail(key, refusal.clone()));
                }
            }
        }
    }

    async fn poll(&mut self, task: &Task) -> Vec<LeasedBatches> {
        // A waiting poll keeps its configs and its dead-letter topic, so the poll must end when they expire.
        self.acquire.wait_ms = self.acquire.wait_ms.min(session::rules_left_ms(task, &self.session));
        let mut wait_ms = self.acquire.wait_ms;
        if !self.sources.is_empty() {
            let places: Vec<_> = self.sources.iter().map(|(_, place)| (place.shard, place.partition)).collect();
            match task.poll(self.acquire.clone(), places, std::future::pending()).await {
                Ok(acquired) => return acquired.batches,
                // The next fetch finds out from the catalog which topic is gone.
                Err(LeaseError::NotFound) => {}
                Err(error) => {
                    for (key, _) in std::mem::take(&mut self.sources) {
                        self.fail(key, errors::share_fetch(&error));
                    }
                }
            }
            wait_ms = wait_ms.min(BACKOFF_MS);
        }
        if wait_ms > 0 && self.partitions.values().all(|partition| partition.current_leader == NO_LEADER) {
            task.sleep_until(task.now().mono_us_after_ms(wait_ms)).await;
        }
        Vec::new()
    }

    /// Puts the leased records into the session and the response.
    fn deliver(&mut self, task: &Task, leased: Vec<LeasedBatches>) {
        let until_us = task.now().mono_us_after_ms(self.acquire.lease_ms);
        let mut leased: BTreeMap<_, _> = leased.into_iter().map(|one| (one.partition, one)).collect();
        for (key, place) in std::mem::take(&mut self.sources) {
            let Some(one) = leased.remove(&place.partition) else { continue };
            self.session.hold(key, &place, &one, until_us);
            let partition = self.partition(key);
            partition.acquired_records = one.ranges.iter().map(acquired).collect();
            partition.records = Records(one.batches);
        }
    }

    fn partition(&mut self, key: PartitionKey) -> &mut ShareFetchPartition {
        self.partitions.entry(key).or_insert_with(|| nothing(key.1))
    }

    fn fail(&mut self, key: PartitionKey, refusal: Refusal) {
        self.acquire.wait_ms = self.acquire.wait_ms.min(BACKOFF_MS);
        let partition = self.partition(key);
        (partition.error_code, partition.error_message) = spelled(Err(refusal));
    }
}

fn acquired(range: &LeasedRange) -> AcquiredRecords {
    let first_offset = map::offset(range.first);
    let delivery_count = i16::try_from(range.deliveries).unwrap_or(i16::MAX);
    AcquiredRecords { first_offset, last_offset: first_offset + i64::from(range.count) - 1, delivery_count }
}

fn nothing(partition_index: i32) -> ShareFetchPartition {
    ShareFetchPartition {
        partition_index,
        error_code: 0,
        error_message: None,
        acknowledge_error_code: 0,
        acknowledge_error_message: None,
        current_leader: NO_LEADER,
        records: Records::default(),
        acquired_records: Vec::new(),
    }
}

fn respond(cx: &Cx<'_>, mut partitions: BTreeMap<PartitionKey, ShareFetchPartition>, lock_ms: i32) -> Outcome {
    // A right may have ended during the wait. The locks of such records run out.
    let may_read = |key| {
        let has_group = cx.share.as_ref().is_none_or(|held| cx.who.may_group(held.group.as_str(), Action::Read));
        has_group && session::place(cx.catalog, cx.who, key) != Err(ErrorCode::TopicAuthorizationFailed)
    };
    for (key, partition) in &mut partitions {
        if !partition.acquired_records.is_empty() && !may_read(*key) {
            (partition.records, partition.acquired_records) = Default::default();
            partition.error_code = ErrorCode::TopicAuthorizationFailed.number();
        }
    }
    let error_code = first_error(partitions.values().flat_map(|one| [one.error_code, one.acknowledge_error_code]));
    let names_leader = partitions.values().any(|partition| partition.current_leader != NO_LEADER);
    let topics = session::by_topic(partitions).into_iter();
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms,
        responses: topics.map(|(topic_id, partitions)| ShareFetchTopic { topic_id, partitions }).collect(),
        node_endpoints: if names_leader { cx.node_endpoints() } else { Vec::new() },
        ..empty(Ok(()))
    };
    cx.answer(&response, error_code)
}

fn empty(result: Result<(), Refusal>) -> ShareFetchResponse {
    let (error_code, error_message) = spelled(result);
    ShareFetchResponse {
        throttle_time_ms: Default::default(),
        error_code,
        error_message,
        acquisition_lock_timeout_ms: Default::default(),
        responses: Default::default(),
        node_endpoints: Default::default(),
    }
}

fn refuse(cx: &Cx<'_>, refusal: Refusal) -> Outcome {
    let response = empty(Err(refusal));
    cx.answer(&response, response.error_code)
}

async fn refuse_later(task: &Task, max_wait_ms: i32, refusal: Refusal) -> Finish {
    task.sleep_until(task.now().mono_us_after_ms(u64::try_from(max_wait_ms).unwrap_or(0).min(BACKOFF_MS))).await;
    Box::new(|cx| refuse(cx, refusal))
}
