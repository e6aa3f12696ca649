// SPDX-License-Identifier: Apache-2.0
//! Counts the messages of RocketMQ's clients since the start, in the periods that mqadmin and the dashboard show.

use contract::settings::DAY;
use std::collections::VecDeque;

/// The longest period of a rate.
const SECONDS_MAX: u64 = 600;

#[derive(Debug, Default)]
pub struct Traffic {
    pub sent: Meter,
    pub delivered: Meter,
}

#[derive(Debug, Default)]
pub struct Meter {
    total: u64,
    /// Recent seconds since 1970, each with its count.
    seconds: VecDeque<(u64, u64)>,
    /// The same for days, in UTC.
    days: VecDeque<(u64, u64)>,
}

impl Meter {
    pub fn add(&mut self, now_ms: u64, count: u64) {
        self.total += count;
        add(&mut self.seconds, SECONDS_MAX as usize, now_ms / 1000, count);
        add(&mut self.days, 2, now_ms / DAY, count);
    }

    pub fn per_second(&self, now_ms: u64, period_s: u64) -> f64 {
        since(&self.seconds, (now_ms / 1000 + 1).saturating_sub(period_s)) as f64 / period_s as f64
    }

    /// The totals at the start of yesterday, at the start of today, and now.
    pub fn totals(&self, now_ms: u64) -> [u64; 3] {
        let today = now_ms / DAY;
        [today.saturating_sub(1), today, u64::MAX].map(|day| self.total - since(&self.days, day))
    }
}

fn add(periods: &mut VecDeque<(u64, u64)>, periods_max: usize, period: u64, count: u64) {
    match periods.back_mut().filter(|last| last.0 >= period) {
        Some(last) => last.1 += count,
        None => periods.push_back((period, count)),
    }
    if periods.len() > periods_max {
        periods.pop_front();
    }
}

fn since(periods: &VecDeque<(u64, u64)>, first: u64) -> u64 {
    periods.iter().filter(|(period, _)| *period >= first).map(|(_, count)| count).sum()
}
