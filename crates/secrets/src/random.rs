// SPDX-License-Identifier: Apache-2.0
//! Randomness from the operating system. No other file of the broker requests it.

use rustix::rand::{GetRandomFlags, getrandom};
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};

/// Returns `N` random bytes.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        match getrandom(&mut bytes[filled..], GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            // `getrandom` works on any current Linux. Fall back to the standard library's random hash keys.
            Err(_) => {
                bytes[filled] = RandomState::new().build_hasher().finish() as u8;
                filled += 1;
            }
        }
    }
    bytes
}

/// Returns 64 random bits.
pub fn seed() -> u64 {
    u64::from_ne_bytes(bytes())
}

/// Returns 128 random bits as 32 hexadecimal digits, which need no quoting in a shell, a URL or a settings file.
pub fn secret() -> String {
    format!("{:032x}", u128::from_ne_bytes(bytes()))
}
