// SPDX-License-Identifier: Apache-2.0
//! Slows a user whose surge of publishes takes throughput from lighter users. No quota needs to be set.
//!
//! The node's capacity depends on the disk, the processor and the message size, so this file assumes no capacity.
//! Each round compares every user with that user's usual stats instead:
//! - A user *suffers* if its rate fell, its latency rose, and it spends a good part of its time waiting for the node.
//! - While a user suffers, each heavier user who has surged gets a limit, which falls in proportion to the loss.
//! - While nobody suffers, limits rise. A limit ends once its user stays well below the limit.
//!
//! Must not know: protocols, quotas, or the cause of a slowdown.
//! Invariants:
//! - A user who harms nobody has no limit, so a single user gets the whole node.
//! - A limit never falls below the rate of the suffering user, below `FLOOR` of the surge, or below `RATE_MIN`.

use super::adaptive::{self, Witness};
use super::rate::Rate;
use model::RequestId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

pub const ROUND: Duration = Duration::from_millis(100);

/// Work is measured in bytes. A command costs about as much as this many bytes of records.
const COMMAND_BYTES: u64 = 1024;
/// Timers fire a few milliseconds late, and a limited user may catch up on that time.
const BURST_US: u64 = 10_000;
/// One pause stays far below the timeouts of clients.
const PAUSE_US_MAX: u64 = 5_000_000;
/// The node forgets a user after this many rounds without a publish.
const IDLE_ROUNDS_MAX: u32 = 60;

/// The weight of one round in the recent stats (a quarter of a second) and in the usual stats (three seconds).
const RECENT_WEIGHT: f64 = 0.4;
const USUAL_WEIGHT: f64 = 0.03;
/// The weight of a round in the usual stats of a user whom the lowest limits do not help (half a minute).
const RESIGNED_WEIGHT: f64 = 0.003;
/// A user suffers below this part of its usual rate. The margin above 80% absorbs the swings of the control.
const KEPT_MIN: f64 = 0.88;
/// A user who waits for a smaller part of the time sets its own pace.
const WAITING_MIN: f64 = 0.25;
/// A user has surged above this multiple of its usual rate.
const SURGE: f64 = 1.5;
/// The factors by which one round changes a limit at most.
const DECREASE: f64 = 0.4;
const INCREASE: f64 = 1.08;
const FLOOR: f64 = 0.03;
/// Publishes below this many bytes of work a second slow no node, so a loss must have another cause.
const RATE_MIN: f64 = 1e6;

type UserLoad = (Arc<Share>, Trend);

/// The users who have published lately.
#[derive(Default)]
pub struct Fairness {
    is_on: AtomicBool,
    users: Mutex<HashMap<Arc<str>, UserLoad>>,
}

/// The counters of one user's current round, and that user's limit.
#[derive(Default)]
struct Share {
    work_bytes: AtomicU64,
    /// The summed latency of the timed publishes, and their number.
    waited_us: AtomicU64,
    timed_count: AtomicU64,
    /// 0 means no limit.
    bytes_per_s_max: AtomicU64,
    rate: Rate,
    is_forgotten: AtomicBool,
    /// The user waits for a quota or bursts, so the round's latency says nothing about the node.
    is_pressing: AtomicBool,
}

/// One connection's link to its user's share. The link times one publish at a time.
#[derive(Default)]
pub(super) struct Publisher {
    share: Option<Arc<Share>>,
    timed: Option<(RequestId, u64)>,
}

impl Publisher {
    /// True until the connection's first publish.
    pub fn is_new(&self) -> bool {
        self.share.is_none()
    }

    /// Counts a publish, and returns the time until which the connection must pause.
    pub fn publish(
        &mut self,
        now_us: u64,
        fairness: &Fairness,
        user: &Arc<str>,
        request_id: RequestId,
        bytes: usize,
    ) -> u64 {
        if !fairness.is_on.load(Relaxed) {
            return 0;
        }
        self.share.take_if(|share| share.is_forgotten.load(Relaxed));
        let share = self.share.get_or_insert_with(|| fairness.users.lock().entry(user.clone()).or_default().0.clone());
        self.timed.get_or_insert((request_id, now_us));
        let work_bytes = bytes as u64 + COMMAND_BYTES;
        share.work_bytes.fetch_add(work_bytes, Relaxed);
        match share.bytes_per_s_max.load(Relaxed) {
            0 => 0,
            rate => share.rate.charge(now_us, work_bytes as f64 / rate as f64, BURST_US).min(now_us + PAUSE_US_MAX),
        }
    }

    /// The time until which the user's fair share delays a publish.
    pub fn paid_at_us(&self, now_us: u64) -> u64 {
        let limited =
            self.share.as_ref().filter(|it| it.bytes_per_s_max.load(Relaxed) > 0 && !it.is_forgotten.load(Relaxed));
        limited.map_or(0, |share| share.rate.paid_at_us().min(now_us + PAUSE_US_MAX))
    }

