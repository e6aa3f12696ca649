// SPDX-License-Identifier: Apache-2.0
//! The question and the answer that all sources of logins share.
//!
//! Must not know: which source judges a secret.

use super::failures::LoginFailure;
use contract::login::Secret;
use contract::users::DEFAULT_EXCHANGE;
use kernel::auth::Entitlements;
use kernel::auth::entitlements::Entitlement;
use kernel::telemetry::refusal::Requester;
use std::net::IpAddr;
use std::sync::Arc;

/// A login with more entitlements is refused, because they travel with each command between nodes.
const ENTITLEMENTS_BYTES_MAX: usize = 8 * 1024;
/// The kernel's bound of a user's name.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// A client's secret, with everything that the HTTP back end and the log learn about the client.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Empty for a bearer token.
    pub user: Arc<str>,
    pub secret: Secret,
    pub address: IpAddr,
    pub protocol: &'static str,
    /// The namespace that the login name or the listener picks.
    pub namespace: Option<Arc<str>>,
    pub client_id: Arc<str>,
    /// The client can create objects that act for their owner, so an external user needs a lease.
    pub needs_lease: bool,
}

/// The user whom a secret has proven.
#[derive(Clone, Debug)]
pub struct Verified {
    pub user: Arc<str>,
    pub entitlements: Option<Entitlements>,
    pub validity: Validity,
}

/// How long a secret holds. Times are Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    Password,
    AccessKey,
    /// The client must bring a new token.
    Token {
        expires_at_ms: u64,
    },
    /// The node verifies the same secret again.
    Renewable {
        renew_at_ms: u64,
        expires_at_ms: u64,
    },
}

impl Attempt {
    pub fn new(user: &str, secret: &str, address: IpAddr, protocol: &'static str) -> Attempt {
        let secret = Secret(secret.to_owned().into());
        Attempt {
            user: user.into(),
            secret,
            address,
            protocol,
            namespace: None,
            client_id: "".into(),
            needs_lease: true,
        }
    }

    /// The secret as text. No token has other bytes.
    pub(super) fn text(&self) -> &str {
        str::from_utf8(&self.secret.0).unwrap_or_default()
    }

    pub fn report(&self, failure: &LoginFailure) {
        // Some clients put their token into the field of the name.
        let user = Some(&*self.user).filter(|user| !user.is_empty() && !contract::login::is_token(user.as_bytes()));
        failure.report(Requester { user, vhost: None, address: Some(self.address), protocol: Some(self.protocol) });
    }
}

impl Validity {
    pub fn expires_at_ms(self) -> Option<u64> {
        match self {
            Validity::Password | Validity::AccessKey => None,
            Validity::Token { expires_at_ms } | Validity::Renewable { expires_at_ms, .. } => Some(expires_at_ms),
        }
    }
}

impl Verified {
    pub(super) fn local(user: Arc<str>, validity: Validity) -> Verified {
        Verified { user, entitlements: None, validity }
    }

    /// # Errors
    /// The name or the entitlements are unusable.
    pub(super) fn external(prefix: &str, name: &str, words: &[String], validity: Validity) -> Result<Verified, String> {
        let user = format!("{prefix}{name}");
        if name.is_empty() || user.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            return Err("the user's name is empty or too long, or contains a control character".to_owned());
        }
        let has_scope = words.iter().any(|word| matches!(Entitlement::parse(word), Some(Entitlement::Scope { .. })));
        let default_topic = has_scope.then(|| format!("default-topic:{DEFAULT_EXCHANGE}"));
        let entitlements = Entitlements::of(words.iter().chain(&default_topic).map(String::as_str));
        if entitlements.as_str().len() > ENTITLEMENTS_BYTES_MAX {
            return Err(format!("the roles and scopes of {user} exceed {ENTITLEMENTS_BYTES_MAX} bytes"));
        }
        Ok(Verified { user: user.into(), entitlements: Some(entitlements), validity })
    }
}
