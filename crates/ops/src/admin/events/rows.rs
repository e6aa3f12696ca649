// SPDX-License-Identifier: Apache-2.0
//! Joins a definition's status with the ends of its topic and the depths of its queues.
//!
//! Owns: the meaning of a backlog and of each state, and the hidden parts of a URL. Must not know: who may see a row.

use super::home_shard::{walk_inbound, walk_schedules, walk_triggers, walk_webhooks};
use super::inbound::InboundWebhook;
use super::schedules::Schedule;
use super::shapes::{AttemptOutcome, DeliveryState, Trigger, Webhook, WebhookAttempt, WebhookMode};
use crate::admin::error::optional;
use crate::admin::host::Host;
use crate::admin::scope::report;
use crate::admin::{Result, Scope, topics};
use kernel::Command;
use kernel::api::query::QueueQuery;
use kernel::auth::Principal;
use kernel::ledger::queue::Depth;
use kernel::mirror::GapList;
use model::TopicId;
use service_events::definitions::{Cause, Kind, Mode, Pause};
use service_events::requests::{self, Attempt, TriggerStatus, WebhookStatus};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;

const QUEUE_MISSING: &str = "the webhook's queue is deleted; save the webhook again to get a new queue";

/// All definitions of one namespace, without the patterns and targets of triggers and the payloads of schedules.
pub struct Census {
    pub namespace: Arc<str>,
    pub triggers: Vec<Trigger>,
    pub webhooks: Vec<Webhook>,
    pub schedules: Vec<Schedule>,
    pub inbound: Vec<InboundWebhook>,
}

impl Census {
    /// Checks no right.
    ///
    /// # Errors
    /// The namespace is gone, or its shard does not answer.
    pub async fn of(host: &Arc<dyn Host>, namespace: &str) -> Result<Census> {
        let scope = Scope::system(host, namespace)?;
        let mut found_triggers = Vec::new();
        let mut found_webhooks = Vec::new();
        let keep = |mut status: TriggerStatus| {
            (status.trigger.pattern, status.trigger.targets) = Default::default();
            found_triggers.push(status);
        };
        walk_triggers(&scope, keep).await?;
        walk_webhooks(&scope, |status| found_webhooks.push(status)).await?;
        let triggers = triggers(&scope, found_triggers).await?;
        let webhooks = webhooks(&scope, found_webhooks).await?;
        let mut schedules = Vec::new();
        walk_schedules(&scope, |status| schedules.push(Schedule { payload: String::new(), ..status.into() })).await?;
        let mut inbound = Vec::new();
        walk_inbound(&scope, |status| inbound.push(InboundWebhook::of(&scope, status))).await?;
        Ok(Census { namespace: scope.name, triggers, webhooks, schedules, inbound })
    }
}

pub(super) async fn triggers(scope: &Scope, statuses: Vec<TriggerStatus>) -> Result<Vec<Trigger>> {
    let scope = as_broker(scope);
    let queues = statuses.iter().map(|status| Kind::Trigger.dead_queue(&status.trigger.name)).collect();
    let depths = depths(&scope, queues).await?;
    let mut ranges = BTreeMap::new();
    let mut rows = Vec::new();
    let mut is_answered = true;
    for (status, dead) in statuses.into_iter().zip(depths) {
        let topic = status.cursors.topic;
        // A shard that has let one request time out would do so for every further topic.
        if is_answered && let Entry::Vacant(place) = ranges.entry(topic) {
            is_answered = stored_ranges(&scope, topic).await.map(|found| place.insert(found)).is_ok();
        }
        rows.push(trigger(status, ranges.get(&topic), &dead.unwrap_or_default(), scope.host.now().wall_ms));
    }
    Ok(rows)
}

pub(super) async fn webhooks(scope: &Scope, statuses: Vec<WebhookStatus>) -> Result<Vec<Webhook>> {
    let names = statuses.iter().map(|status| &status.webhook.name);
    let queues = names.flat_map(|name| [Kind::Webhook.queue(name), Kind::Webhook.dead_queue(name)]).collect();
    let depths = depths(&as_broker(scope), queues).await?;
    let rows = statuses.into_iter().zip(depths.as_chunks::<2>().0);
    Ok(rows.map(|(status, [waiting, dead])| webhook(status, waiting.as_ref(), dead.as_ref())).collect())
}

