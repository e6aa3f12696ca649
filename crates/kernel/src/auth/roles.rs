// SPDX-License-Identifier: Apache-2.0
//! The ready roles, and the tags and roles that one login has in all.
//!
//! Owns: what a role allows inside a namespace. Must not know: the operations of administration.
//!
//! A role for the whole broker is a setting of the account, and a role in one namespace is a part of the grant there.
//! Deletions, backups and mirrors therefore treat a role like any other right. A rule that denies wins over every role.

use super::access::{ADMINISTRATOR, SUPERUSER};
use super::entitlements::{Entitlement, Entitlements};
use super::entries::UserDefinition;
use super::rule::Action;
use std::fmt;
use std::str::FromStr;

/// The setting of an account that names its role for the whole broker.
pub const ROLE_SETTING: &str = "role";

/// Each role includes the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Sees objects, settings and messages, and changes nothing.
    Viewer,
    /// Creates, changes, writes and consumes topics, queues and groups.
    Developer,
    /// Also runs the cluster: nodes, shards, connections, quotas and alerts.
    Operator,
    Administrator,
}

/// A role with its reach, written as `viewer` or `developer@shop`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleBinding {
    pub role: Role,
    /// `None` stands for the whole broker.
    pub namespace: Option<String>,
}

/// The account of a user who is not disabled, together with the entitlements of one login.
#[derive(Clone, Debug)]
pub struct Authority<'a> {
    pub account: Option<&'a UserDefinition>,
    pub entitlements: Option<Entitlements>,
}

impl Role {
    pub const ALL: [Role; 4] = [Role::Viewer, Role::Developer, Role::Operator, Role::Administrator];

    pub fn name(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Developer => "developer",
            Role::Operator => "operator",
            Role::Administrator => "administrator",
        }
    }

    /// The account's role for the whole broker.
    pub fn of(account: &UserDefinition) -> Option<Role> {
        Role::named(account.settings.get(ROLE_SETTING)?)
    }

    fn named(name: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.name() == name)
    }

    /// True if the role allows the action on every topic, queue, group and transactional id in its reach.
    pub fn allows(self, action: Action) -> bool {
        match action {
            Action::Describe | Action::DescribeSettings | Action::Browse => true,
            Action::Read | Action::Write | Action::Create | Action::Delete | Action::Alter | Action::AlterSettings => {
                self >= Role::Developer
            }
            Action::Replicate | Action::InitProducer => false,
        }
    }
}

impl FromStr for RoleBinding {
    type Err = String;

    fn from_str(text: &str) -> Result<RoleBinding, String> {
        let (name, namespace) = text.split_once('@').map_or((text, None), |(name, namespace)| (name, Some(namespace)));
        match (Role::named(name), namespace) {
            (None, _) | (_, Some("")) => Err(format!(
                "{text:?} is no role: write viewer, viewer@VHOST, developer@VHOST, operator or administrator"
            )),
            (Some(Role::Developer), None) => Err("a developer works in a vhost: write developer@VHOST".to_owned()),
            (Some(Role::Operator | Role::Administrator), Some(_)) => {
                Err(format!("the role {name} covers the whole broker, and takes no vhost"))
            }
            (Some(role), _) => Ok(RoleBinding { role, namespace: namespace.map(str::to_owned) }),
        }
    }
}

impl fmt::Display for RoleBinding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.role.name())?;
        self.namespace.iter().try_for_each(|namespace| write!(out, "@{namespace}"))
    }
}

impl Authority<'_> {
    /// The tags of the account and of the login.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        let entitled = self.entitled().filter_map(|it| if let Entitlement::Tag(tag) = it { Some(tag) } else { None });
        let stored = self.account.into_iter().flat_map(|account| &account.tags);
        stored.map(|tag| &**tag).chain(entitled.map(|tag| -> &str { tag }))
    }

    /// All roles, except those that a stored grant holds.
    pub fn bindings(&self) -> impl Iterator<Item = RoleBinding> {
        let entitled = self.entitled().filter_map(|it| if let Entitlement::Role(it) = it { Some(it) } else { None });
        self.account.and_then(Role::of).map(|role| RoleBinding { role, namespace: None }).into_iter().chain(entitled)
    }

    /// The strongest role for the whole broker.
    pub fn role(&self) -> Option<Role> {
        self.bindings().filter(|binding| binding.namespace.is_none()).map(|binding| binding.role).max()
    }

    pub fn is_administrator(&self) -> bool {
        self.tags().any(|tag| [ADMINISTRATOR, SUPERUSER].contains(&tag)) || self.role() == Some(Role::Administrator)
    }

    pub(super) fn entitled(&self) -> impl Iterator<Item = Entitlement> {
        self.entitlements.iter().flat_map(Entitlements::iter)
    }
}
