// SPDX-License-Identifier: Apache-2.0
//! Password hashing. The broker never stores a password itself.
//!
//! Owns: the credential formats, and how to create and verify each.
//! Must not know: users, or when to verify (`logins.rs`).
//!
//! A new password yields one credential in each format that a protocol may need:
//! ```text
//! $argon2id$v=19$m=…,t=…,p=…$salt$hash                       the client sends the password: AMQP PLAIN, HTTP
//! SCRAM-SHA-256$rounds:salt$StoredKey:ServerKey              the client sends a proof (RFC 5802); also SHA-512
//! rabbitmq-sha256$base64(salt 4 B, SHA-256(salt, password))  only for RabbitMQ imports and `guest`; also SHA-512, MD5
//! $6$salt$SHA-512(password, salt)                            only for Mosquitto imports
//! $7$rounds$salt$PBKDF2-SHA-512                              only for Mosquitto imports
//! ```
//! A user without any hash was made through SCRAM administration, and the verifiers check that user's password.
//!
//! Argon2 takes tens of milliseconds and 19 MiB by design, so callers run it on a blocking thread.

use crate::random;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use contract::login::Mechanism;
use md5::Md5;
use model::base64;
use ring::{digest, hmac, pbkdf2};
use sha2::{Digest, Sha256, Sha512};
use std::num::NonZeroU32;
use std::sync::Arc;

/// The minimum that RFC 7677 recommends.
pub const SCRAM_ROUNDS: u32 = 4096;
pub const SALT_BYTES: usize = 16;
/// Length of the salt that precedes a hash exported by RabbitMQ.
const RABBITMQ_SALT_BYTES: usize = 4;
const RABBITMQ_SHA256: &str = "rabbitmq-sha256$";
const RABBITMQ_SHA512: &str = "rabbitmq-sha512$";
const RABBITMQ_MD5: &str = "rabbitmq-md5$";
/// RabbitMQ's name of each algorithm, the form of its credentials, and the length of its digest.
const RABBITMQ: [(&str, &str, usize); 3] = [
    ("rabbit_password_hashing_sha256", RABBITMQ_SHA256, 32),
    ("rabbit_password_hashing_sha512", RABBITMQ_SHA512, 64),
    ("rabbit_password_hashing_md5", RABBITMQ_MD5, 16),
];
const ARGON2: &str = "$argon2";
const MOSQUITTO_SHA512: &str = "$6$";
const MOSQUITTO_PBKDF2: &str = "$7$";
/// More rounds would let wrong passwords occupy the hashing threads. Mosquitto's default is 101.
const IMPORTED_ROUNDS_MAX: u32 = 250_000;
const SCRAM: [Mechanism; 2] = [Mechanism::ScramSha256, Mechanism::ScramSha512];

/// Derives all credentials for a new password.
pub fn credentials(password: &[u8]) -> Vec<Arc<str>> {
    argon2_hash(password).map(Arc::from).into_iter().chain(scram_verifiers(password)).collect()
}

/// Derives the credentials for the default password without Argon2, which would only delay the first start.
pub fn well_known(password: &[u8]) -> Vec<Arc<str>> {
    std::iter::once(quick(password)).chain(scram_verifiers(password)).collect()
}

/// Hashing fails only for passwords of 4 GiB or more.
fn argon2_hash(password: &[u8]) -> Option<String> {
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::default());
    let salt: [u8; SALT_BYTES] = random::bytes();
    argon2.hash_password_with_salt(password, &salt).map(|hash| hash.to_string()).ok()
}

/// Converts a hash exported by RabbitMQ. Returns `None` for a malformed hash or an unknown algorithm.
///
/// RabbitMQ before 3.6 names no algorithm, so the length of the hash then decides.
pub fn from_rabbitmq(algorithm: Option<&str>, hash: &str) -> Option<Arc<str>> {
    let digest_bytes = base64::read(hash)?.len().checked_sub(RABBITMQ_SALT_BYTES)?;
    let (name, form, _) = RABBITMQ.iter().find(|(.., bytes)| *bytes == digest_bytes)?;
    algorithm.is_none_or(|named| named == *name).then(|| format!("{form}{hash}").into())
}

