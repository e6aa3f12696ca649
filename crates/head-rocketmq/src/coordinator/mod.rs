// SPDX-License-Identifier: Apache-2.0
//! The state that RocketMQ's connections share, as one coordinator in the namespace's home shard.
//!
//! | part | holds | durable |
//! |---|---|---|
//! | `groups.rs`, `tunables.rs` | group settings, offsets, dynamic broker settings, the key-value store | yes |
//! | `halves.rs` | half messages | yes |
//! | `members.rs` | clients, subscriptions, queue locks | no: clients and their sessions repeat them |
//! | `inboxes.rs` | pushes and calls on their way to clients | no |
//! | `meters.rs` | the rates of namespaces and groups | no |
//!
//! Must not know: either wire protocol.
//! Invariant: each handler checks the caller's rights, and reads and writes only the caller's namespace.

mod groups;
mod halves;
mod inboxes;
mod members;
mod meters;
mod pairs;
mod purge;
mod tunables;
mod verbs;

pub use verbs::{Half, NUMBER, Verb, read_answer};
pub(crate) use verbs::{attachment_bytes, seal};

use crate::clients::Push;
use crate::errors::Error;
use crate::settings::Declared;
use crate::topics::REPLY_SUFFIX;
use bytes::Bytes;
use contract::settings::Values;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, GroupPosition, InlineResult, Intent, KvPair, Mirroring, Properties,
    RequestClass, ShardChange, StateStore,
};
use kernel::api::live_state::{Arrival, HandoverState};
use kernel::auth::{Access, Action, CopyOf, Resource};
use kernel::limits::capacity::Capacity;
use kernel::telemetry::drops::Dropped;
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId, Now, Offset, RequestId, TopicId};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// The interval between looks for silent clients, expired locks and unanswered calls.
const SWEEP_MS: u64 = 5_000;

/// The coordinator.
pub struct Registry {
    declared: Declared,
    access: Arc<Access>,
    /// The latest catalog of the home shard. It causes only refusals as busy, so no reply waits for it.
    catalog: Catalog,
    /// See [`ShardChange::ExpiryHold`].
    is_expiry_held: bool,
    pairs: pairs::Pairs,
    halves: halves::Halves,
    members: members::Members,
    inboxes: inboxes::Inboxes,
    meters: meters::Meters,
    purges: Vec<purge::Purge>,
    /// The latest time seen, which relates the two clocks. `None` until the first call after a start.
    clock: Option<Now>,
    sweep_us: Option<u64>,
    /// The capacity of the latest request.
    capacity: Capacity,
    /// The decision in the making.
    out: Decision,
}

/// One request.
#[derive(Clone, Copy)]
struct Caller<'a> {
    now: Now,
    ctx: &'a Ctx,
    request_id: RequestId,
}

impl Caller<'_> {
    fn needs_group(&self, group: &str, action: Action) -> Result<(), Error> {
        crate::groups::check_name(group)?;
        if self.ctx.may_group(group, action) { Ok(()) } else { Err(Error::lacks(action, "group", group)) }
    }

    /// As on Apache, a consumer needs no grant on the reply topic. A reply is never stored under that name.
    fn may_reply(&self, topic: &str) -> bool {
        if topic.ends_with(REPLY_SUFFIX) && self.ctx.allows(Resource::SomeTopic, Action::Read) {
            self.ctx.may(Resource::Attached { namespace: self.ctx.namespace, name: topic }, Action::Write)
        } else {
            self.ctx.may_topic(topic, Action::Write)
        }
    }
}

impl Registry {
    pub fn new(declared: Declared) -> Registry {
        Registry {
            declared,
            access: Arc::default(),
            catalog: Catalog::default(),
            is_expiry_held: false,
            pairs: pairs::Pairs::default(),
            halves: halves::Halves::default(),
            members: members::Members::default(),
            inboxes: inboxes::Inboxes::default(),
            meters: meters::Meters::default(),
            purges: Vec::new(),
            clock: None,
            sweep_us: None,
            capacity: Capacity::default(),
            out: Decision::default(),
        }
    }

    /// Refuses the id of a deleted topic, until the client's node has heard of the deletion.
    ///
    /// That node turns a name into an id with its own catalog, which is old if the node is cut off. The name may belong
    /// to a new topic by now. An offset under the old id would be acknowledged, never found, and never removed, and a
    /// read under that id would miss what is stored for the new topic.
    fn check_topic(&self, by: Caller<'_>, topic: [u8; 16]) -> Result<(), Error> {
        // Unchecked: the client's node has checked the right on the topic.
        self.catalog.by_id(&by.ctx.as_system(), TopicId(topic)).map(drop).ok_or(Error::Busy)
    }

