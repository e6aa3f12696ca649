// SPDX-License-Identifier: Apache-2.0
//! RabbitMQ's definitions document: users, vhosts, permissions, limits, policies, exchanges, queues and bindings.
//!
//! An import stops at the first object that it cannot create and keeps the objects before that one. Importing the
//! corrected document completes the work. The log names every part that Polylog does not support.
//!
//! Owns: the document's layout and the order of an import. `/v1/definitions` serves the same document.

use super::body::{Body, missing};
use super::parameters::{self, OPERATOR_POLICY, VHOST_LIMITS};
use super::request::{Answer, Request, done, merged, not_found};
use super::{bindings, exchanges, limits, links, permissions, policies, queues, users, vhosts};
use crate::answer;
use crate::heads::kinds::section;
use contract::support::Support;
use head_amqp::support::{self, Subject};
use ops::admin::bindings::{Binding, DestinationKind, Ends, NewBinding};
use ops::admin::definitions::{ApplyDefinitions, MARK};
use ops::admin::dialect::OWNER_FIELD;
use ops::admin::exchanges::Exchange;
use ops::admin::kinds::Kind;
use ops::admin::limits::Limited;
use ops::admin::loss::Loss;
use ops::admin::namespaces::QUEUE_TYPES;
use ops::admin::policies::{NewPolicy, PolicyKind};
use ops::admin::queues::NewQueue;
use ops::admin::{Admin, AdminError, ErrorKind, Query, Result};
use ops::api::shapes::Imported;
use serde_json::{Value, json};
use std::collections::HashSet;

/// An import into one vhost skips these lists. Restrictions come first, in case the import stops halfway.
const BROKER_PARTS: [&str; 5] = ["users", "vhosts", permissions::RULES, "topic_permissions", "permissions"];
const VHOST_PARTS: [&str; 5] = ["policies", "parameters", "exchanges", "queues", "bindings"];
/// The field that says what this format leaves out.
const OMITS: &str = "polylog_omits";
const PASSWORD_HINT: &str = "Users with polylog_credentials have an empty password_hash, because RabbitMQ cannot \
                             verify Polylog's hashes. Set their passwords after an import into RabbitMQ.";

pub(super) async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let vhost = path.first().copied();
    match (request.verb, path) {
        ("GET", [] | [_]) => Ok(answer::json(&export(request.admin, vhost).await?)),
        ("POST", [] | [_]) => import(request.admin, vhost, request.body.0).await.map(|_| done(())),
        _ => Err(not_found()),
    }
}

/// Returns the objects of one vhost, or of the whole broker together with its users.
///
/// Exclusive queues stay out, and so do the queues that another head declares for its clients.
pub async fn export(admin: &Admin, vhost: Option<&str>) -> Result<Value> {
    // Other users can export only the objects that they may see in one vhost.
    let unrestricted = admin.unrestricted().ok();
    let admin = unrestricted.as_ref().unwrap_or(admin);
    let all = &Query::all();
    let access = vhost.map_or_else(|| export_access(admin), |name| export_vhost(admin, name))?;
    let mut queues = admin.queues(vhost, all).await?.rows;
    let mut exchanges = admin.exchanges(vhost, all).await?.rows;
    let mut bindings = admin.bindings(vhost, Ends::default(), all).await?.rows;
    queues.retain(|queue| queue.owner.is_none() && admin.owner_of_queue(&queue.name).is_none());
    // Without its webhook, a webhook's queue would accept messages that nobody posts.
    for namespace in queues.iter().map(|queue| queue.namespace.clone()).collect::<HashSet<_>>() {
        let of_events = admin.event_queues(&namespace).await?;
        queues.retain(|queue| queue.namespace != namespace || !of_events.contains(&queue.name));
    }
    exchanges.retain(|exchange| !exchange.name.is_empty());
    let queue_names: HashSet<_> = queues.iter().map(|queue| (&queue.namespace, &queue.name)).collect();
    let exchange_names: HashSet<_> = exchanges.iter().map(|exchange| (&exchange.namespace, &exchange.name)).collect();
    bindings.retain(|binding| {
        let destinations =
            if binding.destination_type == DestinationKind::Queue { &queue_names } else { &exchange_names };
        exchange_names.contains(&(&binding.namespace, &binding.source))
            && destinations.contains(&(&binding.namespace, &binding.destination))
    });
    // Another head declares its exchanges by itself, but perhaps only after the import of a binding.
    let is_needed = |exchange: &Exchange| {
        let is_end = |binding: &Binding| {
            binding.namespace == exchange.namespace && [&binding.source, &binding.destination].contains(&&exchange.name)
        };
        !admin.key_dialects().iter().any(|head| head.owns_exchange(&exchange.name)) || bindings.iter().any(is_end)
    };
    exchanges.retain(|exchange| !exchange.name.starts_with("amq.") && is_needed(exchange));
    let version = head_amqp::Settings::default().version;
    let objects = json!({
        "rabbit_version": &*version,
        "rabbitmq_version": &*version,
        "product_name": "Polylog",
        "product_version": crate::VERSION,
        OMITS: omissions(),
        "queues": rows(&queues, |it| owned(queues::definition(it), it.user.as_deref())),
        "exchanges": rows(&exchanges, |it| owned(exchanges::definition(it), it.user.as_deref())),
        "bindings": rows(&bindings, |it| owned(bindings::definition(it), it.user.as_deref())),
        "policies": rows(&admin.policies(vhost, PolicyKind::Regular, all)?.rows, policies::row),
        "parameters": parameters::rows(admin, vhost)?,
    });
    let objects = merged(objects, links::export(admin, vhost).await?);
    Ok(merged(merged(objects, access), export_heads(admin, vhost).await?))
}

