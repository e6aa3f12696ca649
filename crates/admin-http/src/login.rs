// SPDX-License-Identifier: Apache-2.0
//! Finds the caller of an HTTP request from its `Authorization` header.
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
use node::access::failures::LoginFailure;
use node::access::login_queue::Overloaded;
use node::access::{grants, password_check};
use ops::admin::host::Host;
use ops::admin::{Admin, AdminError, ErrorKind};
use secrets::passwords;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// # Errors
/// `Unauthenticated` for missing or wrong credentials, `Unavailable` while too many password checks wait.
pub async fn log_in(node: &Arc<Node>, host: Arc<dyn Host>, head: &Parts) -> Result<Admin, AdminError> {
    let Some(header) = head.headers.get(header::AUTHORIZATION) else {
        return Err(AdminError::new(ErrorKind::Unauthenticated, "this request needs a user and a password"));
    };
    let (scheme, secret) = header.to_str().ok().and_then(|header| header.split_once(' ')).unwrap_or_default();
    let mut claimed = None;
    let user = match (scheme.to_ascii_lowercase().as_str(), secret.trim()) {
        ("bearer", token) if passwords::is_same(token.as_bytes(), node.logins.operator_token.as_bytes()) => {
            return Ok(Admin::operator(host, peer(head)));
        }
        _ if let Err(reason) = node.check_logins(peer(head), "http") => return Err(AdminError::unavailable(reason)),
        ("bearer", token) if let Some(admin) = of_sql(node, &host, token, peer(head)) => return Ok(admin),
        ("bearer", token) => Ok(bearer(node, head, token)),
        ("basic", encoded) => {
            let login = base64::read(encoded).and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
            match login.split_once(':') {
                Some((user, password)) => basic(node, head, claimed.insert(user.to_owned()), password).await,
                None => Ok(None),
            }
        }
        _ => Ok(None),
    };
    let requester =
        Requester { user: claimed.as_deref(), vhost: None, address: Some(peer(head)), protocol: Some("http") };
    match user {
        Ok(Some(user)) => Ok(Admin::new(host, user, peer(head))),
        Ok(None) => {
            LoginFailure::Wrong.report(requester);
            Err(AdminError::new(ErrorKind::Unauthenticated, "Login failed"))
        }
        Err(Overloaded) => {
            LoginFailure::Overloaded.report(requester);
            Err(AdminError::unavailable("too many logins are waiting; try again later"))
        }
    }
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

fn bearer(node: &Node, head: &Parts, token: &str) -> Option<Arc<str>> {
    let (user, _) = node.logins.check_token(&node.catalog.load().access, token, node.clock.now().wall_ms)?;
    node.logins.admits(&user, trusted_peer(head)).then_some(user)
}

pub async fn basic(node: &Arc<Node>, head: &Parts, user: &str, password: &str) -> Result<Option<Arc<str>>, Overloaded> {
    // Every web page knows this password, wherever `guest` may log in from.
    let may_be_page = (user, password) == (GUEST, GUEST) && guard::may_be_rebound(&head.headers);
    let is_right = !may_be_page
        && node.logins.admits(user, trusted_peer(head))
        && password_check::check(node, peer(head), user, password.as_bytes()).await?;
    Ok(is_right.then(|| user.into()))
}
