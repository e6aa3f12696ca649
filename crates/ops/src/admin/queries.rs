// SPDX-License-Identifier: Apache-2.0
//! SQL statements over HTTP: start one, fetch its result page by page, cancel.
//!
//! Owns: the shapes, the user as whom a statement runs, and the way to the node that holds a query.
//! Must not know: SQL, or how the node reaches its worker.
//!
//! Invariants:
//! - A query's id names its node, so any node of a cluster serves the next page.
//! - Pages have numbers, so a client that has lost a page gets an error instead of a shorter result.

pub use super::query_page::SqlPage;

use super::claims::{Basis, Grantee};
use super::peer_requests::PeerRequest;
use super::{Admin, AdminError, Result, Right};
use kernel::auth::Action;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sql_api::query::{Insert, Request};
use sql_api::worker::STATEMENT_BYTES_MAX;

/// A request waits at most this long, and by default: proxies and clients often give up after 30 s.
const WAIT_MS_MAX: u64 = 20_000;
/// A node answers only a few requests of other nodes at a time.
const FORWARDED_WAIT_MS_MAX: u64 = 200;
/// The audit log keeps this much of a statement.
const AUDITED_CHARS_MAX: usize = 1024;

/// One SQL statement.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSqlQuery {
    /// At most 65,536 bytes.
    pub statement: String,
    /// Only the operator's token may name a user. Its default is the namespace's only administrator, or `guest`.
    pub user: Option<String>,
    /// The longest wait for the end or for a full page. The default is the most: 20,000.
    pub wait_ms: Option<u64>,
}

/// Asks for the next page of a query.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SqlFetch {
    /// The `next_page` of the previous answer. The node sends each page once.
    pub page: u64,
    /// The longest wait for the end or for a full page. The default is the most: 20,000.
    pub wait_ms: Option<u64>,
}

impl Admin {
    /// Starts a statement, and returns its first page.
    ///
    /// # Errors
    /// `Unavailable` without a worker, and at the limit on open queries. A wrong statement is a page with a `failure`.
    pub async fn start_query(&self, namespace: &str, new: NewSqlQuery) -> Result<SqlPage> {
        self.require_own_login()?;
        if new.statement.len() > STATEMENT_BYTES_MAX {
            return Err(AdminError::invalid(format!("a statement has at most {STATEMENT_BYTES_MAX} bytes")));
        }
        let user = self.sql_user(namespace, new.user.as_deref())?;
        let grantee = Grantee { user: user.clone(), entitlements: self.entitlements_as(&user), basis: Basis::Password };
        let grant = self.grant(grantee, namespace, self.address)?;
        let shown = audited(&new.statement);
        let id = format!("{}-{:032x}", self.node_id(), u128::from_le_bytes(self.host.random_bytes()));
        let queries = self.host.queries();
        queries.start(&id, &self.user, self.address, Request { grant, statement: new.statement }).await?;
        let actor = if self.is_operator() { format!(" as {user}") } else { String::new() };
        self.trusted(namespace).requester().viewed(format_args!("SQL{actor}: {shown}"));
        queries.fetch(&id, &self.user, 0, wait_ms(new.wait_ms)).await
    }

    /// # Errors
    /// `NotFound` for a query that has ended or is another user's. `Conflict` for any page but the next one.
    pub async fn fetch_query(&self, id: &str, fetch: SqlFetch) -> Result<SqlPage> {
        let other_node = self.other_node_of(id)?;
        let page = fetch.page;
        let wait_ms = wait_ms(fetch.wait_ms);
        match other_node {
            None => FetchPage { id: id.to_owned(), page, wait_ms }.answer(self).await,
            Some(node) => {
                let wait_ms = wait_ms.min(FORWARDED_WAIT_MS_MAX);
                self.ask_one(node, &FetchPage { id: id.to_owned(), page, wait_ms }).await
            }
        }
    }

    /// # Errors
    /// `NotFound` for a query that has ended or is another user's.
    pub async fn cancel_query(&self, id: &str) -> Result<()> {
        let request = CancelQuery(id.to_owned());
        match self.other_node_of(id)? {
            None => request.answer(self).await,
            Some(node) => self.ask_one(node, &request).await,
        }
    }

    /// Writes an `INSERT` to the audit log. The kernel checks the right again for each batch of records.
    ///
    /// # Errors
    /// `Forbidden` without the right to write the topic.
    pub fn announce_insert(&self, namespace: &str, Insert { topic }: Insert) -> Result<()> {
        let scope = self.enter_as_client(namespace)?;
        self.check_changeable(&scope)?;
        super::topics::find(&scope, &topic)?;
        if !scope.ctx.may_topic(&topic, Action::Write) {
            return Err(AdminError::forbidden(format!("INSERT needs the right to write the topic {topic:?}")));
        }
        self.trusted(namespace).requester().changed(format_args!("topic {topic}"), "INSERT started");
        Ok(())
    }

    /// A session or a job must not multiply itself.
    pub(super) fn require_own_login(&self) -> Result<()> {
        self.require(Right::Connect)?;
        match self.granted_namespace() {
            Some(_) => Err(AdminError::forbidden("a token of SQL does not open this operation")),
            None => Ok(()),
        }
    }

    fn other_node_of(&self, id: &str) -> Result<Option<u32>> {
        self.require_own_login()?;
        let node = id.split_once('-').and_then(|(node, _)| node.parse::<u32>().ok());
        let node = node.ok_or_else(|| AdminError::not_found("query", id))?;
        Ok((node != self.node_id()).then_some(node))
    }
}

/// The start of a statement. The values of an `INSERT` become message bodies, which no log may hold.
fn audited(statement: &str) -> String {
    let mut shown: String = statement.trim().chars().take(AUDITED_CHARS_MAX).collect();
    let lower = shown.to_ascii_lowercase();
    let after = |from: usize, word: &str| Some(from + lower[from..].find(word)? + word.len());
    if let Some(end) = ["insert", "into", "values"].into_iter().try_fold(0, after) {
        shown.replace_range(end.., " …");
    }
    shown
}

fn wait_ms(wanted: Option<u64>) -> u64 {
    wanted.unwrap_or(WAIT_MS_MAX).min(WAIT_MS_MAX)
}

#[derive(Serialize, Deserialize)]
pub(super) struct FetchPage {
    id: String,
    page: u64,
    wait_ms: u64,
}

impl PeerRequest for FetchPage {
    const NAME: &'static str = "sql_fetch";
    type Answer = SqlPage;

    async fn answer(&self, admin: &Admin) -> Result<SqlPage> {
        let owner = admin.require(Right::Connect)?;
        admin.host.queries().fetch(&self.id, owner, self.page, self.wait_ms).await
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct CancelQuery(String);

impl PeerRequest for CancelQuery {
    const NAME: &'static str = "sql_cancel";
    type Answer = ();

    async fn answer(&self, admin: &Admin) -> Result<()> {
        admin.host.queries().cancel(&self.0, admin.require(Right::Connect)?)
    }
}
