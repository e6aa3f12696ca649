// SPDX-License-Identifier: Apache-2.0
//! The framing of PostgreSQL's messages, which the front and the sessions share.
//!
//! Owns: fields and frames. Must not know: the order of messages, SQL.
//! Layout: a tag byte, a big-endian length of four bytes that counts itself, and the body.
//! Source: PostgreSQL's manual, "Message Formats".

use bytes::BufMut;
use sql_api::query::Failure;

/// The tag and the length.
pub const HEADER_BYTES: usize = 5;

/// A query fails at a larger row. The front holds one row of each session.
pub const ROW_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Copy)]
pub enum Severity {
    /// The session goes on.
    Error,
    /// The connection closes.
    Fatal,
}

/// The unread part of a message's body.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], Failure> {
        self.0.split_off(..count).ok_or_else(|| violation("A message ends in the middle of a field."))
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        Ok(self.bytes(N)?.try_into().expect("the slice has N bytes"))
    }

    pub fn u16(&mut self) -> Result<u16, Failure> {
        self.array().map(u16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, Failure> {
        self.array().map(i32::from_be_bytes)
    }

    /// A text that ends with a zero byte.
    pub fn text(&mut self) -> Result<&'a str, Failure> {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len());
        utf8(&self.bytes(length + 1)?[..length])
    }

    /// A length and that many bytes. A negative length means null.
    pub fn value(&mut self) -> Result<Option<&'a [u8]>, Failure> {
        usize::try_from(self.i32()?).ok().map(|length| self.bytes(length)).transpose()
    }

    /// A count of two bytes, and that many items.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
        (0..self.u16()?).map(|_| item(self)).collect()
    }
}

pub fn utf8(bytes: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(bytes)
        .map_err(|error| Failure::new("22021", format!("The text is not UTF-8 at byte {}.", error.valid_up_to())))
}

pub fn violation(message: impl Into<String>) -> Failure {
    Failure::new("08P01", message)
}

/// The length of the body that a header announces. `None` means a length that cannot count itself.
pub fn body_bytes(header: [u8; HEADER_BYTES]) -> Option<usize> {
    let [_, length @ ..] = header;
    (u32::from_be_bytes(length) as usize).checked_sub(4)
}

pub fn put_message(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(tag);
    let start = out.len();
    out.put_u32(0);
    body(out);
    let length = (out.len() - start) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Leaves out zero bytes, which would end the text early.
pub fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend(text.bytes().filter(|byte| *byte != 0));
    out.push(0);
}

pub fn error_response(severity: Severity, failure: &Failure) -> Vec<u8> {
    let severity = match severity {
        Severity::Error => "ERROR",
        Severity::Fatal => "FATAL",
    };
    let mut out = Vec::new();
    put_report(&mut out, b'E', severity, &failure.code, &failure.message);
    out
}

pub fn put_notice(out: &mut Vec<u8>, text: &str) {
    put_report(out, b'N', "NOTICE", "00000", text);
}

fn put_report(out: &mut Vec<u8>, tag: u8, severity: &str, code: &str, message: &str) {
    put_message(out, tag, |body| {
        for (field, text) in [(b'S', severity), (b'V', severity), (b'C', code), (b'M', message)] {
            body.push(field);
            put_text(body, text);
        }
        body.push(0);
    });
}
