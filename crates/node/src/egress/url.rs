// SPDX-License-Identifier: Apache-2.0
//! Turns a URL and a user's headers into the place to connect to, and the request to send there.
//!
//! Invariant: one parser reads the URL for the guard and for the request, so the two cannot disagree on the host.
//! Source: RFC 3986, section 3.2; RFC 9110, section 7.6.1.

use super::error::EgressError;
use bytes::Bytes;
use contract::service::HttpRequest;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, USER_AGENT};
use http::{HeaderName, HeaderValue, Method, Request, Uri};
use http_body_util::Full;

/// These headers frame or steer a request, so only the client sets them.
const OWN_HEADERS: [&str; 9] =
    ["connection", "content-length", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Requests with the same origin may share a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    pub uses_tls: bool,
    /// Without the brackets of IPv6.
    pub host: String,
    pub port: u16,
}

/// An `http` or `https` URL. It may hold secrets, so this type has no `Debug`.
pub struct Url {
    pub origin: Origin,
    uri: Uri,
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, EgressError> {
        let uri: Uri = text.parse().map_err(|_| EgressError::BadUrl)?;
        let (uses_tls, usual_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err(EgressError::BadUrl),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or(EgressError::BadUrl)?;
        // The library reads a malformed port as no port.
        let port = match split_authority(&uri).1.strip_prefix(host) {
            Some("") => Some(usual_port),
            _ => uri.port_u16(),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Url { origin: Origin { uses_tls, host, port: port.ok_or(EgressError::BadUrl)? }, uri })
    }

    /// The host as the URL spells it.
    pub fn host(&self) -> &str {
        self.uri.host().unwrap_or_default()
    }

    /// Builds the `POST`. The URL's user and password become the header `authorization`, unless the caller set it.
    pub fn request(&self, method: &Method, wanted: &HttpRequest) -> Result<Request<Full<Bytes>>, EgressError> {
        // A publisher or an operator may put any UTF-8 text into a header, and HTTP carries such bytes (RFC 9110,
        // section 5.5). `HeaderValue::from_str` takes only ASCII, so every attempt of such a request would fail.
        let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).map_err(|_| EgressError::BadHeader);
        let mut request = Request::new(Full::new(wanted.body.clone()));
        *request.method_mut() = method.clone();
        let target =
            self.uri.query().map_or(self.uri.path().to_owned(), |query| format!("{}?{query}", self.uri.path()));
        *request.uri_mut() = target.parse().map_err(|_| EgressError::BadUrl)?;
        let (user, host) = split_authority(&self.uri);
        let headers = request.headers_mut();
        headers.insert(HOST, value(host)?);
        headers.insert(CONTENT_LENGTH, wanted.body.len().into());
        headers.insert(USER_AGENT, HeaderValue::from_static("polylog"));
        if let Some(user) = user {
            let colon = if user.contains(':') { "" } else { ":" };
            let user = ops::text::query::path_name(user).unwrap_or_else(|_| user.to_owned());
            let credentials = model::base64::write((user + colon).as_bytes());
            headers.insert(AUTHORIZATION, value(&format!("Basic {credentials}"))?);
        }
        for (name, text) in &wanted.headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| EgressError::BadHeader)?;
            if !OWN_HEADERS.contains(&name.as_str()) {
                headers.try_insert(name, value(text)?).map_err(|_| EgressError::BadHeader)?;
            }
        }
        Ok(request)
    }
}

/// The user with the password, and the host with the port.
fn split_authority(uri: &Uri) -> (Option<&str>, &str) {
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host))
}
