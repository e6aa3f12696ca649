// SPDX-License-Identifier: Apache-2.0
//! TLS between a socket and a session of any protocol.
//!
//! Owns: loading certificates, one connection's TLS state.
//! Must not know: sockets, the inner protocol.
//!
//! The listener's configuration decides whether clients need a certificate. A client without a valid certificate then
//! gets a handshake alert.
//!
//! A small device may ask for a maximum fragment length. rustls cannot confirm that extension, but the connection keeps
//! its records within the length.

use crate::net::certificate::{self, ClientVerifier, Subject};
use crate::net::client_hello::{self, HANDSHAKE};
use crate::net::proxy_header;
use crate::settings::TlsFiles;
use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, Error, PeerMisbehaved, RootCertStore, ServerConfig, ServerConnection};
use std::collections::VecDeque;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use tls_config::provider;

/// The TLS of one listener. A reload reaches all clones.
#[derive(Clone)]
pub struct Offer {
    config: Arc<ArcSwap<ServerConfig>>,
    /// The files, and their versions at the start. A self-signed certificate has no files.
    source: Option<Arc<(TlsFiles, Versions)>>,
    expiry_ms: Arc<Mutex<Option<u64>>>,
    /// The verifier of the last reload, if the listener has a revocation list.
    reloaded: Arc<ArcSwapOption<ClientVerifier>>,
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
            Some(files) => load(files)?.0,
            None if serves_grpc => self_signed().map_err(|error| format!("cannot make a certificate: {error}"))?,
            None => return Ok(None),
        };
        config.alpn_protocols.extend(serves_grpc.then(|| b"h2".to_vec()));
        let allows_plaintext = files.is_none_or(|files| files.allows_plaintext);
        let expiry_ms = Arc::new(Mutex::new(files.and_then(first_expiry_ms)));
        Ok(Some(Offer {
            config: Arc::new(ArcSwap::from_pointee(config)),
            source,
            expiry_ms,
            reloaded: Arc::default(),
            allows_plaintext,
        }))
    }

    /// The first expiry in the offered chain, in Unix milliseconds. `None` for a self-signed certificate.
    pub fn expiry_ms(&self) -> Option<u64> {
        *self.expiry_ms.lock()
    }

    pub(super) fn config(&self) -> Arc<ServerConfig> {
        self.config.load_full()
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
        let (mut config, verifier) = load(files)?;
        config.alpn_protocols.clone_from(&self.config.load().alpn_protocols);
        self.config.store(Arc::new(config));
        self.reloaded.store(verifier.filter(|_| files.client_crl.is_some()));
        *self.expiry_ms.lock() = first_expiry_ms(files);
        Ok(())
    }
}

/// The revocation lists against which one connection was last checked.
#[derive(Default)]
pub(super) struct RevocationCheck(Weak<ClientVerifier>);

impl RevocationCheck {
    /// Call this before reading the offer's configuration, so that no later reload goes unnoticed.
    pub fn new(offer: &Offer) -> RevocationCheck {
        RevocationCheck(offer.reloaded.load().as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    /// Verifies the client's chain once after each reload.
    pub fn is_newly_revoked(&mut self, offer: &Offer, chain: Option<&[CertificateDer<'_>]>) -> bool {
        let (Some(verifier), Some([own, intermediates @ ..])) = (offer.reloaded.load_full(), chain) else {
            return false;
        };
        let is_new = !std::mem::replace(&mut self.0, Arc::downgrade(&verifier)).ptr_eq(&self.0);
        let revoked = Error::InvalidCertificate(CertificateError::Revoked);
        is_new && verifier.verify_client_cert(own, intermediates, UnixTime::now()).err() == Some(revoked)
    }
}

/// The inode of each file and the time of its last change. `None` stands for a missing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions(Vec<Option<(u64, i64, i64)>>);

impl Versions {
    /// Call this before reading the files, so that no later change goes unnoticed.
    pub fn of(files: &TlsFiles) -> Versions {
        let found = [&files.certificate, &files.key]
            .into_iter()
            .chain(&files.client_ca)
            .chain(&files.client_crl)
            .map(|file| file.metadata().ok());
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

/// Loads a listener's certificate, key and optional client CA. Also returns the verifier of clients.
fn load(files: &TlsFiles) -> Result<(ServerConfig, Option<Arc<ClientVerifier>>), String> {
    let identity = identity(files)?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let verifier = files.client_ca.as_deref().map(|file| verifier(file, files.client_crl.as_deref())).transpose()?;
    let builder = match verifier.clone() {
        None => builder.with_no_client_auth(),
        Some(verifier) => builder.with_client_cert_verifier(verifier),
    };
    Ok((builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity))), verifier))
}

fn verifier(ca_file: &Path, crl_file: Option<&Path>) -> Result<Arc<ClientVerifier>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca_file)? {
        roots.add(certificate).map_err(|error| format!("{}: {error}", ca_file.display()))?;
    }
    let wrong = |why: &dyn std::fmt::Display| format!("{}: {why}", crl_file.unwrap_or(ca_file).display());
    let mut lists = Vec::new();
    if let Some(file) = crl_file {
        let bytes = std::fs::read(file).map_err(|error| wrong(&error))?;
        let pem: Result<_, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
        lists = pem.map_err(|error| wrong(&error))?;
        // A file without PEM must be DER. An empty file thus fails, and does not lift every revocation.
        if lists.is_empty() {
            lists.push(bytes.into());
        }
    }
    let hint = "A revocation list needs version 2, which `crlnumber` in OpenSSL's settings gives";
    ClientVerifier::new(roots, &lists, provider())
        .map(Arc::new)
        .map_err(|error| wrong(&format_args!("{error}. {hint}")))
}

