// SPDX-License-Identifier: Apache-2.0
//! The checkpoint file: a shard's state at one frame. A base holds all objects; a delta holds those changed since the
//! previous checkpoint.
//!
//! Owns: the file layout.
//! Must not know: what an object means.
//!
//! Invariants:
//!   1. Objects are sorted by key, and keys are unique.
//!   2. A checksum covers every byte. A block's checksum includes its file and index, so misplaced blocks are detected.
//!   3. A block decompresses to at most 256 KiB. A reader allocates for actual bytes, never for announced lengths.
//!
//! Layout (little-endian):
//! ```text
//! head 64 B (head.rs)
//! state:  bytes u32 (of the body) | crc32c u32 (of bytes and body) | body:
//!         kind u8 (1 base, 2 delta) | has previous u8 | zero u16 | segments u32 | lsn u64 | base u64 | previous u64
//!         segments, ascending: delta from the previous varint
//! blocks: 0 index u32 | 4 raw bytes u32 | 8 stored bytes u32 | 12 first object at u32 (raw bytes if none begins here)
//!         16 crc32c u32 of { shard u32, number u64, bytes 0..16, stored } | 20 stored: one lz4 block
//! trailer 64 B: 0 magic 8 B | 8 version u16 | 10 zero u16 | 12 shard u32 | 16 incompatible u32 | 20 compatible u32
//!         24 number u64 | 32 objects u64 | 40 blocks u32 | 44 zero u32 | 48 blocks at u64 | 56 zero u32
//!         60 crc32c u32
//!
//! The decompressed blocks, concatenated:
//!         { kind u8 | key bytes varint | key | 0 varint if deleted, else value bytes + 1 varint | value }
//! ```

use crate::format::FormatError;
use crate::format::v1::head::{self, CHECKPOINT_MAGIC, FileHead, HEAD_BYTES};
use bytes::Bytes;
use model::storage::{BlobKind, BlobName};
use model::{Lsn, ShardEpoch, ShardId, crc, varint};
use std::ops::Range;

/// Uncompressed size of every block but the last.
pub const BLOCK_RAW_BYTES: usize = 256 * 1024;
/// Maximum size of an object's key and value. The largest topic takes about 2 MB. A partition with the maximum of two
/// million producers, at five batches each, takes about 220 MB.
pub const OBJECT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Worst-case lz4 output for one block: incompressible bytes plus their length prefixes.
const STORED_BYTES_MAX: usize = BLOCK_RAW_BYTES + BLOCK_RAW_BYTES / 255 + 64;
const BLOCK_HEAD_BYTES: usize = 20;
/// The kind, and two lengths of up to five bytes each.
const OBJECT_HEAD_BYTES_MAX: usize = 11;
const STATE_FIXED_BYTES: usize = 32;
const KIND_BASE: u8 = 1;
const KIND_DELTA: u8 = 2;

/// Identifies an object within a shard. Sorted by kind, then by key; the shard defines the kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    pub kind: u8,
    pub key: Vec<u8>,
}

/// A checkpoint's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointState {
    pub name: BlobName,
    pub epoch: ShardEpoch,
    pub is_base: bool,
    /// The base that this checkpoint builds on. A base names itself.
    pub base_number: u64,
    pub previous: Option<u64>,
    pub lsn: Lsn,
    /// Ascending.
    pub segments: Vec<u64>,
}

/// Encodes a checkpoint. The returned parts, concatenated, form the file.
///
/// # Panics
/// If objects or segments are unsorted or duplicated, or an object exceeds [`OBJECT_BYTES_MAX`].
pub fn encode<'a>(
    state: &CheckpointState,
    objects: impl Iterator<Item = (&'a ObjectKey, Option<&'a [u8]>)>,
) -> Vec<Bytes> {
    encode_sorted(state, objects.map(|(key, value)| (key.kind, &key.key[..], value)))
}

