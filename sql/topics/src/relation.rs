// SPDX-License-Identifier: Apache-2.0
//! Finds out what a name in `FROM` means: a declaration, or else a topic with inferred columns.
//!
//! Owns: the default envelope. A compacted topic is a table, because a replay of its events would give other results.

use crate::broker::{Broker, escape, failure_of};
use crate::columns::{Columns, Envelope, Origin};
use crate::inference::Inference;
use crate::notices::Notices;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use serde::{Deserialize, Serialize};
use sql_api::job::{Kind, Object};
use sql_api::query::Failure;
use std::collections::BTreeMap;

/// The default of `delete.retention.ms`, for a user who may not see the topic's settings.
const TOMBSTONE_RETENTION_MS: i64 = 86_400_000;
/// The first load of a table gets this much time beyond `delete.retention.ms`, or no job could ever read a topic that
/// keeps its tombstones for milliseconds.
pub const FIRST_LOAD_MS: i64 = 3_600_000;

/// The first line of a stored plan, which every reader of a source, sink or view needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Declared {
    pub columns: Columns,
    pub event_time: EventTime,
    /// The output columns from which a job makes the key of a result that changes. Version 0.2.0 has stored none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_columns: Vec<String>,
    /// The job spreads those keys over this many first partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_count: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_view: Option<PlainView>,
}

/// A named query. Its relation has a topic without partitions, which nobody can scan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlainView {
    pub query: String,
    /// The query's own name for each column of the view.
    pub selected: Vec<String>,
}

impl Declared {
    pub fn of(columns: Columns) -> Declared {
        let event_time = EventTime::default();
        Declared { columns, event_time, key_columns: Vec::new(), partition_count: None, plain_view: None }
    }

    /// The columns that a query can name. A plain view has only the system columns that it selects.
    pub fn schema(&self) -> SchemaRef {
        let all = self.columns.schema();
        if self.plain_view.is_none() {
            return all;
        }
        Schema::new(&all.fields()[..self.columns.fields.len()]).into()
    }
}

/// The column that drives a job's windows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTime {
    pub column: String,
    /// The path to the time inside `column`, if that column is a struct.
    #[serde(default)]
    pub fields: Vec<String>,
    /// The watermark trails the highest event time by this much.
    pub delay_ms: u64,
    /// The watermark follows the clock while all partitions are idle.
    pub advances_when_idle: bool,
}

impl Default for EventTime {
    fn default() -> EventTime {
        EventTime { column: "_timestamp".to_owned(), fields: Vec::new(), delay_ms: 5000, advances_when_idle: false }
    }
}

/// A topic with its columns.
#[derive(Clone, Debug)]
pub struct Relation {
    /// The exact name of the source, sink, view or topic.
    pub name: String,
    pub topic: Topic,
    pub declared: Declared,
    /// The topic belongs to a materialized view.
    pub is_view: bool,
    /// The topic's settings. Empty if the user may not see them.
    pub configs: BTreeMap<String, String>,
    /// The columns come from only some of the records.
    pub is_partly_sampled: bool,
    /// The guesses behind the envelope, for each statement that reads the relation.
    pub notices: Vec<String>,
}

impl Relation {
    /// A topic under its own name, whose settings are unknown.
    pub fn of(topic: Topic, declared: Declared) -> Relation {
        let name = topic.name.clone();
        let configs = BTreeMap::new();
        Relation { name, topic, declared, is_view: false, configs, is_partly_sampled: false, notices: Vec::new() }
    }

    pub fn is_compacted(&self) -> bool {
        self.is_view || self.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }

    /// Reads a compacted topic as a table, if nothing else has decided the envelope.
    fn follow_compaction(&mut self) {
        if self.is_compacted() {
            self.declared.columns.envelope = Envelope::Upsert;
        } else if self.configs.is_empty() {
            self.notices.push(format!(
                "you may not see whether topic {:?} is compacted, so each record is a row, even a superseded one; \
                 ask for the right describe_settings, or for a source with an envelope",
                self.topic.name
            ));
        }
    }
}

/// Looks up a source, sink, view or topic by its exact name.
///
/// # Errors
/// The user may not read the topic, a source has lost its topic, or the broker does not answer.
pub fn relation(broker: &Broker, client: &mut Client, name: &str) -> Result<Option<Relation>, Failure> {
    match stored(broker, name)? {
        None => inferred(broker, client, name, None),
        Some((object, declared)) if declared.plain_view.is_some() => {
            Ok(Some(Relation::of(Topic { name: object.name, id: [0; 16], partitions: Vec::new() }, declared)))
        }
        Some((object, declared)) => declared_relation(client, &object, declared).map(Some),
    }
}

/// The columns of a topic, as [`topic_relation`] finds them.
pub fn describe(broker: &Broker, topic: &str) -> Result<Columns, Failure> {
    Ok(topic_relation(broker, &mut broker.kafka()?, topic, None)?.declared.columns)
}

