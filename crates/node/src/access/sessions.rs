// SPDX-License-Identifier: Apache-2.0
//! The sessions of external users who have logged in to the console or with `polylog login`.
//!
//! A session holds the user's entitlements, and the sealed refresh token or password that renews them. One node renews
//! all sessions in the background. A removed role or user therefore ends within the lifetime of one token, and the
//! user's triggers and jobs go on while the browser is closed. All logins of one user share the session.
//!
//! ```text
//! cookie         plo.base64url(USER).ID.EXPIRY.SIGNATURE
//! bearer token   the same, then `.VERIFIER`. The signature covers the verifier's hash, as in PKCE
//! ```
//! Only the terminal knows the verifier, so the part that passes through the browser is useless alone.
//!
//! Owns: the documents of sessions, and both texts. Must not know: HTTP, pages, rights.

use super::attempt::{Attempt, Validity, Verified};
use super::authentication;
use super::changes::store_documents;
use super::failures::LoginFailure;
use super::leases;
use crate::node::Node;
use contract::login::SESSION_TOKEN_PREFIX;
use kernel::auth::entitlements::OIDC_PREFIX;
use kernel::auth::{Access, Entitlements, documents};
use model::base64;
use ops::admin::{AdminError, Result};
use secrets::{passwords, random};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::task::JoinSet;

const KIND: &str = "external_sessions";
/// The lifetime of a cookie and of the token of `polylog login`.
pub const LOGIN_LIFETIME_MS: u64 = 12 * 3_600_000;
/// The node uses a refresh token for this long after the user's last login.
const REFRESH_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;
/// A further login of one user ends the oldest login.
const LOGINS_MAX: usize = 16;
/// Further sessions wait for the next tick.
const RENEWALS_PER_TICK_MAX: usize = 32;
const RETRY_MS: u64 = 5_000;

/// Times are Unix milliseconds.
#[derive(Clone, Serialize, Deserialize)]
struct Session {
    login_ids: Vec<String>,
    entitlements: String,
    renew_at_ms: u64,
    expires_at_ms: u64,
    /// The node then forgets the session.
    ends_at_ms: u64,
    sealed_secret: Option<String>,
    address: IpAddr,
}

/// A valid cookie.
pub struct SessionLogin {
    pub id: String,
    pub verified: Verified,
}

impl Session {
    fn of(access: &Access, user: &str) -> Option<Session> {
        serde_json::from_str(access.documents.get(KIND, user)?).ok()
    }

    fn with_rights_of(self, login: &Verified, now_ms: u64) -> Session {
        let expires_at_ms = login.validity.expires_at_ms().unwrap_or(now_ms);
        let entitlements = login.entitlements.as_ref().map_or("", Entitlements::as_str).to_owned();
        Session { entitlements, renew_at_ms: now_ms.midpoint(expires_at_ms), expires_at_ms, ..self }
    }
}

/// Adds a login to the user's session, and returns its cookie. `secret` is the refresh token or the password.
///
/// With a `challenge`, the result is no cookie, and becomes a bearer token together with the challenge's verifier.
///
/// # Errors
/// The session cannot be stored.
pub async fn begin(
    node: &Arc<Node>,
    login: &Verified,
    secret: Option<&str>,
    address: IpAddr,
    challenge: &str,
) -> Result<String> {
    if !authentication::carries_entitlements(node) {
        return Err(AdminError::conflict(LoginFailure::OldFormat.to_string()));
    }
    tokio::task::block_in_place(|| node.logins.keyring.save())?;
    let user = &*login.user;
    let now_ms = node.clock.now().wall_ms;
    let id = base64::write_id(&random::bytes::<16>());
    let session = Session {
        login_ids: Vec::new(),
        entitlements: String::new(),
        renew_at_ms: 0,
        expires_at_ms: 0,
        ends_at_ms: now_ms + if user.starts_with(OIDC_PREFIX) { REFRESH_LIFETIME_MS } else { LOGIN_LIFETIME_MS },
        sealed_secret: secret.map(|secret| node.logins.keyring.seal(&purpose(user), secret)).transpose()?,
        address,
    };
    update(node, user, |before| {
        let earlier = before.into_iter().filter(|it| now_ms < it.expires_at_ms).flat_map(|it| it.login_ids);
        let login_ids = [id.clone()].into_iter().chain(earlier).take(LOGINS_MAX).collect();
        Some(Session { login_ids, ..session.clone() }.with_rights_of(login, now_ms))
    })
    .await?;
    leases::obtain(node, login).await;
    let claim = format!("{}.{id}.{}", base64::write_id(user.as_bytes()), now_ms + LOGIN_LIFETIME_MS);
    Ok(format!("{SESSION_TOKEN_PREFIX}{claim}.{}", node.logins.keyring.sign([KIND, &claim, challenge])))
}

/// Ends one login on every node. The user's objects go on.
///
/// # Errors
/// The session cannot be stored.
pub async fn end(node: &Arc<Node>, user: &str, id: &str) -> Result<()> {
    update(node, user, |session| {
        let mut session = session?;
        session.login_ids.retain(|other| other != id);
        Some(session)
    })
    .await
}

/// Returns `None` for a forged, expired or ended login.
pub fn verify_cookie(node: &Node, cookie: &str) -> Option<SessionLogin> {
    verify(node, cookie, "")
}

/// True if the text has the form of a bearer token.
pub(super) fn is_token(text: &str) -> bool {
    text.strip_prefix(SESSION_TOKEN_PREFIX).is_some_and(|parts| parts.split('.').count() == 5)
}

