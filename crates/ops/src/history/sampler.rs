// SPDX-License-Identifier: Apache-2.0
//! Takes the samples: one query of each shard, the node's own counters, and the lag of the groups.
//!
//! Owns: the source of each series. Must not know: when a sample is due.
//! Invariant: the work of [`Sampler::sample`] follows the number of objects with traffic, never the number of objects.

use super::recorder::{Coverage, Key, Kind, Series};
use super::rings::STEP_MS;
use super::watching::{watch_births, watch_ends};
use crate::Metrics;
use crate::admin::groups::{count_lags, visible_groups};
use crate::admin::host::Host;
use crate::admin::{AdminError, Result, Scope};
use crate::histogram::Counts;
use crate::metrics::ProtocolMetrics;
use kernel::api::query::QueueQuery;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::telemetry::traffic::Window;
use kernel::{Command, Reply};
use model::ShardId;
use std::collections::BTreeMap;
use std::sync::Arc;

const COUNTED: [Series; 4] = [Series::In, Series::Out, Series::BytesIn, Series::BytesOut];
/// Operators are no clients, so their requests stay out of the node's sums.
const ADMINISTRATION: &str = "http";

/// Remembers the counters of the previous sample.
#[derive(Default)]
pub struct Sampler {
    step: Option<u64>,
    readings: BTreeMap<&'static str, Reading>,
}

/// The counters of one protocol, or their growth.
#[derive(Clone, Copy, Default)]
struct Reading {
    counts: [u64; COUNTED.len()],
    publish_times: Counts,
    connections: u64,
}

impl Sampler {
    /// Samples the step that has just ended. Returns true if a topic had traffic, so that a lag may have changed.
    pub async fn sample(&mut self, host: &Arc<dyn Host>, metrics: &Metrics) -> bool {
        let step = (host.now().wall_ms / STEP_MS).saturating_sub(1);
        let previous = self.step.replace(step);
        if previous == Some(step) {
            return false;
        }
        let mut grown = Vec::new();
        for (name, protocol) in metrics.protocols().into_iter().filter(|(name, _)| *name != ADMINISTRATION) {
            let now = Reading::of(&protocol);
            grown.push((Key::protocol(name), now.since(self.readings.insert(name, now).unwrap_or_default())));
        }
        grown.push((Key::node(), grown.iter().fold(Reading::default(), |sum, (_, reading)| sum.plus(reading))));
        // A shard that does not answer leaves a gap, because a topic may span all shards.
        let windows = windows(host).await.ok();
        let coverage = match &windows {
            None => Coverage::Local,
            Some(windows) if windows.iter().all(|window| window.is_complete) => Coverage::Complete,
            Some(_) => Coverage::Shards,
        };
        let mut recorder = host.history().lock();
        recorder.begin(step, coverage);
        // After a missed sample, the counters have grown for several steps.
        let step_count = previous.map_or(1, |previous| step.saturating_sub(previous).max(1));
        grown.iter().for_each(|(key, reading)| recorder.record(key, &reading.stats(step_count)));
        let Some(windows) = windows else { return false };
        let bytes = |window: &Window| window.topics.iter().map(|row| row.bytes_in + row.bytes_out).sum::<u64>();
        let rates: Vec<f64> = windows.iter().map(|window| bytes(window) as f64 * 1e3 / STEP_MS as f64).collect();
        recorder.watch.track_shards(&rates);
        let backlog: u64 = windows.iter().map(|window| window.backlog).sum();
        recorder.record(&Key::node(), &[(Series::Backlog, backlog as f32)]);
        for row in windows.iter().flat_map(|window| &window.topics) {
            let counts = [row.records_in, row.records_out, row.bytes_in, row.bytes_out];
            let stats = [0, 1, 2, 3].map(|at| (COUNTED[at], counts[at] as f32));
            recorder.record(&Key::new(Kind::Topic, row.namespace, row.name.clone()), &stats);
        }
        for row in windows.iter().flat_map(|window| &window.queues) {
            let stats = [(Series::In, row.records_in), (Series::Out, row.records_out), (Series::Backlog, row.backlog)];
            let key = Key::new(Kind::Queue, row.namespace, row.name.clone());
            recorder.record(&key, &stats.map(|(series, value)| (series, value as f32)));
        }
        windows.iter().any(|window| !window.topics.is_empty())
    }
}

