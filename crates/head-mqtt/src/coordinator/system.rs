// SPDX-License-Identifier: Apache-2.0
//! The stats below `$SYS/broker`, under Mosquitto's names.
//!
//! Each namespace sees its own stats. The coordinator publishes changed values only while somebody subscribes, and
//! retains the values in memory. Only the kernel knows the length of queues, so a *census* asks, a slice at a time.
//!
//! Source: mosquitto(8), section "Broker Status".

use super::pairs::{CENSUS, Key, MessageValue, NEVER, RETAINED, SESSION, SHARE};
use super::store::{PAIR_BYTES, Table};
use super::verb::Traffic;
use super::{Request, Sequel, Sessions};
use crate::message::Message;
use crate::wire::Reason;
use crate::{record, topic};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::account::Account;
use kernel::api::coordinator::{InlineResult, PaidBy};
use kernel::api::query::{QueueMeasure, QueueQuery};
use kernel::{Command, Reply};
use model::NamespaceId;

/// A census asks about this many queues, and then pauses for a millisecond.
const SLICE_QUEUES_MAX: usize = 256;
/// The names of the values that a census yields.
const CENSUS_NAMES: [&str; 5] =
    ["store/messages/count", "messages/stored", "store/messages/bytes", "heap/current", "heap/maximum"];
const WINDOW_MINUTES: [f64; 3] = [1.0, 5.0, 15.0];

/// The stats of one namespace since the node started.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct NamespaceStats {
    pub connected: i64,
    connected_max: i64,
    connects: u64,
    expired: u64,
    traffic: Traffic,
    /// Messages that the queues of sessions and shares have dropped, for any reason.
    pub dropped: u64,
    loads: Loads,
    census: Option<Census>,
    /// The earliest start of the next census.
    census_ms: u64,
    heap_bytes_max: u64,
}

/// A count of the messages in the queues of sessions and shares, while the count is under way.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct Census {
    /// The next session or share. `None` after the last one.
    next: Option<Key>,
    messages: u64,
    bytes: u64,
}

#[derive(Clone, Copy)]
enum Load {
    PacketsReceived,
    PacketsSent,
    BytesReceived,
    BytesSent,
    PublishesReceived,
    PublishesSent,
    Dropped,
    Connects,
}

/// A socket belongs to a namespace only from its CONNECT on, so sockets and connections are the same figure.
const LOAD_NAMES: [(&str, Load); 9] = [
    ("messages/received", Load::PacketsReceived),
    ("messages/sent", Load::PacketsSent),
    ("bytes/received", Load::BytesReceived),
    ("bytes/sent", Load::BytesSent),
    ("publish/received", Load::PublishesReceived),
    ("publish/sent", Load::PublishesSent),
    ("publish/dropped", Load::Dropped),
    ("connections", Load::Connects),
    ("sockets", Load::Connects),
];

/// Exponential moving averages of amounts for each minute. The averages need no timer: each use first lets them decay.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Loads {
    at_s: u64,
    averages: [[f64; WINDOW_MINUTES.len()]; Load::Connects as usize + 1],
}

impl Loads {
    fn advance(&mut self, now_s: u64) {
        if now_s > self.at_s {
            let minutes = (now_s - std::mem::replace(&mut self.at_s, now_s)) as f64 / 60.0;
            let factors = WINDOW_MINUTES.map(|window| (-minutes / window).exp());
            for averages in &mut self.averages {
                averages.iter_mut().zip(factors).for_each(|(average, factor)| *average *= factor);
            }
        }
    }

    fn add(&mut self, load: Load, amount: u64) {
        let averages = self.averages[load as usize].iter_mut();
        averages.zip(WINDOW_MINUTES).for_each(|(average, window)| *average += amount as f64 / window);
    }

    fn values(&self) -> impl Iterator<Item = (String, String)> {
        LOAD_NAMES.into_iter().flat_map(|(name, load)| {
            let averages = WINDOW_MINUTES.into_iter().zip(self.averages[load as usize]);
            averages.map(move |(window, average)| (format!("load/{name}/{window}min"), format!("{average:.2}")))
        })
    }
}

fn stat_key(namespace: NamespaceId, name: &str) -> Key {
    Key::new(RETAINED, namespace, format!("$SYS/broker/{name}").as_bytes())
}

