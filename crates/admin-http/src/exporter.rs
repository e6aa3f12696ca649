// SPDX-License-Identifier: Apache-2.0
//! The way in which a head adds metrics to `/metrics`.
//!
//! Owns: the trait, and the cache for stats that are costly to count. Must not know: any metric.

use ops::Metrics;
use ops::admin::host::{Host, Pending};
use ops::metrics::Levels;
use ops::metrics::objects::Objects;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// A count that takes longer is abandoned, so that the scraper still gets the other metrics.
pub const COUNT_TIME_MAX: Duration = Duration::from_secs(2);
const CACHE_AGE_MAX: Duration = Duration::from_secs(5);

pub trait Exporter: Send + Sync {
    /// Returns whole families in the text format of Prometheus. Every scrape lists every family, even without samples.
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>>;
}

/// The sources of one scrape.
pub struct Scrape<'a> {
    pub metrics: &'a Metrics,
    pub levels: &'a Levels,
    /// Set only on the recovered node that owns the default namespace. A sum over all nodes then counts an object once.
    pub host: Option<&'a Arc<dyn Host>>,
    /// A family whose labels clients choose has at most this many series.
    pub series_max: usize,
    /// The topics, queues and groups of the namespaces whose home shards this node serves.
    pub objects: Option<&'a Counted<Objects>>,
    /// The page has one series for each object in place of their sum, where another product has both forms.
    pub is_per_object: bool,
}

/// The result of a count, with its age.
pub struct Counted<T> {
    pub stats: Arc<T>,
    pub age: Duration,
}

/// Lets one scrape at a time count, at most once in `CACHE_AGE_MAX`. Other scrapes get the previous stats.
pub struct Cache<T> {
    last: parking_lot::Mutex<Option<(Instant, Arc<T>)>>,
    /// The time of the latest count, successful or not.
    tried: Arc<Mutex<Option<Instant>>>,
}

impl<T> Default for Cache<T> {
    fn default() -> Cache<T> {
        Cache { last: Default::default(), tried: Arc::default() }
    }
}

impl<T> Cache<T> {
    /// Awaits `count` if a count is due, and returns the latest stats. A count that yields `None` changes nothing.
    pub async fn refresh(&self, count: impl Future<Output = Option<T>>) -> Option<Counted<T>> {
        if let Ok(mut tried) = self.tried.try_lock()
            && tried.is_none_or(|at| at.elapsed() >= CACHE_AGE_MAX)
        {
            *tried = Some(Instant::now());
            if let Some(stats) = count.await {
                *self.last.lock() = Some((Instant::now(), Arc::new(stats)));
            }
        }
        self.latest()
    }

    /// Like [`Self::refresh`], within [`COUNT_TIME_MAX`]. The stats are empty until a count has succeeded.
    pub async fn stats(&self, count: impl Future<Output = Option<T>>) -> Arc<T>
    where
        T: Default,
    {
        let counted = self.refresh(async { timeout(COUNT_TIME_MAX, count).await.ok()? }).await;
        counted.map(|counted| counted.stats).unwrap_or_default()
    }

    /// Like [`Self::refresh`], for a count that may outlast `wait`. That count goes on, and serves later callers.
    pub async fn refresh_aside(
        self: &Arc<Self>,
        wait: Duration,
        count: impl Future<Output = T> + Send + 'static,
    ) -> Option<Counted<T>>
    where
        T: Send + Sync + 'static,
    {
        let cache = self.clone();
        let counted = async move {
            let mut tried = cache.tried.clone().lock_owned().await;
            if tried.is_some_and(|at| at.elapsed() < CACHE_AGE_MAX) {
                return Ok(());
            }
            tokio::spawn(async move {
                let stats = Arc::new(crate::turns::aside(count).await);
                *cache.last.lock() = Some((Instant::now(), stats));
                *tried = Some(Instant::now());
            })
            .await
        };
        // The age of the stats tells whether the count has ended in time.
        let _ = timeout(wait, counted).await;
        self.latest()
    }

    /// Returns `None` until a count has succeeded.
    pub fn latest(&self) -> Option<Counted<T>> {
        self.last.lock().as_ref().map(|(at, stats)| Counted { stats: stats.clone(), age: at.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_count_runs_only_when_due_and_a_failed_count_keeps_the_previous_stats() {
        let cache = Cache::default();
        let refresh = async |count: Option<u32>| cache.refresh(async { count }).await.map(|counted| *counted.stats);
        assert_eq!((refresh(Some(1)).await, refresh(Some(2)).await), (Some(1), Some(1)));
        for (count, expected) in [(None, 1), (Some(3), 3)] {
            *cache.tried.lock().await = None;
            assert_eq!(refresh(count).await, Some(expected));
        }
    }
}