/// A topic with this envelope, or with its default. A declaration counts only if it has that topic's own name.
pub fn topic_relation(
    broker: &Broker,
    client: &mut Client,
    topic: &str,
    envelope: Option<Envelope>,
) -> Result<Relation, Failure> {
    // The columns of a change event's row are not the columns of the event.
    let applies = |(object, declared): &(Object, Declared)| {
        let is_debezium = declared.columns.envelope == Envelope::Debezium;
        object.definition.topic == topic
            && declared.plain_view.is_none()
            && envelope.is_none_or(|it| (it == Envelope::Debezium) == is_debezium)
    };
    let found = match stored(broker, topic)?.filter(applies) {
        Some((object, declared)) => Some(declared_relation(client, &object, declared)?),
        None => inferred(broker, client, topic, envelope)?,
    };
    let mut found = found.ok_or_else(|| failure_of(ClientError::NoTopic { name: topic.to_owned() }))?;
    found.declared.columns.envelope = envelope.unwrap_or(found.declared.columns.envelope);
    Ok(found)
}

fn declared_relation(client: &mut Client, object: &Object, declared: Declared) -> Result<Relation, Failure> {
    let Object { name, definition, .. } = object;
    let topic = client.topic(&definition.topic).map_err(failure_of)?;
    let configs = configs(client, &topic.name)?;
    let mut found = Relation {
        name: name.clone(),
        is_view: definition.kind == Kind::View,
        configs,
        ..Relation::of(topic, declared)
    };
    // Version 0.2.0 stored no envelope.
    let plan = serde_json::from_str::<serde_json::Value>(definition.plan.lines().next().unwrap_or_default());
    let is_old = plan.is_ok_and(|plan| plan["columns"]["envelope"].is_null());
    if definition.kind != Kind::Source && (is_old || found.is_compacted()) {
        found.follow_compaction();
    } else if is_old && (found.is_compacted() || found.configs.is_empty()) {
        found.notices.push(format!(
            "source {name:?} is older than envelopes, so each record is a row, even one that compaction will remove; \
             create the source again to choose its envelope"
        ));
    }
    Ok(found)
}

/// The source, sink or view with exactly this name. Blocks.
pub fn stored(broker: &Broker, name: &str) -> Result<Option<(Object, Declared)>, Failure> {
    let object = match broker.find::<Object>(&format!("/v1/sql/objects/{}", escape(name))) {
        // No object can have this name, but a topic may.
        Err(refusal) if refusal.status == 400 => None,
        found => found?,
    };
    let Some(object) = object else { return Ok(None) };
    match serde_json::from_str(object.definition.plan.lines().next().unwrap_or_default()) {
        Ok(declared) => Ok(Some((object, declared))),
        Err(why) => Err(Failure::new("XX001", format!("this worker cannot read the definition of {name:?}: {why}"))),
    }
}

/// A reader that is behind for longer than this can miss deletions.
pub fn tombstone_retention_ms(client: &mut Client, topic: &str) -> i64 {
    let configs = client.topic_configs(topic).unwrap_or_default();
    configs.get("delete.retention.ms").and_then(|ms| ms.parse().ok()).unwrap_or(TOMBSTONE_RETENTION_MS)
}

/// The topic's settings. Empty if the user may not see them.
pub fn configs(client: &mut Client, topic: &str) -> Result<BTreeMap<String, String>, Failure> {
    match client.topic_configs(topic).map_err(failure_of) {
        Err(failure) if failure.code == "42501" => Ok(BTreeMap::new()),
        configs => configs,
    }
}

fn inferred(
    broker: &Broker,
    client: &mut Client,
    name: &str,
    envelope: Option<Envelope>,
) -> Result<Option<Relation>, Failure> {
    let topic = match client.topic(name).map_err(failure_of) {
        Err(failure) if matches!(failure.code.as_str(), "42P01" | "22023") => return Ok(None),
        topic => topic?,
    };
    let configs = configs(client, name)?;
    let subject = configs.get("schema.subject").filter(|subject| !subject.is_empty());
    let notices = Notices::default();
    let mut inference = Inference::new(broker, &topic, &notices);
    let columns = inference.columns(client, &subject.cloned().unwrap_or_else(|| format!("{name}-value")), envelope)?;
    let is_partly_sampled = inference.is_partial && columns.origin == Origin::Sample;
    let is_undecided = envelope.is_none() && columns.envelope == Envelope::Append;
    let may_be_compacted = !configs.is_empty() || !inference.has_keyless_record();
    let declared = Declared::of(columns);
    let mut found = Relation { configs, is_partly_sampled, notices: notices.take(), ..Relation::of(topic, declared) };
    if is_undecided && may_be_compacted {
        found.follow_compaction();
    }
    Ok(Some(found))
}
