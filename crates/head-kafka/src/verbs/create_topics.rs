// SPDX-License-Identifier: Apache-2.0
//! CreateTopics: creates each topic independently of the others.
//!
//! `timeout_ms` is ignored: the response leaves when the topics are durable.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use super::topic_defaults;
use crate::brokers::Brokers;
use crate::config::TopicConfig;
use crate::config::topic::MIN_IN_SYNC;
use crate::errors;
use crate::map::{self, Refusal};
use crate::wire::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use crate::wire::{ErrorCode, Text};
use contract::tasks::InFlight;
use kernel::Reply;
use kernel::api::error::DeclareError;
use kernel::auth::Action;
use std::collections::BTreeMap;

/// Topics per request; a larger request fails entirely, because the response lists every config of every topic. Apache
/// Kafka allows 10,000 partitions per request.
const TOPICS_MAX: usize = 10_000;

/// A topic that has passed validation.
struct ValidTopic {
    /// The topic's index in the response.
    at: usize,
    partition_count: u32,
    config: TopicConfig,
}

pub async fn run(task: VerbTask, request: CreateTopicsRequest) -> Finish {
    if request.topics.len() > TOPICS_MAX {
        let message = format!("At most {TOPICS_MAX} topics in one request.");
        let refuse = |topic: &CreatableTopic| refused(&topic.name, ErrorCode::PolicyViolation, Some(message.clone()));
        return answer(request.topics.iter().map(refuse).collect(), 0);
    }
    let (mut results, valid) = plan_all(&task, request.topics);
    if valid.is_empty() {
        return answer(results, 0);
    }

    let Reply::Coordinated(result) = topic_defaults::fetch(&task).await else { return task::unexpected_reply() };
    let defaults = match topic_defaults::read(result) {
        Ok(defaults) => defaults,
        Err(code) => {
            valid.iter().for_each(|topic| results[topic.at].error_code = code.number());
            return answer(results, 0);
        }
    };
    let mut in_flight = InFlight::new(&task);
    for ValidTopic { at, partition_count, config } in valid {
        let config = config.under(&defaults);
        let name = results[at].name.as_str();
        let (shard, command) = map::declare(
            &task.catalog(),
            &task.who(),
            task.random(),
            name,
            partition_count,
            &config,
            request.validate_only,
        );
        in_flight.send((at, config), shard, command);
    }

    let mut throttle_time_ms = 0;
    while let Some(((at, config), reply)) = in_flight.next_reply().await {
        let name = &results[at].name;
        let may_see_configs = task.who().allows_topic(name.as_str(), Action::DescribeSettings);
        results[at] = match reply {
            Reply::Declared(Ok(declared)) => CreatableTopicResult {
                name: name.clone(),
                topic_id: if request.validate_only { [0; 16] } else { declared.topic.0 },
                error_code: 0,
                error_message: None,
                num_partitions: declared.partition_count as i32,
                replication_factor: task.catalog().nodes().replication_factor() as i16,
                configs: Some(if may_see_configs { configs(&task, &config) } else { Vec::new() }),
            },
            Reply::Declared(Err(error)) => {
                if let DeclareError::Overloaded { retry_after_ms } = error {
                    throttle_time_ms = throttle_time_ms.max(i32::try_from(retry_after_ms).unwrap_or(i32::MAX));
                }
                refused(name, errors::declare(&error), message(&error))
            }
            _ => return task::unexpected_reply(),
        };
    }
    answer(results, throttle_time_ms)
}

