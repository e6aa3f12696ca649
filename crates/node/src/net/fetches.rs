// SPDX-License-Identifier: Apache-2.0
//! One holder's fetch memory: answers the shards' demands, and keeps each answer counted until the answer has left.
//!
//! ```text
//! Notice::Demand -> the line in `fetch_memory.rs` -> ConnectionMail::Reserved -> Command::Reserved -> Reply::Done
//! ```
//! Owns: the holder's demands and reservations. Must not know: sockets, or any protocol.
//!
//! Every holder in the node has one of these in front of its session, so no head and no HTTP handler sees a demand.
//! A holder that is idle, or whose answers leave at once, allocates nothing here and has no account.

use crate::net::fetch_memory::{FetchMemory, Hold, SETTING};
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use contract::Submission;
use contract::memory::Owner;
use kernel::api::queue::{Demand, Notice};
use kernel::{Command, Ctx, Reply};
use model::Ticket;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Reservations count their tickets up from this number, which no session reaches.
const TICKET_MIN: u64 = u64::MAX - (1 << 48);
/// A demand outlives its cancelled consumer or poll. The holder must end at this many, which take about 6 MB.
const DEMANDS_MAX: usize = 65_536;

/// Whether a holder could pass more answers on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appetite {
    /// The client has not taken the last answers, so the holder asks for nothing.
    None,
    /// The holder waits in line like every other holder.
    Ordinary,
    /// The holder can free nothing before it gets more. With the privilege, the holder need not wait.
    Urgent,
}

#[derive(Debug, Default)]
pub struct Fetches {
    /// Opened at the first byte that outlasts a step.
    hold: Option<Box<Hold>>,
    /// The price of the mail since the last [`Fetches::settle`]. The mailbox still counts these bytes.
    arrived_bytes: u64,
    demands: Option<Box<Demands>>,
}

#[derive(Debug, Default)]
struct Demands {
    queued: VecDeque<Demand>,
    /// The demand for which the holder stands in line.
    asked: Option<Demand>,
    /// The demand whose memory is reserved, and whose shard does not know yet.
    met: Option<Demand>,
    /// The sizes of the reservations that shards are using.
    sent: BTreeMap<Ticket, u64>,
    /// The sum over `met` and `sent`.
    reserved_bytes: u64,
    sent_count: u64,
}

impl Fetches {
    /// Takes the mail that concerns reservations, and returns any other mail.
    #[inline]
    pub fn intercept(&mut self, mail: ConnectionMail) -> Option<ConnectionMail> {
        self.arrived_bytes += mail.price();
        match (mail, &mut self.demands) {
            (ConnectionMail::Notice(Notice::Demand(demand)), demands) => {
                demands.get_or_insert_default().queued.push_back(demand);
            }
            (ConnectionMail::Reserved(reserved), Some(demands)) => {
                self.hold.as_mut()?.absorb(reserved);
                demands.met = demands.asked.take().inspect(|demand| demands.reserved_bytes += demand.bytes);
            }
            (ConnectionMail::Reply(ticket, Reply::Done(_)), Some(demands)) if demands.sent.contains_key(&ticket) => {
                demands.reserved_bytes -= demands.sent.remove(&ticket)?;
            }
            (ConnectionMail::Lost(shard), Some(demands)) => {
                demands.queued.retain(|demand| demand.shard != shard);
                return Some(ConnectionMail::Lost(shard));
            }
            (mail, _) => return Some(mail),
        }
        None
    }

    /// The command that tells a shard of a new reservation.
    #[inline]
    pub fn poll_command(&mut self, ctx: &Arc<Ctx>) -> Option<Submission> {
        let demands = self.demands.as_mut()?;
        let Demand { shard, number, bytes } = demands.met.take()?;
        let ticket = Ticket(TICKET_MIN + demands.sent_count);
        demands.sent_count += 1;
        demands.sent.insert(ticket, bytes);
        Some(Submission { shard, ctx: ctx.clone(), ticket, command: Command::Reserved { demand: number, bytes } })
    }

    /// True if a reservation waits for [`Fetches::poll_command`].
    pub fn has_command(&self) -> bool {
        self.demands.as_ref().is_some_and(|demands| demands.met.is_some())
    }

    /// True until every demand is met and every reservation has ended.
    pub fn has_demands(&self) -> bool {
        self.demands.is_some()
    }

    /// The price of the mail since the last [`Fetches::settle`].
    pub fn arrived_bytes(&self) -> u64 {
        self.arrived_bytes
    }

    /// Ends a step after which the holder still has `held_bytes` of answers, and asks for the next reservation.
    #[inline]
    pub fn settle(&mut self, holder: Holder<'_>, held_bytes: u64, appetite: Appetite) {
        if held_bytes > 0 || self.hold.is_some() || self.demands.is_some() {
            self.settle_hold(holder, held_bytes, appetite);
        }
        if self.arrived_bytes > 0 {
            holder.mailbox.note_seen(std::mem::take(&mut self.arrived_bytes));
        }
    }

    fn settle_hold(&mut self, Holder { memory, owner, ctx, mailbox }: Holder<'_>, held_bytes: u64, appetite: Appetite) {
        let hold = self.hold.get_or_insert_with(|| Box::new(memory.hold(owner())));
        let before_bytes = hold.overdraft_bytes();
        hold.set(held_bytes + self.demands.as_ref().map_or(0, |demands| demands.reserved_bytes));
        if hold.overdraft_bytes() > before_bytes && hold.is_excessive() {
            ctx.refused("its connection", SETTING, "closed: the user's unread answers exceed its share of the memory");
            return mailbox.ask_close();
        }
        if appetite != Appetite::Urgent {
            hold.return_to_budget();
        }
        let Some(demands) = &mut self.demands else { return };
        if demands.queued.len() > DEMANDS_MAX {
            demands.queued.clear();
            ctx.refused("its connection", SETTING, "closed: too many of its requests wait for memory");
            return mailbox.ask_close();
        }
        let may_ask = match hold.is_privileged() {
            true => appetite == Appetite::Urgent && demands.reserved_bytes == 0,
            false => appetite != Appetite::None && demands.met.is_none(),
        };
        if may_ask
            && demands.asked.is_none()
            && let Some(demand) = demands.queued.pop_front()
        {
            if hold.is_privileged() {
                (demands.met, demands.reserved_bytes) = (Some(demand), demand.bytes);
                hold.set(held_bytes + demand.bytes);
            } else {
                demands.asked = Some(demand);
                if hold.ask(demand.bytes, mailbox) {
                    ctx.refused("its next answer", SETTING, "delayed: the client's share of the memory is full");
                }
            }
        }
        if demands.reserved_bytes == 0 && demands.asked.is_none() && demands.queued.is_empty() {
            self.demands = None;
        }
    }

    /// True if another holder waits for memory that this holder has.
    pub fn is_wanted(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_wanted())
    }

    pub fn is_privileged(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_privileged())
    }
}

/// The client that a [`Fetches`] serves.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    pub memory: &'a Arc<FetchMemory>,
    pub owner: &'a dyn Fn() -> Owner,
    pub ctx: &'a Ctx,
    pub mailbox: &'a Arc<ConnectionMailbox>,
}
