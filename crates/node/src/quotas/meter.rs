// SPDX-License-Identifier: Apache-2.0
//! Charges one connection's work to its quotas and to its user's fair share, and says how long the connection waits.
//!
//! The meter sees kernel commands and replies, so a head needs no code for quotas. Two brakes exist:
//! - A debt of outgoing bytes defers reads and delivery credit. Heartbeats, publishes and acknowledgements go on.
//! - Every other debt pauses the connection's input.
//!
//! Must not know: any protocol, or the transport that obeys the brakes.
//! Invariant: a connection without quotas allocates nothing here, and only its publishes touch shared state.

use super::Usage;
use super::accounts::Account;
use super::fairness::Publisher;
use contract::{Limits, Submission};
use kernel::auth::quotas::{Client, Measure};
use kernel::auth::{Access, Principal};
use kernel::queue::Credit;
use kernel::{Command, Ctx, Reply};
use model::{NamespaceId, Ticket};
use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A paused connection cannot notice that its client has left, so one pause lasts at most this long. The debt stays.
const PAUSE_US_MAX: u64 = 60_000_000;
/// A waiting connection looks for changed quotas at this interval.
const RECHECK_US: u64 = 1_000_000;
/// One percent of a thread's second.
const PERCENT_US: f64 = 10_000.0;
/// No quota names a longer client id.
const CLIENT_ID_CHARS_MAX: usize = 256;

/// The client has as many connections as its quota allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyConnections;

#[derive(Default)]
pub struct Meter {
    /// The user and namespace of the latest request. `None` before the login.
    identity: Option<(Arc<str>, NamespaceId)>,
    /// The tables and the hash of the client id that selected `limited`.
    selected_by: Option<(Arc<Access>, u64)>,
    has_connected: bool,
    limited: Option<Box<Limited>>,
    publisher: Publisher,
    /// Monotonic time at which the input resumes.
    input_at_us: u64,
}

/// The state of a connection that has or had quotas.
#[derive(Default)]
struct Limited {
    accounts: Vec<Arc<Account>>,
    channel_count: u64,
    /// Commands that wait until `output_at_us`. The session's bounds on reads and on credit also bound this queue.
    deferred: VecDeque<Submission>,
    output_at_us: u64,
}

impl Meter {
    /// Notes for whom the connection works. Returns true if the caller must [`Meter::select`] the quotas again.
    pub fn identify(&mut self, ctx: &Ctx) -> bool {
        let Principal::User(user) = &ctx.principal else { return false };
        if self.identity.as_ref().is_some_and(|(name, namespace)| *name == user.name && *namespace == ctx.namespace) {
            return false;
        }
        self.identity = Some((user.name.clone(), ctx.namespace));
        (self.selected_by, self.publisher) = (None, Publisher::default());
        true
    }

    /// Looks up the connection's quotas if the tables or the client's names have changed.
    ///
    /// # Errors
    /// A new connection exceeds a quota. Lowering a quota closes no connection.
    pub fn select(
        &mut self,
        now_us: u64,
        usage: &Usage,
        access: &Arc<Access>,
        (client_id, address): (&str, IpAddr),
    ) -> Result<(), TooManyConnections> {
        let Some((user, namespace)) = &self.identity else { return Ok(()) };
        let is_new = !std::mem::replace(&mut self.has_connected, true);
        if access.quotas.is_empty() && self.limited.is_none() {
            return Ok(());
        }
        let id_hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(client_id);
        if self.selected_by.as_ref().is_some_and(|(seen, hash)| Arc::ptr_eq(seen, access) && *hash == id_hash) {
            return Ok(());
        }
        self.selected_by = Some((access.clone(), id_hash));
        let client_id: String = client_id.chars().take(CLIENT_ID_CHARS_MAX).collect();
        let namespace = access.namespace_name(*namespace).map_or("", |name| name);
        let allowances = access.quotas.allowances(&Client { user, client_id: &client_id, namespace, address });
        self.adopt(allowances.into_iter().map(|allowance| usage.accounts.open(now_us, allowance)).collect());
        if is_new {
            self.charge_input(now_us, Measure::Connects, 1.0);
            if self
                .accounts(Measure::Connections)
                .any(|account| account.open_count.load(Relaxed) > account.amount as u64)
            {
                return Err(TooManyConnections);
            }
        }
        Ok(())
    }