pub(super) fn attempt(attempt: Attempt) -> WebhookAttempt {
    let Attempt { at_ms, id, event_id, number, status, error, took_us, outcome } = attempt;
    let outcome = match outcome {
        requests::AttemptOutcome::Delivered => AttemptOutcome::Delivered,
        requests::AttemptOutcome::Retried => AttemptOutcome::Retried,
        requests::AttemptOutcome::Dead => AttemptOutcome::Dead,
        requests::AttemptOutcome::Paused => AttemptOutcome::Stopped,
    };
    WebhookAttempt { at_ms, id, event_id, number, status, error, took_ms: took_us.div_ceil(1000), outcome }
}

fn as_broker(scope: &Scope) -> Scope {
    // Unchecked: the coordinator has shown the caller these definitions, and the stats are part of a definition.
    scope.acting_as(Principal::System)
}

/// A missing queue has no depth.
async fn depths(scope: &Scope, queues: Vec<String>) -> Result<Vec<Option<Depth>>> {
    let queries =
        queues.into_iter().map(|name| Command::DescribeQueues(QueueQuery::Queue { name: name.into() })).collect();
    let depth = |reply| Ok(optional(report(reply))?.and_then(|mut it| it.queues.pop()).map(|it| it.depth));
    scope.ask_all(queries).await?.into_iter().map(depth).collect()
}

/// The offsets that each partition holds, and its gaps. A deleted topic has no partitions.
async fn stored_ranges(scope: &Scope, id: TopicId) -> Result<Vec<(Range<u64>, GapList)>> {
    let Some(topic) = scope.catalog().by_id(&scope.ctx, id).cloned() else { return Ok(Vec::new()) };
    let described = topics::describe(scope, &topic.partitions).await?;
    let ranges = described.into_iter().map(|found| found.map_or(0..0, |it| it.start.0..it.high.0));
    Ok(ranges.zip((0..).map(|index| scope.catalog().gaps_at(&topic, index))).collect())
}

fn count(depth: &Depth) -> u64 {
    depth.ready + depth.leased + depth.held
}

pub(super) fn state(pause: Option<Pause>) -> (DeliveryState, Option<String>) {
    let Some(Pause { cause, reason }) = pause else { return (DeliveryState::Running, None) };
    let state =
        if matches!(cause, Cause::User | Cause::Mirror) { DeliveryState::Paused } else { DeliveryState::Stopped };
    (state, Some(reason).filter(|reason| !reason.is_empty()))
}

fn trigger(status: TriggerStatus, ranges: Option<&Vec<(Range<u64>, GapList)>>, dead: &Depth, now_ms: u64) -> Trigger {
    let TriggerStatus { trigger, status: current_status, cursors, replay_count, stats } = status;
    let sum = |offsets: fn(&Range<u64>, u64) -> Range<u64>| {
        let cursors = cursors.offsets.iter().copied().chain(std::iter::repeat(0));
        ranges.map(|ranges| {
            ranges.iter().zip(cursors).map(|((range, gaps), cursor)| gaps.count_in(offsets(range, cursor))).sum::<u64>()
        })
    };
    // The router counts a loss only when the router reads, so a paused trigger would hide its loss.
    let overtaken = sum(|range, cursor| cursor..range.start).filter(|_| current_status.pause.is_some());
    let (state, reason) = state(current_status.pause);
    let (last_error_ms, last_error) = stats.last_error.unzip();
    Trigger {
        name: trigger.name,
        topic: trigger.topic,
        pattern: serde_json::from_str(&trigger.pattern).unwrap_or_default(),
        targets: trigger.targets.into_iter().map(Into::into).collect(),
        state,
        reason,
        owner: current_status.owner.user,
        backlog: sum(|range, cursor| cursor.max(range.start)..range.end),
        replaying: replay_count,
        matched: stats.matched,
        delivered: stats.delivered,
        dead: stats.dead,
        lost: stats.lost + overtaken.unwrap_or(0),
        lost_at_ms: if overtaken > Some(0) { Some(now_ms) } else { stats.lost_ms },
        dead_letters: count(dead),
        matched_at_ms: stats.matched_ms,
        last_error,
        last_error_ms,
        created_at_ms: current_status.created_ms,
        changed_at_ms: current_status.changed_ms,
    }
}

