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
/// filters therefore pays one binary search for a message.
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
        let others = others.iter().filter(move |row| row.consumer == consumer);
        let others = others.filter(move |row| topic::matches(row.pattern().as_bytes(), name));
        found.map(|at| &exact[at]).into_iter().chain(others)
    }

    pub fn has_consumer(&self, consumer: u16) -> bool {
        consumer == 0 || self.rows[self.exact_count as usize..].iter().any(|row| row.consumer == consumer)
    }

    fn position(&self, filter: &str) -> Result<usize, usize> {
        let wanted = (!is_exact(filter), filter);
        self.rows.binary_search_by(|row| (!is_exact(&row.filter), &*row.filter).cmp(&wanted))
    }
}

fn is_exact(filter: &str) -> bool {
    !filter.contains(['+', '#']) && topic::shared(filter).is_none()
}
