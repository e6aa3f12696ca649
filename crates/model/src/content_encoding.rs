// SPDX-License-Identifier: Apache-2.0
//! The header `content-encoding` of a record, and the bounded decompression of its value.
//!
//! Owns: which words of that header name a coding. Must not know: what the data means.
//! Source: RFC 9110, section 8.4.

use crate::batch::Record;
use crate::compression::{self, Compression};
use std::io::Read;

pub const CONTENT_ENCODING: &str = "content-encoding";
/// Data that inflates to more is not read. The default of `web.body_bytes_max` admits as much plain data.
pub const DECODED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A longer header names no coding.
const HEADER_BYTES_MAX: usize = 256;

/// The codings that HTTP and the brokers' clients use, each with its codec if the broker has one.
const CODINGS: [(&str, Option<Compression>); 12] = [
    ("gzip", Some(Compression::Gzip)),
    ("x-gzip", Some(Compression::Gzip)),
    ("zstd", Some(Compression::Zstd)),
    ("lz4", Some(Compression::Lz4)),
    ("aes128gcm", None),
    ("br", None),
    ("bzip2", None),
    ("compress", None),
    ("deflate", None),
    ("snappy", None),
    ("x-compress", None),
    ("zip", None),
];

/// The codings of a record's value, as HTTP lists them. `None` for a value that needs no decoding.
///
/// AMQP's clients also put a character set into this header: Celery writes `utf-8`, and Spring `gzip:UTF-8`. An HTTP
/// server would refuse such a word, so only [`CODINGS`] count.
pub fn of(record: &Record<'_>) -> Option<String> {
    let (_, header) = record.headers().find(|(name, _)| name.eq_ignore_ascii_case(CONTENT_ENCODING.as_bytes()))?;
    let header = str::from_utf8(header.filter(|header| header.len() <= HEADER_BYTES_MAX)?).ok()?;
    let known = |word: &str| CODINGS.iter().map(|(name, _)| *name).find(|name| name.eq_ignore_ascii_case(word.trim()));
    let codings: Vec<&str> = header.split([',', ':']).filter_map(known).collect();
    record.value.filter(|value| !value.is_empty() && !codings.is_empty()).map(|_| codings.join(", "))
}

/// Undoes an encoding that [`of`] has returned. `None` for several codings, a coding without a codec, and data that is
/// damaged or too large.
pub fn decode(encoding: &str, data: &[u8]) -> Option<Vec<u8>> {
    let codec = CODINGS.iter().find(|(name, _)| *name == encoding).and_then(|(_, codec)| *codec);
    let reader = compression::reader(codec?, data, DECODED_BYTES_MAX).ok()?;
    let mut decoded = Vec::new();
    let bytes = reader.take(DECODED_BYTES_MAX as u64 + 1).read_to_end(&mut decoded).ok()?;
    (bytes <= DECODED_BYTES_MAX).then_some(decoded)
}

/// The record's value without its encoding. `None` if the value has no encoding that the broker can undo.
pub fn inflate(record: &Record<'_>) -> Option<Vec<u8>> {
    decode(&of(record)?, record.value?)
}