/// True if [`from_rabbitmq`] knows the algorithm. A plugin of RabbitMQ can add others.
pub fn is_of_rabbitmq(algorithm: &str) -> bool {
    RABBITMQ.iter().any(|(name, ..)| *name == algorithm)
}

/// Accepts the hash from a line of Mosquitto's password file. Returns `None` for any other text.
pub fn from_mosquitto(hash: &str) -> Option<Arc<str>> {
    MosquittoHash::parse(hash).map(|_| hash.into())
}

/// Returns RabbitMQ's algorithm name and hash, if the credential still has the form in which RabbitMQ exported it.
pub fn to_rabbitmq(credential: &str) -> Option<(&'static str, &str)> {
    RABBITMQ.iter().find_map(|(name, form, _)| Some((*name, credential.strip_prefix(form)?)))
}

/// Hashes the well-known default password cheaply. A slow hash would protect nothing.
pub fn quick(password: &[u8]) -> Arc<str> {
    let salt: [u8; RABBITMQ_SALT_BYTES] = random::bytes();
    let hash = [&salt[..], &Sha256::new().chain_update(salt).chain_update(password).finalize()].concat();
    format!("{RABBITMQ_SHA256}{}", base64::write(&hash)).into()
}

/// Whether the credentials hold a weak hash, which the next login replaces.
pub fn is_old(credentials: &[Arc<str>]) -> bool {
    credentials.iter().any(|credential| is_hash(credential) && !credential.starts_with(ARGON2))
}

/// Removes the verifier of one SCRAM mechanism, and every hash of the password.
pub fn retire(credentials: &mut Vec<Arc<str>>, mechanism: Mechanism) {
    credentials.retain(|credential| !is_hash(credential) && !credential.starts_with(mechanism.name()));
}

fn is_hash(credential: &str) -> bool {
    let forms = [ARGON2, RABBITMQ_SHA256, RABBITMQ_SHA512, RABBITMQ_MD5, MOSQUITTO_SHA512, MOSQUITTO_PBKDF2];
    forms.iter().any(|form| credential.starts_with(form))
}

/// Verifies `password` against the credentials. Every failure costs one Argon2 hash, so timing reveals no user names.
pub fn check(credentials: &[Arc<str>], password: &[u8]) -> bool {
    let is_right = matches_any(credentials, password);
    if !is_right && !credentials.iter().any(|credential| credential.starts_with(ARGON2)) {
        std::hint::black_box(argon2_hash(password));
    }
    is_right
}

fn matches_any(credentials: &[Arc<str>], password: &[u8]) -> bool {
    let has_hash = credentials.iter().any(|credential| is_hash(credential));
    credentials.iter().any(|credential| {
        if credential.starts_with(ARGON2) {
            Argon2::default().verify_password(password, &**credential).is_ok()
        } else if let Some(hash) = credential.strip_prefix(RABBITMQ_SHA256) {
            is_salted::<Sha256>(hash, password)
        } else if let Some(hash) = credential.strip_prefix(RABBITMQ_SHA512) {
            is_salted::<Sha512>(hash, password)
        } else if let Some(hash) = credential.strip_prefix(RABBITMQ_MD5) {
            is_salted::<Md5>(hash, password)
        } else if let Some(hash) = MosquittoHash::parse(credential) {
            hash.matches(password)
        } else {
            !has_hash
                && derive_again(credential, password)
                    .is_some_and(|ours| is_same(ours.as_bytes(), credential.as_bytes()))
        }
    })
}

fn is_salted<D: Digest>(hash: &str, password: &[u8]) -> bool {
    let Some(salted) = base64::read(hash).filter(|salted| salted.len() > RABBITMQ_SALT_BYTES) else { return false };
    let (salt, hash) = salted.split_at(RABBITMQ_SALT_BYTES);
    let ours = D::new().chain_update(salt).chain_update(password).finalize();
    is_same(hash, &ours)
}

