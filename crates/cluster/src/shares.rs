// SPDX-License-Identifier: Apache-2.0
//! Divides one rate quota among the nodes by their demand, without a leader.
//!
//! Every node hears every other node's [`Demand`] once a round, and computes only its own share.
//!
//! Owns: the arithmetic. Must not know: what the quota counts, or how a demand travels.
//! Invariants:
//! - A node's share is the part that max-min fairness would give that node if the node wanted everything. A share thus
//!   lies between `1 / nodes` and 1, and a client that moves to an idle node never waits for a round.
//! - Such shares overlap while nodes are idle. The nodes repay the use beyond the quota, so the mean rate holds.
//!
//! The unit of work is the second of the whole quota, and the unit of a rate is the whole quota.

/// An idle cluster saves this much, like an idle node.
const SAVINGS_S: f64 = 1.0;

/// One node's use of the quota in its last round.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Demand {
    /// The rate at which the node's clients were charged.
    pub rate: f64,
    /// The work charged since the caller last passed this node's demand to [`Pool::end_round`].
    pub charged_s: f64,
    /// Charged work for which the node's clients still wait.
    pub debt_s: f64,
    /// A client waited, so the node would use a larger share.
    pub is_throttled: bool,
}

/// One node's account of the whole cluster's use.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pool {
    /// The work of all nodes that the quota has not paid yet. A negative value is savings.
    overdraft_s: f64,
}

/// Returns this node's part of the quota. A node without a new report stays in `others` with its last demand.
pub fn share(others: &[Demand]) -> f64 {
    let mut modest: Vec<f64> = others.iter().filter(|other| !other.is_throttled).map(|other| other.rate).collect();
    modest.sort_by(f64::total_cmp);
    let mut left = 1.0;
    let mut claimants = others.len() as f64 + 1.0;
    for rate in modest {
        if rate >= left / claimants {
            break;
        }
        (left, claimants) = (left - rate, claimants - 1.0);
    }
    left / claimants
}

impl Default for Pool {
    fn default() -> Pool {
        Pool { overdraft_s: -SAVINGS_S }
    }
}

