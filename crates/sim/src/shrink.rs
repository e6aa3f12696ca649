// SPDX-License-Identifier: Apache-2.0
//! Shrinks a failing run by dropping operations while the failure stays the same.
//!
//! Owns: the search, which removes ever smaller chunks of the plan.
//! Must not know: the meaning of operations.

use crate::scenarios::{Failure, Outcome, Setup};

/// Most runs spent on one failure.
pub const RUNS_MAX: u32 = 400;

/// Returns the smallest setup found that still fails like `failure`, with its outcome.
pub fn shrink(setup: &Setup, plan: Vec<usize>, failure: &Failure, run: impl Fn(&Setup) -> Outcome) -> (Setup, Outcome) {
    let attempt = |keep: &[usize]| {
        let setup = Setup { keep: Some(keep.to_vec()), trace: false, ..setup.clone() };
        let outcome = run(&setup);
        let same = outcome.failure.as_ref().is_some_and(|other| other.kind == failure.kind);
        same.then_some(outcome)
    };
    let mut kept = plan;
    let mut best = None;
    let mut runs = 0;
    let mut chunk = kept.len().div_ceil(2).max(1);
    loop {
        let mut smaller = false;
        let mut from = 0;
        while from < kept.len() && runs < RUNS_MAX {
            let to = (from + chunk).min(kept.len());
            let without: Vec<usize> = kept[..from].iter().chain(&kept[to..]).copied().collect();
            runs += 1;
            if let Some(outcome) = attempt(&without) {
                kept = without;
                best = Some(outcome);
                smaller = true;
            } else {
                from = to;
            }
        }
        if runs >= RUNS_MAX || (chunk == 1 && !smaller) {
            break;
        }
        if !smaller || chunk > kept.len() {
            chunk = (chunk / 2).max(1);
        }
    }
    let setup = Setup { keep: Some(kept), trace: false, ..setup.clone() };
    let outcome = best.unwrap_or_else(|| run(&setup));
    (setup, outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_operations_that_matter_are_left() {
        let run = |setup: &Setup| {
            let keep = setup.keep.as_deref().unwrap_or(&[]);
            let fails = keep.contains(&17) && keep.contains(&42);
            Outcome { failure: fails.then(|| Failure::new("lost")), ..Outcome::default() }
        };
        let setup = Setup::of(1, 1);
        let (small, outcome) = shrink(&setup, (0..100).collect(), &Failure::new("lost"), run);
        assert_eq!(small.keep, Some(vec![17, 42]));
        assert_eq!(outcome.failure, Some(Failure::new("lost")));
    }
}
