// SPDX-License-Identifier: Apache-2.0
//! The way to the coordinator of sources and jobs, in one namespace or in every home shard.
//!
//! Owns: the translation of the coordinator's refusals. Must not know: who may see or change an object.

use crate::admin::host::Host;
use crate::admin::{AdminError, Result, Scope};
use kernel::auth::Principal;
use kernel::{Command, Reply};
use model::ShardId;
use service_sql::SQL_JOBS;
use service_sql::message::{Answer, Name, Refusal, Request, Shown, Verb};
use sql_api::job::Object;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The home shards of all namespaces. One request to a home shard covers all namespaces of that home shard.
pub struct HomeShards {
    /// One namespace of each home shard.
    pub(super) doors: BTreeMap<ShardId, Scope>,
    names: BTreeMap<u64, Arc<str>>,
}

/// A job without its statement, and the name of its namespace.
pub type NamespacedJob = (Arc<str>, Object);

impl HomeShards {
    /// Checks no right.
    pub fn of(host: &Arc<dyn Host>) -> HomeShards {
        let catalog = host.catalog();
        let mut doors = BTreeMap::new();
        let mut names = BTreeMap::new();
        for (name, namespace) in catalog.access.namespaces() {
            names.insert(namespace.id.0, name.clone());
            let shard = catalog.home_shard(namespace.id);
            if !doors.contains_key(&shard)
                && let Ok(scope) = Scope::system(host, name)
            {
                doors.insert(shard, scope);
            }
        }
        HomeShards { doors, names }
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.doors.keys().copied()
    }

    pub(super) fn name(&self, namespace: u64) -> Option<&Arc<str>> {
        self.names.get(&namespace)
    }

    /// The jobs of all namespaces of one home shard.
    ///
    /// # Errors
    /// `Unavailable` if the home shard does not answer.
    pub async fn jobs(&self, shard: ShardId) -> Result<Vec<NamespacedJob>> {
        let Some(door) = self.doors.get(&shard) else { return Ok(Vec::new()) };
        let jobs = objects(door, &Request::Jobs).await?.into_iter();
        Ok(jobs.filter_map(|shown| Some((self.name(shown.namespace)?.clone(), shown.object))).collect())
    }
}

pub async fn objects(scope: &Scope, request: &Request) -> Result<Vec<Shown>> {
    match ask_as_broker(scope, request).await? {
        Answer::Objects(objects) => Ok(objects),
        other => Err(error_of(other)),
    }
}

/// Creates or replaces an object, for which the scope's user pays.
pub(super) async fn store(scope: &Scope, request: &Request) -> Result<()> {
    // Unchecked: `rights.rs` has asked for the rights on the object's topics.
    let account = scope.acting_as(scope.ctx.principal.clone().unchecked());
    done(ask(&account, request).await?)
}

pub(super) async fn control(scope: &Scope, object: &Object, verb: Verb) -> Result<()> {
    let name = Name::of(object.definition.kind, &object.name);
    done(ask_as_broker(scope, &Request::Control { name, id: object.id, verb }).await?)
}

pub(super) async fn ask_as_broker(scope: &Scope, request: &Request) -> Result<Answer> {
    // Unchecked: the operations filter each answer, and check the ownership before each change.
    ask(&scope.acting_as(Principal::System), request).await
}

async fn ask(scope: &Scope, request: &Request) -> Result<Answer> {
    match scope.ask(Command::Coordinator { which: SQL_JOBS, input: request.encode() }).await? {
        Reply::Coordinated(answer) => Answer::decode(&answer?).ok_or_else(AdminError::wrong_reply),
        _ => Err(AdminError::wrong_reply()),
    }
}

fn done(answer: Answer) -> Result<()> {
    if answer == Answer::Done { Ok(()) } else { Err(error_of(answer)) }
}

pub(super) fn error_of(answer: Answer) -> AdminError {
    let Answer::Refused(refusal) = answer else { return AdminError::wrong_reply() };
    match refusal {
        Refusal::Exists => AdminError::conflict("an object of this name already exists"),
        Refusal::Changed => AdminError::conflict("another request has dropped, replaced or replayed the object"),
        Refusal::SharesState(topic) => {
            AdminError::conflict(format!("the topic {topic:?} would hold one job's state and another job's rows"))
        }
        Refusal::Full(bound) => AdminError::conflict(bound),
        Refusal::Replaced => AdminError::conflict("another running worker has this name"),
        Refusal::Starting => AdminError::unavailable("the shard is starting; try again"),
        Refusal::Malformed => AdminError::wrong_reply(),
    }
}
