// SPDX-License-Identifier: Apache-2.0
//! Everything that is set up, as one document: given out, and taken in again. RabbitMQ's own documents are taken in, too.
//!
//! What is there already stays as it is if it is the same; a queue that differs stops the import with what a client would be told. Everything before it is in then, so that the
//! corrected document can be given again. Parameters and limits of RabbitMQ are passed over, and named in the log; but those parameters that are operators' policies.

use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, exchanges, gone, json};
use head_amqp::stored_policies::OPERATORS;
use kernel::queue::{BindTo, Life};
use kernel::survey::BindingFigures;
use serde_json::{Map, Value, json as object};
use std::collections::HashSet;

/// Parts of a document that nothing here acts on yet.
const PASSED_OVER: [&str; 2] = ["parameters", "global_parameters"];
/// What operators' policies are among the parameters.
const OPERATORS_POLICY: &str = "operator_policy";

impl Asked<'_> {
    pub async fn export(&self, only: Option<Vhost>) -> Answer {
        let vhosts = only.clone().map_or_else(|| self.vhosts(), |vhost| vec![vhost]);
        let (mut queues, mut exchanges, mut bindings): (Vec<Value>, Vec<Value>, Vec<Value>) = Default::default();
        for vhost in &vhosts {
            let surveyed = self.surveyed_queues(vhost).await?;
            let kept =
                surveyed.iter().map(|figures| &figures.queue).filter(|queue| queue.settings.life == Life::Durable);
            queues.extend(kept.clone().map(|queue| self.queue_definition(vhost, queue)));
            let streams = self.streams(vhost);
            queues.extend(streams.iter().map(|stream| self.stream_definition(vhost, stream)));
            let queue_names = kept.map(|queue| &*queue.name).chain(streams.iter().map(|stream| &*stream.name));
            let queue_names: HashSet<&str> = queue_names.collect();
            let surveyed = self.surveyed_exchanges(vhost).await?;
            let kept = surveyed.iter().filter(|exchange| exchange.settings.life == Life::Durable);
            let exchange_names: HashSet<&str> = kept.clone().map(|exchange| &*exchange.name).collect();
            for exchange in kept {
                if !exchange.name.starts_with("amq.") {
                    exchanges.push(exchanges::row(vhost, exchange));
                }
                // A binding to what is not exported leads nowhere.
                let leads_somewhere = |binding: &&BindingFigures| match &binding.destination {
                    BindTo::Queue(name) => queue_names.contains(&**name),
                    BindTo::Topic(name) => exchange_names.contains(&**name),
                };
                let from = self.bindings_from(vhost, &exchange.name).await?;
                let from = from.iter().filter(leads_somewhere);
                bindings.extend(from.map(|binding| exchanges::binding_row(vhost, binding)));
            }
        }
        for row in exchanges.iter_mut().chain(&mut bindings).filter_map(Value::as_object_mut) {
            row.retain(|name, _| name != "policy" && name != "properties_key");
        }
        let parameters = self.kept_policies(OPERATORS, &vhosts, |vhost, name, written| {
            object!({ "vhost": vhost, "component": OPERATORS_POLICY, "name": name, "value": written })
        });
        let version = head_amqp::Settings::default().version;
        let mut all = object!({
            "rabbit_version": &*version, "rabbitmq_version": &*version,
            "product_name": "Polylog", "product_version": crate::VERSION,
            "queues": queues, "exchanges": exchanges, "bindings": bindings,
            "policies": self.policy_rows("policies", &vhosts), "parameters": parameters,
        });
        if only.is_none() {
            self.check_administrator()?;
            all["users"] = self.user_rows(|_| true)?.into();
            all["vhosts"] = self.vhost_rows().into();
            all["permissions"] = self.permission_rows(|_, _| true)?.into();
            all["topic_permissions"] = self.topic_permission_rows(|_, _| true)?.into();
            all["global_parameters"] = Vec::<Value>::new().into();
        }
        Ok(json(&all))
    }

    fn queue_definition(&self, vhost: &Vhost, queue: &kernel::queue::Queue) -> Value {
        let (_, arguments) = head_amqp::queue_arguments(&queue.settings);
        object!({
            "name": &*queue.name, "vhost": &*vhost.name, "durable": true, "auto_delete": queue.settings.auto_delete,
            "arguments": super::tables::to_json(&arguments),
        })
    }

    pub async fn import(&self, only: Option<Vhost>) -> Answer {
        self.check_administrator()?;
        for part in PASSED_OVER {
            if self.rows(part).any(|row| !is_policy(row)) {
                tracing::warn!(part, "definitions were imported without these: nothing here acts on them yet");
            }
        }
        if only.is_none() {
            for row in self.rows("users") {
                self.put_user(text(row, "name")?, row).await?;
            }
            for row in self.rows("vhosts") {
                self.put_vhost(text(row, "name")?, row).await?;
            }
        }
        // Those that came a moment ago are seen from now on.
        let asked = self.again();
        if only.is_none() {
            for row in self.rows("permissions") {
                asked.put_permission(text(row, "vhost")?, text(row, "user")?, row).await?;
            }
            for row in self.rows("topic_permissions") {
                asked.put_topic_permission(text(row, "vhost")?, text(row, "user")?, row).await?;
            }
        }
        let asked = self.again();
        let vhost = |row: &Map<String, Value>| match &only {
            Some(vhost) => Ok(vhost.clone()),
            None => asked.vhost(text(row, "vhost")?),
        };
        for row in self.rows("policies") {
            asked.put_policy("policies", &vhost(row)?, text(row, "name")?, row).await?;
        }
        for row in self.rows("parameters").filter(|row| is_policy(row)) {
            let value =
                row.get("value").and_then(Value::as_object).ok_or_else(|| Refusal::wrong("a policy has no value"))?;
            asked.put_policy(OPERATORS, &vhost(row)?, text(row, "name")?, value).await?;
        }
        for row in self.rows("exchanges") {
            asked.declare_exchange(&vhost(row)?, text(row, "name")?, row).await?;
        }
        for row in self.rows("queues") {
            asked.declare_queue(&vhost(row)?, text(row, "name")?, row).await?;
        }
        for row in self.rows("bindings") {
            let to = if text(row, "destination_type")? == "queue" { "q" } else { "e" };
            asked.bind(&vhost(row)?, (text(row, "source")?, to, text(row, "destination")?), row).await?;
        }
        Ok(gone())
    }

    fn rows(&self, part: &str) -> impl Iterator<Item = &Map<String, Value>> {
        self.body.get(part).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object)
    }
}

fn is_policy(parameter: &Map<String, Value>) -> bool {
    parameter.get("component").is_some_and(|component| component == OPERATORS_POLICY)
}

fn text<'a>(row: &'a Map<String, Value>, name: &str) -> Result<&'a str, Refusal> {
    row.get(name).and_then(Value::as_str).ok_or_else(|| Refusal::wrong(format!("something has no {name}")))
}
