// SPDX-License-Identifier: Apache-2.0
//! Refuses a SQL job or a trigger that closes a circle through a SQL job.
//!
//! The count of hops would end such a circle, but only after it has copied every record many times. Jobs and
//! triggers have separate coordinators, and only administration sees both.
//!
//! Must not know: what a job computes, or what a trigger matches.

use super::events::home_shard::walk_triggers;
use super::sql_jobs::home_shard::objects;
use super::{AdminError, Result, Scope};
use kernel::auth::Principal;
use service_events::definitions::Trigger;
use service_sql::message::{Request, errors_topic, state_topic};
use sql_api::job::{Definition, Kind};
use std::collections::BTreeMap;

/// The topics that one job or trigger reads and writes.
struct Flow {
    inputs: Vec<String>,
    outputs: Vec<String>,
}

impl Flow {
    /// `None` for an object that writes no topic.
    fn of_job(name: &str, job: &Definition) -> Option<Flow> {
        let outputs = vec![job.topic.clone(), errors_topic(name), state_topic(name)];
        matches!(job.kind, Kind::Sink | Kind::View).then(|| Flow { inputs: job.inputs.clone(), outputs })
    }

    /// A topic also gets the records of the exchange and the queue of its name.
    fn of_trigger(trigger: &Trigger) -> Flow {
        let outputs = trigger.targets.iter().map(|it| it.to.queue().unwrap_or_else(|| it.to.name().to_owned()));
        Flow { inputs: vec![trigger.topic.clone()], outputs: outputs.collect() }
    }

    /// # Errors
    /// `Invalid` if `others` lead an output of this flow back to one of its inputs.
    fn check(&self, others: &[Flow]) -> Result<()> {
        let mut readers = BTreeMap::<&String, Vec<&Flow>>::new();
        for other in others {
            other.inputs.iter().for_each(|input| readers.entry(input).or_default().push(other));
        }
        let mut open = Vec::from_iter(&self.outputs);
        while let Some(topic) = open.pop() {
            if self.inputs.contains(topic) {
                let text = format!("the output leads back to the topic {topic}, which forms a circle");
                return Err(AdminError::invalid(text));
            }
            open.extend(readers.remove(topic).into_iter().flatten().flat_map(|reader| &reader.outputs));
        }
        Ok(())
    }
}

/// Refuses a new job that closes a circle.
pub(super) async fn check_job(scope: &Scope, name: &str, job: &Definition) -> Result<()> {
    let Some(new) = Flow::of_job(name, job) else { return Ok(()) };
    let mut others = jobs(scope, Some(name)).await?;
    others.extend(triggers(scope).await?);
    new.check(&others)
}

/// Refuses a new or changed trigger that closes a circle. Without jobs, the triggers' own coordinator decides.
pub(super) async fn check_trigger(scope: &Scope, trigger: &Trigger) -> Result<()> {
    let mut others = jobs(scope, None).await?;
    // A caller without the trigger's rights must not learn which topics are connected.
    if others.is_empty() || trigger.missing_right(&scope.ctx).is_some() {
        return Ok(());
    }
    others.extend(triggers(scope).await?);
    Flow::of_trigger(trigger).check(&others)
}

/// The flows of all jobs but the one that is `replaced`.
async fn jobs(scope: &Scope, replaced: Option<&str>) -> Result<Vec<Flow>> {
    let mut objects = objects(scope, &Request::List).await?;
    objects.retain(|shown| replaced != Some(&shown.object.name));
    Ok(objects.iter().filter_map(|shown| Flow::of_job(&shown.object.name, &shown.object.definition)).collect())
}

async fn triggers(scope: &Scope) -> Result<Vec<Flow>> {
    let mut flows = Vec::new();
    // Unchecked: a circle can pass the triggers of other users, and the refusal names only the caller's own input.
    let broker = scope.acting_as(Principal::System);
    walk_triggers(&broker, |status| flows.push(Flow::of_trigger(&status.trigger))).await?;
    Ok(flows)
}
