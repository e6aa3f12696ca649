// SPDX-License-Identifier: Apache-2.0
//! DescribeConfigs: the values, sources and synonyms of topic, broker and group configs.
//!
//! One request to `coordinator/configs.rs` fetches the dynamic values for all resources.

use super::config_changes::{BROKER_LOGGER, CLIENT_METRICS, TOPIC, authorize, is_this_broker};
use super::context::Cx;
use super::outcome::{Outcome, first_error};
use super::task::{self, Finish, VerbTask};
use crate::brokers::Brokers;
use crate::config::change::ConfigError;
use crate::config::{Definition, Kind, TopicConfig, broker, group, topic};
use crate::coordinator::configs::{Answer, Ask, BROKER, GROUP, Get, Resource};
use crate::errors;
use crate::map;
use crate::wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use crate::wire::{ErrorCode, Text};
use contract::memory::SMALL_BYTES_MAX;
use kernel::Reply;
use kernel::api::command::TopicSettings;
use kernel::auth::Action;
use std::collections::{BTreeMap, BTreeSet};

/// Configs per response, enough for 10,000 topics. Further resources fail with POLICY_VIOLATION. Each broker resource
/// counts in full, because filtering scans the whole table.
const ROWS_MAX: usize = 350_000;
/// The memory of one config while the response is built. A response also ends where its client's memory ends.
const ROW_BYTES: usize = 400;

/// The source of a value, with the protocol's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Topic = 1,
    Broker = 2,
    AllBrokers = 3,
    Node = 4,
    Default = 5,
    Group = 8,
}

type Values = BTreeMap<String, Text>;

/// The dynamic values from the coordinator.
#[derive(Default)]
struct DynamicConfigs {
    broker: Values,
    all_brokers: Values,
    groups: BTreeMap<Text, Values>,
}

pub async fn run(task: VerbTask, request: DescribeConfigsRequest) -> Finish {
    let of_type = |kind: i8| request.resources.iter().filter(move |resource| resource.resource_type == kind);
    let groups: BTreeSet<Text> = of_type(GROUP).map(|resource| resource.resource_name.clone()).collect();
    let is_given_wanted = [TOPIC, BROKER, GROUP].into_iter().any(|kind| of_type(kind).next().is_some());
    if !is_given_wanted {
        return Box::new(move |cx| answer(cx, &request, &DynamicConfigs::default()));
    }
    let named = |resource_type: i8, name: &str| Resource { resource_type, resource_name: Text::from(name) };
    let mut resources = vec![named(BROKER, &task.settings.node_id.to_string()), named(BROKER, "")];
    resources.extend(groups.iter().map(|name| Resource { resource_type: GROUP, resource_name: name.clone() }));
    let (shard, command) = map::configs(&task.catalog(), &task.who(), &Ask::Get(Get { resources }));
    let Reply::Coordinated(result) = task.ask(shard, command).await else { return task::unexpected_reply() };
    let found = match result.map(Answer::decode) {
        Ok(Ok(Answer::Got(got))) => got.found,
        Ok(_) => return refuse_all(&request, ErrorCode::UnknownServerError),
        Err(error) => return refuse_all(&request, errors::configs(&error)),
    };
    let mut found = found.into_iter().map(|stored| {
        let setting = |setting: crate::coordinator::configs::Setting| (setting.name.to_string(), setting.value);
        stored.settings.into_iter().map(setting).collect::<Values>()
    });
    let given = DynamicConfigs {
        broker: found.next().unwrap_or_default(),
        all_brokers: found.next().unwrap_or_default(),
        groups: groups.into_iter().zip(found).collect(),
    };
    Box::new(move |cx| answer(cx, &request, &given))
}

fn refuse_all(request: &DescribeConfigsRequest, code: ErrorCode) -> Finish {
    let refused = |resource: &DescribeConfigsResource| refused(resource, (code, String::new()));
    let results = request.resources.iter().map(refused).collect();
    task::answer(DescribeConfigsResponse { throttle_time_ms: 0, results }, code.number())
}

/// Builds and encodes the response in one step, so that the charge for the rows lasts as long as the rows do.
fn answer(cx: &Cx<'_>, request: &DescribeConfigsRequest, given: &DynamicConfigs) -> Outcome {
    let mut rows_left = ROWS_MAX;
    let mut charge = cx.memory.charge();
    let mut results = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let described = match rows_left {
            0 => Err((ErrorCode::PolicyViolation, "Ask for fewer resources at once.".to_owned())),
            _ => describe(cx, request, resource, given),
        };
        results.push(match described {
            Ok(configs) => {
                let looked_at = match resource.resource_type {
                    BROKER => broker::TABLE.len() + given.broker.len() + given.all_brokers.len(),
                    _ => configs.len(),
                };
                rows_left = rows_left.saturating_sub(looked_at);
                let bytes = (ROWS_MAX - rows_left) * ROW_BYTES;
                if charge.try_resize(bytes.saturating_sub(SMALL_BYTES_MAX)).is_err() {
                    rows_left = 0;
                }
                DescribeConfigsResult {
                    error_code: 0,
                    error_message: None,
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name.clone(),
                    configs,
                }
            }
            Err(wrong) => refused(resource, wrong),
        });
    }
    let error_code = first_error(results.iter().map(|result| result.error_code));
    cx.answer(&DescribeConfigsResponse { throttle_time_ms: 0, results }, error_code)
}

