// SPDX-License-Identifier: Apache-2.0
//! The dialect of topic settings and consumer groups, served by the Kafka head.
//!
//! Owns: the translation between administration's shapes and the group coordinator's messages.
//! Must not know: rights, paging, lag.

use super::share;
use contract::Head;
use contract::settings::Values;
use head_kafka::coordinator::GROUPS;
use head_kafka::coordinator::messages::{
    Answer, Ask, Commit, CommitPartition, CommitTopic, Delete, Describe, FetchOffsets, List,
};
use head_kafka::wire::consumer_protocol::read_assignment;
use head_kafka::wire::error_names::name_of;
use head_kafka::wire::{ErrorCode, Text};
use kernel::api::command::TopicSettings;
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::TopicId;
use ops::admin::dialect::{Commits, Committed, GroupDialect, LetterDialect, LogDialect, SettingChanges};
use ops::admin::groups::{GroupAnswer, GroupSummary, MemberShape, Resent};
use ops::admin::host::Pending;
use ops::admin::{AdminError, Result, Scope};
use std::sync::Arc;

pub struct KafkaDialect {
    pub node_id: i32,
    pub has_bucket: bool,
}

impl LogDialect for KafkaDialect {
    fn default_partition_count(&self, values: &Values) -> u32 {
        values.get::<u64>("kafka.default_partitions") as u32
    }

    fn delete_configs<'a>(&'a self, scope: &'a Scope) -> Pending<'a, Result<()>> {
        Box::pin(super::definitions::delete_all(scope))
    }

    fn check_topic_name(&self, scope: &Scope, name: &str) -> Result<()> {
        head_kafka::admin::check_topic_name(&scope.catalog(), &scope.ctx, name).map_err(AdminError::invalid)
    }

    fn topic_settings<'a>(
        &'a self,
        scope: &'a Scope,
        current: Option<&'a TopicSettings>,
        changes: &'a SettingChanges,
    ) -> Pending<'a, Result<TopicSettings>> {
        Box::pin(async move {
            let command = head_kafka::admin::ask_defaults(&scope.catalog(), &scope.ctx, self.node_id);
            let Reply::Coordinated(defaults) = scope.ask(command).await? else { return Err(AdminError::wrong_reply()) };
            head_kafka::admin::topic_settings(&scope.catalog(), self.has_bucket, defaults?, current, changes)
                .map_err(AdminError::invalid)
        })
    }
}

impl GroupDialect for KafkaDialect {
    fn protocol(&self) -> &'static str {
        head_kafka::Kafka::PROTOCOL.name
    }

    fn groups<'a>(&'a self, scope: &'a Scope) -> Pending<'a, Result<Vec<GroupSummary>>> {
        Box::pin(async move {
            let list = Ask::List(List { states: Vec::new(), types: Vec::new() });
            let Answer::Listed(listed) = ask(scope, list).await? else { return Err(AdminError::wrong_reply()) };
            check(listed.error_code, "")?;
            let groups = listed.groups.into_iter().map(|group| GroupSummary {
                group_id: group.group.to_string(),
                protocol: self.protocol().to_owned(),
                protocol_type: group.protocol_type.to_string(),
                state: group.state.to_string(),
                group_type: group.group_type.to_string(),
                member_count: group.member_count.unsigned_abs(),
                generation_id: group.generation_id,
                ..GroupSummary::default()
            });
            Ok(groups.collect())
        })
    }

    fn group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<GroupAnswer>> {
        Box::pin(async move {
            let describe = Ask::Describe(Describe { group: group_id(id)? });
            let Answer::Described(group) = ask(scope, describe).await? else { return Err(AdminError::wrong_reply()) };
            if group.error_code == ErrorCode::GroupIdNotFound.number() {
                return share::group(scope, id, self.protocol()).await;
            }
            check(group.error_code, id)?;
            let members = group.members.into_iter().map(|member| MemberShape {
                member_id: member.member_id.to_string(),
                group_instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
                client_id: member.client_id.to_string(),
                client_host: member.client_host.to_string(),
                // A client wrote these bytes, and only consumers use this layout.
                assigned: read_assignment(member.assignment).unwrap_or_default(),
            });
            Ok(GroupAnswer {
                coordinator: None,
                group_id: id.to_owned(),
                protocol: self.protocol().to_owned(),
                state: group.state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                group_type: group.group_type.to_string(),
                protocol_name: group.protocol_name.to_string(),
                generation_id: group.generation_id,
                members: members.collect(),
                offsets: Vec::new(),
                offsets_complete: false,
                lag_total: 0,
                lag_cause: None,
                lag_seconds: 0,
                unfinished: None,
            })
        })
    }

    fn commits<'a>(&'a self, scope: &'a Scope, ids: &'a [&'a str]) -> Pending<'a, Result<Vec<Result<Commits>>>> {
        let fetch = |id: &str| FetchOffsets {
            group: id.into(),
            topics: None,
            member_id: Text::EMPTY,
            member_epoch: -1,
            require_stable: false,
        };
        let commands = ids.iter().map(|id| command(&Ask::FetchOffsets(fetch(id)))).collect();
        Box::pin(async move {
            let mut all = Vec::new();
            for (id, reply) in ids.iter().zip(scope.ask_all(commands).await?) {
                all.push(commits(scope, id, reply).await);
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
        let partition = |(_, partition, offset): &(_, u32, u64)| CommitPartition {
            partition: *partition as i32,
            offset: *offset as i64,
            leader_epoch: -1,
            metadata: Text::EMPTY,
        };
        let topics = offsets.chunk_by(|one, other| one.0.id == other.0.id).map(|run| {
            let (topic, ..) = &run[0];
            CommitTopic {
                topic_id: topic.id.0,
                name: (*topic.name).into(),
                partitions: run.iter().map(partition).collect(),
            }
        });
        let topics = topics.collect();
        Box::pin(async move {
            let commit = Commit {
                is_staged: false,
                group: group_id(id)?,
                generation_id: -1,
                member_id: Text::EMPTY,
                group_instance_id: None,
                topics,
            };
            let Answer::Committed(done) = ask(scope, Ask::Commit(commit)).await? else {
                return Err(AdminError::wrong_reply());
            };
            let codes = || done.topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code);
            // A commit creates a missing group, so only a share group gives this answer.
            if codes().any(|code| code == ErrorCode::GroupIdNotFound.number()) {
                return share::reset(scope, id, offsets).await;
            }
            codes().try_for_each(|code| check(code, id))
        })
    }

    fn letters(&self) -> Option<&dyn LetterDialect> {
        Some(&super::letters::KafkaLetters)
    }

    fn resend<'a>(&'a self, _: &'a Scope, _: &'a str, _: u32) -> Pending<'a, Result<Resent>> {
        Box::pin(async { Err(AdminError::invalid("a Kafka group cannot resend: redrive its dead-letter topic")) })
    }

    fn delete_group<'a>(&'a self, scope: &'a Scope, id: &'a str) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            match ask(scope, Ask::Delete(Delete { group: group_id(id)? })).await? {
                Answer::ShareChecked(empty) if empty.error_code == 0 => share::delete(scope, id).await,
                Answer::Deleted(done) | Answer::ShareChecked(done) => check(done.error_code, id),
                _ => Err(AdminError::wrong_reply()),
            }
        })
    }
}

