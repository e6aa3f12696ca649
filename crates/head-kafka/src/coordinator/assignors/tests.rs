// SPDX-License-Identifier: Apache-2.0
//! Properties of both assignors, on random groups.

use super::{Assignor, Partitions, Problem, Seat};
use model::TopicId;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

/// Assigns topics with these partition counts. Each member has its subscribed topics and its previous target.
fn assign(assignor: Assignor, counts: &[i32], members: &[(Vec<usize>, Partitions)]) -> Vec<Partitions> {
    let mut subscriptions: Vec<Vec<usize>> = members.iter().map(|(topics, _)| topics.clone()).collect();
    subscriptions.sort();
    subscriptions.dedup();
    let seats = members
        .iter()
        .map(|(topics, previous)| Seat { subscription: subscriptions.binary_search(topics).unwrap(), previous });
    let members = seats.collect();
    let topics = counts.iter().enumerate().map(|(topic, count)| (id(topic), *count)).collect();
    assignor.assign(&Problem { topics, subscriptions, members })
}

fn id(topic: usize) -> TopicId {
    TopicId((topic as u128).to_be_bytes())
}

/// Members that subscribe to all topics, with the given previous targets.
fn alike(counts: &[i32], previous: Vec<Partitions>) -> Vec<(Vec<usize>, Partitions)> {
    previous.into_iter().map(|previous| ((0..counts.len()).collect(), previous)).collect()
}

proptest! {
    #[test]
    fn each_partition_has_one_subscriber_and_a_second_run_moves_nothing(
        counts in vec(1..12i32, 5),
        subscriptions in vec(btree_set(0..5usize, 0..5), 1..8),
        assignor in proptest::sample::select(Assignor::ALL.to_vec()),
    ) {
        let members = subscriptions.iter().map(|topics| (topics.iter().copied().collect(), Partitions::new()));
        let mut members: Vec<(Vec<usize>, Partitions)> = members.collect();
        let targets = assign(assignor, &counts, &members);
        for (topic, count) in counts.iter().enumerate() {
            let subscribers: Vec<usize> = (0..members.len()).filter(|at| members[*at].0.contains(&topic)).collect();
            for index in 0..*count {
                let owns = |at: &usize| targets[*at].contains(&(id(topic), index));
                let owners: Vec<_> = (0..members.len()).filter(owns).collect();
                prop_assert_eq!(owners.len(), subscribers.len().min(1));
                for owner in owners {
                    prop_assert!(subscribers.contains(&owner));
                    let is_even = subscribers.iter().all(|other| targets[owner].len() <= targets[*other].len() + 1);
                    prop_assert!(is_even || assignor == Assignor::Range);
                }
            }
        }
        members.iter_mut().zip(&targets).for_each(|(member, target)| member.1 = target.clone());
        prop_assert_eq!(assign(assignor, &counts, &members), targets);
    }

    #[test]
    fn uniform_moves_no_more_partitions_than_even_loads_need(
        counts in vec(1..20i32, 1..4),
        member_count in 1..9usize,
        owners in vec(0..12usize, 60),
    ) {
        let all = counts.iter().enumerate().flat_map(|(topic, count)| (0..*count).map(move |index| (id(topic), index)));
        let mut previous = vec![Partitions::new(); 12];
        all.zip(owners).for_each(|(partition, owner)| previous[owner].extend([partition]));
        previous.truncate(member_count);
        let targets = assign(Assignor::Uniform, &counts, &alike(&counts, previous.clone()));
        let total = counts.iter().sum::<i32>() as usize;
        let share = total / member_count;
        let extra = total % member_count;
        prop_assert!(targets.iter().all(|target| (share..=share + 1).contains(&target.len())));
        let kept: usize = targets.iter().zip(&previous).map(|(now, before)| now.intersection(before).count()).sum();
        let heavy_count = previous.iter().filter(|before| before.len() > share).count();
        let kept_max = previous.iter().map(|before| before.len().min(share)).sum::<usize>() + heavy_count.min(extra);
        prop_assert_eq!(kept, kept_max);
    }

    #[test]
    fn range_keeps_equal_partition_numbers_together(count in 1..30i32, member_count in 1..40usize) {
        let targets = assign(Assignor::Range, &[count; 2], &alike(&[count; 2], vec![Partitions::new(); member_count]));
        for target in targets {
            prop_assert!(target.len() / 2 <= (count as usize).div_ceil(member_count));
            prop_assert!(target.iter().all(|(_, index)| [0, 1].iter().all(|of| target.contains(&(id(*of), *index)))));
        }
    }
}

#[test]
fn a_newcomer_gets_a_part_of_every_topic() {
    let counts = [10, 10, 10];
    let mut previous = assign(Assignor::Uniform, &counts, &alike(&counts, vec![Partitions::new()]));
    previous.push(Partitions::new());
    for target in assign(Assignor::Uniform, &counts, &alike(&counts, previous)) {
        let shares = [0, 1, 2].map(|topic| target.iter().filter(|(of, _)| *of == id(topic)).count());
        assert_eq!(shares, [5, 5, 5]);
    }
}
