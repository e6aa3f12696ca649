// SPDX-License-Identifier: Apache-2.0
//! The bytes of claims and log objects.
//!
//! Must not know: when an object is written, or what a frame's body means.
//!
//! ```text
//! byte  claim             log object
//!    0  "PLCL"            "PLLO"
//!    4  format u16        format u16
//!    6                    kind u8, in_flight u8
//!    8  cluster id        cluster id
//!   24  shard, epoch u32  shard, epoch u32
//!   32  nonce u64         seq u64
//!   40  node u32          first frame u64
//!   44  tiered epoch u32
//!   48                    frame count u32, CRC of the frames u32
//!   56                    print of the log stores u32
//!   60  CRC of 0..60      CRC of 0..60
//!   64                    each frame: length u32, body
//! ```
//! Numbers are little-endian, unused bytes are zero, and checksums are CRC-32C.
//! An open object that names log stores has the kind 5, and three ids of u32 at byte 48.

use super::log_store::StoreSet;
use bytes::{Buf, BufMut, Bytes};
use model::crc::{crc32c, crc32c_of};
use model::{Lsn, ShardEpoch, ShardId};

/// The length of a claim, and of a log object without frames.
pub const HEAD_BYTES: usize = 64;
const CRC_AT: usize = HEAD_BYTES - 4;
const CLAIM_MAGIC: &[u8; 4] = b"PLCL";
const LOG_MAGIC: &[u8; 4] = b"PLLO";
const FORMAT: u16 = 1;
/// A version without log stores refuses this kind, instead of ending the log there.
const OPEN_WITH_STORES: u8 = 5;

/// The object that gives an epoch to one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub cluster_id: [u8; 16],
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    pub node: u32,
    /// Lets a claimant recognize its own earlier attempt.
    pub nonce: u64,
    /// The last epoch, up to this one, whose log was on a local disk. 0 if no such epoch exists.
    pub tiered_epoch: ShardEpoch,
}

/// The role of a log object. All kinds but `Frames` are markers, which hold no frames and stay for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The owner's first object, after all earlier epochs have ended. A later open object changes the log stores.
    Open = 1,
    Frames = 2,
    /// A successor has ended the epoch. Later objects of the epoch do not count.
    Fence = 3,
    /// The owner has ended the epoch and answers no more.
    Release = 4,
}

/// The first 64 bytes of a log object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub kind: Kind,
    pub cluster_id: [u8; 16],
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    /// The object's number in its epoch, from 1.
    pub seq: u64,
    /// This many objects just before `seq` were unconfirmed. All earlier objects had landed.
    pub in_flight: u8,
    /// The number of the first frame. A marker has the number of the log's next frame.
    pub first: Lsn,
    pub frame_count: u32,
    frames_crc: u32,
    /// Only in an open object: the log stores that take the following frames.
    pub stores: StoreSet,
    /// Only with frames: [`StoreSet::print`] of the stores that the last open object named.
    pub stores_print: u32,
}

impl Claim {
    /// Whether a tiered node made the claim.
    pub fn is_tiered(&self) -> bool {
        self.tiered_epoch == self.epoch
    }

    pub fn encode(&self) -> Bytes {
        let mut out = begin(CLAIM_MAGIC);
        out.put_u16_le(0);
        out.put_slice(&self.cluster_id);
        out.put_u32_le(self.shard.0);
        out.put_u32_le(self.epoch.0);
        out.put_u64_le(self.nonce);
        out.put_u32_le(self.node);
        out.put_u32_le(self.tiered_epoch.0);
        seal(out)
    }

    /// Returns `None` for damaged bytes and for a newer format.
    pub fn decode(bytes: &[u8]) -> Option<Claim> {
        let mut fields = &unseal(bytes, CLAIM_MAGIC)?[2..];
        Some(Claim {
            cluster_id: fields.get_u128().to_be_bytes(),
            shard: ShardId(fields.get_u32_le()),
            epoch: ShardEpoch(fields.get_u32_le()),
            nonce: fields.get_u64_le(),
            node: fields.get_u32_le(),
            tiered_epoch: ShardEpoch(fields.get_u32_le()),
        })
    }
}