/// The other heads' own lists, as far as they have rows.
async fn export_heads(admin: &Admin, vhost: Option<&str>) -> Result<Value> {
    let vhosts = match vhost {
        Some(name) => vec![name.to_owned()],
        None => admin.namespaces(&Query::all())?.map(|vhost| vhost.name).rows,
    };
    let mut parts = json!({});
    for head in admin.key_dialects() {
        for part in head.definition_parts() {
            let mut rows = Vec::new();
            for vhost in &vhosts {
                let own = head.export(admin, vhost, part).await?;
                rows.extend(own.into_iter().map(|row| merged(row, json!({ "vhost": vhost }))));
            }
            if !rows.is_empty() {
                parts[part] = rows.into();
            }
        }
    }
    Ok(parts)
}

fn omissions() -> String {
    let omitted = Kind::ALL.iter().filter(|kind| kind.answers().file && !kind.answers().foreign_file);
    let names = omitted.map(|kind| kind.plural().replace('_', " ")).collect::<Vec<_>>().join(", ");
    format!(
        "what RabbitMQ's format leaves out: {names}, and the bindings to these. Of the quotas, it has only RabbitMQ's \
         limits. `polylog definitions export` has everything"
    )
}

/// Without its owner, an imported object would act with the operator's rights.
fn owned(row: Value, owner: Option<&str>) -> Value {
    if owner.is_some() { merged(row, json!({ OWNER_FIELD: owner })) } else { row }
}

fn rows<T>(objects: &[T], row: fn(&T) -> Value) -> Value {
    objects.iter().map(row).collect()
}

fn export_vhost(admin: &Admin, name: &str) -> Result<Value> {
    let vhost = admin.namespace(name)?;
    let row = vhosts::definition(&vhost);
    Ok(json!({
        "rabbitmq_definition_format": "single_virtual_host",
        "original_vhost_name": name,
        "description": row["description"],
        "default_queue_type": row["default_queue_type"],
        "metadata": row["metadata"],
        "limits": limits::value(limits::OF_VHOSTS, &vhost.limits),
    }))
}

fn export_access(admin: &Admin) -> Result<Value> {
    let all = &Query::all();
    let users = admin.users(all)?.map(|user| Ok(users::definition(&user, &admin.credentials(&user.name)?)));
    let users: Vec<Value> = users.rows.into_iter().collect::<Result<_>>()?;
    let mut granted = admin.permissions(None, None, all)?.rows;
    let mut rules = admin.rules(None, None, all)?.rows;
    granted.retain(|permission| permission.stored);
    rules.retain(|rule| rule.stored);
    // An import that stops halfway must not leave an allowance without its denials.
    rules.sort_by_key(|rule| rule.effect == "allow");
    let mut access = json!({
        "users": users,
        "vhosts": rows(&admin.namespaces(all)?.rows, vhosts::definition),
        "permissions": rows(&granted, permissions::definition),
        "topic_permissions": rows(&admin.key_permissions(None, None, all)?.rows, permissions::topic_row),
        "global_parameters": [],
        "rabbitmq_definition_format": "cluster",
    });
    if !rules.is_empty() {
        access[permissions::RULES] = rows(&rules, permissions::rule_definition);
    }
    if users.iter().any(|user| user.get(users::OWN_CREDENTIALS).is_some()) {
        access["polylog_note"] = PASSWORD_HINT.into();
    }
    Ok(access)
}

