// SPDX-License-Identifier: Apache-2.0
//! Remembers accepted external logins by a keyed hash of their secret. RocketMQ and HTTP log in with every request.
//!
//! Must not know: who has accepted a login.

use super::attempt::{Validity, Verified};
use parking_lot::Mutex;
use ring::hmac;
use std::collections::HashMap;

/// At this size, the newer half of the cache becomes the older half, whose logins are verified again.
const HALF_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The memory of an entry beside its texts.
const ENTRY_BYTES: usize = 192;

pub type Digest = [u8; 32];

pub struct LoginCache {
    key: hmac::Key,
    halves: Mutex<Halves>,
}

#[derive(Default)]
struct Halves {
    newer: HashMap<Digest, Verified>,
    newer_bytes: usize,
    older: HashMap<Digest, Verified>,
}

impl Default for LoginCache {
    fn default() -> LoginCache {
        LoginCache { key: hmac::Key::new(hmac::HMAC_SHA256, &secrets::random::bytes::<32>()), halves: Mutex::default() }
    }
}

impl LoginCache {
    pub fn digest(&self, secret: &str) -> Digest {
        let mut digest = Digest::default();
        digest.copy_from_slice(hmac::sign(&self.key, secret.as_bytes()).as_ref());
        digest
    }

    /// Returns a login that has not expired, and is not due for its renewal.
    pub fn get(&self, digest: &Digest, now_ms: u64) -> Option<Verified> {
        let halves = self.halves.lock();
        let login = halves.newer.get(digest).or_else(|| halves.older.get(digest))?;
        let until_ms = match login.validity {
            Validity::Renewable { renew_at_ms, .. } => renew_at_ms,
            other => other.expires_at_ms()?,
        };
        (now_ms < until_ms).then(|| login.clone())
    }

    pub fn insert(&self, digest: Digest, login: &Verified) {
        let mut halves = self.halves.lock();
        // No shares: an evicted login is only verified again.
        if halves.newer_bytes >= HALF_BYTES_MAX {
            *halves = Halves { older: std::mem::take(&mut halves.newer), ..Halves::default() };
        }
        let entitlements_bytes = login.entitlements.as_ref().map_or(0, |it| it.as_str().len());
        halves.newer_bytes += ENTRY_BYTES + login.user.len() + entitlements_bytes;
        halves.newer.insert(digest, login.clone());
    }
}
