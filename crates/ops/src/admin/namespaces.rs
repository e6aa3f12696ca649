// SPDX-License-Identifier: Apache-2.0
//! Namespaces: separate sets of topics, queues, exchanges and groups.
//!
//! Owns: the operations on namespaces, and the order in which a deletion empties a namespace.
//! Must not know: how the registry assigns a namespace to a shard.

use super::cluster::ShardWord;
use super::error::optional;
use super::kinds::Kind;
use super::limits::{Limited, Limits};
use super::listing::{Key, Row, Selector};
use super::permissions::NewPermission;
use super::{Admin, AdminError, Observed, Page, Query, Result, Right, Saved, Scope, registry};
use contract::users::GUEST;
use kernel::api::queue::QueueError;
use kernel::auth::access::is_administrator;
use kernel::auth::entries::{self, AuthEntryKey};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::{Command, Reply, catalog::pools};
use model::format::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const DESCRIPTION: &str = "description";
const TRACING: &str = "tracing";
const TAGS: &str = "tags";
const DEFAULT_QUEUE_TYPE: &str = "default_queue_type";
pub const QUEUE_TYPES: [&str; 3] = ["classic", "quorum", "stream"];

/// A namespace. AMQP clients call a namespace a virtual host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Namespace {
    /// The name.
    pub name: String,
    /// Free text for operators.
    pub description: String,
    /// Free labels for operators.
    pub tags: Vec<String>,
    /// The type of a durable queue whose declaration names no type.
    pub default_queue_type: Option<String>,
    /// AMQP connections copy each publish and delivery to `amq.rabbitmq.trace`.
    pub tracing: bool,
    /// The shard that owns the namespace's queues, exchanges and groups.
    pub shard: u32,
    /// The pool of that shard, whose shards get the namespace's topics. Null for the shards without a pool.
    #[serde(default)]
    pub pool: Option<String>,
    /// The namespace's limits.
    pub limits: Limits,
}

/// Creates or changes a namespace. An absent field keeps its value.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceChange {
    /// Free text for operators.
    pub description: Option<String>,
    /// Free labels for operators, without commas.
    pub tags: Option<Vec<String>>,
    /// The type of a durable queue whose declaration names no type.
    pub default_queue_type: Option<String>,
    /// AMQP connections copy each publish and delivery to `amq.rabbitmq.trace`.
    pub tracing: Option<bool>,
    /// The shard of a new namespace's queues, exchanges and groups. By default the shard with the fewest namespaces.
    pub shard: Option<u32>,
    /// The pool whose shards get a new namespace and its topics. An existing namespace cannot move.
    pub pool: Option<String>,
}

impl Row for Namespace {
    const PLURAL: &'static str = "namespaces";
    const KEY: &'static [&'static str] = &["name"];
}

fn row(scope: Scope) -> Namespace {
    let setting = |key: &str| scope.namespace.settings.get(key).map(ToString::to_string);
    Namespace {
        name: scope.name.to_string(),
        description: setting(DESCRIPTION).unwrap_or_default(),
        tags: setting(TAGS).unwrap_or_default().split_terminator(',').map(str::to_owned).collect(),
        default_queue_type: setting(DEFAULT_QUEUE_TYPE),
        tracing: setting(TRACING).is_some_and(|value| value == "true"),
        shard: scope.shard().0,
        pool: scope.host.layout().pool(scope.shard()).map(ToString::to_string),
        limits: Limited::Namespace(&scope.name).limits(&scope.host.catalog().access),
    }
}

impl Admin {
    pub fn namespaces(&self, query: &Query) -> Result<Page<Namespace>> {
        self.require(Right::Manage)?;
        let mut selector = Selector::new(query)?;
        // A list refuses nothing, so a namespace that the list leaves out must not reach the log.
        for scope in self.observing(Observed::All).enter_each(None)? {
            selector.offer(Key::named(&scope.name.clone()), scope);
        }
        Ok(selector.finish().map(row))
    }