/// Records the lag of every group, and the sum. The work follows the number of namespaces and committed offsets.
///
/// # Errors
/// The first error of a namespace. The other namespaces have their lags, and the sum stays as it was.
pub async fn sample_lags(host: &Arc<dyn Host>) -> Result<()> {
    watch_births(host);
    let mut sum = 0;
    let mut first_error = None;
    for (name, _) in host.catalog().access.namespaces() {
        match sample_lags_in(host, name).await {
            Ok(lag) => sum += lag,
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    first_error.map_or(Ok(()), Err)?;
    host.history().lock().record(&Key::node(), &[(Series::Lag, sum as f32)]);
    watch_ends(host).await
}

/// Returns the sum of the namespace's lags.
async fn sample_lags_in(host: &Arc<dyn Host>, namespace: &str) -> Result<u64> {
    let scope = Scope::system(host, namespace)?;
    let mut groups = visible_groups(&scope, None).await?;
    count_lags(&scope, &mut groups).await?;
    let mut recorder = host.history().lock();
    let samples: Vec<_> = groups.iter().map(|group| group.sample()).collect();
    recorder.watch.track_groups(host.now().wall_ms, scope.ctx.namespace, &samples);
    for (lag, group) in groups.iter().filter_map(|group| group.lag.zip(Some(group))) {
        let kind = Kind::Group { protocol: group.protocol.as_str().into() };
        let key = Key::new(kind, scope.ctx.namespace, group.group_id.as_str());
        recorder.record_lag(&key, lag, group.lag_seconds.unwrap_or(0));
    }
    Ok(groups.iter().filter_map(|group| group.lag).sum())
}

async fn windows(host: &Arc<dyn Host>) -> Result<Vec<Window>> {
    let queries =
        (0..host.catalog().shard_count()).map(|shard| (ShardId(shard), Command::DescribeQueues(QueueQuery::Traffic)));
    let window = |reply| match reply {
        Reply::QueuesDescribed(Ok(report)) => report.traffic.map(|window| *window).ok_or_else(AdminError::wrong_reply),
        _ => Err(AdminError::wrong_reply()),
    };
    Scope::system(host, DEFAULT_NAMESPACE)?.ask_shards(queries.collect()).await?.into_iter().map(window).collect()
}

impl Reading {
    fn of(protocol: &ProtocolMetrics) -> Reading {
        let counters = [&protocol.messages_in, &protocol.messages_out, &protocol.received, &protocol.sent];
        let publish_times = protocol.publish_time.counts();
        let connections = protocol.connections();
        Reading { counts: counters.map(|counter| counter.get()), publish_times, connections }
    }

    fn since(self, earlier: Reading) -> Reading {
        let counts = std::array::from_fn(|at| self.counts[at] - earlier.counts[at]);
        Reading { counts, publish_times: self.publish_times.since(&earlier.publish_times), ..self }
    }

    fn plus(self, other: &Reading) -> Reading {
        Reading {
            counts: std::array::from_fn(|at| self.counts[at] + other.counts[at]),
            publish_times: self.publish_times.plus(&other.publish_times),
            connections: self.connections + other.connections,
        }
    }

    fn stats(&self, step_count: u64) -> Vec<(Series, f32)> {
        let counts = COUNTED.into_iter().zip(self.counts.map(|count| count as f32 / step_count as f32));
        let p99 = self.publish_times.quantile_us(0.99).map(|us| (Series::PublishP99, us as f32 / 1e3));
        counts.chain([(Series::Connections, self.connections as f32)]).chain(p99).collect()
    }
}
