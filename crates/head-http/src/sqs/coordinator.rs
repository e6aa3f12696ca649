// SPDX-License-Identifier: Apache-2.0
//! Numbers the messages of FIFO queues, and keeps a repeated message out for five minutes.
//!
//! ```text
//! key:    1 | namespace u64 | the first sequence number u64      big-endian; a mirror gets these pairs
//!         0 | the first sequence number u64                      before format 5; these pairs stay at their site
//! value:  expiry ms u64 | for each message { fingerprint, 16 bytes | message id, 16 bytes }
//! ```
//! One key-value pair holds the messages of one request, which have consecutive numbers.
//!
//! Invariants:
//! - One frame holds the messages and their pair, and a refused message gets no pair.
//! - Sequence numbers ascend. A number starts from the clock, so the pairs of five minutes suffice to continue.
//!
//! Bound: the sender pays for a pair. Without room the send is refused, and no pair is dropped early.
//! Notes expire by themselves, so deleting a queue, a user or a namespace needs no purge.

use super::record::{Envelope, Outgoing};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, InlineCommand, InlineResult, Intent, KvPair, LogCapacity, Mirroring,
    Properties, ShardChange, StateStore,
};
use kernel::api::error::Full;
use kernel::api::live_state::HandoverState;
use kernel::api::queue::{QueueError, Routed};
use kernel::auth::{Action, CopyOf, Resource};
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, Now, PartitionId, RequestId};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

pub const WHICH: u8 = CoordinatorNumber::Sqs as u8;
const WINDOW_MS: u64 = 5 * 60 * 1000;
/// Each millisecond has a million sequence numbers, and 64 bits last until the year 2527.
const SEQUENCE_SHIFT: u32 = 20;
const LOCAL: u8 = 0;
const MIRRORED: u8 = 1;
const EXPIRY_BYTES: usize = 8;
const ROW_BYTES: usize = 32;
/// A key-value pair's entry in a map and its allocation, and the shard's entry for the pair's account.
const PAIR_BYTES: usize = 256;
/// A fingerprint and a number in a map whose nodes are half full.
const INDEX_BYTES: usize = 48;
/// One sweep deletes at most this many key-value pairs, which keeps the shard's turn short.
const SWEPT_MAX: usize = 2_048;
/// Sweeps wait this long, so that many key-value pairs share a frame.
const SWEEP_PAUSE_MS: u64 = 1_000;
/// The pause after a sweep that has reached [`SWEPT_MAX`].
const BUSY_PAUSE_MS: u64 = 10;
/// The pause while only mirrored pairs remain, which a sweep walks through in vain.
const MIRROR_PAUSE_MS: u64 = 60_000;

type Fingerprint = [u8; 16];

/// The numbers of two namespaces may overlap, because the namespaces may be at home at different sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    first: u64,
    /// `None` before format 5.
    namespace: Option<NamespaceId>,
}

/// Sends messages to one FIFO queue.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Request {
    /// Comes first, so that the check of the right decodes no message.
    pub envelope: Envelope,
    /// A queue that is created again has another id, and so knows no earlier message.
    pub queue_id: PartitionId,
    pub deduplicates_by_group: bool,
    pub messages: Vec<Outgoing>,
    /// The queue's time of creation, or 0 if unknown. Tells apart two queues of one name to which two sites have given
    /// the same id. `None` before format 5, whose requests end before this field.
    #[borsh(skip)]
    pub created_s: Option<u64>,
}

/// The identity of a stored message. A duplicate gets the identity of the first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Accepted {
    pub id: [u8; 16],
    pub sequence: u64,
}

/// The reason why a message was not stored.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum NotStored {
    /// The sender has no room for the key-value pair.
    NoMemory(Full),
    /// The queue has reached a length limit.
    QueueFull,
    Refused(QueueError),
}

/// One result for each message of a request. Empty for a malformed request.
pub type Answer = Vec<Result<Accepted, NotStored>>;

#[derive(Debug, Default)]
pub struct Deduplicator {
    /// The values of the key-value pairs, by their first sequence number.
    pairs: BTreeMap<Key, Box<[u8]>>,
    /// The latest sequence number of each fingerprint, under [`Key::indexed`].
    index: BTreeMap<Fingerprint, u64>,
    /// The generation of each queue that has been purged. The kernel stores these, and charges their memory.
    generations: BTreeMap<PartitionId, u64>,
    /// The id that each queue from another site has there. The kernel stores and charges these too.
    origins: BTreeMap<PartitionId, PartitionId>,
    /// The namespaces whose pairs another site deletes.
    suspended: BTreeSet<NamespaceId>,
    /// The latest expiry of a pair from before format 5.
    local_expiry_ms: u64,
    sequence_next: u64,
    bytes: u64,
    log_capacity: LogCapacity,
    sweep_due_us: u64,
    /// The request between its inline command and the inline command's result.
    acting: Option<(ConnectionId, RequestId, Plan)>,
}

