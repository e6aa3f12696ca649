// SPDX-License-Identifier: Apache-2.0
//! Counts the messages that a session publishes and receives, and times its publishes.
//!
//! Must not know: any protocol.
//!
//! A session times one publish at a time, which needs no memory for each publish. That time also counts for the
//! messages that the session sends meanwhile, so a stall weighs as much as the messages that meet the stall.

use crate::net::mailbox::ConnectionMail;
use crate::net::rates::Rates;
use crate::process::clock::Clock;
use kernel::{Command, Ctx, Reply};
use model::batch::{Batch, Header};
use model::{Now, RequestId};
use ops::metrics::ProtocolMetrics;

/// The publish that a session is timing, if `message_count` is above 0.
#[derive(Default)]
pub struct MessageCounts {
    request_id: RequestId,
    since_us: u64,
    message_count: u32,
    /// All messages that the session has published, up to `u32::MAX`.
    pub published_count: u32,
    pub rates: Rates,
}

impl MessageCounts {
    pub fn track_command(
        &mut self,
        metrics: &ProtocolMetrics,
        clock: &Clock,
        ctx: &Ctx,
        request_id: RequestId,
        command: &Command,
    ) {
        let records = |batch: &Batch| batch.header().record_count.max(0) as u64;
        let count = match command {
            Command::Publish(publish) => records(&publish.batch),
            Command::PublishIf { publish, .. } => records(&publish.batch),
            Command::Route(route) => records(&route.batch),
            Command::Atomic(atomic) if atomic.brings_records(&ctx.principal) => {
                atomic.routes.iter().map(|route| records(&route.batch)).sum()
            }
            Command::PublishVia { .. } => 1,
            _ => return,
        };
        metrics.messages_in.add(count);
        self.rates.add_messages_in(count);
        if self.message_count == 0 {
            (self.request_id, self.since_us) = (request_id, clock.mono_us());
        }
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.message_count = self.message_count.saturating_add(count);
        self.published_count = self.published_count.saturating_add(count);
    }

    pub fn track_mail(&mut self, metrics: &ProtocolMetrics, now: Now, mail: &ConnectionMail) {
        let count = match mail {
            ConnectionMail::Records(records) => records.len() as u64,
            ConnectionMail::Reply(_, Reply::Taken(Ok(Some(_)))) => 1,
            ConnectionMail::Reply(_, Reply::Read(Ok(read))) => read.chunks.iter().map(|chunk| records_in(chunk)).sum(),
            ConnectionMail::Reply(_, Reply::Acquired(Ok(got))) => {
                got.records.len() as u64 + got.batches.iter().map(|leased| leased.record_count()).sum::<u64>()
            }
            ConnectionMail::Reply(request_id, _) if *request_id == self.request_id && self.message_count > 0 => {
                let took_us = now.mono_us.saturating_sub(self.since_us);
                return metrics.publish_time.add_many_us(took_us, std::mem::take(&mut self.message_count).into());
            }
            _ => return,
        };
        metrics.messages_out.add(count);
        self.rates.add_messages_out(count);
    }
}

fn records_in(mut batches: &[u8]) -> u64 {
    let mut count = 0;
    while let Some(header) = Header::read(batches) {
        count += if header.control() { 0 } else { header.record_count.max(0) as u64 };
        batches = batches.get(header.bytes.max(1)..).unwrap_or_default();
    }
    count
}
