// SPDX-License-Identifier: Apache-2.0
//! Bindings: the links from an exchange to a queue or to another exchange.
//!
//! Every queue has an implicit binding from the default exchange. Lists include these bindings.
//!
//! Owns: the operations on bindings, and a binding's id. Must not know: the meaning of a binding's arguments.

use super::dialect::{Envelope, QueueChange};
use super::error::optional;
use super::exchanges::declare_built_ins;
use super::listing::{Key, Row, Selector};
use super::messages::Payload;
use super::{Admin, AdminError, Fields, Page, Query, Result, Scope, queues};
use bytes::Bytes;
use kernel::api::query::{BindingStats, QueueQuery};
use kernel::api::queue::BindTo;
use kernel::auth::{self, Action, AuthDecision, Resource};
use model::base64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The kind of object that a binding leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DestinationKind {
    /// A queue, or a topic if no queue has the name.
    Queue,
    /// Another exchange.
    #[serde(alias = "route")]
    Exchange,
}

/// A binding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Binding {
    /// The namespace.
    pub namespace: String,
    /// A hash of destination, key and arguments, unique among the bindings of the source.
    pub id: String,
    /// The exchange from which messages come.
    pub source: String,
    /// The name of the destination.
    pub destination: String,
    /// The kind of the destination.
    pub destination_type: DestinationKind,
    /// The key or pattern that messages must match; base64 if the key is not UTF-8.
    pub key: String,
    /// The arguments, such as the headers that messages must match.
    pub arguments: Fields,
    /// The user who has made the binding; null for the operator and for anonymous clients.
    #[serde(default)]
    pub user: Option<String>,
}

/// Creates a binding, unless the same binding exists.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBinding {
    /// The name of the destination.
    pub destination: String,
    /// The kind of the destination. The default is `queue`.
    pub destination_type: Option<DestinationKind>,
    /// The key or pattern that messages must match. The default is empty.
    pub key: Option<String>,
    /// The arguments, such as the headers that messages must match.
    pub arguments: Option<Fields>,
}

/// The parts of a message that decide its way.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoutingTest {
    /// The routing key. The default is empty.
    pub key: Option<String>,
    /// The headers, for an exchange that routes by headers.
    pub headers: Option<Fields>,
}

/// The visible destinations of a message, among its first 2,048 destinations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Destinations {
    /// The queues.
    pub queues: Vec<String>,
    /// The topics and streams.
    pub topics: Vec<String>,
}

impl Row for Binding {
    const PLURAL: &'static str = "bindings";
    const KEY: &'static [&'static str] = &["namespace", "source", "destination", "id"];
}

/// Narrows a search to the bindings with these ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ends<'a> {
    pub source: Option<&'a str>,
    pub destination: Option<(DestinationKind, &'a str)>,
}

impl DestinationKind {
    fn named(self, name: &str) -> BindTo {
        match self {
            DestinationKind::Queue => BindTo::Queue(name.into()),
            DestinationKind::Exchange => BindTo::Topic(name.into()),
        }
    }
}

impl Admin {
    /// Lists bindings by source, destination and key. The query's filter tests the source.
    pub async fn bindings(&self, namespace: Option<&str>, ends: Ends<'_>, query: &Query) -> Result<Page<Binding>> {
        self.bindings_where(namespace, ends, query, |_| true).await
    }

    /// Like [`Admin::bindings`] without the subscriptions of other heads, which have their own lists.
    ///
    /// A caller who names such a head's exchange as the source speaks of keys, and gets all bindings.
    pub async fn declared_bindings(
        &self,
        namespace: Option<&str>,
        ends: Ends<'_>,
        query: &Query,
    ) -> Result<Page<Binding>> {
        let is_declared = |binding: &BindingStats| match &binding.destination {
            BindTo::Queue(name) => self
                .owner_of_queue(name)
                .is_none_or(|head| ends.source.is_some_and(|source| head.owns_exchange(source))),
            BindTo::Topic(_) => true,
        };
        self.bindings_where(namespace, ends, query, is_declared).await
    }

    async fn bindings_where(
        &self,
        namespace: Option<&str>,
        ends: Ends<'_>,
        query: &Query,
        is_wanted: impl Fn(&BindingStats) -> bool,
    ) -> Result<Page<Binding>> {
        let scopes = self.enter_each(namespace)?;
        let mut selector = Selector::new(query)?;
        for scope in &scopes {
            let offer = |binding: BindingStats, user: Option<&str>| {
                if !is_wanted(&binding) {
                    return;
                }
                let key = String::from_utf8_lossy(&binding.key);
                let detail = [destination(&binding).1, &key, &id(&binding)].join("\0");
                selector.offer(
                    Key { detail: &detail, ..Key::within(&scope.name, &binding.source.clone()) },
                    (scope, binding, user.map(str::to_owned)),
                );
            };
            declare_built_ins(scope).await?;
            match each_binding(scope, ends, offer).await {
                // In a search across namespaces, most namespaces lack the named queue or exchange.
                result if namespace.is_none() => optional(result).map(drop)?,
                result => result?,
            }
        }
        Ok(selector.finish().map(|(scope, binding, user)| row(scope, &binding, user)))
    }

