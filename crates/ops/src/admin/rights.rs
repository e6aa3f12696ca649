// SPDX-License-Identifier: Apache-2.0
//! The rights check of administration.
//!
//! Two checks apply. The user's tags decide which kinds of operations the user may call ([`Right`]). Inside a namespace
//! the kernel then checks each command against the user's permissions, exactly as for a client.
//!
//! Owns: the meaning of tags, and the only way for a caller to obtain a [`Scope`].
//! Must not know: how a user logged in.

use super::{Admin, AdminError, Result, Scope};
use kernel::auth::access::{ADMINISTRATOR, SUPERUSER};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Work inside the permitted namespaces, and see or close the user's own connections.
    Manage,
    /// See all namespaces, connections, nodes and shards.
    Monitor,
    /// Change the policies of the permitted namespaces.
    SetPolicies,
    /// Change users, namespaces, permissions, rules, limits and operator policies; close connections; move shards.
    Administer,
}

impl Right {
    /// Each of these tags gives the right. The weakest tag comes first.
    fn tags(self) -> &'static [&'static str] {
        match self {
            Right::Manage => &["management", "monitoring", "policymaker", ADMINISTRATOR],
            Right::Monitor => &["monitoring", ADMINISTRATOR],
            Right::SetPolicies => &["policymaker", ADMINISTRATOR],
            Right::Administer => &[ADMINISTRATOR],
        }
    }
}

impl Admin {
    /// Returns the caller's user name if the caller has `right`.
    ///
    /// # Errors
    /// `Forbidden` without a fitting tag.
    pub fn require(&self, right: Right) -> Result<&Arc<str>> {
        let user = &self.user;
        let catalog = self.host.catalog();
        let mut tags = catalog.access.user(user).into_iter().flat_map(|account| &account.tags);
        match self.is_operator() || tags.any(|tag| **tag == *SUPERUSER || right.tags().contains(&&**tag)) {
            true => Ok(user),
            false => Err(AdminError::forbidden(format!("user {user:?} needs the tag {}", right.tags()[0]))),
        }
    }

    /// Returns a handle that needs no permission in any namespace, so that a backup or a restore is complete.
    ///
    /// The handle adds no power, because an administrator can grant any permission.
    ///
    /// # Errors
    /// The caller is not an administrator.
    pub fn unrestricted(&self) -> Result<Admin> {
        self.require(Right::Administer)?;
        Ok(Admin { host: self.host.clone(), user: self.user.clone(), skips_permissions: true, address: self.address })
    }

    pub(super) fn has(&self, right: Right) -> bool {
        self.require(right).is_ok()
    }

    /// Enters a namespace in which the caller has a permission.
    pub(super) fn enter(&self, namespace: &str) -> Result<Scope> {
        let user = self.require(Right::Manage)?;
        let scope = Scope::system(&self.host, namespace)?;
        if self.skips_permissions {
            return Ok(scope);
        }
        match self.host.catalog().access.principal(scope.ctx.namespace, user) {
            Some(principal) => Ok(scope.acting_as(principal.with_address(self.address))),
            None => Err(AdminError::forbidden(format!("user {user:?} has no permission in namespace {namespace:?}"))),
        }
    }

    /// Enters the named namespace, or else every namespace in which the caller has a permission.
    pub(super) fn enter_each(&self, namespace: Option<&str>) -> Result<Vec<Scope>> {
        self.require(Right::Manage)?;
        match namespace {
            Some(namespace) => Ok(vec![self.enter(namespace)?]),
            None => Ok(self.host.catalog().access.namespaces().filter_map(|(name, _)| self.enter(name).ok()).collect()),
        }
    }
}
