// SPDX-License-Identifier: Apache-2.0
//! TLS between a socket and a session of any protocol.
//!
//! Owns: loading certificates, one connection's TLS state.
//! Must not know: sockets, the inner protocol.
//!
//! The listener's configuration decides whether clients need a certificate. A client without a valid certificate then
//! gets a handshake alert.

use crate::settings::TlsFiles;
use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::io::{BufRead, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The first byte of a TLS connection: the type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 0x16;

/// The TLS of one listener. A reload reaches all clones.
#[derive(Clone)]
pub struct Offer {
    config: Arc<ArcSwap<ServerConfig>>,
    /// The files, and their versions at the start. A self-signed certificate has no files.
    source: Option<Arc<(TlsFiles, Versions)>>,
    allows_plaintext: bool,
}

impl Offer {
    /// True if the listener also serves clients that start no handshake.
    pub fn allows_plaintext(&self) -> bool {
        self.allows_plaintext
    }

    /// `None` means plaintext only. A listener for gRPC always offers TLS, because most gRPC clients start with TLS.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The message names the file.
    pub fn new(files: Option<&TlsFiles>, serves_grpc: bool) -> Result<Option<Offer>, String> {
        let source = files.map(|files| Arc::new((files.clone(), Versions::of(files))));
        let mut config = match files {
            Some(files) => load(files)?,
            None if serves_grpc => self_signed().map_err(|error| format!("cannot make a certificate: {error}"))?,
            None => return Ok(None),
        };
        config.alpn_protocols.extend(serves_grpc.then(|| b"h2".to_vec()));
        let allows_plaintext = files.is_none_or(|files| files.allows_plaintext);
        Ok(Some(Offer { config: Arc::new(ArcSwap::from_pointee(config)), source, allows_plaintext }))
    }

    /// The listener's files, and their versions at the start.
    pub fn source(&self) -> Option<&(TlsFiles, Versions)> {
        self.source.as_deref()
    }

    /// Reads the files again for new connections. No client can resume a session from before the reload.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not fit the certificate. The offer stays as it was.
    pub fn reload(&self) -> Result<(), String> {
        let Some((files, _)) = self.source() else { return Ok(()) };
        let mut config = load(files)?;
        config.alpn_protocols.clone_from(&self.config.load().alpn_protocols);
        self.config.store(Arc::new(config));
        Ok(())
    }
}

/// The inode of each file and the time of its last change. `None` stands for a missing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions(Vec<Option<(u64, i64, i64)>>);

impl Versions {
    /// Call this before reading the files, so that no later change goes unnoticed.
    pub fn of(files: &TlsFiles) -> Versions {
        let found =
            [&files.certificate, &files.key].into_iter().chain(&files.client_ca).map(|file| file.metadata().ok());
        Versions(found.map(|found| found.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))).collect())
    }
}

/// The key lives in memory until the node stops. The certificate encrypts the traffic, but proves no identity.
fn self_signed() -> Result<ServerConfig, Box<dyn std::error::Error>> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key)?)
}

#[expect(deprecated, reason = "the other provider has post-quantum keys, and takes three times as long to build")]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Loads a listener's certificate, key and optional client CA.
fn load(files: &TlsFiles) -> Result<ServerConfig, String> {
    let chain = certificates(&files.certificate)?;
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|error| format!("{}: cannot read a private key: {error}", files.key.display()))?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = match &files.client_ca {
        None => builder.with_no_client_auth(),
        Some(file) => {
            let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
            let mut roots = RootCertStore::empty();
            for certificate in certificates(file)? {
                roots.add(certificate).map_err(|error| wrong(&error))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
            builder.with_client_cert_verifier(verifier.build().map_err(|error| wrong(&error))?)
        }
    };
    let config = builder.with_single_cert(chain, key);
    config.map_err(|error| format!("{}: {error}", files.certificate.display()))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let wrong = |error: &dyn std::fmt::Display| format!("{}: cannot read a certificate: {error}", file.display());
    let certificates = CertificateDer::pem_file_iter(file).map_err(|error| wrong(&error))?;
    let certificates: Vec<_> = certificates.collect::<Result<_, _>>().map_err(|error| wrong(&error))?;
    if certificates.is_empty() { Err(wrong(&"the file contains no PEM certificate")) } else { Ok(certificates) }
}

/// The TLS state of one connection.
pub struct Tls {
    connection: ServerConnection,
    /// The client may still choose plaintext.
    is_optional: bool,
    /// The bytes that have arrived since the last plaintext: a handshake, or a part of a record.
    held_bytes: usize,
}

