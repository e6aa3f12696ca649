// SPDX-License-Identifier: Apache-2.0
//! The node's one HTTP client for addresses that users chose, such as alert channels and webhooks.
//!
//! ```text
//! url.rs -> an idle connection of pool.rs, or: lookups.rs -> guard.rs -> a new connection of pool.rs
//! ```
//! Owns: the course and the deadline of one request. Must not know: the purpose of a request.
//! Invariants:
//! - The client connects only to addresses that the guard has just admitted. No redirect or proxy chooses another.
//! - `egress.allow` changes only with a restart, so no pooled connection outlives the list that admitted it.

mod error;
mod guard;
mod lookups;
mod pool;
mod url;

pub use error::EgressError;
pub use guard::{Guard, Listeners};
pub use pool::check_authorities;

use contract::service::{ANSWER_BYTES_MAX, HttpRequest, HttpResponse};
use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use lookups::Lookups;
use pool::{Connection, Pool};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

/// The busy and the idle sockets of services.
pub const SOCKETS_MAX: usize = contract::service::REQUESTS_MAX + pool::IDLE_MAX;
/// The client skips this much of an unwanted body to keep the connection.
const SKIPPED_BYTES_MAX: usize = 64 * 1024;
/// [`Client::judge`] waits this long for the resolver.
const JUDGE_WAIT: Duration = Duration::from_secs(3);

/// Clones share their connections.
#[derive(Clone)]
pub struct Client {
    lookups: Arc<Lookups>,
    pool: Arc<Pool>,
}

impl Client {
    /// Trusts the system's authorities, and those in `ca_file` unless that path is empty.
    pub fn new(guard: Guard, ca_file: &str) -> Client {
        Client { lookups: Lookups::new(guard), pool: Pool::new(ca_file) }
    }

    /// Tells a user early of a URL that requests would not reach. A name that does not resolve now passes.
    ///
    /// # Errors
    /// The URL is malformed, or the guard refuses one of the host's present addresses.
    pub async fn judge(&self, url: &str) -> Result<(), EgressError> {
        match timeout(JUDGE_WAIT, self.lookups.find(&Url::parse(url)?.origin)).await {
            Ok(Err(error)) if error.is_refusal() => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends one request. Every status is an answer, even a redirect, and even if its body never ends.
    ///
    /// # Errors
    /// The guard refuses an address of the host, or no status arrives in time.
    pub async fn post(self, request: HttpRequest) -> Result<HttpResponse, EgressError> {
        self.call(Method::POST, request).await
    }

    /// Like [`Client::post`], with the method GET.
    ///
    /// # Errors
    /// As for [`Client::post`].
    pub async fn get(self, request: HttpRequest) -> Result<HttpResponse, EgressError> {
        self.call(Method::GET, request).await
    }

    async fn call(self, method: Method, request: HttpRequest) -> Result<HttpResponse, EgressError> {
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
        let sent = timeout_at(deadline, self.send(&method, &request)).await.map_err(|_| EgressError::Timeout)?;
        if let Err(refusal @ EgressError::Private(_)) = &sent {
            kernel::telemetry::refusal::Requester::default().refused("an outgoing request", "egress.allow", refusal);
        }
        let (connection, response) = sent?;
        let (head, mut incoming) = response.into_parts();
        let kept_bytes_max = request.answer_bytes_max.min(ANSWER_BYTES_MAX);
        let mut body = Vec::new();
        let read_bytes = timeout_at(deadline, read(&mut incoming, kept_bytes_max, &mut body)).await.ok().flatten();
        if read_bytes.is_some() {
            self.pool.keep(connection);
        }
        let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        Ok(HttpResponse {
            status: head.status.as_u16(),
            headers: head.headers.iter().map(|(name, value)| (name.as_str().to_owned(), text(value))).collect(),
            is_cut: read_bytes != Some(body.len()),
            body: body.into(),
        })
    }

    async fn send(
        &self,
        method: &Method,
        request: &HttpRequest,
    ) -> Result<(Connection, Response<Incoming>), EgressError> {
        let url = Url::parse(&request.url)?;
        let mut message = url.request(method, request)?;
        // A server may close an idle connection just as the request leaves, so a failure here earns one new connection.
        if let Some(mut connection) = self.pool.take(&url.origin)
            && connection.sender.ready().await.is_ok()
        {
            match connection.sender.send_request(message).await {
                Ok(response) => return Ok((connection, response)),
                Err(error) if error.is_parse() => return Err(EgressError::network(&error)),
                Err(_) => message = url.request(method, request)?,
            }
        }
        let addresses = self.lookups.find(&url.origin).await?;
        // The state of a TLS handshake is large, and few requests need one.
        let mut connection = Box::pin(self.pool.open(&url.origin, &addresses)).await?;
        let response = connection.sender.send_request(message).await.map_err(|error| EgressError::network(&error))?;
        Ok((connection, response))
    }
}

/// Returns the host of an `http` or `https` URL.
///
/// # Errors
/// `BadUrl` for every other text.
pub fn host_of(url: &str) -> Result<String, EgressError> {
    Url::parse(url).map(|url| url.host().to_owned())
}

/// Keeps the start of a body. Returns the size of the whole body, or `None` if the body is too long or broken.
async fn read(incoming: &mut Incoming, kept_bytes_max: usize, kept: &mut Vec<u8>) -> Option<usize> {
    let mut read_bytes = 0;
    while let Some(frame) = incoming.frame().await {
        let Ok(data) = frame.ok()?.into_data() else { continue };
        kept.extend_from_slice(&data[..data.len().min(kept_bytes_max - kept.len())]);
        read_bytes += data.len();
        if read_bytes > kept_bytes_max.max(SKIPPED_BYTES_MAX) {
            return None;
        }
    }
    Some(read_bytes)
}
