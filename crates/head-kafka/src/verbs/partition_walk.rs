// SPDX-License-Identifier: Apache-2.0
//! Describes many partitions for DescribeLogDirs and DescribeProducers, with a bounded number of commands in flight.
//!
//! The two requests need different rights, so each request checks its own right.

use super::context::{Cx, Sender};
use crate::map;
use crate::wire::{ErrorCode, Text};
use kernel::api::error::DescribeError;
use kernel::api::reply::Described;
use std::sync::Arc;

/// Commands in flight at once.
const WINDOW: usize = 1_000;

/// A requested topic and the results for its partitions.
pub struct Visited {
    pub name: Text,
    topic: Option<Arc<kernel::catalog::Topic>>,
    pub partitions: Vec<(i32, Result<Described, ErrorCode>)>,
}

/// The partitions to describe, and the progress so far.
pub struct Walk {
    pub topics: Vec<Visited>,
    /// The topic and partition index for the next command.
    next: (usize, usize),
    /// The topic and partition index for each command sent.
    sent: Vec<(u32, u32)>,
    in_flight: usize,
    producers_max: u32,
}

impl Walk {
    pub fn new(producers_max: u32) -> Walk {
        Walk { topics: Vec::new(), next: (0, 0), sent: Vec::new(), in_flight: 0, producers_max }
    }

    /// How many partitions there are to visit.
    pub fn len(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    pub fn limit_producers(&mut self, producers_max: u32) {
        self.producers_max = producers_max;
    }

    /// Adds all partitions of all topics.
    pub fn add_all(&mut self, cx: &Cx<'_>) {
        // Unchecked: the right on the cluster covers all topics here, as in Kafka.
        for topic in map::topics(cx.catalog, &cx.who.as_system()) {
            let indexes = 0..topic.partitions.len() as i32;
            let partitions = indexes.map(|index| (index, Err(ErrorCode::UnknownTopicOrPartition))).collect();
            self.topics.push(Visited { name: Text::from(&*topic.name), topic: Some(topic.clone()), partitions });
        }
    }

    /// Adds some partitions of a topic.
    pub fn add(&mut self, cx: &Cx<'_>, name: Text, indexes: &[i32]) {
        let topic = map::any_topic_named(cx.catalog, cx.who, name.as_str()).ok().cloned();
        let partitions = indexes.iter().map(|index| (*index, Err(ErrorCode::UnknownTopicOrPartition))).collect();
        self.topics.push(Visited { name, topic, partitions });
    }

    /// Adds partitions that the client may not see.
    pub fn deny(&mut self, name: Text, indexes: &[i32]) {
        let partitions = indexes.iter().map(|index| (*index, Err(ErrorCode::TopicAuthorizationFailed))).collect();
        self.topics.push(Visited { name, topic: None, partitions });
    }

    /// Drops the partitions that another broker reports, and the unknown partitions.
    pub fn keep_reported(&mut self, cx: &Cx<'_>) {
        for Visited { topic, partitions, .. } in &mut self.topics {
            let place = |index| map::place(cx.catalog, topic.as_ref()?, index).ok();
            partitions.retain(|(index, _)| place(*index).is_some_and(|place| cx.brokers().reports(place.shard)));
        }
    }

    /// Fills the window. Returns true when every partition has a result.
    pub fn advance(&mut self, cx: &mut Cx<'_>) -> bool {
        while self.in_flight < WINDOW {
            let (topic_at, partition_at) = self.next;
            let Some(visited) = self.topics.get(topic_at) else { break };
            let Some((index, _)) = visited.partitions.get(partition_at) else {
                self.next = (topic_at + 1, 0);
                continue;
            };
            self.next.1 += 1;
            let place = visited.topic.as_ref().map(|topic| map::place(cx.catalog, topic, *index));
            let Some(Ok(place)) = place else { continue };
            let part = self.sent.len() as u32;
            self.sent.push((topic_at as u32, partition_at as u32));
            self.in_flight += 1;
            cx.send_as(Sender::Broker, part, map::describe(&place, self.producers_max));
        }
        self.in_flight == 0
    }

    /// Handles a reply, mapping errors with `code`. Returns true when every partition has a result.
    pub fn reply(
        &mut self,
        cx: &mut Cx<'_>,
        part: u32,
        result: Result<Described, DescribeError>,
        code: fn(&DescribeError) -> ErrorCode,
    ) -> bool {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some((topic_at, partition_at)) = self.sent.get(part as usize)
            && let Some(visited) = self.topics.get_mut(*topic_at as usize)
            && let Some(partition) = visited.partitions.get_mut(*partition_at as usize)
        {
            partition.1 = result.map_err(|error| code(&error));
        }
        self.advance(cx)
    }
}
