// SPDX-License-Identifier: Apache-2.0
//! The assignors of KIP-848, which divide a group's partitions among its members.
//!
//! Owns: the target assignment, as a pure function. Must not know: epochs, revocation, topic names.
//!
//! Invariant: each partition of a topic with a subscriber goes to exactly one subscriber.

mod range;
mod uniform;

#[cfg(test)]
mod tests;

use model::TopicId;
use std::collections::BTreeSet;

/// A topic and a partition's index.
pub type Partition = (TopicId, i32);
pub type Partitions = BTreeSet<Partition>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assignor {
    /// Evens out the members' loads, and moves few partitions.
    #[default]
    Uniform,
    /// Gives each member a range of each topic, so equal partition numbers of equal topics stay together.
    Range,
}

/// A group as an assignor sees it. The work grows with the sum of these lists, not with their product.
pub struct Problem<'a> {
    /// Each topic with its partition count, sorted by id.
    pub topics: Vec<(TopicId, i32)>,
    /// The distinct subscriptions, each as sorted indexes into `topics`.
    pub subscriptions: Vec<Vec<usize>>,
    /// In an order that outlasts the restart of a static member.
    pub members: Vec<Seat<'a>>,
}

pub struct Seat<'a> {
    /// An index into [`Problem::subscriptions`].
    pub subscription: usize,
    /// The member's last target.
    pub previous: &'a Partitions,
}

impl Assignor {
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    pub fn named(name: &str) -> Option<Assignor> {
        Assignor::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Returns each member's target, in the order of [`Problem::members`].
    pub fn assign(self, problem: &Problem<'_>) -> Vec<Partitions> {
        let owners = match self {
            Assignor::Uniform => uniform::assign(problem),
            Assignor::Range => range::assign(problem),
        };
        let mut targets = vec![Vec::new(); problem.members.len()];
        for ((topic, _), owners) in problem.topics.iter().zip(owners) {
            for (index, owner) in (0..).zip(owners) {
                if let Some(owner) = owner {
                    targets[owner].push((*topic, index));
                }
            }
        }
        targets.into_iter().map(Partitions::from_iter).collect()
    }
}

/// The member of each partition, by topic.
type Owners = Vec<Vec<Option<usize>>>;

impl Problem<'_> {
    /// For each topic, the subscriptions that name the topic.
    fn subscriptions_by_topic(&self) -> Vec<Vec<usize>> {
        let mut by_topic = vec![Vec::new(); self.topics.len()];
        for (subscription, topics) in self.subscriptions.iter().enumerate() {
            topics.iter().for_each(|topic| by_topic[*topic].push(subscription));
        }
        by_topic
    }
}