/// Pairs the certificate with its key. rustls's own comparison of both cannot read a certificate of version 1.
fn identity(files: &TlsFiles) -> Result<CertifiedKey, String> {
    let chain = certificates(&files.certificate)?;
    let wrong = |error: &dyn std::fmt::Display| format!("{}: cannot read a private key: {error}", files.key.display());
    let key = PrivateKeyDer::from_pem_file(&files.key).map_err(|error| wrong(&error))?;
    let key = provider().key_provider.load_private_key(key).map_err(|error| wrong(&error))?;
    if key.public_key().is_some_and(|public_key| certificate::public_key(&chain[0]) != Some(public_key.as_ref())) {
        return Err(format!("{}: the certificate does not fit the key in tls_key", files.certificate.display()));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn first_expiry_ms(files: &TlsFiles) -> Option<u64> {
    certificates(&files.certificate).ok()?.iter().filter_map(|one| certificate::expiry_ms(one)).min()
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    tls_config::read_certificates(file).map_err(|error| error.to_string())
}

/// The TLS state of one connection.
pub struct Tls {
    connection: rustls::Connection,
    revocations: RevocationCheck,
    /// `None` once the first record is whole.
    greeting: Option<Greeting>,
    /// The client may still choose plaintext.
    is_optional: bool,
    /// The bytes that have arrived since the last plaintext: a handshake, or a part of a record.
    held_bytes: usize,
    /// The number of chunks at the end of the connection's output that are still plaintext.
    pub unsealed_count: usize,
}

/// The start of a connection, which rustls has not seen yet.
struct Greeting {
    config: Arc<ServerConfig>,
    received: BytesMut,
}

/// Starts the server's side of a handshake.
fn connection(config: Arc<ServerConfig>) -> Result<rustls::Connection, Error> {
    let mut connection = ServerConnection::new(config)?;
    // The caller drains the output after each write, so no limit is needed.
    connection.set_buffer_limit(None);
    Ok(connection.into())
}

impl Tls {
    /// Returns `None` if rustls rejects the configuration.
    pub fn new(offer: &Offer) -> Option<Tls> {
        let revocations = RevocationCheck::new(offer);
        let config = offer.config.load_full();
        let connection = connection(config.clone()).ok()?;
        let greeting = Some(Greeting { config, received: BytesMut::new() });
        Some(Tls {
            connection,
            revocations,
            greeting,
            is_optional: offer.allows_plaintext,
            held_bytes: 0,
            unsealed_count: 0,
        })
    }

    /// Continues an outgoing connection after its handshake.
    pub fn dialled(mut connection: rustls::ClientConnection) -> Tls {
        connection.set_buffer_limit(None);
        Tls {
            connection: connection.into(),
            revocations: RevocationCheck::default(),
            greeting: None,
            is_optional: false,
            held_bytes: 0,
            unsealed_count: 0,
        }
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
        if let Some(mut greeting) = self.greeting.take() {
            greeting.received.extend_from_slice(sealed);
            sealed.clear();
            if client_hello::is_unfinished(&greeting.received) {
                (self.held_bytes, self.greeting) = (greeting.received.len(), Some(greeting));
                return Ok(());
            }
            (self.held_bytes, *sealed) = (0, greeting.received);
            self.adapt_to(sealed, &greeting.config)?;
        }
        let mut rest = &sealed[..];
        let was_established = self.is_established();
        let old_bytes = input.len();
        let mut outcome = Ok(());
        while !rest.is_empty() && outcome.is_ok() {
            outcome = match self.connection.read_tls(&mut rest) {
                // rustls consumes nothing after `close_notify`, so another attempt would loop forever.
                Ok(0) => Err("data after close_notify".to_owned()),
                Ok(_) => self.connection.process_new_packets().map(drop).map_err(|error| explain(&error)),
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

    /// Looks at the client's first record before rustls does.
    fn adapt_to(&mut self, received: &[u8], config: &ServerConfig) -> Result<(), String> {
        if proxy_header::is_header(received) {
            return Err(proxy_header::UNEXPECTED.to_owned());
        }
        if let Some(bytes_max) = client_hello::record_bytes_max(received) {
            let mut config = config.clone();
            config.max_fragment_size = Some(bytes_max);
            self.connection = connection(Arc::new(config)).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub fn seal(&mut self, chunk: &[u8]) {
        // Writing to an unlimited buffer cannot fail.
        let _ = self.connection.writer().write_all(chunk);
    }

    /// Replaces the next plaintext chunks of `output` with their records, until `bytes_min` are sealed. Adds the
    /// growth to `output_bytes`.
    ///
    /// # Errors
    /// TLS 1.2 has used up its key. The connection must end.
    pub fn seal_next(
        &mut self,
        output: &mut VecDeque<Bytes>,
        output_bytes: &mut usize,
        bytes_min: usize,
    ) -> io::Result<()> {
        let mut sealed_bytes = 0;
        for chunk in output.range_mut(output.len() - self.unsealed_count..) {
            self.seal(chunk);
            let sealed = self.take().filter(|sealed| sealed.len() > chunk.len());
            let sealed = sealed.ok_or_else(|| io::Error::other("TLS refuses to encrypt more with this key"))?;
            *output_bytes += sealed.len() - chunk.len();
            sealed_bytes += sealed.len();
            *chunk = sealed;
            self.unsealed_count -= 1;
            if sealed_bytes >= bytes_min {
                break;
            }
        }
        Ok(())
    }

    /// Whether the handshake is complete.
    pub fn is_established(&self) -> bool {
        !self.connection.is_handshaking()
    }

    /// The subject of the client's certificate.
    pub fn client_subject(&self) -> Option<Subject> {
        Subject::of(self.connection.peer_certificates()?.first()?)
    }

    /// True once, after a reload has revoked the client's certificate.
    pub fn is_newly_revoked(&mut self, offer: &Offer) -> bool {
        self.revocations.is_newly_revoked(offer, self.connection.peer_certificates())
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

/// Names the cause of a failed handshake, and the way around where a device cannot change.
fn explain(error: &Error) -> String {
    let cause = match error {
        Error::PeerIncompatible(_) => {
            "this listener needs TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20, and has no CBC suite"
        }
        Error::InvalidCertificate(
            CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "the certificate is forged, or uses SHA-1, MD5 or an RSA key below 2048 bits",
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the client's server name is invalid: give the client host names, or one IP address"
        }
        Error::InvalidCertificate(CertificateError::UnknownRevocationStatus) => {
            return format!("{error}: tls_client_crl needs the list of every authority in the client's chain");
        }
        _ => return error.to_string(),
    };
    format!("{error}: {cause}. For an old device, end TLS in a proxy and set proxy_protocol_from")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ECDHE_RSA_AES_128_GCM: [u8; 2] = [0xc0, 0x2f];
    const ECDHE_RSA_AES_128_CBC: [u8; 2] = [0xc0, 0x27];

    fn files(certificate: &str, key: &str) -> TlsFiles {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../polylog/tests/it/testdata/tls/version-1");
        TlsFiles {
            certificate: folder.join(certificate),
            key: folder.join(key),
            client_ca: None,
            client_crl: None,
            allows_plaintext: false,
        }
    }

    /// Sends a ClientHello of TLS 1.2 byte by byte, and returns the sizes of the server's records.
    fn greet(suite: [u8; 2], extension: &[u8]) -> Result<Vec<usize>, String> {
        let vector = |parts: &[&[u8]]| [&(parts.concat().len() as u16).to_be_bytes()[..], &parts.concat()].concat();
        // The group secp256r1, uncompressed points, and signatures by RSA with SHA-256.
        let usual = [0, 10, 0, 4, 0, 2, 0, 23, 0, 11, 0, 2, 1, 0, 0, 13, 0, 4, 0, 2, 4, 1];
        let hello = vector(&[&[3, 3], &[7; 32], &[0], &vector(&[&suite]), &[1, 0], &vector(&[&usual, extension])]);
        let record = [&[HANDSHAKE, 3, 1][..], &vector(&[&[1, 0], &hello])].concat();
        let mut tls = Tls::new(&Offer::new(Some(&files("server.pem", "server.key")), false)?.unwrap()).unwrap();
        record.chunks(1).try_for_each(|byte| tls.open(&mut byte.into(), &mut BytesMut::new()))?;
        let mut answer = tls.take().unwrap();
        let mut sizes = Vec::new();
        while let [_, _, _, high, low, ..] = answer[..] {
            sizes.push(answer.split_to(5 + usize::from(u16::from_be_bytes([high, low]))).len() - 5);
        }
        Ok(sizes)
    }

    #[test]
    fn records_stay_within_the_maximum_fragment_length_of_the_client() {
        let largest = |extension| greet(ECDHE_RSA_AES_128_GCM, extension).unwrap().into_iter().max().unwrap();
        assert_eq!(largest(&[0, 1, 0, 1, 1]), 512);
        assert!(largest(&[]) > 512 && largest(&[0, 1, 0, 1, 0]) > 512);
    }

    #[test]
    fn a_client_with_only_cbc_suites_leaves_the_cause_and_the_way_around() {
        let why = greet(ECDHE_RSA_AES_128_CBC, &[]).unwrap_err();
        assert!(why.contains("no CBC suite") && why.contains("proxy_protocol_from"), "{why}");
    }

    #[test]
    fn a_server_certificate_of_version_1_needs_its_own_key() {
        let why = load(&files("server.pem", "device.key")).unwrap_err();
        assert!(why.ends_with("server.pem: the certificate does not fit the key in tls_key"), "{why}");
    }
}