fn describe(
    cx: &Cx<'_>,
    request: &DescribeConfigsRequest,
    resource: &DescribeConfigsResource,
    given: &DynamicConfigs,
) -> Result<Vec<DescribeConfigsResourceResult>, ConfigError> {
    let name = resource.resource_name.as_str();
    let refuse = |code: ErrorCode, message: &str| Err((code, message.to_owned()));

    let keys = resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty());
    let keys = match authorize(cx.who, resource.resource_type, name, Action::DescribeSettings) {
        Ok(()) => keys.map(|keys| keys.iter().map(Text::as_str).collect()),
        // SQL reads a compacted topic as a table. Without these settings, a mere reader would get other rows than the
        // owner.
        Err(_) if resource.resource_type == TOPIC && cx.who.principal.requester().protocol == Some("sql") => {
            authorize(cx.who, TOPIC, name, Action::Describe)?;
            Some(BTreeSet::from(["cleanup.policy", "delete.retention.ms"]))
        }
        Err(refusal) => return Err(refusal),
    };
    let writer = Rows { request, keys, brokers: cx.brokers() };
    match resource.resource_type {
        TOPIC if !map::is_topic_name(name) => refuse(ErrorCode::InvalidTopicException, "The topic name is invalid."),
        TOPIC => match map::any_topic_named(cx.catalog, cx.who, name) {
            Err(code) => refuse(code, ""),
            Ok(topic) => Ok(writer.topic(&topic.settings, given)),
        },
        BROKER => {
            is_this_broker(cx.settings, name)?;
            Ok(if name.is_empty() { writer.all_brokers(given) } else { writer.broker(cx, given) })
        }
        // Polylog has no per-logger levels.
        BROKER_LOGGER if name.is_empty() => refuse(ErrorCode::InvalidRequest, "Broker id must not be empty."),
        BROKER_LOGGER => is_this_broker(cx.settings, name).map(|()| Vec::new()),
        GROUP if name.is_empty() => refuse(ErrorCode::InvalidRequest, "Group name must not be empty."),
        GROUP => Ok(writer.group(cx, given.groups.get(&resource.resource_name))),
        CLIENT_METRICS => refuse(ErrorCode::InvalidRequest, "This broker does not collect client metrics."),
        other => refuse(ErrorCode::InvalidRequest, &format!("Unexpected resource type {other}.")),
    }
}

fn refused(resource: &DescribeConfigsResource, (code, message): ConfigError) -> DescribeConfigsResult {
    DescribeConfigsResult {
        error_code: code.number(),
        error_message: (!message.is_empty()).then(|| Text::from(message)),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.clone(),
        configs: Vec::new(),
    }
}

/// Builds the rows for the requested keys.
struct Rows<'a> {
    request: &'a DescribeConfigsRequest,
    brokers: Brokers<'a>,
    /// `None` selects all keys.
    keys: Option<BTreeSet<&'a str>>,
}