/// The outcome of a request if the queue takes every new message.
#[derive(Debug)]
struct Plan {
    accepted: Vec<Accepted>,
    /// The sequence number of the first new message. Lower numbers belong to earlier requests.
    first: u64,
    namespace: Option<NamespaceId>,
    /// The positions of the new messages in the request, with their fingerprints.
    new: Vec<(usize, Fingerprint)>,
}

impl Request {
    pub fn encode(&self) -> Bytes {
        let mut input = borsh::to_vec(self).expect("a vector takes every write");
        input.extend(self.created_s.into_iter().flat_map(u64::to_le_bytes));
        input.into()
    }

    fn decode(mut input: &[u8]) -> Option<Request> {
        let request = Request::deserialize(&mut input).ok()?;
        let created_s = if input.is_empty() { None } else { Some(borsh::from_slice(input).ok()?) };
        Some(Request { created_s, ..request })
    }

    /// `queue` has hashed the queue's identity. The result also covers the queue's `generation`, so that a purged
    /// message keeps no later message out, as on AWS.
    fn fingerprint(&self, queue: &Sha256, generation: Option<&u64>, message: &Outgoing) -> Fingerprint {
        let group = message.group.as_deref().filter(|_| self.deduplicates_by_group);
        // Neither id contains a space.
        let hash = queue.clone().chain_update(group.unwrap_or_default()).chain_update(" ");
        let mut hash = hash.chain_update(message.deduplication_id.as_deref().unwrap_or_default());
        if let Some(generation) = generation {
            hash = hash.chain_update(" ").chain_update(generation.to_le_bytes());
        }
        let digest = hash.finalize();
        std::array::from_fn(|at| digest[at])
    }
}

impl Key {
    fn encode(self) -> Bytes {
        match self.namespace {
            Some(namespace) => [&[MIRRORED][..], &namespace.0.to_be_bytes(), &self.first.to_be_bytes()].concat().into(),
            None => [&[LOCAL][..], &self.first.to_be_bytes()].concat().into(),
        }
    }

    fn decode(key: &[u8]) -> Option<Key> {
        let (kind, numbers) = key.split_first()?;
        let (namespace, first) = match (*kind, numbers.as_chunks()) {
            (LOCAL, ([first], [])) => (None, first),
            (MIRRORED, ([namespace, first], [])) => (Some(NamespaceId(u64::from_be_bytes(*namespace))), first),
            _ => return None,
        };
        Some(Key { first: u64::from_be_bytes(*first), namespace })
    }

    /// A mirrored fingerprint cannot cover the namespace's id, which differs between sites. The index mixes it in.
    fn indexed(namespace: Option<NamespaceId>, fingerprint: Fingerprint) -> Fingerprint {
        (u128::from_le_bytes(fingerprint) ^ namespace.map_or(0, |namespace| namespace.0.into())).to_le_bytes()
    }
}

impl Plan {
    fn new_messages<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = (&'a Outgoing, u64)> {
        self.new.iter().zip(self.first..).map(|((at, _), sequence)| (&request.messages[*at], sequence))
    }

    /// The reply if the queue has taken the first `stored_count` new messages.
    fn answer(&self, stored_count: usize, why: &NotStored) -> Bytes {
        let result =
            |it: &Accepted| if it.sequence < self.first + stored_count as u64 { Ok(*it) } else { Err(why.clone()) };
        encode(&self.accepted.iter().map(result).collect())
    }
}

impl Deduplicator {
    fn earlier(&self, now: Now, namespace: Option<NamespaceId>, fingerprint: Fingerprint) -> Option<Accepted> {
        let sequence = *self.index.get(&Key::indexed(namespace, fingerprint))?;
        let mut before = self.pairs.range(..=Key { first: sequence, namespace });
        let (key, value) = before.rfind(|(key, _)| key.namespace == namespace)?;
        let (_, id) = rows(value).nth((sequence - key.first) as usize)?;
        (now.wall_ms < expiry_ms(value)).then_some(Accepted { id, sequence })
    }

