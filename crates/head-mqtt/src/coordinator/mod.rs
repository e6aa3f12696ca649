// SPDX-License-Identifier: Apache-2.0
//! The coordinator: sessions, wills, subscriptions, QoS 2 receipts and retained messages of a shard's namespaces.
//!
//! Owns: the dispatch of verbs and timers, and the decision that is being built.
//! Must not know: packets, versions, or the delivery of queued messages.
//!
//! ```text
//! one frame: verb or timer -> inline commands, and a `Sequel` -> their results -> the sequel writes pairs and answers
//! ```
//! Invariants:
//! - A pair that describes an inline command follows the inline command's success, in the same frame.
//! - A decision reads only applied pairs. It therefore takes at most one step for a session.
//! - The connection has checked wills and filters. The kernel checks a publish, as the client's own inline command.

mod converting;
mod foreign;
mod full_disk;
mod inspecting;
mod lifecycle;
mod limits;
mod moving;
mod pairs;
mod presence;
mod publishing;
mod purge;
mod replay;
mod store;
mod subscribing;
mod suspension;
mod system;
pub mod verb;

use crate::wire::Reason;
use crate::{Settings, topic};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use contract::settings::Values;
use kernel::api::coordinator::{
    Converter, Coordinator, CoordinatorCall, Decision, InlineCommand, InlineResult, Intent, KvPair, Mirroring,
    Properties, RequestClass, ShardChange, StateStore,
};
use kernel::api::live_state::{Arrival, HandoverState, renew_ctx};
use kernel::api::queue::QueueSettings;
use kernel::auth::{Access, CopyOf, Principal};
use kernel::limits::capacity::Capacity;
use kernel::telemetry::drops::Dropped;
use kernel::{Command, Ctx};
use lifecycle::Online;
use model::time::JumpGuard;
use model::{ConnectionId, NamespaceId, Now, RequestId};
use pairs::{CENSUS, EVENTS, Key, PRESENCE, PURGE, RETAINED, SESSION, SHARE, SWEEP, SYSTEM, WILL};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use store::{Store, Table};
use verb::Verb;

pub const WHICH: u8 = CoordinatorNumber::MqttSessions as u8;

/// One timeout handles this many timers, or this many bytes of key-value pairs and wills.
/// Other clients get a turn in between.
const TIMERS_MAX: usize = 128;
const TIMER_BYTES_MAX: usize = 256 * 1024;

/// A verb that awaits its answer.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct Request {
    #[borsh(
        serialize_with = "kernel::api::live_state::write_ctx",
        deserialize_with = "kernel::api::live_state::read_ctx"
    )]
    ctx: Ctx,
    request_id: RequestId,
    input: Bytes,
}

/// The work that follows the inline commands of a decision. An index names an inline command of that decision.
#[derive(Debug)]
enum Sequel {
    Opened { request: Request, inline_commands: Range<usize> },
    Contested { request: Request, session: Key, inline: usize },
    WillRouted { session: Key, inline: usize },
    Published { request: Request, receipt: Option<Key>, inline: usize },
    Bound { request: Request, session: Key, bindings: Vec<subscribing::Binding> },
    BoundForeign { namespace: NamespaceId, inline: usize },
    Withheld { ctx: Ctx, filter: Box<str>, inline: usize },
    Paged(replay::Page),
    Listeners { namespace: NamespaceId, inline: usize },
    Announced { namespace: NamespaceId, first_inline: usize, events: Vec<presence::Event> },
    Counted { namespace: NamespaceId, next: Option<Key>, inline_commands: Range<usize> },
}

#[derive(Debug)]
pub struct Sessions {
    store: Store,
    online: BTreeMap<Key, Online>,
    /// The connection that gets a session next.
    arrivals: BTreeMap<Key, Request>,
    /// The session of each connection in `online` or `arrivals`.
    connections: BTreeMap<ConnectionId, Key>,
    stats: BTreeMap<NamespaceId, system::NamespaceStats>,
    events: presence::Events,
    access: Arc<Access>,
    shares_client_ids: bool,
    full_disk: full_disk::FullDisk,
    /// The namespaces in which a missing right or a quota keeps a subscription from an existing topic (`foreign.rs`).
    withheld: BTreeSet<NamespaceId>,
    has_seen_rights: bool,
    /// The namespaces whose home is another site (`suspension.rs`).
    suspended: BTreeSet<NamespaceId>,

    decision: Decision,
    decision_bytes: usize,
    sequels: Vec<Sequel>,
    /// The number of earlier decisions in the same frame.
    chain_index: usize,

