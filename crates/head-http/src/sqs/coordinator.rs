// SPDX-License-Identifier: Apache-2.0
//! Numbers the messages of FIFO queues, and applies AWS's scope to their deduplication ids.
//!
//! The kernel's [`Deduplicator`] keeps the ids for five minutes. One of its key-value pairs holds the messages of one
//! request, under the first sequence number, and its answer is the message id. AWS's scope differs from that of other
//! publishes: an id belongs to the queue or to a message group, whoever sends, and whatever the body is.
//!
//! Invariants:
//! - One frame holds the messages and their pair, and a refused message gets no pair.
//! - Sequence numbers ascend. A number starts from the clock, so the pairs of five minutes suffice to continue.

use super::record::{self, Envelope, Outgoing};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, InlineCommand, InlineResult, Intent, KvPair, Mirroring, Properties,
    ShardChange, StateStore,
};
use kernel::api::error::Full;
use kernel::api::live_state::HandoverState;
use kernel::api::queue::{QueueError, Routed};
use kernel::auth::{Action, CopyOf, Resource};
use kernel::tables::deduplication::{Deduplicator, Fingerprint, Key, NUMBER_SHIFT};
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, Now, PartitionId, RequestId};
use sha2::{Digest, Sha256};

pub const WHICH: u8 = CoordinatorNumber::Sqs as u8;
const WINDOW_MS: u64 = 5 * 60 * 1000;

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
    /// The request lacks [`Request::created_s`], although another node has already sent a request of format 5. The
    /// sender must repeat the request with that field.
    OutdatedFormat,
}

/// One result for each message of a request. Empty for a malformed request.
pub type Answer = Vec<Result<Accepted, NotStored>>;

#[derive(Debug)]
pub struct Sequencer {
    ids: Deduplicator,
    /// The request between its inline command and the inline command's result.
    acting: Option<(ConnectionId, RequestId, Plan)>,
    /// A pair of format 5 has been stored. The nodes learn of a new format one after the other, so a client can send
    /// through a node that knows of it, and retry through a node that does not. That retry could not find the first id.
    has_format_5: bool,
}

