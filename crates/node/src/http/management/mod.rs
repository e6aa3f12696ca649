// SPDX-License-Identifier: Apache-2.0
//! RabbitMQ's management API, below `/api/`, as its tools, dashboards and clients' tests use it. What is not here is answered with 404.
//!
//! Owns: who may ask, which page is meant. Must not know: how a queue is made (`errand.rs` does what a client would), what is counted.
//!
//! ```text
//! request -> Asked (who, which vhosts) -> serve: one row a page -> queues, exchanges, connections, users, vhosts, definitions -> JSON
//! ```
//! Whoever has a tag may look; what they see of a vhost is what they may see there as a client. Users and vhosts are administrators' to change,
//! policies policymakers' as well.
//!
//! Source: RabbitMQ 4's HTTP API reference, and its answers as `rabbitmqadmin` and clients' test suites read them.

mod connections;
mod definitions;
mod errand;
mod exchanges;
mod limits;
mod listing;
mod messages;
mod overview;
mod permissions;
mod policies;
mod queues;
mod rates;
mod refusal;
mod streams;
mod users;
mod vhosts;

pub use policies::resume as resume_policies;
pub use rates::Rates;

use super::{PATIENCE, Pages};
use crate::access::logins;
use crate::http::query;
use crate::node::Node;
use crate::shards::asker::Asker;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use errand::Errand;
use head_amqp::json as tables;
use kernel::auth::Principal;
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::facts::Account;
use kernel::queue::QueueError;
use kernel::survey::{Survey, Surveyed};
use kernel::{Catalog, Command, Reply};
use model::base64;
use model::{NamespaceId, ShardId};
use refusal::Refusal;
use serde_json::{Map, Value};
use std::sync::Arc;

/// Largest body: definitions are.
const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Who asks, for what.
struct Asked<'a> {
    pages: &'a Pages,
    node: &'a Arc<Node>,
    catalog: Arc<Catalog>,
    user: Arc<str>,
    account: Arc<Account>,
    query: String,
    body: Map<String, Value>,
    /// Why, where somebody is told so.
    reason: Option<String>,
}

/// A vhost that the asker may come into.
#[derive(Clone, Debug)]
struct Vhost {
    name: Arc<str>,
    namespace: NamespaceId,
    /// The asker, there.
    principal: Principal,
    cell: ShardId,
}

type Answer = Result<Response, Refusal>;

/// Answers a request below `/api/`.
pub async fn answer(pages: &Pages, request: Request<Body>) -> Response {
    match answered(pages, request).await {
        Ok(response) => response,
        Err(refusal) => refusal.into_response(),
    }
}

async fn answered(pages: &Pages, request: Request<Body>) -> Answer {
    let node = pages.node.get().ok_or_else(|| Refusal::failed(pages.health.phase().to_string()))?;
    let (parts, body) = request.into_parts();
    let (user, account) = who(node, parts.headers.get(header::AUTHORIZATION)).await?;
    let body = to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| Refusal::wrong("the body is too large"))?;
    let body = match body.is_empty() {
        true => Map::new(),
        false => {
            serde_json::from_slice(&body).map_err(|error| Refusal::wrong(format!("not a JSON object: {error}")))?
        }
    };
    // As for every answer for which shards are asked.
    let turn = pages.turn(node).await;
    let _turn = turn.map_err(|_| Refusal::failed("too many answers are being made; come back later"))?;
    let asked = Asked {
        pages,
        node,
        catalog: node.catalog.load_full(),
        user,
        account,
        query: parts.uri.query().unwrap_or_default().to_owned(),
        body,
        reason: parts.headers.get("x-reason").and_then(|reason| reason.to_str().ok()).map(str::to_owned),
    };
    let path = parts.uri.path().trim_start_matches("/api/").trim_end_matches('/');
    let names: Option<Vec<String>> = path.split('/').map(query::decoded_name).collect();
    let names = names.ok_or_else(|| Refusal::wrong("a name is not percent-encoded UTF-8"))?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    asked.serve(parts.method.as_str(), &names).await
}

