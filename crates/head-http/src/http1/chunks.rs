// SPDX-License-Identifier: Apache-2.0
//! Gathers a chunked body. Extensions and trailers are checked and dropped. Source: RFC 9112, section 7.1.

use super::head::malformed;
use crate::errors::{Kind, Refusal};
use bytes::{Buf, BytesMut};

/// The longest line with a chunk's size or a trailer.
const LINE_BYTES_MAX: usize = 1024;
/// Sizes, extensions and trailers may take as much as the data, and this much more.
const FRAMING_BYTES_FREE: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(super) struct Chunks {
    pub body: Vec<u8>,
    /// The consumed bytes that are no data.
    pub framing_bytes: usize,
    next: Next,
}

#[derive(Clone, Copy, Debug, Default)]
enum Next {
    #[default]
    Size,
    Data {
        left_bytes: usize,
    },
    DataEnd,
    Trailer,
}

pub(super) fn too_large(bytes_max: usize) -> Refusal {
    Kind::BodyTooLarge.because(format!("a body has at most {bytes_max} bytes (web.body_bytes_max)"))
}

impl Chunks {
    /// Consumes as much of the body as `input` has. Returns true at the body's end.
    pub fn read(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<bool, Refusal> {
        loop {
            if let Next::Data { left_bytes } = self.next {
                let count = left_bytes.min(input.len());
                self.body.extend_from_slice(&input[..count]);
                input.advance(count);
                if count < left_bytes {
                    self.next = Next::Data { left_bytes: left_bytes - count };
                    return Ok(false);
                }
                self.next = Next::DataEnd;
            }
            let Some(line) = first_line(input)? else { return Ok(false) };
            let is_last = matches!(self.next, Next::Trailer) && line.is_empty();
            self.next = match self.next {
                Next::Size => match size(line).ok_or_else(|| malformed("a chunk must begin with its size in hex"))? {
                    0 => Next::Trailer,
                    left_bytes if left_bytes <= bytes_max - self.body.len() => Next::Data { left_bytes },
                    _ => return Err(too_large(bytes_max)),
                },
                Next::Trailer if is_last || is_field(line) => Next::Trailer,
                Next::Trailer => return Err(malformed("a trailer is malformed")),
                Next::DataEnd if line.is_empty() => Next::Size,
                Next::DataEnd | Next::Data { .. } => return Err(malformed("a chunk is longer than its size")),
            };
            let line_bytes = line.len() + 2;
            input.advance(line_bytes);
            self.framing_bytes += line_bytes;
            if self.framing_bytes > self.body.len() + FRAMING_BYTES_FREE {
                return Err(Kind::BodyTooLarge.because("the chunks have more framing than data"));
            }
            if is_last {
                return Ok(true);
            }
        }
    }
}

/// The line without its CR LF. `None` if the line is incomplete.
fn first_line(input: &[u8]) -> Result<Option<&[u8]>, Refusal> {
    let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(malformed("a chunk's line is too long")) };
    };
    let is_clean = |line: &&[u8]| line.iter().all(|byte| !byte.is_ascii_control() || *byte == b'\t');
    let line = input[..end].strip_suffix(b"\r").filter(is_clean);
    line.map(Some).ok_or_else(|| malformed("a chunk's line must be text that ends with CR LF"))
}

/// A size beyond the machine's numbers counts as the largest number.
fn size(line: &[u8]) -> Option<usize> {
    let digits = line.split(|byte| *byte == b';').next().filter(|digits| !digits.is_empty())?;
    digits.iter().try_fold(0usize, |size, digit| {
        Some(size.saturating_mul(16).saturating_add(char::from(*digit).to_digit(16)? as usize))
    })
}

fn is_field(line: &[u8]) -> bool {
    let name_end = line.iter().position(|byte| *byte == b':');
    name_end.is_some_and(|end| end > 0 && line[..end].iter().all(u8::is_ascii_graphic))
}
