// SPDX-License-Identifier: Apache-2.0
//! Keeps foreign web pages from using an operator's browser against the node.
//!
//! - A browser names the calling page in `Origin` and `Sec-Fetch-Site`, so a change refuses foreign values.
//! - An HTML form cannot send `application/json`, so a change accepts no other media type. The console is the
//!   exception: its forms carry a token.
//! - DNS rebinding makes a foreign page look local but keeps the foreign `Host`, which a loopback listener refuses.
//!   Every listener refuses such a request the trust of loopback, and `guest`'s well-known password.
//!
//! Owns: these checks, which run before every handler. Must not know: users and rights.

use crate::answer::{JSON_TYPE, Refused};
use crate::{console, registry};
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, StatusCode};
use std::net::IpAddr;

/// Marks a request that came through the proxy at `http.public_url`. Such a request is never local.
#[derive(Clone, Copy)]
pub struct Public;

/// Returns true if the request's `Host` or `Origin` names `public_url`, and restores a `Host` that the proxy replaced.
pub fn mark_public(request: &mut Request, public_url: &str) -> bool {
    let Some((_, host)) = public_url.split_once("://") else { return false };
    let names = |header, wanted| text(request.headers(), header).is_some_and(|it| it.eq_ignore_ascii_case(wanted));
    let is_public = names("host", host) || names("origin", public_url);
    if is_public && let Ok(host) = host.parse() {
        request.headers_mut().insert("host", host);
        request.extensions_mut().insert(Public);
    }
    is_public
}

/// # Errors
/// 403 for a foreign host or origin, 415 for a change that is not JSON.
pub fn check(method: &Method, path: &str, headers: &HeaderMap, is_loopback_listener: bool) -> Result<(), Refused> {
    check_host(headers, is_loopback_listener)?;
    if method.is_safe() || registry::owns(path) {
        return Ok(());
    }
    if is_foreign(headers) {
        let why = "a page of another origin cannot change anything; behind a proxy, set http.public_url";
        return Err(Refused::new(StatusCode::FORBIDDEN, why));
    }
    if console::owns(path) {
        return Ok(());
    }
    check_type(method, headers, &[JSON_TYPE])
}

/// Like [`check`], for the schema registry. A request there may lack credentials, so no read may be foreign.
///
/// # Errors
/// 403 for a foreign host or origin, 415 for a change in none of the `types`.
pub fn check_registry(
    method: &Method,
    headers: &HeaderMap,
    is_loopback_listener: bool,
    types: &[&str],
) -> Result<(), Refused> {
    check_host(headers, is_loopback_listener)?;
    if is_foreign(headers) {
        return Err(Refused::new(StatusCode::FORBIDDEN, "a page of another origin cannot use the schema registry"));
    }
    if method.is_safe() { Ok(()) } else { check_type(method, headers, types) }
}

fn check_host(headers: &HeaderMap, is_loopback_listener: bool) -> Result<(), Refused> {
    if is_loopback_listener && !text(headers, "host").is_none_or(is_loopback_name) {
        let why = "a loopback listener accepts only a loopback name as Host; behind a proxy, set http.public_url";
        return Err(Refused::new(StatusCode::FORBIDDEN, why));
    }
    Ok(())
}

fn check_type(method: &Method, headers: &HeaderMap, types: &[&str]) -> Result<(), Refused> {
    let has_body = headers.contains_key("transfer-encoding")
        || text(headers, "content-length").is_some_and(|length| length != "0");
    let media_type = text(headers, "content-type").and_then(|value| value.split(';').next()).unwrap_or_default();
    // Tools send PUT and DELETE without a body and without a type. A form can send neither method.
    if (has_body || method == Method::POST) && !types.iter().any(|known| media_type.trim().eq_ignore_ascii_case(known))
    {
        return Err(Refused::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a change needs Content-Type: application/json"));
    }
    Ok(())
}

/// Returns true if a browser sent the request for a page of another origin.
pub fn is_foreign(headers: &HeaderMap) -> bool {
    let is_own = |origin: &str| {
        let ends = origin.split_once("://").zip(text(headers, "host"));
        ends.is_some_and(|((_, authority), host)| authority.eq_ignore_ascii_case(host))
    };
    !text(headers, "origin").is_none_or(is_own)
        || !matches!(text(headers, "sec-fetch-site"), None | Some("same-origin" | "none"))
}

/// True if anybody can own the request's `Host` in the public DNS, and so can point a browser at the node.
pub fn may_be_rebound(headers: &HeaderMap) -> bool {
    text(headers, "host").is_some_and(contract::hosts::may_be_rebound)
}

/// A header that is not ASCII reads as empty, which no check accepts.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn is_loopback_name(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
    })
}
