// SPDX-License-Identifier: Apache-2.0
//! The range assignor, which the leader of a consumer group runs.
//!
//! Source: the range assignor of Apache Kafka's clients.

use kafka_wire::consumer_protocol::Assigned;
use std::collections::{BTreeMap, BTreeSet};

/// A member as the leader sees it.
pub struct Subscriber {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub topics: Vec<String>,
}

/// Gives each subscriber a contiguous range of each topic's partitions; the first subscribers share the remainder.
/// Static members sort first, by instance id, so their assignments survive a restart.
pub fn assign_ranges(subscribers: &[Subscriber], partitions: &BTreeMap<String, usize>) -> BTreeMap<String, Assigned> {
    let mut assignments: BTreeMap<String, Assigned> =
        subscribers.iter().map(|subscriber| (subscriber.member_id.clone(), Assigned::new())).collect();
    for (topic, partition_count) in partitions {
        let wanted: BTreeSet<(bool, &str, &str)> = subscribers
            .iter()
            .filter(|subscriber| subscriber.topics.contains(topic))
            .map(|subscriber| match &subscriber.instance_id {
                Some(instance_id) => (false, instance_id.as_str(), subscriber.member_id.as_str()),
                None => (true, subscriber.member_id.as_str(), subscriber.member_id.as_str()),
            })
            .collect();
        let each = partition_count / wanted.len().max(1);
        let more = partition_count % wanted.len().max(1);
        let mut next = 0;
        for (place, (_, _, member_id)) in wanted.into_iter().enumerate() {
            let end = next + each + usize::from(place < more);
            if end > next
                && let Some(assigned) = assignments.get_mut(member_id)
            {
                assigned.insert(topic.clone(), (next as i32..end as i32).collect());
            }
            next = end;
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscriber(member_id: &str, instance_id: Option<&str>, topics: &[&str]) -> Subscriber {
        Subscriber {
            member_id: member_id.to_owned(),
            instance_id: instance_id.map(str::to_owned),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        }
    }

    #[test]
    fn ranges_are_neighbours_and_each_partition_has_one_owner() {
        let members = [
            subscriber("m2", None, &["t", "u"]),
            subscriber("m1", None, &["t"]),
            subscriber("m9", Some("fixed"), &["t"]),
        ];
        let partitions = BTreeMap::from([("t".to_owned(), 8), ("u".to_owned(), 2)]);
        let assigned = assign_ranges(&members, &partitions);
        assert_eq!(assigned["m9"]["t"], [0, 1, 2]);
        assert_eq!(assigned["m1"]["t"], [3, 4, 5]);
        assert_eq!(assigned["m2"]["t"], [6, 7]);
        assert_eq!(assigned["m2"]["u"], [0, 1]);
        let few = BTreeMap::from([("t".to_owned(), 1)]);
        assert!(assign_ranges(&members, &few)["m2"].is_empty());
    }
}