fn encode_sorted<'a>(state: &CheckpointState, objects: impl Iterator<Item = ObjectFields<'a>>) -> Vec<Bytes> {
    let head = FileHead::new(state.name, state.epoch);
    let mut writer = Writer::new(state, &head);
    let mut before = None;
    let mut count = 0u64;
    for object @ (kind, key, _) in objects {
        assert!(before < Some((kind, key)), "objects must be sorted and unique");
        writer.object(object);
        count += 1;
        before = Some((kind, key));
    }
    writer.finish(&head, count)
}

/// The objects of a future checkpoint, with unique keys in any order.
///
/// The objects lie side by side in large buffers. Two small allocations for each of a million objects would take three
/// times the memory, and would leave holes between the allocations of the live state.
#[derive(Clone, Debug, Default)]
pub struct ObjectBuffer {
    parts: Vec<Vec<u8>>,
    count: usize,
    bytes: usize,
}

impl ObjectBuffer {
    /// Adds an object. `None` deletes the object.
    ///
    /// # Panics
    /// If the object exceeds [`OBJECT_BYTES_MAX`].
    pub fn push(&mut self, key: &ObjectKey, value: Option<&[u8]>) {
        let bytes = OBJECT_HEAD_BYTES_MAX + key.key.len() + value.map_or(0, <[u8]>::len);
        match self.parts.last() {
            // Most deltas are small, so the first part grows on demand.
            None => self.parts.push(Vec::new()),
            Some(part) if part.len() + bytes > PART_BYTES => self.parts.push(Vec::with_capacity(PART_BYTES.max(bytes))),
            Some(_) => {}
        }
        put_object(self.parts.last_mut().expect("a part was just added"), (key.kind, &key.key, value));
        self.count += 1;
        self.bytes += bytes;
    }

    /// An upper bound of the encoded objects' size.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Like [`encode`]. A base leaves the deletions out, because it has no earlier objects.
    pub fn encode(&self, state: &CheckpointState) -> Vec<Bytes> {
        let mut objects = Vec::with_capacity(self.count);
        for mut part in self.parts.iter().map(Vec::as_slice) {
            while let Ok(Some((object, rest))) = read_object(part) {
                objects.push(object);
                part = rest;
            }
        }
        assert_eq!(objects.len(), self.count, "`read_object` reads what `put_object` has written");
        objects.sort_unstable_by_key(|(kind, key, _)| (*kind, *key));
        encode_sorted(state, objects.into_iter().filter(|(.., value)| value.is_some() || !state.is_base))
    }
}

impl FromIterator<(ObjectKey, Option<Vec<u8>>)> for ObjectBuffer {
    fn from_iter<I: IntoIterator<Item = (ObjectKey, Option<Vec<u8>>)>>(objects: I) -> ObjectBuffer {
        let mut buffer = ObjectBuffer::default();
        objects.into_iter().for_each(|(key, value)| buffer.push(&key, value.as_deref()));
        buffer
    }
}

fn put_object(out: &mut Vec<u8>, (kind, key, value): ObjectFields<'_>) {
    assert!(key.len() + value.map_or(0, <[u8]>::len) <= OBJECT_BYTES_MAX, "the object exceeds the size limit");
    out.push(kind);
    varint::write_u64(out, key.len() as u64);
    out.extend_from_slice(key);
    varint::write_u64(out, value.map_or(0, |value| value.len() as u64 + 1));
    out.extend_from_slice(value.unwrap_or_default());
}

/// Encodes the checkpoint `name` again under another number, which every block's checksum covers.
///
/// # Panics
/// If `parts` did not come from [`encode`].
pub fn renumbered(parts: &[Bytes], name: BlobName, number: u64) -> Vec<Bytes> {
    let mut objects = Vec::new();
    let decoded = decode(&parts.concat(), name, |key, value| objects.push((key, value)));
    let mut state = decoded.expect("the encoder's output decodes");
    state.name.number = number;
    if state.is_base {
        state.base_number = number;
    }
    encode(&state, objects.iter().map(|(key, value)| (key, value.as_deref())))
}

struct Writer {
    name: BlobName,
    out: Vec<u8>,
    parts: Vec<Bytes>,
    blocks_at: u64,
    raw: Vec<u8>,
    /// Position of the first object that starts in the current block.
    first_object_at: Option<u32>,
    blocks: u32,
}