/// Compares in constant time.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |differ, (one, other)| differ | (one ^ other)) == 0
}

/// Whether the credentials hold a hash from Mosquitto's password file.
pub fn is_from_mosquitto(credentials: &[Arc<str>]) -> bool {
    credentials.iter().any(|text| text.starts_with(MOSQUITTO_SHA512) || text.starts_with(MOSQUITTO_PBKDF2))
}

/// Verifies `password` against a Mosquitto hash that takes less than a millisecond. False without such a hash.
pub fn matches_cheap_mosquitto_hash(credentials: &[Arc<str>], password: &[u8]) -> bool {
    /// The default of Mosquitto 2.1. Earlier versions use 101 rounds.
    const ROUNDS_MAX: u32 = 1_000;
    let hash = credentials.iter().find_map(|credential| MosquittoHash::parse(credential));
    hash.is_some_and(|hash| hash.rounds.is_none_or(|rounds| rounds.get() <= ROUNDS_MAX) && hash.matches(password))
}

struct MosquittoHash {
    /// `None` for the older form, which hashes once.
    rounds: Option<NonZeroU32>,
    salt: Vec<u8>,
    hash: [u8; 64],
}

impl MosquittoHash {
    fn parse(text: &str) -> Option<MosquittoHash> {
        let (rounds, rest) = match text.strip_prefix(MOSQUITTO_PBKDF2).and_then(|rest| rest.split_once('$')) {
            Some((rounds, rest)) => (Some(NonZeroU32::new(read_rounds(rounds)?)?), rest),
            None => (None, text.strip_prefix(MOSQUITTO_SHA512)?),
        };
        let (salt, hash) = rest.split_once('$')?;
        Some(MosquittoHash { rounds, salt: base64::read(salt)?, hash: base64::read(hash)?.try_into().ok()? })
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self.rounds {
            Some(rounds) => {
                pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA512, rounds, &self.salt, password, &self.hash).is_ok()
            }
            None => is_same(&Sha512::new().chain_update(password).chain_update(&self.salt).finalize(), &self.hash),
        }
    }
}

fn read_rounds(text: &str) -> Option<u32> {
    text.parse().ok().filter(|rounds| *rounds <= IMPORTED_ROUNDS_MAX)
}

/// Builds a SCRAM verifier from a salted password. Returns `None` if the parts do not suit the mechanism.
pub fn scram_verifier(mechanism: Mechanism, rounds: u32, salt: &[u8], salted_password: &[u8]) -> Option<Arc<str>> {
    let (algorithm, _) = scram_algorithms(mechanism)?;
    if salt.is_empty() || salted_password.len() != algorithm.digest_algorithm().output_len() {
        return None;
    }
    let key = hmac::Key::new(algorithm, salted_password);
    let stored = digest::digest(algorithm.digest_algorithm(), hmac::sign(&key, b"Client Key").as_ref());
    let [salt, stored, server] = [salt, stored.as_ref(), hmac::sign(&key, b"Server Key").as_ref()].map(base64::write);
    Some(format!("{}${rounds}:{salt}${stored}:{server}", mechanism.name()).into())
}

fn scram_verifiers(password: &[u8]) -> impl Iterator<Item = Arc<str>> {
    SCRAM.into_iter().filter_map(|mechanism| derive(mechanism, SCRAM_ROUNDS, &random::bytes::<SALT_BYTES>(), password))
}

/// Derives a verifier with the mechanism, rounds and salt of `verifier`.
fn derive_again(verifier: &str, password: &[u8]) -> Option<Arc<str>> {
    let mut fields = verifier.split(['$', ':']);
    derive(Mechanism::named(fields.next()?)?, read_rounds(fields.next()?)?, &base64::read(fields.next()?)?, password)
}

fn derive(mechanism: Mechanism, rounds: u32, salt: &[u8], password: &[u8]) -> Option<Arc<str>> {
    let (mac, derivation) = scram_algorithms(mechanism)?;
    let mut salted = vec![0; mac.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, NonZeroU32::new(rounds)?, salt, password, &mut salted);
    scram_verifier(mechanism, rounds, salt, &salted)
}

