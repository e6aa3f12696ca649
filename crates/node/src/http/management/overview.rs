// SPDX-License-Identifier: Apache-2.0
//! The broker at a glance: what dashboards show first.

use super::{Answer, Asked, json, queues};
use kernel::survey::Flow;
use serde_json::{Value, json as object};
use std::time::Instant;

impl Asked<'_> {
    pub async fn overview(&self) -> Answer {
        let (mut flow, mut rates) = ([0_u64; Flow::COUNTS], [0.0; Flow::COUNTS]);
        let (mut ready, mut out, mut queues, mut consumers, mut exchanges) = (0, 0, 0, 0, 0);
        let now = Instant::now();
        for vhost in self.vhosts() {
            exchanges += self.surveyed_exchanges(&vhost).await?.len();
            for figures in self.surveyed_queues(&vhost).await? {
                queues += 1;
                consumers += figures.consumer_count;
                ready += figures.depth.ready;
                out += figures.depth.leased + figures.depth.held;
                let of_queue = self.pages.rates.look(figures.queue.id, figures.flow, now);
                for (at, count) in figures.flow.counts().into_iter().enumerate() {
                    flow[at] += count;
                    rates[at] += of_queue[at];
                }
            }
        }
        let looks = self.looks().await;
        let channels: usize = looks.values().map(|look| look.client.channels.len()).sum();
        let version = head_amqp::Settings::default().version;
        let listeners = self.pages.listeners.get().into_iter().flatten().map(|listener| {
            let (host, port) = listener.address.rsplit_once(':').unwrap_or((&listener.address, "0"));
            object!({
                "node": self.node_name(), "protocol": listener.protocol, "ip_address": host, "port": port.parse().unwrap_or(0_u16),
            })
        });
        let types = ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];
        let types = types.map(|name| object!({ "name": name, "description": "", "enabled": true }));
        Ok(json(&object!({
            "management_version": &*version,
            "rabbitmq_version": &*version,
            "product_name": "Polylog",
            "product_version": crate::VERSION,
            "cluster_name": self.node_name(),
            "node": self.node_name(),
            "rates_mode": "basic",
            "exchange_types": types,
            "listeners": listeners.collect::<Vec<Value>>(),
            "object_totals": {
                "channels": channels, "connections": looks.len(), "consumers": consumers, "exchanges": exchanges, "queues": queues,
            },
            "queue_totals": { "messages": ready + out, "messages_ready": ready, "messages_unacknowledged": out },
            "message_stats": queues::stats(Flow::of_counts(flow), rates),
        })))
    }

    pub fn node_row(&self) -> Value {
        let about = &self.pages.about;
        object!({
            "name": self.node_name(),
            "type": "disc",
            "running": true,
            "uptime": about.started.elapsed().as_millis() as u64,
            "mem_used": crate::process::machine::resident_bytes(),
            "mem_alarm": false,
            "disk_free_alarm": false,
            "being_drained": false,
            "partitions": [],
        })
    }
}
