// SPDX-License-Identifier: Apache-2.0
//! Policies: settings that apply to every queue, stream and exchange whose name matches a pattern.
//!
//! Owns: storing a policy, and bringing existing objects in line before the change returns.
//! Must not know: the meaning of a policy's settings, which belongs to the dialect.
//!
//! ```text
//! store the policy and the PENDING mark -> alter every object that differs -> clear the mark
//! ```
//! A start that finds the mark finishes the work.

use super::dialect::QueueDialect;
use super::host::{Host, Lock};
use super::listing::{Key, Row, Selector};
use super::topics::alter_command;
use super::{Admin, AdminError, Fields, Page, Query, Result, Right, Saved, Scope, registry};
use crate::text::units;
use kernel::api::error::AlterError;
use kernel::api::queue::Alter;
use kernel::auth::entries::Settings;
use kernel::{Command, Reply};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A namespace refuses more policies, both kinds counted together.
const POLICIES_MAX: usize = 1_000;
pub(super) const PENDING: &str = "policies-pending";
/// A client may declare an object under the old policies during a round, so rounds repeat until one changes nothing.
const ROUNDS_MAX: usize = 10;

/// At most one policy of each kind applies to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PolicyKind {
    /// Sets any argument.
    Regular,
    /// Sets upper limits, and needs an administrator.
    Operator,
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Policy {
    /// The namespace.
    pub namespace: String,
    /// The name, unique for each kind.
    pub name: String,
    /// The kind.
    pub kind: PolicyKind,
    /// A regular expression over the names of objects.
    pub pattern: String,
    /// The types of objects that the policy covers.
    pub apply_to: String,
    /// The matching policy with the highest priority applies.
    pub priority: i64,
    /// The settings.
    pub definition: Fields,
}

/// The policies that apply to one object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedPolicies {
    /// The name of the regular policy.
    pub regular: Option<String>,
    /// The name of the operator policy.
    pub operator: Option<String>,
    /// The combined settings of both policies.
    pub definition: Fields,
}

/// Creates or replaces a policy.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPolicy {
    /// A regular expression over the names of objects.
    pub pattern: String,
    /// `all` (the default), `exchanges`, `queues`, `classic_queues`, `quorum_queues` or `streams`.
    pub apply_to: Option<String>,
    /// The matching policy with the highest priority applies. The default is 0.
    pub priority: Option<i64>,
    /// The settings, such as `max-length`.
    pub definition: Fields,
}

impl NewPolicy {
    /// Reads the texts with a unit, such as `7d`.
    #[must_use]
    pub fn with_units(self) -> NewPolicy {
        NewPolicy { definition: units::resolved(self.definition), ..self }
    }

    fn named(self, namespace: &str, kind: PolicyKind, name: &str) -> Policy {
        Policy {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            kind,
            pattern: self.pattern,
            apply_to: self.apply_to.unwrap_or_else(|| "all".to_owned()),
            priority: self.priority.unwrap_or(0),
            definition: self.definition,
        }
    }
}

impl Row for Policy {
    const PLURAL: &'static str = "policies";
    const KEY: &'static [&'static str] = &["namespace", "name"];
}

impl Admin {
    pub fn policies(&self, namespace: Option<&str>, kind: PolicyKind, query: &Query) -> Result<Page<Policy>> {
        let mut selector = Selector::new(query)?;
        for scope in self.enter_each(namespace)? {
            for policy in scope.dialect().stored_policies(&scope, kind) {
                selector.offer(Key::within(&scope.name, &policy.name.clone()), policy);
            }
        }
        Ok(selector.finish())
    }

    pub fn policy(&self, namespace: &str, kind: PolicyKind, name: &str) -> Result<Policy> {
        let policies = self.policies(Some(namespace), kind, &Query::all())?.rows;
        policies.into_iter().find(|policy| policy.name == name).ok_or_else(|| AdminError::not_found("policy", name))
    }

    pub async fn set_policy(&self, namespace: &str, kind: PolicyKind, name: &str, new: NewPolicy) -> Result<Saved> {
        let dialect = self.enter_as_policymaker(namespace, kind)?.dialect();
        if new.definition.contains_key("overload-wait-ms") {
            self.require_format(model::format::Format::V4, "a wait under overload")?;
        }
        if new.definition.keys().any(|key| key.starts_with("delayed-retry-")) {
            self.require_format(model::format::Format::V5, "a delayed retry")?;
        }
        if new.definition.contains_key("deduplication-window-ms") {
            self.require_format(model::format::Format::V5, "deduplication")?;
        }
        let value = dialect.encode_policy(&new.named(namespace, kind, name))?;
        let key = dialect.policy_key(kind, name);
        let prefixes = [PolicyKind::Regular, PolicyKind::Operator].map(|kind| dialect.policy_key(kind, ""));
        self.change_policies(namespace, |settings| insert_bounded(settings, &prefixes, &key, &value)).await
    }

    pub async fn delete_policy(&self, namespace: &str, kind: PolicyKind, name: &str) -> Result<()> {
        let key = self.enter_as_policymaker(namespace, kind)?.dialect().policy_key(kind, name);
        let edit =
            |settings: &mut Settings| settings.remove(&*key).ok_or_else(|| AdminError::not_found("policy", name));
        self.change_policies(namespace, edit).await.map(drop)
    }

