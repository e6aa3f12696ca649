// SPDX-License-Identifier: Apache-2.0
//! The on-disk WAL frame: a 64-byte header, the body, and zero padding to the next 4 KiB page.
//!
//! Owns: this layout.
//! Must not know: slot headers, which frame comes next, or what a body means.
//!
//! ```text
//!  0 magic u32 "PLWF"   4 format u8 | 5 kind u8 | 6 flags u16   8 shard u32   12 body length u32
//! 16 epoch u32         20 turn u32                             24 frame number (lsn) u64
//! 32 durable mark u64                                          40 nonce u64
//! 48 crc of previous frame u32   52 zero u64                60 crc u32
//! ```
//! All fields are little-endian. The CRC-32C covers, in order: cluster id, slot number, position in the slot, header
//! and body. A misdirected write, another cluster's frame, or client bytes that resemble a frame therefore fail the
//! check.
//!
//! A *data* frame has a body and its own number. A *proof* frame has neither. It carries the last data frame's number
//! as its durable mark, so that later damage to that frame is recognized as corruption.
//!
//! Epoch, turn and nonce form the slot's *life*, repeated from the slot header. The life exposes stale frames from
//! earlier uses of the slot.
//!
//! The durable mark states that all frames up to it were synced before this frame was written. It distinguishes a torn,
//! unacknowledged end from corruption.

use crate::encrypted::SEAL_BYTES;
use model::crc::crc32c_of;
use model::limits::{FRAME_BODY_BYTES_MAX, PAGE_BYTES};
use model::planted::{Bug, planted};
use model::{Lsn, ShardEpoch, ShardId};

/// Bytes before the body.
pub const HEADER_BYTES: usize = 64;
/// The largest body of the kernel, after encryption.
pub const BODY_BYTES_MAX: usize = FRAME_BODY_BYTES_MAX + SEAL_BYTES;
/// Page size as a file position.
pub const PAGE: u64 = PAGE_BYTES as u64;
const MAGIC: [u8; 4] = *b"PLWF";
const FORMAT: u8 = 1;
const CRC_AT: usize = 60;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Data,
    Proof,
}

/// Identifies one use of a slot, ordered by time. The epoch grows at every open of the WAL, and the turn with every
/// slot started. The random nonce keeps clients from forging frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Life {
    pub epoch: ShardEpoch,
    pub turn: u32,
    pub nonce: u64,
}

impl Life {
    /// The life of a slot that is prepared and was never used.
    pub const NONE: Life = Life { epoch: ShardEpoch(0), turn: 0, nonce: 0 };
}

/// The decoded frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub kind: FrameKind,
    pub shard: ShardId,
    pub body_bytes: u32,
    pub life: Life,
    /// The frame's number. A proof repeats the number of the last data frame.
    pub lsn: Lsn,
    /// All frames up to this number were synced before this frame was written.
    pub durable: Lsn,
    pub previous_crc: u32,
}

/// A frame's location, which its checksum covers.
#[derive(Clone, Copy, Debug)]
pub struct FrameLocation<'a> {
    pub cluster_id: &'a [u8; 16],
    pub slot: u32,
    pub at: u64,
}

/// A frame with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub header: FrameHeader,
    pub crc: u32,
}

/// The reason why bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameFault {
    /// No frame begins here.
    NoMagic,
    /// The length exceeds the frame limit or the available bytes.
    Length,
    /// The frame belongs to another shard.
    Shard,
    /// Checksum mismatch: the frame is torn, corrupt, or stale and partly overwritten.
    Crc,
    /// The checksum matches, but this version does not know the frame's format.
    Newer(String),
}

/// The padded size of a frame with this body length.
pub const fn frame_bytes(body_bytes: usize) -> u64 {
    (HEADER_BYTES as u64 + body_bytes as u64).next_multiple_of(PAGE)
}

impl Frame {
    /// The frame's padded size.
    pub fn bytes(&self) -> u64 {
        frame_bytes(self.header.body_bytes as usize)
    }

    /// Extracts the body from `bytes`, which start at the frame.
    pub fn body<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        bytes.get(HEADER_BYTES..HEADER_BYTES + self.header.body_bytes as usize).unwrap_or_default()
    }
}

/// Encodes a header and returns it with the frame's checksum.
pub fn encode(header: &FrameHeader, place: FrameLocation<'_>, body: &[u8]) -> ([u8; HEADER_BYTES], u32) {
    let mut bytes = [0; HEADER_BYTES];
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4] = FORMAT;
    bytes[5] = match header.kind {
        FrameKind::Data => 1,
        FrameKind::Proof => 2,
    };
    bytes[8..12].copy_from_slice(&header.shard.0.to_le_bytes());
    bytes[12..16].copy_from_slice(&header.body_bytes.to_le_bytes());
    bytes[16..20].copy_from_slice(&header.life.epoch.0.to_le_bytes());
    bytes[20..24].copy_from_slice(&header.life.turn.to_le_bytes());
    bytes[24..32].copy_from_slice(&header.lsn.0.to_le_bytes());
    bytes[32..40].copy_from_slice(&header.durable.0.to_le_bytes());
    bytes[40..48].copy_from_slice(&header.life.nonce.to_le_bytes());
    bytes[48..52].copy_from_slice(&header.previous_crc.to_le_bytes());
    let crc = checksum(place, &bytes[..CRC_AT], body);
    bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    (bytes, crc)
}

