// SPDX-License-Identifier: Apache-2.0
//! Decides how many requests one endpoint gets at once, and when its next request may start.
//!
//! Owns: the rate, the probes, the backoff of a record, and the endpoint's claim to the node's slots.
//! Must not know: records or HTTP.

use crate::definitions::Webhook;
use contract::service::{EndpointStatus, REQUESTS_MAX};
use model::backoff::Backoff;
use model::random::Random;

/// After this many failures in a row, one request at a time probes the endpoint.
pub const PROBING_STREAK: u32 = 10;
const FIRST_DELAY_MS: u64 = 1_000;
const RECORD_DELAY_MS_MAX: u64 = 10 * 60 * 1_000;
/// An endpoint that has come back waits at most this long for its backlog.
const PROBE_DELAY_MS_MAX: u64 = 30_000;
/// A limited endpoint may catch up this much, because timers fire late.
const BURST_NS: u64 = 20_000_000;
/// Each lease waits for a sync, so a quick endpoint prefetches further records: one more for each quick success.
const QUICK_US: u64 = 100_000;
const AHEAD_MAX: usize = 256;
/// A failure that takes this long wastes a slot.
const SLOW_US: u64 = 1_000_000;
/// From this streak on, an endpoint that fails slowly loses its claim to a first request.
const DOUBTED_STREAK: u32 = 3;
/// A success proves an endpoint for this long.
const PROOF_US: u64 = 5_000_000;
/// An endpoint without proof may have just died, so it leaves this many further slots to proven endpoints.
const UNPROVEN_HANDICAP: usize = REQUESTS_MAX / 4;
/// An owner with this many open requests gets only further slots. Unproven endpoints then hold 128 further slots and
/// at most 192 others, so other owners keep half of the further slots, which also serve first requests.
const OWNER_COUNT_MAX: usize = REQUESTS_MAX * 5 / 8;

#[derive(Debug, Default)]
pub struct Pace {
    /// The failures since the last success.
    pub streak: u32,
    probe_count: u32,
    fails_slowly: bool,
    proven_until_us: u64,
    ahead_count: usize,
    /// Monotonic times before which no request starts.
    paid_at_ns: u64,
    held_until_us: u64,
}

impl Pace {
    /// The most open requests.
    pub fn window(&self, webhook: &Webhook) -> usize {
        if self.is_probing() { 1 } else { webhook.in_flight_max as usize }
    }

    /// The most records in flight or prefetched. A limited endpoint prefetches at most one second's records.
    pub fn wanted_count(&self, webhook: &Webhook, open_count: usize) -> usize {
        let limit = webhook.rate_max.map_or(usize::MAX, |rate| open_count + rate as usize);
        let window = self.window(webhook);
        (window + self.ahead_count.min(8 * window)).min(limit)
    }

    /// The monotonic time from which the next request may start.
    pub fn start_us(&self) -> u64 {
        self.held_until_us.max(self.paid_at_ns.div_ceil(1_000))
    }

    /// `owner_count` is the number of the owner's open requests.
    pub fn status(&self, now_us: u64, open_count: usize, owner_count: usize) -> EndpointStatus {
        if self.fails_slowly && (open_count > 0 || self.streak >= DOUBTED_STREAK) {
            return EndpointStatus::Failing;
        }
        match open_count.max(usize::from(owner_count >= OWNER_COUNT_MAX)) {
            open_count @ 1.. if self.proven_until_us <= now_us => {
                EndpointStatus::Working { open_count: open_count + UNPROVEN_HANDICAP }
            }
            open_count => EndpointStatus::Working { open_count },
        }
    }

    pub fn track_start(&mut self, now_us: u64, webhook: &Webhook) {
        if let Some(rate) = webhook.rate_max {
            let earliest_ns = (now_us * 1_000).saturating_sub(BURST_NS);
            self.paid_at_ns = self.paid_at_ns.max(earliest_ns) + 1_000_000_000 / u64::from(rate.max(1));
        }
    }

    /// The endpoint has decided about a record, even by refusing the record for good.
    pub fn track_success(&mut self, now_us: u64, took_us: u64) {
        if self.is_probing() {
            self.held_until_us = 0;
        }
        (self.streak, self.probe_count, self.fails_slowly) = (0, 0, false);
        self.proven_until_us = now_us + PROOF_US;
        self.ahead_count = if took_us < QUICK_US { AHEAD_MAX.min(self.ahead_count + 1) } else { self.ahead_count / 2 };
    }

    /// Only the failure of a probe lengthens the wait, because many earlier requests may fail together.
    pub fn track_failure(&mut self, now_us: u64, took_us: u64, was_probe: bool, random: &mut Random) {
        (self.streak, self.fails_slowly) = (self.streak.saturating_add(1), took_us >= SLOW_US);
        (self.proven_until_us, self.ahead_count) = (0, self.ahead_count / 2);
        if self.is_probing() {
            self.ahead_count = 0;
            self.probe_count = self.probe_count.saturating_add(was_probe.into());
            self.hold(now_us + 1_000 * doubled_ms(self.probe_count, PROBE_DELAY_MS_MAX, random));
        }
    }

    /// Starts no request before this monotonic time.
    pub fn hold(&mut self, until_us: u64) {
        self.held_until_us = self.held_until_us.max(until_us);
    }

    pub fn is_probing(&self) -> bool {
        self.streak >= PROBING_STREAK
    }
}

/// The wait after a record's attempt with this number has failed.
pub fn backoff_ms(number: u32, random: &mut Random) -> u64 {
    doubled_ms(number.saturating_sub(1), RECORD_DELAY_MS_MAX, random)
}

/// The jitter of a fifth either way keeps records that failed together from returning together.
fn doubled_ms(times: u32, ms_max: u64, random: &mut Random) -> u64 {
    let plain_ms = Backoff { initial: FIRST_DELAY_MS, max: ms_max }.delay(times);
    plain_ms * 4 / 5 + random.u64() % (plain_ms * 2 / 5)
}