    pub async fn bind(&self, namespace: &str, source: &str, new: &NewBinding) -> Result<Binding> {
        let scope = self.enter(namespace)?;
        let binding = BindingStats {
            source: source.into(),
            destination: new.destination_type.unwrap_or(DestinationKind::Queue).named(&new.destination),
            key: new.key.as_deref().unwrap_or_default().as_bytes().into(),
            arguments: new
                .arguments
                .as_ref()
                .map(|fields| scope.dialect().encode_arguments(fields))
                .transpose()?
                .unwrap_or_default(),
        };
        self.apply(namespace, QueueChange::Bind(&binding)).await?;
        Ok(row(&scope, &binding, scope.ctx.user().map(ToString::to_string)))
    }

    /// Routes a message as a publish would, through further and alternate exchanges, but stores nothing.
    pub async fn test_routing(&self, namespace: &str, exchange: &str, test: RoutingTest) -> Result<Destinations> {
        let scope = self.enter_routing(namespace).await?;
        let properties = test.headers.map(|headers| ("headers".to_owned(), headers.into())).into_iter().collect();
        let exchange = exchange.to_owned();
        let key = test.key.unwrap_or_default();
        let route =
            scope.dialect().encode_message(&scope, Envelope { exchange, key, properties, body: Bytes::new() })?;
        let index = scope.describe_queues(QueueQuery::Destinations(Box::new(route))).await?.index;
        let names = |is_log: bool| {
            let of_kind = index.iter().filter(|(_, stat)| (*stat == QueueQuery::LOG) == is_log);
            BTreeSet::from_iter(of_kind.map(|(name, _)| name.to_owned())).into_iter().collect()
        };
        Ok(Destinations { queues: names(false), topics: names(true) })
    }

    /// Removes a binding by its id, because JSON cannot reproduce the exact types of the stored arguments.
    pub async fn unbind(&self, namespace: &str, ends: Ends<'_>, binding_id: &str) -> Result<()> {
        let mut found = None;
        let find = |binding, _: Option<&str>| {
            if id(&binding) == binding_id {
                found = Some(binding);
            }
        };
        each_binding(&self.enter(namespace)?, ends, find).await?;
        let binding = found.ok_or_else(|| AdminError::not_found("binding", binding_id))?;
        self.apply(namespace, QueueChange::Unbind(&binding)).await
    }
}

async fn each_binding(scope: &Scope, ends: Ends<'_>, mut visit: impl FnMut(BindingStats, Option<&str>)) -> Result<()> {
    if let Some((kind, name)) = ends.destination {
        let mut report = scope.describe_queues(QueueQuery::BindingsTo { destination: kind.named(name) }).await?;
        let queue = Resource::Queue { namespace: scope.ctx.namespace, name };
        let verdict = auth::decide(&scope.ctx.principal, scope.ctx.namespace, queue, Action::Describe);
        report
            .bindings
            .extend((kind == DestinationKind::Queue && verdict == AuthDecision::Allow).then(|| implicit(name)));
        let wanted =
            report.authored_bindings().filter(|(it, _)| ends.source.is_none_or(|source| source == &*it.source));
        wanted.for_each(|(binding, user)| visit(binding.clone(), user));
        return Ok(());
    }
    each_from(scope, ends.source.unwrap_or_default(), &mut visit).await?;
    let mut exchanges = scope.exchanges();
    while ends.source.is_none()
        && let Some(page) = exchanges.next().await?
    {
        for exchange in page {
            optional(each_from(scope, &exchange.name, &mut visit).await)?;
        }
    }
    Ok(())
}

async fn each_from(scope: &Scope, source: &str, visit: &mut impl FnMut(BindingStats, Option<&str>)) -> Result<()> {
    if source.is_empty() {
        queues::streams(scope).iter().for_each(|stream| visit(implicit(&stream.name), None));
        return scope.index_queues(None, |name, _| visit(implicit(name), None)).await;
    }
    let mut behind = None;
    loop {
        let page = scope.describe_queues(QueueQuery::Bindings { topic: source.into(), behind }).await?;
        page.authored_bindings().for_each(|(binding, user)| visit(binding.clone(), user));
        behind = page.bindings_behind;
        if behind.is_none() {
            return Ok(());
        }
    }
}

fn implicit(queue: &str) -> BindingStats {
    BindingStats {
        source: "".into(),
        destination: BindTo::Queue(queue.into()),
        key: queue.as_bytes().into(),
        arguments: Bytes::new(),
    }
}

fn destination(binding: &BindingStats) -> (DestinationKind, &str) {
    match &binding.destination {
        BindTo::Queue(name) => (DestinationKind::Queue, name),
        BindTo::Topic(name) => (DestinationKind::Exchange, name),
    }
}

fn id(binding: &BindingStats) -> String {
    let (kind, name) = destination(binding);
    let mut hash = Sha256::new().chain_update([kind as u8]);
    for part in [name.as_bytes(), &binding.key, &binding.arguments] {
        hash.update((part.len() as u32).to_le_bytes());
        hash.update(part);
    }
    base64::write_id(&hash.finalize()[..16])
}

fn row(scope: &Scope, binding: &BindingStats, user: Option<String>) -> Binding {
    let (destination_type, name) = destination(binding);
    Binding {
        namespace: scope.name.to_string(),
        id: id(binding),
        source: binding.source.to_string(),
        destination: name.to_owned(),
        destination_type,
        key: Payload::whole(&binding.key).data,
        arguments: scope.dialect().decode_arguments(&binding.arguments),
        user,
    }
}
