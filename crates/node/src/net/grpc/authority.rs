// SPDX-License-Identifier: Apache-2.0
//! Overwrites each `:authority` in a client's header blocks with letters, so that the library accepts any value.
//!
//! gRPC's C core joins a list of addresses into `10.0.0.1:8081,10.0.0.2:8081`, for which the library would reset the
//! stream. No service reads the authority.
//!
//! Invariant: the bytes keep their length. An encoder uses Huffman's code only to shorten a text, so the library's
//! table holds no larger entry than the client's table, and every index stays valid.
//! Must not know: whether a block is valid. Source: RFC 7541, sections 5 and 6; RFC 9113, section 6.2.

const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The name's index in the static table.
const INDEX: u8 = 1;
/// The name as plain text and in Huffman's code.
const NAMES: [&[u8]; 2] = [b":authority", b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];
/// Marks Huffman's code in the first byte of a length, and a further byte in the later bytes of a number.
const HIGH_BIT: u8 = 0x80;

/// Follows the header blocks of one connection through frames and slices.
#[derive(Default)]
pub struct Blanker {
    /// The frame's bytes that are still to come. 0 for a frame without a header block.
    left_bytes: usize,
    /// The next byte states the size of the padding.
    is_padded: bool,
    priority_bytes: usize,
    padding_bytes: usize,
    step: Step,
    is_authority: bool,
}

/// The meaning of a block's next byte.
#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    Field,
    /// A later byte of an index or of a table size.
    Index {
        has_value: bool,
    },
    Length(Text),
    LongLength {
        text: Text,
        bytes: usize,
        shift: u32,
    },
    /// `wanted` is the rest of the entry of [`NAMES`] that the name has matched so far.
    Name {
        left_bytes: usize,
        wanted: &'static [u8],
    },
    Value {
        left_bytes: usize,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Text {
    Name,
    Value,
}

impl Blanker {
    pub fn start_frame(&mut self, kind: u8, flags: u8, payload_bytes: usize) {
        let has = |flag| kind == HEADERS && flags & flag != 0;
        self.left_bytes = if matches!(kind, HEADERS | CONTINUATION) { payload_bytes } else { 0 };
        (self.is_padded, self.padding_bytes) = (has(PADDED), 0);
        self.priority_bytes = if has(PRIORITY) { PRIORITY_BYTES } else { 0 };
    }

    /// Takes the next part of the current frame's payload.
    pub fn handle_payload(&mut self, mut rest: &mut [u8]) {
        while self.left_bytes > self.padding_bytes && !rest.is_empty() {
            let taken_bytes = if std::mem::take(&mut self.is_padded) {
                self.padding_bytes = rest[0].into();
                1
            } else if self.priority_bytes > 0 {
                self.priority_bytes -= 1;
                1
            } else {
                let block_bytes = rest.len().min(self.left_bytes - self.padding_bytes);
                self.advance(&mut rest[..block_bytes])
            };
            self.left_bytes -= taken_bytes;
            rest = &mut rest[taken_bytes..];
        }
    }

    /// Takes at least one byte of `block`, and returns the count.
    fn advance(&mut self, block: &mut [u8]) -> usize {
        let byte = block[0];
        let mut taken_bytes = 1;
        self.step = match self.step {
            Step::Field => self.start_field(byte),
            Step::Index { .. } if byte & HIGH_BIT != 0 => self.step,
            Step::Index { has_value: true } => Step::Length(Text::Value),
            Step::Index { has_value: false } => Step::Field,
            Step::Length(text) => {
                if text == Text::Value && self.is_authority {
                    block[0] &= !HIGH_BIT;
                }
                match byte & !HIGH_BIT {
                    0x7F => Step::LongLength { text, bytes: 0x7F, shift: 0 },
                    bytes => start_text(text, bytes.into()),
                }
            }
            Step::LongLength { text, bytes, shift } => {
                let bytes = bytes.saturating_add(usize::from(byte & !HIGH_BIT).wrapping_shl(shift));
                let shift = shift.saturating_add(7);
                if byte & HIGH_BIT == 0 { start_text(text, bytes) } else { Step::LongLength { text, bytes, shift } }
            }
            Step::Name { left_bytes, wanted } => {
                let wanted = wanted.strip_prefix(&[byte]);
                self.is_authority = wanted.is_some();
                match left_bytes - 1 {
                    0 => Step::Length(Text::Value),
                    left_bytes => Step::Name { left_bytes, wanted: wanted.unwrap_or_default() },
                }
            }
            Step::Value { left_bytes } => {
                taken_bytes = left_bytes.min(block.len());
                if self.is_authority {
                    block[..taken_bytes].fill(b'a');
                }
                start_text(Text::Value, left_bytes - taken_bytes)
            }
        };
        taken_bytes
    }

    fn start_field(&mut self, byte: u8) -> Step {
        let (mask, has_value) = match byte {
            0x80.. => (0x7F, false),
            0x40.. => (0x3F, true),
            0x20.. => (0x1F, false),
            _ => (0x0F, true),
        };
        self.is_authority = byte & mask == INDEX;
        match byte & mask {
            index if index == mask => Step::Index { has_value },
            _ if !has_value => Step::Field,
            0 => Step::Length(Text::Name),
            _ => Step::Length(Text::Value),
        }
    }
}

fn start_text(text: Text, left_bytes: usize) -> Step {
    match (text, left_bytes) {
        (Text::Name, 0) => Step::Length(Text::Value),
        (Text::Name, _) => Step::Name {
            left_bytes,
            wanted: NAMES.into_iter().find(|name| name.len() == left_bytes).unwrap_or_default(),
        },
        (Text::Value, 0) => Step::Field,
        (Text::Value, _) => Step::Value { left_bytes },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other fields of every representation, with bytes that look like an authority.
    const OTHERS: &[u8] =
        b"\x81\x21\x3f\xe1\x1f\xff\x01\x0f\x10\x03\x01\x01:\x40\x0a:authoritx\x81,\x00\x08:authori\x01,";

    #[test]
    fn only_the_authority_changes_in_any_representation_frame_and_slice() {
        let long = |first: u8, letter| [&[first, 1][..], &[letter; 128]].concat();
        let values = [(b"\x03:,:".to_vec(), b"\x03aaa".to_vec()), (long(0xFF, b':'), long(0x7F, b'a'))];
        for name in [&b"\x41"[..], b"\x01", b"\x11", b"\x40\x0a:authority", &[b"\x00\x88", NAMES[1]].concat()] {
            for (value, blank) in &values {
                let [block, expected] = [value, blank].map(|value| [OTHERS, name, value, OTHERS].concat());
                for (cut, step) in (0..block.len()).zip((1..8).cycle()) {
                    let frames = |block: &[u8]| {
                        let first = [b"\x02AAAAA", &block[..cut], b"AA"].concat();
                        [(HEADERS, first), (CONTINUATION, block[cut..].to_vec()), (0, b"\x41\x01:".to_vec())]
                    };
                    let mut blanker = Blanker::default();
                    let mut seen = frames(&block);
                    for (kind, payload) in &mut seen {
                        blanker.start_frame(*kind, PADDED | PRIORITY, payload.len());
                        payload.chunks_mut(step).for_each(|part| blanker.handle_payload(part));
                    }
                    assert_eq!(seen, frames(&expected), "{cut}");
                }
            }
        }
    }
}
