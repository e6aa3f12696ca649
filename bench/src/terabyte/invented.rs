// SPDX-License-Identifier: Apache-2.0
//! Invents the segments of a long history, and enters them into a real checkpoint.
//!
//! Owns: the invented bytes. Must not know: the broker's code; the layouts follow `docs/internals/segment.md` and
//! `checkpoint.md`.
//!
//! Each segment has one run of each partition, and each block is one batch of 64 records. All batches are equal apart
//! from their offset, so any byte can be made on demand. Every checksum is true.

use crate::goal_table::Outcome;
use checker::value;
use model::batch::{self, NewRecord, Numbering};
use model::crc::{crc32c, crc32c_of};
use model::{LeaderEpoch, Offset, varint};
use std::ops::Range;

pub const BLOCK_RECORDS: u64 = 64;
const RECORD_BYTES: usize = 1_000;
/// The size of a head, and of a trailer.
const EDGE_BYTES: usize = 64;
const SEGMENT_MAGIC: &[u8] = b"POLYSEG\x1a";
/// The first invented segment. Real segments of the first epoch have lower numbers, and later ones have higher numbers.
const NUMBER_FIRST: u64 = 1 << 32 | 0x1000;
/// A stub keeps this much of its segment's end.
const STUB_TAIL_BYTES: u64 = 64 * 1024;
const OBJECT_PARTITION: u8 = 4;

pub struct History {
    pub segment_count: u64,
    shard: u64,
    run_blocks: u64,
    partitions: Vec<u64>,
    timestamp_ms: i64,
    /// The batch at offset 0, and its checksum as a block.
    batch: Vec<u8>,
    crc: u32,
    /// A CRC is linear: each bit of the offset flips these bits of the block's checksum.
    flips: [u32; 64],
}

impl History {
    /// A shard's history of at least `bytes`, in segments of about `segment_bytes`.
    pub fn new(shard: u64, bytes: u64, segment_bytes: u64, partition_count: u64) -> History {
        let timestamp_ms = rig::now_ms();
        let value = |number| Some(value::payload(number, RECORD_BYTES).into());
        let record = |number| NewRecord { value: value(number), timestamp_ms, ..NewRecord::default() };
        let built = batch::build(&(0..BLOCK_RECORDS).map(record).collect::<Vec<_>>(), Numbering::NONE);
        let mut batch = built.bytes().to_vec();
        batch::patch(&mut batch, Offset(0), LeaderEpoch(0));
        let crc = crc32c(&batch);
        let row_bytes = partition_count * batch.len() as u64;
        let flips = std::array::from_fn(|bit| crc ^ crc32c_of([&(1_u64 << bit).to_be_bytes()[..], &batch[8..]]));
        let run_blocks = segment_bytes / row_bytes;
        let segment_count = bytes.div_ceil(run_blocks * row_bytes);
        History { segment_count, shard, run_blocks, partitions: Vec::new(), timestamp_ms, batch, crc, flips }
    }

    /// The offset after each partition's last record.
    pub fn end(&self) -> u64 {
        self.segment_count * self.run_blocks * BLOCK_RECORDS
    }

    pub fn segment_blocks(&self) -> u64 {
        self.run_blocks * self.partitions.len() as u64
    }

    /// A segment's name in a directory and in a bucket.
    pub fn name(segment: u64) -> String {
        let number = NUMBER_FIRST + segment;
        format!("{:08x}-{:08x}", number >> 32, number as u32)
    }

    /// The position of the footer.
    pub fn data_end(&self) -> u64 {
        EDGE_BYTES as u64 + self.segment_blocks() * self.batch.len() as u64
    }

    /// Appends the bytes of `range` that lie before the footer.
    pub fn read(&self, segment: u64, range: Range<u64>, out: &mut Vec<u8>) {
        let mut copy = |at: u64, bytes: &[u8]| {
            let within = |position: u64| position.saturating_sub(at).min(bytes.len() as u64) as usize;
            out.extend_from_slice(&bytes[within(range.start)..within(range.end)]);
        };
        copy(0, &self.head(segment));
        let first_at = EDGE_BYTES as u64;
        let bytes = self.batch.len() as u64;
        let blocks = range.start.saturating_sub(first_at) / bytes..range.end.div_ceil(bytes).min(self.segment_blocks());
        for block in blocks {
            copy(first_at + block * bytes, &self.offset(segment, block % self.run_blocks).to_be_bytes());
            copy(first_at + block * bytes + 8, &self.batch[8..]);
        }
    }

    /// The head of a segment of version 1 and epoch 1.
    fn head(&self, segment: u64) -> Vec<u8> {
        edge([pair(1, self.shard), 0, 1, NUMBER_FIRST + segment, 0, 0, 0])
    }

    fn offset(&self, segment: u64, block: u64) -> u64 {
        (segment * self.run_blocks + block) * BLOCK_RECORDS
    }

