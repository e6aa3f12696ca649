// SPDX-License-Identifier: Apache-2.0
//! Half messages: stored, but invisible until their producer commits.
//!
//! ```text
//! Prepare -> pair -+- commit ----------> publish to the topic        -+-> remove the key-value pair
//!                  +- too many checks -> publish to UNDECIDED        -+
//!                  +- rollback ---------------------------------------+
//! ```
//! Invariant: a publish and the removal of its pair share one frame, so a crash neither loses nor doubles a message.
//!
//! The kernel refuses both publishes while a rule denies the producer, and the message is then removed.
//!
//! A check counts only if a producer was there to ask. The counts are volatile, so a restart grants more checks.

use super::members::Role;
use super::pairs::{Key, Kind};
use super::verbs::{self, Half, Verb};
use super::{Caller, Registry, allowed};
use crate::clients::Push;
use crate::delays::Delay;
use crate::errors::Error;
use crate::message::Message;
use crate::tunables::Tunable;
use crate::{properties, send, topics};
use bytes::Bytes;
use kernel::api::coordinator::{InlineCommand, InlineResult, KvPair};
use kernel::api::queue::{Promise, Route};
use kernel::auth::{Action, Principal, Sender};
use kernel::limits::capacity::Bound;
use kernel::telemetry::drops::{DropReason, Dropped};
use kernel::{Command, Ctx, Reply};
use model::planted::{Bug, planted};
use model::{ConnectionId, NamespaceId, Now, RequestId, TopicId, base64};
use std::collections::{BTreeMap, BTreeSet};

/// An older half message is given up even if no producer was ever asked. Apache keeps its log this long.
const AGE_MS_MAX: u64 = 72 * 3_600_000;
/// One decision stops checking at this size, and the next decision continues.
const ROUND_BYTES_MAX: usize = 1024 * 1024;
/// The entries of one half message in the three indexes, with typical names.
pub(super) const INDEX_BYTES: usize = 640;

/// Indexes of the key-value pairs.
#[derive(Default)]
pub(super) struct Halves {
    /// A number is unique only within its namespace, whose half messages may come from another site.
    by_number: BTreeMap<(NamespaceId, u64), Entry>,
    by_id: BTreeSet<(NamespaceId, String, u64)>,
    /// The wall-clock time of the next check, with the namespace and the number.
    checks: BTreeSet<(u64, NamespaceId, u64)>,
    /// The namespaces whose home is another site. Their half messages get no checks.
    suspended: BTreeSet<NamespaceId>,
    /// The namespace of each publish of this decision.
    publishing: Vec<NamespaceId>,
    last_number: u64,
    stored_bytes: usize,
    /// The request that waits for the result of this decision's publish.
    committer: Option<(ConnectionId, RequestId)>,
    /// That publish is delayed, so a refusal concerns the message itself and not a bound queue.
    is_delaying: bool,
    /// The half messages that this decision has removed without storing them in their topics.
    pub drops: Vec<Dropped>,
}

#[derive(Clone)]
struct Entry {
    namespace: NamespaceId,
    half: Half,
    bytes: usize,
    check_ms: u64,
    check_count: u64,
}

impl Halves {
    pub fn next_check_ms(&self) -> Option<u64> {
        self.checks.first().map(|(due_ms, ..)| *due_ms)
    }

    pub fn index_bytes(&self) -> usize {
        self.by_number.len() * INDEX_BYTES
    }

    pub fn keys_of_topic(&self, topic: TopicId) -> impl Iterator<Item = Bytes> {
        let entries = self.by_number.iter().filter(move |(_, entry)| entry.half.topic_id == topic.0);
        entries.map(|((namespace, number), _)| key(*namespace, *number).into_bytes())
    }

    pub fn set_suspended(&mut self, namespace: NamespaceId, is_suspended: bool) {
        if is_suspended {
            self.suspended.insert(namespace);
            return self.checks.retain(|(_, of, _)| *of != namespace);
        }
        self.suspended.remove(&namespace);
        let entries = self.by_number.range((namespace, 0)..=(namespace, u64::MAX));
        self.checks.extend(entries.map(|((_, number), entry)| (entry.check_ms, namespace, *number)));
    }

