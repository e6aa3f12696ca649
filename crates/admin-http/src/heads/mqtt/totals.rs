// SPDX-License-Identifier: Apache-2.0
//! The counts of the MQTT coordinator, for `/v1` and for `/metrics`.

use super::lists::ask;
use crate::exporter::{COUNT_TIME_MAX, Cache, Exporter, Scrape};
use crate::v1::call::Call;
use head_mqtt::inspect::{Inquiry, Totals};
use ops::admin::host::{Host, Pending};
use ops::admin::{Admin, Result};
use ops::metrics::page::{Measure, Samples, render};
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use tokio::time::timeout;

/// The counts of one namespace, including the objects that the user may not see.
#[derive(Serialize, JsonSchema)]
pub struct MqttTotals {
    /// The sessions of connected and absent clients.
    sessions: u64,
    /// The connected clients.
    connected: u64,
    /// The subscriptions that are not shared.
    subscriptions: u64,
    /// The memberships in shared subscriptions.
    shared_subscriptions: u64,
    /// The retained messages.
    retained: u64,
    /// The size of their payloads.
    retained_bytes: u64,
    /// The messages that sessions and shared subscriptions have dropped since the node started.
    dropped: u64,
    /// The events about connects and disconnects that wait for room.
    waiting_events: u64,
}

pub async fn get(call: &Call<'_>) -> Result<MqttTotals> {
    let totals: Totals = ask(&call.admin()?.enter(call.namespace())?, Inquiry::Totals).await?;
    let Totals { sessions, connected, subscriptions, shared_subscriptions, retained, dropped, waiting_events, .. } =
        totals;
    let retained_bytes = totals.retained_payload_bytes;
    Ok(MqttTotals {
        sessions,
        connected,
        subscriptions,
        shared_subscriptions,
        retained,
        retained_bytes,
        dropped,
        waiting_events,
    })
}

type ByVhost = Vec<(Arc<str>, Totals)>;

/// A failed count stores no vhost, because no metric could tell the age of the previous count.
#[derive(Default)]
pub struct TotalsExporter(Cache<ByVhost>);

impl Exporter for TotalsExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, std::result::Result<String, fmt::Error>> {
        Box::pin(async {
            let Some(host) = scrape.host else { return text(Arc::default()) };
            let counting = timeout(COUNT_TIME_MAX, count(host, scrape.series_max));
            let counted = self.0.refresh(async { Some(counting.await.unwrap_or_default()) }).await;
            text(counted.map(|counted| counted.stats).unwrap_or_default())
        })
    }
}

/// Leaves out a vhost whose shard does not answer, and the vhosts beyond the bound on series.
async fn count(host: &Arc<dyn Host>, series_max: usize) -> ByVhost {
    let admin = Admin::operator(host.clone(), std::net::Ipv4Addr::LOCALHOST.into());
    let mut counted = Vec::new();
    let names: Vec<Arc<str>> = host.catalog().access.namespaces().map(|(name, _)| name.clone()).collect();
    for name in names {
        if counted.len() < series_max
            && let Ok(scope) = admin.enter(&name)
            && let Ok(totals) = ask(&scope, Inquiry::Totals).await
        {
            counted.push((name, totals));
        }
    }
    counted
}

pub fn text(vhosts: Arc<ByVhost>) -> std::result::Result<String, fmt::Error> {
    render(move |page| {
        let of = |value: fn(&Totals) -> u64| -> Samples<u64> {
            vhosts.iter().map(|(name, totals)| (vec![("vhost", name.to_string())], value(totals))).collect()
        };
        let help = "MQTT sessions of connected and absent clients";
        page.levels("mqtt_sessions", Measure::Count, help, of(|totals| totals.sessions))?;
        let help = "Connected MQTT clients, on all nodes";
        page.levels("mqtt_connected", Measure::Count, help, of(|totals| totals.connected))?;
        let help = "MQTT subscriptions, including the memberships in shared subscriptions";
        let subscriptions = of(|totals| totals.subscriptions + totals.shared_subscriptions);
        page.levels("mqtt_subscriptions", Measure::Count, help, subscriptions)?;
        page.levels("mqtt_retained_messages", Measure::Count, "Retained MQTT messages", of(|totals| totals.retained))?;
        let help = "Payloads of retained MQTT messages";
        page.levels("mqtt_retained", Measure::Bytes, help, of(|totals| totals.retained_payload_bytes))?;
        let help = "Messages that MQTT sessions and shared subscriptions have dropped";
        page.counts("mqtt_dropped", Measure::Count, help, of(|totals| totals.dropped))?;
        let help = "Events about MQTT connects and disconnects that wait for room";
        page.levels("mqtt_waiting_events", Measure::Count, help, of(|totals| totals.waiting_events))
    })
}
