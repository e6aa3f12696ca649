// SPDX-License-Identifier: Apache-2.0
//! Saves schedules, and fires them from the coordinator's own timer.
//!
//! ```text
//! timer -> one atomic inline command for each due schedule -> store the progress of those that passed
//! ```
//! Owns: the timers, the event of a firing, and the fate of a late firing. Must not know: what an expression means.
//!
//! Invariants:
//! - A schedule's position passes a firing if and only if the same frame holds the event, or counts the firing as
//!   skipped. A crash or a take-over therefore neither loses nor repeats a firing.
//! - A position never moves back, so a wall clock that is set back repeats no firing.

use super::changes::require_rights;
use super::queries::status;
use super::rounds::route_to;
use super::store::{Body, Definition, Entry, Id, Start};
use super::{Acting, Call, Decided, Events, cut};
use crate::debts::Debts;
use crate::definitions::{Destination, Kind, ORIGIN};
use crate::requests::{DescribeSchedule, EventsError, ListSchedules, PutSchedule, ScheduleStatus};
use crate::router::pending::{self, BACKOFF_US};
use crate::schedule::{Progress, Schedule, Times};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use kernel::api::coordinator::{Decision, InlineCommand, InlineResult, KvPair, LogCapacity, PaidBy};
use kernel::api::queue::{Atomic, QueueError, Route};
use kernel::{Command, Ctx, Reply};
use model::batch::{self, NewRecord};
use model::cloud_event::{Attribute, CloudEvent, DATA_CONTENT_TYPE};
use model::{Now, RequestId};
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

/// One decision looks at this many schedules, and so holds at most 2 MiB of payloads.
const SCHEDULES_MAX: usize = 32;
/// One decision skips at most this many firings of a schedule. The next decision goes on.
const SKIPS_MAX: u64 = 256;
/// Timers follow the monotonic clock, so a schedule notices a step of the wall clock only after this time.
const SLEEP_MS_MAX: u64 = 60_000;
const EVENT_TYPE: &str = "polylog.schedule";

/// The monotonic time at which each working schedule needs another look.
#[derive(Default)]
pub(super) struct Timers {
    by_id: BTreeMap<Id, u64>,
    by_time: BTreeSet<(u64, Id)>,
    /// The time of the latest look. A woken schedule gets this time, and so waits behind all that were due before.
    now_us: u64,
    debts: Debts,
    /// The wall clock has jumped far ahead, or the broker has been down for hours.
    pub is_clock_doubted: bool,
    pub log_capacity: LogCapacity,
}

/// A firing whose inline command is under way.
pub(super) struct Firing {
    id: Id,
    /// The progress once the event is stored.
    progress: Progress,
    bytes: usize,
}

/// The next work of one schedule.
enum Step {
    /// The schedule is deleted, paused or stopped, or has no further firing.
    Rest,
    Sleep {
        until_us: u64,
    },
    /// A firing is due, and must wait for this reason.
    Delay(String),
    Skip(Progress),
    Fire(Progress, Ctx, Box<Route>),
}

impl Timers {
    pub fn first_us(&self) -> Option<u64> {
        self.by_time.first().map(|(due_us, _)| *due_us)
    }

    /// Does nothing for another kind of definition.
    pub fn wake(&mut self, id: &Id) {
        if id.kind == Kind::Schedule {
            self.set(id.clone(), self.now_us);
        }
    }

    fn set(&mut self, id: Id, due_us: u64) {
        if let Some(former_us) = self.by_id.insert(id.clone(), due_us) {
            self.by_time.remove(&(former_us, id.clone()));
        }
        self.by_time.insert((due_us, id));
    }

    fn pop_due(&mut self) -> Option<Id> {
        self.first_us().filter(|due_us| *due_us <= self.now_us)?;
        let (_, id) = self.by_time.pop_first()?;
        self.by_id.remove(&id);
        Some(id)
    }
}

impl Events {
    pub(super) fn put_schedule(&mut self, call: &Call, PutSchedule { schedule, may_change }: PutSchedule) -> Decided {
        let id = Id { namespace: call.ctx.namespace, kind: Kind::Schedule, name: schedule.name.clone() };
        let before = self.admit(call, &id, may_change)?;
        schedule.check().map_err(EventsError::Invalid)?;
        require_rights(call, &id, schedule.target.missing_right(&call.ctx))?;
        self.find_target(call, &schedule.target)?;
        let now_ms = call.now.wall_ms;
        let former = before.as_ref().and_then(Definition::schedule);
        if let Some((_, start)) = former.filter(|(former, _)| former.has_times_of(&schedule)) {
            return self.begin_saving(call, id, before, Body::Schedule(schedule, start));
        }
        schedule.check_times(now_ms).map_err(EventsError::Invalid)?;
        let open_ms = former.and_then(|(former, start)| {
            former.times(start.at_ms).ok()?.next_ms(self.store.progress_of(&id, start).from_ms)
        });
        let start = Start { at_ms: now_ms, resumed_ms: 0 };
        let decision = self.begin_saving(call, id.clone(), before, Body::Schedule(schedule, start))?;
        if let Some(open_ms) = open_ms.filter(|open_ms| *open_ms < now_ms) {
            let outcome =
                format_args!("the new expression drops the firings that have waited since {}", rfc3339(open_ms));
            call.ctx.refused(&id, "schedules", outcome);
        }
        Ok(decision)
    }

