// SPDX-License-Identifier: Apache-2.0
//! Counts the messages that a change would delete or skip, so that a person can be asked first.
//!
//! Owns: the counts and their sentence. Must not know: how a client asks. No function here changes anything.

use super::dead_letters::shapes::{JobKind, NewJob};
use super::dialect::QueueDialect;
use super::error::optional;
use super::groups::GroupName;
use super::links::ReleaseOrphans;
use super::messages::{Settlement, Take};
use super::offsets::{self, Reset, Trim};
use super::policies::{NewPolicy, PolicyKind};
use super::topics::{self, TopicChange};
use super::{Admin, AdminError, Query, Result, Right, Scope};
use crate::text::counted;
use kernel::api::command::{Isolation, Locate, LocateBy, TopicSettings};
use kernel::api::query::QueueStats;
use kernel::api::queue::QueueSettings;
use kernel::catalog::Topic;
use kernel::ledger::queue::Overflow;
use kernel::{Command, Reply};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::AddAssign;
use std::sync::Arc;

/// The messages that a change would cost now. Messages that arrive later can add to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Loss {
    /// The messages that go.
    pub deleted: u64,
    /// The messages that stay stored, but that a group or a trigger no longer gets.
    pub skipped: u64,
    /// The true numbers may be lower.
    pub upper_bound: bool,
}

impl Loss {
    pub fn deleting(deleted: u64) -> Loss {
        Loss { deleted, ..Loss::default() }
    }

    pub(super) fn deleting_up_to(deleted: u64) -> Loss {
        Loss { deleted, skipped: 0, upper_bound: deleted > 0 }
    }

    pub fn is_empty(self) -> bool {
        self.deleted == 0 && self.skipped == 0
    }
}

impl AddAssign for Loss {
    fn add_assign(&mut self, other: Loss) {
        self.deleted = self.deleted.saturating_add(other.deleted);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.upper_bound = self.upper_bound || other.upper_bound;
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amount = |count| format!("{}{}", if self.upper_bound { "up to " } else { "" }, counted(count, "message"));
        match *self {
            Loss { deleted, skipped: 0, .. } => write!(f, "This deletes {}.", amount(deleted)),
            Loss { deleted: 0, skipped, .. } => write!(f, "This skips {}.", amount(skipped)),
            Loss { deleted, skipped, .. } => {
                write!(f, "This deletes {} and skips {}.", amount(deleted), amount(skipped))
            }
        }
    }
}

impl Admin {
    pub async fn topic_loss(&self, namespace: &str, name: &str) -> Result<Loss> {
        let scope = self.enter(namespace)?;
        of_topics(&scope, &[topics::find(&scope, name)?]).await
    }

    pub async fn topic_change_loss(&self, namespace: &str, name: &str, change: TopicChange) -> Result<Loss> {
        let scope = self.enter(namespace)?;
        let topic = topics::find(&scope, name)?;
        let settings = topics::changed_settings(&scope, &topic, &change).await?;
        Ok(of_retention(&scope, &topic, &settings).await?.unwrap_or_default())
    }

    pub async fn trim_loss(&self, namespace: &str, name: &str, trim: Trim) -> Result<Loss> {
        Ok(Loss::deleting(self.trim_topic(namespace, name, Trim { dry_run: Some(true), ..trim }).await?.records()))
    }

    pub async fn reset_loss(&self, namespace: &str, name: GroupName<'_>, reset: Reset) -> Result<Loss> {
        let moves = self.reset_group(namespace, name, Reset { dry_run: Some(true), ..reset }).await?;
        Ok(Loss { skipped: moves.records(), ..Loss::default() })
    }

    /// A group without offsets begins at the end, unless its clients ask otherwise.
    pub async fn group_loss(&self, namespace: &str, name: GroupName<'_>) -> Result<Loss> {
        let skipped = self.group(namespace, name).await?.lag_total;
        Ok(Loss { deleted: 0, skipped, upper_bound: skipped > 0 })
    }

    pub async fn queue_loss(&self, namespace: &str, name: &str) -> Result<Loss> {
        let queue = self.queue(namespace, name).await?;
        Ok(Loss::deleting(queue.ready + queue.unacknowledged + queue.delayed))
    }

    pub async fn purge_loss(&self, namespace: &str, name: &str) -> Result<Loss> {
        let queue = self.queue(namespace, name).await?;
        Ok(Loss::deleting(queue.ready + queue.leased + queue.delayed))
    }