    /// `None` means that a later decision answers.
    fn dispatch(&mut self, by: Caller<'_>, verb: Verb, attachment: Bytes) -> Result<Option<Bytes>, Error> {
        if let Some(topic) = verb.topic_id() {
            self.check_topic(by, topic)?;
        }
        match verb {
            Verb::Group { group } => now(self.group(by, &group)),
            Verb::Groups => now(Ok(self.groups(by))),
            Verb::AllTerms { group } => now(self.all_terms(by, &group)),
            Verb::AutoCreateGroup { group } => now(self.auto_create_group(by, &group)),
            Verb::PutGroup { group, settings } => now(self.put_group(by, &group, &settings)),
            Verb::DeleteGroup { group, with_offsets } => now(self.delete_group(by, &group, with_offsets)),
            Verb::Terms { group, topic_id } => now(self.terms(by, &group, topic_id)),
            Verb::PutTerms { group, topic_id, terms } => now(self.put_terms(by, &group, topic_id, terms)),
            Verb::Offset { group, topic_id, queue } => now(self.offset(by, &group, topic_id, queue)),
            Verb::Offsets { group, topic_id } => now(self.offsets(by, group.as_deref(), topic_id)),
            Verb::Advance(one) if self.offset(by, &one.group, one.topic_id, one.queue)? > Some(one.offset) => {
                Err(Error::Invalid("only the master of the route lowers a committed offset".to_owned()))
            }
            Verb::Commit(one) | Verb::Advance(one) => {
                now(self.commit(by, &one.group, one.topic_id, &[(one.queue, one.offset)]))
            }
            Verb::Reset { group, topic, topic_id, offsets } => {
                self.commit(by, &group, topic_id, &offsets)?;
                self.meters.forget_pulls(&(by.ctx.namespace, group.clone(), topic_id), &offsets);
                self.tell_group(by.ctx.namespace, &group, &Push::Reset { group: group.clone(), topic, offsets });
                now(Ok(()))
            }
            Verb::Join(client) => now(self.join(by, client)),
            Verb::Rejoin(client) => now(self.register(by, client).map(drop)),
            Verb::Leave { client_id, groups } => {
                self.leave(&(by.ctx.connection, by.ctx.namespace, client_id), &groups);
                now(Ok(()))
            }
            Verb::Clients(selection) => now(self.members.clients(by, &selection)),
            Verb::Members { group } => now(self.members.sharing_ids(by, &group)),
            Verb::Subscription { group, topic } => now(self.members.subscription(by, &group, &topic)),
            Verb::Lock { group, client_id, queues } => now(self.lock(by, &group, &client_id, queues)),
            Verb::HasLock { group } => now(self.members.has_lock(by, &group)),
            Verb::Unlock { group, client_id, queues } => now(self.members.unlock(by, &group, &client_id, queues)),
            Verb::ClaimLite { group, client_id, name } => {
                by.needs_group(&group, Action::Read)?;
                self.tell_group(by.ctx.namespace, &group, &Push::LiteClaimed { by: client_id, name });
                now(Ok(()))
            }
            Verb::Listen => {
                self.listen(by);
                Ok(None)
            }
            Verb::Reply { client_id, topic, producer_group } => {
                allowed(by.may_reply(&topic))?;
                let to = self.members.with_id(by.ctx.namespace, &client_id).ok_or(Error::Offline(client_id))?;
                // A requester needs no grant on the reply topic, as in Apache.
                let reply_topic = Resource::Attached { namespace: by.ctx.namespace, name: &topic };
                allowed(self.recipient(&to).is_some_and(|ctx| ctx.may(reply_topic, Action::Read)))?;
                self.check_push(&to, &attachment)?;
                now(self.push(&to, &Push::Reply { topic, producer_group }, &attachment))
            }
            Verb::Call { group, client_id, inquiry } => {
                self.call(by, group, client_id, inquiry, &attachment).map(|()| None)
            }
            Verb::Answer { number, error } => now(self.answer(by, number, error.map_or(Ok(attachment), Err))),
            Verb::Prepare(half) => now(self.prepare(by, &half, &attachment)),
            Verb::Decide { id, number, commits } => self.decide(by, &id, number, commits).map(|()| None),
            Verb::Report(report) => now(self.report(by, *report)),
            Verb::Traffic => now(self.traffic(by)),
            Verb::Reading { group, topic_id } => now(self.reading(by, group, topic_id)),
            Verb::Tuned(tunable) => now(Ok(self.tuned(by.ctx.namespace, tunable))),
            Verb::Tunings => now(Ok(self.tunings(by.ctx.namespace))),
            Verb::Tune(changes) => now(self.tune(by, &changes)),
            Verb::Values { table } => now(self.values(by, &table)),
            Verb::PutValue { table, key, value } => now(self.put_value(by, &table, &key, value)),
            Verb::Purge => self.start_purge(by).map(|()| None),
        }
    }

