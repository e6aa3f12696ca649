// SPDX-License-Identifier: Apache-2.0
//! The sections of policies, exchanges, queues and bindings.
//!
//! As in RabbitMQ, a queue or an exchange keeps the arguments of its declaration. Only SQS's attributes can change.

use super::{Effect, Found, Object, Role, Section, Shape, fields, parse, picked, without};
use crate::admin::bindings::{Binding, DestinationKind, Ends, NewBinding};
use crate::admin::dialect::{RETENTION_ARGUMENT, SQS_PREFIX, SQS_TIMES};
use crate::admin::exchanges::NewExchange;
use crate::admin::loss::Loss;
use crate::admin::policies::{NewPolicy, PolicyKind};
use crate::admin::queues::{NewQueue, Queue};
use crate::admin::{Admin, Query, Result};
use crate::text::units;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const AUTO_DELETE: Role = Role::Protected("it ends by itself when its clients leave");
const FIXED: Effect = Effect::Refused("a declaration cannot change: use a policy, or delete the object first");

pub static POLICIES: Section = Section {
    shape: Shape {
        identity: &["name", "kind"],
        extra: &["name", "kind"],
        defaults: || json!({ "kind": PolicyKind::Regular, "apply_to": "all", "priority": 0 }),
        ..Shape::NAMED
    },
    check: |it| policy_kind(it).and(Section::parses::<NewPolicy>(it)),
    list: pending!(|admin, namespace| {
        let mut all = admin.policies(Some(namespace), PolicyKind::Regular, &Query::all())?.rows;
        all.extend(admin.policies(Some(namespace), PolicyKind::Operator, &Query::all())?.rows);
        Ok(all.iter().map(|it| Found::declared(without(json!(it), &["namespace"]))).collect())
    }),
    compare: pending!(|it| {
        let policy = it.request::<NewPolicy>()?.with_units();
        it.row["definition"] = policy.definition.clone().into();
        let loss = it.admin.policy_shortening(&it.namespace, policy_kind(it)?, it.name(), Some(policy)).await?;
        Ok(loss.map_or(Effect::Safe, Effect::Shortens))
    }),
    put: pending!(|it| it
        .admin
        .set_policy(&it.namespace, policy_kind(it)?, it.name(), it.request()?)
        .await
        .map(|_| None)),
    loss: pending!(|it| it.admin.policy_loss(&it.namespace, policy_kind(it)?, it.name(), None).await),
    delete: pending!(|it| it.admin.delete_policy(&it.namespace, policy_kind(it)?, it.name()).await),
};

