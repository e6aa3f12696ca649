// SPDX-License-Identifier: Apache-2.0
//! The authorities that a client trusts, and the certificate with which the client proves its own identity.
//!
//! Must not know: sockets.
//! Invariant: every connection verifies the server's chain and host name. No option turns the check off.

pub use tls_config::{Identity, TlsError, provider, read_certificates};

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// The TLS settings of a client. Clones share their state.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    /// The name that every server's certificate must have. `None` means the host of each address.
    pub(crate) server_name: Option<String>,
}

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
        Ok(Tls::of_config(tls_config::client(store, identity)?, None))
    }

    /// Uses a finished configuration. With `server_name`, every certificate must have that name instead of its host's.
    pub fn of_config(config: Arc<ClientConfig>, server_name: Option<String>) -> Tls {
        Tls { config, server_name }
    }

    /// Replaces the name that every certificate must have.
    #[must_use]
    pub fn with_server_name(self, server_name: Option<String>) -> Tls {
        Tls { server_name, ..self }
    }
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

/// Returns the cause if TLS itself refused a connection. Another attempt would fail in the same way.
pub fn refusal(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}
