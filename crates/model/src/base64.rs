// SPDX-License-Identifier: Apache-2.0
//! Base64 (RFC 4648), for binary keys and values and for topic ids in Apache Kafka's notation.

const STANDARD: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const FOR_NAMES: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encodes with `+`, `/` and padding.
pub fn write(bytes: &[u8]) -> String {
    let mut out = letters(bytes, STANDARD);
    while !out.len().is_multiple_of(4) {
        out.push('=');
    }
    out
}

/// Encodes with `-` and `_`, without padding.
pub fn write_id(bytes: &[u8]) -> String {
    letters(bytes, FOR_NAMES)
}

fn letters(bytes: &[u8], alphabet: &[u8; 64]) -> String {
    let mut out = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for piece in bytes.chunks(3) {
        let byte = |at: usize| u32::from(piece.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for at in 0..=piece.len() {
            out.push(char::from(alphabet[(bits >> (18 - 6 * at) & 63) as usize]));
        }
    }
    out
}

/// Decodes the output of [`write`]. Returns `None` for invalid input.
pub fn read(text: &str) -> Option<Vec<u8>> {
    if !text.len().is_multiple_of(4) {
        return None;
    }
    let unpadded = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    let mut out = Vec::with_capacity(text.len() / 4 * 3);
    for piece in unpadded.as_bytes().chunks(4) {
        let mut bits = 0u32;
        for at in 0..4 {
            let value = match piece.get(at) {
                Some(letter) => STANDARD.iter().position(|known| known == letter)? as u32,
                None => 0,
            };
            bits = bits << 6 | value;
        }
        out.extend_from_slice(&bits.to_be_bytes()[1..piece.len().max(1)]);
    }
    Some(out)
}

/// Decodes the output of [`write_id`]. Returns `None` for any other input.
pub fn read_id(text: &str) -> Option<Vec<u8>> {
    let padding = "=".repeat(text.len().next_multiple_of(4) - text.len());
    read(&(text.replace('-', "+").replace('_', "/") + &padding)).filter(|bytes| write_id(bytes) == text)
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
}
