// SPDX-License-Identifier: Apache-2.0
//! A second home, which creates and deletes topics on the shards that carry the run's records.
//!
//! Owns: the two namespaces, and the check that the shards end with exactly the neighbour's last topic.
//! Must not know: the records.

use super::{PARTITIONS, Run, declare};
use crate::scenarios::drive::Checked;
use kernel::api::command::Describe;
use kernel::api::error::DescribeError;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use kernel::auth::registry::{self, ACCESS};
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::{NamespaceId, ShardId, TopicId};
use std::sync::Arc;

const SECOND: &str = "second";
/// The ids of the neighbour's topics begin above the ids of the source and the sink.
const ID_FIRST: u8 = 16;

pub(super) struct Neighbour {
    namespace: NamespaceId,
    home: ShardId,
    /// The partitions of each topic so far. All topics but the last are deleted.
    topics: Vec<Arc<[Placement]>>,
}

impl Default for Neighbour {
    fn default() -> Neighbour {
        Neighbour { namespace: NamespaceId::DEFAULT, home: ShardId::META, topics: Vec::new() }
    }
}

impl Run {
    /// Creates the second namespace, for the records or else for the neighbour.
    pub(super) fn settle_homes(&mut self, is_for_records: bool) -> Checked {
        let row = (AuthEntryKey::Namespace(SECOND.into()), Some(AuthEntry::Namespace(Namespace::default())));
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
        let id = ID_FIRST + self.neighbour.topics.len() as u8;
        let name = format!("neighbour-{id}");
        self.swap_homes();
        self.change(&declare(id, &name, PARTITIONS as u32))?;
        let placements = self.placements(&name)?;
        self.neighbour.topics.push(placements);
        self.change(&Command::DeleteTopic { topic: TopicId([id - 1; 16]) })?;
        self.swap_homes();
        Ok(())
    }

    pub(super) fn check_leftovers(&mut self) -> Checked {
        let exists: fn(Reply) -> Option<()> = |reply| matches!(reply, Reply::Described(Ok(_))).then_some(());
        let is_gone: fn(Reply) -> Option<()> =
            |reply| matches!(reply, Reply::Described(Err(DescribeError::NotFound))).then_some(());
        self.swap_homes();
        for (age, placements) in self.neighbour.topics.clone().iter().rev().enumerate() {
            for at in placements.iter() {
                let describe = Command::Describe(Describe { partition: at.partition, producers_max: 0 });
                self.insist(at.shard, &describe, if age == 0 { exists } else { is_gone })?;
            }
        }
        self.swap_homes();
        Ok(())
    }
}