    /// The dialect as it would be after a policy is set, or without `new` deleted.
    pub(super) fn dialect_with_policy(
        &self,
        namespace: &str,
        kind: PolicyKind,
        name: &str,
        new: Option<NewPolicy>,
    ) -> Result<Arc<dyn QueueDialect>> {
        let scope = self.enter_as_policymaker(namespace, kind)?;
        let key = scope.dialect().policy_key(kind, name);
        let mut row = (*scope.namespace).clone();
        match new {
            Some(new) => row
                .settings
                .insert(key.into(), scope.dialect().encode_policy(&new.named(namespace, kind, name))?.into()),
            None => row.settings.remove(&*key),
        };
        Ok(self.host.queue_dialect(&Arc::new(row)))
    }

    fn enter_as_policymaker(&self, namespace: &str, kind: PolicyKind) -> Result<Scope> {
        self.require(match kind {
            PolicyKind::Regular => Right::SetPolicies,
            PolicyKind::Operator => Right::Operate,
        })?;
        let scope = self.enter(namespace)?;
        if self.is_policymaker_in(&scope) {
            return Ok(scope);
        }
        scope.ctx.refused("a policy", "tag", "access denied: the user is no developer in the vhost");
        Err(AdminError::forbidden(format!("user {:?} needs the role developer@{namespace}", self.user)))
    }

    pub(super) async fn change_policies<T>(
        &self,
        namespace: &str,
        edit: impl Fn(&mut Settings) -> Result<T>,
    ) -> Result<T> {
        let _guard = self.host.lock(Lock::Policies).await;
        let edit = move |settings: &mut Settings| {
            settings.insert(PENDING.into(), "".into());
            edit(settings)
        };
        let outcome = registry::update_namespace(&*self.host, &self.trusted(namespace), namespace, edit).await?;
        enforce(&self.host, namespace).await.map_err(|cause| {
            AdminError::unavailable(format!("the change is stored, but some objects do not follow it yet: {cause}"))
        })?;
        Ok(outcome)
    }
}

/// Finishes the policy changes that the previous process left pending. Returns the namespaces in which the work failed.
pub async fn resume(host: &Arc<dyn Host>) -> Vec<(Arc<str>, AdminError)> {
    let _guard = host.lock(Lock::Policies).await;
    let mut failures = Vec::new();
    for (name, namespace) in host.catalog().access.namespaces() {
        if namespace.settings.contains_key(PENDING)
            && let Err(error) = enforce(host, name).await
        {
            failures.push((name.clone(), error));
        }
    }
    failures
}

fn insert_bounded(settings: &mut Settings, prefixes: &[String], key: &str, value: &str) -> Result<Saved> {
    let created = settings.insert(key.into(), value.into()).is_none();
    let policies = settings.keys().filter(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)));
    // No shares: a policy has no owner, and every policymaker can delete it.
    match policies.count() > POLICIES_MAX {
        true => Err(AdminError::invalid(format!("a namespace has at most {POLICIES_MAX} policies"))),
        false => Ok(Saved { created }),
    }
}

async fn enforce(host: &Arc<dyn Host>, namespace: &str) -> Result<()> {
    let scope = Scope::system(host, namespace)?;
    for _ in 0..ROUNDS_MAX {
        if renew(&scope).await? == 0 {
            break;
        }
    }
    registry::update_namespace(&**host, &scope.ctx.principal, namespace, |settings| Ok(settings.remove(PENDING)))
        .await
        .map(drop)
}

/// Visits every object once and returns the number of changed objects.
async fn renew(scope: &Scope) -> Result<u64> {
    let dialect = scope.dialect();
    let mut changed = 0;
    let mut queues = scope.queues();
    while let Some(page) = queues.next().await? {
        let commands = page.iter().filter_map(|stats| {
            let queue = &stats.queue;
            let settings = Arc::new(dialect.renewed_queue(&stats.queue)?);
            Some(Command::AlterQueue(Alter { name: queue.name.clone(), seen: queue.settings.clone(), settings }))
        });
        changed += alter(scope, commands.collect()).await?;
    }
    let mut exchanges = scope.exchanges();
    while let Some(page) = exchanges.next().await? {
        let commands = page.iter().filter_map(|exchange| {
            let settings = Arc::new(dialect.renewed_exchange(exchange)?);
            Some(Command::AlterExchange(Alter {
                name: exchange.name.clone(),
                seen: exchange.settings.clone(),
                settings,
            }))
        });
        changed += alter(scope, commands.collect()).await?;
    }
    let catalog = scope.catalog();
    let streams = catalog.topics(&scope.ctx);
    let commands = streams.filter_map(|stream| Some(alter_command(stream, dialect.renewed_stream(stream)?, None)));
    Ok(changed + alter(scope, commands.collect()).await?)
}

async fn alter(scope: &Scope, commands: Vec<Command>) -> Result<u64> {
    let count = |reply| match reply {
        Reply::Done(done) => Ok(done?),
        // A concurrent change counts, so that another round visits the stream.
        Reply::Altered(Ok(_) | Err(AlterError::Changed)) => Ok(1),
        Reply::Altered(Err(AlterError::NotFound)) => Ok(0),
        Reply::Altered(Err(error)) => Err(error.into()),
        _ => Err(AdminError::wrong_reply()),
    };
    scope.ask_all(commands).await?.into_iter().map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_namespace_refuses_a_new_policy_and_accepts_a_changed_one() {
        let mut settings = Settings::from([(PENDING.into(), "".into())]);
        let mut set = |name: usize| insert_bounded(&mut settings, &["p/".to_owned()], &format!("p/{name}"), "");
        for name in 0..POLICIES_MAX {
            assert_eq!(set(name), Ok(Saved { created: true }));
        }
        assert_eq!(set(0), Ok(Saved { created: false }));
        assert!(set(POLICIES_MAX).is_err());
    }
}