    fn plan(&self, now: Now, ctx: &Ctx, request: &Request) -> Plan {
        let first = self.sequence_next.max(now.wall_ms << SEQUENCE_SHIFT).max(1);
        let namespace = request.created_s.map(|_| ctx.namespace);
        let generation = self.generations.get(&request.queue_id);
        let hash =
            |one: u64, id: &PartitionId| Sha256::new_with_prefix(one.to_le_bytes()).chain_update(id.0.to_le_bytes());
        let local = hash(ctx.namespace.0, &request.queue_id);
        let origin = self.origins.get(&request.queue_id).unwrap_or(&request.queue_id);
        let name = request.envelope.queue.as_bytes();
        let mirrored = request.created_s.map(|created_s| hash(created_s, origin).chain_update(name).chain_update([0]));
        let mut plan = Plan { accepted: Vec::new(), first, namespace, new: Vec::new() };
        for (at, message) in request.messages.iter().enumerate() {
            let fingerprint = request.fingerprint(mirrored.as_ref().unwrap_or(&local), generation, message);
            let twin = plan.new.iter().find(|(_, other)| *other == fingerprint).map(|(at, _)| plan.accepted[*at]);
            let mut known = twin.or_else(|| self.earlier(now, namespace, fingerprint));
            // The pairs from before format 5 count until they expire.
            if known.is_none() && namespace.is_some() && now.wall_ms < self.local_expiry_ms {
                known = self.earlier(now, None, request.fingerprint(&local, generation, message));
            }
            let accepted = known.unwrap_or_else(|| {
                plan.new.push((at, fingerprint));
                Accepted { id: message.id, sequence: first + plan.new.len() as u64 - 1 }
            });
            plan.accepted.push(accepted);
        }
        plan
    }
}

impl Coordinator for Deduplicator {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, ..Properties::default() }
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// A duplicate causes no inline command, and must not reach a caller who may not send.
    fn permits(&self, ctx: &Ctx, input: &Bytes) -> bool {
        let may_send =
            |it: Envelope| ctx.may(Resource::QueueByKey { namespace: ctx.namespace, name: &it.queue }, Action::Write);
        Envelope::deserialize(&mut &input[..]).is_ok_and(may_send)
    }

    fn intent(&self, now: Now, ctx: &Ctx, input: &Bytes) -> Option<Intent> {
        let request = Request::decode(input)?;
        let plan = Some(self.plan(now, ctx, &request)).filter(|plan| !plan.new.is_empty())?;
        Some(Intent { route: request.envelope.route(now.wall_ms, plan.new_messages(&request)), may_be_refused: true })
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        let Some(request) = Request::decode(input) else { return call.reply(encode(&Answer::new())) };
        let plan = self.plan(now, ctx, &request);
        if plan.new.is_empty() {
            return call.reply(encode(&plan.accepted.into_iter().map(Ok).collect()));
        }
        let object = format_args!("the deduplication ids of queue {}", request.envelope.queue);
        if let Err(full) = call.capacity.for_messages().check(object, memory_bytes(plan.new.len())) {
            return call.reply(plan.answer(0, &NotStored::NoMemory(full)));
        }
        let command = Command::Route(Box::new(request.envelope.route(now.wall_ms, plan.new_messages(&request))));
        self.acting = Some((ctx.connection, request_id, plan));
        Decision {
            inline_commands: vec![InlineCommand { ctx: ctx.clone(), request_id, command }],
            ..Decision::default()
        }
    }

    fn handle_inline_results(&mut self, now: Now, mut results: Vec<InlineResult>) -> Decision {
        let Some((connection, request_id, plan)) = self.acting.take() else { return Decision::default() };
        let (stored_count, why) = match results.pop().map(|result| result.reply) {
            Some(Reply::Routed(Ok(Routed { queues: 0, refused: 0 }))) => (0, NotStored::Refused(QueueError::NoQueue)),
            Some(Reply::Routed(Ok(routed))) => {
                (plan.new.len().saturating_sub(routed.refused as usize), NotStored::QueueFull)
            }
            Some(Reply::Routed(Err(error))) => (0, NotStored::Refused(error)),
            _ => (0, NotStored::Refused(QueueError::Unsupported)),
        };
        let mut decision = Decision {
            replies: vec![(connection, request_id, plan.answer(stored_count, &why))],
            ..Decision::default()
        };
        if stored_count > 0 {
            let mut value = (now.wall_ms + WINDOW_MS).to_le_bytes().to_vec();
            for (at, fingerprint) in &plan.new[..stored_count] {
                value.extend(fingerprint.iter().chain(&plan.accepted[*at].id));
            }
            let key = Key { first: plan.first, namespace: plan.namespace }.encode();
            decision.pairs.push(KvPair { key, value: Some(value.into()) });
        }
        decision
    }

    fn poll_timeout(&self) -> Option<u64> {
        (!self.pairs.is_empty() && self.log_capacity != LogCapacity::ForConsumers).then_some(self.sweep_due_us)
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        // A key-value pair from a clock that ran far ahead would otherwise keep all later pairs.
        let is_over = |value: &[u8]| !(now.wall_ms + 1..=now.wall_ms + 2 * WINDOW_MS).contains(&expiry_ms(value));
        let own = self.pairs.iter().filter(|(key, _)| key.namespace.is_none_or(|it| !self.suspended.contains(&it)));
        let over = own.clone().take_while(|(_, value)| is_over(value)).take(SWEPT_MAX);
        let pairs: Vec<KvPair> = over.map(|(key, _)| KvPair { key: key.encode(), value: None }).collect();
        let pause_ms = match own.map(|(_, value)| value).nth(pairs.len()) {
            Some(next) if is_over(next) => BUSY_PAUSE_MS,
            Some(next) => SWEEP_PAUSE_MS.max(expiry_ms(next) - now.wall_ms),
            None if self.pairs.len() > pairs.len() => MIRROR_PAUSE_MS,
            None => SWEEP_PAUSE_MS,
        };
        self.sweep_due_us = now.mono_us_after_ms(pause_ms);
        Decision { pairs, ..Decision::default() }
    }

    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        if is_suspended {
            self.suspended.insert(namespace);
        } else {
            self.suspended.remove(&namespace);
            self.sweep_due_us = 0;
        }
        Decision::default()
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::LogCapacity(capacity) => self.log_capacity = capacity,
            ShardChange::Purged { queue, generation: 0 } => drop(self.generations.remove(&queue)),
            ShardChange::Purged { queue, generation } => drop(self.generations.insert(queue, generation)),
            ShardChange::Received { queue, origin: None } => drop(self.origins.remove(&queue)),
            ShardChange::Received { queue, origin: Some(origin) } => drop(self.origins.insert(queue, origin)),
            _ => {}
        }
    }
}