/// Whoever gives the right password and has a tag.
async fn who(node: &Arc<Node>, header: Option<&header::HeaderValue>) -> Result<(Arc<str>, Arc<Account>), Refusal> {
    let given = header.and_then(|header| header.to_str().ok()?.strip_prefix("Basic "));
    let given = given.and_then(|given| String::from_utf8(base64::read(given.trim())?).ok());
    let stranger = || Refusal::stranger("Login failed");
    let (user, password) = given.as_deref().and_then(|given| given.split_once(':')).ok_or_else(stranger)?;
    if !logins::check(node, user, password.as_bytes()).await {
        return Err(stranger());
    }
    let account = node.catalog.load().access.user(user).cloned().ok_or_else(stranger)?;
    match account.tags.is_empty() {
        true => Err(Refusal::stranger("Not management user")),
        false => Ok((user.into(), account)),
    }
}

impl Asked<'_> {
    #[rustfmt::skip]
    async fn serve(&self, verb: &str, path: &[&str]) -> Answer {
        match (verb, path) {
            ("GET", ["overview"]) => self.overview().await,
            ("GET", ["whoami"]) => Ok(json(&users::whoami(&self.user, &self.account))),
            ("GET", ["nodes"]) => Ok(json(&vec![self.node_row()])),
            ("GET", ["nodes", name]) if *name == self.node_name() => Ok(json(&self.node_row())),
            ("GET", ["cluster-name"]) => Ok(json(&serde_json::json!({ "name": self.node_name() }))),
            ("GET", ["extensions" | "parameters" | "global-parameters" | "feature-flags" | "deprecated-features", ..]) => Ok(json(&Vec::<Value>::new())),
            ("GET", ["healthchecks", "node", ..]) | ("GET", ["health", "checks", ..]) => Ok(json(&serde_json::json!({ "status": "ok" }))),
            ("GET", ["aliveness-test", vhost]) => self.test_aliveness(&self.vhost(vhost)?).await,

            ("GET", ["connections"]) => self.list(self.connections(None).await?),
            ("GET", ["connections", name]) => self.connection(name).await,
            ("GET", ["connections", name, "channels"]) => self.list(self.channels_of(name).await?),
            ("DELETE", ["connections", name]) => self.close_connection(name).await,
            ("GET", ["vhosts", vhost, "connections"]) => self.list(self.connections(Some(self.vhost(vhost)?)).await?),
            ("GET", ["channels"]) => self.list(self.channels(None).await?),
            ("GET", ["vhosts", vhost, "channels"]) => self.list(self.channels(Some(self.vhost(vhost)?)).await?),
            ("GET", ["consumers"]) => self.list(self.consumers(self.vhosts()).await?),
            ("GET", ["consumers", vhost]) => self.list(self.consumers(vec![self.vhost(vhost)?]).await?),

            ("GET", ["queues"]) => self.list(self.queues(self.vhosts()).await?),
            ("GET", ["queues", vhost]) => self.list(self.queues(vec![self.vhost(vhost)?]).await?),
            ("GET", ["queues", vhost, queue]) => self.queue(&self.vhost(vhost)?, queue).await,
            ("PUT", ["queues", vhost, queue]) => self.declare_queue(&self.vhost(vhost)?, queue, &self.body).await,
            ("DELETE", ["queues", vhost, queue]) => self.delete_queue(&self.vhost(vhost)?, queue).await,
            ("DELETE", ["queues", vhost, queue, "contents"]) => self.purge(&self.vhost(vhost)?, queue).await,
            ("POST", ["queues", vhost, queue, "get"]) => self.get(&self.vhost(vhost)?, queue).await,
            ("GET", ["queues", vhost, queue, "bindings"]) => self.bindings_to_queue(&self.vhost(vhost)?, queue).await,

            ("GET", ["exchanges"]) => self.list(self.exchanges(self.vhosts()).await?),
            ("GET", ["exchanges", vhost]) => self.list(self.exchanges(vec![self.vhost(vhost)?]).await?),
            ("GET", ["exchanges", vhost, exchange]) => self.exchange(&self.vhost(vhost)?, exchange).await,
            ("PUT", ["exchanges", vhost, exchange]) => self.declare_exchange(&self.vhost(vhost)?, exchange, &self.body).await,
            ("DELETE", ["exchanges", vhost, exchange]) => self.delete_exchange(&self.vhost(vhost)?, exchange).await,
            ("POST", ["exchanges", vhost, exchange, "publish"]) => self.publish(&self.vhost(vhost)?, exchange).await,
            ("GET", ["exchanges", vhost, exchange, "bindings", end @ ("source" | "destination")]) => self.bindings_at(&self.vhost(vhost)?, exchange, end).await,

            ("GET", ["bindings"]) => self.list(self.bindings(self.vhosts()).await?),
            ("GET", ["bindings", vhost]) => self.list(self.bindings(vec![self.vhost(vhost)?]).await?),
            ("GET", ["bindings", vhost, "e", source, to @ ("q" | "e"), destination]) => self.bindings_between(&self.vhost(vhost)?, (source, to, destination)).await,
            ("POST", ["bindings", vhost, "e", source, to @ ("q" | "e"), destination]) => self.bind(&self.vhost(vhost)?, (source, to, destination), &self.body).await,
            ("GET", ["bindings", vhost, "e", source, to @ ("q" | "e"), destination, key]) => self.binding(&self.vhost(vhost)?, (source, to, destination), key).await,
            ("DELETE", ["bindings", vhost, "e", source, to @ ("q" | "e"), destination, key]) => self.unbind(&self.vhost(vhost)?, (source, to, destination), key).await,

            ("GET", ["vhosts"]) => self.list(self.vhost_rows()),
            ("GET", ["vhosts", vhost]) => self.vhost_page(vhost),
            ("PUT", ["vhosts", vhost]) => self.put_vhost(vhost, &self.body).await,
            ("DELETE", ["vhosts", vhost]) => self.delete_vhost(vhost).await,
            ("GET", ["users"]) => self.list(self.user_rows(|_| true)?),
            ("GET", ["users", "without-permissions"]) => self.list(self.user_rows(|user| !self.has_permissions(user))?),
            ("POST", ["users", "bulk-delete"]) => self.delete_users().await,
            ("GET", ["users", user]) => self.user_page(user),
            ("PUT", ["users", user]) => self.put_user(user, &self.body).await,
            ("DELETE", ["users", user]) => self.delete_user(user).await,
            ("GET", ["permissions"]) => self.list(self.permission_rows(|_, _| true)?),
            ("GET", ["vhosts", vhost, "permissions"]) => self.list(self.permission_rows(|there, _| there == *vhost)?),
            ("GET", ["users", user, "permissions"]) => self.list(self.permission_rows(|_, whose| whose == *user)?),
            ("GET", ["permissions", vhost, user]) => self.permission_page(vhost, user),
            ("PUT", ["permissions", vhost, user]) => self.put_permission(vhost, user, &self.body).await,
            ("DELETE", ["permissions", vhost, user]) => self.delete_permission(vhost, user).await,
            ("GET", ["topic-permissions"]) => self.list(self.topic_permission_rows(|_, _| true)?),
            ("GET", ["vhosts", vhost, "topic-permissions"]) => self.list(self.topic_permission_rows(|there, _| there == *vhost)?),
            ("GET", ["users", user, "topic-permissions"]) => self.list(self.topic_permission_rows(|_, whose| whose == *user)?),
            ("GET", ["topic-permissions", vhost, user]) => self.list(self.topic_permission_rows(|there, whose| there == *vhost && whose == *user)?),
            ("PUT", ["topic-permissions", vhost, user]) => self.put_topic_permission(vhost, user, &self.body).await,
            ("DELETE", ["topic-permissions", vhost, user]) => self.delete_topic_permissions(vhost, user).await,

            ("GET", [of @ ("policies" | "operator-policies")]) => self.list(self.policy_rows(of, &self.vhosts())),
            ("GET", [of @ ("policies" | "operator-policies"), vhost]) => self.list(self.policy_rows(of, &[self.vhost(vhost)?])),
            ("GET", [of @ ("policies" | "operator-policies"), vhost, name]) => self.policy_page(of, self.vhost(vhost)?, name),
            ("PUT", [of @ ("policies" | "operator-policies"), vhost, name]) => self.put_policy(of, &self.vhost(vhost)?, name, &self.body).await,
            ("DELETE", [of @ ("policies" | "operator-policies"), vhost, name]) => self.delete_policy(of, &self.vhost(vhost)?, name).await,

            ("GET", ["vhost-limits"]) => self.list(self.vhost_limit_rows(None)),
            ("GET", ["vhost-limits", vhost]) => self.list(self.vhost_limit_rows(Some(vhost))),
            ("GET", ["user-limits"]) => self.list(self.user_limit_rows(None)),
            ("GET", ["user-limits", user]) => self.list(self.user_limit_rows(Some(user))),
            ("PUT", [of @ ("vhost-limits" | "user-limits"), name, limit]) => self.change_limit(of, name, limit, true).await,
            ("DELETE", [of @ ("vhost-limits" | "user-limits"), name, limit]) => self.change_limit(of, name, limit, false).await,

            ("GET", ["definitions"]) => self.export(None).await,
            ("GET", ["definitions", vhost]) => self.export(Some(self.vhost(vhost)?)).await,
            ("POST", ["definitions"]) => self.import(None).await,
            ("POST", ["definitions", vhost]) => self.import(Some(self.vhost(vhost)?)).await,
            _ => Err(Refusal::missing()),
        }
    }

    /// The vhost of that name.
    ///
    /// # Errors
    /// There is none, or the asker may not come in.
    fn vhost(&self, name: &str) -> Result<Vhost, Refusal> {
        let namespace = self.catalog.access.namespace(name).ok_or_else(Refusal::missing)?.id;
        let principal = self.catalog.access.principal(namespace, &self.user);
        let principal = principal.ok_or_else(|| Refusal::stranger("User not authorised to access virtual host"))?;
        Ok(Vhost { name: name.into(), namespace, principal, cell: self.catalog.cell(namespace) })
    }

    /// All that the asker may come into.
    fn vhosts(&self) -> Vec<Vhost> {
        self.catalog.access.namespaces().filter_map(|(name, _)| self.vhost(name).ok()).collect()
    }

    /// The same asker, with nothing asked.
    fn again(&self) -> Asked<'_> {
        Asked {
            catalog: self.node.catalog.load_full(),
            user: self.user.clone(),
            account: self.account.clone(),
            query: String::new(),
            body: Map::new(),
            reason: None,
            ..*self
        }
    }

    fn check_administrator(&self) -> Result<(), Refusal> {
        match self.account.tags.iter().any(|tag| **tag == *ADMINISTRATOR) {
            true => Ok(()),
            false => Err(Refusal::stranger("Not administrator user")),
        }
    }

    /// Asks shards as the asker, there.
    fn asker(&self, vhost: &Vhost) -> Asker {
        Asker::join_in(self.node, vhost.principal.clone(), vhost.namespace, PATIENCE)
    }

    async fn errand(&self, vhost: &Vhost) -> Result<Errand, Refusal> {
        Errand::begin(self.node, &vhost.principal, (&vhost.name, vhost.namespace)).await
    }

    fn list(&self, rows: Vec<Value>) -> Answer {
        listing::list(rows, &self.query).map(|answer| json(&answer)).map_err(Refusal::wrong)
    }

    fn one(&self, row: Value) -> Answer {
        listing::one(row, &self.query).map(|answer| json(&answer)).map_err(Refusal::wrong)
    }

    fn node_name(&self) -> String {
        format!("polylog@{}", self.pages.about.cluster_id)
    }
}

/// Looks at what a vhost has.
///
/// # Errors
/// It is not there, or was not told in time.
async fn survey(asker: &mut Asker, cell: ShardId, survey: Survey) -> Result<Surveyed, Refusal> {
    match asker.ask(cell, Command::Survey(survey)).await? {
        Reply::Surveyed(Ok(surveyed)) => Ok(surveyed),
        Reply::Surveyed(Err(QueueError::NoQueue | QueueError::NoTopic)) => Err(Refusal::missing()),
        other => Err(Refusal::failed(format!("the vhost cannot be looked at: {other:?}"))),
    }
}

fn json(value: &impl serde::Serialize) -> Response {
    super::answer::json(value)
}

/// It is there now. `made`: it was not before.
fn put(made: bool) -> Response {
    if made { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response()
}

/// It is gone.
fn gone() -> Response {
    StatusCode::NO_CONTENT.into_response()
}