    pub fn namespace(&self, name: &str) -> Result<Namespace> {
        self.observe(name).map(row)
    }

    /// Returns the id of the node that serves each visible namespace, or `None` while no node does.
    pub fn namespace_nodes(&self) -> Result<BTreeMap<String, Option<u32>>> {
        let shards = self.host.cluster().shards;
        let node = |id: u32| shards.get(id as usize).filter(|shard| shard.state == ShardWord::Serving)?.node;
        Ok(self.namespaces(&Query::all())?.rows.into_iter().map(|row| (row.name, node(row.shard))).collect())
    }

    /// Creates or changes a namespace. The creator gets every permission in a new namespace.
    pub async fn save_namespace(&self, name: &str, change: &NamespaceChange) -> Result<Saved> {
        let user = self.require(Right::Administer)?;
        let saved = self.store_namespace(name, change).await?;
        // The operator has no account. On a developer's machine, `guest` stands in.
        let user = if self.is_operator() { GUEST } else { user };
        if saved.created && self.account(user).is_ok_and(|account| is_administrator(&account)) {
            let everything = NewPermission { configure: ".*".into(), write: ".*".into(), read: ".*".into() };
            self.set_permission(name, user, &everything).await?;
        }
        Ok(saved)
    }

    /// Like [`Admin::save_namespace`], but grants nothing.
    pub(super) async fn store_namespace(&self, name: &str, change: &NamespaceChange) -> Result<Saved> {
        if let Some(unknown) = change.default_queue_type.as_deref().filter(|name| !QUEUE_TYPES.contains(name)) {
            return Err(AdminError::invalid(format!("the queue type {unknown:?} is not classic, quorum or stream")));
        }
        let tags = change.tags.as_ref().map(|tags| tags.join(","));
        let tracing = change.tracing.map(|tracing| tracing.to_string());
        let shard = change.shard.map(|shard| shard.to_string());
        if shard.is_some() || change.pool.is_some() {
            self.require_format(Format::V4, "choosing the shard or the pool of a namespace")?;
        }
        let given = [
            (pools::SHARD, &shard),
            (pools::POOL, &change.pool),
            (DESCRIPTION, &change.description),
            (TAGS, &tags),
            (TRACING, &tracing),
            (DEFAULT_QUEUE_TYPE, &change.default_queue_type),
        ];
        let edit = |namespace: &mut Option<entries::Namespace>| {
            let created = namespace.is_none();
            let given = given.iter().filter_map(|(key, value)| Some(((*key).into(), value.as_deref()?.into())));
            namespace.get_or_insert_default().settings.extend(given);
            Ok(Saved { created })
        };
        registry::update(self, AuthEntryKey::Namespace(name.into()), edit).await
    }

    /// Deletes a namespace with all its contents and closes its connections.
    ///
    /// The namespace's row goes last, so repeating the call completes an interrupted deletion.
    pub async fn delete_namespace(&self, name: &str) -> Result<()> {
        self.require(Right::Administer)?;
        if name == DEFAULT_NAMESPACE {
            return Err(AdminError::invalid("the default namespace \"/\" cannot be deleted"));
        }
        let scope = Scope::system(&self.host, name)?;
        self.check_changeable(&scope)?;
        if scope.catalog().site_role(scope.ctx.namespace).refusal().is_some() {
            return Err(AdminError::conflict(
                "the vhost is a mirror here: delete its link, run `polylog link promote --force`, and then delete it",
            ));
        }
        // The mirror would follow each deletion of a queue or a user.
        if let Some(link) = super::links::links_of(&scope).await?.iter().find(|link| link.role.is_some()) {
            return Err(AdminError::conflict(format!("the vhost has a mirror: delete the link {:?} first", link.name)));
        }
        let close = super::connections::CloseNamespace(name.to_owned());
        self.ask_all(&close).await?;
        // Clients reconnect at once and declare their queues again. No command reaches a queue after the row is gone.
        registry::remove_grants(self, scope.ctx.namespace).await?;
        self.ask_all(&close).await?;
        for kind in Kind::ALL.iter().rev() {
            self.delete_kind(&scope, *kind).await?;
        }
        let edit = |namespace: &mut Option<entries::Namespace>| Ok(namespace.take());
        registry::update(self, AuthEntryKey::Namespace(name.into()), edit).await.map(drop)
    }