/// Approximate size of the parts of a file, and of an [`ObjectBuffer`].
const PART_BYTES: usize = 1024 * 1024;

impl Writer {
    fn new(state: &CheckpointState, head: &FileHead) -> Writer {
        let mut body = Vec::with_capacity(STATE_FIXED_BYTES + state.segments.len() * 2);
        body.push(if state.is_base { KIND_BASE } else { KIND_DELTA });
        body.push(u8::from(state.previous.is_some()));
        body.extend_from_slice(&[0; 2]);
        body.extend_from_slice(&(state.segments.len() as u32).to_le_bytes());
        body.extend_from_slice(&state.lsn.0.to_le_bytes());
        body.extend_from_slice(&state.base_number.to_le_bytes());
        body.extend_from_slice(&state.previous.unwrap_or(0).to_le_bytes());
        let mut before = None;
        for segment in &state.segments {
            assert!(before.is_none_or(|before| before < *segment), "segments must be sorted and unique");
            varint::write_u64(&mut body, segment - before.unwrap_or(0));
            before = Some(*segment);
        }
        let bytes = (body.len() as u32).to_le_bytes();
        let mut out = head.encode().to_vec();
        out.extend_from_slice(&bytes);
        out.extend_from_slice(&crc::crc32c_of([bytes.as_slice(), &body]).to_le_bytes());
        out.extend_from_slice(&body);
        let blocks_at = out.len() as u64;
        let raw = Vec::with_capacity(BLOCK_RAW_BYTES * 2);
        Writer { name: state.name, out, parts: Vec::new(), blocks_at, raw, first_object_at: None, blocks: 0 }
    }

    fn object(&mut self, object: ObjectFields<'_>) {
        if self.first_object_at.is_none() {
            self.first_object_at = Some(self.raw.len() as u32);
        }
        put_object(&mut self.raw, object);
        let mut from = 0;
        while self.raw.len() - from >= BLOCK_RAW_BYTES {
            self.block(from, from + BLOCK_RAW_BYTES);
            from += BLOCK_RAW_BYTES;
        }
        if from > 0 {
            self.raw.drain(..from);
        }
    }

    fn block(&mut self, from: usize, to: usize) {
        let raw = &self.raw[from..to];
        let stored = lz4_flex::block::compress(raw);
        let mut block_head = [0; BLOCK_HEAD_BYTES];
        block_head[0..4].copy_from_slice(&self.blocks.to_le_bytes());
        block_head[4..8].copy_from_slice(&(raw.len() as u32).to_le_bytes());
        block_head[8..12].copy_from_slice(&(stored.len() as u32).to_le_bytes());
        let first = self.first_object_at.take().unwrap_or(raw.len() as u32);
        block_head[12..16].copy_from_slice(&first.to_le_bytes());
        let crc = block_crc(self.name, &block_head, &stored);
        block_head[16..20].copy_from_slice(&crc.to_le_bytes());
        self.out.extend_from_slice(&block_head);
        self.out.extend_from_slice(&stored);
        self.blocks += 1;
        if self.out.len() >= PART_BYTES {
            self.parts.push(std::mem::take(&mut self.out).into());
        }
    }

    fn finish(mut self, head: &FileHead, objects: u64) -> Vec<Bytes> {
        if !self.raw.is_empty() {
            self.block(0, self.raw.len());
        }
        let mut trailer = [0; HEAD_BYTES];
        trailer[0..8].copy_from_slice(&CHECKPOINT_MAGIC);
        trailer[8..10].copy_from_slice(&head.version.to_le_bytes());
        trailer[12..16].copy_from_slice(&self.name.shard.0.to_le_bytes());
        trailer[16..20].copy_from_slice(&head.incompatible.to_le_bytes());
        trailer[20..24].copy_from_slice(&head.compatible.to_le_bytes());
        trailer[24..32].copy_from_slice(&self.name.number.to_le_bytes());
        trailer[32..40].copy_from_slice(&objects.to_le_bytes());
        trailer[40..44].copy_from_slice(&self.blocks.to_le_bytes());
        trailer[48..56].copy_from_slice(&self.blocks_at.to_le_bytes());
        head::seal(&mut trailer);
        self.out.extend_from_slice(&trailer);
        self.parts.push(self.out.into());
        self.parts
    }
}