/// Decodes the frame at the start of `bytes`, which extend to the end of the slot.
pub fn decode(place: FrameLocation<'_>, shard: ShardId, bytes: &[u8]) -> Result<Frame, FrameFault> {
    let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else { return Err(FrameFault::NoMagic) };
    if head[0..4] != MAGIC {
        return Err(FrameFault::NoMagic);
    }
    let body_bytes = u32_at(head, 12);
    if u32_at(head, 8) != shard.0 {
        return Err(FrameFault::Shard);
    }
    let end = HEADER_BYTES + body_bytes as usize;
    if body_bytes as usize > BODY_BYTES_MAX || end > bytes.len() {
        return Err(FrameFault::Length);
    }
    let crc = u32_at(head, CRC_AT);
    let good = crc == checksum(place, &head[..CRC_AT], &bytes[HEADER_BYTES..end]);
    if !good && !planted(Bug::TornFrameAccepted) {
        return Err(FrameFault::Crc);
    }
    let kind = match (head[4], head[5], u16::from_le_bytes([head[6], head[7]])) {
        (FORMAT, 1, 0) => FrameKind::Data,
        (FORMAT, 2, 0) => FrameKind::Proof,
        (FORMAT, kind, 0) => return Err(FrameFault::Newer(format!("frame kind {kind}"))),
        (FORMAT, _, flags) => return Err(FrameFault::Newer(format!("frame flags {flags:#06x}"))),
        (format, _, _) => return Err(FrameFault::Newer(format!("frame format {format}"))),
    };
    Ok(Frame {
        header: FrameHeader {
            kind,
            shard,
            body_bytes,
            life: life_at(head),
            lsn: Lsn(u64_at(head, 24)),
            durable: Lsn(u64_at(head, 32)),
            previous_crc: u32_at(head, 48),
        },
        crc,
    })
}

/// The life that a frame header claims. The checksum is not verified, so this is only a hint.
pub fn claimed_life(bytes: &[u8]) -> Option<Life> {
    let head = bytes.first_chunk::<HEADER_BYTES>()?;
    (head[0..4] == MAGIC).then(|| life_at(head))
}

fn life_at(head: &[u8; HEADER_BYTES]) -> Life {
    Life { epoch: ShardEpoch(u32_at(head, 16)), turn: u32_at(head, 20), nonce: u64_at(head, 40) }
}

fn checksum(place: FrameLocation<'_>, header: &[u8], body: &[u8]) -> u32 {
    crc32c_of([place.cluster_id.as_slice(), &place.slot.to_le_bytes(), &place.at.to_le_bytes(), header, body])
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

    const CLUSTER: [u8; 16] = [7; 16];
    const LIFE: Life = Life { epoch: ShardEpoch(5), turn: 3, nonce: 0xabcd_ef01_2345_6789 };

    fn header(body: &[u8]) -> FrameHeader {
        FrameHeader {
            kind: FrameKind::Data,
            shard: ShardId(3),
            body_bytes: body.len() as u32,
            life: LIFE,
            lsn: Lsn(1 << 40),
            durable: Lsn((1 << 40) - 2),
            previous_crc: 0xdead_beef,
        }
    }

    fn written(body: &[u8], at: u64) -> Vec<u8> {
        let (head, _) = encode(&header(body), FrameLocation { cluster_id: &CLUSTER, slot: 2, at }, body);
        let mut bytes = head.to_vec();
        bytes.extend_from_slice(body);
        bytes
    }

    #[test]
    fn a_frame_reads_back_as_it_was_written() {
        let bytes = written(b"a body", 8192);
        let place = FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 8192 };
        let frame = decode(place, ShardId(3), &bytes).unwrap();
        assert_eq!(frame.header, header(b"a body"));
        assert_eq!(frame.body(&bytes), b"a body");
        assert_eq!(claimed_life(&bytes), Some(LIFE));
        assert_eq!(frame_bytes(4032), 4096);
        assert_eq!(frame_bytes(4033), 8192);
    }

    #[test]
    fn every_flipped_bit_is_seen() {
        let good = written(b"sixteen bytes...", 4096);
        let place = FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 4096 };
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(place, ShardId(3), &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_misplaced_frame_is_rejected() {
        let bytes = written(b"x", 4096);
        let other = [8; 16];
        for place in [
            FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 8192 },
            FrameLocation { cluster_id: &CLUSTER, slot: 1, at: 4096 },
            FrameLocation { cluster_id: &other, slot: 2, at: 4096 },
        ] {
            assert_eq!(decode(place, ShardId(3), &bytes), Err(FrameFault::Crc));
        }
        let place = FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 4096 };
        assert_eq!(decode(place, ShardId(2), &bytes), Err(FrameFault::Shard));
    }

    #[test]
    fn an_unknown_entry_kind_is_named() {
        let place = FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 4096 };
        for (at, value, name) in [(4, 2, "frame format 2"), (5, 9, "frame kind 9"), (6, 1, "frame flags 0x0001")] {
            let mut bytes = written(b"", 4096);
            bytes[at] = value;
            let crc = checksum(place, &bytes[..CRC_AT], &[]);
            bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(decode(place, ShardId(3), &bytes), Err(FrameFault::Newer(name.into())));
        }
    }

    #[test]
    fn an_announced_length_is_not_believed() {
        let mut bytes = written(b"short", 4096);
        bytes[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
        let place = FrameLocation { cluster_id: &CLUSTER, slot: 2, at: 4096 };
        assert_eq!(decode(place, ShardId(3), &bytes), Err(FrameFault::Length));
    }
}