/// Creates the objects of a document, either in their own vhosts or all in `vhost`.
pub async fn import(admin: &Admin, vhost: Option<&str>, document: &Value) -> Result<Imported> {
    let admin = &admin.unrestricted()?;
    vhost.map(|name| admin.namespace(name)).transpose()?;
    let parts = document.as_object().ok_or_else(|| AdminError::invalid("the definitions are not a JSON object"))?;
    if parts.contains_key(MARK) {
        return import_own(admin, vhost, parts.clone()).await;
    }
    let origin = Body(document).text("original_vhost_name");
    let mut import = Import { admin, vhost, origin, skipped: Vec::new(), absent: HashSet::new() };
    if let Some(omitted) = Body(document).text(OMITS) {
        import.skip(omitted.to_owned());
    }
    let mut order = if vhost.is_none() { [&BROKER_PARTS[..], &VHOST_PARTS].concat() } else { VHOST_PARTS.to_vec() };
    order.extend(admin.key_dialects().iter().flat_map(|head| head.definition_parts()));
    order.push(links::PART);
    for (part, rows) in parts {
        if !order.contains(&part.as_str()) && rows.as_array().is_some_and(|rows| !rows.is_empty()) {
            import.skip(part.clone());
        }
    }
    // The document may take the administrator tag from the importing user, so that user's row comes last.
    let caller = admin.whoami()?.name;
    let mut own_rows = Vec::new();
    for part in order {
        for row in Body(document).rows(part) {
            if part == "users" && row.text("name") == Some(&caller) {
                own_rows.push(row);
            } else {
                import.row(part, row).await.map_err(|error| located(error, part, row))?;
                if let Some(owner) = row.text(OWNER_FIELD) {
                    let vhost = vhost.or(row.text("vhost")).unwrap_or_default();
                    admin.audit_for_owner(vhost, &format!("{part}/{}", name_of(row)), owner);
                }
            }
        }
    }
    for row in own_rows {
        import.row("users", row).await.map_err(|error| located(error, "users", row))?;
    }
    Ok(Imported { skipped: import.skipped })
}

/// Applies a file in Polylog's own format, without secrets and without a prune.
async fn import_own(admin: &Admin, vhost: Option<&str>, definitions: ops::admin::Fields) -> Result<Imported> {
    let applied =
        admin.apply_definitions(section, vhost, &ApplyDefinitions { definitions, ..Default::default() }).await?;
    match applied.changes.into_iter().find_map(|change| Some((change.object, change.error?))) {
        Some((object, error)) => {
            Err(AdminError::invalid(format!("{object}: {error}; `polylog definitions apply` shows what remains")))
        }
        None => Ok(Imported { skipped: applied.notes }),
    }
}

/// The messages that the document's policies would drop from existing queues and streams. Each policy counts alone.
pub async fn loss(admin: &Admin, vhost: Option<&str>, document: &Value) -> Result<Loss> {
    let mut loss = Loss::default();
    if document.get(MARK).is_some() {
        return Ok(loss);
    }
    for (part, kind) in [("policies", PolicyKind::Regular), ("parameters", PolicyKind::Operator)] {
        for row in Body(document).rows(part) {
            let policy = match kind {
                PolicyKind::Regular => usable_policy(row),
                PolicyKind::Operator if row.text("component") == Some(OPERATOR_POLICY) => {
                    usable_policy(row.child("value"))
                }
                PolicyKind::Operator => continue,
            };
            // The import itself reports a bad row, and creates a missing vhost.
            let vhost = vhost.or(row.text("vhost")).or(Body(document).text("original_vhost_name"));
            let (Some(vhost), Some(name), Ok((policy, _))) = (vhost, row.text("name"), policy) else { continue };
            match admin.policy_loss(vhost, kind, name, Some(policy)).await {
                Ok(more) => loss += Loss { upper_bound: !more.is_empty(), ..more },
                Err(error) if error.kind == ops::admin::ErrorKind::Unavailable => return Err(error),
                Err(_) => {}
            }
        }
    }
    Ok(loss)
}