fn block_crc(name: BlobName, block_head: &[u8; BLOCK_HEAD_BYTES], stored: &[u8]) -> u32 {
    let shard = name.shard.0.to_le_bytes();
    let number = name.number.to_le_bytes();
    crc::crc32c_of([shard.as_slice(), &number, &block_head[..16], stored])
}

/// Decodes the checkpoint `name`, passes each object to `object` in order, and returns the metadata.
///
/// # Errors
/// Stops at the first damage. The objects passed until then are valid.
pub fn decode(
    bytes: &[u8],
    name: BlobName,
    mut object: impl FnMut(ObjectKey, Option<Vec<u8>>),
) -> Result<CheckpointState, FormatError> {
    let (state, mut cursor) = Cursor::open(bytes, name)?;
    while cursor.advance()? {
        object(cursor.key().clone(), cursor.value().map(<[u8]>::to_vec));
    }
    Ok(state)
}

/// Reads the objects of a checkpoint in order. It holds one decompressed block, or the blocks of one large object.
pub struct Cursor<'a> {
    name: BlobName,
    /// The file without its trailer.
    file: &'a [u8],
    trailer: Trailer,
    /// The position of the latest block in the file.
    block: Range<usize>,
    block_count: u32,
    /// The unread rest of the earlier blocks, followed by the latest block.
    inflated: Vec<u8>,
    /// The current object ends at this position of `inflated`.
    read_bytes: usize,
    value_bytes: Option<usize>,
    objects: Objects,
}

impl<'a> Cursor<'a> {
    /// Returns the metadata of the checkpoint `name`, and a cursor before its first object.
    ///
    /// # Errors
    /// The head, the metadata or the trailer is damaged, or a newer version wrote the file.
    pub fn open(bytes: &'a [u8], name: BlobName) -> Result<(CheckpointState, Cursor<'a>), FormatError> {
        let (state, at) = read_state(bytes, name)?;
        let end = bytes.len().checked_sub(HEAD_BYTES).filter(|end| *end >= at);
        let end = end.ok_or_else(|| FormatError::damaged(bytes.len() as u64, "the file is truncated"))?;
        let trailer = Trailer::read(&bytes[end..], end as u64, name)?;
        if trailer.blocks_at != at as u64 {
            return Err(FormatError::damaged(end as u64, "the blocks do not begin where the trailer says"));
        }
        let cursor = Cursor {
            name,
            file: &bytes[..end],
            trailer,
            block: at..at,
            block_count: 0,
            inflated: Vec::new(),
            read_bytes: 0,
            value_bytes: None,
            objects: Objects::default(),
        };
        Ok((state, cursor))
    }

    /// Moves to the next object. Returns false after the last one, once the trailer has confirmed the counts.
    ///
    /// # Errors
    /// `Damaged`, with the position of the block. The earlier objects are valid.
    pub fn advance(&mut self) -> Result<bool, FormatError> {
        loop {
            match self.objects.read_next(&self.inflated[self.read_bytes..]) {
                Ok(Some(((.., value), rest))) => {
                    self.value_bytes = value.map(<[u8]>::len);
                    self.read_bytes = self.inflated.len() - rest.len();
                    return Ok(true);
                }
                Ok(None) if self.block.end < self.file.len() => self.inflate_block()?,
                Ok(None) => return self.check_end().map(|()| false),
                Err(Malformed) => {
                    let why = "an object is malformed or out of order";
                    return Err(FormatError::damaged(self.block.start as u64, why));
                }
            }
        }
    }

    /// The key of the current object.
    pub fn key(&self) -> &ObjectKey {
        &self.objects.key
    }

    /// The value of the current object. `None` deletes the object.
    pub fn value(&self) -> Option<&[u8]> {
        self.value_bytes.map(|bytes| &self.inflated[self.read_bytes - bytes..self.read_bytes])
    }

