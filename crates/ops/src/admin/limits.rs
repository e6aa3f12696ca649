// SPDX-License-Identifier: Apache-2.0
//! Quotas of users, client ids, namespaces and addresses.
//!
//! Owns: the operator's names for subjects.
//! Must not know: how the node enforces a quota.

use super::listing::{Key, Row, Selector};
use super::quota_use::{self, ReadUses};
use super::{Admin, AdminError, Page, Query, Result, Right, Scope};
use kernel::api::query::{QueueQuery, QueueReport, Usage};
use kernel::auth::Access;
use kernel::auth::entries::{AuthEntry, AuthEntryKey};
use kernel::auth::quotas::{Amount, Measure, Party, Subject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;
use std::collections::BTreeMap;

pub use super::node_state::{LimitReason, Reading};
pub use quota_use::{NodeShare, QuotaUse};

/// Stands for every name that has no quota of its own.
pub const DEFAULT_NAME: &str = "<default>";

/// Amounts by the name of their measure. An absent measure has no limit.
pub type Limits = BTreeMap<String, Number>;
/// New amounts by the name of their measure. Null removes a limit.
pub type NewLimits = BTreeMap<String, Option<Number>>;

/// The limits of one subject. The name `<default>` stands for every name without a limit of its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quota {
    /// The user.
    pub user: Option<String>,
    /// The name that clients give themselves.
    pub client_id: Option<String>,
    /// The namespace.
    pub namespace: Option<String>,
    /// The IP address.
    pub address: Option<String>,
    /// The amounts by measure, such as `in_bytes_per_s` or `connections_max`. `burst` is a factor for all rates.
    pub limits: Limits,
    /// A namespace's present use of its `queues_max`, `declared_bytes_max` and `stored_bytes_max`, by measure.
    pub usage: BTreeMap<String, u64>,
    /// The rates, connections and channels in use on all nodes, the largest use first. A default shows 20 holders.
    #[serde(default)]
    pub uses: Vec<QuotaUse>,
}

impl Row for Quota {
    const PLURAL: &'static str = "quotas";
    const KEY: &'static [&'static str] = &["user", "client_id", "namespace", "address"];
    const ASKS_NODES: bool = true;
}

/// Changes the limits of a user, a client id, both of these, a namespace or an address.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaChange {
    /// The user, who need not exist yet, or `<default>`.
    pub user: Option<String>,
    /// The name that clients give themselves, or `<default>`.
    pub client_id: Option<String>,
    /// The namespace, or `<default>`.
    pub namespace: Option<String>,
    /// The IP address, or `<default>`.
    pub address: Option<String>,
    /// The amounts by measure. Null removes a limit, and an absent measure stays unchanged.
    pub limits: NewLimits,
}

/// A user or a namespace that must exist.
#[derive(Clone, Copy, Debug)]
pub enum Limited<'a> {
    User(&'a str),
    Namespace(&'a str),
}

impl Limited<'_> {
    fn subject(self) -> Subject {
        match self {
            Limited::User(name) => Subject::named(Party::User, name),
            Limited::Namespace(name) => Subject::named(Party::Namespace, name),
        }
    }

    pub(super) fn limits(self, access: &Access) -> Limits {
        limits_of(access, &self.subject())
    }
}

/// The change that removes every limit.
pub fn no_limits() -> NewLimits {
    Measure::ALL.map(|measure| (measure.name().to_owned(), None)).into()
}

impl Admin {
    /// Lists all quotas. The name filters test the subject's first name.
    pub async fn quotas(&self, query: &Query) -> Result<Page<Quota>> {
        self.require(Right::Operate)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        for (subject, _) in catalog.access.quotas.all() {
            let name = subject.parts().first().and_then(|(_, name)| name.as_deref()).unwrap_or(DEFAULT_NAME);
            selector.offer(Key { detail: &format!("{:?}", subject.parts()), ..Key::named(name) }, subject);
        }
        let answers = self.ask_all(&ReadUses).await?;
        let mut uses = quota_use::join(answers.given);
        let mut page = selector.finish().map(|subject| {
            let uses = uses.remove(&quota_use::key(subject)).unwrap_or_default();
            Quota { uses, ..row(&catalog.access, subject) }
        });
        page.missing_nodes = answers.missing_nodes;
        for quota in &mut page.rows {
            let Some(name) = quota.namespace.as_deref() else { continue };
            // The limits must stay visible while a namespace is missing, or its shard is out of reach.
            let Ok(scope) = Scope::system(&self.host, name) else { continue };
            let Ok(QueueReport { usage: Some(usage), .. }) = scope.describe_queues(QueueQuery::Usage).await else {
                continue;
            };
            let Usage { queue_count, declared_bytes, stored_bytes } = *usage;
            for (measure, used) in [
                (Measure::Queues, Some(queue_count)),
                (Measure::DeclaredBytes, Some(declared_bytes)),
                (Measure::StoredBytes, stored_bytes),
            ] {
                if let Some(used) = used.filter(|_| quota.limits.contains_key(measure.name())) {
                    quota.usage.insert(measure.name().to_owned(), used);
                }
            }
        }
        Ok(page)
    }

