// SPDX-License-Identifier: Apache-2.0
//! The paths about the broker as a whole: overview, `whoami`, and the features of RabbitMQ that Polylog lacks.
//!
//! A list of such a feature is empty, and a change is refused with the reason.

use super::connections::AMQP;
use super::rates::{self, StatKind, Subject};
use super::request::{Answer, Request, done, lacking, merged, not_found};
use crate::{about, answer};
use contract::support::Support;
use head_amqp::support;
use kernel::shard::Churn;
use ops::admin::{Query, Result, Right};
use ops::api::shapes::ListenerShape;
use serde_json::{Value, json};

/// The flags that RabbitMQ 4.3 requires (`rabbit_core_ff`), up to the version that Polylog announces. A flag says that
/// all nodes have passed an upgrade. Clients such as NServiceBus refuse to start on a broker that lacks one.
const FEATURE_FLAGS: &str = "classic_mirrored_queue_version classic_queue_type_delivery_support \
    direct_exchange_routing_v2 feature_flags_v2 implicit_default_bindings khepri_db listener_records_in_ets \
    maintenance_mode_status message_containers message_containers_deaths_v2 quorum_queue quorum_queue_non_voters \
    rabbitmq_4.0.0 restart_streams stream_filtering stream_queue stream_sac_coordinator_unblock_group \
    stream_single_active_consumer stream_update_config_command tracking_records_in_ets user_limits \
    virtual_host_metadata";

fn feature_flag(name: &str) -> Value {
    json!({
        "name": name, "state": "enabled", "stability": "required", "provided_by": "rabbit", "desc": "", "doc_url": "",
    })
}

/// As in RabbitMQ, the list leaves out the type that only federation declares.
fn exchange_types() -> Value {
    let usable = support::arguments(support::Subject::ExchangeType)
        .filter(|entry| matches!(entry.support, Support::Implemented(_)));
    let listed = usable.filter(|entry| entry.name != "x-federation-upstream");
    listed.map(|entry| json!({ "name": entry.name, "description": "", "enabled": true })).collect()
}

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    Ok(answer::json(&match (request.verb, path) {
        ("GET", ["overview"]) => return request.listing.one(overview(request).await?),
        ("GET", ["whoami"]) => {
            let user = request.admin.whoami()?;
            json!({ "name": user.name, "tags": user.tags, "is_internal_user": true })
        }
        ("GET", ["cluster-name"]) => json!({ "name": request.cluster_name() }),
        ("GET", ["feature-flags"]) => FEATURE_FLAGS.split_whitespace().map(feature_flag).collect(),
        ("PUT", ["feature-flags", name, "enable"]) if FEATURE_FLAGS.split_whitespace().any(|flag| flag == *name) => {
            return request.admin.require(Right::Administer).map(|_| done(()));
        }
        ("GET", ["extensions" | "global-parameters"] | ["deprecated-features", ..]) => json!([]),
        ("GET", ["federation-links" | "shovels" | "stream", ..]) => json!([]),
        // A queue has no leader, and the nodes of a cluster balance their shards by themselves.
        ("POST", ["rebalance", "queues", ..]) => return request.admin.require(Right::Administer).map(|_| done(())),
        _ => return Err(lacked(request.verb, path).map_or_else(not_found, |(what, instead)| lacking(what, instead))),
    }))
}

/// Returns the feature that a request needs, and the way around.
fn lacked(verb: &str, path: &[&str]) -> Option<(&'static str, &'static str)> {
    Some(match (verb, path) {
        ("PUT", ["cluster-name"]) => ("settable cluster name", "use the setting cluster.display_name"),
        ("PUT", ["global-parameters", _]) => ("global parameters", "the settings file configures the node"),
        ("PUT", ["feature-flags", _, "enable"]) => ("such feature flag", "every listed flag is always on"),
        (_, ["auth", "attempts", ..]) => {
            ("counters of logins", "the log and polylog_refusals_total show failed logins")
        }
        (_, ["tanzu" | "replication", ..] | ["definitions", "sync", ..]) => {
            ("standby replication", "a cluster or tiered storage keeps a copy in a bucket")
        }
        _ => return None,
    })
}

