// SPDX-License-Identifier: Apache-2.0
//! The clients of one connection: their telemetry streams, their lite topics, and the leases that the broker renews.
//!
//! Node's clients share one connection for a whole process. Sending, receiving and acknowledging need none of this
//! state, so a call may precede the client's settings.
//!
//! Invariants:
//! - A client id belongs to the user who first named the id on this connection.
//! - A push consumer's leases last as long as the consumer, up to three hours, and end a second after the consumer.

use super::messages::Status;
use super::status::Code;
use crate::clients::{Client, Selection};
use crate::errors::Error;
use crate::tasks::Broker;
use contract::memory::Charge;
use contract::tasks::{OWN_WATCH_MIN, Shared};
use contract::{CallId, Submission};
use kernel::api::lease::{ITEMS_MAX, Receipt, ReceiptError, Resolution, Resolve};
use kernel::auth::Principal;
use kernel::{Command, Ctx, Reply};
use model::{Now, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const RENEWED_LEASE_MS: u64 = 60_000;
/// A lease survives one failed renewal.
const RENEWAL_INTERVAL_MS: u64 = 20_000;
const RENEWED_US_MAX: u64 = 3 * 3_600_000_000;
/// The time for the last acknowledgements of a consumer that has left.
const DISCONNECT_LEASE_MS: u64 = 1000;
/// Clients reopen a broken telemetry stream after one second.
const REOPEN_MS: u64 = 3000;
/// Further clients on the connection are rejected.
const MEMBERS_MAX: usize = 4096;
const MEMBER_BYTES: usize = 2048;
/// One lease or lite topic, with its share of a tree node.
const ENTRY_BYTES: usize = 128;

#[derive(Default)]
pub struct Members {
    pub by_id: BTreeMap<Arc<str>, Member>,
    /// The next time for [`maintenance`]. May be too early, never too late.
    pub maintenance_us: Option<u64>,
    pub refused: Option<RefusedStart>,
    /// The library of the client whose settings came last.
    pub software: String,
}

/// The last client whose first settings the broker has refused.
pub struct RefusedStart {
    pub client_id: Arc<str>,
    pub cause: Status,
    pub until_us: u64,
}

pub struct Member {
    pub ctx: Arc<Ctx>,
    pub stream: Option<CallId>,
    /// The client as its settings describe the client, and the size of that description.
    pub registration: Option<(Client, usize)>,
    /// The subscribed lite topics. `None` for any other kind of client.
    pub lite: Option<BTreeSet<Arc<str>>>,
    /// Waking this number ends the client's waiting polls.
    pub watch: u64,
    pub leases: Leases,
    /// The time of the client's first call on this connection, in milliseconds since 1970.
    pub since_ms: u64,
    expires_us: u64,
    renewal_us: u64,
    charge: Charge,
}

pub type Leases = BTreeMap<Receipt, Lease>;

pub struct Lease {
    pub group: Arc<str>,
    pub shard: ShardId,
    pub since_us: u64,
}

impl Members {
    /// Finds a client of the caller's own user.
    pub fn own(&mut self, broker: &Broker, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id).filter(|member| is_same_user(&member.ctx, &broker.ctx))
    }

    /// Finds or adds a client, and notes that the client is alive.
    pub fn enter(&mut self, broker: &Broker, id: &Arc<str>) -> Result<&mut Member, Status> {
        let now = broker.now();
        if !self.by_id.contains_key(id) {
            Code::TooManyRequests.unless(self.by_id.len() < MEMBERS_MAX, "the connection has too many clients")?;
            self.by_id.insert(id.clone(), Member::new(broker)?);
        }
        let expires_us = now.mono_us_after_ms(broker.settings.declared.idle_ms_max);
        self.plan(expires_us.min(now.mono_us_after_ms(RENEWAL_INTERVAL_MS)));
        let member = self.own(broker, id).ok_or_else(Error::denied)?;
        member.expires_us = expires_us;
        Ok(member)
    }

    /// Lets the client expire soon, unless the client has opened a newer stream.
    pub fn end_stream(&mut self, now: Now, id: &str, stream: CallId) {
        if let Some(member) = self.by_id.get_mut(id).filter(|member| member.stream == Some(stream)) {
            let expires_us = now.mono_us_after_ms(REOPEN_MS);
            (member.stream, member.expires_us) = (None, expires_us);
            self.plan(expires_us);
        }
    }

    /// Removes a client from its groups, ends its polls and gives its messages back.
    pub fn dismiss(&mut self, broker: &Broker, id: &str) {
        let Some(member) = self.by_id.remove(id) else { return };
        broker.wake(member.watch);
        give_back(broker, &member.ctx, &member.leases);
        // If this request fails, the coordinator expires the silent client.
        drop(broker.acting_as(member.ctx).leave(id, Selection::All));
    }

    /// The commands that give back the messages of all clients.
    pub fn disconnect_commands(&self) -> Vec<Submission> {
        self.by_id.values().flat_map(|member| handover_state(&member.ctx, &member.leases)).collect()
    }

    fn plan(&mut self, due_us: u64) {
        self.maintenance_us = Some(self.maintenance_us.map_or(due_us, |planned_us| planned_us.min(due_us)));
    }
}