    /// The time of the latest call, without sudden jumps: a wrong clock must not expire every session.
    now: Now,
    jump_guard: JumpGuard,
    /// See [`ShardChange::ExpiryHold`].
    expiry_hold_ms: Option<u64>,
    /// The sessions and retained messages whose timers start again at the end of the hold.
    held: BTreeSet<Key>,
    /// The capacity of the latest request.
    capacity: Capacity,
    /// The settings that all queues of a [`Table`] share.
    queue_settings: [Arc<QueueSettings>; 2],
    settings: Settings,
}

impl Sessions {
    pub fn new(settings: &Settings) -> Sessions {
        Sessions {
            store: Store::default(),
            online: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            connections: BTreeMap::new(),
            stats: BTreeMap::new(),
            events: presence::Events::default(),
            access: Arc::default(),
            shares_client_ids: settings.client_ids == crate::settings::SHARED,
            full_disk: full_disk::FullDisk::default(),
            withheld: BTreeSet::new(),
            has_seen_rights: false,
            suspended: BTreeSet::new(),
            decision: Decision::default(),
            decision_bytes: 0,
            sequels: Vec::new(),
            chain_index: 0,
            now: Now::default(),
            jump_guard: JumpGuard::default(),
            expiry_hold_ms: None,
            held: BTreeSet::new(),
            capacity: Capacity::default(),
            queue_settings: limits::queue_settings(settings, 0),
            settings: settings.clone(),
        }
    }

    fn decide(&mut self, now: Now, build: impl FnOnce(&mut Sessions)) -> Decision {
        self.now = self.jump_guard.read(now);
        (self.decision_bytes, self.chain_index) = (0, 0);
        self.sequels.clear();
        build(self);
        self.start_rounds();
        std::mem::take(&mut self.decision)
    }

    fn serve(&mut self, request: Request, verb: Verb<'_>) {
        let session = self.session_of(request.ctx.connection);
        match (verb, session) {
            (Verb::Open(open), None) => self.arrive(request, &topic::session_queue(open.client_id)),
            (Verb::Purge, _) => self.start_purge(&request),
            (Verb::Inspect(inquiry), _) => self.inspect(&request, &inquiry),
            (Verb::Remove(removal), _) => self.carry_out(&request, &removal),
            (Verb::Report(traffic), _) => self.report(&request, traffic),
            (Verb::Publish(publish), _) if publish.packet_id == 0 => self.publish(request, None, &publish),
            // A parked verb can arrive after its connection has left. The session may belong to a successor by now.
            (_, None) | (Verb::Open(_), Some(_)) => self.answer(&request, Reason::UNSPECIFIED, &[]),
            (Verb::Watch, Some(session)) => self.watch(&request, &session),
            (Verb::Leave(reason), Some(session)) => self.track_reason(&request, &session, reason),
            (Verb::Amend { drops_will, expiry_s }, Some(session)) => {
                self.amend(&request, &session, drops_will, expiry_s)
            }
            (Verb::Publish(publish), Some(session)) => {
                self.publish(request, Some(publishing::receipt(&session, publish.packet_id)), &publish);
            }
            (Verb::Release { packet_id }, Some(session)) => {
                self.remove(Table::Durable, publishing::receipt(&session, packet_id));
                self.answer(&request, Reason::SUCCESS, &[]);
            }
            (Verb::Subscribe(subscriptions), Some(session)) => self.subscribe(request, session, subscriptions),
            (Verb::Unsubscribe(subscriptions), Some(session)) => self.unsubscribe(&request, &session, &subscriptions),
            (Verb::Replay { filter }, Some(session)) => self.replay(request, session, filter),
        }
    }

    fn follow(&mut self, sequel: Sequel, results: &[InlineResult]) {
        match sequel {
            Sequel::Opened { request, inline_commands } => self.opened(&request, &results[inline_commands]),
            Sequel::Contested { request, session, inline } => self.contested(request, session, &results[inline].reply),
            Sequel::WillRouted { session, inline } => self.will_routed(session, &results[inline].reply),
            Sequel::Published { request, receipt, inline } => self.published(&request, receipt, &results[inline].reply),
            Sequel::Bound { request, session, bindings } => self.bound(request, session, bindings, results),
            Sequel::BoundForeign { namespace, inline } => self.bound_foreign(namespace, &results[inline].reply),
            Sequel::Withheld { ctx, filter, inline } => self.report_withheld(&ctx, &filter, &results[inline].reply),
            Sequel::Paged(page) => self.paged(page, first_failure(results)),
            Sequel::Listeners { namespace, inline } => self.route_events(namespace, &results[inline].reply),
            Sequel::Announced { namespace, first_inline, events } => {
                self.announced(namespace, events, &results[first_inline..]);
            }
            Sequel::Counted { namespace, next, inline_commands } => {
                self.counted(namespace, next, &results[inline_commands])
            }
        }
    }

