// SPDX-License-Identifier: Apache-2.0
//! Finds the caller of an HTTP request from its `Authorization` header, or else from its client certificate.
//!
//! A request without the header never acts as `guest`, because any web page can make a browser send such a request.
//! Must not know: rights, or how a secret is verified. Source: RFC 7617 (Basic), RFC 6750 (Bearer).

use crate::guard;
use crate::listener::Client;
use axum::extract::ConnectInfo;
use axum::http::header;
use axum::http::request::Parts;
use contract::users::GUEST;
use kernel::telemetry::refusal::Requester;
use model::base64;
use node::Node;
use node::access::attempt::{Attempt, Verified};
use node::access::authentication;
use node::access::failures::LoginFailure;
use node::access::{certificates, grants};
use node::net::certificate::Subject;
use ops::admin::host::Host;
use ops::admin::{Admin, AdminError, ErrorKind};
use secrets::passwords;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// # Errors
/// `Unauthenticated` for missing or wrong credentials, `Unavailable` while nobody can judge them.
pub async fn log_in(node: &Arc<Node>, host: Arc<dyn Host>, head: &Parts) -> Result<Admin, AdminError> {
    let Some(header) = head.headers.get(header::AUTHORIZATION) else {
        let missing = || AdminError::new(ErrorKind::Unauthenticated, "this request needs a user and a password");
        return of_certificate(node, host, head, certificate(node, head).ok_or_else(missing)?);
    };
    let (scheme, secret) = header.to_str().ok().and_then(|header| header.split_once(' ')).unwrap_or_default();
    let login = match (scheme.to_ascii_lowercase().as_str(), secret.trim()) {
        ("bearer", token) if passwords::is_same(token.as_bytes(), node.logins.operator_token.as_bytes()) => {
            return Ok(Admin::operator(host, peer(head)));
        }
        _ if let Err(reason) = node.check_logins(peer(head), "http") => return Err(AdminError::unavailable(reason)),
        ("bearer", token) if let Some(admin) = of_sql(node, &host, token, peer(head)) => return Ok(admin),
        ("bearer", token) => verify(node, head, "", token).await?,
        (scheme, encoded) => {
            let pair = base64::read(encoded).filter(|_| scheme == "basic").and_then(|it| String::from_utf8(it).ok());
            let (user, password) = pair.as_deref().and_then(|pair| pair.split_once(':')).unwrap_or_default();
            verify(node, head, user, password).await?
        }
    };
    let Verified { user, entitlements, .. } = login.ok_or_else(failed)?;
    Ok(Admin::new(host, user, peer(head)).entitled(entitlements))
}

/// The client's certificate, if the operator lets a certificate log in.
pub fn certificate<'a>(node: &Node, head: &'a Parts) -> Option<&'a Subject> {
    let client =
        head.extensions.get::<ConnectInfo<Client>>().filter(|_| !node.logins.https.mapping_rules.is_empty())?;
    client.0.certificate.get()?.as_ref()
}

fn of_certificate(node: &Node, host: Arc<dyn Host>, head: &Parts, subject: &Subject) -> Result<Admin, AdminError> {
    node.check_logins(peer(head), "http").map_err(AdminError::unavailable)?;
    let failure = match certificates::identify(node, &node.catalog.load().access, &node.logins.https, subject) {
        Ok((user, entitlements)) if node.logins.admits(&user, trusted_peer(head)) => {
            return Ok(Admin::new(host, user, peer(head)).entitled(entitlements));
        }
        Ok(_) => LoginFailure::Wrong,
        Err(failure) => failure,
    };
    let user = Some(&*subject.distinguished_name);
    failure.report(Requester { user, vhost: None, address: Some(peer(head)), protocol: Some("http") });
    Err(failed())
}

fn failed() -> AdminError {
    AdminError::new(ErrorKind::Unauthenticated, "Login failed")
}

/// Returns the holder of a SQL grant or of the worker's token.
pub fn of_sql(node: &Node, host: &Arc<dyn Host>, token: &str, peer: IpAddr) -> Option<Admin> {
    if passwords::is_same(token.as_bytes(), node.logins.worker_token.as_bytes()) {
        return Some(Admin::own_worker(host.clone(), peer));
    }
    let claim = grants::verify(&node.logins, &node.catalog.load().access, token, node.clock.now().wall_ms)?;
    Some(Admin::of_grant(host.clone(), claim))
}

/// The client's address. An unknown address counts as remote.
pub fn peer(head: &Parts) -> IpAddr {
    head.extensions.get::<ConnectInfo<Client>>().map_or(Ipv4Addr::UNSPECIFIED.into(), |client| client.0.peer.ip())
}

/// The client's address, for a decision that trusts loopback. A web page on the node's machine counts as remote,
/// and so does a request that a proxy has forwarded.
pub fn trusted_peer(head: &Parts) -> IpAddr {
    let is_forwarded = ["forwarded", "x-forwarded-for"].iter().any(|name| head.headers.contains_key(*name));
    let is_remote =
        is_forwarded || guard::may_be_rebound(&head.headers) || head.extensions.get::<guard::Public>().is_some();
    if is_remote { Ipv4Addr::UNSPECIFIED.into() } else { peer(head) }
}

/// Verifies a password, a key or a token, and logs a failure. `None` means that the secret is wrong.
///
/// # Errors
/// `Unavailable` while nobody can judge the secret.
pub async fn verify(node: &Arc<Node>, head: &Parts, user: &str, secret: &str) -> Result<Option<Verified>, AdminError> {
    let attempt = Attempt::new(user, secret, peer(head), "http");
    judged(verify_quietly(node, head, &attempt).await.inspect_err(|failure| attempt.report(failure)))
}

pub async fn verify_quietly(node: &Arc<Node>, head: &Parts, attempt: &Attempt) -> Result<Verified, LoginFailure> {
    let admits = |user: &str| node.logins.admits(user, trusted_peer(head));
    // Every web page knows this password, wherever `guest` may log in from.
    let may_be_page = *attempt.user == *GUEST && attempt.secret.0 == GUEST && guard::may_be_rebound(&head.headers);
    if may_be_page || !admits(&attempt.user) {
        return Err(LoginFailure::Wrong);
    }
    let login = authentication::verify_quietly(node, attempt).await?;
    if admits(&login.user) { Ok(login) } else { Err(LoginFailure::Wrong) }
}

/// Tells a wrong secret from a secret that nobody has judged. Only the log has the details.
pub fn judged(outcome: Result<Verified, LoginFailure>) -> Result<Option<Verified>, AdminError> {
    match outcome {
        Err(LoginFailure::Overloaded) => Err(AdminError::unavailable("too many logins are waiting; try again later")),
        Err(failure) if failure.is_temporary() => {
            Err(AdminError::unavailable("the service that checks this login does not answer; try again later"))
        }
        outcome => Ok(outcome.ok()),
    }
}
