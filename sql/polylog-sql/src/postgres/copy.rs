// SPDX-License-Identifier: Apache-2.0
//! The messages of `COPY … TO STDOUT`, whose rows `psql` prints as they arrive.
//!
//! Owns: the three encodings. Must not know: the bytes of a value. Source: PostgreSQL's manual, "COPY".

use super::rows::{Column, Format};
use crate::session::{CopyEncoding, CopyFormat};
use crate::wire::{Fields, HEADER_BYTES, put_message};
use bytes::BufMut;
use sql_api::query::Failure;

/// The signature, no flags and no extension.
const BINARY_HEAD: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

pub struct CopyOut {
    format: CopyFormat,
    /// Drivers expect the binary head in the message of the first row.
    unsent_head: &'static [u8],
}

impl CopyOut {
    pub fn new(format: CopyFormat) -> CopyOut {
        CopyOut { format, unsent_head: BINARY_HEAD }
    }

    pub fn value_format(&self) -> Format {
        if self.format.encoding == CopyEncoding::Binary { Format::Binary } else { Format::Text }
    }

    pub fn begin(&self, out: &mut Vec<u8>, columns: &[Column]) {
        let is_binary = self.value_format() == Format::Binary;
        put_message(out, b'H', |body| {
            body.put_u8(is_binary.into());
            body.put_u16(columns.len() as u16);
            columns.iter().for_each(|_| body.put_u16(is_binary.into()));
        });
        if self.format.has_header && !is_binary {
            self.put_line(out, columns.iter().map(|column| Some(column.name.as_bytes())));
        }
    }

    /// Turns the `DataRow` at `start`, which ends `out`, into `CopyData`.
    pub fn convert_row(&mut self, out: &mut Vec<u8>, start: usize) -> Result<(), Failure> {
        let message = out.split_off(start);
        let row = &message[HEADER_BYTES..];
        match self.value_format() {
            Format::Binary => self.put_binary(out, row),
            Format::Text => self.put_line(out, Fields(row).list(Fields::value)?.into_iter()),
        }
        Ok(())
    }

    pub fn end(mut self, out: &mut Vec<u8>) {
        if self.value_format() == Format::Binary {
            self.put_binary(out, &(-1i16).to_be_bytes());
        }
        put_message(out, b'c', |_| {});
    }

    fn put_binary(&mut self, out: &mut Vec<u8>, bytes: &[u8]) {
        put_message(out, b'd', |body| body.extend(std::mem::take(&mut self.unsent_head).iter().chain(bytes)));
    }

    fn put_line<'a>(&self, out: &mut Vec<u8>, values: impl Iterator<Item = Option<&'a [u8]>>) {
        let is_csv = self.format.encoding == CopyEncoding::Csv;
        put_message(out, b'd', |body| {
            for (position, value) in values.enumerate() {
                if position > 0 {
                    body.push(if is_csv { b',' } else { b'\t' });
                }
                match value {
                    None if is_csv => {}
                    None => body.extend(br"\N"),
                    Some(value) if is_csv => put_csv(body, value),
                    Some(value) => put_escaped(body, value),
                }
            }
            body.push(b'\n');
        });
    }
}

fn put_escaped(out: &mut Vec<u8>, value: &[u8]) {
    for byte in value {
        match byte {
            b'\\' | b'\t' | b'\n' | b'\r' => out.extend(byte.escape_ascii()),
            _ => out.push(*byte),
        }
    }
}

fn put_csv(out: &mut Vec<u8>, value: &[u8]) {
    if !matches!(value, b"" | br"\.") && !value.iter().any(|byte| b",\"\n\r".contains(byte)) {
        return out.extend(value);
    }
    // Two adjacent quoted parts give the doubled quote.
    for part in value.split(|byte| *byte == b'"') {
        out.extend([b"\"", part, b"\""].concat());
    }
}