    pub async fn take_loss(&self, namespace: &str, name: &str, take: &Take) -> Result<Loss> {
        Ok(Loss::deleting(match take.settlement {
            None | Some(Settlement::Requeue) => 0,
            Some(Settlement::Ack | Settlement::Reject) => {
                self.queue(namespace, name).await?.ready.min(take.count.unwrap_or(1))
            }
        }))
    }

    pub async fn discard_loss(&self, namespace: &str, job: NewJob) -> Result<Loss> {
        let planned = self.start_job(namespace, JobKind::Discard, NewJob { dry_run: Some(true), ..job }).await?;
        Ok(Loss::deleting(planned.preview.count))
    }

    pub async fn trigger_loss(&self, namespace: &str, name: &str) -> Result<Loss> {
        let trigger = self.trigger(namespace, name).await?;
        let skipped = trigger.backlog.ok_or_else(|| AdminError::unavailable("a shard of the topic does not answer"))?;
        Ok(Loss { deleted: trigger.dead_letters, skipped, upper_bound: skipped > 0 })
    }

    pub async fn webhook_loss(&self, namespace: &str, name: &str) -> Result<Loss> {
        self.webhook(namespace, name).await.map(|webhook| Loss::deleting(webhook.backlog + webhook.dead_letters))
    }

    pub async fn orphans_loss(&self, namespace: &str, release: ReleaseOrphans) -> Result<Loss> {
        let ids = std::collections::BTreeSet::from_iter(release.ids);
        let sets = self.orphans(namespace, &Query::all()).await?.rows;
        Ok(Loss::deleting(sets.iter().filter(|set| ids.contains(&set.id)).map(|set| set.record_count).sum()))
    }

    /// The records of an open transaction lie behind the last stable offsets of its partitions.
    pub async fn transaction_loss(&self, namespace: &str, id: &str) -> Result<Loss> {
        let scope = self.enter(namespace)?;
        let open = self.transactions(Some(namespace), &Query::all()).await?.rows;
        let mut count = 0;
        for (name, indexes) in
            open.into_iter().find(|it| it.transactional_id == id).map(|it| it.topics).unwrap_or_default()
        {
            let Some(topic) = optional(topics::find(&scope, &name))? else { continue };
            for index in indexes {
                let placement = topics::placement(&topic, index)?;
                let partition = placement.partition;
                let locate = Locate { partition, by: LocateBy::End, isolation: Isolation::Stable, leader_epoch: None };
                let Reply::Located(stable) = scope.ask_shard(placement.shard, Command::Locate(locate)).await? else {
                    return Err(AdminError::wrong_reply());
                };
                count +=
                    offsets::bounds(&scope, placement).await?.end.saturating_sub(stable?.offset.unwrap_or_default().0);
            }
        }
        Ok(Loss::deleting_up_to(count))
    }

    pub async fn namespace_loss(&self, name: &str) -> Result<Loss> {
        self.require(Right::Administer)?;
        let scope = Scope::system(&self.host, name)?;
        let topics: Vec<_> = scope.catalog().topics(&scope.ctx).cloned().collect();
        let mut loss = of_topics(&scope, &topics).await?;
        let mut queues = scope.queues();
        while let Some(page) = queues.next().await? {
            loss += Loss::deleting(page.iter().map(message_count).sum());
        }
        Ok(loss)
    }

    /// `None` deletes the policy, after which a stricter one may apply.
    pub async fn policy_loss(
        &self,
        namespace: &str,
        kind: PolicyKind,
        name: &str,
        new: Option<NewPolicy>,
    ) -> Result<Loss> {
        Ok(self.policy_shortening(namespace, kind, name, new).await?.unwrap_or_default())
    }

    /// Like [`Admin::policy_loss`]. `None` if no existing object gets a lower limit.
    pub(super) async fn policy_shortening(
        &self,
        namespace: &str,
        kind: PolicyKind,
        name: &str,
        new: Option<NewPolicy>,
    ) -> Result<Option<Loss>> {
        self.dialect_shortening(namespace, self.dialect_with_policy(namespace, kind, name, new)?).await
    }

    /// Like [`Admin::policy_shortening`], for all policies of `dialect`.
    pub(super) async fn dialect_shortening(
        &self,
        namespace: &str,
        dialect: Arc<dyn QueueDialect>,
    ) -> Result<Option<Loss>> {
        // A policy also changes the objects that its author cannot see.
        let scope = Scope::system(&self.host, namespace)?;
        let mut loss: Option<Loss> = None;
        let mut queues = scope.queues();
        while let Some(page) = queues.next().await? {
            for stats in page {
                if let Some(after) =
                    dialect.renewed_queue(&stats.queue).filter(|it| shortens(&stats.queue.settings, it))
                {
                    *loss.get_or_insert_default() += of_limits(&stats, &after);
                }
            }
        }
        let topics: Vec<_> = scope.catalog().topics(&scope.ctx).cloned().collect();
        for topic in topics {
            if let Some(after) = dialect.renewed_stream(&topic)
                && let Some(more) = of_retention(&scope, &topic, &after).await?
            {
                *loss.get_or_insert_default() += more;
            }
        }
        Ok(loss)
    }
}

