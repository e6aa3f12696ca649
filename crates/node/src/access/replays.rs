// SPDX-License-Identifier: Apache-2.0
//! Recognizes a replayed request by its SigV4 signature.
//!
//! Owns: this node's memory of verified signatures. Must not know: HTTP, or how a signature is verified.
//!
//! A signature's time has whole seconds, so an honest client gives equal requests of one second the same signature.
//! Two rules tell such twins from replays:
//! - SDKs name each transmission. A signature passes once with each such name, and most SDKs sign the name too.
//! - Twins arrive close together. A signature passes only for [`TWINS_S_MAX`] after its first use.

use contract::login::SigV4;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// A twin can wait behind long polls in its client, or under backpressure. After a minute, SDKs give up and sign anew.
const TWINS_S_MAX: u32 = 60;
/// Fills 2^18 slots of 17 bytes, so both generations take 9 MB. A full generation replaces the older generation, whose
/// signatures then pass again until they expire.
const GENERATION_ENTRIES_MAX: usize = (1 << 18) / 8 * 7;

#[derive(Default)]
pub(super) struct SeenSignatures {
    hasher: RandomState,
    young: HashMap<u64, FirstUse>,
    old: HashMap<u64, FirstUse>,
}

#[derive(Clone, Copy)]
struct FirstUse {
    at_s: u32,
    /// A hash of the transmission's name. A signature without twins therefore needs only one entry.
    attempt: u32,
}

impl SeenSignatures {
    /// Notes a verified signature. Returns false for a replay.
    pub(super) fn admit(&mut self, proof: &SigV4, now_ms: u64) -> bool {
        let attempt = self.hasher.hash_one((&proof.signature.0, &proof.attempt));
        let this = FirstUse { at_s: (now_ms / 1000) as u32, attempt: attempt as u32 };
        let Some(first) = self.find_or_insert(self.hasher.hash_one(&proof.signature.0), this) else { return true };
        if this.at_s.saturating_sub(first.at_s) > TWINS_S_MAX {
            return false;
        }
        proof.attempt.is_none() || (first.attempt != this.attempt && self.find_or_insert(attempt, this).is_none())
    }

    fn find_or_insert(&mut self, key: u64, this: FirstUse) -> Option<FirstUse> {
        if let Some(first) = self.young.get(&key).or_else(|| self.old.get(&key)) {
            return Some(*first);
        }
        if self.young.len() == GENERATION_ENTRIES_MAX {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
        self.young.insert(key, this);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use contract::login::Secret;

    fn proof(signature: usize, attempt: Option<&str>) -> SigV4 {
        let signature = Secret(signature.to_le_bytes().to_vec().into());
        SigV4 {
            user: "ann".into(),
            scope: String::new(),
            signed: String::new(),
            signature,
            attempt: attempt.map(Vec::from),
            session_token: None,
        }
    }

    #[test]
    fn a_signature_passes_once_for_each_attempt_and_only_for_a_minute() {
        let mut seen = SeenSignatures::default();
        for (attempt, now_ms, passes) in [
            (Some("a"), 0, true),
            (Some("a"), 0, false),
            (Some("b"), 0, true),
            (Some("b"), 1, false),
            (None, 1, true),
            (None, 60_000, true),
            (None, 61_000, false),
            (Some("c"), 61_000, false),
        ] {
            assert_eq!(seen.admit(&proof(1, attempt), now_ms), passes, "{attempt:?} at {now_ms}");
        }
        assert!(seen.admit(&proof(2, Some("a")), 61_000));
    }

    #[test]
    fn the_node_remembers_at_least_one_generation_and_at_most_two() {
        let mut seen = SeenSignatures::default();
        assert!((0..=2 * GENERATION_ENTRIES_MAX).all(|number| seen.admit(&proof(number, None), 0)));
        assert!(!seen.admit(&proof(GENERATION_ENTRIES_MAX, None), 61_000));
        assert!(seen.admit(&proof(0, None), 61_000));
        assert!(seen.young.capacity().max(seen.old.capacity()) <= GENERATION_ENTRIES_MAX);
    }
}