impl Rows<'_> {
    fn wants(&self, name: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(name))
    }

    fn topic(&self, settings: &TopicSettings, given: &DynamicConfigs) -> Vec<DescribeConfigsResourceResult> {
        let config = TopicConfig::stored(&settings.stored);
        let wanted = topic::TABLE.iter().filter(|definition| self.wants(definition.name));
        let row = |definition: &Definition| {
            let mut values = Vec::new();
            if let Some(value) = config.given_value(definition.name) {
                values.push((definition.name, Text::from(value), Source::Topic));
            }
            let broker_name = definition.broker_name;
            if let Some(name) = broker_name {
                values.extend(given.broker.get(name).map(|value| (name, value.clone(), Source::Broker)));
                values.extend(given.all_brokers.get(name).map(|value| (name, value.clone(), Source::AllBrokers)));
            }
            // Not every topic has the broker's present policy (`map::defaults_for`, `map::defaults_at_change`).
            if let (topic::CLEANUP_POLICY, Some(name)) = (definition.name, broker_name)
                && values.first().map(|(_, value, _)| value.as_str()) != map::cleanup_policy(settings)
            {
                let in_force = map::cleanup_policy(settings).map(|value| (name, Text::from(value), Source::AllBrokers));
                values = Vec::from_iter(in_force);
            }
            values.extend(default_of(definition, broker_name));
            self.row(definition, false, values)
        };
        wanted.map(row).collect()
    }

    fn broker(&self, cx: &Cx<'_>, given: &DynamicConfigs) -> Vec<DescribeConfigsResourceResult> {
        let mut own = broker::values_of(cx.settings);
        own.insert("default.replication.factor", cx.catalog.nodes().replication_factor().to_string());
        own.extend(cx.brokers().local().rack.map(|rack| ("broker.rack", rack.to_owned())));
        let mut rows = Vec::new();
        for (definition, mode) in broker::TABLE.iter().filter(|row| self.wants(row.0.name)) {
            let name = definition.name;
            let mut values = Vec::new();
            values.extend(given.broker.get(name).map(|value| (name, value.clone(), Source::Broker)));
            values.extend(given.all_brokers.get(name).map(|value| (name, value.clone(), Source::AllBrokers)));
            values.extend(own.get(name).map(|value| (name, Text::from(value.as_str()), Source::Node)));
            values.extend(definition.default.map(|value| (name, Text::from(value), Source::Default)));
            let is_read_only = *mode == broker::Mode::ReadOnly;
            rows.push(self.row(definition, is_read_only, values));
        }
        let unknown = |values: &Values, other: &Values| {
            let names = values.keys().filter(|name| broker::find(name).is_none() && !other.contains_key(*name));
            names.filter(|name| self.wants(name)).cloned().collect::<Vec<String>>()
        };
        rows.extend(unknown(&given.broker, &Values::new()).iter().map(|name| unknown_config_row(name, Source::Broker)));
        rows.extend(
            unknown(&given.all_brokers, &given.broker).iter().map(|name| unknown_config_row(name, Source::AllBrokers)),
        );
        rows
    }

    /// The cluster default lists only explicit values.
    fn all_brokers(&self, given: &DynamicConfigs) -> Vec<DescribeConfigsResourceResult> {
        let wanted = given.all_brokers.iter().filter(|(name, _)| self.wants(name));
        let row = |(name, value): (&String, &Text)| match broker::find(name) {
            None => unknown_config_row(name, Source::AllBrokers),
            Some((definition, _)) => {
                let values = vec![(definition.name, value.clone(), Source::AllBrokers)];
                self.row(definition, false, values)
            }
        };
        wanted.map(row).collect()
    }

    fn group(&self, cx: &Cx<'_>, given: Option<&Values>) -> Vec<DescribeConfigsResourceResult> {
        let wanted = group::TABLE.iter().filter(|definition| self.wants(definition.name));
        let row = |definition: &Definition| {
            let name = definition.name;
            let mut values = Vec::new();
            values.extend(given.and_then(|given| given.get(name)).map(|value| (name, value.clone(), Source::Group)));
            // A node setting counts only where it departs from Apache Kafka's default.
            let own = cx.settings.broker_config.iter().find(|(own, _)| own.strip_prefix("group.") == Some(name));
            let own = own.filter(|(_, value)| definition.default != Some(value));
            values.extend(own.map(|(own, value)| (&**own, Text::from(&**value), Source::Node)));
            values.extend(default_of(definition, group::broker_name(name)));
            self.row(definition, false, values)
        };
        wanted.map(row).collect()
    }

    /// `values` is in order of precedence. The first entry, or else the default, is the effective value.
    fn row(
        &self,
        definition: &Definition,
        read_only: bool,
        mut values: Vec<(&str, Text, Source)>,
    ) -> DescribeConfigsResourceResult {
        if definition.name == topic::MIN_IN_SYNC {
            for (_, value, source) in &mut values {
                let given = (*source != Source::Default).then_some(value.as_str());
                if let Some(count) = self.brokers.effective_min_in_sync(given) {
                    *value = Text::from(count.to_string());
                }
            }
        }
        let is_sensitive = matches!(definition.kind, Kind::Password);
        let (value, source) = match values.first() {
            Some((_, value, source)) => ((!is_sensitive).then(|| value.clone()), *source),
            None => (definition.default.map(Text::from), Source::Default),
        };
        let request = self.request;
        let synonym = |(name, value, source): (&str, Text, Source)| DescribeConfigsSynonym {
            name: Text::from(name),
            value: (!is_sensitive).then_some(value),
            source: source as i8,
        };
        DescribeConfigsResourceResult {
            name: Text::from(definition.name),
            value,
            read_only,
            config_source: source as i8,
            is_sensitive,
            synonyms: if request.include_synonyms { values.into_iter().map(synonym).collect() } else { Vec::new() },
            config_type: definition.kind.number(),
            documentation: request.include_documentation.then(|| Text::from(definition.support.to_string())),
        }
    }
}

/// The synonym for a default inherited from a broker config. As in Apache Kafka, other defaults have no synonym.
fn default_of(definition: &Definition, broker_name: Option<&'static str>) -> Option<(&'static str, Text, Source)> {
    let (broker, _) = broker::find(broker_name?)?;
    broker.default?;
    Some((broker.name, Text::from(definition.default?), Source::Default))
}

/// The row for an unknown config. The value is hidden, because it might be a secret.
fn unknown_config_row(name: &str, source: Source) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult {
        name: Text::from(name),
        value: None,
        read_only: true,
        config_source: source as i8,
        is_sensitive: true,
        synonyms: Vec::new(),
        config_type: 0,
        documentation: None,
    }
}
