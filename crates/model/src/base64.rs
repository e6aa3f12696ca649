// SPDX-License-Identifier: Apache-2.0
//! Base64 (RFC 4648), for binary keys and values and for topic ids in Apache Kafka's notation.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{PAD, URL_SAFE_NO_PAD};

/// RFC 4648, section 3.5, lets a decoder accept a last letter whose unused bits are set.
const PADDED: GeneralPurpose = GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Encodes with `+`, `/` and padding.
pub fn write(bytes: &[u8]) -> String {
    PADDED.encode(bytes)
}

/// Encodes with `-` and `_`, without padding: 16 bytes become the 22 letters of a cluster or topic id.
pub fn write_id(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes the output of [`write`], and ignores the unused bits of the last letter. Returns `None` for invalid input.
pub fn read(text: &str) -> Option<Vec<u8>> {
    PADDED.decode(text).ok()
}

/// Decodes the output of [`write_id`]. Returns `None` for any other input, so each id has one spelling.
pub fn read_id(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_examples_are_written_and_read() {
        let examples =
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg=="), ("foobar", "Zm9vYmFy")];
        for (plain, text) in examples {
            assert_eq!(write(plain.as_bytes()), text);
            assert_eq!(read(text).as_deref(), Some(plain.as_bytes()));
        }
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(read(&write(&all)), Some(all));
        for wrong in ["Zg", "Z===", "Zg=a", "é", "Zm9*"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(write_id(&[0xff; 16]), "_____________________w");
    }

    #[test]
    fn a_value_may_set_unused_bits_but_an_id_has_one_spelling() {
        assert_eq!(read("Zh==").as_deref(), Some(&b"f"[..]));
        assert_eq!(read("Zm9=").as_deref(), Some(&b"fo"[..]));
        for wrong in ["Zg=", "====", "Zg==Zg==", "Zm9v\n", "__4="] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(read_id("__4"), Some(vec![0xff, 0xfe]));
        for wrong in ["__5", "__4=", "//4", "Z"] {
            assert_eq!(read_id(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn sixteen_bytes_are_twenty_two_characters() {
        assert_eq!(write_id(&[0; 16]), "AAAAAAAAAAAAAAAAAAAAAA");
        assert_eq!(write_id(b"any carnal pleas"), "YW55IGNhcm5hbCBwbGVhcw");
        assert_eq!(write_id(&[0xff, 0xfe]), "__4");
    }
}
