// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's consumer groups, for administration.
//!
//! Owns: the translation into administration's shapes.
//! Must not know: rights, which the head checks as it does for a client.

use super::runner::{Outcome, Runner};
use contract::Head;
use head_rocketmq::clients::{Client, Consumer, Selection, Style};
use head_rocketmq::topics::{DEAD_LETTER_PREFIX, RETRY_PREFIX, WRITE_QUEUES};
use head_rocketmq::{Broker, Error, RocketMq};
use kernel::api::lease::LedgerStats;
use kernel::auth::Action;
use kernel::catalog::Topic;
use ops::admin::dialect::{Commits, Committed, GroupDialect, LetterDialect};
use ops::admin::groups::{GroupAnswer, GroupSummary, LeaseShape, MemberShape, Resent, Unfinished};
use ops::admin::host::Pending;
use ops::admin::{AdminError, Result, Scope};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

const PROTOCOL: &str = RocketMq::PROTOCOL.name;
/// A group's answer lists at most this many leases.
const LEASES_MAX: u32 = 100;

pub struct RocketMqDialect {
    runner: Runner,
    /// Two resends at once would copy the same dead letters.
    resending: Mutex<()>,
}

impl RocketMqDialect {
    pub fn new(runner: Runner) -> RocketMqDialect {
        RocketMqDialect { runner, resending: Mutex::new(()) }
    }

    pub(super) async fn run<T, F>(&self, scope: &Scope, start: impl FnOnce(Broker) -> F) -> Result<T>
    where
        F: Future<Output = Outcome<T>> + Send + 'static,
    {
        self.runner.run(&*scope.host, &scope.ctx, start).await
    }
}

impl GroupDialect for RocketMqDialect {
    fn protocol(&self) -> &'static str {
        PROTOCOL
    }

    fn partition_settings(&self) -> &'static [&'static str] {
        &[WRITE_QUEUES]
    }

    fn groups<'a>(&'a self, scope: &'a Scope) -> Pending<'a, Result<Vec<GroupSummary>>> {
        Box::pin(self.run(scope, list))
    }

    fn group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<GroupAnswer>> {
        Box::pin(self.run(scope, move |broker| describe(broker, id.to_owned())))
    }

    fn commits<'a>(&'a self, scope: &'a Scope, ids: &'a [&'a str]) -> Pending<'a, Result<Vec<Result<Commits>>>> {
        Box::pin(async move {
            let mut all = Vec::with_capacity(ids.len());
            for &id in ids {
                all.push(self.run(scope, move |broker| commits(broker, id.to_owned())).await);
            }
            Ok(all)
        })
    }

    fn commit<'a>(
        &'a self,
        scope: &'a Scope,
        id: &'a str,
        offsets: &'a [(Arc<Topic>, u32, u64)],
    ) -> Pending<'a, Result<()>> {
        let id = id.to_owned();
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (topic, queue, offset) in offsets {
            by_topic.entry(topic.name.clone()).or_default().push((*queue, *offset));
        }
        Box::pin(self.run(scope, |broker| async move {
            broker.group(&id).await?;
            for (topic, offsets) in by_topic {
                broker.reset(&id, &broker.topic(&topic, Action::Read)?, &offsets).await?;
            }
            Ok(())
        }))
    }

    fn letters(&self) -> Option<&dyn LetterDialect> {
        Some(self)
    }

    fn resend<'a>(&'a self, scope: &'a Scope, id: &'a str, count_max: u32) -> Pending<'a, Result<Resent>> {
        Box::pin(async move {
            if !scope.ctx.may_group(id, Action::Read) {
                return Err(AdminError::forbidden(format!("the user has no permission to read group {id:?}")));
            }
            let _turn = self.resending.lock().await;
            let id = id.to_owned();
            let done = self.run(scope, move |broker| async move { broker.resend(&id, count_max).await }).await?;
            Ok(Resent { resent: done.resent, skipped: done.skipped, remaining: done.remaining })
        })
    }

    fn delete_group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            let GroupAnswer { group_id, members, .. } = self.group(scope, id).await?;
            if !members.is_empty() {
                return Err(AdminError::conflict("the group is in use: stop its members first"));
            }
            self.run(scope, |broker| async move { broker.delete_group(&group_id, true).await }).await
        })
    }
}

