// SPDX-License-Identifier: Apache-2.0
//! Signs a request so that its receiver can tell the broker from a forger.
//!
//! Owns: the form of a secret, and the three headers. Must not know: where a secret is kept, or what an id means.
//! Source: Standard Webhooks 1.0.0, the symmetric scheme `v1`.

use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use sha2::Sha256;

pub const SECRET_PREFIX: &str = "whsec_";
/// The header with the message's id, which stays the same in every attempt.
pub const ID: &str = "webhook-id";

/// A signing key. This type has no `Debug`.
#[derive(Clone)]
pub struct Key(pub(crate) Hmac<Sha256>);

impl Key {
    /// `None` unless the secret is [`SECRET_PREFIX`] and the base64 of 24 to 64 bytes.
    pub fn parse(secret: &str) -> Option<Key> {
        // Some providers leave the padding out.
        let text = secret.strip_prefix(SECRET_PREFIX)?;
        let padded = format!("{text:=<0$}", text.len().min(128).next_multiple_of(4));
        let key = base64::read(&padded).filter(|key| (24..=64).contains(&key.len()))?;
        Hmac::new_from_slice(&key).ok().map(Key)
    }
}

/// The headers of one attempt, with one signature for each key. `id` has no full stop; `now_s` counts from 1970.
pub fn headers<'a>(
    keys: impl IntoIterator<Item = &'a Key>,
    id: &str,
    now_s: u64,
    body: &[u8],
) -> [(&'static str, String); 3] {
    let start = format!("{id}.{now_s}.");
    let sign = |Key(mac): &Key| {
        let digest = mac.clone().chain_update(&start).chain_update(body).finalize().into_bytes();
        format!("v1,{}", base64::write(&digest))
    };
    let signatures: Vec<String> = keys.into_iter().map(sign).collect();
    [(ID, id.to_owned()), ("webhook-timestamp", now_s.to_string()), ("webhook-signature", signatures.join(" "))]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature comes from the Python package `standardwebhooks`.
    #[test]
    fn each_key_signs_id_time_and_body() {
        let key = Key::parse("whsec_YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFh").unwrap();
        let signature = "v1,K6kkKrbnBNituWLUFLzwKIZKz5Isx+heUsD0mv5GKYY=";
        let [.., (_, signatures)] = headers([&key, &key], "msg_1", 1_700_000_000, b"{\"n\":1}");
        assert_eq!(signatures, format!("{signature} {signature}"));
    }

    #[test]
    fn a_short_secret_and_a_secret_without_its_prefix_are_no_keys() {
        for secret in ["whsec_YWFh", "YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFh", "whsec_***", ""] {
            assert!(Key::parse(secret).is_none(), "{secret}");
        }
    }
}
