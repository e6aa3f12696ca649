// SPDX-License-Identifier: Apache-2.0
//! The rights check of administration.
//!
//! Two checks apply. Tags and roles decide which kinds of operations the user may call ([`Right`]). Inside a namespace
//! the kernel then checks each command against the user's permissions, exactly as for a client.
//!
//! Owns: the meaning of tags and roles, and the only way for a caller to obtain a [`Scope`].
//! Must not know: how a secret is verified.

use super::claims::{self, Claim};
use super::{Admin, AdminError, Result, Scope};
use kernel::auth::access::{ADMINISTRATOR, SUPERUSER};
use kernel::auth::roles::Role;
use kernel::auth::{Admission, Entitlements, Principal};
use model::NamespaceId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The log's name for the holder of the operator's token.
pub const OPERATOR: &str = "<operator>";
/// The log's name for the node's own SQL worker.
const WORKER: &str = "<worker>";
const PROTOCOL: &str = "http";
/// Marks the log lines that name an owner, although an administrator has acted.
const OWNER_PROTOCOL: &str = "definitions";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Act as a client, with the user's permissions. This right needs no tag, and is the only right of a SQL grant.
    Connect,
    /// Act as a SQL worker. This right needs no tag, and is the only right of the node's own worker.
    Work,
    /// Work inside the permitted namespaces, and see or close the user's own connections.
    Manage,
    /// See all namespaces, connections, nodes and shards.
    Monitor,
    /// Change the policies of the permitted namespaces.
    SetPolicies,
    /// Drain nodes, move shards, close connections, see links; change quotas, operator policies and alerts.
    Operate,
    /// Change users, namespaces, permissions, rules, settings, links and keys; read the audit log.
    Administer,
}

/// The kind of the caller's credentials.
#[derive(Clone)]
pub(super) enum Proof {
    /// A secret of the user, or the operator's token.
    Login,
    Grant(Arc<Claim>),
    OwnWorker,
}

/// The user for whom an administrator creates objects from definitions.
#[derive(Clone)]
pub(super) struct Owner {
    name: Arc<str>,
    is_under_denials: bool,
}

/// The namespaces in which a monitoring user sees every object. An administrator always observes all namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observed {
    /// The namespaces in which the user has any permission, even an empty one.
    Permitted,
    All,
}

