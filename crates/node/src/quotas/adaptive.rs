// SPDX-License-Identifier: Apache-2.0
//! Lets a rate rise above its guarantee while the node has headroom, and takes the excess back when others suffer.
//!
//! Owns: the verdict on the headroom, and the steps of a burst. Must not know: clocks, accounts, or other nodes.
//! Invariant: a factor lies between 1, which is the guarantee, and the quota's `burst`, which is the ceiling.
//!
//! Latency rises long before the threads are full, above all when the disk is the limit. The publishes of the users
//! within their quotas therefore serve as witnesses.

use ops::admin::limits::LimitReason;

/// Parts of the socket threads' time.
const IDLE_BUSY_MAX: f64 = 0.5;
const CALM_BUSY_MAX: f64 = 0.7;
const BUSY_MAX: f64 = 0.85;
/// The witnesses' latency against their usual latency. The margin below 1.2 absorbs the swings of the control.
const CALM_SLOWDOWN_MAX: f64 = 1.05;
const SLOWDOWN_MAX: f64 = 1.12;
/// Fewer timed publishes in a round prove nothing.
const WITNESSED_MIN: f64 = 10.0;
/// The weight of a round in a usual latency. During a burst the weight is small, or the harm would become usual.
const USUAL_WEIGHT: f64 = 0.2;
const BURSTING_WEIGHT: f64 = 0.005;
const INCREASE: f64 = 1.1;
const IDLE_INCREASE: f64 = 2.0;
/// A subject that waits for nothing keeps this multiple of its use.
const RESERVE: f64 = 1.25;
/// The cause of a cut stays the reason for this many rounds.
const CUT_SHOWN_ROUNDS: u8 = 10;

/// The node's last round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// The part of the time in which the socket threads worked.
    pub busy: f64,
    /// A shard of the cluster made a publish wait for room.
    pub is_parking: bool,
    /// The result of [`slowdown`].
    pub slowdown: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Headroom {
    /// Nobody else publishes, and the threads are half idle.
    Idle,
    Calm,
    Used,
    Short(LimitReason),
}

/// The present excess of one rate on one node.
#[derive(Clone, Copy, Debug)]
pub struct Burst {
    pub factor: f64,
    pub reason: LimitReason,
    cut_rounds_left: u8,
}

/// The publishes of one user that neither bursts nor waits for a quota.
#[derive(Debug, Default)]
pub struct Witness {
    waited_s: f64,
    count: f64,
    usual_s: Option<f64>,
}

impl Load {
    pub fn headroom(self) -> Headroom {
        match self.slowdown {
            _ if self.is_parking => Headroom::Short(LimitReason::StorageBehind),
            _ if self.busy > BUSY_MAX => Headroom::Short(LimitReason::ThreadsBusy),
            Some(slowdown) if slowdown > SLOWDOWN_MAX => Headroom::Short(LimitReason::OthersSlowed),
            Some(slowdown) if slowdown > CALM_SLOWDOWN_MAX => Headroom::Used,
            None if self.busy < IDLE_BUSY_MAX => Headroom::Idle,
            _ if self.busy < CALM_BUSY_MAX => Headroom::Calm,
            _ => Headroom::Used,
        }
    }
}

impl Default for Burst {
    fn default() -> Burst {
        Burst { factor: 1.0, reason: LimitReason::Fixed, cut_rounds_left: 0 }
    }
}

impl Burst {
    /// Ends a round. `used` is the rate as a multiple of the node's share, or `None` if a client waited.
    pub fn end_round(&mut self, headroom: Headroom, ceiling: f64, used: Option<f64>) {
        // The last hundredth would keep a subject bursting for ever.
        let halved = |floor: f64| if self.factor < 1.01 * floor { floor } else { f64::midpoint(floor, self.factor) };
        let (factor, reason) = match (headroom, used) {
            (Headroom::Short(cause), None) => (halved(1.0), cause),
            (Headroom::Short(cause), Some(_)) if self.factor > 1.0 => (halved(1.0), cause),
            // An unused excess would let the next burst begin at full speed.
            (_, Some(used)) => (halved((RESERVE * used).max(1.0)).min(self.factor), LimitReason::Enough),
            (Headroom::Idle, None) => (IDLE_INCREASE * self.factor, LimitReason::Rising),
            (Headroom::Calm, None) => (INCREASE * self.factor, LimitReason::Rising),
            (Headroom::Used, None) => (self.factor, LimitReason::NoHeadroom),
        };
        self.factor = factor.min(ceiling).max(1.0);
        self.cut_rounds_left = self.cut_rounds_left.saturating_sub(1);
        if ceiling <= 1.0 {
            *self = Burst::default();
        } else if self.factor >= ceiling {
            (self.reason, self.cut_rounds_left) = (LimitReason::Ceiling, 0);
        } else if headroom == Headroom::Short(reason) {
            (self.reason, self.cut_rounds_left) = (reason, CUT_SHOWN_ROUNDS);
        } else if self.cut_rounds_left == 0 {
            self.reason = reason;
        }
    }
}

impl Witness {
    /// Adds `count` timed publishes, which took `waited_s` together.
    pub fn track(&mut self, waited_s: f64, count: f64) {
        (self.waited_s, self.count) = (self.waited_s + waited_s, self.count + count);
    }
}

/// Ends a round, and returns the witnesses' mean latency as a multiple of their usual latency.
pub fn slowdown<'a>(witnesses: impl Iterator<Item = &'a mut Witness>, is_bursting: bool) -> Option<f64> {
    let mut waited_sum_s = 0.0;
    let mut usual_sum_s = 0.0;
    let mut count_sum = 0.0;
    for witness in witnesses.filter(|witness| witness.count > 0.0) {
        let waited_s = std::mem::take(&mut witness.waited_s);
        let count = std::mem::take(&mut witness.count);
        let usual_s = witness.usual_s.get_or_insert(waited_s / count);
        (waited_sum_s, usual_sum_s, count_sum) =
            (waited_sum_s + waited_s, usual_sum_s + *usual_s * count, count_sum + count);
        *usual_s += (waited_s / count - *usual_s) * if is_bursting { BURSTING_WEIGHT } else { USUAL_WEIGHT };
    }
    (count_sum >= WITNESSED_MIN && usual_sum_s > 0.0).then(|| waited_sum_s / usual_sum_s)
}
