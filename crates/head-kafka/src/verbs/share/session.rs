// SPDX-License-Identifier: Apache-2.0
//! The steps that ShareFetch and ShareAcknowledge have in common: the session, the group's configs, acknowledgements.
//!
//! Owns: the kernel's resolution for each verdict. Must not know: polls, or the form of a response.
//!
//! Invariant: each partition's acknowledgements travel in one whole `Resolve`, so all of them count or none.
//! [`errors::receipts`] names the one exception.

use crate::config::group::DEAD_LETTER_TOPIC;
use crate::coordinator::messages::{Answer, Ask, NamedGroup};
use crate::coordinator::share::Rules;
use crate::errors;
use crate::fetch_session::next_epoch;
use crate::map::{self, PartitionRef, Refusal};
use crate::share_session::{AcknowledgeType, Acknowledged, PartitionKey, ShareSession};
use crate::verbs::asks;
use crate::verbs::context::Cx;
use crate::wire::messages::leader_hint::LeaderIdAndEpoch;
use crate::wire::messages::share_acknowledge::{AcknowledgeTopic, AcknowledgementBatch};
use crate::wire::{ErrorCode, Text, Uuid};
use bytes::Bytes;
use contract::tasks::{Asked, Task};
use kernel::api::command::{AlterTopic, TopicSettings};
use kernel::api::error::AlterError;
use kernel::api::lease::{DeadLetters, HeaderValue, Resolution, Resolve};
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::{Catalog, Command, Ctx, Reply};
use model::TopicId;
use model::partitioner::stable_hash;
use model::planted::{Bug, planted};
use std::collections::BTreeMap;

/// The request epochs that open and close a session.
pub const INITIAL_EPOCH: i32 = 0;
pub const FINAL_EPOCH: i32 = -1;
pub const NO_LEADER: LeaderIdAndEpoch = LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1 };
/// The longest member id, as in Apache Kafka: a UUID with dashes.
const MEMBER_ID_BYTES_MAX: usize = 36;
/// A session asks for its group's configs this often.
const RULES_AGE_MAX_MS: u64 = 1_000;
/// A session that has configs waits this long for newer ones, so that an absent coordinator stops no consumer.
const RULES_WAIT_MS: u64 = 100;
/// A request fails after this many conflicts over the sources of its dead-letter topic, or after this wait for one.
const SOURCES_ATTEMPTS_MAX: usize = 4;
const SOURCES_WAIT_MS: u64 = 5_000;

/// The result of each partition's acknowledgements.
pub type Results = BTreeMap<PartitionKey, Result<(), Refusal>>;

pub fn is_member_id(id: &Text) -> bool {
    (1..=MEMBER_ID_BYTES_MAX).contains(&id.as_str().len())
}

/// Checks a request's ids, and the right to read the group.
pub fn identify(cx: &Cx<'_>, group: Option<Text>, member: Option<Text>) -> Result<(Text, Text), Refusal> {
    let group = group.ok_or_else(|| Refusal::new(ErrorCode::InvalidRequest, "Invalid group id in the request."))?;
    if !cx.who.may_group(group.as_str(), Action::Read) {
        return Err(Refusal::new(ErrorCode::GroupAuthorizationFailed, ""));
    }
    let member = member.filter(is_member_id);
    Ok((group, member.ok_or_else(|| Refusal::new(ErrorCode::InvalidRequest, "Invalid member id in the request."))?))
}

/// Takes the connection's session for a request that continues or closes the session.
pub fn resume(cx: &mut Cx<'_>, (group, member): &(Text, Text), epoch: i32) -> Result<Box<ShareSession>, Refusal> {
    let Some(mut session) = cx.share.take_if(|held| (&held.group, &held.member) == (group, member)) else {
        return Err(Refusal::new(ErrorCode::ShareSessionNotFound, ""));
    };
    if epoch != FINAL_EPOCH && epoch != session.epoch {
        *cx.share = Some(session);
        return Err(Refusal::new(ErrorCode::InvalidShareSessionEpoch, ""));
    }
    session.epoch = next_epoch(session.epoch);
    session.forget_expired(cx.now.mono_us);
    Ok(session)
}