    fn with_id(&self, namespace: NamespaceId, id: &str) -> impl Iterator<Item = (u64, &Half)> + use<'_> {
        let numbers = self.by_id.range((namespace, id.to_owned(), 0)..=(namespace, id.to_owned(), u64::MAX));
        numbers.filter_map(|(namespace, _, number)| Some((*number, &self.by_number.get(&(*namespace, *number))?.half)))
    }

    fn insert(&mut self, number: u64, entry: Entry) {
        self.by_id.insert((entry.namespace, entry.half.id.clone(), number));
        if !self.suspended.contains(&entry.namespace) {
            self.checks.insert((entry.check_ms, entry.namespace, number));
        }
        self.stored_bytes += entry.bytes;
        self.last_number = self.last_number.max(number);
        self.by_number.insert((entry.namespace, number), entry);
    }

    fn take(&mut self, namespace: NamespaceId, number: u64) -> Option<Entry> {
        let entry = self.by_number.remove(&(namespace, number))?;
        self.by_id.remove(&(entry.namespace, entry.half.id.clone(), number));
        self.checks.remove(&(entry.check_ms, namespace, number));
        self.stored_bytes -= entry.bytes;
        Some(entry)
    }
}

impl Registry {
    pub(super) fn index_half(&mut self, pair: &KvPair) {
        let Some((namespace, number)) = read_key(&pair.key) else { return };
        self.halves.take(namespace, number);
        let Some((half, batch)) = pair.value.as_ref().and_then(verbs::open::<Half>) else { return };
        let age_ms = half.immunity_ms.unwrap_or_else(|| self.tuned(namespace, Tunable::TransactionTimeoutMs));
        let check_ms = half.stored_ms.saturating_add(age_ms.min(AGE_MS_MAX));
        let bytes = INDEX_BYTES + batch.len();
        self.halves.insert(number, Entry { namespace, half, bytes, check_ms, check_count: 0 });
    }

    pub(super) fn prepare(&mut self, by: Caller<'_>, half: &Half, batch: &[u8]) -> Result<u64, Error> {
        allowed(by.ctx.may_topic(&half.topic, Action::Write))?;
        let namespace = by.ctx.namespace;
        if self.tuned(namespace, Tunable::RejectTransactions) != 0 {
            by.ctx.refused(
                format_args!("topic {}", half.topic),
                "rocketmq.reject_transactions",
                "refused a half message",
            );
            return Err(Error::Denied("the broker forbids sending transaction messages".to_owned()));
        }
        // A producer repeats a send after a timeout. A second half message would be committed by the next check.
        let earlier = self.halves.with_id(namespace, &half.id).next().filter(|(_, old)| old.topic_id == half.topic_id);
        if let Some((number, _)) = earlier
            && self.half_message(namespace, number).zip(Message::from_batch(batch)).is_some_and(is_repeat)
        {
            return Ok(number);
        }
        let bytes_max = self.declared.half_bytes_max;
        let used_bytes = self.halves.stored_bytes as u64;
        let capacity =
            self.capacity.for_messages().within(Bound { setting: "rocketmq.half_bytes_max", bytes_max, used_bytes });
        capacity.check_stored(format_args!("topic {}", half.topic))?;
        capacity.check(format_args!("topic {}", half.topic), (INDEX_BYTES + batch.len()) as u64)?;
        // The clock keeps a restarted broker from reusing the number of a decided message.
        let number = (self.halves.last_number + 1).max(by.now.wall_ms << 10);
        self.reserve(INDEX_BYTES)?;
        self.put(key(namespace, number), half, batch).map(|()| number)
    }

    pub(super) fn decide(&mut self, by: Caller<'_>, id: &str, number: Option<u64>, commits: bool) -> Result<(), Error> {
        let namespace = by.ctx.namespace;
        let named = || self.halves.with_id(namespace, id).filter(|(own, _)| number.is_none_or(|number| number == *own));
        named().next().ok_or(Error::NoMessage)?;
        // Ids are predictable, so an unauthenticated client's half message with the same id must not hide
        // the caller's message.
        let found = named().find(|(_, half)| by.ctx.may_topic(&half.topic, Action::Write));
        let (number, half) = found.ok_or_else(Error::denied)?;
        if !commits && !planted(Bug::RollbackCommits) {
            self.remove(key(namespace, number).into_bytes());
            self.out.replies.push((by.ctx.connection, by.request_id, verbs::answer(&(), &[])));
            return Ok(());
        }
        let mut message = self.half_message(namespace, number).ok_or_else(Error::unexpected)?;
        let delay = Delay::of(&message.properties, &self.declared, by.now.wall_ms)?;
        let route = send::delayed_route(&half.topic, half.queue, &mut message, delay, by.now.wall_ms);
        // A retried send leaves two half messages, and the producer's checker commits the other one too.
        let command = Command::Route(Box::new(Route { sender: sender_of(half), may_be_retry: true, ..route }));
        self.publish_half(by.ctx.clone(), number, command);
        self.halves.committer = Some((by.ctx.connection, by.request_id));
        self.halves.is_delaying = delay.is_some();
        Ok(())
    }

