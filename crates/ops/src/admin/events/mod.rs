// SPDX-License-Identifier: Apache-2.0
//! Triggers, webhooks, schedules and inbound webhooks. This file holds the operations that all kinds share.
//!
//! | file | owns |
//! |---|---|
//! | `shapes.rs`, `targets.rs` | the requests and answers, and the short text of a target |
//! | `triggers.rs`, `trials.rs` | the operations on triggers, and the test of a definition |
//! | `webhooks.rs` | the operations on webhooks, their secrets and their addresses |
//! | `schedules.rs` | the operations on schedules, with their shapes |
//! | `inbound.rs` | the same for inbound webhooks, and the check of their requests |
//! | `sns.rs` | SNS's subscriptions, which are triggers and webhooks |
//! | `rows.rs` | backlogs and states, for callers, metrics and alerts |
//! | `home_shard.rs` | the way to the coordinator of `service-events` |
//!
//! A caller needs no tag. The coordinator checks each request against the caller's rights on the definition's queues.
//! Invariant: no answer, error or audit line holds a given secret, a header's value, or a URL's password or query.
//! Must not know: how an event travels.

pub(super) mod home_shard;
pub mod inbound;
pub(super) mod rows;
pub mod schedules;
pub mod shapes;
mod sns;
mod targets;
mod trials;
mod triggers;
mod webhooks;

pub use rows::Census;
pub use service_events::definitions::Kind;

use super::dead_letters::shapes::{NewJob, StartedJob};
use super::{Admin, AdminError, Result};
use home_shard::ask;
use model::format::Format;
use service_events::requests::{Delete, DescribeTrigger, DescribeWebhook, Resume, SetOwner, SetPause};
use shapes::{NewOwner, NewPause};

impl Admin {
    /// Deletes a definition, with its waiting events and its dead letters.
    pub async fn delete_definition(&self, namespace: &str, kind: Kind, name: &str) -> Result<()> {
        let scope = self.enter_changing_events(namespace)?;
        ask(&scope, Delete(kind, name.to_owned())).await?;
        self.audit_events(&scope, kind, name, "deleted");
        Ok(())
    }

    /// Events wait until [`Admin::resume_definition`].
    pub async fn pause_definition(&self, namespace: &str, kind: Kind, name: &str, pause: NewPause) -> Result<()> {
        let scope = self.enter_changing_events(namespace)?;
        ask(&scope, SetPause::by_user(kind, name, &pause.reason.unwrap_or_default())).await?;
        self.audit_events(&scope, kind, name, "paused");
        Ok(())
    }

    /// # Errors
    /// `Conflict` while the owner is deleted or lacks a right. The text names that right.
    pub async fn resume_definition(&self, namespace: &str, kind: Kind, name: &str) -> Result<()> {
        let scope = self.enter_changing_events(namespace)?;
        ask(&scope, Resume(kind, name.to_owned())).await?;
        self.audit_events(&scope, kind, name, "resumed");
        Ok(())
    }

    /// The definition acts with the new owner's rights from now on, also for the events that have waited.
    ///
    /// # Errors
    /// `Forbidden` if the new owner lacks a right, or if a caller who is no administrator names another user.
    pub async fn set_definition_owner(&self, namespace: &str, kind: Kind, name: &str, new: NewOwner) -> Result<()> {
        let scope = self.enter_changing_events(namespace)?;
        self.require_format(Format::V5, "a change of owner")?;
        let former = ask(&scope, SetOwner { kind, name: name.to_owned(), user: new.user.clone() }).await?;
        let owners = [former.user.as_deref(), new.user.as_deref().or(scope.ctx.user().map(|user| &**user))];
        let [from, to] = owners.map(|user| user.map_or("the operator".to_owned(), |user| format!("user {user}")));
        self.audit_events(&scope, kind, name, format_args!("changed the owner from {from} to {to}"));
        Ok(())
    }

    /// Starts the job that gives a definition's dead letters another try.
    ///
    /// # Errors
    /// As for [`Admin::start_job`], but the caller needs no tag.
    pub async fn redrive_definition(&self, namespace: &str, kind: Kind, name: &str, job: NewJob) -> Result<StartedJob> {
        let scope = self.enter_events(namespace)?;
        if job.queue.is_some() || job.topic.is_some() {
            return Err(AdminError::invalid(format!("the {kind} names the source: leave out queue and topic")));
        }
        match kind {
            Kind::Trigger => ask(&scope, DescribeTrigger(name.to_owned())).await.map(drop)?,
            Kind::Webhook => ask(&scope, DescribeWebhook(name.to_owned())).await.map(drop)?,
            Kind::Schedule | Kind::InboundWebhook => {
                return Err(AdminError::invalid(format!("the {kind} has no dead letters")));
            }
        }
        self.start_redrive(namespace, NewJob { queue: Some(kind.dead_queue(name)), ..job }).await
    }
}
