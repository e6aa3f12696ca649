// SPDX-License-Identifier: Apache-2.0
//! The way to the broker as one user: Kafka's protocol for records, and HTTP for everything else.
//!
//! Owns: the credentials, and the SQLSTATE of each refusal. Must not know: what the requests mean.
//! Bounds: a request has [`TIMEOUT`], and an answer [`ANSWER_BYTES_MAX`]; beyond either, the request fails.

use kafka_client::{Client, ClientError, Config, Sasl, Tls, tls};
use kafka_wire::ErrorCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sql_api::query::Failure;
use sql_api::worker::{Addresses, Secret};
use std::fmt::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: u64 = 64 << 20;

/// The SQLSTATE of a failure that another attempt may escape, such as a broker that restarts.
pub const LOST: &str = "08006";

#[derive(Clone, Debug)]
pub enum Credentials {
    Token(Secret),
    Password { user: String, password: Secret },
}

/// Clones share their credentials.
#[derive(Clone, Debug)]
pub struct Broker(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    addresses: Addresses,
    credentials: Mutex<Credentials>,
    kafka_tls: Option<Tls>,
    agent: ureq::Agent,
}

/// A failed HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// 0 if no answer came.
    pub status: u16,
    pub message: String,
}

impl Broker {
    /// Connects to nothing yet.
    ///
    /// # Errors
    /// An address needs TLS, and the trusted authorities are unreadable.
    pub fn new(addresses: &Addresses, credentials: Credentials) -> Result<Broker, Failure> {
        // A busy node evicts idle connections, and a change that meets the eviction could not be repeated safely.
        let mut config = (ureq::Agent::config_builder().proxy(None).max_redirects(0).max_idle_connections(0))
            .http_status_as_error(false)
            .timeout_global(Some(TIMEOUT));
        let mut kafka_tls = None;
        if addresses.kafka_uses_tls || addresses.api_url.starts_with("https:") {
            let unusable = |why: tls::TlsError| Failure::new("F0000", why.to_string());
            let roots = addresses.ca_file.as_deref().map_or_else(tls::system_roots, tls::read_certificates);
            let roots = roots.map_err(unusable)?;
            let owned: Vec<_> = roots.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
            let https = TlsConfig::builder().unversioned_rustls_crypto_provider(tls::provider());
            config = config.tls_config(https.root_certs(RootCerts::new_with_certs(&owned)).build());
            if addresses.kafka_uses_tls {
                kafka_tls = Some(Tls::new(roots, None).map_err(unusable)?);
            }
        }
        let addresses = addresses.clone();
        let credentials = Mutex::new(credentials);
        Ok(Broker(Arc::new(Shared { addresses, credentials, kafka_tls, agent: config.build().into() })))
    }

    pub fn addresses(&self) -> &Addresses {
        &self.0.addresses
    }

    /// Uses this token for every later request and connection.
    pub fn renew(&self, token: Secret) {
        *self.0.credentials.lock().unwrap_or_else(PoisonError::into_inner) = Credentials::Token(token);
    }

    fn credentials(&self) -> Credentials {
        self.0.credentials.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Opens a Kafka connection, which counts towards the user's connections.
    pub fn kafka(&self) -> Result<Client, Failure> {
        let broker = self.clone();
        let newest_token = move || match broker.credentials() {
            Credentials::Token(secret) | Credentials::Password { password: secret, .. } => secret.0,
        };
        let sasl = match self.credentials() {
            Credentials::Token(_) => Sasl::RenewedOauthBearer { token: Arc::new(newest_token) },
            Credentials::Password { user, password } => Sasl::Plain { user, password: password.0 },
        };
        let config = Config {
            tls: self.0.kafka_tls.clone(),
            sasl: Some(sasl),
            ignores_leaders: self.0.addresses.kafka_ignores_leaders,
            timeout: TIMEOUT,
            ..Config::new("polylog-sql")
        };
        Client::connect(&self.0.addresses.kafka, config).map_err(failure_of)
    }

    /// Reads the JSON at `path`, such as `/v1/sql/objects`.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        parse(&self.request("GET", path, None)?)
    }