    fn run_timers(&mut self) {
        let mut seen = BTreeSet::new();
        while seen.len() < TIMERS_MAX
            && self.decision_bytes < TIMER_BYTES_MAX
            && let Some(key) = self.store.pop_due(self.now.wall_ms)
        {
            let key = if key.kind() == WILL { key.sibling(SESSION, &[]) } else { key };
            if !seen.insert(key.clone()) {
                // The first step may have set this timer for the session's next step.
                return self.store.wake(key);
            }
            match key.kind() {
                PURGE => self.purge(key),
                _ if self.suspended.contains(&key.namespace()) => {}
                SESSION => self.step(&key),
                RETAINED if self.is_expiry_held(&key) => drop(self.held.insert(key)),
                RETAINED => self.remove(Table::Durable, key),
                SHARE => self.end_share_if_unused(key),
                PRESENCE => self.check_presence(key),
                EVENTS => self.events.resume(key.namespace()),
                CENSUS => self.continue_census(key.namespace()),
                SWEEP => self.continue_sweep(&key),
                SYSTEM => self.tick(key),
                _ => {}
            }
        }
    }

    fn stored_due_ms(&self, key: &Key) -> Option<u64> {
        key.due_ms(self.store.get(Table::Durable, key)?)
    }

    /// True if the stored deadline of this pair has passed, but only by a clock that the shard does not trust yet.
    fn is_expiry_held(&self, key: &Key) -> bool {
        let Some(hold_ms) = self.expiry_hold_ms else { return false };
        // A pair in use has the deadline 0.
        self.stored_due_ms(key).is_some_and(|due_ms| (1..=hold_ms.min(self.now.wall_ms)).contains(&due_ms))
    }

    fn set_expiry_hold(&mut self, hold_ms: Option<u64>) {
        self.expiry_hold_ms = hold_ms;
        for key in std::mem::take(&mut self.held) {
            if let Some(due_ms) = self.stored_due_ms(&key) {
                self.store.wake_at(due_ms, key);
            }
        }
    }

    // Building the decision.

    fn put(&mut self, table: Table, key: Key, value: Vec<u8>) {
        if self.store.get(table, &key) != Some(&value) || !self.decision.pairs.is_empty() {
            self.write(table, key, Some(value));
        }
    }

    fn remove(&mut self, table: Table, key: Key) {
        if self.store.get(table, &key).is_some() {
            self.write(table, key, None);
        }
    }

    fn write(&mut self, table: Table, Key(key): Key, value: Option<Vec<u8>>) {
        self.decision_bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        match table {
            Table::Durable => self.decision.pairs.push(KvPair { key, value: value.map(Bytes::from) }),
            Table::Volatile => {
                self.store.set(table, &key, value.as_deref());
                let bytes = value.map_or(0, |value| self.pair_bytes(&key, &value));
                self.decision.volatile_bytes.insert(key, bytes);
            }
        }
    }

    /// Takes `bytes` from the caller's capacity. Returns false if the caller has no room.
    fn reserve(&mut self, bytes: usize) -> bool {
        self.capacity.take("session", bytes as u64).is_ok()
    }

    /// Adds an inline command of the broker itself, and returns its index.
    fn run_inline(&mut self, namespace: NamespaceId, command: Command) -> usize {
        // Unchecked: these inline commands keep the head's own queues and exchanges, and a will's
        // route names its sender.
        self.run_inline_as(Ctx { principal: Principal::System, namespace, connection: ConnectionId(0) }, command)
    }

    fn run_inline_as(&mut self, ctx: Ctx, command: Command) -> usize {
        let index = self.decision.inline_commands.len();
        self.decision.inline_commands.push(InlineCommand { ctx, request_id: RequestId(index as u64), command });
        index
    }

    fn answer(&mut self, request: &Request, reason: Reason, rest: &[u8]) {
        self.decision.replies.push((request.ctx.connection, request.request_id, [&[reason.0], rest].concat().into()));
    }
}

fn first_failure(results: &[InlineResult]) -> Option<Reason> {
    results.iter().map(|result| crate::errors::of_reply(&result.reply)).find(|reason| reason.is_failure())
}

impl Coordinator for Sessions {
    fn properties(&self) -> Properties {
        Properties {
            checks_capacity: true,
            rewrites_definitions: true,
            has_independent_pairs: true,
            original_of: Some(topic::original_of),
            key_words: Some(|exchange, keys| {
                Some(format!("MQTT topic {}", topic::filter_of_rule(Some(exchange), Some(keys))?))
            }),
            ..Properties::default()
        }
    }

    fn set_suspended(&mut self, now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        self.decide(now, |sessions| if is_suspended { sessions.rest(namespace) } else { sessions.wake_up(namespace) })
    }