/// Returns the group's configs, which are at most a second old while the coordinator answers.
///
/// # Errors
/// SHARE_SESSION_NOT_FOUND: the share group does not exist, or a new session cannot reach the coordinator.
pub async fn rules(task: &Task, session: &mut ShareSession) -> Result<Rules, Refusal> {
    let now = task.now();
    let ask = || Ask::ShareRules(NamedGroup { group: session.group.clone() });
    let answer = match &session.rules {
        Some((rules, asked_us)) if now.mono_us < asked_us + RULES_AGE_MAX_MS * 1_000 => return Ok(rules.clone()),
        Some(_) => task.until(now.mono_us_after_ms(RULES_WAIT_MS), asks::coordinate(task, ask())).await,
        None => Some(asks::coordinate(task, ask()).await),
    };
    let refused = |message: &str| Err(Refusal::new(ErrorCode::ShareSessionNotFound, message));
    let rules = match (answer, session.rules.take()) {
        (Some(Ok(Answer::ShareRules(rules))), _) if rules.exists => rules,
        (Some(Ok(_)), _) => return refused("The share group does not exist. Join the group first."),
        (_, Some((rules, _))) => rules,
        (_, None) => return refused("The group's coordinator is not available."),
    };
    session.rules = Some((rules.clone(), now.mono_us));
    Ok(rules)
}

/// The time until the session must ask for its group's configs again.
pub fn rules_left_ms(task: &Task, session: &ShareSession) -> u64 {
    let age_us = session.rules.as_ref().map_or(0, |(_, asked_us)| task.now().mono_us.saturating_sub(*asked_us));
    RULES_AGE_MAX_MS.saturating_sub(age_us / 1_000)
}

/// Waits until no session and no waiting poll of these groups still has the configs from before this call.
///
/// The client that has changed a config would otherwise write records that a consumer gets under the old value, such
/// as an aborted record after a change to `read_committed`. A group that is no share group costs no wait.
pub async fn await_old_rules(task: &Task, groups: Vec<Text>) {
    let due_us = task.now().mono_us_after_ms(RULES_AGE_MAX_MS + RULES_WAIT_MS);
    // Unchecked: the caller may change these groups, and learns nothing of the answers.
    let broker = task.as_system();
    let lookups = groups.into_iter().map(|group| Ask::ShareRules(NamedGroup { group }));
    // This function keeps no answer, and must not skip a group.
    let mut requests = asks::GroupRequests::new(&broker, lookups, usize::MAX);
    while let Some((_, reply)) = requests.next_reply().await {
        if !matches!(reply, asks::GroupReply::Answer(Answer::ShareRules(rules)) if !rules.exists) {
            return task.sleep_until(due_us).await;
        }
    }
}

/// The outcome of the records that a group gives up.
pub enum GivenUp {
    Dropped,
    Sent(DeadLetters),
    /// The dead-letter topic is missing, is compacted or is read by the group, so the records stay with the group.
    Kept,
}

impl GivenUp {
    /// Names a dead-letter topic only once that topic stores every topic of the session and of the request among its
    /// sources. Otherwise a user who is denied one of those topics could read its records as dead letters.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND: the home shard cannot store the sources now, and the client should try again.
    pub async fn of(
        task: &Task,
        session: &ShareSession,
        rules: &Rules,
        acknowledged: &[AcknowledgeTopic],
    ) -> Result<GivenUp, Refusal> {
        for _ in 0..SOURCES_ATTEMPTS_MAX {
            let catalog = task.catalog();
            let given_up = GivenUp::configured(&catalog, &task.ctx, session, rules);
            let GivenUp::Sent(_) = given_up else { return Ok(given_up) };
            let Ok(dead) = map::any_topic_named(&catalog, &task.ctx, rules.dead_letter_topic.as_str()) else { break };
            let Some(settings) = with_new_sources(task, dead, session, acknowledged) else { return Ok(given_up) };
            let alter = Command::AlterTopic(AlterTopic { settings, ..map::unaltered(dead) });
            // Unchecked: setting the group's config has needed the right to add sources to the topic.
            let asked = task.as_system().ask(catalog.home_shard(task.ctx.namespace), alter);
            match task.until(task.now().mono_us_after_ms(SOURCES_WAIT_MS), asked).await {
                Some(Reply::Altered(Ok(_))) => return Ok(given_up),
                Some(Reply::Altered(Err(AlterError::Changed | AlterError::NotFound))) => {}
                // These refusals last, and consumers must go on draining a full disk.
                Some(Reply::Altered(Err(AlterError::StorageFull | AlterError::Full(_) | AlterError::Setting(_)))) => {
                    let outcome = "the group keeps its failed records: their topic cannot store a further source";
                    task.ctx.refused(format_args!("group {}", session.group), DEAD_LETTER_TOPIC, outcome);
                    return Ok(GivenUp::Kept);
                }
                _ => break,
            }
        }
        Err(Refusal::new(ErrorCode::ShareSessionNotFound, "The group's dead-letter topic is not available."))
    }

