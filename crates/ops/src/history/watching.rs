// SPDX-License-Identifier: Apache-2.0
//! Takes the samples of the watch that need a walk or a request: new topics, and the partitions of busy topics.
//!
//! Must not know: when a sample is due.

use crate::admin::host::Host;
use crate::admin::{Result, Scope, topics};
use crate::advisor::load::BYTES_PER_S_MIN;
use std::sync::Arc;

/// The watch follows the partitions of this many topics, the busiest first.
const BUSY_TOPICS_MAX: usize = 256;
/// The watch holds 16 bytes for each partition of those topics, and leaves out the topics beyond this sum.
const BUSY_PARTITIONS_MAX: usize = 20_000;

/// Notes the topics that are new since the last call. The first call only learns the present topics.
pub fn watch_births(host: &Arc<dyn Host>) {
    let catalog = host.catalog();
    let before = host.history().lock().watch.catalog.clone();
    if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &catalog)) {
        return;
    }
    let mut born = Vec::new();
    let mut namespaces = Vec::new();
    for scope in catalog.access.namespaces().filter_map(|(name, _)| Scope::system(host, name).ok()) {
        namespaces.push(scope.ctx.namespace);
        if let Some(before) = &before {
            born.extend(
                catalog.topics(&scope.ctx).map(|it| it.id).filter(|id| before.by_id(&scope.ctx, *id).is_none()),
            );
        }
    }
    let watch = &mut host.history().lock().watch;
    // The catalog of a starting node may still lack its namespaces.
    if before.is_some() {
        watch.keep_namespaces(&namespaces);
    }
    watch.track_births(host.now().wall_ms, catalog, born);
}

/// Notes the end offsets of the topics that are busy enough for skew to matter.
pub(super) async fn watch_ends(host: &Arc<dyn Host>) -> Result<()> {
    let catalog = host.catalog();
    let heavy = host.history().lock().heavy_topics(BYTES_PER_S_MIN);
    let mut all = Vec::new();
    let mut capacity = BUSY_PARTITIONS_MAX;
    for (key, _) in heavy.into_iter().take(BUSY_TOPICS_MAX) {
        let Some(namespace) = catalog.access.namespace_name(key.namespace) else { continue };
        let scope = Scope::system(host, namespace)?;
        let topic = catalog.by_name(&scope.ctx, &key.name).filter(|it| (2..=capacity).contains(&it.partitions.len()));
        let Some(topic) = topic else { continue };
        capacity -= topic.partitions.len();
        let ends = topics::describe(&scope, &topic.partitions).await?.into_iter().map(|it| Some(it?.high.0));
        all.extend(ends.collect::<Option<Vec<u64>>>().map(|ends| (topic.id, ends)));
    }
    host.history().lock().watch.track_ends(host.now().wall_ms, all);
    Ok(())
}
