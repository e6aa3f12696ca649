// SPDX-License-Identifier: Apache-2.0
//! Explains in one word why a group lags.
//!
//! Owns: the order of the explanations. Must not know: how the past is sampled.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A partition is stuck if its commit stands still for so long. Clients commit every few seconds.
const STUCK_MS_MIN: u64 = 60_000;
/// A change of the lag below one part in so many is noise.
const NOISE_PARTS: f64 = 10.0;

/// A group with lag.
#[derive(Clone, Copy, Debug)]
pub struct Lagging<'a> {
    pub has_members: bool,
    pub is_stable: bool,
    /// The partition with the most lag, and the time for which its commit has stood still.
    pub topic: &'a str,
    pub partition: u32,
    pub stuck_ms: u64,
    /// The recent lags, oldest first, and the time between two points.
    pub lags: &'a [Option<f64>],
    pub step_ms: u64,
}

/// The reason for a group's lag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LagCause {
    /// The kind of the reason.
    pub reason: LagReason,
    /// The topic of the partition with the most lag.
    pub topic: String,
    /// That partition's index.
    pub partition: u32,
    /// The time for which a stuck partition's commit has stood still; otherwise 0.
    pub stuck_ms: u64,
    /// The growth of the lag in records per second, negative while the lag shrinks; 0 without a trend.
    pub growth_per_s: f64,
}

/// The kind of the reason for a lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LagReason {
    /// No consumer has joined.
    NoMembers,
    /// The members are dividing the partitions anew.
    Rebalancing,
    /// The commit of the partition with the most lag has stood still for a minute.
    StuckPartition,
    /// The members read more slowly than the producers write.
    TooSlow,
    /// The lag shrinks.
    CatchingUp,
    /// The members read as fast as the producers write.
    Steady,
    /// The node has not watched the group for long enough, or the group reads a topic that the user may not see.
    Unknown,
}

impl LagCause {
    pub fn of(group: &Lagging<'_>) -> LagCause {
        let Lagging { has_members, is_stable, topic, partition, stuck_ms, step_ms, lags } = *group;
        let known: Vec<(usize, f64)> = lags.iter().enumerate().filter_map(|(at, lag)| Some((at, (*lag)?))).collect();
        // Commits make a saw of the lag, so the trend compares the means of two halves.
        let (early, late) = known.split_at(known.len() / 2);
        let mean = |points: &[(usize, f64)]| {
            let (at, lag) = points.iter().fold((0.0, 0.0), |sum, (at, lag)| (sum.0 + *at as f64, sum.1 + lag));
            (at * step_ms as f64 / 1e3 / points.len() as f64, lag / points.len() as f64)
        };
        let trend = (early.len() >= 3).then(|| {
            let (early_s, early_lag) = mean(early);
            let (late_s, late_lag) = mean(late);
            let growth = late_lag - early_lag;
            // A large lag that moves by the same amount in every step is no noise.
            let is_even =
                known.is_sorted_by(|one, next| one.1 < next.1) || known.is_sorted_by(|one, next| one.1 > next.1);
            if is_even || growth.abs() * NOISE_PARTS > late_lag { growth / (late_s - early_s) } else { 0.0 }
        });
        let reason = match trend {
            _ if !has_members => LagReason::NoMembers,
            _ if !is_stable => LagReason::Rebalancing,
            _ if stuck_ms >= STUCK_MS_MIN => LagReason::StuckPartition,
            Some(growth) if growth > 0.0 => LagReason::TooSlow,
            Some(growth) if growth < 0.0 => LagReason::CatchingUp,
            Some(_) => LagReason::Steady,
            None => LagReason::Unknown,
        };
        LagCause {
            reason,
            topic: topic.to_owned(),
            partition,
            stuck_ms: if reason == LagReason::StuckPartition { stuck_ms } else { 0 },
            growth_per_s: trend.unwrap_or(0.0),
        }
    }

    /// The explanation in English.
    pub fn sentence(&self) -> String {
        let LagCause { topic, partition, .. } = self;
        let time = crate::text::span(self.stuck_ms);
        let rate = self.growth_per_s.abs();
        match self.reason {
            LagReason::NoMembers => "Records wait, and no consumer has joined the group.".to_owned(),
            LagReason::Rebalancing => "The members are dividing the partitions anew, which pauses reading.".to_owned(),
            LagReason::StuckPartition => format!("Partition {partition} of {topic} is stuck: no commit for {time}."),
            LagReason::TooSlow => format!("Consumers are slower than producers: the lag grows by {rate:.1} a second."),
            LagReason::CatchingUp => format!("The group is catching up: the lag shrinks by {rate:.1} a second."),
            LagReason::Steady => "Consumers keep pace with producers, so the lag holds steady.".to_owned(),
            LagReason::Unknown => format!("Partition {partition} of {topic} has the most lag. No trend is known."),
        }
    }
}
