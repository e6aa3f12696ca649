// SPDX-License-Identifier: Apache-2.0
//! Verifies a password, a key or a token. Every protocol, the registry, SQL, `/v1` and the console come here.
//!
//! Owns: the choice of the one source that judges a secret, and the renewal of a login that expires.
//! Must not know: any wire format, or which namespace the client enters.
//! Invariants:
//! - Only the provider and the back end yield an external name, and they yield no other name.
//! - A local user's login waits for neither of them.

use super::attempt::{Attempt, Validity, Verified};
use super::failures::LoginFailure;
use super::logins::Logins;
use super::{leases, password_check, sessions};
use crate::node::Node;
use contract::login::{Revocation, is_jwt};
use kernel::auth::Access;
use kernel::auth::entitlements::is_external;
use model::format::Format;
use secrets::{keys, random};
use std::sync::Arc;
use std::time::Duration;

/// A sleeping task looks at the wall clock this often, because that clock can jump.
const SLEEP_MS_MAX: u64 = 60_000;
const RETRY_MS_MIN: u64 = 250;

enum Source<'a> {
    Password,
    UserToken { owner: String },
    SessionToken,
    Provider(&'a super::oidc::Provider),
    Backend(&'a super::backend::Backend),
}

impl Attempt {
    fn source<'a>(&self, logins: &'a Logins, access: &Access) -> Source<'a> {
        let secret = self.text();
        let is_local = access.user(&self.user).is_some() && !is_external(&self.user);
        let backend = logins.backend.as_ref().filter(|_| !is_local && !self.user.is_empty());
        // A password may itself be a JWT, of an issuer that only the back end or the device knows.
        let may_be_password = is_local || backend.is_some();
        match &logins.provider {
            Some(provider) if is_jwt(&self.secret.0) && (!may_be_password || provider.is_named_by(secret)) => {
                Source::Provider(provider)
            }
            _ if sessions::is_token(secret) => Source::SessionToken,
            _ if let Some(owner) = keys::token_user(secret) => Source::UserToken { owner },
            _ => backend.map_or(Source::Password, Source::Backend),
        }
    }
}

/// Accepts a secret if that needs no waiting. `None` leaves the verdict to [`verify`].
pub fn verify_at_once(node: &Node, access: &Access, attempt: &Attempt) -> Option<Verified> {
    let logins = &node.logins;
    let now_ms = node.clock.now().wall_ms;
    let Attempt { user, secret, .. } = attempt;
    let verified = match attempt.source(logins, access) {
        Source::Password if is_external(user) => return None,
        Source::Password if logins.keyring.is_access_key(user, access.user(user)?, &secret.0) => {
            Verified::local(user.clone(), Validity::AccessKey)
        }
        Source::Password => logins
            .is_right_at_once(access, user, &secret.0)
            .then(|| Verified::local(user.clone(), Validity::Password))?,
        Source::UserToken { owner } => {
            let expires_at_ms = logins.keyring.token_expiry_ms(&owner, access.user(&owner)?, attempt.text())?;
            let fits = now_ms < expires_at_ms && (user.is_empty() || **user == *owner) && !is_external(&owner);
            fits.then(|| Verified::local(owner.into(), Validity::Token { expires_at_ms }))?
        }
        Source::SessionToken => sessions::verify_token(node, attempt.text())?,
        Source::Provider(provider) => provider.cached(attempt.text(), now_ms)?,
        Source::Backend(backend) => backend.cached(attempt, now_ms)?,
    };
    let is_ready = verified.entitlements.is_none()
        || (carries_entitlements(node) && !(attempt.needs_lease && leases::request(node, access, &verified)));
    is_ready.then_some(verified)
}

/// Verifies a secret, and logs a failure.
///
/// # Errors
/// The secret is wrong, or its source cannot judge now.
pub async fn verify(node: &Arc<Node>, attempt: &Attempt) -> Result<Verified, LoginFailure> {
    verify_quietly(node, attempt).await.inspect_err(|failure| attempt.report(failure))
}

/// Like [`verify`], for a question of the node or of an administrator, which is no failed login.
///
/// # Errors
/// As for [`verify`].
pub async fn verify_quietly(node: &Arc<Node>, attempt: &Attempt) -> Result<Verified, LoginFailure> {
    let access = node.catalog.load().access.clone();
    if let Some(verified) = verify_at_once(node, &access, attempt) {
        return Ok(verified);
    }
    let Attempt { user, secret, address, .. } = attempt;
    let verified = match attempt.source(&node.logins, &access) {
        Source::Password if !user.is_empty() && !is_external(user) => {
            let is_right = password_check::check(node, *address, user, &secret.0).await?;
            return is_right.then(|| Verified::local(user.clone(), Validity::Password)).ok_or(LoginFailure::Wrong);
        }
        Source::Password | Source::UserToken { .. } => return Err(LoginFailure::Wrong),
        Source::SessionToken => sessions::verify_token(node, attempt.text()).ok_or(LoginFailure::SessionEnded)?,
        Source::Provider(provider) => provider.verify(attempt.text(), node.clock.now().wall_ms).await?,
        Source::Backend(backend) => {
            let dialects = node.administration.get().map_or(&[][..], |host| host.key_dialects());
            backend.verify(attempt, &node.clock, dialects).await?
        }
    };
    if !carries_entitlements(node) {
        return Err(LoginFailure::OldFormat);
    }
    if attempt.needs_lease {
        leases::obtain(node, &verified).await;
    }
    Ok(verified)
}

/// False while a node of release 0.2.0 may get this node's commands.
pub(super) fn carries_entitlements(node: &Node) -> bool {
    node.forwarding.get().is_none() || node.catalog.load().format().allows(Format::V5)
}

/// Waits until an open connection's login ends or is renewed. A source that is down gets retries until the expiry.
///
/// # Errors
/// The login has ended.
pub(super) async fn follow(
    node: &Arc<Node>,
    user: &str,
    validity: Validity,
    attempt: Option<Attempt>,
) -> Result<Verified, Revocation> {
    let (Validity::Renewable { mut renew_at_ms, expires_at_ms }, Some(attempt)) = (validity, attempt) else {
        sleep_until(node, validity.expires_at_ms().unwrap_or(u64::MAX)).await;
        return Err(Revocation::Expired);
    };
    // A fleet that has connected in one instant must not ask in one instant again.
    let spread_ms = (expires_at_ms.saturating_sub(renew_at_ms) / 4).max(1);
    loop {
        sleep_until(node, (renew_at_ms + random::seed() % spread_ms).min(expires_at_ms)).await;
        // The state of a request is large, and every idle device has this task.
        match Box::pin(verify(node, &attempt)).await {
            Ok(renewed) if *renewed.user != *user => return Err(Revocation::AccessWithdrawn),
            Ok(renewed) if renewed.validity != validity => return Ok(renewed),
            Err(failure) if !failure.is_temporary() => return Err(Revocation::AccessWithdrawn),
            _ if node.clock.now().wall_ms >= expires_at_ms => return Err(Revocation::AccessWithdrawn),
            _ => renew_at_ms = node.clock.now().wall_ms + RETRY_MS_MIN,
        }
    }
}

async fn sleep_until(node: &Node, wall_ms: u64) {
    while let left_ms @ 1.. = wall_ms.saturating_sub(node.clock.now().wall_ms) {
        tokio::time::sleep(Duration::from_millis(left_ms.min(SLEEP_MS_MAX))).await;
    }
}
