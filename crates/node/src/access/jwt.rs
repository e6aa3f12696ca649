// SPDX-License-Identifier: Apache-2.0
//! Validates the signed bearer tokens of an identity provider.
//!
//! A token proves a name and nothing else: the user must exist, and scopes give no rights.
//! Must not know: where the keys come from (`jwks.rs`), or the protocol that carried the token.
//! Source: RFC 7515 (signatures), RFC 7519 (claims), RFC 8725 (pitfalls).

use super::jwks::KeySet;
use crate::settings::Settings;
use model::base64;
use serde_json::Value;
use std::sync::Arc;

/// A longer token is refused unread.
const TOKEN_BYTES_MAX: usize = 32 * 1024;
/// The provider's clock may be this far ahead, as in Apache Kafka.
const CLOCK_SKEW_MS: u64 = 30_000;

/// The one identity provider that the node trusts.
pub struct Issuer {
    pub keys: Arc<KeySet>,
    name: String,
    audience: String,
    user_claim: String,
}

impl Issuer {
    /// Returns `None` if the settings name no provider.
    ///
    /// # Errors
    /// The settings are incomplete, or the keys are unusable.
    pub fn open(settings: &Settings) -> Result<Option<Issuer>, String> {
        if settings.oauth_jwks.is_empty() {
            return Ok(None);
        }
        // Without both checks, a token for any other application of the provider would pass.
        if settings.oauth_issuer.is_empty() || settings.oauth_audience.is_empty() {
            return Err("oauth.jwks needs oauth.issuer and oauth.audience".to_owned());
        }
        let keys = KeySet::open(&settings.oauth_jwks, &settings.oauth_ca_file);
        Ok(Some(Issuer {
            keys: Arc::new(keys.map_err(|error| format!("cannot use oauth.jwks: {error}"))?),
            name: settings.oauth_issuer.clone(),
            audience: settings.oauth_audience.clone(),
            user_claim: settings.oauth_user_claim.clone(),
        }))
    }

    /// Returns the token's user and its expiry in Unix milliseconds. The caller checks the expiry.
    pub fn validate(&self, token: &str, now_ms: u64) -> Option<(String, u64)> {
        let claims = self.signed_claims(token)?;
        let time_ms = |seconds: &Value| seconds.as_f64().map(|seconds| (seconds * 1000.0) as u64);
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let is_valid = claims["iss"] == self.name
            && audiences.iter().any(|audience| *audience == self.audience)
            && claims.get("nbf").map_or(Some(0), time_ms)? <= now_ms + CLOCK_SKEW_MS;
        is_valid.then_some((claims[&self.user_claim].as_str()?.to_owned(), time_ms(&claims["exp"])?))
    }

    fn signed_claims(&self, token: &str) -> Option<Value> {
        let json = |part| serde_json::from_slice::<Value>(&base64::read_id(part)?).ok();
        let (signed, signature) = token.rsplit_once('.').filter(|_| token.len() <= TOKEN_BYTES_MAX)?;
        let (header, claims) = signed.split_once('.')?;
        // `crit` lists extensions that a reader must understand, and this reader knows none.
        let header = json(header).filter(|header| header.get("crit").is_none())?;
        let id = header["kid"].as_str();
        let algorithm = header["alg"].as_str()?;
        self.keys.has_signed(id, algorithm, signed.as_bytes(), &base64::read_id(signature)?).then(|| json(claims))?
    }
}