/// Validates all topics. Returns one result for each name, and the topics to create.
fn plan_all(task: &VerbTask, topics: Vec<CreatableTopic>) -> (Vec<CreatableTopicResult>, Vec<ValidTopic>) {
    let mut results = Vec::new();
    let mut valid = Vec::new();
    let mut times: BTreeMap<Text, usize> = BTreeMap::new();
    for topic in &topics {
        *times.entry(topic.name.clone()).or_default() += 1;
    }
    for topic in &topics {
        let plan = match times.get(&topic.name) {
            // A duplicated name gets one result.
            None => continue,
            Some(1) => plan(task, topic),
            Some(_) => {
                times.remove(&topic.name);
                Err(Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            }
        };
        match plan {
            Ok((partition_count, config)) => {
                valid.push(ValidTopic { at: results.len(), partition_count, config });
                // A placeholder until the reply arrives.
                results.push(refused(&topic.name, ErrorCode::RequestTimedOut, None));
            }
            Err(Refusal { code, message, .. }) => {
                results.push(refused(&topic.name, code, Some(message)));
            }
        }
    }
    (results, valid)
}

/// Validates a topic in Apache Kafka's order, name and existence first. Returns its partition count and config.
fn plan(task: &VerbTask, topic: &CreatableTopic) -> Result<(u32, TopicConfig), Refusal> {
    let catalog = task.catalog();
    let who = task.who();
    let name = topic.name.as_str();
    if !who.may_topic(name, Action::Create) {
        return Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed."));
    }
    if !map::is_topic_name(name) {
        return Err(Refusal::new(
            ErrorCode::InvalidTopicException,
            "A topic name is 1 to 249 letters, digits, dots, underscores and dashes, and neither . nor ..",
        ));
    }
    if map::any_topic_named(&catalog, &who, name).is_ok() {
        return Err(Refusal::new(ErrorCode::TopicAlreadyExists, format!("Topic '{name}' already exists.")));
    }
    map::check_not_internal(name)?;
    if let Some(other) = map::colliding(&catalog, &who, name) {
        let message = format!("Topic '{name}' collides with existing topic: {}", other.name);
        return Err(Refusal::new(ErrorCode::InvalidTopicException, message));
    }
    let pairs = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_ref().map(Text::as_str)));
    let config = TopicConfig::check(pairs).map_err(|message| Refusal::new(ErrorCode::InvalidConfig, message))?;
    map::check_format(catalog.format(), &config, None).map_err(|why| Refusal::new(ErrorCode::InvalidConfig, why))?;
    for (name, value) in config.given().iter() {
        map::check_value(&catalog, task.settings.has_bucket, name, Some(value))
            .map_err(|why| Refusal::new(ErrorCode::InvalidConfig, why))?;
    }
    if !topic.assignments.is_empty() {
        return Ok((assigned(task, topic)?, config));
    }
    let factor_max = Brokers::new(&task.settings, &catalog).replication_factor_max();
    if !is_replication_factor(task, topic.replication_factor, factor_max) {
        return Err(Refusal::new(
            ErrorCode::InvalidReplicationFactor,
            format!("A replication factor of {} is not between 1 and {factor_max}.", topic.replication_factor),
        ));
    }
    match topic.num_partitions {
        -1 => Ok((task.settings.default_partitions, config)),
        count => match u32::try_from(count) {
            Ok(count) if count > 0 => Ok((count, config)),
            _ => Err(Refusal::new(ErrorCode::InvalidPartitions, "Number of partitions must be larger than 0.")),
        },
    }
}

/// The storage decides on the copies, so a valid factor has no effect. The response gives the real factor.
fn is_replication_factor(task: &VerbTask, factor: i16, factor_max: usize) -> bool {
    let fits = || task.settings.accept_any_replication_factor || factor as usize <= factor_max;
    factor == -1 || (factor > 0 && fits())
}

/// Validates a manual assignment and returns its partition count. Indexes must start at 0.
/// The partitions still follow their shards, whichever brokers the assignment names.
fn assigned(task: &VerbTask, topic: &CreatableTopic) -> Result<u32, Refusal> {
    if topic.num_partitions != -1 || topic.replication_factor != -1 {
        return Err(Refusal::new(
            ErrorCode::InvalidRequest,
            "With a manual partition assignment, partitions and replication factor must be -1.",
        ));
    }
    let mut indexes = Vec::with_capacity(topic.assignments.len());
    for assignment in &topic.assignments {
        let checked = Brokers::new(&task.settings, &task.catalog()).check_replicas(&assignment.broker_ids);
        checked.map_err(|why| Refusal::new(ErrorCode::InvalidReplicaAssignment, why))?;
        indexes.push(assignment.partition_index);
    }
    indexes.sort_unstable();
    if indexes.iter().enumerate().any(|(at, index)| usize::try_from(*index) != Ok(at)) {
        return Err(Refusal::new(
            ErrorCode::InvalidReplicaAssignment,
            "Partitions must be numbered from 0, without gaps.",
        ));
    }
    Ok(indexes.len() as u32)
}

fn refused(name: &Text, code: ErrorCode, message: Option<String>) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.clone(),
        topic_id: [0; 16],
        error_code: code.number(),
        error_message: message.map(Text::from),
        num_partitions: -1,
        replication_factor: -1,
        configs: None,
    }
}

fn answer(topics: Vec<CreatableTopicResult>, throttle_time_ms: i32) -> Finish {
    let error_code = first_error(topics.iter().map(|topic| topic.error_code));
    task::answer(CreateTopicsResponse { throttle_time_ms, topics }, error_code)
}

fn message(error: &DeclareError) -> Option<String> {
    match error {
        DeclareError::Name(why) | DeclareError::Setting(why) => Some((*why).to_owned()),
        DeclareError::PartitionCount { max } => Some(format!("A topic has 1 to {max} partitions.")),
        DeclareError::Exists => Some("The topic already exists.".to_owned()),
        DeclareError::StorageFull => Some("The disk is full.".to_owned()),
        DeclareError::Full(full) => Some(format!("Nothing was created: {full}.")),
        DeclareError::Overloaded { .. } => Some("The broker is busy; nothing was created.".to_owned()),
        DeclareError::Denied | DeclareError::LogFailed | DeclareError::NotOwner => None,
    }
}

fn configs(task: &VerbTask, config: &TopicConfig) -> Vec<CreatableTopicConfigs> {
    let min_in_sync =
        Brokers::new(&task.settings, &task.catalog()).effective_min_in_sync(config.given_value(MIN_IN_SYNC));
    config
        .all()
        .map(|(name, value, source)| CreatableTopicConfigs {
            name: Text::from(name),
            value: Some(match min_in_sync {
                Some(count) if name == MIN_IN_SYNC => Text::from(count.to_string()),
                _ => Text::from(value),
            }),
            read_only: false,
            config_source: source as i8,
            is_sensitive: false,
        })
        .collect()
}
