// SPDX-License-Identifier: Apache-2.0
//! A node's requests to its object store: their number, their price, and whether the requests succeed.
//!
//! Owns: the cost estimate, which extends the last hour's requests to a month of 30 days.
//! Must not know: S3, keys or credentials.

use super::Counter;
use crate::api::shapes::BucketShape;
use crate::histogram::Histogram;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MONTH_S: u128 = 30 * 24 * 3600;
const WINDOW_MINUTES: u64 = 60;
/// Single failures are normal. Failures without any success for this long are trouble.
const PROBLEM_AFTER: Duration = Duration::from_secs(3);
/// A failure that no retry has confirmed for this long says nothing about the present.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(30);

/// A request's name on the bill. Each step of a multipart upload is a put, and each page of a listing is a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Put,
    Get,
    List,
    Delete,
}

impl RequestKind {
    pub const ALL: [RequestKind; 4] = [RequestKind::Put, RequestKind::Get, RequestKind::List, RequestKind::Delete];

    pub fn as_str(self) -> &'static str {
        match self {
            RequestKind::Put => "put",
            RequestKind::Get => "get",
            RequestKind::List => "list",
            RequestKind::Delete => "delete",
        }
    }
}

/// Prices in hundredths of any currency. A list costs as much as a put, and a delete is free.
#[derive(Clone, Copy, Debug, Default)]
pub struct Prices {
    pub million_puts_cents: u64,
    pub million_gets_cents: u64,
    pub tib_month_cents: u64,
}

/// The stats of one bucket.
#[derive(Debug)]
pub struct BucketMetrics {
    /// Bytes of request bodies.
    pub sent: Counter,
    /// Bytes of response bodies.
    pub received: Counter,
    url: String,
    prices: Prices,
    started: Instant,
    kinds: [KindMetrics; RequestKind::ALL.len()],
    /// Recent minutes since the start, each with its cost in millionths of a cent.
    minutes: Mutex<VecDeque<(u64, u64)>>,
}

/// The stats of one kind of request.
#[derive(Debug, Default)]
pub struct KindMetrics {
    /// Requests that got a response of any status.
    pub requests: Counter,
    /// Attempts without a definite answer.
    pub failures: Counter,
    pub duration: Histogram,
    streak: Mutex<Option<Streak>>,
}

/// The failures since the last success.
#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    why: String,
    is_problem: bool,
}

impl BucketMetrics {
    pub fn new(url: String, prices: Prices, started: Instant) -> BucketMetrics {
        BucketMetrics {
            sent: Default::default(),
            received: Default::default(),
            url,
            prices,
            started,
            kinds: Default::default(),
            minutes: Default::default(),
        }
    }

    pub fn of(&self, kind: RequestKind) -> &KindMetrics {
        &self.kinds[kind as usize]
    }

    /// Counts a request that has reached the store.
    pub fn count(&self, kind: RequestKind, sent_bytes: u64, now: Instant) {
        self.of(kind).requests.add(1);
        self.sent.add(sent_bytes);
        let price = match kind {
            RequestKind::Put | RequestKind::List => self.prices.million_puts_cents,
            RequestKind::Get => self.prices.million_gets_cents,
            RequestKind::Delete => 0,
        };
        let minute = (now - self.started).as_secs() / 60;
        let mut minutes = lock(&self.minutes);
        match minutes.back_mut() {
            Some((last, cost)) if *last >= minute => *cost += price,
            _ => minutes.push_back((minute, price)),
        }
        minutes.pop_front_if(|(oldest, _)| *oldest + WINDOW_MINUTES < minute);
    }

    /// The cost of a month of requests at the last hour's rate. A younger node uses its whole life, at least a minute.
    pub fn monthly_request_cents(&self, now: Instant) -> u64 {
        let age_s = (now - self.started).as_secs().max(60);
        let first = (age_s / 60).saturating_sub(WINDOW_MINUTES);
        let cost: u64 = lock(&self.minutes).iter().filter(|(minute, _)| *minute >= first).map(|(_, cost)| cost).sum();
        (u128::from(cost) * MONTH_S / u128::from(age_s - first * 60) / 1_000_000) as u64
    }

