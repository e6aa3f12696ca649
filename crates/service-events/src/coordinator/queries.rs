// SPDX-License-Identifier: Apache-2.0
//! Shows definitions with their stats, and takes the sender's stats.
//!
//! Owns: who may see a definition. Must not know: how a definition changes.
//! Invariant: no answer holds a secret, and an unauthenticated client cannot tell whether a name exists.

use super::store::{Entry, Id};
use super::{Call, Decided, Events, cut};
use crate::definitions::{Kind, OAuthClient, Webhook};
use crate::requests::{ATTEMPTS_MAX, Attempt, DescribeTrigger, DescribeWebhook, EventsError, ListTriggers};
use crate::requests::{DefinitionStatus, ListWebhooks, Offsets, Page, Report, TriggerStatus, WebhookStatus};
use borsh::BorshSerialize;
use kernel::Ctx;
use kernel::api::coordinator::Decision;
use kernel::auth::{Action, Resource};
use model::TopicId;

/// A page ends with the row that crosses this size.
pub(super) const PAGE_BYTES: usize = 1024 * 1024;

pub(super) fn not_found(id: &Id) -> EventsError {
    EventsError::NotFound(format!("the {id} does not exist"))
}

fn may_see(ctx: &Ctx, id: &Id, entry: Option<&Entry>) -> bool {
    let owner = entry.and_then(|entry| entry.definition.owner.user.as_deref());
    let may = |name: &String, action| ctx.allows(Resource::Queue { namespace: ctx.namespace, name }, action);
    // Nobody needs the right to read a queue that never exists, so the right to configure its name is enough.
    let sees = |name: &String| may(name, Action::Browse) || (!id.kind.has_queues() && may(name, Action::Create));
    (owner.is_some() && owner == ctx.user().map(|user| &**user)) || id.guarded_names().iter().any(sees)
}

pub(super) fn status(entry: &Entry) -> DefinitionStatus {
    let definition = &entry.definition;
    DefinitionStatus {
        owner: definition.owner.clone(),
        pause: entry.pause().cloned(),
        revision: definition.revision,
        created_ms: definition.created_ms,
        changed_ms: definition.changed_ms,
    }
}

fn webhook_status(call: &Call, entry: &Entry, attempts_max: usize) -> Option<WebhookStatus> {
    let (webhook, secrets) = entry.definition.webhook()?;
    let until_ms = secrets.previous.as_ref().map(|(_, until_ms)| *until_ms);
    let oauth = webhook.oauth.clone().map(|client| Box::new(OAuthClient { secret: None, ..*client }));
    Some(WebhookStatus {
        webhook: Webhook { oauth, ..webhook.clone() },
        status: status(entry),
        header_names: secrets.headers.iter().map(|(name, _)| name.clone()).collect(),
        previous_secret_until_ms: until_ms.filter(|until_ms| *until_ms > call.now.wall_ms),
        counts: entry.webhook_counts,
        failure_streak: entry.failure_streak,
        attempts: entry.attempts.iter().take(attempts_max).cloned().collect(),
    })
}

impl Events {
    pub(super) fn list_triggers(&self, call: &Call, request: &ListTriggers) -> Decision {
        let page = self.page(call, Kind::Trigger, request.after.as_deref(), |_, entry| self.trigger_status(entry));
        call.answer::<ListTriggers>(page, Decision::default())
    }

    pub(super) fn list_webhooks(&self, call: &Call, request: &ListWebhooks) -> Decision {
        let page = self.page(call, Kind::Webhook, request.after.as_deref(), |_, entry| webhook_status(call, entry, 1));
        call.answer::<ListWebhooks>(page, Decision::default())
    }

    pub(super) fn describe_trigger(&self, call: &Call, DescribeTrigger(name): DescribeTrigger) -> Decided {
        let status = self.describe(call, Kind::Trigger, name, |_, entry| self.trigger_status(entry))?;
        Ok(call.answer::<DescribeTrigger>(status, Decision::default()))
    }

    pub(super) fn describe_webhook(&self, call: &Call, DescribeWebhook(name): DescribeWebhook) -> Decided {
        let status = self.describe(call, Kind::Webhook, name, |_, entry| webhook_status(call, entry, ATTEMPTS_MAX))?;
        Ok(call.answer::<DescribeWebhook>(status, Decision::default()))
    }

    pub(super) fn take_report(&mut self, call: &Call, Report(reports): Report) -> Decision {
        for report in reports {
            let id = Id { namespace: call.ctx.namespace, kind: Kind::Webhook, name: report.name };
            let Some(entry) = self.store.entries.get_mut(&id) else { continue };
            let counts = &mut entry.webhook_counts;
            let more = report.counts;
            counts.delivered += more.delivered;
            counts.failed += more.failed;
            counts.dead += more.dead;
            counts.replies += more.replies;
            counts.took_us += more.took_us;
            entry.failure_streak = report.failure_streak;
            for attempt in report.attempts {
                entry.attempts.truncate(ATTEMPTS_MAX - 1);
                entry.attempts.push_front(Attempt { id: cut(attempt.id), error: attempt.error.map(cut), ..attempt });
            }
        }
        call.answer::<Report>((), Decision::default())
    }

    pub(super) fn describe<T>(
        &self,
        call: &Call,
        kind: Kind,
        name: String,
        status: impl FnOnce(&Id, &Entry) -> Option<T>,
    ) -> Result<T, EventsError> {
        let id = Id { namespace: call.ctx.namespace, kind, name };
        let entry = self.store.entries.get(&id);
        let name = &kind.queue(&id.name);
        // The second question writes the log line of the refusal.
        if !may_see(&call.ctx, &id, entry)
            && !call.ctx.may(Resource::Queue { namespace: id.namespace, name }, Action::Browse)
        {
            return Err(EventsError::Denied(format!("seeing the {id} needs the right to read queue {name}")));
        }
        entry.and_then(|entry| status(&id, entry)).ok_or_else(|| not_found(&id))
    }

    pub(super) fn page<T: BorshSerialize>(
        &self,
        call: &Call,
        kind: Kind,
        after: Option<&str>,
        status: impl Fn(&Id, &Entry) -> Option<T>,
    ) -> Page<T> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (id, entry) in self.store.starting_at(call.ctx.namespace, kind, after.unwrap_or_default()) {
            if Some(&*id.name) == after || !may_see(&call.ctx, id, Some(entry)) {
                continue;
            }
            if bytes >= PAGE_BYTES {
                return Page { rows, has_more: true };
            }
            let row = status(id, entry);
            bytes += borsh::object_length(&row).unwrap_or(PAGE_BYTES);
            rows.extend(row);
        }
        Page { rows, has_more: false }
    }

    fn trigger_status(&self, entry: &Entry) -> Option<TriggerStatus> {
        let (trigger, run) = entry.definition.trigger()?;
        let topic = TopicId(run.topic);
        let offsets = self.store.cursors(run).iter().map(|it| it.offset).collect();
        let cursors = Offsets { topic, offsets };
        Some(TriggerStatus {
            trigger: trigger.clone(),
            status: status(entry),
            replay_count: cursors.backlog(&Offsets { topic, offsets: run.replay_ends.clone() }),
            cursors,
            stats: entry.trigger_stats.clone(),
        })
    }
}
