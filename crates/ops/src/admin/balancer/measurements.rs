// SPDX-License-Identifier: Apache-2.0
//! The memory of the node that serves shard 0: the measured loads, and the previews that operators have seen.
//!
//! Must not know: how a sample is taken, or how a plan is made.

use super::averages::{Averages, per_second};
use super::shapes::{PartitionBalancer, PlanStep, RecordedMove, ShardLoads, StepState};
use kernel::telemetry::load::ShardLoad;
use kernel::telemetry::traffic::WINDOW_MS as SAMPLE_MS;
use std::collections::VecDeque;
use std::ops::Range;

/// A sample says something about the times within this distance. Older samples are dropped.
const NEAR_MS: u64 = 4 * SAMPLE_MS;
/// A preview changes with each sample at most, so a preview lasts for five minutes. The oldest preview is dropped.
const PREVIEWS_MAX: usize = 60;

#[derive(Default)]
pub struct Measurements {
    averages: Averages,
    /// The end of each recent sample, with the loads of all shards. The newest sample comes last.
    totals: VecDeque<(u64, Vec<u64>)>,
    /// The reason why the latest sample is missing.
    failure: Option<String>,
    /// The time for which every sample has called for an automatic plan.
    uneven_ms: u64,
    previews: VecDeque<(String, Vec<PlanStep>)>,
}

impl Measurements {
    /// A sample counts only if every shard has answered, because a silent shard would look like the best target.
    pub(super) fn add(&mut self, end_ms: u64, sample: Result<Vec<ShardLoad>, String>, window_ms: u64) {
        self.totals.retain(|(at_ms, _)| end_ms.abs_diff(*at_ms) < NEAR_MS);
        if let Ok(sample) = &sample {
            self.averages.add(sample, window_ms);
            self.totals.push_back((end_ms, sample.iter().map(|shard| per_second(shard.total)).collect()));
        }
        self.failure = sample.err();
    }

    pub(super) fn averages(&self, shard_count: usize) -> Result<&Averages, String> {
        let measured_count = self.averages.others.len();
        match &self.failure {
            Some(why) => Err(why.clone()),
            None if measured_count != shard_count => Err(unmeasured(measured_count)),
            None => Ok(&self.averages),
        }
    }

    /// Notes whether the latest sample calls for a plan, and returns true once that has lasted for a tenth of a window.
    /// A consumer that replays a topic can outweigh even the longest average, but soon leaves the shortest average.
    pub(super) fn confirm_imbalance(&mut self, is_uneven: bool, window_ms: u64) -> bool {
        self.uneven_ms = if is_uneven { self.uneven_ms + SAMPLE_MS } else { 0 };
        self.uneven_ms > window_ms / 10
    }

    /// Gives each recent move the loads of the last sample before its plan, and of the first sample after its plan.
    /// A sample does not count if a move of another plan has changed the load of either shard in between.
    pub(super) fn annotate(&self, state: &mut PartitionBalancer) {
        let is_running = |it: &RecordedMove| it.state == StepState::Moving || (it.is_open() && !state.paused);
        let begun = state.moves.iter().filter(|it| matches!(it.state, StepState::Moving | StepState::Done));
        let begun: Vec<RecordedMove> = begun.cloned().collect();
        for plan in state.moves.chunk_by_mut(|one, other| one.plan == other.plan) {
            let ended_ms = plan.iter().filter_map(|it| it.ended_ms).max().filter(|_| !plan.iter().any(is_running));
            let is_near = |early_ms: u64, late_ms: u64| (early_ms..early_ms + NEAR_MS).contains(&late_ms);
            let before = self.totals.iter().rfind(|(end_ms, _)| is_near(*end_ms, plan[0].planned_ms));
            let after = ended_ms.and_then(|at_ms| self.totals.iter().find(|it| is_near(at_ms + SAMPLE_MS, it.0)));
            let before = before.map(|(end_ms, totals)| (end_ms.saturating_sub(SAMPLE_MS)..plan[0].planned_ms, totals));
            let after = ended_ms.zip(after).map(|(at_ms, (end_ms, totals))| (at_ms..*end_ms, totals));
            for recorded in plan {
                let RecordedMove { plan, step: PlanStep { from, to, .. }, .. } = *recorded;
                let loads = |(time, totals): &(Range<u64>, &Vec<u64>)| {
                    // Two quick moves can be seen to end in the same poll, so the times alone do not order them.
                    let interferes = |other: &RecordedMove| {
                        other.plan != plan
                            && [other.step.from, other.step.to].iter().any(|shard| [from, to].contains(shard))
                            && other.planned_ms < time.end
                            && (other.plan > plan || other.ended_ms.is_none_or(|ended_ms| ended_ms > time.start))
                    };
                    let loads = ShardLoads { from: *totals.get(from as usize)?, to: *totals.get(to as usize)? };
                    (!begun.iter().any(interferes)).then_some(loads)
                };
                recorded.before = recorded.before.or_else(|| loads(before.as_ref()?));
                if recorded.state == StepState::Done {
                    recorded.after = recorded.after.or_else(|| loads(after.as_ref()?));
                }
            }
        }
    }

    pub(super) fn keep_preview(&mut self, id: &str, steps: &[PlanStep]) {
        self.previews.retain(|(kept, _)| kept != id);
        self.previews.push_front((id.to_owned(), steps.to_vec()));
        self.previews.truncate(PREVIEWS_MAX);
    }

    pub(super) fn preview(&self, id: &str) -> Option<Vec<PlanStep>> {
        self.previews.iter().find(|(kept, _)| kept == id).map(|(_, steps)| steps.clone())
    }
}

pub(super) fn unmeasured(shard: usize) -> String {
    format!("the load of shard {shard} is not measured yet; try again in ten seconds")
}
