// SPDX-License-Identifier: Apache-2.0
//! Triggers and webhooks as a shard sees them: requests in; key-value pairs, inline commands and replies out.
//!
//! | file | owns |
//! |---|---|
//! | `store.rs` | the pairs, and the state that they build |
//! | `changes.rs`, `saving.rs` | the requests that change a definition, and the queues of a definition |
//! | `queries.rs` | lists, descriptions and the sender's reports |
//! | `rounds.rs` | the router's copies, in one frame with their cursors |
//! | `schedules.rs` | the firings of schedules, in one frame with their positions |
//! | `inbound.rs` | the requests about inbound webhooks |
//! | `followers.rs` | the sessions that wait for changes |
//! | `maintenance.rs` | the consequences of changed rights, users and topics |
//!
//! This file owns the dispatch. Must not know: how an event is matched, or how an endpoint is called.

mod changes;
mod followers;
mod inbound;
mod maintenance;
mod queries;
mod rounds;
mod saving;
mod schedules;
mod store;

use crate::definitions::EVENTS;
use crate::requests::{CountInbound, DescribeInbound, FindInbound, ListInbound, PutInbound};
use crate::requests::{Delete, DescribeTrigger, DescribeWebhook, EventsError, FIRST_CHANGE, FIRST_VOLATILE, Follow};
use crate::requests::{DescribeSchedule, ListSchedules, PutSchedule};
use crate::requests::{ListTriggers, ListWebhooks, Purge, PutTrigger, PutWebhook, Replay, Report, Request, Resume};
use crate::requests::{Rotate, SetOwner, SetPause, WORDS_BYTES_MAX};
use crate::round::TriggerRound;
use bytes::Bytes;
use followers::Followers;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, InlineResult, KvPair, Mirroring, Properties, RequestClass, ShardChange,
    StateStore,
};
use kernel::api::live_state::HandoverState;
use kernel::auth::{Access, CopyOf, Principal};
use kernel::limits::capacity::Capacity;
use kernel::{Catalog, Command, Ctx};
use maintenance::Maintenance;
use model::{ConnectionId, NamespaceId, Now, RequestId, TopicId};
use std::sync::Arc;
use store::{Body, Key, Store};

/// The definitions of all namespaces whose home shard is one shard.
#[derive(Default)]
struct Events {
    store: Store,
    followers: Followers,
    maintenance: Maintenance,
    timers: schedules::Timers,
    catalog: Catalog,
    access: Arc<Access>,
    /// The capacity of the latest request.
    capacity: Capacity,
    /// The request that waits for the results of its inline commands.
    acting: Option<Acting>,
    /// Only a planted bug postpones the end of a round, until this monotonic time.
    withheld: Option<(u64, Decision)>,
}

enum Acting {
    Saving(Box<saving::Saving>),
    Round(rounds::OpenRound),
    Firing(Vec<schedules::Firing>),
}

/// One request's caller and time.
#[derive(Clone)]
struct Call {
    now: Now,
    ctx: Ctx,
    request_id: RequestId,
}

type Decided = Result<Decision, EventsError>;

pub fn coordinator() -> Box<dyn Coordinator> {
    Box::<Events>::default()
}

/// The command that deletes all triggers and webhooks in the namespace of the command's context.
pub fn purge() -> Command {
    Purge.command()
}

impl Call {
    /// Adds the reply to a decision.
    fn answer<R: Request>(&self, answer: R::Answer, mut decision: Decision) -> Decision {
        decision.replies.push((self.ctx.connection, self.request_id, encode::<R>(answer)));
        decision
    }

    fn refuse(&self, error: &EventsError) -> Decision {
        let reply = borsh::to_vec(&Err::<(), _>(error)).expect("a vector takes all bytes");
        Decision { replies: vec![(self.ctx.connection, self.request_id, reply.into())], ..Decision::default() }
    }

    fn is_broker(&self) -> bool {
        self.ctx.principal == Principal::System
    }
}

fn encode<R: Request>(answer: R::Answer) -> Bytes {
    borsh::to_vec(&Ok::<_, EventsError>(answer)).expect("a vector takes all bytes").into()
}

/// Cuts a text that the coordinator keeps.
fn cut(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(WORDS_BYTES_MAX));
    text.shrink_to_fit();
    text
}