fn name_of(row: Body<'_>) -> &str {
    ["name", "user", "source", "filter"].into_iter().find_map(|field| row.text(field)).unwrap_or_default()
}

/// Adds the row to an error, because a document may have thousands of rows.
fn located(error: AdminError, part: &str, row: Body<'_>) -> AdminError {
    let name = name_of(row);
    let vhost = row.text("vhost").map(|vhost| format!(" in vhost {vhost:?}")).unwrap_or_default();
    AdminError::new(error.kind, format!("the import stopped in {part} at {name:?}{vhost}: {}", error.text))
}

/// Returns a queue's declaration. A row may name its type only in `type`, and must not get the vhost's default type.
fn typed_queue(row: Body<'_>) -> Result<NewQueue> {
    let mut queue = queues::read(row, true)?;
    if let Some(name) = row.text("type").filter(|name| QUEUE_TYPES.contains(name)) {
        queue.arguments.get_or_insert_default().entry("x-queue-type").or_insert(name.into());
    }
    Ok(queue)
}

/// Returns the reason why Polylog cannot have an exchange or a queue that RabbitMQ exported.
fn obstacle(part: &str, row: Body<'_>) -> Option<String> {
    let arguments = row.child("arguments");
    let lacking = match part {
        "exchanges" => [
            row.text("type"),
            arguments.text("x-delayed-type").filter(|_| row.text("type") == Some("x-delayed-message")),
        ]
        .into_iter()
        .flatten()
        .find_map(|name| match support::find(Subject::ExchangeType, name).map(|entry| entry.support) {
            Some(Support::Refused(reason)) => Some(format!("{name}. {reason}")),
            Some(Support::Implemented(_) | Support::Harmless(_)) => None,
            None => name.starts_with("x-").then(|| name.to_owned()),
        }),
        _ => arguments.text("x-queue-type").filter(|name| name.starts_with("rabbit_")).map(str::to_owned),
    };
    match lacking {
        Some(name) => Some(format!("Polylog lacks the type {name}")),
        None => row.text("name")?.starts_with("amq.").then(|| "only the broker may choose that name".to_owned()),
    }
}

/// Returns a policy without the keys that Polylog refuses or does not know, and each such key with its reason.
fn usable_policy(row: Body<'_>) -> Result<(NewPolicy, Vec<(String, &'static str)>)> {
    let mut policy = policies::read(row)?;
    let keys = policy.definition.keys();
    let lacking: Vec<_> = keys.filter_map(|key| Some((key.clone(), head_amqp::usable_key(key).err()?))).collect();
    for (key, _) in &lacking {
        policy.definition.remove(key);
    }
    Ok((policy, lacking))
}

struct Import<'a> {
    admin: &'a Admin,
    vhost: Option<&'a str>,
    /// The export of one vhost names that vhost only once.
    origin: Option<&'a str>,
    skipped: Vec<String>,
    /// The vhost and the name of each skipped exchange or queue.
    absent: HashSet<(String, String)>,
}