fn scram_algorithms(mechanism: Mechanism) -> Option<(hmac::Algorithm, pbkdf2::Algorithm)> {
    match mechanism {
        Mechanism::ScramSha256 => Some((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256)),
        Mechanism::ScramSha512 => Some((hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512)),
        Mechanism::Plain | Mechanism::OauthBearer => None,
    }
}

/// The challenge of a verifier. Source: RFC 7636, method `S256`.
pub fn challenge(verifier: &str) -> String {
    base64::write_id(&Sha256::digest(verifier))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_slow_for_imported_and_unknown_users_too() {
        let fastest = |stored: &[Arc<str>]| {
            let times = (0..3).map(|_| {
                let start = std::time::Instant::now();
                assert!(!check(stored, b"wrong"));
                start.elapsed()
            });
            times.min().unwrap()
        };
        // A cheap hash is about 1,000 times faster. The margin allows for a busy machine.
        let floor = fastest(&credentials(b"right")) / 20;
        assert!(fastest(&[quick(b"right")]) > floor);
        assert!(fastest(&[]) > floor);
    }

    #[test]
    fn a_new_password_gets_three_credentials_and_verifies() {
        let credentials = credentials(b"s\xff cret");
        let forms: Vec<&str> = credentials.iter().map(|credential| &credential[..13]).collect();
        assert_eq!(forms, ["$argon2id$v=1", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
        assert!(check(&credentials, b"s\xff cret") && !check(&credentials, b"s\xff crett") && !is_old(&credentials));
        for verifier in credentials[1..].chunks(1) {
            assert!(check(verifier, b"s\xff cret") && !check(verifier, verifier[0].as_bytes()) && !is_old(verifier));
        }
        assert!(!check(&[], b""));
    }

    #[test]
    fn mosquitto_hashes_are_imported() {
        for hash in [
            "$6$dHdlbHZlIGJ5dGVz$\
             oVMYq+bpyGSukllfY8G/BwgLqTIAw9BrXgAOPSc8vg1V/thNI/ExEbZhTQHqP/DIk0w9bWIDUve2ZYQQLGvYUw==",
            "$7$101$dHdlbHZlIGJ5dGVz$\
             v/lj6L3NtZzRH+EyeyPkX06ZV2hBBVZqta7rtt0tD+UEtFehuQLthWWy1s9ZSdmRV5IZqoUymx/Udzry8Wtupw==",
        ] {
            let credentials = [from_mosquitto(hash).unwrap()];
            assert!(check(&credentials, b"secret") && !check(&credentials, b"secreT") && is_old(&credentials));
            assert_eq!(from_mosquitto(&hash[..hash.len() - 4]), None);
        }
        assert_eq!(from_mosquitto("secret"), None);
    }

    #[test]
    fn rabbitmq_hashes_are_imported() {
        // The example from RabbitMQ's documentation: "test12" with salt 908d c60a.
        let documented = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
        let credential = from_rabbitmq(Some("rabbit_password_hashing_sha256"), documented).unwrap();
        let credentials = [credential];
        assert!(check(&credentials, b"test12") && !check(&credentials, b"test13"));
        assert!(is_old(&credentials));
        assert_eq!(from_rabbitmq(Some("rabbit_password_hashing_md5"), documented), None);
        assert_eq!(from_rabbitmq(Some("rabbit_password_hashing_sha512"), documented), None);
        assert_eq!(from_rabbitmq(Some("rabbit_password_hashing_sha256"), "!"), None);
        // "bob" with the salt "salt".
        for algorithm in [Some("rabbit_password_hashing_md5"), None] {
            let credentials = [from_rabbitmq(algorithm, "c2FsdIn27TPDrQqh9GawYUvweD4=").unwrap()];
            assert!(check(&credentials, b"bob") && !check(&credentials, b"bot") && is_old(&credentials));
        }
        assert!(check(&[quick(b"guest")], b"guest") && !check(&[quick(b"guest")], b""));
    }
}
