// SPDX-License-Identifier: Apache-2.0
//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets: a share group's ledgers.
//!
//! A ledger's floor is the partition's start offset, and its unsettled records are the lag. A change needs a group
//! without members. A member that joins during a change loses at most its locks.
//!
//! Bound: a description ends after [`PARTITIONS_MAX`] partitions, or when its topics and their names exceed
//! [`crate::Settings::group_answer_bytes_max`]. Further groups get POLICY_VIOLATION.

use super::opening::Opener;
use super::session::spelled;
use crate::coordinator::messages::{Answer, Ask, NamedGroup};
use crate::coordinator::share::OffsetReset;
use crate::errors;
use crate::map::{self, Refusal};
use crate::share_session::ledger_name;
use crate::verbs::asks;
use crate::verbs::outcome::first_error;
use crate::verbs::task::{self, Finish, VerbTask};
use crate::wire::messages::share_group_offsets::*;
use crate::wire::{ErrorCode, Text};
use contract::tasks::{Asked, Task};
use kernel::api::lease::{self, LeaseError, LedgerAction, LedgerStats, Manage, Start};
use kernel::auth::Action;
use kernel::telemetry::refusal::Values;
use kernel::{Command, Reply};
use model::{Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const PARTITIONS_MAX: usize = 200_000;
const DESCRIBE: LedgerAction = LedgerAction::Describe { leases_max: 0 };

/// A group's ledgers by topic name and partition index.
type Ledgers = BTreeMap<Arc<str>, BTreeMap<i32, LedgerStats>>;

fn manage(task: &Task, group: &Text, shard: ShardId, partitions: Vec<PartitionId>, action: LedgerAction) -> Asked {
    let manage = Manage { group: Some(ledger_name(group.as_str())), partitions, action };
    task.ask(shard, Command::Ledgers(Box::new(manage)))
}

async fn managed(asked: Asked) -> Result<Vec<LedgerStats>, Refusal> {
    let stats = if let Reply::Ledgers(stats) = asked.await { stats } else { Err(LeaseError::Invalid) };
    stats.map_err(|error| errors::share_offsets(&error))
}

/// Applies `action` to the group's ledgers on every shard of the namespace, and returns the ledgers that remain.
pub async fn on_all_shards(task: &Task, group: &Text, action: LedgerAction) -> Result<Ledgers, Refusal> {
    let mut ledgers = Ledgers::new();
    let mut asked_shards = BTreeSet::new();
    // A node that was cut off gets the present catalog only with the replies, and that catalog may name more shards.
    loop {
        let shards = Vec::from_iter(task.catalog().shards_of(task.ctx.namespace).filter(|it| asked_shards.insert(*it)));
        if shards.is_empty() {
            return Ok(ledgers);
        }
        for asked in Vec::from_iter(shards.into_iter().map(|shard| manage(task, group, shard, Vec::new(), action))) {
            for stats in managed(asked).await? {
                ledgers.entry(stats.source.clone()).or_default().insert(stats.index as i32, stats);
            }
        }
    }
}

pub async fn describe(task: VerbTask, request: DescribeShareGroupOffsetsRequest) -> Finish {
    let mut groups = Vec::new();
    let mut partition_count = 0;
    let mut topic_bytes = 0;
    for WantedGroup { group_id, topics } in request.groups {
        let described = if !task.ctx.may_group(group_id.as_str(), Action::Describe) {
            Err(Refusal::new(ErrorCode::GroupAuthorizationFailed, ""))
        } else if partition_count > PARTITIONS_MAX || topic_bytes > task.settings.group_answer_bytes_max {
            Err(Refusal::new(ErrorCode::PolicyViolation, "The response is full; describe fewer groups per request."))
        } else {
            on_all_shards(&task, &group_id, DESCRIBE).await
        };
        // An unknown group costs a command too.
        partition_count += 1 + described.iter().flat_map(Ledgers::values).map(BTreeMap::len).sum::<usize>();
        let topics = described.as_ref().map(|ledgers| offsets_of(&task, ledgers, topics)).unwrap_or_default();
        topic_bytes += topics.iter().map(|topic| size_of_val(topic) + topic.topic_name.as_str().len()).sum::<usize>();
        let (error_code, error_message) = spelled(described.map(drop));
        groups.push(OffsetsOfGroup { group_id, topics, error_code, error_message });
    }
    let error_code = first_error(groups.iter().map(|group| group.error_code));
    task::answer(DescribeShareGroupOffsetsResponse { throttle_time_ms: 0, groups }, error_code)
}

/// A partition without a ledger has the offset -1, also if the partition does not exist.
fn offsets_of(task: &Task, ledgers: &Ledgers, wanted: Option<Vec<WantedTopic>>) -> Vec<OffsetsOfTopic> {
    let whole = |(name, all): (&Arc<str>, &BTreeMap<i32, _>)| WantedTopic {
        topic_name: Text::from(&**name),
        partitions: all.keys().copied().collect(),
    };
    let catalog = task.catalog();
    let offsets = |WantedTopic { topic_name, partitions }| {
        let topic = map::topic_named(&catalog, &task.ctx, topic_name.as_str(), Action::Describe);
        let denial = topic.err().filter(|code| *code == ErrorCode::TopicAuthorizationFailed);
        let offset = |partition_index| {
            let ledger = ledgers.get(topic_name.as_str()).and_then(|all| all.get(&partition_index));
            let place = topic.and_then(|topic| map::place(&catalog, topic, partition_index));
            let gaps = topic.map(|topic| catalog.gaps_at(topic, partition_index as u32)).unwrap_or_default();
            OffsetOfPartition {
                partition_index,
                start_offset: ledger.map_or(-1, |ledger| gaps.skip(ledger.floor.0) as i64),
                leader_epoch: place.map_or(0, |place| place.leader_epoch),
                lag: ledger.map_or(-1, |ledger| (ledger.backlog + ledger.leased) as i64),
                error_code: denial.map_or(0, ErrorCode::number),
                error_message: None,
            }
        };
        let partitions = partitions.into_iter().map(offset).collect();
        OffsetsOfTopic { topic_id: topic.map_or([0; 16], |topic| topic.id.0), topic_name, partitions }
    };
    wanted.unwrap_or_else(|| ledgers.iter().map(whole).collect()).into_iter().map(offsets).collect()
}

/// Asks the coordinator whether the group is a share group without members.
async fn check_empty(task: &Task, ask: Ask) -> Result<(), Refusal> {
    let code = match asks::coordinate(task, ask).await {
        Ok(Answer::ShareChecked(done)) => {
            ErrorCode::from_number(done.error_code).unwrap_or(ErrorCode::UnknownServerError)
        }
        Ok(_) => ErrorCode::UnknownServerError,
        Err(code) => code,
    };
    match code {
        ErrorCode::None => Ok(()),
        ErrorCode::NonEmptyGroup => Err(Refusal::new(code, "The group is not empty. Stop its members first.")),
        ErrorCode::GroupIdNotFound => Err(Refusal::new(code, "No share group has this id.")),
        _ => Err(Refusal::new(code, "")),
    }
}

pub async fn alter(task: VerbTask, request: AlterShareGroupOffsetsRequest) -> Finish {
    let checked = check_empty(&task, Ask::ShareOpen(NamedGroup { group: request.group_id.clone() })).await;
    let mut responses = Vec::new();
    for topic in request.topics.into_iter().filter(|_| checked.is_ok()) {
        responses.push(alter_topic(&task, &request.group_id, topic).await);
    }
    let (error_code, error_message) = spelled(checked);
    let codes = responses.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    let first = first_error([error_code].into_iter().chain(codes));
    task::answer(AlterShareGroupOffsetsResponse { throttle_time_ms: 0, error_code, error_message, responses }, first)
}

async fn alter_topic(task: &Task, group: &Text, AlterTopic { topic_name, partitions }: AlterTopic) -> AlteredTopic {
    let catalog = task.catalog();
    let topic = map::topic_named(&catalog, &task.ctx, topic_name.as_str(), Action::Read);
    let prepared = match topic {
        Ok(topic) => prepare_reset(task, group, topic, &partitions).await,
        Err(_) => Ok(()),
    };
    let reset = |&AlterPartition { partition_index, start_offset }| {
        prepared.clone()?;
        let place = topic.and_then(|topic| map::place(&catalog, topic, partition_index));
        let place = place.map_err(|code| Refusal::new(code, ""))?;
        let negative = |_| Refusal::new(ErrorCode::InvalidRequest, "A start offset cannot be negative.");
        let start = Start::At(Offset(u64::try_from(start_offset).map_err(negative)?));
        Ok(manage(task, group, place.shard, vec![place.partition], LedgerAction::Reset(start)))
    };
    let mut altered = Vec::new();
    // The resets of one wave share a sync.
    for wave in partitions.chunks(256) {
        let asked: Vec<Result<Asked, Refusal>> = wave.iter().map(reset).collect();
        for (partition, asked) in wave.iter().zip(asked) {
            let (error_code, error_message) = spelled(async { managed(asked?).await.map(drop) }.await);
            altered.push(AlteredPartition { partition_index: partition.partition_index, error_code, error_message });
        }
    }
    let done = partitions.iter().zip(&altered).filter(|(_, result)| result.error_code == ErrorCode::None.number());
    let values = Values::between(None, done.map(|(new, _)| (new.partition_index, new.start_offset)));
    if values.new.is_some() {
        let change = format_args!("reset the offsets of topic {}", topic_name.as_str());
        task.ctx.audit_values(format_args!("group {}", group.as_str()), change, &values);
    }
    AlteredTopic { topic_id: topic.map_or([0; 16], |topic| topic.id.0), topic_name, partitions: altered }
}

/// Without this step, a group under `latest` would take the partitions above a reset partition for added partitions.
async fn prepare_reset(
    task: &Task,
    group: &Text,
    topic: &kernel::catalog::Topic,
    partitions: &[AlterPartition],
) -> Result<(), Refusal> {
    let reset = |partition: &AlterPartition| {
        Some((partition.partition_index.try_into().ok()?, Offset(partition.start_offset.try_into().ok()?)))
    };
    let resets = partitions.iter().filter_map(reset).collect();
    match asks::coordinate(task, Ask::ShareRules(NamedGroup { group: group.clone() })).await {
        Ok(Answer::ShareRules(rules)) if rules.offset_reset() == OffsetReset::Latest => {
            Opener { task, ledger: &ledger_name(group.as_str()) }.open_last(topic, &resets).await
        }
        Ok(_) => Ok(()),
        Err(code) => Err(Refusal::new(code, "")),
    }
}

pub async fn delete(task: VerbTask, request: DeleteShareGroupOffsetsRequest) -> Finish {
    let group = &request.group_id;
    let mut ledgers = match check_empty(&task, Ask::ShareCheck(NamedGroup { group: group.clone() })).await {
        Ok(()) => on_all_shards(&task, group, DESCRIBE).await,
        Err(refusal) => Err(refusal),
    };
    let catalog = task.catalog();
    let mut responses = Vec::new();
    for DeleteTopic { topic_name } in request.topics {
        let Ok(ledgers) = &mut ledgers else { break };
        let topic = map::topic_named(&catalog, &task.ctx, topic_name.as_str(), Action::Read);
        let deleted = match (topic, ledgers.remove(topic_name.as_str())) {
            (Ok(topic), Some(_)) => delete_topic(&task, group, topic).await,
            (Ok(_), None) => {
                Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, "There is no offset information to delete."))
            }
            (Err(code), _) => Err(Refusal::new(code, "")),
        };
        let (error_code, error_message) = spelled(deleted);
        let topic_id = topic.map_or([0; 16], |topic| topic.id.0);
        responses.push(DeletedTopic { topic_name, topic_id, error_code, error_message });
    }
    let (error_code, error_message) = spelled(ledgers.map(drop));
    let first = first_error([error_code].into_iter().chain(responses.iter().map(|topic| topic.error_code)));
    task::answer(DeleteShareGroupOffsetsResponse { throttle_time_ms: 0, error_code, error_message, responses }, first)
}

async fn delete_topic(task: &Task, group: &Text, topic: &kernel::catalog::Topic) -> Result<(), Refusal> {
    let mut by_shard = BTreeMap::<ShardId, Vec<PartitionId>>::new();
    topic.partitions.iter().for_each(|place| by_shard.entry(place.shard).or_default().push(place.partition));
    for (shard, partitions) in by_shard {
        for some in partitions.chunks(lease::ITEMS_MAX) {
            managed(manage(task, group, shard, some.to_vec(), LedgerAction::Delete)).await?;
        }
    }
    task.ctx
        .audit(format_args!("group {}", group.as_str()), format_args!("deleted the offsets of topic {}", topic.name));
    Ok(())
}
