// SPDX-License-Identifier: Apache-2.0
//! The public keys of the identity provider that signs bearer tokens.
//!
//! Owns: reading the key set from its one configured file or address, refreshing the set, and signature checks.
//! Must not know: the claims of a token.
//! Invariants: no token and no redirect chooses an address. No login waits for the provider.
//! Source: RFC 7517 (key sets), RFC 7518 and RFC 8037 (algorithms).

use arc_swap::ArcSwap;
use model::base64;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// A token with an unknown key causes a refresh, but not more often than this.
const REFRESH_PAUSE_MIN: Duration = Duration::from_secs(2);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(300);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// A larger answer fails the refresh.
const SET_BYTES_MAX: u64 = 1024 * 1024;

/// The newest keys that the node could read.
pub struct KeySet {
    source: String,
    /// `None` if the source is a file.
    client: Option<ureq::Agent>,
    keys: ArcSwap<Vec<Key>>,
    lacks_key: Notify,
}

#[derive(Deserialize)]
struct Document {
    keys: Vec<Key>,
}

/// One JSON Web Key. An absent member is empty.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Key {
    kid: String,
    kty: String,
    alg: String,
    r#use: String,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl KeySet {
    /// Reads the keys for the first time. An unreachable provider only causes a warning.
    ///
    /// # Errors
    /// The address is not safe, or a file is unusable.
    pub fn open(source: &str, ca_file: &str) -> Result<KeySet, Box<dyn Error>> {
        let client = source.contains("://").then(|| client(source, ca_file)).transpose()?;
        let set = KeySet { source: source.to_owned(), client, keys: ArcSwap::default(), lacks_key: Notify::new() };
        match set.client {
            Some(_) => set.load_or_warn(),
            None => set.load()?,
        }
        Ok(set)
    }

    /// Whether a key made `signature`. An `id` of `None` tries every key.
    pub fn has_signed(&self, id: Option<&str>, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let keys = self.keys.load();
        let mut named = keys.iter().filter(|key| id.is_none_or(|id| id == key.kid)).peekable();
        if named.peek().is_none() {
            self.lacks_key.notify_one();
        }
        named.any(|key| key.verify(algorithm, message, signature).is_some())
    }

    fn load(&self) -> Result<(), Box<dyn Error>> {
        let text = match &self.client {
            Some(client) => {
                client.get(&self.source).call()?.body_mut().with_config().limit(SET_BYTES_MAX).read_to_vec()?
            }
            None => std::fs::read(&self.source)?,
        };
        self.keys.store(Arc::new(serde_json::from_slice::<Document>(&text)?.keys));
        Ok(())
    }

    fn load_or_warn(&self) {
        if let Err(error) = self.load() {
            tracing::warn!(%error, "cannot read oauth.jwks: the known keys stay in use");
        }
    }
}

/// Follows the provider's key rotation until the node stops.
pub async fn refresh(set: Arc<KeySet>) {
    loop {
        tokio::time::sleep(REFRESH_PAUSE_MIN).await;
        tokio::select! {
            () = set.lacks_key.notified() => {}
            () = tokio::time::sleep(REFRESH_PAUSE_MAX) => {}
        }
        let set = set.clone();
        if tokio::task::spawn_blocking(move || set.load_or_warn()).await.is_err() {
            return;
        }
    }
}

fn client(address: &str, ca_file: &str) -> Result<ureq::Agent, Box<dyn Error>> {
    let uri: Uri = address.parse()?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if !matches!((uri.scheme_str(), is_local), (Some("https"), _) | (Some("http"), true)) {
        return Err("an address beyond loopback must start with https://".into());
    }
    let mut config = ureq::Agent::config_builder().max_redirects(0).timeout_global(Some(FETCH_TIMEOUT));
    if is_local {
        config = config.proxy(None);
    }
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(tls_config::provider());
    if !ca_file.is_empty() {
        let roots =
            CertificateDer::pem_file_iter(ca_file)?.map(|der| der.map(|der| Certificate::from_der(&der).to_owned()));
        let roots = RootCerts::new_with_certs(&roots.collect::<Result<Vec<_>, _>>()?);
        tls = tls.root_certs(roots);
    }
    Ok(config.tls_config(tls.build()).build().into())
}

impl Key {
    /// The algorithm must suit the key's type. No key suits `none` or an HMAC.
    fn verify(&self, algorithm: &str, message: &[u8], signed: &[u8]) -> Option<()> {
        if !["", "sig"].contains(&&*self.r#use) || !["", algorithm].contains(&&*self.alg) {
            return None;
        }
        let bytes = |text: &str| base64::read_id(text.trim_end_matches('='));
        let rsa = |parameters| {
            let n = bytes(&self.n)?;
            let e = bytes(&self.e)?;
            // Some providers write the modulus with a sign byte.
            let key = RsaPublicKeyComponents { n: n.strip_prefix(&[0]).unwrap_or(&n), e: &e[..] };
            key.verify(parameters, message, signed).ok()
        };
        let curve = |algorithm: &'static dyn VerificationAlgorithm, prefix: &[u8]| {
            let point = [prefix, &bytes(&self.x)?, &bytes(&self.y)?].concat();
            UnparsedPublicKey::new(algorithm, point).verify(message, signed).ok()
        };
        const UNCOMPRESSED: &[u8] = &[4];
        match (&*self.kty, &*self.crv, algorithm) {
            ("RSA", _, "RS256") => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            ("RSA", _, "RS384") => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            ("RSA", _, "RS512") => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            ("RSA", _, "PS256") => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            ("EC", "P-256", "ES256") => curve(&signature::ECDSA_P256_SHA256_FIXED, UNCOMPRESSED),
            ("EC", "P-384", "ES384") => curve(&signature::ECDSA_P384_SHA384_FIXED, UNCOMPRESSED),
            ("OKP", "Ed25519", "EdDSA") => curve(&signature::ED25519, &[]),
            _ => None,
        }
    }
}