    /// True if the connection has or had quotas.
    pub fn is_limited(&self) -> bool {
        self.limited.is_some()
    }

    /// The quotas that the session must enforce itself.
    pub fn limits(&self) -> Option<Limits> {
        let own_count = self.limited.as_ref()?.channel_count;
        let room = |account: &Account| account.amount + own_count as f64 - account.open_count.load(Relaxed) as f64;
        Some(Limits {
            answer_bytes_max: self.accounts(Measure::BytesOut).map(|account| account.amount as u32).min(),
            channels_max: self.accounts(Measure::Channels).map(|account| room(account) as u32).min(),
        })
    }

    /// Charges a command. Returns `None` if the command must wait for [`Meter::poll_deferred`].
    pub fn admit(&mut self, now_us: u64, usage: &Usage, submission: Submission) -> Option<Submission> {
        if let Some(bytes) = published_bytes(&submission.command) {
            if let Some((user, _)) = &self.identity {
                let paid_at_us = self.publisher.publish(now_us, &usage.fairness, user, submission.ticket, bytes);
                self.pause_input(now_us, paid_at_us);
            }
            self.charge_input(now_us, Measure::BytesIn, bytes as f64);
            return Some(submission);
        }
        let Some(limited) = &mut self.limited else { return Some(submission) };
        let paid_at_us = limited.of(Measure::BytesOut).map(|account| account.rate.paid_at_us()).max().unwrap_or(0);
        let fetches = submission.command.fetch_bytes_max().is_some();
        match &submission.command {
            command if (fetches || matches!(command, Command::Credit(Credit::Room { .. }))) && paid_at_us > now_us => {
                if limited.deferred.is_empty() {
                    limited.output_at_us = paid_at_us;
                }
                limited.deferred.push_back(submission);
                return None;
            }
            // A lease for a client that has given up would hide records, count a delivery and add to the debt.
            Command::CancelPoll { poll } => limited.disarm(*poll),
            // These commands must keep their place among the client's other commands, so the next request waits.
            Command::Take { .. } | Command::Consume(_) | Command::Find(_) => self.pause_input(now_us, paid_at_us),
            command => self.charge_input(now_us, Measure::Declarations, declared_count(command).into()),
        }
        Some(submission)
    }

    /// The next deferred command whose wait is over.
    pub fn poll_deferred(&mut self, now_us: u64) -> Option<Submission> {
        self.limited.as_mut().filter(|limited| limited.output_at_us <= now_us)?.deferred.pop_front()
    }

    pub fn note_reply(&mut self, now_us: u64, ticket: Ticket, reply: &Reply) {
        match reply {
            Reply::Read(Ok(read)) => self.note_records(now_us, read.bytes),
            Reply::Taken(Ok(Some(taken))) => self.note_records(now_us, taken.delivery.record.len()),
            Reply::Acquired(Ok(got)) => self.note_records(now_us, got.records.iter().map(|one| one.record.len()).sum()),
            Reply::Found(Ok(got)) => self.note_records(now_us, got.records.iter().map(|one| one.record.len()).sum()),
            _ => self.publisher.note_reply(now_us, ticket),
        }
    }

    /// Charges records that are on their way to the client.
    pub fn note_records(&mut self, now_us: u64, bytes: usize) {
        if let Some(limited) = &mut self.limited {
            limited.output_at_us = limited.output_at_us.max(limited.charge(now_us, Measure::BytesOut, bytes as f64));
        }
    }

    /// Charges one step of the connection, which ends now.
    pub fn note_step(&mut self, now_us: u64, busy_us: u64, request_count: u32, channel_count: u64) {
        self.charge_input(now_us, Measure::Requests, request_count.into());
        self.charge_input(now_us, Measure::BusyPercent, busy_us as f64 / PERCENT_US);
        if let Some(limited) = self.limited.as_mut().filter(|limited| limited.channel_count != channel_count) {
            let before = std::mem::replace(&mut limited.channel_count, channel_count);
            limited.count(Measure::Channels, channel_count.wrapping_sub(before));
        }
    }

