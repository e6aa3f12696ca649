// SPDX-License-Identifier: Apache-2.0
//! Share groups for operators: their members come from the coordinator, and their progress from the kernel's ledgers.
//!
//! Owns: the translation of ledgers into administration's shapes. Must not know: rights, paging, lag.

use super::dialect::{ask, check};
use head_kafka::admin::ledger_name;
use head_kafka::coordinator::messages::{Answer, Ask, NamedGroup};
use kernel::catalog::Topic;
use kernel::lease::{LeaseError, LedgerAction, LedgerFigures, Manage, Start};
use kernel::{Command, Reply};
use model::{Offset, PartitionId, ShardId};
use ops::admin::dialect::{Commits, Committed};
use ops::admin::groups::{GroupAnswer, LeaseShape, MemberShape, Unfinished};
use ops::admin::{AdminError, Result, Scope};
use std::sync::Arc;

const LEASES_MAX: u32 = 100;

fn named(id: &str) -> NamedGroup {
    NamedGroup { group: id.into() }
}

fn manage(id: &str, partitions: Vec<PartitionId>, action: LedgerAction) -> Command {
    Command::Ledgers(Box::new(Manage { group: Some(ledger_name(id)), partitions, action }))
}

async fn run(scope: &Scope, commands: Vec<(ShardId, Command)>) -> Result<Vec<LedgerFigures>> {
    let mut ledgers = Vec::new();
    for reply in scope.ask_shards(commands).await? {
        let Reply::Ledgers(figures) = reply else { return Err(AdminError::wrong_reply()) };
        ledgers.extend(figures.map_err(|error| match error {
            LeaseError::Denied => AdminError::forbidden("a right on the group or on one of its topics is missing"),
            LeaseError::Full(full) => AdminError::conflict(full.to_string()),
            LeaseError::NotFound => AdminError::conflict("a topic of the group has been deleted"),
            LeaseError::Invalid | LeaseError::Unsupported | LeaseError::HasConsumers => {
                AdminError::invalid("the group id is invalid")
            }
            LeaseError::Overloaded | LeaseError::Unreadable | LeaseError::LogFailed | LeaseError::NotOwner => {
                AdminError::unavailable("a partition of the group is not available")
            }
        })?);
    }
    Ok(ledgers)
}

async fn on_all_shards(scope: &Scope, id: &str, action: LedgerAction) -> Result<Vec<LedgerFigures>> {
    let shards = (0..scope.catalog().shard_count()).map(ShardId);
    run(scope, shards.map(|shard| (shard, manage(id, Vec::new(), action))).collect()).await
}

pub async fn group(scope: &Scope, id: &str, protocol: &str) -> Result<GroupAnswer> {
    let Answer::ShareDescribed(group) = ask(scope, Ask::ShareDescribe(named(id))).await? else {
        return Err(AdminError::wrong_reply());
    };
    check(group.error_code, id)?;
    let members = group.members.into_iter().map(|member| MemberShape {
        member_id: member.member_id.to_string(),
        group_instance_id: None,
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        assigned: member
            .assignment
            .topic_partitions
            .into_iter()
            .map(|of| (of.topic_name.to_string(), of.partitions))
            .collect(),
    });
    Ok(GroupAnswer {
        group_id: id.to_owned(),
        protocol: protocol.to_owned(),
        state: group.group_state.to_string(),
        group_type: "share".to_owned(),
        protocol_type: "share".to_owned(),
        protocol_name: group.assignor_name.to_string(),
        generation_id: group.group_epoch,
        members: members.collect(),
        offsets: Vec::new(),
        offsets_complete: false,
        lag_total: 0,
        lag_cause: None,
        lag_seconds: 0,
        unfinished: Some(unfinished(scope, id).await?),
    })
}

async fn unfinished(scope: &Scope, id: &str) -> Result<Unfinished> {
    let ledgers = on_all_shards(scope, id, LedgerAction::Describe { leases_max: LEASES_MAX }).await?;
    let Answer::ShareRules(rules) = ask(scope, Ask::ShareRules(named(id))).await? else {
        return Err(AdminError::wrong_reply());
    };
    Ok(Unfinished {
        leased: ledgers.iter().map(|ledger| ledger.leased).sum(),
        retrying: ledgers.iter().map(|ledger| ledger.retried).sum(),
        dead_letters: ledgers.iter().map(|ledger| ledger.totals.dead).sum(),
        dead_letter_topic: rules.dead_letter_topic.to_string(),
        dead_letter_offset: 0,
        leases: ledgers.iter().flat_map(LeaseShape::all_of).take(LEASES_MAX as usize).collect(),
    })
}

pub async fn commits(scope: &Scope, id: &str) -> Result<Commits> {
    let (ledgers, catalog) =
        (on_all_shards(scope, id, LedgerAction::Describe { leases_max: 0 }).await?, scope.catalog());
    let commits = ledgers.into_iter().filter_map(|ledger| {
        let finished_count = (ledger.end.0 - ledger.floor.0).saturating_sub(ledger.backlog + ledger.leased);
        let topic = catalog.by_name(&scope.ctx, &ledger.source)?.id;
        Some(Committed { topic, partition: ledger.index, offset: ledger.floor.0, finished_count })
    });
    Ok(commits.collect())
}

/// Restarts an empty group at these offsets, which forgets all delivery counts.
pub async fn reset(scope: &Scope, id: &str, offsets: &[(Arc<Topic>, u32, u64)]) -> Result<()> {
    let Answer::ShareChecked(opened) = ask(scope, Ask::ShareOpen(named(id))).await? else {
        return Err(AdminError::wrong_reply());
    };
    check(opened.error_code, id)?;
    let resets = offsets.iter().filter_map(|(topic, index, offset)| {
        let place = topic.partitions.get(*index as usize)?;
        Some((place.shard, manage(id, vec![place.partition], LedgerAction::Reset(Start::At(Offset(*offset))))))
    });
    run(scope, resets.collect()).await.map(drop)
}

/// Deletes a group that the coordinator has found empty. The ledgers go first, so that none outlives its group.
pub async fn delete(scope: &Scope, id: &str) -> Result<()> {
    on_all_shards(scope, id, LedgerAction::Delete).await?;
    match ask(scope, Ask::ShareDelete(named(id))).await? {
        Answer::Deleted(done) => check(done.error_code, id),
        _ => Err(AdminError::wrong_reply()),
    }
}
