// SPDX-License-Identifier: Apache-2.0
//! The section of topics. Streams belong to the queues.
//!
//! A row's `sources` are the topics whose records the broker copies into this topic, and whose denials follow. A file
//! can add sources, and can never remove one.

use super::{Effect, Found, Object, Role, Section, Shape, fields, parse};
use crate::admin::dialect::SettingChanges;
use crate::admin::loss::{self, Loss};
use crate::admin::topics::{self, TopicChange};
use crate::admin::{Admin, Query, Result, Scope};
use kernel::api::command::{INHERITED_PREFIX, SOURCE_PREFIX, TopicSettings};
use kernel::catalog::Topic;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// RocketMQ's tools and SNS's clients write these settings, which Kafka's table of settings does not know.
const FOREIGN_PREFIXES: [&str; 2] = ["rocketmq.", "sns."];
/// The heads make such topics for their clients, for example for the retries of a group.
const INTERNAL_PREFIXES: [&str; 3] = ["%", "rmq_sys_", "RMQ_SYS_"];

pub static TOPICS: Section = Section {
    shape: Shape {
        extra: &["name", "owner", "sources"],
        defaults: || json!({ "settings": {}, "indexed": false, "sources": [] }),
        is_concurrent: true,
        ..Shape::NAMED
    },
    check: Section::parses::<TopicChange>,
    list: pending!(|admin, namespace| list(admin, namespace).await),
    compare: pending!(|it| compare(it).await),
    put: pending!(|it| put(it).await.map(|()| None)),
    loss: pending!(|it| it.admin.topic_loss(&it.namespace, it.name()).await),
    delete: pending!(|it| it.admin.delete_topic(&it.namespace, it.name()).await),
};

async fn list(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let jobs = admin.sql_objects(namespace, &Query::all()).await?.rows;
    let is_writer = |kind| matches!(kind, sql_api::job::Kind::Sink | sql_api::job::Kind::View);
    let writers = jobs.iter().filter(|job| is_writer(job.definition.kind));
    let outputs: BTreeSet<&str> = writers.map(|job| &*job.definition.topic).collect();
    let found = |topic: &Arc<Topic>| {
        let role = if topic.is_mirror() || INTERNAL_PREFIXES.iter().any(|prefix| topic.name.starts_with(prefix)) {
            Role::Implicit
        } else if topic.settings.sources().next().is_some() || outputs.contains(&*topic.name) {
            Role::Protected("the broker fills it")
        } else if topic.name.starts_with('_')
            || ["-changelog", "-repartition"].iter().any(|it| topic.name.ends_with(it))
        {
            Role::Protected("a client library keeps its state in such a topic")
        } else {
            Role::Declared
        };
        let count = topic.partitions.len();
        let mut row = json!({ "name": &*topic.name, "owner": topic.owner.as_deref(), "partition_count": count });
        describe(&mut row, &topic.settings);
        Found { row, role }
    };
    Ok(scope.catalog().topics(&scope.ctx).filter(|topic| !topic.settings.is_queue).map(found).collect())
}

fn describe(row: &mut Value, settings: &TopicSettings) {
    let is_derived = |name: &str| name.starts_with(SOURCE_PREFIX) || name.starts_with(INHERITED_PREFIX);
    let set = settings.stored.iter().filter(|(name, _)| !is_derived(name));
    row["settings"] = set.map(|(name, value)| (&**name, &**value)).collect();
    row["sources"] = settings.sources().collect();
    row["indexed"] = settings.is_indexed.into();
}

