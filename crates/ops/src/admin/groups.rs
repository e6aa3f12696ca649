// SPDX-License-Identifier: Apache-2.0
//! Consumer groups: members, committed offsets and lag.
//!
//! The kernel reserves coordinators for administrators, so reads ask the coordinator as the system. An answer still
//! shows only the topics that the caller may see.
//!
//! Owns: the definition of lag. Must not know: the coordinator's messages.

use super::dialect::Commits;
use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Scope, topics};
use crate::api::shape::objects;
use kernel::auth::Principal;
use kernel::catalog::Placement;
use kernel::reply::Described;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One group's answer shows at most this many committed offsets.
const OFFSETS_MAX: usize = 100_000;
/// A count over all groups stops at this many committed offsets.
const LAG_OFFSETS_MAX: usize = 200_000;
/// A count over all groups holds the coordinator's answers for this many groups at a time.
const LAG_GROUPS_MAX: usize = 64;

objects! {
    /// A group in a list.
    GroupSummary {
        /// The id.
        group_id: String,
        /// `consumer` for consumers; empty for a group that only commits offsets.
        protocol_type: String,
        /// `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
        state: String,
    }

    /// A group.
    GroupAnswer {
        /// The id.
        group_id: String,
        /// `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
        state: String,
        /// `consumer` for consumers; empty for a group that only commits offsets.
        protocol_type: String,
        /// The assignment strategy; empty until the members agree.
        protocol_name: String,
        /// The generation, which increases with each rebalance.
        generation_id: i32,
        /// The members.
        members: Vec<MemberShape>,
        /// The committed offsets, by topic and partition.
        offsets: Vec<CommittedShape>,
        /// False if the group has more than 100,000 committed offsets.
        offsets_complete: bool,
        /// The sum of the lags in `offsets`.
        lag_total: u64,
    }

    /// A member of a group.
    MemberShape {
        /// The id that the broker assigned.
        member_id: String,
        /// The id under which a static member keeps its partitions across restarts.
        group_instance_id: Option<String>,
        /// The name that the client gave itself.
        client_id: String,
        /// The client's address.
        client_host: String,
        /// The assigned partitions by topic; empty unless the member is a consumer.
        assigned: BTreeMap<String, Vec<i32>>,
    }

    /// A committed offset.
    CommittedShape {
        /// The topic.
        topic: String,
        /// The partition's index.
        partition: u32,
        /// The next offset that the group will read.
        committed_offset: u64,
        /// The first readable offset; null if the partition did not answer.
        start_offset: Option<u64>,
        /// The offset that the next record will get.
        end_offset: Option<u64>,
        /// The readable offsets between the commit and the end.
        lag: Option<u64>,
    }
}

impl Row for GroupSummary {
    const PLURAL: &'static str = "groups";
}

/// The lag of all groups of a namespace.
#[derive(Debug, Default)]
pub struct Lags {
    /// The number of groups in each state.
    pub states: BTreeMap<String, u64>,
    /// Records by group and topic.
    pub records: BTreeMap<(Arc<str>, Arc<str>), u64>,
    /// The number of groups whose offsets were not all counted.
    pub incomplete: u64,
}

pub(super) struct Commit {
    placement: Placement,
    pub offset: u64,
}

/// Commits by topic name and partition number.
type NamedCommits = BTreeMap<(Arc<str>, u32), Commit>;

impl Commit {
    /// Trimmed records do not count, because the group can no longer read them.
    fn lag(&self, figures: &Described) -> u64 {
        figures.high.0.saturating_sub(self.offset.max(figures.start.0))
    }
}

impl Admin {
    pub async fn groups(&self, namespace: &str, query: &Query) -> Result<Page<GroupSummary>> {
        let scope = self.enter(namespace)?;
        let mut selector = Selector::new(query)?;
        let groups = self.host.log_dialect().groups(&scope).await?;
        groups.iter().for_each(|group| selector.offer(Key::named(&group.group_id), group));
        Ok(selector.finish().map(Clone::clone))
    }

