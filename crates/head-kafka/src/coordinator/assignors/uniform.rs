// SPDX-License-Identifier: Apache-2.0
//! The `uniform` assignor: members keep their partitions unless a move evens out the loads.
//!
//! Every partition without an owner goes to its topic's lightest subscriber. Partitions then move to a subscriber with
//! at least two partitions fewer. With equal subscriptions, loads differ by at most one, and no move is needless.

use super::{Owners, Problem};
use std::collections::{BTreeMap, BTreeSet};

/// Unequal subscriptions may need several last passes. At this bound the loads stay less even than possible.
const PASSES_MAX: usize = 16;

/// Members by load, the lightest first.
type Ranking = BTreeSet<(usize, usize)>;

struct Board<'a> {
    problem: &'a Problem<'a>,
    subscriptions_by_topic: Vec<Vec<usize>>,
    owners: Owners,
    loads: Vec<usize>,
    /// One ranking for each subscription.
    rankings: Vec<Ranking>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Moves {
    /// Only moves that also even out the partition's own topic, since topics differ in traffic.
    WithinTopic,
    Any,
}

pub fn assign(problem: &Problem<'_>) -> Owners {
    let mut board = Board::kept(problem);
    // Topics with few subscribers go first, because the other topics can make up for them.
    let subscriber_count = |topic: &usize| -> usize {
        board.subscriptions_by_topic[*topic].iter().map(|subscription| board.rankings[*subscription].len()).sum()
    };
    let mut topics: Vec<usize> = (0..problem.topics.len()).collect();
    topics.sort_by_cached_key(subscriber_count);
    topics.iter().for_each(|topic| board.fill(*topic));
    // The heaviest members give first. Otherwise a member could give one partition and then receive another.
    let total = board.loads.iter().sum::<usize>();
    let count = problem.members.len().max(1);
    for kept_min in [total.div_ceil(count), total / count] {
        board.pass(kept_min, Moves::WithinTopic);
        board.pass(kept_min, Moves::Any);
    }
    for _ in 0..PASSES_MAX {
        if !board.pass(0, Moves::Any) {
            break;
        }
    }
    board.owners
}

impl<'a> Board<'a> {
    /// Starts with the previous partitions that still exist and are still subscribed.
    fn kept(problem: &'a Problem<'a>) -> Board<'a> {
        let mut owners: Owners = problem.topics.iter().map(|(_, count)| vec![None; *count as usize]).collect();
        let mut loads = vec![0; problem.members.len()];
        let mut rankings = vec![Ranking::new(); problem.subscriptions.len()];
        for (member, seat) in problem.members.iter().enumerate() {
            for (id, index) in seat.previous {
                if let Ok(topic) = problem.topics.binary_search_by_key(id, |(id, _)| *id)
                    && problem.subscriptions[seat.subscription].binary_search(&topic).is_ok()
                    && let Some(owner @ None) = owners[topic].get_mut(*index as usize)
                {
                    *owner = Some(member);
                    loads[member] += 1;
                }
            }
            rankings[seat.subscription].insert((loads[member], member));
        }
        Board { problem, subscriptions_by_topic: problem.subscriptions_by_topic(), owners, loads, rankings }
    }

    /// The lightest member of each subscription that names the topic.
    fn candidates(&self, topic: usize) -> Ranking {
        let rankings = self.subscriptions_by_topic[topic].iter().map(|subscription| &self.rankings[*subscription]);
        rankings.filter_map(|ranking| ranking.first().copied()).collect()
    }

    /// Changes the load of a subscriber of the topic that `candidates` belongs to.
    fn set_load(&mut self, candidates: &mut Ranking, member: usize, load: usize) {
        let ranking = &mut self.rankings[self.problem.members[member].subscription];
        if let Some(lightest) = ranking.first() {
            candidates.remove(lightest);
        }
        ranking.remove(&(std::mem::replace(&mut self.loads[member], load), member));
        ranking.insert((load, member));
        candidates.extend(ranking.first());
    }

    fn fill(&mut self, topic: usize) {
        let mut candidates = self.candidates(topic);
        for index in 0..self.owners[topic].len() {
            if let (None, Some((load, member))) = (self.owners[topic][index], candidates.first().copied()) {
                self.owners[topic][index] = Some(member);
                self.set_load(&mut candidates, member, load + 1);
            }
        }
    }

    /// Moves partitions away from the members with more than `kept_min`. Returns true if any partition has moved.
    fn pass(&mut self, kept_min: usize, moves: Moves) -> bool {
        let mut has_moved = false;
        for topic in 0..self.owners.len() {
            let mut candidates = self.candidates(topic);
            let mut shares: BTreeMap<usize, usize> = BTreeMap::new();
            self.owners[topic].iter().flatten().for_each(|owner| *shares.entry(*owner).or_default() += 1);
            for index in (0..self.owners[topic].len()).rev() {
                let (Some(giver), Some(&(load, taker))) = (self.owners[topic][index], candidates.first()) else {
                    continue;
                };
                let [given, taken] = [giver, taker].map(|member| shares.get(&member).copied().unwrap_or(0));
                if self.loads[giver] > kept_min.max(load + 1) && (moves == Moves::Any || given > taken + 1) {
                    self.owners[topic][index] = Some(taker);
                    shares.extend([(giver, given - 1), (taker, taken + 1)]);
                    self.set_load(&mut candidates, giver, self.loads[giver] - 1);
                    self.set_load(&mut candidates, taker, load + 1);
                    has_moved = true;
                }
            }
        }
        has_moved
    }
}
