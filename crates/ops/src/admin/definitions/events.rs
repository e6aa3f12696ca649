// SPDX-License-Identifier: Apache-2.0
//! The sections of triggers, webhooks, schedules and inbound webhooks.
//!
//! A new definition belongs to its owner from its first moment.

use super::{Effect, Found, Object, Role, Section, Shape, parse, picked};
use crate::admin::events::home_shard::{walk_inbound, walk_schedules, walk_triggers, walk_webhooks};
use crate::admin::events::inbound::{InboundWebhook, NewInboundWebhook};
use crate::admin::events::schedules::{NewSchedule, Schedule};
use crate::admin::events::shapes::{NewPause, NewTrigger, NewWebhook, TriggerTarget};
use crate::admin::events::{Kind, rows};
use crate::admin::loss::Loss;
use crate::admin::{Admin, AdminError, Result};
use serde_json::{Value, json};
use service_events::definitions::{Cause, Owner, Pause, Webhook};
use service_events::requests::{InboundStatus, ScheduleStatus, TriggerStatus, WebhookStatus};
use service_events::schedule::Schedule as StoredSchedule;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for an owner who was deleted. A later user of the former name must inherit nothing at another broker either.
const DELETED_OWNER: &str = "<deleted>";

pub static TRIGGERS: Section = Section {
    shape: Shape {
        extra: &["name", "owner", "paused"],
        defaults: || json!({ "pattern": {}, "paused": false }),
        ..Shape::NAMED
    },
    check: Section::parses::<NewTrigger>,
    list: pending!(|admin, namespace| triggers(admin, namespace).await),
    compare: Section::safe,
    put: pending!(|it| {
        it.creator()?.save_trigger(&it.namespace, it.name(), it.request()?).await?;
        pause_new(it, Kind::Trigger).await.map(|()| None)
    }),
    loss: pending!(|it| it.admin.trigger_loss(&it.namespace, it.name()).await),
    delete: pending!(|it| it.admin.delete_definition(&it.namespace, Kind::Trigger, it.name()).await),
};

pub static WEBHOOKS: Section = Section {
    shape: Shape {
        extra: &["name", "owner", "paused", "header_names"],
        defaults: || {
            let Webhook { in_flight_max, timeout_ms, age_ms_max, queue_bytes_max, .. } = Webhook::new("", "");
            json!({
                "paused": false, "header_names": [], "mode": "binary", "ordered": false, "reply_topic": "",
                "rate_max": 0, "in_flight_max": in_flight_max, "timeout_ms": timeout_ms, "age_ms_max": age_ms_max,
                "queue_bytes_max": queue_bytes_max, "attempts_max": 0, "forwarded_headers": [],
                "oauth_token_url": "", "oauth_client_id": "", "oauth_scopes": [],
                "dead_letter_queue": "",
            })
        },
        secrets: &["secret", "headers", "full_url", "oauth_client_secret"],
        ..Shape::NAMED
    },
    check: |it| match rows::shown_url(it.text("url")) {
        shown if shown == it.text("url") => Section::parses::<NewWebhook>(it),
        shown => Err(AdminError::invalid(format!("write the url as {shown}, and give full_url as a secret"))),
    },
    list: pending!(|admin, namespace| webhooks(admin, namespace).await),
    compare: pending!(|it| {
        for field in ["header_names", "forwarded_headers"] {
            it.row[field] = json!(lowercase(&parse::<Vec<String>>(&it.row[field])?));
        }
        let is_lowered = |field: &str| it.row[field].as_u64() < it.current[field].as_u64();
        if !is_lowered("age_ms_max") && !is_lowered("queue_bytes_max") {
            return Ok(Effect::Safe);
        }
        let skipped = it.admin.webhook(&it.namespace, it.name()).await?.backlog;
        Ok(Effect::Shortens(Loss { deleted: 0, skipped, upper_bound: skipped > 0 }))
    }),
    put: pending!(|it| put_webhook(it).await),
    loss: pending!(|it| it.admin.webhook_loss(&it.namespace, it.name()).await),
    delete: pending!(|it| it.admin.delete_definition(&it.namespace, Kind::Webhook, it.name()).await),
};

