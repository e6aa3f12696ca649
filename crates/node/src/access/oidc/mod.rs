// SPDX-License-Identifier: Apache-2.0
//! The one OpenID Connect provider that the node trusts.
//!
//! Owns: discovery, the refresh of the keys, and the validation of tokens. Must not know: who presents a token.
//! Invariants:
//! - No token and no redirect chooses an address.
//! - Only a token with an unknown key waits for the provider. The known keys stay in use while the provider is down.
//!
//! Source: OpenID Connect Discovery 1.0, RFC 7519 (claims), RFC 8725 (pitfalls).

mod claims;
mod code_flow;
mod keys;

pub use code_flow::PendingLogin;

use super::attempt::{Validity, Verified};
use super::cache::LoginCache;
use super::failures::LoginFailure;
use crate::settings::Settings;
use arc_swap::ArcSwap;
use claims::ClaimMapping;
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use kernel::auth::entitlements::OIDC_PREFIX;
use keys::Keys;
use serde_json::Value;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// A longer token is refused unread.
const TOKEN_BYTES_MAX: usize = 32 * 1024;
/// The provider's clock may be this far ahead, as in Apache Kafka.
const CLOCK_SKEW_S: u64 = 30;
/// A token with an unknown key causes a refresh, but not more often than this.
const REFRESH_PAUSE_MIN: Duration = Duration::from_secs(2);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const KEY_WAIT_MAX: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A larger answer fails the request.
const ANSWER_BYTES_MAX: u64 = 1024 * 1024;

pub struct Provider {
    issuer: String,
    audience: String,
    /// A file or an address. Empty means the address from discovery.
    jwks: String,
    mapping: ClaimMapping,
    client: Option<code_flow::Client>,
    http: ureq::Agent,
    /// The discovery document, or null.
    metadata: ArcSwap<Value>,
    keys: ArcSwap<CurrentKeys>,
    needs_refresh: Notify,
    /// The error of the last refresh.
    refreshed: watch::Sender<Option<String>>,
}

/// The cache ends with its keys, so a retired key admits no token that it has admitted before.
#[derive(Default)]
struct CurrentKeys {
    keys: Keys,
    cache: LoginCache,
}

impl Provider {
    /// Returns `None` if the settings name no provider. Contacts nobody, so that no provider can delay a start.
    ///
    /// # Errors
    /// The settings are incomplete or unsafe, or a file is unusable.
    pub fn open(settings: &Settings) -> Result<Option<Provider>, String> {
        let Settings { oauth_issuer: issuer, oauth_audience: audience, oauth_jwks: jwks, .. } = settings;
        if [issuer, audience, jwks, &settings.oauth_client_id].iter().all(|text| text.is_empty()) {
            return Ok(None);
        }
        // Without both checks, a token for any other application of the provider would pass.
        if issuer.is_empty() || audience.is_empty() {
            return Err("an identity provider needs oauth.issuer and oauth.audience".to_owned());
        }
        let provider = Provider {
            issuer: issuer.clone(),
            audience: audience.clone(),
            jwks: jwks.clone(),
            mapping: ClaimMapping::read(settings)?,
            client: code_flow::Client::read(settings)?,
            http: http_client(if jwks.contains("://") { jwks } else { issuer }, &settings.oauth_ca_file)?,
            metadata: ArcSwap::default(),
            keys: ArcSwap::default(),
            needs_refresh: Notify::new(),
            refreshed: watch::Sender::default(),
        };
        if provider.needs_discovery() {
            check_address(issuer).map_err(|why| format!("cannot use oauth.issuer: {why}"))?;
        }
        if !jwks.is_empty() {
            let checked = if jwks.contains("://") { check_address(jwks) } else { provider.load_keys() };
            checked.map_err(|why| format!("cannot use oauth.jwks: {why}"))?;
        }
        Ok(Some(provider))
    }

    /// The reason why the last refresh of the keys has failed.
    pub fn problem(&self) -> Option<String> {
        self.refreshed.borrow().clone()
    }

