// SPDX-License-Identifier: Apache-2.0
// SPDX-License-Identifier: Apache-2.0
//! The state of one rate between two rounds, and the step from one round to the next.
//!
//! Must not know: the timer, or how the demands of other nodes arrive.

use super::accounts::QuotaAccount;
use super::adaptive::{Burst, Headroom};
use cluster::shares::{self, Demand, Pool};

/// The weight of one round in the use that operators see. Clients that send large batches have uneven rounds.
const SHOWN_WEIGHT: f64 = 0.5;
/// A throttle has ended after this time without a wait.
const THROTTLE_GAP_US: u64 = 3_000_000;

/// The state of one rate between rounds.
#[derive(Default)]
pub(super) struct RateControl {
    pub(super) share: f64,
    pub(super) pool: Pool,
    pub(super) burst: Burst,
    pub(super) used_per_s: f64,
    /// The first and the last round of the present throttle.
    pub(super) throttled_us: Option<(u64, u64)>,
}

#[derive(Clone, Copy)]
pub(super) struct QuotaRound {
    pub(super) now_us: u64,
    pub(super) seconds: f64,
    pub(super) headroom: Headroom,
}

impl RateControl {
    pub fn with_share(share: f64) -> RateControl {
        RateControl { share, ..RateControl::default() }
    }

    /// Sets the account's limit for the next round, and returns the demand of the last round.
    ///
    /// The demand leaves the factor out, so the nodes divide the guarantee, and each node adds its own burst.
    pub fn end_round(&mut self, account: &QuotaAccount, round: QuotaRound, ceiling: f64, others: &[Demand]) -> Demand {
        let QuotaRound { now_us, seconds, headroom } = round;
        let (spent_s, has_waited) = account.take_round();
        let debt_s = account.rate.paid_at_us().saturating_sub(now_us) as f64 / 1e6 * self.share;
        let charged_s = spent_s * self.share;
        let is_throttled = has_waited || debt_s > 0.0;
        let own = Demand { rate: charged_s / seconds, charged_s, debt_s, is_throttled };

        // Clients that wait for a large batch send nothing, and still use the whole limit.
        let paid_s = if debt_s > 0.0 { seconds } else { spent_s };
        self.used_per_s += (paid_s * account.limit() / seconds - self.used_per_s) * SHOWN_WEIGHT;
        if paid_s == 0.0 && self.used_per_s < account.amount / 1e4 {
            self.used_per_s = 0.0;
        }
        self.throttled_us = match self.throttled_us.filter(|(_, last_us)| now_us < last_us + THROTTLE_GAP_US) {
            earlier if is_throttled => Some((earlier.map_or(now_us, |(since_us, _)| since_us), now_us)),
            earlier => earlier,
        };

        self.burst.end_round(headroom, ceiling, (!is_throttled).then_some(self.burst.factor * spent_s / seconds));
        self.share = shares::share(others);
        account.set_limit(account.amount * self.share * self.burst.factor, is_throttled || self.burst.factor > 1.0);
        let pending_s = self.pool.end_round(seconds, own, others);
        if pending_s > 0.0 && !others.is_empty() {
            account.add_debt(now_us, pending_s / self.share);
        }
        own
    }
}
