// SPDX-License-Identifier: Apache-2.0
//! Publisher confirms: numbers a channel's publishes and coalesces their outcomes into acks and nacks.
//!
//! Numbers start at 1 with `confirm.select`. Outcomes may arrive in any order. Confirms are generated when output is
//! polled, so one frame can cover many outcomes. A decided prefix becomes one `ack` with `multiple`; other outcomes go
//! out singly. Each `nack` goes out singly and first, because a `multiple` ack covers every earlier unconfirmed
//! publish.
//!
//! Bound: one byte per publish from the oldest undecided to the newest. The caller limits this window.

use crate::wire::Method;
use crate::wire::methods::{BasicAck, BasicNack};
use std::collections::VecDeque;

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message is safely stored, or was unroutable.
    Accepted,
    /// A queue rejected the message.
    Rejected,
}

/// `basic.ack` or `basic.nack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirm {
    pub tag: u64,
    pub multiple: bool,
    pub outcome: Outcome,
}

impl From<Confirm> for Method {
    fn from(told: Confirm) -> Method {
        let Confirm { tag: delivery_tag, multiple, outcome } = told;
        match outcome {
            Outcome::Accepted => BasicAck { delivery_tag, multiple }.into(),
            // `requeue` has no meaning for a publisher. False avoids suggesting that the broker retries.
            Outcome::Rejected => BasicNack { delivery_tag, multiple, requeue: false }.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Undecided,
    Decided(Outcome),
    Sent,
}

/// The confirm window of one channel.
#[derive(Debug)]
pub struct Confirms {
    /// Sequence number of `window[0]`.
    first: u64,
    window: VecDeque<State>,
    /// Publishes decided since confirms were last sent.
    fresh: Vec<u64>,
}

impl Default for Confirms {
    fn default() -> Confirms {
        Confirms { first: 1, window: VecDeque::new(), fresh: Vec::new() }
    }
}

impl Confirms {
    /// Registers a publish and returns its sequence number.
    pub fn publish(&mut self) -> u64 {
        self.window.push_back(State::Undecided);
        self.first + self.window.len() as u64 - 1
    }

    /// Records a publish's outcome. The first outcome wins.
    pub fn decide(&mut self, number: u64, outcome: Outcome) {
        let state = number.checked_sub(self.first).and_then(|at| self.window.get_mut(at as usize));
        if let Some(state) = state
            && *state == State::Undecided
        {
            *state = State::Decided(outcome);
            self.fresh.push(number);
        }
    }

    /// Emits the confirms that are due, in sending order.
    pub fn tell(&mut self, mut say: impl FnMut(Confirm)) {
        let mut run = None;
        let mut run_count = 0;
        while let Some(state) = self.window.front()
            && *state != State::Undecided
        {
            match state {
                State::Decided(Outcome::Accepted) => {
                    run = Some(self.first);
                    run_count += 1;
                }
                State::Decided(outcome) => say(Confirm { tag: self.first, multiple: false, outcome: *outcome }),
                State::Undecided | State::Sent => {}
            }
            self.window.pop_front();
            self.first += 1;
        }
        if let Some(tag) = run {
            say(Confirm { tag, multiple: run_count > 1, outcome: Outcome::Accepted });
        }
        for number in self.fresh.drain(..) {
            let state = number.checked_sub(self.first).and_then(|at| self.window.get_mut(at as usize));
            if let Some(state) = state
                && let State::Decided(outcome) = *state
            {
                *state = State::Sent;
                say(Confirm { tag: number, multiple: false, outcome });
            }
        }
    }

    /// Whether confirms are due.
    pub fn has_due(&self) -> bool {
        !self.fresh.is_empty()
    }

    /// Number of publishes from the oldest undecided to the newest.
    pub fn window(&self) -> usize {
        self.window.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn told(confirms: &mut Confirms) -> Vec<String> {
        let mut lines = Vec::new();
        confirms.tell(|told| {
            let name = if told.outcome == Outcome::Accepted { "ack" } else { "nack" };
            lines.push(format!("{name} {}{}", told.tag, if told.multiple { " multiple" } else { "" }));
        });
        lines
    }

    #[test]
    fn a_decided_prefix_is_confirmed_at_once_and_the_rest_singly() {
        let mut confirms = Confirms::default();
        assert_eq!((1..=6).map(|_| confirms.publish()).collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6]);
        confirms.decide(3, Outcome::Accepted);
        assert_eq!(told(&mut confirms), ["ack 3"]);
        confirms.decide(1, Outcome::Accepted);
        confirms.decide(2, Outcome::Rejected);
        confirms.decide(2, Outcome::Accepted);
        confirms.decide(4, Outcome::Accepted);
        confirms.decide(6, Outcome::Rejected);
        assert_eq!(told(&mut confirms), ["nack 2", "ack 4 multiple", "nack 6"]);
        assert_eq!(told(&mut confirms), Vec::<String>::new());
        confirms.decide(5, Outcome::Accepted);
        confirms.decide(0, Outcome::Accepted);
        confirms.decide(7, Outcome::Accepted);
        assert_eq!(told(&mut confirms), ["ack 5"]);
        assert_eq!((confirms.window(), confirms.has_due()), (0, false));
    }

    proptest! {
        /// Randomly publishes, decides and flushes. A client that applies the confirms must learn exactly the decided
        /// outcomes.
        #[test]
        fn confirms_convey_the_decided_outcomes(steps in proptest::collection::vec((0..4u8, 0..40u64), 0..120)) {
            let mut confirms = Confirms::default();
            let mut decided: BTreeMap<u64, Outcome> = BTreeMap::new();
            let mut waiting: Vec<u64> = Vec::new();
            let mut known: BTreeMap<u64, Outcome> = BTreeMap::new();
            for (step, number) in steps {
                match step {
                    0 | 1 => waiting.push(confirms.publish()),
                    2 if number > 0 && number <= (waiting.len() + known.len()) as u64 => {
                        let outcome = if number % 5 == 0 { Outcome::Rejected } else { Outcome::Accepted };
                        confirms.decide(number, outcome);
                        decided.entry(number).or_insert(outcome);
                    }
                    _ => {
                        confirms.tell(|told| {
                            let about = |number: &u64| *number == told.tag || (told.multiple && *number < told.tag);
                            for number in waiting.iter().copied().filter(about) {
                                known.insert(number, told.outcome);
                            }
                            waiting.retain(|number| !about(number));
                        });
                        prop_assert_eq!(&known, &decided);
                    }
                }
            }
        }
    }
}
