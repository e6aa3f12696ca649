// SPDX-License-Identifier: Apache-2.0
//! The triggers, webhooks, schedules and inbound webhooks of all namespaces on `/metrics`.
//!
//! Owns: the names of these metrics, and the bound on their series. Must not know: how an event travels.

use crate::exporter::{Cache, Exporter, Scrape};
use ops::admin::ErrorKind;
use ops::admin::events::Census;
use ops::admin::events::inbound::InboundWebhook;
use ops::admin::events::schedules::Schedule;
use ops::admin::events::shapes::{Trigger, Webhook};
use ops::admin::host::{Host, Pending};
use ops::metrics::page::Measure::{Count, Seconds};
use ops::metrics::page::{Label, Page, Samples, render};
use std::fmt;
use std::sync::Arc;

#[derive(Default)]
pub struct EventExporter(Cache<Stats>);

/// Each definition with the labels of its namespace and its name.
#[derive(Default)]
struct Stats {
    triggers: Vec<(Vec<Label>, Trigger)>,
    webhooks: Vec<(Vec<Label>, Webhook)>,
    schedules: Vec<(Vec<Label>, Schedule)>,
    inbound: Vec<(Vec<Label>, InboundWebhook)>,
}

impl Exporter for EventExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async {
            let Some(host) = scrape.host else { return text(Arc::default()) };
            text(self.0.stats(count(host, scrape.series_max)).await)
        })
    }
}

async fn count(host: &Arc<dyn Host>, series_max: usize) -> Option<Stats> {
    let names: Vec<Arc<str>> = host.catalog().access.namespaces().map(|(name, _)| name.clone()).collect();
    let mut stats = Stats::default();
    for name in names {
        match Census::of(host, &name).await {
            Ok(census) => stats.add(census, series_max),
            Err(error) if error.kind == ErrorKind::NotFound => {}
            Err(_) => return None,
        }
    }
    Some(stats)
}

impl Stats {
    /// Definitions in trouble come first, so that the bound on series hides healthy definitions.
    fn add(&mut self, Census { namespace, triggers, webhooks, schedules, inbound }: Census, series_max: usize) {
        let labels = |name: &str| vec![("vhost", namespace.to_string()), ("name", name.to_owned())];
        self.triggers.extend(triggers.into_iter().map(|it| (labels(&it.name), it)));
        self.webhooks.extend(webhooks.into_iter().map(|it| (labels(&it.name), it)));
        self.schedules.extend(schedules.into_iter().map(|it| (labels(&it.name), it)));
        self.inbound.extend(inbound.into_iter().map(|it| (labels(&it.name), it)));
        if self.schedules.len().max(self.inbound.len()) > series_max {
            self.schedules.sort_by_key(|(_, it)| (it.state, it.skipped == 0));
            self.inbound.sort_by_key(|(_, it)| it.state);
            self.schedules.truncate(series_max);
            self.inbound.truncate(series_max);
        }
        if self.triggers.len().max(self.webhooks.len()) > series_max {
            self.triggers.sort_by_key(|(_, it)| (it.state, it.lost == 0));
            self.webhooks.sort_by_key(|(_, it)| it.state);
            self.triggers.truncate(series_max);
            self.webhooks.truncate(series_max);
        }
    }

    fn write_triggers(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let all = &self.triggers;
        let states = split(all, "state", |it| [(it.state.as_str(), 1)]);
        page.levels("trigger_state", Count, "1 for the present state of a trigger", states)?;
        let backlogs = all.iter().filter_map(|(labels, it)| Some((labels.clone(), it.backlog?))).collect();
        page.levels("trigger_backlog", Count, "Records that a trigger has not read yet", backlogs)?;
        page.counts("trigger_matches", Count, "Events that matched a trigger's pattern", each(all, |it| it.matched))?;
        let copies = split(all, "outcome", |it| [("delivered", it.delivered), ("dead", it.dead)]);
        page.counts("trigger_copies", Count, "Copies of events for a trigger's targets, by outcome", copies)?;
        let dead = each(all, |it| it.dead_letters);
        page.levels("trigger_dead_letters", Count, "Waiting dead letters of a trigger", dead)?;
        let help = "Records that retention removed before a trigger had read them";
        page.counts("trigger_lost_records", Count, help, each(all, |it| it.lost))
    }