    /// The queues of sessions have reserved names, which [`Properties::original_of`] reports.
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::of(&self.capture())
    }

    fn take_over(&mut self, arrival: Arrival, state: &[u8]) -> io::Result<()> {
        self.restore(arrival, borsh::from_slice(state)?);
        Ok(())
    }

    /// Every user of a namespace may have sessions there. Permissions concern topics.
    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        true
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        Verb::classify(input, self.is_disk_full())
    }

    fn intent(&self, now: Now, _ctx: &Ctx, input: &Bytes) -> Option<Intent> {
        let Ok(Verb::Publish(publish)) = Verb::decode(input) else { return None };
        // An empty payload must still be able to remove a retained message.
        let may_be_refused = !(publish.message.retain && publish.message.payload.is_empty());
        Some(Intent { route: publishing::route_of(now.wall_ms, &publish), may_be_refused })
    }

    fn take_drops(&mut self) -> Vec<Dropped> {
        std::mem::take(&mut self.full_disk.drops)
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        self.capacity = call.capacity.clone();
        let request = Request { ctx: ctx.clone(), request_id, input: input.clone() };
        self.decide(now, |sessions| match Verb::decode(input) {
            Ok(verb) => sessions.serve(request, verb),
            Err(_) => sessions.answer(&request, Reason::UNSPECIFIED, &[]),
        })
    }

    fn handle_inline_results(&mut self, now: Now, results: Vec<InlineResult>) -> Decision {
        let sequels = std::mem::take(&mut self.sequels);
        let chain_index = self.chain_index + 1;
        self.decide(now, |sessions| {
            sessions.chain_index = chain_index;
            sequels.into_iter().for_each(|sequel| sessions.follow(sequel, &results));
        })
    }

    fn handle_gone(&mut self, now: Now, connection: ConnectionId) -> Decision {
        self.decide(now, |sessions| sessions.depart(connection))
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        self.decide(now, Sessions::run_timers)
    }

    fn poll_timeout(&self) -> Option<u64> {
        let wait_ms = self.store.next_due_ms()?.saturating_sub(self.now.wall_ms);
        // After recovery the coordinator has seen no clock yet.
        Some(if self.now == Now::default() { 0 } else { self.now.mono_us_after_ms(wait_ms) })
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::Access(access) => {
                self.access = access.clone();
                self.arrivals.values_mut().for_each(|request| renew_ctx(&mut request.ctx, access));
                self.rights_changed();
            }
            ShardChange::ExpiryHold(hold_ms) => self.set_expiry_hold(hold_ms),
            ShardChange::LogCapacity(capacity) => self.change_log_capacity(capacity),
            ShardChange::Settings(values) => self.settings = Settings::from_values(Values::of_change(values)),
            ShardChange::StorageBytes(bytes) => self.queue_settings = limits::queue_settings(&self.settings, bytes),
            _ => {}
        }
    }

    fn as_converter(&self) -> Option<&dyn Converter> {
        Some(self)
    }

    fn as_converter_mut(&mut self) -> Option<&mut dyn Converter> {
        Some(self)
    }
}

impl StateStore for Sessions {
    fn which(&self) -> u8 {
        WHICH
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        match key.first() {
            Some(&PURGE) => Mirroring::Stays,
            Some(&RETAINED) => Mirroring::Message(publishing::route_of_retained),
            _ => Mirroring::AFTER_KIND,
        }
    }

    fn held_bytes(&self) -> u64 {
        (self.store.bytes() + self.events.bytes) as u64
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        matches!(key.first(), Some(pairs::SESSION..=pairs::PRESENCE))
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        let kind = match *key.first()? {
            pairs::SESSION => "session",
            pairs::SUBSCRIPTION => "subscription",
            pairs::SHARE => "shared subscription",
            RETAINED => "retained message",
            _ => return None,
        };
        let name = String::from_utf8_lossy(key.get(1 + size_of::<u64>()..)?).replace(char::is_control, "");
        Some(format!("MQTT {kind} {name}"))
    }

    fn restored(
        &self,
        key: Bytes,
        value: Bytes,
        _: &dyn Fn(model::TopicId) -> Option<model::TopicId>,
    ) -> Result<Vec<KvPair>, String> {
        if key.first() == Some(&RETAINED)
            && self.store.retained_bytes() + value.len() > self.settings.retained_bytes_max as usize
        {
            return Err(format!("this site has reached {}", publishing::RETAINED_SETTING));
        }
        Ok(vec![KvPair { key, value: Some(value) }])
    }

    fn apply(&mut self, pair: &KvPair) {
        self.store.set(Table::Durable, &pair.key, pair.value.as_deref());
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in self.store.table(Table::Durable).iter() {
            // A clone would give each stored key a reference count of its own, for good.
            emit(KvPair { key: Bytes::copy_from_slice(&key.0), value: Some(Bytes::copy_from_slice(value)) });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.store.get(Table::Durable, &Key(key.clone())).map(Bytes::copy_from_slice)
    }
}
