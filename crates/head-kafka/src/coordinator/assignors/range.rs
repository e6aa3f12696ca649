// SPDX-License-Identifier: Apache-2.0
//! The `range` assignor: the subscribers of a topic get consecutive ranges, in the members' order.
//!
//! The first members get one partition more if the count does not divide. The previous assignment has no influence.

use super::{Owners, Problem};
use std::iter::repeat_n;

pub fn assign(problem: &Problem<'_>) -> Owners {
    let mut members_of = vec![Vec::new(); problem.subscriptions.len()];
    for (member, seat) in problem.members.iter().enumerate() {
        members_of[seat.subscription].push(member);
    }
    let of_topic = |((_, count), subscriptions): (&(_, i32), Vec<usize>)| {
        let count = *count as usize;
        // Members beyond the partition count get nothing, so each subscription offers at most that many.
        let offered = subscriptions.iter().flat_map(|subscription| members_of[*subscription].iter().take(count));
        let mut members: Vec<usize> = offered.copied().collect();
        members.sort_unstable();
        members.truncate(count);
        let share = |rank: usize| count / members.len() + usize::from(rank < count % members.len());
        members.iter().enumerate().flat_map(|(rank, member)| repeat_n(Some(*member), share(rank))).collect()
    };
    problem.topics.iter().zip(problem.subscriptions_by_topic()).map(of_topic).collect()
}
