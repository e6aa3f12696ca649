// SPDX-License-Identifier: Apache-2.0
//! Limits that several crates must agree on. A limit with one user is defined next to that user.

/// Largest record batch in bytes (header included): the ceiling for any topic's own limit.
pub const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum size of a WAL frame body: the largest batch, plus its entry header and related outcomes.
pub const FRAME_BODY_BYTES_MAX: usize = BATCH_BYTES_MAX + 1024 * 1024;

/// A drain closes its frame at this size. Frames never span slots, so small frames waste less at a slot's end. One
/// flush still writes several frames.
pub const FRAME_BODY_BYTES_TARGET: usize = 1024 * 1024;

/// Frames are padded to this size, which matches the device page, the page cache and `O_DIRECT` alignment.
pub const PAGE_BYTES: usize = 4096;

/// Unit of checksumming and of reading in a segment; a block holds whole batches, so a larger batch is a block of its
/// own.
pub const BLOCK_BYTES: usize = 64 * 1024;

/// The longest topic name in bytes. Each head may set a lower limit.
pub const TOPIC_NAME_BYTES_MAX: usize = 255;

/// Maximum partitions per topic, and per command that creates partitions.
pub const PARTITIONS_PER_TOPIC_MAX: u32 = 100_000;

/// Maximum decompressed size of a batch. Produce refuses a larger batch, so that every reader can read every batch.
pub const INFLATED_BYTES_MAX: usize = 64 * 1024 * 1024;

const _: () = assert!(FRAME_BODY_BYTES_TARGET < FRAME_BODY_BYTES_MAX);
const _: () = assert!(BLOCK_BYTES.is_multiple_of(PAGE_BYTES));
