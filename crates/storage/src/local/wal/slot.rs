// SPDX-License-Identifier: Apache-2.0
//! The slot header: the first page of a fixed-size WAL file, which identifies the frames after it.
//!
//! Owns: the header layout.
//! Must not know: how slots are prepared (`preparation.rs`) or chosen.
//!
//! ```text
//!   0 magic u32 "PLWS" | 4 format u16 | 6 zero u16 | 8 incompatible features u32 | 12 compatible features u32
//!  16 cluster id, 16 bytes                          32 shard u32 | 36 slot u32         40 nonce u64
//!  48 number of the first frame (base) u64          56 copies through (0 = none) u64   64 size of the slot u64
//!  72 epoch u32 | 76 turn u32 | 80 crc of frame base-1 u32 (0 = unknown) | 84 zeros | 124 crc u32 of bytes 0..124
//! 128 zeros up to 4096, where the first frame begins
//! ```
//! Slots are reused in place and never renamed, so the header identifies their contents. Each use has a new *life*
//! (epoch, turn, nonce), which every frame repeats. Epoch 0 marks a prepared slot that was never used.
//!
//! A header is written only once all frames below its base are durable, so the header proves their durability.

use super::frame::{Life, PAGE};
use bytes::Bytes;
use model::crc::crc32c;
use model::limits::PAGE_BYTES;
use model::{Lsn, ShardEpoch, ShardId};

const MAGIC: [u8; 4] = *b"PLWS";
const FORMAT: u16 = 1;
/// Features that this version can read. None yet.
const FEATURES_KNOWN: u32 = 0;
const HEADER_BYTES: usize = 128;
const CRC_AT: usize = 124;

/// The decoded slot header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotHeader {
    pub cluster_id: [u8; 16],
    pub shard: ShardId,
    pub slot: u32,
    pub life: Life,
    /// Number of the slot's first frame.
    pub base: Lsn,
    /// The last frame copied from older slots, or 0. The slot is valid only if all copies are present.
    pub copies_through: Lsn,
    /// Checksum of the data frame before `base`, 0 if it was not known.
    pub previous_crc: u32,
    /// Size of the file.
    pub slot_bytes: u64,
}

/// The result of decoding a slot's first page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotPage {
    /// A header, and its checksum (the first frame repeats it).
    Header(SlotHeader, u32),
    /// Nothing was ever written.
    Blank,
    /// A damaged header, with the reason.
    Bad(String),
    /// A newer version's header, with the unknown feature.
    Newer(String),
}

impl SlotHeader {
    /// Encodes the zero-padded header page and returns it with the header's checksum.
    pub fn encode(&self) -> (Bytes, u32) {
        let mut page = vec![0; PAGE_BYTES];
        page[0..4].copy_from_slice(&MAGIC);
        page[4..6].copy_from_slice(&FORMAT.to_le_bytes());
        page[16..32].copy_from_slice(&self.cluster_id);
        page[32..36].copy_from_slice(&self.shard.0.to_le_bytes());
        page[36..40].copy_from_slice(&self.slot.to_le_bytes());
        page[40..48].copy_from_slice(&self.life.nonce.to_le_bytes());
        page[48..56].copy_from_slice(&self.base.0.to_le_bytes());
        page[56..64].copy_from_slice(&self.copies_through.0.to_le_bytes());
        page[64..72].copy_from_slice(&self.slot_bytes.to_le_bytes());
        page[72..76].copy_from_slice(&self.life.epoch.0.to_le_bytes());
        page[76..80].copy_from_slice(&self.life.turn.to_le_bytes());
        page[80..84].copy_from_slice(&self.previous_crc.to_le_bytes());
        let crc = crc32c(&page[..CRC_AT]);
        page[CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        (Bytes::from(page), crc)
    }
}

/// Reads a slot's first page.
pub fn decode(page: &[u8]) -> SlotPage {
    let Some(head) = page.first_chunk::<HEADER_BYTES>() else {
        return if page.iter().all(|byte| *byte == 0) {
            SlotPage::Blank
        } else {
            SlotPage::Bad("the slot header is truncated".into())
        };
    };
    if head.iter().all(|byte| *byte == 0) {
        return SlotPage::Blank;
    }
    if head[0..4] != MAGIC {
        return SlotPage::Bad("invalid magic number for a slot".into());
    }
    let crc = u32_at(head, CRC_AT);
    let computed = crc32c(&head[..CRC_AT]);
    if crc != computed {
        return SlotPage::Bad(format!("the header checksum is {computed:08x}, expected {crc:08x}"));
    }
    let format = u16::from_le_bytes([head[4], head[5]]);
    if format != FORMAT {
        return SlotPage::Newer(format!("log format {format}"));
    }
    let unknown = u32_at(head, 8) & !FEATURES_KNOWN;
    if unknown != 0 {
        return SlotPage::Newer(format!("log feature bit {}", unknown.trailing_zeros()));
    }
    let mut cluster_id = [0; 16];
    cluster_id.copy_from_slice(&head[16..32]);
    SlotPage::Header(
        SlotHeader {
            cluster_id,
            shard: ShardId(u32_at(head, 32)),
            slot: u32_at(head, 36),
            life: Life { epoch: ShardEpoch(u32_at(head, 72)), turn: u32_at(head, 76), nonce: u64_at(head, 40) },
            base: Lsn(u64_at(head, 48)),
            copies_through: Lsn(u64_at(head, 56)),
            slot_bytes: u64_at(head, 64),
            previous_crc: u32_at(head, 80),
        },
        crc,
    )
}

/// Rounds a slot's size to whole pages, with room for the header and one page.
pub fn whole_pages(bytes: u64) -> u64 {
    bytes.max(2 * PAGE).next_multiple_of(PAGE)
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SlotHeader {
        SlotHeader {
            cluster_id: [9; 16],
            shard: ShardId(1),
            slot: 6,
            life: Life { epoch: ShardEpoch(4), turn: 3, nonce: u64::MAX - 1 },
            base: Lsn(1000),
            copies_through: Lsn(1003),
            previous_crc: 0x1234_5678,
            slot_bytes: 1 << 20,
        }
    }

    #[test]
    fn a_header_reads_back_and_every_flipped_bit_is_seen() {
        let (page, crc) = header().encode();
        assert_eq!(page.len(), PAGE_BYTES);
        assert_eq!(decode(&page), SlotPage::Header(header(), crc));
        for bit in 0..HEADER_BYTES * 8 {
            let mut bad = page.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad), SlotPage::Bad(_)), "bit {bit}");
        }
        assert_eq!(decode(&[0; PAGE_BYTES]), SlotPage::Blank);
        assert_eq!(decode(&[]), SlotPage::Blank);
        assert!(matches!(decode(&page[..100]), SlotPage::Bad(_)));
    }

    #[test]
    fn a_newer_version_is_named() {
        for (at, name) in [(4, "log format 3"), (8, "log feature bit 1")] {
            let mut page = header().encode().0.to_vec();
            page[at] = if at == 4 { 3 } else { 2 };
            let crc = crc32c(&page[..CRC_AT]);
            page[CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(decode(&page), SlotPage::Newer(name.into()));
        }
    }
}