impl Right {
    /// Each of these tags gives the right. The weakest tag comes first. A right without tags needs none.
    fn tags(self) -> &'static [&'static str] {
        match self {
            Right::Connect | Right::Work => &[],
            Right::Manage => &["management", "monitoring", "policymaker", ADMINISTRATOR],
            Right::Monitor => &["monitoring", ADMINISTRATOR],
            Right::SetPolicies => &["policymaker", ADMINISTRATOR],
            Right::Operate | Right::Administer => &[ADMINISTRATOR],
        }
    }

    /// The weakest role that gives the right.
    fn role(self) -> Role {
        match self {
            Right::Connect | Right::Work | Right::Manage | Right::Monitor => Role::Viewer,
            Right::SetPolicies => Role::Developer,
            Right::Operate => Role::Operator,
            Right::Administer => Role::Administrator,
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
        if self.has(right) {
            return Ok(user);
        }
        let (Proof::Login, Some(tag)) = (&self.proof, right.tags().first()) else {
            let cause = match self.proof {
                Proof::Login if self.account(user).is_err() && kernel::auth::entitlements::is_external(user) => {
                    "the user's login has expired"
                }
                Proof::Login => "the user is disabled",
                Proof::Grant(_) | Proof::OwnWorker => "a token of SQL does not open this operation",
            };
            let outcome = format_args!("access denied: {cause}");
            self.trusted("").requester().refused(format_args!("the right {right:?}"), "tag", outcome);
            return Err(AdminError::forbidden(cause));
        };
        let outcome = format_args!("access denied: the user lacks the tag {tag}");
        self.trusted("").requester().refused(format_args!("the right {right:?}"), "tag", outcome);
        Err(AdminError::forbidden(format!("user {user:?} needs the tag {tag}, or the role {}", right.role().name())))
    }

    /// Returns a handle that needs no permission in any namespace, so that a backup or a restore is complete.
    ///
    /// The handle adds no power, because an administrator can grant any permission.
    ///
    /// # Errors
    /// The caller is not an administrator.
    pub fn unrestricted(&self) -> Result<Admin> {
        self.require(Right::Administer)?;
        Ok(Admin { skips_permissions: true, ..self.copy() })
    }

    /// Like [`Admin::unrestricted`], but new objects belong to `owner`, whose rights and quotas then limit them.
    ///
    /// The owner needs no right to create the object, and need not exist. An object outlasts both at its first broker.
    ///
    /// # Errors
    /// The caller is not an administrator.
    pub fn creating_for(&self, owner: Option<&str>) -> Result<Admin> {
        let owner = owner.map(|name| Owner { name: name.into(), is_under_denials: false });
        Ok(Admin { owner, ..self.unrestricted()? })
    }

    /// Like [`Admin::creating_for`], under the denials that name the owner. Such a denial ends the owner's bindings
    /// once, when the denial is made. An older file must not bring them back.
    ///
    /// # Errors
    /// The caller is not an administrator.
    pub fn routing_for(&self, owner: Option<&str>) -> Result<Admin> {
        let owner = owner.map(|name| Owner { name: name.into(), is_under_denials: true });
        Ok(Admin { owner, ..self.unrestricted()? })
    }

    /// The kernel takes the owner for the actor, so this line names the administrator.
    pub fn audit_for_owner(&self, namespace: &str, object: &str, owner: &str) {
        self.trusted(namespace)
            .requester()
            .changed(object, format_args!("saved from definitions for the owner {owner}"));
    }

    /// Gives a caller who acts as the broker itself a name for the audit log.
    pub(super) fn named(&self, scope: Scope) -> Scope {
        let is_nameless = self.skips_permissions && self.owner.is_none();
        if is_nameless { scope.acting_as(self.trusted(&scope.name).owning_nothing()) } else { scope }
    }

    /// Returns a handle that describes every object that no rule denies, if the caller has [`Right::Monitor`].
    ///
    /// The handle gives no right to read, write or change an object.
    #[must_use]
    pub fn observing(&self, observed: Observed) -> Admin {
        let observed = if self.has(Right::Administer) { Observed::All } else { observed };
        Admin { observes: self.has(Right::Monitor).then_some(observed), ..self.copy() }
    }

    pub(super) fn copy(&self) -> Admin {
        let host = self.host.clone();
        let user = self.user.clone();
        let proof = self.proof.clone();
        Admin {
            host,
            user,
            proof,
            entitlements: self.entitlements.clone(),
            owner: self.owner.clone(),
            answer_memory: self.answer_memory.clone(),
            ..*self
        }
    }

    /// True if the caller has `right`, for an answer that shows less without the right.
    pub fn has(&self, right: Right) -> bool {
        let catalog = self.host.catalog();
        match (&self.proof, catalog.access.authority(&self.user, self.entitlements.as_ref())) {
            (Proof::OwnWorker, _) => right == Right::Work,
            (Proof::Login, _) if self.is_operator() => true,
            (_, None) => false,
            (Proof::Grant(_), Some(_)) => right == Right::Connect,
            (Proof::Login, Some(authority)) => {
                let mut roles = authority.bindings().chain(catalog.access.namespace_roles(&self.user));
                right.tags().is_empty()
                    || authority.tags().any(|tag| tag == SUPERUSER || right.tags().contains(&tag))
                    || roles.any(|it| it.role >= right.role() && (it.namespace.is_none() || right != Right::Monitor))
            }
        }
    }

    /// A tag gives [`Right::SetPolicies`] in every permitted namespace, and a role only within its reach.
    pub(super) fn is_policymaker_in(&self, scope: &Scope) -> bool {
        let catalog = self.host.catalog();
        let authority = catalog.access.authority(&self.user, self.entitlements.as_ref());
        self.has(Right::Operate)
            || scope.ctx.principal.role() >= Some(Role::Developer)
            || authority.is_some_and(|it| it.tags().any(|tag| Right::SetPolicies.tags().contains(&tag)))
    }

    /// The entitlements with which the caller acts as `user`. They never pass to another user.
    pub(super) fn entitlements_as(&self, user: &str) -> Option<Entitlements> {
        self.entitlements.clone().filter(|_| *self.user == *user)
    }

    pub(super) fn principal_in(&self, namespace: NamespaceId, admission: Admission) -> Option<Principal> {
        self.host.catalog().access.enter(namespace, &self.user, self.entitlements.as_ref(), admission)
    }

    /// The caller as the log names it, with every right. Use this principal only after the checks of this file.
    pub(super) fn trusted(&self, namespace: &str) -> Principal {
        let name = match self.proof {
            Proof::OwnWorker => WORKER,
            _ if self.is_operator() => OPERATOR,
            _ => &self.user,
        };
        Principal::trusted(name).with_address(self.address).with_labels(self.protocol(), namespace)
    }

    fn protocol(&self) -> &'static str {
        if matches!(self.proof, Proof::Login) { PROTOCOL } else { claims::PROTOCOL }
    }

    /// Like [`Admin::enter`], but the audit line also names a caller who otherwise acts as the broker itself.
    ///
    /// # Errors
    /// As for [`Admin::enter`], and `Forbidden` in the broker's own namespace.
    pub fn enter_audited(&self, namespace: &str) -> Result<Scope> {
        let scope = self.enter(namespace)?;
        self.check_changeable(&scope)?;
        Ok(self.named(scope))
    }

    /// Refuses the broker's own namespace, where even the operator only reads.
    pub(super) fn check_changeable(&self, scope: &Scope) -> Result<()> {
        if scope.ctx.namespace != kernel::api::system::NAMESPACE {
            return Ok(());
        }
        let outcome = "access denied: only the broker changes this vhost";
        self.trusted(&scope.name).requester().refused("the vhost", "permission", outcome);
        Err(AdminError::forbidden(format!("only the broker changes the namespace {:?}", scope.name)))
    }

    /// Enters a namespace in which the caller has a permission.
    ///
    /// # Errors
    /// The namespace does not exist, or the caller lacks a tag or a permission.
    pub fn enter(&self, namespace: &str) -> Result<Scope> {
        self.require(Right::Manage)?;
        self.enter_as_client(namespace)
    }

    /// Like [`Admin::enter`], for a caller who needs no tag. A SQL grant enters only its own namespace.
    ///
    /// # Errors
    /// The namespace does not exist, or the caller lacks a permission.
    pub fn enter_as_client(&self, namespace: &str) -> Result<Scope> {
        let user = self.require(Right::Connect)?;
        if let Some(granted) = self.granted_namespace().filter(|granted| *granted != namespace) {
            return Err(AdminError::forbidden(format!("this token opens only the namespace {granted:?}")));
        }
        self.admitted(Scope::system(&self.host, namespace)?).ok_or_else(|| {
            let outcome = "access denied: the user has no permission in the vhost";
            self.trusted(namespace).requester().refused("the vhost", "permission", outcome);
            AdminError::forbidden(format!("user {user:?} has no permission in namespace {namespace:?}"))
        })
    }

    /// Narrows the system's scope to the caller's permissions, if the caller has any.
    pub(super) fn admitted(&self, scope: Scope) -> Option<Scope> {
        if let Some(Owner { name, is_under_denials }) = &self.owner {
            let denied = scope.catalog().access.under_denials(scope.ctx.namespace, name).filter(|_| *is_under_denials);
            let principal = denied.unwrap_or_else(|| Principal::trusted(name));
            return Some(scope.acting_as(principal.with_labels(OWNER_PROTOCOL, &scope.name)));
        }
        if self.skips_permissions {
            return Some(scope);
        }
        let namespace = scope.ctx.namespace;
        let principal = match (self.observes, self.principal_in(namespace, Admission::Member)) {
            (Some(Observed::All), _) | (Some(Observed::Permitted), Some(_)) => {
                self.principal_in(namespace, Admission::Observer)
            }
            (_, principal) => principal,
        }?;
        Some(scope.acting_as(principal.with_address(self.address).with_labels(self.protocol(), &scope.name)))
    }

    /// Enters the named namespace, or else every namespace in which the caller has a permission.
    pub(super) fn enter_each(&self, namespace: Option<&str>) -> Result<Vec<Scope>> {
        self.require(Right::Manage)?;
        let admitted = |name: &str| self.admitted(Scope::system(&self.host, name).ok()?);
        match namespace {
            Some(namespace) => Ok(vec![self.enter(namespace)?]),
            None => Ok(self.host.catalog().access.namespaces().filter_map(|(name, _)| admitted(name)).collect()),
        }
    }
}