impl Default for Sequencer {
    fn default() -> Sequencer {
        Sequencer { ids: Deduplicator::new(WHICH, WINDOW_MS), acting: None, has_format_5: false }
    }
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
        Request::with_created_s(borsh::to_vec(self).expect("a vector takes every write"), self.created_s)
    }

    /// Completes an encoded request that lacks [`Request::created_s`].
    pub fn with_created_s(mut input: Vec<u8>, created_s: Option<u64>) -> Bytes {
        input.extend(created_s.into_iter().flat_map(u64::to_le_bytes));
        input.into()
    }

    fn decode(mut input: &[u8]) -> Option<Request> {
        let request = Request::deserialize(&mut input).ok()?;
        let created_s = if input.is_empty() { None } else { Some(borsh::from_slice(input).ok()?) };
        Some(Request { created_s, ..request })
    }

    /// `queue` has hashed the queue's identity. The result also covers the queue's `generation`, so that a purged
    /// message keeps no later message out, as on AWS.
    fn fingerprint(&self, queue: &Sha256, generation: Option<u64>, message: &Outgoing) -> Fingerprint {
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

impl Plan {
    fn new_messages<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = (&'a Outgoing, u64)> {
        self.new.iter().zip(self.first..).map(|((at, _), sequence)| (&request.messages[*at], sequence))
    }

    /// The queue and the first message id of each duplicate. Before format 5, other nodes cannot read their count.
    fn duplicates(&self, request: &Request) -> Vec<(PartitionId, Bytes)> {
        let is_duplicate = |at: &usize| self.namespace.is_some() && self.new.iter().all(|(new, _)| new != at);
        let duplicates = (0..self.accepted.len()).filter(is_duplicate);
        duplicates.map(|at| (request.queue_id, record::id_text(self.accepted[at].id).into())).collect()
    }

    /// The reply if the queue has taken the first `stored_count` new messages.
    fn answer(&self, stored_count: usize, why: &NotStored) -> Bytes {
        let result =
            |it: &Accepted| if it.sequence < self.first + stored_count as u64 { Ok(*it) } else { Err(why.clone()) };
        encode(&self.accepted.iter().map(result).collect())
    }
}

impl Sequencer {
    fn is_outdated(&self, request: &Request) -> bool {
        self.has_format_5 && request.created_s.is_none()
    }

    fn earlier(&self, now: Now, namespace: Option<NamespaceId>, fingerprint: Fingerprint) -> Option<Accepted> {
        self.ids.find(now, namespace, fingerprint).map(|(sequence, id)| Accepted { id, sequence })
    }

    fn plan(&self, now: Now, ctx: &Ctx, request: &Request) -> Plan {
        let first = self.ids.number_next().max(now.wall_ms << NUMBER_SHIFT).max(1);
        let namespace = request.created_s.map(|_| ctx.namespace);
        let generation = self.ids.generation(request.queue_id);
        let hash =
            |one: u64, id: &PartitionId| Sha256::new_with_prefix(one.to_le_bytes()).chain_update(id.0.to_le_bytes());
        let local = hash(ctx.namespace.0, &request.queue_id);
        let origin = &self.ids.origin(request.queue_id);
        let name = request.envelope.queue.as_bytes();
        let mirrored = request.created_s.map(|created_s| hash(created_s, origin).chain_update(name).chain_update([0]));
        let mut plan = Plan { accepted: Vec::new(), first, namespace, new: Vec::new() };
        for (at, message) in request.messages.iter().enumerate() {
            let fingerprint = request.fingerprint(mirrored.as_ref().unwrap_or(&local), generation, message);
            let twin = plan.new.iter().find(|(_, other)| *other == fingerprint).map(|(at, _)| plan.accepted[*at]);
            let mut known = twin.or_else(|| self.earlier(now, namespace, fingerprint));
            // The pairs from before format 5 count until they expire.
            if known.is_none() && namespace.is_some() && self.ids.has_local_pairs(now) {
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

impl Coordinator for Sequencer {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, has_independent_pairs: true, ..Properties::default() }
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
        let request = Request::decode(input).filter(|request| !self.is_outdated(request))?;
        let plan = Some(self.plan(now, ctx, &request)).filter(|plan| !plan.new.is_empty())?;
        Some(Intent { route: request.envelope.route(now.wall_ms, plan.new_messages(&request)), may_be_refused: true })
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        let Some(request) = Request::decode(input) else { return call.reply(encode(&Answer::new())) };
        if self.is_outdated(&request) {
            return call.reply(encode(&vec![Err(NotStored::OutdatedFormat); request.messages.len()]));
        }
        let plan = self.plan(now, ctx, &request);
        let duplicates = plan.duplicates(&request);
        if plan.new.is_empty() {
            return Decision { duplicates, ..call.reply(encode(&plan.accepted.into_iter().map(Ok).collect())) };
        }
        let object = format_args!("the deduplication ids of queue {}", request.envelope.queue);
        if let Err(full) = call.capacity.for_messages().check(object, Deduplicator::memory_bytes(plan.new.len())) {
            return call.reply(plan.answer(0, &NotStored::NoMemory(full)));
        }
        let command = Command::Route(Box::new(request.envelope.route(now.wall_ms, plan.new_messages(&request))));
        self.acting = Some((ctx.connection, request_id, plan));
        Decision {
            inline_commands: vec![InlineCommand { ctx: ctx.clone(), request_id, command }],
            duplicates,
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
            let rows = plan.new[..stored_count].iter().map(|(at, fingerprint)| (*fingerprint, plan.accepted[*at].id));
            let key = Key { number: plan.first, namespace: plan.namespace };
            decision.pairs.push(key.pair(now.wall_ms + WINDOW_MS, rows));
        }
        decision
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.ids.poll_timeout()
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        self.ids.handle_timeout(now)
    }

    fn set_suspended(&mut self, now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        self.ids.set_suspended(now, namespace, is_suspended)
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        self.ids.observe(change);
    }
}

impl StateStore for Sequencer {
    fn which(&self) -> u8 {
        WHICH
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        self.ids.mirroring(key)
    }

    fn held_bytes(&self) -> u64 {
        self.ids.held_bytes()
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        self.ids.pair_bytes(key, value)
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        self.ids.knows(key, value)
    }

    fn apply(&mut self, pair: &KvPair) {
        self.has_format_5 |= !matches!(self.ids.mirroring(&pair.key), Mirroring::Stays);
        self.ids.apply(pair);
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.ids.snapshot(emit);
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.ids.get(key)
    }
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
    fn send(machine: &mut Sequencer, now: Now, ids: &str, refused: u32) -> (Answer, i32) {
        send_within(machine, &Capacity::default(), now, ids, refused)
    }

    fn send_within(machine: &mut Sequencer, capacity: &Capacity, now: Now, ids: &str, refused: u32) -> (Answer, i32) {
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

    fn sweep(machine: &mut Sequencer, now: Now) {
        machine.handle_timeout(now).pairs.iter().for_each(|pair| machine.apply(pair));
    }

    #[test]
    fn an_id_counts_for_five_minutes_through_a_restart_and_then_frees_its_memory() {
        let mut machine = Sequencer::default();
        let mut restarted = Sequencer::default();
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
        assert_eq!((restarted.held_bytes(), restarted.poll_timeout()), (0, None));
    }

    #[test]
    fn a_node_that_has_not_learned_of_format_5_cannot_store_a_duplicate() {
        let mut machine = Sequencer::default();
        let mut restarted = Sequencer::default();
        let [before_upgrade, after_upgrade] = [at(1), at(2)];
        send(&mut machine, after_upgrade, "a", 0);
        machine.snapshot(&mut |pair| restarted.apply(&pair));
        for machine in [&mut machine, &mut restarted] {
            assert_eq!(send(machine, before_upgrade, "a", 0), (vec![Err(NotStored::OutdatedFormat)], 0));
        }
    }

    #[test]
    fn a_refused_message_is_no_duplicate_of_itself() {
        let mut machine = Sequencer::default();
        let (answer, _) = send(&mut machine, at(1), "abb", 1);
        assert!(answer[0].is_ok() && answer[1..] == [Err(NotStored::QueueFull), Err(NotStored::QueueFull)]);
        assert_eq!(send(&mut machine, at(2), "ab", 0).1, 1);
    }

    #[test]
    fn without_memory_a_new_message_is_refused_and_a_duplicate_passes() {
        let mut machine = Sequencer::default();
        let (first, _) = send(&mut machine, at(1), "a", 0);
        let full = Capacity::default().within(Bound { setting: "", bytes_max: 1, used_bytes: 0 });
        let expected = vec![first[0].clone(), Err(NotStored::NoMemory(Full::Limit))];
        assert_eq!(send_within(&mut machine, &full, at(2), "ab", 0), (expected, 0));
    }
}
