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
//! rabbitmq-sha256$base64(salt 4 B, SHA-256(salt, password))  only for RabbitMQ imports and `guest`; also SHA-512
//! ```
//! Argon2 takes tens of milliseconds and 19 MiB by design, so callers run it on a blocking thread.

use crate::process::random;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use sha2::{Digest, Sha256, Sha512};
use std::sync::Arc;

/// The minimum that RFC 7677 recommends.
pub const SCRAM_ROUNDS: u32 = 4096;
pub const SALT_BYTES: usize = 16;
/// Length of the salt that precedes a hash exported by RabbitMQ.
const RABBITMQ_SALT_BYTES: usize = 4;
const RABBITMQ_SHA256: &str = "rabbitmq-sha256$";
const RABBITMQ_SHA512: &str = "rabbitmq-sha512$";
const ARGON2: &str = "$argon2";

/// Derives all credentials for a new password.
pub fn credentials(password: &[u8]) -> Vec<Arc<str>> {
    let mut credentials: Vec<Arc<str>> = argon2_hash(password).into_iter().map(Arc::from).collect();
    credentials.push(scram_sha256(password).into());
    credentials.push(scram_sha512(password).into());
    credentials
}

/// Hashing fails only for passwords of 4 GiB or more.
fn argon2_hash(password: &[u8]) -> Option<String> {
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::default());
    let salt: [u8; SALT_BYTES] = random::bytes();
    argon2.hash_password_with_salt(password, &salt).map(|hash| hash.to_string()).ok()
}

/// Converts a hash exported by RabbitMQ. Returns `None` for a malformed hash or an untrusted algorithm (MD5).
pub fn from_rabbitmq(algorithm: &str, hash: &str) -> Option<Arc<str>> {
    let (form, hash_bytes) = match algorithm {
        "rabbit_password_hashing_sha256" => (RABBITMQ_SHA256, 32),
        "rabbit_password_hashing_sha512" => (RABBITMQ_SHA512, 64),
        _ => return None,
    };
    let is_one = base64::read(hash)?.len() == RABBITMQ_SALT_BYTES + hash_bytes;
    is_one.then(|| format!("{form}{hash}").into())
}

/// Returns RabbitMQ's algorithm name and hash, if the credential still has the form in which RabbitMQ exported it.
pub fn to_rabbitmq(credential: &str) -> Option<(&'static str, &str)> {
    let sha256 = credential.strip_prefix(RABBITMQ_SHA256).map(|hash| ("rabbit_password_hashing_sha256", hash));
    sha256.or_else(|| credential.strip_prefix(RABBITMQ_SHA512).map(|hash| ("rabbit_password_hashing_sha512", hash)))
}

/// Hashes the well-known default password cheaply. A slow hash would protect nothing.
pub fn quick(password: &[u8]) -> Arc<str> {
    let salt: [u8; RABBITMQ_SALT_BYTES] = random::bytes();
    let hash = [&salt[..], &Sha256::new().chain_update(salt).chain_update(password).finalize()].concat();
    format!("{RABBITMQ_SHA256}{}", base64::write(&hash)).into()
}

/// Whether the credentials lack an Argon2 hash and need an upgrade at the next login.
pub fn is_old(credentials: &[Arc<str>]) -> bool {
    !credentials.iter().any(|credential| credential.starts_with(ARGON2))
}

/// Verifies `password` against the credentials. Every failure costs one Argon2 hash, so timing reveals no user names.
pub fn check(credentials: &[Arc<str>], password: &[u8]) -> bool {
    let is_right = matches_any(credentials, password);
    if !is_right && is_old(credentials) {
        std::hint::black_box(argon2_hash(password));
    }
    is_right
}

fn matches_any(credentials: &[Arc<str>], password: &[u8]) -> bool {
    credentials.iter().any(|credential| {
        if credential.starts_with(ARGON2) {
            Argon2::default().verify_password(password, &**credential).is_ok()
        } else if let Some(hash) = credential.strip_prefix(RABBITMQ_SHA256) {
            is_salted::<Sha256>(hash, password)
        } else if let Some(hash) = credential.strip_prefix(RABBITMQ_SHA512) {
            is_salted::<Sha512>(hash, password)
        } else {
            false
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

macro_rules! scram {
    ($name:ident, $digest:ty, $bytes:literal, $form:literal) => {
        fn $name(password: &[u8]) -> String {
            let salt: [u8; SALT_BYTES] = random::bytes();
            let salted: [u8; $bytes] = pbkdf2::pbkdf2_hmac_array::<$digest, $bytes>(password, &salt, SCRAM_ROUNDS);
            let keyed = |text: &[u8]| {
                // HMAC accepts keys of any length.
                let mac = <Hmac<$digest> as KeyInit>::new_from_slice(&salted).map(|mac| mac.chain_update(text));
                mac.map(|mac| mac.finalize().into_bytes().to_vec()).unwrap_or_default()
            };
            let stored = <$digest>::digest(keyed(b"Client Key"));
            let server = keyed(b"Server Key");
            let [salt, stored, server] = [&salt[..], &stored[..], &server[..]].map(base64::write);
            format!("{}${SCRAM_ROUNDS}:{salt}${stored}:{server}", $form)
        }
    };
}

scram!(scram_sha256, Sha256, 32, "SCRAM-SHA-256");
scram!(scram_sha512, Sha512, 64, "SCRAM-SHA-512");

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
        assert!(!check(&credentials[1..], b"s\xff cret"), "a SCRAM verifier must not verify a plain password");
        assert!(!check(&[], b""));
    }

    #[test]
    fn rabbitmq_hashes_are_imported() {
        // The example from RabbitMQ's documentation: "test12" with salt 908d c60a.
        let documented = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
        let credential = from_rabbitmq("rabbit_password_hashing_sha256", documented).unwrap();
        let credentials = [credential];
        assert!(check(&credentials, b"test12") && !check(&credentials, b"test13"));
        assert!(is_old(&credentials));
        assert_eq!(from_rabbitmq("rabbit_password_hashing_md5", documented), None);
        assert_eq!(from_rabbitmq("rabbit_password_hashing_sha512", documented), None);
        assert_eq!(from_rabbitmq("rabbit_password_hashing_sha256", "!"), None);
        assert!(check(&[quick(b"guest")], b"guest") && !check(&[quick(b"guest")], b""));
    }
}
