// SPDX-License-Identifier: Apache-2.0
//! Charges one connection's work to its quotas and to its user's fair share, and says how long the connection waits.
//!
//! The meter sees kernel commands and replies, so a head needs no code for quotas. Three brakes exist:
//! - A debt of outgoing bytes defers reads and delivery credit. Heartbeats, publishes and acknowledgements go on.
//! - Every other debt pauses the input of the connection that adds to the debt.
//! - A connection that has not sat out such a pause holds its commands until the earlier debt is paid. The commands are
//!   charged on arrival, so new connections line up behind each other and gain nothing.
//!
//! Must not know: any protocol, or the transport that obeys the brakes.
//! Invariant: a connection without quotas allocates nothing here, and only its publishes touch shared state.

use super::Usage;
use super::accounts::QuotaAccount;
use super::cost::{self, Cost};
use super::fairness::Publisher;
use contract::{Limits, Submission};
use kernel::auth::quotas::{Client, Measure};
use kernel::auth::{Access, Principal};
use kernel::{Command, Ctx, Reply};
use model::{NamespaceId, RequestId};
use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::ops::Range;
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
    /// The same time without the debts of published bytes.
    other_at_us: u64,
    held: Option<Box<Held>>,
    /// The rate behind the latest wait. `None` stands for fairness.
    cause: Option<Measure>,
}

/// Commands that wait in order for a debt. The input pauses meanwhile, which bounds this queue.
#[derive(Default)]
struct Held {
    commands: VecDeque<Submission>,
    bytes: usize,
    until_us: u64,
}

