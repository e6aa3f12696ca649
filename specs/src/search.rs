// SPDX-License-Identifier: Apache-2.0
//! Visits every reachable state of a model, breadth first, so that a counterexample is as short as possible.
//!
//! Must not know: any particular model.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// A finite state machine with invariants. The default state is the initial state.
pub trait Model {
    type State: Copy + Default + Eq + Hash;
    type Step: Copy;
    type Violation;

    /// Every step, enabled or not.
    fn steps(&self) -> Vec<Self::Step>;
    /// Returns `None` if the state does not enable the step.
    fn apply(&self, state: Self::State, step: Self::Step) -> Option<Self::State>;
    fn violation(&self, state: &Self::State) -> Option<Self::Violation>;
}

/// A broken invariant, and the steps that lead there.
#[derive(Debug)]
pub struct Counterexample<V, S> {
    pub violation: V,
    pub steps: Vec<S>,
}

/// Returns the number of reachable states, or a shortest counterexample.
pub fn explore<M: Model>(model: &M) -> Result<usize, Counterexample<M::Violation, M::Step>> {
    let steps = model.steps();
    let mut seen = HashSet::<_, BuildHasherDefault<WordHasher>>::from_iter([M::State::default()]);
    // Each state, with the index of its predecessor and the step from there.
    let mut reached = vec![(M::State::default(), None::<(usize, M::Step)>)];
    let mut index = 0;
    while let Some(&(state, origin)) = reached.get(index) {
        if let Some(violation) = model.violation(&state) {
            let backwards = std::iter::successors(origin, |(before, _)| reached[*before].1);
            let mut steps: Vec<M::Step> = backwards.map(|(_, step)| step).collect();
            steps.reverse();
            return Err(Counterexample { violation, steps });
        }
        for &step in &steps {
            if let Some(next) = model.apply(state, step).filter(|next| *next != state && seen.insert(*next)) {
                reached.push((next, Some((index, step))));
            }
        }
        index += 1;
    }
    Ok(reached.len())
}

/// A state has many tiny fields, for which the default hasher is slow. A collision costs only time.
#[derive(Default)]
struct WordHasher(u64);

impl Hasher for WordHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_usize((*byte).into()));
    }

    fn write_usize(&mut self, word: usize) {
        self.0 = (self.0 ^ word as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
