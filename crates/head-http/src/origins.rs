// SPDX-License-Identifier: Apache-2.0
//! Keeps foreign web pages from using a browser against the broker, and admits the pages in `web.origins`.
//!
//! - A browser names the calling page in `Origin`, or at least tells in `Sec-Fetch-Site` that the page is foreign.
//!   Such a request is refused whatever its credentials, because a browser adds passwords and certificates by itself.
//! - DNS rebinding makes a foreign page look like the broker's own, but keeps the foreign `Host`.
//!   Such a request may not be `guest` or `anonymous`. Neither may a request that a proxy has forwarded.
//!
//! Must not know: users and rights. Source: the CORS protocol of the Fetch standard.

use crate::Settings;
use crate::errors::{Kind, Refusal};
use crate::message::{Request, Response};

/// Chromium keeps the answer to a preflight for at most two hours.
const PREFLIGHT_AGE_S: &str = "7200";
const EXPOSED_HEADERS: &str = "retry-after, x-amzn-query-error, x-amzn-requestid";

/// An entry without a scheme lists nothing. `null` in particular is the origin of any sandboxed page.
fn listed(settings: &Settings) -> impl Iterator<Item = &str> {
    settings.origins.split([' ', ',']).map(|origin| origin.trim_end_matches('/')).filter(|it| it.contains("://"))
}

/// Returns the listed origin of the calling page, or `None` if no page of another origin calls.
///
/// # Errors
/// A page calls that `web.origins` does not list.
pub fn admit(request: &Request, settings: &Settings) -> Result<Option<String>, Refusal> {
    match (request.header("origin"), request.header("sec-fetch-site")) {
        (None, None | Some("same-origin" | "none")) => Ok(None),
        (Some(origin), _) if listed(settings).any(|known| known.eq_ignore_ascii_case(origin)) => {
            Ok(Some(origin.to_owned()))
        }
        _ => Err(Kind::ForeignPage.because("a web page may use the broker only if web.origins lists its origin")),
    }
}

/// Whether the request may act as a user whose credentials everybody knows.
pub fn is_direct(request: &Request, settings: &Settings) -> bool {
    let is_listed = |host: &str| {
        listed(settings).filter_map(|it| it.split_once("://")).any(|(_, known)| known.eq_ignore_ascii_case(host))
    };
    let is_forwarded = ["forwarded", "x-forwarded-for"].iter().any(|name| request.header(name).is_some());
    !is_forwarded && request.header("host").is_none_or(|host| !contract::hosts::may_be_rebound(host) || is_listed(host))
}

/// Answers the request of a browser whether a listed page may send a request. `None` for any other request.
pub fn preflight(request: &Request) -> Option<Response> {
    request.header("access-control-request-method").filter(|_| request.method == "OPTIONS")?;
    let headers = request.header("access-control-request-headers").unwrap_or_default();
    let response = Response::empty(204)
        .with_header("access-control-allow-methods", "GET, POST")
        .with_header("access-control-allow-headers", headers)
        .with_header("access-control-allow-private-network", "true")
        .with_header("access-control-max-age", PREFLIGHT_AGE_S);
    Some(response.named("preflight"))
}

/// Lets the page of this origin read the response.
pub fn share(response: Response, origin: Option<String>) -> Response {
    let Some(origin) = origin else { return response };
    response
        .with_header("access-control-allow-origin", origin)
        .with_header("access-control-allow-credentials", "true")
        .with_header("access-control-expose-headers", EXPOSED_HEADERS)
        .with_header("vary", "origin")
}
