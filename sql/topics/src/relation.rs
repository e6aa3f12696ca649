// SPDX-License-Identifier: Apache-2.0
//! Finds out what a name in `FROM` means: a declaration, else the registry, else a sample of the newest records.
//!
//! Bounds: a sample has [`SAMPLE_RECORDS`] records or [`SAMPLE_BYTES`] of bodies, whichever comes first.

use crate::broker::{Broker, escape, failure_of};
use crate::columns::{Columns, Origin};
use crate::decode::schema_header;
use crate::registry::Schemas;
use crate::sample::Sample;
use crate::scan::{Range, read};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use schemas::{SchemaId, Type};
use serde::{Deserialize, Serialize};
use sql_api::job::{Kind, Object};
use sql_api::query::Failure;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const SAMPLE_RECORDS: i64 = 1000;
const SAMPLE_BYTES: usize = 8 << 20;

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
    /// The watermark trails the highest event time by this much.
    pub delay_ms: u64,
    /// The watermark follows the clock while all partitions are idle.
    pub advances_when_idle: bool,
}

impl Default for EventTime {
    fn default() -> EventTime {
        EventTime { column: "_timestamp".to_owned(), delay_ms: 5000, advances_when_idle: false }
    }
}

/// A topic with its columns.
#[derive(Clone, Debug)]
pub struct Relation {
    /// The exact name of the source, sink, view or topic.
    pub name: String,
    pub topic: Topic,
    pub declared: Declared,
    /// Only the latest record of each key is a row.
    pub is_view: bool,
    /// The topic's settings. Empty if the user may not see them.
    pub configs: BTreeMap<String, String>,
}

impl Relation {
    pub fn is_compacted(&self) -> bool {
        self.is_view || self.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }
}

/// Looks up a source, sink, view or topic by its exact name.
///
/// # Errors
/// The user may not read the topic, a source has lost its topic, or the broker does not answer.
pub fn relation(broker: &Broker, client: &mut Client, name: &str) -> Result<Option<Relation>, Failure> {
    match stored(broker, name)? {
        None => inferred(broker, client, name),
        Some((object, declared)) if declared.plain_view.is_some() => {
            let topic = Topic { name: object.definition.topic, id: [0; 16], partitions: Vec::new() };
            Ok(Some(Relation { name: object.name, topic, declared, is_view: false, configs: BTreeMap::new() }))
        }
        Some((object, declared)) => {
            let topic = client.topic(&object.definition.topic).map_err(failure_of)?;
            let configs = configs(client, &topic.name)?;
            let is_view = object.definition.kind == Kind::View;
            Ok(Some(Relation { name: object.name, topic, declared, is_view, configs }))
        }
    }
}

/// The columns of a topic. A declaration counts only if it has that topic's own name.
pub fn describe(broker: &Broker, topic: &str) -> Result<Columns, Failure> {
    if let Some((_, declared)) = stored(broker, topic)?.filter(|(object, _)| object.definition.topic == topic)
        && declared.plain_view.is_none()
    {
        return Ok(declared.columns);
    }
    let found = inferred(broker, &mut broker.kafka()?, topic)?;
    Ok(found.ok_or_else(|| failure_of(ClientError::NoTopic { name: topic.to_owned() }))?.declared.columns)
}

fn stored(broker: &Broker, name: &str) -> Result<Option<(Object, Declared)>, Failure> {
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

fn configs(client: &mut Client, topic: &str) -> Result<BTreeMap<String, String>, Failure> {
    match client.topic_configs(topic).map_err(failure_of) {
        Err(failure) if failure.code == "42501" => Ok(BTreeMap::new()),
        configs => configs,
    }
}

fn inferred(broker: &Broker, client: &mut Client, name: &str) -> Result<Option<Relation>, Failure> {
    let topic = match client.topic(name).map_err(failure_of) {
        Err(failure) if matches!(failure.code.as_str(), "42P01" | "22023") => return Ok(None),
        topic => topic?,
    };
    let configs = configs(client, name)?;
    let subject = configs.get("schema.subject").filter(|subject| !subject.is_empty());
    let schemas = Schemas::new(broker);
    let columns = match schemas.latest(&subject.cloned().unwrap_or_else(|| format!("{name}-value")))? {
        Some((_, Err(why))) => return Err(Failure::new("0A000", format!("topic {name:?}: {why}"))),
        // A JSON Schema without properties says less than the records do.
        Some((schema_id, Ok(schema))) if !matches!(schema.row_type(), Type::Json) => {
            Columns::of(Origin::Registry { schema_id }, schema.row_type())
        }
        _ => sampled(&schemas, client, &topic)?,
    };
    let declared = Declared::of(columns);
    Ok(Some(Relation { name: name.to_owned(), topic, declared, is_view: false, configs }))
}

fn sampled(schemas: &Schemas, client: &mut Client, topic: &Topic) -> Result<Columns, Failure> {
    let mut bounds = client.bounds(topic).map_err(failure_of)?;
    bounds.retain(|_, (start, end)| start < end);
    // Markers of transactions take offsets too, so a partition's share must not be tiny.
    let share = (SAMPLE_RECORDS / bounds.len().max(1) as i64).max(8);
    let range = |(partition, (start, end)): (i32, (i64, i64))| Range { partition, start: start.max(end - share), end };
    let ranges: Vec<Range> = bounds.into_iter().map(range).collect();
    let mut sample = Sample::default();
    let mut bytes = 0;
    let mut newest_id = None::<(i64, SchemaId)>;
    read(client, topic, &ranges, &mut |step| {
        let Some((_, _, record)) = step.record() else { return Ok(ControlFlow::Continue(())) };
        let inflated = model::content_encoding::inflate(record);
        let Some(value) = inflated.as_deref().or(record.value) else { return Ok(ControlFlow::Continue(())) };
        let (id, payload) = schemas::identify(value, schema_header(record));
        if let Some(id) = id.filter(|_| newest_id.is_none_or(|(time, _)| time <= record.timestamp_ms)) {
            newest_id = Some((record.timestamp_ms, id));
        }
        sample.add(payload.body());
        bytes += value.len();
        Ok(if bytes < SAMPLE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    // Producers may name their subjects after the records' types, and not after the topic.
    if let Some((_, id)) = newest_id
        && let (number, Ok(schema)) = schemas.fetch(id)?
        && !matches!(schema.row_type(), Type::Json)
    {
        let origin = number.map_or(Origin::Sample, |schema_id| Origin::Registry { schema_id });
        return Ok(Columns::of(origin, schema.row_type()));
    }
    Ok(Columns::of(Origin::Sample, sample.into_type()))
}
