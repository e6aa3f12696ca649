// SPDX-License-Identifier: Apache-2.0
//! The shared logic of AlterConfigs and IncrementalAlterConfigs. Each resource changes atomically and independently.
//!
//! Topic configs live in the catalog. A topic change is a compare-and-swap, attempted up to `TRIES_MAX` times.
//! `coordinator/configs.rs` handles all other resources.

use super::outcome::{UnexpectedReply, first_error};
use super::share::session::await_old_rules;
use super::task::{self, Finish, VerbTask};
use super::topic_defaults;
use crate::Settings;
use crate::config::change::{self, Change, ConfigError, Operation};
use crate::config::group::DEAD_LETTER_TOPIC;
use crate::config::topic::Defaults;
use crate::config::{TopicConfig, topic};
use crate::coordinator::configs::{Alter, AlterOperation, Answer, Ask, BROKER, GROUP, Resource};
use crate::errors;
use crate::map;
use crate::wire::messages::alter_configs::{AlterConfigsResourceResponse, AlterConfigsResponse};
use crate::wire::{ErrorCode, Text};
use contract::tasks::InFlight;
use kernel::api::error::AlterError;
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::{Command, Ctx, Reply};
use model::ShardId;
use std::collections::BTreeMap;

/// Attempts at a contended topic change before it fails with REQUEST_TIMED_OUT.
const TRIES_MAX: u8 = 10;
/// Concurrent topic updates after a default changes.
const PROPAGATION_WINDOW: usize = 64;

pub const TOPIC: i8 = 2;
pub const BROKER_LOGGER: i8 = 8;
pub const CLIENT_METRICS: i8 = 16;

/// One resource of a request.
pub struct ResourceChanges {
    pub resource_type: i8,
    pub resource_name: Text,
    pub operations: Vec<AlterOperation>,
}

/// An AlterConfigs or IncrementalAlterConfigs request.
pub struct ConfigChanges {
    pub resources: Vec<ResourceChanges>,
    /// Omitted configs revert to their defaults.
    pub is_complete: bool,
    pub validate_only: bool,
}

/// Checks the right to describe or alter the configs of a resource.
pub fn authorize(who: &Ctx, resource_type: i8, name: &str, action: Action) -> Result<(), ConfigError> {
    let (is_allowed, code) = match resource_type {
        TOPIC => (who.may_topic(name, action), ErrorCode::TopicAuthorizationFailed),
        GROUP => (who.may_group(name, action), ErrorCode::GroupAuthorizationFailed),
        _ => (map::may_cluster(who, action), ErrorCode::ClusterAuthorizationFailed),
    };
    if is_allowed { Ok(()) } else { refuse(code, "") }
}

/// Checks that a share group's new dead-letter topic exists, and that the client may write and configure that topic.
fn check_dead_letter_topic(task: &VerbTask, operations: &[AlterOperation]) -> Result<(), ConfigError> {
    let sets = |operation: &&AlterOperation| {
        operation.name.as_str() == DEAD_LETTER_TOPIC && operation.operation != Operation::Delete as i8
    };
    let names = operations.iter().filter(sets).filter_map(|operation| Some(operation.value.as_ref()?.as_str().trim()));
    for name in names.filter(|name| !name.is_empty()) {
        match map::topic_named(&task.catalog(), &task.who(), name, Action::Write) {
            Ok(topic) if topic.settings.compaction.is_some() => {
                return refuse(ErrorCode::InvalidConfig, "A compacted topic would remove dead letters.");
            }
            Ok(topic) if !topic.may_add_sources(&task.who()) => {
                let message = "Another user's topic takes dead letters only with the right to alter its configs.";
                return refuse(ErrorCode::TopicAuthorizationFailed, message);
            }
            Ok(_) => {}
            Err(code @ ErrorCode::TopicAuthorizationFailed) => {
                return refuse(code, "A dead-letter topic needs the right to write to that topic.");
            }
            Err(_) => {
                return refuse(ErrorCode::InvalidConfig, format!("Create the dead-letter topic {name:.255} first."));
            }
        }
    }
    Ok(())
}

fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ConfigError> {
    Err((code, message.into()))
}

fn set_error(result: &mut AlterConfigsResourceResponse, code: ErrorCode, message: &str) {
    result.error_code = code.number();
    result.error_message = (!message.is_empty()).then(|| Text::from(message));
}

/// The responses of both APIs have the same layout.
fn answer(response: AlterConfigsResponse) -> Finish {
    let error_code = first_error(response.responses.iter().map(|result| result.error_code));
    task::answer(response, error_code)
}

impl ConfigChanges {
    pub async fn run(&self, task: &VerbTask) -> Finish {
        let success = |wanted: &ResourceChanges| AlterConfigsResourceResponse {
            error_code: 0,
            error_message: None,
            resource_type: wanted.resource_type,
            resource_name: wanted.resource_name.clone(),
        };
        let mut response =
            AlterConfigsResponse { throttle_time_ms: 0, responses: self.resources.iter().map(success).collect() };

        let mut defaults = Defaults::default();
        if self.resources.iter().any(|wanted| wanted.resource_type == TOPIC) {
            let Reply::Coordinated(result) = topic_defaults::fetch(task).await else { return task::unexpected_reply() };
            match topic_defaults::read(result) {
                Ok(fetched) => defaults = fetched,
                Err(code) => {
                    response.responses.iter_mut().for_each(|result| set_error(result, code, ""));
                    return answer(response);
                }
            }
        }
        let Ok(()) = self.alter(task, &defaults, &mut response).await else { return task::unexpected_reply() };

        let changed_defaults: Vec<usize> = (0..self.resources.len())
            .filter(|at| response.responses[*at].error_code == 0 && self.changes_defaults(&self.resources[*at]))
            .collect();
        if !changed_defaults.is_empty() {
            let Ok(failure) = propagate_defaults(task).await else { return task::unexpected_reply() };
            if let Some(code) = failure {
                // The client may retry, which propagates the value again.
                let message = "The value is stored but has not reached every topic yet.";
                for at in changed_defaults {
                    set_error(&mut response.responses[at], code, message);
                }
            }
        }
        let is_changed_group =
            |it: &&AlterConfigsResourceResponse| it.resource_type == GROUP && it.error_code == 0 && !self.validate_only;
        let groups = response.responses.iter().filter(is_changed_group).map(|it| it.resource_name.clone());
        await_old_rules(task, groups.collect()).await;
        answer(response)
    }

    /// Alters all resources concurrently, and writes each failure into `response`.
    async fn alter(
        &self,
        task: &VerbTask,
        defaults: &Defaults,
        response: &mut AlterConfigsResponse,
    ) -> Result<(), UnexpectedReply> {
        let mut times: BTreeMap<(i8, &Text), usize> = BTreeMap::new();
        for wanted in &self.resources {
            *times.entry((wanted.resource_type, &wanted.resource_name)).or_default() += 1;
        }
        let mut in_flight = InFlight::new(task);
        for (at, wanted) in self.resources.iter().enumerate() {
            let planned = match times.get(&(wanted.resource_type, &wanted.resource_name)) {
                Some(1) => self.plan(task, wanted, defaults),
                _ => refuse(ErrorCode::InvalidRequest, "Each resource must appear at most once."),
            };
            match planned {
                Ok((shard, command)) => in_flight.send((at, 1), shard, command),
                Err((code, message)) => set_error(&mut response.responses[at], code, &message),
            }
        }
        while let Some(((at, attempt), reply)) = in_flight.next_reply().await {
            let result = &mut response.responses[at];
            match reply {
                Reply::Altered(Ok(_)) => {}
                Reply::Altered(Err(AlterError::Changed)) if attempt < TRIES_MAX => {
                    match self.plan(task, &self.resources[at], defaults) {
                        Ok((shard, command)) => in_flight.send((at, attempt + 1), shard, command),
                        Err((code, message)) => set_error(result, code, &message),
                    }
                }
                Reply::Altered(Err(error)) => {
                    if let AlterError::Overloaded { retry_after_ms } = error {
                        response.throttle_time_ms = i32::try_from(retry_after_ms).unwrap_or(i32::MAX);
                    }
                    let message = if let AlterError::Setting(why) = error { why } else { "" };
                    set_error(result, errors::alter(&error), message);
                }
                Reply::Coordinated(Ok(answer)) => match Answer::decode(answer) {
                    Ok(Answer::Altered(altered)) => {
                        result.error_code = altered.error_code;
                        result.error_message = altered.error_message;
                    }
                    _ => set_error(result, ErrorCode::UnknownServerError, ""),
                },
                Reply::Coordinated(Err(error)) => set_error(result, errors::configs(&error), ""),
                _ => return Err(UnexpectedReply),
            }
        }
        Ok(())
    }

