// SPDX-License-Identifier: Apache-2.0
//! Tries a trigger's definition on a sample, or on the newest records of its topic.
//!
//! Owns: the bounds of a test. Must not know: whether the definition is stored.
//! Invariant: a test uses the router's own pattern and transforms, and writes nothing.

use super::shapes::{TargetOutput, TestedEvent};
use crate::admin::inspect::visit_newest;
use crate::admin::messages::{Encoding, Payload};
use crate::admin::schemas::Decoder;
use crate::admin::{Admin, AdminError, Result, Scope};
use contract::service::SchemaDecoding;
use model::batch::Record;
use schemas::SchemaId;
use service_events::definitions::{TARGETS_MAX, TransformText, Trigger};
use service_events::event::{Event, Position};
use service_events::group::Grouping;
use service_events::pattern::Pattern;
use service_events::transform::Transform;

pub(super) const NEWEST_DEFAULT: u32 = 5;
const NEWEST_MAX: u32 = 20;
/// An event and each output are cut at this size.
const SHOWN_BYTES_MAX: usize = 4096;

/// A compiled definition.
pub(super) struct Trial<'a> {
    trigger: &'a Trigger,
    pattern: Pattern,
    /// One for each target.
    transforms: Vec<Option<Transform>>,
    groupings: Vec<Grouping>,
}

struct Judged {
    timestamp_ms: i64,
    /// The record was judged without this schema.
    missing_schema: Option<SchemaId>,
    tested: TestedEvent,
}

impl<'a> Trial<'a> {
    pub fn of(trigger: &'a Trigger) -> Result<Trial<'a>> {
        if trigger.targets.len() > TARGETS_MAX {
            return Err(AdminError::invalid(format!("a trigger has at most {TARGETS_MAX} targets")));
        }
        let pattern = Pattern::parse(&trigger.pattern).map_err(|error| AdminError::invalid(error.to_string()))?;
        let compiled = trigger.targets.iter().map(|it| it.transform.as_ref().map(TransformText::compile).transpose());
        let transforms = compiled.collect::<std::result::Result<_, _>>();
        let transforms = transforms.map_err(|error| AdminError::invalid(error.to_string()))?;
        let groupings =
            trigger.targets.iter().map(|it| Grouping::of(&trigger.name, &it.to).map_err(AdminError::invalid));
        Ok(Trial { trigger, pattern, transforms, groupings: groupings.collect::<Result<_>>()? })
    }

    /// The sample stands for a record of the trigger's topic, without a key and without headers.
    pub fn with_sample(&self, body: &str, now_ms: u64) -> TestedEvent {
        let timestamp_ms = now_ms as i64;
        let value = Some(body.as_bytes());
        let none = &[][..];
        let record =
            Record { offset_delta: 0, timestamp_ms, key: None, value, headers: none, header_count: 0, fields: none };
        TestedEvent { partition: None, offset: None, ..self.judge(0, 0, &record, SchemaDecoding::Unnamed) }
    }

    /// The newest record comes first.
    pub async fn with_newest(&self, admin: &Admin, scope: &Scope, count: u32) -> Result<Vec<TestedEvent>> {
        if !(1..=NEWEST_MAX).contains(&count) {
            return Err(AdminError::invalid(format!("count must be between 1 and {NEWEST_MAX}")));
        }
        let mut decoder = Decoder::new(scope);
        let mut newest = self.judge_newest(scope, count, &decoder).await?;
        if newest.iter().any(|judged| judged.missing_schema.is_some()) {
            for id in newest.iter().filter_map(|judged| judged.missing_schema) {
                decoder.schema(id).await;
            }
            newest = self.judge_newest(scope, count, &decoder).await?;
        }
        if !newest.is_empty() {
            admin.audit_view(&scope.name, format_args!("topic {}", self.trigger.topic));
        }
        Ok(newest.into_iter().map(|judged| judged.tested).collect())
    }

    async fn judge_newest(&self, scope: &Scope, count: u32, decoder: &Decoder) -> Result<Vec<Judged>> {
        let mut newest: Vec<Judged> = Vec::new();
        let keep = |partition, offset, record: &Record<'_>| {
            let place = newest.partition_point(|judged| judged.timestamp_ms > record.timestamp_ms);
            if place < count as usize {
                let body = decoder.known_body(record);
                let missing_schema = body.as_ref().err().copied();
                let tested = self.judge(partition, offset, record, body.unwrap_or(SchemaDecoding::Pending));
                newest.insert(place, Judged { timestamp_ms: record.timestamp_ms, missing_schema, tested });
                newest.truncate(count as usize);
            }
        };
        visit_newest(scope, &self.trigger.topic, count.into(), keep).await?;
        Ok(newest)
    }

    fn judge(&self, partition: u32, offset: u64, record: &Record<'_>, body: SchemaDecoding) -> TestedEvent {
        let at = Position { topic: &self.trigger.topic, partition, offset, timestamp_ms: record.timestamp_ms };
        let decode = |_: &Record<'_>| body.clone();
        let event = Event::read(record, at).with_schemas(&decode);
        let shown = |bytes: &[u8]| Payload::new(bytes, Encoding::Text, SHOWN_BYTES_MAX);
        let verdict = self.pattern.matches(&event);
        let mut outputs = Vec::new();
        let targets = self.trigger.targets.iter().zip(&self.transforms).zip(&self.groupings);
        for ((target, transform), grouping) in targets.filter(|_| verdict == Ok(true)) {
            let (data, error) = match transform.as_ref().map(|transform| transform.apply(&event)) {
                None => (Some(shown(event.data())), None),
                Some(Ok(output)) => (Some(shown(&output.body)), None),
                Some(Err(error)) => (None, Some(error.to_string())),
            };
            let error = error.or_else(|| grouping.group(&event, record.key.is_some(), &mut 0).err());
            outputs.push(TargetOutput { target: target.to.to_string(), data: data.filter(|_| error.is_none()), error });
        }
        TestedEvent {
            partition: Some(partition),
            offset: Some(offset),
            event: shown(event.json().as_bytes()),
            matched: verdict == Ok(true),
            error: verdict.err().map(|why| why.to_string()),
            outputs,
        }
    }
}