    /// Deletes a namespace's objects of one kind.
    async fn delete_kind(&self, scope: &Scope, kind: Kind) -> Result<()> {
        use Kind::*;
        match kind {
            Queue => delete_queues(scope).await,
            Exchange => delete_exchanges(scope).await,
            Topic => delete_topics(scope).await,
            TransactionalId => super::transactions::purge(scope).await,
            Job => super::dead_letters::purge(scope).await,
            DynamicConfig => self.host.log_dialect().delete_configs(scope).await,
            Quota => self.forget_limits(Limited::Namespace(&scope.name)).await,
            // Each head and service forgets the namespace with one command, which covers the kinds of the next arm.
            Namespace => delete_all(scope, self.host.purges()).await,
            Subject | SchemaConfig | Trigger | Webhook | SqlObject | Table | Link | Session | RetainedMessage
            | Schedule | InboundWebhook | BrokerSetting | SubscriptionGroup | NameServerValue => Ok(()),
            // These end with their topics and exchanges.
            Binding | Recording | CommandTopic | GroupOffset => Ok(()),
            // The grants have gone first, and the policies are a part of the namespace's row.
            Rule | KeyPermission | Permission | Policy => Ok(()),
            // Nobody can reach these any longer, and their stores let them expire.
            KeptTopic | DeduplicationId => Ok(()),
            // These belong to the broker.
            Setting | User | AccessKey | AlertRule | AlertChannel | AlertSilence => Ok(()),
        }
    }

    /// A monitoring user sees a namespace's own row without a permission in that namespace.
    fn observe(&self, name: &str) -> Result<Scope> {
        if self.has(Right::Monitor) { Scope::system(&self.host, name) } else { self.enter(name) }
    }
}

async fn delete_queues(scope: &Scope) -> Result<()> {
    let mut queues = scope.queues();
    while let Some(page) = queues.next().await? {
        let names = page.into_iter().map(|stats| stats.queue.name.clone());
        let commands = names.map(|name| Command::DeleteQueue { name, if_unused: false, if_empty: false }).collect();
        delete_all(scope, commands).await?;
    }
    Ok(())
}

async fn delete_exchanges(scope: &Scope) -> Result<()> {
    let mut exchanges = scope.exchanges();
    while let Some(page) = exchanges.next().await? {
        let commands = page
            .iter()
            .map(|exchange| Command::DeleteExchange { name: exchange.name.clone(), if_unused: false })
            .collect();
        delete_all(scope, commands).await?;
    }
    Ok(())
}

async fn delete_topics(scope: &Scope) -> Result<()> {
    let commands = scope.catalog().topics(&scope.ctx).map(|topic| Command::DeleteTopic { topic: topic.id }).collect();
    delete_all(scope, commands).await
}

async fn delete_all(scope: &Scope, commands: Vec<Command>) -> Result<()> {
    for reply in scope.ask_all(commands).await? {
        optional(match reply {
            // An exclusive queue ends with its connection, which is already closing.
            Reply::Done(Ok(_) | Err(QueueError::Locked)) | Reply::Deleted(Ok(())) | Reply::Coordinated(Ok(_)) => Ok(()),
            Reply::Done(Err(error)) => Err(error.into()),
            Reply::Deleted(Err(error)) => Err(error.into()),
            Reply::Coordinated(Err(error)) => Err(error.into()),
            _ => Err(AdminError::wrong_reply()),
        })?;
    }
    Ok(())
}
