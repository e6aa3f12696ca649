// SPDX-License-Identifier: Apache-2.0
//! Counts the recent ends of connections that may be a client's bad habit. No list of open connections shows these.
//!
//! Owns: the counts and their bound. Must not know: how many ends are too many, or who may see a count.
//!
//! A full table lowers every count by one and forgets the counts that reach zero (Misra and Gries, 1982). A frequent
//! offender therefore stays among any number of clients, and a count is never too high.

use model::NamespaceId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A count covers the present period and the period before, so 5 to 10 minutes.
pub const PERIOD_MS: u64 = 5 * 60_000;
/// The bound of one period's table.
const TABLE_BYTES_MAX: usize = 256 * 1024;
/// An entry of a half-full B-tree.
const ENTRY_BYTES: usize = 2 * size_of::<(Departure, u64)>();
const BRIEF_MS_MAX: u64 = 10_000;
const BRIEF_MESSAGES_MAX: u32 = 2;

/// The connections that count together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Departure {
    pub namespace: NamespaceId,
    pub user: Option<Arc<str>>,
    pub protocol: &'static str,
    pub mode: DepartureMode,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DepartureMode {
    /// The connection served only to publish a message or two.
    Brief { address: IpAddr },
    /// A newer connection with the same id pushed the connection out.
    Displaced { client_id: String },
}

#[derive(Debug, Default)]
pub struct Departures(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    number: u64,
    present: BTreeMap<Departure, u64>,
    present_bytes: usize,
    before: BTreeMap<Departure, u64>,
}

impl DepartureMode {
    /// True if a connection of this age that published so many messages is [`DepartureMode::Brief`].
    pub fn is_brief(age_ms: u64, published_count: u32) -> bool {
        age_ms <= BRIEF_MS_MAX && (1..=BRIEF_MESSAGES_MAX).contains(&published_count)
    }
}

impl Departure {
    fn bytes(&self) -> usize {
        let id_bytes = if let DepartureMode::Displaced { client_id } = &self.mode { client_id.len() } else { 0 };
        ENTRY_BYTES + id_bytes + self.user.as_ref().map_or(0, |user| user.len())
    }
}

impl Departures {
    pub fn count(&self, now_ms: u64, departure: Departure) {
        let periods = &mut *self.0.lock();
        periods.advance(now_ms);
        if let Some(count) = periods.present.get_mut(&departure) {
            *count += 1;
        } else if periods.present_bytes + departure.bytes() <= TABLE_BYTES_MAX {
            periods.present_bytes += departure.bytes();
            periods.present.insert(departure, 1);
        } else {
            periods.present.values_mut().for_each(|count| *count -= 1);
            periods.present.retain(|_, count| *count > 0);
            periods.present_bytes = periods.present.keys().map(Departure::bytes).sum();
        }
    }

    /// The counts of the last 5 to 10 minutes.
    pub fn recent(&self, now_ms: u64) -> BTreeMap<Departure, u64> {
        let mut periods = self.0.lock();
        periods.advance(now_ms);
        let mut counts = periods.before.clone();
        for (departure, count) in &periods.present {
            *counts.entry(departure.clone()).or_default() += count;
        }
        counts
    }
}

impl Periods {
    fn advance(&mut self, now_ms: u64) {
        // Threads read the clock before they take the lock, so a time may come slightly late.
        let number = now_ms / PERIOD_MS;
        if number != self.number && number + 1 != self.number {
            let finished = std::mem::take(&mut self.present);
            let before = if number == self.number + 1 { finished } else { BTreeMap::new() };
            *self = Periods { number, before, ..Periods::default() };
        }
    }
}