async fn list(broker: Broker) -> Outcome<Vec<GroupSummary>> {
    let groups = broker.groups().await?;
    let clients = broker.clients(Selection::All).await?;
    let mut online: BTreeMap<&String, u32> = BTreeMap::new();
    clients.iter().flat_map(|client| client.consumers.keys()).for_each(|id| *online.entry(id).or_default() += 1);
    Ok(groups.keys().map(|id| summary(id, online.get(id).copied().unwrap_or(0))).collect())
}

fn summary(id: &str, member_count: u32) -> GroupSummary {
    GroupSummary {
        group_id: id.to_owned(),
        protocol: PROTOCOL.to_owned(),
        protocol_type: "consumer".to_owned(),
        state: if member_count > 0 { "Stable" } else { "Empty" }.to_owned(),
        group_type: PROTOCOL.to_owned(),
        member_count,
        ..GroupSummary::default()
    }
}

async fn describe(broker: Broker, id: String) -> Outcome<GroupAnswer> {
    // Another protocol's group may have an id that RocketMQ cannot spell.
    head_rocketmq::groups::check_name(&id).map_err(|_| Error::NoGroup(id.clone()))?;
    let unfinished = Some(unfinished(&broker, &id).await?);
    let clients = broker.clients(Selection::ConsumerGroup(id.clone())).await?;
    let GroupSummary { group_id, protocol, protocol_type, state, group_type, .. } = summary(&id, clients.len() as u32);
    Ok(GroupAnswer {
        coordinator: None,
        group_id,
        protocol,
        state,
        group_type,
        protocol_type,
        protocol_name: clients.iter().find_map(|client| client.consumers.get(&id)).map_or("", kind).to_owned(),
        generation_id: 0,
        members: clients.into_iter().map(member).collect(),
        offsets: Vec::new(),
        offsets_complete: false,
        lag_total: 0,
        lag_cause: None,
        lag_seconds: 0,
        unfinished,
    })
}

fn kind(consumer: &Consumer) -> &'static str {
    match consumer.style {
        _ if consumer.is_broadcast => "broadcast",
        Style::Pull => "pull",
        Style::Push => "push",
        Style::Pop => "lease",
    }
}

/// RocketMQ's clients divide the queues among themselves, so the broker knows no assignment.
fn member(client: Client) -> MemberShape {
    MemberShape {
        member_id: client.id,
        group_instance_id: None,
        client_id: client.language,
        client_host: client.address,
        assigned: BTreeMap::new(),
    }
}

async fn unfinished(broker: &Broker, id: &str) -> Outcome<Unfinished> {
    let dead = broker.waiting_dead_letters(id).await?;
    let ledgers = broker.ledgers(Some(id), LEASES_MAX).await?;
    let due_retries = due_retries(broker, id).await?;
    let retrying = |one: &LedgerStats| {
        if one.source.starts_with(RETRY_PREFIX) { one.backlog + one.leased } else { one.retried }
    };
    let leases = ledgers.iter().flat_map(LeaseShape::all_of);
    Ok(Unfinished {
        leased: ledgers.iter().map(|ledger| ledger.leased).sum(),
        retrying: due_retries + ledgers.iter().map(retrying).sum::<u64>(),
        dead_letters: broker.count_dead_letters(id, dead.clone()),
        dead_letter_topic: format!("{DEAD_LETTER_PREFIX}{id}"),
        dead_letter_offset: dead.start,
        leases: leases.take(LEASES_MAX as usize).collect(),
    })
}

async fn due_retries(broker: &Broker, id: &str) -> Outcome<u64> {
    let topic = match broker.topic(&format!("{RETRY_PREFIX}{id}"), Action::Describe) {
        Err(Error::NoTopic(_)) => return Ok(0),
        found => found?,
    };
    let (_, positions) = broker.positions(Some(id), Some(&topic)).await?.pop_first().unwrap_or_default();
    Ok(broker.lag(&topic, &broker.spans(&topic).await?, &positions))
}

/// Leaves out the group's own dead letters, which are no lag and which a reset of all topics must not revive.
async fn commits(broker: Broker, id: String) -> Outcome<Commits> {
    let mut commits = Commits::new();
    for ((_, name), queues) in broker.positions(Some(&id), None).await? {
        if name.strip_prefix(DEAD_LETTER_PREFIX) != Some(id.as_str()) {
            let topic = broker.topic(&name, Action::Describe)?.stored.id();
            for (partition, at) in queues {
                commits.push(Committed { topic, partition, offset: at.consumed, finished_count: at.finished_count });
            }
        }
    }
    Ok(commits)
}
