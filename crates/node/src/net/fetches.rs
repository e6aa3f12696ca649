// SPDX-License-Identifier: Apache-2.0
//! One connection's fetch memory: answers the shards' demands, and keeps each answer counted until the answer has left.
//!
//! ```text
//! Notice::Demand -> the line in `fetch_memory.rs` -> ConnectionMail::Reserved -> Command::Reserved -> Reply::Done
//! ```
//! Owns: the connection's demands and reservations. Must not know: sockets, or any protocol.
//!
//! Every connection in the node has one of these in front of its session, so no head and no HTTP handler sees a demand.
//! A connection that is idle, or whose answers leave at once, allocates nothing here and has no account.

use crate::net::fetch_memory::{FetchMemory, Hold, SETTING};
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use contract::Submission;
use contract::memory::Owner;
use kernel::api::queue::{Demand, Notice};
use kernel::{Command, Ctx, Reply};
use model::RequestId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Reservations count their request ids up from this number, which no session reaches.
const REQUEST_ID_MIN: u64 = u64::MAX - (1 << 48);
/// A demand outlives its cancelled consumer or poll. The connection must end at this many, which take about 6 MB.
const DEMANDS_MAX: usize = 65_536;

/// Whether a connection could pass more answers on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The client has not taken the last answers, so the connection asks for nothing.
    None,
    /// The connection waits in line like every other connection.
    Ordinary,
    /// The connection can free nothing before it gets more. With the privilege, the connection need not wait.
    Urgent,
}

#[derive(Debug, Default)]
pub struct Fetches {
    /// Opened at the first byte that outlasts a step.
    hold: Option<Box<Hold>>,
    /// The memory charge of the mail since the last [`Fetches::settle`]. The mailbox still counts these bytes.
    arrived_bytes: u64,
    demands: Option<Box<Demands>>,
}

#[derive(Debug, Default)]
struct Demands {
    queued: VecDeque<Demand>,
    /// The demand for which the connection stands in line.
    asked: Option<Demand>,
    /// The demand whose memory is reserved, and whose shard does not know yet.
    met: Option<Demand>,
    /// The sizes of the reservations that shards are using.
    sent: BTreeMap<RequestId, u64>,
    /// The sum over `met` and `sent`.
    reserved_bytes: u64,
    sent_count: u64,
}

impl Fetches {
    /// Takes the mail that concerns reservations, and returns any other mail.
    #[inline]
    pub fn intercept(&mut self, mail: ConnectionMail) -> Option<ConnectionMail> {
        self.arrived_bytes += mail.memory_bytes();
        match (mail, &mut self.demands) {
            (ConnectionMail::Notice(Notice::Demand(demand)), demands) => {
                demands.get_or_insert_default().queued.push_back(demand);
            }
            (ConnectionMail::Reserved(reserved), Some(demands)) => {
                self.hold.as_mut()?.absorb(reserved);
                demands.met = demands.asked.take().inspect(|demand| demands.reserved_bytes += demand.bytes);
            }
            (ConnectionMail::Reply(request_id, Reply::Done(_)), Some(demands))
                if demands.sent.contains_key(&request_id) =>
            {
                demands.reserved_bytes -= demands.sent.remove(&request_id)?;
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
        let request_id = RequestId(REQUEST_ID_MIN + demands.sent_count);
        demands.sent_count += 1;
        demands.sent.insert(request_id, bytes);
        Some(Submission { shard, ctx: ctx.clone(), request_id, command: Command::Reserved { demand: number, bytes } })
    }

    /// True if a reservation waits for [`Fetches::poll_command`].
    pub fn has_command(&self) -> bool {
        self.demands.as_ref().is_some_and(|demands| demands.met.is_some())
    }

    /// True until every demand is met and every reservation has ended.
    pub fn has_demands(&self) -> bool {
        self.demands.is_some()
    }

    /// The memory charge of the mail since the last [`Fetches::settle`].
    pub fn arrived_bytes(&self) -> u64 {
        self.arrived_bytes
    }

    /// Ends a step after which the connection still has `held_bytes` of answers, and asks for the next reservation.
    #[inline]
    pub fn settle(&mut self, connection: FetchClient<'_>, held_bytes: u64, readiness: Readiness) {
        if held_bytes > 0 || self.hold.is_some() || self.demands.is_some() {
            self.settle_hold(connection, held_bytes, readiness);
        }
        if self.arrived_bytes > 0 {
            connection.mailbox.track_seen(std::mem::take(&mut self.arrived_bytes));
        }
    }

    fn settle_hold(
        &mut self,
        FetchClient { memory, owner, ctx, mailbox }: FetchClient<'_>,
        held_bytes: u64,
        readiness: Readiness,
    ) {
        let hold = self.hold.get_or_insert_with(|| Box::new(memory.hold(owner())));
        let before_bytes = hold.overdraft_bytes();
        hold.set(held_bytes + self.demands.as_ref().map_or(0, |demands| demands.reserved_bytes));
        if hold.overdraft_bytes() > before_bytes && hold.is_excessive() {
            ctx.refused("its connection", SETTING, "closed: the user's unread answers exceed its share of the memory");
            return mailbox.ask_close();
        }
        if readiness != Readiness::Urgent {
            hold.return_to_budget();
        }
        let Some(demands) = &mut self.demands else { return };
        if demands.queued.len() > DEMANDS_MAX {
            demands.queued.clear();
            ctx.refused("its connection", SETTING, "closed: too many of its requests wait for memory");
            return mailbox.ask_close();
        }
        let may_ask = match hold.is_privileged() {
            true => readiness == Readiness::Urgent && demands.reserved_bytes == 0,
            false => readiness != Readiness::None && demands.met.is_none(),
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

    /// True if another connection waits for memory that this connection has.
    pub fn is_wanted(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_wanted())
    }

    pub fn is_privileged(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_privileged())
    }
}

/// The client that a [`Fetches`] serves.
#[derive(Clone, Copy)]
pub struct FetchClient<'a> {
    pub memory: &'a Arc<FetchMemory>,
    pub owner: &'a dyn Fn() -> Owner,
    pub ctx: &'a Ctx,
    pub mailbox: &'a Arc<ConnectionMailbox>,
}
