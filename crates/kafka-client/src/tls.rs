// SPDX-License-Identifier: Apache-2.0
//! The authorities that a client trusts, and the certificate with which the client proves its own identity.
//!
//! Owns: reading PEM files. Must not know: sockets.
//! Invariant: every connection verifies the server's chain and host name. No option turns the check off.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// The TLS settings of a client. Clones share their state.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    /// The name that every server's certificate must have. `None` means the host of each address.
    pub(crate) server_name: Option<String>,
}

/// A client certificate with its private key.
pub struct Identity {
    /// The client's own certificate comes first.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// A certificate or a key is unusable. The text names the file, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError(String);

impl Tls {
    /// Trusts exactly `roots`, which come from [`read_certificates`] or [`system_roots`].
    ///
    /// # Errors
    /// No root is usable, or the key does not belong to the certificate.
    pub fn new(roots: Vec<CertificateDer<'static>>, identity: Option<Identity>) -> Result<Tls, TlsError> {
        let mut store = RootCertStore::empty();
        // A system's store often holds a few ancient certificates, which must not block the others.
        store.add_parsable_certificates(roots);
        if store.is_empty() {
            return Err(TlsError("no certificate of a trusted authority is usable".to_owned()));
        }
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| TlsError(error.to_string()))?.with_root_certificates(store);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(Identity { chain, key }) => builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| TlsError(format!("the client certificate and its key are unusable: {error}")))?,
        };
        Ok(Tls::of_config(Arc::new(config), None))
    }

    /// Uses a finished configuration. With `server_name`, every certificate must have that name instead of its host's.
    pub fn of_config(config: Arc<ClientConfig>, server_name: Option<String>) -> Tls {
        Tls { config, server_name }
    }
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

/// Reads the authorities that the operating system trusts. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace that store.
///
/// # Errors
/// The store is empty, as in a minimal container.
pub fn system_roots() -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        let cause = found.errors.first().map(|error| format!(": {error}")).unwrap_or_default();
        return Err(TlsError(format!("this system has no certificates of trusted authorities{cause}")));
    }
    Ok(found.certs)
}

/// The cryptography behind every connection.
#[expect(deprecated, reason = "the other provider has post-quantum keys, and takes three times as long to build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the cause if TLS itself refused a connection. Another attempt would fail in the same way.
pub fn refusal(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsError {}
