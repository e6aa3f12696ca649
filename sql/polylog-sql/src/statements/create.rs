// SPDX-License-Identifier: Apache-2.0
//! `CREATE`: checks a job, makes the job's topics, and stores the plan in the broker.
//!
//! Invariant: a plan freezes the columns of its inputs, so a later sample, schema or `DROP SOURCE` changes no job.
//! A statement that is refused for its query or its options creates nothing.

use super::options::{Options, invalid};
use super::replace::Replaced;
use super::{find, noun, path_of};
use crate::sink::{Encoding, PlannedInput, Recipe, avro_schema, is_state, output_columns};
use crate::views::{self, Relations};
use continuous::Job;
use datafusion::arrow::datatypes::Schema;
use kafka_client::Client;
use kafka_client::topics::LATEST;
use serde::de::IgnoredAny;
use sql_api::job::{Definition, Kind, Object};
use sql_api::query::Failure;
use std::collections::BTreeMap;
use std::sync::Arc;
use topics::{Broker, Catalog, Columns, Declared, Envelope, Origin, Relation, SystemColumn, escape, failure_of};

const COMPACTED: &[(&str, &str)] = &[("cleanup.policy", "compact")];
/// The broker's default may be compaction, which would keep only the last row of each key.
const APPEND_ONLY: &[(&str, &str)] = &[("cleanup.policy", "delete")];
/// A shorter epoch would mostly wait for its own commit, and a longer one would outlast its transaction.
const EPOCHS_MS: std::ops::RangeInclusive<u64> = 50..=30_000;
/// The default epoch of a job that follows a table.
const TABLE_EPOCH_MS: u64 = 100;

#[derive(Clone, Debug)]
pub struct NewJob {
    pub kind: Kind,
    pub name: String,
    pub if_exists: IfExists,
    pub options: Options,
    pub query: String,
    pub statement: String,
}

/// The effect of a `CREATE` whose name is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    Fail,
    Keep,
    Replace,
}

/// The name in a `CREATE`.
pub enum Name {
    Free,
    Kept,
    Replaced(Box<Object>),
}

impl IfExists {
    pub async fn check(self, catalog: &Catalog, kind: Kind, name: &str) -> Result<Name, Failure> {
        let name = name.to_owned();
        let check = move |broker: &Broker, _: &mut Client| match self {
            IfExists::Replace => Ok(find(broker, kind, &name)?.map(Box::new).map_or(Name::Free, Name::Replaced)),
            _ if is_free(broker, &name, self == IfExists::Keep)? => Ok(Name::Free),
            _ => Ok(Name::Kept),
        };
        catalog.ask(check).await
    }
}

/// False if the name is taken and the statement allows that.
pub(super) fn is_free(broker: &Broker, name: &str, if_not_exists: bool) -> Result<bool, Failure> {
    match broker.find::<Object>(&path_of(name))? {
        None => Ok(true),
        Some(_) if if_not_exists => Ok(false),
        Some(object) => Err(Failure::new("42710", format!("the {} {name:?} exists", noun(object.definition.kind)))),
    }
}

pub(super) fn store(broker: &Broker, name: &str, definition: &Definition) -> Result<(), Failure> {
    broker.send::<IgnoredAny>("PUT", &path_of(name), definition)?;
    Ok(())
}

pub(super) fn json(plan: &impl serde::Serialize) -> String {
    serde_json::to_string(plan).expect("a plan has only texts as keys")
}

/// A keyed result fills the record's key and body itself, so a column of either name would read back as another value.
fn check_keyed(schema: &Schema, key: &[usize], columns: &Columns) -> Result<(), Failure> {
    // Only a `*` selects `_error`, and its author has not asked for the other system columns either.
    if schema.column_with_name(SystemColumn::Error.name()).is_some() {
        return Ok(());
    }
    for (at, field) in schema.fields().iter().enumerate() {
        let is_replaced = match SystemColumn::named(field.name()) {
            Some(SystemColumn::Key) => key.len() != 1 || key[0] != at,
            Some(SystemColumn::Value) => !columns.fields.is_empty(),
            _ => false,
        };
        if is_replaced {
            let message = format!("the output has a column {} of its own; rename yours with AS", field.name());
            return Err(Failure::new("42701", message));
        }
    }
    Ok(())
}

/// Retention would silently remove a job's state or a view's rows. A missing topic is created as a compacted one.
fn check_compacted(client: &mut Client, topic: &str) -> Result<(), Failure> {
    let configs = client.topic_configs(topic).unwrap_or_default();
    if configs.get("cleanup.policy").is_some_and(|policy| policy != "compact") {
        return Err(invalid(format!(
            "the job needs cleanup.policy=compact for {topic:?}; set that, or delete the topic"
        )));
    }
    Ok(())
}