    pub fn monthly_storage_cents(&self, stored_bytes: u64) -> u64 {
        ((u128::from(stored_bytes) * u128::from(self.prices.tib_month_cents)) >> 40) as u64
    }

    /// The attempts of all kinds without a definite answer.
    pub fn failure_count(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.failures.get()).sum()
    }

    /// The store's words while puts or gets keep failing. A node can serve without lists and deletes.
    pub fn problem(&self, now: Instant) -> Option<String> {
        [RequestKind::Put, RequestKind::Get]
            .into_iter()
            .find_map(|kind| Some(format!("{}s to the bucket fail: {}", kind.as_str(), self.of(kind).problem(now)?)))
    }

    /// The bucket's part of `/v1/node`.
    pub fn shape(&self, stored_bytes: u64, now: Instant) -> BucketShape {
        BucketShape {
            url: self.url.clone(),
            problem: self.problem(now),
            requests: RequestKind::ALL.map(|kind| (kind.as_str().to_owned(), self.of(kind).requests.get())).into(),
            failures: self.failure_count(),
            sent_bytes: self.sent.get(),
            received_bytes: self.received.get(),
            monthly_request_cents: self.monthly_request_cents(now),
            monthly_storage_cents: self.monthly_storage_cents(stored_bytes),
        }
    }
}

impl KindMetrics {
    /// The store's words while these requests keep failing.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let streak = lock(&self.streak);
        let streak = streak.as_ref().filter(|streak| streak.is_problem && now - streak.last <= FAILURE_AGE_MAX)?;
        Some(streak.why.clone())
    }

    /// Records a definite answer. Returns whether the answer ends trouble.
    pub fn succeeded(&self) -> bool {
        lock(&self.streak).take().is_some_and(|streak| streak.is_problem)
    }

    /// Records a failed attempt. Returns whether the failure starts trouble, which a refusal does at once.
    pub fn failed(&self, why: String, is_refusal: bool, now: Instant) -> bool {
        self.failures.add(1);
        let mut streak = lock(&self.streak);
        let (first, was_problem) = streak.as_ref().map_or((now, false), |streak| (streak.first, streak.is_problem));
        let is_problem = was_problem || is_refusal || now - first >= PROBLEM_AFTER;
        *streak = Some(Streak { first, last: now, why, is_problem });
        is_problem && !was_problem
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_s3() -> (BucketMetrics, impl Fn(u64) -> Instant) {
        let prices = Prices { million_puts_cents: 500, million_gets_cents: 40, tib_month_cents: 2355 };
        let start = Instant::now();
        (BucketMetrics::new("s3://logs".into(), prices, start), move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn the_estimate_extends_the_last_hour_to_a_month() {
        for (kind, cents) in RequestKind::ALL.into_iter().zip([1296, 103, 1296, 0]) {
            let (bucket, at) = on_s3();
            for second in 0..7200 {
                assert!(second < 60 || bucket.monthly_request_cents(at(second)) == cents, "{kind:?} at {second}");
                bucket.count(kind, 0, at(second));
            }
            assert_eq!(lock(&bucket.minutes).len(), 61);
            assert_eq!([9000, 10_800].map(|second| bucket.monthly_request_cents(at(second))), [cents / 2, 0]);
        }
        assert_eq!(on_s3().0.monthly_storage_cents(2 << 40), 4710);
    }

    #[test]
    fn trouble_is_a_refusal_or_a_lasting_failure_of_one_kind() {
        let (bucket, at) = on_s3();
        let puts = bucket.of(RequestKind::Put);
        assert_eq!(
            [0, 2, 3, 4].map(|second| puts.failed("503".into(), false, at(second))),
            [false, false, true, false]
        );
        assert!(!bucket.of(RequestKind::Get).succeeded());
        assert_eq!(bucket.problem(at(5)).unwrap(), "puts to the bucket fail: 503");
        assert!(puts.succeeded());
        assert_eq!(bucket.problem(at(5)), None);
        assert!(puts.failed("403".into(), true, at(6)));
        assert_eq!(bucket.problem(at(60)), None);
    }
}
