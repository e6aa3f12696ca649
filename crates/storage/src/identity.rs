// SPDX-License-Identifier: Apache-2.0
//! The `identity` file of a data directory.
//!
//! ```text
//!  0 magic u32 "PLID" | 4 format u16 | 6 zero u16 | 8 incompatible features u32 | 12 compatible features u32
//! 16 cluster id 16 B | 32 shard count u32 | 36 state u32 (0 = initializing, 1 = initialized)
//! 40 id of the key ring 16 B, with the incompatible feature 1 (encrypted) | 56 zeros | 60 crc u32 of bytes 0..60
//! ```
//! The file is replaced atomically: write a temporary file, fsync, rename, fsync the directory. WALs may be missing
//! while the directory is initializing. After `finish`, a missing WAL means damage rather than a new directory.
//!
//! Owns: this layout and the two states.
//! Must not know: the source of the random bytes, or the rest of the directory.

use crate::disk::{DirName, Disk, DiskError, DiskOp, FileName, read_all, run};
use crate::encrypted::RingId;
use bytes::Bytes;
use model::Corrupt;
use model::crc::crc32c;
use model::format::Format;
use model::storage::StorageError;
use std::fmt;

const MAGIC: [u8; 4] = *b"PLID";
const ENCRYPTED: u32 = 1;
const FEATURES_KNOWN: u32 = ENCRYPTED;
const BYTES: usize = 64;
const CRC_AT: usize = 60;

/// The contents of the `identity` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: [u8; 16],
    /// Fixed when the directory is created.
    pub shard_count: u32,
    /// The directory's logs exist. Until then they may be created ([`crate::local::wal::WalOptions::may_create`]).
    pub made: bool,
    /// The newest format that any file may have. Only an operator raises the value.
    pub format: Format,
    /// Names the keys of encrypted data. Fixed when the directory is created.
    pub key_ring: Option<RingId>,
}

/// Why the directory cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityError {
    Corrupt(Corrupt),
    /// A newer version wrote the file, using this unknown feature.
    Newer {
        name: String,
        feature: String,
    },
    /// The directory has an older format, which this version does not read.
    Older {
        format: u16,
    },
    Storage(StorageError),
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IdentityError::Corrupt(corrupt) => corrupt.fmt(f),
            IdentityError::Newer { name, feature } => {
                write!(f, "{name} was written by a newer version: {feature} is not supported")
            }
            IdentityError::Older { format } => write!(
                f,
                "the directory has the older format {format}, and this version reads formats {} to {}. Use the version \
                 that wrote the directory, or start with an empty directory",
                Format::OLDEST_READ,
                Format::NEWEST
            ),
            IdentityError::Storage(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for IdentityError {}

/// Reads the directory's identity, or creates it from `random` and `shard_count`, without encryption.
pub fn open(disk: &mut dyn Disk, random: [u8; 16], shard_count: u32) -> Result<Identity, IdentityError> {
    open_with_ring(disk, random, shard_count, None)
}

/// Like [`open`], but a new identity names this key ring, which must be durable.
pub fn open_with_ring(
    disk: &mut dyn Disk,
    random: [u8; 16],
    shard_count: u32,
    key_ring: Option<RingId>,
) -> Result<Identity, IdentityError> {
    if let Some(identity) = read(disk)? {
        // The name may be visible but not durable, if the last run was killed in `write`.
        let synced = run(disk, DiskOp::SyncDir { dir: DirName::Root });
        synced.map_err(|error| IdentityError::Storage(error.on(FileName::Identity)))?;
        return Ok(identity);
    }
    let identity = Identity { cluster_id: random, shard_count, made: false, format: Format::NEWEST, key_ring };
    write(disk, identity)?;
    Ok(identity)
}

/// The directory's identity, if it has one. Changes nothing.
pub fn read(disk: &mut dyn Disk) -> Result<Option<Identity>, IdentityError> {
    match read_all(disk, FileName::Identity, 0, BYTES as u64 + 1) {
        Ok(bytes) => decode(&bytes).map(Some),
        Err(DiskError::Missing) => Ok(None),
        Err(error) => Err(IdentityError::Storage(error.on(FileName::Identity))),
    }
}

/// Records that the directory's WALs exist, and raises a format that this version no longer writes.
/// Call this after recovery and before serving.
pub fn finish(disk: &mut dyn Disk, identity: Identity) -> Result<Identity, IdentityError> {
    let is_current = |bytes: Vec<u8>| bytes == encode(identity);
    if identity.made && read_all(disk, FileName::Identity, 0, BYTES as u64).is_ok_and(is_current) {
        return Ok(identity);
    }
    let made = Identity { made: true, ..identity };
    write(disk, made)?;
    Ok(made)
}

/// Allows a newer format in the directory. Older versions refuse the directory afterwards.
pub fn raise_format(disk: &mut dyn Disk, format: Format) -> Result<(), IdentityError> {
    let missing = || IdentityError::Storage(DiskError::Missing.on(FileName::Identity));
    let identity = read(disk)?.ok_or_else(missing)?;
    write(disk, Identity { format: identity.format.max(format), ..identity })
}

fn write(disk: &mut dyn Disk, identity: Identity) -> Result<(), IdentityError> {
    let file = FileName::IdentityTmp;
    let write = |disk: &mut dyn Disk| -> Result<(), DiskError> {
        match run(disk, DiskOp::Remove { file }) {
            Ok(_) | Err(DiskError::Missing) => {}
            Err(error) => return Err(error),
        }
        run(disk, DiskOp::Create { file })?;
        run(disk, DiskOp::WriteAt { file, at: 0, parts: vec![encode(identity)] })?;
        run(disk, DiskOp::Sync { file })?;
        run(disk, DiskOp::Rename { from: file, to: FileName::Identity })?;
        run(disk, DiskOp::SyncDir { dir: DirName::Root })?;
        Ok(())
    };
    write(disk).map_err(|error| IdentityError::Storage(error.on(FileName::Identity)))
}

/// Encodes the file.
pub fn encode(identity: Identity) -> Bytes {
    let mut bytes = vec![0; BYTES];
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&identity.format.0.to_le_bytes());
    bytes[16..32].copy_from_slice(&identity.cluster_id);
    bytes[32..36].copy_from_slice(&identity.shard_count.to_le_bytes());
    bytes[36..40].copy_from_slice(&u32::from(identity.made).to_le_bytes());
    if let Some(id) = identity.key_ring {
        bytes[8..12].copy_from_slice(&ENCRYPTED.to_le_bytes());
        bytes[40..56].copy_from_slice(&id);
    }
    let crc = crc32c(&bytes[..CRC_AT]);
    bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    Bytes::from(bytes)
}