pub static EXCHANGES: Section = Section {
    shape: Shape {
        defaults: || json!({ "durable": true, "auto_delete": false, "internal": false, "arguments": {} }),
        is_concurrent: true,
        ..Shape::OWNED
    },
    check: Section::parses::<NewExchange>,
    list: pending!(|admin, namespace| exchanges(admin, namespace).await),
    compare: pending!(|it| Ok(if it.is_new() { Effect::Safe } else { FIXED })),
    put: pending!(|it| {
        it.admin.declare_exchange_for(it.owner(), &it.namespace, it.name(), &it.request()?).await.map(|_| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_exchange(&it.namespace, it.name(), false).await),
};

pub static QUEUES: Section = Section {
    shape: Shape {
        defaults: || json!({ "durable": true, "auto_delete": false, "arguments": {} }),
        is_concurrent: true,
        ..Shape::OWNED
    },
    check: Section::parses::<NewQueue>,
    list: pending!(|admin, namespace| {
        let of_events = admin.event_queues(namespace).await?;
        let all = admin.queues(Some(namespace), &Query::all()).await?.map(|queue| {
            let mut row = picked(&queue, &["name", "durable", "auto_delete"]);
            row["owner"] = json!(queue.user);
            row["arguments"] = without(json!(queue.arguments), &SQS_TIMES);
            Found {
                row,
                role: if of_events.contains(&queue.name) { Role::Implicit } else { queue_role(admin, &queue) },
            }
        });
        Ok(all.rows)
    }),
    compare: pending!(|it| compare_queue(it).await),
    put: pending!(|it| {
        let queue = it.request()?;
        if it.is_new() {
            it.creator()?.declare_queue(&it.namespace, it.name(), &queue).await?;
        }
        it.admin.set_sqs_attributes(&it.namespace, it.name(), &queue).await.map(|()| None)
    }),
    loss: pending!(|it| it.admin.queue_loss(&it.namespace, it.name()).await),
    delete: pending!(|it| it.admin.delete_queue(&it.namespace, it.name(), false, false).await),
};

const BINDING_FIELDS: &[&str] = &["source", "destination", "destination_type", "key", "arguments"];

pub static BINDINGS: Section = Section {
    shape: Shape {
        identity: BINDING_FIELDS,
        extra: &["source", "owner"],
        defaults: || json!({ "destination_type": DestinationKind::Queue, "key": "", "arguments": {} }),
        is_concurrent: true,
        ..Shape::NAMED
    },
    check: Section::parses::<NewBinding>,
    list: pending!(|admin, namespace| bindings(admin, namespace).await),
    compare: Section::safe,
    put: pending!(|it| {
        it.admin.routing_for(it.owner())?.bind(&it.namespace, it.text("source"), &it.request()?).await.map(|_| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| {
        let destination = Some((parse(&it.row["destination_type"])?, it.text("destination")));
        let ends = Ends { source: Some(it.text("source")), destination };
        for found in it.admin.bindings(Some(&it.namespace), ends, &Query::all()).await?.rows {
            if found.key == it.text("key") && Some(&found.arguments) == it.row["arguments"].as_object() {
                it.admin.unbind(&it.namespace, ends, &found.id).await?;
            }
        }
        Ok(())
    }),
};

/// The exchanges and queues that get the dead letters and the unroutable messages of a queue, exchange or policy.
pub(super) fn fallback_targets(row: &Value) -> Vec<String> {
    let arguments = &row["arguments"];
    let setting = |name: &str| arguments[format!("x-{name}")].as_str().or(row["definition"][name].as_str());
    let dead_letters = match setting("dead-letter-exchange") {
        Some("") => setting("dead-letter-routing-key"),
        exchange => exchange,
    };
    let alternate = arguments["alternate-exchange"].as_str().or(setting("alternate-exchange"));
    let redrive_policy = arguments[format!("{SQS_PREFIX}RedrivePolicy")].as_str();
    let redrive_policy: Value = redrive_policy.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let of_sqs = redrive_policy["deadLetterTargetArn"].as_str().and_then(|arn| arn.rsplit(':').next());
    [dead_letters, alternate, of_sqs].into_iter().flatten().map(str::to_owned).collect()
}

fn policy_kind(policy: &Object) -> Result<PolicyKind> {
    parse(&policy.row["kind"])
}

fn queue_role(admin: &Admin, queue: &Queue) -> Role {
    if !queue.durable || queue.name.starts_with("amq.") || admin.owner_of_queue(&queue.name).is_some() {
        Role::Implicit
    } else if queue.auto_delete || queue.arguments.contains_key("x-expires") {
        AUTO_DELETE
    } else {
        Role::Declared
    }
}

async fn exchanges(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let mut all = Vec::new();
    for exchange in admin.exchanges(Some(namespace), &Query::all()).await?.rows {
        let name = exchange.name.as_str();
        let role = if name.is_empty() || name.starts_with("amq.") || !exchange.durable {
            Role::Implicit
        } else if admin.key_dialects().iter().any(|head| head.owns_exchange(name)) {
            // A head declares its exchange by itself, but perhaps only after a binding of the file needs the exchange.
            let is_end =
                |it: &Found| it.role != Role::Implicit && (it.row["source"] == name || it.row["destination"] == name);
            let is_needed = bindings(admin, namespace).await?.iter().any(is_end);
            if is_needed { Role::Protected("a protocol needs it") } else { Role::Implicit }
        } else if scope.catalog().by_name(&scope.ctx, name).is_some() {
            Role::Protected("it routes the records of the topic with its name")
        } else if exchange.auto_delete {
            AUTO_DELETE
        } else {
            Role::Declared
        };
        let mut row = picked(&exchange, &["name", "type", "durable", "auto_delete", "internal", "arguments"]);
        row["owner"] = json!(exchange.user);
        all.push(Found { row, role });
    }
    Ok(all)
}

/// A binding has the role of its queue, and ends with an exchange that is not durable.
async fn bindings(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let all = &Query::all();
    let queues = admin.queues(Some(namespace), all).await?.map(|it| (it.name.clone(), queue_role(admin, &it)));
    let queue_roles = std::collections::BTreeMap::from_iter(queues.rows);
    let exchanges = admin.exchanges(Some(namespace), all).await?.rows;
    let transient: BTreeSet<_> = exchanges.into_iter().filter(|it| !it.durable).map(|it| it.name).collect();
    let found = |binding: Binding| {
        let role = match binding.destination_type {
            _ if transient.contains(&binding.source) => Role::Implicit,
            DestinationKind::Exchange if transient.contains(&binding.destination) => Role::Implicit,
            DestinationKind::Exchange => Role::Declared,
            DestinationKind::Queue => queue_roles.get(&binding.destination).copied().unwrap_or(Role::Declared),
        };
        let mut row = picked(&binding, BINDING_FIELDS);
        row["owner"] = json!(binding.user);
        Found { row, role }
    };
    let bindings = admin.declared_bindings(Some(namespace), Ends::default(), all).await?.rows;
    Ok(bindings.into_iter().filter(|binding| !binding.source.is_empty()).map(found).collect())
}

async fn compare_queue(queue: &mut Object) -> Result<Effect> {
    let mut arguments = units::resolved(queue.request::<NewQueue>()?.arguments.unwrap_or_default());
    if let Some(type_name) = queue.current["arguments"].get("x-queue-type") {
        arguments.entry("x-queue-type").or_insert_with(|| type_name.clone());
    }
    queue.row["arguments"] = without(arguments.into(), &SQS_TIMES);
    if queue.is_new() {
        return Ok(Effect::Safe);
    }
    let [old, new] = [&queue.current["arguments"], &queue.row["arguments"]];
    let can_change =
        |name: &str| name == RETENTION_ARGUMENT || name.strip_prefix(SQS_PREFIX).is_some_and(|it| it != "FifoQueue");
    let has_fixed_change = fields(old).chain(fields(new)).any(|(name, _)| old[name] != new[name] && !can_change(name));
    if has_fixed_change || queue.differs("durable") || queue.differs("auto_delete") {
        return Ok(FIXED);
    }
    let retention_ms = |arguments: &Value| arguments[RETENTION_ARGUMENT].as_u64().unwrap_or(u64::MAX);
    if retention_ms(new) >= retention_ms(old) {
        return Ok(Effect::Safe);
    }
    Ok(Effect::Shortens(Loss::deleting_up_to(queue.admin.queue_loss(&queue.namespace, queue.name()).await?.deleted)))
}