    fn inflate_block(&mut self) -> Result<(), FormatError> {
        let at = self.block.end;
        let damaged = |why: &str| FormatError::damaged(at as u64, why);
        self.value_bytes = None;
        self.inflated.drain(..std::mem::take(&mut self.read_bytes));
        let block = read_block(self.name, &self.file[at..], &mut self.inflated).map_err(damaged)?;
        if block.index != self.block_count {
            return Err(damaged("a block is out of order"));
        }
        self.block_count += 1;
        self.block = at..at + block.file_bytes;
        Ok(())
    }

    fn check_end(&self) -> Result<(), FormatError> {
        let end = self.file.len() as u64;
        if self.read_bytes < self.inflated.len() {
            return Err(FormatError::damaged(end, "the last object is truncated"));
        }
        let Trailer { objects, blocks, .. } = self.trailer;
        if (self.objects.count, self.block_count) != (objects, blocks) {
            let why = format!(
                "found {} objects in {} blocks, expected {objects} in {blocks}",
                self.objects.count, self.block_count
            );
            return Err(FormatError::damaged(end, why));
        }
        Ok(())
    }
}

/// Decodes only the header and metadata, from the first bytes of the file.
pub fn decode_state(bytes: &[u8], name: BlobName) -> Result<CheckpointState, FormatError> {
    read_state(bytes, name).map(|(state, _)| state)
}

/// The readable parts of a damaged checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedCheckpoint {
    /// `None` if the header or the metadata is damaged.
    pub state: Option<CheckpointState>,
    pub objects: Vec<(ObjectKey, Option<Vec<u8>>)>,
    /// Empty if the file is intact.
    pub damage: Vec<FormatError>,
}

/// Recovers all complete objects from the intact blocks of the checkpoint `name`.
pub fn salvage(bytes: &[u8], name: BlobName) -> SalvagedCheckpoint {
    let mut remains = SalvagedCheckpoint::default();
    let whole = decode(bytes, name, |key, value| remains.objects.push((key, value)));
    match whole {
        Ok(state) => return SalvagedCheckpoint { state: Some(state), ..remains },
        Err(FormatError::Newer { feature }) => {
            return SalvagedCheckpoint {
                damage: vec![FormatError::Newer { feature }],
                ..SalvagedCheckpoint::default()
            };
        }
        Err(FormatError::Damaged { .. }) => remains.objects.clear(),
    }
    let mut at = HEAD_BYTES;
    match read_state(bytes, name) {
        Ok((state, blocks_at)) => (remains.state, at) = (Some(state), blocks_at),
        Err(error) => remains.damage.push(error),
    }
    let mut raw = Vec::new();
    let mut carried: Vec<u8> = Vec::new();
    let mut objects = Objects::default();
    let mut index = 0;
    let mut in_damage = false;
    while at < bytes.len() {
        raw.clear();
        match read_block(name, bytes.get(at..).unwrap_or_default(), &mut raw) {
            Ok(block) if block.index >= index => {
                let mut inflated = &raw[..];
                if block.index != index || in_damage {
                    carried.clear();
                    inflated = &inflated[block.first_object_at..];
                }
                carried.extend_from_slice(inflated);
                match objects.read(&carried, &mut |key, value| remains.objects.push((key, value))) {
                    Some(left) => drop(carried.drain(..carried.len() - left)),
                    None => {
                        carried.clear();
                        remains.damage.push(FormatError::damaged(at as u64, "an object is malformed"));
                    }
                }
                (index, in_damage) = (block.index + 1, false);
                at += block.file_bytes;
            }
            // Only the trailer may follow the blocks. Anything else is damage: scan for the next block.
            _ if Trailer::read(&bytes[at..], at as u64, name).is_ok() => {
                at = bytes.len();
                in_damage = false;
            }
            read => {
                if !in_damage {
                    let why = read.err().unwrap_or("a block is out of order");
                    remains.damage.push(FormatError::damaged(at as u64, why));
                }
                in_damage = true;
                at += 1;
            }
        }
    }
    if remains.damage.is_empty() {
        remains.damage.push(FormatError::damaged(bytes.len() as u64, "the trailer, or blocks before it, are missing"));
    }
    remains
}