    pub fn is_paused(&self, now_us: u64) -> bool {
        now_us < self.input_at_us
    }

    /// The end of the longer wait, for input or for records. The time may lie in the past.
    pub fn throttled_until_us(&self) -> u64 {
        self.input_at_us.max(self.limited.as_ref().map_or(0, |limited| limited.output_at_us))
    }

    /// The time at which a waiting connection must run again.
    pub fn resume_us(&self, now_us: u64) -> Option<u64> {
        let input_us = self.is_paused(now_us).then_some(self.input_at_us);
        let deferring = self.limited.as_ref().filter(|limited| !limited.deferred.is_empty());
        let at_us = input_us.into_iter().chain(deferring.map(|limited| limited.output_at_us)).min()?;
        Some(at_us.min(now_us + RECHECK_US))
    }

    /// Switches to other accounts. Waits end, because the quota that caused them may be gone.
    fn adopt(&mut self, accounts: Vec<Arc<Account>>) {
        let before = self.limited.iter().flat_map(|limited| &limited.accounts);
        if before.map(Arc::as_ptr).eq(accounts.iter().map(Arc::as_ptr)) {
            return;
        }
        let limited = self.limited.get_or_insert_default();
        limited.leave();
        limited.accounts = accounts;
        limited.count(Measure::Connections, 1);
        limited.count(Measure::Channels, limited.channel_count);
        (self.input_at_us, limited.output_at_us) = (0, 0);
    }

    fn accounts(&self, measure: Measure) -> impl Iterator<Item = &Account> {
        self.limited.iter().flat_map(move |limited| limited.of(measure))
    }

    fn charge_input(&mut self, now_us: u64, measure: Measure, units: f64) {
        if let Some(limited) = &self.limited {
            self.pause_input(now_us, limited.charge(now_us, measure, units));
        }
    }

    fn pause_input(&mut self, now_us: u64, until_us: u64) {
        if until_us > now_us {
            self.input_at_us = self.input_at_us.max(until_us.min(now_us + PAUSE_US_MAX));
        }
    }
}

impl Limited {
    /// Turns a deferred poll into a probe, which answers at once and leases nothing.
    fn disarm(&mut self, poll: u64) {
        for submission in &mut self.deferred {
            if let Command::Acquire(acquire) = &mut submission.command
                && acquire.poll == poll
            {
                (acquire.records_max, acquire.wait_ms) = (0, 0);
            }
        }
    }

    fn of(&self, measure: Measure) -> impl Iterator<Item = &Account> {
        self.accounts.iter().map(|account| &**account).filter(move |account| account.measure == measure)
    }

    /// Returns the end of the longest debt, or 0. A connection that uses none of a measure ignores that measure's debt.
    fn charge(&self, now_us: u64, measure: Measure, units: f64) -> u64 {
        let charged = self.of(measure).filter(|_| units > 0.0).map(|account| account.charge(now_us, units));
        charged.max().filter(|paid_at_us| *paid_at_us > now_us).unwrap_or(0)
    }

    /// Adds a wrapping difference to the open connections or channels.
    fn count(&self, measure: Measure, difference: u64) {
        for account in self.of(measure) {
            account.open_count.fetch_add(difference, Relaxed);
        }
    }

    fn leave(&self) {
        self.count(Measure::Connections, 1u64.wrapping_neg());
        self.count(Measure::Channels, self.channel_count.wrapping_neg());
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        self.leave();
    }
}

fn published_bytes(command: &Command) -> Option<usize> {
    match command {
        Command::PublishIf { publish, .. } => Some(publish.batch.bytes().len()),
        command => kernel::backpressure::batch_bytes(command),
    }
}

