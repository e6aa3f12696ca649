// SPDX-License-Identifier: Apache-2.0
//! The claims and backups that tiered storage adds to a bucket.
//!
//! ```text
//! tier/claim/<number>   magic "PLTC" | cluster id 16 B | number u64 | nonce u64 | backup id u64 (0 = none)
//!                       | time of the backup, wall clock ms u64 | shards u32, each { epoch u32 } | crc32c u32
//! tier/backup/<id>      magic "PLTB" | shards u32, each { first frame u64
//!                       | blobs u32, each { kind u8 (0 segment, 1 checkpoint), number u64 }
//!                       | frames u32, each { bytes u32 } } | the bodies of all frames | crc32c u32
//! ```
//! Numbers are little-endian. Another layout needs another magic. The directory's file `tier` is a copy of a claim.
//! Must not know: when these objects are written.

use bytes::{Buf, BufMut, Bytes};
use model::crc::{crc32c, crc32c_of};
use model::storage::{BlobKind, BlobName, ShardImage};
use model::{Lsn, ShardEpoch, ShardId};

/// Backups sort before claims, so a listing that shows a successor's backup also shows the successor's claim.
pub const PREFIX: &str = "tier/";
pub const PULSE: &str = "tier/pulse";
pub const CLAIMS: &str = "tier/claim/";
pub const BACKUPS: &str = "tier/backup/";
const CLAIM_MAGIC: &[u8; 4] = b"PLTC";
const BACKUP_MAGIC: &[u8; 4] = b"PLTB";

/// One entry in the row of claims, through which a data directory owns a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub cluster_id: [u8; 16],
    /// Counts from 1 without gaps.
    pub number: u64,
    pub nonce: u64,
    pub backup: Option<BackupRef>,
    /// The writer's epoch of each shard. No blob in the bucket has a higher epoch.
    pub epochs: Vec<ShardEpoch>,
}

/// Names a complete backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRef {
    pub id: u64,
    /// The backup holds everything that was acknowledged before this wall-clock time.
    pub taken_ms: u64,
}

pub fn claim_key(number: u64) -> String {
    format!("{CLAIMS}{number:016x}")
}

pub fn backup_key(id: u64) -> String {
    format!("{BACKUPS}{id:016x}")
}

/// The highest claim number in a listing, or 0.
pub fn newest_claim(listed: &[(String, u64)]) -> u64 {
    listed.iter().filter_map(|(key, _)| number_of(key, CLAIMS)).max().unwrap_or(0)
}

fn number_of(key: &str, prefix: &str) -> Option<u64> {
    u64::from_str_radix(key.strip_prefix(prefix).filter(|digits| digits.len() == 16)?, 16).ok()
}

impl Claim {
    /// True for the keys of older claims and of other backups.
    pub fn supersedes(&self, key: &str) -> bool {
        let is_other = |id| self.backup.is_some_and(|backup| backup.id != id);
        number_of(key, CLAIMS).is_some_and(|number| number < self.number)
            || number_of(key, BACKUPS).is_some_and(is_other)
    }

    pub fn encode(&self) -> Bytes {
        let mut out = [&CLAIM_MAGIC[..], &self.cluster_id].concat();
        let (id, taken_ms) = self.backup.map_or((0, 0), |backup| (backup.id, backup.taken_ms));
        [self.number, self.nonce, id, taken_ms].into_iter().for_each(|field| out.put_u64_le(field));
        out.put_u32_le(self.epochs.len() as u32);
        self.epochs.iter().for_each(|epoch| out.put_u32_le(epoch.0));
        seal(vec![out.into()]).concat().into()
    }

    pub fn decode(bytes: Bytes) -> Option<Claim> {
        let mut fields = unseal(bytes, CLAIM_MAGIC)?;
        let cluster_id = fields.try_get_u128_le().ok()?.to_le_bytes();
        let mut next = || fields.try_get_u64_le().ok();
        let number = next()?;
        let nonce = next()?;
        let id = next()?;
        let taken_ms = next()?;
        let epochs = counted(&mut fields, |fields, _| fields.try_get_u32_le().ok().map(ShardEpoch))?;
        Some(Claim { cluster_id, number, nonce, backup: (id != 0).then_some(BackupRef { id, taken_ms }), epochs })
    }
}