impl Member {
    fn new(broker: &Broker) -> Result<Member, Status> {
        Ok(Member {
            ctx: broker.ctx.clone(),
            stream: None,
            registration: None,
            lite: None,
            watch: OWN_WATCH_MIN + broker.unique_number(),
            leases: Leases::new(),
            since_ms: broker.now().wall_ms,
            expires_us: 0,
            renewal_us: broker.now().mono_us_after_ms(RENEWAL_INTERVAL_MS),
            charge: broker.memory.try_charge(MEMBER_BYTES)?,
        })
    }

    /// Charges the client's present state, and room for `entry_count` more leases or lite topics.
    pub fn reserve(&mut self, entry_count: usize) -> Result<(), Status> {
        let entry_count = entry_count + self.leases.len() + self.lite.as_ref().map_or(0, BTreeSet::len);
        let described_bytes = self.registration.as_ref().map_or(0, |(_, bytes)| *bytes);
        Ok(self.charge.try_resize(MEMBER_BYTES + described_bytes + entry_count * ENTRY_BYTES)?)
    }
}

/// Dismisses the silent clients, and renews the leases of the other clients.
pub async fn maintenance(broker: Broker, members: Shared<Members>) {
    let now = broker.now();
    let mut asks = Vec::new();
    {
        let members = &mut *members.lock();
        let silent = members.by_id.iter().filter(|(_, member)| member.expires_us <= now.mono_us);
        silent.map(|(id, _)| id.clone()).collect::<Vec<_>>().iter().for_each(|id| members.dismiss(&broker, id));
        for (id, member) in members.by_id.iter_mut().filter(|(_, member)| member.renewal_us <= now.mono_us) {
            member.renewal_us = now.mono_us_after_ms(RENEWAL_INTERVAL_MS);
            member.leases.retain(|_, lease| now.mono_us < lease.since_us + RENEWED_US_MAX);
            // Unchecked: the member got these leases with its own rights, and a renewal shows no message.
            let system = broker.acting_as(member.ctx.clone()).as_system();
            for (shard, resolve) in extensions(&member.leases, RENEWED_LEASE_MS) {
                asks.push((
                    id.clone(),
                    resolve.receipts().copied().collect::<Vec<_>>(),
                    system.ask(shard, Command::Resolve(resolve)),
                ));
            }
        }
        members.maintenance_us = members.by_id.values().map(|member| member.expires_us.min(member.renewal_us)).min();
    }
    for (id, receipts, asked) in asks {
        // The next round repeats a failed renewal.
        let Reply::Resolved(Ok(results)) = asked.await else { continue };
        let mut members = members.lock();
        let Some(member) = members.by_id.get_mut(&id) else { continue };
        for (receipt, result) in receipts.iter().zip(results) {
            if let Err(ReceiptError::Stale | ReceiptError::Settled) = result {
                member.leases.remove(receipt);
            }
        }
    }
}

/// Shortens the leases of a consumer that has left.
pub fn give_back(broker: &Broker, ctx: &Ctx, leases: &Leases) {
    handover_state(ctx, leases).for_each(|one| broker.acting_as(one.ctx).tell(one.shard, one.command));
}

fn handover_state(ctx: &Ctx, leases: &Leases) -> impl Iterator<Item = Submission> + use<> {
    // Unchecked: a consumer that has lost its rights must still return its leases.
    let ctx = Arc::new(ctx.as_system());
    extensions(leases, DISCONNECT_LEASE_MS).into_iter().map(move |(shard, resolve)| Submission {
        shard,
        ctx: ctx.clone(),
        request_id: RequestId(0),
        command: Command::Resolve(resolve),
    })
}

/// One command for each partition, so that a deleted topic fails no other renewal.
fn extensions(leases: &Leases, lease_ms: u64) -> Vec<(ShardId, Box<Resolve>)> {
    let leases: Vec<_> = leases.iter().collect();
    let runs = leases.chunk_by(|left, right| left.0.partition == right.0.partition && left.1.group == right.1.group);
    let extend = |run: &[(&Receipt, &Lease)]| {
        let first = run[0].1;
        let receipts = run.iter().map(|(receipt, _)| **receipt).collect();
        (first.shard, Box::new(Resolve::each(first.group.clone(), receipts, Resolution::Extend { lease_ms })))
    };
    runs.flat_map(|run| run.chunks(ITEMS_MAX)).map(extend).collect()
}

fn is_same_user(left: &Ctx, right: &Ctx) -> bool {
    let is_same = match (&left.principal, &right.principal) {
        (Principal::User(left), Principal::User(right)) => left.name == right.name,
        (left, right) => left == right,
    };
    is_same && left.namespace == right.namespace
}