pub static SCHEDULES: Section = Section {
    shape: Shape {
        extra: &["name", "owner", "paused"],
        defaults: || {
            json!({
                "paused": false, "time_zone": StoredSchedule::TIME_ZONE_DEFAULT,
                "payload": StoredSchedule::PAYLOAD_DEFAULT, "age_ms_max": StoredSchedule::AGE_MS_DEFAULT,
            })
        },
        ..Shape::NAMED
    },
    check: Section::parses::<NewSchedule>,
    list: pending!(|admin, namespace| schedules(admin, namespace).await),
    compare: Section::safe,
    put: pending!(|it| {
        it.creator()?.save_schedule(&it.namespace, it.name(), it.request()?).await?;
        pause_new(it, Kind::Schedule).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_definition(&it.namespace, Kind::Schedule, it.name()).await),
};

pub static INBOUND_WEBHOOKS: Section = Section {
    shape: Shape {
        extra: &["name", "owner", "paused"],
        defaults: || json!({ "paused": false }),
        secrets: &["secret"],
        ..Shape::NAMED
    },
    check: Section::parses::<NewInboundWebhook>,
    list: pending!(|admin, namespace| inbound_webhooks(admin, namespace).await),
    compare: Section::safe,
    put: pending!(|it| {
        // A random secret would make the webhook refuse everything that the provider sends.
        let secret = it.differs("provider").then(|| it.required_secret("secret")).transpose()?;
        let new = NewInboundWebhook { secret, ..it.request()? };
        it.creator()?.save_inbound_webhook(&it.namespace, it.name(), new).await?;
        pause_new(it, Kind::InboundWebhook).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_definition(&it.namespace, Kind::InboundWebhook, it.name()).await),
};

impl Admin {
    /// The names of the queues that belong to the triggers and webhooks which the caller may see.
    pub async fn event_queues(&self, namespace: &str) -> Result<BTreeSet<String>> {
        let scope = self.enter(namespace)?;
        let mut names = BTreeSet::new();
        let mut add = |kind: Kind, name: &str| names.extend([kind.queue(name), kind.dead_queue(name)]);
        walk_triggers(&scope, |it| add(Kind::Trigger, &it.trigger.name)).await?;
        walk_webhooks(&scope, |it| add(Kind::Webhook, &it.webhook.name)).await?;
        Ok(names)
    }
}

fn with_status(mut row: Value, owner: &Owner, pause: Option<&Pause>) -> Value {
    let cause = pause.map(|pause| pause.cause);
    row["owner"] = if cause == Some(Cause::OwnerDeleted) { json!(DELETED_OWNER) } else { json!(owner.user) };
    row["paused"] = json!(cause == Some(Cause::User));
    row
}

async fn triggers(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let mut all = Vec::new();
    let add = |TriggerStatus { trigger, status, cursors, .. }| {
        let has_topic = scope.catalog().by_name(&scope.ctx, &trigger.topic).is_some_and(|it| it.id == cursors.topic);
        let targets: Vec<TriggerTarget> = trigger.targets.into_iter().map(Into::into).collect();
        let pattern: Value = serde_json::from_str(&trigger.pattern).unwrap_or_else(|_| trigger.pattern.as_str().into());
        let row = json!({ "name": trigger.name, "topic": trigger.topic, "pattern": pattern, "targets": targets });
        let role = if has_topic { Role::Declared } else { Role::Broken("its topic was deleted") };
        all.push(Found { row: with_status(row, &status.owner, status.pause.as_ref()), role });
    };
    walk_triggers(&scope, add).await?;
    Ok(all)
}

async fn webhooks(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let request = json!(NewWebhook::default());
    let settable = super::fields(&request).map(|(field, _)| field.as_str()).chain(["name"]);
    let fields: Vec<_> = settable.filter(|field| !WEBHOOKS.shape.secrets.contains(field)).collect();
    let mut all = Vec::new();
    let add = |found: WebhookStatus| {
        let status = found.status.clone();
        let shown = rows::webhook(found, None, None);
        let mut row = picked(&shown, &fields);
        row["header_names"] = json!(lowercase(&shown.headers));
        all.push(Found::declared(with_status(row, &status.owner, status.pause.as_ref())));
    };
    walk_webhooks(&admin.enter(namespace)?, add).await?;
    Ok(all)
}

async fn schedules(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let now_ms = admin.host.now().wall_ms;
    let mut all = Vec::new();
    let add = |found: ScheduleStatus| {
        let status = found.status.clone();
        let role = match found.schedule.check_times(now_ms) {
            Err(_) => Role::Broken("its last time has passed"),
            Ok(()) => role_of(status.pause.as_ref()),
        };
        let row =
            picked(&Schedule::from(found), &["name", "expression", "time_zone", "target", "payload", "age_ms_max"]);
        all.push(Found { row: with_status(row, &status.owner, status.pause.as_ref()), role });
    };
    walk_schedules(&admin.enter(namespace)?, add).await?;
    Ok(all)
}

async fn inbound_webhooks(admin: &Admin, namespace: &str) -> Result<Vec<Found>> {
    let scope = admin.enter(namespace)?;
    let mut all = Vec::new();
    let add = |found: InboundStatus| {
        let status = found.status.clone();
        let row = picked(&InboundWebhook::of(&scope, found), &["name", "provider", "topic"]);
        let pause = status.pause.as_ref();
        all.push(Found { row: with_status(row, &status.owner, pause), role: role_of(pause) });
    };
    walk_inbound(&scope, add).await?;
    Ok(all)
}

fn role_of(pause: Option<&Pause>) -> Role {
    let lacks_topic = pause.is_some_and(|pause| pause.cause == Cause::Topic);
    if lacks_topic { Role::Broken("its topic was deleted") } else { Role::Declared }
}

async fn put_webhook(object: &Object) -> Result<Option<&'static str>> {
    let mut webhook: NewWebhook = object.request()?;
    if !object.differs("url") {
        webhook.url = None;
    } else if object.text("url").contains('…') {
        let url: String = object.required_secret("full_url")?;
        if rows::shown_url(&url) != object.text("url") {
            return Err(AdminError::invalid("the secret full_url does not fit the url"));
        }
        webhook.url = Some(url);
    }
    // Otherwise a person who may only edit the file could send the stored credentials to another address.
    if object.differs("header_names") || object.differs("url") {
        let names: BTreeSet<String> = parse(&object.row["header_names"])?;
        let headers: BTreeMap<String, String> =
            if names.is_empty() { BTreeMap::new() } else { object.required_secret("headers")? };
        if lowercase(headers.keys()) != names {
            return Err(AdminError::invalid("the secret headers do not fit header_names"));
        }
        webhook.headers = Some(headers);
    }
    let is_moved = ["url", "oauth_token_url", "oauth_client_id", "oauth_scopes"].iter().any(|it| object.differs(it));
    if is_moved && !object.text("oauth_token_url").is_empty() {
        webhook.oauth_client_secret = Some(object.required_secret("oauth_client_secret")?);
    }
    if object.is_new() {
        webhook.secret = object.secret("secret")?;
    }
    // The creator counts as the giver of the headers, and may send them elsewhere. That must not be the owner.
    let headers = webhook.headers.take_if(|headers| object.is_new() && !headers.is_empty());
    let saved = object.creator()?.save_webhook(&object.namespace, object.name(), webhook).await?;
    pause_new(object, Kind::Webhook).await?;
    if headers.is_some() {
        object
            .admin
            .save_webhook(&object.namespace, object.name(), NewWebhook { headers, ..NewWebhook::default() })
            .await?;
    }
    Ok(saved.secret.map(|_| "it signs with a random secret; `polylog webhook rotate` shows a new one"))
}

async fn pause_new(object: &Object, kind: Kind) -> Result<()> {
    if object.is_new() && object.row["paused"] == true {
        object.admin.pause_definition(&object.namespace, kind, object.name(), NewPause::default()).await?;
    }
    Ok(())
}

fn lowercase<'a>(names: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    names.into_iter().map(|name| name.to_ascii_lowercase()).collect()
}