    fn configured(catalog: &Catalog, who: &Ctx, session: &ShareSession, rules: &Rules) -> GivenUp {
        let group = &session.group;
        if rules.dead_letter_topic.is_empty() {
            return GivenUp::Dropped;
        }
        // Setting the config has needed the right to write to the topic.
        let topic = map::any_topic_named(catalog, who, rules.dead_letter_topic.as_str());
        // A group that read its own dead letters would multiply a poison record for ever.
        let is_read = |id: Uuid| session.partitions.range((id, i32::MIN)..=(id, i32::MAX)).next().is_some();
        let topic = topic.ok().filter(|topic| topic.settings.compaction.is_none() && !is_read(topic.id.0));
        let name = Bytes::copy_from_slice(group.as_str().as_bytes());
        // One partition keeps a group's dead letters in order.
        let hash = stable_hash(&name) as usize;
        let Some(place) = topic.and_then(|topic| topic.partitions.get(hash.checked_rem(topic.partitions.len())?))
        else {
            let outcome = "the group keeps its failed records: their topic is missing, compacted or read by the group";
            who.refused(format_args!("group {group}"), DEAD_LETTER_TOPIC, outcome);
            return GivenUp::Kept;
        };
        let headers = [
            ("__dlq.errors.topic", HeaderValue::Source),
            ("__dlq.errors.partition", HeaderValue::Index),
            ("__dlq.errors.offset", HeaderValue::Offset),
            ("__dlq.errors.group", HeaderValue::Fixed(name)),
            ("__dlq.errors.delivery.count", HeaderValue::Deliveries),
        ];
        let headers = headers.into_iter().map(|(name, value)| (name.into(), value)).collect();
        GivenUp::Sent(DeadLetters { headers, ..DeadLetters::to_partition(place.shard, place.partition) })
    }
}

/// The settings of the dead-letter topic with all sources of a request. `None` if the topic has those sources already.
fn with_new_sources(
    task: &Task,
    dead: &Topic,
    session: &ShareSession,
    acknowledged: &[AcknowledgeTopic],
) -> Option<TopicSettings> {
    let catalog = task.catalog();
    let ids = session.partitions.keys().map(|(id, _)| *id).chain(acknowledged.iter().map(|topic| topic.topic_id));
    let sources = ids.filter_map(|id| catalog.by_id(&task.ctx, TopicId(id))).map(|topic| &*topic.name);
    let is_new = |name: &&str| *name != &*dead.name && dead.settings.sources().all(|known| known != *name);
    let mut new = sources.filter(is_new).filter(|name| task.ctx.allows_topic(name, Action::Read)).peekable();
    new.peek()?;
    Some(dead.settings.with_sources(new)).filter(|settings| *settings != dead.settings)
}

/// Looks up a partition for reading.
pub fn place(catalog: &Catalog, who: &Ctx, (topic, index): PartitionKey) -> Result<PartitionRef, ErrorCode> {
    map::place(catalog, map::topic_with_id(catalog, who, topic, Action::Read)?, index)
}

/// A request's acknowledgements on their way to the shards.
pub struct Acknowledging {
    results: Results,
    asked: Vec<(PartitionKey, Vec<Acknowledged>, Asked)>,
    lock_ms: u64,
}