/// Decodes and verifies the file.
pub fn decode(bytes: &[u8]) -> Result<Identity, IdentityError> {
    let corrupt = |at: usize, why: String| {
        IdentityError::Corrupt(Corrupt { name: FileName::Identity.to_string(), at: at as u64, why })
    };
    let newer = |feature: String| IdentityError::Newer { name: FileName::Identity.to_string(), feature };
    let Ok(head) = <&[u8; BYTES]>::try_from(bytes) else {
        return Err(corrupt(bytes.len().min(BYTES), format!("the file must be {BYTES} bytes long")));
    };
    if head[0..4] != MAGIC {
        return Err(corrupt(0, "invalid magic number for an identity file".into()));
    }
    let word = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let computed = crc32c(&head[..CRC_AT]);
    if word(CRC_AT) != computed {
        return Err(corrupt(CRC_AT, format!("the checksum is {computed:08x}, expected {:08x}", word(CRC_AT))));
    }
    let format = u16::from_le_bytes([head[4], head[5]]);
    if format < Format::OLDEST_READ.0 {
        return Err(IdentityError::Older { format });
    }
    if format > Format::NEWEST.0 {
        return Err(newer(format!("identity format {format}")));
    }
    let unknown = word(8) & !FEATURES_KNOWN;
    if unknown != 0 {
        return Err(newer(format!("directory feature bit {}", unknown.trailing_zeros())));
    }
    let made = match word(36) {
        0 => false,
        1 => true,
        state => return Err(corrupt(36, format!("state {state} is unknown"))),
    };
    if word(32) == 0 {
        return Err(corrupt(32, "the shard count is zero".into()));
    }
    let mut cluster_id = [0; 16];
    cluster_id.copy_from_slice(&head[16..32]);
    let key_ring = head[40..].first_chunk().copied().filter(|_| word(8) & ENCRYPTED != 0);
    Ok(Identity { cluster_id, shard_count: word(32), made, format: Format(format).max(Format::V3), key_ring })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::disk::TestDisk;

    #[test]
    fn the_first_open_makes_what_later_ones_read() {
        let store = TestDisk::new();
        let made = open(&mut store.clone(), [1; 16], 2).unwrap();
        assert_eq!(
            made,
            Identity { cluster_id: [1; 16], shard_count: 2, made: false, format: Format::NEWEST, key_ring: None }
        );
        assert_eq!(open(&mut store.clone(), [9; 16], 7).unwrap(), made, "the first one rules");
        let finished = finish(&mut store.clone(), made).unwrap();
        assert!(finished.made);
        store.cut_power(|_| 0);
        assert_eq!(open(&mut store.clone(), [9; 16], 7).unwrap(), finished);
    }

    #[test]
    fn an_older_format_is_read_and_raised_only_at_the_end_of_a_start() {
        let mut disk = TestDisk::new();
        let identity = Identity { cluster_id: [3; 16], shard_count: 1, made: true, format: Format::V3, key_ring: None };
        let mut older = encode(identity).to_vec();
        older[4] = Format::OLDEST_READ.0 as u8;
        let crc = crc32c(&older[..CRC_AT]);
        older[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        let file = FileName::Identity;
        run(&mut disk, DiskOp::Create { file }).unwrap();
        run(&mut disk, DiskOp::WriteAt { file, at: 0, parts: vec![older.clone().into()] }).unwrap();
        assert_eq!(open(&mut disk, [9; 16], 7), Ok(identity));
        assert_eq!(read_all(&mut disk, file, 0, 99).unwrap(), older);
        finish(&mut disk, identity).unwrap();
        assert_eq!(read_all(&mut disk, file, 0, 99).unwrap(), encode(identity), "only an operator allows format 4");
        raise_format(&mut disk, Format::V4).unwrap();
        assert_eq!(read(&mut disk), Ok(Some(Identity { format: Format::V4, ..identity })));
    }

    #[test]
    fn errors_name_the_damaged_position_or_the_newer_feature() {
        let good =
            encode(Identity { cluster_id: [3; 16], shard_count: 1, made: true, format: Format::V4, key_ring: None })
                .to_vec();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad), Err(IdentityError::Corrupt(_))), "bit {bit}");
        }
        assert!(matches!(decode(&good[..63]), Err(IdentityError::Corrupt(Corrupt { at: 63, .. }))));
        for (at, value, name) in [(4, 6, "identity format 6"), (8, 2, "directory feature bit 1")] {
            let mut newer = good.clone();
            newer[at] = value;
            let crc = crc32c(&newer[..CRC_AT]);
            newer[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
            let expected = IdentityError::Newer { name: "identity".into(), feature: name.into() };
            assert_eq!(decode(&newer), Err(expected));
        }
    }
}
