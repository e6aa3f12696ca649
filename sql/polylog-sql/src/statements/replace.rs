// SPDX-License-Identifier: Apache-2.0
//! `CREATE OR REPLACE`: decides whether a job keeps its state, swaps the definition, and tells the user.
//!
//! Invariant: no sink writes a row twice unless its statement says `start`. The broker swaps only the definition with
//! which this file has compared.

use super::create::NewJob;
use super::options::invalid;
use super::{Command, noun, path_of};
use crate::sink::{Encoding, PlannedInput, Recipe};
use continuous::Job;
use kafka_client::transactions::TransactionalProducer;
use serde::de::DeserializeOwned;
use spill::Budget;
use sql_api::job::{Definition, Kind, Object, Replacement, State};
use sql_api::query::Failure;
use std::time::Duration;
use topics::{Broker, Declared, Notices, failure_of};

pub struct Replaced {
    object: Object,
    declared: Declared,
    /// The reason that a job starts without the state of the replaced job.
    restart_reason: Option<String>,
}

impl Replaced {
    pub fn of(object: Object) -> Result<Replaced, Failure> {
        Ok(Replaced { declared: plan_line(&object, 0)?, object, restart_reason: None })
    }

    /// Compares a job with its successor `new`, whose `recipe` inherits what must not change.
    pub async fn of_job(object: Object, new: &NewJob, recipe: &mut Recipe, job: &Job) -> Result<Replaced, Failure> {
        let old = plan_line::<Recipe>(&object, 1)?.upgraded()?;
        let topic = &object.definition.topic;
        if new.topic() == topic {
            if old.partition_count.is_some() != job.key_columns().is_some() {
                return Err(invalid(format!(
                    "only one of the two queries updates its rows, so the new one needs another topic than {topic:?}"
                )));
            }
            recipe.partition_count = old.partition_count;
        } else if new.kind == Kind::View {
            return Err(invalid(format!(
                "the view keeps its topic {topic:?}; name that topic, or drop the view first"
            )));
        }
        let start = new.options.text("start");
        let keeps_start = match super::parse(&object.definition.statement) {
            Ok(Some(Command::CreateJob(old))) => start == old.options.text("start"),
            _ => false,
        };
        let restart_reason = if new.topic() != topic {
            Some("the output topic changes".to_owned())
        } else if new.is_avro()? != matches!(old.encoding, Encoding::Avro { .. }) {
            Some("the format changes".to_owned())
        } else if start.is_some() && !keeps_start {
            Some("the option start changes".to_owned())
        } else if !recipe.inputs.iter().map(meaning).eq(old.inputs.iter().map(meaning)) {
            Some("the inputs change".to_owned())
        } else {
            match old.compile(&Budget::new(u64::MAX, None)).await {
                Ok(replaced) => job.check_continues(&replaced).err(),
                Err(why) => Some(format!("the old query no longer compiles ({why})")),
            }
        };
        match &restart_reason {
            // The replaced job may not have committed any offsets yet.
            None => {
                for (input, old) in recipe.inputs.iter_mut().zip(old.inputs) {
                    input.start_offsets = old.start_offsets;
                    input.topic_id = old.topic_id;
                }
            }
            Some(reason) if new.kind == Kind::Sink && start.is_none() => {
                let choice =
                    "Add start = 'latest' to go on with new records, or start = 'earliest' to write all rows again";
                return Err(Failure::new("55000", format!("The sink cannot keep its state: {reason}. {choice}.")));
            }
            Some(_) => {}
        }
        Ok(Replaced { restart_reason, ..Replaced::of(object)? })
    }

    /// `declared` is the first line of the new plan. Blocks.
    pub fn store(
        self,
        broker: &Broker,
        definition: Definition,
        declared: &Declared,
        notices: &Notices,
    ) -> Result<(), Failure> {
        let Replaced { object: Object { name, id, owner, .. }, declared: old, restart_reason } = self;
        let kind = definition.kind;
        let keeps_state = kind.is_job() && restart_reason.is_none();
        let keeps_columns = old.columns.fields.iter().all(|field| declared.columns.fields.contains(field))
            && (old.key_columns.is_empty() || old.key_columns == declared.key_columns);
        let replacement = Replacement { id: Some(id), definition, keeps_state, keeps_columns };
        let new: Object = broker.send("POST", &format!("{}/replace", path_of(&name)), &replacement)?;
        let tell = |text: &str| notices.add(format!("the {} {name:?} {text}", noun(kind)));
        match (kind, restart_reason) {
            (Kind::PlainView, _) => {}
            (_, None) => tell("keeps its state, and continues at its last commit"),
            (Kind::View, Some(reason)) => {
                tell(&format!("is built again, and has old or missing rows until its job has caught up: {reason}"))
            }
            (_, Some(reason)) => tell(&format!("starts without its state, where its option start says: {reason}")),
        }
        if new.state == Some(State::Paused) {
            tell("stays paused");
        }
        if new.owner != owner {
            tell(&format!("now belongs to {:?}, and no longer to {owner:?}", new.owner));
        }
        if kind.is_job()
            && let Err(why) = fence(broker, &name)
        {
            tell(&format!("may run its old query until its worker's next heartbeat: {why}"));
        }
        Ok(())
    }
}

/// Bars the replaced process from further commits, so that the old query meets no record from after the statement.
/// If the new process has already begun, it is fenced too, and starts again.
fn fence(broker: &Broker, name: &str) -> Result<(), Failure> {
    let begun = TransactionalProducer::begin(&mut broker.kafka()?, &format!("{name}.job"), Duration::from_secs(60));
    begun.map(drop).map_err(failure_of)
}

/// The facts about an input on which the job's offsets and state rest.
fn meaning(PlannedInput { name, topic, declared, .. }: &PlannedInput) -> impl PartialEq {
    let Declared { columns, event_time, .. } = declared;
    (name, topic, columns.envelope, &columns.primary_key, &event_time.column, &event_time.fields)
}

fn plan_line<T: DeserializeOwned>(object: &Object, number: usize) -> Result<T, Failure> {
    let name = &object.name;
    // The broker gives a mere reader of the output only the first line.
    let hidden = || Failure::new("42501", format!("only the owner and administrators replace {name:?}"));
    serde_json::from_str(object.definition.plan.lines().nth(number).ok_or_else(hidden)?)
        .map_err(|why| Failure::new("XX001", format!("this worker cannot read the definition of {name:?}: {why}")))
}