impl Sessions {
    fn stats_of(&mut self, namespace: NamespaceId) -> &mut NamespaceStats {
        let stats = self.stats.entry(namespace).or_default();
        stats.loads.advance(self.now.mono_us / 1_000_000);
        stats
    }

    pub(super) fn count_connection(&mut self, namespace: NamespaceId, change: i64) {
        let stats = self.stats_of(namespace);
        stats.connected += change;
        stats.connected_max = stats.connected_max.max(stats.connected);
        if change > 0 {
            stats.connects += 1;
            stats.loads.add(Load::Connects, 1);
        }
    }

    pub(super) fn count_expiry(&mut self, namespace: NamespaceId) {
        self.stats_of(namespace).expired += 1;
    }

    pub(super) fn count_drop(&mut self, namespace: NamespaceId, count: u64) {
        let stats = self.stats_of(namespace);
        stats.dropped += count;
        stats.loads.add(Load::Dropped, count);
    }

    pub(super) fn report(&mut self, request: &Request, mut traffic: Traffic) {
        let NamespaceStats { traffic: totals, loads, .. } = self.stats_of(request.ctx.namespace);
        totals.counters().zip(traffic.counters()).for_each(|(total, more)| *total = total.saturating_add(*more));
        let Traffic { received, sent } = traffic;
        loads.add(Load::PacketsReceived, received.packets);
        loads.add(Load::PacketsSent, sent.packets);
        loads.add(Load::BytesReceived, received.bytes);
        loads.add(Load::BytesSent, sent.bytes);
        loads.add(Load::PublishesReceived, received.publishes);
        loads.add(Load::PublishesSent, sent.publishes);
        self.answer(request, Reason::SUCCESS, &[]);
    }

    /// Brings the retained values up to date for a first subscriber.
    pub(super) fn prepare_system_topics(&mut self, namespace: NamespaceId) {
        if self.store.counts(namespace).system_subscriptions == 0 {
            self.publish_changes(namespace);
        }
    }

    pub(super) fn tick(&mut self, timer: Key) {
        let namespace = timer.namespace();
        let now_ms = self.now.wall_ms;
        if self.store.counts(namespace).system_subscriptions == 0 {
            // The next subscriber must wait for a census, and not get old values.
            return CENSUS_NAMES.into_iter().for_each(|name| self.remove(Table::Volatile, stat_key(namespace, name)));
        }
        self.publish_changes(namespace);
        // Aligned times merge the timers that subscribers start when they come and go.
        let next_ms = (now_ms + 1).next_multiple_of(self.settings.sys_interval_ms);
        self.store.wake_at(next_ms, timer);
        let stats = self.stats_of(namespace);
        if stats.census_ms <= now_ms {
            stats.census_ms = next_ms;
            let first = Census { next: Some(Key::new(SESSION, namespace, &[])), messages: 0, bytes: 0 };
            stats.census.get_or_insert(first);
            // The stats of this tick have left their queues by then.
            self.store.wake_at(now_ms + 1, Key::new(CENSUS, namespace, &[]));
        }
    }

    /// Asks for the next slice of a census, and for the namespace's memory.
    pub(super) fn continue_census(&mut self, namespace: NamespaceId) {
        let Some(from) = self.stats_of(namespace).census.as_mut().and_then(|census| census.next.take()) else {
            return;
        };
        let shares = (from.kind() == SESSION).then(|| self.store.onward(Key::new(SHARE, namespace, &[])));
        let mut keys = self.store.onward(from).chain(shares.into_iter().flatten()).map(|(key, _)| key.clone());
        let slice: Vec<Key> = keys.by_ref().take(SLICE_QUEUES_MAX).collect();
        let next = keys.next();
        drop(keys);
        let first = self.run_inline(namespace, Command::DescribeQueues(QueueQuery::Usage));
        for key in slice {
            let name = if key.kind() == SHARE { topic::share_queue(key.filter()) } else { key.queue() };
            self.decision_bytes += PAIR_BYTES + name.len();
            self.run_inline(namespace, Command::DescribeQueues(QueueQuery::Queue { name }));
        }
        self.sequels.push(Sequel::Counted {
            namespace,
            next,
            inline_commands: first..self.decision.inline_commands.len(),
        });
    }