pub(super) fn verify_token(node: &Node, token: &str) -> Option<Verified> {
    let (code, verifier) = token.rsplit_once('.')?;
    Some(verify(node, code, &passwords::challenge(verifier))?.verified)
}

fn verify(node: &Node, text: &str, challenge: &str) -> Option<SessionLogin> {
    let (claim, signature) = text.strip_prefix(SESSION_TOKEN_PREFIX)?.rsplit_once('.')?;
    if !passwords::is_same(signature.as_bytes(), node.logins.keyring.sign([KIND, claim, challenge]).as_bytes()) {
        return None;
    }
    let [user, id, expiry] = claim.splitn(3, '.').collect::<Vec<_>>()[..] else { return None };
    let user = String::from_utf8(base64::read_id(user)?).ok()?;
    let session = Session::of(&node.catalog.load().access, &user)?;
    let expires_at_ms = session.expires_at_ms.min(expiry.parse().ok()?);
    let validity = Validity::Renewable { renew_at_ms: session.renew_at_ms.min(expires_at_ms), expires_at_ms };
    let verified =
        Verified { user: user.into(), entitlements: Some(Entitlements::read(&session.entitlements)), validity };
    let is_valid = node.clock.now().wall_ms < expires_at_ms && session.login_ids.iter().any(|other| other == id);
    is_valid.then(|| SessionLogin { id: id.to_owned(), verified })
}

/// Renews and removes sessions until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut retry_at_ms = HashMap::<Arc<str>, u64>::new();
    loop {
        tokio::time::sleep(leases::TICK).await;
        let access = node.catalog.load().access.clone();
        if access.documents.of_kind(KIND).next().is_none() || !leases::serves_meta_shard(&node) {
            continue;
        }
        let now_ms = node.clock.now().wall_ms;
        retry_at_ms.retain(|_, at_ms| now_ms < *at_ms);
        let due = access.documents.of_kind(KIND).filter_map(|(user, _)| {
            let session = Session::of(&access, user).filter(|_| !retry_at_ms.contains_key(user))?;
            let due_ms = if session.sealed_secret.is_some() { session.renew_at_ms } else { session.expires_at_ms };
            (due_ms.min(session.ends_at_ms) <= now_ms).then(|| renew(node.clone(), user.clone(), session))
        });
        let renewals = JoinSet::from_iter(due.take(RENEWALS_PER_TICK_MAX));
        let failed = renewals.join_all().await.into_iter().flatten();
        retry_at_ms.extend(failed.map(|user| (user, node.clock.now().wall_ms + RETRY_MS)));
    }
}

/// Returns the user if the renewal deserves a retry.
async fn renew(node: Arc<Node>, user: Arc<str>, before: Session) -> Option<Arc<str>> {
    let renewed = match ask_again(&node, &user, &before).await {
        Ok(renewed) => Some(renewed),
        Err(failure) if failure.is_temporary() => return Some(user),
        Err(why) => {
            tracing::info!(%user, %why, "the session of an external user has ended");
            None
        }
    };
    let now_ms = node.clock.now().wall_ms;
    let stored = update(&node, &user, |session| match (session?, &renewed) {
        // The user has logged in again meanwhile.
        (session, _) if session.ends_at_ms != before.ends_at_ms => Some(session),
        (session, Some((login, sealed_secret))) => {
            Some(Session { sealed_secret: sealed_secret.clone(), ..session }.with_rights_of(login, now_ms))
        }
        (_, None) => None,
    });
    let stored = stored.await;
    if let Some((login, _)) = &renewed {
        leases::obtain(&node, login).await;
    }
    stored.inspect_err(|error| tracing::warn!(%user, %error, "cannot store a session")).err().map(|_| user)
}

/// Returns the new rights, and the sealed secret for the next renewal.
async fn ask_again(
    node: &Arc<Node>,
    user: &str,
    session: &Session,
) -> std::result::Result<(Verified, Option<String>), LoginFailure> {
    let keyring = &node.logins.keyring;
    let now_ms = node.clock.now().wall_ms;
    let sealed = session.sealed_secret.as_ref().filter(|_| now_ms < session.ends_at_ms);
    let secret = sealed.and_then(|sealed| keyring.unseal(&purpose(user), sealed)).ok_or(LoginFailure::SessionEnded)?;
    let (login, next_secret) = if user.starts_with(OIDC_PREFIX) {
        node.logins.provider.as_ref().ok_or(LoginFailure::SessionEnded)?.refresh(secret, now_ms).await?
    } else {
        let name = kernel::auth::entitlements::username(user);
        (authentication::verify_quietly(node, &Attempt::new(name, &secret, session.address, "http")).await?, None)
    };
    if *login.user != *user {
        return Err(LoginFailure::SessionEnded);
    }
    let rotated = next_secret.map(|secret| keyring.seal(&purpose(user), &secret)).transpose();
    Ok((login, rotated.map_err(|error| LoginFailure::Token(error.text))?.or(sealed.cloned())))
}

async fn update(node: &Arc<Node>, user: &str, edit: impl Fn(Option<Session>) -> Option<Session>) -> Result<()> {
    store_documents(node, |access| {
        let text = edit(Session::of(access, user)).map(|session| serde_json::json!(session).to_string());
        vec![documents::change(KIND, user, text.as_deref())]
    })
    .await
}

fn purpose(user: &str) -> String {
    format!("the session of {user}")
}
