// SPDX-License-Identifier: Apache-2.0
//! Reads X.509 certificates, and verifies client certificates of version 1, which rustls refuses.
//!
//! Must not know: connections, files, users.
//!
//! `openssl x509 -req` before 3.2 writes version 1 unless it gets extensions, so many devices hold such a certificate.
//! That certificate equals one of version 3 without extensions, except for the missing version field. The verifier
//! therefore inserts the field, and rustls checks issuer, chain, validity and signatures as for any other certificate.
//! Only the check of the issuer's signature gets the original bytes back.
//!
//! Invariant: a certificate of version 1 never acts as an intermediate authority.
//! Source: RFC 5280, section 4.1.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, CertificateRevocationListDer, InvalidSignature,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::sync::{Arc, OnceLock};
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::oid::db::rfc4519;
use x509_cert::der::{Decode, Encode};
use x509_cert::name::Name;
use x509_cert::time::Validity;

const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const VERSION_3: &[u8] = &[VERSION, 3, 0x02, 1, 2];
/// Serial number, algorithm, issuer, validity, subject and public key: all fields of version 1.
const FIELD_COUNT: usize = 6;
const VALIDITY: usize = 3;
const SUBJECT: usize = 4;
const PUBLIC_KEY: usize = 5;

/// The names in a certificate's subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// As Java writes RFC 2253, because Kafka's ACLs contain that form.
    pub distinguished_name: String,
    pub common_name: Option<String>,
}

impl Subject {
    /// `None` for an empty or malformed subject.
    pub fn of(certificate: &[u8]) -> Option<Subject> {
        let name = Name::from_der(field(certificate, SUBJECT)?).ok().filter(|name| !name.is_empty())?;
        let mut parts = Vec::from_iter(name.iter_rdn().map(|part| Vec::from_iter(part.iter().map(written)).join("+")));
        parts.reverse();
        let common_name = name.iter().find(|attribute| attribute.oid == rfc4519::CN).and_then(text);
        Some(Subject { distinguished_name: parts.join(","), common_name: common_name.map(str::to_owned) })
    }

    /// A PROXY header carries no other part of the subject.
    pub fn of_common_name(name: &str) -> Subject {
        Subject { distinguished_name: format!("CN={}", escaped(name)), common_name: Some(name.to_owned()) }
    }

    pub fn short_name(&self) -> &str {
        self.common_name.as_ref().unwrap_or(&self.distinguished_name)
    }
}

/// The library knows more keywords than Java, which writes an email address as `1.2.840.113549.1.9.1=#16…`.
fn written(attribute: &AttributeTypeAndValue) -> String {
    use rfc4519::{C, CN, DC, L, O, OU, ST, STREET, UID};
    let keywords = [CN, C, L, ST, O, OU, STREET, DC, UID].into_iter().zip("CN C L ST O OU STREET DC UID".split(' '));
    match (keywords.into_iter().find(|(oid, _)| *oid == attribute.oid), text(attribute)) {
        (Some((_, keyword)), Some(text)) => format!("{keyword}={}", escaped(text)),
        _ => {
            let bytes = attribute.value.to_der().unwrap_or_default();
            format!("{}=#{}", attribute.oid, String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))))
        }
    }
}

fn text(attribute: &AttributeTypeAndValue) -> Option<&str> {
    str::from_utf8(attribute.value.value()).ok().filter(|text| !text.contains(char::is_control))
}

/// Without the escapes, the common name `a,OU=prod` would pass for two parts.
fn escaped(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let is_special = |at, letter| r#",=+<>#;"\"#.contains(letter) || !inner.contains(&at);
    text.char_indices()
        .flat_map(|(at, letter)| is_special(at, letter).then_some('\\').into_iter().chain([letter]))
        .collect()
}

/// The end of the validity, in Unix milliseconds.
pub fn expiry_ms(certificate: &[u8]) -> Option<u64> {
    let validity: Validity = Validity::from_der(field(certificate, VALIDITY)?).ok()?;
    Some(validity.not_after.to_unix_duration().as_millis() as u64)
}

/// The whole `SubjectPublicKeyInfo`.
pub fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    field(certificate, PUBLIC_KEY)
}

/// Verifies client certificates of versions 1 and 3.
#[derive(Debug)]
pub struct ClientVerifier {
    usual: Arc<dyn ClientCertVerifier>,
    /// Takes the result of [`as_version_3`].
    for_version_1: Arc<dyn ClientCertVerifier>,
}