impl Head {
    /// An object without frames. A tiered node that does not know its next frame passes 0.
    pub fn marker(kind: Kind, cluster_id: [u8; 16], shard: ShardId, epoch: ShardEpoch, seq: u64, next: Lsn) -> Head {
        Head {
            kind,
            cluster_id,
            shard,
            epoch,
            seq,
            in_flight: Default::default(),
            first: next,
            frame_count: Default::default(),
            frames_crc: Default::default(),
            stores: Default::default(),
            stores_print: Default::default(),
        }
    }

    /// Whether this marker stops every take-over that lacks the checkpoint of a salvage (`repair`).
    pub fn is_seal(&self) -> bool {
        self.kind == Kind::Open && self.first == Lsn(0)
    }

    /// The number of the frame after this object.
    pub fn next(&self) -> Lsn {
        Lsn(self.first.0.saturating_add(self.frame_count.into()))
    }

    /// Records the frames in the head, and returns the whole object without copying a body.
    pub fn enclose(&mut self, frames: &[Bytes]) -> Vec<Bytes> {
        let length = |body: &Bytes| Bytes::copy_from_slice(&(body.len() as u32).to_le_bytes());
        let mut parts: Vec<Bytes> = frames.iter().flat_map(|body| [length(body), body.clone()]).collect();
        self.frame_count = frames.len() as u32;
        self.frames_crc = crc32c_of(parts.iter().map(Bytes::as_ref));
        parts.insert(0, self.encode());
        parts
    }

    pub fn encode(&self) -> Bytes {
        let mut out = begin(LOG_MAGIC);
        let (code, words) = match self.stores.is_empty() {
            true => (self.kind as u8, [self.frame_count, self.frames_crc, self.stores_print]),
            false => (OPEN_WITH_STORES, self.stores.words()),
        };
        out.put_slice(&[code, self.in_flight]);
        out.put_slice(&self.cluster_id);
        out.put_u32_le(self.shard.0);
        out.put_u32_le(self.epoch.0);
        out.put_u64_le(self.seq);
        out.put_u64_le(self.first.0);
        words.into_iter().for_each(|word| out.put_u32_le(word));
        seal(out)
    }

    /// Reads the start of a log object. Returns `None` for damaged bytes and for a newer format.
    pub fn decode(bytes: &[u8]) -> Option<Head> {
        let mut fields = unseal(bytes, LOG_MAGIC)?;
        let code = fields.get_u8();
        let mut kinds = [Kind::Open, Kind::Frames, Kind::Fence, Kind::Release].into_iter();
        let mut head = Head {
            kind: if code == OPEN_WITH_STORES { Kind::Open } else { kinds.find(|kind| *kind as u8 == code)? },
            in_flight: fields.get_u8(),
            cluster_id: fields.get_u128().to_be_bytes(),
            shard: ShardId(fields.get_u32_le()),
            epoch: ShardEpoch(fields.get_u32_le()),
            seq: fields.get_u64_le(),
            first: Lsn(fields.get_u64_le()),
            frame_count: fields.get_u32_le(),
            frames_crc: fields.get_u32_le(),
            stores: StoreSet::default(),
            stores_print: fields.get_u32_le(),
        };
        if code == OPEN_WITH_STORES {
            let words = [&mut head.frame_count, &mut head.frames_crc, &mut head.stores_print].map(std::mem::take);
            head.stores = StoreSet::from_words(words);
        }
        Some(head)
    }

    /// Slices the frames from the whole object. Returns `None` if the frames do not match this head.
    pub fn frames(&self, object: &Bytes) -> Option<Vec<Bytes>> {
        let mut rest = object.get(HEAD_BYTES..).filter(|rest| crc32c(rest) == self.frames_crc)?;
        let mut frames = Vec::new();
        while !rest.is_empty() {
            let length = rest.try_get_u32_le().ok()? as usize;
            frames.push(object.slice_ref(rest.split_off(..length)?));
        }
        (frames.len() == self.frame_count as usize).then_some(frames)
    }
}

