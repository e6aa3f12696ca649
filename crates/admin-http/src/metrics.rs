// SPDX-License-Identifier: Apache-2.0
//! `/metrics`: the node's own metrics, the series of its objects, and the metrics of each head.

use crate::about;
use crate::exporter::{COUNT_TIME_MAX, Counted, Scrape};
use crate::pages::Pages;
use crate::v1::call::Call;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use model::ShardId;
use node::Node;
use ops::metrics::objects::{self, Objects};
use ops::metrics::rights::visible_part;
use ops::metrics::{CONTENT_TYPE, DiskLevels, Levels};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The families of a page.
#[derive(Clone, Copy)]
pub enum Form {
    Usual,
    /// See [`Scrape::is_per_object`].
    PerObject,
    /// Only the families that this function writes.
    Only(fn(&Scrape<'_>) -> Result<String, fmt::Error>),
}

pub async fn scrape(call: &Call<'_>, form: Form) -> Response {
    // A scrape from the node's own machine has no login, and sees everything.
    let shown = |text: String| call.admin().map(|scraper| visible_part(&text, scraper)).unwrap_or(text);
    match text(call.pages, form).await.map(shown) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn text(pages: &Pages, form: Form) -> Result<String, fmt::Error> {
    let levels = levels(pages).await;
    let host = pages.host.get().filter(|_| pages.node.get().is_some_and(|node| owns_default_namespace(node)));
    let series_max = |node: &Arc<Node>| node.settings.current().loaded.settings.metrics_group_lag_series_max as usize;
    let series_max = pages.node.get().map_or(0, series_max);
    let counted = count_objects(pages, &levels, series_max).await;
    let objects = counted.as_ref();
    let is_per_object = matches!(form, Form::PerObject);
    let scrape = Scrape { metrics: &pages.metrics, levels: &levels, host, series_max, objects, is_per_object };
    if let Form::Only(write) = form {
        return write(&scrape);
    }
    let mut text = pages.metrics.text(levels.clone())?;
    text += &objects::text(objects.map(|it| (&*it.stats, it.age.as_secs())))?;
    for exporter in &pages.exporters {
        text += &exporter.text(&scrape).await?;
    }
    Ok(text)
}

async fn count_objects(pages: &Pages, levels: &Levels, series_max: usize) -> Option<Counted<Objects>> {
    let node = pages.node.get()?.clone();
    let shards: BTreeSet<ShardId> = levels.shards.keys().copied().map(ShardId).collect();
    let totals = move |shard, topic| node.shard(shard)?.with(&node, |shard| shard.topic_totals(topic));
    let count = Objects::count(pages.host.get()?.clone(), shards.clone(), series_max, totals);
    // After a shard has moved away, an earlier count would repeat the series of the new owner.
    pages.objects.refresh_aside(COUNT_TIME_MAX, count).await.filter(|it| it.stats.shards.is_subset(&shards))
}

fn owns_default_namespace(node: &Node) -> bool {
    let catalog = node.catalog.load();
    let nodes = catalog.nodes();
    !nodes.is_cluster() || nodes.owner(ShardId::META).is_some_and(|owner| owner.id == nodes.local)
}

async fn levels(pages: &Pages) -> Levels {
    let disk = pages.disk.current().await;
    let node = pages.node.get();
    let ring = node.and_then(|node| Some((node.encryption.cipher.ring()?.head, node.clock.now().wall_ms)));
    Levels {
        version: crate::VERSION,
        cluster_id: pages.about.cluster_id.clone(),
        cluster_name: node.and_then(|node| about::given_name(node)),
        uptime_s: pages.about.started.elapsed().as_secs(),
        cluster: pages.host.get().map(|host| host.cluster()).unwrap_or_default(),
        peers: node.map(|node| about::peers(node)).unwrap_or_default(),
        formats: node.map_or([0; 2], |node| [node.format.get().0, node.upgrade.own.format.0]),
        key_version: ring.map_or(0, |(head, _)| head.version),
        key_age_s: ring.map_or(0, |(head, now_ms)| now_ms.saturating_sub(head.made_ms) / 1000),
        decryption_failures: node.map_or(0, |node| node.encryption.cipher.failure_count()),
        alerts: pages.host.get().map(|host| host.outlet().board().lock().levels()).unwrap_or_default(),
        started_at_s: pages.about.started_at_ms / 1000,
        shards: node.map(about::stats).unwrap_or_default(),
        mailbox_bytes: node.map_or(0, |node| about::mailbox_bytes(node)),
        backup_age_s: node.and_then(|node| about::instant_age_s(node)),
        stored: node.map(about::stored).unwrap_or_default(),
        forward: node.and_then(|node| node.forwarding.get()).map(|forwarding| forwarding.levels()),
        session_bytes: pages.about.memory.used_bytes() as u64,
        session_refusals: pages.about.memory.refusal_count(),
        refusals: node::process::logging::refusal_counts(),
        resident_bytes: node::process::machine::resident_bytes(),
        machine: about::machine(pages),
        limits: pages.about.limits,
        disk: disk.map(|disk| DiskLevels {
            used_bytes: disk.used_bytes,
            disk_bytes: disk.disk_bytes,
            free_bytes: disk.disk_free_bytes,
        }),
    }
}
