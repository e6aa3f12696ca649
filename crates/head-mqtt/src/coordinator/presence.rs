// SPDX-License-Identifier: Apache-2.0
//! Publishes every connect and disconnect as a message below `$SYS/brokers/NODE/clients/ID/`, in EMQX's form.
//!
//! Owns: the order of events, and the events that wait for room. Must not know: who reads the events.
//!
//! ```text
//! event -> backlog -> has `mqtt.$` a binding? -> route -> write or remove the client's presence pair     (one frame)
//! ```
//! Invariants:
//! - A client has a presence pair exactly while its last stored event is `connected`. A key-value pair without a
//!   connection therefore yields the `disconnected` that a crash has swallowed.
//! - A namespace routes one round of events at a time, with one event at most for each client. A refused event keeps
//!   its place, so a client's events never overtake each other.
//! - An event that reaches no disk causes no write. Without any listener, no message is built.

use super::pairs::{EVENTS, Key, PRESENCE, PresenceValue, SESSION};
use super::store::{PAIR_BYTES, Table};
use super::{Sequel, Sessions, TIMER_BYTES_MAX, TIMERS_MAX};
use crate::message::Message;
use crate::wire::{Reason, Version};
use crate::{record, topic};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::account::Account;
use kernel::api::coordinator::{DECISION_CHAIN_MAX, InlineResult, PaidBy};
use kernel::api::queue::{DeclareExchange, QueueError, Route};
use kernel::telemetry::drops::{DropReason, Dropped};
use kernel::{Command, Reply};
use model::{NamespaceId, TopicId};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The memory of waiting events. Beyond this size, a namespace whose events wait drops its new events.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The pause before another attempt to route an event on a full shard.
const RETRY_MS: u64 = 250;
/// The reason for a connection that ended with the coordinator: in a crash, or when the node of the vhost failed.
const SERVER_LOST: &str = "server_lost";

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Events {
    /// Only a namespace with waiting events has an entry.
    backlogs: BTreeMap<NamespaceId, Backlog>,
    /// The namespaces that start a round at the end of this decision.
    due: Vec<NamespaceId>,
    pub bytes: usize,
}

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Backlog {
    events: VecDeque<Event>,
    /// The shard has refused an event, and a timer starts the next round.
    is_stalled: bool,
    has_dropped: bool,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Event {
    /// The key of the client's presence pair.
    key: Key,
    /// `None` stands for the `disconnected` that the client's key-value pair lacks when this event has its turn.
    change: Option<Change>,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct Change {
    client: PresenceValue,
    at_ms: u64,
    kind: Kind,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Kind {
    Connected { clean_start: bool, expiry_s: u32 },
    Disconnected { reason: Box<str> },
}

impl Kind {
    /// `stated` is the code with which the connection closed. `successor` is the Clean Start of a waiting connection.
    pub fn departure(stated: Option<Reason>, successor: Option<bool>) -> Kind {
        let reason = match (stated, successor) {
            (None | Some(Reason::SESSION_TAKEN_OVER), Some(true)) => "discarded",
            (None, Some(false)) | (Some(Reason::SESSION_TAKEN_OVER), _) => "takenover",
            (None, None) => "tcp_closed",
            (Some(Reason::SUCCESS), _) => "normal",
            (Some(Reason::DISCONNECT_WITH_WILL), _) => "disconnect_with_will_message",
            (Some(Reason::KEEP_ALIVE_TIMEOUT), _) => "keepalive_timeout",
            (Some(Reason::ADMINISTRATIVE_ACTION), _) => "kicked",
            (Some(Reason::NOT_AUTHORIZED | Reason::BAD_USER_NAME_OR_PASSWORD), _) => "not_authorized",
            (Some(Reason::MALFORMED_PACKET), _) => "malformed_packet",
            (Some(Reason::PACKET_TOO_LARGE), _) => "frame_too_large",
            (Some(Reason::QUOTA_EXCEEDED), _) => "quota_exceeded",
            (Some(Reason::SERVER_BUSY), _) => "server_busy",
            (Some(Reason::SERVER_SHUTTING_DOWN | Reason::USE_ANOTHER_SERVER), _) => "server_shutting_down",
            (Some(Reason::UNSPECIFIED | Reason::IMPLEMENTATION_SPECIFIC), _) => "internal_error",
            (Some(_), _) => "protocol_error",
        };
        Kind::Disconnected { reason: reason.into() }
    }
}

impl Event {
    fn bytes(&self) -> usize {
        let names = self.change.as_ref().map_or(0, |change| change.client.user.len() + change.client.client_id.len());
        2 * PAIR_BYTES + self.key.0.len() + names
    }

    fn is_connect(&self) -> bool {
        matches!(self.change, Some(Change { kind: Kind::Connected { .. }, .. }))
    }
}

impl Change {
    fn topic(&self) -> String {
        let last = if let Kind::Connected { .. } = self.kind { "connected" } else { "disconnected" };
        let client = topic::client_level(&self.client.client_id);
        format!("$SYS/brokers/{}/clients/{client}/{last}", self.client.link.node_id)
    }

    fn payload(&self) -> String {
        let PresenceValue { link, connected_ms, user, client_id } = &self.client;
        let mut fields = json!({
            "clientid": client_id,
            "username": (!user.is_empty()).then_some(user),
            "ipaddress": link.address.to_string(),
            "sockport": link.port,
            "protocol": "mqtt",
            "proto_name": if link.level == Version::V31 as u8 { "MQIsdp" } else { "MQTT" },
            "proto_ver": link.level,
            "connected_at": connected_ms,
            "ts": self.at_ms,
        });
        match self.kind {
            Kind::Connected { clean_start, expiry_s } => {
                fields["keepalive"] = link.keep_alive_s.into();
                fields["clean_start"] = clean_start.into();
                fields["expiry_interval"] = expiry_s.into();
            }
            Kind::Disconnected { ref reason } => {
                fields["reason"] = (**reason).into();
                fields["disconnected_at"] = self.at_ms.into();
            }
        }
        fields.to_string()
    }
}

impl Events {
    pub fn waiting_count(&self, namespace: NamespaceId) -> usize {
        self.backlogs.get(&namespace).map_or(0, |backlog| backlog.events.len())
    }

    pub fn forget(&mut self, namespace: NamespaceId) {
        let backlog = self.backlogs.remove(&namespace).unwrap_or_default();
        self.bytes -= backlog.events.iter().map(Event::bytes).sum::<usize>();
    }

    /// Lets a stalled namespace try again.
    pub fn resume(&mut self, namespace: NamespaceId) {
        if let Some(backlog) = self.backlogs.get_mut(&namespace) {
            backlog.is_stalled = false;
            self.due.push(namespace);
        }
    }

    fn push_back(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.due.push(event.key.namespace());
        self.backlogs.entry(event.key.namespace()).or_default().events.push_back(event);
    }

    fn push_front(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.backlogs.entry(event.key.namespace()).or_default().events.push_front(event);
    }

    /// Takes the next event, unless its client is among the `seen`.
    fn pop(&mut self, namespace: NamespaceId, seen: &mut BTreeSet<Key>) -> Option<Event> {
        let events = &mut self.backlogs.get_mut(&namespace)?.events;
        let event = if seen.insert(events.front()?.key.clone()) { events.pop_front()? } else { return None };
        self.bytes -= event.bytes();
        Some(event)
    }
}

impl Sessions {
    pub(super) fn announce(&mut self, session: &Key, client: PresenceValue, kind: Kind) {
        let change = Change { client, at_ms: self.now.wall_ms, kind };
        if self.events.bytes >= WAITING_BYTES_MAX
            && let Some(backlog) = self.events.backlogs.get_mut(&session.namespace())
            && backlog.is_stalled
        {
            backlog.has_dropped = true;
            return self.drop_event(session.namespace(), &change, DropReason::StorageFull);
        }
        self.events.push_back(Event { key: session.sibling(PRESENCE, &[]), change: Some(change) });
    }

    /// Handles the timer of a presence pair. The key-value pairs bound the events that arise here.
    pub(super) fn check_presence(&mut self, key: Key) {
        if !self.online.contains_key(&key.sibling(SESSION, &[])) {
            self.events.push_back(Event { key, change: None });
        }
    }

    /// Ends every decision: asks whether the namespaces with new events have listeners.
    pub(super) fn start_rounds(&mut self) {
        while let Some(namespace) = self.events.due.pop() {
            let is_running = self.sequels.iter().any(|sequel| match sequel {
                Sequel::Listeners { namespace: of, .. } | Sequel::Announced { namespace: of, .. } => *of == namespace,
                _ => false,
            });
            if is_running || self.events.backlogs.get(&namespace).is_none_or(|backlog| backlog.is_stalled) {
                continue;
            }
            // A round needs two more decisions.
            if self.chain_index + 2 >= DECISION_CHAIN_MAX {
                self.store.wake(Key::new(EVENTS, namespace, &[]));
                continue;
            }
            let name = topic::DOLLAR_EXCHANGE.into();
            let look = DeclareExchange { id: TopicId::NONE, name, settings: None, by_policy: false, is_given: true };
            let inline = self.run_inline(namespace, Command::DeclareExchange(look));
            self.sequels.push(Sequel::Listeners { namespace, inline });
        }
    }

    /// Routes one round of events. `reply` describes the exchange of the events.
    pub(super) fn route_events(&mut self, namespace: NamespaceId, reply: &Reply) {
        let is_received = match reply {
            Reply::Exchange(Ok(declared)) => declared.consumers > 0,
            Reply::Exchange(Err(QueueError::NoTopic)) => false,
            _ => return self.stall(namespace),
        };
        let first_inline = self.decision.inline_commands.len();
        let mut routed = Vec::new();
        let mut seen = BTreeSet::new();
        while seen.len() < TIMERS_MAX
            && self.decision_bytes < TIMER_BYTES_MAX
            && let Some(event) = self.events.pop(namespace, &mut seen)
        {
            if !is_received {
                self.remove(Table::Durable, event.key);
                continue;
            }
            let event = self.mend(event);
            if let Some(change) = &event.change {
                self.route_event(namespace, change);
                routed.push(event);
            }
        }
        if routed.is_empty() {
            return self.end_round(namespace);
        }
        self.sequels.push(Sequel::Announced { namespace, first_inline, events: routed });
    }

    /// Returns the `disconnected` that the client's key-value pair lacks, if that event must precede `event`.
    /// Else `event`.
    fn mend(&mut self, event: Event) -> Event {
        let pair = self.store.get(Table::Durable, &event.key).and_then(PresenceValue::decode);
        let Some(client) = pair.filter(|_| event.change.is_none() || event.is_connect()) else { return event };
        let key = event.key.clone();
        if event.is_connect() {
            self.events.push_front(event);
        }
        let kind = Kind::Disconnected { reason: SERVER_LOST.into() };
        Event { key, change: Some(Change { client, at_ms: self.now.wall_ms, kind }) }
    }

    fn route_event(&mut self, namespace: NamespaceId, change: &Change) {
        let topic = change.topic();
        let payload = change.payload();
        // A recording's default key is the client, which keeps a client's events in one partition.
        let client = Some(topic::recorded_client(&topic::session_queue(&change.client.client_id)).into());
        let route = Route { client, ..record::route(change.at_ms, &Message::of_broker(&topic, payload.as_bytes()), 0) };
        self.decision_bytes += route.batch.bytes().len();
        self.run_inline(namespace, Command::Route(Box::new(route)));
    }

    /// `results` has the route of each event.
    pub(super) fn announced(&mut self, namespace: NamespaceId, events: Vec<Event>, results: &[InlineResult]) {
        let mut is_refused = false;
        for (event, result) in events.into_iter().zip(results).rev() {
            let Some(change) = &event.change else { continue };
            match &result.reply {
                Reply::Routed(Ok(_)) if event.is_connect() && result.is_logged => {
                    let user = Some(&*change.client.user).filter(|user| !user.is_empty()).map(Into::into);
                    self.decision.accounts.insert(event.key.0.clone(), PaidBy::Account(Account { namespace, user }));
                    self.put(Table::Durable, event.key.clone(), change.client.encode());
                }
                Reply::Routed(Ok(_)) => self.remove(Table::Durable, event.key),
                Reply::Routed(Err(QueueError::Overloaded { .. } | QueueError::StorageFull | QueueError::Full(_))) => {
                    self.events.push_front(event);
                    is_refused = true;
                }
                _ => {
                    self.drop_event(namespace, change, DropReason::Unroutable);
                    self.remove(Table::Durable, event.key);
                }
            }
        }
        if is_refused { self.stall(namespace) } else { self.end_round(namespace) }
    }

    fn stall(&mut self, namespace: NamespaceId) {
        self.events.backlogs.entry(namespace).or_default().is_stalled = true;
        self.store.wake_at(self.now.wall_ms + RETRY_MS, Key::new(EVENTS, namespace, &[]));
    }

    fn end_round(&mut self, namespace: NamespaceId) {
        if self.events.waiting_count(namespace) > 0 {
            return self.events.due.push(namespace);
        }
        // A dropped `disconnected` has left its key-value pair behind.
        if self.events.backlogs.remove(&namespace).is_some_and(|backlog| backlog.has_dropped) {
            let pairs = self.store.under(Table::Durable, Key::new(PRESENCE, namespace, &[]));
            let keys: Vec<Key> = pairs.map(|(key, _)| key.clone()).collect();
            keys.into_iter().for_each(|key| self.store.wake(key));
        }
    }

    fn drop_event(&mut self, namespace: NamespaceId, change: &Change, reason: DropReason) {
        self.count_drop(namespace, 1);
        self.full_disk.drops.push(Dropped { namespace, topic: change.topic().into(), reason });
    }
}