/// RabbitMQ's sums over queues and streams.
pub struct Sums {
    pub queues: u64,
    pub consumers: u64,
    pub lengths: [(&'static str, u64); 3],
    pub counters: Vec<(&'static str, u64)>,
}

impl Sums {
    pub async fn of(request: &Request<'_>, vhost: Option<&str>) -> Result<Sums> {
        let mut totals = request.admin.totals(vhost).await?;
        for stream in request.admin.streams(vhost).await? {
            totals.queues += 1;
            totals.consumers += stream.consumers.unwrap_or(0);
            totals.ready += stream.ready;
        }
        // A sum counts each publish once, whatever the number of queues that the publish reaches.
        totals.traffic.published = totals.received;
        let lengths = rates::lengths(totals.ready, totals.unacknowledged);
        let counters = rates::counters(&totals.traffic);
        Ok(Sums { queues: totals.queues, consumers: totals.consumers, lengths, counters })
    }
}

async fn overview(request: &Request<'_>) -> Result<Value> {
    let admin = request.admin;
    let mut sums = Sums::of(request, None).await?;
    let connections = admin.connections(None, AMQP, &Query::all()).await?.rows;
    let exchange_count = admin.exchanges(None, &Query { limit: 1, ..Query::all() }).await?.total;
    let subject = Subject::Overview { user: admin.whoami()?.name };
    let node = request.node_name();
    let version = head_amqp::Settings::default().version;
    let mut listeners = Vec::new();
    if admin.has(Right::Monitor) {
        listeners.extend(request.pages.listeners.get().into_iter().flatten().map(|found| listener(request, found)));
        // Only the node counts these, so a user who sees some vhosts does not get them.
        let amqp = request.pages.metrics.protocol("amqp");
        sums.counters.extend([
            ("confirm", amqp.confirmed.get()),
            ("drop_unroutable", amqp.dropped.get()),
            ("return_unroutable", amqp.returned.get()),
            ("get_empty", amqp.empty_polls.get()),
        ]);
    }
    let constants = json!({
        "management_version": &*version,
        "rabbitmq_version": &*version,
        "product_name": "Polylog",
        "product_version": crate::VERSION,
        // rabbitmqadmin 2 rejects an overview without these three fields.
        "erlang_version": "none",
        "erlang_full_version": "none",
        "statistics_db_event_queue": 0,
        "rates_mode": "basic",
        "disable_stats": false,
        "default_queue_type": "classic",
        "is_op_policy_updating_enabled": true,
        "cluster_tags": {},
        "node_tags": {},
        "exchange_types": exchange_types(),
    });
    let state = json!({
        "cluster_name": request.cluster_name(),
        "node": node,
        "listeners": listeners,
        "object_totals": {
            "channels": connections.iter().map(|connection| connection.channels.len()).sum::<usize>(),
            "connections": connections.len(),
            "consumers": sums.consumers,
            "exchanges": exchange_count,
            "queues": sums.queues,
        },
        "queue_totals": request.with_rates(subject.clone(), StatKind::Lengths, &sums.lengths),
        "churn_rates": churn(request),
        "contexts": [{ "node": node, "description": "RabbitMQ Management", "path": "/" }],
        "message_stats": request.with_rates(subject, StatKind::Counters, &sums.counters),
    });
    Ok(merged(constants, state))
}

/// Returns a listener's row, in which the protocol of a TLS listener ends in `/ssl`.
pub fn listener(request: &Request<'_>, listener: &ListenerShape) -> Value {
    let (host, port) = listener.address.rsplit_once(':').unwrap_or((&listener.address, "0"));
    let protocol = format!("{}{}", listener.protocol, if listener.tls { "/ssl" } else { "" });
    let host = host.trim_matches(['[', ']']);
    let port = port.parse::<u16>().unwrap_or(0);
    json!({ "node": request.node_name(), "protocol": protocol, "ip_address": host, "port": port })
}

pub fn churn(request: &Request<'_>) -> Value {
    let amqp = request.pages.metrics.protocol("amqp");
    let shards = request.pages.node.get().map(about::stats).unwrap_or_default();
    let queues = |stat: fn(Churn) -> u64| shards.values().map(|shard| stat(shard.queue_churn)).sum();
    let counters = [
        ("connection_created", amqp.opened.get()),
        ("connection_closed", amqp.ended.get()),
        ("channel_created", amqp.channels_opened.get()),
        ("channel_closed", amqp.channels_closed()),
        ("queue_declared", queues(|churn| churn.declared)),
        ("queue_created", queues(|churn| churn.created)),
        ("queue_deleted", queues(|churn| churn.deleted)),
    ];
    request.with_rates(Subject::Churn, StatKind::Counters, &counters)
}