    /// Applies all limits of the change, or none.
    pub async fn change_quota(&self, change: &QuotaChange) -> Result<()> {
        self.require(Right::Operate)?;
        let QuotaChange { user, client_id, namespace, address, limits } = change;
        let mut parts = Vec::new();
        for (party, name) in [
            (Party::User, user),
            (Party::ClientId, client_id),
            (Party::Namespace, namespace),
            (Party::Address, address),
        ] {
            parts.extend(name.as_deref().map(|name| (party, (name != DEFAULT_NAME).then(|| name.into()))));
        }
        let subject = Subject::new(parts).map_err(|error| AdminError::invalid(error.to_string()))?;
        self.store_limits(&subject, limits).await
    }

    /// Changes the named limits of a user or a namespace, and keeps the other limits.
    pub async fn change_limits(&self, limited: Limited<'_>, limits: &NewLimits) -> Result<()> {
        self.require(Right::Operate)?;
        match limited {
            Limited::User(name) => drop(self.account_or_external(name)?),
            Limited::Namespace(name) => drop(self.namespace(name)?),
        }
        self.store_limits(&limited.subject(), limits).await
    }

    /// Replaces all limits of a user or a namespace.
    pub async fn set_limits(&self, limited: Limited<'_>, limits: &NewLimits) -> Result<()> {
        let mut all = no_limits();
        all.extend(limits.clone());
        self.change_limits(limited, &all).await
    }

    /// Removes the limits of a deleted user or namespace.
    pub(super) async fn forget_limits(&self, limited: Limited<'_>) -> Result<()> {
        if limited.limits(&self.host.catalog().access).is_empty() {
            return Ok(());
        }
        self.store_limits(&limited.subject(), &no_limits()).await
    }

    async fn store_limits(&self, subject: &Subject, limits: &NewLimits) -> Result<()> {
        let mut changes = Vec::new();
        for (name, value) in limits {
            let Some(measure) = Measure::ALL.into_iter().find(|measure| measure.name() == name) else {
                let known = Measure::ALL.map(Measure::name).join(", ");
                return Err(AdminError::invalid(format!("{name:?} is not one of {known}")));
            };
            let amount = value.as_ref().and_then(Number::as_f64).map(Amount::of);
            if let Some(amount) = amount {
                subject.check(measure, amount).map_err(|error| AdminError::invalid(format!("{name}: {error}")))?;
            }
            changes.push((AuthEntryKey::Quota(subject.clone(), measure), amount.map(AuthEntry::Quota)));
        }
        self.host.change_registry(self.trusted(""), Vec::new(), changes).await.map(drop)
    }
}

fn limits_of(access: &Access, subject: &Subject) -> Limits {
    let entry = |(measure, amount): (Measure, Amount)| {
        let value = amount.get();
        let whole = amount.get() as u64;
        let number = if whole as f64 == value { whole.into() } else { Number::from_f64(value)? };
        Some((measure.name().to_owned(), number))
    };
    access.quotas.of(subject).filter_map(entry).collect()
}

fn row(access: &Access, subject: &Subject) -> Quota {
    let name = |wanted| {
        let (_, name) = subject.parts().iter().find(|(party, _)| *party == wanted)?;
        Some(name.as_deref().unwrap_or(DEFAULT_NAME).to_owned())
    };
    Quota {
        user: name(Party::User),
        client_id: name(Party::ClientId),
        namespace: name(Party::Namespace),
        address: name(Party::Address),
        limits: limits_of(access, subject),
        usage: BTreeMap::new(),
        uses: Vec::new(),
    }
}