impl Pool {
    /// Ends a round of `seconds`, and returns the work that this node must add to its own debt.
    pub fn end_round(&mut self, seconds: f64, own: Demand, others: &[Demand]) -> f64 {
        let sum = |part: fn(&Demand) -> f64| others.iter().map(part).sum::<f64>() + part(&own);
        self.overdraft_s = (self.overdraft_s + sum(|node| node.charged_s) - seconds).max(-SAVINGS_S);
        // A node's own debts already cover all work of a node that works alone.
        let uncovered_s = self.overdraft_s - sum(|node| node.debt_s);
        let blame: fn(&Demand) -> f64 = |node| node.charged_s + node.debt_s;
        if uncovered_s > 0.0 && blame(&own) > 0.0 { uncovered_s * blame(&own) / sum(blame) } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const TICKS_PER_S: usize = 50;
    const TICK_S: f64 = 1.0 / TICKS_PER_S as f64;

    /// A node with a token bucket, and a client that waits for each debt.
    #[derive(Clone, Default)]
    struct Node {
        pool: Pool,
        share: f64,
        paid_at_s: f64,
        /// The work that the client may still send at its own pace.
        wish_s: f64,
        round: Demand,
        received: Vec<Demand>,
        served_s: f64,
    }

    impl Node {
        fn charge(&mut self, now_s: f64, work_s: f64) {
            self.paid_at_s = self.paid_at_s.max(now_s - SAVINGS_S) + work_s / self.share;
        }
    }

    /// Returns each node's mean rate. The nodes end their rounds at different times. `wish` takes a node and a second.
    fn run(count: usize, seconds: usize, batch_s: f64, wish: impl Fn(usize, usize) -> f64) -> Vec<f64> {
        let idle =
            Node { share: 1.0, paid_at_s: -SAVINGS_S, received: vec![Demand::default(); count], ..Node::default() };
        let mut nodes = vec![idle; count];
        for tick in 0..seconds * TICKS_PER_S {
            let now_s = tick as f64 * TICK_S;
            for at in 0..count {
                let node = &mut nodes[at];
                let rate = wish(at, tick / TICKS_PER_S);
                node.wish_s = (node.wish_s + rate * TICK_S).min(rate + batch_s);
                while rate > 0.0 && node.wish_s >= batch_s && node.paid_at_s <= now_s {
                    node.charge(now_s, batch_s);
                    (node.wish_s, node.served_s) = (node.wish_s - batch_s, node.served_s + batch_s);
                    node.round.charged_s += batch_s;
                    node.round.is_throttled |= node.paid_at_s > now_s;
                }
                if tick % TICKS_PER_S == TICKS_PER_S - 1 - 7 * at {
                    let round = std::mem::take(&mut node.round);
                    let debt_s = (node.paid_at_s - now_s).max(0.0) * node.share;
                    let is_throttled = round.is_throttled || debt_s > 0.0;
                    let own = Demand { rate: round.charged_s, debt_s, is_throttled, ..round };
                    let mut others = node.received.clone();
                    others.remove(at);
                    node.received.iter_mut().for_each(|received| received.charged_s = 0.0);
                    node.share = share(&others);
                    let pending_s = node.pool.end_round(1.0, own, &others);
                    node.charge(now_s, pending_s);
                    nodes.iter_mut().for_each(|node| node.received[at] = own);
                }
            }
        }
        nodes.iter().map(|node| node.served_s / seconds as f64).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_share_lies_between_an_equal_part_and_the_whole(others in vec((0.0..2.0, any::<bool>()), 0..8)) {
            let demand = |&(rate, is_throttled)| Demand { rate, is_throttled, ..Demand::default() };
            let others: Vec<Demand> = others.iter().map(demand).collect();
            let own = share(&others);
            prop_assert!((1.0 / (others.len() + 1) as f64 - 1e-9..=1.0).contains(&own));
            let taken: f64 = others.iter().map(|it| if it.is_throttled { own } else { it.rate.min(own) }).sum();
            prop_assert!((own + taken - 1.0).abs() < 1e-9, "{own} + {taken}");
        }

        #[test]
        fn steady_clients_get_the_quota_and_modest_clients_get_their_wish(
            constraints in vec(prop_oneof![Just(0.0), 0.02..0.3, 0.3..20.0], 1..6),
            batch_s in 0.002..0.1,
        ) {
            let rates = run(constraints.len(), 120, batch_s, |node, _| constraints[node]);
            let sum = rates.iter().sum::<f64>();
            let due = constraints.iter().sum::<f64>().min(1.0);
            prop_assert!((sum - due).abs() <= 0.1 * due, "{rates:?}");
            for (rate, wish) in rates.iter().zip(&constraints) {
                prop_assert!(*rate >= 0.85 * wish.min(1.0 / constraints.len() as f64), "{rates:?}");
            }
        }

        #[test]
        fn no_pattern_of_pauses_and_moves_beats_the_quota(
            pattern in vec(vec(any::<bool>(), 3), 1..8),
            batch_s in 0.01..2.0,
        ) {
            let rates = run(3, 200, batch_s, |node, second| 50.0 * f64::from(pattern[second % pattern.len()][node]));
            prop_assert!(rates.iter().sum::<f64>() <= 1.15, "{rates:?}");
        }
    }

    #[test]
    fn a_silent_node_keeps_its_share_and_costs_no_repayment() {
        let silent = Demand { rate: 0.5, is_throttled: true, ..Demand::default() };
        let mut pool = Pool::default();
        let own = Demand { charged_s: 0.5, ..silent };
        assert_eq!(share(&[silent]), 0.5);
        assert!((0..100).all(|_| pool.end_round(1.0, own, &[silent]) == 0.0));
    }
}