    /// The segment from [`History::data_end`] to its end.
    pub fn footer(&self, segment: u64) -> Vec<u8> {
        // A run's rows differ from another run's rows only in the first timestamp.
        let rows = |first_ms: i64| {
            let mut rows = Vec::new();
            for block in 0..self.run_blocks {
                if block > 0 {
                    varint::write_u64(&mut rows, BLOCK_RECORDS);
                }
                varint::write_u64(&mut rows, self.batch.len() as u64);
                varint::write_i64(&mut rows, if block == 0 { first_ms } else { 0 });
                let mut bits = self.offset(segment, block);
                let mut crc = self.crc;
                while bits != 0 {
                    crc ^= self.flips[bits.trailing_zeros() as usize];
                    bits &= bits - 1;
                }
                rows.extend_from_slice(&crc.to_le_bytes());
            }
            rows
        };
        let blocks = [rows(self.timestamp_ms), rows(0).repeat(self.partitions.len() - 1)].concat();
        let mut runs = Vec::new();
        let mut before = 0;
        for &partition in &self.partitions {
            for field in [partition - before, self.offset(segment, 0), self.offset(1, 0) - 1, self.run_blocks] {
                varint::write_u64(&mut runs, field);
            }
            before = partition;
        }
        let mut footer = Vec::new();
        let mut table = Vec::new();
        for (tag, section) in [(1, runs), (2, blocks)] {
            let at = self.data_end() + footer.len() as u64;
            table.extend(words(&[pair(tag, 1), at, section.len() as u64, crc32c(&section).into()]));
            footer.extend(section);
        }
        let table_at = footer.len() as u64;
        let counts = pair(self.partitions.len() as u64, self.segment_blocks());
        let sections_at = self.data_end();
        let table_crc = crc32c(&table).into();
        // Version 1 with two sections.
        let kind = pair(2 << 16 | 1, self.shard);
        let fields = [kind, 0, NUMBER_FIRST + segment, sections_at, sections_at + table_at, counts, table_crc];
        [footer, table, edge(fields)].concat()
    }

    /// The file that stands for an evicted segment in a tiered directory.
    pub fn stub(&self, segment: u64, footer: &[u8]) -> Vec<u8> {
        let length = self.data_end() + footer.len() as u64;
        let index_at = self.data_end().min(length - STUB_TAIL_BYTES);
        let mut stub = [&b"PLTS"[..], &words(&[length, index_at])].concat();
        stub.extend(crc32c(&stub).to_le_bytes());
        stub.extend(self.head(segment));
        self.read(segment, index_at..length, &mut stub);
        stub.extend_from_slice(footer);
        stub
    }

    /// Gives the history to the empty partitions of `topic`, and returns the changed checkpoint.
    ///
    /// # Errors
    /// `checkpoint` is not a base with one block, or lacks the topic.
    pub fn enter(&mut self, checkpoint: &[u8], topic: &[u8; 16]) -> Outcome<Vec<u8>> {
        let (head, rest) = checkpoint.split_at(EDGE_BYTES);
        let (state, rest) = rest[8..].split_at(u32_at(rest, 0) as usize);
        let (block, trailer) = rest.split_at(rest.len() - EDGE_BYTES);
        if state[0] != 1 || u32_at(trailer, 40) != 1 {
            return Err("the newest checkpoint is not a base with one block".into());
        }
        let mut objects = lz4_flex::block::decompress(&block[20..], u32_at(block, 4) as usize)?;
        self.lengthen(&mut objects, topic).ok_or("the checkpoint lacks the topic's partitions")?;
        let stored = lz4_flex::block::compress(&objects);
        let block_head = [&block[..8], &(stored.len() as u32).to_le_bytes(), &block[12..16]].concat();
        let block_crc = crc32c_of([&head[12..16], &head[32..40], &block_head, &stored]).to_le_bytes();

        let mut listed = &state[32..];
        let mut state = state.to_vec();
        let last: u64 = std::iter::from_fn(|| varint::read_u64(&mut listed)).sum();
        let count = u32_at(&state, 4) + self.segment_count as u32;
        state[4..8].copy_from_slice(&count.to_le_bytes());
        varint::write_u64(&mut state, NUMBER_FIRST.checked_sub(last).ok_or("the directory is not new")?);
        state.resize(state.len() + self.segment_count as usize - 1, 1);
        let state_bytes = (state.len() as u32).to_le_bytes();
        let start = [head, &state_bytes, &crc32c_of([&state_bytes[..], &state]).to_le_bytes(), &state].concat();
        let mut trailer = trailer.to_vec();
        trailer[48..56].copy_from_slice(&(start.len() as u64).to_le_bytes());
        Ok([start, block_head, block_crc.to_vec(), stored, sealed(trailer)].concat())
    }

    /// Notes the ids of the topic's partitions, and moves their ends.
    fn lengthen(&mut self, objects: &mut [u8], topic: &[u8; 16]) -> Option<()> {
        let mut at = 0;
        while let Some((&kind, mut rest)) = objects[at..].split_first() {
            let key_bytes = varint::read_u64(&mut rest)? as usize;
            let id = rest.split_off(..key_bytes)?.try_into().map(u64::from_be_bytes);
            let value_bytes = varint::read_u64(&mut rest)?.saturating_sub(1) as usize;
            at = objects.len() - rest.len();
            if kind == OBJECT_PARTITION && rest.starts_with(topic) {
                self.partitions.push(id.ok()?);
                objects[at + 32..at + 40].copy_from_slice(&self.end().to_le_bytes());
            }
            at += value_bytes;
        }
        (!self.partitions.is_empty()).then_some(())
    }
}

fn edge(fields: [u64; 7]) -> Vec<u8> {
    sealed([SEGMENT_MAGIC, &words(&fields)].concat())
}

/// Ends a head or a trailer with its checksum.
fn sealed(mut edge: Vec<u8>) -> Vec<u8> {
    edge.truncate(EDGE_BYTES - 4);
    edge.extend(crc32c(&edge).to_le_bytes());
    edge
}

fn words(fields: &[u64]) -> Vec<u8> {
    fields.iter().map(|field| field.to_le_bytes()).collect::<Vec<_>>().into_flattened()
}

/// Two fields of 32 bits as one word.
fn pair(first: u64, second: u64) -> u64 {
    second << 32 | first
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
