// SPDX-License-Identifier: Apache-2.0
//! Compression and bounded decompression of batch records.
//!
//! Owns: the batch format's five codecs and their framings.
//! Must not know: what the bytes mean.
//!
//! Bounds: output never exceeds `limits::INFLATED_BYTES_MAX`. Buffers grow with actual output, never with an announced
//! size.

use crate::limits::INFLATED_BYTES_MAX;
use borsh::{BorshDeserialize, BorshSerialize};
use std::io::{self, Read, Write};

/// A batch's compression codec, numbered as in its attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Compression {
    /// The codec with this attribute number.
    pub fn from_number(number: u8) -> Option<Compression> {
        match number {
            0 => Some(Compression::None),
            1 => Some(Compression::Gzip),
            2 => Some(Compression::Snappy),
            3 => Some(Compression::Lz4),
            4 => Some(Compression::Zstd),
            _ => None,
        }
    }

    /// The codec's attribute number.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// A codec with its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Codec {
    pub compression: Compression,
    /// `None` is the codec's default. Only gzip and zstd have levels, and a level beyond their range is clamped.
    pub level: Option<i32>,
}

impl Codec {
    /// Higher levels of zstd take up to 700 MB for one batch, and compress a few megabytes a second.
    const ZSTD_LEVEL_MAX: i32 = 9;

    /// Like [`compress`], at this level.
    pub fn compress(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match (self.compression, self.level) {
            (Compression::Gzip, Some(level @ 1..)) => {
                compress_gzip(bytes, flate2::Compression::new(level.min(9) as u32))
            }
            (Compression::Zstd, level) => {
                zstd::bulk::compress(bytes, level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).min(Codec::ZSTD_LEVEL_MAX))
            }
            (compression, _) => compress(compression, bytes),
        }
    }
}

/// Compresses `bytes` at the codec's default level, in the framing that every client reads.
pub fn compress(compression: Compression, bytes: &[u8]) -> io::Result<Vec<u8>> {
    match compression {
        Compression::None => Ok(bytes.to_vec()),
        Compression::Gzip => compress_gzip(bytes, flate2::Compression::default()),
        Compression::Snappy => compress_snappy(bytes),
        Compression::Lz4 => {
            // Kafka's block size. The library would choose 4 MiB above 256 KiB, and every reader of the batch would
            // then allocate two buffers of that size.
            let frame = lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(bytes)?;
            encoder.finish().map_err(io::Error::other)
        }
        Compression::Zstd => zstd::stream::encode_all(bytes, zstd::DEFAULT_COMPRESSION_LEVEL),
    }
}

fn compress_gzip(bytes: &[u8], level: flate2::Compression) -> io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Uses the chunked framing of Java clients; see [`SnappyChunks`].
fn compress_snappy(bytes: &[u8]) -> io::Result<Vec<u8>> {
    const CHUNK_BYTES: usize = 32 * 1024;
    let mut out = XERIAL_MAGIC.to_vec();
    out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
    let mut encoder = snap::raw::Encoder::new();
    for chunk in bytes.chunks(CHUNK_BYTES) {
        let chunk = encoder.compress_vec(chunk).map_err(io::Error::other)?;
        out.extend_from_slice(&(chunk.len() as u32).to_be_bytes());
        out.extend_from_slice(&chunk);
    }
    Ok(out)
}

const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];

/// The reason why decompression failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InflateError {
    /// The bytes are invalid for this codec.
    Malformed,
    /// The output exceeds the limit.
    TooLarge,
}

/// Decompresses `bytes` within the size limit.
pub fn inflate(compression: Compression, bytes: &[u8]) -> Result<Vec<u8>, InflateError> {
    let bytes_max = inflated_bytes_max(compression, bytes);
    let mut out = Vec::new();
    let reader = reader(compression, bytes, bytes_max)?;
    reader.take(bytes_max as u64 + 1).read_to_end(&mut out).map_err(|error| reason(&error))?;
    if out.len() > bytes_max { Err(InflateError::TooLarge) } else { Ok(out) }
}

/// The output limit for this input.
pub(crate) fn inflated_bytes_max(compression: Compression, bytes: &[u8]) -> usize {
    match compression {
        Compression::None => bytes.len(),
        _ => INFLATED_BYTES_MAX,
    }
}

/// A streaming decompressor; the caller limits the total output. `chunk_bytes_max` limits a snappy chunk, which must be
/// decompressed at once.
pub fn reader<'a>(
    compression: Compression,
    bytes: &'a [u8],
    chunk_bytes_max: usize,
) -> Result<Box<dyn Read + 'a>, InflateError> {
    Ok(match compression {
        Compression::None => Box::new(bytes),
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(bytes)),
        Compression::Snappy => Box::new(SnappyChunks::of(bytes, chunk_bytes_max)?),
        Compression::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(bytes)),
        Compression::Zstd => {
            Box::new(zstd::stream::read::Decoder::with_buffer(bytes).map_err(|_| InflateError::Malformed)?)
        }
    })
}

