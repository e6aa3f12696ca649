// SPDX-License-Identifier: Apache-2.0
//! The lag of consumer groups on `/metrics`.
//!
//! Counting asks the coordinator about every group, so one scrape at a time counts, at most once in `CACHE_AGE_MAX`.
//! Other scrapes get the previous figures with their age.
//!
//! Owns: this cache and the bound on series. Must not know: how lag is counted or printed.

use crate::admin::RocketMqDialect;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::ShardId;
use node::Node;
use ops::admin::Admin;
use ops::admin::groups::Lags;
use ops::metrics::rocketmq::Census;
use ops::metrics::{GroupLag, GroupLevels};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const CACHE_AGE_MAX: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A group with a longer id gets no series, because a scraper stores every label.
const LABEL_BYTES_MAX: usize = 255;

pub struct Lag {
    /// At most this many pairs of group and topic get a series.
    series_max: usize,
    last: Mutex<Option<(Instant, GroupLevels)>>,
    /// The start of the latest count, successful or not.
    tried: Mutex<Option<Instant>>,
}

/// In a cluster only the owner of the default namespace reports lag, so a sum over the nodes counts each group once.
pub fn is_counted_here(node: &Node) -> bool {
    let catalog = node.catalog.load();
    let nodes = catalog.nodes();
    !nodes.is_cluster() || nodes.owner(ShardId::META).is_some_and(|owner| owner.id == nodes.local)
}

impl Lag {
    pub fn new(series_max: usize) -> Lag {
        Lag { series_max, last: Mutex::default(), tried: Mutex::default() }
    }

    /// Returns recent figures, or `None` until a count has succeeded.
    pub async fn look(&self, admin: &Admin, rocketmq: &RocketMqDialect) -> Option<GroupLevels> {
        if let Ok(mut tried) = self.tried.try_lock()
            && tried.is_none_or(|at| at.elapsed() >= CACHE_AGE_MAX)
        {
            *tried = Some(Instant::now());
            if let Ok(Ok(lags)) = tokio::time::timeout(TIMEOUT, admin.lags(DEFAULT_NAMESPACE)).await {
                let levels = self.levels(lags, self.census(rocketmq).await);
                *self.last.lock().await = Some((Instant::now(), levels));
            }
        }
        let last = self.last.lock().await;
        let (at, levels) = last.as_ref()?;
        Some(GroupLevels { age_s: at.elapsed().as_secs(), ..levels.clone() })
    }

    async fn census(&self, rocketmq: &RocketMqDialect) -> Option<Census> {
        let mut census = tokio::time::timeout(TIMEOUT, rocketmq.census(self.series_max)).await.ok()?.ok()?;
        if let Some((at, GroupLevels { rocketmq: Some(earlier), .. })) = &*self.last.lock().await {
            census.compare(earlier, at.elapsed());
        }
        Some(census)
    }

    fn levels(&self, lags: Lags, rocketmq: Option<Census>) -> GroupLevels {
        let shown = lags.records.iter().filter(|((group, _), _)| group.len() <= LABEL_BYTES_MAX).take(self.series_max);
        let shown: Vec<GroupLag> = shown
            .map(|((group, topic), &records)| GroupLag { group: group.to_string(), topic: topic.to_string(), records })
            .collect();
        GroupLevels {
            by_state: lags.states.into_iter().collect(),
            left_out: (lags.records.len() - shown.len()) as u64 + lags.incomplete,
            lag_max_records: lags.records.values().copied().max().unwrap_or(0),
            lags: shown,
            rocketmq,
            age_s: 0,
        }
    }
}
