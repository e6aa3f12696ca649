// SPDX-License-Identifier: Apache-2.0
//! A second home, which creates and deletes topics on the shards that carry the run's records.
//!
//! Owns: the two namespaces, and the check that every shard ends with exactly the partitions of the catalog.
//! Must not know: the records.

use super::{CLIENT, PARTITIONS, Run, declare};
use crate::scenarios::drive::{Checked, Drive, SETTLE_US_MAX};
use kernel::auth::facts::{Fact, FactKey, Namespace};
use kernel::auth::registry::{self, ACCESS};
use kernel::{Command, Ctx, Reply};
use model::{NamespaceId, ShardId, TopicId};

const SECOND: &str = "second";
/// The ids of the neighbour's topics begin above the ids of the source and the sink.
const ID_FIRST: u8 = 16;

pub(super) struct Neighbour {
    namespace: NamespaceId,
    home: ShardId,
    topic_count: u8,
}

impl Default for Neighbour {
    fn default() -> Neighbour {
        Neighbour { namespace: NamespaceId::DEFAULT, home: ShardId::META, topic_count: 0 }
    }
}

impl Run {
    /// Creates the second namespace, for the records or else for the neighbour.
    pub(super) fn settle_homes(&mut self, is_for_records: bool) -> Checked {
        let row = (FactKey::Namespace(SECOND.into()), Some(Fact::Namespace(Namespace::default())));
        let create = Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[row]) };
        self.insist(ShardId::META, &create, |reply| matches!(reply, Reply::Coordinated(Ok(_))).then_some(()))?;
        let row = self.world.process().catalog().access.namespace(SECOND).cloned().ok_or("a namespace is lost")?;
        (self.neighbour.namespace, self.neighbour.home) = (row.id, row.shard);
        if is_for_records {
            self.swap_homes();
        }
        Ok(())
    }

    fn swap_homes(&mut self) {
        std::mem::swap(&mut self.client.namespace, &mut self.neighbour.namespace);
        std::mem::swap(&mut self.home, &mut self.neighbour.home);
    }

    /// The reply to a deletion does not wait for the owners, so the following steps can lose its `Unplace`.
    pub(super) fn churn(&mut self) -> Checked {
        let id = ID_FIRST + self.neighbour.topic_count;
        self.neighbour.topic_count += 1;
        self.swap_homes();
        self.change(&declare(id, &format!("neighbour-{id}"), PARTITIONS as u32))?;
        self.change(&Command::DeleteTopic { topic: TopicId([id - 1; 16]) })?;
        self.swap_homes();
        Ok(())
    }

    pub(super) fn check_leftovers(&mut self) -> Checked {
        self.wait(1_000_000, SETTLE_US_MAX, |run| {
            let contexts = [run.client.namespace, run.neighbour.namespace].map(|namespace| Ctx { namespace, ..CLIENT });
            let catalog = run.world.process().catalog().clone();
            let topics = contexts.iter().flat_map(|ctx| catalog.topics(ctx));
            // Each of the two queues is a partition too.
            let listed = topics.map(|topic| topic.partitions.len() as u64).sum::<u64>() + 2;
            let hosted: u64 = run.world.figures().map(|figures| figures.partitions).sum();
            (hosted != listed).then(|| format!("the shards hold {hosted} partitions, and the homes list {listed}"))
        })
    }
}