impl Events {
    fn dispatch(&mut self, call: &Call, input: &[u8]) -> Decided {
        fn read<R: Request>(body: &[u8]) -> Result<R, EventsError> {
            borsh::from_slice(body).map_err(|_| EventsError::Malformed)
        }
        let (number, body) = input.split_first().ok_or(EventsError::Malformed)?;
        match *number {
            Follow::NUMBER | Report::NUMBER | TriggerRound::NUMBER | FindInbound::NUMBER | CountInbound::NUMBER
                if !call.is_broker() =>
            {
                Err(EventsError::Denied("only the broker sends this request".to_owned()))
            }
            TriggerRound::NUMBER => Ok(self.begin_round(call, read(body)?)),
            Follow::NUMBER => Ok(self.followers.follow(&self.store, call, &read(body)?)),
            Report::NUMBER => Ok(self.take_report(call, read(body)?)),
            ListTriggers::NUMBER => Ok(self.list_triggers(call, &read(body)?)),
            ListWebhooks::NUMBER => Ok(self.list_webhooks(call, &read(body)?)),
            DescribeTrigger::NUMBER => self.describe_trigger(call, read(body)?),
            DescribeWebhook::NUMBER => self.describe_webhook(call, read(body)?),
            ListSchedules::NUMBER => Ok(self.list_schedules(call, read(body)?)),
            DescribeSchedule::NUMBER => self.describe_schedule(call, read(body)?),
            PutSchedule::NUMBER => self.put_schedule(call, read(body)?),
            ListInbound::NUMBER => Ok(self.list_inbound(call, read(body)?)),
            DescribeInbound::NUMBER => self.describe_inbound(call, read(body)?),
            FindInbound::NUMBER => self.find_inbound(call, read(body)?),
            CountInbound::NUMBER => Ok(self.count_inbound(call, read(body)?)),
            PutInbound::NUMBER => self.put_inbound(call, read(body)?),
            PutTrigger::NUMBER => self.put_trigger(call, read(body)?),
            PutWebhook::NUMBER => self.put_webhook(call, read(body)?),
            Delete::NUMBER => self.delete(call, read(body)?),
            SetPause::NUMBER => self.set_pause(call, read(body)?),
            Resume::NUMBER => self.resume(call, read(body)?),
            SetOwner::NUMBER => self.set_owner(call, read(body)?),
            Replay::NUMBER => self.replay(call, read(body)?),
            Rotate::NUMBER => self.rotate(call, read(body)?),
            Purge::NUMBER => self.purge(call),
            _ => Err(EventsError::Malformed),
        }
    }
}

impl Coordinator for Events {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, reads_catalog: true, ..Properties::default() }
    }

    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        self.change_rest(namespace, is_suspended);
        Decision::default()
    }

    /// A trigger's dead letters hold whole events, whatever its pattern and its transforms keep from the targets.
    fn copies(&self, key: &[u8]) -> Vec<CopyOf> {
        let Some(Key::Definition(id)) = Key::decode(key) else { return Vec::new() };
        let copy =
            |name: &str, source: &str| CopyOf { namespace: id.namespace, name: name.into(), source: source.into() };
        let [queue, dead_queue] = &id.queues()[..] else { return Vec::new() };
        match self.store.entries.get(&id).map(|entry| &entry.definition.body) {
            Some(Body::Trigger(trigger, _)) => vec![copy(queue, &trigger.topic), copy(dead_queue, &trigger.topic)],
            Some(Body::Webhook(..)) => vec![copy(dead_queue, queue)],
            _ => Vec::new(),
        }
    }

    /// The followers run on the shard's own node, so the next owner starts new ones.
    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// Each request checks its own rights, which depend on the state.
    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        true
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        self.capacity = call.capacity.clone();
        self.acting = None;
        self.renew_rights();
        let call = Call { now, ctx: ctx.clone(), request_id };
        self.dispatch(&call, input).unwrap_or_else(|error| call.refuse(&error))
    }

    fn handle_inline_results(&mut self, now: Now, results: Vec<InlineResult>) -> Decision {
        match self.acting.take() {
            Some(Acting::Saving(saving)) => self.continue_saving(saving, results),
            Some(Acting::Round(round)) => self.end_round(round, results),
            Some(Acting::Firing(firings)) => self.end_firings(now, firings, results),
            None => Decision::default(),
        }
    }

    fn poll_timeout(&self) -> Option<u64> {
        (self.maintenance.is_due() || self.followers.is_due())
            .then_some(0)
            .or(self.withheld.as_ref().map(|(due_us, _)| *due_us))
            .or(self.timers.first_us())
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        self.acting = None;
        self.renew_rights();
        if let Some((_, decision)) = self.withheld.take() {
            return decision;
        }
        // The followers learn the outcome of the maintenance, and never the state before.
        match self.tend(now) {
            Some(decision) => decision,
            None if self.followers.is_due() => self.followers.answer(&self.store),
            None => self.begin_firings(now),
        }
    }

    fn handle_gone(&mut self, _now: Now, connection: ConnectionId) -> Decision {
        self.followers.forget(connection);
        Decision::default()
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match input.first() {
            Some(&(..FIRST_VOLATILE)) => RequestClass::Query,
            Some(&(FIRST_VOLATILE..FIRST_CHANGE)) => RequestClass::Volatile,
            // These requests help an operator to free a full disk.
            Some(&(Delete::NUMBER | SetPause::NUMBER | Purge::NUMBER)) => RequestClass::Draining,
            _ => RequestClass::Write,
        }
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::Access(access) => self.take_access(access),
            ShardChange::Catalog(catalog) => self.take_catalog(catalog),
            ShardChange::ExpiryHold(hold) => self.timers.is_clock_doubted = hold.is_some(),
            ShardChange::LogCapacity(capacity) => self.timers.log_capacity = capacity,
            _ => {}
        }
    }
}