impl StateStore for Deduplicator {
    fn which(&self) -> u8 {
        WHICH
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if key.first() == Some(&MIRRORED) { Mirroring::AFTER_KIND } else { Mirroring::Stays }
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn pair_bytes(&self, _key: &[u8], value: &[u8]) -> u64 {
        memory_bytes(value.len() / ROW_BYTES)
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        Key::decode(key).is_some()
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some(key) = Key::decode(&pair.key) else { return };
        if let Some(before) = self.pairs.remove(&key) {
            self.bytes -= self.pair_bytes(&pair.key, &before);
            for ((fingerprint, _), sequence) in rows(&before).zip(key.first..) {
                let fingerprint = Key::indexed(key.namespace, fingerprint);
                if self.index.get(&fingerprint) == Some(&sequence) {
                    self.index.remove(&fingerprint);
                }
            }
        }
        let Some(value) = &pair.value else { return };
        self.bytes += self.pair_bytes(&pair.key, value);
        for ((fingerprint, _), sequence) in rows(value).zip(key.first..) {
            let latest = self.index.entry(Key::indexed(key.namespace, fingerprint)).or_default();
            *latest = sequence.max(*latest);
            self.sequence_next = self.sequence_next.max(sequence + 1);
        }
        if key.namespace.is_none() {
            self.local_expiry_ms = self.local_expiry_ms.max(expiry_ms(value));
        }
        self.pairs.insert(key, value[..].into());
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in &self.pairs {
            emit(KvPair { key: key.encode(), value: Some(Bytes::copy_from_slice(value)) });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.get(&Key::decode(key)?).map(|value| Bytes::copy_from_slice(value))
    }
}

/// The memory of a key-value pair with this many messages.
fn memory_bytes(count: usize) -> u64 {
    (PAIR_BYTES + count * (ROW_BYTES + INDEX_BYTES)) as u64
}

fn expiry_ms(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The fingerprint and the id of each message in a key-value pair.
fn rows(value: &[u8]) -> impl Iterator<Item = (Fingerprint, [u8; 16])> {
    let (halves, _) = value.get(EXPIRY_BYTES..).unwrap_or_default().as_chunks::<16>();
    halves.as_chunks::<2>().0.iter().map(|[fingerprint, id]| (*fingerprint, *id))
}

fn encode(answer: &Answer) -> Bytes {
    borsh::to_vec(answer).expect("a vector takes every write").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use contract::login::nobody;
    use kernel::limits::capacity::{Bound, Capacity};

    const START_MS: u64 = 1_800_000_000_000;

    fn at(ms: u64) -> Now {
        Now { mono_us: ms * 1000, wall_ms: START_MS + ms }
    }

    /// Sends one message for each letter of `ids` to a queue that refuses the last `refused` messages.
    /// Returns the results, and the number of messages that reached the queue's door.
    fn send(machine: &mut Deduplicator, now: Now, ids: &str, refused: u32) -> (Answer, i32) {
        send_within(machine, &Capacity::default(), now, ids, refused)
    }

    fn send_within(
        machine: &mut Deduplicator,
        capacity: &Capacity,
        now: Now,
        ids: &str,
        refused: u32,
    ) -> (Answer, i32) {
        let message = |id: char| {
            let mut message = Outgoing::default();
            (message.id, message.deduplication_id) = ([now.mono_us as u8 ^ id as u8; 16], Some(id.into()));
            message
        };
        // The upgrade to format 5 follows the first send.
        let created_s = (now.wall_ms > START_MS + 1).then_some(0);
        let envelope = Envelope { queue: "q.fifo".into(), sender: "ann".into(), delay_ms: 0, client: None };
        let messages = ids.chars().map(message).collect();
        let request = Request { envelope, queue_id: PartitionId(1), deduplicates_by_group: false, messages, created_s };
        let ctx = nobody(ConnectionId(1));
        let request_id = RequestId(1);
        let mut count = 0;
        let call = CoordinatorCall { now, ctx: &ctx, request_id, input: &request.encode(), capacity };
        let mut decision = machine.handle(call);
        if let Some(InlineCommand { command: Command::Route(route), .. }) = decision.inline_commands.pop() {
            count = route.batch.header().record_count;
            let reply = Reply::Routed(Ok(Routed { queues: 1, refused }));
            decision = machine.handle_inline_results(
                now,
                vec![InlineResult { connection: ctx.connection, request_id, reply, is_logged: true }],
            );
        }
        decision.pairs.iter().for_each(|pair| machine.apply(pair));
        (borsh::from_slice(&decision.replies[0].2).unwrap(), count)
    }

    fn sweep(machine: &mut Deduplicator, now: Now) {
        machine.handle_timeout(now).pairs.iter().for_each(|pair| machine.apply(pair));
    }

    #[test]
    fn an_id_counts_for_five_minutes_through_a_restart_and_then_frees_its_memory() {
        let mut machine = Deduplicator::default();
        let mut restarted = Deduplicator::default();
        let (first, count) = send(&mut machine, at(1), "aba", 0);
        assert_eq!((count, &first[2]), (2, &first[0]));
        machine.snapshot(&mut |pair| restarted.apply(&pair));
        sweep(&mut restarted, at(WINDOW_MS));
        assert_eq!(send(&mut restarted, at(WINDOW_MS), "aba", 0), (first.clone(), 0));

        let (again, count) = send(&mut restarted, at(WINDOW_MS + 1), "a", 0);
        assert!(count == 1 && again[0].as_ref().unwrap().sequence > first[1].as_ref().unwrap().sequence);
        sweep(&mut restarted, at(WINDOW_MS + 1));
        assert_eq!(send(&mut restarted, at(WINDOW_MS + 2), "a", 0), (again, 0), "the older note's end keeps the id");
        sweep(&mut restarted, at(2 * WINDOW_MS + 1));
        assert_eq!((restarted.held_bytes(), restarted.index.len(), restarted.poll_timeout()), (0, 0, None));
    }

    #[test]
    fn a_refused_message_is_no_duplicate_of_itself() {
        let mut machine = Deduplicator::default();
        let (answer, _) = send(&mut machine, at(1), "abb", 1);
        assert!(answer[0].is_ok() && answer[1..] == [Err(NotStored::QueueFull), Err(NotStored::QueueFull)]);
        assert_eq!(send(&mut machine, at(2), "ab", 0).1, 1);
    }

    #[test]
    fn without_memory_a_new_message_is_refused_and_a_duplicate_passes() {
        let mut machine = Deduplicator::default();
        let (first, _) = send(&mut machine, at(1), "a", 0);
        let full = Capacity::default().within(Bound { setting: "", bytes_max: 1, used_bytes: 0 });
        let expected = vec![first[0].clone(), Err(NotStored::NoMemory(Full::Limit))];
        assert_eq!(send_within(&mut machine, &full, at(2), "ab", 0), (expected, 0));
    }
}
