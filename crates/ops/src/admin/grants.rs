// SPDX-License-Identifier: Apache-2.0
//! Grants: the short-lived tokens with which a SQL session or job acts as its user.
//!
//! Owns: who gets a grant for whom, and the address that the grant carries. Must not know: how a grant is signed.
//!
//! Invariants:
//! - A grant opens one namespace and only the operations of [`Right::Connect`], whatever the user's tags are.
//! - A grant carries the address of its client, so a worker lends nobody the trust of loopback.

use super::claims::{Basis, Claim, Grantee};
use super::rights::Proof;
use super::table_folders::namespace_folder;
use super::{Admin, AdminError, ErrorKind, Result, Right};
use contract::users::GUEST;
use kernel::auth::Admission;
use kernel::auth::access::is_administrator;
use sql_api::worker::{Grant, Login, Secret};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// An open connection outlives a changed password by at most this time.
const LIFETIME_MS: u64 = 120_000;

/// A caller in the role of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Worker {
    /// The process that this node supervises. This worker serves every user, and reaches the node's folders.
    Own,
    /// An administrator's worker, which serves every user.
    Trusted,
    /// Serves only this user.
    Of(Arc<str>),
}

impl Worker {
    /// Whether the worker may log `user` in, and run the jobs of `user`.
    pub fn serves(&self, user: &str) -> bool {
        match self {
            Worker::Own | Worker::Trusted => true,
            Worker::Of(own) => **own == *user,
        }
    }
}

impl Admin {
    /// Recognizes the caller as a worker.
    ///
    /// # Errors
    /// `Forbidden` for the holder of a grant.
    pub fn worker(&self) -> Result<Worker> {
        let user = self.require(Right::Work)?;
        Ok(match self.proof {
            Proof::OwnWorker => Worker::Own,
            _ if self.has(Right::Administer) => Worker::Trusted,
            _ => Worker::Of(user.clone()),
        })
    }

    /// Issues the grant of a job to the calling worker. `address` is [`Admin::address`] of the job's author.
    ///
    /// # Errors
    /// `Forbidden` if the worker does not serve `owner`, or if `owner` is gone, disabled or shut out of `namespace`.
    pub fn job_grant(&self, owner: &str, namespace: &str, address: IpAddr) -> Result<Grant> {
        let worker = self.worker()?;
        if !worker.serves(owner) {
            return Err(AdminError::forbidden("this worker runs only the jobs of its own user"));
        }
        // A user's worker holds the grant itself, and must not borrow the rights of the author's address.
        let address = if matches!(worker, Worker::Of(_)) { self.address } else { address };
        self.grant(Grantee { user: owner.into(), entitlements: None, basis: Basis::Job }, namespace, address)
    }

    /// The user as whom the caller's statements run, and who owns the caller's jobs.
    ///
    /// The operator's token has no account. The token acts as `named`, else as the namespace's only administrator or
    /// as `guest`.
    ///
    /// # Errors
    /// `Forbidden` if a user names another user. `Invalid` if the operator must name a user.
    pub fn sql_user(&self, namespace: &str, named: Option<&str>) -> Result<Arc<str>> {
        let caller = self.require(Right::Connect)?;
        match (named, self.is_operator()) {
            (Some(user), _) if self.skips_permissions => return Ok(user.into()),
            (Some(user), _) if *user != **caller => {
                return Err(AdminError::forbidden("only the token in the data directory may name another user"));
            }
            (_, false) => return Ok(caller.clone()),
            (_, true) => {}
        }
        let access = &self.host.catalog().access;
        let id = access.namespace(namespace).ok_or_else(|| AdminError::not_found("namespace", namespace))?.id;
        let fitting = access.users().filter(|(name, it)| is_administrator(it) && access.principal(id, name).is_some());
        match fitting.map(|(name, _)| name).collect::<Vec<_>>()[..] {
            [only] => Ok(only.clone()),
            ref several if several.iter().any(|name| ***name == *GUEST) => Ok(GUEST.into()),
            _ => Err(AdminError::invalid(format!(
                "SQL runs as a user, and several administrators or none have a permission in namespace \
                 {namespace:?}; name the user with --as, or log in"
            ))),
        }
    }

