// SPDX-License-Identifier: Apache-2.0
//! The hot path of sends: plain messages for existing topics, without a task.
//!
//! The sends that arrive in one read become one batch for each queue. Each send still gets its own response.
//! Invariant: a send joins a batch only if that send cannot make the kernel refuse the batch.

use super::output::Output;
use super::refusal::Refusal;
use super::routes;
use super::verbs::send::{API, SendRequest, write_result};
use super::wire::{Frame, ReturnAddress, code};
use crate::ids;
use crate::message::Writer;
use crate::send;
use crate::settings::Settings;
use crate::topics::Topic;
use crate::traffic::{Event, Stored, Tally};
use contract::{RequestIds, Served, Submission};
use core::net::SocketAddr;
use kernel::auth::Action;
use kernel::{Catalog, Ctx, Reply, limits::overload};
use model::batch::Builder;
use model::{Now, PartitionId, RequestId, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A batch takes no further send beyond this size. A pull reads whole batches, and usually wants 32 messages.
const BATCH_BYTES_TARGET: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Appends {
    /// The last lookup with its caller. The lookup is valid until the batches are submitted.
    topic: Option<(Arc<Ctx>, Topic)>,
    writer: Writer,
    open: BTreeMap<PartitionId, Open>,
    closed: VecDeque<Open>,
    /// Each batch with its user and its size.
    in_flight: RequestIds<(Senders, Arc<Ctx>, usize)>,
    /// The size of all sends without a response.
    pub unanswered_bytes: usize,
    /// The part of `unanswered_bytes` that inflation has added. The driver has not seen these bytes arrive.
    pub inflated_bytes: usize,
}

struct Open {
    ctx: Arc<Ctx>,
    shard: ShardId,
    builder: Builder,
    has_keys: bool,
    /// The longest wait under overload. A batch with a one-way send has none, because nobody would learn of its loss.
    wait_ms: Option<u32>,
    senders: Senders,
}

/// The sends of one batch.
struct Senders {
    partition: PartitionId,
    queue: u32,
    began_us: u64,
    bytes: usize,
    inflated_bytes: usize,
    /// Each send with its number of messages.
    each: Vec<(ReturnAddress, u64)>,
}

impl Appends {
    /// `None` leaves the send to a task, which also reports any error.
    pub fn offer(&mut self, now: Now, catalog: &Catalog, ctx: &Arc<Ctx>, send: &SendRequest) -> Option<()> {
        if !self.topic.as_ref().is_some_and(|(by, topic)| topic.name() == send.topic && by == ctx) {
            self.topic = Some((ctx.clone(), Topic::find(catalog, ctx, &send.topic, Action::Write).ok()?));
        }
        let (_, topic) = self.topic.as_ref().filter(|(_, topic)| topic.requester.is_none() && !topic.deduplicates())?;
        let queue = send.queue_in(topic).filter(|queue| *queue < topic.shape.unreserved_write_count())?;
        let settings = topic.stored.settings();
        if settings.compaction.is_some() && send.messages.iter().any(|message| message.key().is_none()) {
            return None;
        }
        let at = topic.queue(queue).ok()?;
        let bytes = send.held_bytes();
        let bytes_max = BATCH_BYTES_TARGET.min(settings.batch_bytes_max as usize);
        if self.open.get(&at.partition).is_some_and(|open| open.builder.bytes() + bytes > bytes_max || open.ctx != *ctx)
        {
            self.closed.extend(self.open.remove(&at.partition));
        }
        let open = self.open.entry(at.partition).or_insert_with(|| {
            let partition = at.partition;
            let began_us = now.mono_us;
            let senders = Senders { partition, queue, began_us, bytes: 0, inflated_bytes: 0, each: Vec::new() };
            let wait_ms = overload::wait_ms(&settings.stored);
            Open { ctx: ctx.clone(), shard: at.shard, builder: Builder::default(), has_keys: true, wait_ms, senders }
        });
        open.wait_ms.take_if(|_| send.from.is_one_way);
        for message in &send.messages {
            open.has_keys &= self.writer.push(&mut open.builder, message, now.wall_ms);
        }
        open.senders.each.push((send.from, send.messages.len() as u64));
        open.senders.bytes += bytes;
        self.unanswered_bytes += bytes;
        open.senders.inflated_bytes += send.inflated_bytes;
        self.inflated_bytes += send.inflated_bytes;
        Some(())
    }

    pub fn poll_command(&mut self) -> Option<Submission> {
        (self.topic, self.writer) = (None, Writer::default());
        let next = self.closed.pop_front().or_else(|| self.open.pop_first().map(|(_, open)| open));
        let Open { ctx, shard, builder, has_keys, wait_ms, senders } = next?;
        let partition = senders.partition;
        let request_id = self.in_flight.put((senders, ctx.clone(), builder.bytes()));
        let command = overload::publish_within(send::publish(partition, builder, has_keys), wait_ms);
        Some(Submission { shard, ctx, request_id, command })
    }

    pub fn handle_reply(
        &mut self,
        now: Now,
        (settings, catalog, tally): (&Settings, &Catalog, &Tally),
        request_id: RequestId,
        reply: Reply,
        output: &mut Output,
    ) -> Option<Served> {
        let (senders, ctx, bytes) = self.in_flight.take(request_id)?;
        self.unanswered_bytes -= senders.bytes;
        self.inflated_bytes -= senders.inflated_bytes;
        let error_code = match send::first_offset(reply) {
            Ok(first) => {
                let by = (settings, routes::store_host(settings, catalog, ctx.namespace));
                let count = senders.acknowledge(by, first, output);
                tally.count_stored(now, &ctx, Stored { kind: Event::Sent, count, bytes, began_us: senders.began_us });
                code::SUCCESS
            }
            Err(error) => {
                let mut frame = Refusal::from(error).into_frame();
                senders.each.iter().for_each(|(to, _)| output.respond(*to, &mut frame));
                frame.code
            }
        };
        let took_us = now.mono_us.saturating_sub(senders.began_us);
        Some(Served { api: API, error_code, count: senders.each.len() as u32, took_us })
    }
}

impl Senders {
    /// Returns the number of messages.
    fn acknowledge(&self, by: (&Settings, SocketAddr), first: u64, output: &mut Output) -> u64 {
        let mut frame = Frame::success();
        let mut offset = first;
        for (to, count) in &self.each {
            let physical_offsets = (offset..offset + count).map(|offset| ids::physical_offset(self.partition, offset));
            frame.fields.clear();
            write_result(&mut frame.fields, by, self.queue, offset, physical_offsets);
            output.respond(*to, &mut frame);
            offset += count;
        }
        offset - first
    }
}