/// The format of an intact claim or log object, if only a newer version reads that format.
/// Every format keeps the positions of the magic, the format and the first checksum.
pub fn newer_format(bytes: &[u8]) -> Option<u16> {
    let (fields, crc) = bytes.get(..HEAD_BYTES)?.split_at(CRC_AT);
    let mut rest = fields.strip_prefix(CLAIM_MAGIC).or(fields.strip_prefix(LOG_MAGIC))?;
    Some(rest.get_u16_le()).filter(|format| *format > FORMAT && crc == crc32c(fields).to_le_bytes())
}

fn begin(magic: &[u8; 4]) -> Vec<u8> {
    [magic.as_slice(), &FORMAT.to_le_bytes()].concat()
}

fn seal(mut out: Vec<u8>) -> Bytes {
    out.resize(CRC_AT, 0);
    out.put_u32_le(crc32c(&out));
    out.into()
}

/// Returns the fields after the format, if the magic, the format and the checksum are right.
fn unseal<'a>(bytes: &'a [u8], magic: &[u8; 4]) -> Option<&'a [u8]> {
    let (fields, crc) = bytes.get(..HEAD_BYTES)?.split_at(CRC_AT);
    fields.strip_prefix(begin(magic).as_slice()).filter(|_| crc == crc32c(fields).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: [u8; 16] = *b"0123456789abcdef";

    fn object() -> Bytes {
        let marker = Head::marker(Kind::Frames, CLUSTER, ShardId(3), ShardEpoch(4), 5, Lsn(6));
        Head { in_flight: 1, ..marker }.enclose(&["one".into(), Bytes::new()]).concat().into()
    }

    fn frames(object: Bytes) -> Option<Vec<Bytes>> {
        Head::decode(&object)?.frames(&object)
    }

    #[test]
    fn a_log_object_has_the_documented_layout() {
        let head = b"PLLO\x01\0\x02\x010123456789abcdef\x03\0\0\0\x04\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x02";
        assert!(object().starts_with(head));
        assert_eq!(&object()[HEAD_BYTES..], b"\x03\0\0\0one\0\0\0\0");
        assert_eq!(Head::decode(&object()).unwrap().encode(), object()[..HEAD_BYTES]);
        assert_eq!(frames(object()).unwrap(), ["one", ""]);
    }

    #[test]
    fn an_open_object_names_its_log_stores_within_64_bytes() {
        let marker = Head::marker(Kind::Open, CLUSTER, ShardId(3), ShardEpoch(4), 5, Lsn(6));
        let head = Head { stores: StoreSet::from_words([9, 7, 8]), ..marker };
        let object = head.encode();
        assert_eq!((object[6], &object[48..CRC_AT]), (5, &b"\x07\0\0\0\x08\0\0\0\x09\0\0\0"[..]));
        assert_eq!((Head::decode(&object), frames(object)), (Some(head), Some(Vec::new())));
    }

    #[test]
    fn a_claim_has_the_documented_layout() {
        let epoch = ShardEpoch(4);
        let tiered_epoch = ShardEpoch(2);
        let claim = Claim { cluster_id: CLUSTER, shard: ShardId(3), epoch, node: 6, nonce: 5, tiered_epoch };
        let fields = b"PLCL\x01\0\0\x000123456789abcdef\x03\0\0\0\x04\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\x02";
        assert!(claim.encode().starts_with(fields));
        assert_eq!((Claim::decode(&claim.encode()), Claim::decode(&object())), (Some(claim), None));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_noticed() {
        for bit in 0..object().len() * 8 {
            let mut bytes = object().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((frames(bytes.into()), frames(object().slice(..bit / 8))), (None, None));
        }
    }
}
