// SPDX-License-Identifier: Apache-2.0
//! The shared logic of AlterConfigs and IncrementalAlterConfigs. Each resource changes atomically and independently.
//!
//! Topic configs live in the catalog. A topic change is a compare-and-swap, attempted up to `TRIES_MAX` times.
//! `coordinator/configs.rs` handles all other resources.

use super::context::{Cx, Sender};
use super::outcome::{Outcome, Started, first_error};
use super::topic_defaults;
use crate::config::change::{self, Change, ConfigError, Operation};
use crate::config::group::DEAD_LETTER_TOPIC;
use crate::config::topic::Defaults;
use crate::config::{TopicConfig, topic};
use crate::coordinator::configs::{Alter, AlterOperation, Answer, Ask, BROKER, GROUP, Resource};
use crate::errors;
use crate::map;
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::api::error::{AlterError, CoordinatorError};
use kernel::api::reply::Altered;
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::{ShardId, TopicId};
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

/// The result for one resource.
pub struct Result {
    pub error_code: i16,
    pub error_message: Option<Text>,
    pub resource_type: i8,
    pub resource_name: Text,
}

/// A config change in flight.
pub struct Running {
    resources: Vec<(ResourceChanges, u8)>,
    results: Vec<Result>,
    /// The topic defaults, fetched before any topic is altered.
    defaults: Defaults,
    propagation: Propagation,
    throttle_time_ms: i32,
    is_complete: bool,
    validate_only: bool,
    replies_left: usize,
    answer: fn(&Cx<'_>, i32, Vec<Result>) -> Outcome,
}

/// With `is_complete`, omitted configs revert to their defaults. `answer` encodes the response for the calling API.
pub fn start(
    cx: &mut Cx<'_>,
    wanted: Vec<ResourceChanges>,
    is_complete: bool,
    validate_only: bool,
    answer: fn(&Cx<'_>, i32, Vec<Result>) -> Outcome,
) -> Started<Running> {
    let result = |wanted: &ResourceChanges| Result {
        // A placeholder until the reply arrives.
        error_code: ErrorCode::RequestTimedOut.number(),
        error_message: None,
        resource_type: wanted.resource_type,
        resource_name: wanted.resource_name.clone(),
    };
    let mut running = Running {
        results: wanted.iter().map(result).collect(),
        defaults: Defaults::default(),
        propagation: Propagation::default(),
        resources: wanted.into_iter().map(|wanted| (wanted, TRIES_MAX)).collect(),
        throttle_time_ms: 0,
        is_complete,
        validate_only,
        replies_left: 0,
        answer,
    };
    if running.resources.iter().any(|(wanted, _)| wanted.resource_type == TOPIC) {
        topic_defaults::ask(cx);
        return Started::Running(running);
    }
    match running.begin(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

/// Checks the right to describe or alter the configs of a resource.
pub fn authorize(cx: &Cx<'_>, resource_type: i8, name: &str, action: Action) -> std::result::Result<(), ConfigError> {
    let (is_allowed, code) = match resource_type {
        TOPIC => (cx.who.may_topic(name, action), ErrorCode::TopicAuthorizationFailed),
        GROUP => (cx.who.may_group(name, action), ErrorCode::GroupAuthorizationFailed),
        _ => (map::may_cluster(cx.who, action), ErrorCode::ClusterAuthorizationFailed),
    };
    if is_allowed { Ok(()) } else { refuse(code, "") }
}

/// Checks that a share group's new dead-letter topic exists, and that the client may write to that topic.
fn check_dead_letter_topic(cx: &Cx<'_>, operations: &[AlterOperation]) -> std::result::Result<(), ConfigError> {
    let sets = |operation: &&AlterOperation| {
        operation.name.as_str() == DEAD_LETTER_TOPIC && operation.operation != Operation::Delete as i8
    };
    let names = operations.iter().filter(sets).filter_map(|operation| Some(operation.value.as_ref()?.as_str().trim()));
    for name in names.filter(|name| !name.is_empty()) {
        match map::topic_named(cx.catalog, cx.who, name, Action::Write) {
            Ok(topic) if topic.settings.compaction.is_some() => {
                return refuse(ErrorCode::InvalidConfig, "A compacted topic would remove dead letters.");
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

fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> std::result::Result<T, ConfigError> {
    Err((code, message.into()))
}

impl Result {
    fn set(&mut self, (code, message): ConfigError) {
        self.error_code = code.number();
        self.error_message = (!message.is_empty()).then(|| Text::from(message));
    }
}

/// Progress of applying a changed default to every topic without an override.
#[derive(Default)]
struct Propagation {
    /// The indexes of the resources that changed a default.
    causes: Vec<usize>,
    is_running: bool,
    /// The name of the last topic visited.
    behind: String,
    /// The topic and remaining attempts of each command.
    sent: Vec<(TopicId, u8)>,
    in_flight: usize,
}

impl Running {
    fn begin(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        let mut times: BTreeMap<(i8, Text), usize> = BTreeMap::new();
        for (wanted, _) in &self.resources {
            *times.entry((wanted.resource_type, wanted.resource_name.clone())).or_default() += 1;
        }
        for at in 0..self.resources.len() {
            let (wanted, _) = &self.resources[at];
            let planned = match times.get(&(wanted.resource_type, wanted.resource_name.clone())) {
                Some(1) => self.plan(cx, wanted),
                _ => refuse(ErrorCode::InvalidRequest, "Each resource must appear at most once."),
            };
            match planned {
                Ok(command) => {
                    cx.send(at as u32, command);
                    self.replies_left += 1;
                }
                Err(wrong) => self.results[at].set(wrong),
            }
        }
        self.finished(cx)
    }

    fn plan(&self, cx: &Cx<'_>, wanted: &ResourceChanges) -> std::result::Result<(ShardId, Command), ConfigError> {
        let name = wanted.resource_name.as_str();
        authorize(cx, wanted.resource_type, name, Action::AlterSettings)?;
        match wanted.resource_type {
            TOPIC => return self.plan_topic(cx, wanted),
            BROKER => is_this_broker(cx, name)?,
            GROUP if name.is_empty() => {
                return refuse(ErrorCode::InvalidRequest, "Default group resources are not allowed.");
            }
            GROUP => check_dead_letter_topic(cx, &wanted.operations)?,
            BROKER_LOGGER => {
                is_this_broker(cx, name)?;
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
        Ok(map::configs(cx.catalog, cx.who, &ask))
    }

    fn plan_topic(
        &self,
        cx: &Cx<'_>,
        wanted: &ResourceChanges,
    ) -> std::result::Result<(ShardId, Command), ConfigError> {
        let name = wanted.resource_name.as_str();
        if name.is_empty() {
            return refuse(ErrorCode::InvalidRequest, "Default topic resources are not allowed.");
        }
        if !map::is_topic_name(name) {
            return refuse(ErrorCode::InvalidTopicException, "The topic name is invalid.");
        }
        let Ok(topic) = map::any_topic_named(cx.catalog, cx.who, name) else {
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
        let allowed = map::check_format(cx.catalog.format(), &config, Some(&topic.settings));
        allowed.map_err(|message| (ErrorCode::InvalidConfig, message))?;
        let config = config.under(&self.defaults);
        Ok(map::alter(cx.catalog, cx.who, topic, &config, self.validate_only))
    }

    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        match reply {
            Reply::Coordinated(result) if part == topic_defaults::PART => {
                return match (topic_defaults::read(result), self.propagation.is_running) {
                    (Ok(defaults), false) => {
                        self.defaults = defaults;
                        self.begin(cx)
                    }
                    (Ok(defaults), true) => {
                        self.defaults = defaults;
                        self.propagation(cx)
                    }
                    (Err(code), false) => {
                        self.results.iter_mut().for_each(|result| result.set((code, String::new())));
                        self.finished(cx)
                    }
                    (Err(code), true) => {
                        self.not_followed(code);
                        self.finished(cx)
                    }
                };
            }
            Reply::Altered(result) if self.propagation.is_running => return self.followed(cx, part, result),
            Reply::Altered(result) => self.topic_altered(cx, part, result)?,
            Reply::Coordinated(result) => self.decided(part, result)?,
            _ => return Some(Outcome::Close("the kernel's reply does not match the command".to_owned())),
        }
        self.finished(cx)
    }

    /// Returns `None` if the change is being retried.
    fn topic_altered(
        &mut self,
        cx: &mut Cx<'_>,
        part: u32,
        result: std::result::Result<Altered, AlterError>,
    ) -> Option<()> {
        let (_, tries_left) = self.resources.get_mut(part as usize)?;
        *tries_left -= 1;
        let may_try = *tries_left > 0;
        let outcome = match result {
            Ok(_) => Ok(()),
            Err(AlterError::Changed) if may_try => match self.plan(cx, &self.resources[part as usize].0) {
                Ok(command) => {
                    cx.send(part, command);
                    return None;
                }
                Err(wrong) => Err(wrong),
            },
            Err(error) => {
                if let AlterError::Overloaded { retry_after_ms } = error {
                    self.throttle_time_ms = i32::try_from(retry_after_ms).unwrap_or(i32::MAX);
                }
                let message = match error {
                    AlterError::Setting(why) => why,
                    _ => "",
                };
                refuse(errors::alter(&error), message)
            }
        };
        self.replies_left = self.replies_left.saturating_sub(1);
        self.outcome(part, outcome)
    }

    fn decided(&mut self, part: u32, result: std::result::Result<Bytes, CoordinatorError>) -> Option<()> {
        self.replies_left = self.replies_left.saturating_sub(1);
        let outcome = match result.map(Answer::decode) {
            Ok(Ok(Answer::Altered(altered))) => {
                let result = self.results.get_mut(part as usize)?;
                (result.error_code, result.error_message) = (altered.error_code, altered.error_message);
                let (wanted, _) = &self.resources[part as usize];
                let is_default =
                    wanted.resource_type == BROKER && (self.is_complete || names(wanted).any(Defaults::are_changed_by));
                if altered.error_code == 0 && is_default && !self.validate_only {
                    self.propagation.causes.push(part as usize);
                }
                return Some(());
            }
            Ok(_) => refuse(ErrorCode::UnknownServerError, ""),
            Err(error) => refuse(errors::configs(&error), ""),
        };
        self.outcome(part, outcome)
    }

    fn outcome(&mut self, part: u32, outcome: std::result::Result<(), ConfigError>) -> Option<()> {
        let result = self.results.get_mut(part as usize)?;
        match outcome {
            Ok(()) => (result.error_code, result.error_message) = (0, None),
            Err(wrong) => result.set(wrong),
        }
        Some(())
    }

    fn finished(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        if self.replies_left > 0 {
            return None;
        }
        if !self.propagation.causes.is_empty() && !self.propagation.is_running {
            self.propagation.is_running = true;
            topic_defaults::ask(cx);
            return None;
        }
        Some((self.answer)(cx, self.throttle_time_ms, std::mem::take(&mut self.results)))
    }

    /// Applies the changed defaults to the next topics.
    fn propagation(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        // Unchecked: the caller may change the broker's defaults, which every topic follows.
        let broker = cx.who.as_system();
        while self.propagation.in_flight < PROPAGATION_WINDOW {
            let Some(topic) = cx.catalog.topics_after(&broker, &self.propagation.behind).next() else { break };
            self.propagation.behind = topic.name.to_string();
            let config = TopicConfig::stored(&topic.settings.stored).under(&self.defaults);
            if let Some(command) = map::follow(cx.catalog, cx.who, topic, &config) {
                let part = self.propagation.sent.len() as u32;
                self.propagation.sent.push((topic.id, TRIES_MAX));
                self.propagation.in_flight += 1;
                cx.send_as(Sender::Broker, part, command);
            }
        }
        if self.propagation.in_flight == 0 { self.finished(cx) } else { None }
    }

    fn followed(
        &mut self,
        cx: &mut Cx<'_>,
        part: u32,
        result: std::result::Result<Altered, AlterError>,
    ) -> Option<Outcome> {
        let (id, tries_left) = self.propagation.sent.get_mut(part as usize)?;
        *tries_left -= 1;
        let id = *id;
        let may_try = *tries_left > 0;
        self.propagation.in_flight = self.propagation.in_flight.saturating_sub(1);
        match result {
            // A deleted topic needs no update.
            Ok(_) | Err(AlterError::NotFound) => {}
            Err(AlterError::Changed) if may_try => {
                // Unchecked: this repeats a step of `propagation`.
                let topic = cx.catalog.by_id(&cx.who.as_system(), id);
                let config = topic.map(|topic| TopicConfig::stored(&topic.settings.stored).under(&self.defaults));
                let command =
                    topic.zip(config).and_then(|(topic, config)| map::follow(cx.catalog, cx.who, topic, &config));
                if let Some(command) = command {
                    self.propagation.in_flight += 1;
                    cx.send_as(Sender::Broker, part, command);
                }
            }
            Err(error) => self.not_followed(errors::alter(&error)),
        }
        self.propagation(cx)
    }

    /// Reports that the default is stored but has not reached every topic. The client may retry.
    fn not_followed(&mut self, code: ErrorCode) {
        for at in &self.propagation.causes {
            self.results[*at].set((code, "The value is stored but has not reached every topic yet.".to_owned()));
        }
    }
}

fn names(wanted: &ResourceChanges) -> impl Iterator<Item = &str> {
    wanted.operations.iter().map(|operation| operation.name.as_str())
}

/// Checks that a broker resource names this broker, or is empty for the cluster default.
pub fn is_this_broker(cx: &Cx<'_>, name: &str) -> std::result::Result<(), ConfigError> {
    if name.is_empty() {
        return Ok(());
    }
    match name.parse::<i32>() {
        // Require the canonical spelling: values stored under `01` would never be found.
        Ok(id) if id == cx.settings.node_id && name == id.to_string() => Ok(()),
        Ok(_) => refuse(
            ErrorCode::InvalidRequest,
            format!("Unexpected broker id, expected {} or empty string, but received {name}", cx.settings.node_id),
        ),
        Err(_) => refuse(ErrorCode::InvalidRequest, format!("Broker id must be an integer, but it is: {name}")),
    }
}

/// The first error code, for metrics.
pub fn first(results: &[Result]) -> i16 {
    first_error(results.iter().map(|result| result.error_code))
}
