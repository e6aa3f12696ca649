// SPDX-License-Identifier: Apache-2.0
//! Charges replies to spare or reserved fetch memory, and keeps the work that waits for a reservation
//! (`api/demand.rs`).
//!
//! Owns: the spare bytes of the current drain, the open demands, and the reservations of running commands.
//! Must not know: how waiting work resumes.
//!
//! Invariant: each `Command::Reserved` gets one reply, which follows everything that was charged to the reservation.

use super::starved::{Reservation, Starved};
use crate::api::command::{Command, Ctx};
use crate::api::effect::Effect;
use crate::api::find::FindError;
use crate::api::pending::Pending;
use crate::api::queue::{Demand, Notice, QueueError};
use crate::api::reply::{Reply, log_failed};
use crate::journal::Journal;
use model::{ConnectionId, Lsn, RequestId};

impl Journal {
    /// Sets the fetch memory that this drain may use. The driver counts a reply only once it leaves the shard, so the
    /// replies that wait for durability and the unfinished reads are subtracted here.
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
    pub(crate) fn memory_bytes_max(&self, connection: ConnectionId, request_id: RequestId) -> u64 {
        self.reserved_bytes(connection, request_id).max(self.demands.spare_bytes)
    }

    /// Charges a command's reply to spare or reserved fetch memory. After `false`, the caller must [`Journal::demand`]
    /// the bytes.
    pub(crate) fn pay(&mut self, connection: ConnectionId, request_id: RequestId, bytes: u64) -> bool {
        let is_spare = bytes <= self.demands.spare_bytes;
        if is_spare {
            self.demands.spare_bytes -= bytes;
        }
        is_spare || bytes <= self.reserved_bytes(connection, request_id)
    }

    fn reserved_bytes(&self, connection: ConnectionId, request_id: RequestId) -> u64 {
        self.demands.running.get(&(connection, request_id)).map_or(0, |reservation| reservation.bytes)
    }

    /// Keeps the work, and asks the connection's driver for `bytes`. A reservation that proved too small ends first.
    #[cold]
    pub(crate) fn demand(&mut self, connection: ConnectionId, bytes: u64, work: Starved) {
        if let Some(request_id) = work.request_id() {
            self.end_reservation_for(connection, request_id);
        }
        self.demands.number_last += 1;
        let demand = Demand { shard: self.config.shard, number: self.demands.number_last, bytes };
        self.demands.open.insert((connection, demand.number), work);
        self.effects.push_back(Effect::Notice { connection, notice: Notice::Demand(demand) });
    }

    /// Sends the reply to a command that changes nothing. Without memory, the command runs `again` later instead.
    pub(crate) fn report_after(
        &mut self,
        after: Lsn,
        ctx: &Ctx,
        request_id: RequestId,
        reply: Reply,
        again: impl FnOnce() -> Command,
    ) {
        let bytes = reply.memory_bytes();
        if self.pay(ctx.connection, request_id, bytes) {
            self.reply_after(after, ctx.connection, request_id, reply);
        } else {
            // Ask for an eighth more, because the reply may have grown by the time the command runs again.
            self.demand(
                ctx.connection,
                bytes + bytes / 8,
                Starved::Command(Box::new(Pending::new(ctx, request_id, again()))),
            );
        }
    }

    /// Returns the work that a reservation resumes. The caller ends a consumer's reservation itself.
    pub(crate) fn supply(&mut self, number: u64, reservation: Reservation) -> Option<Starved> {
        let Some(work) = self.demands.open.remove(&(reservation.connection, number)) else {
            self.end_reservation(Lsn(0), reservation);
            return None;
        };
        if let Some(request_id) = work.request_id() {
            // A client may reuse a request id. End any earlier reservation under it, or the insert would overwrite that
            // reservation, and it would never be released.
            self.end_reservation_for(reservation.connection, request_id);
            debug_assert!(
                !self.demands.running.contains_key(&(reservation.connection, request_id)),
                "a reservation is never overwritten, because each must get its reply"
            );
            self.demands.running.insert((reservation.connection, request_id), reservation);
        }
        Some(work)
    }

    pub(crate) fn end_reservation(&mut self, after: Lsn, reservation: Reservation) {
        self.reply_after(after, reservation.connection, reservation.request_id, Reply::Done(Ok(0)));
    }

    /// Ends the reservation of a command, if the command has one. Nothing may stay reserved through an idle wait.
    pub(crate) fn end_reservation_for(&mut self, connection: ConnectionId, request_id: RequestId) {
        if let Some(reservation) = self.demands.running.remove(&(connection, request_id)) {
            self.end_reservation(Lsn(0), reservation);
        }
    }

    /// Makes the end of a command's reservation follow the command's reply.
    #[inline]
    pub(in crate::journal) fn track_leaving(&mut self, effect: &Effect) {
        if !self.demands.running.is_empty()
            && let Effect::Reply { connection, request_id, .. } = effect
        {
            self.end_reservation_for(*connection, *request_id);
        }
    }

    /// Ends the demands and reservations of a connection that has left. The shard still owns the waiting commands.
    pub(crate) fn forget_demands(&mut self, connection: ConnectionId) {
        let open: Vec<_> =
            self.demands.open.extract_if((connection, 0)..=(connection, u64::MAX), |_, _| true).collect();
        for (request_id, refusal) in open.iter().filter_map(|(_, work)| not_owner(work)) {
            let reply = if let Reply::Taken(_) = refusal { Reply::Taken(Ok(None)) } else { log_failed(&refusal) };
            self.reply_now(connection, request_id, reply);
        }
        let requests = (connection, RequestId(0))..=(connection, RequestId(u64::MAX));
        let running: Vec<_> = self.demands.running.extract_if(requests, |_, _| true).collect();
        if !running.is_empty() {
            // The next connection in line now reserves the same memory. During a slow sync, connections that leave one
            // after another would otherwise each leave a large report behind, which no budget counts.
            self.release.discard_reports(connection);
        }
        running.into_iter().for_each(|(_, reservation)| self.end_reservation(Lsn(0), reservation));
    }

    /// Answers the commands that wait for fetch memory with `NotOwner`, so that they are retried at the next owner.
    pub(crate) fn turn_demands_away(&mut self) {
        for (connection, work) in self.take_demands() {
            if let Some((request_id, reply)) = not_owner(&work) {
                self.reply_now(connection, request_id, reply);
            }
        }
    }

    /// Takes all work that waits for a reservation, connection by connection.
    pub(crate) fn take_demands(&mut self) -> impl Iterator<Item = (ConnectionId, Starved)> + use<> {
        std::mem::take(&mut self.demands.open).into_iter().map(|((connection, _), work)| (connection, work))
    }
}

/// The reply that refuses a waiting command. The leases answer their polls themselves.
fn not_owner(work: &Starved) -> Option<(RequestId, Reply)> {
    work.request_id().zip(match work {
        Starved::Command(pending) => Reply::not_owner(&pending.command),
        Starved::Find(..) => Some(Reply::Found(Err(FindError::NotOwner))),
        Starved::Take { how, .. } => Some(how.refusal(QueueError::NotOwner)),
        Starved::Poll(..) | Starved::Consumer { .. } => None,
    })
}
