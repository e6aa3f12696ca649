// SPDX-License-Identifier: Apache-2.0
//! Brings an earlier route up to date after a few queues have gained or lost bindings.
//!
//! Owns: when a patch gives the same queues as a new route. Must not know: which routes are cached.

use crate::routing::binding_table::BindingTable;
use crate::routing::{Destination, Kind, Message, Router, STEPS_MAX};
use model::{PartitionId, TopicId};

impl Router {
    /// Returns the current queues for a key that visited `topics` and reached `queues` at `version`.
    /// `None` if the message must be routed anew.
    pub(super) fn patch(
        &self,
        version: u64,
        topics: &[TopicId],
        queues: &[PartitionId],
        message: &Message<'_>,
    ) -> Option<Vec<PartitionId>> {
        let count = usize::try_from(self.version.checked_sub(version)?).ok()?;
        let first = self.rebound.len().checked_sub(count).filter(|_| self.rebound_version == self.version)?;
        let mut changed: Vec<PartitionId> = self.rebound.range(first..).copied().collect();
        changed.sort_unstable();
        changed.dedup();
        let mut patched = Vec::with_capacity(queues.len() + changed.len());
        let mut rest = queues;
        let mut steps_left = STEPS_MAX;
        for queue in changed {
            let (before, from) = rest.split_at(rest.partition_point(|known| *known < queue));
            patched.extend_from_slice(before);
            rest = from.strip_prefix(&[queue]).unwrap_or(from);
            let mut is_reached = false;
            for topic in topics {
                is_reached |= reaches(self.topics.get(topic)?, queue, message, &mut steps_left)?;
            }
            patched.extend(is_reached.then_some(queue));
        }
        patched.extend_from_slice(rest);
        Some(patched)
    }
}

/// Routes a message through only the bindings of one queue. `None` if those bindings also affect other destinations,
/// or exceed the step budget.
fn reaches(
    binding_table: &BindingTable,
    queue: PartitionId,
    message: &Message<'_>,
    steps_left: &mut usize,
) -> Option<bool> {
    /// Indexing a binding costs about as much as this many routing steps.
    const BINDING_STEPS: usize = 32;
    if binding_table.alternate.is_some()
        || binding_table.log == Some(queue)
        || matches!(binding_table.kind, Kind::Hash(_))
    {
        return None;
    }
    let mut alone = BindingTable::new(binding_table.name.clone(), binding_table.kind.clone(), None);
    for binding in binding_table.leading_to(Destination::Queue(queue)) {
        *steps_left = steps_left.checked_sub(BINDING_STEPS)?;
        alone.add(&binding);
    }
    let mut is_reached = false;
    alone.each(message, steps_left, &mut |reached| is_reached |= reached == Destination::Queue(queue));
    (*steps_left > 0).then_some(is_reached)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::{Arguments, Binding, Destinations};
    use model::NamespaceId;
    use proptest::prelude::*;
    use std::sync::Arc;

    const TOPICS: [TopicId; 2] = [TopicId([1; 16]), TopicId([2; 16])];
    const MESSAGE: Message<'static> =
        Message { keys: &[b"a.b"], headers: &[], message_id: None, correlation_id: None, timestamp: None };

    fn bind(router: &mut Router, source: TopicId, destination: Destination, key: &str) {
        let key = key.as_bytes().into();
        let arguments = Arguments::default();
        let number = router.number_next();
        router.bind(Arc::new(Binding { source, destination, key, arguments, user: None, number }));
    }

    #[test]
    fn a_wide_route_follows_its_converting_bindings() {
        let mut router = Router::default();
        let mut cache = Destinations::default();
        router.put_topic(TOPICS[0], NamespaceId(0), &"first".into(), Kind::Pattern, None);
        (2..1_100).for_each(|id| bind(&mut router, TOPICS[0], Destination::Queue(PartitionId(id)), "#"));
        let mut last_id = |router: &Router| cache.route(router, TOPICS[0], &MESSAGE).unwrap().queues.last().copied();
        let before = last_id(&router);
        let destination = Destination::Queue(PartitionId(1));
        let key = b"#".as_slice().into();
        let number = 2_000;
        let arguments = Arguments { converter: Some(1), ..Arguments::default() };
        let binding = Arc::new(Binding { source: TOPICS[0], destination, key, arguments, user: None, number });
        router.bind(binding.clone());
        assert_eq!(last_id(&router), binding.conversion_id());
        router.remove_destination(destination);
        assert_eq!(last_id(&router), before);
    }

    #[test]
    fn a_patched_route_equals_a_new_route() {
        let mut wide = Router::default();
        wide.put_topic(TOPICS[0], NamespaceId(0), &"first".into(), Kind::Pattern, None);
        wide.put_topic(TOPICS[1], NamespaceId(0), &"second".into(), Kind::Direct, None);
        (2..1_100).for_each(|id| bind(&mut wide, TOPICS[0], Destination::Queue(PartitionId(id)), "#"));
        let step = (0..12u8, 0..2usize, 0..4u64, prop::sample::select(&["#", "a.b", "a.*", "c"][..]));
        let plans = prop::collection::vec(prop::collection::vec(step, 1..5), 1..8);
        proptest!(ProptestConfig::with_cases(64), |(rounds in plans)| {
            let mut router = wide.clone();
            let mut cache = Destinations::default();
            for steps in rounds {
                let version = router.version();
                let before = router.route(TOPICS[0], &MESSAGE).unwrap();
                for (what, topic, queue, key) in steps.iter().copied() {
                    let topic = TOPICS[topic];
                    let queue = Destination::Queue(PartitionId(queue));
                    match what {
                        0 => bind(&mut router, TOPICS[0], Destination::Topic(TOPICS[1]), key),
                        1 => drop(router.remove_destination(queue)),
                        2..6 => drop(router.unbind(topic, queue, &key.as_bytes().into(), &Arguments::default())),
                        _ => bind(&mut router, topic, queue, key),
                    }
                }
                let expected = router.route(TOPICS[0], &MESSAGE).unwrap().queues;
                prop_assert_eq!(&*cache.route(&router, TOPICS[0], &MESSAGE).unwrap().queues, &expected[..]);
                if version < router.version() && steps.iter().all(|step| step.0 > 0) {
                    prop_assert_eq!(router.patch(version, &before.topics, &before.queues, &MESSAGE), Some(expected));
                }
            }
        });
    }
}