    /// The publish that a half message will cause. A check can then refuse the send, and the commit after a change.
    pub(super) fn intended_route(&self, now: Now, ctx: &Ctx, verb: &Verb, batch: &[u8]) -> Option<Route> {
        let (half, message) = match verb {
            Verb::Prepare(half) => (half, Message::from_batch(batch)?),
            Verb::Decide { id, number, commits: true } => {
                let is_meant = |(own, half): &(u64, &Half)| {
                    number.is_none_or(|number| number == *own) && ctx.allows_topic(&half.topic, Action::Write)
                };
                let (number, half) = self.halves.with_id(ctx.namespace, id).find(is_meant)?;
                (half, self.half_message(ctx.namespace, number)?)
            }
            _ => return None,
        };
        // A decision is one-way, and its message is stored already.
        let promise = if matches!(verb, Verb::Prepare(_)) { Promise::Answer } else { Promise::Storage };
        Some(Route { promise, ..send::route(&half.topic, half.queue, &message, now.wall_ms) })
    }

    pub(super) fn take_published(&mut self, results: Vec<InlineResult>) {
        for (namespace, result) in std::mem::take(&mut self.halves.publishing).into_iter().zip(results) {
            self.published(namespace, result);
        }
    }

    /// A half message survives a publish that may succeed later, and the next check repeats the decision.
    fn published(
        &mut self,
        namespace: NamespaceId,
        InlineResult { request_id: RequestId(number), reply, .. }: InlineResult,
    ) {
        let is_delayed = std::mem::take(&mut self.halves.is_delaying);
        let outcome = match reply {
            Reply::Routed(Ok(routed)) if is_delayed && routed.refused > 0 => Err(Error::Busy),
            Reply::Routed(routed) => routed.map(drop).map_err(Error::from),
            _ => Err(Error::unexpected()),
        };
        if let (Ok(()) | Err(Error::NoTopic(_) | Error::Denied(_)), Some(entry)) =
            (&outcome, self.halves.by_number.get(&(namespace, number)))
            && !planted(Bug::CommittedHalfKept)
        {
            let topic = entry.half.topic.as_str().into();
            match (&self.halves.committer, &outcome) {
                // The kernel has counted a denied message.
                (Some(_), Ok(())) | (_, Err(Error::Denied(_))) => {}
                (Some(_), Err(_)) => self.halves.drops.push(Dropped { namespace, topic, reason: DropReason::Deleted }),
                (None, _) => self.halves.drops.push(Dropped { namespace, topic, reason: DropReason::Undecided }),
            }
            self.remove(key(namespace, number).into_bytes());
        }
        if let Some((connection, request_id)) = self.halves.committer.take() {
            self.out.replies.push((connection, request_id, verbs::seal(&outcome, &[])));
        }
    }

    pub(super) fn check_halves(&mut self, now: Now) {
        let mut round_bytes = 0;
        while round_bytes < ROUND_BYTES_MAX
            && let Some(&(_, namespace, number)) =
                self.halves.checks.first().filter(|(due_ms, ..)| *due_ms <= now.wall_ms)
            && let Some(mut entry) = self.halves.take(namespace, number)
        {
            let is_over = entry.check_count >= self.tuned(entry.namespace, Tunable::TransactionChecksMax)
                || (!self.is_expiry_held && now.wall_ms.saturating_sub(entry.half.stored_ms) > AGE_MS_MAX);
            if is_over {
                self.give_up(now, number, &entry);
            } else if !planted(Bug::HalfNeverChecked) && self.ask_producer(number, &entry).is_some() {
                entry.check_count += 1;
            }
            entry.check_ms = now.wall_ms + self.tuned(entry.namespace, Tunable::TransactionCheckMs);
            round_bytes += entry.bytes;
            self.halves.insert(number, entry);
        }
    }