    fn write_schedules(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let states = split(&self.schedules, "state", |it| [(it.state.as_str(), 1)]);
        page.levels("schedule_state", Count, "1 for the present state of a schedule", states)?;
        let firings = split(&self.schedules, "outcome", |it| [("fired", it.fired), ("skipped", it.skipped)]);
        page.counts("schedule_firings", Count, "Firings of a schedule, by outcome", firings)
    }

    fn write_inbound(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let states = split(&self.inbound, "state", |it| [(it.state.as_str(), 1)]);
        page.levels("inbound_webhook_state", Count, "1 for the present state of an inbound webhook", states)?;
        let checks = split(&self.inbound, "outcome", |it| [("verified", it.verified), ("refused", it.refused)]);
        page.counts("inbound_webhook_signatures", Count, "Signatures of an inbound webhook, by outcome", checks)
    }

    fn write_webhooks(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let all = &self.webhooks;
        let states = split(all, "state", |it| [(it.state.as_str(), 1)]);
        page.levels("webhook_state", Count, "1 for the present state of a webhook", states)?;
        page.levels("webhook_backlog", Count, "Events that wait for a webhook's endpoint", each(all, |it| it.backlog))?;
        let attempts = split(all, "outcome", |it| [("delivered", it.delivered), ("failed", it.failed)]);
        page.counts("webhook_attempts", Count, "Requests of a webhook, by outcome", attempts)?;
        let busy = each(all, |it| it.took_ms / 1000);
        page.counts("webhook_request", Seconds, "Duration of all requests of a webhook together", busy)?;
        page.counts(
            "webhook_replies",
            Count,
            "Events that reached a webhook's reply topic",
            each(all, |it| it.replies),
        )?;
        page.levels("webhook_dead_letters", Count, "Waiting dead letters of a webhook", each(all, |it| it.dead_letters))
    }
}

fn each<T>(all: &[(Vec<Label>, T)], stat: fn(&T) -> u64) -> Samples<u64> {
    all.iter().map(|(labels, it)| (labels.clone(), stat(it))).collect()
}

/// Like [`each`], with one sample for each value of a further label.
fn split<T, const N: usize>(
    all: &[(Vec<Label>, T)],
    label: &'static str,
    stats: fn(&T) -> [(&'static str, u64); N],
) -> Samples<u64> {
    let samples = |(labels, it): &(Vec<Label>, T)| {
        stats(it).map(|(word, value)| ([labels.clone(), vec![(label, word.to_owned())]].concat(), value))
    };
    all.iter().flat_map(samples).collect()
}

fn text(stats: Arc<Stats>) -> Result<String, fmt::Error> {
    render(move |page| {
        stats.write_triggers(page)?;
        stats.write_schedules(page)?;
        stats.write_inbound(page)?;
        stats.write_webhooks(page)
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A page with a sample for every family.
    pub fn example() -> Result<String, fmt::Error> {
        let mut both = serde_json::json!({
            "name": "a", "state": "running", "topic": "t", "pattern": {}, "targets": [],
            "url": "", "headers": [], "mode": "binary", "ordered": false,
            "expression": "", "time_zone": "", "target": {}, "payload": "", "fired": 0, "skipped": 0,
            "provider": "github", "path": "", "verified": 0, "refused": 0,
        });
        let counts = "backlog backlog_bytes replaying matched delivered failed dead lost dead_letters replies took_ms \
            failure_streak in_flight_max timeout_ms age_ms_max queue_bytes_max created_at_ms changed_at_ms";
        counts.split_whitespace().for_each(|field| both[field] = 0.into());
        let triggers = vec![serde_json::from_value(both.clone()).unwrap()];
        let inbound = vec![serde_json::from_value(both.clone()).unwrap()];
        let schedules = vec![serde_json::from_value(both.clone()).unwrap()];
        let mut stats = Stats::default();
        let webhooks = vec![serde_json::from_value(both).unwrap()];
        stats.add(Census { namespace: "/".into(), triggers, webhooks, schedules, inbound }, 1);
        text(Arc::new(stats))
    }
}
