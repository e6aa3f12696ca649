// SPDX-License-Identifier: Apache-2.0
//! The way to the coordinator of triggers and webhooks.
//!
//! Owns: the caller as the coordinator sees the caller, and the translation of refusals. Must not know: any shape.

use crate::admin::{Admin, AdminError, ErrorKind, Result, Scope};
use kernel::auth::{Action, Resource};
use model::format::Format;
use service_events::definitions::{Kind, check_name};
use service_events::requests::{EventsError, ListTriggers, ListWebhooks, Request, TriggerStatus, WebhookStatus};
use service_events::requests::{InboundStatus, ListInbound, ListSchedules, Page, ScheduleStatus};
use std::fmt::Display;

impl Admin {
    /// Refuses a SQL grant, because a definition outlives the grant's session.
    pub(super) fn enter_events(&self, namespace: &str) -> Result<Scope> {
        self.require_own_login()?;
        let scope = self.enter_as_client(namespace)?;
        Ok(self.named(scope))
    }

    pub(super) fn enter_changing_events(&self, namespace: &str) -> Result<Scope> {
        let scope = self.enter_events(namespace)?;
        self.check_changeable(&scope).map(|()| scope)
    }

    pub(super) fn audit_events(&self, scope: &Scope, kind: Kind, name: &str, change: impl Display) {
        self.trusted(&scope.name).requester().changed(format_args!("{kind} {name}"), change);
    }
}

/// Checks a right on a definition's queue, before the node does any work for the caller.
pub(super) fn require_on_queue(scope: &Scope, kind: Kind, name: &str, action: Action) -> Result<()> {
    check_name(name).map_err(AdminError::invalid)?;
    let queue = kind.queue(name);
    if scope.ctx.may(Resource::Queue { namespace: scope.ctx.namespace, name: &queue }, action) {
        return Ok(());
    }
    let right = if action == Action::Write { "write" } else { "configure" };
    Err(AdminError::forbidden(format!("the user may not {right} the queue {queue:?}")))
}

pub(super) async fn ask<R: Request + Send>(scope: &Scope, request: R) -> Result<R::Answer> {
    let command = request.command();
    R::answer(scope.ask(command).await?).map_err(error_of)
}

/// Visits the triggers that the scope may see. Memory holds one chunk at a time.
pub async fn walk_triggers(scope: &Scope, visit: impl FnMut(TriggerStatus)) -> Result<()> {
    walk(scope, |after| ListTriggers { after }, |it| &it.trigger.name, visit).await
}

/// Like [`walk_triggers`].
pub async fn walk_webhooks(scope: &Scope, visit: impl FnMut(WebhookStatus)) -> Result<()> {
    walk(scope, |after| ListWebhooks { after }, |it| &it.webhook.name, visit).await
}

/// Like [`walk_triggers`].
pub async fn walk_schedules(scope: &Scope, visit: impl FnMut(ScheduleStatus)) -> Result<()> {
    if has_format_5(scope) { walk(scope, ListSchedules, |it| &it.schedule.name, visit).await } else { Ok(()) }
}

/// Like [`walk_triggers`].
pub async fn walk_inbound(scope: &Scope, visit: impl FnMut(InboundStatus)) -> Result<()> {
    if has_format_5(scope) { walk(scope, ListInbound, |it| &it.webhook.name, visit).await } else { Ok(()) }
}

/// Before format 5, the home shard may run on a node that does not know the newer kinds, and none of them exists.
pub(super) fn has_format_5(scope: &Scope) -> bool {
    scope.catalog().format().allows(Format::V5)
}

async fn walk<T: Send, R: Request<Answer = Page<T>> + Send>(
    scope: &Scope,
    request: fn(Option<String>) -> R,
    name: fn(&T) -> &String,
    mut visit: impl FnMut(T),
) -> Result<()> {
    let mut next = Some(None);
    while let Some(after) = next {
        let page = ask(scope, request(after)).await?;
        next = page.rows.last().filter(|_| page.has_more).map(|last| Some(name(last).clone()));
        page.rows.into_iter().for_each(&mut visit);
    }
    Ok(())
}

fn error_of(error: EventsError) -> AdminError {
    let kind = match &error {
        EventsError::Shard(error) => return error.clone().into(),
        EventsError::Denied(_) => ErrorKind::Forbidden,
        EventsError::NotFound(_) => ErrorKind::NotFound,
        EventsError::Invalid(_) => ErrorKind::Invalid,
        EventsError::Conflict(_) | EventsError::Full(_) => ErrorKind::Conflict,
        EventsError::Malformed => ErrorKind::Unavailable,
    };
    AdminError::new(kind, error.to_string())
}
