// SPDX-License-Identifier: Apache-2.0
//! Builds the TLS configuration of a client, for the node's links and webhooks and for the Kafka client.
//!
//! Owns: the cryptography provider, the protocol versions of clients, and reading PEM files.
//! Must not know: sockets, or which authorities a caller trusts.
//! Invariant: every [`client`] verifies the server's chain and host name. No option turns the check off.

#[cfg(feature = "self-signed")]
mod self_signed;

#[cfg(feature = "self-signed")]
pub use self_signed::SelfSigned;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A client certificate with its private key.
pub struct Identity {
    /// The client's own certificate comes first.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// A certificate or a key is unusable. The text names the file, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError(pub String);

/// A client that trusts exactly `roots`, and presents `identity` to a server that asks for a certificate.
///
/// # Errors
/// The key is unusable, or does not belong to the certificate.
pub fn client(roots: RootCertStore, identity: Option<Identity>) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| TlsError(error.to_string()))?.with_root_certificates(roots);
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some(Identity { chain, key }) => builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| TlsError(format!("the client certificate and its key are unusable: {error}")))?,
    };
    Ok(Arc::new(config))
}

impl Identity {
    /// Reads two PEM files, which may be the same file.
    ///
    /// # Errors
    /// A file is unreadable, or lacks its certificate or its unencrypted key.
    pub fn read(certificate_file: &Path, key_file: &Path) -> Result<Identity, TlsError> {
        let chain = read_certificates(certificate_file)?;
        let key = PrivateKeyDer::from_pem_file(key_file)
            .map_err(|error| TlsError(format!("{}: cannot read a private key: {error}", key_file.display())))?;
        Ok(Identity { chain, key })
    }
}

/// Reads all certificates of a PEM file.
///
/// # Errors
/// The file is unreadable or holds no certificate.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |why: &dyn fmt::Display| TlsError(format!("{}: cannot read a certificate: {why}", file.display()));
    let certificates = CertificateDer::pem_file_iter(file).map_err(|error| wrong(&error))?;
    let certificates: Vec<_> = certificates.collect::<Result<_, _>>().map_err(|error| wrong(&error))?;
    if certificates.is_empty() { Err(wrong(&"the file contains no PEM certificate")) } else { Ok(certificates) }
}

/// The cryptography behind every connection.
#[expect(deprecated, reason = "the other provider has post-quantum keys, and takes three times as long to build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsError {}