    pub(super) fn list_schedules(&self, call: &Call, ListSchedules(after): ListSchedules) -> Decision {
        let page = self.page(call, Kind::Schedule, after.as_deref(), |id, entry| self.schedule_status(id, entry));
        call.answer::<ListSchedules>(page, Decision::default())
    }

    pub(super) fn describe_schedule(&self, call: &Call, DescribeSchedule(name): DescribeSchedule) -> Decided {
        let status = self.describe(call, Kind::Schedule, name, |id, entry| self.schedule_status(id, entry))?;
        Ok(call.answer::<DescribeSchedule>(status, Decision::default()))
    }

    fn schedule_status(&self, id: &Id, entry: &Entry) -> Option<ScheduleStatus> {
        let (schedule, start) = entry.definition.schedule()?;
        Some(ScheduleStatus {
            schedule: schedule.clone(),
            status: status(entry),
            start_ms: start.at_ms,
            progress: self.store.progress_of(id, start),
            delay: entry.delay.clone(),
        })
    }

    /// The first half of the firings that are due. Their results reach `end_firings` within the same frame.
    pub(super) fn begin_firings(&mut self, now: Now) -> Decision {
        self.timers.now_us = now.mono_us;
        let mut decision = Decision::default();
        let mut firings = Vec::new();
        let due: Vec<Id> = std::iter::from_fn(|| self.timers.pop_due()).take(SCHEDULES_MAX).collect();
        for id in due {
            match self.step(now, &id).unwrap_or(Step::Rest) {
                Step::Rest => self.end_delay(&id),
                Step::Sleep { until_us } => {
                    self.end_delay(&id);
                    self.timers.set(id, until_us);
                }
                Step::Delay(reason) => self.delay(now, id, reason),
                Step::Skip(progress) => add_progress(&mut decision, &id, &progress),
                Step::Fire(progress, ctx, route) => {
                    let request_id = RequestId(firings.len() as u64);
                    firings.push(Firing { id, progress, bytes: route.batch.bytes().len() });
                    let command = Command::Atomic(Box::new(Atomic { routes: vec![*route], settles: Vec::new() }));
                    decision.inline_commands.push(InlineCommand { ctx, request_id, command });
                }
            }
        }
        self.acting = Some(Acting::Firing(firings));
        decision
    }

    /// The shard applies each stored progress, which wakes the schedule for its next firing.
    pub(super) fn end_firings(&mut self, now: Now, firings: Vec<Firing>, results: Vec<InlineResult>) -> Decision {
        let mut decision = Decision::default();
        for (Firing { id, progress, bytes }, result) in firings.into_iter().zip(results) {
            let Some(definition) = self.store.entries.get(&id).map(|entry| &entry.definition) else { continue };
            let Some((schedule, _)) = definition.schedule() else { continue };
            if let Some(reason) = refusal(&schedule.target, &result.reply) {
                self.delay(now, id, reason);
                continue;
            }
            self.timers.debts.add(now, &self.access, (id.namespace, &definition.owner), bytes);
            self.end_delay(&id);
            add_progress(&mut decision, &id, &progress);
        }
        decision
    }

    fn step(&mut self, now: Now, id: &Id) -> Option<Step> {
        let entry = self.store.entries.get(id)?;
        let owner = entry.working_ctx()?;
        let (schedule, start) = entry.definition.schedule()?;
        let times = match schedule.times(start.at_ms) {
            Ok(times) => times,
            Err(reason) => return Some(Step::Delay(reason)),
        };
        let progress = self.store.progress_of(id, start);
        let due_ms = times.next_ms(progress.from_ms)?;
        if now.wall_ms < due_ms {
            return Some(Step::Sleep { until_us: now.mono_us_after_ms(SLEEP_MS_MAX.min(due_ms - now.wall_ms)) });
        }
        let oldest_ms = now.wall_ms.saturating_sub(schedule.age_ms_max);
        // A skip cannot be undone. A clock that is years ahead would end the schedule until that year.
        if due_ms < oldest_ms && self.timers.is_clock_doubted {
            return Some(Step::Delay("the clock has jumped ahead, and the broker trusts it after an hour".to_owned()));
        }
        if due_ms < oldest_ms.max(start.resumed_ms) {
            if self.timers.log_capacity != LogCapacity::Ample {
                return Some(Step::Delay("the disk is full".to_owned()));
            }
            let (until_ms, why) = if due_ms < start.resumed_ms {
                (start.resumed_ms, "from before it was resumed")
            } else {
                (oldest_ms, "beyond its greatest age")
            };
            let after = skipped(&times, progress, until_ms);
            let count = after.skipped - progress.skipped;
            owner.refused(id, "schedules", format_args!("skipped {count} firings {why}, from {}", rfc3339(due_ms)));
            return Some(Step::Skip(after));
        }
        if self.timers.debts.wait_us(now, &self.access, (id.namespace, &entry.definition.owner)).is_some() {
            return Some(Step::Delay("the owner or the namespace is beyond its quota in_bytes_per_s".to_owned()));
        }
        let route = route_of(schedule, due_ms, now)?;
        // The shard checks a topic's size limit only when a producer appends directly.
        let topic = entry.definition.target_topic().and_then(|name| self.catalog.by_name(owner, name));
        if topic.is_some_and(|topic| route.batch.bytes().len() > topic.settings.batch_bytes_max as usize) {
            return Some(Step::Delay(format!("the {} cannot take an event of this size", schedule.target)));
        }
        let after = Progress { from_ms: due_ms + 1, fired: progress.fired + 1, fired_ms: Some(due_ms), ..progress };
        // Unchecked: `working_ctx` returns the owner only while that user may write to the target.
        Some(Step::Fire(after, owner.unchecked(), Box::new(route)))
    }

