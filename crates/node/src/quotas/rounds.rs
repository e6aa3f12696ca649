// SPDX-License-Identifier: Apache-2.0
//! Once a second, sets the present limit of every rate, and tells the other nodes this node's use.
//!
//! ```text
//! limit on this node = quota * share (cluster::shares, by demand) * factor (adaptive.rs, by headroom)
//! ```
//! Owns: the timer and the order of a round. Must not know: the arithmetic of either machine.
//! Invariant: the last report of a silent node counts until that node is dead or has left.

use super::accounts::QuotaAccount;
use super::adaptive::{Headroom, Load};
use super::rate_control::{QuotaRound, RateControl};
use super::reports::{Entry, Report};
use crate::node::Node;
use cluster::shares::Demand;
use kernel::Shard;
use kernel::auth::quotas::{Allowance, Measure, Quotas};
use ops::admin::limits::{LimitReason, Reading};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

const ROUND: Duration = Duration::from_secs(1);

/// Runs the rounds. Never returns.
pub async fn run(node: Arc<Node>) {
    let listening = Arc::downgrade(&node);
    node.peer_requests.report_reader.get_or_init(|| {
        Box::new(move |from, bytes| match (listening.upgrade(), serde_json::from_slice(bytes)) {
            (Some(node), Ok(report)) => node.usage.accounts.hear(from, report),
            (_, Err(error)) => tracing::debug!(node = from.0, %error, "cannot read a report on quotas"),
            (None, _) => {}
        })
    });
    let mut since = Instant::now();
    let mut busy_time = node.loops.busy_time();
    let mut parked_count = None;
    loop {
        tokio::time::sleep(ROUND).await;
        let seconds = std::mem::replace(&mut since, Instant::now()).elapsed().as_secs_f64();
        let before = std::mem::replace(&mut busy_time, node.loops.busy_time());
        let busy = (busy_time.saturating_sub(before).as_secs_f64() / seconds).min(1.0);
        node.metrics.busy_percent.set((100.0 * busy).round() as u64);

        let access = node.catalog.load().access.clone();
        let has_bursts = access.quotas.all().any(|(_, amounts)| amounts.contains_key(&Measure::Burst));
        let before = std::mem::replace(&mut parked_count, has_bursts.then(|| parked_publishes(&node)));
        let is_parking = before.is_some() && parked_count > before;
        let view = node.peers.get().map(|peers| peers.view()).unwrap_or_default();
        let counts = |id| !access.quotas.is_empty() && view.nodes.get(&id).is_some_and(|it| it.state.is_running());
        let reports = node.usage.accounts.take_reports(counts);
        let slowdown = node.usage.fairness.slowdown(node.metrics.quotas.bursting.get() > 0);
        let headroom = Load { busy, is_parking: is_parking || reports.is_parking(), slowdown }.headroom();

        let round = QuotaRound { now_us: node.clock.mono_us(), seconds, headroom };
        let mut entries = Vec::new();
        let mut throttled = 0;
        let mut bursting = 0;
        for (allowance, account) in current_accounts(&node, &access.quotas) {
            let mut demand = Demand::default();
            let open_count = account.open_count.load(Relaxed);
            if account.measure.is_rate() {
                let ceiling = access.quotas.get(&allowance.subject, Measure::Burst).map_or(1.0, |burst| burst.get());
                let control = &mut *account.control.lock();
                let was_bursting = control.burst.factor > 1.0;
                demand = control.end_round(&account, round, ceiling, &reports.demands(&account.name));
                throttled += u64::from(demand.is_throttled);
                bursting += u64::from(control.burst.factor > 1.0);
                node.metrics.quotas.cuts.add(u64::from(was_bursting && matches!(headroom, Headroom::Short(_))));
            }
            if demand != Demand::default() || open_count > 0 {
                entries.push(Entry::new(account.name.clone(), demand, open_count));
            }
        }
        node.metrics.quotas.throttled.set(throttled);
        node.metrics.quotas.bursting.set(bursting);
        if view.nodes.len() > 1 && !access.quotas.is_empty() {
            node.peer_requests.report(&Report::new(is_parking, entries).encode());
        }
    }
}

/// The present use of each quota that has clients on this node.
pub fn readings(node: &Node) -> Vec<Reading> {
    let access = node.catalog.load().access.clone();
    let now_us = node.clock.mono_us();
    let reading = |(allowance, account): (Arc<Allowance>, Arc<QuotaAccount>)| {
        let RateControl { share, burst, used_per_s, throttled_us, .. } = *account.control.lock();
        let open_count = account.open_count.load(Relaxed) as f64;
        let throttled_for_ms = throttled_us.map(|(since_us, _)| now_us.saturating_sub(since_us) / 1000);
        let (used, share, reason) = match account.measure.is_rate() {
            true => (used_per_s, share, burst.reason),
            false => (open_count, 1.0, LimitReason::Fixed),
        };
        let is_active = used > 0.0 || throttled_for_ms.is_some();
        is_active.then_some(Reading { allowance, used, share, factor: burst.factor, reason, throttled_for_ms })
    };
    current_accounts(node, &access.quotas).filter_map(reading).collect()
}

/// An account outlives a change of its quota.
fn current_accounts(node: &Node, quotas: &Quotas) -> impl Iterator<Item = (Arc<Allowance>, Arc<QuotaAccount>)> {
    let all = node.usage.accounts.all().into_iter();
    all.filter(|(allowance, _)| quotas.get(&allowance.subject, allowance.measure) == Some(allowance.amount))
}

fn parked_publishes(node: &Arc<Node>) -> u64 {
    let count = |shard: &Shard| shard.stats().parked_publishes;
    node.shards.iter().filter_map(|mailbox| mailbox.with(node, count)).sum()
}
