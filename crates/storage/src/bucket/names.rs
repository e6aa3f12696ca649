// SPDX-License-Identifier: Apache-2.0
//! The keys of all objects, relative to the configured prefix.
//!
//! ```text
//! identity                      the cluster's id and shard count
//! master.key                    the key that protects access keys
//! master.fingerprint            a hash of that key, wherever the key is kept
//! keys/<version>                the key ring of an encrypted bucket, which holds the master key too
//! name                          the operator's name for the cluster
//! format/<number>               an operator has begun to allow this format
//! probe/<nonce>-<round>         short-lived objects of the start's probe
//! node/<id>                     a member's heartbeat
//! <shard>/claim/<epoch>         the owner of an epoch
//! <shard>/wal/<epoch>/<seq>     a log object
//! <shard>/mark                  the head of a recent log object
//! <shard>/ckpt/<epoch>-<count>  a checkpoint
//! <shard>/scratch/...           the live state of a planned move
//! <shard>/seg/<epoch>-<count>   a segment
//! ```
//! A log store holds log objects under the same keys, and its `.label`.
//!
//! Must not know: the contents of objects.
//! Invariant: numbers are hexadecimal and have a fixed width, so keys sort like their numbers.
//! The shard comes first because S3 limits the request rate of each prefix.

use model::storage::{BlobKind, BlobName, blob_number};
use model::{ShardEpoch, ShardId};

pub const IDENTITY: &str = "identity";
pub const MASTER_KEY: &str = "master.key";
pub const KEY_PRINT: &str = "master.fingerprint";
pub const CLUSTER_NAME: &str = "name";
/// The label of a log store. The key sorts first, so a recursive delete removes the label before any log object.
pub const LABEL: &str = ".label";
/// The prefix of the key rings. The highest version counts, and a rotation deletes the others.
pub const KEY_RINGS: &str = "keys/";
/// The prefix of all heartbeats.
pub const NODES: &str = "node/";

/// The meaning of a numbered key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name {
    Node(u32),
    Claim { shard: ShardId, epoch: ShardEpoch },
    Wal { shard: ShardId, epoch: ShardEpoch, seq: u64 },
    Blob(BlobName),
}

pub fn probe(nonce: u64, round: u32) -> String {
    format!("probe/{nonce:016x}-{round:02x}")
}

/// The announcement of a stored format, which keeps out the nodes that cannot read the format.
pub fn format(format: model::format::Format) -> String {
    format!("format/{:04x}", format.0)
}

pub fn key_ring(version: u16) -> String {
    format!("{KEY_RINGS}{version:04x}")
}

/// The version in the key of a key ring.
pub fn key_ring_version(key: &str) -> Option<u16> {
    hex(key.strip_prefix(KEY_RINGS)?, 4).map(|version| version as u16)
}

pub fn node(id: u32) -> String {
    format!("{NODES}{id:08x}")
}

/// The prefix of all objects of a shard.
pub fn shard(shard: ShardId) -> String {
    format!("{:04x}/", shard.0)
}

/// The prefix of a shard's claims.
pub fn claims(id: ShardId) -> String {
    format!("{}claim/", shard(id))
}

pub fn claim(shard: ShardId, epoch: ShardEpoch) -> String {
    format!("{}{:08x}", claims(shard), epoch.0)
}

/// The prefix of a shard's log objects.
pub fn wals(id: ShardId) -> String {
    format!("{}wal/", shard(id))
}

/// The prefix of one epoch's log objects.
pub fn wal_epoch(shard: ShardId, epoch: ShardEpoch) -> String {
    format!("{}{:08x}/", wals(shard), epoch.0)
}

pub fn wal(shard: ShardId, epoch: ShardEpoch, seq: u64) -> String {
    format!("{}{seq:016x}", wal_epoch(shard, epoch))
}

pub fn mark(id: ShardId) -> String {
    format!("{}mark", shard(id))
}

/// The prefix of a shard's blobs of one kind.
pub fn blobs(id: ShardId, kind: BlobKind) -> String {
    format!("{}{}/", shard(id), folder(kind))
}

pub fn blob(name: BlobName) -> String {
    format!("{}{:08x}-{:08x}", blobs(name.shard, name.kind), name.number >> 32, name.number as u32)
}

/// Reads a numbered key. Returns `None` for every other key, such as an unauthenticated client's object.
pub fn parse(key: &str) -> Option<Name> {
    let shard = |text| hex(text, 4).map(|number| ShardId(number as u32));
    let epoch = |text| hex(text, 8).map(|number| ShardEpoch(number as u32));
    Some(match key.split('/').collect::<Vec<_>>()[..] {
        ["node", id] => Name::Node(hex(id, 8)? as u32),
        [id, "claim", number] => Name::Claim { shard: shard(id)?, epoch: epoch(number)? },
        [id, "wal", number, seq] => Name::Wal { shard: shard(id)?, epoch: epoch(number)?, seq: hex(seq, 16)? },
        [id, word, number] => {
            let kinds = [BlobKind::Segment, BlobKind::Checkpoint, BlobKind::Scratch];
            let kind = kinds.into_iter().find(|kind| folder(*kind) == word)?;
            let (upper, count) = number.split_once('-')?;
            Name::Blob(BlobName { shard: shard(id)?, kind, number: blob_number(epoch(upper)?, hex(count, 8)? as u32) })
        }
        _ => return None,
    })
}

fn folder(kind: BlobKind) -> &'static str {
    match kind {
        BlobKind::Segment => "seg",
        BlobKind::Checkpoint => "ckpt",
        BlobKind::Scratch => "scratch",
        BlobKind::Slot => "slot",
    }
}

/// Accepts only the spelling that this file writes, so that no two keys have one meaning.
fn hex(text: &str, width: usize) -> Option<u64> {
    let is_canonical = text.len() == width && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(text, 16).ok().filter(|_| is_canonical)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_stored_spelling_and_parse_back() {
        let shard = ShardId(10);
        let epoch = ShardEpoch(255);
        let segment = BlobName { shard, kind: BlobKind::Segment, number: blob_number(epoch, 17) };
        let checkpoint = BlobName { kind: BlobKind::Checkpoint, ..segment };
        for (key, text, name) in [
            (node(3), "node/00000003", Name::Node(3)),
            (claim(shard, epoch), "000a/claim/000000ff", Name::Claim { shard, epoch }),
            (wal(shard, epoch, 16), "000a/wal/000000ff/0000000000000010", Name::Wal { shard, epoch, seq: 16 }),
            (blob(segment), "000a/seg/000000ff-00000011", Name::Blob(segment)),
            (blob(checkpoint), "000a/ckpt/000000ff-00000011", Name::Blob(checkpoint)),
        ] {
            assert_eq!((key.as_str(), parse(&key)), (text, Some(name)));
        }
    }

    #[test]
    fn other_spellings_are_not_ours() {
        for key in ["", IDENTITY, "000a/claim/ff", "000a/claim/000000FF", "000a/claim/+00000ff", "000a/seg/notes.txt"] {
            assert_eq!(parse(key), None, "{key}");
        }
    }
}
