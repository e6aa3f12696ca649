// SPDX-License-Identifier: Apache-2.0
//! Creates, changes and lists schedules.
//!
//! Owns: their shapes, the merge of a change, and the meaning of each state. Must not know: how a schedule fires.

use super::home_shard::{ask, require_on_queue, walk_schedules};
use super::rows;
use super::shapes::{DeliveryState, TriggerTarget};
use crate::admin::error::optional;
use crate::admin::listing::{Key, Row, Selector};
use crate::admin::{Admin, AdminError, Page, Query, Result, Saved};
use kernel::auth::Action;
use model::format::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_events::definitions::{Kind, Target};
use service_events::requests::{DescribeSchedule, PutSchedule, ScheduleStatus};
use service_events::schedule::Schedule as Stored;

/// Creates or changes a schedule. An absent field keeps its value. The creator becomes the owner.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchedule {
    /// Five fields of cron, or EventBridge's `cron(…)`, `rate(…)` or `at(…)`. A new schedule needs this field.
    pub expression: Option<String>,
    /// A name such as `Europe/Berlin`. The default is `UTC`.
    pub time_zone: Option<String>,
    /// The receiver, without a transform or a group. A new schedule needs this field.
    pub target: Option<TriggerTarget>,
    /// The data of each event, of at most 64 KiB. The default is `{}`.
    pub payload: Option<String>,
    /// A firing that is later than this is skipped. The default is 24 hours.
    pub age_ms_max: Option<u64>,
}

/// Publishes an event at each of its times. The counts survive a restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The name.
    pub name: String,
    /// The times.
    pub expression: String,
    /// The time zone of the expression.
    pub time_zone: String,
    /// The receiver.
    pub target: TriggerTarget,
    /// The data of each event.
    pub payload: String,
    /// A firing that is later than this is skipped.
    pub age_ms_max: u64,
    /// The state.
    pub state: DeliveryState,
    /// The reason of a pause, or the reason why a due firing waits.
    pub reason: Option<String>,
    /// The user whose current rights apply; null for the owner of the data directory.
    pub owner: Option<String>,
    /// The time of the first firing that is neither published nor skipped, in milliseconds since 1970.
    pub next_at_ms: Option<u64>,
    /// The published firings.
    pub fired: u64,
    /// The scheduled time of the latest published firing, in milliseconds since 1970.
    pub fired_at_ms: Option<u64>,
    /// The firings that were too late, or fell into a user's pause.
    pub skipped: u64,
    /// The scheduled time of the latest skipped firing, in milliseconds since 1970.
    pub skipped_at_ms: Option<u64>,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Milliseconds since 1970.
    pub changed_at_ms: u64,
}

impl Row for Schedule {
    const PLURAL: &'static str = "schedules";
    const KEY: &'static [&'static str] = &["name"];
}

impl From<ScheduleStatus> for Schedule {
    fn from(ScheduleStatus { schedule, status, start_ms, progress, delay }: ScheduleStatus) -> Schedule {
        let next_at_ms = schedule.times(start_ms).ok().and_then(|times| times.next_ms(progress.from_ms));
        let (state, reason) = match rows::state(status.pause) {
            (DeliveryState::Running, _) if delay.is_some() => (DeliveryState::Failing, delay),
            (DeliveryState::Running, _) if next_at_ms.is_none() => (DeliveryState::Finished, None),
            other => other,
        };
        Schedule {
            name: schedule.name,
            expression: schedule.expression,
            time_zone: schedule.time_zone,
            target: Target { to: schedule.target, transform: None }.into(),
            payload: schedule.payload,
            age_ms_max: schedule.age_ms_max,
            state,
            reason,
            owner: status.owner.user,
            next_at_ms,
            fired: progress.fired,
            fired_at_ms: progress.fired_ms,
            skipped: progress.skipped,
            skipped_at_ms: progress.skipped_ms,
            created_at_ms: status.created_ms,
            changed_at_ms: status.changed_ms,
        }
    }
}

impl Admin {
    pub async fn schedules(&self, namespace: &str, query: &Query) -> Result<Page<Schedule>> {
        let scope = self.enter_events(namespace)?;
        let mut selector = Selector::new(query)?;
        walk_schedules(&scope, |status| selector.offer(Key::named(&status.schedule.name.clone()), status)).await?;
        Ok(selector.finish().map(Schedule::from))
    }

    pub async fn schedule(&self, namespace: &str, name: &str) -> Result<Schedule> {
        ask(&self.enter_events(namespace)?, DescribeSchedule(name.to_owned())).await.map(Schedule::from)
    }

    /// Creates a schedule, or changes the given parts of a schedule.
    ///
    /// # Errors
    /// `Invalid` for a bad field, and for an expression without a future time. `Forbidden` names the missing right.
    pub async fn save_schedule(&self, namespace: &str, name: &str, new: NewSchedule) -> Result<Saved> {
        let scope = self.enter_changing_events(namespace)?;
        self.require_format(Format::V5, "a schedule")?;
        require_on_queue(&scope, Kind::Schedule, name, Action::Create)?;
        let old = optional(ask(&scope, DescribeSchedule(name.to_owned())).await)?.map(|status| status.schedule);
        let may_change = old.is_some();
        let schedule = merged(name, old.clone(), new)?;
        // The shard checks again, but a search in vain must not keep the shard from its other work.
        if old.is_none_or(|old| !old.has_times_of(&schedule)) {
            schedule.check_times(self.host.now().wall_ms).map_err(AdminError::invalid)?;
        }
        let times = format!("{} in {} to {}", schedule.expression, schedule.time_zone, schedule.target);
        let created = ask(&scope, PutSchedule { schedule, may_change }).await?.is_created;
        let change = if created { "created" } else { "changed" };
        self.audit_events(&scope, Kind::Schedule, name, format_args!("{change}: {times}"));
        Ok(Saved { created })
    }
}

fn merged(name: &str, old: Option<Stored>, new: NewSchedule) -> Result<Stored> {
    let target = match new.target.map(TriggerTarget::into_definition).transpose()? {
        Some(Target { transform: Some(_), .. }) => {
            return Err(AdminError::invalid("a schedule's target takes no transform: give a payload"));
        }
        target => target.map(|target| target.to),
    };
    let fresh = || {
        Some(Stored {
            name: name.to_owned(),
            expression: new.expression.clone()?,
            time_zone: Stored::TIME_ZONE_DEFAULT.to_owned(),
            target: target.clone()?,
            payload: Stored::PAYLOAD_DEFAULT.to_owned(),
            age_ms_max: Stored::AGE_MS_DEFAULT,
        })
    };
    let old =
        old.or_else(fresh).ok_or_else(|| AdminError::invalid("a new schedule needs an expression and a target"))?;
    Ok(Stored {
        name: old.name,
        expression: new.expression.unwrap_or(old.expression),
        time_zone: new.time_zone.unwrap_or(old.time_zone),
        target: target.unwrap_or(old.target),
        payload: new.payload.unwrap_or(old.payload),
        age_ms_max: new.age_ms_max.unwrap_or(old.age_ms_max),
    })
}
