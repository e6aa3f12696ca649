// SPDX-License-Identifier: Apache-2.0
//! Open transactions: their list, and the abort of one.
//!
//! An open transaction holds back every reader of its partitions, so an operator needs its age and a way to end it.
//! Must not know: the protocol of a transaction's producer.

use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Scope};
use kernel::api::error::TransactionalIdError;
use kernel::api::transaction::{Answer, Request, Selection, Target, TransactionDescription, TransactionError};
use kernel::{Command, Reply};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An open transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Transaction {
    /// The namespace's name.
    pub namespace: String,
    /// The name under which the producer runs its transactions.
    pub transactional_id: String,
    /// In decimal digits, because the id exceeds the integers of JavaScript.
    pub producer_id: String,
    /// Rises with each new producer of the transactional id, and for some clients with each transaction.
    pub producer_epoch: i16,
    /// Milliseconds since 1970.
    pub started_at_ms: u64,
    /// Milliseconds since the start.
    pub age_ms: u64,
    /// The broker aborts the transaction at this age.
    pub timeout_ms: u32,
    /// The partitions that have joined the transaction.
    pub partition_count: u32,
    /// The partitions by topic, for the topics that the user may see.
    pub topics: BTreeMap<String, Vec<u32>>,
}

impl Row for Transaction {
    const PLURAL: &'static str = "transactions";
    const KEY: &'static [&'static str] = &["namespace", "transactional_id"];
}

impl Admin {
    /// Lists the open transactions that the caller may describe, in one namespace or in all of the caller's.
    pub async fn transactions(&self, namespace: Option<&str>, query: &Query) -> Result<Page<Transaction>> {
        let scopes = self.enter_each(namespace)?;
        let mut selector = Selector::new(query)?;
        for (at, scope) in scopes.iter().enumerate() {
            for row in list(scope, Request::List(Selection::Open)).await? {
                selector.offer(Key::within(&scope.name, &row.name), (at, row.clone()));
            }
        }
        let mut page = selector.finish();
        for (at, scope) in scopes.iter().enumerate() {
            let own = page.rows.iter_mut().filter(|(of, _)| *of == at).map(|(_, row)| (row.name.clone(), row));
            let mut own: BTreeMap<_, _> = own.collect();
            if own.is_empty() {
                continue;
            }
            for described in list(scope, Request::List(Selection::Named(own.keys().cloned().collect()))).await? {
                // The transaction may have ended between the two requests.
                if let Some(row) = own.get_mut(&described.name).filter(|row| row.since_ms == described.since_ms) {
                    row.partitions = described.partitions;
                }
            }
        }
        let now_ms = self.host.now().wall_ms;
        Ok(page.map(|(at, row)| transaction(&scopes[at], row, now_ms)))
    }

    /// Aborts an open transaction, and fences its producer. Returns once every partition has the abort.
    pub async fn abort_transaction(&self, namespace: &str, id: &str) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        let Err(error) = ask(&scope, Request::Abort(Target::Name(id.into()))).await? else { return Ok(()) };
        Err(match error {
            TransactionError::TransactionalId(TransactionalIdError::Denied) => {
                AdminError::forbidden(format!("the user has no permission to write transactional id {id:?}"))
            }
            TransactionError::TransactionalId(TransactionalIdError::Unknown) => {
                AdminError::not_found("transactional id", id)
            }
            TransactionError::TransactionalId(_) => AdminError::conflict(format!("{id:?} has no open transaction")),
            TransactionError::Unconfirmed => {
                AdminError::unavailable("the transaction is aborted, but a shard with its partitions does not answer")
            }
            error => error.into(),
        })
    }
}

async fn ask(scope: &Scope, request: Request) -> Result<std::result::Result<Answer, TransactionError>> {
    match scope.ask(Command::Transaction(Box::new(request))).await? {
        Reply::Transaction(answer) => Ok(answer),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// Aborts the namespace's transactions, and forgets its transactional ids.
pub(super) async fn purge(scope: &Scope) -> Result<()> {
    while !list(scope, Request::Purge).await?.is_empty() {}
    Ok(())
}

async fn list(scope: &Scope, request: Request) -> Result<Vec<TransactionDescription>> {
    match ask(scope, request).await? {
        Ok(Answer::Listed(rows)) => Ok(rows),
        Ok(Answer::Done(_)) => Err(AdminError::wrong_reply()),
        Err(error) => Err(error.into()),
    }
}

fn transaction(scope: &Scope, row: TransactionDescription, now_ms: u64) -> Transaction {
    let catalog = scope.catalog();
    let mut topics = BTreeMap::<String, Vec<u32>>::new();
    for (topic, index) in row.partitions {
        if let Some(topic) = catalog.by_id(&scope.ctx, topic) {
            topics.entry(topic.name.to_string()).or_default().push(index);
        }
    }
    Transaction {
        namespace: scope.name.to_string(),
        transactional_id: row.name.to_string(),
        producer_id: row.producer.id.to_string(),
        producer_epoch: row.producer.epoch.0,
        started_at_ms: row.since_ms,
        age_ms: now_ms.saturating_sub(row.since_ms),
        timeout_ms: row.timeout_ms,
        partition_count: row.partition_count,
        topics,
    }
}
