// SPDX-License-Identifier: Apache-2.0
//! The topics and subscriptions that a client manages through SNS's API.
//!
//! A subscription is a trigger with one target and the transform `sns`. For HTTP, the target is the webhook of the same
//! name. The trigger's pattern is the only copy of the filter policy, so SNS shows what an operator has changed.
//! A confirmation token is the base64 of `NAME RANDOM NAMESPACE`, because the endpoint has no login to name either.
//! Owns: that mapping, and the token. Must not know: SNS's wire format, or the rules for its names and attributes.

use super::home_shard::{ask, require_on_queue, walk_triggers};
use super::rows::shown_url;
use super::shapes::{NewTrigger, NewWebhook, TriggerTarget, TriggerTransform};
use super::webhooks::enqueue;
use crate::admin::dialect::SettingChanges;
use crate::admin::error::optional;
use crate::admin::{Admin, AdminError, ErrorKind, Fields, Result, Scope, topics};
use contract::sns::{HTTP_HEADERS, SecretText, SnsFailure, SnsReply, SnsVerb, Subscription};
use kernel::api::command::TopicSettings;
use kernel::api::deduplication::WINDOW;
use kernel::api::origin::Origin;
use kernel::auth::Action;
use model::format::Format;
use model::{base64, batch};
use serde_json::{Value, json};
use service_events::aws::{self, MESSAGE_ATTRIBUTES};
use service_events::definitions::{Destination, Kind, Trigger};
use service_events::requests::{DescribeTrigger, TriggerStatus};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A message of 1 MiB must fit with its attributes, which a record holds twice: as headers, and with their types.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// AWS remembers the deduplication ids of a FIFO topic for five minutes.
const FIFO_WINDOW_MS: u32 = 300_000;
/// AWS gives an HTTP endpoint about a minute by default. A webhook's delays add up to 63 s before its seventh attempt.
const ATTEMPTS_BEFORE_REDRIVE: u32 = 7;
/// Every event has this attribute. The pattern of a pending subscription demands its absence, and so matches nothing.
/// A pause would not do: the endpoint would later get the messages from before its confirmation.
const PENDING_FIELD: &str = "specversion";

impl Admin {
    /// Serves a client, which needs no tag but every right of the topic, trigger or webhook.
    ///
    /// # Errors
    /// As for [`Admin::create_topic`], [`Admin::save_trigger`] and [`Admin::save_webhook`].
    pub async fn serve_sns(&self, namespace: &str, verb: SnsVerb) -> SnsReply {
        self.run_sns(namespace, verb).await.map_err(failure_of)
    }

    /// Lets a pending subscription deliver. A repeated confirmation changes nothing.
    ///
    /// # Errors
    /// The same refusal for a wrong token and for a missing object, because the caller may be anybody.
    pub async fn confirm_subscription(&self, token: &str) -> SnsReply {
        let confirmed = async {
            let invalid = || AdminError::invalid("invalid token");
            let text = base64::read_id(token).and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(invalid)?;
            let [name, _, namespace] = Vec::from_iter(text.splitn(3, ' '))[..] else { return Err(invalid()) };
            let found = async { describe(&self.enter_changing_events(namespace)?, name).await };
            let found = optional(found.await)?.filter(|it| it.delivery.token_hash == Some(aws::token_hash(token)));
            let mut subscription = found.ok_or_else(invalid)?;
            if std::mem::take(&mut subscription.is_pending) {
                let new = NewTrigger { pattern: Some(pattern_of(&subscription)?), ..NewTrigger::default() };
                self.save_trigger(namespace, name, new).await?;
                self.audit_events(&self.enter_events(namespace)?, Kind::Trigger, name, "confirmed with its token");
            }
            Ok(vec![subscription])
        };
        confirmed.await.map_err(failure_of)
    }