impl NewJob {
    pub async fn create(self, catalog: &Catalog) -> Result<Kind, Failure> {
        let known = ["topic", "key", "format", "partitions", "start", "state_ttl", "on_error", "epoch"];
        self.options.allow_only(&known)?;
        let kind = self.kind;
        let replaced = match self.if_exists.check(catalog, kind, &self.name).await? {
            Name::Kept => return Ok(kind),
            Name::Free => None,
            Name::Replaced(object) => Some(*object),
        };
        let relations = views::resolve(catalog, &mut Recipe::parse(&self.query)?).await?;
        for (name, _) in relations.iter().filter(|(_, it)| it.declared.columns.origin == Origin::Sample) {
            catalog.notice(format!("the job keeps the columns and types that a sample gave {name:?}"));
        }
        let recipe = NewJob::recipe(&self.options, &relations)?;
        let recipe = Recipe { query: self.query.clone(), is_view: kind == Kind::View, ..recipe };
        let options = self.options.clone();
        let mut recipe = catalog.ask(move |_, client| NewJob::fix_start(&options, client, recipe)).await?;
        let job = recipe.compile(catalog.budget()).await?;
        NewJob::explain(catalog, &self.options, &recipe, &job);
        if self.options.text("epoch").is_none() && recipe.follows_tables(&job) {
            recipe.epoch_ms = TABLE_EPOCH_MS;
        }
        let schema = job.output_schema();
        let mut columns = output_columns(&schema)?;
        let is_updating = job.key_columns().is_some();
        if let Some(key) = job.key_columns() {
            check_keyed(&schema, key, &columns)?;
            columns.envelope = Envelope::Upsert;
        }
        if let Some(names) = self.options.text("key") {
            if is_updating {
                return Err(invalid(
                    "this result is keyed by its GROUP BY or by its tables, so leave the option key out".to_owned(),
                ));
            }
            let position = |name: &str| {
                let found = schema.fields().iter().position(|field| field.name().eq_ignore_ascii_case(name.trim()));
                found.ok_or_else(|| invalid(format!("the key {:?} is no column of the query", name.trim())))
            };
            recipe.key = names.split(',').map(position).collect::<Result<_, _>>()?;
        }
        let key_columns = job.key_columns().into_iter().flatten().map(|at| schema.field(*at).name().clone()).collect();
        let mut declared = Declared { key_columns, ..Declared::of(columns) };
        let replaced = match replaced {
            Some(object) => Some(Replaced::of_job(object, &self, &mut recipe, &job).await?),
            None => None,
        };
        let notices = catalog.notices();
        let save = move |broker: &Broker, client: &mut Client| {
            let definition = self.prepare(broker, client, recipe, &mut declared, is_updating)?;
            match replaced {
                Some(replaced) => replaced.store(broker, definition, &declared, &notices),
                None => store(broker, &self.name, &definition),
            }
        };
        catalog.ask(save).await?;
        Ok(kind)
    }

    /// Tells the author of a job or a subscription about its surprising consequences.
    pub fn explain(catalog: &Catalog, options: &Options, recipe: &Recipe, job: &Job) {
        job.notices().for_each(|text| catalog.notice(text.to_owned()));
        if options.text("start").is_some_and(|start| !start.eq_ignore_ascii_case("earliest"))
            && recipe.follows_tables(job)
        {
            catalog.notice("the option start applies only to events; a table is always read whole".to_owned());
        }
    }

    pub fn topic(&self) -> &str {
        self.options.text("topic").unwrap_or(&self.name)
    }

    pub fn is_avro(&self) -> Result<bool, Failure> {
        Ok(self.options.choice("format", &["json", "avro"])? == "avro")
    }

    /// The plan of a job or a subscription with these options, without its query and its output.
    pub fn recipe(options: &Options, relations: &Relations) -> Result<Recipe, Failure> {
        let input = |(name, relation): (&String, &Arc<Relation>)| PlannedInput {
            name: name.clone(),
            topic: relation.topic.name.clone(),
            declared: relation.declared.clone(),
            is_view: relation.declared.columns.key().is_some(),
            is_compacted: false,
            start_offsets: BTreeMap::new(),
            topic_id: relation.topic.id,
        };
        let epoch_ms = options.millis("epoch")?.unwrap_or(1000);
        if !EPOCHS_MS.contains(&epoch_ms) {
            return Err(invalid("an epoch lasts from 50 ms to 30 seconds".to_owned()));
        }
        let (views, topics): (Vec<_>, Vec<_>) = relations.iter().partition(|(_, it)| it.declared.plain_view.is_some());
        Ok(Recipe {
            query: String::new(),
            inputs: topics.into_iter().map(input).collect(),
            plain_views: views.into_iter().map(|(name, view)| (name.clone(), view.declared.clone())).collect(),
            is_view: false,
            key: Vec::new(),
            encoding: Encoding::Json,
            state_ttl_ms: options.millis("state_ttl")?,
            fails_on_error: options.choice("on_error", &["skip", "fail"])? == "fail",
            epoch_ms,
            partition_count: None,
        })
    }