    fn delay(&mut self, now: Now, id: Id, reason: String) {
        let Some(entry) = self.store.entries.get_mut(&id) else { return };
        let delay_us = BACKOFF_US.delay(entry.delay_count);
        entry.delay_count = entry.delay_count.saturating_add(1);
        entry.delay = Some(cut(reason));
        self.timers.set(id, now.mono_us + delay_us);
    }

    fn end_delay(&mut self, id: &Id) {
        if let Some(entry) = self.store.entries.get_mut(id) {
            (entry.delay, entry.delay_count) = (None, 0);
        }
    }
}

fn add_progress(decision: &mut Decision, id: &Id, progress: &Progress) {
    let value = serde_json::to_vec(progress).expect("all keys are text");
    decision.accounts.insert(id.progress_key(), PaidBy::AccountOf(id.key()));
    decision.pairs.push(KvPair { key: id.progress_key(), value: Some(value.into()) });
}

/// The progress after skipping firings before `until_ms`. Only a rate can count them without a search for each.
fn skipped(times: &Times, mut progress: Progress, until_ms: u64) -> Progress {
    for _ in 0..SKIPS_MAX {
        let Some(due_ms) = times.next_ms(progress.from_ms).filter(|due_ms| *due_ms < until_ms) else { break };
        let period_ms = if let Times::Rate { period_ms, .. } = times { *period_ms } else { u64::MAX };
        let further_count = (until_ms - 1 - due_ms) / period_ms;
        let last_ms = due_ms + further_count * period_ms;
        progress.skipped += 1 + further_count;
        (progress.from_ms, progress.skipped_ms) = (last_ms + 1, Some(last_ms));
    }
    progress
}

/// The reason why an atomic inline command has stored nothing.
fn refusal(target: &Destination, reply: &Reply) -> Option<String> {
    Some(match reply {
        Reply::Committed(Ok(_)) => return None,
        Reply::Uncommitted(failed) if !failed.is_empty() => format!("the {target} {}", pending::error(&failed[0].why)),
        Reply::Committed(Err(QueueError::Full(full))) => full.to_string(),
        Reply::Committed(Err(QueueError::StorageFull)) => "the disk is full".to_owned(),
        _ => "the shard is busy".to_owned(),
    })
}

/// A CloudEvent in binary mode. Its key is the schedule's name, so all firings keep their order in a topic or a FIFO
/// queue.
fn route_of(schedule: &Schedule, due_ms: u64, now: Now) -> Option<Route> {
    let time = rfc3339(due_ms);
    let is_json = serde_json::from_str::<IgnoredAny>(&schedule.payload).is_ok();
    let attributes = vec![
        Attribute::text("specversion", "1.0"),
        Attribute::text("id", time.clone()),
        Attribute::text("source", format!("/schedules/{}", schedule.name)),
        Attribute::text("type", EVENT_TYPE),
        Attribute::text("time", time),
        Attribute::text(DATA_CONTENT_TYPE, if is_json { "application/json" } else { "text/plain" }),
    ];
    let name = Bytes::from(schedule.name.clone());
    // Every head skips the first header of another origin's record, so that place must hold no attribute.
    let mut headers = vec![(Bytes::from("schedule"), name.clone())];
    let mut routing_key = name.clone();
    if let Destination::Exchange { key: Some(key), .. } = &schedule.target {
        routing_key = key.clone().into();
        headers.push(("subject".into(), routing_key.clone()));
    }
    headers.extend(CloudEvent::new(attributes, &[][..]).stored_headers());
    let record = NewRecord {
        timestamp_ms: now.wall_ms as i64,
        key: Some(name),
        value: Some(schedule.payload.clone().into()),
        headers: headers.into_iter().map(|(name, value)| (name, Some(value))).collect(),
    };
    route_to(&schedule.target, routing_key, None, batch::build(&[record], ORIGIN.numbering()))
}

fn rfc3339(at_ms: u64) -> String {
    DateTime::from_timestamp_millis(at_ms as i64).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}