    /// A registered client with its user's present rights, which may have changed since the last heartbeat.
    fn renewed(&self, ctx: &Ctx) -> Option<Ctx> {
        Some(Ctx { principal: self.access.renewed(ctx.namespace, &ctx.principal)?, ..*ctx })
    }

    /// The identity of a client that is about to get a message.
    fn recipient(&self, client: &members::ClientKey) -> Option<Ctx> {
        self.renewed(self.members.ctx_of(client)?)
    }

    /// Takes memory from the room that the shard granted for this request.
    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        Ok(self.capacity.take("groups and clients", bytes as u64)?)
    }

    /// Adds a key-value pair to the decision, unless the value is stored already.
    fn put(&mut self, key: pairs::Key, value: &impl Serialize, attachment: &[u8]) -> Result<(), Error> {
        let key = key.into_bytes();
        let value = verbs::seal(value, attachment);
        match self.pairs.raw(&key) {
            Some(old) if *old == value => return Ok(()),
            // An offset gains a digit now and then, and must be stored even when memory is short.
            Some(old) => self.reserve(value.len().saturating_sub(old.len().max(32)))?,
            None => self.reserve(pairs::held_bytes(&key, &value))?,
        }
        self.out.pairs.push(KvPair { key, value: Some(value) });
        Ok(())
    }

    fn remove(&mut self, key: Bytes) {
        self.out.pairs.push(KvPair { key, value: None });
    }

    fn finish(&mut self, now: Now) -> Decision {
        self.clock = Some(now);
        if self.members.held_bytes() > 0 || self.inboxes.has_calls() {
            self.sweep_us.get_or_insert(now.mono_us_after_ms(SWEEP_MS.min(self.declared.idle_ms_max)));
        }
        self.out.volatile_bytes.append(&mut self.members.changed_bytes);
        self.out.volatile_bytes.append(&mut self.meters.changed_bytes);
        std::mem::take(&mut self.out)
    }
}

impl Coordinator for Registry {
    fn properties(&self) -> Properties {
        Properties {
            checks_capacity: true,
            original_of: Some(crate::copies::original_of),
            filter_of: Some(crate::filter::Filter::compile),
            ..Properties::default()
        }
    }

    /// The members leave with their connections, and write no key-value pair.
    fn set_suspended(&mut self, now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        self.halves.set_suspended(namespace, is_suspended);
        self.finish(now)
    }

