// SPDX-License-Identifier: Apache-2.0
//! Exchanges: the kernel's exchanges, which pass each message on to the bound queues.
//!
//! The default exchange has the empty name and delivers to the queue that the key names. The kernel stores nothing
//! for the default exchange, so this file adds its row.
//!
//! Owns: the operations on exchanges. Must not know: the meaning of an exchange's type or arguments.

use super::dialect::QueueChange;
use super::error::optional;
use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Fields, Page, Query, Result, Saved, Scope};
use kernel::Command;
use kernel::api::query::QueueQuery;
use kernel::api::queue::{self, ExchangeSettings, Lifetime};
use kernel::auth::Principal;
use kernel::routing::Kind;
use model::TopicId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An exchange passes each message on to the queues that are bound to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Exchange {
    /// The namespace.
    pub namespace: String,
    /// The name; empty for the default exchange.
    pub name: String,
    /// The way in which the exchange matches bindings, such as `direct`, `fanout`, `topic` or `headers`.
    pub r#type: String,
    /// The exchange survives a restart.
    pub durable: bool,
    /// The broker deletes the exchange with its last binding.
    pub auto_delete: bool,
    /// The exchange accepts messages from other exchanges only.
    pub internal: bool,
    /// The user who has declared the exchange; null for the operator and for anonymous clients.
    #[serde(default)]
    pub user: Option<String>,
    /// The arguments of the declaration.
    pub arguments: Fields,
    /// The name of the policy that applies.
    pub policy: Option<String>,
    /// Messages that clients published to the exchange since the node started.
    pub received: u64,
    /// Copies of those messages that reached a queue.
    pub routed: u64,
}

/// Declares an exchange. An existing exchange must match the declaration.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewExchange {
    /// `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or `x-delayed-message`.
    pub r#type: String,
    /// The exchange survives a restart. The default is true.
    pub durable: Option<bool>,
    /// The broker deletes the exchange with its last binding. The default is false.
    pub auto_delete: Option<bool>,
    /// The exchange accepts messages from other exchanges only. The default is false.
    pub internal: Option<bool>,
    /// The arguments that an AMQP client would send, such as `alternate-exchange`.
    pub arguments: Option<Fields>,
}

impl Row for Exchange {
    const PLURAL: &'static str = "exchanges";
    const KEY: &'static [&'static str] = &["namespace", "name"];
}

impl Admin {
    pub async fn exchanges(&self, namespace: Option<&str>, query: &Query) -> Result<Page<Exchange>> {
        let scopes = self.enter_each(namespace)?;
        let mut selector = Selector::new(query)?;
        for scope in &scopes {
            declare_built_ins(scope).await?;
            selector.offer(Key::within(&scope.name, ""), (scope, default_exchange()));
            let mut pager = scope.exchanges();
            while let Some(next_page) = pager.next().await? {
                for exchange in next_page {
                    selector.offer(Key::within(&scope.name, &exchange.name), (scope, exchange.clone()));
                }
            }
        }
        let mut page = selector.finish().map(|(scope, exchange)| row(scope, &exchange));
        for scope in &scopes {
            add_traffic(scope, page.rows.iter_mut().filter(|exchange| exchange.namespace == *scope.name).collect())
                .await?;
        }
        Ok(page)
    }

    pub async fn exchange(&self, namespace: &str, name: &str) -> Result<Exchange> {
        let scope = self.enter_routing(namespace).await?;
        let exchange = match name {
            "" => Some(default_exchange()),
            _ => optional(scope.describe_queues(QueueQuery::Topic { name: name.into() }).await)?
                .and_then(|mut found| found.topics.pop()),
        };
        let mut exchange =
            exchange.map(|exchange| row(&scope, &exchange)).ok_or_else(|| AdminError::not_found("exchange", name))?;
        add_traffic(&scope, vec![&mut exchange]).await?;
        Ok(exchange)
    }

    pub async fn declare_exchange(&self, namespace: &str, name: &str, exchange: &NewExchange) -> Result<Saved> {
        let created = optional(self.exchange(namespace, name).await)?.is_none();
        self.apply(namespace, QueueChange::DeclareExchange { name, exchange }).await?;
        Ok(Saved { created })
    }

    /// Declares an exchange from definitions. An alternate exchange is a route of its owner, as a binding is.
    pub async fn declare_exchange_for(
        &self,
        owner: Option<&str>,
        namespace: &str,
        name: &str,
        exchange: &NewExchange,
    ) -> Result<Saved> {
        let routes = exchange.arguments.as_ref().is_some_and(|all| all.contains_key("alternate-exchange"));
        let admin = if routes { self.routing_for(owner)? } else { self.creating_for(owner)? };
        admin.declare_exchange(namespace, name, exchange).await
    }

    pub async fn delete_exchange(&self, namespace: &str, name: &str, if_unused: bool) -> Result<()> {
        self.exchange(namespace, name).await?;
        self.apply(namespace, QueueChange::DeleteExchange { name, if_unused }).await
    }

    /// Enters a namespace and declares its built-in exchanges, as the first client of the namespace would.
    pub(super) async fn enter_routing(&self, namespace: &str) -> Result<Scope> {
        let scope = self.enter(namespace)?;
        declare_built_ins(&scope).await?;
        Ok(scope)
    }
}

/// Declares missing built-in exchanges. A query runs first, because only a declaration waits while the broker is busy.
pub(super) async fn declare_built_ins(scope: &Scope) -> Result<()> {
    if scope.catalog().site_role(scope.ctx.namespace).refusal().is_some() {
        // A mirror gets its exchanges from the home.
        return Ok(());
    }
    // Unchecked: every namespace has the built-in exchanges, whoever asks first.
    let system = scope.acting_as(Principal::System);
    let commands = scope.dialect().built_in_exchanges();
    if let Some(Command::DeclareExchange(last)) = commands.last()
        && optional(system.describe_queues(QueueQuery::Topic { name: last.name.clone() }).await)?.is_none()
    {
        // A full disk refuses these declarations. The operator must still be able to list and to delete.
        system.ask_all(commands).await?;
    }
    Ok(())
}

async fn add_traffic(scope: &Scope, exchanges: Vec<&mut Exchange>) -> Result<()> {
    let names = exchanges.iter().map(|exchange| exchange.name.as_str().into()).collect();
    let flows = scope.describe_queues(QueueQuery::TopicFlows { names }).await?.flows;
    for (exchange, flow) in exchanges.into_iter().zip(flows) {
        (exchange.received, exchange.routed) = (flow.received, flow.routed);
    }
    Ok(())
}

fn default_exchange() -> Arc<queue::Exchange> {
    Arc::new(queue::Exchange {
        owner: None,
        id: TopicId::NONE,
        name: "".into(),
        settings: Arc::new(ExchangeSettings::plain(Kind::Direct)),
    })
}

fn row(scope: &Scope, exchange: &queue::Exchange) -> Exchange {
    let declaration = scope.dialect().describe_exchange(exchange);
    Exchange {
        namespace: scope.name.to_string(),
        name: exchange.name.to_string(),
        r#type: declaration.type_name,
        durable: exchange.settings.life == Lifetime::Durable,
        auto_delete: exchange.settings.auto_delete,
        internal: exchange.settings.internal,
        user: exchange.owner.as_deref().map(str::to_owned),
        arguments: declaration.arguments,
        policy: declaration.policies.regular.filter(|_| !exchange.name.is_empty()),
        received: 0,
        routed: 0,
    }
}
