// SPDX-License-Identifier: Apache-2.0
//! An inbound webhook as its owner defines it, and the signatures of its providers.
//!
//! Owns: what each provider signs, its delivery id, and the headers that a record keeps. Must not know: HTTP's framing.
//! Invariants: signatures are compared in constant time. One request costs one HMAC for each secret, however many
//! signatures it offers.
//! Source: GitHub, "Validating webhook deliveries"; Stripe, "Verify webhook signatures manually";
//! Standard Webhooks 1.0.0.

use crate::signature::{self, Key};
use borsh::{BorshDeserialize, BorshSerialize};
use contract::cloud_event::TRACE_HEADERS;
use contract::inbound::SignedRequest;
use hmac::{Hmac, KeyInit, Mac};
use kernel::Ctx;
use kernel::auth::Action;
use model::base64;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// The record's header with the provider's delivery id.
pub const DELIVERY_ID: &str = "delivery-id";
/// The record's header with the webhook's name.
const WEBHOOK: &str = "inbound-webhook";
/// The providers' own libraries allow this distance between a signed time and the clock.
const TOLERANCE_S: u64 = 300;
const SECRET_BYTES_MAX: usize = 1024;
/// The id becomes the record's key, and so its routing key. A record lacks a longer id.
const DELIVERY_ID_BYTES_MAX: usize = 255;
/// A sender has one signature for each of its secrets. Further signatures are ignored.
const SIGNATURES_MAX: usize = 16;
/// No provider signs these headers, so a record lacks a value that is longer.
const HEADER_BYTES_MAX: usize = 1024;
const COMMON_HEADERS: [&str; 3] = ["content-type", "content-encoding", "user-agent"];
const GITHUB_DELIVERY: &str = "x-github-delivery";
const TIMESTAMP: &str = "webhook-timestamp";

/// Stores the bodies of a provider's signed requests in a topic. The secrets are apart, as for a webhook.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct InboundWebhook {
    pub name: String,
    pub provider: Provider,
    pub topic: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Provider {
    Github,
    Stripe,
    Standard,
}

/// The reason why a request is refused. Only the webhook's owner and the log may learn the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SignatureError {
    Missing,
    Wrong,
    /// The signature is right.
    Stale,
    /// The master key does not open the secret.
    NoSecret,
}

/// The signatures that a request offers. They cover `prefix`, and then the body.
struct Claim {
    prefix: String,
    time_s: Option<u64>,
    signatures: Vec<Vec<u8>>,
}

/// Svix, which sends for Clerk and others, spells the headers of Standard Webhooks with its own prefix.
fn header<'a>(request: &'a SignedRequest, name: &str) -> Option<&'a str> {
    let is_alias =
        |known: &str| known.strip_prefix("svix-").is_some_and(|it| name.strip_prefix("webhook-") == Some(it));
    request.headers.iter().find(|(known, _)| known == name || is_alias(known)).map(|(_, value)| value.as_str())
}

/// False for a request that no provider could have signed, which needs no lookup.
pub fn is_signed(request: &SignedRequest) -> bool {
    [Provider::Github, Provider::Stripe, Provider::Standard].iter().any(|provider| provider.claim(request).is_some())
}

impl InboundWebhook {
    /// The right to write the topic, if `ctx` lacks that right.
    pub fn missing_right(&self, ctx: &Ctx) -> Option<String> {
        (!ctx.allows_topic(&self.topic, Action::Write)).then(|| format!("write topic {}", self.topic))
    }
}

impl Provider {
    /// # Errors
    /// The form that this provider's secrets have.
    pub fn check_secret(self, secret: &str) -> Result<(), String> {
        match (self.mac(secret), self) {
            (Some(_), _) => Ok(()),
            (None, Provider::Github) => Err(format!("a secret has 1 to {SECRET_BYTES_MAX} bytes")),
            (None, Provider::Stripe) => Err("Stripe's signing secret begins with whsec_".to_owned()),
            (None, Provider::Standard) => Err("the secret is whsec_ and the base64 of 24 to 64 bytes".to_owned()),
        }
    }

