// SPDX-License-Identifier: Apache-2.0
//! The header `content-encoding` of a record, and the bounded decompression of its value.
//!
//! Owns: which words of that header name a coding. Must not know: events. Source: RFC 9110, section 8.4.

use crate::pattern::Undecided;
use model::batch::Record;
use model::compression::{self, Compression};
use serde::de::IgnoredAny;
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
/// server would refuse such a word, so only [`CODINGS`] count. A value that is JSON already is plain under any label.
pub fn of(record: &Record<'_>) -> Option<String> {
    let (_, header) = record.headers().find(|(name, _)| name.eq_ignore_ascii_case(CONTENT_ENCODING.as_bytes()))?;
    let header = str::from_utf8(header.filter(|header| header.len() <= HEADER_BYTES_MAX)?).ok()?;
    let known = |word: &str| CODINGS.iter().map(|(name, _)| *name).find(|name| name.eq_ignore_ascii_case(word.trim()));
    let codings: Vec<&str> = header.split([',', ':']).filter_map(known).collect();
    let value = record.value.filter(|value| !value.is_empty() && !codings.is_empty())?;
    serde_json::from_slice::<IgnoredAny>(value).is_err().then(|| codings.join(", "))
}

/// Undoes an encoding that [`of`] has returned.
///
/// # Errors
/// [`Undecided::Encoded`] for several codings, a coding without a codec, and data that is damaged or too large.
pub fn decode(encoding: &str, data: &[u8]) -> Result<Vec<u8>, Undecided> {
    let codec = CODINGS.iter().find(|(name, _)| *name == encoding).and_then(|(_, codec)| *codec);
    let reader = compression::reader(codec.ok_or(Undecided::Encoded)?, data, DECODED_BYTES_MAX);
    let mut decoded = Vec::new();
    match reader.map(|reader| reader.take(DECODED_BYTES_MAX as u64 + 1).read_to_end(&mut decoded)) {
        Ok(Ok(..=DECODED_BYTES_MAX)) => Ok(decoded),
        _ => Err(Undecided::Encoded),
    }
}