impl Acknowledging {
    /// Sends the acknowledgements of every partition that has some. `is_renew` is the request's flag.
    pub fn send(
        task: &Task,
        session: &ShareSession,
        rules: &Rules,
        given_up: &GivenUp,
        topics: Vec<AcknowledgeTopic>,
        is_renew: bool,
    ) -> Acknowledging {
        let mut by_partition = BTreeMap::<PartitionKey, Vec<AcknowledgementBatch>>::new();
        for AcknowledgeTopic { topic_id, partitions } in topics {
            for partition in partitions.into_iter().filter(|partition| !partition.acknowledgement_batches.is_empty()) {
                by_partition
                    .entry((topic_id, partition.partition_index))
                    .or_default()
                    .extend(partition.acknowledgement_batches);
            }
        }
        let catalog = task.catalog();
        let mut results = Results::new();
        let mut asked = Vec::new();
        for (key, batches) in by_partition {
            let place = place(&catalog, &task.ctx, key).map_err(|code| Refusal::new(code, ""));
            match place.and_then(|place| Ok((place, session.find(key, &batches, is_renew)?))) {
                Ok((_, found)) if !rules.may_renew && found.iter().any(|one| one.verdict == AcknowledgeType::Renew) => {
                    let message = "Renewing acquisition locks is not enabled for the group.";
                    results.insert(key, Err(Refusal::new(ErrorCode::InvalidRecordState, message)));
                }
                Ok((place, found)) => {
                    let run = |one: &Acknowledged| (resolution(one, rules, given_up), one.receipts(place.partition));
                    let runs = found.iter().map(run).collect();
                    let resolve = Resolve { group: session.ledger.clone(), runs, is_whole: true };
                    asked.push((key, found, task.ask(place.shard, Command::Resolve(Box::new(resolve)))));
                }
                Err(refusal) => drop(results.insert(key, Err(refusal))),
            }
        }
        Acknowledging { results, asked, lock_ms: rules.lock_ms() }
    }

    /// Waits until the acknowledgements are durable, and remembers them in the session.
    pub async fn finish(mut self, task: &Task, session: &mut ShareSession) -> Results {
        for (key, found, asked) in self.asked {
            let result = match asked.await {
                Reply::Resolved(Ok(all)) => errors::receipts(&all),
                Reply::Resolved(Err(error)) => Err(errors::acknowledge(&error)),
                _ => Err(Refusal::new(ErrorCode::UnknownServerError, "")),
            };
            if result.is_ok() {
                session.apply(key, &found, task.now().mono_us_after_ms(self.lock_ms));
            }
            self.results.insert(key, result);
        }
        self.results
    }
}

fn resolution(acknowledged: &Acknowledged, rules: &Rules, given_up: &GivenUp) -> Resolution {
    let release = |delay_ms| Resolution::Release { delay_ms, counts: true };
    let is_exhausted = acknowledged.range.deliveries >= rules.deliveries_max();
    match (acknowledged.verdict, given_up) {
        (AcknowledgeType::Accept, _) => Resolution::Ack,
        (AcknowledgeType::Renew, _) => Resolution::Extend { lease_ms: rules.lock_ms() },
        (AcknowledgeType::Release, _) if planted(Bug::ShareReleaseAccepts) => Resolution::Ack,
        (AcknowledgeType::Release, _) if !is_exhausted => release(rules.retry_delay_ms()),
        // The pause keeps a consumer from spinning on a record that cannot leave.
        (AcknowledgeType::Release | AcknowledgeType::Reject, GivenUp::Kept) => release(rules.lock_ms()),
        (AcknowledgeType::Release, _) if acknowledged.range.deliveries > rules.deliveries_max() => {
            release(rules.lock_ms())
        }
        // The next poll gives the record up.
        (AcknowledgeType::Release, _) => release(0),
        (AcknowledgeType::Reject, GivenUp::Sent(to)) => Resolution::Reject(Some(to.clone())),
        (AcknowledgeType::Reject, GivenUp::Dropped) => Resolution::Reject(None),
    }
}

/// Releases every record that the session holds. A record whose release fails returns when its lock runs out.
pub async fn close(task: &Task, mut session: Box<ShareSession>) {
    let mut asked = Vec::new();
    for (shard, receipts) in session.take_all() {
        let release =
            Resolve::each(session.ledger.clone(), receipts, Resolution::Release { delay_ms: 0, counts: true });
        asked.push(task.ask(shard, Command::Resolve(Box::new(release))));
    }
    for release in asked {
        release.await;
    }
}

/// The code and the message of a result on the wire.
pub fn spelled(result: Result<(), Refusal>) -> (i16, Option<Text>) {
    match result {
        Ok(()) => (0, None),
        Err(Refusal { code, message, .. }) => (code.number(), (!message.is_empty()).then(|| message.into())),
    }
}

/// Groups partitions, which are sorted by their keys, by topic.
pub fn by_topic<P>(partitions: impl IntoIterator<Item = (PartitionKey, P)>) -> Vec<(Uuid, Vec<P>)> {
    let mut topics: Vec<(Uuid, Vec<P>)> = Vec::new();
    for ((topic, _), partition) in partitions {
        match topics.last_mut().filter(|(last, _)| *last == topic) {
            Some((_, partitions)) => partitions.push(partition),
            None => topics.push((topic, vec![partition])),
        }
    }
    topics
}
