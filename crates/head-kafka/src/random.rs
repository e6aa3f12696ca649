// SPDX-License-Identifier: Apache-2.0
//! Random ids in the forms that Kafka uses.

use model::random::Random;

/// Formats random bytes as a UUID (version 4) in the usual notation.
pub fn uuid(mut bytes: [u8; 16]) -> String {
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let mut written = String::with_capacity(36);
    for (at, byte) in bytes.into_iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            written.push('-');
        }
        written.extend([byte >> 4, byte & 15].map(|digit| char::from_digit(u32::from(digit), 16).unwrap_or('0')));
    }
    written
}

/// A positive number, as the protocol requires for ids.
pub fn positive_i32(random: &mut Random) -> i32 {
    ((random.u64() >> 33) as i32).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_says_that_it_is_random() {
        let mut random = Random::new(7);
        let one = uuid(random.bytes());
        let other = uuid(random.bytes());
        assert_ne!(one, other);
        let lengths: Vec<usize> = one.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
        assert_eq!(&one[14..15], "4");
        assert!(matches!(&one[19..20], "8" | "9" | "a" | "b"));
    }
}
