// SPDX-License-Identifier: Apache-2.0
//! Kafka's rules for topics, for callers without a connection: an operator meets the same checks as a client.
//!
//! Owns: no rule of its own. Must not know: how commands reach a shard.

use crate::config::change::{self, Change, Operation, Overrides};
use crate::config::{BatchConfig, TopicConfig, broker, group, topic};
use crate::map;
use crate::verbs::topic_defaults;
use bytes::Bytes;
use kernel::api::command::TopicSettings;
use kernel::{Catalog, Command, Ctx};
use model::compression::Codec;
use std::collections::BTreeMap;

pub use crate::config::Definition;
pub use crate::config::broker_support::NO_STREAMS_GROUPS;
pub use crate::share_session::ledger_name;

/// The kind of object that has configs, with the number of its resource type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Configured {
    Topic = 2,
    Broker = 4,
    Group = 32,
}

/// Looks a config up in the tables. `None` for a name that Apache Kafka 4.4 lacks.
pub fn find_config(object: Configured, name: &str) -> Option<&'static Definition> {
    match object {
        Configured::Topic => topic::find(name).ok()?,
        Configured::Broker => broker::find(name).map(|(definition, _)| definition),
        Configured::Group => group::find(name).ok()?,
    }
}

/// False for a topic config that only makes sense within one cluster, so that an import leaves it out.
pub fn is_imported(name: &str) -> bool {
    const LOCAL: [&str; 8] =
        ["confluent.", "follower.", "leader.", "local.", "placement.", "polylog.", "remote.", "schema."];
    !LOCAL.iter().any(|prefix| name.starts_with(prefix))
}

/// Checks the name of a new topic.
///
/// # Errors
/// A sentence that says why Kafka clients could not use the name.
pub fn check_topic_name(catalog: &Catalog, who: &Ctx, name: &str) -> Result<(), String> {
    check_topic_spelling(name)?;
    match map::colliding(catalog, who, name) {
        Some(other) => Err(format!("the name differs from {:?} only in dots and underscores", other.name)),
        None => Ok(()),
    }
}

/// Like [`check_topic_name`], without a look at the other topics.
pub fn check_topic_spelling(name: &str) -> Result<(), String> {
    if !map::is_topic_name(name) {
        return Err("a topic name has 1 to 249 letters, digits, dots, underscores and dashes".to_owned());
    }
    map::check_not_internal(name).map_err(|refusal| refusal.message)
}

/// False for a broker config that no table knows, which may be the password of a plug-in.
pub fn is_known_broker_config(name: &str) -> bool {
    broker::find(name).is_some()
}

/// Returns the command that asks the namespace's shard for the defaults of topic settings.
pub fn ask_defaults(catalog: &Catalog, who: &Ctx, node_id: i32) -> Command {
    map::configs(catalog, who, &topic_defaults::query(node_id)).1
}

/// Returns a topic's settings after `changes`, where `None` restores a default. `defaults` answers [`ask_defaults`].
///
/// # Errors
/// A sentence that names the unknown setting or the wrong value.
pub fn topic_settings(
    catalog: &Catalog,
    has_bucket: bool,
    defaults: Bytes,
    current: Option<&TopicSettings>,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<TopicSettings, String> {
    changes.iter().try_for_each(|(name, value)| map::check_value(catalog, has_bucket, name, value.as_deref()))?;
    let defaults = topic_defaults::read(Ok(defaults)).map_err(|code| format!("cannot read the defaults: {code:?}"))?;
    let given: Overrides = current.iter().flat_map(|settings| settings.stored.iter().cloned()).collect();
    let changes = changes.iter().map(|(name, value)| {
        let operation = if value.is_some() { Operation::Set } else { Operation::Delete };
        Change { name, operation, value: value.as_deref() }
    });
    let given = change::apply(&given, &changes.collect::<Vec<_>>(), false, &topic::RULES).map_err(|(_, text)| text)?;
    let defaults = current.map_or_else(|| defaults.clone(), |settings| map::defaults_for(settings, &defaults));
    let config = TopicConfig::of(&given)?.under(&defaults);
    Ok(map::topic_settings(&config, current))
}

/// The settings of a topic that follows a topic of another cluster. `effective` has all of that topic's configs.
///
/// Leaves out the configs that this broker lacks, and those that only make sense within one cluster.
///
/// # Errors
/// A sentence that names two values which contradict each other.
pub fn imported_settings(
    current: Option<&TopicSettings>,
    effective: &BTreeMap<String, String>,
) -> Result<TopicSettings, String> {
    let mut given: Overrides = current.iter().flat_map(|settings| settings.stored.iter().cloned()).collect();
    for definition in topic::TABLE.iter().filter(|one| is_imported(one.name)) {
        let Some(value) = effective.get(definition.name) else { continue };
        // This broker's own defaults must not shorten a retention or start a compaction, so a config that a topic
        // could inherit always stands in the topic.
        let differs = definition.default != Some(value.as_str())
            || (definition.is_implemented() && definition.broker_name.is_some());
        if differs && definition.check(value).is_ok() {
            given.insert(definition.name.into(), value.as_str().into());
        } else {
            given.remove(definition.name);
        }
    }
    Ok(map::topic_settings(&TopicConfig::of(&given)?, current))
}

/// The codec that a topic's `compression.type` demands. `None` keeps the codec of each batch.
pub fn stored_codec(settings: &TopicSettings) -> Option<Codec> {
    BatchConfig::of(settings.in_force()).rules(0).codec
}
