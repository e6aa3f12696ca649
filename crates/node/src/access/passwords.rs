// SPDX-License-Identifier: Apache-2.0
//! Passwords as they are kept: never themselves.
//!
//! Owns: the forms of a credential, how each is made and checked. Must not know: whose it is, when it is asked for (`logins.rs`).
//!
//! A new password becomes one credential of each form that a protocol may need to check it by:
//! ```text
//! $argon2id$v=19$m=…,t=…,p=…$salt$hash                     the whole password is sent: AMQP's PLAIN, HTTP
//! SCRAM-SHA-256$rounds:salt$StoredKey:ServerKey            the password is never sent (RFC 5802), also with 512
//! rabbitmq-sha256$base64(salt 4 B, SHA-256(salt, password))  as RabbitMQ exports it, also with 512; taken in, never made
//! ```
//! Checking the first costs tens of milliseconds and 19 MiB on purpose: it is done on a thread for that.

use crate::process::random;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};
use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use sha2::{Digest, Sha256, Sha512};
use std::sync::Arc;

/// As RFC 7677 asks for at least.
pub const SCRAM_ROUNDS: u32 = 4096;
pub const SALT_BYTES: usize = 16;
/// Before the hash that RabbitMQ exports.
const RABBITMQ_SALT_BYTES: usize = 4;
const RABBITMQ_SHA256: &str = "rabbitmq-sha256$";
const RABBITMQ_SHA512: &str = "rabbitmq-sha512$";
const ARGON2: &str = "$argon2";

/// A new password's credentials.
pub fn credentials(password: &[u8]) -> Vec<Arc<str>> {
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::default());
    let salt: [u8; SALT_BYTES] = random::bytes();
    let hash = argon2.hash_password_with_salt(password, &salt).map(|hash| hash.to_string());
    // It fails for passwords of 4 GiB.
    let mut credentials: Vec<Arc<str>> = hash.into_iter().map(Arc::from).collect();
    credentials.push(scram_sha256(password).into());
    credentials.push(scram_sha512(password).into());
    credentials
}

/// A hash exported by RabbitMQ as a credential. `None`: it is none, or of an algorithm that is not trusted any more (MD5).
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

/// The credential of a well-known password that is there before anybody has set one, made without effort.
pub fn quick(password: &[u8]) -> Arc<str> {
    let salt: [u8; RABBITMQ_SALT_BYTES] = random::bytes();
    let hash = [&salt[..], &Sha256::new().chain_update(salt).chain_update(password).finalize()].concat();
    format!("{RABBITMQ_SHA256}{}", base64::write(&hash)).into()
}

/// Should a password that was just checked be kept in better forms than these?
pub fn is_old(credentials: &[Arc<str>]) -> bool {
    !credentials.iter().any(|credential| credential.starts_with(ARGON2))
}

/// Is this the password? Takes its time.
pub fn check(credentials: &[Arc<str>], password: &[u8]) -> bool {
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

/// Compares in a time that does not tell where they differ.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |differ, (one, other)| differ | (one ^ other)) == 0
}

macro_rules! scram {
    ($name:ident, $digest:ty, $bytes:literal, $form:literal) => {
        fn $name(password: &[u8]) -> String {
            let salt: [u8; SALT_BYTES] = random::bytes();
            let salted: [u8; $bytes] = pbkdf2::pbkdf2_hmac_array::<$digest, $bytes>(password, &salt, SCRAM_ROUNDS);
            let keyed = |text: &[u8]| {
                // A key of any length will do.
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
    fn a_new_password_is_kept_in_three_forms_and_known_again() {
        let credentials = credentials(b"s\xff cret");
        let forms: Vec<&str> = credentials.iter().map(|credential| &credential[..13]).collect();
        assert_eq!(forms, ["$argon2id$v=1", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
        assert!(check(&credentials, b"s\xff cret") && !check(&credentials, b"s\xff crett") && !is_old(&credentials));
        assert!(!check(&credentials[1..], b"s\xff cret"), "a verifier is no password");
        assert!(!check(&[], b""));
    }

    #[test]
    fn hashes_of_rabbitmq_are_taken_in() {
        // "test12" with the salt 908d c60a, the example of RabbitMQ's documentation.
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
