// SPDX-License-Identifier: Apache-2.0
//! The keys of a run with encryption, and their rotations.
//!
//! All processes of a run share one cipher. A write that bypasses the cipher fails its next read, so the scenarios'
//! own checks also find clear text. Must not know: how a real node stores or spreads its key ring.

use model::random::Random;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use storage::encrypted::{Cipher, KeyRing, OuterKey};

const OUTER_KEY: OuterKey = OuterKey([1; 32]);
/// Rotations this frequent also fall between the chunks of one blob.
const STEPS_A_ROTATION: usize = 7;

pub fn cipher(seed: u64) -> Cipher {
    let mut random = Random::new(seed);
    let drawn = AtomicU64::new(0);
    let nonce = move || *Random::new(drawn.fetch_add(1, Relaxed)).bytes().first_chunk().expect("16 bytes");
    Cipher::new(KeyRing::first(&OUTER_KEY, 0, || key(&mut random)), nonce)
}

/// May start a new data key after the plan's operation with this index.
pub fn rotate_after(cipher: &Cipher, index: usize) {
    let mut random = Random::new(index as u64);
    if let Some(ring) = cipher.ring().filter(|_| index.is_multiple_of(STEPS_A_ROTATION)) {
        let next =
            ring.rotated(&OUTER_KEY, 0, || key(&mut random)).expect("a run has fewer steps than a ring has room");
        assert!(cipher.follow(next), "a rotation keeps all earlier keys");
    }
}

fn key(random: &mut Random) -> [u8; 32] {
    [random.bytes(), random.bytes()].as_flattened().try_into().expect("32 bytes")
}
