// SPDX-License-Identifier: Apache-2.0
//! Routes: the kernel's routed topics, which pass each message on to the bound queues.
//!
//! The default route has the empty name and delivers to the queue that the key names. The kernel stores nothing for the
//! default route, so this file adds its row.
//!
//! Owns: the operations on routes. Must not know: the meaning of a route's type or arguments.

use super::dialect::QueueChange;
use super::error::optional;
use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Fields, Page, Query, Result, Saved, Scope};
use crate::api::shape::{objects, requests};
use kernel::Command;
use kernel::auth::Principal;
use kernel::queue::{Lifetime, RoutedTopic, RoutedTopicSettings};
use kernel::routing::Kind;
use kernel::survey::Survey;
use model::TopicId;
use std::sync::Arc;

objects! {
    /// A route. AMQP clients call a route an exchange.
    Route {
        /// The namespace.
        namespace: String,
        /// The name; empty for the default route.
        name: String,
        /// The way in which the route matches bindings, such as `direct`, `fanout`, `topic` or `headers`.
        r#type: String,
        /// The route survives a restart.
        durable: bool,
        /// The broker deletes the route with its last binding.
        auto_delete: bool,
        /// The route accepts messages from other routes only.
        internal: bool,
        /// The arguments of the declaration.
        arguments: Fields,
        /// The name of the policy that applies.
        policy: Option<String>,
        /// Messages that clients published to the route since the node started.
        received: u64,
        /// Copies of those messages that reached a queue.
        routed: u64,
    }
}

requests! {
    /// Declares a route. An existing route must match the declaration.
    NewRoute {
        /// `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or `x-delayed-message`.
        r#type: String,
        /// The route survives a restart. The default is true.
        durable: Option<bool>,
        /// The broker deletes the route with its last binding. The default is false.
        auto_delete: Option<bool>,
        /// The route accepts messages from other routes only. The default is false.
        internal: Option<bool>,
        /// The arguments that an AMQP client would send, such as `alternate-exchange`.
        arguments: Option<Fields>,
    }
}

impl Row for Route {
    const PLURAL: &'static str = "routes";
}

impl Admin {
    pub async fn routes(&self, namespace: Option<&str>, query: &Query) -> Result<Page<Route>> {
        let scopes = self.enter_each(namespace)?;
        let mut selector = Selector::new(query)?;
        for scope in &scopes {
            declare_built_ins(scope).await?;
            selector.offer(Key::within(&scope.name, ""), (scope, default_route()));
            let mut pieces = scope.routes();
            while let Some(piece) = pieces.next().await? {
                for route in piece {
                    selector.offer(Key::within(&scope.name, &route.name), (scope, route.clone()));
                }
            }
        }
        let mut page = selector.finish().map(|(scope, route)| row(scope, &route));
        for scope in &scopes {
            add_traffic(scope, page.rows.iter_mut().filter(|route| route.namespace == *scope.name).collect()).await?;
        }
        Ok(page)
    }

    pub async fn route(&self, namespace: &str, name: &str) -> Result<Route> {
        let scope = self.enter_routing(namespace).await?;
        let route = match name {
            "" => Some(default_route()),
            _ => optional(scope.survey(Survey::Topic { name: name.into() }).await)?
                .and_then(|mut found| found.topics.pop()),
        };
        let mut route = route.map(|route| row(&scope, &route)).ok_or_else(|| AdminError::not_found("route", name))?;
        add_traffic(&scope, vec![&mut route]).await?;
        Ok(route)
    }

    pub async fn declare_route(&self, namespace: &str, name: &str, route: &NewRoute) -> Result<Saved> {
        let created = optional(self.route(namespace, name).await)?.is_none();
        self.apply(namespace, QueueChange::DeclareRoute { name, route }).await?;
        Ok(Saved { created })
    }

    pub async fn delete_route(&self, namespace: &str, name: &str, if_unused: bool) -> Result<()> {
        self.route(namespace, name).await?;
        self.apply(namespace, QueueChange::DeleteRoute { name, if_unused }).await
    }

    /// Enters a namespace and declares its built-in routes, as the first client of the namespace would.
    pub(super) async fn enter_routing(&self, namespace: &str) -> Result<Scope> {
        let scope = self.enter(namespace)?;
        declare_built_ins(&scope).await?;
        Ok(scope)
    }
}

/// Declares missing built-in routes. A survey runs first, because only a declaration waits while the broker is busy.
pub(super) async fn declare_built_ins(scope: &Scope) -> Result<()> {
    let (system, commands) = (scope.acting_as(Principal::System), scope.dialect().built_in_routes());
    if let Some(Command::DeclareRoutedTopic(last)) = commands.last()
        && optional(system.survey(Survey::Topic { name: last.name.clone() }).await)?.is_none()
    {
        // A full disk refuses these declarations. The operator must still be able to list and to delete.
        system.ask_all(commands).await?;
    }
    Ok(())
}

async fn add_traffic(scope: &Scope, routes: Vec<&mut Route>) -> Result<()> {
    let names = routes.iter().map(|route| route.name.as_str().into()).collect();
    let flows = scope.survey(Survey::TopicFlows { names }).await?.flows;
    for (route, flow) in routes.into_iter().zip(flows) {
        (route.received, route.routed) = (flow.received, flow.routed);
    }
    Ok(())
}

fn default_route() -> Arc<RoutedTopic> {
    Arc::new(RoutedTopic {
        owner: None,
        id: TopicId::NONE,
        name: "".into(),
        settings: Arc::new(RoutedTopicSettings::plain(Kind::Direct)),
    })
}

fn row(scope: &Scope, route: &RoutedTopic) -> Route {
    let declaration = scope.dialect().describe_route(route);
    Route {
        namespace: scope.name.to_string(),
        name: route.name.to_string(),
        r#type: declaration.type_name,
        durable: route.settings.life == Lifetime::Durable,
        auto_delete: route.settings.auto_delete,
        internal: route.settings.internal,
        arguments: declaration.arguments,
        policy: declaration.policies.regular.filter(|_| !route.name.is_empty()),
        received: 0,
        routed: 0,
    }
}
