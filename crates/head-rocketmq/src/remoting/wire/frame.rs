// SPDX-License-Identifier: Apache-2.0
//! A frame: one request or response, in either direction.
//!
//! ```text
//! length of the rest i32 | encoding u8 | header length u24 | header | body
//! binary header: code i16 | language u8 | version i16 | opaque i32 | flag i32 | remark (i32 length)
//!                | length of the fields i32 | for each field: name (i16 length), value (i32 length)
//! ```
//! `json_header.rs` has the other encoding.

use super::fields::{FIELDS_MAX, Fields};
use super::json_header;
use super::reader::{Malformed, Reader, patch_length, write_bytes};
use bytes::{Buf, Bytes, BytesMut};
use std::fmt::Display;

/// Apache's limit, in brokers and in clients.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Holds the largest properties even if JSON escapes every byte.
const HEADER_BYTES_MAX: usize = 256 * 1024;
/// Room for the lengths and a usual header, without the text of its fields.
const HEAD_BYTES: usize = 160;
/// The ordinal of version 5.5.0. Clients enable features by the version in a heartbeat's response.
pub const VERSION: i32 = 513;

/// Bits of [`Frame::flag`].
pub const RESPONSE: i32 = 1;
pub const ONE_WAY: i32 = 2;

pub(super) const LANGUAGES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS", "RUST",
    "NODE_JS",
];
/// The binary header cuts the codes from 200,050 on to 16 bits.
const CUT_CODES: std::ops::RangeInclusive<i32> = 200_050 - CUT_BITS..=200_151 - CUT_BITS;
const CUT_BITS: i32 = 3 << 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Json = 0,
    Binary = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub encoding: Encoding,
    pub code: i32,
    /// See [`Frame::language_name`].
    pub language: u8,
    pub version: i32,
    /// A response repeats the number of its request.
    pub opaque: i32,
    pub flag: i32,
    pub remark: String,
    pub fields: Fields,
    pub body: Bytes,
}

/// The parts of a request that its response needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReturnAddress {
    pub encoding: Encoding,
    pub opaque: i32,
    pub is_one_way: bool,
}

impl Frame {
    pub fn new(code: i32) -> Frame {
        Frame { code, version: VERSION, ..Frame::default() }
    }

    pub fn success() -> Frame {
        Frame::new(super::code::SUCCESS)
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Frame {
        self.fields.push(name, value);
        self
    }

    #[must_use]
    pub fn with_body(self, body: impl Into<Bytes>) -> Frame {
        Frame { body: body.into(), ..self }
    }

    pub fn language_name(&self) -> &'static str {
        LANGUAGES.get(usize::from(self.language)).unwrap_or(&"OTHER")
    }

    pub fn return_address(&self) -> ReturnAddress {
        ReturnAddress { encoding: self.encoding, opaque: self.opaque, is_one_way: self.flag & ONE_WAY != 0 }
    }

    pub fn held_bytes(&self) -> usize {
        size_of::<Frame>() + self.remark.len() + self.fields.held_bytes() + self.body.len()
    }

    /// Takes one frame from the front of `input`. `None` means that the frame is incomplete.
    ///
    /// # Errors
    /// The stream is broken. Impossible lengths fail before the frame's other bytes arrive.
    pub fn read(input: &mut BytesMut) -> Result<Option<Frame>, Malformed> {
        let mut lengths = Reader::new(input);
        let Ok(length) = lengths.number(4).map(|length| length as usize) else { return Ok(None) };
        if !(4..=FRAME_BYTES_MAX - 4).contains(&length) {
            return Err(Malformed { why: "the frame's length is out of range", at: 0 });
        }
        let (Ok(encoding), Ok(header_bytes)) = (lengths.number(1), lengths.number(3)) else { return Ok(None) };
        let header_bytes = header_bytes as usize;
        if encoding > 1 || header_bytes > HEADER_BYTES_MAX.min(length - 4) {
            return Err(Malformed { why: "the header's encoding or length is out of range", at: 4 });
        }
        if input.len() < 4 + length {
            return Ok(None);
        }
        let header = &input[8..8 + header_bytes];
        let frame = if encoding == 0 { json_header::read(header) } else { read_binary(header) }?;
        input.advance(8 + header_bytes);
        Ok(Some(frame.with_body(input.split_to(length - 4 - header_bytes))))
    }

    /// Appends everything but the body.
    pub fn write_head(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.reserve(HEAD_BYTES + self.fields.text.len());
        out.extend_from_slice(&[0, 0, 0, 0, self.encoding as u8, 0, 0, 0]);
        match self.encoding {
            Encoding::Json => json_header::write(self, out),
            Encoding::Binary => self.write_binary(out),
        }
        let header_bytes = out.len() - start - 8;
        patch_length(out, start, 4, 4 + header_bytes + self.body.len());
        patch_length(out, start + 5, 3, header_bytes);
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_head(&mut out);
        out.extend_from_slice(&self.body);
        out
    }

    fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.code as u16).to_be_bytes());
        out.push(self.language);
        out.extend_from_slice(&(self.version as u16).to_be_bytes());
        out.extend_from_slice(&self.opaque.to_be_bytes());
        out.extend_from_slice(&self.flag.to_be_bytes());
        write_bytes(out, 4, self.remark.as_bytes());
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        for (name, value) in self.fields.iter() {
            write_bytes(out, 2, name.as_bytes());
            write_bytes(out, 4, value.as_bytes());
        }
        let length = out.len() - start - 4;
        patch_length(out, start, 4, length);
    }
}

fn read_binary(header: &[u8]) -> Result<Frame, Malformed> {
    let mut reader = Reader::new(header);
    let code = reader.number(2)? as i32;
    let mut frame = Frame {
        encoding: Encoding::Binary,
        code: if CUT_CODES.contains(&code) { code + CUT_BITS } else { code },
        language: reader.number(1)? as u8,
        version: reader.number(2)? as i32,
        opaque: reader.i32()?,
        flag: reader.i32()?,
        remark: reader.text(4)?.to_owned(),
        fields: Fields::with_spare_capacity(header.len()),
        body: Bytes::new(),
    };
    if reader.number(4)? as usize != header.len() - reader.at {
        return Err(reader.malformed("the fields do not fill the header"));
    }
    while !reader.is_empty() {
        if frame.fields.spans.len() == FIELDS_MAX {
            return Err(reader.malformed("the header has too many fields"));
        }
        frame.fields.push(reader.text(2)?, reader.text(4)?);
    }
    Ok(frame)
}