/// True if `bytes` hold an LZ4 frame up to its end mark. Our decoder forgives a missing mark after an empty block and
/// in a legacy frame, but clients do not. Source: "LZ4 Frame Format Description".
pub(crate) fn is_whole_lz4_frame(bytes: &[u8]) -> bool {
    let flags = bytes.get(4).copied().unwrap_or_default();
    let if_flag = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    // The magic, two bytes of flags and a checksum; perhaps also the content's size and a dictionary's id.
    let mut at = 7 + if_flag(0x08, 8) + if_flag(0x01, 4);
    while let Some(block) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        match u32::from_le_bytes(*block) {
            0 => return at + 4 + if_flag(0x04, 4) <= bytes.len(),
            // The highest bit marks an uncompressed block. A checksum may follow each block.
            size => at += 4 + (size & 0x7fff_ffff) as usize + if_flag(0x10, 4),
        }
    }
    false
}

/// Classifies an error from `reader`.
pub(crate) fn reason(error: &io::Error) -> InflateError {
    match error.kind() {
        io::ErrorKind::FileTooLarge => InflateError::TooLarge,
        _ => InflateError::Malformed,
    }
}

/// Java clients frame snappy in chunks ("xerial"): 8 magic bytes, two 4-byte versions, then (length, chunk) pairs.
/// librdkafka and others send one raw chunk.
struct SnappyChunks<'a> {
    rest: &'a [u8],
    /// All of `rest` is one chunk.
    is_raw: bool,
    inflated: Vec<u8>,
    taken: usize,
    chunk_bytes_max: usize,
}

impl<'a> SnappyChunks<'a> {
    fn of(bytes: &'a [u8], chunk_bytes_max: usize) -> Result<SnappyChunks<'a>, InflateError> {
        let is_raw = !bytes.starts_with(&XERIAL_MAGIC);
        let rest = if is_raw { bytes } else { bytes.get(16..).ok_or(InflateError::Malformed)? };
        Ok(SnappyChunks { rest, is_raw, inflated: Vec::new(), taken: 0, chunk_bytes_max })
    }

    fn next_chunk(&mut self) -> io::Result<&'a [u8]> {
        if self.is_raw {
            return Ok(std::mem::take(&mut self.rest));
        }
        let framed = self.rest.split_first_chunk::<4>();
        let chunk = framed.and_then(|(length, after)| after.split_at_checked(u32::from_be_bytes(*length) as usize));
        let (chunk, after) = chunk.ok_or(io::ErrorKind::InvalidData)?;
        self.rest = after;
        Ok(chunk)
    }
}

impl Read for SnappyChunks<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.inflated.len() {
            if self.rest.is_empty() {
                return Ok(0);
            }
            let chunk = self.next_chunk()?;
            let announced = snap::raw::decompress_len(chunk).map_err(io::Error::other)?;
            // Snappy expands 3 bytes to at most 64, so a claimed ratio above 24 is invalid.
            if announced > chunk.len().saturating_mul(24) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if announced > self.chunk_bytes_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            self.inflated.resize(announced, 0);
            let count = snap::raw::Decoder::new().decompress(chunk, &mut self.inflated).map_err(io::Error::other)?;
            self.inflated.truncate(count);
            self.taken = 0;
        }
        let count = out.len().min(self.inflated.len() - self.taken);
        out[..count].copy_from_slice(&self.inflated[self.taken..self.taken + count]);
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn samples(plain: &[u8]) -> Vec<(Compression, Vec<u8>)> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(plain).unwrap();
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(plain).unwrap();
        let raw_snappy = snap::raw::Encoder::new().compress_vec(plain).unwrap();
        let mut xerial = vec![0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1];
        for chunk in plain.chunks(100) {
            let chunk = snap::raw::Encoder::new().compress_vec(chunk).unwrap();
            xerial.extend_from_slice(&(chunk.len() as u32).to_be_bytes());
            xerial.extend_from_slice(&chunk);
        }
        vec![
            (Compression::Gzip, gzip.finish().unwrap()),
            (Compression::Snappy, raw_snappy),
            (Compression::Snappy, xerial),
            (Compression::Lz4, lz4.finish().unwrap()),
            (Compression::Zstd, zstd::bulk::compress(plain, 1).unwrap()),
        ]
    }

    #[test]
    fn every_framing_is_inflated() {
        let plain: Vec<u8> = (0..10_000u32).flat_map(|n| (n / 7).to_le_bytes()).collect();
        for (compression, bytes) in samples(&plain) {
            assert_eq!(inflate(compression, &bytes).as_deref(), Ok(plain.as_slice()), "{compression:?}");
        }
    }

    #[test]
    fn lz4_is_written_in_blocks_of_64_kib() {
        let block_size_code = compress(Compression::Lz4, &vec![0; 1 << 20]).unwrap()[5] >> 4;
        assert_eq!(block_size_code, 4);
    }

    #[test]
    fn a_bomb_is_refused() {
        let plain = vec![0u8; INFLATED_BYTES_MAX + 1];
        for (compression, bytes) in samples(&plain) {
            assert_eq!(inflate(compression, &bytes), Err(InflateError::TooLarge), "{compression:?}");
        }
    }

    proptest! {
        #[test]
        fn compression_round_trips(plain in proptest::collection::vec(0..4u8, 0..100_000), number in 0..5u8) {
            let compression = Compression::from_number(number).unwrap();
            let bytes = compress(compression, &plain).unwrap();
            prop_assert_eq!(inflate(compression, &bytes), Ok(plain));
        }

        #[test]
        fn any_bytes_are_inflated_or_refused(bytes in any::<Vec<u8>>(), number in 0..5u8) {
            let _ = inflate(Compression::from_number(number).unwrap(), &bytes);
        }
    }
}