/// Refuses an id that a string of Kafka's protocol cannot carry.
fn group_id(id: &str) -> Result<Text> {
    match i16::try_from(id.len()) {
        Ok(_) => Ok(id.into()),
        Err(_) => Err(AdminError::invalid(format!("a group id has at most {} bytes", i16::MAX))),
    }
}

fn command(ask: &Ask) -> Command {
    Command::Coordinator { which: GROUPS, input: ask.encode() }
}

fn answer(reply: Reply) -> Result<Answer> {
    let Reply::Coordinated(bytes) = reply else { return Err(AdminError::wrong_reply()) };
    Answer::decode(bytes?).map_err(|_| AdminError::wrong_reply())
}

pub(super) async fn ask(scope: &Scope, ask: Ask) -> Result<Answer> {
    answer(scope.ask(command(&ask)).await?)
}

async fn commits(scope: &Scope, id: &str, reply: Reply) -> Result<Commits> {
    let Answer::FetchedOffsets(fetched) = answer(reply)? else { return Err(AdminError::wrong_reply()) };
    // An unknown group has no commits, so only a share group gives this answer.
    if fetched.error_code == ErrorCode::GroupIdNotFound.number() {
        return share::commits(scope, id).await;
    }
    check(fetched.error_code, "")?;
    let commits = fetched.topics.iter().flat_map(|topic| {
        // The offset -1 means that nothing is committed.
        topic.partitions.iter().filter_map(|found| {
            let partition = found.partition.try_into().ok()?;
            let offset = found.offset.try_into().ok()?;
            Some(Committed { topic: TopicId(topic.topic_id), partition, offset, finished_count: 0 })
        })
    });
    Ok(commits.collect())
}

pub(super) fn check(error_code: i16, group: &str) -> Result<()> {
    match ErrorCode::from_number(error_code) {
        Some(ErrorCode::None) => Ok(()),
        Some(ErrorCode::GroupIdNotFound) => Err(AdminError::not_found("group", group)),
        Some(ErrorCode::InvalidGroupId) => Err(AdminError::invalid("the group id is invalid")),
        Some(ErrorCode::NonEmptyGroup | ErrorCode::UnknownMemberId | ErrorCode::RebalanceInProgress) => {
            Err(AdminError::conflict("the group is in use: stop its members first"))
        }
        _ => Err(AdminError::unavailable(format!("the group coordinator answered {}", name_of(error_code)))),
    }
}