    /// Retry and dead-letter topics have reserved names, which [`Properties::original_of`] reports.
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        // The key-value pairs hold the half messages. The other fields belong to the node, or to one decision.
        let Registry {
            members,
            inboxes,
            meters,
            purges,
            sweep_us,
            pairs: _,
            halves: _,
            declared: _,
            access: _,
            catalog: _,
            is_expiry_held: _,
            clock: _,
            capacity: _,
            out: _,
        } = self;
        HandoverState::of(&(members, inboxes, meters, purges, sweep_us))
    }

    fn take_over(&mut self, arrival: Arrival, state: &[u8]) -> io::Result<()> {
        (self.members, self.inboxes, self.meters, self.purges, self.sweep_us) = borsh::from_slice(state)?;
        self.members.arrive(arrival);
        self.inboxes.arrive(arrival);
        self.sweep_us = self.sweep_us.map(|due_us| arrival.mono_us(due_us));
        Ok(())
    }

    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        true
    }

    fn intent(&self, now: Now, ctx: &Ctx, input: &Bytes) -> Option<Intent> {
        let (verb, attachment) = verbs::open(&input.slice(input.len().min(1)..))?;
        Some(Intent { route: self.intended_route(now, ctx, &verb, &attachment)?, may_be_refused: true })
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match input.first() {
            Some(&need) if need == verbs::Need::Query as u8 => RequestClass::Query,
            Some(&need) if need == verbs::Need::Nothing as u8 => RequestClass::Volatile,
            Some(&need) if need == verbs::Need::ConsumersCapacity as u8 => RequestClass::Draining,
            _ => RequestClass::Write,
        }
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        self.capacity = call.capacity.clone();
        let request = verbs::open(&input.slice(input.len().min(1)..)).ok_or_else(Error::unexpected);
        let outcome = request.and_then(|(verb, rest)| self.dispatch(Caller { now, ctx, request_id }, verb, rest));
        let reply = outcome.unwrap_or_else(|error| {
            self.out.pairs.clear();
            Some(verbs::refusal(error))
        });
        self.out.replies.extend(reply.map(|reply| (ctx.connection, request_id, reply)));
        self.finish(now)
    }

    fn handle_inline_results(&mut self, now: Now, results: Vec<InlineResult>) -> Decision {
        self.take_published(results);
        self.finish(now)
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        if self.sweep_us.take_if(|due_us| *due_us <= now.mono_us).is_some() {
            self.expire_members(now);
            self.end_calls(|call| call.due_us <= now.mono_us);
        }
        self.check_halves(now);
        self.continue_purge();
        self.finish(now)
    }

    fn poll_timeout(&self) -> Option<u64> {
        let to_us = |due_ms: u64| self.clock.map_or(0, |now| now.mono_us_after_ms(due_ms.saturating_sub(now.wall_ms)));
        let purge_us = (!self.purges.is_empty()).then_some(0);
        self.halves.next_check_ms().map(to_us).into_iter().chain(self.sweep_us).chain(purge_us).min()
    }

    fn handle_gone(&mut self, now: Now, connection: ConnectionId) -> Decision {
        self.drop_clients(connection);
        self.close_inbox(connection);
        self.finish(now)
    }

    fn take_drops(&mut self) -> Vec<Dropped> {
        std::mem::take(&mut self.halves.drops)
    }

    fn positions(&self, topics: &BTreeSet<TopicId>, visit: &mut dyn FnMut(TopicId, u32, Offset)) {
        self.pairs.positions(topics).for_each(|(topic, queue, offset)| visit(topic, queue, Offset(offset)));
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::Access(access) => self.access = access.clone(),
            ShardChange::Catalog(catalog) => self.catalog = catalog.clone(),
            ShardChange::Settings(values) => self.declared = Declared::from_values(Values::of_change(values)),
            ShardChange::ExpiryHold(hold) => self.is_expiry_held = hold.is_some(),
            _ => {}
        }
    }
}

impl StateStore for Registry {
    fn which(&self) -> u8 {
        NUMBER
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        let is_half = key.first() == Some(&(pairs::Kind::Half as u8));
        if is_half { Mirroring::Message(halves::route_of_orphan) } else { Mirroring::AFTER_KIND }
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        pairs::Kind::ALL.iter().any(|kind| key.first() == Some(&(*kind as u8)))
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        let kind = match pairs::Kind::ALL.into_iter().find(|kind| key.first() == Some(&(*kind as u8)))? {
            pairs::Kind::Group => "group",
            pairs::Kind::Tunable | pairs::Kind::Value => "setting",
            pairs::Kind::Offset | pairs::Kind::Terms | pairs::Kind::Half => return None,
        };
        let name = key.get(1 + size_of::<u64>()..)?.split(|byte| *byte == 0).next()?;
        Some(format!("RocketMQ {kind} {}", String::from_utf8_lossy(name)))
    }

    fn apply(&mut self, pair: &KvPair) {
        self.index_half(pair);
        self.pairs.apply(pair);
    }

    fn offset_keys(&self, topic: TopicId) -> Vec<Bytes> {
        self.pairs.keys_of_topic(topic)
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        self.meters.forget(|key| key.2 == topic.0);
        let mut keys = self.pairs.keys_of_topic(topic);
        keys.extend(self.halves.keys_of_topic(topic));
        keys.iter().for_each(|key| self.apply(&KvPair { key: key.clone(), value: None }));
        keys
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.pairs.all().for_each(emit);
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.raw(key).cloned()
    }

    fn group_position(&self, key: &[u8], value: &Bytes) -> Option<GroupPosition> {
        pairs::group_position(key, value)
    }

    fn held_bytes(&self) -> u64 {
        let volatile_bytes = self.members.held_bytes() + self.inboxes.held_bytes() + self.meters.held_bytes();
        (self.pairs.held_bytes() + self.halves.index_bytes() + volatile_bytes) as u64
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        let is_half = key.first() == Some(&(pairs::Kind::Half as u8));
        (pairs::held_bytes(key, value) + if is_half { halves::INDEX_BYTES } else { 0 }) as u64
    }
}

/// Answers in this decision.
fn now(outcome: Result<impl Serialize, Error>) -> Result<Option<Bytes>, Error> {
    outcome.map(|answer| Some(verbs::answer(&answer, &[])))
}

fn allowed(is_allowed: bool) -> Result<(), Error> {
    if is_allowed { Ok(()) } else { Err(Error::denied()) }
}
