// SPDX-License-Identifier: Apache-2.0
//! Exports metrics under the names of RabbitMQ's Prometheus plugin, so existing dashboards and alerts keep working.
//!
//! Owns: the mapping to RabbitMQ's names. Only metrics with the same meaning are mapped; `text.rs` has the full set.
//! Must not know: how values are collected.
//!
//! Source: the output of RabbitMQ 4's plugin, and the queries of its Grafana dashboards.

use super::{Levels, Metrics};
use kernel::shard::ShardFigures;
use std::fmt::{self, Write};

/// The RabbitMQ version that the AMQP head reports.
const VERSION: &str = "4.0.5";

type Figure = fn(&ShardFigures) -> u64;

/// Appends the RabbitMQ metrics to `out`.
pub fn write(out: &mut String, metrics: &Metrics, levels: &Levels) -> fmt::Result {
    let sum = |figure: Figure| levels.shards.iter().map(figure).sum::<u64>();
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
        ("queues", sum(|figures| figures.queues)),
        ("consumers", sum(|figures| figures.queue_consumers)),
        ("queue_messages_ready", sum(|figures| figures.queue_ready)),
        ("queue_messages_unacked", sum(|figures| figures.queue_unsettled)),
        ("queue_messages", sum(|figures| figures.queue_ready + figures.queue_unsettled)),
        ("process_resident_memory_bytes", levels.resident_bytes.unwrap_or(0)),
        ("disk_space_available_bytes", levels.disk.map_or(0, |disk| disk.free_bytes)),
    ];
    for (name, value) in gauges {
        one(name, "gauge", "", value)?;
    }
    one("connections_opened_total", "counter", "", amqp.opened.get())?;
    one("connections_closed_total", "counter", "", amqp.ended.get())?;

    let counts: [(&str, Figure); 10] = [
        ("received", |figures| figures.queue_received),
        ("routed", |figures| figures.queue_flow.published),
        ("unroutable_dropped", |figures| figures.queue_unroutable),
        ("delivered", |figures| figures.queue_flow.delivered + figures.queue_flow.delivered_no_ack),
        ("delivered_consume_manual_ack", |figures| figures.queue_flow.delivered),
        ("delivered_consume_auto_ack", |figures| figures.queue_flow.delivered_no_ack),
        ("delivered_get_manual_ack", |figures| figures.queue_flow.taken),
        ("delivered_get_auto_ack", |figures| figures.queue_flow.taken_no_ack),
        ("redelivered", |figures| figures.queue_flow.redelivered),
        ("acknowledged", |figures| figures.queue_flow.acked),
    ];
    for (name, figure) in counts {
        one(&format!("global_messages_{name}_total"), "counter", "{protocol=\"amqp091\"}", sum(figure))?;
    }
    Ok(())
}