/// The state of a connection that has or had quotas.
#[derive(Default)]
struct Limited {
    accounts: Vec<Arc<QuotaAccount>>,
    channel_count: u64,
    /// Commands that wait until `output_at_us`. The session's bounds on reads and on credit also bound this queue.
    deferred: VecDeque<Submission>,
    output_at_us: u64,
    /// For each rate, the time until which a pause stands in for the wait before the connection's next command.
    turn_until_us: [u64; Measure::Connections as usize],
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
        let has_same_names = self.selected_by.replace((access.clone(), id_hash)).is_some_and(|(_, old)| old == id_hash);
        let client_id: String = client_id.chars().take(CLIENT_ID_CHARS_MAX).collect();
        let namespace = access.namespace_name(*namespace).map_or("", |name| name);
        let allowances = access.quotas.allowances(&Client { user, client_id: &client_id, namespace, address });
        let output_at_us = self.limited.as_ref().map_or(0, |limited| limited.output_at_us);
        if self.adopt(allowances.into_iter().map(|allowance| usage.accounts.open(now_us, allowance)).collect())
            && let Some(held) = &mut self.held
        {
            // Only an operator's change frees held commands. A client must not free them by taking another name.
            held.until_us = if has_same_names { 0 } else { held.until_us };
            self.input_at_us = held.until_us;
        }
        if !has_same_names && let Some(limited) = &mut self.limited {
            limited.output_at_us = limited.output_at_us.max(output_at_us);
        }
        if is_new {
            self.take_turn(now_us, Measure::Connects, 1.0);
            if self.accounts(Measure::Connections).any(|account| account.open_everywhere() > account.amount as u64) {
                return Err(TooManyConnections);
            }
        }
        Ok(())
    }

    /// True if the connection has or had quotas.
    pub fn is_limited(&self) -> bool {
        self.limited.is_some()
    }

    /// True if the connection has or had quotas, or has been paused.
    #[inline]
    pub fn has_brakes(&self) -> bool {
        self.limited.is_some() || self.input_at_us > 0
    }

    /// The time until which a publish would be held, and whether earlier commands are held.
    ///
    /// `has_read_on` says that no pause has stood in for that wait: see [`Meter::read_on`].
    pub fn publish_delay(&self, now_us: u64, has_read_on: bool) -> (u64, bool) {
        let held = self.held.as_ref().filter(|held| !held.commands.is_empty());
        let has_turn = self.limited.as_ref().is_some_and(|it| now_us < it.turn_until_us[Measure::BytesIn as usize]);
        let quota_us = if has_turn && !has_read_on { 0 } else { self.bytes_paid_at_us() };
        let share_us = if has_read_on { self.publisher.paid_at_us(now_us) } else { 0 };
        (quota_us.max(share_us).max(held.map_or(0, |held| held.until_us)), held.is_some())
    }

    /// Ends the pause for published bytes. The caller must call [`Meter::wait_for_debt`] before each further publish.
    pub fn read_on(&mut self) {
        self.input_at_us = self.input_at_us.min(self.other_at_us);
        if let Some(limited) = &mut self.limited {
            limited.turn_until_us[Measure::BytesIn as usize] = 0;
        }
    }

    /// Holds the next commands until the earlier bytes are paid.
    pub fn wait_for_debt(&mut self, now_us: u64) {
        self.hold(now_us, self.publisher.paid_at_us(now_us), None);
        self.hold(now_us, self.bytes_paid_at_us(), Some(Measure::BytesIn));
    }

    fn bytes_paid_at_us(&self) -> u64 {
        self.accounts(Measure::BytesIn).map(|account| account.rate.paid_at_us()).max().unwrap_or(0)
    }

    /// The quotas that the session must enforce itself.
    pub fn limits(&self) -> Option<Limits> {
        let own_count = self.limited.as_ref()?.channel_count;
        let capacity = |account: &QuotaAccount| account.amount + own_count as f64 - account.open_everywhere() as f64;
        Some(Limits {
            answer_bytes_max: self.accounts(Measure::BytesOut).map(|account| account.amount as u32).min(),
            channels_max: self.accounts(Measure::Channels).map(|account| capacity(account) as u32).min(),
        })
    }

    /// Charges a command. Returns `None` if the command must wait for [`Meter::poll_deferred`].
    ///
    /// `message_bytes` is [`contract::Session::message_bytes`].
    pub fn admit(
        &mut self,
        now_us: u64,
        usage: &Usage,
        submission: Submission,
        message_bytes: impl FnOnce(&[u8]) -> usize,
    ) -> Option<Submission> {
        match self.track_command(now_us, usage, &submission, message_bytes) {
            None => Some(submission),
            Some(cost) => self.admit_limited(now_us, cost, submission),
        }
    }

    /// The first half of [`Meter::admit`]: counts a publish towards the user's fair share.
    ///
    /// Returns `None` if the command may go at once, and otherwise the cost for [`Meter::admit_limited`].
    pub fn track_command(
        &mut self,
        now_us: u64,
        usage: &Usage,
        submission: &Submission,
        message_bytes: impl FnOnce(&[u8]) -> usize,
    ) -> Option<Cost> {
        let cost = Cost::of(&submission.ctx, &submission.command, message_bytes);
        if let (Cost::Bytes(bytes), Some((user, _))) = (cost, &self.identity) {
            let is_new = self.publisher.is_new();
            let paid_at_us = self.publisher.publish(now_us, &usage.fairness, user, submission.request_id, bytes);
            if is_new {
                self.hold(now_us, paid_at_us, None);
            }
            self.pause_input(now_us, paid_at_us, None);
        }
        (self.limited.is_some() || self.held.is_some()).then_some(cost)
    }

    /// The second half of [`Meter::admit`]: charges the quotas, and keeps a command that must wait.
    pub fn admit_limited(&mut self, now_us: u64, cost: Cost, submission: Submission) -> Option<Submission> {
        // The end of the step charges these two rates.
        self.take_turn(now_us, Measure::Requests, 0.0);
        self.take_turn(now_us, Measure::BusyPercent, 0.0);
        let paid_at_us = self.accounts(Measure::BytesOut).map(|account| account.rate.paid_at_us()).max().unwrap_or(0);
        match (cost, &mut self.limited) {
            (Cost::Fetch, Some(limited)) if paid_at_us > now_us => {
                if limited.deferred.is_empty() {
                    limited.output_at_us = paid_at_us;
                }
                limited.deferred.push_back(submission);
                self.cause = Some(Measure::BytesOut);
                return None;
            }
            (Cost::Fetch, _) => {}
            (Cost::OrderedFetch, _) => self.hold(now_us, paid_at_us, Some(Measure::BytesOut)),
            (Cost::Bytes(_) | Cost::Objects(_) | Cost::Free, _) => {
                if let Some((measure, units)) = cost.units() {
                    self.take_turn(now_us, measure, units);
                }
            }
        }
        // A lease for a client that has given up would hide records, count a delivery and add to the debt.
        if let (Command::CancelPoll { poll }, Some(limited)) = (&submission.command, &mut self.limited) {
            limited.disarm(*poll);
        }
        let Some(held) = &mut self.held else { return Some(submission) };
        if let Cost::Bytes(bytes) = cost {
            held.bytes += bytes;
        }
        held.commands.push_back(submission);
        None
    }

    /// The next held or deferred command whose wait is over.
    pub fn poll_deferred(&mut self, now_us: u64) -> Option<Submission> {
        if let Some(held) = self.held.as_mut().filter(|held| held.until_us <= now_us) {
            match held.commands.pop_front() {
                Some(submission) => return Some(submission),
                None => self.held = None,
            }
        }
        self.limited.as_mut().filter(|limited| limited.output_at_us <= now_us)?.deferred.pop_front()
    }

    /// Lets the held commands go, which are charged already. The input stays paused.
    pub fn release_held(&mut self) {
        if let Some(held) = &mut self.held {
            held.until_us = 0;
        }
    }

    /// The bytes of messages in the held commands. `None` if no command is held.
    pub fn held_bytes(&self) -> Option<usize> {
        self.held.as_ref().filter(|held| !held.commands.is_empty()).map(|held| held.bytes)
    }

    /// The user of the latest request.
    pub fn user(&self) -> Option<&str> {
        self.identity.as_ref().map(|(user, _)| &**user)
    }

    /// The quota or setting behind the latest wait.
    pub fn cause(&self) -> &'static str {
        self.cause.map_or("fairness", Measure::name)
    }

    pub fn track_reply(&mut self, now_us: u64, request_id: RequestId, reply: &Reply) {
        match cost::fetched_bytes(reply) {
            Some(bytes) => self.track_records(now_us, bytes),
            None => {
                let is_pressing = || self.limited.iter().flat_map(|it| &it.accounts).any(|it| it.is_pressing());
                self.publisher.track_reply(now_us, request_id, is_pressing);
            }
        }
    }

    /// Charges records that are on their way to the client.
    pub fn track_records(&mut self, now_us: u64, bytes: usize) {
        let Some(limited) = self.limited.as_mut().filter(|_| bytes > 0) else { return };
        let paid_at_us = limited.charge(now_us, Measure::BytesOut, bytes as f64).end;
        if paid_at_us > now_us {
            limited.output_at_us = limited.output_at_us.max(paid_at_us);
            self.cause = Some(Measure::BytesOut);
        }
    }

    /// Charges one step of the connection, which ends now.
    pub fn track_step(&mut self, now_us: u64, busy_us: u64, request_count: u32, channel_count: u64) {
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
        let held_us = self.held.as_ref().filter(|held| !held.commands.is_empty()).map(|held| held.until_us);
        let at_us = input_us.into_iter().chain(held_us).chain(deferring.map(|limited| limited.output_at_us)).min()?;
        Some(at_us.min(now_us + RECHECK_US))
    }

    /// Switches to other accounts, if they differ. Pauses then end, because the quota that caused them may be gone.
    fn adopt(&mut self, accounts: Vec<Arc<QuotaAccount>>) -> bool {
        let before = self.limited.iter().flat_map(|limited| &limited.accounts);
        if before.map(Arc::as_ptr).eq(accounts.iter().map(Arc::as_ptr)) {
            return false;
        }
        let limited = self.limited.get_or_insert_default();
        limited.leave();
        limited.accounts = accounts;
        limited.count(Measure::Connections, 1);
        limited.count(Measure::Channels, limited.channel_count);
        (self.input_at_us, limited.output_at_us, limited.turn_until_us) = Default::default();
        true
    }

    fn accounts(&self, measure: Measure) -> impl Iterator<Item = &QuotaAccount> {
        self.limited.iter().flat_map(move |limited| limited.of(measure))
    }

    /// Charges work that is about to begin, and holds that work until the earlier debt is paid.
    fn take_turn(&mut self, now_us: u64, measure: Measure, units: f64) {
        let Some(limited) = &self.limited else { return };
        let has_turn = now_us < limited.turn_until_us[measure as usize];
        let paid_at_us = limited.of(measure).map(|account| account.rate.paid_at_us()).max().unwrap_or(0);
        let start_us = self.charge_input(now_us, measure, units).unwrap_or(paid_at_us);
        if !has_turn {
            self.hold(now_us, start_us, Some(measure));
        }
    }

    /// Charges work and pauses the input. Returns the end of the earlier debt, or `None` if nothing was charged.
    fn charge_input(&mut self, now_us: u64, measure: Measure, units: f64) -> Option<u64> {
        let limited = self.limited.as_mut().filter(|_| units > 0.0)?;
        let turn = limited.charge(now_us, measure, units);
        limited.turn_until_us[measure as usize] = match turn.end.saturating_sub(now_us) {
            0 => 0,
            1..=PAUSE_US_MAX => u64::MAX,
            // The pause ends before the debt, so only the input that has already arrived shares this turn.
            _ => now_us + PAUSE_US_MAX,
        };
        self.pause_input(now_us, turn.end, Some(measure));
        Some(turn.start)
    }

    fn pause_input(&mut self, now_us: u64, until_us: u64, cause: Option<Measure>) {
        if until_us > now_us {
            self.input_at_us = self.input_at_us.max(until_us.min(now_us + PAUSE_US_MAX));
            self.track_cause(until_us.min(now_us + PAUSE_US_MAX), cause);
        }
    }

    /// Holds all further commands, and the input, until this time.
    fn hold(&mut self, now_us: u64, until_us: u64, cause: Option<Measure>) {
        if until_us > now_us {
            let held = self.held.get_or_insert_default();
            held.until_us = held.until_us.max(until_us);
            self.input_at_us = self.input_at_us.max(until_us);
            self.track_cause(until_us, cause);
        }
    }

    fn track_cause(&mut self, until_us: u64, cause: Option<Measure>) {
        self.cause = cause;
        if cause.is_some_and(|measure| measure != Measure::BytesIn) {
            self.other_at_us = self.other_at_us.max(until_us);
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

    fn of(&self, measure: Measure) -> impl Iterator<Item = &QuotaAccount> {
        self.accounts.iter().map(|account| &**account).filter(move |account| account.measure == measure)
    }

    /// Returns the latest start and the latest end of the turns in all accounts of a rate.
    fn charge(&self, now_us: u64, measure: Measure, units: f64) -> Range<u64> {
        let turns = self.of(measure).map(|account| account.charge(now_us, units));
        turns.fold(0..0, |latest, turn| latest.start.max(turn.start)..latest.end.max(turn.end))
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

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::api::queue::{Credit, DeclareQueue};
    use kernel::auth::quotas::{Amount, Party, Subject};
    use kernel::ledger::queue::ConsumerId;
    use model::{ConnectionId, ShardId};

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

    /// Returns true if the command passes at once.
    fn admit(meter: &mut Meter, now_us: u64, usage: &Usage, command: Command) -> bool {
        let ctx = Arc::new(contract::login::nobody(ConnectionId(1)));
        let submission = Submission { shard: ShardId::META, ctx, request_id: RequestId(1), command };
        meter.admit(now_us, usage, submission, <[u8]>::len).is_some()
    }

    fn message(bytes: usize) -> Command {
        Command::Coordinator { which: 1, input: vec![0; bytes].into() }
    }

    #[test]
    fn a_new_connection_waits_for_the_debt_of_every_rate() {
        let settings = Some(Arc::default());
        let declare = Command::DeclareQueue(DeclareQueue { name: "q".into(), settings, by_policy: false });
        for measure in Measure::ALL.into_iter().filter(|measure| measure.is_rate()) {
            let command = match measure {
                Measure::BytesIn => message(1),
                Measure::BytesOut => Command::Take { queue: "q".into(), no_ack: true },
                Measure::Declarations => declare.clone(),
                _ => Command::InitProducer,
            };
            let usage = Usage::default();
            let access = quota(measure, 1.0);
            let units = if measure == Measure::Connects { 3.0 } else { 4.0 };
            connect(&usage, &access).unwrap().limited.as_ref().unwrap().charge(0, measure, units);
            let mut meter = connect(&usage, &access).unwrap();
            assert!(!admit(&mut meter, 0, &usage, command) && meter.is_paused(0), "{measure:?}");
            assert!(meter.poll_deferred(3 * SECOND_US - 1).is_none(), "{measure:?}");
            assert!(meter.poll_deferred(3 * SECOND_US).is_some(), "{measure:?}");
            assert_eq!(meter.cause(), measure.name());
        }
    }

    #[test]
    fn parallel_connections_line_up_and_keep_the_order_of_their_commands() {
        let usage = Usage::default();
        let access = quota(Measure::BytesIn, 1.0);
        assert!(admit(&mut connect(&usage, &access).unwrap(), 0, &usage, message(101)));
        for start_s in [100, 200, 300] {
            let mut meter = connect(&usage, &access).unwrap();
            assert!(!admit(&mut meter, 0, &usage, message(100)) && !admit(&mut meter, 0, &usage, Command::Gone));
            meter.select(0, &usage, &access, ("another name", APP.1)).unwrap();
            assert_eq!((meter.held_bytes(), meter.is_paused(start_s * SECOND_US - 1)), (Some(100), true));
            assert!(meter.poll_deferred(start_s * SECOND_US - 1).is_none());
            let released: Vec<_> =
                std::iter::from_fn(|| Some(meter.poll_deferred(start_s * SECOND_US)?.command)).collect();
            assert_eq!(released, [message(100), Command::Gone]);
        }
    }

    #[test]
    fn only_a_pause_that_covers_the_debt_spares_the_next_wait() {
        for (bytes, has_turn) in [(50, true), (100, false)] {
            let usage = Usage::default();
            let access = quota(Measure::BytesIn, 1.0);
            let [mut meter, mut other] = [(); 2].map(|()| connect(&usage, &access).unwrap());
            assert!(admit(&mut meter, 0, &usage, message(bytes)) && admit(&mut meter, 0, &usage, message(1)));
            admit(&mut other, 0, &usage, message(1000));
            assert_eq!(admit(&mut meter, PAUSE_US_MAX, &usage, message(1)), has_turn);
            meter.select(PAUSE_US_MAX, &usage, &Arc::default(), APP).unwrap();
            assert_eq!(meter.poll_deferred(PAUSE_US_MAX).is_none(), has_turn, "a removed quota frees the command");
        }
    }

    #[test]
    fn a_debt_survives_a_reconnect_and_ends_with_its_quota() {
        for access in [quota(Measure::Requests, 5.0), quota(Measure::BusyPercent, 1.0), quota(Measure::Connects, 0.5)] {
            let usage = Usage::default();
            for debt_s in [1, 3, 5] {
                let mut meter = connect(&usage, &access).unwrap();
                meter.track_step(0, 20_000, 10, 0);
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
        meter.track_records(0, 4000);
        let acquire = Command::Acquire(Box::new(kernel::api::lease::Acquire::plain("group".into(), Vec::new(), 1000)));
        for command in [acquire, Command::CancelPoll { poll: 0 }] {
            admit(&mut meter, 0, &usage, command);
        }
        assert_eq!(meter.poll_deferred(3 * SECOND_US).unwrap().command.fetch_bytes_max(), None);
    }

    #[test]
    fn a_debt_of_outgoing_bytes_defers_credit_and_leaves_the_input_open() {
        let usage = Usage::default();
        let access = quota(Measure::BytesOut, 1000.0);
        connect(&usage, &access).unwrap().track_records(0, 4000);
        let mut meter = connect(&usage, &access).unwrap();
        let command = Command::Credit(Credit::Capacity { consumer: ConsumerId(1), bytes: 1 });
        assert!(!admit(&mut meter, 0, &usage, command));
        // A new client id must not free the deferred credit.
        meter.select(0, &usage, &access, ("another name", APP.1)).unwrap();
        assert_eq!((meter.is_paused(0), meter.resume_us(0)), (false, Some(RECHECK_US)));
        assert!(meter.poll_deferred(3 * SECOND_US - 1).is_none() && meter.poll_deferred(3 * SECOND_US).is_some());
    }

    #[test]
    fn a_closed_connection_frees_its_place_and_its_channels() {
        let usage = Usage::default();
        let access = quota(Measure::Connections, 1.0);
        let first = connect(&usage, &access).unwrap();
        assert!(connect(&usage, &access).is_err());
        drop(first);
        assert!(connect(&usage, &access).is_ok());

        let access = quota(Measure::Channels, 5.0);
        let [mut first, second] = [(); 2].map(|()| connect(&usage, &access).unwrap());
        first.track_step(0, 0, 0, 3);
        assert_eq!([&first, &second].map(|meter| meter.limits().unwrap().channels_max), [Some(5), Some(2)]);
        drop(first);
        assert_eq!(second.limits().unwrap().channels_max, Some(5));
    }
}