    /// The group's producers take turns. `None` means that no producer got the request.
    fn ask_producer(&mut self, number: u64, entry: &Entry) -> Option<()> {
        let Half { topic, queue, id, producer_group, stored_ms, .. } = entry.half.clone();
        // Anybody can name a producer group, but only the topic's writers may see the message.
        let members = self.members.named(entry.namespace, Role::Producer, &producer_group);
        let writers: Vec<_> = members
            .filter(|(_, member)| self.renewed(&member.ctx).is_some_and(|ctx| ctx.allows_topic(&topic, Action::Write)))
            .collect();
        let turn = (stored_ms + entry.check_count).checked_rem(writers.len() as u64)?;
        let to = writers[turn as usize].0.clone();
        let mut message = self.half_message(entry.namespace, number)?;
        message.properties.set(properties::TRANSACTION_CHECK_TIMES, &(entry.check_count + 1).to_string());
        let push = Push::Check { topic, queue, id, number, stored_ms };
        self.push(&to, &push, message.to_batch(stored_ms).bytes()).ok()
    }

    fn give_up(&mut self, now: Now, number: u64, entry: &Entry) {
        let Some(message) = self.half_message(entry.namespace, number) else { return };
        // Unchecked: the broker owns this topic, and the route's sender brings the producer's denials.
        let ctx = Ctx { principal: Principal::System, namespace: entry.namespace, connection: ConnectionId::default() };
        let command = Command::Route(Box::new(undecided_route(&entry.half, message, now.wall_ms)));
        self.publish_half(ctx, number, command);
    }

    fn publish_half(&mut self, ctx: Ctx, number: u64, command: Command) {
        // The shard may have rejected an earlier decision with its inline commands.
        self.halves.publishing.truncate(self.out.inline_commands.len());
        self.halves.publishing.push(ctx.namespace);
        self.out.inline_commands.push(InlineCommand { ctx, request_id: RequestId(number), command });
        self.out.moves_messages = true;
    }

    fn half_message(&self, namespace: NamespaceId, number: u64) -> Option<Message> {
        let (_, batch) = verbs::open::<Half>(self.pairs.raw(&key(namespace, number).into_bytes())?)?;
        Message::from_batch(&batch)
    }
}

/// A former home's half message counts as undecided, because its producer may have rolled back at the new home.
pub(super) fn route_of_orphan(value: &Bytes, now_ms: u64) -> Option<Route> {
    let (half, batch) = verbs::open::<Half>(value)?;
    Some(undecided_route(&half, Message::from_batch(&batch)?, now_ms))
}

fn undecided_route(half: &Half, mut message: Message, now_ms: u64) -> Route {
    message.properties.set(properties::REAL_TOPIC, &half.topic);
    message.properties.set(properties::REAL_QUEUE_ID, &half.queue.to_string());
    let mut sender = sender_of(half);
    if let Some(sender) = &mut sender {
        sender.original.get_or_insert_with(|| half.topic.as_str().into());
    }
    Route { sender, ..send::route(topics::UNDECIDED, 0, &message, now_ms) }
}

/// A reused message object keeps its id. Other properties do not count, because tracers change them with each attempt.
fn is_repeat((old, new): (Message, Message)) -> bool {
    let is_same = |name| old.properties.get(name) == new.properties.get(name);
    old.body == new.body && is_same(properties::TAGS) && is_same(properties::KEYS)
}

fn sender_of(half: &Half) -> Option<Box<Sender>> {
    Sender::decode(&base64::read(half.sender.as_deref()?)?).map(Box::new)
}

fn key(namespace: NamespaceId, number: u64) -> Key {
    Key::new(Kind::Half, namespace).bytes(&number.to_be_bytes())
}

fn read_key(key: &[u8]) -> Option<(NamespaceId, u64)> {
    let (namespace, number) = key.strip_prefix(&[Kind::Half as u8])?.split_first_chunk()?;
    Some((NamespaceId(u64::from_be_bytes(*namespace)), u64::from_be_bytes(number.try_into().ok()?)))
}
