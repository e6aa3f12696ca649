// SPDX-License-Identifier: Apache-2.0
//! A subscription, and a session's set of subscriptions.
//!
//! Bindings only bring a message to the session's queue. The session applies the options at delivery, so overlapping
//! filters yield one copy.

use crate::topic;
use crate::wire::decode::Options;
use crate::wire::{Fault, Put, Reader};
use bytes::BufMut;

/// The kernel's memory for the consumer of a shared subscription.
const CONSUMER_BYTES: usize = 1024;
/// Up to this many wildcard filters, a scan costs less than a search for each level of the name.
const SCANNED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The filter as the client wrote it, with any `$share/` prefix.
    pub filter: Box<str>,
    pub options: Options,
    /// The Subscription Identifier, or 0.
    pub id: u32,
    /// The coordinator has further retained messages for this subscription.
    pub is_replaying: bool,
    /// The connection's number for the consumer of a shared subscription. 0 is the consumer of the session's queue.
    pub consumer: u16,
}

impl Subscription {
    pub fn new(filter: &str, options: Options, id: u32) -> Subscription {
        Subscription { filter: filter.into(), options, id, is_replaying: false, consumer: 0 }
    }

    pub fn is_shared(&self) -> bool {
        topic::shared(&self.filter).is_some()
    }

    /// The filter without a `$share/` prefix.
    pub fn pattern(&self) -> &str {
        topic::shared(&self.filter).unwrap_or(&self.filter)
    }

    /// The memory that the subscription takes in a session.
    pub fn bytes(&self) -> usize {
        2 * size_of::<Subscription>() + self.filter.len() + if self.is_shared() { CONSUMER_BYTES } else { 0 }
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_binary(self.filter.as_bytes());
        out.put_u8(self.options.0);
        out.put_u32(self.id);
        out.put_u8(self.is_replaying.into());
    }

    /// Reads subscriptions up to the end of the reader.
    pub fn read_all(reader: &mut Reader<'_>) -> Result<Vec<Subscription>, Fault> {
        let mut all = Vec::new();
        while !reader.is_empty() {
            let subscription = Subscription::new(reader.text()?, Options(reader.u8()?), reader.u32()?);
            all.push(Subscription { is_replaying: reader.flag()?, ..subscription });
        }
        Ok(all)
    }
}

/// The subscriptions of one session.
///
/// Filters without wildcards come first, and both parts are sorted. A home automation hub with thousands of exact
/// filters therefore pays one binary search for a message. The other filters are sorted by pattern, so a gateway with
/// `site/+/DEVICE/#` for each device pays a few searches for each level.
#[derive(Debug, Default)]
pub struct Subscriptions {
    rows: Vec<Subscription>,
    exact_count: u32,
    bytes: u32,
}

impl Subscriptions {
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.rows.iter()
    }

    pub fn get(&self, filter: &str) -> Option<&Subscription> {
        self.position(filter).ok().map(|at| &self.rows[at])
    }

    /// Adds a subscription, or replaces the subscription with the same filter.
    pub fn insert(&mut self, subscription: Subscription) {
        match self.position(&subscription.filter) {
            Ok(at) => self.rows[at] = subscription,
            Err(at) => {
                self.exact_count += u32::from(is_exact(&subscription.filter));
                self.bytes += subscription.bytes() as u32;
                if self.rows.is_empty() {
                    self.rows.reserve_exact(1);
                }
                self.rows.insert(at, subscription);
            }
        }
    }

    pub fn remove(&mut self, filter: &str) -> Option<Subscription> {
        let removed = self.rows.remove(self.position(filter).ok()?);
        self.exact_count -= u32::from(is_exact(filter));
        self.bytes -= removed.bytes() as u32;
        self.rows.shrink_to(2 * self.rows.len());
        Some(removed)
    }

    pub fn end_replay(&mut self, filter: &str) {
        if let Ok(at) = self.position(filter) {
            self.rows[at].is_replaying = false;
        }
    }

    /// The subscriptions of a consumer that match a topic name.
    pub fn matching(&self, consumer: u16, name: &[u8]) -> impl Iterator<Item = &Subscription> {
        let (exact, others) = self.rows.split_at(self.exact_count as usize);
        let found = exact.binary_search_by(|row| row.filter.as_bytes().cmp(name)).ok().filter(|_| consumer == 0);
        let (scanned, searched) = others.split_at(if others.len() <= SCANNED_MAX { others.len() } else { 0 });
        let mut runs = Vec::new();
        search(searched, 0, Some(name), &mut runs);
        let others = scanned.iter().chain(runs.into_iter().flatten());
        let others = others.filter(move |row| row.consumer == consumer);
        let others = others.filter(move |row| topic::matches(row.pattern().as_bytes(), name));
        found.map(|at| &exact[at]).into_iter().chain(others)
    }

    pub fn has_consumer(&self, consumer: u16) -> bool {
        consumer == 0 || self.rows[self.exact_count as usize..].iter().any(|row| row.consumer == consumer)
    }

    fn position(&self, filter: &str) -> Result<usize, usize> {
        self.rows.binary_search_by_key(&sort_key(filter), |row| sort_key(&row.filter))
    }
}