    /// Follows the provider's key rotation until the node stops.
    pub async fn refresh_keys(self: Arc<Provider>) {
        loop {
            let provider = self.clone();
            let refresh = tokio::task::spawn_blocking(move || provider.discover().and(provider.load_keys()));
            let Ok(outcome) = refresh.await else { return };
            let before = self.refreshed.send_replace(outcome.clone().err());
            match &outcome {
                Err(error) if before.as_ref() != Some(error) => {
                    tracing::warn!(%error, "cannot reach the identity provider: the known keys stay in use");
                }
                Ok(()) if before.is_some() => tracing::info!("the identity provider answers again"),
                _ => {}
            }
            tokio::time::sleep(REFRESH_PAUSE_MIN).await;
            tokio::select! {
                () = self.needs_refresh.notified() => {}
                () = tokio::time::sleep(if outcome.is_ok() { REFRESH_PAUSE_MAX } else { RETRY_PAUSE }) => {}
            }
        }
    }

    /// True if the token claims to come from this provider.
    pub(super) fn is_named_by(&self, token: &str) -> bool {
        token.len() <= TOKEN_BYTES_MAX && unverified(token)["iss"] == self.issuer
    }

    pub(super) fn cached(&self, token: &str, now_ms: u64) -> Option<Verified> {
        let cache = &self.keys.load().cache;
        cache.get(&cache.digest(token), now_ms)
    }

    /// Verifies an access token.
    pub(super) async fn verify(&self, token: &str, now_ms: u64) -> Result<Verified, LoginFailure> {
        let current = self.keys.load_full();
        let login = self.login_of(&[self.claims(token, &self.audience).await?], now_ms)?;
        current.cache.insert(current.cache.digest(token), &login);
        Ok(login)
    }

    /// The first token names the user. The login has the entitlements of all tokens, and ends with the first to expire.
    fn login_of(&self, tokens: &[Value], now_ms: u64) -> Result<Verified, LoginFailure> {
        let name = self.mapping.user(tokens.first().unwrap_or_default()).map_err(LoginFailure::Token)?;
        let expiries_ms = tokens.iter().map(|claims| (claims["exp"].as_f64().unwrap_or(0.0) * 1000.0) as u64);
        let expires_at_ms = expiries_ms.min().unwrap_or(0);
        if expires_at_ms <= now_ms {
            return Err(LoginFailure::Token(format!("the token of {OIDC_PREFIX}{name} has expired")));
        }
        let words = Vec::from_iter(tokens.iter().flat_map(|claims| self.mapping.entitlements(claims)));
        Verified::external(OIDC_PREFIX, name, &words, Validity::Token { expires_at_ms }).map_err(LoginFailure::Token)
    }