pub(super) async fn of_topics(scope: &Scope, topics: &[Arc<Topic>]) -> Result<Loss> {
    Ok(Loss::deleting(topics::summaries(scope, topics).await?.iter().map(|topic| topic.records).sum()))
}

fn message_count(stats: &QueueStats) -> u64 {
    stats.depth.ready + stats.depth.leased + stats.depth.held + stats.delayed
}

/// The new limit, if it is lower than the old one. `None` stands for no limit.
fn lowered(before: Option<u64>, after: Option<u64>) -> Option<u64> {
    after.filter(|after| before.is_none_or(|before| *after < before))
}

/// The records that a topic loses under new settings, at once or within a minute. Without that minute, a retention
/// of 7 ms in place of 7 days would seem harmless for the newest records. `None` if nothing is shortened.
pub(super) async fn of_retention(scope: &Scope, topic: &Topic, after: &TopicSettings) -> Result<Option<Loss>> {
    const SOON_MS: u64 = 60_000;
    let age_ms_max = lowered(topic.settings.retention_ms, after.retention_ms);
    let bytes_max = lowered(topic.settings.retention_bytes, after.retention_bytes);
    let compacts_more = after.compaction.as_ref().is_some_and(|after| {
        let before = topic.settings.compaction.as_ref();
        before.is_none_or(|before| after.lag_ms_min < before.lag_ms_min || after.tombstone_ms < before.tombstone_ms)
    });
    let mut loss = Loss::default();
    if age_ms_max.is_none() && bytes_max.is_none() && !compacts_more {
        return Ok(None);
    }
    for (index, stats) in topics::describe(scope, &topic.partitions).await?.into_iter().enumerate() {
        let stats = stats.ok_or_else(|| AdminError::unavailable("a partition is being created or deleted"))?;
        let gaps = scope.catalog().gaps_at(topic, index as u32);
        if compacts_more || bytes_max.is_some_and(|max| stats.stored_bytes > max) {
            loss += Loss::deleting_up_to(gaps.count_in(stats.start.0..stats.high.0));
        } else if let Some(age_ms) = age_ms_max.filter(|_| stats.start < stats.high) {
            let oldest_ms = (scope.host.now().wall_ms + SOON_MS).saturating_sub(age_ms);
            let kept_from = offsets::offset_at(scope, topic.partitions[index], oldest_ms as i64).await?;
            loss += Loss::deleting(gaps.count_in(stats.start.0..kept_from.unwrap_or(stats.high.0)));
        }
    }
    Ok(Some(loss))
}

/// True if a queue gives messages up sooner than before. A length limit that refuses publishes gives none up.
fn shortens(before: &QueueSettings, after: &QueueSettings) -> bool {
    let limits = |QueueSettings { ledger, unused_ms_max, .. }: &QueueSettings| {
        let dropping = |max: Option<u64>| max.filter(|_| ledger.overflow == Overflow::DropHead);
        [*unused_ms_max, ledger.ttl_ms, dropping(ledger.records_max), dropping(ledger.bytes_max)]
    };
    limits(before).into_iter().zip(limits(after)).any(|(before, after)| lowered(before, after).is_some())
}

/// The messages that leave a queue under new limits. Only a read of every message could tell their ages and sizes.
fn of_limits(stats: &QueueStats, after: &QueueSettings) -> Loss {
    let before = &stats.queue.settings;
    let drops = after.ledger.overflow == Overflow::DropHead;
    if stats.consumer_count == 0 && lowered(before.unused_ms_max, after.unused_ms_max).is_some() {
        Loss::deleting_up_to(message_count(stats))
    } else if lowered(before.ledger.ttl_ms, after.ledger.ttl_ms).is_some()
        || (drops && after.ledger.bytes_max.is_some_and(|max| stats.depth.ready_bytes > max))
    {
        Loss::deleting_up_to(stats.depth.ready)
    } else {
        Loss::deleting(
            after.ledger.records_max.filter(|_| drops).map_or(0, |max| stats.depth.ready.saturating_sub(max)),
        )
    }
}