    pub(super) fn counted(&mut self, namespace: NamespaceId, next: Option<Key>, results: &[InlineResult]) {
        let counts = self.store.counts(namespace);
        let stats = self.stats_of(namespace);
        let Some(Census { mut messages, mut bytes, .. }) = stats.census.take() else { return };
        let mut heap_bytes = 0;
        for result in results {
            let Reply::QueuesDescribed(Ok(report)) = &result.reply else { continue };
            heap_bytes = report.usage.as_ref().map_or(heap_bytes, |usage| usage.declared_bytes);
            for queue in &report.queues {
                messages += QueueMeasure::Records.of(&queue.depth, 0);
                bytes += queue.depth.bytes;
            }
        }
        if next.is_some() {
            stats.census = Some(Census { next, messages, bytes });
            return self.store.wake_at(self.now.wall_ms + 1, Key::new(CENSUS, namespace, &[]));
        }
        stats.heap_bytes_max = stats.heap_bytes_max.max(heap_bytes);
        let messages = messages + counts.retained as u64;
        let bytes = bytes + counts.retained_payload_bytes as u64;
        let values = [messages, messages, bytes, heap_bytes, stats.heap_bytes_max];
        for (name, value) in CENSUS_NAMES.into_iter().zip(values) {
            self.publish_stat(namespace, name, &value.to_string());
        }
    }

    fn publish_changes(&mut self, namespace: NamespaceId) {
        let loads: Vec<_> = self.stats_of(namespace).loads.values().collect();
        for (name, value) in self.system_values(namespace) {
            self.publish_stat(namespace, name, &value);
        }
        for (name, value) in loads {
            self.publish_stat(namespace, &name, &value);
        }
    }

    /// Publishes and retains a value, if the value has changed.
    fn publish_stat(&mut self, namespace: NamespaceId, name: &str, value: &str) {
        let key = stat_key(namespace, name);
        let topic = format!("$SYS/broker/{name}");
        let message = Message { retain: true, ..Message::of_broker(&topic, value.as_bytes()) };
        let stored = MessageValue { due_ms: NEVER, sender: &[], message }.encode();
        if self.store.get(Table::Volatile, &key) != Some(&stored) {
            self.decision.accounts.insert(key.0.clone(), PaidBy::Account(Account { namespace, user: None }));
            self.put(Table::Volatile, key, stored);
            self.run_inline(namespace, Command::Route(Box::new(record::route(self.now.wall_ms, &message, 0))));
        }
    }

    fn system_values(&mut self, namespace: NamespaceId) -> Vec<(&'static str, String)> {
        let counts = self.store.counts(namespace);
        let NamespaceStats { connected, connected_max, connects, expired, traffic, dropped, .. } =
            *self.stats_of(namespace);
        let Traffic { received, sent } = traffic;
        vec![
            ("version", format!("polylog version {}", env!("CARGO_PKG_VERSION"))),
            // The node's monotonic clock starts with the process.
            ("uptime", format!("{} seconds", self.now.mono_us / 1_000_000)),
            ("clients/total", counts.sessions.to_string()),
            ("clients/maximum", connected_max.to_string()),
            ("clients/connected", connected.to_string()),
            ("clients/active", connected.to_string()),
            ("clients/disconnected", (counts.sessions - connected).to_string()),
            ("clients/inactive", (counts.sessions - connected).to_string()),
            ("clients/expired", expired.to_string()),
            ("connections/socket/count", connects.to_string()),
            ("subscriptions/count", counts.subscriptions.to_string()),
            ("shared_subscriptions/count", counts.shared_subscriptions.to_string()),
            ("retained messages/count", counts.retained.to_string()),
            ("messages/received", received.packets.to_string()),
            ("messages/sent", sent.packets.to_string()),
            ("bytes/received", received.bytes.to_string()),
            ("bytes/sent", sent.bytes.to_string()),
            ("publish/messages/received", received.publishes.to_string()),
            ("publish/messages/sent", sent.publishes.to_string()),
            ("publish/messages/dropped", dropped.to_string()),
            ("publish/bytes/received", received.payload_bytes.to_string()),
            ("publish/bytes/sent", sent.payload_bytes.to_string()),
        ]
    }
}