    /// `now_s` counts from 1970.
    ///
    /// # Errors
    /// None of `secrets` has signed this request within five minutes of `now_s`. GitHub signs no time.
    pub fn verify(self, request: &SignedRequest, secrets: &[String], now_s: u64) -> Result<(), SignatureError> {
        let claim = self.claim(request).ok_or(SignatureError::Missing)?;
        let has_signed = |mac: Hmac<Sha256>| {
            let mac = mac.chain_update(&claim.prefix).chain_update(&request.body);
            claim.signatures.iter().any(|signature| mac.clone().verify_slice(signature).is_ok())
        };
        if !secrets.iter().filter_map(|secret| self.mac(secret)).any(has_signed) {
            return Err(if secrets.is_empty() { SignatureError::NoSecret } else { SignatureError::Wrong });
        }
        let is_stale = claim.time_s.is_some_and(|time_s| time_s.abs_diff(now_s) > TOLERANCE_S);
        if is_stale { Err(SignatureError::Stale) } else { Ok(()) }
    }

    /// Parses Stripe's body, so call this function only for a verified request.
    pub fn delivery_id(self, request: &SignedRequest) -> Option<String> {
        #[derive(Deserialize)]
        struct StripeEvent {
            id: String,
        }
        let id = match self {
            Provider::Github => header(request, GITHUB_DELIVERY)?.to_owned(),
            Provider::Stripe => serde_json::from_slice::<StripeEvent>(&request.body).ok()?.id,
            Provider::Standard => header(request, signature::ID)?.to_owned(),
        };
        (1..=DELIVERY_ID_BYTES_MAX).contains(&id.len()).then_some(id)
    }

    /// The headers of the record. They hold no signature, with which a reader could repeat the request.
    pub fn record_headers(self, request: &SignedRequest, delivery_id: Option<&str>) -> Vec<(String, String)> {
        let own: &[&str] = match self {
            Provider::Github => &[
                "x-github-event",
                GITHUB_DELIVERY,
                "x-github-hook-id",
                "x-github-hook-installation-target-id",
                "x-github-hook-installation-target-type",
            ],
            Provider::Stripe => &[],
            Provider::Standard => &[signature::ID, TIMESTAMP],
        };
        let names = COMMON_HEADERS.iter().chain(&TRACE_HEADERS).chain(own);
        let kept =
            names.filter_map(|name| Some((*name, header(request, name).filter(|it| it.len() <= HEADER_BYTES_MAX)?)));
        let added = [(WEBHOOK, &*request.name)].into_iter().chain(delivery_id.map(|id| (DELIVERY_ID, id)));
        added.chain(kept).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Stripe's key is the whole text with its prefix, although the text looks like a secret of Standard Webhooks.
    fn mac(self, secret: &str) -> Option<Hmac<Sha256>> {
        match self {
            Provider::Standard => Key::parse(secret).map(|Key(mac)| mac),
            Provider::Stripe if !secret.starts_with(signature::SECRET_PREFIX) => None,
            _ if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) => None,
            Provider::Github | Provider::Stripe => Hmac::new_from_slice(secret.as_bytes()).ok(),
        }
    }

    fn claim(self, request: &SignedRequest) -> Option<Claim> {
        Some(match self {
            Provider::Github => {
                let signature = hex(header(request, "x-hub-signature-256")?.strip_prefix("sha256=")?)?;
                Claim { prefix: String::new(), time_s: None, signatures: vec![signature] }
            }
            Provider::Stripe => {
                let parts = header(request, "stripe-signature")?.split(',');
                let time = parts.clone().find_map(|part| part.strip_prefix("t="))?;
                let signatures = parts.filter_map(|part| hex(part.strip_prefix("v1=")?)).take(SIGNATURES_MAX).collect();
                Claim { prefix: format!("{time}."), time_s: Some(time.parse().ok()?), signatures }
            }
            Provider::Standard => {
                let id = header(request, signature::ID)?;
                let time = header(request, TIMESTAMP)?;
                let parts = header(request, "webhook-signature")?.split(' ');
                let signatures = parts.filter_map(|part| base64::read(part.strip_prefix("v1,")?));
                let signatures = signatures.take(SIGNATURES_MAX).collect();
                Claim { prefix: format!("{id}.{time}."), time_s: Some(time.parse().ok()?), signatures }
            }
        })
    }
}

