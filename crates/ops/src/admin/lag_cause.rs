// SPDX-License-Identifier: Apache-2.0
//! Gathers the past of a group, from which the advisor explains the group's lag.

use super::Scope;
use super::groups::GroupAnswer;
use crate::advisor::lag_cause::{LagCause, Lagging};
use crate::history::{GroupSample, Key, Kind, Progress, Series};

/// The trend of the lag covers this time, or the shorter life of the group's series.
const TREND_MS: u64 = 120_000;

impl Scope {
    /// The series of the lag covers all topics of the group, so only a caller who `sees_all` of them gets a trend.
    pub(super) fn explain_lag(&self, group: &GroupAnswer, sees_all: bool) -> Option<LagCause> {
        let now_ms = self.host.now().wall_ms;
        let catalog = self.catalog();
        let namespace = self.ctx.namespace;
        let mut progress = Progress::default();
        let behind = group.offsets.iter().filter_map(|it| {
            let placement = catalog.by_name(&self.ctx, &it.topic)?.partitions.get(it.partition as usize)?;
            Some((it.lag?, placement.partition, it))
        });
        let (lag, partition, worst) = behind.max_by_key(|(lag, partition, _)| (*lag, *partition))?;
        progress.add(lag, partition, worst.committed_offset);
        let protocol = &*group.protocol;
        let id = &*group.group_id;
        let member_count = group.members.len() as u32;
        let sample = GroupSample { protocol, id, member_count, generation_id: 0, progress: Some(progress) };
        let recorder = self.host.history().lock();
        let past = recorder.watch.group(now_ms, namespace, sample);
        let key = Key::new(Kind::Group { protocol: protocol.into() }, namespace, id);
        let (step_ms, _, series) = recorder.read(&key, now_ms, TREND_MS);
        let lags = series.iter().find(|(series, _)| *series == Series::Lag && sees_all);
        Some(LagCause::of(&Lagging {
            // A group that receives over HTTP has no members, and is stable while it holds a lease.
            has_members: member_count > 0 || group.state == "Stable",
            is_stable: group.state == "Stable",
            topic: &worst.topic,
            partition: worst.partition,
            stuck_ms: past.map_or(0, |past| now_ms.saturating_sub(past.stands_since_ms)),
            lags: lags.map_or(&[][..], |(_, points)| points.as_slice()),
            step_ms,
        }))
    }
}