async fn wanted_settings(scope: &Scope, object: &Object, current: Option<&Topic>) -> Result<TopicSettings> {
    let mut changes: SettingChanges = object.replacing("settings")?;
    let is_foreign = |name: &str| FOREIGN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    changes.retain(|name, value| value.is_none() || !is_foreign(name));
    let is_indexed = object.row["indexed"] == true;
    let sources: Vec<String> = parse(&object.row["sources"])?;
    let sources = || sources.iter().map(String::as_str);
    // The kind of a new topic decides which of the broker's defaults it inherits.
    let blank = TopicSettings { is_indexed, ..TopicSettings::default() }.with_sources(sources());
    let current = Some(current.map_or(&blank, |topic| &topic.settings));
    let settings = scope.host.log_dialect().topic_settings(scope, current, &topics::with_units(changes)).await?;
    let foreign = fields(&object.row["settings"]).filter(|(name, _)| is_foreign(name));
    let foreign = foreign.filter_map(|(name, value)| Some((name.as_str().into(), value.as_str()?.into())));
    let stored: BTreeMap<Arc<str>, Arc<str>> = settings.stored.iter().cloned().chain(foreign).collect();
    let settings = TopicSettings { stored: stored.into_iter().collect(), is_indexed, ..settings };
    Ok(settings.with_sources(sources()))
}

async fn compare(object: &mut Object) -> Result<Effect> {
    if object.is_new() {
        return Ok(Effect::Safe);
    }
    let scope = object.admin.enter(&object.namespace)?;
    let topic = topics::find(&scope, object.name())?;
    if topic.is_mirror() {
        return Ok(Effect::Refused("a link imports this topic with its settings"));
    }
    let settings = wanted_settings(&scope, object, Some(&topic)).await?;
    describe(&mut object.row, &settings);
    if object.row["partition_count"].as_u64().is_some_and(|count| count < topic.partitions.len() as u64) {
        return Ok(Effect::Refused("a topic cannot lose partitions"));
    }
    Ok(loss::of_retention(&scope, &topic, &settings).await?.map_or(Effect::Safe, Effect::Shortens))
}

async fn put(object: &Object) -> Result<()> {
    let scope = object.creator()?.enter_audited(&object.namespace)?;
    let count = object.request::<TopicChange>()?.partition_count;
    if !object.is_new() {
        let topic = topics::find(&scope, object.name())?;
        return topics::alter(&scope, &topic, wanted_settings(&scope, object, Some(&topic)).await?, count).await;
    }
    let dialect = scope.host.log_dialect();
    // RocketMQ allows two more letters than Kafka.
    dialect.check_topic_name(&scope, &object.name().replace(['%', '|'], "-"))?;
    let count = count.unwrap_or_else(|| dialect.default_partition_count(&scope.host.setting_values()));
    topics::declare(&scope, object.name(), wanted_settings(&scope, object, None).await?, count).await
}

impl Admin {
    /// The records of the topics that take a setting from the broker's defaults. `None` without such a topic.
    pub async fn topic_default_loss(&self, namespace: &str, setting: &str) -> Result<Option<Loss>> {
        let scope = self.enter(namespace)?;
        let mut heirs = heirs_of_defaults(&scope);
        heirs.retain(|topic| topic.settings.stored.iter().all(|(name, _)| **name != *setting));
        let loss = Loss::deleting_up_to(loss::of_topics(&scope, &heirs).await?.deleted);
        Ok((!heirs.is_empty()).then_some(loss))
    }

    /// Gives the existing topics the broker's changed defaults.
    pub async fn renew_topic_defaults(&self, namespace: &str) -> Result<()> {
        let scope = self.enter(namespace)?;
        let no_changes = SettingChanges::new();
        for topic in heirs_of_defaults(&scope) {
            let settings = self.host.log_dialect().topic_settings(&scope, Some(&topic.settings), &no_changes).await?;
            if settings != topic.settings {
                topics::alter(&scope, &topic, settings, None).await?;
            }
        }
        Ok(())
    }
}

fn heirs_of_defaults(scope: &Scope) -> Vec<Arc<Topic>> {
    scope.catalog().topics(&scope.ctx).filter(|topic| !topic.settings.is_queue && !topic.is_mirror()).cloned().collect()
}