impl SignatureError {
    /// A sentence without its full stop.
    pub fn as_str(self) -> &'static str {
        match self {
            SignatureError::Missing => "the request lacks the signature of this provider",
            SignatureError::Wrong => "the signature does not fit the secret and the body",
            SignatureError::Stale => "the signed time is more than five minutes from the broker's clock",
            SignatureError::NoSecret => "the master key does not open the secret; set the secret again",
        }
    }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let (pairs, []) = text.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|[high, low]| Some((digit(*high)? * 16 + digit(*low)?) as u8)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_S: u64 = 1_614_265_330;

    /// The provider, its secret, the headers, the body, and the delivery id. GitHub and Standard Webhooks publish these
    /// signatures, and the Python package `stripe` has made the third.
    const VECTORS: [(Provider, &str, &str, &str, &str); 3] = [
        (
            Provider::Github,
            "It's a Secret to Everybody",
            "x-github-delivery: 72d3162e\n\
             x-hub-signature-256: sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17",
            "Hello, World!",
            "72d3162e",
        ),
        (
            Provider::Standard,
            "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
            "webhook-id: msg_p5jXN8AQM9LWM0D4loKWxJek\nwebhook-timestamp: 1614265330\n\
             webhook-signature: v1,AAAA v1a,AAAA v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
            r#"{"test": 2432232314}"#,
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
        ),
        (
            Provider::Stripe,
            "whsec_test_secret",
            "stripe-signature: t=1614265330,v1=00,v0=00,\
             v1=42b3d2b2181207b6b299df380bf37599bb895dc182467ba12e046b1916c4cd19",
            r#"{"id":"evt_1","object":"event"}"#,
            "evt_1",
        ),
    ];

    fn request(headers: &str, body: &str) -> SignedRequest {
        let headers = headers.lines().filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        SignedRequest { namespace: None, name: "in".into(), headers, body: body.to_owned().into() }
    }

    #[test]
    fn a_secret_needs_no_padding() {
        assert_eq!(Provider::Standard.check_secret(&format!("whsec_{}", "A".repeat(43))), Ok(()));
    }

    #[test]
    fn each_providers_own_signature_passes_and_no_changed_request_does() {
        let other = "whsec_YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFh".to_owned();
        for (provider, secret, headers, body, id) in VECTORS {
            let secrets = [other.clone(), secret.to_owned()];
            let verify = |headers: &str, body: &str, now_s| provider.verify(&request(headers, body), &secrets, now_s);
            let signed = request(headers, body);
            assert_eq!(verify(headers, body, TIME_S + TOLERANCE_S), Ok(()), "{provider:?}");
            assert_eq!(verify(&headers.replace("webhook-", "svix-"), body, TIME_S), Ok(()));
            assert_eq!(provider.delivery_id(&signed).unwrap(), id);
            assert!(provider.record_headers(&signed, None).iter().all(|(name, _)| !name.contains("signature")));
            assert_eq!(provider.verify(&signed, &secrets[..1], TIME_S), Err(SignatureError::Wrong));
            assert_eq!(verify(headers, &format!("{body} "), TIME_S), Err(SignatureError::Wrong));
            assert_eq!(verify(&headers[..headers.len() - 4], body, TIME_S), Err(SignatureError::Wrong));
            assert_eq!(verify("", body, TIME_S), Err(SignatureError::Missing));
            if provider != Provider::Github {
                for now_s in [TIME_S - TOLERANCE_S - 1, TIME_S + TOLERANCE_S + 1] {
                    assert_eq!(verify(headers, body, now_s), Err(SignatureError::Stale));
                }
                assert_eq!(verify(&headers.replace("265330", "265331"), body, TIME_S), Err(SignatureError::Wrong));
            }
        }
    }
}
