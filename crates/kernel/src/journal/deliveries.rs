// SPDX-License-Identifier: Apache-2.0
//! Records on their way to one holder.
//!
//! Owns: what a delivery waits for, and its bytes. Must not know: why it was decided.
//!
//! A record that came a moment ago stands in the open frame, whose bytes can be shared only when it is closed. Such a delivery is told then where
//! its bytes are; it could not leave before anyhow.

use crate::effect::Effect;
use crate::journal::Journal;
use crate::queue::{Delivery, TakenRecord};
use crate::record_meta;
use crate::reply::Reply;
use bytes::Bytes;
use model::{HolderId, Lsn, Ticket};
use std::ops::Range;

/// See the module.
#[derive(Debug)]
pub(super) struct PendingDelivery {
    holder: HolderId,
    /// It answers a take: how many are still ready.
    take: Option<(Ticket, u64)>,
    deliveries: Vec<Delivery>,
    /// Deliveries whose bytes stand in the open frame, and where.
    open: Vec<(usize, Range<usize>)>,
    /// Deliveries whose records have a slip.
    with_meta: Vec<usize>,
}

impl PendingDelivery {
    pub(super) fn new(holder: HolderId, take: Option<(Ticket, u64)>) -> PendingDelivery {
        PendingDelivery { holder, take, deliveries: Vec::new(), open: Vec::new(), with_meta: Vec::new() }
    }

    pub(super) fn effect(self) -> Effect {
        let PendingDelivery { holder, take, mut deliveries, with_meta, .. } = self;
        for at in with_meta {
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
    pub(super) fn closed(&mut self, body: &Bytes) {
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

/// Deliveries of the current drain that have not been handed to `release.rs` yet.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    filling: PendingDeliveries,
    /// A delivery, here or in `release.rs`, waits for bytes of the open frame.
    has_open: bool,
    sent_lsn: Lsn,
}

impl Deliveries {
    /// Gives deliveries their bytes from the frame that was just closed. Returns false if no delivery waited for bytes.
    pub(super) fn frame_closed(&mut self, body: &Bytes) -> bool {
        if self.has_open {
            self.filling.0.iter_mut().for_each(|(_, pending)| pending.closed(body));
        }
        std::mem::take(&mut self.has_open)
    }
}

/// Where a record's fields are.
#[derive(Clone, Debug)]
pub(crate) enum Where {
    Here(Bytes),
    /// In the body of a frame that is still being filled.
    Open(Range<usize>),
}

/// Where the record of a delivery is stored.
#[derive(Debug)]
pub(crate) struct RecordPlace {
    pub fields: Where,
    /// The frame that holds the record; 0 for a record in a segment or in a volatile queue.
    pub lsn: Lsn,
    /// The record carries a `RecordMeta`, which is removed before the consumer sees the record.
    pub has_record_meta: bool,
}

impl Journal {
    /// The last frame that a sent delivery waits for. An effect that must follow all deliveries waits for this frame.
    pub(crate) fn deliveries_lsn(&self) -> Lsn {
        self.deliveries.sent_lsn
    }

    /// Puts a delivery into its holder's parcel. Its record's bytes may be known only later.
    pub(crate) fn pack(&mut self, holder: HolderId, after: Lsn, delivery: Delivery, place: RecordPlace) {
        let after = if after <= self.durable_lsn() { Lsn(0) } else { after };
        let has_record_meta = place.has_record_meta;
        let bytes = self.bytes_of(place);
        Journal::put(self.deliveries.filling.of(holder, after), delivery, bytes, has_record_meta);
    }

    fn put(
        pending_delivery: &mut PendingDelivery,
        mut delivery: Delivery,
        bytes: Result<Bytes, Range<usize>>,
        has_record_meta: bool,
    ) {
        if has_record_meta {
            pending_delivery.with_meta.push(pending_delivery.deliveries.len());
        }
        match bytes {
            Ok(record) => delivery.record = record,
            Err(range) => pending_delivery.open.push((pending_delivery.deliveries.len(), range)),
        }
        pending_delivery.deliveries.push(delivery);
    }

    fn bytes_of(&mut self, place: RecordPlace) -> Result<Bytes, Range<usize>> {
        match place.fields {
            Where::Here(bytes) => Ok(bytes),
            // What was decided since may have closed it.
            Where::Open(range) => match self.tail.frame(place.lsn) {
                Some(body) => Ok(body.slice(range)),
                None => {
                    self.deliveries.has_open = true;
                    Err(range)
                }
            },
        }
    }

    /// Answers a take.
    pub(crate) fn answer_take(
        &mut self,
        taker: (HolderId, Ticket),
        after: Lsn,
        ready: u64,
        taken: (Delivery, RecordPlace),
    ) {
        let (holder, ticket) = taker;
        let mut pending_delivery = PendingDelivery::new(holder, Some((ticket, ready)));
        let has_record_meta = taken.1.has_record_meta;
        let bytes = self.bytes_of(taken.1);
        Journal::put(&mut pending_delivery, taken.0, bytes, has_record_meta);
        self.send(after, pending_delivery);
    }

    /// Everything that was packed goes out, when it is durable.
    pub(crate) fn send_deliveries(&mut self) {
        let PendingDeliveries(mut pending_deliveries) = std::mem::take(&mut self.deliveries.filling);
        for (after, pending_delivery) in pending_deliveries.drain(..) {
            self.send(after, pending_delivery);
        }
        self.deliveries.filling = PendingDeliveries(pending_deliveries);
    }

    fn send(&mut self, after: Lsn, pending_delivery: PendingDelivery) {
        self.deliveries.sent_lsn = self.deliveries.sent_lsn.max(after);
        self.delivery_after(after, pending_delivery);
    }
}