    /// Exchanges the credentials of a worker's client for a grant.
    ///
    /// # Errors
    /// `Unauthenticated` for wrong credentials, and for a user whom this worker does not serve. `Forbidden` without a
    /// permission in the namespace.
    pub async fn sql_login(&self, login: Login) -> Result<Grant> {
        let worker = self.worker()?;
        let refused = || AdminError::new(ErrorKind::Unauthenticated, "Login failed");
        if !worker.serves(&login.user) {
            let text = format!("this worker logs in only the user {:?}", self.user);
            return Err(AdminError::new(ErrorKind::Unauthenticated, text));
        }
        let is_beside_worker = login.address.to_canonical().is_loopback();
        let address = match worker {
            Worker::Own => login.address,
            Worker::Trusted if !is_beside_worker => login.address,
            Worker::Trusted | Worker::Of(_) => self.address,
        };
        // Another worker's loopback may be another machine, unless the same user has logged that worker in.
        let is_local = is_beside_worker && (worker == Worker::Own || *self.user == *login.user);
        if !self.host.admits(&login.user, if is_local { address } else { Ipv4Addr::UNSPECIFIED.into() }) {
            let principal = self.trusted("").with_address(address);
            let requester = kernel::telemetry::refusal::Requester { user: Some(&login.user), ..principal.requester() };
            requester.refused("login", "insecure_allow_remote_guest", "login failed: the client is not on loopback");
            return Err(refused());
        }
        let grantee = self.host.check_secret(&login.user, &login.password.0, address).await?;
        // A token names its own user. The checks above have seen only the name that the client has sent.
        let is_checked =
            |it: &Grantee| *it.user == *login.user || (it.entitlements.is_some() && worker.serves(&it.user));
        let grantee = grantee.filter(is_checked).ok_or_else(refused)?;
        let client =
            Admin::new(self.host.clone(), grantee.user.clone(), address).entitled(grantee.entitlements.clone());
        self.grant(grantee, login.namespace.as_deref().unwrap_or(&client.home_namespace()), address)
    }

    /// Renews the grant of a session.
    ///
    /// # Errors
    /// `Forbidden` for a job's grant, for any other login, and after the loss of the last permission.
    pub fn renew_grant(&self) -> Result<Grant> {
        self.require(Right::Connect)?;
        match &self.proof {
            Proof::Grant(claim) if claim.basis != Basis::Job => {
                let grantee =
                    Grantee { user: self.user.clone(), entitlements: self.entitlements.clone(), basis: claim.basis };
                self.grant(grantee, &claim.namespace, claim.address)
            }
            _ => Err(AdminError::forbidden("only the grant of a SQL session can be renewed")),
        }
    }

    /// The caller has checked that the recipient may act as the grantee.
    pub(super) fn grant(&self, grantee: Grantee, namespace: &str, address: IpAddr) -> Result<Grant> {
        let Grantee { user, entitlements, basis } = grantee;
        let catalog = self.host.catalog();
        let id = catalog.access.namespace(namespace).map(|found| found.id);
        let id = id.filter(|id| catalog.access.enter(*id, &user, entitlements.as_ref(), Admission::Member).is_some());
        let (Some(id), Ok(account)) = (id, self.account_or_external(&user)) else {
            return Err(AdminError::forbidden(format!("user {user:?} has no permission in namespace {namespace:?}")));
        };
        let now_ms = self.host.now().wall_ms;
        let lifetime_ms = match basis {
            Basis::Key { ends_at_ms } => LIFETIME_MS.min(ends_at_ms.saturating_sub(now_ms)),
            Basis::Password | Basis::Job => LIFETIME_MS,
        };
        let user = user.to_string();
        let entitlements = entitlements.map(|it| it.as_str().to_owned());
        let namespace = namespace.to_owned();
        let expires_at_ms = now_ms + lifetime_ms;
        let claim = Claim { user, namespace, namespace_id: id.0, address, expires_at_ms, basis, entitlements };
        let token = Secret(self.host.sign_grant(&claim, &account));
        let tables_url = Some(format!("{}/{}", self.host.tables_url(), namespace_folder(&claim.namespace, id)));
        Ok(Grant { user: claim.user, namespace: claim.namespace, token, lifetime_ms, tables_url })
    }
}