/// Encodes the images of all shards, without copying the frames.
pub fn encode_backup(images: &[ShardImage]) -> Vec<Bytes> {
    let mut out = BACKUP_MAGIC.to_vec();
    out.put_u32_le(images.len() as u32);
    for image in images {
        out.put_u64_le(image.from.0);
        out.put_u32_le(image.blobs.len() as u32);
        for name in &image.blobs {
            out.put_u8(u8::from(name.kind == BlobKind::Checkpoint));
            out.put_u64_le(name.number);
        }
        out.put_u32_le(image.frames.len() as u32);
        image.frames.iter().for_each(|body| out.put_u32_le(body.len() as u32));
    }
    let bodies = images.iter().flat_map(|image| image.frames.iter().cloned());
    seal(std::iter::once(out.into()).chain(bodies).collect())
}

pub fn decode_backup(bytes: Bytes) -> Option<Vec<ShardImage>> {
    let mut fields = unseal(bytes, BACKUP_MAGIC)?;
    let shards = counted(&mut fields, |fields, shard| {
        let from = Lsn(fields.try_get_u64_le().ok()?);
        let blobs = counted(fields, |fields, _| {
            let kind = *[BlobKind::Segment, BlobKind::Checkpoint].get(usize::from(fields.try_get_u8().ok()?))?;
            Some(BlobName { shard: ShardId(shard), kind, number: fields.try_get_u64_le().ok()? })
        })?;
        Some((from, blobs, counted(fields, |fields, _| fields.try_get_u32_le().ok())?))
    })?;
    let mut body = |bytes: u32| (bytes as usize <= fields.len()).then(|| fields.split_to(bytes as usize));
    let images = shards.into_iter().map(|(from, blobs, lengths)| {
        let frames = lengths.into_iter().map(&mut body).collect::<Option<_>>()?;
        Some(ShardImage { blobs, from, frames, ..ShardImage::default() })
    });
    images.collect()
}

fn counted<T>(fields: &mut Bytes, read: impl Fn(&mut Bytes, u32) -> Option<T>) -> Option<Vec<T>> {
    (0..fields.try_get_u32_le().ok()?).map(|index| read(fields, index)).collect()
}

/// Appends the checksum of all parts.
pub fn seal(mut parts: Vec<Bytes>) -> Vec<Bytes> {
    let crc = crc32c_of(parts.iter().map(|part| &part[..]));
    parts.push(Bytes::copy_from_slice(&crc.to_le_bytes()));
    parts
}

/// Returns the bytes between the magic and a valid checksum.
pub fn unseal(bytes: Bytes, magic: &[u8; 4]) -> Option<Bytes> {
    let (sealed, crc) = bytes.split_last_chunk()?;
    let is_valid = sealed.starts_with(magic) && crc32c(sealed) == u32::from_le_bytes(*crc);
    is_valid.then(|| bytes.slice(magic.len()..sealed.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::blobs::segment;

    #[test]
    fn a_claim_keeps_its_stored_layout() {
        let backup = Some(BackupRef { id: 3, taken_ms: 4 });
        let claim =
            Claim { cluster_id: *b"0123456789abcdef", number: 1, nonce: 2, backup, epochs: vec![ShardEpoch(5)] };
        let numbers = [1u64, 2, 3, 4].map(u64::to_le_bytes).concat();
        assert_eq!(claim.encode()[..60], [&b"PLTC0123456789abcdef"[..], &numbers, &[1, 0, 0, 0, 5, 0, 0, 0]].concat());
        assert_eq!(Claim::decode(claim.encode()), Some(claim));
    }

    #[test]
    fn a_backup_decodes_only_whole_and_undamaged() {
        let blobs = vec![BlobName { shard: ShardId(0), ..segment(7) }];
        let first = ShardImage { blobs, from: Lsn(9), frames: vec!["a".into(), "bc".into()], ..ShardImage::default() };
        let images = vec![first, ShardImage::default()];
        let stored = encode_backup(&images).concat();
        for at in 0..stored.len() {
            let mut damaged = stored.clone();
            damaged[at] ^= 1;
            assert_eq!((decode_backup(damaged.into()), decode_backup(stored[..at].to_vec().into())), (None, None));
        }
        assert_eq!(decode_backup(stored.into()), Some(images));
    }
}