    /// Checks everything but the expiry, which tolerates no clock skew.
    async fn claims(&self, token: &str, audience: &str) -> Result<Value, LoginFailure> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(LoginFailure::Token(format!("the token exceeds {TOKEN_BYTES_MAX} bytes")));
        }
        let mut validation = Validation::default();
        validation.set_required_spec_claims(&["iss", "aud", "exp"]);
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(&[audience]);
        validation.leeway = CLOCK_SKEW_S;
        validation.validate_nbf = true;
        validation.validate_exp = false;
        let refused = |kind: &ErrorKind| {
            LoginFailure::Token(match kind {
                ErrorKind::InvalidIssuer => {
                    format!("the token's issuer {} is not oauth.issuer", unverified(token)["iss"])
                }
                ErrorKind::InvalidAudience => {
                    format!("the token is for {}, not for {audience:?}", unverified(token)["aud"])
                }
                ErrorKind::MissingRequiredClaim(claim) => format!("the token lacks the claim {claim}"),
                ErrorKind::ImmatureSignature => "the token is not valid yet: compare the clocks".to_owned(),
                ErrorKind::InvalidSignature => "the token's signature is wrong".to_owned(),
                _ => "the token is malformed".to_owned(),
            })
        };
        let decode = || self.keys.load().keys.decode(token, validation.clone()).map_err(|error| refused(error.kind()));
        if let Some(claims) = decode()? {
            return Ok(claims);
        }
        if !self.is_named_by(token) {
            return Err(refused(&ErrorKind::InvalidIssuer));
        }
        let problem = self.await_refresh().await;
        decode()?.ok_or_else(|| match problem {
            Some(problem) => LoginFailure::ProviderDown(problem),
            None => LoginFailure::Token("the provider's key set lacks the token's key".to_owned()),
        })
    }

    /// Asks for a refresh, and returns its error.
    async fn await_refresh(&self) -> Option<String> {
        let mut refreshed = self.refreshed.subscribe();
        self.needs_refresh.notify_one();
        match tokio::time::timeout(KEY_WAIT_MAX, refreshed.changed()).await {
            Ok(_) => self.problem(),
            Err(_) => Some("no answer in time".to_owned()),
        }
    }

    fn needs_discovery(&self) -> bool {
        self.jwks.is_empty() || self.client.is_some()
    }

    fn discover(&self) -> Result<(), String> {
        if !self.needs_discovery() {
            return Ok(());
        }
        let metadata = self.get(&format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/')))?;
        if metadata["issuer"] != self.issuer {
            return Err(format!(
                "the provider calls itself {}, and oauth.issuer differs from that",
                metadata["issuer"]
            ));
        }
        self.metadata.store(Arc::new(metadata));
        Ok(())
    }

    /// An address from the discovery document.
    fn endpoint(&self, name: &str) -> Result<String, String> {
        let metadata = self.metadata.load();
        let address = metadata[name].as_str().ok_or_else(|| format!("discovery has found no {name}"))?;
        check_address(address).map(|()| address.to_owned())
    }

    fn load_keys(&self) -> Result<(), String> {
        let document = match &*self.jwks {
            "" => self.get(&self.endpoint("jwks_uri")?)?,
            address if address.contains("://") => self.get(address)?,
            file => json(file, std::fs::read(file))?,
        };
        let keys = Keys::read(&document)?;
        let is_empty = keys.is_empty();
        if keys != self.keys.load().keys {
            self.keys.store(Arc::new(CurrentKeys { keys, cache: LoginCache::default() }));
        }
        if is_empty { Err("the key set has no key for signatures".to_owned()) } else { Ok(()) }
    }

    fn get(&self, address: &str) -> Result<Value, String> {
        let mut response = self.http.get(address).call().map_err(|error| format!("{address}: {error}"))?;
        if response.status() != 200 {
            return Err(format!("{address}: the status is {}", response.status()));
        }
        json(address, response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec())
    }
}

fn json(source: &str, bytes: Result<Vec<u8>, impl std::fmt::Display>) -> Result<Value, String> {
    let bytes = bytes.map_err(|error| format!("{source}: {error}"))?;
    serde_json::from_slice(&bytes).map_err(|error| format!("{source}: {error}"))
}

/// The claims without any check, only to choose a source and to word an error.
fn unverified(token: &str) -> Value {
    jsonwebtoken::dangerous::insecure_decode_claims(token).unwrap_or_default()
}

fn is_loopback(address: &str) -> bool {
    let uri = address.parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn check_address(address: &str) -> Result<(), String> {
    match address.starts_with("https://") || (address.starts_with("http://") && is_loopback(address)) {
        true => Ok(()),
        false => Err(format!("an address beyond loopback must start with https://, unlike {address:?}")),
    }
}

fn http_client(address: &str, ca_file: &str) -> Result<ureq::Agent, String> {
    let config = ureq::Agent::config_builder().max_redirects(0).http_status_as_error(false).max_idle_connections(0);
    let config = if is_loopback(address) { config.proxy(None) } else { config };
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(tls_config::provider());
    if !ca_file.is_empty() {
        let roots = crate::net::tls::certificates(Path::new(ca_file))?;
        let roots = Vec::from_iter(roots.iter().map(|der| Certificate::from_der(der).to_owned()));
        tls = tls.root_certs(RootCerts::new_with_certs(&roots));
    }
    Ok(config.timeout_global(Some(REQUEST_TIMEOUT)).tls_config(tls.build()).build().into())
}
