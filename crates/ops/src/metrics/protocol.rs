// SPDX-License-Identifier: Apache-2.0
//! The counters that every protocol has: connections, bytes, and requests by API name.
//!
//! Counting a successful request takes no lock. Must not know: any particular protocol.

use super::{Counter, Gauge};
use crate::histogram::Histogram;
use contract::{Activity, Served};
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Slots in the table of API names. Requests with further names are not counted.
const APIS_MAX: usize = 256;
/// Distinct error codes of one API. Further codes count as `OTHER_ERROR`.
const ERROR_CODES_MAX: usize = 160;
const OTHER_ERROR: i32 = -1;

#[derive(Debug, Default)]
pub struct ProtocolMetrics {
    /// Connections opened and ended since the start.
    pub opened: Counter,
    pub ended: Counter,
    /// The sums of the sessions' [`Activity`].
    pub channels: Gauge,
    pub publishers: Gauge,
    pub channels_opened: Gauge,
    pub confirms_requested: Gauge,
    pub confirmed: Gauge,
    pub returned: Gauge,
    pub dropped: Gauge,
    pub empty_polls: Gauge,
    pub body_bytes: Counter,
    pub body_counts: [Counter; Activity::BODY_BYTES_BOUNDS.len() + 1],
    /// Bytes read from and written to sockets.
    pub received: Counter,
    pub sent: Counter,
    /// Messages that sessions sent to the shards and got from the shards.
    pub messages_in: Counter,
    pub messages_out: Counter,
    /// The time from a publish's command to its reply.
    pub publish_time: Histogram,
    apis: ApiTable,
}

/// An insert-only hash table with linear probing.
#[derive(Debug)]
struct ApiTable([OnceLock<Box<Api>>; APIS_MAX]);

impl Default for ApiTable {
    fn default() -> ApiTable {
        ApiTable([const { OnceLock::new() }; APIS_MAX])
    }
}

#[derive(Debug, Default)]
pub(super) struct Api {
    pub name: &'static str,
    pub duration: Histogram,
    succeeded: Counter,
    failed: Mutex<BTreeMap<i32, u64>>,
}

impl Api {
    /// Request counts by error code, without the codes that never occurred.
    pub fn outcomes(&self) -> impl Iterator<Item = (i32, u64)> {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        [(0, self.succeeded.get())].into_iter().chain(failed).filter(|(_, count)| *count > 0)
    }
}

impl ProtocolMetrics {
    /// The number of open connections.
    pub fn connections(&self) -> u64 {
        self.opened.get().saturating_sub(self.ended.get())
    }

    /// Replaces one session's `reported` share of the sums.
    #[inline]
    pub fn update(&self, reported: &mut Activity, now: Activity) {
        let before = std::mem::replace(reported, now);
        self.channels.change(before.channels, now.channels);
        self.publishers.change(before.publishers, now.publishers);
        self.channels_opened.change(before.channels_opened, now.channels_opened);
        self.confirms_requested.change(before.confirms_requested, now.confirms_requested);
        self.confirmed.change(before.confirmed, now.confirmed);
        self.returned.change(before.returned, now.returned);
        self.dropped.change(before.dropped, now.dropped);
        self.empty_polls.change(before.empty_polls, now.empty_polls);
        if before.body_counts != now.body_counts {
            self.body_bytes.add(now.body_bytes - before.body_bytes);
            for (sum, (now, before)) in self.body_counts.iter().zip(now.body_counts.iter().zip(&before.body_counts)) {
                if now != before {
                    sum.add(now.wrapping_sub(*before).into());
                }
            }
        }
    }

    /// The number of channels that have closed.
    pub fn channels_closed(&self) -> u64 {
        self.channels_opened.get().saturating_sub(self.channels.get())
    }

    /// Counts finished requests.
    pub fn count(&self, served: Served) {
        let Some(api) = self.api(served.api) else { return };
        let count = u64::from(served.count);
        api.duration.add_many_us(served.took_us, count);
        if served.error_code == 0 {
            return api.succeeded.add(count);
        }
        let mut failed = api.failed.lock().unwrap_or_else(PoisonError::into_inner);
        let has_capacity = failed.len() < ERROR_CODES_MAX || failed.contains_key(&served.error_code);
        *failed.entry(if has_capacity { served.error_code } else { OTHER_ERROR }).or_default() += count;
    }

    pub(super) fn apis(&self) -> impl Iterator<Item = &Api> {
        self.apis.0.iter().filter_map(|slot| slot.get().map(Box::as_ref))
    }

    fn api(&self, name: &'static str) -> Option<&Api> {
        // Heads choose the names and clients cannot, so a weak hash is safe.
        let hash: usize = name.bytes().map(usize::from).sum();
        let slots = (hash..hash + APIS_MAX).map(|at| &self.apis.0[at % APIS_MAX]);
        slots.map(|slot| &**slot.get_or_init(|| Box::new(Api { name, ..Api::default() }))).find(|api| api.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_names_stay_apart_and_error_codes_are_bounded() {
        let metrics = ProtocolMetrics::default();
        metrics.count(Served { api: "ab", error_code: 0, count: 3, took_us: 1 });
        for error_code in 40_000..41_000 {
            metrics.count(Served { api: "ba", error_code, count: 1, took_us: 1 });
        }
        let outcomes = |name| metrics.api(name).unwrap().outcomes().collect::<BTreeMap<_, _>>();
        assert_eq!(outcomes("ab"), [(0, 3)].into());
        assert_eq!(metrics.api("ab").unwrap().duration.read().1, 3);
        assert_eq!(outcomes("ba").len(), ERROR_CODES_MAX + 1);
        assert_eq!(outcomes("ba").values().sum::<u64>(), 1_000);
    }
}
