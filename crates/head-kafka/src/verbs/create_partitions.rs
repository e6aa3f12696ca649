// SPDX-License-Identifier: Apache-2.0
//! CreatePartitions: adds partitions to each topic independently.
//!
//! `timeout_ms` is ignored: the response leaves when the new partitions are usable.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use crate::errors;
use crate::map::{self, Refusal};
use crate::wire::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use crate::wire::{ErrorCode, Text};
use kernel::Command;
use kernel::api::error::AlterError;
use kernel::api::reply::Altered;
use kernel::auth::Action;
use model::ShardId;
use std::collections::BTreeMap;

/// Attempts at a contended change before it fails with REQUEST_TIMED_OUT.
const TRIES_MAX: u8 = 10;

/// A CreatePartitions request in flight.
pub struct Running {
    request: CreatePartitionsRequest,
    response: CreatePartitionsResponse,
    tries_left: Vec<u8>,
    replies_left: usize,
}

pub fn start(cx: &mut Cx<'_>, request: CreatePartitionsRequest) -> Started<Running> {
    let mut times: BTreeMap<Text, usize> = BTreeMap::new();
    for topic in &request.topics {
        *times.entry(topic.name.clone()).or_default() += 1;
    }
    // A duplicated name gets one result.
    let mut topics = Vec::new();
    let mut results = Vec::new();
    let mut sent = 0;
    for topic in request.topics {
        let planned = match times.get(&topic.name) {
            None => continue,
            Some(1) => plan(cx, &topic, request.validate_only),
            Some(_) => {
                times.remove(&topic.name);
                Err(Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            }
        };
        results.push(match planned {
            Ok(command) => {
                cx.send(topics.len() as u32, command);
                sent += 1;
                // A placeholder until the reply arrives.
                result(&topic.name, ErrorCode::RequestTimedOut, None)
            }
            Err(refusal) => result(&topic.name, refusal.code, Some(refusal.message)),
        });
        topics.push(topic);
    }
    let mut running = Running {
        tries_left: vec![TRIES_MAX; topics.len()],
        request: CreatePartitionsRequest { topics, ..request },
        response: CreatePartitionsResponse { throttle_time_ms: 0, results },
        replies_left: sent,
    };
    match running.finished(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

fn result(name: &Text, code: ErrorCode, message: Option<String>) -> CreatePartitionsTopicResult {
    CreatePartitionsTopicResult {
        name: name.clone(),
        error_code: code.number(),
        error_message: message.filter(|message| !message.is_empty()).map(Text::from),
    }
}

fn plan(cx: &Cx<'_>, wanted: &CreatePartitionsTopic, validate_only: bool) -> Result<(ShardId, Command), Refusal> {
    let name = wanted.name.as_str();
    let topic = map::topic_named(cx.catalog, cx.who, name, Action::Alter).map_err(|code| match code {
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
        if let Err(why) = assignments.iter().try_for_each(|one| cx.brokers().check_replicas(&one.broker_ids)) {
            return invalid(why);
        }
    }
    Ok(map::grow(cx.catalog, cx.who, topic, count as u32, validate_only))
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, outcome: Result<Altered, AlterError>) -> Option<Outcome> {
        let at = part as usize;
        let topic = self.request.topics.get(at)?;
        let tries_left = self.tries_left.get_mut(at)?;
        *tries_left -= 1;
        let outcome = match outcome {
            Ok(_) => Ok(()),
            Err(AlterError::Changed) if *tries_left > 0 => match plan(cx, topic, self.request.validate_only) {
                Ok(command) => {
                    cx.send(part, command);
                    return None;
                }
                Err(refusal) => Err(refusal),
            },
            Err(error) => {
                if let AlterError::Overloaded { retry_after_ms } = error {
                    let throttle_time_ms = i32::try_from(retry_after_ms).unwrap_or(i32::MAX);
                    self.response.throttle_time_ms = self.response.throttle_time_ms.max(throttle_time_ms);
                }
                Err(Refusal::new(errors::alter(&error), message(&error)))
            }
        };
        self.response.results[at] = match outcome {
            Ok(()) => result(&topic.name, ErrorCode::None, None),
            Err(refusal) => result(&topic.name, refusal.code, Some(refusal.message)),
        };
        self.replies_left = self.replies_left.saturating_sub(1);
        self.finished(cx)
    }

    fn finished(&mut self, cx: &Cx<'_>) -> Option<Outcome> {
        let codes = self.response.results.iter().map(|topic| topic.error_code);
        (self.replies_left == 0).then(|| cx.answer(&self.response, first_error(codes)))
    }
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
