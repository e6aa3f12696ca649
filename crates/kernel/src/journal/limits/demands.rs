// SPDX-License-Identifier: Apache-2.0
//! Pays for answers with spare or reserved fetch memory, and keeps the work that waits for a reservation
//! (`api/demand.rs`).
//!
//! Owns: the spare bytes of the current drain, the open demands, and the reservations of running commands.
//! Must not know: how waiting work resumes.
//!
//! Invariant: each `Command::Reserved` gets one reply, which follows everything that the reservation paid for.

use super::starved::{Reservation, Starved};
use crate::api::command::{Command, Ctx};
use crate::api::effect::Effect;
use crate::api::find::FindError;
use crate::api::queue::{Demand, Notice, QueueError};
use crate::api::reply::{Reply, log_failed};
use crate::journal::Journal;
use model::{HolderId, Lsn, Ticket};

impl Journal {
    /// The driver counts an answer only once the answer leaves, so the answers that are still inside count here.
    pub(crate) fn set_spare_bytes(&mut self, bytes: u64) {
        self.demands.spare_bytes = bytes.saturating_sub(self.release.waiting_bytes() + self.cold.reading_bytes());
    }

    pub(crate) fn spare_bytes(&self) -> u64 {
        self.demands.spare_bytes
    }

    pub(crate) fn spend_spare(&mut self, bytes: u64) {
        self.demands.spare_bytes = self.demands.spare_bytes.saturating_sub(bytes);
    }

    /// The most that the reply to this command may cost now.
    pub(crate) fn price_max(&self, holder: HolderId, ticket: Ticket) -> u64 {
        self.reserved_bytes(holder, ticket).max(self.demands.spare_bytes)
    }

    /// Pays for the reply to a command. After `false`, the caller must [`Journal::demand`] the bytes.
    pub(crate) fn pay(&mut self, holder: HolderId, ticket: Ticket, bytes: u64) -> bool {
        let is_spare = bytes <= self.demands.spare_bytes;
        if is_spare {
            self.demands.spare_bytes -= bytes;
        }
        is_spare || bytes <= self.reserved_bytes(holder, ticket)
    }

    fn reserved_bytes(&self, holder: HolderId, ticket: Ticket) -> u64 {
        self.demands.running.get(&(holder, ticket)).map_or(0, |reservation| reservation.bytes)
    }

    /// Keeps the work, and asks the holder's driver for `bytes`. A reservation that proved too small ends first.
    #[cold]
    pub(crate) fn demand(&mut self, holder: HolderId, bytes: u64, work: Starved) {
        if let Some(ticket) = work.ticket() {
            self.end_reservation_for(holder, ticket);
        }
        self.demands.number_last += 1;
        let demand = Demand { shard: self.config.shard, number: self.demands.number_last, bytes };
        self.demands.open.insert((holder, demand.number), work);
        self.effects.push_back(Effect::Notice { holder, notice: Notice::Demand(demand) });
    }

    /// Sends the reply to a command that changes nothing. Without memory, the command runs `again` later instead.
    pub(crate) fn report_after(
        &mut self,
        after: Lsn,
        (ctx, ticket): (&Ctx, Ticket),
        reply: Reply,
        again: impl FnOnce() -> Command,
    ) {
        let bytes = reply.price();
        if self.pay(ctx.holder, ticket, bytes) {
            self.reply_after(after, ctx.holder, ticket, reply);
        } else {
            // The report may grow while the command waits.
            self.demand(ctx.holder, bytes + bytes / 8, Starved::Command(ticket, Box::new((ctx.clone(), again()))));
        }
    }

    /// Returns the work that a reservation resumes. The caller ends a consumer's reservation itself.
    pub(crate) fn supply(&mut self, number: u64, reservation: Reservation) -> Option<Starved> {
        let Some(work) = self.demands.open.remove(&(reservation.holder, number)) else {
            self.end_reservation(Lsn(0), reservation);
            return None;
        };
        if let Some(ticket) = work.ticket() {
            // A client may use one ticket for several commands.
            self.end_reservation_for(reservation.holder, ticket);
            self.demands.running.insert((reservation.holder, ticket), reservation);
        }
        Some(work)
    }

    pub(crate) fn end_reservation(&mut self, after: Lsn, reservation: Reservation) {
        self.reply_after(after, reservation.holder, reservation.ticket, Reply::Done(Ok(0)));
    }

    /// Ends the reservation of a command, if the command has one. Nothing may stay reserved through an idle wait.
    pub(crate) fn end_reservation_for(&mut self, holder: HolderId, ticket: Ticket) {
        if let Some(reservation) = self.demands.running.remove(&(holder, ticket)) {
            self.end_reservation(Lsn(0), reservation);
        }
    }

    /// Makes the end of a command's reservation follow the command's reply.
    #[inline]
    pub(in crate::journal) fn note_leaving(&mut self, effect: &Effect) {
        if !self.demands.running.is_empty()
            && let Effect::Reply { holder, ticket, .. } = effect
        {
            self.end_reservation_for(*holder, *ticket);
        }
    }

    /// Ends the demands and reservations of a holder that has left. The shard still owns the waiting commands.
    pub(crate) fn forget_demands(&mut self, holder: HolderId) {
        let open: Vec<_> = self.demands.open.extract_if((holder, 0)..=(holder, u64::MAX), |_, _| true).collect();
        for (ticket, refusal) in open.iter().filter_map(|(_, work)| not_owner(work)) {
            let reply = if let Reply::Taken(_) = refusal { Reply::Taken(Ok(None)) } else { log_failed(&refusal) };
            self.reply_now(holder, ticket, reply);
        }
        let running = self.demands.running.extract_if((holder, Ticket(0))..=(holder, Ticket(u64::MAX)), |_, _| true);
        running.collect::<Vec<_>>().into_iter().for_each(|(_, reservation)| self.end_reservation(Lsn(0), reservation));
    }

    /// Sends the waiting commands on to the shard's next owner.
    pub(crate) fn turn_demands_away(&mut self) {
        for ((holder, _), work) in std::mem::take(&mut self.demands.open) {
            if let Some((ticket, reply)) = not_owner(&work) {
                self.reply_now(holder, ticket, reply);
            }
        }
    }
}

/// The reply that refuses a waiting command. The leases answer their polls themselves.
fn not_owner(work: &Starved) -> Option<(Ticket, Reply)> {
    work.ticket().zip(match work {
        Starved::Command(_, asked) => Reply::not_owner(&asked.1),
        Starved::Find(..) => Some(Reply::Found(Err(FindError::NotOwner))),
        Starved::Take { how, .. } => Some(how.refusal(QueueError::NotOwner)),
        Starved::Poll(..) | Starved::Consumer { .. } => None,
    })
}
