// SPDX-License-Identifier: Apache-2.0
//! Shows and replaces the roles of a user.
//!
//! Owns: the changes to the account and its grants, which commit together. Must not know: what a role allows.

use super::{Admin, AdminError, Result};
use kernel::auth::Access;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, UserDefinition};
use kernel::auth::registry::Change;
use kernel::auth::roles::{Authority, ROLE_SETTING, RoleBinding};
use model::format::Format;
use std::collections::{BTreeMap, BTreeSet};

/// The roles in their written form, sorted.
pub(super) fn written(access: &Access, user: &str, authority: &Authority<'_>) -> Vec<String> {
    let all = authority.bindings().chain(access.namespace_roles(user));
    BTreeSet::from_iter(all.map(|binding| binding.to_string())).into_iter().collect()
}

/// # Errors
/// `Invalid` for an unknown role, and for two roles with the same reach.
pub(super) fn parse(roles: &[String]) -> Result<Vec<RoleBinding>> {
    let mut bindings: Vec<RoleBinding> = Vec::new();
    for text in roles {
        let binding: RoleBinding = text.parse().map_err(AdminError::invalid)?;
        if let Some(other) = bindings.iter().find(|other| other.namespace == binding.namespace) {
            return Err(AdminError::invalid(format!("one of {other} and {binding} includes the other; name only one")));
        }
        bindings.push(binding);
    }
    Ok(bindings)
}

/// Replaces the account's role for the whole broker.
pub(super) fn put(account: &mut UserDefinition, roles: &[RoleBinding]) {
    match roles.iter().find(|binding| binding.namespace.is_none()) {
        Some(binding) => account.settings.insert(ROLE_SETTING.into(), binding.role.name().into()),
        None => account.settings.remove(ROLE_SETTING),
    };
}

impl Admin {
    /// The changes that leave exactly these roles in the user's grants.
    pub(super) fn role_changes(&self, access: &Access, user: &str, roles: &[RoleBinding]) -> Result<Vec<Change>> {
        if !roles.is_empty() {
            self.require_format(Format::V5, "a role")?;
        }
        let former = access.namespace_roles(user).filter_map(|binding| Some((binding.namespace?, None)));
        let wanted = roles.iter().filter_map(|binding| Some((binding.namespace.clone()?, Some(binding.role))));
        let change = |(name, role): (String, _)| {
            let id = access.namespace(&name).ok_or_else(|| AdminError::not_found("namespace", &name))?.id;
            let grant = Grant { role, ..access.grant(id, user).cloned().unwrap_or_default() };
            Ok((AuthEntryKey::Grant(id, user.into()), (grant != Grant::default()).then_some(AuthEntry::Grant(grant))))
        };
        BTreeMap::from_iter(former.chain(wanted)).into_iter().map(change).collect()
    }
}