fn sort_key(filter: &str) -> (Option<&str>, &str) {
    ((!is_exact(filter)).then(|| topic::shared(filter).unwrap_or(filter)), filter)
}

/// Walks the sorted rows like a trie, and adds the rows whose levels fit a name to `runs`.
///
/// The patterns share their first `at` bytes. `levels` is the rest of the name, or `None` behind the last level.
fn search<'a>(rows: &'a [Subscription], at: usize, levels: Option<&[u8]>, runs: &mut Vec<&'a [Subscription]>) {
    if rows.is_empty() {
        return;
    }
    runs.push(narrow(rows, at, b"#"));
    let Some(levels) = levels else { return };
    let level = topic::levels(levels).next().unwrap_or_default();
    let rest = levels.get(level.len() + 1..);
    for wanted in [&b"+"[..], level] {
        let rows = narrow(rows, at, wanted);
        let end = at + wanted.len();
        if rest.is_none() {
            runs.push(&rows[..rows.partition_point(|row| row.pattern().len() == end)]);
        }
        search(narrow(rows, end, b"/"), end + 1, rest, runs);
    }
}

/// The rows whose patterns continue with `next`. The patterns must share their first `at` bytes.
fn narrow<'a>(rows: &'a [Subscription], at: usize, next: &[u8]) -> &'a [Subscription] {
    let rows = &rows[rows.partition_point(|row| row.pattern().as_bytes()[at..] < *next)..];
    &rows[..rows.partition_point(|row| row.pattern().as_bytes()[at..].starts_with(next))]
}

fn is_exact(filter: &str) -> bool {
    !filter.contains(['+', '#']) && topic::shared(filter).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn subscribed(filters: impl IntoIterator<Item = String>) -> Subscriptions {
        let mut subscriptions = Subscriptions::default();
        filters.into_iter().for_each(|filter| subscriptions.insert(Subscription::new(&filter, Options(0), 0)));
        subscriptions
    }

    proptest! {
        #[test]
        fn the_search_finds_the_same_filters_as_a_full_scan(
            filters in prop::collection::vec("([$]share/s/)?((a|a!|[+]|)/){0,3}(a|a/|[+]|#)", 0..60),
            name in "((a|a!|)/){0,3}(a|a!|/)",
        ) {
            let subscriptions = subscribed(filters);
            let scanned = subscriptions.iter().filter(|row| topic::matches(row.pattern().as_bytes(), name.as_bytes()));
            let mut found: Vec<_> = subscriptions.matching(0, name.as_bytes()).collect();
            found.sort_by_key(|row| subscriptions.position(&row.filter));
            prop_assert!(found.into_iter().eq(scanned));
        }
    }

    #[test]
    fn a_message_meets_only_the_filter_of_its_own_device() {
        for form in ["site/hall/N/#", "site/+/N/state", "+/+/N/#", "$share/g/+/hall/N/+"] {
            let subscriptions = subscribed((0..1_000).map(|device| form.replace('N', &device.to_string())));
            let mut runs = Vec::new();
            search(&subscriptions.rows, 0, Some(b"site/hall/7/state"), &mut runs);
            assert_eq!(runs.concat(), [Subscription::new(&form.replace('N', "7"), Options(0), 0)]);
        }
    }
}