impl Tls {
    /// Returns `None` if rustls rejects the configuration.
    pub fn new(offer: &Offer) -> Option<Tls> {
        let mut connection = ServerConnection::new(offer.config.load_full()).ok()?;
        // The caller drains the output after each write, so no limit is needed.
        connection.set_buffer_limit(None);
        Some(Tls { connection, is_optional: offer.allows_plaintext, held_bytes: 0 })
    }

    /// True if `received` are the first bytes of a client that may do without TLS and does so.
    pub fn is_declined(&mut self, received: &[u8]) -> bool {
        std::mem::take(&mut self.is_optional) && received.first() != Some(&HANDSHAKE)
    }

    /// Decrypts `sealed` and appends the plaintext to `input`. Output may be pending afterwards, even after an error.
    ///
    /// # Errors
    /// The bytes are not valid TLS, or the client's certificate was rejected.
    pub fn open(&mut self, sealed: &mut BytesMut, input: &mut BytesMut) -> Result<(), String> {
        let (mut rest, was_established, old_bytes) = (&sealed[..], self.is_established(), input.len());
        let mut outcome = Ok(());
        while !rest.is_empty() && outcome.is_ok() {
            outcome = match self.connection.read_tls(&mut rest) {
                // rustls consumes nothing after `close_notify`, so another attempt would loop forever.
                Ok(0) => Err("data after close_notify".to_owned()),
                Ok(_) => self.connection.process_new_packets().map(drop).map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            let mut reader = self.connection.reader();
            while let Ok(opened) = reader.fill_buf()
                && !opened.is_empty()
            {
                input.extend_from_slice(opened);
                let count = opened.len();
                reader.consume(count);
            }
        }
        let has_advanced = input.len() > old_bytes || was_established != self.is_established();
        self.held_bytes = if has_advanced { 0 } else { self.held_bytes + sealed.len() };
        sealed.clear();
        outcome
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub fn seal(&mut self, piece: &[u8]) {
        // Writing to an unlimited buffer cannot fail.
        let _ = self.connection.writer().write_all(piece);
    }

    /// Whether the handshake is complete.
    pub fn is_established(&self) -> bool {
        !self.connection.is_handshaking()
    }

    /// The common name in the client's certificate.
    pub fn client_name(&self) -> Option<String> {
        common_name(self.connection.peer_certificates()?.first()?)
    }

    /// Queues `close_notify`.
    pub fn send_close_notify(&mut self) {
        self.connection.send_close_notify();
    }

    /// Takes the encrypted bytes to send.
    pub fn take(&mut self) -> Option<Bytes> {
        if !self.connection.wants_write() {
            return None;
        }
        let mut sealed = Vec::new();
        while self.connection.wants_write() && self.connection.write_tls(&mut sealed).is_ok() {}
        Some(sealed.into())
    }
}

/// Extracts the subject's common name, if any, from a verified DER certificate (RFC 5280, section 4.1).
fn common_name(certificate: &[u8]) -> Option<String> {
    const SEQUENCE: u8 = 0x30;
    const OBJECT_ID: u8 = 0x06;
    const VERSION: u8 = 0xa0;
    const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
    let (_, certificate, _) = element(certificate)?;
    let (_, mut rest, _) = element(certificate)?;
    // Skip the optional version, then serial number, algorithm, issuer and validity.
    for _ in 0..4 + usize::from(rest.first() == Some(&VERSION)) {
        rest = element(rest)?.2;
    }
    let (SEQUENCE, mut names, _) = element(rest)? else { return None };
    while !names.is_empty() {
        let (_, set, behind) = element(names)?;
        names = behind;
        let (_, name, _) = element(set)?;
        let (OBJECT_ID, kind, value) = element(name)? else { return None };
        if kind == COMMON_NAME {
            return String::from_utf8(element(value)?.1.to_vec()).ok();
        }
    }
    None
}

/// Splits a DER element into tag, content and remaining bytes.
fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], mut rest) = bytes.split_first_chunk()?;
    let mut length = usize::from(first);
    if first & 0x80 != 0 {
        let (digits, behind) =
            rest.split_at_checked(usize::from(first & 0x7f)).filter(|(digits, _)| digits.len() <= 4)?;
        length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
        rest = behind;
    }
    rest.split_at_checked(length).map(|(content, behind)| (tag, content, behind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_name_is_found_and_bytes_that_are_no_certificate_harm_nobody() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../polylog/tests/it/testdata/tls/client.pem");
        let certificate = certificates(&file).unwrap().remove(0);
        assert_eq!(common_name(&certificate).as_deref(), Some("guest"));
        for end in 0..certificate.len() {
            common_name(&certificate[..end]);
            let mut wrong = certificate.to_vec();
            wrong[end] ^= 0xff;
            common_name(&wrong);
        }
    }
}
