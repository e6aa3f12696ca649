// SPDX-License-Identifier: Apache-2.0
//! Carries each batch once over a link between two zones, however many sessions read the batch.
//!
//! Owns: for each link, the batches that this node keeps, and the names of the batches that the peer keeps.
//! Must not know: who reads, or why a client has come to this node.
//!
//! The owner runs every read as usual, so rights, watermarks and watches need no second implementation. Only the reply
//! shrinks: both ends number the batches in the order of the link, and a number replaces a batch that the peer keeps.
//! ```text
//! reader's node                                    owner's node
//!       Keeping { bytes_max }                 ->
//!                                             <-   SharedRead [New(a b)]          a is 0, b is 1
//!                                             <-   SharedRead [Kept(1..2) New(c)] c is 2
//! ```
//! Invariants:
//! 1. The owner alone decides what the peer forgets, and each reply carries that decision. No number is ever missing.
//! 2. A name includes the partition, so no forged checksum leads to another partition's batch.
//! 3. Both ends start anew with each link.
//!
//! Bound: the distant peers share the node's bound equally. At the bound, the oldest batch goes.

use super::{Event, ForwardStats, Message, Ownership};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::api::reply::ReadReply;
use kernel::{Command, Reply};
use model::batch::{HEADER_BYTES, Header};
use model::nodes::NodeTable;
use model::planted::{Bug, planted};
use model::{ConnectionId, NodeId, Offset, PartitionId, RequestId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// The memory of a batch's name at the owner, which also covers the batch's entry at the reader's node.
const ENTRY_BYTES: u64 = 128;
/// A hand-over leaves reads without a reply. At this many open reads, the owner forgets all, and their replies travel
/// whole.
const OPEN_READS_MAX: usize = 65_536;

/// The reply to a read, for a peer that keeps batches.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SharedRead {
    ownership: Ownership,
    connection: ConnectionId,
    request_id: RequestId,
    /// The reply without its chunks.
    reply: ReadReply,
    parts: Vec<Part>,
    /// After this reply, the receiver forgets the batches with lower numbers.
    kept_from: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum Part {
    /// Whole batches, which get the next numbers.
    New(Bytes),
    /// The numbers of batches that the receiver keeps.
    Kept(Range<u64>),
}

/// The peer has named a batch that this node does not keep.
pub(super) struct UnknownBatch;

#[derive(Default)]
pub(super) struct SharedReads {
    /// The nodes in other zones.
    distant: BTreeSet<NodeId>,
    /// The bound for each distant node.
    share_bytes: u64,
    kept: BTreeMap<NodeId, Kept>,
    sent: BTreeMap<NodeId, Sent>,
}

/// The batches that this node has got from one peer, oldest first.
#[derive(Default)]
struct Kept {
    first_number: u64,
    batches: VecDeque<Bytes>,
}

/// The names of the batches that one peer keeps.
#[derive(Default)]
struct Sent {
    bytes_max: u64,
    bytes: u64,
    first_number: u64,
    /// Oldest first.
    names: VecDeque<Name>,
    numbers: BTreeMap<Name, u64>,
    /// The partition of each unanswered read, by shard and number of the request.
    open_reads: BTreeMap<(ShardId, u64), PartitionId>,
}

/// A compaction changes a batch's size and checksum, and only a later epoch can use an offset again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    partition: PartitionId,
    epoch: ShardEpoch,
    base_offset: Offset,
    bytes: usize,
    crc: u32,
}

impl SharedRead {
    /// Both ends charge the window with the whole reply, because the sessions hold the whole reply.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.reply.bytes as u64
    }
}

impl SharedReads {
    /// Divides `bytes_max` among the nodes in other zones. Returns true if a share has changed.
    pub(super) fn divide(&mut self, table: &NodeTable, bytes_max: u64) -> bool {
        let zone = table.node(table.local).and_then(|local| local.zone.as_ref()).filter(|_| bytes_max > 0);
        let distant = table.nodes.iter().filter(|node| zone.zip(node.zone.as_ref()).is_some_and(|(a, b)| a != b));
        let distant: BTreeSet<NodeId> = distant.map(|node| node.id).collect();
        let share_bytes = bytes_max.checked_div(distant.len() as u64).unwrap_or(0);
        let has_changed = (&distant, share_bytes) != (&self.distant, self.share_bytes);
        (self.distant, self.share_bytes) = (distant, share_bytes);
        has_changed
    }

    /// The message that tells a peer its share. `None` for a peer that has never had a share on this link.
    pub(super) fn offer(&mut self, peer: NodeId) -> Option<Message> {
        if self.distant.contains(&peer) {
            self.kept.entry(peer).or_default();
            return Some(Message::Keeping { bytes_max: self.share_bytes });
        }
        self.kept.contains_key(&peer).then_some(Message::Keeping { bytes_max: 0 })
    }

    pub(super) fn link_down(&mut self, peer: NodeId, stats: &mut ForwardStats) {
        self.sent.remove(&peer);
        if !planted(Bug::KeptBatchesOutliveLink)
            && let Some(mut kept) = self.kept.remove(&peer)
        {
            kept.forget_below(u64::MAX, stats);
        }
    }

