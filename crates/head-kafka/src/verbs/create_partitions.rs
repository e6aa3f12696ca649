// SPDX-License-Identifier: Apache-2.0
//! CreatePartitions: adds partitions to each topic independently.
//!
//! `timeout_ms` is ignored: the response leaves when the new partitions are usable.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::brokers::Brokers;
use crate::errors;
use crate::map::{self, Refusal};
use crate::wire::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use crate::wire::{ErrorCode, Text};
use contract::tasks::InFlight;
use kernel::api::error::AlterError;
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::ShardId;
use std::collections::BTreeMap;

/// Attempts at a contended change before it fails with REQUEST_TIMED_OUT.
const TRIES_MAX: u8 = 10;

pub async fn run(task: VerbTask, request: CreatePartitionsRequest) -> Finish {
    let mut times: BTreeMap<Text, usize> = BTreeMap::new();
    for topic in &request.topics {
        *times.entry(topic.name.clone()).or_default() += 1;
    }
    // A duplicated name gets one result.
    let mut results = Vec::new();
    let mut in_flight = InFlight::new(&task);
    for topic in &request.topics {
        let planned = match times.get(&topic.name) {
            None => continue,
            Some(1) => plan(&task, topic, request.validate_only),
            Some(_) => {
                times.remove(&topic.name);
                Err(Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            }
        };
        results.push(match planned {
            Ok((shard, command)) => {
                in_flight.send((results.len(), topic, 1), shard, command);
                // A placeholder until the reply arrives.
                result(&topic.name, ErrorCode::RequestTimedOut, None)
            }
            Err(refusal) => result(&topic.name, refusal.code, Some(refusal.message)),
        });
    }

    let mut throttle_time_ms = 0;
    while let Some(((at, topic, attempt), reply)) = in_flight.next_reply().await {
        let Reply::Altered(altered) = reply else { return task::unexpected_reply() };
        results[at] = match altered {
            Ok(_) => result(&topic.name, ErrorCode::None, None),
            // Another client has changed the topic meanwhile, so the checks start again from the new catalog.
            Err(AlterError::Changed) if attempt < TRIES_MAX => match plan(&task, topic, request.validate_only) {
                Ok((shard, command)) => {
                    in_flight.send((at, topic, attempt + 1), shard, command);
                    continue;
                }
                Err(refusal) => result(&topic.name, refusal.code, Some(refusal.message)),
            },
            Err(error) => {
                if let AlterError::Overloaded { retry_after_ms } = error {
                    throttle_time_ms = throttle_time_ms.max(i32::try_from(retry_after_ms).unwrap_or(i32::MAX));
                }
                result(&topic.name, errors::alter(&error), Some(message(&error)))
            }
        };
    }
    let error_code = first_error(results.iter().map(|result| result.error_code));
    task::answer(CreatePartitionsResponse { throttle_time_ms, results }, error_code)
}

fn result(name: &Text, code: ErrorCode, message: Option<String>) -> CreatePartitionsTopicResult {
    CreatePartitionsTopicResult {
        name: name.clone(),
        error_code: code.number(),
        error_message: message.filter(|message| !message.is_empty()).map(Text::from),
    }
}

fn plan(task: &VerbTask, wanted: &CreatePartitionsTopic, validate_only: bool) -> Result<(ShardId, Command), Refusal> {
    let catalog = task.catalog();
    let who = task.who();
    let name = wanted.name.as_str();
    let topic = map::topic_named(&catalog, &who, name, Action::Alter).map_err(|code| match code {
        ErrorCode::TopicAuthorizationFailed => Refusal::new(code, ""),
        _ => Refusal::new(code, format!("The topic '{name}' does not exist.")),
    })?;
    let current = topic.partitions.len();
    let invalid = |message: String| Refusal::new(ErrorCode::InvalidPartitions, message);
    let count = usize::try_from(wanted.count).unwrap_or(0);
    if count == current {
        return Err(invalid(format!("Topic already has {current} partition(s).")));
    }
    if count < current {
        return Err(invalid(format!(
            "The topic {name} currently has {current} partition(s); {} would not be an increase.",
            wanted.count
        )));
    }
    if let Some(assignments) = &wanted.assignments {
        let more = count - current;
        let invalid = |message: String| Err(Refusal::new(ErrorCode::InvalidReplicaAssignment, message));
        if assignments.len() != more {
            return invalid(format!(
                "Attempted to add {more} additional partition(s), but {} assignment(s) were specified.",
                assignments.len()
            ));
        }
        let brokers = Brokers::new(&task.settings, &catalog);
        if let Err(why) = assignments.iter().try_for_each(|one| brokers.check_replicas(&one.broker_ids)) {
            return invalid(why);
        }
    }
    Ok(map::grow(&catalog, &who, topic, count as u32, validate_only))
}

fn message(error: &AlterError) -> String {
    match error {
        AlterError::PartitionCount { max } => format!("A topic has at most {max} partitions."),
        AlterError::Fewer { current } => format!("Topic already has {current} partition(s)."),
        AlterError::StorageFull => "The disk is full.".to_owned(),
        AlterError::Overloaded { .. } => "The broker is busy; nothing was created.".to_owned(),
        AlterError::Full(full) => format!("Nothing was created: {full}."),
        AlterError::Setting(why) => (*why).to_owned(),
        AlterError::NotFound
        | AlterError::Denied
        | AlterError::Changed
        | AlterError::LogFailed
        | AlterError::NotOwner => String::new(),
    }
}