/// The number of objects that a command asks for.
fn declared_count(command: &Command) -> u32 {
    match command {
        Command::DeclareTopic(declare) if !declare.validate_only => declare.partition_count,
        Command::AlterTopic(alter) if !alter.validate_only => {
            alter.partition_count.saturating_sub(alter.seen_partition_count)
        }
        Command::DeclareQueue(declare) => declare.settings.is_some().into(),
        Command::DeclareRoutedTopic(declare) => (declare.settings.is_some() && !declare.is_given).into(),
        Command::Bind(_) => 1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::quotas::{Amount, Party, Subject};
    use kernel::queue_ledger::ConsumerId;
    use model::{HolderId, ShardId};

    const SECOND_US: u64 = 1_000_000;
    const APP: (&str, IpAddr) = ("app", IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    fn quota(measure: Measure, amount: f64) -> Arc<Access> {
        let mut access = Access::default();
        access.quotas.set(Subject::named(Party::ClientId, APP.0), measure, Some(Amount::of(amount)));
        Arc::new(access)
    }

    fn connect(usage: &Usage, access: &Arc<Access>) -> Result<Meter, TooManyConnections> {
        let mut meter = Meter { identity: Some(("ann".into(), NamespaceId::DEFAULT)), ..Meter::default() };
        meter.select(0, usage, access, APP).map(|()| meter)
    }

    #[test]
    fn a_debt_survives_a_reconnect_and_ends_with_its_quota() {
        for access in [quota(Measure::Requests, 5.0), quota(Measure::BusyPercent, 1.0), quota(Measure::Connects, 0.5)] {
            let usage = Usage::default();
            for debt_s in [1, 3, 5] {
                let mut meter = connect(&usage, &access).unwrap();
                meter.note_step(0, 20_000, 10, 0);
                assert!(meter.is_paused(debt_s * SECOND_US - 1) && !meter.is_paused(debt_s * SECOND_US));
                meter.select(0, &usage, &Arc::default(), APP).unwrap();
                assert_eq!(meter.resume_us(0), None);
            }
        }
    }

    #[test]
    fn a_deferred_poll_that_is_cancelled_leases_nothing() {
        let usage = Usage::default();
        let mut meter = connect(&usage, &quota(Measure::BytesOut, 1000.0)).unwrap();
        meter.note_records(0, 4000);
        let acquire = Command::Acquire(Box::new(kernel::lease::Acquire::plain("group".into(), Vec::new(), 1000)));
        for command in [acquire, Command::CancelPoll { poll: 0 }] {
            let ctx = Arc::new(contract::login::nobody(HolderId(1)));
            meter.admit(0, &usage, Submission { shard: ShardId::META, ctx, ticket: Ticket(1), command });
        }
        assert_eq!(meter.poll_deferred(3 * SECOND_US).unwrap().command.fetch_bytes_max(), None);
    }

    #[test]
    fn a_debt_of_outgoing_bytes_defers_credit_and_leaves_the_input_open() {
        let (usage, access) = (Usage::default(), quota(Measure::BytesOut, 1000.0));
        connect(&usage, &access).unwrap().note_records(0, 4000);
        let mut meter = connect(&usage, &access).unwrap();
        let ctx = Arc::new(Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, holder: HolderId(1) });
        let command = Command::Credit(Credit::Room { consumer: ConsumerId(1), bytes: 1 });
        assert!(meter.admit(0, &usage, Submission { shard: ShardId::META, ctx, ticket: Ticket(1), command }).is_none());
        assert_eq!((meter.is_paused(0), meter.resume_us(0)), (false, Some(RECHECK_US)));
        assert!(meter.poll_deferred(3 * SECOND_US - 1).is_none() && meter.poll_deferred(3 * SECOND_US).is_some());
    }

    #[test]
    fn a_closed_connection_frees_its_place_and_its_channels() {
        let (usage, access) = (Usage::default(), quota(Measure::Connections, 1.0));
        let first = connect(&usage, &access).unwrap();
        assert!(connect(&usage, &access).is_err());
        drop(first);
        assert!(connect(&usage, &access).is_ok());

        let access = quota(Measure::Channels, 5.0);
        let [mut first, second] = [(); 2].map(|()| connect(&usage, &access).unwrap());
        first.note_step(0, 0, 0, 3);
        assert_eq!([&first, &second].map(|meter| meter.limits().unwrap().channels_max), [Some(5), Some(2)]);
        drop(first);
        assert_eq!(second.limits().unwrap().channels_max, Some(5));
    }
}