    /// Makes the job's topics, and completes its plan.
    fn prepare(
        &self,
        broker: &Broker,
        client: &mut Client,
        mut recipe: Recipe,
        declared: &mut Declared,
        is_updating: bool,
    ) -> Result<Definition, Failure> {
        let name = &self.name;
        let topic = self.topic().to_owned();
        let errors = format!("{name}.errors");
        let state = format!("{name}.state");
        let inputs: Vec<String> = recipe.inputs.iter().map(|input| input.topic.clone()).collect();
        if let Some(both) = inputs.iter().find(|input| [&topic, &errors, &state].contains(input)) {
            return Err(invalid(format!("a job cannot read the topic {both:?}, which it writes; choose another name")));
        }
        if topic == errors || topic == state {
            return Err(invalid(format!("the job needs {topic:?} for itself; choose another topic")));
        }
        let is_avro = self.is_avro()?;
        let partitions = self.options.text("partitions").map(|count| {
            count
                .parse()
                .ok()
                .filter(|count| *count > 0)
                .ok_or_else(|| invalid(format!("{count:?} is no count of partitions")))
        });
        let partitions = partitions.transpose()?;
        if topics::first_key(client, &state)?.is_some_and(|key| !is_state(&key)) {
            return Err(invalid(format!("the job would keep its state in {state:?}, which holds other records")));
        }
        // Only a replacement knows its partitions by now, and inherits the topic with its records.
        let is_inherited = recipe.partition_count.is_some();
        if recipe.is_view && !is_inherited && topics::first_key(client, &topic)?.is_some() {
            return Err(invalid(format!(
                "a view needs a topic of its own, but {topic:?} has records; delete that topic"
            )));
        }
        check_compacted(client, &state)?;
        if recipe.is_view {
            check_compacted(client, &topic)?;
        }
        if is_avro {
            let path = format!("/registry/subjects/{}/versions", escape(&format!("{topic}-value")));
            let request = serde_json::json!({ "schema": avro_schema(&declared.columns).to_string() });
            let answer: BTreeMap<String, serde_json::Value> = broker.send("POST", &path, &request)?;
            let schema_id = answer.get("id").and_then(|id| id.as_u64()?.try_into().ok());
            let schema_id = schema_id.ok_or_else(|| Failure::new("08P01", "the registry gave the schema no id"))?;
            recipe.encoding = Encoding::Avro { schema_id };
        }
        let output_configs = if is_updating { COMPACTED } else { APPEND_ONLY };
        for (name, count, configs) in
            [(&state, Some(1), COMPACTED), (&errors, Some(1), APPEND_ONLY), (&topic, partitions, output_configs)]
        {
            // A user who may write an existing topic need not have the right to create that topic.
            if client.topic(name).is_err() {
                client.create_topic_with(name, count, configs).map_err(failure_of)?;
            }
        }
        if is_updating && !is_inherited {
            recipe.partition_count = Some(client.topic(&topic).map_err(failure_of)?.partitions.len());
        }
        declared.partition_count = recipe.partition_count;
        let plan = [json(declared), json(&recipe)].join("\n");
        Ok(Definition { kind: self.kind, statement: self.statement.clone(), topic, inputs, plan })
    }

    /// Turns the option `start` into offsets now, so that a job that starts late misses nothing.
    pub fn fix_start(options: &Options, client: &mut Client, mut recipe: Recipe) -> Result<Recipe, Failure> {
        let time = match options.text("start").map(str::to_lowercase).as_deref() {
            None | Some("earliest") => return Ok(recipe),
            Some("latest") => LATEST,
            Some(text) => match topics::timestamp_of(&text.to_uppercase()) {
                Some(micros) => (micros / 1000).max(0),
                None => return Err(invalid(format!("start is {text:?}, but must be earliest, latest or a time"))),
            },
        };
        for input in recipe.inputs.iter_mut().filter(|input| input.declared.columns.key().is_none()) {
            let topic = client.topic(&input.topic).map_err(failure_of)?;
            let mut offsets_at = |time| {
                let asked: Vec<_> = topic.indexes().into_iter().map(|partition| (partition, time)).collect();
                client.offsets(&topic, &asked).map_err(failure_of)
            };
            input.start_offsets = offsets_at(LATEST)?;
            input.start_offsets.extend(offsets_at(time)?.into_iter().filter(|(_, offset)| *offset >= 0));
        }
        Ok(recipe)
    }
}