    pub fn track_reply(&mut self, now_us: u64, request_id: RequestId, is_pressing: impl FnOnce() -> bool) {
        if let Some((_, since_us)) = self.timed.take_if(|(timed, _)| *timed == request_id)
            && let Some(share) = &self.share
        {
            share.waited_us.fetch_add(now_us.saturating_sub(since_us), Relaxed);
            share.timed_count.fetch_add(1, Relaxed);
            if is_pressing() {
                share.is_pressing.store(true, Relaxed);
            }
        }
    }
}

impl Fairness {
    /// Lifts all limits, and stops counting until the next round.
    pub fn switch_off(&self) {
        self.is_on.store(false, Relaxed);
        for (_, (share, _)) in self.users.lock().drain() {
            share.is_forgotten.store(true, Relaxed);
        }
    }

    /// The number of users who have published lately.
    pub fn user_count(&self) -> u64 {
        self.users.lock().len() as u64
    }

    /// See [`adaptive::slowdown`]. Returns `None` while fairness is off, because nothing then times the publishes.
    pub(super) fn slowdown(&self, is_bursting: bool) -> Option<f64> {
        adaptive::slowdown(self.users.lock().values_mut().map(|(_, trend)| &mut trend.witness), is_bursting)
    }

    /// Ends a round that took `seconds`, and returns the number of limited users. Counting starts with the first call.
    pub fn end_round(&self, seconds: f64) -> u64 {
        self.is_on.store(true, Relaxed);
        let mut users = self.users.lock();
        users.retain(|_, (share, trend)| {
            let per_s = |counter: &AtomicU64| counter.swap(0, Relaxed) as f64 / seconds;
            let waiting = per_s(&share.waited_us) / 1e6;
            let timed_per_s = per_s(&share.timed_count);
            trend.observe(UserStats { rate: per_s(&share.work_bytes), waiting, timed_per_s });
            if !share.is_pressing.swap(false, Relaxed) {
                trend.witness.track(waiting * seconds, timed_per_s * seconds);
            }
            let is_forgotten = trend.idle_rounds > IDLE_ROUNDS_MAX;
            share.is_forgotten.store(is_forgotten, Relaxed);
            !is_forgotten
        });
        control(&mut users.values_mut().map(|(_, trend)| trend).collect::<Vec<_>>());
        for (share, trend) in users.values() {
            share.bytes_per_s_max.store(trend.limit.map_or(0, |limit| limit.rate as u64), Relaxed);
            if trend.limit.is_none() {
                share.rate.forgive();
            }
        }
        users.values().filter(|(_, trend)| trend.limit.is_some()).count() as u64
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct UserStats {
    /// Bytes of work a second.
    rate: f64,
    /// The mean number of connections that wait for a reply.
    waiting: f64,
    timed_per_s: f64,
}

impl UserStats {
    fn latency_s(&self) -> f64 {
        self.waiting / self.timed_per_s.max(f64::MIN_POSITIVE)
    }

    fn approach(&mut self, goal: UserStats, weight: f64) {
        self.rate += (goal.rate - self.rate) * weight;
        self.waiting += (goal.waiting - self.waiting) * weight;
        self.timed_per_s += (goal.timed_per_s - self.timed_per_s) * weight;
    }
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    rate: f64,
    floor: f64,
}

/// One user's history.
#[derive(Debug, Default)]
struct Trend {
    recent: UserStats,
    usual: UserStats,
    limit: Option<Limit>,
    idle_rounds: u32,
    witness: Witness,
}

impl Trend {
    fn observe(&mut self, round: UserStats) {
        self.recent.approach(round, RECENT_WEIGHT);
        self.idle_rounds = if round.rate > 0.0 { 0 } else { self.idle_rounds + 1 };
    }

    fn waits(&self) -> bool {
        self.limit.is_none() && self.recent.waiting >= WAITING_MIN
    }

    fn suffers(&self) -> bool {
        // The recent stats of a user who has just left would look like a loss.
        self.idle_rounds == 0
            && self.waits()
            && self.recent.rate < KEPT_MIN * self.usual.rate
            && KEPT_MIN * self.recent.latency_s() > self.usual.latency_s()
    }

    /// Scales the limit down for a user with `victim_rate`. Returns false if the limit cannot fall.
    fn tighten(&mut self, victim_rate: f64, factor: f64) -> bool {
        let rate = self.recent.rate;
        if self.limit.is_none() && rate > SURGE * self.usual.rate.max(victim_rate).max(RATE_MIN) {
            self.limit = Some(Limit { rate, floor: FLOOR * rate });
        }
        let Some(limit) = &mut self.limit else { return false };
        let floor = limit.floor.max(victim_rate).max(RATE_MIN);
        limit.rate = floor.max(factor * limit.rate);
        limit.rate > floor
    }

    fn relax(&mut self) {
        let raised = self.limit.map(|limit| Limit { rate: INCREASE * limit.rate, ..limit });
        // A limited user sends in bursts, so only a limit above the whole surge proves that the limit is idle.
        self.limit = raised.filter(|limit| limit.rate < 2.0 * self.recent.rate.max(limit.floor / FLOOR));
    }
}

/// Sets the limits for the next round.
fn control(users: &mut [&mut Trend]) {
    let victims = || users.iter().filter(|user| user.suffers());
    let victim_rate = victims().map(|user| user.recent.rate).reduce(f64::max);
    // A fixed factor would let the noise in a light user's rate drive every limit to its floor.
    let factor =
        victims().map(|user| user.recent.rate / (KEPT_MIN * user.usual.rate)).fold(1.0, f64::min).max(DECREASE);
    let heaviest_rate = users.iter().map(|user| user.recent.rate).fold(0.0, f64::max);
    let mut limits_help = victim_rate.is_none();
    for user in users.iter_mut() {
        match victim_rate {
            // A small user is not the cause, however fast that user has grown.
            Some(_) if user.limit.is_none() && user.recent.rate < heaviest_rate / 4.0 => {}
            Some(rate) => limits_help |= user.tighten(rate, factor),
            None => user.relax(),
        }
    }
    let is_contended = users.iter().any(|user| user.limit.is_some());
    for user in users {
        // A protected user must not get used to its loss, or the protection would wear away.
        let is_protected = is_contended && user.waits() && user.recent.rate < SURGE * user.usual.rate;
        let weight = match (is_protected, limits_help) {
            (false, _) => USUAL_WEIGHT,
            (true, true) => 0.0,
            (true, false) => RESIGNED_WEIGHT,
        };
        user.usual.approach(user.recent, weight);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL_SPEED: f64 = 500e6;

    /// A light user with one publish in flight, beside a heavy user whose load adds to everybody's latency.
    #[derive(Default)]
    struct Model {
        light: Trend,
        heavy: Trend,
    }

    impl Model {
        /// Runs for five minutes. Returns the light user's publishes a second and the heavy user's part of full speed.
        fn run(&mut self, light_per_s_max: f64, heavy_demand: f64, base_latency_s: f64) -> (f64, f64) {
            const ROUNDS: u32 = 3000;
            let mut sums = (0.0, 0.0);
            for _ in 0..ROUNDS {
                let rate = self.heavy.limit.map_or(heavy_demand, |limit| limit.rate.min(heavy_demand));
                let latency_s = base_latency_s / (1.0 - 0.9 * rate / FULL_SPEED);
                let per_s = light_per_s_max.min(1.0 / latency_s);
                self.light.observe(UserStats { rate: per_s * 2000.0, waiting: per_s * latency_s, timed_per_s: per_s });
                self.heavy.observe(UserStats { rate, waiting: rate / FULL_SPEED, timed_per_s: rate / 1e6 });
                control(&mut [&mut self.light, &mut self.heavy]);
                sums = (sums.0 + per_s, sums.1 + rate / FULL_SPEED);
            }
            (sums.0 / f64::from(ROUNDS), sums.1 / f64::from(ROUNDS))
        }
    }

    #[test]
    fn a_waiting_user_keeps_its_rate_and_the_limit_ends_when_that_user_leaves() {
        let mut model = Model::default();
        let (before, _) = model.run(f64::MAX, 0.0, 0.001);
        let (light, heavy) = model.run(f64::MAX, FULL_SPEED, 0.001);
        assert!(light > 0.85 * before && heavy > 0.08, "{light} of {before}, {heavy}");
        assert!(model.run(0.0, FULL_SPEED, 0.001).1 > 0.99 && model.heavy.limit.is_none());
    }

    #[test]
    fn a_user_who_keeps_its_own_pace_limits_nobody() {
        let mut model = Model::default();
        model.run(50.0, 0.0, 0.001);
        assert_eq!(model.run(50.0, FULL_SPEED, 0.001), (50.0, 1.0));
    }

    #[test]
    fn a_slower_node_is_not_blamed_on_a_small_surge() {
        let mut model = Model::default();
        model.run(f64::MAX, 0.0, 0.001);
        let (_, heavy) = model.run(f64::MAX, RATE_MIN, 0.1);
        assert!(heavy * FULL_SPEED > 0.999 * RATE_MIN, "{heavy}");
    }

    #[test]
    fn a_slower_disk_is_not_blamed_on_a_steady_user() {
        let mut model = Model::default();
        model.run(f64::MAX, FULL_SPEED, 0.001);
        assert_eq!(model.run(f64::MAX, FULL_SPEED, 0.004).1, 1.0);
    }
}