pub fn webhook(status: WebhookStatus, waiting: Option<&Depth>, dead: Option<&Depth>) -> Webhook {
    let WebhookStatus {
        webhook,
        status: current_status,
        header_names,
        previous_secret_until_ms,
        counts,
        failure_streak,
        attempts,
    } = status;
    let backlog = waiting.map_or(0, count);
    let (state, reason) = match state(current_status.pause) {
        (DeliveryState::Running, _) if waiting.is_none() => (DeliveryState::Stopped, Some(QUEUE_MISSING.to_owned())),
        (DeliveryState::Running, _) if failure_streak > 0 && backlog > 0 => (DeliveryState::Failing, None),
        other => other,
    };
    Webhook {
        name: webhook.name,
        url: shown_url(&webhook.url),
        headers: header_names,
        mode: if webhook.mode == Mode::Binary { WebhookMode::Binary } else { WebhookMode::Structured },
        ordered: webhook.is_ordered,
        reply_topic: webhook.reply_topic,
        rate_max: webhook.rate_max,
        in_flight_max: webhook.in_flight_max,
        timeout_ms: webhook.timeout_ms,
        age_ms_max: webhook.age_ms_max,
        queue_bytes_max: webhook.queue_bytes_max,
        attempts_max: webhook.attempts_max,
        forwarded_headers: webhook.forwarded_headers,
        oauth_token_url: webhook.oauth.as_ref().map(|client| client.token_url.clone()),
        oauth_client_id: webhook.oauth.as_ref().map(|client| client.id.clone()),
        oauth_scopes: webhook.oauth.map(|client| client.scopes).unwrap_or_default(),
        dead_letter_queue: webhook.dead_letter_queue,
        previous_secret_until_ms,
        state,
        reason,
        owner: current_status.owner.user,
        backlog,
        backlog_bytes: waiting.map_or(0, |depth| depth.bytes),
        dead_letters: dead.map_or(0, count),
        delivered: counts.delivered,
        failed: counts.failed,
        dead: counts.dead,
        replies: counts.replies,
        took_ms: counts.took_us / 1000,
        failure_streak,
        last_attempt: attempts.into_iter().next().map(attempt),
        created_at_ms: current_status.created_ms,
        changed_at_ms: current_status.changed_ms,
    }
}

/// Hides the parts of a URL in which services expect a token: the password, the query, and the long segments of the
/// path, which Slack, Teams and Discord use.
pub fn shown_url(url: &str) -> String {
    const TOKEN_BYTES_MIN: usize = 20;
    let (start, query) = url.split_once(['?', '#']).map_or((url, ""), |(start, _)| (start, "?…"));
    let (scheme, rest) = start.split_at(start.find("://").map_or(0, |at| at + "://".len()));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (login, host) = authority.rfind('@').map_or(("", authority), |at| ("…", &authority[at..]));
    let segments: Vec<_> = path.split('/').map(|part| if part.len() < TOKEN_BYTES_MIN { part } else { "…" }).collect();
    format!("{scheme}{login}{host}{}{query}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_shown_url_has_no_password_and_no_query() {
        let urls = ["https://a.test/in/@b", "https://ann:p@ss@a.test:1/in?token=t", "http://a.test?u=a@b"];
        let shown = ["https://a.test/in/@b", "https://…@a.test:1/in?…", "http://a.test?…"];
        assert_eq!(urls.map(super::shown_url), shown);
        assert_eq!(
            super::shown_url("https://a.test/services/T01/aB3dE6gH9jK2mN5pQ8sT1vW4"),
            "https://a.test/services/T01/…"
        );
    }
}
