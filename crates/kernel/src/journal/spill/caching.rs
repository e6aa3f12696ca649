// SPDX-License-Identifier: Apache-2.0
//! A spill hands its frames of large batches to the block cache, so that a replay of recent records reads no file.
//!
//! Owns: which batches of a spill are worth keeping. Must not know: what the cache evicts.
//!
//! A large batch is a block by itself, so the frame already holds that block, and nothing is copied. Queues get no
//! blocks this way: a queue with a backlog needs its newest records last.

use crate::journal::Journal;
use crate::journal::spill::BYTES_FREED_A_SLICE;
use crate::journal::spill::lending::LargeBatch;
use crate::log::read::{self, BlockRange};
use model::Lsn;
use model::batch::Header;

impl Journal {
    /// Offers the next slice of frames, oldest first, once the runs are installed. Returns the last frame that may go.
    pub(super) fn cache_frames(&mut self, cut: Lsn) -> Lsn {
        let mut offered_bytes = 0;
        while let Some(job) = &mut self.spill.job
            && let Some(frame) = job.larges.last().map(|large| large.frame)
        {
            // Limit the work of one slice: each frame that a full cache accepts evicts another, and freeing takes time.
            if offered_bytes >= BYTES_FREED_A_SLICE {
                return Lsn(frame.0 - 1);
            }
            let larges = job.larges.split_off(job.larges.partition_point(|large| large.frame > frame));
            let Some((body, allocated_bytes)) = self.tail.allocation(frame) else { continue };
            let block = |large: &LargeBatch| Some((self.block_of(large, body)?, large.pos as usize));
            let blocks: Vec<_> = larges.iter().filter_map(block).collect();
            self.cold.cache.put_frame(body, allocated_bytes, &blocks);
            offered_bytes += body.len() as u64;
        }
        cut
    }

    /// The block that is exactly this batch of a topic. `None` if the batch is trimmed, packed or shared.
    fn block_of(&self, large: &LargeBatch, body: &[u8]) -> Option<BlockRange> {
        let partition = self.state.partitions.get(large.partition).filter(|partition| partition.queue.is_none())?;
        let end = Header::read(body.get(large.pos as usize..)?)?.next_offset();
        let range = read::blocks_from(partition, &self.segments, large.base_offset, 0)?;
        let [block] = range.blocks[..] else { return None };
        let is_same = (block.first_offset, range.end, block.bytes) == (large.base_offset, end, large.bytes);
        (is_same && range.shift.is_none() && end > partition.visible_start).then_some(range)
    }
}
