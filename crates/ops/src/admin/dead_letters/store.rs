// SPDX-License-Identifier: Apache-2.0
//! Keeps jobs and marks in the home shard of their namespace (`kernel::tables::jobs`), as JSON.
//!
//! Owns: the way to the coordinator, and read-modify-write of a job. Must not know: who may see or change a job.

use super::marks::Marks;
use crate::admin::{AdminError, Result, Scope};
use bytes::Bytes;
use kernel::auth::Principal;
use kernel::tables::jobs::{Answer, JOBS, RUNNING_MAX, Request, Row};
use kernel::{Command, Reply};
use model::{NamespaceId, TopicId};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Only the runner and a cancellation write a job, so a conflict rarely repeats.
const ATTEMPTS_MAX: usize = 8;

/// The state of a job.
pub(super) trait State: Serialize + DeserializeOwned {
    /// The object that the job works on, or the empty text after the job's end.
    fn subject(&self) -> String;

    fn set_id(&mut self, id: u64);
}

/// Stores a new job, for which `account` pays. Returns the job's id.
pub(super) async fn create(scope: &Scope, account: Principal, state: &impl State) -> Result<u64> {
    let row = Row { id: 0, version: 0, subject: state.subject().into(), state: encode(state) };
    match ask(&scope.acting_as(account), &Request::Put { row, marks: None }).await? {
        Answer::Stored { id } => Ok(id),
        Answer::Taken { id } => Err(AdminError::conflict(format!("job {id} already works on {}", state.subject()))),
        Answer::TooMany => Err(AdminError::conflict(format!("a namespace runs at most {RUNNING_MAX} jobs at once"))),
        other => Err(unexpected(&other)),
    }
}

/// One job, or else all jobs with the oldest first.
pub(super) async fn load<S: State>(scope: &Scope, id: Option<u64>) -> Result<Vec<S>> {
    rows(scope, id).await?.iter().map(state_of).collect()
}

/// Stores the job and `marks` if `edit` returns true. Returns the stored job, or else `None`.
pub(super) async fn update<S: State>(
    scope: &Scope,
    id: u64,
    marks: Option<(TopicId, &Marks)>,
    edit: impl Fn(&mut S) -> bool,
) -> Result<Option<S>> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(row) = rows(scope, Some(id)).await?.pop() else { return Ok(None) };
        let mut state: S = state_of(&row)?;
        if !edit(&mut state) {
            return Ok(None);
        }
        let row = Row { subject: state.subject().into(), state: encode(&state), ..row };
        let marks = marks.map(|(topic, marks)| (topic, encode(marks)));
        match ask_as_broker(scope, &Request::Put { row, marks }).await? {
            Answer::Stored { .. } => return Ok(Some(state)),
            Answer::Changed => {}
            other => return Err(unexpected(&other)),
        }
    }
    Err(AdminError::unavailable("other requests keep changing the job"))
}

pub(super) async fn marks(scope: &Scope, topic: TopicId) -> Result<Marks> {
    match ask_as_broker(scope, &Request::Marks(topic)).await? {
        Answer::Marks(stored) if stored.is_empty() => Ok(Marks::default()),
        Answer::Marks(stored) => decode(&stored),
        other => Err(unexpected(&other)),
    }
}

/// The running jobs of all namespaces that share the scope's home shard.
pub(super) async fn running(scope: &Scope) -> Result<Vec<(NamespaceId, u64)>> {
    match ask_as_broker(scope, &Request::Running).await? {
        Answer::Running(jobs) => Ok(jobs),
        other => Err(unexpected(&other)),
    }
}

/// Forgets the jobs of a namespace that is being deleted.
pub(in crate::admin) async fn purge(scope: &Scope) -> Result<()> {
    ask_as_broker(scope, &Request::Purge).await.map(drop)
}

async fn rows(scope: &Scope, id: Option<u64>) -> Result<Vec<Row>> {
    match ask_as_broker(scope, &Request::Rows(id)).await? {
        Answer::Rows(rows) => Ok(rows),
        other => Err(unexpected(&other)),
    }
}

async fn ask_as_broker(scope: &Scope, request: &Request) -> Result<Answer> {
    // Unchecked: the operations show and change only the caller's own jobs, and the marks of readable topics.
    ask(&scope.acting_as(Principal::System), request).await
}

async fn ask(scope: &Scope, request: &Request) -> Result<Answer> {
    let input = borsh::to_vec(request).expect("a vector takes every write").into();
    let Reply::Coordinated(answer) = scope.ask(Command::Coordinator { which: JOBS, input }).await? else {
        return Err(AdminError::wrong_reply());
    };
    borsh::from_slice(&answer?).map_err(|_| AdminError::wrong_reply())
}

fn unexpected(answer: &Answer) -> AdminError {
    match answer {
        Answer::Invalid => AdminError::invalid("the job's state is too large to store"),
        _ => AdminError::wrong_reply(),
    }
}

fn state_of<S: State>(row: &Row) -> Result<S> {
    let mut state: S = decode(&row.state)?;
    state.set_id(row.id);
    Ok(state)
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the keys are text").into()
}

fn decode<T: DeserializeOwned>(stored: &[u8]) -> Result<T> {
    serde_json::from_slice(stored).map_err(|error| AdminError::conflict(format!("a stored job is unreadable: {error}")))
}