struct Trailer {
    objects: u64,
    blocks: u32,
    blocks_at: u64,
}

impl Trailer {
    /// Decodes the trailer of the checkpoint `name` from the file's last bytes, which start at `at`.
    fn read(bytes: &[u8], at: u64, name: BlobName) -> Result<Trailer, FormatError> {
        let trailer: &[u8; HEAD_BYTES] = bytes
            .try_into()
            .ok()
            .filter(|trailer: &&[u8; HEAD_BYTES]| trailer.starts_with(&CHECKPOINT_MAGIC))
            .ok_or_else(|| FormatError::damaged(at, "no trailer: the file is truncated"))?;
        head::check_seal(trailer, at)?;
        head::check_version(head::u16_at(trailer, 8), head::u32_at(trailer, 16), 0)?;
        let shard = ShardId(head::u32_at(trailer, 12));
        let stated = BlobName { shard, kind: BlobKind::Checkpoint, number: head::u64_at(trailer, 24) };
        if stated != name {
            return Err(FormatError::damaged(at, format!("the trailer belongs to {stated}")));
        }
        Ok(Trailer {
            objects: head::u64_at(trailer, 32),
            blocks: head::u32_at(trailer, 40),
            blocks_at: head::u64_at(trailer, 48),
        })
    }
}

struct BlockRead {
    index: u32,
    first_object_at: usize,
    /// Size of the block header plus the compressed bytes.
    file_bytes: usize,
}

/// Decompresses the block at the start of `bytes`, and appends it to `raw`.
fn read_block(name: BlobName, bytes: &[u8], raw: &mut Vec<u8>) -> Result<BlockRead, &'static str> {
    let (block_head, after) = bytes.split_first_chunk::<BLOCK_HEAD_BYTES>().ok_or("a block header is truncated")?;
    let word = |from: usize| {
        u32::from_le_bytes([block_head[from], block_head[from + 1], block_head[from + 2], block_head[from + 3]])
    };
    let index = word(0);
    let raw_bytes = word(4) as usize;
    let stored_bytes = word(8) as usize;
    let first_object_at = word(12) as usize;
    let stored = after.get(..stored_bytes).ok_or("a block extends beyond the file")?;
    if raw_bytes == 0 || raw_bytes > BLOCK_RAW_BYTES || stored_bytes > STORED_BYTES_MAX || first_object_at > raw_bytes {
        return Err("invalid block header");
    }
    if block_crc(name, block_head, stored) != word(16) {
        return Err("block checksum mismatch");
    }
    let start = raw.len();
    raw.resize(start + raw_bytes, 0);
    if lz4_flex::block::decompress_into(stored, &mut raw[start..]).ok() != Some(raw_bytes) {
        return Err("a block does not decompress");
    }
    Ok(BlockRead { index, first_object_at, file_bytes: BLOCK_HEAD_BYTES + stored_bytes })
}

