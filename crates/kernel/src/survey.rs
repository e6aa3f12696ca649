// SPDX-License-Identifier: Apache-2.0
//! What operators see of queues and of topics that route: asked for in pieces, so that nobody else waits long for a shard that has a million of them.
//!
//! Owns: the questions and the shapes of the answers. Must not know: how they are shown. Nothing is changed by a survey.

use crate::queue::{BindTo, Queue, RoutedTopic};
use crate::routing::Place;
use crate::subscription::{ConsumerId, Depth};
use bytes::Bytes;
use model::{HolderId, PartitionId};
use std::ops::{AddAssign, Range};
use std::sync::Arc;

/// A question to a namespace's cell. Only what the asker may know of is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Survey {
    /// Queues by their ids, from this one on. A piece may be empty and not the last.
    Queues { from: PartitionId },
    /// The same walk with only a name and one figure for each queue: enough to choose a page of a sorted list.
    QueueIndex { from: PartitionId, measure: Option<QueueMeasure> },
    /// One queue.
    Queue { name: Arc<str> },
    /// One topic that routes.
    Topic { name: Arc<str> },
    /// Topics that route, by name, from behind this one on. The last piece is empty.
    Topics { behind: Option<Arc<str>> },
    /// What is bound from a topic, from behind this place on.
    Bindings { topic: Arc<str>, behind: Option<Place> },
    /// What leads to a queue or a topic.
    BindingsTo { destination: BindTo },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surveyed {
    pub queues: Vec<QueueFigures>,
    /// Boxed, because every [`crate::Reply`] is as large as the largest kind.
    pub index: Box<QueueIndex>,
    /// Where the next piece of queues begins. `None`: this was the last.
    pub next: Option<PartitionId>,
    pub topics: Vec<Arc<RoutedTopic>>,
    pub bindings: Vec<BindingFigures>,
    /// Behind which the next piece of bindings begins. `None`: this was the last.
    pub bindings_behind: Option<Place>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingFigures {
    pub source: Arc<str>,
    pub destination: BindTo,
    pub key: Arc<[u8]>,
    /// As the head that set them writes them.
    pub arguments: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueFigures {
    pub queue: Arc<Queue>,
    pub depth: Depth,
    pub consumer_count: u64,
    /// The first of them.
    pub consumers: Vec<ConsumerFigures>,
    /// Since somebody last consumed, took or declared it.
    pub unused_ms: u64,
    pub flow: Flow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerFigures {
    pub holder: HolderId,
    /// As its holder numbers it.
    pub consumer: ConsumerId,
    pub priority: i32,
    pub no_ack: bool,
    pub exclusive: bool,
    /// `None`: as many as come.
    pub records_max: Option<u32>,
    pub leases: u32,
    /// False: another one is the single active consumer.
    pub is_active: bool,
}

/// Records that have moved through a queue since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub published: u64,
    /// To consumers that answer, and to those that do not.
    pub delivered: u64,
    pub delivered_no_ack: u64,
    /// Asked for one by one; the same.
    pub taken: u64,
    pub taken_no_ack: u64,
    /// Of all these, how many were not the first time.
    pub redelivered: u64,
    pub acked: u64,
}

impl AddAssign<Flow> for Flow {
    fn add_assign(&mut self, more: Flow) {
        let (mut counts, more) = (self.counts(), more.counts());
        counts.iter_mut().zip(more).for_each(|(count, more)| *count += more);
        *self = Flow::of_counts(counts);
    }
}

impl Flow {
    /// How many counts there are.
    pub const COUNTS: usize = 7;

    /// From what [`Flow::counts`] gives.
    pub fn of_counts(counts: [u64; Flow::COUNTS]) -> Flow {
        let [published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked] = counts;
        Flow { published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked }
    }

    /// All, in the order of the fields.
    pub fn counts(&self) -> [u64; Flow::COUNTS] {
        let Flow { published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked } = *self;
        [published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked]
    }
}

/// A figure by which operators sort queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueMeasure {
    /// Ready and unsettled records together.
    Records,
    Ready,
    Unsettled,
    Bytes,
    Consumers,
}

impl QueueMeasure {
    pub fn of(self, depth: &Depth, consumer_count: u64) -> u64 {
        match self {
            QueueMeasure::Records => depth.ready + depth.leased + depth.held,
            QueueMeasure::Ready => depth.ready,
            QueueMeasure::Unsettled => depth.leased + depth.held,
            QueueMeasure::Bytes => depth.bytes,
            QueueMeasure::Consumers => consumer_count,
        }
    }
}

/// Queue names with one figure each. All names share one buffer, so a piece needs no allocation per queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueIndex {
    names: String,
    entries: Vec<(Range<usize>, u64)>,
}

impl QueueIndex {
    pub(crate) fn push(&mut self, name: &str, figure: u64) {
        let start = self.names.len();
        self.names.push_str(name);
        self.entries.push((start..self.names.len(), figure));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.entries.iter().map(|(name, figure)| (&self.names[name.clone()], *figure))
    }
}