impl ClientVerifier {
    /// Every call must pass a provider with the same algorithms.
    ///
    /// # Errors
    /// `roots` is empty, or a revocation list is malformed.
    pub fn new(
        roots: RootCertStore,
        lists: &[CertificateRevocationListDer<'static>],
        provider: Arc<CryptoProvider>,
    ) -> Result<ClientVerifier, VerifierBuilderError> {
        // rustls wants its algorithms for the life of the process.
        static WRAPPED: OnceLock<Vec<OverOriginal>> = OnceLock::new();
        static LIST: OnceLock<Vec<&dyn SignatureVerificationAlgorithm>> = OnceLock::new();
        let mut lenient = CryptoProvider::clone(&provider);
        let algorithms = &mut lenient.signature_verification_algorithms.all;
        let wrapped = WRAPPED.get_or_init(|| algorithms.iter().copied().map(OverOriginal).collect());
        *algorithms = LIST.get_or_init(|| wrapped.iter().map(|algorithm| algorithm as _).collect());
        let roots = Arc::new(roots);
        let build = |provider| {
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider).with_crls(lists.to_vec()).build()
        };
        Ok(ClientVerifier { usual: build(provider)?, for_version_1: build(Arc::new(lenient))? })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match as_version_3(own) {
            Some(own) => self.for_version_1.verify_client_cert(&own, intermediates, now),
            None => self.usual.verify_client_cert(own, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, as_version_3(own).as_ref().unwrap_or(own), signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, as_version_3(own).as_ref().unwrap_or(own), signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

/// Checks the signature of a certificate as its issuer signed it, before [`as_version_3`].
///
/// An intermediate authority has extensions, so its bytes stay as they are.
#[derive(Debug)]
struct OverOriginal(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for OverOriginal {
    fn verify_signature(&self, public_key: &[u8], signed: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let fields = element(signed).and_then(|(_, fields, _)| fields.strip_prefix(VERSION_3));
        let original = fields.filter(|fields| is_version_1(fields)).map(|fields| sequence(&[fields]));
        self.0.verify_signature(public_key, original.as_deref().unwrap_or(signed), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Inserts the version field. `None` unless the certificate has version 1.
fn as_version_3(certificate: &[u8]) -> Option<CertificateDer<'static>> {
    let (SEQUENCE, parts, []) = element(certificate)? else { return None };
    let (SEQUENCE, fields, signature) = element(parts)? else { return None };
    is_version_1(fields).then(|| sequence(&[&sequence(&[VERSION_3, fields]), signature]).into())
}

/// True if the signed fields include neither a version nor anything behind the public key.
fn is_version_1(fields: &[u8]) -> bool {
    fields.first() != Some(&VERSION) && skip(fields, FIELD_COUNT).is_some_and(<[u8]>::is_empty)
}

/// One whole signed field. The optional version does not count.
fn field(certificate: &[u8], index: usize) -> Option<&[u8]> {
    let (_, fields, _) = element(element(certificate)?.1)?;
    let rest = skip(fields, index + usize::from(fields.first() == Some(&VERSION)))?;
    Some(&rest[..rest.len() - skip(rest, 1)?.len()])
}

fn skip(elements: &[u8], count: usize) -> Option<&[u8]> {
    (0..count).try_fold(elements, |rest, _| Some(element(rest)?.2))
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

/// Encodes a DER sequence whose content is the concatenation of `parts`.
fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let digits: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    let length = match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => vec![short],
        _ => [vec![0x80 | digits.len() as u8], digits].concat(),
    };
    [vec![SEQUENCE], length, content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::pem::PemObject;
    use std::time::Duration;
    use tls_config::provider;

    fn read(name: &str) -> CertificateDer<'static> {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../polylog/tests/it/testdata/tls");
        CertificateDer::from_pem_file(format!("{folder}/{name}.pem")).unwrap()
    }

    fn verifier(authority: &str) -> ClientVerifier {
        let mut roots = RootCertStore::empty();
        roots.add(read(authority)).unwrap();
        ClientVerifier::new(roots, &[], provider()).unwrap()
    }

    fn year(year: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_556_952))
    }

    #[test]
    fn the_common_name_is_found_and_bytes_that_are_no_certificate_harm_nobody() {
        let certificate = read("client");
        assert_eq!(Subject::of(&certificate).unwrap().short_name(), "guest");
        for end in 0..certificate.len() {
            Subject::of(&certificate[..end]);
            let mut wrong = certificate.to_vec();
            wrong[end] ^= 0xff;
            Subject::of(&wrong);
        }
    }

    #[test]
    fn version_1_needs_its_issuer_its_time_and_every_signed_byte() {
        let verifier = verifier("version-1/ca");
        let device = read("version-1/device");
        assert!(as_version_3(&device).is_some());
        assert!(verifier.verify_client_cert(&device, &[], year(2100)).is_ok());
        for time in [year(2000), year(2200)] {
            assert!(verifier.verify_client_cert(&device, &[], time).is_err());
        }
        assert!(self::verifier("ca").verify_client_cert(&device, &[read("version-1/ca")], year(2100)).is_err());
        for at in 0..device.len() {
            let mut changed = device.to_vec();
            changed[at] ^= 1;
            assert!(verifier.verify_client_cert(&changed.into(), &[], year(2100)).is_err(), "byte {at}");
        }
    }

    #[test]
    fn version_1_may_follow_an_intermediate_authority_but_never_is_one() {
        let verifier = verifier("version-1/ca");
        let is_valid = |own, intermediate| verifier.verify_client_cert(&read(own), &[intermediate], year(2100)).is_ok();
        assert!(is_valid("version-1/by-intermediate", read("version-1/intermediate")));
        let device = read("version-1/device");
        assert!(!is_valid("version-1/by-device", as_version_3(&device).unwrap()));
        assert!(!is_valid("version-1/by-device", device));
    }
}