    /// Like [`Broker::get`], with `None` for an object that is missing or hidden from the user.
    pub fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ApiError> {
        match self.get(path) {
            Err(ApiError { status: 403 | 404, .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Sends `body` as JSON, or nothing for `&()`. An empty answer reads as `null`.
    pub fn send<T: DeserializeOwned>(&self, method: &str, path: &str, body: &impl Serialize) -> Result<T, ApiError> {
        let json = serde_json::to_vec(body).map_err(unanswered)?;
        parse(&self.request(method, path, Some(&json[..]).filter(|json| *json != b"null"))?)
    }

    fn request(&self, method: &str, path: &str, json: Option<&[u8]>) -> Result<Vec<u8>, ApiError> {
        let authorization = match self.credentials() {
            Credentials::Token(token) => format!("Bearer {}", token.0),
            Credentials::Password { user, password } => {
                use base64::Engine;
                format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{user}:{}", password.0)))
            }
        };
        let url = format!("{}{path}", self.0.addresses.api_url.trim_end_matches('/'));
        let head = ureq::http::Request::builder().method(method).uri(url).header("authorization", authorization);
        // The broker wants this type for every change, also for a change without a body.
        let head = if method == "GET" { head } else { head.header("content-type", "application/json") };
        let response = match json {
            Some(json) => self.0.agent.run(head.body(json).map_err(unanswered)?),
            None if matches!(method, "GET" | "DELETE") => self.0.agent.run(head.body(()).map_err(unanswered)?),
            None => self.0.agent.run(head.body(&b""[..]).map_err(unanswered)?),
        };
        let mut response = response.map_err(unanswered)?;
        let body = response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec().map_err(unanswered)?;
        let status = response.status();
        if status.is_success() {
            return Ok(body);
        }
        // `/v1` explains in `detail`, and the registry in `message`.
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = problem["detail"].as_str().or(problem["message"].as_str());
        let message = message.map_or_else(|| format!("the broker answered {status}"), str::to_owned);
        Err(ApiError { status: status.as_u16(), message })
    }
}

fn unanswered(why: impl fmt::Display) -> ApiError {
    ApiError { status: 0, message: format!("the broker's API gave no answer: {why}") }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(if body.is_empty() { b"null" } else { body }).map_err(unanswered)
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}

impl From<ApiError> for Failure {
    fn from(ApiError { status, message }: ApiError) -> Failure {
        let code = match status {
            403 => "42501",
            404 => "42704",
            409 => "42710",
            400 | 405 | 410..=422 => "22023",
            // A token can expire while its renewal is on the way, so 401 may pass too.
            _ => LOST,
        };
        Failure::new(code, message)
    }
}

/// Gives a Kafka error its SQLSTATE.
pub fn failure_of(error: ClientError) -> Failure {
    use ErrorCode::*;
    let is_one_of = |number: i16, codes: &[ErrorCode]| codes.iter().any(|code| code.number() == number);
    let code = match &error {
        ClientError::NoTopic { .. } => "42P01",
        ClientError::Refused { error_code, .. } => match *error_code {
            number if is_one_of(number, &[UnknownTopicId, UnknownTopicOrPartition]) => "42P01",
            number if is_one_of(number, &[TopicAuthorizationFailed, GroupAuthorizationFailed]) => "42501",
            number if is_one_of(number, &[TransactionalIdAuthorizationFailed, ClusterAuthorizationFailed]) => "42501",
            number if is_one_of(number, &[InvalidRecord, MessageTooLarge, PolicyViolation, InvalidTimestamp]) => {
                "23000"
            }
            number if is_one_of(number, &[InvalidTopicException, InvalidPartitions, InvalidConfig]) => "22023",
            _ => LOST,
        },
        ClientError::Damaged { .. } => "XX001",
        ClientError::Cancelled => "57014",
        ClientError::Tls { .. } | ClientError::NeedsTls { .. } | ClientError::Unsupported { .. } => LOST,
        ClientError::Unreachable { .. } | ClientError::Lost { .. } | ClientError::Silent { .. } => LOST,
        ClientError::Login { .. } | ClientError::Malformed { .. } | ClientError::NoLeader { .. } => LOST,
    };
    Failure::new(code, error.to_string())
}

/// Escapes a name for one segment of a URL's path.
pub fn escape(name: &str) -> String {
    let mut escaped = String::new();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _infallible = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}