    /// Takes a message on its way to `peer`, and shortens the reply to a read.
    pub(super) fn shorten(&mut self, peer: NodeId, message: Message) -> Message {
        let Some(sent) = self.sent.get_mut(&peer) else { return message };
        let Message::Answer { ownership, connection, event: Event::Reply(request_id, Reply::Read(read)) } = message
        else {
            return message;
        };
        match (sent.open_reads.remove(&(ownership.shard, request_id.0)), read) {
            (Some(partition), Ok(mut reply)) if reply.bytes > 0 && sent.is_in_use() => {
                let parts = sent.parts(partition, ownership.epoch, std::mem::take(&mut reply.chunks));
                let kept_from = sent.evict();
                Message::SharedRead(SharedRead { ownership, connection, request_id, reply, parts, kept_from })
            }
            (_, read) => Message::Answer { ownership, connection, event: Event::Reply(request_id, Reply::Read(read)) },
        }
    }

    /// Takes a message from `peer`, and makes the reply to a read whole again.
    pub(super) fn restore(
        &mut self,
        peer: NodeId,
        message: Message,
        stats: &mut ForwardStats,
    ) -> Result<Message, UnknownBatch> {
        match message {
            Message::SharedRead(shared) => {
                return self.kept.get_mut(&peer).ok_or(UnknownBatch)?.restore(shared, stats);
            }
            Message::Keeping { bytes_max } => self.sent.entry(peer).or_default().bytes_max = bytes_max,
            Message::Request(ref request) => {
                if let (Command::Read(read), Some(sent)) = (&request.command, self.sent.get_mut(&peer)) {
                    sent.track_read((request.ownership.shard, request.number), read.partition);
                }
            }
            _ => {}
        }
        Ok(message)
    }
}

impl Sent {
    /// A peer whose share has ended needs one more reply, which makes the peer forget its batches.
    fn is_in_use(&self) -> bool {
        self.bytes_max > 0 || !self.names.is_empty()
    }

    fn track_read(&mut self, request: (ShardId, u64), partition: PartitionId) {
        if self.open_reads.len() >= OPEN_READS_MAX {
            self.open_reads.clear();
        }
        self.open_reads.insert(request, partition);
    }

    fn parts(&mut self, partition: PartitionId, epoch: ShardEpoch, chunks: Vec<Bytes>) -> Vec<Part> {
        let mut parts = Vec::new();
        for chunk in chunks {
            let mut new_from = 0;
            for (span, Header { base_offset, bytes, crc, .. }) in batches(&chunk) {
                let name = Name { partition, epoch, base_offset, bytes, crc };
                let Some(&number) = self.numbers.get(&name) else {
                    self.insert(name);
                    continue;
                };
                if new_from < span.start {
                    parts.push(Part::New(chunk.slice(new_from..span.start)));
                }
                new_from = span.end;
                match parts.last_mut() {
                    Some(Part::Kept(numbers)) if numbers.end == number => numbers.end += 1,
                    _ => parts.push(Part::Kept(number..number + 1)),
                }
            }
            if new_from < chunk.len() {
                parts.push(Part::New(chunk.slice(new_from..)));
            }
        }
        parts
    }

    fn insert(&mut self, name: Name) {
        self.numbers.insert(name, self.first_number + self.names.len() as u64);
        self.names.push_back(name);
        self.bytes += ENTRY_BYTES + name.bytes as u64;
    }

    /// Returns the number of the oldest batch that stays.
    fn evict(&mut self) -> u64 {
        while self.bytes > self.bytes_max
            && let Some(name) = self.names.pop_front()
        {
            self.numbers.remove(&name);
            self.bytes -= ENTRY_BYTES + name.bytes as u64;
            self.first_number += 1;
        }
        self.first_number
    }
}

impl Kept {
    fn restore(&mut self, shared: SharedRead, stats: &mut ForwardStats) -> Result<Message, UnknownBatch> {
        let SharedRead { ownership, connection, request_id, mut reply, parts, kept_from } = shared;
        for part in parts {
            match part {
                Part::New(chunk) => {
                    for (span, _) in batches(&chunk) {
                        stats.kept_bytes += span.len();
                        self.batches.push_back(chunk.slice(span));
                    }
                    stats.crossed_bytes += chunk.len() as u64;
                    reply.chunks.push(chunk);
                }
                Part::Kept(numbers) => {
                    for number in numbers {
                        let at = number.checked_sub(self.first_number).ok_or(UnknownBatch)?;
                        let batch = self.batches.get(at as usize).ok_or(UnknownBatch)?;
                        stats.saved_bytes += batch.len() as u64;
                        reply.chunks.push(batch.clone());
                    }
                }
            }
        }
        self.forget_below(kept_from, stats);
        Ok(Message::Answer { ownership, connection, event: Event::Reply(request_id, Reply::Read(Ok(reply))) })
    }

    fn forget_below(&mut self, number: u64, stats: &mut ForwardStats) {
        while self.first_number < number
            && let Some(batch) = self.batches.pop_front()
        {
            stats.kept_bytes -= batch.len();
            self.first_number += 1;
        }
    }
}

/// The place and the header of each batch in a chunk. Both ends stop at the same malformed batch.
fn batches(chunk: &[u8]) -> impl Iterator<Item = (Range<usize>, Header)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let rest = &chunk[start..];
        let header = Header::read(rest).filter(|header| (HEADER_BYTES..=rest.len()).contains(&header.bytes))?;
        start += header.bytes;
        Some((start - header.bytes..start, header))
    })
}
