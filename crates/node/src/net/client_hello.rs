// SPDX-License-Identifier: Apache-2.0
//! Recognises a TLS client, and finds the maximum fragment length that it asks for. rustls ignores that extension.
//!
//! Must not know: connections. rustls validates the message, so a malformed one only has no length here.
//! Source: RFC 8446, sections 4.1.2 and 5.1; RFC 6066, section 4.

/// The first byte of a TLS connection: the type of a handshake record.
pub const HANDSHAKE: u8 = 0x16;
const RECORD_HEADER_BYTES: usize = 5;
const MAX_FRAGMENT_LENGTH: &[u8] = &[0, 1];

/// The reason why a plain listener closes the connection of a TLS client.
pub const UNEXPECTED: &str = "the client speaks TLS, but this listener is plain; use the TLS port, or switch TLS off";

/// True if the first bytes of a connection begin a TLS handshake. No plain protocol begins with these two bytes.
pub fn opens_handshake(received: &[u8]) -> bool {
    received.starts_with(&[HANDSHAKE, 3])
}

/// True while `received` is the proper start of a handshake record. Such a record has at most 64 KiB.
pub fn is_unfinished(received: &[u8]) -> bool {
    received.first().is_none_or(|kind| *kind == HANDSHAKE) && first_record(received).is_none()
}

/// The size of the largest record that the client takes, with the record's header.
pub fn record_bytes_max(received: &[u8]) -> Option<usize> {
    // Type and length of the message, version and random bytes come first.
    let mut rest = first_record(received)?.get(4 + 2 + 32..)?;
    // Session id, cipher suites and compression methods.
    for length_bytes in [1, 2, 1] {
        take_vector(&mut rest, length_bytes)?;
    }
    let mut extensions = take_vector(&mut rest, 2)?;
    loop {
        let kind = extensions.split_off(..2)?;
        if let (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) = (kind, take_vector(&mut extensions, 2)?) {
            return Some(RECORD_HEADER_BYTES + (256 << code));
        }
    }
}

fn first_record(received: &[u8]) -> Option<&[u8]> {
    take_vector(&mut received.get(RECORD_HEADER_BYTES - 2..)?, 2)
}

/// Takes a length and that many bytes from the front of `bytes`.
fn take_vector<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = bytes.split_off(..length_bytes)?.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
    bytes.split_off(..length)
}
