// SPDX-License-Identifier: Apache-2.0
//! The `$SYS` topics, under Mosquitto's names.
//!
//! Each namespace sees its own figures. The coordinator publishes changed values only while somebody subscribes, and
//! retains the values in memory.

use super::notes::{Key, MessageNote, NEVER, RETAINED};
use super::store::Table;
use super::verb::Traffic;
use super::{Request, Sessions};
use crate::message::Message;
use crate::record;
use crate::wire::{Properties, Qos, Reason};
use kernel::Command;
use kernel::coordinator::PaidBy;
use kernel::payer::Payer;
use model::NamespaceId;

/// The figures of one namespace since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    connected: i64,
    connected_max: i64,
    traffic: Traffic,
    /// Messages that the queues of sessions and shares have dropped, for any reason.
    dropped: u64,
}

impl Sessions {
    pub(super) fn count_connection(&mut self, namespace: NamespaceId, change: i64) {
        let figures = self.figures.entry(namespace).or_default();
        figures.connected += change;
        figures.connected_max = figures.connected_max.max(figures.connected);
    }

    pub(super) fn count_drop(&mut self, namespace: NamespaceId, count: u64) {
        self.figures.entry(namespace).or_default().dropped += count;
    }

    pub(super) fn report(&mut self, request: &Request, mut traffic: Traffic) {
        let totals = self.figures.entry(request.ctx.namespace).or_default().traffic.counters();
        totals.zip(traffic.counters()).for_each(|(total, more)| *total = total.saturating_add(*more));
        self.answer(request, Reason::SUCCESS, &[]);
    }

    /// Brings the retained values up to date for a first subscriber.
    pub(super) fn prepare_system_topics(&mut self, namespace: NamespaceId) {
        if self.store.counts(namespace).system_subscriptions == 0 {
            self.publish_changes(namespace);
        }
    }

    pub(super) fn tick(&mut self, timer: Key) {
        if self.store.counts(timer.namespace()).system_subscriptions > 0 {
            self.publish_changes(timer.namespace());
            // Aligned times merge the timers that subscribers start when they come and go.
            self.store.wake_at((self.now.wall_ms + 1).next_multiple_of(self.sys_interval_ms), timer);
        }
    }

    fn publish_changes(&mut self, namespace: NamespaceId) {
        for (name, value) in self.system_values(namespace) {
            let message = Message {
                qos: Qos::AtLeastOnce,
                retain: true,
                publisher: 0,
                since_ms: 0,
                topic: &format!("$SYS/broker/{name}"),
                properties: Properties::default(),
                payload: value.as_bytes(),
            };
            let key = Key::new(RETAINED, namespace, message.topic.as_bytes());
            let note = MessageNote { due_ms: NEVER, sender: &[], message }.encode();
            if self.store.get(Table::Volatile, &key) != Some(&note) {
                self.decision.payers.insert(key.0.clone(), PaidBy::Payer(Payer { namespace, user: None }));
                self.put(Table::Volatile, key, note);
                self.act(namespace, Command::Route(Box::new(record::route(self.now.wall_ms, &message, 0))));
            }
        }
    }

    fn system_values(&self, namespace: NamespaceId) -> Vec<(&'static str, String)> {
        let counts = self.store.counts(namespace);
        let Figures { connected, connected_max, traffic, dropped } =
            self.figures.get(&namespace).copied().unwrap_or_default();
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