    async fn run_sns(&self, namespace: &str, verb: SnsVerb) -> Result<Vec<Subscription>> {
        let scope = self.enter_changing_events(namespace)?;
        let mut found = Vec::new();
        match verb {
            SnsVerb::CreateTopic { name, is_fifo, stored } => {
                create_topic(&scope, &name, is_fifo, stored).await?;
            }
            SnsVerb::Save { subscription, url } => self.subscribe(&scope, *subscription, url).await?,
            SnsVerb::Describe { name } => found.push(describe(&scope, &name).await?),
            SnsVerb::List { topic, after, count_max } => {
                let visit = |status: TriggerStatus| {
                    let Trigger { name, topic: own, .. } = &status.trigger;
                    if found.len() < count_max && *name > after && topic.as_ref().is_none_or(|topic| topic == own) {
                        found.extend(subscription_of(&scope, status));
                    }
                };
                walk_triggers(&scope, visit).await?;
            }
            SnsVerb::Delete { name } => self.unsubscribe(&scope, &name).await?,
            SnsVerb::DeleteOfTopic { topic } => {
                let mut names = Vec::new();
                let visit = |status: TriggerStatus| {
                    if status.trigger.topic == topic && !has_topic(&scope, &status) {
                        names.push(status.trigger.name);
                    }
                };
                walk_triggers(&scope, visit).await?;
                for name in names {
                    // Another user's subscription stays as a stopped trigger, with its dead letters.
                    match self.unsubscribe(&scope, &name).await {
                        Ok(()) | Err(AdminError { kind: ErrorKind::Forbidden, .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(found)
    }

    async fn subscribe(&self, scope: &Scope, mut it: Subscription, url: Option<SecretText>) -> Result<()> {
        self.require_format(Format::V5, "an SNS subscription")?;
        require_on_queue(scope, Kind::Trigger, &it.name, Action::Create)?;
        let pattern = pattern_of(&it)?;
        let old = optional(describe(scope, &it.name).await)?;
        let confirmation = url.as_ref().map(|SecretText(url)| {
            let random = base64::write_id(&self.host.random_bytes());
            let token = base64::write_id(format!("{} {random} {}", it.name, scope.name).as_bytes());
            it.delivery.token_hash = Some(aws::token_hash(&token));
            it.delivery.endpoint = shown_url(url);
            aws::confirmation(&it.delivery, &token, self.host.random_bytes(), self.host.now().wall_ms as i64)
        });
        let mut is_webhook_new = false;
        let dead_letter_queue = &it.delivery.dead_letter_queue;
        // Any other change leaves the webhook alone, whose number of attempts an operator may have chosen.
        let changes_webhook =
            url.is_some() || old.is_none_or(|old| old.delivery.dead_letter_queue != *dead_letter_queue);
        if it.queue.is_none() && changes_webhook {
            let webhook = NewWebhook {
                url: url.map(|SecretText(url)| url),
                forwarded_headers: Some(HTTP_HEADERS.map(str::to_owned).into()),
                attempts_max: Some(if dead_letter_queue.is_some() { ATTEMPTS_BEFORE_REDRIVE } else { 0 }),
                dead_letter_queue: Some(dead_letter_queue.clone().unwrap_or_default()),
                ..NewWebhook::default()
            };
            is_webhook_new = self.save_webhook(&scope.name, &it.name, webhook).await?.created;
        }
        let transform = TriggerTransform { sns: Some(json!(it.delivery).to_string()), ..TriggerTransform::default() };
        let webhook = it.queue.is_none().then(|| it.name.clone());
        let target = TriggerTarget { queue: it.queue, webhook, transform: Some(transform), ..TriggerTarget::default() };
        let new =
            NewTrigger { topic: Some(it.topic), pattern: Some(pattern), targets: Some(vec![target]), dry_run: None };
        if let Err(error) = self.save_trigger(&scope.name, &it.name, new).await {
            // After `Unavailable`, the trigger may exist.
            if is_webhook_new && error.kind != ErrorKind::Unavailable {
                self.delete_definition(&scope.name, Kind::Webhook, &it.name).await?;
            }
            return Err(error);
        }
        match confirmation {
            Some(record) => enqueue(scope, &it.name, batch::build(&[record], Origin::COPIED.numbering())).await,
            None => Ok(()),
        }
    }

    /// The trigger goes last, so that a repeated request finds what a crash has left.
    async fn unsubscribe(&self, scope: &Scope, name: &str) -> Result<()> {
        require_on_queue(scope, Kind::Trigger, name, Action::Delete)?;
        let status = optional(ask(scope, DescribeTrigger(name.to_owned())).await)?;
        let Some(trigger) = status.map(|it| it.trigger).filter(|it| it.sns_delivery().is_some()) else { return Ok(()) };
        if trigger.targets[0].to == Destination::Webhook(name.to_owned()) {
            optional(self.delete_definition(&scope.name, Kind::Webhook, name).await)?;
        }
        optional(self.delete_definition(&scope.name, Kind::Trigger, name).await).map(drop)
    }
}

async fn create_topic(scope: &Scope, name: &str, is_fifo: bool, own: BTreeMap<String, String>) -> Result<()> {
    let dialect = scope.host.log_dialect();
    dialect.check_topic_name(scope, name)?;
    // One partition gives a FIFO topic one sequence of numbers.
    let count = if is_fifo { 1 } else { dialect.default_partition_count(&scope.host.setting_values()) };
    let blank = TopicSettings::default();
    // Compaction would delete the earlier messages of a group, and refuse messages without one.
    let changes = [("max.message.bytes", BATCH_BYTES_MAX.to_string()), ("cleanup.policy", "delete".to_owned())];
    let changes = changes.into_iter().chain(is_fifo.then(|| (WINDOW, FIFO_WINDOW_MS.to_string())));
    let changes: SettingChanges = changes.map(|(name, value)| (name.to_owned(), Some(value))).collect();
    let settings = topics::settings_after(scope, Some(&blank), changes, count).await?;
    let own = own.into_iter().map(|(name, value)| (name.into(), value.into()));
    let stored: BTreeMap<Arc<str>, Arc<str>> = settings.stored.iter().cloned().chain(own).collect();
    let settings = TopicSettings { stored: stored.into_iter().collect(), ..settings };
    match topics::declare(scope, name, settings, count).await {
        // The instances of an application start together, and each creates the topic.
        Err(error) if error == kernel::api::error::DeclareError::Exists.into() => Ok(()),
        declared => declared,
    }
}

async fn describe(scope: &Scope, name: &str) -> Result<Subscription> {
    let status = ask(scope, DescribeTrigger(name.to_owned())).await?;
    subscription_of(scope, status).ok_or_else(|| AdminError::not_found("subscription", name))
}

fn has_topic(scope: &Scope, status: &TriggerStatus) -> bool {
    // Unchecked: a topic that the caller may not see still exists, and the answer shows nothing of that topic.
    let ctx = scope.ctx.unchecked();
    scope.catalog().by_name(&ctx, &status.trigger.topic).is_some_and(|topic| topic.id == status.cursors.topic)
}

/// `None` for any other trigger, and for a subscription whose topic was deleted.
fn subscription_of(scope: &Scope, status: TriggerStatus) -> Option<Subscription> {
    let delivery = status.trigger.sns_delivery().filter(|_| has_topic(scope, &status))?;
    let Trigger { name, topic, pattern, targets } = status.trigger;
    let pattern: Fields = serde_json::from_str(&pattern).ok()?;
    let to = &targets.first()?.to;
    Some(Subscription {
        name,
        topic,
        queue: to.queue().filter(|_| !matches!(to, Destination::Webhook(_))),
        filter_policy: pattern.get(filtered_field(delivery.filters_body)).map(Value::to_string),
        is_pending: pattern.contains_key(PENDING_FIELD),
        delivery,
    })
}

fn pattern_of(subscription: &Subscription) -> Result<Fields> {
    let mut pattern = Fields::new();
    if let Some(policy) = &subscription.filter_policy {
        let policy = serde_json::from_str(policy).map_err(|_| AdminError::invalid("the filter policy is no JSON"))?;
        pattern.insert(filtered_field(subscription.delivery.filters_body).to_owned(), policy);
    }
    if subscription.is_pending {
        pattern.insert(PENDING_FIELD.to_owned(), json!([{ "exists": false }]));
    }
    Ok(pattern)
}

fn filtered_field(filters_body: bool) -> &'static str {
    if filters_body { "data" } else { MESSAGE_ATTRIBUTES }
}

fn failure_of(AdminError { kind, text }: AdminError) -> SnsFailure {
    match kind {
        ErrorKind::Unauthenticated | ErrorKind::Forbidden => SnsFailure::Denied(text),
        ErrorKind::NotFound => SnsFailure::NotFound(text),
        ErrorKind::Invalid | ErrorKind::Conflict => SnsFailure::Refused(text),
        ErrorKind::Unavailable => SnsFailure::Unavailable(text),
    }
}