impl StateStore for Events {
    fn which(&self) -> u8 {
        EVENTS
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        match Key::decode(key) {
            Some(Key::Definition(_) | Key::Progress(_)) => Mirroring::AFTER_KIND,
            Some(Key::Cursors(topic, _)) => Mirroring::Topic(topic),
            None => Mirroring::Stays,
        }
    }

    fn held_bytes(&self) -> u64 {
        self.store.held_bytes
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        store::pair_bytes(key, value)
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        store::knows(key, value)
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        let Key::Definition(id) = Key::decode(key)? else { return None };
        Some(id.to_string())
    }

    /// A schedule returns without its progress. It must skip the firings that the former home has published.
    fn orphaned(&self, key: &[u8], value: Bytes) -> (u8, Bytes) {
        let rank = key.first().copied().unwrap_or_default();
        let Some(Key::Definition(id)) = Key::decode(key) else { return (rank, value) };
        let Some((entry, progress)) = self.store.entries.get(&id).zip(self.store.progress.get(&id)) else {
            return (rank, value);
        };
        let mut definition = entry.definition.clone();
        if let Body::Schedule(_, start) = &mut definition.body {
            start.resumed_ms = start.resumed_ms.max(progress.from_ms);
        }
        (rank, definition.pair(&id).value.unwrap_or(value))
    }

    fn restored(
        &self,
        key: Bytes,
        value: Bytes,
        local_topic: &dyn Fn(TopicId) -> Option<TopicId>,
    ) -> Result<Vec<KvPair>, String> {
        let Some(Key::Definition(id)) = Key::decode(&key) else { return Err("the key is malformed".to_owned()) };
        let mut definition: store::Definition = serde_json::from_slice(&value).map_err(|error| error.to_string())?;
        if self.store.by_revision.get(&(id.namespace, definition.revision)).is_some_and(|other| *other != id) {
            return Err("another definition has its revision here; create it again".to_owned());
        }
        // A later user of that name must not inherit the definition. A present owner's rights are checked as always.
        let is_missing =
            |user: &&String| self.access.user(user).is_none() && !kernel::auth::entitlements::is_external(user);
        if let Some(owner) = definition.owner.user.as_ref().filter(is_missing) {
            return Err(format!("this site lacks its owner {owner}"));
        }
        if let store::Body::Trigger(_, run) = &mut definition.body {
            let topic = local_topic(TopicId(run.topic)).ok_or("this site lacks the trigger's topic")?;
            if std::mem::replace(&mut run.topic, topic.0) != topic.0 {
                run.starts.fill((0, 0));
                run.replay_ends.clear();
            }
        }
        // Without the cursors of partition 0, the maintenance takes the topic for deleted, and stops the trigger.
        let cursors = definition.topic().map(|topic| store::cursors_pair(topic, 0, &Default::default()));
        let missing = cursors.filter(|cursors| !self.store.pairs.contains_key(&cursors.key));
        Ok([definition.pair(&id)].into_iter().chain(missing).collect())
    }

    fn apply(&mut self, pair: &KvPair) {
        let Events { store, access, catalog, .. } = self;
        let known = match Key::decode(&pair.key) {
            Some(Key::Definition(id)) => store.entries.get(&id).and_then(|entry| entry.definition.topic()),
            Some(Key::Cursors(topic, _)) => {
                Some(topic).filter(|topic| !store.buses.contains_key(topic) || self.maintenance.deleted.contains(topic))
            }
            Some(Key::Progress(_)) | None => None,
        };
        self.maintenance.topics.extend(known);
        let key =
            store.apply(pair, |id, definition| self.maintenance.authorized_owner(access, catalog, id, definition));
        if let Some(Key::Definition(id) | Key::Progress(id)) = &key {
            self.timers.wake(id);
        }
        if let Some(Key::Definition(id)) = key {
            self.maintenance.topics.extend(store.entries.get(&id).and_then(|entry| entry.definition.topic()));
            self.followers.tell(&id);
        }
    }

    fn offset_keys(&self, topic: TopicId) -> Vec<Bytes> {
        let partitions = self.store.buses.get(&topic).into_iter().flat_map(|bus| bus.cursors.keys());
        partitions.map(|partition| store::cursors_key(topic, *partition)).collect()
    }

    /// The triggers stay, and the maintenance stops them.
    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        if !self.store.buses.contains_key(&topic) {
            return Vec::new();
        }
        let keys = self.offset_keys(topic);
        keys.iter().for_each(|key| self.apply(&KvPair { key: key.clone(), value: None }));
        self.maintenance.topics.insert(topic);
        keys
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in &self.store.pairs {
            emit(KvPair { key: key.clone(), value: Some(value.clone()) });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.store.pairs.get(key).cloned()
    }
}
