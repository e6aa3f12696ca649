// SPDX-License-Identifier: Apache-2.0
//! Exports metrics under the names of RabbitMQ's Prometheus plugin, so existing dashboards and alerts keep working.
//!
//! Owns: the mapping to RabbitMQ's names. Only metrics of equal meaning are mapped; `ops::metrics` has the full set.
//! Must not know: how values are collected.
//!
//! Source: the output of RabbitMQ 4's plugin, and the queries of its Grafana dashboards.

use crate::exporter::{Exporter, Scrape};
use kernel::shard::ShardStats;
use ops::admin::host::Pending;
use ops::metrics::{Levels, Metrics};
use std::fmt::{self, Write};

/// The RabbitMQ version that the AMQP head reports.
const VERSION: &str = "4.0.5";

type Stat = fn(&ShardStats) -> u64;

pub struct RabbitMqExporter;

impl Exporter for RabbitMqExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async { text(scrape.metrics, scrape.levels) })
    }
}

pub fn text(metrics: &Metrics, levels: &Levels) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let sum = |stat: Stat| levels.shards.values().map(stat).sum::<u64>();
    let amqp = metrics.protocol("amqp");
    let mut one = |name: &str, kind: &str, labels: &str, value: u64| {
        writeln!(out, "# HELP rabbitmq_{name} Same as in RabbitMQ")?;
        writeln!(out, "# TYPE rabbitmq_{name} {kind}\nrabbitmq_{name}{labels} {value}")
    };
    let node = format!("polylog@{}", levels.cluster_id);
    let identity =
        format!("{{rabbitmq_node=\"{node}\",rabbitmq_cluster=\"{node}\",rabbitmq_cluster_permanent_id=\"{node}\"}}");
    let build =
        format!("{{rabbitmq_version=\"{VERSION}\",product_name=\"Polylog\",product_version=\"{}\"}}", levels.version);
    one("identity_info", "untyped", &identity, 1)?;
    one("build_info", "untyped", &build, 1)?;

    let gauges = [
        ("connections", amqp.connections()),
        ("channels", amqp.channels.get()),
        ("queues", sum(|stats| stats.queues)),
        ("consumers", sum(|stats| stats.queue_consumers)),
        ("queue_messages_ready", sum(|stats| stats.queue_ready)),
        ("queue_messages_unacked", sum(|stats| stats.queue_unsettled)),
        ("queue_messages", sum(|stats| stats.queue_ready + stats.queue_unsettled)),
        ("process_resident_memory_bytes", levels.resident_bytes.unwrap_or(0)),
        ("global_publishers", amqp.publishers.get()),
        ("global_consumers", sum(|stats| stats.queue_consumers)),
        ("resident_memory_limit_bytes", levels.machine.memory_bytes_max),
        ("process_open_fds", levels.machine.open_files),
        ("process_max_fds", levels.machine.open_files_max),
        ("process_open_tcp_sockets", metrics.connections()),
        ("process_max_tcp_sockets", levels.machine.open_files_max),
        ("alarms_free_disk_space_watermark", sum(|stats| stats.storage_full.into()).min(1)),
        // The node accepts publishes until the disk is full, because its reserve is already allocated.
        ("disk_space_available_limit_bytes", 0),
        ("disk_space_available_bytes", levels.disk.map_or(0, |disk| disk.free_bytes)),
    ];
    for (name, value) in gauges {
        one(name, "gauge", "", value)?;
    }
    let churn = [
        ("connections_opened", amqp.opened.get()),
        ("connections_closed", amqp.ended.get()),
        ("channels_opened", amqp.channels_opened.get()),
        ("channels_closed", amqp.channels_closed()),
        ("queues_declared", sum(|stats| stats.queue_churn.declared)),
        ("queues_created", sum(|stats| stats.queue_churn.created)),
        ("queues_deleted", sum(|stats| stats.queue_churn.deleted)),
    ];
    for (name, value) in churn {
        one(&format!("{name}_total"), "counter", "", value)?;
    }

    let counts: [(&str, Stat); 9] = [
        ("received", |stats| stats.queue_received),
        ("routed", |stats| stats.queue_flow.published),
        ("delivered", |stats| stats.queue_flow.delivered + stats.queue_flow.delivered_no_ack),
        ("delivered_consume_manual_ack", |stats| stats.queue_flow.delivered),
        ("delivered_consume_auto_ack", |stats| stats.queue_flow.delivered_no_ack),
        ("delivered_get_manual_ack", |stats| stats.queue_flow.taken),
        ("delivered_get_auto_ack", |stats| stats.queue_flow.taken_no_ack),
        ("redelivered", |stats| stats.queue_flow.redelivered),
        ("acknowledged", |stats| stats.queue_flow.acked),
    ];
    let of_sessions = [
        ("received_confirm", amqp.confirms_requested.get()),
        ("confirmed", amqp.confirmed.get()),
        ("unroutable_dropped", amqp.dropped.get()),
        ("unroutable_returned", amqp.returned.get()),
        ("get_empty", amqp.empty_polls.get()),
    ];
    for (name, value) in counts.map(|(name, stat)| (name, sum(stat))).into_iter().chain(of_sessions) {
        one(&format!("global_messages_{name}_total"), "counter", "{protocol=\"amqp091\"}", value)?;
    }
    Ok(out)
}
