// SPDX-License-Identifier: Apache-2.0
//! CRC-32C (Castagnoli): the one checksum of record batches, WAL frames, segment blocks and checkpoints.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of one chunk.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// The checksum of the concatenated chunks.
pub fn crc32c_of<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for chunk in chunks {
        digest.update(chunk);
    }
    digest.finalize() as u32
}

/// The checksum of two concatenated chunks, from the checksum of each chunk and the length of the second.
///
/// A checksum is the remainder of a polynomial, and each appended byte multiplies that polynomial by x^8. The library's
/// version squares a matrix of 64 columns for each bit of the length, where this one squares one polynomial.
pub(crate) fn crc32c_combine(mut first: u32, second: u32, mut second_bytes: usize) -> u32 {
    const X_TO_THE_8: u32 = 1 << 23;
    let mut factor = X_TO_THE_8;
    while second_bytes > 0 {
        if second_bytes & 1 == 1 {
            first = multiply(first, factor);
        }
        factor = multiply(factor, factor);
        second_bytes >>= 1;
    }
    first ^ second
}

/// Multiplies two polynomials modulo that of CRC-32C. The highest bit holds the coefficient of x^0.
fn multiply(left: u32, mut right: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let mut product = 0;
    for bit in (0..u32::BITS).rev() {
        product ^= right * ((left >> bit) & 1);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

/// CRC-64/NVME of the concatenated chunks, to compare data between two brokers. No stored format has this checksum.
pub fn crc64_of<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    for chunk in chunks {
        digest.update(chunk);
    }
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_published_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c_of([b"1234".as_slice(), b"", b"56789"]), 0xe306_9283);
        assert_eq!(crc32c(b""), 0);
        assert_eq!(crc64_of([b"1234".as_slice(), b"56789"]), 0xae8b_1486_0a79_9888);
    }

    #[test]
    fn combined_checksums_equal_the_checksum_of_the_whole() {
        let whole: Vec<u8> = (0..300_000u32).flat_map(u32::to_le_bytes).collect();
        for second_bytes in [0, 1, 2, 255, 65_536, (1 << 20) - 1, whole.len() - 21, whole.len()] {
            let (first, second) = whole.split_at(whole.len() - second_bytes);
            assert_eq!(crc32c_combine(crc32c(first), crc32c(second), second_bytes), crc32c(&whole), "{second_bytes}");
        }
    }
}