impl Import<'_> {
    async fn row(&mut self, part: &str, row: Body<'_>) -> Result<()> {
        let admin = self.admin;
        let vhost = self.vhost.or(row.text("vhost")).or(self.origin).ok_or_else(|| missing("vhost"));
        let name = row.required("name");
        let owner = row.text(OWNER_FIELD);
        if let Some(head) = admin.key_dialects().iter().find(|head| head.definition_parts().contains(&part)) {
            let mut fields = row.0.as_object().cloned().unwrap_or_default();
            fields.remove("vhost");
            fields.remove(OWNER_FIELD);
            return head.import(&admin.routing_for(owner)?, vhost?, part, fields.into()).await;
        }
        match (part, row.text("component").unwrap_or_default()) {
            ("users", _) => {
                match users::foreign_algorithm(row) {
                    Some(algorithm) => {
                        admin.save_user(name.clone()?, None, row.words("tags")).await?;
                        self.skip(format!("the password of user {:?}: Polylog lacks {algorithm}", name.clone()?));
                    }
                    None => _ = users::save(admin, name.clone()?, row).await?,
                }
                self.limits(Limited::User(name?), row.child("limits")).await
            }
            ("vhosts", _) => {
                admin.save_namespace(name.clone()?, &vhosts::read(row)).await?;
                self.limits(Limited::Namespace(name?), row.child("limits")).await
            }
            (links::PART, _) => {
                links::import(admin, vhost?, name?, row.0).await?.into_iter().for_each(|rest| self.skip(rest));
                Ok(())
            }
            (permissions::RULES, _) => admin.add_rule(vhost?, &permissions::read_rule(row)?).await.map(drop),
            ("permissions", _) => {
                admin.set_permission(vhost?, row.required("user")?, &permissions::read(row)?).await.map(drop)
            }
            ("topic_permissions", _) => {
                admin.set_key_permission(vhost?, row.required("user")?, &permissions::read_topic(row)?).await.map(drop)
            }
            ("policies", _) => self.policy(vhost?, PolicyKind::Regular, name?, row).await,
            ("parameters", OPERATOR_POLICY) => {
                self.policy(vhost?, PolicyKind::Operator, name?, row.child("value")).await
            }
            ("parameters", VHOST_LIMITS) => self.limits(Limited::Namespace(vhost?), row.child("value")).await,
            ("exchanges" | "queues", _) if let Some(reason) = obstacle(part, row) => {
                let vhost = vhost?;
                let name = name?;
                self.skip(format!("{name:?} of the {part} in vhost {vhost:?}: {reason}"));
                self.absent.insert((vhost.to_owned(), name.to_owned()));
                Ok(())
            }
            ("exchanges", _) => {
                admin.declare_exchange_for(owner, vhost?, name?, &exchanges::read(row, true)?).await.map(drop)
            }
            ("queues", _) => {
                let vhost = vhost?;
                let name = name?;
                let queue = typed_queue(row)?;
                let is_new = admin.creating_for(owner)?.declare_queue(vhost, name, &queue).await?.created;
                if is_new { admin.set_sqs_attributes(vhost, name, &queue).await } else { Ok(()) }
            }
            ("bindings", _) => {
                let kind = if row.required("destination_type")? == "queue" {
                    DestinationKind::Queue
                } else {
                    DestinationKind::Exchange
                };
                let binding = bindings::read(row, kind, row.required("destination")?)?;
                self.bind(vhost?, row.required("source")?, &binding, owner).await
            }
            (_, component) => {
                self.skip(format!("{component} parameter {:?}", name.unwrap_or_default()));
                Ok(())
            }
        }
    }

    async fn policy(&mut self, vhost: &str, kind: PolicyKind, name: &str, row: Body<'_>) -> Result<()> {
        let (policy, lacking) = usable_policy(row)?;
        for (key, reason) in &lacking {
            self.skip(format!("the key {key:?} of policy {name:?} in vhost {vhost:?}: {reason}"));
        }
        if policy.definition.is_empty() && !lacking.is_empty() {
            self.skip(format!("policy {name:?} in vhost {vhost:?}: no key remains, so a lower policy may apply"));
            return Ok(());
        }
        self.admin.set_policy(vhost, kind, name, policy).await.map(drop)
    }

    /// Skips a binding whose end is missing because the import skipped that end, or because a plugin would provide it.
    async fn bind(&mut self, vhost: &str, source: &str, binding: &NewBinding, owner: Option<&str>) -> Result<()> {
        // Old exports list the default exchange's bindings, which always exist.
        if source.is_empty() {
            return Ok(());
        }
        let bound = self.admin.routing_for(owner)?.bind(vhost, source, binding).await;
        let is_absent =
            |name: &str| name.starts_with("amq.") || self.absent.contains(&(vhost.to_owned(), name.to_owned()));
        match bound {
            Err(error)
                if error.kind == ErrorKind::NotFound && (is_absent(source) || is_absent(&binding.destination)) =>
            {
                self.skip(format!("the binding from {source:?} to {:?} in vhost {vhost:?}", binding.destination));
                Ok(())
            }
            bound => bound.map(drop),
        }
    }

    async fn limits(&mut self, limited: Limited<'_>, values: Body<'_>) -> Result<()> {
        let Some(given) = values.0.as_object() else { return Ok(()) };
        let (Limited::User(owner) | Limited::Namespace(owner)) = limited;
        for name in given.keys() {
            match limits::measure(limited, name) {
                Some(measure) => {
                    self.admin.change_limits(limited, &[(measure, limits::read(values, name)?)].into()).await?
                }
                None => self.skip(format!("limit {name} of {owner:?}")),
            }
        }
        Ok(())
    }

    fn skip(&mut self, part: String) {
        tracing::warn!(part, "the import skips a part of the definitions");
        self.skipped.push(part);
    }
}