    fn plan(
        &self,
        task: &VerbTask,
        wanted: &ResourceChanges,
        defaults: &Defaults,
    ) -> Result<(ShardId, Command), ConfigError> {
        let name = wanted.resource_name.as_str();
        authorize(&task.who(), wanted.resource_type, name, Action::AlterSettings)?;
        for change in wanted.operations.iter().filter(|it| Operation::from_number(it.operation) == Some(Operation::Set))
        {
            let value = change.value.as_ref().map(Text::as_str);
            map::check_value(&task.catalog(), task.settings.has_bucket, change.name.as_str(), value)
                .map_err(|message| (ErrorCode::InvalidConfig, message))?;
        }
        match wanted.resource_type {
            TOPIC => return self.plan_topic(task, wanted, defaults),
            BROKER => is_this_broker(&task.settings, name)?,
            GROUP if name.is_empty() => {
                return refuse(ErrorCode::InvalidRequest, "Default group resources are not allowed.");
            }
            GROUP => check_dead_letter_topic(task, &wanted.operations)?,
            BROKER_LOGGER => {
                is_this_broker(&task.settings, name)?;
                let logger = wanted.operations.first().map_or("", |operation| operation.name.as_str());
                return refuse(ErrorCode::InvalidConfig, format!("Logger {logger} does not exist."));
            }
            CLIENT_METRICS => {
                return refuse(ErrorCode::InvalidRequest, "This broker does not collect client metrics.");
            }
            other => return refuse(ErrorCode::InvalidRequest, format!("Unexpected resource type {other}.")),
        }
        let ask = Ask::Alter(Alter {
            resource: Resource { resource_type: wanted.resource_type, resource_name: wanted.resource_name.clone() },
            operations: wanted.operations.clone(),
            is_complete: self.is_complete,
            validate_only: self.validate_only,
        });
        Ok(map::configs(&task.catalog(), &task.who(), &ask))
    }

