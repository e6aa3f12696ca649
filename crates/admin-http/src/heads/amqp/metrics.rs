// SPDX-License-Identifier: Apache-2.0
//! Exports metrics under the names of RabbitMQ's Prometheus plugin, so existing dashboards and alerts keep working.
//!
//! Owns: the mapping to RabbitMQ's names. Only metrics of equal meaning are mapped; `ops::metrics` has the full set.
//! Must not know: how values are collected.
//!
//! Source: the output of RabbitMQ 4's plugin, and the queries of its Grafana dashboards.

use crate::exporter::{Exporter, Scrape};
use contract::Activity;
use kernel::shard::ShardStats;
use ops::admin::host::Pending;
use ops::metrics::objects::QueueRow;
use ops::metrics::page::{encode_labels, write_family};
use ops::metrics::{Levels, ProtocolMetrics};
use std::fmt::{self, Write};

/// The RabbitMQ version that the AMQP head reports.
const VERSION: &str = "4.0.5";
const HELP: &str = "Same as in RabbitMQ";
/// [`Activity::BODY_BYTES_BOUNDS`] as Prometheus 3 spells them. The dashboard compares these texts.
const SIZE_LABELS: [&str; Activity::BODY_BYTES_BOUNDS.len() + 1] =
    ["100.0", "1000.0", "10000.0", "100000.0", "1e+06", "1e+07", "5e+07", "1e+08", "+Inf"];

type Stat = fn(&ShardStats) -> u64;
type QueueStat = fn(&QueueRow) -> u64;

/// The families that `/metrics` has as sums.
const DEPTHS: [(&str, QueueStat); 3] = [
    ("messages_ready", |it| it.ready),
    ("messages_unacked", |it| it.unacked),
    ("messages", |it| it.ready + it.unacked),
];
const OTHER_QUEUE_STATS: [(&str, QueueStat); 9] = [
    ("messages_bytes", |it| it.bytes),
    ("consumers", |it| it.consumers),
    ("messages_published_total", |it| it.flow.published),
    ("messages_delivered_ack_total", |it| it.flow.delivered),
    ("messages_delivered_total", |it| it.flow.delivered_no_ack),
    ("get_ack_total", |it| it.flow.taken),
    ("get_total", |it| it.flow.taken_no_ack),
    ("messages_redelivered_total", |it| it.flow.redelivered),
    ("messages_acked_total", |it| it.flow.acked),
];

pub struct RabbitMqExporter;

impl Exporter for RabbitMqExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async { text(scrape) })
    }
}

/// The page `/metrics/detailed`.
pub fn detailed(scrape: &Scrape<'_>) -> Result<String, fmt::Error> {
    Ok(identity(scrape.levels, "detailed")? + &queues(scrape, "rabbitmq_detailed")?)
}

/// The dashboards join every series with these two.
fn identity(levels: &Levels, endpoint: &str) -> Result<String, fmt::Error> {
    let id = format!("polylog@{}", levels.cluster_id);
    let member = levels.cluster.nodes.iter().find(|node| node.is_local && node.address.is_some());
    let node = member.map_or(id.clone(), |node| format!("polylog-{}@{}", node.id, levels.cluster_id));
    let identity = encode_labels(&[
        ("rabbitmq_node", &node),
        ("rabbitmq_cluster", levels.cluster_name.as_ref().unwrap_or(&id)),
        ("rabbitmq_cluster_permanent_id", &id),
        ("rabbitmq_endpoint", endpoint),
    ]);
    let build = encode_labels(&[
        ("rabbitmq_version", VERSION),
        ("product_name", "Polylog"),
        ("product_version", levels.version),
    ]);
    let mut out = String::new();
    write_family(&mut out, "rabbitmq_identity_info", HELP, [(&identity, 1)])?;
    write_family(&mut out, "rabbitmq_build_info", HELP, [(&build, 1)])?;
    Ok(out)
}

fn queues(scrape: &Scrape<'_>, prefix: &str) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let rows = || scrape.objects.into_iter().flat_map(|counted| counted.stats.queues.iter());
    let (ready, unacked) = scrape.objects.map_or((0, 0), |counted| counted.stats.queue_sums);
    let all = QueueRow { ready, unacked, ..QueueRow::default() };
    for (name, stat) in DEPTHS {
        // One series without labels holds the queues beyond the bound, so that a dashboard's sum stays true.
        let rest = stat(&all) - rows().map(stat).sum::<u64>();
        let samples = rows().map(|it| (&it.labels, stat(it))).chain((rest > 0).then_some((&all.labels, rest)));
        write_family(&mut out, &format!("{prefix}_queue_{name}"), HELP, samples)?;
    }
    for (name, stat) in OTHER_QUEUE_STATS {
        write_family(&mut out, &format!("{prefix}_queue_{name}"), HELP, rows().map(|it| (&it.labels, stat(it))))?;
    }
    Ok(out)
}

fn write_sizes(out: &mut String, amqp: &ProtocolMetrics) -> fmt::Result {
    let name = "rabbitmq_message_size_bytes";
    let protocol = r#"protocol="amqp091""#;
    writeln!(out, "# HELP {name} {HELP}\n# TYPE {name} histogram")?;
    let mut count = 0;
    for (bound, counter) in SIZE_LABELS.iter().zip(&amqp.body_counts) {
        count += counter.get();
        writeln!(out, r#"{name}_bucket{{{protocol},le="{bound}"}} {count}"#)?;
    }
    writeln!(out, "{name}_sum{{{protocol}}} {}\n{name}_count{{{protocol}}} {count}", amqp.body_bytes.get())
}

pub fn text(scrape: &Scrape<'_>) -> Result<String, fmt::Error> {
    let Scrape { metrics, levels, .. } = scrape;
    let mut out = identity(levels, if scrape.is_per_object { "per-object" } else { "aggregated" })?;
    let sum = |stat: Stat| levels.shards.values().map(stat).sum::<u64>();
    let amqp = metrics.protocol("amqp");
    write_sizes(&mut out, &amqp)?;
    if scrape.is_per_object {
        out += &queues(scrape, "rabbitmq")?;
    } else {
        let all =
            QueueRow { ready: sum(|it| it.queue_ready), unacked: sum(|it| it.queue_unsettled), ..Default::default() };
        for (name, stat) in DEPTHS {
            write_family(&mut out, &format!("rabbitmq_queue_{name}"), HELP, [(&all.labels, stat(&all))])?;
        }
    }
    let mut one = |name: &str, labels: &str, value: u64| {
        write_family(&mut out, &format!("rabbitmq_{name}"), HELP, [(&labels.to_owned(), value)])
    };

    let gauges = [
        ("connections", amqp.connections()),
        ("channels", amqp.channels.get()),
        ("queues", sum(|stats| stats.queues)),
        ("consumers", sum(|stats| stats.queue_consumers)),
        ("erlang_uptime_seconds", levels.uptime_s),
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
        one(name, "", value)?;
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
        one(&format!("{name}_total"), "", value)?;
    }

    let counts: [(&str, Stat); 9] = [
        ("received", |stats| stats.queue_received),
        ("routed", |stats| stats.queue_flow.published),
        ("delivered", |ShardStats { queue_flow: it, .. }| {
            it.delivered + it.delivered_no_ack + it.taken + it.taken_no_ack
        }),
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
        one(&format!("global_messages_{name}_total"), "{protocol=\"amqp091\"}", value)?;
    }
    Ok(out)
}
