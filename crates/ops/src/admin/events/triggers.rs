// SPDX-License-Identifier: Apache-2.0
//! Creates, changes, lists, tests and replays triggers.
//!
//! Owns: the merge of a change, and the offsets at which a trigger starts. Must not know: a definition's bounds.

use super::home_shard::{ask, require_on_queue, walk_triggers};
use super::rows;
use super::shapes::{NewTrigger, SavedTrigger, TestedEvents, Trigger, TriggerReplay, TriggerTarget, TriggerTest};
use super::trials::{NEWEST_DEFAULT, Trial};
use crate::admin::error::optional;
use crate::admin::listing::{Key, Selector};
use crate::admin::{Admin, AdminError, Fields, Page, Query, Result, Scope, topics};
use kernel::Reply;
use kernel::api::command::LocateBy;
use kernel::auth::Action;
use model::format::Format;
use service_events::definitions::{self, Destination, Kind, Target};
use service_events::requests::{DescribeTrigger, Offsets, PutTrigger, Replay};

impl Admin {
    pub async fn triggers(&self, namespace: &str, query: &Query) -> Result<Page<Trigger>> {
        let scope = self.enter_events(namespace)?;
        let mut selector = Selector::new(query)?;
        walk_triggers(&scope, |status| selector.offer(Key::named(&status.trigger.name.clone()), status)).await?;
        let mut page = selector.finish();
        let rows = rows::triggers(&scope, std::mem::take(&mut page.rows)).await?;
        Ok(page.with_rows(rows))
    }

    pub async fn trigger(&self, namespace: &str, name: &str) -> Result<Trigger> {
        let scope = self.enter_events(namespace)?;
        let status = ask(&scope, DescribeTrigger(name.to_owned())).await?;
        rows::triggers(&scope, vec![status]).await?.pop().ok_or_else(AdminError::wrong_reply)
    }

    /// Creates a trigger at its topic's end, or changes the given parts of a trigger.
    ///
    /// # Errors
    /// `Invalid` for a bad pattern, transform or target, and for a circle. `Forbidden` names the missing right.
    pub async fn save_trigger(&self, namespace: &str, name: &str, new: NewTrigger) -> Result<SavedTrigger> {
        let scope = self.enter_changing_events(namespace)?;
        require_on_queue(&scope, Kind::Trigger, name, Action::Create)?;
        let old = optional(ask(&scope, DescribeTrigger(name.to_owned())).await)?.map(|status| status.trigger);
        let may_change = old.is_some();
        let is_dry = new.dry_run == Some(true);
        let old_pattern = old.as_ref().map(|old| old.pattern.clone());
        let trigger = merged(name, old, new)?;
        if is_dry {
            let events = Trial::of(&trigger)?.with_newest(self, &scope, NEWEST_DEFAULT).await?;
            return Ok(SavedTrigger { created: false, events });
        }
        if trigger.targets.iter().any(|target| matches!(target.to, Destination::GroupedQueue { .. })) {
            self.require_format(Format::V5, "a target's message group")?;
        }
        if trigger.targets.iter().any(|target| matches!(target.transform, Some(definitions::TransformText::Sns(_)))) {
            self.require_format(Format::V5, "an SNS subscription")?;
        }
        crate::admin::circles::check_trigger(&scope, &trigger).await?;
        let targets: Vec<String> = trigger.targets.iter().map(|target| target.to.to_string()).collect();
        let pattern = if old_pattern.is_some_and(|old| old != trigger.pattern) { ", with another pattern" } else { "" };
        let route = format!("from topic {} to {}{pattern}", trigger.topic, targets.join(", "));
        let ends = locate(&scope, &trigger.topic, LocateBy::End).await?;
        let created = ask(&scope, PutTrigger { trigger, ends, may_change }).await?.is_created;
        let change = if created { "created" } else { "changed" };
        self.audit_events(&scope, Kind::Trigger, name, format_args!("{change}: {route}"));
        Ok(SavedTrigger { created, events: Vec::new() })
    }

    /// Shows the match and each target's data, and sends nothing. The newest records need the right to read the topic.
    pub async fn test_trigger(&self, namespace: &str, name: &str, test: TriggerTest) -> Result<TestedEvents> {
        let scope = self.enter_events(namespace)?;
        let mut trigger = ask(&scope, DescribeTrigger(name.to_owned())).await?.trigger;
        trigger.pattern = test.pattern.map_or(trigger.pattern, json_text);
        let trial = Trial::of(&trigger)?;
        let events = match (test.event, test.count) {
            (Some(_), Some(_)) => return Err(AdminError::invalid("event and count exclude each other")),
            (Some(event), None) => vec![trial.with_sample(&json_text(event), self.host.now().wall_ms)],
            (None, count) => trial.with_newest(self, &scope, count.unwrap_or(NEWEST_DEFAULT)).await?,
        };
        Ok(TestedEvents { events })
    }

    /// Moves the trigger back in each partition. The targets get the matching events once more.
    pub async fn replay_trigger(&self, namespace: &str, name: &str, replay: TriggerReplay) -> Result<Trigger> {
        let scope = self.enter_changing_events(namespace)?;
        let topic = ask(&scope, DescribeTrigger(name.to_owned())).await?.trigger.topic;
        let by = if replay.from_ms > 0 { LocateBy::Timestamp(replay.from_ms) } else { LocateBy::Start };
        let from = locate(&scope, &topic, by).await?;
        ask(&scope, Replay { name: name.to_owned(), from }).await?;
        let time = crate::text::moment::write_rfc3339(replay.from_ms).unwrap_or_default();
        self.audit_events(&scope, Kind::Trigger, name, format_args!("replayed from {time}"));
        self.trigger(namespace, name).await
    }
}

fn json_text(fields: Fields) -> String {
    serde_json::Value::Object(fields).to_string()
}

fn merged(name: &str, old: Option<definitions::Trigger>, new: NewTrigger) -> Result<definitions::Trigger> {
    let stored = |targets: Vec<TriggerTarget>| -> Result<Vec<Target>> {
        targets.into_iter().map(TriggerTarget::into_definition).collect()
    };
    let (topic, pattern, targets) =
        old.map_or((None, None, None), |old| (Some(old.topic), Some(old.pattern), Some(old.targets)));
    let lacks = |part: &str| AdminError::invalid(format!("a new trigger needs {part}"));
    Ok(definitions::Trigger {
        name: name.to_owned(),
        topic: new.topic.or(topic).ok_or_else(|| lacks("a topic"))?,
        pattern: new.pattern.map(json_text).or(pattern).unwrap_or_else(|| "{}".to_owned()),
        targets: new.targets.map(stored).transpose()?.or(targets).ok_or_else(|| lacks("targets"))?,
    })
}

async fn locate(scope: &Scope, name: &str, by: LocateBy) -> Result<Offsets> {
    if !scope.ctx.may_topic(name, Action::Read) {
        return Err(AdminError::forbidden(format!("the user may not read the topic {name:?}")));
    }
    let topic = topics::find(scope, name)?;
    let replies = scope.ask_shards(Offsets::requests(&topic, by).collect()).await?;
    if let Some(Reply::Located(Err(error))) = replies.iter().find(|reply| !matches!(reply, Reply::Located(Ok(_)))) {
        return Err(error.clone().into());
    }
    Offsets::of(&topic, replies).ok_or_else(AdminError::wrong_reply)
}
