// SPDX-License-Identifier: Apache-2.0
//! Records on their way to one holder.
//!
//! Owns: what a delivery waits for, and its bytes. Must not know: why it was decided.
//!
//! A record that came a moment ago stands in the open frame, whose bytes can be shared only when it is closed. Such a delivery is told then where
//! its bytes are; it could not leave before anyhow.

use crate::effect::Effect;
use crate::queue::{Delivery, TakenRecord};
use crate::record_meta;
use crate::reply::Reply;
use crate::shard::Shard;
use crate::shard::queues::Queues;
use crate::shard::queues::records::{Found, Where};
use bytes::Bytes;
use model::{HolderId, Lsn, Ticket};
use std::ops::Range;

/// See the module.
#[derive(Debug)]
pub(in crate::shard) struct PendingDelivery {
    holder: HolderId,
    /// It answers a take: how many are still ready.
    take: Option<(Ticket, u64)>,
    deliveries: Vec<Delivery>,
    /// Deliveries whose bytes stand in the open frame, and where.
    open: Vec<(usize, Range<usize>)>,
    /// Deliveries whose records have a slip.
    slips: Vec<usize>,
}

impl PendingDelivery {
    pub(super) fn new(holder: HolderId, take: Option<(Ticket, u64)>) -> PendingDelivery {
        PendingDelivery { holder, take, deliveries: Vec::new(), open: Vec::new(), slips: Vec::new() }
    }

    pub(in crate::shard) fn effect(self) -> Effect {
        let PendingDelivery { holder, take, mut deliveries, slips, .. } = self;
        for at in slips {
            let delivery = &mut deliveries[at];
            if let Some((deaths, record)) = record_meta::take_off(&delivery.record) {
                (delivery.deaths, delivery.record) = (deaths, record);
            }
        }
        match take {
            None => Effect::Deliver { holder, deliveries },
            Some((ticket, ready)) => {
                let taken = deliveries.pop().map(|delivery| Box::new(TakenRecord { delivery, ready }));
                Effect::Reply { holder, ticket, reply: Reply::Taken(Ok(taken)) }
            }
        }
    }

    /// The open frame is closed.
    pub(in crate::shard) fn closed(&mut self, body: &Bytes) {
        for (at, range) in std::mem::take(&mut self.open) {
            self.deliveries[at].record = body.slice(range);
        }
    }
}

/// Parcels that are being filled, and the frame that each waits for. Few: they are looked for from the end.
#[derive(Debug, Default)]
pub(super) struct PendingDeliveries(Vec<(Lsn, PendingDelivery)>);

/// Beyond, a holder's deliveries of one drain may leave in more than one parcel.
const LOOKED_AT_MAX: usize = 16;

impl PendingDeliveries {
    fn of(&mut self, holder: HolderId, after: Lsn) -> &mut PendingDelivery {
        let PendingDeliveries(pending_deliveries) = self;
        let mut known = pending_deliveries.iter().enumerate().rev().take(LOOKED_AT_MAX);
        let known = known
            .find(|(_, (lsn, pending_delivery))| (*lsn, pending_delivery.holder) == (after, holder))
            .map(|(at, _)| at);
        let at = known.unwrap_or_else(|| {
            pending_deliveries.push((after, PendingDelivery::new(holder, None)));
            pending_deliveries.len() - 1
        });
        &mut pending_deliveries[at].1
    }
}

impl Queues {
    /// The open frame is closed while parcels are being filled: those that stand in it have their bytes.
    pub(in crate::shard) fn deliveries_closed(&mut self, body: &Bytes) {
        let PendingDeliveries(pending_deliveries) = &mut self.pending_deliveries;
        pending_deliveries.iter_mut().for_each(|(_, pending_delivery)| pending_delivery.closed(body));
    }
}

impl Shard {
    /// Puts a delivery into its holder's parcel. Its record's bytes may be known only later.
    pub(super) fn pack(&mut self, holder: HolderId, after: Lsn, delivery: Delivery, found: Found) {
        let after = if after <= self.durable_lsn() { Lsn(0) } else { after };
        let has_record_meta = found.has_record_meta;
        let bytes = self.bytes_of(found);
        Shard::put(self.queues.pending_deliveries.of(holder, after), delivery, bytes, has_record_meta);
    }

    fn put(
        pending_delivery: &mut PendingDelivery,
        mut delivery: Delivery,
        bytes: Result<Bytes, Range<usize>>,
        has_record_meta: bool,
    ) {
        if has_record_meta {
            pending_delivery.slips.push(pending_delivery.deliveries.len());
        }
        match bytes {
            Ok(record) => delivery.record = record,
            Err(range) => pending_delivery.open.push((pending_delivery.deliveries.len(), range)),
        }
        pending_delivery.deliveries.push(delivery);
    }

    fn bytes_of(&mut self, found: Found) -> Result<Bytes, Range<usize>> {
        match found.fields {
            Where::Here(bytes) => Ok(bytes),
            // What was decided since may have closed it.
            Where::Open(range) => match self.tail.frame(found.lsn) {
                Some(body) => Ok(body.slice(range)),
                None => {
                    self.queues.has_open = true;
                    Err(range)
                }
            },
        }
    }

    /// Answers a take.
    pub(super) fn answer_take(&mut self, taker: (HolderId, Ticket), after: Lsn, ready: u64, taken: (Delivery, Found)) {
        let (holder, ticket) = taker;
        let mut pending_delivery = PendingDelivery::new(holder, Some((ticket, ready)));
        let has_record_meta = taken.1.has_record_meta;
        let bytes = self.bytes_of(taken.1);
        Shard::put(&mut pending_delivery, taken.0, bytes, has_record_meta);
        self.send(after, pending_delivery);
    }

    /// Everything that was packed goes out, when it is durable.
    pub(super) fn send_deliveries(&mut self) {
        let PendingDeliveries(mut pending_deliveries) = std::mem::take(&mut self.queues.pending_deliveries);
        for (after, pending_delivery) in pending_deliveries.drain(..) {
            self.send(after, pending_delivery);
        }
        self.queues.pending_deliveries = PendingDeliveries(pending_deliveries);
    }

    fn send(&mut self, after: Lsn, pending_delivery: PendingDelivery) {
        self.queues.sent_lsn = self.queues.sent_lsn.max(after);
        self.delivery_after(after, pending_delivery);
    }
}