    fn plan_topic(
        &self,
        task: &VerbTask,
        wanted: &ResourceChanges,
        defaults: &Defaults,
    ) -> Result<(ShardId, Command), ConfigError> {
        let name = wanted.resource_name.as_str();
        if name.is_empty() {
            return refuse(ErrorCode::InvalidRequest, "Default topic resources are not allowed.");
        }
        if !map::is_topic_name(name) {
            return refuse(ErrorCode::InvalidTopicException, "The topic name is invalid.");
        }
        let catalog = task.catalog();
        let Ok(topic) = map::any_topic_named(&catalog, &task.who(), name) else {
            return refuse(ErrorCode::UnknownTopicOrPartition, format!("The topic '{name}' does not exist."));
        };
        let mut changes = Vec::with_capacity(wanted.operations.len());
        for change in &wanted.operations {
            let Some(operation) = Operation::from_number(change.operation) else {
                return refuse(ErrorCode::InvalidRequest, format!("Unknown operation {}", change.operation));
            };
            let name = change.name.as_str();
            let value = change.value.as_ref().map(Text::as_str);
            changes.push(Change { name, operation, value });
        }
        let given = topic.settings.stored.iter().cloned().collect();
        let given = change::apply(&given, &changes, self.is_complete, &topic::RULES)?;
        let config = TopicConfig::of(&given).map_err(|message| (ErrorCode::InvalidConfig, message))?;
        let allowed = map::check_format(catalog.format(), &config, Some(&topic.settings));
        allowed.map_err(|message| (ErrorCode::InvalidConfig, message))?;
        let config = config.under(&map::defaults_at_change(&topic.settings, defaults));
        Ok(map::alter(&catalog, &task.who(), topic, &config, self.validate_only))
    }

    /// Whether `wanted` can change a broker config that topics inherit.
    fn changes_defaults(&self, wanted: &ResourceChanges) -> bool {
        let mut names = wanted.operations.iter().map(|operation| operation.name.as_str());
        wanted.resource_type == BROKER
            && !self.validate_only
            && (self.is_complete || names.any(Defaults::are_changed_by))
    }
}

/// Applies the broker's present defaults to every topic without an override, in the order of the topics' names.
///
/// A topic that fails does not stop the others. Returns the code of the last failure, if there was any.
async fn propagate_defaults(task: &VerbTask) -> Result<Option<ErrorCode>, UnexpectedReply> {
    let Reply::Coordinated(result) = topic_defaults::fetch(task).await else { return Err(UnexpectedReply) };
    let defaults = match topic_defaults::read(result) {
        Ok(defaults) => defaults,
        Err(code) => return Ok(Some(code)),
    };
    // Unchecked: the caller may change the broker's defaults, which every topic follows.
    let broker = task.as_system();
    let update = |topic: &Topic| map::follow(&task.catalog(), &broker.ctx, topic, &defaults);
    let mut in_flight = InFlight::new(&broker);
    let mut last_visited = String::new();
    let mut failure = None;
    loop {
        for topic in task.catalog().topics_after(&broker.ctx, &last_visited.clone()) {
            if in_flight.count() >= PROPAGATION_WINDOW {
                break;
            }
            last_visited = topic.name.to_string();
            if let Some((shard, command)) = update(topic) {
                in_flight.send((topic.id, 1), shard, command);
            }
        }
        let Some(((id, attempt), reply)) = in_flight.next_reply().await else { return Ok(failure) };
        match reply {
            // A deleted topic needs no update.
            Reply::Altered(Ok(_) | Err(AlterError::NotFound)) => {}
            Reply::Altered(Err(AlterError::Changed)) if attempt < TRIES_MAX => {
                if let Some((shard, command)) = task.catalog().by_id(&broker.ctx, id).and_then(|topic| update(topic)) {
                    in_flight.send((id, attempt + 1), shard, command);
                }
            }
            Reply::Altered(Err(error)) => failure = Some(errors::alter(&error)),
            _ => return Err(UnexpectedReply),
        }
    }
}

/// Checks that a broker resource names this broker, or is empty for the cluster default.
pub fn is_this_broker(settings: &Settings, name: &str) -> Result<(), ConfigError> {
    if name.is_empty() {
        return Ok(());
    }
    match name.parse::<i32>() {
        // Require the canonical spelling: values stored under `01` would never be found.
        Ok(id) if id == settings.node_id && name == id.to_string() => Ok(()),
        Ok(_) => refuse(
            ErrorCode::InvalidRequest,
            format!("Unexpected broker id, expected {} or empty string, but received {name}", settings.node_id),
        ),
        Err(_) => refuse(ErrorCode::InvalidRequest, format!("Broker id must be an integer, but it is: {name}")),
    }
}