    pub async fn group(&self, namespace: &str, id: &str) -> Result<GroupAnswer> {
        let scope = self.enter(namespace)?;
        let mut group = self.host.log_dialect().group(&scope, id).await?;
        for member in &mut group.members {
            member.assigned.retain(|topic, _| topics::find(&scope, topic).is_ok());
        }
        let commits = visible_commits(&scope, id).await?;
        let placements: Vec<_> = commits.values().take(OFFSETS_MAX).map(|commit| commit.placement).collect();
        let figures = topics::describe(&scope, &placements).await?;
        let offsets = commits.iter().zip(figures).map(|(((topic, partition), commit), figures)| CommittedShape {
            topic: topic.to_string(),
            partition: *partition,
            committed_offset: commit.offset,
            start_offset: figures.as_ref().map(|figures| figures.start.0),
            end_offset: figures.as_ref().map(|figures| figures.high.0),
            lag: figures.as_ref().map(|figures| commit.lag(figures)),
        });
        group.offsets = offsets.collect();
        group.offsets_complete = commits.len() <= OFFSETS_MAX;
        group.lag_total = group.offsets.iter().filter_map(|offset| offset.lag).sum();
        Ok(group)
    }

    /// Deletes a group without members, together with its commits.
    pub async fn delete_group(&self, namespace: &str, id: &str) -> Result<()> {
        self.host.log_dialect().delete_group(&self.enter(namespace)?, id).await
    }

    /// Counts the lag of every group, and asks each partition only once.
    pub async fn lags(&self, namespace: &str) -> Result<Lags> {
        let scope = self.enter(namespace)?;
        let system = scope.acting_as(Principal::System);
        let (mut lags, mut found) = (Lags::default(), Vec::new());
        for chunk in self.groups(namespace, &Query::all()).await?.rows.chunks(LAG_GROUPS_MAX) {
            let ids: Vec<&str> = chunk.iter().map(|group| group.group_id.as_str()).collect();
            for (group, commits) in chunk.iter().zip(self.host.log_dialect().commits(&system, &ids).await?) {
                *lags.states.entry(group.state.clone()).or_default() += 1;
                let (id, room) = (Arc::<str>::from(group.group_id.as_str()), LAG_OFFSETS_MAX - found.len());
                lags.incomplete += u64::from(!commits.as_ref().is_ok_and(|commits| commits.len() <= room));
                let commits = named(&scope, commits.unwrap_or_default()).into_iter().take(room);
                found.extend(commits.map(|((topic, _), commit)| ((id.clone(), topic), commit)));
            }
        }
        found.sort_by_key(|(_, commit)| commit.placement.partition);
        let by_partition: Vec<_> = found.chunk_by(|one, other| one.1.placement == other.1.placement).collect();
        let placements: Vec<_> = by_partition.iter().map(|readers| readers[0].1.placement).collect();
        for (readers, figures) in by_partition.into_iter().zip(topics::describe(&scope, &placements).await?) {
            let Some(figures) = figures else { continue };
            for (key, commit) in readers {
                *lags.records.entry(key.clone()).or_default() += commit.lag(&figures);
            }
        }
        Ok(lags)
    }
}

pub(super) async fn visible_commits(scope: &Scope, id: &str) -> Result<NamedCommits> {
    let mut commits = scope.host.log_dialect().commits(scope, &[id]).await?;
    Ok(named(scope, commits.pop().ok_or_else(AdminError::wrong_reply)??))
}

/// Keeps the commits whose partitions exist and are visible.
fn named(scope: &Scope, commits: Commits) -> NamedCommits {
    let catalog = scope.catalog();
    let visible = commits.into_iter().filter_map(|(topic, partition, offset)| {
        let topic = catalog.by_id(&scope.ctx, topic)?;
        Some((
            (topic.name.clone(), partition),
            Commit { placement: *topic.partitions.get(partition as usize)?, offset },
        ))
    });
    visible.collect()
}