fn read_state(bytes: &[u8], name: BlobName) -> Result<(CheckpointState, usize), FormatError> {
    const AT: usize = HEAD_BYTES;
    let head = FileHead::decode_named(bytes, name)?;
    let damaged = |why: &str| FormatError::damaged(AT as u64, why);
    let (prefix, rest) = bytes[AT..].split_first_chunk::<8>().ok_or_else(|| damaged("the metadata is truncated"))?;
    let [b0, b1, b2, b3, c0, c1, c2, c3] = *prefix;
    let body = rest
        .get(..u32::from_le_bytes([b0, b1, b2, b3]) as usize)
        .ok_or_else(|| damaged("the metadata is truncated"))?;
    if crc::crc32c_of([&prefix[..4], body]) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(damaged("metadata checksum mismatch"));
    }
    let nonsense = || damaged("invalid metadata");
    let (fixed, mut rest) = body.split_first_chunk::<STATE_FIXED_BYTES>().ok_or_else(nonsense)?;
    let wide = |from: usize| fixed[from..from + 8].iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let segment_count = wide(0) >> 32;
    let mut segments: Vec<u64> = Vec::new();
    for _ in 0..segment_count {
        let distance = varint::read_u64(&mut rest).ok_or_else(nonsense)?;
        let segment = match segments.last() {
            None => distance,
            Some(_) if distance == 0 => return Err(nonsense()),
            Some(before) => before.checked_add(distance).ok_or_else(nonsense)?,
        };
        segments.push(segment);
    }
    let is_base = match fixed[0] {
        KIND_BASE => true,
        KIND_DELTA => false,
        _ => return Err(nonsense()),
    };
    let base_number = wide(16);
    let previous = (fixed[1] == 1).then_some(wide(24));
    let links = if is_base {
        base_number == name.number
    } else {
        base_number < name.number && previous.is_some_and(|previous| previous < name.number)
    };
    if !rest.is_empty() || !links {
        return Err(nonsense());
    }
    let state =
        CheckpointState { name, epoch: head.epoch, is_base, base_number, previous, lsn: Lsn(wide(8)), segments };
    Ok((state, AT + 8 + body.len()))
}

/// Parses objects from decompressed bytes and checks their order.
#[derive(Default)]
struct Objects {
    count: u64,
    /// The key of the latest object.
    key: ObjectKey,
}

impl Objects {
    /// Like [`read_object`], but an object that is out of order is malformed too.
    fn read_next<'a>(&mut self, bytes: &'a [u8]) -> Result<Option<ObjectRead<'a>>, Malformed> {
        let Some(object @ ((kind, key, _), _)) = read_object(bytes)? else { return Ok(None) };
        if self.count > 0 && (self.key.kind, self.key.key.as_slice()) >= (kind, key) {
            return Err(Malformed);
        }
        self.key.kind = kind;
        key.clone_into(&mut self.key.key);
        self.count += 1;
        Ok(Some(object))
    }

    /// Reads all complete objects and returns the number of leftover bytes. `None` if an object is malformed or out of
    /// order.
    fn read(&mut self, mut bytes: &[u8], object: &mut impl FnMut(ObjectKey, Option<Vec<u8>>)) -> Option<usize> {
        while let Some(((.., value), rest)) = self.read_next(bytes).ok()? {
            object(self.key.clone(), value.map(<[u8]>::to_vec));
            bytes = rest;
        }
        Some(bytes.len())
    }
}

struct Malformed;

/// An object's kind, key and value.
type ObjectFields<'a> = (u8, &'a [u8], Option<&'a [u8]>);
/// An object, and the bytes that follow it.
type ObjectRead<'a> = (ObjectFields<'a>, &'a [u8]);

/// Returns `None` if the object is incomplete.
fn read_object(bytes: &[u8]) -> Result<Option<ObjectRead<'_>>, Malformed> {
    let Some((&kind, mut rest)) = bytes.split_first() else { return Ok(None) };
    let Some(key_bytes) = read_length(&mut rest)? else { return Ok(None) };
    let Some((key, mut rest)) = rest.split_at_checked(key_bytes) else { return Ok(None) };
    let Some(value_bytes) = read_length(&mut rest)? else { return Ok(None) };
    if value_bytes == 0 {
        return Ok(Some(((kind, key, None), rest)));
    }
    let Some((value, rest)) = rest.split_at_checked(value_bytes - 1) else { return Ok(None) };
    Ok(Some(((kind, key, Some(value)), rest)))
}

/// Returns `None` if the varint is incomplete.
fn read_length(bytes: &mut &[u8]) -> Result<Option<usize>, Malformed> {
    match varint::read_u64(bytes) {
        Some(length) if length > OBJECT_BYTES_MAX as u64 + 1 => Err(Malformed),
        Some(length) => Ok(Some(length as usize)),
        None if bytes.iter().take(10).all(|byte| byte & 0x80 != 0) && bytes.len() < 10 => Ok(None),
        None => Err(Malformed),
    }
}

#[cfg(test)]
mod tests;
